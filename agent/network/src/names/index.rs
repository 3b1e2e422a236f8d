//! Tables made from a [`View`], so a query costs a few lookups however many services there
//! are.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    net::{IpAddr, Ipv4Addr},
};

use hickory_proto::rr::Name;
use muster_types::{
    id::{NetworkId, TaskId},
    members::MemberRole,
    network::{NetworkAddress, NetworkService, NetworkTask, NodeNetwork, Presence, Subnet},
};

use crate::View;

#[derive(Debug, Default)]
pub(super) struct Index {
    networks: BTreeMap<NetworkId, Zone>,
    /// Tasks of this node by each of their addresses.
    clients: HashMap<NetworkAddress, Client>,
    /// Stacks of the tasks that have one.
    stacks: HashMap<TaskId, String>,
    /// The names that lead a task to itself until it is ready.
    own_names: HashMap<TaskId, HashMap<Name, Ipv4Addr>>,
    /// Addresses on which this process serves queries.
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
    /// Services by their stack, and by their short names in it.
    short_names: HashMap<String, HashMap<Name, Addresses>>,
    /// Names of containers and their host names, in lower case, with the tasks that have the best claim.
    tasks: HashMap<String, (NamePriority, Vec<Ipv4Addr>)>,
    /// The name of each address.
    owners: HashMap<Ipv4Addr, String>,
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
    /// Tasks that are ready or starting, for peers that have to meet before they are ready.
    pub(super) all: Vec<Ipv4Addr>,
}

/// During an update, two tasks can have the same host name. The later variant gets it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NamePriority {
    Leaving,
    Starting,
    Ready,
}

/// A container that may send DNS queries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Client {
    /// The network through which the container queries comes first.
    networks: Vec<NetworkId>,
    /// DNS servers that the container's service specifies, instead of those of this host.
    name_servers: Vec<IpAddr>,
    /// The container was started without Muster. It keeps its own way to the outside, also from an
    /// internal network, and all its queries are redirected to this process.
    is_foreign: bool,
    task: Option<TaskId>,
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
        let stacks = view
            .services
            .iter()
            .filter(|service| !service.stack.is_empty())
            .flat_map(|service| {
                let own = service
                    .tasks
                    .iter()
                    .filter(|task| task.node_id == view.node_id);
                own.map(|task| (task.task_id, service.stack.clone()))
            });
        Self {
            stacks: stacks.collect(),
            own_names: own_names(view),
            own: networks.values().map(|zone| zone.gateway.into()).collect(),
            networks,
            clients: clients(view),
        }
    }

    /// Returns the networks whose names this node serves, in order of id.
    pub(super) fn zones(&self) -> impl Iterator<Item = (NetworkId, &Zone)> {
        self.networks.iter().map(|(id, zone)| (*id, zone))
    }

    /// Returns whether this process serves queries on the address.
    pub(super) fn is_own(&self, address: IpAddr) -> bool {
        self.own.contains(&address.to_canonical())
    }

    /// Returns the container that sends from this address, unless it is none. A container that was
    /// started without Muster knows the names of the network through which it queries.
    pub(super) fn client(&self, from: NetworkAddress) -> Option<Client> {
        if let Some(client) = self.clients.get(&from) {
            return Some(client.clone());
        }
        let zone = self.networks.get(&from.network_id)?;
        // Queries from gateways come from hosts. Serving them could send a query in circles, if
        // the resolver of a host queries a gateway.
        let is_container =
            zone.subnet.contains(from.address) && !zone.gateways.contains(&from.address);
        is_container.then(|| Client {
            networks: vec![from.network_id],
            name_servers: Vec::new(),
            is_foreign: false,
            task: None,
        })
    }

    /// Returns the client's gateway, if it is a container that was started without Muster.
    pub(super) fn gateway_of_foreign(&self, from: NetworkAddress) -> Option<Ipv4Addr> {
        let zone = self.networks.get(&from.network_id)?;
        self.clients.get(&from)?.is_foreign.then_some(zone.gateway)
    }

    /// Returns the stack of the client's service, or an empty string.
    pub(super) fn stack_of(&self, client: &Client) -> &str {
        client
            .task
            .and_then(|task| self.stacks.get(&task))
            .map_or("", String::as_str)
    }

    /// Returns the client's own address, if the name leads there.
    pub(super) fn own_address(&self, client: &Client, name: &Name) -> Option<&Ipv4Addr> {
        self.own_names.get(&client.task?)?.get(name)
    }

    /// Returns the client's networks, beginning with the one through which it queries.
    pub(super) fn zones_of(&self, client: &Client) -> impl Iterator<Item = &Zone> {
        client
            .networks
            .iter()
            .filter_map(|id| self.networks.get(id))
    }

    /// Returns the client's own DNS servers that it may reach. `turn` is a random number.
    ///
    /// A ready task takes the place of a virtual address, which the host translates for containers only.
    pub(super) fn name_servers(&self, client: &Client, turn: usize) -> Vec<IpAddr> {
        let upstream = |server: &IpAddr| {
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
        others.filter_map(upstream).collect()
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
            short_names: HashMap::new(),
            tasks: HashMap::new(),
            owners: HashMap::new(),
            behind: HashMap::new(),
        }
    }

    fn add(&mut self, service: &NetworkService, leaving: &HashSet<TaskId>) {
        let claim = |task: &NetworkTask| match (task.is_ready, task.presence) {
            _ if leaving.contains(&task.task_id) => NamePriority::Leaving,
            (true, _) => NamePriority::Ready,
            _ if task.role == Some(MemberRole::Standby) => NamePriority::Ready,
            (false, Presence::Active) => NamePriority::Starting,
            (false, Presence::Stopping | Presence::NodeDown | Presence::Gone) => {
                NamePriority::Leaving
            }
        };
        let with_claim = |least: NamePriority| -> Vec<Ipv4Addr> {
            let tasks = service.tasks.iter().filter(|task| claim(task) >= least);
            tasks.map(|task| task.address).collect()
        };
        let ready = with_claim(NamePriority::Ready);
        let all = with_claim(NamePriority::Starting);
        let add_to = |addresses: &mut Addresses| {
            match service.virtual_address {
                Some(address) => addresses.services.push(address),
                None => addresses.services.extend(&ready),
            }
            addresses.tasks.extend(&ready);
            addresses.all.extend(&all);
        };
        for name in service.names.iter().filter_map(|name| parse(name)) {
            add_to(self.names.entry(name).or_default());
        }
        let own = service.names.first();
        if let Some(short) = short_name(service).and_then(parse) {
            let of_stack = self.short_names.entry(service.stack.clone()).or_default();
            add_to(of_stack.entry(short).or_default());
        }
        for task in service
            .tasks
            .iter()
            .filter(|task| task.presence != Presence::Gone)
        {
            self.add_task(task, claim(task), own);
        }
        for name in &service.member_names {
            self.tasks
                .entry(name.clone())
                .or_insert((NamePriority::Leaving, Vec::new()));
        }
        // As in the nftables rules, a leaving task is better than none.
        let any = service.tasks.iter().find(|task| task.is_ready);
        if let Some((address, any)) = service.virtual_address.zip(any) {
            let tasks = if ready.is_empty() || any.role.is_some() {
                vec![any.address]
            } else {
                ready
            };
            self.behind.insert(address, tasks);
        }
        self.owners
            .extend(service.virtual_address.zip(own.cloned()));
    }

    /// A task can come without names, as a container that was started without Muster does. If it has a service, it is
    /// then found as `SERVICE.TASK_ID`.
    fn add_task(&mut self, task: &NetworkTask, claim: NamePriority, service: Option<&String>) {
        let by_id =
            service.map(|service| format!("{service}.{}", task.task_id).to_ascii_lowercase());
        let names = if task.names.is_empty() {
            by_id.as_slice()
        } else {
            &task.names
        };
        for name in names {
            let known = self
                .tasks
                .entry(name.clone())
                .or_insert((claim, Vec::new()));
            if claim > known.0 {
                *known = (claim, Vec::new());
            }
            if claim == known.0 {
                known.1.push(task.address);
            }
        }
        match task.names.first() {
            Some(container) => self
                .owners
                .insert(task.address, format!("{container}.{}", self.network)),
            None => by_id.and_then(|name| self.owners.insert(task.address, name)),
        };
    }

    fn sort(&mut self) {
        for addresses in self.names.values_mut() {
            for list in [
                &mut addresses.services,
                &mut addresses.tasks,
                &mut addresses.all,
            ] {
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

    /// Returns the addresses for the name of a service or of a task. A service has priority.
    pub(super) fn addresses(&self, name: &Name) -> Option<&[Ipv4Addr]> {
        of_service(&self.names, name).or_else(|| {
            let labels: Vec<&[u8]> = name.iter().collect();
            let name = String::from_utf8(labels.join(&b'.')).ok()?;
            Some(&self.tasks.get(&name.to_ascii_lowercase())?.1[..])
        })
    }

    /// Returns the addresses for the short name of a service of this stack.
    pub(super) fn in_stack(&self, stack: &str, name: &Name) -> Option<&[Ipv4Addr]> {
        of_service(self.short_names.get(stack)?, name)
    }

    /// Returns `db` for `db.NETWORK`.
    pub(super) fn without_suffix(&self, name: &Name) -> Option<Name> {
        let suffix = parse(&self.network).filter(|suffix| suffix.zone_of(name))?;
        Name::from_labels(name.iter().take(name.iter().len() - suffix.iter().len())).ok()
    }

    /// Returns the name of an address of the subnet. The inner `None` stands for an address that
    /// nothing has.
    pub(super) fn name_of(&self, address: Ipv4Addr) -> Option<Option<Name>> {
        self.subnet
            .contains(address)
            .then(|| self.owners.get(&address).and_then(|name| parse(name)))
    }
}

/// Looks up `NAME`, `tasks.NAME` and `all.tasks.NAME`.
fn of_service<'a>(services: &'a HashMap<Name, Addresses>, name: &Name) -> Option<&'a [Ipv4Addr]> {
    let without = |name: &Name, label: &[u8]| {
        let has_label = name.iter().next()?.eq_ignore_ascii_case(label);
        has_label.then(|| name.base_name())
    };
    let behind_tasks = |name: &Name| services.get(&without(name, b"tasks")?);
    let all = without(name, b"all").and_then(|rest| Some(&behind_tasks(&rest)?.all));
    let found = all.or_else(|| Some(&behind_tasks(name)?.tasks));
    found
        .or_else(|| Some(&services.get(name)?.services))
        .map(Vec::as_slice)
}

/// A health check that calls its service by name must reach its own task. It would otherwise wait for itself, or pass
/// because of another task. Other tasks keep the service's address while it leads somewhere, because they may join
/// their peers through it.
fn own_names(view: &View) -> HashMap<TaskId, HashMap<Name, Ipv4Addr>> {
    let local = view.tasks.iter();
    let checks: HashMap<TaskId, bool> = local
        .map(|task| (task.task_id, task.checks_own_name))
        .collect();
    let mut all: HashMap<TaskId, HashMap<Name, Ipv4Addr>> = HashMap::new();
    for service in &view.services {
        let has_ready = service.tasks.iter().any(|task| task.is_ready);
        let starting = service.tasks.iter().filter(|task| {
            let checks_own_name = checks.get(&task.task_id);
            !task.is_ready
                && task.presence == Presence::Active
                && checks_own_name
                    .is_some_and(|checks| *checks || !has_ready && task.role.is_none())
        });
        for task in starting {
            let names = service.names.iter().map(String::as_str);
            let names = names.chain(short_name(service)).filter_map(parse);
            let own = all.entry(task.task_id).or_default();
            own.extend(names.map(|name| (name, task.address)));
        }
    }
    all
}

/// Returns the name of a service within its stack.
fn short_name(service: &NetworkService) -> Option<&str> {
    let own = service
        .names
        .first()
        .filter(|_| !service.stack.is_empty())?;
    own.strip_prefix(&service.stack)?.strip_prefix('_')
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
                task: Some(task.task_id),
            };
            clients.insert(*from, client);
        }
    }
    clients
}

/// Returns a complete domain name, unless the string cannot be one. Names are compared without regard
/// to case.
fn parse(text: &str) -> Option<Name> {
    let text = text.strip_suffix('.').unwrap_or(text);
    Name::from_labels(text.split('.').map(str::as_bytes)).ok()
}
