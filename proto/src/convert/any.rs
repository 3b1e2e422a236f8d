//! Test strategies for all values that the domain can hold and the wire can carry.

mod files;
mod networks;
mod nodes;
mod tasks;

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use muster_types::{
    as_written::AsWritten,
    container::{ContainerSpec, DnsConfig, Ulimit},
    endpoint::{ClosedPort, ClosedReason, EndpointSpec, PortConfig, Protocol, PublishMode},
    health::{HealthCheck, HealthPolicy, HealthTiming, Probe},
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    pin::ImagePin,
    placement::{Comparison, Constraint, NodeField, Placement, SpreadOver},
    resources::{Limits, MEMORY_BYTES_MAX, NANO_CPUS_MAX, ResourceRequirements, Resources},
    restart::{RestartCondition, RestartPolicy},
    rollout::{FailureAction, UpdateConfig, UpdateOrder},
    service::{Mode, ServiceSpec},
    task::TaskSpec,
    time::{DURATION_MAX, Timestamp},
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use self::{
    files::{engine_options, file_mount, mount},
    networks::{attachment, endpoint_mode},
};
pub(crate) use self::{
    networks::{network, network_service, node_network},
    nodes::{node_description, node_orders},
    tasks::{assignment, ingress_service, task_report},
};

fn text() -> impl Strategy<Value = String> {
    prop_oneof!["[a-z]{0,8}", any::<String>()]
}

fn strings() -> impl Strategy<Value = Vec<String>> {
    vec(text(), 0..4)
}

fn labels() -> impl Strategy<Value = BTreeMap<String, String>> {
    proptest::collection::btree_map(text(), text(), 0..4)
}

fn duration() -> impl Strategy<Value = Duration> {
    let max = u64::try_from(DURATION_MAX.as_millis()).expect("fits");
    prop_oneof![Just(0), Just(max), 0..=max].prop_map(Duration::from_millis)
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    (0..=Timestamp::MAX.millis()).prop_map(Timestamp::from_millis)
}

fn node_id() -> impl Strategy<Value = NodeId> {
    any::<u128>().prop_map(NodeId::from_bits)
}

fn task_id() -> impl Strategy<Value = TaskId> {
    any::<u128>().prop_map(TaskId::from_bits)
}

fn service_id() -> impl Strategy<Value = ServiceId> {
    any::<u128>().prop_map(ServiceId::from_bits)
}

fn health() -> impl Strategy<Value = (HealthPolicy, HealthTiming)> {
    let probe = prop_oneof![
        (strings(), any::<bool>()).prop_map(|(argv, shell)| Probe::Command { argv, shell }),
        (any::<u16>(), text()).prop_map(|(port, path)| Probe::Http { port, path }),
        any::<u16>().prop_map(|port| Probe::Tcp { port }),
    ];
    let check = (probe, duration(), duration(), any::<u32>(), duration()).prop_map(
        |(probe, interval, timeout, retries, start_period)| HealthCheck {
            probe,
            interval,
            timeout,
            retries,
            start_period,
        },
    );
    let timing = (
        option::of(duration()),
        option::of(duration()),
        any::<Option<u32>>(),
        option::of(duration()),
    );
    let timing = timing.prop_map(|(interval, timeout, retries, start_period)| HealthTiming {
        interval,
        timeout,
        retries,
        start_period,
    });
    prop_oneof![
        timing.prop_map(|timing| (HealthPolicy::FromImage, timing)),
        Just((HealthPolicy::Disabled, HealthTiming::default())),
        check.prop_map(|check| (HealthPolicy::Check(check), HealthTiming::default())),
    ]
    // Boxed, because the strategy for a whole spec would otherwise overflow a test's stack.
    .boxed()
}

fn pin() -> impl Strategy<Value = Option<ImagePin>> {
    option::of(prop_oneof![
        text().prop_map(ImagePin::Digest),
        text().prop_map(ImagePin::LocalId)
    ])
}

fn ulimit() -> impl Strategy<Value = Ulimit> {
    (text(), any::<i64>(), any::<i64>()).prop_map(|(name, soft, hard)| Ulimit { name, soft, hard })
}

fn dns() -> impl Strategy<Value = DnsConfig> {
    let servers = vec(any::<std::net::IpAddr>(), 0..3);
    (servers, strings(), strings()).prop_map(|(servers, search, options)| DnsConfig {
        servers,
        search,
        options,
    })
}

fn container() -> impl Strategy<Value = ContainerSpec> {
    let process = (
        strings(),
        strings(),
        strings(),
        option::of(text()),
        option::of(text()),
        option::of(text()),
    );
    let privileges = (
        any::<bool>(),
        any::<bool>(),
        strings(),
        strings(),
        vec(ulimit(), 0..3),
    );
    let names = (strings(), dns(), vec(file_mount(), 0..3), engine_options());
    let lifecycle = (option::of(text()), duration(), health(), names);
    (
        text(),
        pin(),
        labels(),
        vec(mount(), 0..3),
        process,
        privileges,
        lifecycle,
    )
        .prop_map(
            |(image, pin, labels, mounts, process, privileges, lifecycle)| {
                let (entrypoint, args, env, workdir, user, hostname) = process;
                let (read_only, init, cap_add, cap_drop, ulimits) = privileges;
                let (stop_signal, stop_grace_period, (health, health_timing), names) = lifecycle;
                let (hosts, dns, files, options) = names;
                ContainerSpec {
                    image,
                    pin,
                    labels,
                    entrypoint,
                    args,
                    env,
                    workdir,
                    user,
                    hostname,
                    mounts,
                    read_only,
                    init,
                    cap_add,
                    cap_drop,
                    ulimits,
                    stop_signal,
                    stop_grace_period,
                    checks: match &health {
                        HealthPolicy::Check(check) => muster_types::members::TrafficChecks {
                            ready: Some(Box::new(check.clone())).filter(|_| init),
                            primary: Some(Box::new(check.clone())).filter(|_| read_only),
                        },
                        HealthPolicy::FromImage | HealthPolicy::Disabled => Default::default(),
                    },
                    health,
                    health_timing,
                    hosts,
                    dns,
                    files,
                    options,
                    no_new_privileges: read_only.then_some(init),
                }
            },
        )
}

fn resources() -> impl Strategy<Value = Resources> {
    (0..=NANO_CPUS_MAX, 0..=MEMORY_BYTES_MAX).prop_map(|(nano_cpus, memory_bytes)| Resources {
        nano_cpus,
        memory_bytes,
    })
}

fn limits() -> impl Strategy<Value = Limits> {
    (resources(), any::<u64>()).prop_map(|(of, pids)| Limits {
        nano_cpus: of.nano_cpus,
        memory_bytes: of.memory_bytes,
        pids,
    })
}

fn restart() -> impl Strategy<Value = RestartPolicy> {
    let condition = select(vec![
        RestartCondition::None,
        RestartCondition::OnFailure,
        RestartCondition::Any,
    ]);
    (
        condition,
        option::of(duration()),
        any::<Option<u32>>(),
        duration(),
    )
        .prop_map(|(condition, delay, max_attempts, window)| RestartPolicy {
            condition,
            delay,
            max_attempts,
            window,
        })
}

fn node_field() -> impl Strategy<Value = NodeField> {
    let key = "[a-zA-Z0-9._/-]{1,9}";
    prop_oneof![
        select(vec![
            NodeField::Id,
            NodeField::Hostname,
            NodeField::PlatformOs,
            NodeField::PlatformArch
        ]),
        key.prop_map(NodeField::Label),
        key.prop_map(NodeField::EngineLabel),
    ]
}

fn placement() -> impl Strategy<Value = Placement> {
    let compared = prop_oneof![
        (node_field(), "([a-zA-Z0-9=!\"]([ -~é]{0,9}[a-z=!\"])?)?"),
        (Just(NodeField::Role), "worker|Manager"),
        (Just(NodeField::Ip), "10\\.0\\.0\\.[1-9]|fd00::/8"),
    ];
    let comparison = select(vec![Comparison::Equal, Comparison::NotEqual]);
    let constraint = (compared, comparison).prop_map(|((field, value), comparison)| Constraint {
        field,
        comparison,
        value,
    });
    let preferences = vec(node_field().prop_map(SpreadOver), 0..3);
    (vec(constraint, 0..3), preferences, any::<Option<u32>>()).prop_map(
        |(constraints, preferences, max_replicas_per_node)| Placement {
            constraints,
            preferences,
            max_replicas_per_node,
            platforms: Vec::new(),
        },
    )
}

fn task_spec() -> impl Strategy<Value = TaskSpec> {
    let on_isolation = select(vec![OnIsolation::Keep, OnIsolation::Stop]);
    (
        container(),
        limits(),
        resources(),
        restart(),
        placement(),
        any::<u64>(),
        (on_isolation, vec(attachment(), 0..3)),
    )
        .prop_map(
            |(container, limits, reservations, restart, placement, force_update, others)| {
                let (on_isolation, networks) = others;
                TaskSpec {
                    has_compose_semantics: force_update % 2 == 1,
                    container,
                    resources: ResourceRequirements {
                        limits,
                        reservations,
                    },
                    restart,
                    placement,
                    force_update,
                    on_isolation,
                    networks,
                }
            },
        )
}

pub(super) fn closed_port() -> impl Strategy<Value = ClosedPort> {
    let reason = prop_oneof![
        Just(ClosedReason::InUse),
        text().prop_map(ClosedReason::Other)
    ];
    (protocol(), any::<u16>(), reason).prop_map(|(protocol, port, reason)| ClosedPort {
        protocol,
        port,
        reason,
    })
}

fn protocol() -> impl Strategy<Value = Protocol> {
    select(vec![Protocol::Tcp, Protocol::Udp])
}

fn port() -> impl Strategy<Value = PortConfig> {
    let mode = select(vec![PublishMode::Ingress, PublishMode::Host]);
    let numbers = (any::<u16>(), any::<u16>());
    (protocol(), numbers, mode, any::<Option<IpAddr>>()).prop_map(
        |(protocol, (target, published), mode, host_ip)| PortConfig {
            protocol,
            target,
            published,
            mode,
            host_ip,
        },
    )
}

fn update() -> impl Strategy<Value = UpdateConfig> {
    let action = select(vec![
        FailureAction::Pause,
        FailureAction::Continue,
        FailureAction::Rollback,
    ]);
    let order = select(vec![
        UpdateOrder::Auto,
        UpdateOrder::StartFirst,
        UpdateOrder::StopFirst,
    ]);
    (
        any::<u32>(),
        duration(),
        action,
        duration(),
        0.0f32..=1.0,
        order,
        duration(),
        any::<u32>(),
    )
        .prop_map(
            |(
                parallelism,
                delay,
                failure_action,
                monitor,
                max_failure_ratio,
                order,
                progress_deadline,
                canary,
            )| {
                UpdateConfig {
                    analysis: None,
                    parallelism,
                    delay,
                    failure_action,
                    monitor,
                    max_failure_ratio,
                    order,
                    progress_deadline,
                    canary,
                    max_unavailable: canary.checked_sub(1),
                }
            },
        )
}

fn endpoint() -> impl Strategy<Value = EndpointSpec> {
    (vec(port(), 0..4), endpoint_mode()).prop_map(|(ports, mode)| EndpointSpec {
        routes: Vec::new(),
        ports,
        mode,
    })
}

pub(crate) fn service_spec() -> impl Strategy<Value = ServiceSpec> {
    let mode = prop_oneof![
        select(vec![Mode::Global, Mode::GlobalJob]),
        any::<(u32, Option<u32>)>().prop_map(|(completions, max_concurrent)| Mode::ReplicatedJob {
            completions,
            max_concurrent,
        }),
        any::<u32>().prop_map(|replicas| Mode::Replicated { replicas })
    ];
    (
        text(),
        labels(),
        task_spec(),
        mode,
        update(),
        update(),
        (endpoint(), text()),
    )
        .prop_map(
            |(name, labels, task, mode, update, rollback, (endpoint, written))| ServiceSpec {
                name,
                labels,
                task,
                mode,
                update,
                rollback,
                endpoint,
                as_written: AsWritten(written),
                credentials: None,
                runs: Default::default(),
                role: Default::default(),
            },
        )
}
