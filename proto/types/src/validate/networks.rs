//! Networks, and the networks of a service.

use std::{collections::BTreeSet, net::Ipv4Addr};

use super::{LIST_MAX, NAME_BYTES_MAX, Result, ValidationError, count, labels};
use crate::{
    health::{HealthPolicy, Probe},
    network::{
        AddressPool, EndpointMode, ForeignContainer, NetworkAttachment, NetworkSpec, Subnet,
        labels::{RESERVED_ADDRESSES_LABEL, address_label},
    },
    parse::QuotedInput,
    service::ServiceSpec,
};

/// Every network is an interface of each container.
const NETWORKS_MAX: usize = 16;
/// The smallest subnet has an address for one node and one for a task.
const PREFIX_MAX: u8 = 30;
const PREFIX_MIN: u8 = 8;
/// Limits of the kernel for IPv4 and for bridges.
const MTU_MIN: u16 = 576;
const MTU_MAX: u16 = 9_000;
/// Maximum length of a container's id and name. Ids have 64 characters.
const CONTAINER_BYTES_MAX: usize = 255;
/// Maximum number of further names and of DNS servers of one container, which every manager stores.
const ALIASES_MAX: usize = 16;
/// Names that docker gives to networks of another kind.
const RESERVED: [&str; 5] = ["bridge", "default", "host", "ingress", "none"];

/// Returns the first rule that the spec of a network breaks.
pub fn network_spec(spec: &NetworkSpec) -> Result {
    name(&spec.name)?;
    labels::check("labels", "network", &spec.labels)?;
    spec.subnet.map_or(Ok(()), subnet)?;
    if let Some(list) = spec.labels.get(RESERVED_ADDRESSES_LABEL)
        && (spec.subnet.is_none() || list.split(',').count() != spec.reserved_addresses().len())
    {
        return Err(ValidationError::new(
            "labels",
            format!("the label {RESERVED_ADDRESSES_LABEL} needs a subnet and a list of addresses"),
            "give the network a subnet, and write the label like 10.9.0.5,10.9.0.6",
        ));
    }
    if spec.subnet.is_none() && (spec.gateway.is_some() || spec.ip_range.is_some()) {
        return Err(ValidationError::new(
            "subnet",
            "a gateway or a range of addresses needs a subnet",
            "add one, like --subnet 10.9.0.0/24, or ipam in the Compose file",
        ));
    }
    if let (Some(within), Some(gateway)) = (spec.subnet, spec.gateway)
        && !within.has_host(gateway)
    {
        return Err(ValidationError::new(
            "gateway",
            format!("{gateway} is not an address for a host in {within}"),
            "choose one between the first and the last address, or leave it out",
        ));
    }
    if let (Some(within), Some(range)) = (spec.subnet, spec.ip_range)
        && !within.covers(range)
    {
        return Err(ValidationError::new(
            "ip_range",
            format!("the range {range} is not a part of {within}"),
            "choose a part of the subnet, or leave it out",
        ));
    }
    match spec.mtu {
        Some(mtu) if !(MTU_MIN..=MTU_MAX).contains(&mtu) => Err(ValidationError::new(
            "mtu",
            format!("packets cannot have a size of {mtu} bytes"),
            format!("use an MTU of {MTU_MIN} to {MTU_MAX}, or leave it out"),
        )),
        Some(_) | None => Ok(()),
    }
}

fn name(name: &str) -> Result {
    let to_do = "use up to 63 letters, digits, -, _ and dots, with a letter or digit at each end";
    let is_end = |b: Option<&u8>| b.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    let is_inner = |b: &u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if bytes.len() > NAME_BYTES_MAX
        || !bytes.iter().all(is_inner)
        || !is_end(bytes.first())
        || !is_end(bytes.last())
    {
        return Err(ValidationError::new(
            "name",
            format!("a network cannot be called {}", QuotedInput(name)),
            to_do,
        ));
    }
    if RESERVED.contains(&name.to_ascii_lowercase().as_str()) {
        return Err(ValidationError::new(
            "name",
            format!("the name {name} stands for a network of docker's own"),
            "choose another name",
        ));
    }
    Ok(())
}

fn subnet(subnet: Subnet) -> Result {
    if !(PREFIX_MIN..=PREFIX_MAX).contains(&subnet.prefix()) {
        return Err(ValidationError::new(
            "subnet",
            format!("subnet {subnet} has the wrong size"),
            format!("use a prefix of {PREFIX_MIN} to {PREFIX_MAX} bits, like 10.9.0.0/24"),
        ));
    }
    let first = subnet.first();
    let is_special = |address: Ipv4Addr| {
        address.octets()[0] == 0
            || address.is_loopback()
            || address.is_link_local()
            || address.octets()[0] >= 224
    };
    if is_special(first) || is_special(subnet.last()) {
        return Err(ValidationError::new(
            "subnet",
            format!("the addresses of {subnet} have a special meaning"),
            "use private addresses, like 10.9.0.0/24",
        ));
    }
    Ok(())
}

/// Checks that the pool has at least one subnet, and that each of its subnets can be used.
pub(super) fn address_pool(pool: AddressPool) -> Result {
    subnet(pool.range)?;
    let shortest = pool.range.prefix();
    if (shortest..=PREFIX_MAX).contains(&pool.prefix) {
        return Ok(());
    }
    Err(ValidationError::new(
        "address_pool",
        format!(
            "{} cannot be divided into subnets with a prefix of {} bits",
            pool.range, pool.prefix
        ),
        format!("use {shortest} to {PREFIX_MAX} bits"),
    ))
}

/// Checks the labels with fixed addresses. The managers check the addresses against their networks.
pub(super) fn check_fixed_addresses(spec: &ServiceSpec) -> Result {
    for network in spec.task.network_names() {
        let label = address_label(network);
        if let Some(address) = spec.labels.get(&label)
            && address.parse::<Ipv4Addr>().is_err()
        {
            return Err(ValidationError::new(
                "labels",
                format!("the label {label} cannot be {}", QuotedInput(address)),
                "write an IPv4 address, like 10.9.0.5",
            ));
        }
    }
    if spec.endpoint.mode == EndpointMode::RoundRobin && spec.has_fixed_address() {
        return Err(ValidationError::new(
            "task.networks",
            "a fixed address is a virtual address, which a service with the endpoint mode dnsrr does not have",
            "leave out one of the two",
        ));
    }
    Ok(())
}

/// Checks a service in the network of its nodes.
pub(super) fn check_host(spec: &ServiceSpec) -> Result {
    let field = match (
        spec.task.networks.is_empty(),
        spec.endpoint.ports.is_empty(),
    ) {
        (true, true) => return Ok(()),
        (false, _) => "task.networks",
        (true, false) => "ports",
    };
    if spec.task.container.options.host_network {
        Err(ValidationError::new(
            field,
            "a service in the network of its nodes can have no other network and no published ports",
            "leave them out, because its processes already listen at the addresses of the nodes",
        ))
    } else {
        Ok(())
    }
}

/// Checks a service without any network.
pub(super) fn check_none(spec: &ServiceSpec) -> Result {
    let container = &spec.task.container;
    let endpoint = &spec.endpoint;
    let (field, what) = match &container.health {
        _ if !container.options.no_network => return Ok(()),
        _ if container.options.host_network || !spec.task.networks.is_empty() => {
            ("task.networks", "other network")
        }
        _ if !endpoint.ports.is_empty() || !endpoint.routes.is_empty() => {
            ("ports", "published ports and no routes")
        }
        HealthPolicy::Check(check) if !matches!(check.probe, Probe::Command { .. }) => {
            ("task.container.health", "health check by HTTP or TCP")
        }
        HealthPolicy::Check(_) | HealthPolicy::FromImage | HealthPolicy::Disabled => return Ok(()),
    };
    Err(ValidationError::new(
        field,
        format!("a service in the network none can have no {what}"),
        "leave out one of the two",
    ))
}

/// Checks a service that shares the network of another one.
pub(super) fn check_sidecar(spec: &ServiceSpec) -> Result {
    let container = &spec.task.container;
    let endpoint = &spec.endpoint;
    let options = &container.options;
    let Some(owner) = &options.network_of else {
        return Ok(());
    };
    super::service_name(owner)?;
    let (field, what) = match &container.health {
        _ if *owner == spec.name => {
            return Err(ValidationError::new(
                "task.networks",
                "a service cannot share its own network",
                "name another service",
            ));
        }
        _ if options.host_network || options.no_network || !spec.task.networks.is_empty() => {
            ("task.networks", "networks")
        }
        _ if !endpoint.ports.is_empty() || !endpoint.routes.is_empty() => {
            ("ports", "published ports or routes")
        }
        _ if container.hostname.is_some() => ("task.container.hostname", "host name"),
        _ if !container.dns.is_empty() => ("task.container.dns", "DNS settings"),
        _ if !container.hosts.is_empty() => ("task.container.hosts", "extra hosts"),
        _ if options.sysctls.keys().any(|name| name.starts_with("net.")) => {
            ("task.container.options.sysctls", "sysctls of the network")
        }
        HealthPolicy::Check(check) if !matches!(check.probe, Probe::Command { .. }) => {
            ("task.container.health", "health check by HTTP or TCP")
        }
        HealthPolicy::Check(_) | HealthPolicy::FromImage | HealthPolicy::Disabled => return Ok(()),
    };
    Err(ValidationError::new(
        field,
        format!("a service that shares the network of {owner} has no {what} of its own"),
        format!("move that setting to {owner}"),
    ))
}

pub(super) fn check_attachments(networks: &[NetworkAttachment]) -> Result {
    let field = "task.networks";
    count(field, "networks", networks.len(), NETWORKS_MAX)?;
    let mut known = BTreeSet::new();
    for attachment in networks {
        let network = &attachment.network;
        if network.is_empty() {
            return Err(ValidationError::new(
                field,
                "a network has no name",
                "name one that `muster network ls` lists",
            ));
        }
        if !known.insert(network) {
            return Err(ValidationError::new(
                field,
                format!("network {} is given twice", QuotedInput(network)),
                "leave one of them out",
            ));
        }
        count(field, "aliases", attachment.aliases.len(), LIST_MAX)?;
        if let Some(alias) = attachment.aliases.iter().find(|alias| !is_alias(alias)) {
            return Err(ValidationError::new(
                field,
                format!("{} cannot be the alias of a service", QuotedInput(alias)),
                "use letters, digits, -, _ and dots",
            ));
        }
    }
    Ok(())
}

/// Returns the first rule that a container from outside breaks. Its id and its name are the engine's,
/// so they are only limited.
pub fn foreign_container(container: &ForeignContainer) -> Result {
    let ForeignContainer {
        id,
        name,
        aliases,
        name_servers,
    } = container;
    if id.is_empty() || id.len() > CONTAINER_BYTES_MAX || name.len() > CONTAINER_BYTES_MAX {
        return Err(ValidationError::new(
            "container",
            format!("its id or its name does not have 1 to {CONTAINER_BYTES_MAX} characters"),
            "rename it with `docker rename`",
        ));
    }
    count("aliases", "aliases", aliases.len(), ALIASES_MAX)?;
    count(
        "name_servers",
        "DNS servers",
        name_servers.len(),
        ALIASES_MAX,
    )?;
    match aliases.iter().find(|alias| !is_alias(alias)) {
        None => Ok(()),
        Some(alias) => Err(ValidationError::new(
            "aliases",
            format!("{} cannot be the alias of a container", QuotedInput(alias)),
            "use letters, digits, -, _ and dots",
        )),
    }
}

/// Names of containers may have underscores, which DNS names of hosts may not.
fn is_alias(alias: &str) -> bool {
    let is_label = |label: &str| {
        (1..=NAME_BYTES_MAX).contains(&label.len())
            && label
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_'))
    };
    alias.len() <= 253 && alias.split('.').all(is_label)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::endpoint::{PortConfig, Protocol, PublishMode};

    fn rejected(change: impl FnOnce(&mut NetworkSpec)) -> String {
        let mut spec = NetworkSpec::new("app");
        spec.subnet = "10.9.0.0/24".parse().ok();
        change(&mut spec);
        network_spec(&spec).expect_err("it breaks a rule").text
    }

    #[test]
    fn rules_of_networks() {
        assert_eq!(network_spec(&NetworkSpec::new("app_1.x")), Ok(()));
        let cases = [
            (rejected(|s| s.name.clear()), "cannot be called \"\""),
            (rejected(|s| s.name = "Host".into()), "docker's own"),
            (
                rejected(|s| s.subnet = "10.9.0.0/31".parse().ok()),
                "wrong size",
            ),
            (
                rejected(|s| s.subnet = "127.9.0.0/24".parse().ok()),
                "special meaning",
            ),
            (
                rejected(|s| s.subnet = "224.0.0.0/8".parse().ok()),
                "special meaning",
            ),
            (
                rejected(|s| s.gateway = Some([10, 9, 0, 0].into())),
                "not an address for a host",
            ),
            (
                rejected(|s| s.gateway = Some([10, 8, 0, 1].into())),
                "not an address for a host",
            ),
            (
                rejected(|s| s.ip_range = "10.0.0.0/8".parse().ok()),
                "not a part of",
            ),
            (rejected(|s| s.mtu = Some(500)), "576 to 9000"),
            (
                rejected(|s| {
                    s.gateway = Some([10, 9, 0, 1].into());
                    s.subnet = None;
                }),
                "needs a subnet",
            ),
        ];
        for (said, expected) in cases {
            assert!(said.contains(expected), "{said}");
        }
    }

    #[test]
    fn rules_of_foreign_containers() {
        let container = |id: &str, alias: &str| ForeignContainer {
            id: id.to_owned(),
            name: "shell".to_owned(),
            aliases: vec![alias.to_owned()],
            name_servers: Vec::new(),
        };
        assert_eq!(foreign_container(&container("c0ffee", "tools_1")), Ok(()));
        for wrong in [
            container("", "a"),
            container(&"c".repeat(256), "a"),
            container("c", "a b"),
        ] {
            assert!(foreign_container(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn rules_of_attachments() {
        let attachment = |network: &str, alias: &str| NetworkAttachment {
            network: network.to_owned(),
            aliases: vec![alias.to_owned()],
        };
        let app = attachment("app", "db_1.x");
        let other = attachment("other", "db");
        assert_eq!(check_attachments(&[app.clone(), other]), Ok(()));
        for wrong in [
            vec![app.clone(), app],
            vec![attachment("", "a")],
            vec![attachment("app", "a b")],
            vec![attachment("app", "")],
            vec![attachment("app", "a..b")],
        ] {
            assert!(check_attachments(&wrong).is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn a_service_on_the_host_has_nothing_else() {
        let mut spec = ServiceSpec::new("exporter", "app:1");
        spec.task.container.options.host_network = true;
        assert_eq!(check_host(&spec), Ok(()));
        let mut published = spec.clone();
        published.endpoint.ports = vec![PortConfig {
            protocol: Protocol::Tcp,
            target: 80,
            published: 80,
            mode: PublishMode::Host,
            host_ip: None,
        }];
        spec.task.networks.push(NetworkAttachment {
            network: "app".to_owned(),
            aliases: Vec::new(),
        });
        for (spec, field) in [(&spec, "task.networks"), (&published, "ports")] {
            let rejected = check_host(spec).map_err(|invalid| invalid.field);
            assert_eq!(rejected, Err(field.to_owned()));
        }
        spec.task.container.options.host_network = false;
        assert_eq!(check_host(&spec), Ok(()));
    }
}
