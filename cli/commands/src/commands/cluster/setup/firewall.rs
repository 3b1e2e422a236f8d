//! The commands that open a host's firewall for the other nodes and for clients. They are printed, and never run.

use std::net::IpAddr;

use crate::commands::cluster::facts::Firewall;

/// Returns a heading and the commands. `peers` are the other nodes, and `port` is this host's port for them.
pub(super) fn instructions(
    host: &str,
    firewall: &Firewall,
    port: u16,
    peers: &[Option<IpAddr>],
) -> String {
    // Firewalls take addresses. If a node has a name instead, or none is known yet, the port is opened to everybody.
    let sources: &[Option<IpAddr>] = if peers.is_empty() || peers.contains(&None) {
        &[None]
    } else {
        peers
    };
    let mut commands: Vec<String> = sources
        .iter()
        .map(|source| node_rule(firewall, port, *source))
        .collect();
    commands.extend(other_rules(firewall));
    let (name, remark) = match firewall {
        Firewall::Ufw => ("ufw", ""),
        Firewall::Firewalld(_) => ("firewalld", ""),
        Firewall::Iptables => ("iptables", ", and save the rules"),
        Firewall::Nftables(_) => ("nftables", ", and add the rules to /etc/nftables.conf"),
    };
    format!(
        "{host} has the firewall {name}; to open it for the other nodes and for HTTP and HTTPS, run this there as \
         root{remark}:\n    {}",
        commands.join("\n    ")
    )
}

fn node_rule(firewall: &Firewall, port: u16, source: Option<IpAddr>) -> String {
    let Some(source) = source else {
        return match firewall {
            Firewall::Ufw => format!("ufw allow {port}/tcp"),
            Firewall::Firewalld(zone) => {
                format!("firewall-cmd --permanent --zone={zone} --add-port={port}/tcp")
            }
            Firewall::Iptables => format!("iptables -I INPUT -p tcp --dport {port} -j ACCEPT"),
            Firewall::Nftables(chain) => format!("nft insert rule {chain} tcp dport {port} accept"),
        };
    };
    let (family, iptables, protocol) = if source.is_ipv4() {
        ("ipv4", "iptables", "ip")
    } else {
        ("ipv6", "ip6tables", "ip6")
    };
    match firewall {
        Firewall::Ufw => format!("ufw allow from {source} to any port {port} proto tcp"),
        Firewall::Firewalld(zone) => format!(
            "firewall-cmd --permanent --zone={zone} --add-rich-rule='rule family={family} source \
             address={source} port port={port} protocol=tcp accept'"
        ),
        Firewall::Iptables => {
            format!("{iptables} -I INPUT -s {source} -p tcp --dport {port} -j ACCEPT")
        }
        Firewall::Nftables(chain) => {
            format!("nft insert rule {chain} {protocol} saddr {source} tcp dport {port} accept")
        }
    }
}

/// Returns the rules for clients, and those for containers that the daemon does not add itself.
fn other_rules(firewall: &Firewall) -> Vec<String> {
    match firewall {
        Firewall::Ufw => vec!["ufw allow 80,443/tcp".to_owned()],
        Firewall::Firewalld(zone) => vec![
            format!("firewall-cmd --permanent --zone={zone} --add-port=80/tcp --add-port=443/tcp"),
            "firewall-cmd --permanent --zone=trusted --add-interface=mu-+ --add-interface=muster-+"
                .to_owned(),
            "firewall-cmd --reload".to_owned(),
        ],
        Firewall::Iptables => {
            vec!["iptables -I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT".to_owned()]
        }
        Firewall::Nftables(chain) => vec![
            format!("nft insert rule {chain} tcp dport '{{ 80, 443 }}' accept"),
            format!(
                "nft insert rule {chain} iifname '\"mu-*\"' meta l4proto '{{ tcp, udp }}' th dport 53 accept"
            ),
        ],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_for_nodes_is_opened_to_their_addresses() {
        let peers = [Some(IpAddr::from([10, 0, 0, 2])), "fd00::3".parse().ok()];
        let text = instructions("root@a", &Firewall::Ufw, 7377, &peers);
        assert_eq!(
            text.lines().skip(1).map(str::trim).collect::<Vec<_>>(),
            [
                "ufw allow from 10.0.0.2 to any port 7377 proto tcp",
                "ufw allow from fd00::3 to any port 7377 proto tcp",
                "ufw allow 80,443/tcp",
            ]
        );
    }

    #[test]
    fn a_single_host_opens_the_port_that_doctor_requires() {
        let text = instructions("root@a", &Firewall::Ufw, 7377, &[]);
        assert!(text.contains("ufw allow 7377/tcp"), "{text}");
    }

    #[test]
    fn a_node_with_a_name_needs_the_port_open_to_all() {
        let peers = [Some(IpAddr::from([10, 0, 0, 2])), None];
        let firewall = Firewall::Firewalld("work".to_owned());
        let text = instructions("root@a", &firewall, 7377, &peers);
        assert!(text.contains("--zone=work --add-port=7377/tcp") && !text.contains("10.0.0.2"));
        assert!(text.ends_with("firewall-cmd --reload"));
    }
}
