//! Hides from clients of the read-only socket what a viewer's token hides: the values of variables, commands, the
//! content of configs, and the options of drivers.
//!
//! Docker Engine writes some of these responses, so the JSON is changed, whichever route has made it. Labels stay,
//! because proxies read their settings there, except those with the commands of hooks and backups.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use http::header;
use http_body_util::BodyExt as _;
use serde_json::Value;
use tokio_util::{
    codec::{FramedRead, LinesCodec},
    io::StreamReader,
};

use crate::{
    error::ApiError,
    response::{self, ApiResponse, Outcome},
};

const HIDDEN: &str = "(hidden)";

/// `path` is that of the request, without its version.
pub(crate) async fn redact(path: &[String], response: ApiResponse) -> Outcome {
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    if !response.status().is_success() {
        return Ok(response);
    }
    match path.as_slice() {
        ["events"] => Ok(redact_lines(response)),
        ["containers" | "services" | "tasks", _, "logs" | "stats"]
        | [
            "_ping" | "version" | "info" | "metrics" | "networks" | "nodes" | "swarm",
            ..,
        ] => Ok(response),
        _ => redact_document(response).await,
    }
}

async fn redact_document(response: ApiResponse) -> Outcome {
    let (mut parts, body) = response.into_parts();
    let unreadable =
        |error: io::Error| ApiError::internal(format!("the response cannot be read: {error}"));
    let bytes = body.collect().await.map_err(unreadable)?.to_bytes();
    parts.headers.remove(header::CONTENT_LENGTH);
    // The response to HEAD has no body.
    let bytes = if bytes.is_empty() {
        bytes
    } else {
        redact_json(&bytes).map_err(unreadable)?
    };
    Ok(ApiResponse::from_parts(parts, response::whole(bytes)))
}

fn redact_lines(response: ApiResponse) -> ApiResponse {
    let events = StreamReader::new(response.into_body().into_data_stream());
    let lines = FramedRead::new(events, LinesCodec::new()).map_err(io::Error::other);
    response::stream(
        "application/json",
        lines.map(|line| redact_json(line?.as_bytes())),
    )
}

fn redact_json(text: &[u8]) -> io::Result<Bytes> {
    let mut value: Value = serde_json::from_slice(text)?;
    redact_value(&mut value);
    let mut bytes = serde_json::to_vec(&value)?;
    bytes.push(b'\n');
    Ok(bytes.into())
}

fn redact_value(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact_value),
        Value::Object(fields) => {
            for (key, field) in fields {
                redact_field(key, field);
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn redact_field(key: &str, field: &mut Value) {
    match (key, field) {
        ("Labels" | "Attributes", Value::Object(labels)) => {
            for (name, value) in labels {
                if name.starts_with("muster.") && name.ends_with("command") {
                    *value = HIDDEN.into();
                }
            }
        }
        ("Env", Value::Array(variables)) => {
            for variable in variables {
                if let Some((name, _)) = variable.as_str().and_then(|text| text.split_once('=')) {
                    *variable = format!("{name}={HIDDEN}").into();
                }
            }
        }
        ("Args" | "Cmd" | "Command" | "Entrypoint" | "arguments", Value::Array(words)) => {
            hide_from(words, 0)
        }
        // The first word is the kind of the check.
        ("Test", Value::Array(words)) => hide_from(words, 1),
        ("Command" | "Entrypoint" | "CreatedBy", Value::String(text)) => HIDDEN.clone_into(text),
        // Clients decode it from Base64.
        ("Data", Value::String(content)) => content.clear(),
        ("Options", Value::Object(options)) => options.iter_mut().for_each(hide_option),
        ("LogConfig", Value::Object(driver)) => {
            let options = driver.get_mut("Config").and_then(Value::as_object_mut);
            options.into_iter().flatten().for_each(hide_option);
        }
        // The event of a command in a container has its words after the colon.
        ("Action" | "status", Value::String(action)) => {
            if let Some(end) = action.find(':').filter(|_| action.starts_with("exec_")) {
                action.truncate(end);
            }
        }
        (_, other) => redact_value(other),
    }
}

fn hide_from(words: &mut Vec<Value>, first: usize) {
    if words.len() > first {
        words.truncate(first);
        words.push(HIDDEN.into());
    }
}

fn hide_option((name, value): (&String, &mut Value)) {
    if !name.starts_with("max-") {
        *value = HIDDEN.into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn passwords_are_hidden_and_labels_stay() {
        let mut value = json!([{
            "Command": "redis-server --requirepass hunter2",
            "Args": ["--requirepass", "hunter2"],
            "Action": "exec_create: redis-cli -a hunter2",
            "Spec": {"Data": "hunter2"},
            "Options": {"o": "password=hunter2"},
            "HostConfig": {"LogConfig": {"Type": "splunk", "Config": {"splunk-token": "hunter2"}}},
            "Config": {
                "Env": ["PASSWORD=hunter2"],
                "Cmd": ["hunter2"],
                "Healthcheck": {"Test": ["CMD-SHELL", "redis-cli -a hunter2"]},
                "Labels": {"Command": "stays", "muster.backup.db.command": "dump hunter2"}
            }
        }]);
        redact_value(&mut value);
        assert!(!value.to_string().contains("hunter2"), "{value}");
        let config = &value[0]["Config"];
        assert_eq!(config["Env"], json!(["PASSWORD=(hidden)"]));
        assert_eq!(
            config["Healthcheck"]["Test"],
            json!(["CMD-SHELL", "(hidden)"])
        );
        assert_eq!(config["Labels"]["Command"], "stays");
    }
}
