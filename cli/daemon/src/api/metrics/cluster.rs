//! Metrics about the whole cluster. Only the leader reports them, because it alone knows which nodes are up.

use std::collections::BTreeMap;

use muster_core::{cluster::liveness::Liveness, services::progress::Down, state::State};
use muster_types::{
    node::{Availability, EngineHealth, Node, NodeState, Role},
    rollout::RolloutState,
    service::Service,
    task_state::TaskState,
};

use super::{
    exposition::Exposition,
    services::{OTHERS, SERVICES_MAX, TaskCounts, count, split},
};

/// Maximum number of nodes with a time series of their own. The oldest come first.
const NODES_MAX: usize = 500;

const ROLES: [(Role, &str); 2] = [(Role::Manager, "manager"), (Role::Worker, "worker")];
const STATES: [(NodeState, &str); 3] = [
    (NodeState::Ready, "ready"),
    (NodeState::Down, "down"),
    (NodeState::Unknown, "unknown"),
];
const AVAILABILITIES: [(Availability, &str); 3] = [
    (Availability::Active, "active"),
    (Availability::Pause, "pause"),
    (Availability::Drain, "drain"),
];

/// Name and help of a metric, and its value for a service.
type Column = (&'static str, &'static str, fn(&TaskCounts) -> usize);

/// Metrics with one series for each service.
const COLUMNS: [Column; 3] = [
    (
        "muster_service_desired_tasks",
        "Tasks of the service that should run now. Tasks that have done their work do not count.",
        |counts| counts.desired,
    ),
    (
        "muster_service_running_tasks",
        "Tasks of the service whose container runs, ready or not.",
        |counts| counts.running,
    ),
    (
        "muster_service_ready_tasks",
        "Tasks of the service that run and have passed their health check.",
        |counts| counts.ready,
    ),
];

pub(super) fn write(out: &mut Exposition, state: &State, liveness: &Liveness) {
    let down: Down = liveness.all_down().map(|(node, _)| node).collect();
    nodes(out, state, liveness);
    tasks(out, state);
    services(out, state, &down);
    rollouts(out, state);
}

fn nodes(out: &mut Exposition, state: &State, liveness: &Liveness) {
    let mut by_kind = out.gauge(
        "muster_nodes",
        "Nodes of the cluster, by role, state and availability.",
    );
    for (role, role_name) in ROLES {
        for (node_state, state_name) in STATES {
            for (availability, availability_name) in AVAILABILITIES {
                let is_one = |node: &&Node| {
                    node.spec.role == role
                        && node.spec.availability == availability
                        && liveness.of(node.id) == node_state
                };
                let labels = [
                    ("role", role_name),
                    ("state", state_name),
                    ("availability", availability_name),
                ];
                by_kind.add(&labels, state.nodes().filter(is_one).count());
            }
        }
    }
    let mut nodes: Vec<&Node> = state.nodes().collect();
    nodes.sort_unstable_by_key(|node| (node.created_at, node.id));
    nodes.truncate(NODES_MAX);
    let help = format!(
        "Whether the node is up and its engine responds. Only the {NODES_MAX} oldest nodes are listed."
    );
    let mut ready = out.gauge("muster_node_ready", &help);
    for node in nodes {
        let is_ready = liveness.of(node.id) == NodeState::Ready && has_engine(node);
        let id = node.id.to_string();
        let labels = [("node_id", &*id), ("hostname", hostname_of(node))];
        ready.add(&labels, is_ready);
    }
}

/// Returns the node's hostname. It is empty until the node's first session.
pub(super) fn hostname_of(node: &Node) -> &str {
    let description = node.description.as_ref();
    description.map_or("", |description| &description.hostname)
}

fn has_engine(node: &Node) -> bool {
    let description = node.description.as_ref();
    description.is_some_and(|description| match description.engine_health {
        EngineHealth::Ok => true,
        EngineHealth::Unavailable(_) => false,
    })
}

fn tasks(out: &mut Exposition, state: &State) {
    let mut counts: BTreeMap<TaskState, usize> = BTreeMap::new();
    for task in state.tasks() {
        *counts.entry(task.status.state).or_default() += 1;
    }
    let help = "Tasks that the managers remember, by state. Finished tasks are kept as history.";
    let mut tasks = out.gauge("muster_tasks", help);
    for task_state in TaskState::ALL {
        let name = task_state.to_string().to_lowercase();
        let count = counts.get(&task_state).copied().unwrap_or_default();
        tasks.add(&[("state", &name)], count);
    }
}

fn services(out: &mut Exposition, state: &State, down: &Down) {
    let (listed, others) = split(state);
    out.gauge("muster_services", "Services of the cluster.")
        .add(&[], listed.len() + others.len());
    let help = format!(
        "Services beyond the {SERVICES_MAX} oldest. They are added up in the series of {OTHERS}."
    );
    out.gauge("muster_services_added_up", &help)
        .add(&[], others.len());
    let mut rows: Vec<(&str, TaskCounts)> = listed
        .iter()
        .map(|service| (&*service.spec.name, count(state, down, service)))
        .collect();
    if !others.is_empty() {
        let mut sum = TaskCounts::default();
        for service in others {
            sum += count(state, down, service);
        }
        rows.push((OTHERS, sum));
    }
    for (name, help, column) in COLUMNS {
        let mut metric = out.gauge(name, help);
        for (service, counts) in &rows {
            metric.add(&[("service", service)], column(counts));
        }
    }
}

fn rollouts(out: &mut Exposition, state: &State) {
    let state_of = |service: &Service| Some(service.rollout.as_ref()?.state);
    let help = "Services by the state of their last rollout. Services that were never updated are left out.";
    let mut rollouts = out.gauge("muster_rollouts", help);
    for rollout in RolloutState::ALL {
        let count = state
            .services()
            .filter(|service| state_of(service) == Some(rollout));
        rollouts.add(&[("state", rollout.as_str())], count.count());
    }
    let help = "Is 1 for the state of a service's last rollout. Completed rollouts are left out.";
    let mut unfinished = out.gauge("muster_service_rollout", help);
    for service in split(state).0 {
        if let Some(rollout) = state_of(service).filter(|state| *state != RolloutState::Completed) {
            let labels = [
                ("service", &*service.spec.name),
                ("state", rollout.as_str()),
            ];
            unfinished.add(&labels, true);
        }
    }
}
