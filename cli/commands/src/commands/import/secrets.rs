//! Reads the values of Swarm's secrets for `muster import swarm`.
//!
//! Swarm's API never returns those values. So this module starts a temporary service on the local node that mounts the
//! secrets, and prints each of them in its container. The image is Muster's own demo application, which is loaded into
//! the engine and needs no registry. The values are kept only in memory.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;

use super::{
    engine::SwarmEngine,
    swarm::{ExecDetails, SwarmFile, SwarmTask, SwarmTaskState},
    wait,
};
use crate::{commands::standalone::StandaloneCommands, error::Error};

const SERVICE: &str = "muster-import-secrets";
const IMAGE: &str = "muster.invalid/import:1";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the values by the ids of their secrets.
pub(super) async fn read(
    engine: &SwarmEngine,
    secrets: &[&SwarmFile],
    standalone: &dyn StandaloneCommands,
) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    // An import that was killed may have left the service behind.
    engine.delete("services", SERVICE).await?;
    if secrets.is_empty() {
        return Ok(BTreeMap::new());
    }
    let archive = standalone.demo_archive(IMAGE).ok_or_else(|| {
        Error::Failed(
            "this command line cannot read secrets; run `muster` on a Swarm manager".to_owned(),
        )
    })?;
    engine
        .call(http::Method::POST, "/images/load", archive)
        .await?;
    let values = read_through_task(engine, secrets).await;
    engine.delete("services", SERVICE).await?;
    drop(engine.delete("images", &format!("{IMAGE}?force=1")).await);
    values
}

/// Starts the temporary service, and reads the secrets from its container. The caller removes the service.
async fn read_through_task(
    engine: &SwarmEngine,
    secrets: &[&SwarmFile],
) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    let mounts: Vec<_> = secrets
        .iter()
        .map(|secret| {
            let file = json!({"Name": secret.id, "UID": "0", "GID": "0", "Mode": 0o400});
            json!({"SecretID": secret.id, "SecretName": secret.spec.name, "File": file})
        })
        .collect();
    let template = json!({
        "ContainerSpec": {"Image": IMAGE, "Args": ["idle"], "Secrets": mounts},
        "Placement": {"Constraints": [format!("node.id=={}", engine.node_id)]},
    });
    let spec = json!({"Name": SERVICE, "TaskTemplate": template});
    let service = engine.create("/services/create", &spec).await?;
    let mut container = String::new();
    wait(START_TIMEOUT, async || {
        let mut tasks: Vec<SwarmTask> = engine.list("/tasks").await?;
        tasks.retain(|task| task.service_id == service);
        let is_running = |task: &&SwarmTask| task.status.state == SwarmTaskState::Running;
        if let Some(task) = tasks.iter().find(is_running) {
            container.clone_from(&task.status.container_status.container_id);
            return Ok(None);
        }
        let error = tasks.iter().map(|task| task.status.err.as_str()).max();
        Ok(Some(format!(
            "Swarm does not start the task that reads the secrets ({}); run this on a manager that \
             is not drained",
            error.unwrap_or_default()
        )))
    })
    .await?;
    let mut values = BTreeMap::new();
    for secret in secrets {
        let value = read_secret(engine, &container, secret).await?;
        values.insert(secret.id.clone(), value);
    }
    Ok(values)
}

/// Prints one secret in the container, and returns the output. Copying the file instead would not work: `docker cp`
/// returns nothing for a secret, and no error either.
async fn read_secret(
    engine: &SwarmEngine,
    container: &str,
    secret: &SwarmFile,
) -> Result<Vec<u8>, Error> {
    let path = format!("/run/secrets/{}", secret.id);
    let command = json!({"AttachStdout": true, "Cmd": ["/demo-app", "cat", path]});
    let exec = engine
        .create(&format!("/containers/{container}/exec"), &command)
        .await?;
    let output = engine
        .call(
            http::Method::POST,
            &format!("/exec/{exec}/start"),
            b"{}".into(),
        )
        .await?;
    let failure = format!(
        "cannot read secret {}; repeat the command",
        secret.spec.name
    );
    wait(START_TIMEOUT, async || {
        let details: ExecDetails = engine.get(&format!("/exec/{exec}/json")).await?;
        Ok((details.exit_code != Some(0)).then(|| failure.clone()))
    })
    .await?;
    match payload(&output) {
        Some(value) if !value.is_empty() => Ok(value),
        Some(_) | None => Err(Error::Failed(failure)),
    }
}

/// Joins the frames of Docker's output stream. Each frame has a header of eight bytes, whose last four are its length.
/// Returns `None` if the stream is cut off.
fn payload(mut stream: &[u8]) -> Option<Vec<u8>> {
    let mut payload = Vec::new();
    while !stream.is_empty() {
        let (header, rest) = stream.split_first_chunk::<8>()?;
        let length = u32::from_be_bytes(*header.last_chunk()?);
        let (frame, rest) = rest.split_at_checked(length as usize)?;
        payload.extend_from_slice(frame);
        stream = rest;
    }
    Some(payload)
}
