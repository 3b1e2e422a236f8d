//! nftables rules of a node, as text for `nft -f -`. Pure functions.
//!
//! Each node has one table. Nodes that share a host have one each, and the kernel evaluates all of them.
//! A node that no longer runs must not spoil the traffic of the others, so a node's table comes
//! first for its own tasks (chain `own`), and a rule that drops packets only concerns the node's own
//! networks.
//!
//! Only ids, addresses and numbers get into the script. Names and labels of users never do.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write,
    net::Ipv4Addr,
};

use muster_types::{
    id::{NodeId, TaskId},
    network::{NetworkService, NetworkTask, NodeNetwork, Presence},
};

use super::peers::{PeerLocation, PeerLocations};
use crate::{
    names::{DNS_PORT, SERVER_PORT},
    view::{LocalTask, View, bridge},
};

/// UDP port of VXLAN frames. Docker Swarm has 4789.
pub(super) const VXLAN_PORT: u16 = 7377;
/// VXLAN number of the network with the number 0. Docker Swarm counts from 4097.
pub(super) const FIRST_VXLAN: u32 = 1 << 23;

/// Length of the suffix of a node's id in the name of its table. A host has few nodes.
const NODE_CHARS: usize = 8;

/// Type of the sets that make connections wait. [`crate::holds`] empties them earlier. The kernel's timeout is for a
/// network process that has died.
const EXPIRING_ADDRESSES: &str = "ipv4_addr; timeout 20s";

/// Sets and maps of the table with their types. Their elements can be replaced one set at a time.
const SETS: [(&str, &str, &str); 17] = [
    ("gateways", "map", "ifname : ipv4_addr"),
    ("bridges", "set", "ifname"),
    ("same", "set", "ifname . ifname"),
    ("internal", "set", "ifname"),
    ("tasks", "set", "ipv4_addr"),
    ("self", "set", "ipv4_addr . ipv4_addr"),
    ("virtual", "set", "ipv4_addr"),
    ("services", "map", "ifname . ipv4_addr : verdict"),
    ("late", "map", "ipv4_addr : ipv4_addr"),
    ("stopping", "set", "ipv4_addr"),
    ("gone", "set", "ipv4_addr"),
    ("kept", "set", "ipv4_addr"),
    ("dns", "set", "ipv4_addr"),
    ("fixed", "map", "ifname . ipv4_addr : ipv4_addr"),
    ("held", "set", EXPIRING_ADDRESSES),
    ("awaited", "set", EXPIRING_ADDRESSES),
    ("exempt", "set", "ipv4_addr . ipv4_addr"),
];

/// Gateway address that this node has put on each bridge, by name of the bridge. The table keeps
/// it for the next process.
pub(super) type Gateways = BTreeMap<String, Ipv4Addr>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    table: String,
    /// Elements of each set in [`SETS`].
    sets: BTreeMap<&'static str, BTreeSet<String>>,
    /// Chains that the kernel calls.
    base: String,
    /// Rules of each service's chain, by name of the chain.
    services: BTreeMap<String, Vec<String>>,
}

/// Returns the name of a node's table.
pub(super) fn table(node: NodeId) -> String {
    let id = node.to_string();
    format!("muster-{}", &id[id.len() - NODE_CHARS..])
}

/// Returns whether [`table`] returns this name for some node.
pub(super) fn is_table(name: &str) -> bool {
    let id = name.strip_prefix("muster-");
    id.is_some_and(|id| id.len() == NODE_CHARS && !id.contains('-'))
}

impl Rules {
    pub(super) fn new(view: &View, places: &PeerLocations, gateways: &Gateways) -> Self {
        let mut rules = Self {
            table: table(view.node_id),
            sets: SETS
                .iter()
                .map(|(name, ..)| (*name, BTreeSet::new()))
                .collect(),
            base: base(&view.networks, places),
            services: BTreeMap::new(),
        };
        for (bridge, gateway) in gateways {
            rules.add("gateways", format!("{bridge:?} : {gateway}"));
        }
        for network in &view.networks {
            let bridge = bridge(network.id);
            rules.add("bridges", format!("{bridge:?}"));
            rules.add("dns", network.gateway.to_string());
            rules.add("same", format!("{bridge:?} . {bridge:?}"));
            if network.internal {
                rules.add("internal", format!("{bridge:?}"));
            }
        }
        let leaving: BTreeSet<TaskId> = view
            .tasks
            .iter()
            .filter(|task| task.is_leaving)
            .map(|task| task.task_id)
            .collect();
        rules.add_tasks(view);
        for service in &view.services {
            if view.networks.iter().any(|n| n.id == service.network_id) {
                rules.add_service(view.node_id, service, &leaving);
            }
        }
        rules
    }

    /// Returns false if the set already has the element.
    fn add(&mut self, set: &'static str, element: String) -> bool {
        self.sets.entry(set).or_default().insert(element)
    }

    fn add_tasks(&mut self, view: &View) {
        let addresses = |task: &LocalTask| task.addresses.clone();
        for at in view.tasks.iter().flat_map(addresses) {
            self.add("tasks", at.address.to_string());
            self.add("self", format!("{0} . {0}", at.address));
        }
    }

    fn add_service(&mut self, node: NodeId, service: &NetworkService, leaving: &BTreeSet<TaskId>) {
        let ready: Vec<&NetworkTask> = service.tasks.iter().filter(|t| t.is_ready).collect();
        let staying: Vec<&NetworkTask> = ready
            .iter()
            .copied()
            .filter(|task| !leaving.contains(&task.task_id))
            .collect();
        // A task on this node is the shortest way for connections that come too late.
        let next = staying
            .iter()
            .find(|task| task.node_id == node)
            .or(staying.first());
        for task in service
            .tasks
            .iter()
            .filter(|task| task.presence == Presence::Gone)
        {
            self.add("gone", task.address.to_string());
            self.add("virtual", task.address.to_string());
        }
        for task in service.tasks.iter().filter(|task| !task.keep_for.is_zero()) {
            self.add("kept", task.address.to_string());
        }
        let is_held = service.awaits_successor && ready.is_empty();
        // Connections that the client's own host sends on outlast the task.
        let is_late = |task: &&NetworkTask| {
            leaving.contains(&task.task_id)
                || matches!(task.presence, Presence::Stopping | Presence::Gone)
        };
        for task in service.tasks.iter().filter(is_late) {
            // Clients of the virtual address arrive only at the leaving task's own host. Those of a standby must
            // not get the primary.
            let is_distinct =
                task.role.is_some() || task.is_member && !leaving.contains(&task.task_id);
            // Other hosts send clients here until they have changed their own rules.
            if is_held && !is_distinct {
                self.add("held", task.address.to_string());
            }
            let next = if is_distinct {
                staying
                    .iter()
                    .find(|other| other.names.last() == task.names.last())
            } else {
                next
            };
            // An address can only have one successor.
            if let Some(next) = next
                && self.add("stopping", task.address.to_string())
            {
                self.add("late", format!("{} : {}", task.address, next.address));
            }
        }
        let Some(address) = service.virtual_address else {
            return;
        };
        let chain = format!("service-{address}");
        let bridge = bridge(service.network_id);
        self.add("virtual", address.to_string());
        self.add("services", format!("{bridge:?} . {address} : goto {chain}"));
        if is_held {
            self.add("held", address.to_string());
        }
        if service.awaits_successor {
            self.add("awaited", address.to_string());
            // A successor that searches for its peers must not wait for itself.
            for task in &service.tasks {
                self.add("exempt", format!("{} . {address}", task.address));
            }
        }
        if service.has_fixed_address {
            // The packets that reset the connections to a task that is gone must keep its address.
            for task in &service.tasks {
                if task.presence != Presence::Gone {
                    self.add(
                        "fixed",
                        format!("{bridge:?} . {} : {address}", task.address),
                    );
                }
            }
        }
        let takers = if staying.is_empty() { ready } else { staying };
        self.services.insert(chain, balance(address, &takers));
    }

    /// Returns the script that makes the table equal these rules, whatever it contains now.
    pub(super) fn whole(&self) -> String {
        let table = &self.table;
        let mut text =
            format!("add table ip {table}\ndelete table ip {table}\ntable ip {table} {{\n");
        for (name, kind, holds) in SETS {
            line(
                &mut text,
                format_args!("  {kind} {name} {{ type {holds}; }}"),
            );
        }
        for (chain, rules) in &self.services {
            line(&mut text, format_args!("  chain {chain} {{"));
            for rule in rules {
                line(&mut text, format_args!("    {rule}"));
            }
            text.push_str("  }\n");
        }
        text.push_str(&self.base);
        text.push_str("}\n");
        for name in SETS.map(|(name, ..)| name) {
            self.fill(&mut text, name);
        }
        text
    }

    /// Returns whether the tables differ only in the content of sets and of the services' chains.
    pub(super) fn has_chains_of(&self, other: &Self) -> bool {
        self.table == other.table
            && self.base == other.base
            && self.services.keys().eq(other.services.keys())
    }

    /// Returns the script that turns the table of `old` into these rules. It is empty if they are the
    /// same.
    pub(super) fn change_from(&self, old: &Self) -> String {
        debug_assert!(self.has_chains_of(old));
        let table = &self.table;
        let mut text = String::new();
        let has_changed = self != old;
        for (name, kind, holds) in SETS {
            let elements = self.sets.get(name);
            // The next hold of a service can begin before the last one has ended. It needs a new timeout.
            let is_renewed = has_changed
                && holds == EXPIRING_ADDRESSES
                && elements.is_some_and(|elements| !elements.is_empty());
            if is_renewed || elements != old.sets.get(name) {
                line(&mut text, format_args!("flush {kind} ip {table} {name}"));
                self.fill(&mut text, name);
            }
        }
        for (chain, rules) in &self.services {
            if old.services.get(chain) != Some(rules) {
                line(&mut text, format_args!("flush chain ip {table} {chain}"));
                for rule in rules {
                    line(
                        &mut text,
                        format_args!("add rule ip {table} {chain} {rule}"),
                    );
                }
            }
        }
        text
    }

    fn fill(&self, text: &mut String, set: &str) {
        let elements: Vec<&str> = self
            .sets
            .get(set)
            .into_iter()
            .flatten()
            .map(String::as_str)
            .collect();
        if !elements.is_empty() {
            let table = &self.table;
            let elements = elements.join(", ");
            line(
                text,
                format_args!("add element ip {table} {set} {{ {elements} }}"),
            );
        }
    }
}

/// Spreads connections evenly over the tasks. A service without tasks keeps its own address as
/// destination, where the chain `input` refuses the connection.
fn balance(address: Ipv4Addr, tasks: &[&NetworkTask]) -> Vec<String> {
    let Some((last, others)) = tasks.split_last() else {
        return vec![format!("dnat to {address}")];
    };
    let mut rules: Vec<String> = others
        .iter()
        .zip(0..)
        .map(|(task, before)| {
            let rest = tasks.len() - before;
            format!("numgen random mod {rest} 0 dnat to {}", task.address)
        })
        .collect();
    rules.push(format!("dnat to {}", last.address));
    rules
}

/// Returns the chains of [`base`] in a listing of the table. They come last.
pub(super) fn base_in(listing: &str) -> Option<&str> {
    Some(listing.split_once("chain refuse {")?.1)
}

/// Returns the chains that the kernel calls.
fn base(networks: &[NodeNetwork], places: &PeerLocations) -> String {
    // The connection table can forget an idle connection and meet it again in its middle. That is no
    // late connection, so `prerouting` lets it reach its task. Queries to the DNS server are translated to
    // their own destination, which keeps later tables from leading them to a published port 53.
    // A task in `kept` may return. Its idle connections get no reset for a keep-alive probe. Its own first packets are
    // dropped until this host has noticed the return, because the replies would be refused.
    // A connection gets its `fixed` source address on the host of the container that accepts it. Every host has that
    // address on its bridge, so the replies reach no other host before they are translated back.
    // A connection to a `held` address waits because its SYN is dropped, and the client sends it again. The drop comes
    // before the connection table confirms the entry, so the next SYN gets a new translation. Behind an `awaited`
    // address, a task may not listen yet. Its refusal removes the entry and is dropped, with the same effect.
    let mut text = String::from(
        r#"  chain refuse {
    ip daddr @kept tcp flags == ack ct status assured drop
    meta l4proto tcp reject with tcp reset
    meta l4proto udp reject
  }
  chain refusal {
    ct direction reply ct status & assured == 0 ct original ip saddr . ct original ip daddr != @exempt drop
  }
  chain internal {
    ct state established,related accept
    meta l4proto { tcp, udp } th dport 53 accept
    drop
  }
  chain own {
    type nat hook prerouting priority dstnat - 11;
    ip daddr @held iifname @bridges tcp flags & (syn | ack) == syn ip saddr . ip daddr != @exempt drop
    ip saddr @tasks meta l4proto { tcp, udp } iifname . ip daddr vmap @services
    ip saddr @tasks ip daddr 127.0.0.11 meta l4proto { tcp, udp } th dport 53 dnat to iifname map @gateways
    ip daddr @dns meta l4proto { tcp, udp } th dport 53 dnat to iifname map @gateways
  }
  chain prerouting {
    type nat hook prerouting priority dstnat - 10;
    meta l4proto { tcp, udp } iifname . ip daddr vmap @services
    tcp flags & (syn | ack) != syn accept
    iifname @bridges meta l4proto { tcp, udp } dnat to ip daddr map @late
  }
  chain postrouting {
    type nat hook postrouting priority srcnat - 10;
    ip daddr @tasks meta l4proto { tcp, udp } snat to oifname . ip saddr map @fixed
    ip saddr . ip daddr @self masquerade
    ct status dnat ct original ip daddr @stopping masquerade
"#,
    );
    for network in networks.iter().filter(|network| !network.internal) {
        let subnet = network.subnet;
        let bridge = bridge(network.id);
        line(
            &mut text,
            format_args!("    ip saddr {subnet} oifname != {bridge:?} masquerade"),
        );
    }
    text.push_str("  }\n");
    text.push_str(&input(networks));
    text.push_str(&dns_port());
    // Containers of networks that are not internal reach each other's published ports, whose connections
    // have another destination than at their beginning. So have late ones, which must stay in their
    // network. The last rule keeps out other containers and hosts, also while Docker's rules are gone.
    text.push_str(
        r#"  chain forward {
    type filter hook forward priority filter - 10;
    ip daddr 127.0.0.0/8 drop
    ip daddr @gone jump refuse
    ip saddr @kept ip saddr @gone drop
    tcp flags & (rst | ack) == rst | ack ct original ip daddr @awaited jump refusal
    iifname . oifname @same accept
    iifname @internal drop
    oifname @internal drop
    ct status dnat ct original ip daddr != @stopping accept
    iifname @bridges oifname "mu-*" drop
    iifname "mu-*" oifname @bridges drop
    oifname @bridges ct state & (established | related) == 0 drop
  }
  chain strangers {
    type filter hook input priority raw;
"#,
    );
    for network in networks.iter().filter(|network| !network.encrypted) {
        let from = strangers(network, places);
        let number = FIRST_VXLAN + network.number;
        // The VXLAN number is at bit 96, after the UDP header and the flags.
        line(
            &mut text,
            format_args!("    udp dport {VXLAN_PORT} @th,96,24 {number} {from}drop"),
        );
    }
    text.push_str("  }\n");
    text
}

/// Returns the chains that move queries to the port of the DNS server so that port 53 stays free for
/// services. They change the port after all firewalls and back before them, so firewalls see port 53 only.
fn dns_port() -> String {
    format!(
        "  chain queries {{
    type filter hook input priority 200;
    udp dport {DNS_PORT} ip daddr @dns udp dport set {SERVER_PORT}
    tcp dport {DNS_PORT} ip daddr @dns tcp dport set {SERVER_PORT}
  }}
  chain responses {{
    type filter hook output priority raw;
    udp sport {SERVER_PORT} ip saddr @dns udp sport set {DNS_PORT}
    tcp sport {SERVER_PORT} ip saddr @dns tcp sport set {DNS_PORT}
  }}
"
    )
}

/// Returns the chain for packets to the host. All packets between hosts pass it, so most rules are in
/// chains that few packets reach.
fn input(networks: &[NodeNetwork]) -> String {
    let mut text =
        String::from("  chain input {\n    type filter hook input priority filter - 10;\n");
    for network in networks.iter().filter(|network| network.internal) {
        let subnet = network.subnet;
        let bridge = bridge(network.id);
        line(
            &mut text,
            format_args!("    iifname {bridge:?} ip daddr != {subnet} drop"),
        );
    }
    // Containers of internal networks reach nothing of the host but its DNS server there.
    text.push_str("    ip daddr @virtual jump refuse\n");
    // The address of a task that returns leaves the bridge only after the rules have changed.
    text.push_str("    ip daddr @kept drop\n");
    if networks.iter().any(|network| network.internal) {
        text.push_str("    iifname @internal jump internal\n");
    }
    text.push_str("  }\n");
    text
}

/// Returns the condition for hosts that are not in the network.
fn strangers(network: &NodeNetwork, places: &PeerLocations) -> String {
    let hosts: BTreeSet<Ipv4Addr> = network
        .peers
        .iter()
        .filter_map(|peer| match places.get(&peer.node_id) {
            Some(PeerLocation::Host(address)) => Some(*address),
            Some(PeerLocation::Here | PeerLocation::Ipv6Host) | None => None,
        })
        .collect();
    if hosts.is_empty() {
        return String::new();
    }
    let hosts: Vec<String> = hosts.iter().map(Ipv4Addr::to_string).collect();
    format!("ip saddr != {{ {} }} ", hosts.join(", "))
}

fn line(text: &mut String, line: std::fmt::Arguments<'_>) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{line}");
}

#[cfg(test)]
mod tests {
    use expect_test::{ExpectFile, expect_file};
    use muster_types::{
        id::{NetworkId, ServiceId},
        network::{NetworkAddress, NetworkPeer},
    };

    use super::*;

    fn node(number: u128) -> NodeId {
        NodeId::from_bits(number)
    }

    fn network(number: u8) -> NodeNetwork {
        NodeNetwork {
            id: NetworkId::from_bits(number.into()),
            name: "\"; flush ruleset".to_owned(),
            number: number.into(),
            subnet: format!("10.{number}.0.0/16").parse().expect("a subnet"),
            gateway: Ipv4Addr::new(10, number, 255, 1),
            node_address: "192.0.2.1:7377".to_owned(),
            internal: false,
            encrypted: false,
            mtu: 1450,
            containers: Vec::new(),
            peers: vec![NetworkPeer {
                node_id: node(2),
                node_address: "192.0.2.2:7377".to_owned(),
                gateway: Ipv4Addr::new(10, number, 255, 2),
            }],
        }
    }

    fn service(network: u8, number: u8, tasks: u8) -> NetworkService {
        let task = |task: u8| NetworkTask {
            task_id: TaskId::from_bits(u128::from(number) << 8 | u128::from(task)),
            node_id: node(if task == 1 { 1 } else { 2 }),
            address: Ipv4Addr::new(10, network, number, task),
            is_ready: true,
            names: Vec::new(),
            presence: Presence::default(),
            keep_for: Default::default(),
            is_member: false,
            role: None,
        };
        NetworkService {
            network_id: NetworkId::from_bits(network.into()),
            service_id: ServiceId::from_bits(number.into()),
            names: vec!["} drop".to_owned()],
            virtual_address: Some(Ipv4Addr::new(10, network, 254, number)),
            tasks: (1..=tasks).map(task).collect(),
            stack: String::new(),
            member_names: Vec::new(),
            has_fixed_address: false,
            awaits_successor: false,
        }
    }

    /// An application with a database of three tasks, one of which leaves, a service without ready
    /// tasks, and an internal network.
    fn view() -> View {
        let app = network(1);
        let mut internal = network(2);
        internal.internal = true;
        internal.encrypted = true;
        let mut waiting = service(1, 2, 1);
        waiting.tasks[0].is_ready = false;
        let database = service(1, 1, 3);
        View {
            node_id: node(1),
            tasks: vec![LocalTask {
                task_id: database.tasks[0].task_id,
                addresses: vec![NetworkAddress {
                    network_id: app.id,
                    address: database.tasks[0].address,
                }],
                name_servers: Vec::new(),
                is_leaving: true,
                checks_own_name: false,
            }],
            services: vec![database, waiting, service(2, 3, 1)],
            networks: vec![app, internal],
        }
    }

    fn rules(view: &View) -> Rules {
        let places = BTreeMap::from([(node(2), PeerLocation::Host(Ipv4Addr::new(192, 0, 2, 2)))]);
        let gateways = view.networks.iter().map(|n| (bridge(n.id), n.gateway));
        Rules::new(view, &places, &gateways.collect())
    }

    fn check(text: &str, golden: ExpectFile) {
        golden.assert_eq(text);
    }

    #[test]
    fn whole_table() {
        let text = rules(&view()).whole();
        check(&text, expect_file!["rules/whole.nft"]);
        assert!(!text.contains("flush ruleset") && !text.contains("} drop,"));
    }

    #[test]
    fn a_change_of_tasks_replaces_only_what_differs() {
        let before = rules(&view());
        let mut view = view();
        assert_eq!(before.change_from(&before), "");
        view.services[0].tasks[2].is_ready = false;
        view.services[1].tasks[0].is_ready = true;
        view.tasks[0].is_leaving = false;
        check(
            &rules(&view).change_from(&before),
            expect_file!["rules/change.nft"],
        );
    }

    #[test]
    fn another_service_replaces_the_table() {
        let before = rules(&view());
        let mut view = view();
        view.services.push(service(1, 9, 1));
        let after = rules(&view);
        assert!(!after.has_chains_of(&before));
    }

    #[test]
    fn the_only_ready_task_gets_connections_while_it_leaves() {
        let mut view = view();
        view.services[0].tasks.truncate(1);
        let text = rules(&view).whole();
        assert!(text.contains("chain service-10.1.254.1 {\n    dnat to 10.1.1.1\n"));
        assert!(!text.contains("add element ip muster-00000001 late"));
    }

    #[test]
    fn connections_wait_for_a_successor_also_at_the_address_of_the_old_task() {
        let mut view = view();
        let service = &mut view.services[0];
        service.awaits_successor = true;
        service.tasks.truncate(2);
        service.tasks[0].is_ready = false;
        service.tasks[1].is_ready = false;
        let waiting = rules(&view);
        let held = ["10.1.1.1", "10.1.254.1"];
        assert_eq!(
            waiting.sets["held"],
            BTreeSet::from(held.map(str::to_owned))
        );
        let exempt = ["10.1.1.1 . 10.1.254.1", "10.1.1.2 . 10.1.254.1"];
        assert_eq!(
            waiting.sets["exempt"],
            BTreeSet::from(exempt.map(str::to_owned))
        );

        view.services[0].tasks[1].is_ready = true;
        let ready = rules(&view);
        assert!(ready.has_chains_of(&waiting));
        assert!(ready.sets["held"].is_empty());
        assert!(ready.sets["awaited"].contains("10.1.254.1"));
        let renewal = "add element ip muster-00000001 awaited { 10.1.254.1 }";
        assert!(waiting.change_from(&ready).contains(renewal));
        assert_eq!(waiting.change_from(&waiting), "");
    }

    #[test]
    fn the_tasks_of_a_service_connect_from_its_fixed_address() {
        let mut view = view();
        view.services[0].has_fixed_address = true;
        view.services[0].tasks[1].is_ready = false;
        view.services[0].tasks[2].presence = Presence::Gone;
        let elements = [
            r#""mu-00000000001" . 10.1.1.1 : 10.1.254.1"#,
            r#""mu-00000000001" . 10.1.1.2 : 10.1.254.1"#,
        ];
        assert_eq!(
            rules(&view).sets["fixed"],
            BTreeSet::from(elements.map(str::to_owned))
        );
    }

    #[test]
    fn only_a_task_with_the_same_host_name_stands_in_for_a_member() {
        let late = |successor: &str| {
            let mut view = view();
            let tasks = &mut view.services[0].tasks;
            tasks[1].is_member = true;
            tasks[1].is_ready = false;
            tasks[1].presence = Presence::Gone;
            tasks[1].names = vec!["db-2".to_owned()];
            tasks[2].names = vec![successor.to_owned()];
            rules(&view).whole().contains("10.1.1.2 : 10.1.1.3")
        };
        assert!(late("db-2") && !late("db-3"));
    }
}
