//! Flattens a project in JSON, from Docker Compose or from Muster, into values that can be compared.

use std::collections::BTreeMap;

use muster_types::parse;
use serde_json::Value;

/// The single values of a project by their paths, such as `app.ports.0.target`.
pub(super) type Values = BTreeMap<String, String>;

/// Ends of paths with the value that means the same as their absence.
const DEFAULTS: &[(&str, &str)] = &[
    (".create_host_path", "true"),
    (".init", "false"),
    (".mode", "ingress"),
    (".protocol", "tcp"),
    (".read_only", "false"),
    (".required", "true"),
    (".stdin_open", "false"),
    (".tty", "false"),
];

/// Returns the values of the services whose names begin with `prefix`.
pub(super) fn of_services(project: &Value, prefix: &str) -> Values {
    let mut values = Values::new();
    for (name, service) in project["services"].as_object().into_iter().flatten() {
        if name.starts_with(prefix) {
            flatten(name, service, &mut values);
        }
    }
    values
}

fn flatten(path: &str, value: &Value, values: &mut Values) {
    let mut keys = path.rsplit('.');
    let key = keys.next().unwrap_or_default();
    let parent = keys.next().unwrap_or_default();
    let text = match value {
        // These keys say where values came from.
        _ if key == "label_file" || key == "x-source-form" => return,
        Value::Object(entries) => {
            if parent == "secrets"
                && let Some(source) = value["source"].as_str()
            {
                // This default gives way to a target among the entries.
                values.insert(format!("{path}.target"), format!("/run/secrets/{source}"));
            }
            for (key, entry) in entries {
                flatten(&format!("{path}.{key}"), entry, values);
            }
            return;
        }
        Value::Array(list) if list.is_empty() && matches!(key, "command" | "entrypoint") => {
            "[]".to_owned()
        }
        Value::Array(list) if key == "extra_hosts" && !list.is_empty() => {
            let mut hosts: Vec<String> = list
                .iter()
                .map(|host| host.to_string().replace(':', "="))
                .collect();
            hosts.sort();
            hosts.join(" ")
        }
        Value::Array(list) => {
            for (index, entry) in list.iter().enumerate() {
                flatten(&format!("{path}.{index}"), entry, values);
            }
            return;
        }
        Value::Number(_) if parent == "ulimits" => {
            flatten(&format!("{path}.soft"), value, values);
            flatten(&format!("{path}.hard"), value, values);
            return;
        }
        Value::Null if parent == "environment" => "<unset>".to_owned(),
        Value::Null if parent == "labels" || parent == "options" => String::new(),
        Value::Null => return,
        Value::String(text) => text.clone(),
        Value::Bool(_) | Value::Number(_) => value.to_string(),
    };
    let text = match amount(key, &text) {
        Some(0) => return,
        Some(amount) => amount.to_string(),
        None => text,
    };
    let is_default = DEFAULTS
        .iter()
        .any(|(end, default)| path.ends_with(end) && text == *default);
    if !is_default {
        values.insert(path.to_owned(), text);
    }
}

/// Returns the amount that Muster reads in the value of a key, if that key takes one.
fn amount(key: &str, text: &str) -> Option<i128> {
    match key {
        "mem_limit" | "mem_reservation" | "shm_size" => parse::memory(text).ok().map(i128::from),
        "interval" | "stop_grace_period" => {
            i128::try_from(parse::duration(text).ok()?.as_millis()).ok()
        }
        "cpus" => parse::cpus(text).ok().map(i128::from),
        "oom_score_adj" | "pids_limit" | "retries" | "scale" => text.parse().ok(),
        _ => None,
    }
}
