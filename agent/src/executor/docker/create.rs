//! Converts an assignment to the engine's create request, and defines the labels that identify
//! containers. Pure.
//!
//! Containers have the engine's default capabilities, which a spec can extend or reduce. The engine neither
//! restarts containers nor checks their health, because the agent does both.

use std::{
    collections::{BTreeMap, HashMap},
    path::{Path, PathBuf},
};

use bollard::models::{
    ContainerCreateBody, HealthConfig, HostConfig, HostConfigLogConfig, Mount as EngineMount,
    MountBindOptions, MountBindOptionsPropagationEnum, MountTmpfsOptions, MountType,
    MountVolumeOptions, MountVolumeOptionsDriverConfig, PortBinding, PortMap, ResourcesUlimits,
    RestartPolicy, RestartPolicyNameEnum,
};
use muster_types::{
    assignment::Assignment,
    container::{ContainerSpec, DnsConfig},
    endpoint::PortConfig,
    engine_options::{EngineOptions, LogDriver},
    id::TaskId,
    mount::{Mount, MountSource, Propagation, VolumeOptions},
    privileges::Privileges,
    resources::Limits,
    task::TaskSpec,
};

use super::{networks, run::EngineRun};
use crate::{
    executor::{Identity, environment, labels},
    files,
};

/// Start of the network mode that names another container.
pub(super) const SHARED_NETWORK: &str = "container:";

fn labels(setting: &HostEnvironment<'_>, assignment: &Assignment) -> HashMap<String, String> {
    let run = setting
        .run
        .label()
        .filter(|_| !networks::is_on_default_bridge(assignment));
    // An image that was committed from a task's container has its labels. They can be emptied, but not removed.
    let inherited = setting
        .image_labels
        .keys()
        .filter(|key| key.starts_with(labels::PREFIX));
    inherited
        .map(|key| (key.clone(), String::new()))
        .chain(labels::of_task(setting.identity, assignment))
        .chain(run)
        .collect()
}

/// Circumstances of a container on this host.
pub(super) struct HostEnvironment<'a> {
    pub(super) identity: &'a Identity,
    pub(super) run: &'a EngineRun,
    pub(super) api: bollard::ClientVersion,
    /// File for a container in networks of the cluster.
    pub(super) resolv_conf: Option<PathBuf>,
    /// Directory with the secrets and configs of tasks.
    pub(super) files: &'a Path,
    pub(super) image_labels: HashMap<String, String>,
}

/// Returns the create request. `limits` are the assignment's limits, reduced to what this engine
/// accepts.
pub(super) fn body(
    setting: &HostEnvironment<'_>,
    assignment: &Assignment,
    limits: &Limits,
    image: &str,
) -> ContainerCreateBody {
    let TaskSpec {
        container,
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
        entrypoint,
        args,
        workdir,
        user,
        hostname,
        stop_signal,
        stop_grace_period,
        options,
        // The caller resolves the image.
        image: _,
        pin: _,
        // `labels` and `environment` read these.
        labels: _,
        env: _,
        // The agent runs the checks.
        health: _,
        health_timing: _,
        checks: _,
        // `host_config` handles these.
        mounts: _,
        read_only: _,
        init: _,
        cap_add: _,
        cap_drop: _,
        ulimits: _,
        hosts: _,
        dns: _,
        files: _,
        no_new_privileges: _,
    } = container;
    let host_ports = bindings(&assignment.template.host_ports);
    let on = |is_on: bool| is_on.then_some(true);
    ContainerCreateBody {
        tty: on(options.tty),
        open_stdin: on(options.stdin_open),
        image: Some(image.to_owned()),
        hostname: hostname.clone(),
        user: user.clone(),
        env: some(environment(assignment)),
        // An empty list removes the image's entry point and keeps its command.
        entrypoint: if container.clears_entrypoint() {
            Some(Vec::new())
        } else {
            some(entrypoint.clone())
        },
        cmd: some(args.clone()),
        working_dir: workdir.clone(),
        labels: Some(labels(setting, assignment)),
        stop_signal: stop_signal.clone(),
        stop_timeout: i64::try_from(stop_grace_period.as_secs()).ok(),
        healthcheck: Some(HealthConfig {
            test: Some(vec!["NONE".to_owned()]),
            ..HealthConfig::default()
        }),
        exposed_ports: some(host_ports.keys().cloned().collect()),
        host_config: Some(HostConfig {
            network_mode: if options.host_network {
                Some("host".to_owned())
            } else if assignment.template.spec.container.has_no_network() {
                Some("none".to_owned())
            } else if let Some(owner) = &options.network_of {
                Some(format!("{SHARED_NETWORK}{owner}"))
            } else {
                assignment.networks.first().map(networks::name)
            },
            ..host_config(assignment, limits, host_ports, setting)
        }),
        networking_config: networks::at_creation(assignment, setting.api),
        ..ContainerCreateBody::default()
    }
}

fn host_config(
    assignment: &Assignment,
    limits: &Limits,
    host_ports: PortMap,
    setting: &HostEnvironment<'_>,
) -> HostConfig {
    let task = assignment.task_id;
    let spec = &assignment.template.spec.container;
    let EngineOptions {
        sysctls,
        log,
        groups,
        oom_score_adj,
        privileges,
        // `body` handles these.
        tty: _,
        stdin_open: _,
        host_network: _,
        no_network: _,
        network_of: _,
    } = &spec.options;
    let resolv_conf = setting.resolv_conf.as_deref();
    // A file of our own leaves nothing for the engine to decide.
    let dns = resolv_conf.is_none().then_some(&spec.dns);
    let strings = |of: fn(&DnsConfig) -> &Vec<String>| dns.and_then(|dns| some(of(dns).clone()));
    let memory = limit(limits.memory_bytes);
    let ulimits = spec.ulimits.iter().map(|ulimit| ResourcesUlimits {
        name: Some(ulimit.name.clone()),
        soft: Some(ulimit.soft),
        hard: Some(ulimit.hard),
    });
    HostConfig {
        nano_cpus: limit(limits.nano_cpus),
        memory,
        // No additional swap: a task over its limit is killed with a clear reason instead of
        // slowing down the host.
        memory_swap: memory,
        pids_limit: limit(limits.pids),
        init: spec.init.then_some(true),
        readonly_rootfs: Some(spec.read_only),
        cap_add: some(spec.cap_add.clone()),
        cap_drop: some(spec.cap_drop.clone()),

        tmpfs: pairs(&spec.mounts.iter().filter_map(tmpfs_with_options).collect()),
        ulimits: some(ulimits.collect()),
        binds: some(
            spec.mounts
                .iter()
                .filter_map(|own| short_bind(own, setting))
                .collect(),
        ),
        mounts: some(mounts(spec, setting, task)),
        sysctls: pairs(sysctls),
        log_config: log_config(log),
        group_add: some(groups.clone()),
        oom_score_adj: Some(i64::from(*oom_score_adj)).filter(|score| *score != 0),
        extra_hosts: some(spec.hosts.clone()),
        dns: match assignment.networks.first() {
            // The engine's own server at 127.0.0.11 forwards to it.
            Some(network) => Some(vec![network.gateway.to_string()]),
            None => some(spec.dns.servers.iter().map(ToString::to_string).collect()),
        },
        dns_search: strings(|dns| &dns.search),
        dns_options: strings(|dns| &dns.options),
        port_bindings: Some(host_ports),
        restart_policy: Some(RestartPolicy {
            name: Some(RestartPolicyNameEnum::NO),
            maximum_retry_count: None,
        }),
        ..rights(privileges, assignment.no_new_privileges)
    }
}

/// Converts a limit. Zero means "no limit" for Muster and for the engine. A value that is too large
/// for the engine is no limit either.
fn limit(value: u64) -> Option<i64> {
    i64::try_from(value).ok().filter(|value| *value > 0)
}

/// Returns None for an empty list, because an empty list would replace the image's own setting.
fn some<T>(list: Vec<T>) -> Option<Vec<T>> {
    (!list.is_empty()).then_some(list)
}

fn pairs(pairs: &BTreeMap<String, String>) -> Option<HashMap<String, String>> {
    (!pairs.is_empty()).then(|| pairs.clone().into_iter().collect())
}

/// Returns None for the driver and the options of the engine's own configuration.
fn log_config(driver: &LogDriver) -> Option<HostConfigLogConfig> {
    (*driver != LogDriver::default()).then(|| HostConfigLogConfig {
        typ: Some(driver.name.clone()),
        config: pairs(&driver.options),
    })
}

/// Groups the host ports by container port, which may have several.
fn bindings(host_ports: &[PortConfig]) -> PortMap {
    let mut bindings = PortMap::new();
    for port in host_ports {
        let target = format!("{}/{}", port.target, port.protocol);
        bindings
            .entry(target)
            .or_default()
            .get_or_insert_default()
            .push(binding(port));
    }
    bindings
}

fn binding(port: &PortConfig) -> PortBinding {
    // An empty port lets the engine choose one.
    let host_port = if port.published == 0 {
        String::new()
    } else {
        port.published.to_string()
    };
    PortBinding {
        host_ip: port.host_ip.map(|ip| ip.to_string()),
        host_port: Some(host_port),
    }
}

/// Mounts a file of the agent, which the container can only read.
fn own_file(source: &Path, target: String) -> EngineMount {
    EngineMount {
        typ: Some(MountType::BIND),
        source: Some(source.to_string_lossy().into_owned()),
        target: Some(target),
        read_only: Some(true),
        ..EngineMount::default()
    }
}

/// Returns the mounts of the spec, the task's secrets and configs and our list of DNS
/// servers. The engine rejects two mounts at one path, so the spec's own list wins.
fn mounts(spec: &ContainerSpec, setting: &HostEnvironment<'_>, task: TaskId) -> Vec<EngineMount> {
    const RESOLV_CONF: &str = "/etc/resolv.conf";
    let own = spec
        .mounts
        .iter()
        .filter(|own| tmpfs_with_options(own).is_none() && short_bind(own, setting).is_none())
        .map(mount);
    let stored =
        files::mounts(setting.files, task, spec).map(|(source, target)| own_file(&source, target));
    let mut mounts: Vec<EngineMount> = own.chain(stored).collect();
    let is_there = mounts
        .iter()
        .any(|mount| mount.target.as_deref() == Some(RESOLV_CONF));
    let ours = setting.resolv_conf.as_deref().filter(|_| !is_there);
    mounts.extend(ours.map(|path| own_file(path, RESOLV_CONF.to_owned())));
    mounts
}

/// Returns a bind mount in the syntax of `docker run -v`, if only that makes this engine create the source.
fn short_bind(mount: &Mount, setting: &HostEnvironment<'_>) -> Option<String> {
    let MountSource::Bind { path, options } = &mount.source else {
        return None;
    };
    let target = &mount.target;
    let mode = if mount.read_only { "ro" } else { "rw" };
    let propagation = options
        .propagation
        .unwrap_or(Propagation::RecursivePrivate)
        .name();
    let is_old = (setting.api.major_version, setting.api.minor_version) < (1, 42);
    (is_old && options.create_source && !path.contains(':') && !target.contains(':'))
        .then(|| format!("{path}:{target}:{mode},{propagation}"))
}

/// Returns the target and the options of a tmpfs that the engine's list of mounts cannot express.
fn tmpfs_with_options(mount: &Mount) -> Option<(String, String)> {
    let MountSource::Tmpfs {
        size_bytes,
        mode,
        options,
    } = &mount.source
    else {
        return None;
    };
    let mut all = options.clone();
    all.extend(limit(*size_bytes).map(|bytes| format!("size={bytes}")));
    all.extend(mode.map(|mode| format!("mode={mode:o}")));
    all.extend(mount.read_only.then(|| "ro".to_owned()));
    (!options.is_empty()).then(|| (mount.target.clone(), all.join(",")))
}

fn mount(mount: &Mount) -> EngineMount {
    let base = EngineMount {
        target: Some(mount.target.clone()),
        read_only: Some(mount.read_only),
        ..EngineMount::default()
    };
    match &mount.source {
        MountSource::Volume { name, options } => EngineMount {
            typ: Some(MountType::VOLUME),
            source: Some(name.clone()).filter(|name| !name.is_empty()),
            volume_options: (!options.is_default()).then(|| volume(options)),
            ..base
        },
        MountSource::Bind { path, options } => EngineMount {
            typ: Some(MountType::BIND),
            source: Some(path.clone()),
            bind_options: (!options.is_default()).then(|| MountBindOptions {
                propagation: options.propagation.map(propagation),
                create_mountpoint: options.create_source.then_some(true),
                ..MountBindOptions::default()
            }),
            ..base
        },
        MountSource::Tmpfs {
            size_bytes,
            mode,
            options: _,
        } => EngineMount {
            typ: Some(MountType::TMPFS),
            tmpfs_options: Some(MountTmpfsOptions {
                size_bytes: limit(*size_bytes),
                mode: mode.map(i64::from),
                options: None,
            }),
            ..base
        },
    }
}

fn volume(options: &VolumeOptions) -> MountVolumeOptions {
    let has_driver = !options.driver.is_empty() || !options.driver_options.is_empty();
    MountVolumeOptions {
        no_copy: options.no_copy.then_some(true),
        labels: pairs(&options.labels),
        driver_config: has_driver.then(|| MountVolumeOptionsDriverConfig {
            name: Some(options.driver.clone()).filter(|name| !name.is_empty()),
            options: pairs(&options.driver_options),
        }),
        subpath: None,
    }
}

fn propagation(propagation: Propagation) -> MountBindOptionsPropagationEnum {
    use MountBindOptionsPropagationEnum as Engine;
    match propagation {
        Propagation::Private => Engine::PRIVATE,
        Propagation::RecursivePrivate => Engine::RPRIVATE,
        Propagation::Shared => Engine::SHARED,
        Propagation::RecursiveShared => Engine::RSHARED,
        Propagation::Slave => Engine::SLAVE,
        Propagation::RecursiveSlave => Engine::RSLAVE,
    }
}

fn rights(all: &Privileges, no_new_privileges: bool) -> HostConfig {
    // The agent has turned the resources into devices.
    let Privileges {
        devices,
        is_privileged,
        security_options,
        host_pid,
        host_ipc,
        resources: _,
    } = all;
    let devices = devices
        .iter()
        .cloned()
        .map(|device| bollard::models::DeviceMapping {
            path_on_host: Some(device.source),
            path_in_container: Some(device.target),
            cgroup_permissions: Some(device.permissions),
        });
    // Docker's command line translates this option, and its API does not know it.
    let options = security_options
        .iter()
        .filter(|option| !option.starts_with("systempaths="))
        .cloned();
    let no_paths = all.is_unconfined("systempaths").then(Vec::new);
    HostConfig {
        devices: some(devices.collect()),
        privileged: is_privileged.then_some(true),
        security_opt: some(
            options
                .chain(no_new_privileges.then(|| "no-new-privileges".to_owned()))
                .collect(),
        ),
        masked_paths: no_paths.clone(),
        readonly_paths: no_paths,
        pid_mode: host_pid.then(|| "host".to_owned()),
        ipc_mode: host_ipc.then(|| "host".to_owned()),
        ..HostConfig::default()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use muster_types::{
        file::{FileKind, FileMount, FilePin},
        id::{ClusterId, FileId, NodeId},
        version::Revision,
    };

    use super::*;
    use crate::task::fixture;

    #[test]
    fn a_task_can_have_the_network_of_its_host() {
        let identity = Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(2),
        };
        let label = HashMap::from([("muster.engine-run".to_owned(), "a".to_owned())]);
        let setting = HostEnvironment {
            identity: &identity,
            run: &EngineRun::of(None, Some(&label)),
            api: *bollard::API_DEFAULT_VERSION,
            resolv_conf: None,
            files: Path::new("/files"),
            image_labels: HashMap::new(),
        };
        let mut assignment = Assignment::clone(&fixture::assignment(1));
        let created = |assignment: &Assignment| {
            let body = body(&setting, assignment, &assignment.limits, "web:1");
            let mode = body.host_config.and_then(|host| host.network_mode);
            let labels = body.labels.unwrap_or_default();
            (mode, labels.contains_key("muster.engine-run"))
        };
        assert_eq!(created(&assignment), (None, false));
        let template = Arc::make_mut(&mut assignment.template);
        template.spec.container.options.host_network = true;
        // Its own connections do not show in which run of the engine it was started.
        assert_eq!(created(&assignment), (Some("host".to_owned()), true));
    }

    #[test]
    fn a_config_takes_the_place_of_our_name_servers() {
        let mut spec = ContainerSpec::new("web:1");
        let targets = |spec: &ContainerSpec| {
            let setting = HostEnvironment {
                identity: &Identity {
                    cluster_id: muster_types::id::ClusterId::from_bits(1),
                    node_id: muster_types::id::NodeId::from_bits(1),
                },
                run: &EngineRun::of(None, None),
                api: *bollard::API_DEFAULT_VERSION,
                resolv_conf: Some("/ours".into()),
                files: Path::new("/files"),
                image_labels: HashMap::new(),
            };
            let mounts = mounts(spec, &setting, TaskId::from_bits(1));
            let targets = mounts.into_iter().filter_map(|mount| mount.target);
            targets.collect::<Vec<_>>()
        };
        assert_eq!(targets(&spec), ["/etc/resolv.conf"]);
        spec.files.push(FileMount {
            target: "/etc//resolv.conf".to_owned(),
            pin: Some(FilePin {
                file_id: FileId::from_bits(1),
                revision: Revision::FIRST,
            }),
            ..FileMount::new(FileKind::Config, "names")
        });
        assert_eq!(targets(&spec), ["/etc/resolv.conf"]);
    }
}
