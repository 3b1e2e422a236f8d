//! The choice of the engine. A host chooses when it joins a cluster, and keeps its choice until it
//! leaves.

use anyhow::bail;
use muster_agent::executor::{
    docker::{self, Docker},
    embedded,
};
use muster_proto::v1;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::{migrate, nobody};
use crate::{
    settings::{Engine, Settings},
    storage::data_dir,
};

/// An engine that can run the containers of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EngineKind {
    Docker,
    Embedded,
    Sim,
}

impl EngineKind {
    /// Returns the engine's name in `--engine` and in the description of the node.
    pub(crate) fn name(self) -> &'static str {
        match self {
            EngineKind::Docker => "docker",
            EngineKind::Embedded => "embedded",
            EngineKind::Sim => "sim",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ChoiceReason {
    /// The daemon was started with `--engine`.
    Requested,
    /// Docker Engine responded when the host joined.
    DockerAnswered,
    NoDocker,
    /// The membership's record named no engine. See [`migrate`].
    EarlierVersion,
    /// No Docker Engine responded, and the host cannot run containers itself.
    NoOther,
}

impl From<ChoiceReason> for v1::EngineReason {
    fn from(reason: ChoiceReason) -> Self {
        match reason {
            ChoiceReason::Requested => Self::Requested,
            ChoiceReason::DockerAnswered => Self::DockerAnswered,
            ChoiceReason::NoDocker => Self::NoDocker,
            ChoiceReason::EarlierVersion => Self::EarlierVersion,
            ChoiceReason::NoOther => Self::NoOther,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Choice {
    pub(crate) kind: EngineKind,
    pub(crate) reason: ChoiceReason,
}

impl Choice {
    pub(super) fn requested(kind: EngineKind) -> Self {
        Self {
            kind,
            reason: ChoiceReason::Requested,
        }
    }
}

/// Returns the engine that the flag names. None means that the daemon chooses.
pub(crate) fn named(requested: Engine) -> Option<EngineKind> {
    match requested {
        Engine::Auto => None,
        Engine::Docker => Some(EngineKind::Docker),
        Engine::Embedded => Some(EngineKind::Embedded),
        Engine::Sim => Some(EngineKind::Sim),
    }
}

/// Chooses the engine of a host that is in no cluster.
pub(crate) async fn choose(settings: &Settings) -> Choice {
    if let Some(kind) = named(settings.engine) {
        return Choice::requested(kind);
    }
    let docker = Docker::connect(docker::Options {
        socket: settings.docker_socket.clone(),
        identity: nobody(),
        dir: data_dir::agent(&settings.data_dir),
        files: muster_agent::files_dir(nobody().node_id),
    });
    let (kind, reason) = match docker.ping().await {
        Ok(()) => (EngineKind::Docker, ChoiceReason::DockerAnswered),
        Err(_) => match embedded::check(&data_dir::engine(&settings.data_dir)).await {
            Ok(()) => (EngineKind::Embedded, ChoiceReason::NoDocker),
            Err(why) => {
                warn!(
                    "this host waits for Docker Engine, because it cannot run containers itself: {why}"
                );
                (EngineKind::Docker, ChoiceReason::NoOther)
            }
        },
    };
    Choice { kind, reason }
}

/// Returns the engine that has the containers of a member.
pub(crate) fn recorded(requested: Engine, record: Option<Choice>) -> Choice {
    record.unwrap_or_else(|| migrate::unrecorded_choice(requested))
}

/// Returns the engine with which a member continues after a start of its daemon.
pub(crate) fn resume(requested: Engine, record: Option<Choice>) -> anyhow::Result<Choice> {
    let before = recorded(requested, record);
    match named(requested) {
        None => Ok(before),
        Some(kind) if kind == before.kind => Ok(before),
        // Simulated containers have stopped with their daemon.
        Some(kind) if before.kind == EngineKind::Sim => Ok(Choice::requested(kind)),
        Some(kind) => bail!(
            "this node joined its cluster with --engine {before}, and its tasks may still run there; start the daemon \
             with --engine {before}, run `muster leave`, and join again with --engine {kind}",
            before = before.kind.name(),
            kind = kind.name()
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCKER: Choice = Choice {
        kind: EngineKind::Docker,
        reason: ChoiceReason::DockerAnswered,
    };
    const EMBEDDED: Choice = Choice {
        kind: EngineKind::Embedded,
        reason: ChoiceReason::NoDocker,
    };

    #[test]
    fn a_member_keeps_its_engine() {
        for choice in [DOCKER, EMBEDDED] {
            assert_eq!(resume(Engine::Auto, Some(choice)).unwrap(), choice);
        }
        assert_eq!(resume(Engine::Embedded, Some(EMBEDDED)).unwrap(), EMBEDDED);
        let rejected = resume(Engine::Docker, Some(EMBEDDED)).unwrap_err();
        let said = rejected.to_string();
        assert!(
            said.contains("with --engine embedded, run `muster leave`")
                && said.ends_with("again with --engine docker"),
            "{said}"
        );
        assert!(resume(Engine::Sim, Some(DOCKER)).is_err());
    }

    #[test]
    fn a_member_of_an_earlier_version_has_docker() {
        for requested in [Engine::Auto, Engine::Docker] {
            let choice = resume(requested, None).unwrap();
            assert_eq!(
                (choice.kind, choice.reason),
                (EngineKind::Docker, ChoiceReason::EarlierVersion)
            );
        }
        assert!(resume(Engine::Embedded, None).is_err());
        assert_eq!(resume(Engine::Sim, None).unwrap().kind, EngineKind::Sim);
    }

    #[test]
    fn simulated_containers_hold_nobody() {
        let simulated = Some(Choice::requested(EngineKind::Sim));
        assert_eq!(
            resume(Engine::Auto, simulated).unwrap().kind,
            EngineKind::Sim
        );
        let docker = resume(Engine::Docker, simulated).unwrap();
        assert_eq!(docker, Choice::requested(EngineKind::Docker));
    }

    #[tokio::test]
    async fn a_host_without_any_engine_waits_for_docker() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            engine: Engine::Auto,
            ..Settings::for_tests(dir.path(), "127.0.0.1:1")
        };
        // This test binary cannot run containers.
        let waits = Choice {
            kind: EngineKind::Docker,
            reason: ChoiceReason::NoOther,
        };
        assert_eq!(choose(&settings).await, waits);
        let named = Settings {
            engine: Engine::Docker,
            ..settings
        };
        assert_eq!(choose(&named).await, Choice::requested(EngineKind::Docker));
    }
}
