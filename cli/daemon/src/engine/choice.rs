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

use super::nobody;
use crate::{
    data_dir,
    settings::{Engine, Settings},
};

/// An engine that can run the containers of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Docker,
    Embedded,
    Sim,
}

impl Kind {
    /// Returns the engine's name in `--engine` and in the description of the node.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Docker => "docker",
            Kind::Embedded => "embedded",
            Kind::Sim => "sim",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Reason {
    /// The daemon was started with `--engine`.
    Requested,
    /// Docker Engine answered when the host joined.
    DockerAnswered,
    NoDocker,
    /// The host joined with a version that had Docker Engine only.
    EarlierVersion,
    /// No Docker Engine answered, and the host cannot run containers itself.
    NoOther,
}

impl From<Reason> for v1::EngineReason {
    fn from(reason: Reason) -> Self {
        match reason {
            Reason::Requested => Self::Requested,
            Reason::DockerAnswered => Self::DockerAnswered,
            Reason::NoDocker => Self::NoDocker,
            Reason::EarlierVersion => Self::EarlierVersion,
            Reason::NoOther => Self::NoOther,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Choice {
    pub(crate) kind: Kind,
    pub(crate) reason: Reason,
}

impl Choice {
    fn requested(kind: Kind) -> Self {
        Self {
            kind,
            reason: Reason::Requested,
        }
    }
}

/// Returns the engine that the flag names. None means that the daemon chooses.
pub(crate) fn named(asked: Engine) -> Option<Kind> {
    match asked {
        Engine::Auto => None,
        Engine::Docker => Some(Kind::Docker),
        Engine::Embedded => Some(Kind::Embedded),
        Engine::Sim => Some(Kind::Sim),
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
        folder: data_dir::agent(&settings.data_dir),
        files: muster_agent::files_folder(nobody().node_id),
    });
    let (kind, reason) = match docker.ping().await {
        Ok(()) => (Kind::Docker, Reason::DockerAnswered),
        Err(_) => match embedded::check(&data_dir::engine(&settings.data_dir)).await {
            Ok(()) => (Kind::Embedded, Reason::NoDocker),
            Err(why) => {
                warn!(
                    "this host waits for Docker Engine, because it cannot run containers itself: {why}"
                );
                (Kind::Docker, Reason::NoOther)
            }
        },
    };
    Choice { kind, reason }
}

/// Returns the engine that has the containers of a member. Records of earlier versions name none.
/// The containers are then in Docker Engine, unless they are simulated.
pub(crate) fn recorded(asked: Engine, record: Option<Choice>) -> Choice {
    record.unwrap_or(match asked {
        Engine::Sim => Choice::requested(Kind::Sim),
        Engine::Auto | Engine::Docker | Engine::Embedded => Choice {
            kind: Kind::Docker,
            reason: Reason::EarlierVersion,
        },
    })
}

/// Returns the engine with which a member continues after a start of its daemon.
pub(crate) fn resume(asked: Engine, record: Option<Choice>) -> anyhow::Result<Choice> {
    let before = recorded(asked, record);
    match named(asked) {
        None => Ok(before),
        Some(kind) if kind == before.kind => Ok(before),
        // Simulated containers have ended with their daemon.
        Some(kind) if before.kind == Kind::Sim => Ok(Choice::requested(kind)),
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
        kind: Kind::Docker,
        reason: Reason::DockerAnswered,
    };
    const EMBEDDED: Choice = Choice {
        kind: Kind::Embedded,
        reason: Reason::NoDocker,
    };

    #[test]
    fn a_member_keeps_its_engine() {
        for choice in [DOCKER, EMBEDDED] {
            assert_eq!(resume(Engine::Auto, Some(choice)).unwrap(), choice);
        }
        assert_eq!(resume(Engine::Embedded, Some(EMBEDDED)).unwrap(), EMBEDDED);
        let refused = resume(Engine::Docker, Some(EMBEDDED)).unwrap_err();
        let said = refused.to_string();
        assert!(
            said.contains("with --engine embedded, run `muster leave`")
                && said.ends_with("again with --engine docker"),
            "{said}"
        );
        assert!(resume(Engine::Sim, Some(DOCKER)).is_err());
    }

    #[test]
    fn a_member_of_an_earlier_version_has_docker() {
        for asked in [Engine::Auto, Engine::Docker] {
            let choice = resume(asked, None).unwrap();
            assert_eq!(
                (choice.kind, choice.reason),
                (Kind::Docker, Reason::EarlierVersion)
            );
        }
        assert!(resume(Engine::Embedded, None).is_err());
        assert_eq!(resume(Engine::Sim, None).unwrap().kind, Kind::Sim);
    }

    #[test]
    fn simulated_containers_hold_nobody() {
        let simulated = Some(Choice::requested(Kind::Sim));
        assert_eq!(resume(Engine::Auto, simulated).unwrap().kind, Kind::Sim);
        let docker = resume(Engine::Docker, simulated).unwrap();
        assert_eq!(docker, Choice::requested(Kind::Docker));
    }

    #[tokio::test]
    async fn a_host_without_any_engine_waits_for_docker() {
        let folder = tempfile::tempdir().unwrap();
        let settings = Settings {
            engine: Engine::Auto,
            ..Settings::for_tests(folder.path(), "127.0.0.1:1")
        };
        // This test program cannot run containers.
        let waits = Choice {
            kind: Kind::Docker,
            reason: Reason::NoOther,
        };
        assert_eq!(choose(&settings).await, waits);
        let named = Settings {
            engine: Engine::Docker,
            ..settings
        };
        assert_eq!(choose(&named).await, Choice::requested(Kind::Docker));
    }
}
