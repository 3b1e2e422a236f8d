//! Creation, removal and display of networks.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_core::{assign, command::Command, rejection::Rejection, state::State};
use muster_proto::v1;
use muster_types::{
    id::{NetworkId, NodeId},
    network::{AddressPool, NetworkAttachment, NetworkSpec, Networking, Subnet},
    validate,
};
use tonic::{Response, Status};

use crate::{
    api::{
        RpcResult,
        handling::{
            lookup,
            request::{Repetition, RequestContext},
        },
    },
    handle::Handle,
    status,
};

/// Names a node that is down if its tasks hold the network. The state does not know which nodes are.
fn not_removed(state: &State, down: &BTreeSet<NodeId>, id: NetworkId, why: &Rejection) -> Status {
    let rejected = status::rejected(why);
    let mut nodes = state
        .tasks_of_network(id)
        .filter_map(|(_, task)| task.node_id);
    let (Rejection::NetworkHasTasks { network, .. }, Some(node)) =
        (why, nodes.find(|node| down.contains(node)))
    else {
        return rejected;
    };
    let node = muster_core::volumes::node_name(state, node);
    let message = format!(
        "network {network} stays, because node {node} is down and its tasks may still run; they stop when it \
         returns, so repeat this command then, or after `muster node rm {node}`"
    );
    Status::with_metadata(rejected.code(), message, rejected.metadata().clone())
}

/// Serves the calls about networks.
#[derive(Debug)]
pub(super) struct NetworksApi {
    handle: Arc<Handle>,
}

impl NetworksApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    pub(super) async fn create(
        &self,
        context: RequestContext,
        request: v1::CreateNetworkRequest,
    ) -> Result<v1::CreateNetworkResponse, Status> {
        let wire = request
            .spec
            .ok_or_else(|| Status::invalid_argument("the request has no spec; send one"))?;
        let spec = NetworkSpec::try_from(wire).map_err(|error| status::malformed(&error))?;
        validate::network_spec(&spec).map_err(|error| status::malformed(&error))?;
        self.handle.up_to_date().await?;
        let id = context.network();
        let inspect = |state: &State| Ok(warnings(state));
        let warnings = match self.handle.inspect(context.first(), inspect)? {
            Repetition::Done(_) => Vec::new(),
            Repetition::New(warnings) => {
                let spec = Box::new(spec);
                self.handle
                    .propose(context.first(), Command::CreateNetwork { id, spec })
                    .await?;
                warnings
            }
        };
        Ok(v1::CreateNetworkResponse {
            id: id.to_string(),
            warnings,
        })
    }

    pub(super) async fn remove(
        &self,
        context: RequestContext,
        wanted: &str,
    ) -> Result<v1::RemoveNetworkResponse, Status> {
        self.handle.up_to_date().await?;
        let down = self.handle.leases.down_now();
        let inspect = |state: &State| {
            let id = lookup::network(state, wanted)?.id;
            let command = Command::RemoveNetwork { id };
            muster_core::apply::check_removal(state, &command)
                .map_err(|why| not_removed(state, &down, id, &why))?;
            Ok(command)
        };
        if let Repetition::New(command) = self.handle.inspect(context.first(), inspect)? {
            self.handle.propose(context.first(), command).await?;
        }
        Ok(v1::RemoveNetworkResponse {})
    }

    pub(super) async fn get(&self, wanted: &str) -> RpcResult<v1::GetNetworkResponse> {
        self.handle.up_to_date().await?;
        let down = self.handle.leases.down_now();
        self.handle
            .replica
            .read(|state| shown(state, &down, wanted))
            .map(Response::new)
    }

    pub(super) async fn list(&self) -> RpcResult<v1::ListNetworksResponse> {
        self.handle.up_to_date().await?;
        let networks = |state: &State| state.networks().map(Into::into).collect();
        let networks = self.handle.replica.read(networks);
        Ok(Response::new(v1::ListNetworksResponse { networks }))
    }
}

/// Returns the attachments with the names of their networks. Scripts often pass the id that
/// `network create` has printed.
pub(super) fn named(state: &State, attachments: &[NetworkAttachment]) -> Vec<NetworkAttachment> {
    let mut named = attachments.to_vec();
    for attachment in &mut named {
        let wanted = &attachment.network;
        let by_id = wanted.parse().ok().and_then(|id| state.network(id));
        if let Some(network) = by_id.filter(|_| state.network_named(wanted).is_none()) {
            attachment.network.clone_from(&network.spec.name);
        }
    }
    named
}

/// Names the nodes that cannot take tasks in networks.
pub(super) fn warnings(state: &State) -> Vec<String> {
    let without = state.nodes().filter_map(|node| {
        let why = node.description.as_ref()?.networking.unavailable.as_ref()?;
        let name = lookup::name(state, node);
        Some(format!("node {name} gets no tasks of networks: {why}"))
    });
    without.collect()
}

fn shown(
    state: &State,
    down: &BTreeSet<NodeId>,
    wanted: &str,
) -> Result<v1::GetNetworkResponse, Status> {
    let network = lookup::network(state, wanted)?;
    let containers = network.containers.iter();
    let containers: BTreeSet<u128> = containers.map(|other| other.task_id.bits()).collect();
    // Nodes see a container as a service of its own.
    let mut services = assign::networks::services(state, network.id, down);
    services.retain(|service| !containers.contains(&service.service_id.bits()));
    Ok(v1::GetNetworkResponse {
        network: Some(network.into()),
        services: services.iter().map(Into::into).collect(),
    })
}

/// Rejects the subnet if a host uses one that is in its way.
fn check_hosts(
    state: &State,
    known: &BTreeMap<NodeId, Networking>,
    subnet: Subnet,
    is_in_the_way: impl Fn(&Subnet) -> bool,
) -> Result<(), Status> {
    for (id, networking) in known {
        let Some(taken) = networking.subnets.iter().find(|used| is_in_the_way(used)) else {
            continue;
        };
        let node = state.node(*id);
        return Err(status::rejected(&Rejection::SubnetOnHost {
            subnet,
            taken: *taken,
            node: node.map_or_else(|| id.to_string(), |node| lookup::name(state, node)),
        }));
    }
    Ok(())
}

/// Rejects an address pool that contains the address of a node, or that a host uses completely.
pub(super) fn check_pool(
    state: &State,
    known: &BTreeMap<NodeId, Networking>,
    pool: AddressPool,
) -> Result<(), Status> {
    let taken = state.nodes().find_map(|node| {
        let host = node.address.rsplit_once(':')?.0;
        let address = host.parse().ok()?;
        pool.range.contains(address).then_some((node, address))
    });
    match taken {
        None => check_hosts(state, known, pool.range, |used| used.covers(pool.range)),
        Some((node, address)) => Err(status::rejected(&Rejection::PoolHasNode {
            pool: pool.range,
            node: lookup::name(state, node),
            address,
        })),
    }
}
