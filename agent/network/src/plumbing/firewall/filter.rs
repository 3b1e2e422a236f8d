//! Decides from a listing of `iptables` or `nft` whether a firewall drops the first packet of a
//! connection. Pure functions.
//!
//! Only the protocol, the port and the incoming interface of the packet are known. A rule with any other
//! condition may match, and a packet counts as dropped only if no rule may accept it. The result therefore
//! has no false alarms, but misses a rule that accepts the wrong source addresses.

use std::collections::BTreeMap;

use muster_types::endpoint::Protocol;

/// Maximum depth of jumps, as in nftables.
const DEPTH_MAX: usize = 16;
/// Prefixes of interfaces through which no other host connects.
const LOCAL_INTERFACES: [&str; 4] = ["lo", "mu-", "muster-", "docker"];

/// The first packet of an IPv4 connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packet<'a> {
    pub(super) protocol: Protocol,
    pub(super) port: u16,
    /// Name of a bridge, or a prefix that ends with `-`. `None` for a packet from another host.
    pub(super) bridge: Option<&'a str>,
}

/// Several conditions match like the least of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    Never,
    Maybe,
    Always,
}

impl Match {
    fn of(matches: bool) -> Self {
        if matches { Self::Always } else { Self::Never }
    }

    fn negated(self) -> Self {
        match self {
            Self::Never => Self::Always,
            Self::Maybe => Self::Maybe,
            Self::Always => Self::Never,
        }
    }
}

/// A property of packets that rules compare with values.
#[derive(Clone, Copy, Debug)]
enum Field {
    Protocol,
    Port,
    Interface,
    State,
    AddressType,
    Unknown,
}

impl Packet<'_> {
    fn has(&self, field: Field, value: &str) -> Match {
        let value = value.trim_matches('"');
        match field {
            // A named set.
            _ if value.starts_with('@') => Match::Maybe,
            Field::Protocol => {
                // nft lists numbers on a host without /etc/protocols.
                let number = match self.protocol {
                    Protocol::Tcp => "6",
                    Protocol::Udp => "17",
                };
                Match::of(value == number || value == self.protocol.to_string())
            }
            Field::Port => {
                let (first, last) = value.split_once([':', '-']).unwrap_or((value, value));
                match (first.parse::<u16>(), last.parse()) {
                    (Ok(first), Ok(last)) => Match::of((first..=last).contains(&self.port)),
                    _ => Match::Maybe,
                }
            }
            Field::Interface => self.enters(value),
            Field::State => match value.to_ascii_lowercase().as_str() {
                "new" => Match::Always,
                "established" | "related" | "invalid" | "untracked" | "dnat" => Match::Never,
                _ => Match::Maybe,
            },
            Field::AddressType => Match::of(value.eq_ignore_ascii_case("local")),
            Field::Unknown => Match::Maybe,
        }
    }

    fn has_any<'a>(&self, field: Field, values: impl Iterator<Item = &'a str>) -> Match {
        let matches = values.map(|value| self.has(field, value));
        matches.max().unwrap_or(Match::Maybe)
    }

    fn enters(&self, pattern: &str) -> Match {
        let Some(bridge) = self.bridge else {
            let mut local = LOCAL_INTERFACES.iter();
            return if local.any(|prefix| pattern.starts_with(prefix)) {
                Match::Never
            } else {
                Match::Maybe
            };
        };
        let prefix = pattern.strip_suffix(['+', '*']);
        if pattern == bridge || prefix.is_some_and(|prefix| bridge.starts_with(prefix)) {
            Match::Always
        } else if bridge.ends_with('-') && pattern.starts_with(bridge) {
            Match::Maybe
        } else {
            Match::Never
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Target<'a> {
    Accept,
    Drop,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    MayAccept,
    Drop,
    Undecided,
}

/// The rules of a table, as they apply to one packet.
#[derive(Debug, Default)]
pub(super) struct Table<'a> {
    chains: BTreeMap<&'a str, Vec<(Match, Target<'a>)>>,
    /// Chains whose policy is to drop.
    dropping: Vec<&'a str>,
}

impl<'a> Table<'a> {
    /// Reads the output of `iptables -S`.
    pub(super) fn of_iptables(listing: &'a str, packet: &Packet<'_>) -> Self {
        let mut table = Self::default();
        for line in listing.lines() {
            match words(line)[..] {
                ["-P", chain, "DROP"] => table.dropping.push(chain),
                ["-A", chain, ref rule @ ..] => {
                    let rules = table.chains.entry(chain).or_default();
                    rules.extend(iptables_rule(rule, packet));
                }
                _ => {}
            }
        }
        table
    }

    /// Reads the output of `nft list table`.
    pub(super) fn of_nft(listing: &'a str, packet: &Packet<'_>) -> Self {
        let mut table = Self::default();
        let mut current = None;
        for line in listing.lines() {
            match (&words(line)[..], current) {
                (["chain", name, "{"], _) => current = Some(*name),
                (["}"], _) => current = None,
                (["type", .., "policy", "drop;"], Some(chain)) => table.dropping.push(chain),
                (["type", ..], _) | (_, None) => {}
                (rule, Some(chain)) => {
                    let rules = table.chains.entry(chain).or_default();
                    rules.extend(nft_rule(rule, packet));
                }
            }
        }
        table
    }

    /// Returns whether the base chain drops the packet for certain.
    pub(super) fn drops(&self, chain: &str) -> bool {
        match self.verdict(chain, 0) {
            Verdict::MayAccept => false,
            Verdict::Drop => true,
            Verdict::Undecided => self.dropping.contains(&chain),
        }
    }

    fn verdict(&self, chain: &str, depth: usize) -> Verdict {
        if depth > DEPTH_MAX {
            return Verdict::MayAccept;
        }
        let mut may_have_returned = false;
        for (matches, target) in self.chains.get(chain).into_iter().flatten() {
            let (verdict, returns) = match target {
                _ if *matches == Match::Never => continue,
                Target::Accept => (Verdict::MayAccept, false),
                Target::Drop => (Verdict::Drop, false),
                Target::Return => (Verdict::Undecided, true),
                Target::Jump(next) => (self.verdict(next, depth + 1), false),
                Target::Goto(next) => (self.verdict(next, depth + 1), true),
            };
            match (verdict, *matches == Match::Always) {
                (Verdict::MayAccept, _) => return Verdict::MayAccept,
                (Verdict::Drop, true) if !may_have_returned => return Verdict::Drop,
                (Verdict::Drop, true) => break,
                (Verdict::Undecided, true) if returns => break,
                (Verdict::Undecided, _) => may_have_returned |= returns,
                (Verdict::Drop, false) => {}
            }
        }
        Verdict::Undecided
    }
}

/// Splits a line at spaces, except inside quotes and sets.
fn words(line: &str) -> Vec<&str> {
    let mut is_quoted = false;
    let mut depth = 0_u32;
    let is_gap = |letter: char| {
        match letter {
            '"' => is_quoted = !is_quoted,
            '{' if !is_quoted => depth += 1,
            '}' if !is_quoted => depth = depth.saturating_sub(1),
            _ => {}
        }
        letter.is_whitespace() && !is_quoted && depth == 0
    };
    line.split(is_gap).filter(|word| !word.is_empty()).collect()
}

/// Returns the members of a list or a set, or the single value.
fn members(value: &str) -> impl Iterator<Item = &str> {
    value.trim_matches(['{', '}']).split(',').map(str::trim)
}

fn iptables_rule<'a>(mut rule: &[&'a str], packet: &Packet<'_>) -> Option<(Match, Target<'a>)> {
    let mut matches = Match::Always;
    loop {
        let is_negated = rule.first() == Some(&"!");
        let (option, rest) = rule[usize::from(is_negated)..].split_first()?;
        let value = rest.first().copied().unwrap_or_default();
        let is_option = |word: &&str| word.starts_with('-') || *word == "!";
        rule = &rest[rest.iter().position(is_option).unwrap_or(rest.len())..];
        let field = match (*option, value) {
            ("-j", "ACCEPT" | "QUEUE" | "NFQUEUE") => return Some((matches, Target::Accept)),
            ("-j", "DROP" | "REJECT") => return Some((matches, Target::Drop)),
            ("-j", "RETURN") => return Some((matches, Target::Return)),
            // Other targets, such as LOG, act like empty chains.
            ("-j", chain) => return Some((matches, Target::Jump(chain))),
            ("-g", chain) => return Some((matches, Target::Goto(chain))),
            ("-m" | "--comment", _) => continue,
            ("-p", _) => Field::Protocol,
            ("--dport" | "--dports", _) => Field::Port,
            ("-i", _) => Field::Interface,
            ("--ctstate" | "--state", _) => Field::State,
            ("--dst-type", _) => Field::AddressType,
            _ => Field::Unknown,
        };
        let found = packet.has_any(field, members(value));
        matches = matches.min(if is_negated { found.negated() } else { found });
    }
}

/// Returns one entry for each verdict of the rule. Only a verdict map has several.
fn nft_rule<'a>(mut rule: &[&'a str], packet: &Packet<'_>) -> Vec<(Match, Target<'a>)> {
    let mut matches = Match::Always;
    loop {
        if let Some(target) = nft_target(rule) {
            return vec![(matches, target)];
        }
        let (field, rest) = match rule {
            [] => return Vec::new(),
            ["ip6" | "icmp" | "icmpv6", ..]
            | ["meta", "nfproto", "ipv6", ..]
            | ["ct", "status", "dnat", ..] => return Vec::new(),
            ["counter", "packets", _, "bytes", _, rest @ ..]
            | ["log", "prefix", _, rest @ ..]
            | ["counter" | "log", rest @ ..] => {
                rule = rest;
                continue;
            }
            [protocol @ ("tcp" | "udp"), "dport", rest @ ..] => {
                matches = matches.min(packet.has(Field::Protocol, protocol));
                (Field::Port, rest)
            }
            ["th", "dport", rest @ ..] => (Field::Port, rest),
            ["meta", "l4proto", rest @ ..] | ["ip", "protocol", rest @ ..] => {
                (Field::Protocol, rest)
            }
            ["iif" | "iifname", rest @ ..] => (Field::Interface, rest),
            ["ct", "state", rest @ ..] => (Field::State, rest),
            // A concatenation has values that are not those of its last field.
            [".", ..] => {
                let verdict = rule.iter().position(|word| *word == "vmap");
                let mut targets = (0..rule.len()).filter(|at| nft_target(&rule[*at..]).is_some());
                let rest = &rule[verdict.or(targets.next()).unwrap_or(rule.len())..];
                (Field::Unknown, rest)
            }
            ["vmap", ..] => (Field::Unknown, rule),
            [_, rest @ ..] => (Field::Unknown, rest),
        };
        let found;
        (found, rule) = match (field, rest) {
            (_, ["vmap", map, ..]) if map.starts_with('{') => {
                let entries = members(map).filter_map(|entry| {
                    let (key, verdict) = entry.split_once(" : ")?;
                    let target = nft_target(&words(verdict))?;
                    Some((matches.min(packet.has(field, key)), target))
                });
                return entries.collect();
            }
            (_, ["vmap", ..]) => return vec![(matches.min(Match::Maybe), Target::Accept)],
            (Field::Unknown, _) | (_, [] | [".", ..]) => (Match::Maybe, rest),
            (_, ["!=", value, rest @ ..]) => {
                (packet.has_any(field, members(value)).negated(), rest)
            }
            (_, [value, rest @ ..]) => (packet.has_any(field, members(value)), rest),
        };
        matches = matches.min(found);
    }
}

fn nft_target<'a>(words: &[&'a str]) -> Option<Target<'a>> {
    match words {
        ["accept" | "queue", ..] => Some(Target::Accept),
        ["drop" | "reject", ..] => Some(Target::Drop),
        ["return", ..] => Some(Target::Return),
        ["jump", chain, ..] => Some(Target::Jump(chain)),
        ["goto", chain, ..] => Some(Target::Goto(chain)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plumbing::firewall::listings::{FIREWALLD, UFW};

    const NODE: Packet<'_> = Packet {
        protocol: Protocol::Tcp,
        port: 7377,
        bridge: None,
    };
    const QUERY: Packet<'_> = Packet {
        protocol: Protocol::Udp,
        port: 53,
        bridge: Some("mu-"),
    };

    #[test]
    fn ufw_drops_a_port_unless_a_rule_may_accept_it() {
        let drops = |rule: &str| {
            let listing = format!("{UFW}-A ufw-user-input {rule}\n");
            Table::of_iptables(&listing, &NODE).drops("INPUT")
        };
        for rule in [
            "-p tcp -m tcp --dport 7377 -j ACCEPT",
            "-s 10.0.0.0/24 -j ACCEPT",
            "-i eth1 -p tcp -m multiport --dports 80,7000:8000 -j ACCEPT",
            "-p tcp -m tcp ! --dport 22 -m comment --comment \"not -j DROP\" -j ACCEPT",
            "-p tcp -m tcp --dport 7377 -j ufw-user-limit-accept",
        ] {
            assert!(!drops(rule), "{rule}");
        }
        for rule in [
            "-p udp -m udp --dport 7377 -j ACCEPT",
            "-p tcp -m tcp --dport 73 -j ufw-user-limit-accept",
            "-i mu-+ -j ACCEPT",
            "-p tcp -m tcp --dport 7377 -j LOG --log-prefix \"x\"",
            "-p tcp -m tcp --dport 7377 -j REJECT\n-A ufw-user-input -j ACCEPT",
        ] {
            assert!(drops(rule), "{rule}");
        }
        let open = UFW.replace("-P INPUT DROP", "-P INPUT ACCEPT");
        assert!(!Table::of_iptables(&open, &NODE).drops("INPUT"));
    }

    fn nft_drops(rule: &str, packet: &Packet<'_>) -> bool {
        let listing = format!(
            "table inet filter {{\n\tset s {{\n\t\ttype inet_service\n\t}}\n\tchain input {{\n\
             \t\ttype filter hook input priority filter; policy drop;\n\t\tiif \"lo\" accept\n\
             \t\tct state vmap {{ invalid : drop, established : accept }}\n\
             \t\tct state established,related accept\n\t\t{rule}\n\t}}\n\
             \tchain open {{\n\t\taccept\n\t}}\n}}\n"
        );
        Table::of_nft(&listing, packet).drops("input")
    }

    #[test]
    fn a_protocol_may_be_listed_as_its_number() {
        assert!(!nft_drops("meta l4proto { 6, 17 } accept", &QUERY));
        assert!(nft_drops("meta l4proto 6 accept", &QUERY));
    }

    #[test]
    fn nftables_drop_a_port_unless_a_rule_may_accept_it() {
        for rule in [
            "ip saddr { 10.0.0.1, 10.0.0.2 } tcp dport 7377 accept",
            "tcp dport { 22, 7000-8000 } counter packets 1 bytes 60 accept comment \"a b\"",
            "tcp dport @s accept",
            "tcp dport != 22 accept",
            "iifname vmap { \"lo\" : accept, \"eth0\" : jump open }",
            "ip saddr . tcp dport { 10.0.0.1 . 7377 } accept",
            "meta l4proto . th dport vmap @rules",
        ] {
            assert!(!nft_drops(rule, &NODE), "{rule}");
        }
        for rule in [
            "tcp dport { 22, 80 } accept",
            "udp dport 7377 accept",
            "ip protocol icmp accept",
            "ip6 saddr fd00::/8 tcp dport 7377 accept",
            "tcp dport vmap { 22 : jump open, 7377 : drop }",
            "tcp dport 7377 log prefix \"accept \"",
        ] {
            assert!(nft_drops(rule, &NODE), "{rule}");
        }
    }

    #[test]
    fn bridges_match_by_name_or_prefix() {
        let rule = |name| format!("iifname {name} meta l4proto {{ tcp, udp }} th dport 53 accept");
        assert!(!nft_drops(&rule("\"mu-*\""), &QUERY));
        assert!(!nft_drops(&rule("{ \"eth0\", \"mu-1\" }"), &QUERY));
        assert!(nft_drops(&rule("\"muster-*\""), &QUERY));
        let bridge = Some("mu-2");
        assert!(nft_drops(&rule("\"mu-1\""), &Packet { bridge, ..QUERY }));
    }

    #[test]
    fn firewalld_rejects_with_a_last_rule() {
        let drops = |listing: &str, packet| Table::of_nft(listing, packet).drops("filter_INPUT");
        assert!(drops(FIREWALLD, &NODE) && drops(FIREWALLD, &QUERY));
        let port = FIREWALLD.replace("dport 22", "dport 7377");
        assert!(!drops(&port, &NODE) && drops(&port, &QUERY));
        let zone = "iifname \"mu-*\" goto filter_IN_trusted\ngoto filter_IN_public";
        let trusted = FIREWALLD.replace("goto filter_IN_public", zone);
        assert!(drops(&trusted, &NODE) && !drops(&trusted, &QUERY));
    }
}
