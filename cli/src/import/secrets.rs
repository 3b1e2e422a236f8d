//! Reads the values of Swarm's secrets, which its API does not return, from a temporary service. They stay in memory.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};

use super::{
    engine::{SwarmEngine, string},
    survey::name_of,
    wait,
};
use crate::{error::Error, standalone::StandaloneCommands};

const SERVICE: &str = "muster-import-secrets";
const IMAGE: &str = "muster.invalid/import:1";
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the values by the ids of their secrets.
pub(super) async fn read(
    engine: &SwarmEngine,
    secrets: &[&Value],
    standalone: &dyn StandaloneCommands,
) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    // An import that was killed has left it.
    engine.delete("services", SERVICE).await?;
    if secrets.is_empty() {
        return Ok(BTreeMap::new());
    }
    let archive = standalone.demo_archive(IMAGE).ok_or_else(|| {
        Error::Failed(
            "this command line cannot read secrets; run `muster` on a Swarm manager".to_owned(),
        )
    })?;
    engine.call("POST", "/images/load", archive).await?;
    let values = from_task(engine, secrets).await;
    engine.delete("services", SERVICE).await?;
    drop(engine.delete("images", &format!("{IMAGE}?force=1")).await);
    values
}

async fn from_task(
    engine: &SwarmEngine,
    secrets: &[&Value],
) -> Result<BTreeMap<String, Vec<u8>>, Error> {
    let mounts: Vec<_> = secrets
        .iter()
        .map(|secret| {
            let file = json!({"Name": secret["ID"], "UID": "0", "GID": "0", "Mode": 0o400});
            json!({"SecretID": secret["ID"], "SecretName": name_of(secret), "File": file})
        })
        .collect();
    let template = json!({
        "ContainerSpec": {"Image": IMAGE, "Args": ["idle"], "Secrets": mounts},
        "Placement": {"Constraints": [format!("node.id=={}", engine.node_id)]},
    });
    let (service, mut container) = (
        engine
            .post(
                "/services/create",
                &json!({"Name": SERVICE, "TaskTemplate": template}),
            )
            .await?,
        String::new(),
    );
    wait(START_TIMEOUT, async || {
        let tasks = engine.list("/tasks").await?;
        let status = tasks
            .iter()
            .filter(|task| task["ServiceID"] == service["ID"])
            .map(|task| &task["Status"])
            .max_by_key(|status| (status["State"] == "running", string(&status["Err"])))
            .unwrap_or(&Value::Null);
        string(&status["ContainerStatus"]["ContainerID"]).clone_into(&mut container);
        Ok((status["State"] != "running").then(|| {
            format!(
                "Swarm does not start the task that reads the secrets ({}); run this on a manager \
                 that is not drained",
                string(&status["Err"])
            )
        }))
    })
    .await?;
    let mut values = BTreeMap::new();
    for secret in secrets {
        let id = string(&secret["ID"]);
        // `docker cp` returns nothing for a secret, without an error.
        let exec = engine
            .post(
                &format!("/containers/{container}/exec"),
                &json!({
                    "AttachStdout": true, "Cmd": ["/demo-app", "cat", format!("/run/secrets/{id}")]
                }),
            )
            .await?;
        let (exec, failure) = (
            string(&exec["Id"]),
            format!("cannot read secret {}; repeat the command", name_of(secret)),
        );
        let output = engine
            .call("POST", &format!("/exec/{exec}/start"), b"{}".into())
            .await?;
        wait(START_TIMEOUT, async || {
            Ok(
                (engine.get(&format!("/exec/{exec}/json")).await?["ExitCode"] != 0)
                    .then(|| failure.clone()),
            )
        })
        .await?;
        values.insert(
            id.to_owned(),
            payload(&output)
                .filter(|value| !value.is_empty())
                .ok_or(Error::Failed(failure))?,
        );
    }
    Ok(values)
}

/// Joins the frames of Docker's stream, each of which has its length in a header of eight bytes.
fn payload(mut stream: &[u8]) -> Option<Vec<u8>> {
    let mut all = Vec::new();
    while !stream.is_empty() {
        let (header, rest) = stream.split_first_chunk::<8>()?;
        let (frame, rest) =
            rest.split_at_checked(u32::from_be_bytes(*header.last_chunk()?) as usize)?;
        all.extend_from_slice(frame);
        stream = rest;
    }
    Some(all)
}
