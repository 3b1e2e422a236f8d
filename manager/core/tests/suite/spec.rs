//! Service specs from `key=value` words.

use muster_types::{
    health::Probe,
    members::CheckKind,
    mount::VolumeOptions,
    runs::labels,
    volume::{SCOPE_LABEL, SCOPE_NODE},
};
use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    as_written::AsWritten,
    container::ContainerSpec,
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    file::{FileKind, FileMount, FilePin},
    id::FileId,
    isolation::OnIsolation,
    mount::{Mount, MountSource},
    network::{EndpointMode, NetworkAttachment},
    placement::{Comparison, Constraint, NodeField, Placement, Platform, SpreadOver},
    resources::{NANO_CPUS_PER_CORE, ResourceRequirements},
    restart::{RestartCondition, RestartPolicy},
    rollout::{FailureAction, UpdateConfig, UpdateOrder},
    service::{Mode, ServiceSpec},
    task::TaskSpec,
    version::Revision,
};

pub(crate) fn base(name: &str) -> ServiceSpec {
    ServiceSpec {
        name: name.to_owned(),
        labels: BTreeMap::new(),
        task: TaskSpec {
            has_compose_semantics: false,
            container: ContainerSpec::new("v1"),
            resources: ResourceRequirements::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            force_update: 0,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
        },
        mode: Mode::Replicated { replicas: 1 },
        update: UpdateConfig::default(),
        rollback: UpdateConfig::default(),
        endpoint: EndpointSpec::default(),
        as_written: AsWritten::default(),
        credentials: None,
        runs: Default::default(),
        role: Default::default(),
    }
}

pub(crate) fn duration(text: &str) -> Duration {
    let (number, unit) = text.split_at(
        text.find(|c: char| !c.is_ascii_digit())
            .unwrap_or(text.len()),
    );
    let number: u64 = number
        .parse()
        .unwrap_or_else(|_| panic!("a duration: {text}"));
    match unit {
        "ms" => Duration::from_millis(number),
        "s" | "" => Duration::from_secs(number),
        "m" => Duration::from_secs(60 * number),
        other => panic!("a unit of time: {other}"),
    }
}

fn number<T: std::str::FromStr>(text: &str) -> T {
    text.parse().unwrap_or_else(|_| panic!("a number: {text}"))
}

fn port(text: &str, mode: PublishMode) -> PortConfig {
    let (published, target) = text.split_once(':').unwrap_or((text, "80"));
    PortConfig {
        protocol: Protocol::Tcp,
        target: number(target),
        published: number(published),
        mode,
        host_ip: None,
    }
}

/// Changes one part of the spec.
pub(crate) fn set(spec: &mut ServiceSpec, word: &str) {
    let (key, value) = word.split_once('=').unwrap_or((word, ""));
    match key {
        "image" => spec.task.container.image = value.to_owned(),
        "platform" => {
            spec.task.placement.platforms = vec![Platform {
                os: "linux".to_owned(),
                architecture: value.to_owned(),
            }]
        }
        "replicas" => {
            let count = number(value);
            match &mut spec.mode {
                Mode::ReplicatedJob { completions, .. } => *completions = count,
                mode => *mode = Mode::Replicated { replicas: count },
            }
        }
        "route" => spec
            .endpoint
            .routes
            .push(muster_types::parse::route(value).expect("a route")),
        "global" => spec.mode = Mode::Global,
        "job" => {
            spec.task.restart.condition = RestartCondition::OnFailure;
            spec.mode = Mode::ReplicatedJob {
                completions: number(value),
                max_concurrent: None,
            }
        }
        "at-once" => {
            if let Mode::ReplicatedJob { max_concurrent, .. } = &mut spec.mode {
                *max_concurrent = Some(number(value));
            }
        }
        "global-job" => {
            spec.task.restart.condition = RestartCondition::OnFailure;
            spec.mode = Mode::GlobalJob;
        }
        "before-update" => spec.edit_labels(|labels| {
            labels.insert(labels::HOOK_COMMAND.to_owned(), r#"["migrate"]"#.to_owned());
        }),
        "schedule" => spec.edit_labels(|labels| {
            labels.insert(labels::CRON.to_owned(), value.to_owned());
        }),
        "held" => *spec = spec.clone().held(),
        "cap" => spec.task.container.cap_add.push(value.to_owned()),
        "host-pid" => spec.task.container.options.privileges.host_pid = true,
        "hostname" => spec.task.container.hostname = Some(value.to_owned()),
        "stack" => {
            let key = muster_types::service::STACK_LABEL.to_owned();
            spec.labels.insert(key, value.to_owned());
        }
        "force" => spec.task.force_update += 1,
        "network" => {
            let (network, alias) = value.split_once(':').unwrap_or((value, ""));
            let aliases = Some(alias.to_owned()).filter(|alias| !alias.is_empty());
            let networks = &mut spec.task.networks;
            networks.retain(|attachment| attachment.network != network);
            networks.push(NetworkAttachment {
                network: network.to_owned(),
                aliases: aliases.into_iter().collect(),
            });
        }
        "alone" => spec.task.networks.clear(),
        // `db` is the newest revision, and `db@1` the first one of the file with id 1.
        "secret" => {
            let (name, revision) = value.split_once('@').unwrap_or((value, ""));
            let mut mount = FileMount::new(FileKind::Secret, name);
            mount.pin = revision.parse().ok().map(|number| FilePin {
                file_id: FileId::from_bits(1),
                revision: Revision(number),
            });
            let files = &mut spec.task.container.files;
            files.retain(|file| file.name != name);
            files.push(mount);
        }
        "without-secrets" => spec.task.container.files.clear(),
        "dnsrr" => spec.endpoint.mode = EndpointMode::RoundRobin,
        "isolation" => {
            spec.task.on_isolation = match value {
                "keep" => OnIsolation::Keep,
                "stop" => OnIsolation::Stop,
                other => panic!("an isolation policy: {other}"),
            }
        }
        "label" => {
            spec.labels.insert(value.to_owned(), String::new());
        }
        "shares-data" => {
            let key = muster_types::volume::SHARES_DATA_LABEL.to_owned();
            spec.labels.insert(key, "true".to_owned());
        }
        "unpinned" => {
            spec.labels.insert(
                muster_types::volume::scope_label(value),
                SCOPE_NODE.to_owned(),
            );
        }
        // As in `backup=db.store=nas`.
        "backup" => {
            let (key, value) = value.split_once('=').expect("a key and a value");
            spec.labels.insert(
                format!("{}{key}", muster_types::backup::LABEL_PREFIX),
                value.to_owned(),
            );
        }
        "port" => spec.endpoint.ports.push(port(value, PublishMode::Ingress)),
        "host-port" => spec.endpoint.ports.push(port(value, PublishMode::Host)),
        "bind" | "reads" => spec.task.container.mounts.push(Mount {
            source: MountSource::bind(value),
            target: "/data".to_owned(),
            read_only: key == "reads",
        }),
        "pinned" => spec.task.container.mounts.push(Mount {
            source: MountSource::volume(value.replace('#', "{{.Task.Slot}}")),
            target: format!("/{value}"),
            read_only: false,
        }),
        "volume" => spec.task.container.mounts.push(Mount {
            source: MountSource::Volume {
                name: value.to_owned(),
                options: VolumeOptions {
                    labels: [(SCOPE_LABEL.to_owned(), SCOPE_NODE.to_owned())].into(),
                    ..VolumeOptions::default()
                },
            },
            target: "/srv".to_owned(),
            read_only: false,
        }),
        "reserve-gib" => spec.task.resources.reservations.memory_bytes = number::<u64>(value) << 30,
        "local" => {
            spec.task.container.pin =
                Some(muster_types::pin::ImagePin::LocalId("sha256:1".to_owned()))
        }
        "reserve-cpu" => {
            spec.task.resources.reservations.nano_cpus = number::<u64>(value) * NANO_CPUS_PER_CORE
        }
        "constraint" => {
            let (label, value) = value.split_once(':').unwrap_or((value, ""));
            spec.task.placement.constraints.push(Constraint {
                field: NodeField::Label(label.to_owned()),
                comparison: Comparison::Equal,
                value: value.to_owned(),
            });
        }
        "avoid" => spec.task.placement.constraints.push(Constraint {
            field: NodeField::Hostname,
            comparison: Comparison::NotEqual,
            value: value.to_owned(),
        }),
        "spread" => spec
            .task
            .placement
            .preferences
            .push(SpreadOver(NodeField::Label(value.to_owned()))),
        "max-per-node" => spec.task.placement.max_replicas_per_node = Some(number(value)),
        "restart" => {
            spec.task.restart.condition = match value {
                "none" => RestartCondition::None,
                "on-failure" => RestartCondition::OnFailure,
                "any" => RestartCondition::Any,
                other => panic!("a restart condition: {other}"),
            }
        }
        "grace" => spec.task.container.stop_grace_period = duration(value),
        "checks" => {
            for kind in CheckKind::ALL
                .into_iter()
                .filter(|kind| value.contains(kind.key()))
            {
                *spec.task.container.checks.get_mut(kind) =
                    Some(kind.check(Probe::Tcp { port: 80 }));
            }
        }
        "lenient" => spec.task.has_compose_semantics = true,
        "restart-delay" => spec.task.restart.delay = Some(duration(value)),
        "attempts" => spec.task.restart.max_attempts = Some(number(value)),
        "window" => spec.task.restart.window = duration(value),
        _ => match key.strip_prefix("rollback-") {
            Some(key) => set_update(&mut spec.rollback, key, value),
            None => set_update(&mut spec.update, key, value),
        },
    }
}

fn set_update(config: &mut UpdateConfig, key: &str, value: &str) {
    match key {
        "canary" => config.canary = number(value),
        "max-unavailable" => config.max_unavailable = Some(number(value)),
        "parallelism" => config.parallelism = number(value),
        "delay" => config.delay = duration(value),
        "monitor" => config.monitor = duration(value),
        "ratio" => config.max_failure_ratio = number(value),
        "deadline" => config.progress_deadline = duration(value),
        "order" => {
            config.order = match value {
                "auto" => UpdateOrder::Auto,
                "start-first" => UpdateOrder::StartFirst,
                "stop-first" => UpdateOrder::StopFirst,
                other => panic!("an order: {other}"),
            }
        }
        "action" => {
            config.failure_action = match value {
                "pause" => FailureAction::Pause,
                "continue" => FailureAction::Continue,
                "rollback" => FailureAction::Rollback,
                other => panic!("a failure action: {other}"),
            }
        }
        other => panic!("a part of a spec: {other}"),
    }
}
