//! The agent of a member, and the containers that users connect to networks beside it.

use std::{os::fd::AsFd, sync::Arc};

use muster_agent::{
    Agent,
    executor::{Executor, Identity},
    ingress::{SocketName, Sockets, process},
};
use muster_manager::ca::Keeper;
use tokio::net::TcpListener;

use super::surroundings::{Surroundings, hostname};
use crate::{
    containers::Containers,
    dial::Secured,
    engine::{self, HostSetup},
    manager_addresses::ManagerAddresses,
    record::Record,
};

pub(super) async fn open(
    surroundings: &Surroundings,
    record: &Record,
    keeper: &Keeper,
    executor: Arc<dyn Executor>,
    listener: &TcpListener,
) -> anyhow::Result<(Agent, Containers)> {
    let mut sockets = surroundings.sockets.clone();
    let node_port = SocketName::NodePort(surroundings.settings.listen_addr);
    sockets.insert(node_port, Arc::new(listener.as_fd().try_clone_to_owned()?));
    let config = config(surroundings, record, keeper, Arc::clone(&executor), sockets);
    let agent = Agent::open(config).await?;
    let handle = agent.handle();
    let containers = Containers {
        keeper: keeper.clone(),
        managers: ManagerAddresses::of(&handle, record),
        agent: handle,
        executor,
        shared: Arc::default(),
    };
    Ok((agent, containers))
}

fn config(
    surroundings: &Surroundings,
    record: &Record,
    keeper: &Keeper,
    executor: Arc<dyn Executor>,
    sockets: Sockets,
) -> muster_agent::Config {
    let identity = Identity {
        cluster_id: record.cluster_id,
        node_id: record.node_id,
    };
    let own = record
        .raft_id
        .is_some()
        .then(|| record.advertise_addr.clone());
    let others = record
        .managers
        .iter()
        .filter(|address| Some(*address) != own.as_ref())
        .cloned();
    let (settings, data_dir) = (&surroundings.settings, &surroundings.data_dir);
    let engine = engine::recorded(settings.engine, record.engine).kind;
    muster_agent::Config {
        identity,
        data_dir: data_dir.agent(),
        managers: own.iter().cloned().chain(others).collect(),
        dial: Arc::new(Secured::new(keeper.clone())),
        executor,
        guard: engine::guard(engine, &HostSetup::of(settings), identity),
        network: engine::network(engine, data_dir.path(), &record.identity.key),
        files: muster_agent::files_folder(identity.node_id),
        api_sockets: crate::api_sockets::of_containers(settings),
        ingress_ip: settings.ingress_ip(),
        ingress_process: engine::ingress(engine, data_dir.path(), &record.identity.key).map(
            |command| process::Config {
                command,
                directory: data_dir.agent(),
                sockets,
            },
        ),
        hostname: hostname(),
        muster_version: env!("CARGO_PKG_VERSION").to_owned(),
        advertise_addr: record.advertise_addr.clone(),
    }
}
