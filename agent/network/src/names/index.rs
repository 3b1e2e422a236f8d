//! Tables made from a [`View`], so that a query costs a few look-ups however many services there
//! are.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use hickory_proto::rr::Name;
use muster_types::{
    id::{NetworkId, TaskId},
    network::{NetworkAddress, NetworkService, NodeNetwork, Subnet},
};

use crate::View;

#[derive(Debug, Default)]
pub(super) struct Index {
    networks: BTreeMap<NetworkId, Zone>,
    /// Tasks of this node by each of their addresses.
    clients: HashMap<NetworkAddress, Client>,
    /// Addresses on which this process answers queries.
    own: HashSet<IpAddr>,
}

/// The names of one network.
#[derive(Debug)]
pub(super) struct Zone {
    /// Name of the network.
    pub(super) network: String,
    pub(super) gateway: Ipv4Addr,
    subnet: Subnet,
    internal: bool,
    /// Gateway addresses of all nodes.
    gateways: HashSet<Ipv4Addr>,
    names: HashMap<Name, Addresses>,
    /// The service that has the address, or whose task has it.
    owners: HashMap<Ipv4Addr, (Arc<str>, Option<TaskId>)>,
    /// The ready tasks behind each virtual address that has some.
    behind: HashMap<Ipv4Addr, Vec<Ipv4Addr>>,
}

/// Addresses of all services that share a name. Each list is in order and has no duplicates.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Addresses {
    /// Virtual addresses, and the ready tasks of services that have none.
    pub(super) services: Vec<Ipv4Addr>,
    /// Ready tasks.
    pub(super) tasks: Vec<Ipv4Addr>,
}

/// A container that may ask for names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Client {
    /// The network through which the container asks comes first.
    networks: Vec<NetworkId>,
    /// Name servers that the container's service asks for, instead of those of this host.
    name_servers: Vec<IpAddr>,
    /// The container was started without Muster. It keeps its own way to the outside, also from an
    /// internal network, and all its queries are redirected to this process.
    is_foreign: bool,
}

impl Index {
    pub(super) fn new(view: &View) -> Self {
        let leaving: HashSet<TaskId> = view
            .tasks
            .iter()
            .filter(|task| task.is_leaving)
            .map(|task| task.task_id)
            .collect();
        let mut networks: BTreeMap<NetworkId, Zone> = view
            .networks
            .iter()
            .map(|network| (network.id, Zone::new(network)))
            .collect();
        for service in &view.services {
            if let Some(zone) = networks.get_mut(&service.network_id) {
                zone.add(service, &leaving);
            }
        }
        networks.values_mut().for_each(Zone::sort);
        Self {
            own: networks.values().map(|zone| zone.gateway.into()).collect(),
            networks,
            clients: clients(view),
        }
    }

    /// Returns the networks whose names this node serves, in order of id.
    pub(super) fn zones(&self) -> impl Iterator<Item = (NetworkId, &Zone)> {
        self.networks.iter().map(|(id, zone)| (*id, zone))
    }

    /// Returns whether this process answers queries on the address.
    pub(super) fn is_own(&self, address: IpAddr) -> bool {
        self.own.contains(&address.to_canonical())
    }

    /// Returns the container that sends from this address, unless it is none. A container that was
    /// started without Muster knows the names of the network through which it asks.
    pub(super) fn client(&self, from: NetworkAddress) -> Option<Client> {
        if let Some(client) = self.clients.get(&from) {
            return Some(client.clone());
        }
        let zone = self.networks.get(&from.network_id)?;
        // Queries from gateways come from hosts. Answering them could send a query in circles, if
        // the resolver of a host asks a gateway.
        let is_container =
            zone.subnet.contains(from.address) && !zone.gateways.contains(&from.address);
        is_container.then(|| Client {
            networks: vec![from.network_id],
            name_servers: Vec::new(),
            is_foreign: false,
        })
    }

    /// Returns the client's networks, beginning with the one through which it asks.
    pub(super) fn zones_of(&self, client: &Client) -> impl Iterator<Item = &Zone> {
        client
            .networks
            .iter()
            .filter_map(|id| self.networks.get(id))
    }

    /// Returns the client's own name servers that it may reach. `turn` is a random number.
    ///
    /// A ready task takes the place of a virtual address, which the host translates for containers only.
    pub(super) fn name_servers(&self, client: &Client, turn: usize) -> Vec<IpAddr> {
        let asked = |server: &IpAddr| {
            let inside = match server.to_canonical() {
                IpAddr::V4(address) => self
                    .zones_of(client)
                    .find_map(|zone| zone.reached_at(address, turn)),
                IpAddr::V6(_) => None,
            };
            let outside = || (!self.is_internal(client)).then_some(*server);
            inside.map(IpAddr::V4).or_else(outside)
        };
        let servers = client.name_servers.iter();
        let others = servers.filter(|server| !self.is_own(**server));
        others.filter_map(asked).collect()
    }

    /// Returns whether the client reaches nothing outside of its networks.
    pub(super) fn is_internal(&self, client: &Client) -> bool {
        !client.is_foreign && self.zones_of(client).all(|zone| zone.internal)
    }
}

impl Zone {
    fn new(network: &NodeNetwork) -> Self {
        let peers = network.peers.iter().map(|peer| peer.gateway);
        Self {
            network: network.name.clone(),
            gateway: network.gateway,
            subnet: network.subnet,
            internal: network.internal,
            gateways: peers.chain([network.gateway]).collect(),
            names: HashMap::new(),
            owners: HashMap::new(),
            behind: HashMap::new(),
        }
    }

    fn add(&mut self, service: &NetworkService, leaving: &HashSet<TaskId>) {
        let ready: Vec<Ipv4Addr> = service
            .tasks
            .iter()
            .filter(|task| task.is_ready && !leaving.contains(&task.task_id))
            .map(|task| task.address)
            .collect();
        // A service whose alias repeats its name must not count twice.
        for name in service.names.iter().collect::<BTreeSet<_>>() {
            let Some(name) = parse(name) else { continue };
            let addresses = self.names.entry(name).or_default();
            match service.virtual_address {
                Some(address) => addresses.services.push(address),
                None => addresses.services.extend(&ready),
            }
            addresses.tasks.extend(&ready);
        }
        // As in the packet rules, a leaving task is better than none.
        let any = service.tasks.iter().find(|task| task.is_ready);
        if let Some((address, any)) = service.virtual_address.zip(any) {
            let tasks = if ready.is_empty() {
                vec![any.address]
            } else {
                ready
            };
            self.behind.insert(address, tasks);
        }
        let Some(first) = service.names.first() else {
            return;
        };
        let first: Arc<str> = first.as_str().into();
        let tasks = service.tasks.iter();
        let owned = tasks.map(|task| (task.address, (first.clone(), Some(task.task_id))));
        self.owners.extend(owned);
        if let Some(address) = service.virtual_address {
            self.owners.insert(address, (first, None));
        }
    }

    fn sort(&mut self) {
        for addresses in self.names.values_mut() {
            for list in [&mut addresses.services, &mut addresses.tasks] {
                list.sort_unstable();
                list.dedup();
            }
        }
    }

    /// Returns the container that packets to an address of the subnet reach.
    fn reached_at(&self, address: Ipv4Addr, turn: usize) -> Option<Ipv4Addr> {
        match self.behind.get(&address) {
            Some(tasks) => tasks.get(turn % tasks.len()).copied(),
            None => self.subnet.contains(address).then_some(address),
        }
    }

    pub(super) fn named(&self, name: &Name) -> Option<&Addresses> {
        self.names.get(name)
    }

    /// Returns the name of an address of the subnet. The inner `None` stands for an address that
    /// nothing has.
    pub(super) fn name_of(&self, address: Ipv4Addr) -> Option<Option<Name>> {
        let name = |(service, task): &(Arc<str>, Option<TaskId>)| match task {
            Some(task) => parse(&format!("{service}.{task}")),
            None => parse(service),
        };
        self.subnet
            .contains(address)
            .then(|| self.owners.get(&address).and_then(name))
    }
}

fn clients(view: &View) -> HashMap<NetworkAddress, Client> {
    let mut clients = HashMap::new();
    let foreign: HashSet<NetworkAddress> = view
        .networks
        .iter()
        .flat_map(|network| {
            let containers = network.containers.iter();
            containers.map(|other| NetworkAddress {
                network_id: network.id,
                address: other.address,
            })
        })
        .collect();
    for task in &view.tasks {
        for from in &task.addresses {
            let others = task
                .addresses
                .iter()
                .map(|address| address.network_id)
                .filter(|id| *id != from.network_id);
            let client = Client {
                networks: [from.network_id].into_iter().chain(others).collect(),
                name_servers: task.name_servers.clone(),
                is_foreign: foreign.contains(from),
            };
            clients.insert(*from, client);
        }
    }
    clients
}

/// Returns a complete domain name, unless the text cannot be one. Names are compared without regard
/// to case.
fn parse(text: &str) -> Option<Name> {
    let text = text.strip_suffix('.').unwrap_or(text);
    Name::from_labels(text.split('.').map(str::as_bytes)).ok()
}
