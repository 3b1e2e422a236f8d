//! Turns specs of Muster into those of Docker.

use std::collections::BTreeMap;

use muster_core::state::State;
use muster_types::{
    container::{self, DnsConfig},
    endpoint::{EndpointSpec, PortConfig},
    file::{FileKind, FileMount},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    mount::{Mount, MountSource},
    network::{EndpointMode, NetworkAttachment},
    placement::Placement,
    resources::ResourceRequirements,
    restart::RestartPolicy,
    rollout::UpdateConfig,
    service::{Mode, ServiceSpec},
    task::TaskSpec,
};

use super::shape;
use crate::{networks::HOST, value::nanos};

/// Kinds of health checks that only Muster has. They stand where Docker has `CMD`.
pub(super) const HTTP: &str = "MUSTER-HTTP";
pub(super) const TCP: &str = "MUSTER-TCP";

/// The ids of the objects that specs name.
pub(crate) struct Ids<'a> {
    state: &'a State,
    networks: BTreeMap<&'a str, String>,
}

impl<'a> Ids<'a> {
    pub(crate) fn of(state: &'a State) -> Self {
        let networks = state
            .networks()
            .map(|network| (network.spec.name.as_str(), network.id.to_string()));
        Self {
            state,
            networks: networks.collect(),
        }
    }

    /// Returns the name if the network is gone.
    pub(super) fn network(&self, name: &str) -> String {
        self.networks
            .get(name)
            .cloned()
            .unwrap_or_else(|| name.to_owned())
    }

    fn file(&self, mount: &FileMount) -> String {
        let id = match &mount.pin {
            Some(pin) => Some(pin.file_id),
            None => self
                .state
                .file_named(mount.kind, &mount.name)
                .map(|file| file.id),
        };
        id.map_or_else(|| mount.name.clone(), |id| id.to_string())
    }
}

pub(super) fn service_spec(spec: &ServiceSpec, ids: &Ids<'_>) -> shape::ServiceSpec {
    let is_job = spec.mode.is_job();
    shape::ServiceSpec {
        name: spec.name.clone(),
        labels: spec.labels.clone(),
        task_template: task_template(&spec.task, ids),
        mode: Some(mode(spec.mode)),
        update_config: (!is_job).then(|| update_config(&spec.update)),
        rollback_config: (!is_job).then(|| update_config(&spec.rollback)),
        endpoint_spec: Some(endpoint(&spec.endpoint)),
        networks: Vec::new(),
    }
}

fn mode(mode: Mode) -> shape::Mode {
    let nothing = shape::Mode::default();
    match mode {
        Mode::Replicated { replicas } => shape::Mode {
            replicated: Some(shape::Replicated {
                replicas: Some(replicas.into()),
            }),
            ..nothing
        },
        Mode::Global => shape::Mode {
            global: Some(shape::Empty {}),
            ..nothing
        },
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => shape::Mode {
            replicated_job: Some(shape::ReplicatedJob {
                max_concurrent: Some(max_concurrent.unwrap_or(completions).into()),
                total_completions: Some(completions.into()),
            }),
            ..nothing
        },
        Mode::GlobalJob => shape::Mode {
            global_job: Some(shape::Empty {}),
            ..nothing
        },
    }
}

fn update_config(config: &UpdateConfig) -> shape::UpdateConfig {
    shape::UpdateConfig {
        delay: nanos(config.delay),
        failure_action: config.failure_action.to_string(),
        monitor: nanos(config.monitor),
        parallelism: config.parallelism.into(),
        max_failure_ratio: ratio(config.max_failure_ratio),
        order: config.order.to_string(),
    }
}

/// Returns 0.1 as 0.1. A plain conversion would show the digits that the smaller type does not have.
fn ratio(ratio: f32) -> f64 {
    ratio.to_string().parse().unwrap_or_default()
}

pub(super) fn endpoint(endpoint: &EndpointSpec) -> shape::EndpointSpec {
    let mode = match endpoint.mode {
        EndpointMode::VirtualAddress => "vip",
        EndpointMode::RoundRobin => "dnsrr",
    };
    shape::EndpointSpec {
        mode: mode.to_owned(),
        ports: endpoint.ports.iter().map(port).collect(),
    }
}

pub(crate) fn port(port: &PortConfig) -> shape::Port {
    shape::Port {
        name: String::new(),
        protocol: port.protocol.to_string(),
        target_port: port.target,
        published_port: port.published,
        publish_mode: port.mode.to_string(),
    }
}

pub(crate) fn task_template(task: &TaskSpec, ids: &Ids<'_>) -> shape::TaskTemplate {
    let options = &task.container.options;
    let networks = if options.host_network {
        vec![shape::Attachment {
            target: HOST.to_owned(),
            ..shape::Attachment::default()
        }]
    } else {
        task.networks
            .iter()
            .map(|network| attachment(network, ids))
            .collect()
    };
    let log = &options.log;
    shape::TaskTemplate {
        resources: Some(resources(&task.resources)),
        restart_policy: Some(restart_policy(&task.restart)),
        placement: Some(placement(&task.placement)),
        networks,
        log_driver: (!log.name.is_empty() || !log.options.is_empty()).then(|| shape::Driver {
            name: log.name.clone(),
            options: log.options.clone(),
        }),
        runtime: "container".to_owned(),
        container_spec: container(&task.container, ids),
        force_update: task.force_update,
    }
}

fn attachment(network: &NetworkAttachment, ids: &Ids<'_>) -> shape::Attachment {
    shape::Attachment {
        target: ids.network(&network.network),
        aliases: network.aliases.clone(),
        driver_opts: BTreeMap::new(),
    }
}

/// Converts an amount. The largest that a spec can have fits.
fn amount(amount: u64) -> i64 {
    i64::try_from(amount).unwrap_or(i64::MAX)
}

fn resources(resources: &ResourceRequirements) -> shape::Resources {
    let (limits, reservations) = (&resources.limits, &resources.reservations);
    shape::Resources {
        limits: Some(shape::Limits {
            nano_cpus: amount(limits.nano_cpus),
            memory_bytes: amount(limits.memory_bytes),
            pids: amount(limits.pids),
        }),
        reservations: Some(shape::Reservations {
            nano_cpus: amount(reservations.nano_cpus),
            memory_bytes: amount(reservations.memory_bytes),
            generic_resources: Vec::new(),
        }),
        ..shape::Resources::default()
    }
}

fn restart_policy(policy: &RestartPolicy) -> shape::RestartPolicy {
    shape::RestartPolicy {
        condition: policy.condition.to_string(),
        delay: policy.delay.map(nanos),
        max_attempts: policy.max_attempts.map(Into::into),
        window: (!policy.window.is_zero()).then(|| nanos(policy.window)),
    }
}

fn placement(placement: &Placement) -> shape::Placement {
    let spread = placement
        .preferences
        .iter()
        .map(|spread| shape::Preference {
            spread: Some(shape::Spread {
                spread_descriptor: spread.0.to_string(),
            }),
        });
    shape::Placement {
        constraints: placement
            .constraints
            .iter()
            .map(ToString::to_string)
            .collect(),
        preferences: spread.collect(),
        max_replicas: placement.max_replicas_per_node.unwrap_or_default().into(),
        platforms: Vec::new(),
    }
}

fn container(spec: &container::ContainerSpec, ids: &Ids<'_>) -> shape::ContainerSpec {
    let options = &spec.options;
    let files = |kind| spec.files.iter().filter(move |file| file.kind == kind);
    let secrets = files(FileKind::Secret).map(|file| shape::SecretReference {
        file: Some(file_target(file)),
        id: ids.file(file),
        name: file.name.clone(),
    });
    let configs = files(FileKind::Config).map(|file| shape::ConfigReference {
        file: Some(file_target(file)),
        runtime: None,
        id: ids.file(file),
        name: file.name.clone(),
    });
    shape::ContainerSpec {
        image: spec.image.clone(),
        labels: spec.labels.clone(),
        command: spec.entrypoint.clone(),
        args: spec.args.clone(),
        hostname: spec.hostname.clone().unwrap_or_default(),
        env: spec.env.clone(),
        dir: spec.workdir.clone().unwrap_or_default(),
        user: spec.user.clone().unwrap_or_default(),
        groups: options.groups.clone(),
        privileges: spec
            .no_new_privileges
            .map(|is_on| serde_json::json!({"NoNewPrivileges": is_on})),
        init: spec.init.then_some(true),
        stop_signal: spec.stop_signal.clone().unwrap_or_default(),
        tty: options.tty,
        open_stdin: options.stdin_open,
        read_only: spec.read_only,
        mounts: spec.mounts.iter().map(mount).collect(),
        stop_grace_period: Some(nanos(spec.stop_grace_period)),
        healthcheck: healthcheck(&spec.health, spec.health_timing),
        hosts: spec.hosts.iter().map(|entry| host(entry)).collect(),
        dns_config: Some(dns(&spec.dns)),
        secrets: secrets.collect(),
        configs: configs.collect(),
        isolation: String::new(),
        sysctls: options.sysctls.clone(),
        capability_add: spec.cap_add.clone(),
        capability_drop: spec.cap_drop.clone(),
        ulimits: spec.ulimits.iter().map(ulimit).collect(),
        oom_score_adj: options.oom_score_adj,
    }
}

fn file_target(file: &FileMount) -> shape::FileTarget {
    shape::FileTarget {
        name: file.target.clone(),
        uid: file.uid.to_string(),
        gid: file.gid.to_string(),
        mode: file.mode,
    }
}

fn ulimit(limit: &container::Ulimit) -> shape::Ulimit {
    shape::Ulimit {
        name: limit.name.clone(),
        hard: limit.hard,
        soft: limit.soft,
    }
}

/// Turns `name:address` into a line of a hosts file.
fn host(entry: &str) -> String {
    match entry.split_once(':') {
        Some((name, address)) => format!("{address} {name}"),
        None => entry.to_owned(),
    }
}

fn dns(dns: &DnsConfig) -> shape::DnsConfig {
    shape::DnsConfig {
        nameservers: dns.servers.iter().map(ToString::to_string).collect(),
        search: dns.search.clone(),
        options: dns.options.clone(),
    }
}

fn mount(mount: &Mount) -> shape::Mount {
    let nothing = shape::Mount {
        target: mount.target.clone(),
        read_only: mount.read_only,
        ..shape::Mount::default()
    };
    match &mount.source {
        MountSource::Volume { name, options } => shape::Mount {
            r#type: "volume".to_owned(),
            source: name.clone(),
            volume_options: (!options.is_default()).then(|| shape::VolumeOptions {
                no_copy: options.no_copy,
                labels: options.labels.clone(),
                subpath: String::new(),
                driver_config: (!options.driver.is_empty() || !options.driver_options.is_empty())
                    .then(|| shape::Driver {
                        name: options.driver.clone(),
                        options: options.driver_options.clone(),
                    }),
            }),
            ..nothing
        },
        MountSource::Bind { path, options } => shape::Mount {
            r#type: "bind".to_owned(),
            source: path.clone(),
            bind_options: (!options.is_default()).then(|| shape::BindOptions {
                propagation: options
                    .propagation
                    .map(|kind| kind.name().to_owned())
                    .unwrap_or_default(),
                create_mountpoint: options.create_source,
                ..shape::BindOptions::default()
            }),
            ..nothing
        },
        MountSource::Tmpfs {
            size_bytes,
            mode,
            options,
        } => shape::Mount {
            r#type: "tmpfs".to_owned(),
            tmpfs_options: (*size_bytes != 0 || mode.is_some() || !options.is_empty()).then(|| {
                shape::TmpfsOptions {
                    size_bytes: amount(*size_bytes),
                    mode: mode.unwrap_or_default(),
                    options: options
                        .iter()
                        .map(|option| option.splitn(2, '=').map(str::to_owned).collect())
                        .collect(),
                }
            }),
            ..nothing
        },
    }
}

fn healthcheck(policy: &HealthPolicy, timing: HealthTiming) -> Option<shape::Healthcheck> {
    match policy {
        HealthPolicy::FromImage if timing.is_empty() => None,
        HealthPolicy::FromImage => Some(shape::Healthcheck {
            interval: timing.interval.map(nanos).unwrap_or_default(),
            timeout: timing.timeout.map(nanos).unwrap_or_default(),
            start_period: timing.start_period.map(nanos).unwrap_or_default(),
            retries: timing.retries.map(Into::into).unwrap_or_default(),
            ..shape::Healthcheck::default()
        }),
        HealthPolicy::Disabled => Some(shape::Healthcheck {
            test: vec!["NONE".to_owned()],
            ..shape::Healthcheck::default()
        }),
        HealthPolicy::Check(check) => Some(own_check(check)),
    }
}

pub(crate) fn own_check(check: &HealthCheck) -> shape::Healthcheck {
    let test = match &check.probe {
        Probe::Command { argv, shell } => {
            let kind = if *shell { "CMD-SHELL" } else { "CMD" };
            std::iter::once(kind.to_owned())
                .chain(argv.iter().cloned())
                .collect()
        }
        Probe::Http { port, path } => vec![HTTP.to_owned(), port.to_string(), path.clone()],
        Probe::Tcp { port } => vec![TCP.to_owned(), port.to_string()],
    };
    shape::Healthcheck {
        test,
        interval: nanos(check.interval),
        timeout: nanos(check.timeout),
        start_period: nanos(check.start_period),
        start_interval: 0,
        retries: check.retries.into(),
    }
}
