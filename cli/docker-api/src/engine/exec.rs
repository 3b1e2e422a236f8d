//! Commands that clients start in the containers of tasks through Docker Engine.

use std::{collections::HashMap, path::Path};

use http::Method;
use muster_types::id::TaskId;
use serde::Deserialize;

use super::docker;
use crate::call::Call;

/// Label of a container with the id of its task.
const TASK: &str = "muster.task";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Command {
    #[serde(rename = "ContainerID")]
    container: String,
    process_config: Process,
}

#[derive(Deserialize)]
struct Process {
    entrypoint: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    config: Config,
    image: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Image {
    config: Config,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Config {
    labels: Option<HashMap<String, String>>,
}

/// Returns the task and the executable if the request starts one. `None` for every other request, and for
/// containers that Muster has not started.
pub(super) async fn of(socket: &Path, call: &Call) -> Option<(TaskId, String)> {
    let [first, id, last] = call.path.as_slice() else {
        return None;
    };
    if call.method != Method::POST || (first.as_str(), last.as_str()) != ("exec", "start") {
        return None;
    }
    let command: Command = docker::get(socket, &object("exec", id)?).await.ok()?;
    let path = object("containers", &command.container)?;
    let container: Container = docker::get(socket, &path).await.ok()?;
    let task = container.config.labels?.remove(TASK)?;
    // An image that was committed from a task's container passes the label on.
    let path = object("images", container.image.trim_start_matches("sha256:"))?;
    let image: Option<Image> = docker::get(socket, &path).await.ok();
    if image
        .and_then(|image| image.config.labels?.remove(TASK))
        .as_ref()
        == Some(&task)
    {
        return None;
    }
    Some((task.parse().ok()?, command.process_config.entrypoint))
}

/// Returns the path of an object. `None` if Docker Engine has no such ids.
fn object(kind: &str, id: &str) -> Option<String> {
    let is_id = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_id.then(|| format!("/{kind}/{id}/json"))
}
