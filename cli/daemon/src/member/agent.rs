//! The agent of a member, and the containers that users connect to networks beside it.

use std::{os::fd::AsFd, sync::Arc};

use muster_agent::{
    Agent,
    executor::{Executor, Identity},
    ingress::{SocketName, Sockets, process},
};
use muster_ca::IdentityKeeper;
use tokio::net::TcpListener;

use super::environment::{MemberEnvironment, hostname};
use crate::{
    engine::{self, HostSetup},
    identity::record::Record,
    member::containers::Containers,
    transport::{dial::TlsDialer, manager_addresses::ManagerAddresses},
};

pub(super) async fn open(
    environment: &MemberEnvironment,
    record: &Record,
    keeper: &IdentityKeeper,
    executor: Arc<dyn Executor>,
    listener: &TcpListener,
) -> anyhow::Result<(Agent, Containers)> {
    let mut sockets = environment.sockets.clone();
    let node_port = SocketName::NodePort(environment.listen_addr);
    sockets.insert(node_port, Arc::new(listener.as_fd().try_clone_to_owned()?));
    let config = config(environment, record, keeper, Arc::clone(&executor), sockets);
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
    environment: &MemberEnvironment,
    record: &Record,
    keeper: &IdentityKeeper,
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
    let settings = &environment.settings;
    let data_dir = &environment.data_dir;
    let engine = engine::recorded(settings.engine, record.engine).kind;
    muster_agent::Config {
        node_key: muster_types::route::table::SecretString(keeper.credentials().key_pem),
        identity,
        data_dir: data_dir.agent(),
        host_volumes_dir: data_dir.host_volumes(),
        managers: own.iter().cloned().chain(others).collect(),
        dial: Arc::new(TlsDialer::new(keeper.clone())),
        executor,
        guard: engine::guard(engine, &HostSetup::of(settings), identity),
        network: engine::network(engine, data_dir.path(), &record.identity.key),
        files: muster_agent::files_dir(identity.node_id),
        api_sockets: crate::transport::api_sockets::of_containers(settings),
        ingress_ips: settings.ingress_ips(environment.listen_addr),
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
