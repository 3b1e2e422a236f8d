//! `muster guard`: a process that the daemon starts beside itself. Users never need to start it.

use std::{path::PathBuf, sync::Arc};

use anyhow::Context;
use muster_agent::{clock::SystemClock, executor::Identity, guard};
use muster_types::id::{ClusterId, NodeId};

use crate::engine::{self, EngineKind, HostSetup, Role};

#[derive(Clone, Debug)]
pub struct Settings {
    /// The agent's directory in the daemon's data directory.
    pub agent_dir: PathBuf,
    pub docker_socket: PathBuf,
    /// Directory of the embedded engine. `None` if Docker Engine has the containers.
    pub engine_dir: Option<PathBuf>,
    /// Cluster and node that the containers belong to.
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// Runs until there is nothing left to guard.
pub fn run(settings: &Settings) -> anyhow::Result<()> {
    muster_agent::detach(c"muster-guard");
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .init();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start")?;
    let identity = Identity {
        cluster_id: settings.cluster,
        node_id: settings.node,
    };
    runtime.block_on(async {
        let kind = match settings.engine_dir {
            Some(_) => EngineKind::Embedded,
            None => EngineKind::Docker,
        };
        let place = HostSetup {
            docker_socket: settings.docker_socket.clone(),
            agent_dir: settings.agent_dir.clone(),
            engine_dir: settings.engine_dir.clone().unwrap_or_default(),
        };
        let executor = engine::open(kind, &place, identity, Role::Guard)?;
        // The guard must survive the terminal that it was started from.
        let _hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;
        guard::run(&settings.agent_dir, executor, Arc::new(SystemClock))
            .await
            .context("the guard failed")
    })
}
