//! Flags of services about networks and names: the networks of the tasks, the entries of the
//! containers' hosts file, and the settings of their resolver.

use std::net::IpAddr;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use muster_types::{
    engine_options::EngineOptions,
    network::{EndpointMode, NetworkAttachment},
    parse::{self, ParseError},
    service::ServiceSpec,
};

use super::keyed;
use crate::error::Error;

/// Name of the network that each node has for itself.
const HOST: &str = "host";
/// Name that stands for no network at all.
const NONE: &str = "none";

/// Flags of `service create`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Network")]
pub struct NetworkFlags {
    /// Put the tasks in a network: NAME, or name=NAME,alias=OTHER-NAME
    ///
    /// Services of one network reach each other by name. `muster network create` creates a network.
    /// The name host stands for the network of the node itself, and none for no network at all.
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    pub network: Vec<NetworkAttachment>,
    /// Add a name with its address to /etc/hosts, like db:10.0.0.5 (Swarm: --host)
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = parse::host_entry)]
    pub add_host: Vec<String>,
    /// DNS server for names outside of the cluster (default: those of the node)
    #[arg(long, value_name = "ADDRESS", value_parser = parse::ip)]
    pub dns: Vec<IpAddr>,
    /// Search domain for short names; . means none (default: those of the node)
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search: Vec<String>,
    /// Option of resolv.conf, like timeout:2
    #[arg(long, value_name = "OPTION")]
    pub dns_option: Vec<String>,
}

/// Flags of `service update`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Network")]
pub struct NetworkChanges {
    /// Put the tasks in another network, or replace the aliases in a network
    #[arg(long, value_name = "NETWORK", value_parser = attachment)]
    pub network_add: Vec<NetworkAttachment>,
    /// Take the tasks out of a network
    #[arg(long, value_name = "NAME")]
    pub network_rm: Vec<String>,
    /// Add a name with its address to /etc/hosts
    #[arg(long, value_name = "NAME:ADDRESS", value_parser = parse::host_entry)]
    pub host_add: Vec<String>,
    /// Remove a name from /etc/hosts, with all its addresses or only one
    ///
    /// Names are removed before others are added.
    #[arg(long, value_name = "NAME[:ADDRESS]")]
    pub host_rm: Vec<String>,
    /// Add a DNS server for names outside of the cluster
    #[arg(long, value_name = "ADDRESS", value_parser = parse::ip)]
    pub dns_add: Vec<IpAddr>,
    /// Remove a DNS server
    #[arg(long, value_name = "ADDRESS", value_parser = parse::ip)]
    pub dns_rm: Vec<IpAddr>,
    /// Add a search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_add: Vec<String>,
    /// Remove a search domain
    #[arg(long, value_name = "DOMAIN")]
    pub dns_search_rm: Vec<String>,
    /// Add an option of resolv.conf
    #[arg(long, value_name = "OPTION")]
    pub dns_option_add: Vec<String>,
    /// Remove an option of resolv.conf
    #[arg(long, value_name = "OPTION")]
    pub dns_option_rm: Vec<String>,
}

impl NetworkFlags {
    pub fn apply(&self, spec: &mut ServiceSpec) {
        let task = &mut spec.task;
        task.networks.clear();
        for attachment in &self.network {
            match option(&mut task.container.options, &attachment.network) {
                Some(is_on) => *is_on = true,
                None => task.networks.push(attachment.clone()),
            }
        }
        task.container.hosts.clone_from(&self.add_host);
        let dns = &mut task.container.dns;
        dns.servers.clone_from(&self.dns);
        dns.search.clone_from(&self.dns_search);
        dns.options.clone_from(&self.dns_option);
    }
}

impl NetworkChanges {
    pub fn apply(&self, spec: &mut ServiceSpec, warnings: &mut Vec<String>) -> Result<(), Error> {
        self.change_networks(spec, warnings)?;
        let task = &mut spec.task;
        self.change_hosts(&mut task.container.hosts, warnings)?;
        let dns = &mut task.container.dns;
        let add = &self.dns_add;
        let remove = &self.dns_rm;
        keyed::items("dns", &mut dns.servers, add, remove, warnings)?;
        let add = &self.dns_search_add;
        let remove = &self.dns_search_rm;
        keyed::items("dns-search", &mut dns.search, add, remove, warnings)?;
        let add = &self.dns_option_add;
        let remove = &self.dns_option_rm;
        keyed::items("dns-option", &mut dns.options, add, remove, warnings)
    }

    fn change_networks(
        &self,
        spec: &mut ServiceSpec,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        let added: Vec<&String> = self.network_add.iter().map(|one| &one.network).collect();
        let removed: Vec<&String> = self.network_rm.iter().collect();
        keyed::reject_both("network", &added, &removed)?;
        for name in &self.network_rm {
            if option(&mut spec.task.container.options, name).is_some_and(std::mem::take) {
                continue;
            }
            let networks = &mut spec.task.networks;
            let is_named = |one: &NetworkAttachment| one.network == *name;
            warnings.extend(keyed::remove(networks, "network-rm", name, is_named));
        }
        for attachment in &self.network_add {
            if let Some(is_on) = option(&mut spec.task.container.options, &attachment.network) {
                *is_on = true;
                continue;
            }
            let networks = &mut spec.task.networks;
            keyed::put(networks, attachment.clone(), |a, b| a.network == b.network);
        }
        Ok(())
    }

    /// Removals are applied first, so one command can give a name another address.
    fn change_hosts(
        &self,
        hosts: &mut Vec<String>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        // A name with an address is written in several ways, and a name alone in one.
        let removed: Vec<String> = self
            .host_rm
            .iter()
            .map(|host| parse::host_entry(host).unwrap_or_else(|_| host.clone()))
            .collect();
        keyed::reject_both("host", &self.host_add, &removed)?;
        for host in &removed {
            let is_named = |entry: &String| {
                entry == host || entry.split_once(':').is_some_and(|(name, _)| name == host)
            };
            warnings.extend(keyed::remove(hosts, "host-rm", host, is_named));
        }
        for entry in &self.host_add {
            keyed::put(hosts, entry.clone(), |a, b| a == b);
        }
        Ok(())
    }
}

/// Returns the option that the name of a network stands for.
fn option<'a>(options: &'a mut EngineOptions, network: &str) -> Option<&'a mut bool> {
    match network {
        HOST => Some(&mut options.host_network),
        NONE => Some(&mut options.no_network),
        _ => None,
    }
}

/// Parses a network of a service. Explains the names that docker gives to networks of another kind.
fn attachment(text: &str) -> Result<NetworkAttachment, ParseError> {
    let attachment = parse::attachment(text)?;
    let network = attachment.network.to_ascii_lowercase();
    let (wrong, accepted) = match network.as_str() {
        HOST | NONE if attachment.aliases.is_empty() => {
            return Ok(NetworkAttachment {
                network,
                aliases: Vec::new(),
            });
        }
        HOST => (
            "services have no other names in the network of the node",
            "write host",
        ),
        NONE => ("services have no names without a network", "write none"),
        "bridge" | "default" => (
            "it is the engine's own network, which cannot be chosen yet",
            "leave it out, or name one that `muster network ls` lists",
        ),
        "ingress" => (
            "published ports need no network of their own",
            "leave it out, and publish ports with --publish",
        ),
        _ if network.starts_with("container:") => (
            "the network of another container cannot be shared",
            "put both services in one network that `muster network create` creates",
        ),
        _ => return Ok(attachment),
    };
    Err(ParseError {
        what: "network",
        text: text.to_owned(),
        wrong: wrong.to_owned(),
        accepted: accepted.to_owned(),
    })
}

/// Returns the parser for `--endpoint-mode`.
pub fn endpoint_modes() -> impl TypedValueParser<Value = EndpointMode> {
    PossibleValuesParser::new(["vip", "dnsrr"]).try_map(|word| parse::endpoint_mode(&word))
}
