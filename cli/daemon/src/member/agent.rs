//! The agent of a member, and the containers that users connect to networks beside it.

use std::sync::Arc;

use muster_agent::{
    Agent,
    executor::{Executor, Identity},
};
use muster_manager::ca::Keeper;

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
) -> anyhow::Result<(Agent, Containers)> {
    let config = config(surroundings, record, keeper, Arc::clone(&executor));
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
        ingress_ip: settings.ingress_ip(),
        hostname: hostname(),
        muster_version: env!("CARGO_PKG_VERSION").to_owned(),
        advertise_addr: record.advertise_addr.clone(),
    }
}
