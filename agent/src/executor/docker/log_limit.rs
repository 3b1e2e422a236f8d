//! Limits a container's log to 3 files of 10 MiB, as on the embedded engine, unless its service or the engine chooses.
//!
//! Of Docker's drivers, only `json-file` grows without a limit. The engine reports the name of its default driver, but
//! not its options. It merges them into each container that it creates, so a container that never starts shows them.

use bollard::{
    Docker as Client,
    models::{ContainerCreateBody, HostConfig, HostConfigLogConfig},
    query_parameters::{CreateContainerOptions, RemoveContainerOptions},
};

use super::{Docker, failure, inspected, run::EngineRun};
use crate::executor::Result;

const UNLIMITED_DRIVER: &str = "json-file";
const MAX_SIZE: (&str, &str) = ("max-size", "10m");
const MAX_FILE: (&str, &str) = ("max-file", "3");

impl Docker {
    pub(super) async fn limit_log(
        &self,
        client: &Client,
        run: &EngineRun,
        body: &mut ContainerCreateBody,
    ) -> Result<()> {
        let mut known = self.default_log.lock().await;
        let default = match &*known {
            Some((of_run, default)) if of_run == run => default.clone(),
            Some(_) | None => read_default(client, body.image.clone()).await?,
        };
        *known = Some((run.clone(), default.clone()));
        let log = &mut body.host_config.get_or_insert_default().log_config;
        if let Some(limited) = limited(log.as_ref(), &default) {
            *log = Some(limited);
        }
        Ok(())
    }
}

async fn read_default(client: &Client, image: Option<String>) -> Result<HostConfigLogConfig> {
    let body = ContainerCreateBody {
        image,
        entrypoint: Some(vec!["/never-started".to_owned()]),
        host_config: Some(HostConfig {
            network_mode: Some("none".to_owned()),
            ..HostConfig::default()
        }),
        ..ContainerCreateBody::default()
    };
    let client = client.clone();
    // It continues if the caller is cancelled, so the container is always removed.
    let reading = tokio::spawn(async move {
        let created = client.create_container(None::<CreateContainerOptions>, body);
        let id = created.await.map_err(failure::of_create)?.id;
        let container = inspected(&client, &id).await;
        let options = RemoveContainerOptions {
            v: true,
            ..RemoveContainerOptions::default()
        };
        if let Err(error) = client.remove_container(&id, Some(options)).await {
            tracing::warn!(container = id, %error, "cannot remove a container that never started");
        }
        let log = container?.host_config.and_then(|config| config.log_config);
        Ok(log.unwrap_or_default())
    });
    reading.await.map_err(|_interrupted| {
        crate::executor::ExecutorError::Failed(
            "reading the engine's settings for logs was interrupted".to_owned(),
        )
    })?
}

/// Returns `None` if the log has a limit already.
fn limited(
    requested: Option<&HostConfigLogConfig>,
    default: &HostConfigLogConfig,
) -> Option<HostConfigLogConfig> {
    let requested = requested.cloned().unwrap_or_default();
    let driver = requested
        .typ
        .filter(|name| !name.is_empty())
        .or_else(|| default.typ.clone());
    let mut options = requested.config.unwrap_or_default();
    // The engine's options apply only to its own driver.
    let of_engine = default.config.as_ref().filter(|_| default.typ == driver);
    let is_set_by_engine = |name: &str| of_engine.is_some_and(|options| options.contains_key(name));
    let has_size = options.contains_key(MAX_SIZE.0) || is_set_by_engine(MAX_SIZE.0);
    if driver.as_deref() != Some(UNLIMITED_DRIVER) || has_size {
        return None;
    }
    for (name, value) in [MAX_SIZE, MAX_FILE] {
        if !is_set_by_engine(name) {
            options
                .entry(name.to_owned())
                .or_insert_with(|| value.to_owned());
        }
    }
    Some(HostConfigLogConfig {
        typ: driver,
        config: Some(options),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads `DRIVER NAME=VALUE …`.
    fn config(line: &str) -> HostConfigLogConfig {
        let mut words = line.split(' ');
        let driver = words.next().map(str::to_owned);
        let options = words.filter_map(|word| word.split_once('='));
        HostConfigLogConfig {
            typ: driver,
            config: Some(
                options
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .collect(),
            ),
        }
    }

    #[test]
    fn only_a_log_without_any_limit_gets_one() {
        for (requested, default, expected) in [
            ("", "json-file", Some("json-file max-size=10m max-file=3")),
            (
                " max-file=9",
                "json-file",
                Some("json-file max-size=10m max-file=9"),
            ),
            ("", "json-file max-file=9", Some("json-file max-size=10m")),
            (
                "json-file",
                "local max-size=1g",
                Some("json-file max-size=10m max-file=3"),
            ),
            ("", "json-file max-size=1g", None),
            (" max-size=1g", "json-file", None),
            ("", "journald", None),
            ("local", "json-file", None),
        ] {
            let found = limited(Some(&config(requested)), &config(default));
            assert_eq!(
                found,
                expected.map(config),
                "{requested:?} with {default:?}"
            );
        }
    }
}
