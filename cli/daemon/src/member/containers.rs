//! Containers of this host that users start without Muster and connect to networks.
//!
//! The managers give such a container its address and send it to this node. [`Containers::run`]
//! compares the engine with what they send, connects what is missing, and returns the addresses of
//! removed containers. A user's request only changes the managers' state and waits for the result.
//! A stopped container keeps its address, because the engine connects it again with the next start.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
    time::Duration,
};

use anyhow::{anyhow, bail};
use muster_agent::executor::{Executor, ExecutorError, UnmanagedContainer};
use muster_ca::IdentityKeeper;
use muster_network::plumbing::{self, NameRedirect, ResolverPorts};
use muster_proto::v1;
use muster_types::{
    id::NetworkId,
    network::{AssignedNetwork, AttachedContainer, NodeNetwork},
};
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use crate::transport::{manager_addresses::ManagerAddresses, managers::Managers};

/// Interval between two checks of the engine. A container that was started again knows the names of
/// its network after this time at the latest.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum time that a request waits for its effect on this host. It covers the start of the network
/// process.
const EFFECT_MAX: Duration = Duration::from_secs(30);

/// A network and the engine's id of a container in it.
type AttachmentKey = (NetworkId, String);

#[derive(Clone, Debug)]
pub(crate) struct Containers {
    pub(crate) keeper: IdentityKeeper,
    pub(crate) managers: ManagerAddresses,
    pub(crate) agent: muster_agent::Handle,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) shared: Arc<AttachmentState>,
}

#[derive(Debug, Default)]
pub(crate) struct AttachmentState {
    /// Held while connections are changed. Has the containers whose namespaces are set up.
    configured: Mutex<BTreeMap<String, NamespaceSettings>>,
    /// Result of the last check of each place: the reason why the container is not connected.
    results: watch::Sender<BTreeMap<AttachmentKey, Option<String>>>,
}

/// What Muster sets in the network namespace of a connected container.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NamespaceSettings {
    /// The container's first process.
    process: i32,
    addresses: Vec<Ipv4Addr>,
    /// `None` if the container is in no network of the cluster.
    names: Option<NameRedirect>,
}

impl NamespaceSettings {
    async fn apply(&self) -> std::io::Result<()> {
        plumbing::set_ethernet_addresses(self.process, self.addresses.clone()).await?;
        plumbing::redirect_names(self.process, self.names).await
    }
}

impl Containers {
    pub(crate) async fn run(self, shutdown: CancellationToken) -> anyhow::Result<()> {
        let mut wanted = self.agent.networks();
        let passes = async {
            loop {
                wanted.borrow_and_update();
                self.reconcile().await;
                // A closed channel means that the agent is stopping.
                if let Ok(Err(_closed)) = timeout(POLL_INTERVAL, wanted.changed()).await {
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = passes => {}
        }
        Ok(())
    }

    /// Returns the address of the container in the network.
    pub(crate) async fn connect(
        &self,
        request: v1::ConnectContainerRequest,
    ) -> anyhow::Result<String> {
        let v1::ConnectContainerRequest {
            network,
            container,
            aliases,
        } = request;
        let found = self.executor.foreign(&container).await;
        let found = found.map_err(|error| unknown(&container, error))?;
        if let Some(rejection) = found.rejection {
            bail!(rejection);
        }
        let mut description = found.container;
        description.aliases = aliases;
        // Docker's API makes a gateway the first DNS server of a new container. It must not forward to itself.
        description
            .name_servers
            .retain(|server| !self.is_gateway(*server));
        let request = v1::AttachContainerRequest {
            network: network.clone(),
            container: Some((&description).into()),
        };
        let given = self.managers().attach(request).await?;
        let place = (given.network_id.parse()?, description.id);
        let mut results = self.shared.results.subscribe();
        let is_connected =
            |results: &BTreeMap<AttachmentKey, Option<String>>| results.get(&place) == Some(&None);
        if timeout(EFFECT_MAX, results.wait_for(is_connected))
            .await
            .is_ok()
        {
            return Ok(given.address);
        }
        let why = results.borrow().get(&place).cloned().flatten();
        let why = why.or_else(|| self.agent.session_problem());
        self.free(&place).await?;
        Err(anyhow!(
            "container {container} could not be connected to network {network}: {}",
            why.unwrap_or_else(
                || "the managers did not notify this node of it; try again".to_owned()
            )
        ))
    }

    fn is_gateway(&self, address: IpAddr) -> bool {
        let networks = self.agent.networks();
        let wanted = networks.borrow();
        let mut joined = wanted.view.networks.iter();
        joined.any(|network| address == network.gateway)
    }

    pub(crate) async fn disconnect(
        &self,
        request: v1::DisconnectContainerRequest,
    ) -> anyhow::Result<()> {
        let v1::DisconnectContainerRequest { network, container } = request;
        // The container may have another name by now, or be gone.
        let id = match self.executor.foreign(&container).await {
            Ok(found) => found.container.id,
            Err(ExecutorError::Gone) => container.clone(),
            Err(error) => return Err(unknown(&container, error)),
        };
        let place = place(&self.agent.networks().borrow().view.networks, &network, &id);
        let Some(place) = place else {
            bail!(
                "container {container} was not connected to network {network} on this host; \
                 `muster network inspect --pretty {network}` lists the containers there"
            );
        };
        self.free(&place).await
    }

    /// Disconnects the container before somebody else can get its address.
    async fn free(&self, place: &AttachmentKey) -> anyhow::Result<()> {
        let mut configured = self.shared.configured.lock().await;
        let (network, container) = place;
        match self.executor.disconnect(container, *network).await {
            Ok(()) | Err(ExecutorError::Gone) => {}
            Err(error) => return Err(error.into()),
        }
        self.detach(place).await?;
        self.shared.results.send_modify(|results| {
            results.remove(place);
        });
        let mut wanted = self.agent.networks();
        let is_gone = wanted.wait_for(|wanted| {
            let networks = &wanted.view.networks;
            let mut containers = networks
                .iter()
                .filter(|joined| joined.id == *network)
                .flat_map(|joined| &joined.containers);
            containers.all(|other| other.container.id != *container)
        });
        // Otherwise the next pass would connect the container again.
        let is_gone = timeout(EFFECT_MAX, is_gone).await.is_ok();
        self.configure(&mut configured).await;
        if is_gone {
            return Ok(());
        }
        bail!(
            "the managers have freed the address, but did not notify this node; see `muster info`"
        )
    }

    async fn detach(&self, (network, container): &AttachmentKey) -> anyhow::Result<()> {
        let request = v1::DetachContainerRequest {
            network_id: network.to_string(),
            container: container.clone(),
        };
        Ok(self.managers().detach(request).await?)
    }

    /// Makes the engine match what the managers send.
    async fn reconcile(&self) {
        let mut configured = self.shared.configured.lock().await;
        let mut results = BTreeMap::new();
        for (network, other) in self.attached() {
            let place = (network.id, other.container.id.clone());
            let result = self.settle(&network, &other).await;
            if let Err(error) = &result {
                tracing::debug!(container = %other.container.name, network = %network.name, "{error:#}");
            }
            results.insert(place, result.err().map(|error| format!("{error:#}")));
        }
        let problems = self.configure(&mut configured).await;
        for (place, problem) in problems {
            results.insert(place, Some(problem));
        }
        self.shared.results.send_if_modified(|known| {
            let has_changed = *known != results;
            *known = results;
            has_changed
        });
    }

    async fn settle(&self, network: &NodeNetwork, other: &AttachedContainer) -> anyhow::Result<()> {
        let id = &other.container.id;
        let UnmanagedContainer {
            process,
            addresses,
            rejection,
            ..
        } = match self.executor.foreign(id).await {
            Err(ExecutorError::Gone) => {
                tracing::info!(
                    container = %other.container.name,
                    network = %network.name,
                    "a connected container is gone"
                );
                return self.detach(&(network.id, id.clone())).await;
            }
            found => found?,
        };
        // A container that has never run can be connected, so it has its network from the start.
        let has_stopped = process.is_none() && rejection.is_some();
        if has_stopped || addresses.get(&network.id) == Some(&other.address) {
            return Ok(());
        }
        if let Some(obstacle) = self.agent.obstacle(network) {
            bail!(obstacle);
        }
        self.executor.connect(id, &assigned(network, other)).await?;
        self.agent.recheck_networks();
        Ok(())
    }

    /// Sets up the network namespaces of the containers. Returns the places where that failed.
    async fn configure(
        &self,
        configured: &mut BTreeMap<String, NamespaceSettings>,
    ) -> Vec<(AttachmentKey, String)> {
        let attached = self.attached();
        let wanted = attached.iter().map(|(_, other)| &other.container.id);
        let all: BTreeSet<String> = configured.keys().chain(wanted).cloned().collect();
        let mut problems = Vec::new();
        for container in all {
            let (process, found) =
                match self.executor.foreign(&container).await {
                    Ok(
                        found @ UnmanagedContainer {
                            process: Some(process),
                            ..
                        },
                    ) => (process, found),
                    Ok(_) | Err(ExecutorError::Gone) => {
                        configured.remove(&container);
                        continue;
                    }
                    Err(error) => {
                        let own = attached
                            .iter()
                            .filter(|(_, other)| other.container.id == container);
                        problems.extend(own.map(|(network, _)| {
                            ((network.id, container.clone()), error.to_string())
                        }));
                        continue;
                    }
                };
            let connected: Vec<_> = attached
                .iter()
                .filter(|(network, other)| {
                    other.container.id == container
                        && found.addresses.get(&network.id) == Some(&other.address)
                })
                .collect();
            let next = NamespaceSettings {
                process,
                addresses: connected.iter().map(|(_, other)| other.address).collect(),
                names: connected.first().map(|(network, other)| NameRedirect {
                    address: other.address,
                    gateway: network.gateway,
                    resolver: found
                        .has_engine_names
                        .then(|| ResolverPorts::find(process))
                        .flatten(),
                }),
            };
            let known = configured.get(&container);
            if known.map_or(connected.is_empty(), |known| *known == next) {
                continue;
            }
            match next.apply().await {
                Ok(()) if connected.is_empty() => drop(configured.remove(&container)),
                Ok(()) => drop(configured.insert(container, next)),
                Err(error) => problems.extend(connected.iter().map(|(network, _)| {
                    let problem = format!("its network namespace cannot be set up: {error}");
                    ((network.id, container.clone()), problem)
                })),
            }
        }
        problems
    }

    /// Returns the containers that the managers have sent, with their networks.
    fn attached(&self) -> Vec<(NodeNetwork, AttachedContainer)> {
        let view = self.agent.networks().borrow().view.clone();
        let networks = view.networks.iter();
        networks
            .flat_map(|network| {
                let containers = network.containers.iter();
                containers.map(|other| (network.clone(), other.clone()))
            })
            .collect()
    }

    fn managers(&self) -> Managers {
        Managers {
            keeper: self.keeper.clone(),
            addresses: self.managers.all(),
        }
    }
}

/// Finds a container by its id or name, in a network with this name. If there is no such network, the
/// text can also be the beginning of an id.
fn place(networks: &[NodeNetwork], network: &str, container: &str) -> Option<AttachmentKey> {
    let mut named = networks.iter().filter(|joined| joined.name == network);
    let joined = named.next().or_else(|| {
        let mut others = networks.iter();
        others.find(|joined| joined.id.to_string().starts_with(network))
    })?;
    let containers = || joined.containers.iter().map(|other| &other.container);
    let found = containers()
        .find(|other| other.id == container)
        .or_else(|| containers().find(|other| other.name == container))?;
    Some((joined.id, found.id.clone()))
}

fn unknown(container: &str, error: ExecutorError) -> anyhow::Error {
    match error {
        ExecutorError::Gone => anyhow!(
            "this host has no container {container}; `docker ps` lists those that run, and the \
             command works only on their host"
        ),
        error => error.into(),
    }
}

fn assigned(network: &NodeNetwork, other: &AttachedContainer) -> AssignedNetwork {
    AssignedNetwork {
        id: network.id,
        name: network.name.clone(),
        subnet: network.subnet,
        address: other.address,
        gateway: network.gateway,
        internal: network.internal,
        mtu: network.mtu,
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::{NodeId, TaskId},
        network::{ForeignContainer, Subnet},
    };

    use super::*;

    fn network(id: u128, name: &str, containers: &[(&str, &str)]) -> NodeNetwork {
        let container = |(id, name): &(&str, &str)| AttachedContainer {
            task_id: TaskId::from_bits(1),
            node_id: NodeId::from_bits(1),
            address: [10, 9, 0, 5].into(),
            container: ForeignContainer {
                id: (*id).to_owned(),
                name: (*name).to_owned(),
                aliases: Vec::new(),
                name_servers: Vec::new(),
            },
        };
        NodeNetwork {
            id: NetworkId::from_bits(id),
            name: name.to_owned(),
            number: 1,
            subnet: Subnet::around([10, 9, 0, 0].into(), 24),
            gateway: [10, 9, 0, 1].into(),
            node_address: String::new(),
            internal: false,
            encrypted: true,
            mtu: 1450,
            containers: containers.iter().map(container).collect(),
            peers: Vec::new(),
        }
    }

    #[test]
    fn an_exact_name_comes_before_the_beginning_of_an_id() {
        // The id of the first network begins with the name of the second one.
        let shell = [("c0ffee", "shell")];
        let networks = [
            network(1, "app", &shell),
            network(2, "000", &shell),
            network(3, "0000", &[]),
        ];
        let found = |network: &str, container: &str| {
            let (network, id) = place(&networks, network, container)?;
            assert_eq!(id, "c0ffee");
            Some(network.bits())
        };
        assert_eq!(found("app", "shell"), Some(1));
        assert_eq!(found("000", "c0ffee"), Some(2));
        assert_eq!(found("0000", "shell"), None);
        assert_eq!(found("00000", "shell"), Some(1));
        assert_eq!(found("app", "other"), None);
    }
}
