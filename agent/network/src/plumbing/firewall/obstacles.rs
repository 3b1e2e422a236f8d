//! Traffic of Muster that the host's firewalls drop, with the command that lets it pass. Pure functions.

use std::collections::BTreeSet;

use muster_types::endpoint::Protocol;

use super::{
    chains::{self, Chain, Hook},
    filter::{Packet, Table},
};

/// Prefix of the bridges of cluster networks.
const NETWORKS: &str = "mu-";
/// Prefix of the default bridges of nodes.
const DEFAULT_BRIDGES: &str = "muster-";
const FIREWALLD: &str = "firewalld";
/// A port to which containers connect on other hosts.
const HTTPS: u16 = 443;

/// The rules of the host's firewalls.
#[derive(Clone, Debug, Default)]
pub struct Firewalls {
    /// Output of `iptables -S`, for each variant that has rules.
    pub(super) iptables: Vec<String>,
    /// Output of `nft list table`, for each other table that filters incoming or forwarded packets.
    pub(super) tables: Vec<String>,
    /// The chains `published` of the nodes on this host.
    pub(super) published: String,
}

/// The place where a packet is dropped.
#[derive(Clone, Copy, Debug)]
enum Filter<'a> {
    Ufw,
    Iptables,
    Firewalld,
    Nftables(Chain<'a>),
}

impl Filter<'_> {
    fn name(self) -> String {
        match self {
            Self::Ufw => "ufw".to_owned(),
            Self::Iptables => "iptables".to_owned(),
            Self::Firewalld => FIREWALLD.to_owned(),
            Self::Nftables(chain) => format!(
                "the chain {} of the nftables table \"{} {}\"",
                chain.name, chain.family, chain.table
            ),
        }
    }
}

fn firewall_cmd(options: &str) -> String {
    format!("run `firewall-cmd --permanent {options} && firewall-cmd --reload`")
}

fn nft_insert(chain: Chain<'_>, rules: &[String]) -> String {
    let place = format!("{} {} {}", chain.family, chain.table, chain.name);
    let commands = rules
        .iter()
        .map(|rule| format!("nft insert rule {place} {rule}"));
    let commands = commands.collect::<Vec<_>>().join(" && ");
    format!("run `{commands}`, and add the same to /etc/nftables.conf")
}

impl Firewalls {
    fn nftables_dropping(&self, hook: Hook, packet: &Packet<'_>) -> Vec<Filter<'_>> {
        let mut found = Vec::new();
        for listing in &self.tables {
            let table = Table::of_nft(listing, packet);
            let chains = chains::filtering(listing).into_iter();
            let chains = chains.filter(|chain| chain.hook == hook && table.drops(chain.name));
            found.extend(chains.map(|chain| match chain.table {
                FIREWALLD => Filter::Firewalld,
                _ => Filter::Nftables(chain),
            }));
        }
        found
    }

    /// Returns the places that drop a connection from another host to this port.
    fn closing(&self, protocol: Protocol, port: u16) -> Vec<Filter<'_>> {
        let packet = Packet {
            protocol,
            port,
            bridge: None,
        };
        let iptables = self.iptables.iter();
        let iptables = iptables.filter(|rules| Table::of_iptables(rules, &packet).drops("INPUT"));
        let iptables = iptables.map(|rules| {
            if rules.contains("-A INPUT -j ufw-") {
                Filter::Ufw
            } else {
                Filter::Iptables
            }
        });
        let nftables = self.nftables_dropping(Hook::Input, &packet);
        iptables.chain(nftables).collect()
    }

    /// Returns the name of a firewall that denies connections from other hosts to this port.
    #[must_use]
    pub fn denying(&self, protocol: Protocol, port: u16) -> Option<String> {
        let filter = self.closing(protocol, port).into_iter().next()?;
        Some(filter.name())
    }

    /// Returns a sentence for each firewall that keeps other nodes from this TCP port.
    #[must_use]
    pub fn against_nodes(&self, port: u16) -> Vec<String> {
        let sentence = |filter: Filter<'_>| {
            let remedy = match filter {
                Filter::Ufw => format!("run `ufw allow {port}/tcp`"),
                Filter::Iptables => format!(
                    "run `iptables -I INPUT -p tcp --dport {port} -j ACCEPT`, and save the rules"
                ),
                Filter::Firewalld => firewall_cmd(&format!("--add-port={port}/tcp")),
                Filter::Nftables(chain) => nft_insert(chain, &[format!("tcp dport {port} accept")]),
            };
            format!(
                "{} blocks TCP port {port}, so other nodes cannot connect to this host; {remedy}",
                filter.name()
            )
        };
        let closing = self.closing(Protocol::Tcp, port);
        closing.into_iter().map(sentence).collect()
    }

    /// Returns a sentence for each firewall that drops packets of containers in cluster networks. Muster opens
    /// `iptables` itself.
    #[must_use]
    pub fn against_networks(&self) -> Vec<String> {
        let query = Packet {
            protocol: Protocol::Udp,
            port: 53,
            bridge: Some(NETWORKS),
        };
        let mut sentences = self.against_forwarding(NETWORKS, NETWORKS, "in networks");
        for filter in self.nftables_dropping(Hook::Input, &query) {
            let remedy = match filter {
                Filter::Nftables(chain) => {
                    let rule = "meta l4proto '{ tcp, udp }' th dport 53 accept";
                    nft_insert(chain, &[format!("iifname '\"{NETWORKS}*\"' {rule}")])
                }
                Filter::Ufw | Filter::Iptables | Filter::Firewalld => trust(NETWORKS),
            };
            // One command repairs both in firewalld.
            if !sentences.iter().any(|known| known.ends_with(&remedy)) {
                sentences.push(format!(
                    "{} blocks DNS queries of containers, so names in networks do not resolve; \
                     {remedy}",
                    filter.name()
                ));
            }
        }
        sentences
    }

    /// The same for containers of the embedded engine outside of networks. `bridge` is `None` if the node has
    /// none yet.
    #[must_use]
    pub fn against_default_bridge(&self, bridge: Option<&str>) -> Vec<String> {
        let bridge = bridge.unwrap_or(DEFAULT_BRIDGES);
        self.against_forwarding(bridge, DEFAULT_BRIDGES, "outside of networks")
    }

    fn against_forwarding(&self, bridge: &str, prefix: &str, containers: &str) -> Vec<String> {
        let packet = Packet {
            protocol: Protocol::Tcp,
            port: HTTPS,
            bridge: Some(bridge),
        };
        let sentence = |filter: Filter<'_>| {
            let remedy = match filter {
                Filter::Nftables(chain) => {
                    let rules = [
                        format!("iifname '\"{prefix}*\"' accept"),
                        format!("oifname '\"{prefix}*\"' ct state established,related accept"),
                        format!("oifname '\"{prefix}*\"' ct status dnat accept"),
                    ];
                    nft_insert(chain, &rules)
                }
                Filter::Ufw | Filter::Iptables | Filter::Firewalld => trust(prefix),
            };
            format!(
                "{} blocks the connections of containers {containers}; {remedy}",
                filter.name()
            )
        };
        let dropping = self.nftables_dropping(Hook::Forward, &packet);
        dropping.into_iter().map(sentence).collect()
    }

    /// Returns a sentence for each port in host mode that is open on all addresses although a firewall denies
    /// it. Its packets are forwarded to the container, so the rules for incoming packets never see them.
    #[must_use]
    pub fn bypassed(&self) -> Vec<String> {
        let ports = self.published.lines().filter_map(|line| {
            let (protocol, port) = match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["tcp", "dport", port, "dnat", ..] => (Protocol::Tcp, port),
                ["udp", "dport", port, "dnat", ..] => (Protocol::Udp, port),
                _ => return None,
            };
            Some((port.parse::<u16>().ok()?, protocol))
        });
        let sentence = |(port, protocol)| {
            let firewall = self.denying(protocol, port)?;
            Some(format!(
                "port {port}/{protocol} is published with mode=host, which bypasses the rules of \
                 {firewall} for incoming connections; if it must not be open to everybody, publish it \
                 with host_ip=ADDRESS or in ingress mode"
            ))
        };
        let ports: BTreeSet<_> = ports.collect();
        ports.into_iter().filter_map(sentence).collect()
    }
}

fn trust(prefix: &str) -> String {
    firewall_cmd(&format!("--zone=trusted --add-interface={prefix}+"))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::plumbing::firewall::listings;

    fn all(firewalls: &Firewalls) -> String {
        let sentences = [
            firewalls.against_nodes(7377),
            firewalls.against_networks(),
            firewalls.against_default_bridge(None),
            firewalls.bypassed(),
        ];
        let sentences = sentences.into_iter().flatten();
        sentences.map(|sentence| sentence + "\n").collect()
    }

    #[test]
    fn ufw_needs_the_port_only_and_is_bypassed_in_host_mode() {
        let published = "ip daddr 127.0.0.1 tcp dport 8001 dnat to 10.192.0.2:80\ntcp dport 22 \
                         dnat to 10.192.0.2:22\ntcp dport 8002 dnat to 10.192.0.2:80\n";
        let mut firewalls = Firewalls {
            published: published.to_owned(),
            ..Firewalls::default()
        };
        assert_eq!(all(&firewalls), "");
        firewalls.iptables.push(listings::UFW.to_owned());
        expect![[r"
            ufw blocks TCP port 7377, so other nodes cannot connect to this host; run `ufw allow 7377/tcp`
            port 8002/tcp is published with mode=host, which bypasses the rules of ufw for incoming connections; if it must not be open to everybody, publish it with host_ip=ADDRESS or in ingress mode
        "]]
        .assert_eq(&all(&firewalls));
    }

    #[test]
    fn firewalld_needs_the_port_and_trusted_bridges() {
        let firewalls = Firewalls {
            tables: vec![listings::FIREWALLD.to_owned()],
            ..Firewalls::default()
        };
        expect![[r"
            firewalld blocks TCP port 7377, so other nodes cannot connect to this host; run `firewall-cmd --permanent --add-port=7377/tcp && firewall-cmd --reload`
            firewalld blocks the connections of containers in networks; run `firewall-cmd --permanent --zone=trusted --add-interface=mu-+ && firewall-cmd --reload`
            firewalld blocks the connections of containers outside of networks; run `firewall-cmd --permanent --zone=trusted --add-interface=muster-+ && firewall-cmd --reload`
        "]]
        .assert_eq(&all(&firewalls));
    }

    #[test]
    fn commands_for_nftables_name_the_chain() {
        let table =
            "table ip own {\nchain in {\ntype filter hook input priority 0; policy drop;\n}\n}";
        let firewalls = Firewalls {
            tables: vec![table.to_owned()],
            ..Firewalls::default()
        };
        expect![[r#"
            the chain in of the nftables table "ip own" blocks TCP port 7377, so other nodes cannot connect to this host; run `nft insert rule ip own in tcp dport 7377 accept`, and add the same to /etc/nftables.conf
            the chain in of the nftables table "ip own" blocks DNS queries of containers, so names in networks do not resolve; run `nft insert rule ip own in iifname '"mu-*"' meta l4proto '{ tcp, udp }' th dport 53 accept`, and add the same to /etc/nftables.conf
        "#]]
        .assert_eq(&all(&firewalls));
    }
}
