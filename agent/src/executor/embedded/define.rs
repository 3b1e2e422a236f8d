//! The container of a task, from its assignment and its image.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use muster_engine::{
    Definition, Interface, Limits, LogLimits, Network, PortReservation, Protocol, Rlimit,
};
use muster_images::{Config, Image};
use muster_types::{
    assignment::Assignment,
    container::{ContainerSpec, api_container_id},
    endpoint,
    engine_options::{EngineOptions, LogDriver},
    network::ethernet_address,
    parse,
    task::TaskSpec,
};

use super::{Inner, mounts, of_disk};
use crate::executor::{ExecutorError, Result, environment, labels, resolv_conf};

/// Label with the id of the container's image.
pub(super) const IMAGE: &str = "muster.image";
/// Label with the image as the service names it.
pub(super) const IMAGE_NAME: &str = "muster.image-name";
/// Label with the networks of the container's first interfaces, `name=id` each.
pub(super) const NETWORKS: &str = "muster.networks";

const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Rights of a container's root user, as with Docker Engine.
const CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];

/// Open files. Servers need more than the kernel's 1024, and some applications visit each possible number.
const FILES: (i64, i64) = (65_536, 524_288);

/// Length of the task id suffix in names of interfaces.
const NAME_CHARS: usize = 11;

pub(super) fn rejected(why: impl Into<String>) -> ExecutorError {
    ExecutorError::Rejected(why.into())
}

/// `outside` is the container's place on the node's own bridge, for tasks without networks.
pub(super) fn definition(
    inner: &Inner,
    assignment: &Assignment,
    image: &Image,
    outside: Option<Interface>,
) -> Result<Definition> {
    let TaskSpec {
        container: spec,
        // The assignment has the limits and networks in force.
        resources: _,
        networks: _,
        // These are not settings of the container.
        restart: _,
        placement: _,
        force_update: _,
        on_isolation: _,
        has_compose_semantics: _,
    } = &assignment.template.spec;
    let ContainerSpec {
        image: image_name,
        workdir,
        user,
        hostname,
        read_only,
        init,
        dns,
        options,
        // The caller resolves the image.
        pin: _,
        // The agent checks and stops the container.
        health: _,
        health_timing: _,
        checks: _,
        stop_grace_period: _,
        // The assignment has the value in force.
        no_new_privileges: _,
        // The functions below read these.
        labels: _,
        entrypoint: _,
        args: _,
        env: _,
        mounts: _,
        cap_add: _,
        cap_drop: _,
        ulimits: _,
        stop_signal: _,
        hosts: _,
        files: _,
    } = spec;
    let EngineOptions {
        sysctls,
        log,
        tty,
        stdin_open,
        groups,
        oom_score_adj,
        host_network,
        // Such a task has no place in the node's bridge, and therefore no interface.
        no_network: _,
        // `in_network_of` reads it.
        network_of: _,
        privileges,
    } = options;
    let config = &image.config;
    let id = assignment.task_id.to_string();
    let by_default = || ContainerSpec::default_hostname(assignment.task_id);
    let hostname = match (hostname, *host_network) {
        (Some(own), _) => own.clone(),
        (None, true) => nix::unistd::gethostname()
            .map_or_else(|_| by_default(), |name| name.to_string_lossy().into_owned()),
        (None, false) => by_default(),
    };
    let network = if *host_network {
        Network::Host
    } else {
        Network::Own(interfaces(assignment, outside))
    };
    let own = Definition {
        labels: all_labels(inner, assignment, image, image_name),
        layers_in: inner.images.layers(),
        layers: image.layers.clone(),
        args: args(spec, config),
        env: env(assignment, config, &hostname),
        workdir: workdir.clone().unwrap_or_else(|| config.workdir.clone()),
        user: user.clone().unwrap_or_else(|| config.user.clone()),
        groups: groups.clone(),
        terminal: *tty,
        stdin_open: *stdin_open,
        init: *init,
        stop_signal: stop_signal(spec, config)?,
        read_only: *read_only,
        capabilities: capabilities(spec)?,
        allows_new_privileges: !assignment.no_new_privileges,
        dns_gateway: assignment.networks.first().map(|network| network.gateway),
        limits: Limits {
            memory_bytes: assignment.limits.memory_bytes,
            nano_cpus: assignment.limits.nano_cpus,
            processes: assignment.limits.pids,
        },
        rlimits: rlimits(spec),
        host: super::privileges::host_access(privileges)?,
        sysctls: sysctls.clone(),
        oom_score_adj: *oom_score_adj,
        mounts: mounts::all(inner, assignment, config)?,
        ports: ports(assignment),
        hosts: hosts(spec, &network, &hostname)?,
        resolv_conf: resolv_conf::text_in_network(assignment)
            .unwrap_or_else(|| resolv_conf::text_of_host(dns, *host_network)),
        // Tools such as nginx-proxy find the id of their own container in this path, which Docker Engine has too.
        own_files_in: format!("containers/{}", api_container_id(&id)).into(),
        log: log_limits(log)?,
        ipc_group: assignment.ipc_group().map(|group| group.0.clone()),
        hostname,
        network,
        id,
    };
    in_network_of(inner, options.network_of.as_deref(), own)
}

/// Gives a sidecar the network and the names of the container with this id, as Docker Engine does.
fn in_network_of(inner: &Inner, owner: Option<&str>, own: Definition) -> Result<Definition> {
    let Some(id) = owner else {
        return Ok(own);
    };
    let owner = inner
        .containers
        .definition(id)
        .map_err(of_disk)?
        .ok_or(ExecutorError::Gone)?;
    let before = format!("HOSTNAME={}", own.hostname);
    let after = format!("HOSTNAME={}", owner.hostname);
    let env = own.env.into_iter().map(|entry| {
        if entry == before {
            after.clone()
        } else {
            entry
        }
    });
    Ok(Definition {
        env: env.collect(),
        network: Network::Shared(owner.id),
        hostname: owner.hostname,
        hosts: owner.hosts,
        resolv_conf: owner.resolv_conf,
        ..own
    })
}

/// Returns the labels of the task, and those with its image and its networks.
fn all_labels(
    inner: &Inner,
    assignment: &Assignment,
    image: &Image,
    name_in_spec: &str,
) -> BTreeMap<String, String> {
    let mut labels = labels::of_task(&inner.options.identity, assignment);
    let networks = assignment.networks.iter();
    let networks = networks.map(|network| format!("{}={}", network.name, network.id));
    for (name, value) in [
        (IMAGE, image.id.clone()),
        (IMAGE_NAME, name_in_spec.to_owned()),
        (NETWORKS, networks.collect::<Vec<_>>().join(" ")),
    ] {
        if !value.is_empty() {
            labels.insert(name.to_owned(), value);
        }
    }
    labels
}

/// Returns the image as the service names it.
pub(super) fn image_name(definition: &Definition) -> String {
    match definition.labels.get(IMAGE_NAME) {
        Some(name) if !name.is_empty() => name.clone(),
        Some(_) | None => super::migrate::image_name(&definition.labels),
    }
}

/// Returns the address at which this host reaches the container. It is that of the interface with the default
/// route, because responses to clients outside leave there.
pub(super) fn address(definition: &Definition) -> Option<IpAddr> {
    match &definition.network {
        Network::Host => Some(std::net::Ipv4Addr::LOCALHOST.into()),
        Network::Shared(_) => None,
        Network::Own(interfaces) => {
            let to_outside = interfaces
                .iter()
                .find(|interface| interface.gateway.is_some());
            to_outside
                .or(interfaces.first())
                .map(|interface| interface.address.into())
        }
    }
}

fn short(id: &str) -> String {
    id[id.len().saturating_sub(NAME_CHARS)..].to_lowercase()
}

/// Returns the name of a container's interface in a bridge.
pub(super) fn port_name(task: &str, number: usize) -> String {
    format!("c{number}-{}", short(task))
}

fn interfaces(assignment: &Assignment, outside: Option<Interface>) -> Vec<Interface> {
    let networks = &assignment.networks;
    let exit = networks.iter().position(|network| !network.internal);
    let id = assignment.task_id.to_string();
    let joined = networks
        .iter()
        .enumerate()
        .map(|(number, network)| Interface {
            bridge: muster_network::bridge(network.id),
            port: port_name(&id, number),
            address: network.address,
            prefix: network.subnet.prefix(),
            ethernet: ethernet_address(network.address),
            mtu: network.mtu.into(),
            gateway: (exit == Some(number)).then_some(network.gateway),
        });
    joined.chain(outside).collect()
}

fn args(spec: &ContainerSpec, config: &Config) -> Vec<String> {
    // A new entry point makes the image's arguments meaningless.
    let (entrypoint, cmd) = match spec.entrypoint.as_slice() {
        // One empty string removes the entry point, in an image as in a spec.
        _ if spec.clears_entrypoint() => (&[][..], config.cmd.as_slice()),
        [] if config.entrypoint == [""] => (&[][..], config.cmd.as_slice()),
        [] => (config.entrypoint.as_slice(), config.cmd.as_slice()),
        own => (own, &[][..]),
    };
    let args = match spec.args.as_slice() {
        [] => cmd,
        own => own,
    };
    entrypoint.iter().chain(args).cloned().collect()
}

fn env(assignment: &Assignment, config: &Config, hostname: &str) -> Vec<String> {
    let spec = &assignment.template.spec.container;
    let mut own = vec![PATH.to_owned(), format!("HOSTNAME={hostname}")];
    if spec.options.tty {
        own.push("TERM=xterm".to_owned());
    }
    let mut env: Vec<String> = Vec::new();
    for entry in own
        .into_iter()
        .chain(config.env.clone())
        .chain(environment(assignment))
    {
        let (name, has_value) = match entry.split_once('=') {
            Some((name, _)) => (name, true),
            None => (entry.as_str(), false),
        };
        env.retain(|known| known.split_once('=').is_none_or(|(known, _)| known != name));
        if has_value {
            env.push(entry);
        }
    }
    env
}

fn stop_signal(spec: &ContainerSpec, config: &Config) -> Result<i32> {
    let Some(name) = spec.stop_signal.as_ref().or(config.stop_signal.as_ref()) else {
        return Ok(nix::libc::SIGTERM);
    };
    parse::signal_number(name).ok_or_else(|| {
        rejected(format!(
            "there is no signal {name} to stop the container with"
        ))
    })
}

fn capabilities(spec: &ContainerSpec) -> Result<Vec<String>> {
    const ALL: &str = "CAP_ALL";
    let named = |names: &[String]| -> Result<BTreeSet<String>> {
        let mut found = BTreeSet::new();
        for name in names {
            let upper = name.to_uppercase();
            let full = match upper.strip_prefix("CAP_") {
                Some(_) => upper,
                None => format!("CAP_{upper}"),
            };
            if full != ALL && !muster_engine::capabilities().any(|known| known == full) {
                return Err(rejected(format!("there is no capability {name}")));
            }
            found.insert(full);
        }
        Ok(found)
    };
    if spec.options.privileges.is_privileged {
        return Ok(muster_engine::capabilities().map(str::to_owned).collect());
    }
    let added = named(&spec.cap_add)?;
    let dropped = named(&spec.cap_drop)?;
    let mut all: BTreeSet<String> = match (added.contains(ALL), dropped.contains(ALL)) {
        (true, _) => muster_engine::capabilities().map(str::to_owned).collect(),
        (false, true) => BTreeSet::new(),
        (false, false) => CAPABILITIES.map(str::to_owned).into(),
    };
    all.retain(|name| !dropped.contains(name));
    all.extend(added.into_iter().filter(|name| name != ALL));
    Ok(all.into_iter().collect())
}

fn rlimits(spec: &ContainerSpec) -> Vec<Rlimit> {
    let mut limits: Vec<Rlimit> = spec
        .ulimits
        .iter()
        .map(|limit| Rlimit {
            name: limit.name.clone(),
            soft: limit.soft,
            hard: limit.hard,
        })
        .collect();
    if !limits.iter().any(|limit| limit.name == "nofile") {
        // Not every daemon may raise its own limit.
        let own = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
        let own = own.map_or(i64::MAX, |own| i64::try_from(own).unwrap_or(i64::MAX));
        limits.push(Rlimit {
            name: "nofile".to_owned(),
            soft: FILES.0.min(own),
            hard: FILES.1.min(own),
        });
    }
    limits
}

fn ports(assignment: &Assignment) -> Vec<PortReservation> {
    let ports = assignment.template.host_ports.iter();
    let ports = ports.map(|port| PortReservation {
        host_ip: port.host_ip,
        published: port.published,
        target: port.target,
        protocol: match port.protocol {
            endpoint::Protocol::Tcp => Protocol::Tcp,
            endpoint::Protocol::Udp => Protocol::Udp,
        },
    });
    ports.collect()
}

fn hosts(spec: &ContainerSpec, network: &Network, hostname: &str) -> Result<String> {
    /// Docker's name for the address at which containers reach their host.
    const GATEWAY: &str = "host-gateway";
    let (mut text, gateway) = match network {
        Network::Host | Network::Shared(_) => {
            let own = std::fs::read_to_string("/etc/hosts").unwrap_or_default();
            (own, Some(std::net::Ipv4Addr::LOCALHOST))
        }
        Network::Own(interfaces) => {
            let mut text =
                "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n".to_owned();
            if let Some(first) = interfaces.first() {
                text += &format!("{}\t{hostname}\n", first.address);
            }
            (
                text,
                interfaces.iter().find_map(|interface| interface.gateway),
            )
        }
    };
    for entry in &spec.hosts {
        let Some((name, address)) = entry.split_once(':') else {
            return Err(rejected(format!("{entry} is no name with an address")));
        };
        let address = match (address, gateway) {
            (GATEWAY, Some(gateway)) => gateway.to_string(),
            (GATEWAY, None) => {
                return Err(rejected(format!(
                    "{name} cannot stand for the host, which the container does not reach"
                )));
            }
            (address, _) => address.trim_matches(['[', ']']).to_owned(),
        };
        text += &format!("{address}\t{name}\n");
    }
    Ok(text)
}

fn log_limits(driver: &LogDriver) -> Result<LogLimits> {
    let mut limits = LogLimits::default();
    match driver.name.as_str() {
        "" | "json-file" | "local" => {}
        "none" => return Ok(LogLimits { files: 0, ..limits }),
        other => {
            return Err(rejected(format!(
                "the embedded engine has no log driver {other}; use json-file, or run the service \
                 on nodes with Docker Engine"
            )));
        }
    }
    for (name, value) in &driver.options {
        let wrong = || rejected(format!("the log driver does not understand {name}={value}"));
        match name.as_str() {
            "max-size" => limits.file_bytes = parse::memory(value).map_err(|_| wrong())?,
            "max-file" => {
                limits.files = value
                    .parse()
                    .ok()
                    .filter(|files| *files > 0)
                    .ok_or_else(wrong)?
            }
            // All files are plain text, and labels are known without them.
            "compress" | "labels" | "labels-regex" | "env" | "env-regex" | "tag" | "mode"
            | "max-buffer-size" => {}
            _ => return Err(wrong()),
        }
    }
    Ok(limits)
}
