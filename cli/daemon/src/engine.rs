//! The container engine of this host: which one, why, and the executor that all parts of the daemon
//! share.
//!
//! A member keeps the engine with which it joined its cluster, because its containers are there. The
//! choice is part of the membership's record.

mod choice;
mod migrate;
mod processes;

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use muster_agent::executor::{
    EngineDescription, Executor, Identity,
    docker::{self, Docker},
    embedded::{self, EmbeddedExecutor},
    images::PruneResult,
    sim::Sim,
};
use muster_types::{id::NodeId, node::EngineHealth, resources::Resources};
use tokio::sync::Mutex;
use tracing::{info, warn};

pub(super) use choice::{Choice, ChoiceReason, EngineKind, choose, named, recorded, resume};
pub use processes::INGRESS_PROCESS;
pub(super) use processes::{guard, ingress, network};

use crate::{settings::Settings, storage::data_dir};

/// Everything that an executor needs to know about this host.
#[derive(Clone, Debug)]
pub(super) struct HostSetup {
    pub(super) docker_socket: PathBuf,
    /// The agent's directory, which exists while this host is in a cluster.
    pub(super) agent_dir: PathBuf,
    /// Directory of the embedded engine. Its images outlive the membership.
    pub(super) engine_dir: PathBuf,
}

impl HostSetup {
    pub(super) fn of(settings: &Settings) -> Self {
        Self {
            docker_socket: settings.docker_socket.clone(),
            agent_dir: data_dir::agent(&settings.data_dir),
            engine_dir: data_dir::engine(&settings.data_dir),
        }
    }
}

/// The process that uses an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Daemon,
    /// Only stops containers while the daemon is away.
    Guard,
}

/// Creates an executor. An engine that does not respond yet is no error: the node then reports that
/// its engine is unavailable, and takes tasks as soon as the engine responds.
pub(super) fn open(
    kind: EngineKind,
    place: &HostSetup,
    identity: Identity,
    role: Role,
) -> anyhow::Result<Arc<dyn Executor>> {
    match kind {
        EngineKind::Docker => Ok(Arc::new(Docker::connect(docker::Options {
            socket: place.docker_socket.clone(),
            identity,
            dir: place.agent_dir.clone(),
            files: muster_agent::files_dir(identity.node_id),
        }))),
        EngineKind::Embedded => {
            let options = embedded::Options {
                identity,
                dir: place.engine_dir.clone(),
                files: muster_agent::files_dir(identity.node_id),
            };
            let opened = match role {
                Role::Daemon => EmbeddedExecutor::open(options),
                Role::Guard => EmbeddedExecutor::attach(options),
            };
            let engine = opened.with_context(|| {
                format!(
                    "cannot open the embedded engine in {}; run muster as root, on a disk that is \
                     not full",
                    place.engine_dir.display()
                )
            })?;
            Ok(Arc::new(engine))
        }
        EngineKind::Sim => Ok(Arc::new(Sim::new(identity))),
    }
}

/// The executor that the parts of this daemon share. An engine inside the daemon must not be opened
/// twice.
#[derive(Debug)]
pub(super) struct SharedExecutor {
    place: HostSetup,
    open: Mutex<Option<OpenEngine>>,
}

#[derive(Debug)]
struct OpenEngine {
    kind: EngineKind,
    identity: Identity,
    executor: Arc<dyn Executor>,
}

impl SharedExecutor {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            place: HostSetup::of(settings),
            open: Mutex::new(None),
        }
    }

    /// Returns the executor for the containers of `identity`. It replaces that of an earlier
    /// membership.
    pub(super) async fn executor(
        &self,
        kind: EngineKind,
        identity: Identity,
    ) -> anyhow::Result<Arc<dyn Executor>> {
        let mut slot = self.open.lock().await;
        match &*slot {
            Some(open) if (open.kind, open.identity) == (kind, identity) => {
                Ok(Arc::clone(&open.executor))
            }
            Some(_) | None => self.replace(&mut slot, kind, identity),
        }
    }

    /// Returns an executor for a host that is in no cluster, and its kind. A membership that is about
    /// to begin keeps its executor.
    pub(super) async fn without_membership(
        &self,
        kind: EngineKind,
    ) -> (EngineKind, anyhow::Result<Arc<dyn Executor>>) {
        let mut slot = self.open.lock().await;
        match &*slot {
            Some(open) if open.kind == kind || open.identity != nobody() => {
                (open.kind, Ok(Arc::clone(&open.executor)))
            }
            Some(_) | None => (kind, self.replace(&mut slot, kind, nobody())),
        }
    }

    /// Releases the executor from a membership. It remains open for the images.
    pub(super) async fn release(&self) {
        if let Some(open) = &mut *self.open.lock().await {
            open.identity = nobody();
        }
    }

    fn replace(
        &self,
        slot: &mut Option<OpenEngine>,
        kind: EngineKind,
        identity: Identity,
    ) -> anyhow::Result<Arc<dyn Executor>> {
        // Closes the earlier one first, unless a command still uses it.
        *slot = None;
        let executor = open(kind, &self.place, identity, Role::Daemon)?;
        *slot = Some(OpenEngine {
            kind,
            identity,
            executor: Arc::clone(&executor),
        });
        Ok(executor)
    }
}

/// Removes the images that a node with Docker Engine has in the embedded engine from an earlier
/// membership. Volumes remain, because they are users' data.
pub(super) async fn remove_embedded_images(place: HostSetup) {
    if !place.engine_dir.exists() {
        return;
    }
    let removed = async {
        let engine = open(EngineKind::Embedded, &place, nobody(), Role::Guard)?;
        anyhow::Ok(match engine.images() {
            Some(images) => images.prune(true).await?,
            None => PruneResult::default(),
        })
    };
    match removed.await {
        Ok(PruneResult { bytes: 0, .. }) => {}
        Ok(PruneResult { bytes, .. }) => info!(bytes, "removed the images of the embedded engine"),
        Err(error) => warn!(
            "the images of the embedded engine remain in {}: {error:#}",
            place.engine_dir.display()
        ),
    }
}

/// Describes an engine that cannot be opened.
pub(super) fn unavailable(kind: EngineKind, why: &anyhow::Error) -> EngineDescription {
    EngineDescription {
        name: kind.name(),
        version: String::new(),
        os: std::env::consts::OS.to_owned(),
        arch: std::env::consts::ARCH.to_owned(),
        resources: Resources::default(),
        labels: Default::default(),
        health: EngineHealth::Unavailable(format!("{why:#}")),
        problems: Vec::new(),
    }
}

/// Owner of the containers of a host that is in no cluster. There are none.
pub(super) fn nobody() -> Identity {
    Identity {
        cluster_id: muster_types::id::ClusterId::from_bits(0),
        node_id: NodeId::from_bits(0),
    }
}

/// Logs the problems that prevent this host from running tasks, or some of its tasks from working.
pub(super) fn report(engine: &EngineDescription) {
    match &engine.health {
        EngineHealth::Ok => {}
        EngineHealth::Unavailable(why) => warn!("this host runs no tasks yet: {why}"),
    }
    for problem in &engine.problems {
        warn!("{problem}");
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn docker_engine_gets_the_space_of_embedded_images() {
        let dir = tempfile::tempdir().unwrap();
        let place = HostSetup::of(&Settings::for_tests(dir.path(), "127.0.0.1:1"));
        remove_embedded_images(place.clone()).await;
        assert!(!place.engine_dir.exists());
        drop(open(EngineKind::Embedded, &place, nobody(), Role::Guard).unwrap());
        let layer = "images/layers/1/bin/sh";
        let volume = "volumes/data/file";
        for file in [layer, volume].map(|file| place.engine_dir.join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "text").unwrap();
        }
        remove_embedded_images(place.clone()).await;
        let layers = fs::read_dir(place.engine_dir.join("images/layers")).unwrap();
        assert_eq!(layers.count(), 0);
        assert!(place.engine_dir.join(volume).exists());
    }
}
