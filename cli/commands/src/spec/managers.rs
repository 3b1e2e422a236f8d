//! Checks that the managers know everything that a spec contains. Older managers would leave the rest
//! out without a word.

use muster_types::{service::ServiceSpec, task::SettingsLevel};

use crate::{connect::Daemon, error::Error};

pub async fn check(daemon: &Daemon, spec: &ServiceSpec) -> Result<(), Error> {
    if spec.uses_routing() {
        check_routes(daemon).await?;
    }
    let task = &spec.task;
    let files = &task.container.files;
    if let Some(new) = files.iter().find(|file| file.pin.is_none()) {
        daemon.files(new.kind).await?;
    }
    check_settings(daemon, level(spec)).await
}

/// An older leader rejects a mode that it does not know, and ignores the rest.
#[must_use]
pub fn level(spec: &ServiceSpec) -> SettingsLevel {
    Some(spec.settings())
        .filter(|level| *level >= SettingsLevel::Privileges)
        .unwrap_or_else(|| spec.task.settings())
}

/// Fails if the leader does not know these settings.
pub async fn check_settings(daemon: &Daemon, settings: SettingsLevel) -> Result<(), Error> {
    if settings == SettingsLevel::First || settings <= daemon.cluster().await?.settings {
        return Ok(());
    }
    Err(Error::Failed(
        "the leader runs a version of muster that does not know all of these settings; upgrade \
         the managers first"
            .to_owned(),
    ))
}

pub async fn check_routes(daemon: &Daemon) -> Result<(), Error> {
    const TOO_OLD: &str =
        "a manager runs a version of muster without routes; upgrade all nodes first";
    daemon
        .routing_settings()
        .await?
        .map(drop)
        .ok_or_else(|| Error::Failed(TOO_OLD.to_owned()))
}
