//! A service's spec as JSON.

use muster_types::{
    container::{ContainerSpec, DnsConfig},
    endpoint::{EndpointSpec, PortConfig},
    engine_options::LogDriver,
    file::FileKind,
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    mount::{Mount, MountSource, Propagation, VolumeOptions},
    network::{EndpointMode, NetworkAttachment},
    pin::ImagePin,
    placement::Placement,
    resources::{Limits, ResourceRequirements},
    restart::RestartPolicy,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
};
use serde_json::{Value, json};

use super::nanos;

#[must_use]
pub fn spec(spec: &ServiceSpec) -> Value {
    json!({
        "Name": spec.name,
        "Labels": spec.labels,
        "TaskTemplate": task(&spec.task),
        "Mode": mode(spec.mode),
        "UpdateConfig": rollout(&spec.update),
        "RollbackConfig": rollout(&spec.rollback),
        "EndpointSpec": endpoint(&spec.endpoint),
    })
}

/// Returns `None` for zero and empty values, which mean "not set" for limits and texts.
pub(super) fn set<T: PartialEq + Default>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Returns docker's name of the mode.
#[must_use]
pub fn endpoint_mode(mode: EndpointMode) -> &'static str {
    match mode {
        EndpointMode::VirtualAddress => "vip",
        EndpointMode::RoundRobin => "dnsrr",
    }
}

pub(super) fn endpoint(endpoint: &EndpointSpec) -> Value {
    json!({"Mode": endpoint_mode(endpoint.mode), "Ports": ports(&endpoint.ports)})
}

fn task(task: &TaskSpec) -> Value {
    let is_on_host = task.container.options.host_network;
    let host = is_on_host.then(|| json!({"Target": "host"}));
    json!({
        "ContainerSpec": container(&task.container),
        "Resources": resources(&task.resources),
        "RestartPolicy": restart(&task.restart),
        "Placement": placement(&task.placement),
        "ForceUpdate": task.force_update,
        "OnIsolation": task.on_isolation.to_string(),
        "LogDriver": log_driver(&task.container.options.log),
        "Networks": set(host.into_iter().chain(task.networks.iter().map(network)).collect::<Vec<_>>()),
    })
}

/// Returns null for the driver of each engine's configuration.
fn log_driver(driver: &LogDriver) -> Value {
    match *driver == LogDriver::default() {
        true => Value::Null,
        false => json!({
            "Name": set(driver.name.clone()),
            "Options": set(driver.options.clone()),
        }),
    }
}

fn network(attachment: &NetworkAttachment) -> Value {
    json!({"Target": attachment.network, "Aliases": set(attachment.aliases.clone())})
}

fn container(container: &ContainerSpec) -> Value {
    let (digest, local_id) = match &container.pin {
        Some(ImagePin::Digest(digest)) => (Some(digest), None),
        Some(ImagePin::LocalId(id)) => (None, Some(id)),
        None => (None, None),
    };
    json!({
        "Image": container.image,
        "ImageDigest": digest,
        "ImageID": local_id,
        "Labels": container.labels,
        "Command": set(container.entrypoint.clone()),
        "Args": set(container.args.clone()),
        "Hostname": container.hostname,
        "Env": set(container.env.clone()),
        "Dir": container.workdir,
        "User": container.user,
        "ReadOnly": set(container.read_only),
        "Init": set(container.init),
        "Privileges": container.no_new_privileges.map(|is_on| json!({"NoNewPrivileges": is_on})),
        "StopSignal": container.stop_signal,
        "StopGracePeriod": nanos(container.stop_grace_period),
        "Mounts": set(container.mounts.iter().map(mount).collect::<Vec<_>>()),
        "Healthcheck": health(container),
        "Hosts": set(container.hosts.iter().map(|host| hosts_line(host)).collect::<Vec<_>>()),
        "DNSConfig": dns(&container.dns),
        "Secrets": files(container, FileKind::Secret),
        "Configs": files(container, FileKind::Config),
        "CapabilityAdd": set(container.cap_add.clone()),
        "CapabilityDrop": set(container.cap_drop.clone()),
        "TTY": set(container.options.tty),
        "OpenStdin": set(container.options.stdin_open),
        "Groups": set(container.options.groups.clone()),
        "Sysctls": set(container.options.sysctls.clone()),
        "OomScoreAdj": set(container.options.oom_score_adj),
        "Ulimits": set(container.ulimits.iter()
            .map(|ulimit| json!({"Name": ulimit.name, "Soft": ulimit.soft, "Hard": ulimit.hard}))
            .collect::<Vec<_>>()),
    })
}

/// Returns docker's list of secrets or configs, with their revisions.
fn files(container: &ContainerSpec, kind: FileKind) -> Option<Vec<Value>> {
    let (id, name) = match kind {
        FileKind::Secret => ("SecretID", "SecretName"),
        FileKind::Config => ("ConfigID", "ConfigName"),
    };
    let files = container.files.iter().filter(|file| file.kind == kind);
    let files = files.map(|file| {
        json!({
            id: file.pin.map(|pin| pin.file_id.to_string()),
            name: file.name,
            "Revision": file.pin.map(|pin| pin.revision.0),
            "File": {
                "Name": file.target,
                "UID": file.uid.to_string(),
                "GID": file.gid.to_string(),
                "Mode": file.mode,
            },
        })
    });
    set(files.collect::<Vec<_>>())
}

/// Returns the line of the hosts file for `name:address`.
fn hosts_line(entry: &str) -> String {
    match entry.split_once(':') {
        Some((name, address)) => format!("{address} {name}"),
        None => entry.to_owned(),
    }
}

fn dns(dns: &DnsConfig) -> Value {
    if dns.is_empty() {
        return Value::Null;
    }
    let servers: Vec<String> = dns.servers.iter().map(ToString::to_string).collect();
    json!({
        "Nameservers": set(servers),
        "Search": set(dns.search.clone()),
        "Options": set(dns.options.clone()),
    })
}

fn mount(mount: &Mount) -> Value {
    let mut shown = json!({
        "Type": null,
        "Source": null,
        "Target": mount.target,
        "ReadOnly": set(mount.read_only),
    });
    match &mount.source {
        MountSource::Volume { name, options } => {
            shown["Type"] = json!("volume");
            shown["Source"] = json!(set(name.clone()));
            if !options.is_default() {
                shown["VolumeOptions"] = volume_options(options);
            }
        }
        MountSource::Bind { path, options } => {
            shown["Type"] = json!("bind");
            shown["Source"] = json!(path);
            if !options.is_default() {
                shown["BindOptions"] = json!({
                    "Propagation": options.propagation.map(Propagation::name),
                    "CreateMountpoint": set(options.create_source),
                });
            }
        }
        MountSource::Tmpfs {
            size_bytes,
            mode,
            options,
        } => {
            shown["Type"] = json!("tmpfs");
            shown["TmpfsOptions"] = json!({"SizeBytes": set(*size_bytes), "Mode": mode});
            if !options.is_empty() {
                let options = options
                    .iter()
                    .map(|option| option.splitn(2, '=').collect::<Vec<_>>());
                shown["TmpfsOptions"]["Options"] = options.collect();
            }
        }
    }
    shown
}

fn volume_options(options: &VolumeOptions) -> Value {
    let has_driver = !options.driver.is_empty() || !options.driver_options.is_empty();
    json!({
        "NoCopy": set(options.no_copy),
        "Labels": set(options.labels.clone()),
        "DriverConfig": has_driver.then(|| json!({
            "Name": set(options.driver.clone()),
            "Options": set(options.driver_options.clone()),
        })),
    })
}

/// Returns docker's `Healthcheck`, whose `Test` can also be HTTP or TCP. Null stands for the
/// image's own check. An object without `Test` stands for the image's own check with another
/// timing.
fn health(container: &ContainerSpec) -> Value {
    let HealthTiming {
        interval,
        timeout,
        retries,
        start_period,
    } = container.health_timing;
    match &container.health {
        HealthPolicy::FromImage if container.health_timing.is_empty() => Value::Null,
        HealthPolicy::FromImage => json!({
            "Interval": interval.map(nanos),
            "Timeout": timeout.map(nanos),
            "Retries": retries,
            "StartPeriod": start_period.map(nanos),
        }),
        HealthPolicy::Disabled => json!({"Test": ["NONE"]}),
        HealthPolicy::Check(HealthCheck {
            probe,
            interval,
            timeout,
            retries,
            start_period,
        }) => json!({
            "Test": test(probe),
            "Interval": nanos(*interval),
            "Timeout": nanos(*timeout),
            "Retries": retries,
            "StartPeriod": nanos(*start_period),
        }),
    }
}

fn test(probe: &Probe) -> Vec<String> {
    match probe {
        Probe::Command { argv, shell: true } => {
            [vec!["CMD-SHELL".to_owned()], argv.clone()].concat()
        }
        Probe::Command { argv, shell: false } => [vec!["CMD".to_owned()], argv.clone()].concat(),
        Probe::Http { port, path } => vec!["HTTP".to_owned(), format!("{port}{path}")],
        Probe::Tcp { port } => vec!["TCP".to_owned(), port.to_string()],
    }
}

fn resources(resources: &ResourceRequirements) -> Value {
    let reservations = &resources.reservations;
    json!({
        "Limits": limits(&resources.limits),
        "Reservations": {
            "NanoCPUs": set(reservations.nano_cpus),
            "MemoryBytes": set(reservations.memory_bytes),
        },
    })
}

pub(super) fn limits(limits: &Limits) -> Value {
    json!({
        "NanoCPUs": set(limits.nano_cpus),
        "MemoryBytes": set(limits.memory_bytes),
        "Pids": set(limits.pids),
    })
}

fn restart(restart: &RestartPolicy) -> Value {
    json!({
        "Condition": restart.condition.to_string(),
        "Delay": restart.delay.map(nanos),
        "MaxAttempts": restart.max_attempts,
        "Window": set(nanos(restart.window)),
    })
}

fn placement(placement: &Placement) -> Value {
    let constraints: Vec<String> = placement
        .constraints
        .iter()
        .map(ToString::to_string)
        .collect();
    let preferences: Vec<Value> = placement
        .preferences
        .iter()
        .map(|preference| json!({"Spread": {"SpreadDescriptor": preference.0.to_string()}}))
        .collect();
    let platforms = placement.platforms.iter();
    let platforms = platforms.map(|one| json!({"OS": one.os, "Architecture": one.architecture}));
    json!({
        "Constraints": set(constraints),
        "Preferences": set(preferences),
        "MaxReplicas": placement.max_replicas_per_node,
        "Platforms": set(platforms.collect::<Vec<_>>()),
    })
}

fn mode(mode: Mode) -> Value {
    match mode {
        Mode::Replicated { replicas } => json!({"Replicated": {"Replicas": replicas}}),
        Mode::Global => json!({"Global": {}}),
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => json!({"ReplicatedJob": {
            "MaxConcurrent": max_concurrent.unwrap_or(completions),
            "TotalCompletions": completions,
        }}),
        Mode::GlobalJob => json!({"GlobalJob": {}}),
    }
}

fn rollout(config: &UpdateConfig) -> Value {
    json!({
        "Parallelism": config.parallelism,
        "Delay": nanos(config.delay),
        "FailureAction": config.failure_action.to_string(),
        "Monitor": nanos(config.monitor),
        // Convert through text, because 0.1 would otherwise be shown as 0.10000000149.
        "MaxFailureRatio": config.max_failure_ratio.to_string().parse::<f64>().unwrap_or_default(),
        "Order": config.order.to_string(),
        "ProgressDeadline": nanos(config.progress_deadline),
        "Canary": set(config.canary),
    })
}

#[must_use]
pub(super) fn ports(ports: &[PortConfig]) -> Vec<Value> {
    let shown = ports.iter().map(|port| {
        let mut shown = json!({
            "Protocol": port.protocol.to_string(),
            "TargetPort": port.target,
            "PublishedPort": set(port.published),
            "PublishMode": port.mode.to_string(),
        });
        if let Some(ip) = port.host_ip {
            shown["HostIP"] = json!(ip.to_string());
        }
        shown
    });
    shown.collect()
}
