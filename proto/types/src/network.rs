//! Networks that span the cluster, and each node's view of them.
//!
//! Managers allocate every number: the subnet, an address for each node (its gateway address), for
//! each task, and a virtual address for each service. Nodes derive everything else from them.

mod container;
pub mod labels;

use std::{collections::BTreeMap, fmt, net::Ipv4Addr, str::FromStr, time::Duration};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

pub use self::container::{AttachedContainer, ForeignContainer};
use crate::{
    as_written::AsWritten,
    id::{NetworkId, NodeId, ServiceId, TaskId},
    time::Timestamp,
    version::Version,
};

/// Maximum size of a packet in a network, unless its spec has another one. It leaves room for the
/// headers that packets get between two hosts.
pub const MTU: u16 = 1450;

/// A range of IPv4 addresses, written as `10.0.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subnet {
    first: u32,
    prefix: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSubnet {
    #[error("it is not an IPv4 address with the length of its prefix")]
    Form,
    /// The input names an address inside of the subnet instead of its first one.
    #[error("its first address is {0}")]
    NotFirst(Subnet),
}

impl Subnet {
    /// Returns the subnet with this prefix that contains the address. The prefix has at most 32
    /// bits.
    #[must_use]
    pub fn around(address: Ipv4Addr, prefix: u8) -> Self {
        let prefix = prefix.min(32);
        let mask = u32::MAX
            .checked_shl(32 - u32::from(prefix))
            .unwrap_or_default();
        Self {
            first: u32::from(address) & mask,
            prefix,
        }
    }

    #[must_use]
    pub fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns the number of addresses, including the first and the last.
    #[must_use]
    pub fn size(self) -> u64 {
        1 << (32 - u32::from(self.prefix))
    }

    /// Returns the first address. It stands for the subnet itself.
    #[must_use]
    pub fn first(self) -> Ipv4Addr {
        self.first.into()
    }

    /// Returns the last address, which is for broadcasts.
    #[must_use]
    pub fn last(self) -> Ipv4Addr {
        let last = u64::from(self.first) + self.size() - 1;
        u32::try_from(last).unwrap_or(u32::MAX).into()
    }

    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first()..=self.last()).contains(&address)
    }

    /// Returns whether a host can have the address, which excludes the first and the last one.
    #[must_use]
    pub fn has_host(self, address: Ipv4Addr) -> bool {
        self.contains(address) && address != self.first() && address != self.last()
    }

    #[must_use]
    pub fn covers(self, other: Subnet) -> bool {
        self.prefix <= other.prefix && self.contains(other.first())
    }

    #[must_use]
    pub fn overlaps(self, other: Subnet) -> bool {
        self.covers(other) || other.covers(self)
    }

    /// Describes this subnet of a host as an obstacle to a network, with the next step. A single address
    /// is one that the host needs without a route of its own, such as that of a DNS server.
    #[must_use]
    pub fn describe_conflict(self) -> String {
        if self.prefix == 32 {
            let address = self.first();
            format!(
                "contains {address}, which the host has to reach; create the network with another --subnet, \
                 or ipam in the Compose file"
            )
        } else {
            format!(
                "overlaps with the host's route to {self}; remove the route, or create the \
                 network with another --subnet, or ipam in the Compose file"
            )
        }
    }

    /// Returns the addresses that hosts can have, in order.
    pub fn hosts(self) -> impl Iterator<Item = Ipv4Addr> {
        let first = u32::from(self.first());
        let last = u32::from(self.last());
        (first.saturating_add(1)..last).map(Ipv4Addr::from)
    }

    /// Returns the parts of this subnet that have the given prefix, in order.
    pub fn parts(self, prefix: u8) -> impl Iterator<Item = Subnet> {
        let step = 1_u64 << (32 - u32::from(prefix.min(32)));
        let begin = u64::from(self.first);
        let count = if prefix < self.prefix {
            0
        } else {
            self.size() / step
        };
        (0..count).filter_map(move |number| {
            let first = u32::try_from(begin + number * step).ok()?;
            Some(Subnet { first, prefix })
        })
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.first(), self.prefix)
    }
}

impl FromStr for Subnet {
    type Err = InvalidSubnet;

    fn from_str(text: &str) -> Result<Self, InvalidSubnet> {
        let (address, prefix) = text.split_once('/').ok_or(InvalidSubnet::Form)?;
        let address: Ipv4Addr = address.parse().map_err(|_| InvalidSubnet::Form)?;
        let is_short = prefix.len() <= 2 && prefix.bytes().all(|b| b.is_ascii_digit());
        let prefix: u8 = prefix.parse().map_err(|_| InvalidSubnet::Form)?;
        if !is_short || prefix > 32 {
            return Err(InvalidSubnet::Form);
        }
        let subnet = Self::around(address, prefix);
        if subnet.first() == address {
            Ok(subnet)
        } else {
            Err(InvalidSubnet::NotFirst(subnet))
        }
    }
}

impl Serialize for Subnet {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Subnet {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        String::deserialize(from)?
            .parse()
            .map_err(de::Error::custom)
    }
}

/// Settings of a network that users decide.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkSpec {
    pub name: String,
    pub labels: BTreeMap<String, String>,
    /// `None` lets the managers choose one from the cluster's address pool.
    pub subnet: Option<Subnet>,
    /// Address of the first node's gateway. `None` lets the managers choose it.
    pub gateway: Option<Ipv4Addr>,
    /// Part of the subnet from which addresses are allocated. `None` stands for all of it.
    pub ip_range: Option<Subnet>,
    /// Containers reach nothing outside of the network.
    pub internal: bool,
    /// Containers that were started without Muster may join the network.
    pub attachable: bool,
    /// Traffic between hosts is encrypted.
    pub encrypted: bool,
    /// `None` stands for [`MTU`].
    pub mtu: Option<u16>,
    #[serde(default, skip_serializing_if = "AsWritten::is_empty")]
    pub as_written: AsWritten,
}

impl NetworkSpec {
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            labels: BTreeMap::new(),
            subnet: None,
            gateway: None,
            ip_range: None,
            internal: false,
            attachable: false,
            encrypted: true,
            mtu: None,
            as_written: AsWritten::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub version: Version,
    pub created_at: Timestamp,
    pub spec: NetworkSpec,
    pub subnet: Subnet,
    /// Number of the network on the wire. No other network of the cluster has it.
    pub number: u32,
    /// Address of each node that has had a task in the network.
    pub gateways: BTreeMap<NodeId, Ipv4Addr>,
    /// Containers that were started without Muster, in the order in which they joined.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<AttachedContainer>,
}

/// A network that a service's tasks are in.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkAttachment {
    /// Name of the network.
    pub network: String,
    /// Further names of the service in this network.
    pub aliases: Vec<String>,
}

/// Way in which the name of a service leads to its tasks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum EndpointMode {
    /// One address that never changes. The kernel spreads its connections over ready tasks.
    #[default]
    VirtualAddress,
    /// The addresses of the ready tasks, in changing order.
    RoundRobin,
}

impl EndpointMode {
    #[expect(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Range of addresses from which networks get their subnets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPool {
    pub range: Subnet,
    /// Length of the prefix of each subnet.
    pub prefix: u8,
}

impl Default for AddressPool {
    /// Returns a pool for 1,024 networks with 4,094 addresses each. It avoids the addresses that
    /// company networks and Docker Engine use most.
    fn default() -> Self {
        Self {
            range: Subnet::around(Ipv4Addr::new(10, 64, 0, 0), 10),
            prefix: 20,
        }
    }
}

impl AddressPool {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Ability of a node to take tasks in networks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Networking {
    /// Reason why the node cannot have networks. `None` if it can.
    pub unavailable: Option<String>,
    /// Subnets that the node's host reaches or is in, apart from those of the cluster's networks.
    pub subnets: Vec<Subnet>,
}

impl Default for Networking {
    /// Returns the value for a stored description that lacks this part.
    fn default() -> Self {
        Self {
            unavailable: Some("its muster is too old for networks".to_owned()),
            subnets: Vec::new(),
        }
    }
}

impl Networking {
    /// Maximum number of subnets in a description. Hosts have a few routes.
    pub const SUBNETS_MAX: usize = 64;

    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// A network of one task, with everything that its container needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignedNetwork {
    pub id: NetworkId,
    pub name: String,
    pub subnet: Subnet,
    /// Address of the task.
    pub address: Ipv4Addr,
    /// Address of the task's node in the network.
    pub gateway: Ipv4Addr,
    pub internal: bool,
    pub mtu: u16,
}

/// Address of a task or a service in one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NetworkAddress {
    pub network_id: NetworkId,
    pub address: Ipv4Addr,
}

/// One node's view of a network. Only nodes with a task in the network receive it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNetwork {
    pub id: NetworkId,
    pub name: String,
    pub number: u32,
    pub subnet: Subnet,
    /// The node's own address in the network. Containers use it as gateway and as DNS server.
    pub gateway: Ipv4Addr,
    /// Address at which other nodes reach this one: `host:port`.
    pub node_address: String,
    pub internal: bool,
    pub encrypted: bool,
    pub mtu: u16,
    /// The other nodes of the network, in order of id.
    pub peers: Vec<NetworkPeer>,
    /// Containers of the receiving node that were started without Muster.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<AttachedContainer>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPeer {
    pub node_id: NodeId,
    /// Address at which other nodes reach this one: `host:port`.
    pub node_address: String,
    /// The node's address in the network.
    pub gateway: Ipv4Addr,
}

/// A service in a network, as sent to the network's nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkService {
    pub network_id: NetworkId,
    pub service_id: ServiceId,
    /// The service's name and its further names in this network, in lower case.
    pub names: Vec<String>,
    /// `None` for services whose names lead to the addresses of their tasks.
    pub virtual_address: Option<Ipv4Addr>,
    /// The service's stack in lower case, or an empty string. Tasks prefer the short names of their own.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// All tasks that have an address in the network, in order of id.
    pub tasks: Vec<NetworkTask>,
    /// The host names of its members, also of those without an address. No other DNS server is queried for them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub member_names: Vec<String>,
    /// The user has chosen the virtual address. Other containers of the network see the tasks connect from it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_fixed_address: bool,
    /// No task is ready because of a planned replacement. New TCP connections to the virtual address wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_successor: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkTask {
    pub task_id: TaskId,
    pub node_id: NodeId,
    pub address: Ipv4Addr,
    /// The task takes connections.
    pub is_ready: bool,
    #[serde(default)]
    pub presence: Presence,
    /// Time for which idle connections wait for the task while its host does not respond. Zero unless its node is down.
    #[serde(default, skip_serializing_if = "Duration::is_zero")]
    pub keep_for: Duration,
    /// The task has a host name and data of its own, like a member of a database cluster. Only a task with the
    /// same host name can take its connections.
    #[serde(default)]
    pub is_member: bool,
    /// `None` without a primary check.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<crate::members::MemberRole>,
    /// The name of the task's container, then its host names, in lower case.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// Whether a task will keep responding at its address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    /// The task starts or runs.
    #[default]
    Active,
    /// The task was ordered to stop.
    Stopping,
    /// The lease of the task's node has expired. Its host may still run it.
    NodeDown,
    /// The task has exited, or its host does not respond. Each node detects this itself.
    Gone,
}

/// Returns the Ethernet address that belongs to an address of a network. It is the one that older
/// versions of Docker Engine choose by themselves.
#[must_use]
pub fn ethernet_address(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [0x02, 0x42, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().expect(text)
    }

    #[test]
    fn parses_and_displays() {
        for text in ["0.0.0.0/0", "10.0.0.0/8", "10.1.2.0/24", "10.1.2.3/32"] {
            assert_eq!(subnet(text).to_string(), text);
        }
        for text in [
            "",
            "10.0.0.0",
            "10.0.0.0/",
            "10.0.0.0/33",
            "10.0.0.0/+8",
            "10.0.0.0/008",
            "10.0.0/8",
            "::/0",
        ] {
            assert_eq!(text.parse::<Subnet>(), Err(InvalidSubnet::Form), "{text}");
        }
        let whole = subnet("10.1.0.0/16");
        assert_eq!(
            "10.1.2.0/16".parse::<Subnet>(),
            Err(InvalidSubnet::NotFirst(whole))
        );
    }

    #[test]
    fn ends() {
        let small = subnet("10.0.0.8/30");
        assert_eq!(small.last(), Ipv4Addr::new(10, 0, 0, 11));
        assert_eq!(
            small.hosts().collect::<Vec<_>>(),
            [9, 10].map(|d| Ipv4Addr::new(10, 0, 0, d))
        );
        assert_eq!(subnet("0.0.0.0/0").last(), Ipv4Addr::BROADCAST);
        assert_eq!(subnet("10.0.0.1/32").hosts().count(), 0);
        assert_eq!(subnet("255.255.255.254/31").hosts().count(), 0);
    }

    #[test]
    fn subnets_overlap_if_one_covers_the_other() {
        let whole = subnet("10.0.0.0/8");
        let part = subnet("10.9.0.0/16");
        let other = subnet("11.0.0.0/8");
        assert!(whole.overlaps(part) && part.overlaps(whole) && !part.covers(whole));
        assert!(!whole.overlaps(other));
    }

    #[test]
    fn parts_fill_the_subnet() {
        let parts: Vec<String> = subnet("10.0.0.0/23")
            .parts(24)
            .map(|part| part.to_string())
            .collect();
        assert_eq!(parts, ["10.0.0.0/24", "10.0.1.0/24"]);
        assert_eq!(subnet("10.0.0.0/24").parts(23).count(), 0);
        assert_eq!(subnet("10.0.0.0/24").parts(24).count(), 1);
    }
}
