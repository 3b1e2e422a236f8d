//! Small clusters for the tests of this crate.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use muster_types::{
    as_written::AsWritten,
    container::ContainerSpec,
    endpoint::{EndpointSpec, PortConfig, Protocol, PublishMode},
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    network::Networking,
    node::{EngineHealth, Node, NodeDescription, NodeSpec, NodeState},
    placement::Placement,
    resources::{ResourceRequirements, Resources},
    restart::{RestartPolicy, RestartRecord},
    rollout::UpdateConfig,
    service::{Mode, Service, ServiceSpec},
    task::{Slot, Task, TaskSpec, TaskStatus, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::{Fence, TemplateVersion, Version},
};

use super::offer::{NodeOffer, PlacementRequest};
use crate::{
    cluster::liveness::Liveness,
    formats::LOG_FORMAT,
    state::{State, counts::NodeUse},
};
use muster_types::migrate::SettingsLevel;

pub(crate) const NOW: Timestamp = Timestamp::from_millis(1_000_000_000);

pub(crate) fn template() -> Template {
    let spec = TaskSpec {
        has_compose_semantics: false,
        container: ContainerSpec::new("sim:1"),
        resources: ResourceRequirements::default(),
        restart: RestartPolicy::default(),
        placement: Placement::default(),
        force_update: 0,
        on_isolation: OnIsolation::default(),
        networks: Vec::new(),
    };
    Template {
        spec,
        host_ports: Vec::new(),
    }
}

pub(crate) fn host_port(published: u16) -> PortConfig {
    PortConfig {
        protocol: Protocol::Tcp,
        target: 80,
        published,
        mode: PublishMode::Host,
        host_ip: None,
    }
}

/// Returns a node that is alive and has 4 cores and 4 GiB.
pub(crate) fn node(number: u128) -> Node {
    Node {
        id: NodeId::from_bits(number),
        version: Version(1),
        created_at: NOW,
        updated_at: NOW,
        spec: NodeSpec::default(),
        description: Some(NodeDescription {
            hostname: format!("node-{number}"),
            os: "linux".into(),
            arch: "x86_64".into(),
            resources: Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 4 << 30,
            },
            engine: "sim".into(),
            engine_version: "1".into(),
            engine_labels: BTreeMap::new(),
            engine_health: EngineHealth::Ok,
            problems: Vec::new(),
            muster_version: "0.1.0".into(),
            takes_files: true,
            devices: Default::default(),
            missing_paths: Default::default(),
            settings: SettingsLevel::NEWEST,
            networking: Networking {
                unavailable: None,
                subnets: Vec::new(),
            },
        }),
        address: format!("10.0.0.{number}:7377"),
        raft_id: None,
        certificate: None,
        certified_until: None,
        log_format: LOG_FORMAT,
        last_seen: None,
    }
}

/// Returns a service named `service-<number>` with [`template`].
pub(crate) fn service(number: u128) -> Service {
    let template = template();
    Service {
        id: ServiceId::from_bits(number),
        version: Version(1),
        created_at: NOW,
        updated_at: NOW,
        spec: ServiceSpec {
            name: format!("service-{number}"),
            labels: BTreeMap::new(),
            task: template.spec.clone(),
            mode: Mode::Replicated { replicas: 1 },
            update: UpdateConfig::default(),
            rollback: UpdateConfig::default(),
            endpoint: EndpointSpec::default(),
            as_written: AsWritten::default(),
            credentials: None,
            runs: Default::default(),
            role: Default::default(),
        },
        template: Arc::new(template),
        template_version: TemplateVersion(1),
        previous: None,
        ports: Vec::new(),
        virtual_addresses: Vec::new(),
        rollout: None,
        run: None,
    }
}

/// Returns a task that runs on `node`.
pub(crate) fn task(number: u128, service: &Service, slot: u32, node: &Node) -> Task {
    Task {
        id: TaskId::from_bits(number),
        version: Version(1),
        created_at: NOW,
        service_id: service.id,
        service_name: service.spec.name.clone(),
        slot: Slot::Number(slot),
        template_version: service.template_version,
        template: Arc::clone(&service.template),
        node_id: Some(node.id),
        fence: Fence(1),
        desired: DesiredState::Running,
        status: TaskStatus::new(TaskState::Running, NOW, "runs"),
        start_after: None,
        restarts: RestartRecord::default(),
        waiting: None,
        moves_to: None,
        node_hostname: None,
        addresses: Vec::new(),
    }
}

/// Returns what a task of this template requires in a cluster without networks.
pub(super) fn want(template: &Template) -> PlacementRequest<'_> {
    static EMPTY: LazyLock<State> = LazyLock::new(State::default);
    PlacementRequest {
        template,
        state: &EMPTY,
    }
}

pub(super) fn offer<'a>(node: &'a Node, in_use: &'a NodeUse, replicas: u32) -> NodeOffer<'a> {
    NodeOffer {
        node,
        state: NodeState::Ready,
        in_use,
        replicas,
    }
}

/// Returns a cluster in which every node is alive.
pub(crate) fn cluster(
    nodes: impl IntoIterator<Item = Node>,
    tasks: impl IntoIterator<Item = Task>,
) -> (State, Liveness) {
    let mut state = State::default();
    let mut liveness = Liveness::default();
    for node in nodes {
        liveness.ready(node.id, NOW);
        state.nodes.insert(node.id, node);
    }
    for task in tasks {
        state.insert_task(task);
    }
    (state, liveness)
}

/// Sets the node's state as its lease would.
pub(crate) fn see(liveness: &mut Liveness, node: NodeId, state: NodeState) {
    match state {
        NodeState::Ready => liveness.ready(node, NOW),
        NodeState::Down => liveness.down(node, NOW),
        NodeState::Unknown => liveness.forget(node),
    }
}
