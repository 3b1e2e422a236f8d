//! A running agent.

use std::{path::Path, sync::Arc};

use muster_agent::{
    Agent, Config, Handle, RunError,
    executor::{Executor, Identity, sim::Sim},
};
use muster_types::id::{ClusterId, NodeId};
use tokio::{task::JoinHandle, time::timeout};
use tokio_util::sync::CancellationToken;

use super::{Manager, TIMEOUT, dial::FakeNetwork};

pub(crate) const IDENTITY: Identity = Identity {
    cluster_id: ClusterId::from_bits(1),
    node_id: NodeId::from_bits(2),
};

/// Returns the configuration of an agent under test.
pub(crate) fn config(dir: &Path, sim: &Arc<Sim>, managers: Vec<String>) -> Config {
    let executor: Arc<dyn Executor> = sim.clone();
    Config {
        node_key: muster_types::route::table::SecretString(String::new()),
        identity: IDENTITY,
        data_dir: dir.to_owned(),
        host_volumes_dir: dir.join("host-volumes"),
        managers,
        dial: FakeNetwork::default().seen_from(IDENTITY.node_id),
        executor,
        guard: None,
        network: None,
        ingress_process: None,
        files: dir.join("files"),
        api_sockets: muster_agent::ApiSockets::default(),
        advertise_addr: String::new(),
        ingress_ips: vec![[127, 0, 0, 1].into()],
        hostname: "host".to_owned(),
        muster_version: "0.0.0".to_owned(),
    }
}

pub(crate) struct Node {
    pub(crate) handle: Handle,
    shutdown: CancellationToken,
    agent: JoinHandle<Result<(), RunError>>,
}

impl Node {
    pub(crate) async fn start(dir: &Path, sim: &Arc<Sim>, manager: &Manager) -> Self {
        Self::start_with(config(dir, sim, vec![manager.address.to_string()])).await
    }

    pub(crate) async fn start_with(config: Config) -> Self {
        let agent = Agent::open(config).await.unwrap();
        let handle = agent.handle();
        let shutdown = CancellationToken::new();
        Self {
            handle,
            agent: tokio::spawn(agent.run(shutdown.clone())),
            shutdown,
        }
    }

    /// Kills the agent like SIGKILL. It sends and writes nothing more, and its containers keep
    /// running.
    pub(crate) async fn kill(self) {
        self.agent.abort();
        assert!(self.agent.await.is_err_and(|error| error.is_cancelled()));
    }

    pub(crate) async fn stop(self) {
        self.shutdown.cancel();
        timeout(TIMEOUT, self.agent)
            .await
            .expect("the agent does not stop")
            .unwrap()
            .unwrap();
    }
}
