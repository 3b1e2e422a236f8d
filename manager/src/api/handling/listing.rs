//! Objects in the form that users see. Pure, except for the leader's in-memory data about nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_core::{
    assign,
    cluster::problems,
    rejection::Rejection,
    services::{
        progress,
        progress::{JobCounts, global_slots},
    },
    state::State,
};
use muster_proto::{
    convert::{ManagerNow, NodeNow},
    v1,
};
use muster_types::{
    id::{NodeId, ServiceId},
    node::{Node, Role},
    route::report::RouteReport,
    service::{Mode, Service},
    task::{Slot, Task},
    version::RaftId,
    waiting::{WaitingOn, volume_steps},
};
use tonic::Status;

use super::{closed_ports, lookup};
use crate::{
    dispatcher::sessions::ClosedPorts, handle::Handle, membership::quorum::Managers, status,
};

/// Nodes whose lease has expired. The state of their tasks is unknown, so none of the tasks counts
/// as running.
pub(in crate::api) type Down = BTreeSet<NodeId>;

pub(in crate::api) fn services(
    state: &State,
    closed: &ClosedPorts,
    down: &Down,
) -> Vec<v1::ServiceSummary> {
    let summaries = state.services().map(|service| v1::ServiceSummary {
        closed_ports: closed_ports::of_service(state, closed, service),
        ..summary(state, down, service)
    });
    summaries.collect()
}

/// Returns the service with the limits and closed ports that apply to it at present.
pub(in crate::api) fn service(
    state: &State,
    closed: &ClosedPorts,
    reports: &BTreeMap<NodeId, Arc<RouteReport>>,
    down: &Down,
    wanted: &str,
) -> Result<v1::GetServiceResponse, Status> {
    let service = lookup::service(state, wanted)?;
    let cluster = state
        .cluster()
        .map(|cluster| cluster.spec.clone())
        .unwrap_or_default();
    Ok(v1::GetServiceResponse {
        service: Some(with_failures(state, down, service)),
        limits: Some(
            (&assign::limits_in_service(state, &cluster, service.id, &service.spec.task)).into(),
        ),
        closed_ports: closed_ports::of_service(state, closed, service),
        lacks_listener: problems::lacks_listener(state, service, reports),
    })
}

pub(in crate::api) fn desired(state: &State, down: &Down, service: &Service) -> u32 {
    if service.spec.is_stopped() {
        return 0;
    }
    let open = || job_counts(state, down, service).open;
    match service.spec.mode {
        Mode::Replicated { replicas } => replicas,
        Mode::Global => count(global_slots(state, service).iter()),
        Mode::ReplicatedJob {
            completions,
            max_concurrent,
        } => max_concurrent.unwrap_or(completions).min(completions),
        Mode::GlobalJob => u32::try_from(open()).unwrap_or(u32::MAX),
    }
}

fn summary(state: &State, down: &Down, service: &Service) -> v1::ServiceSummary {
    v1::ServiceSummary {
        service: Some(with_failures(state, down, service)),
        running: running(state, down, service),
        desired: desired(state, down, service),
        closed_ports: Vec::new(),
    }
}

fn job_counts(state: &State, down: &Down, service: &Service) -> JobCounts {
    let tasks: Vec<&Task> = state.tasks_of_service(service.id).collect();
    progress::job_counts(service, &tasks, down)
}

/// Converts a service. For a job, the number of its failed tasks is added.
fn with_failures(state: &State, down: &Down, service: &Service) -> v1::Service {
    let mut shown = v1::Service::from(service);
    if let Some(run) = shown.run.as_mut() {
        let failed = job_counts(state, down, service).failed;
        run.failed = u32::try_from(failed).unwrap_or(u32::MAX);
    }
    shown
}

/// Counts slots. While a rollout starts a new task before it stops the old one, the slot counts
/// once.
pub(in crate::api) fn running(state: &State, down: &Down, service: &Service) -> u32 {
    let runs = |task: &&Task| task.is_active() && task.status.is_ready() && !is_lost(task, down);
    let slots: BTreeSet<Slot> = state
        .tasks_of_service(service.id)
        .filter(runs)
        .map(|task| task.slot)
        .collect();
    count(slots.iter())
}

pub(in crate::api) fn is_lost(task: &Task, down: &Down) -> bool {
    task.node_id.is_some_and(|node| down.contains(&node))
}

/// Converts a task, and marks it if its node is down.
pub(in crate::api) fn task(state: &State, task: &Task, down: &Down) -> v1::Task {
    let service = state.service(task.service_id);
    let mut shown = v1::Task {
        node_down: is_lost(task, down),
        is_primary: muster_core::services::members::is_primary(state, task),
        of_job: service.is_some_and(|service| service.run.is_some()),
        ..task.into()
    };
    if muster_core::services::predicates::is_replaced(state, task, down) {
        shown.set_desired(v1::DesiredState::Shutdown);
    }
    if let Some(reason) = awaited_promotion(state, task, down) {
        shown.waiting = Some(reason);
    }
    shown
}

/// Returns why a task waits if its volume is on a lost node and has a standby copy on a node that is up.
fn awaited_promotion(state: &State, task: &Task, down: &Down) -> Option<String> {
    let Some(WaitingOn::Volume { name, obstacle }) = &task.waiting else {
        return None;
    };
    let standby = state.standbys().of_volume(name)?;
    let is_lost = state.node(standby.primary).is_none() || down.contains(&standby.primary);
    if !is_lost || down.contains(&standby.node) {
        return None;
    }
    if standby.promotion.is_some() {
        return Some(format!(
            "{}; its standby copy is being promoted",
            obstacle.fault(name)
        ));
    }
    let node = muster_core::volumes::node_name(state, standby.node);
    Some(format!(
        "{}; {}",
        obstacle.fault(name),
        volume_steps::with_standby(name, &node)
    ))
}

/// Returns tasks in order of id, including those of removed services.
pub(in crate::api) fn tasks(
    state: &State,
    down: &Down,
    wanted: &v1::ListTasksRequest,
) -> Result<Vec<v1::Task>, Status> {
    let of_service: Option<ServiceId> = match wanted.service_id.as_str() {
        "" => None,
        text => Some(lookup::service_or_remains(state, text)?),
    };
    let of_node: Option<NodeId> = match wanted.node_id.as_str() {
        "" => None,
        text => Some(lookup::node_id(state, text)?),
    };
    let on_node = |task: &&Task| of_node.is_none() || task.node_id == of_node;
    let shown = |row: &Task| task(state, row, down);
    Ok(match (of_service, of_node) {
        (Some(service), _) => state
            .tasks_of_service(service)
            .filter(on_node)
            .map(shown)
            .collect(),
        (None, Some(node)) => state.tasks_of_node(node).map(shown).collect(),
        (None, None) => state.tasks().map(shown).collect(),
    })
}

pub(in crate::api) fn node(handle: &Handle, managers: &Managers, node: &Node) -> v1::Node {
    let leader = handle.replica.leading().is_some() && node.id == handle.config.node_id;
    let state = handle.leases.state(node.id);
    // This leader may never have seen a node that went down before the election.
    let last_seen = handle.leases.last_seen(node.id).or(node.last_seen);
    let manager = part(node.raft_id, managers.get(&node.id));
    let closed = handle.closed_ports();
    let closed_ports = closed.get(&node.id).map_or(&[][..], Vec::as_slice);
    v1::Node::from(NodeNow {
        node,
        state,
        leader,
        manager,
        last_seen,
        closed_ports,
    })
}

/// Returns a node's part in the Raft group. The group follows the role with a delay: a promoted
/// node has no vote until the group has taken it in, and a demoted node keeps its part until the
/// group has let it go.
fn part(wanted: Option<RaftId>, present: Option<&ManagerNow>) -> Option<ManagerNow> {
    match (wanted, present) {
        (None, present) => present.copied(),
        (Some(raft_id), Some(present)) if present.raft_id == raft_id => Some(*present),
        // The node is not in the group yet, or only as the manager that it was before it was
        // demoted and promoted again.
        (Some(raft_id), Some(_) | None) => Some(ManagerNow {
            raft_id,
            voter: false,
            reachable: false,
            lag: 0,
        }),
    }
}

pub(in crate::api) fn cluster(
    state: &State,
    down: &Down,
) -> Result<v1::GetClusterResponse, Status> {
    let cluster = state
        .cluster()
        .ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
    let managers = state.nodes().filter(|node| match node.spec.role {
        Role::Manager => true,
        Role::Worker => false,
    });
    let spec = &cluster.spec;
    Ok(v1::GetClusterResponse {
        id: cluster.id.to_string(),
        created_at: cluster.created_at.millis(),
        task_history_limit: spec.task_history_limit,
        heartbeat_ms: millis(spec.heartbeat),
        lease_ms: millis(spec.lease),
        default_memory_limit_bytes: spec.default_memory_limit_bytes,
        default_pids_limit: spec.default_pids_limit,
        managers: count(managers),
        nodes: count(state.nodes()),
        services: count(state.services()),
        tasks_running: state
            .services()
            .map(|service| running(state, down, service))
            .sum(),
        term: state.applied().term.0,
        applied_index: state.applied().index,
        version: cluster.version.0,
        spec: Some(spec.into()),
        incarnation: cluster.incarnation,
        settings: muster_proto::SETTINGS_GENERATION,
        locks_managers: cluster.unlock_key.is_some(),
    })
}

fn count<T>(items: impl Iterator<Item = T>) -> u32 {
    u32::try_from(items.count()).unwrap_or(u32::MAX)
}

fn millis(span: std::time::Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use muster_core::{
        action::Action,
        apply::apply,
        command::{Command, CommandEntry},
        state::LogPosition,
    };
    use muster_types::{
        assignment::TaskReport,
        cluster::ClusterSpec,
        id::{ClusterId, TaskId},
        node::NodeSpec,
        restart::RestartRecord,
        service::ServiceSpec,
        task::TaskStatus,
        task_state::DesiredState,
        time::Timestamp,
        version::{Fence, TemplateVersion, Term, Version},
    };

    use super::*;

    /// A service with a task that runs on each of two nodes.
    fn two_running() -> State {
        let node = NodeId::from_bits;
        let address = |number| format!("10.0.0.{number}:7377");
        let cluster = ClusterId::from_bits(1);
        let spec = NodeSpec::default();
        let service = ServiceId::from_bits(1);
        let mode = Mode::Replicated { replicas: 2 };
        let web = ServiceSpec {
            mode,
            ..ServiceSpec::new("web", "myapp:1")
        };
        let task = |number: u32| Action::CreateTask {
            id: TaskId::from_bits(number.into()),
            service_id: service,
            slot: Slot::Number(number),
            slot_version: Version(0),
            template_version: TemplateVersion(3),
            desired: DesiredState::Running,
            start_after: None,
            restarts: RestartRecord::default(),
            placement: Ok(node(number.into())),
            grants: Vec::new(),
            volumes: Vec::new(),
        };
        let running = |number: u128| {
            let status = TaskStatus::new(
                muster_types::task_state::TaskState::Running,
                Timestamp::EPOCH,
                "running",
            );
            (
                node(number),
                TaskReport {
                    task_id: TaskId::from_bits(number),
                    fence: Fence(4),
                    status,
                },
            )
        };
        let mut state = State::default();
        let run = |state: &mut State, command| {
            let at = LogPosition {
                term: Term(1),
                index: state.applied().index + 1,
            };
            apply(
                state,
                at,
                &CommandEntry::new(Timestamp::EPOCH, None, command),
            );
        };
        let found = Command::CreateCluster {
            id: cluster,
            spec: ClusterSpec::default(),
            node_id: node(1),
            node: spec.clone(),
            address: address(1),
            trust: muster_fixtures::initial_trust(),
        };
        run(&mut state, found);
        let commands = [
            muster_fixtures::admission(&state, node(2), spec, &address(2)),
            Command::CreateService {
                id: service,
                spec: Box::new(web),
            },
            Command::Execute {
                term: Term(1),
                actions: vec![task(1), task(2)],
            },
            Command::ReportTasks {
                reports: vec![running(1), running(2)],
            },
        ];
        commands
            .into_iter()
            .for_each(|command| run(&mut state, command));
        state
    }

    #[test]
    fn tasks_on_nodes_that_are_down_do_not_count_as_running() {
        let state = two_running();
        let counts = |down: &[u128]| {
            let down: Down = down.iter().copied().map(NodeId::from_bits).collect();
            let of_service: Vec<_> = services(&state, &ClosedPorts::default(), &down)
                .iter()
                .map(|web| (web.running, web.desired))
                .collect();
            let all = v1::ListTasksRequest::default();
            let lost = tasks(&state, &down, &all)
                .expect("all tasks")
                .iter()
                .filter(|task| task.node_down)
                .count();
            (
                of_service,
                cluster(&state, &down).expect("a cluster").tasks_running,
                lost,
            )
        };
        assert_eq!(counts(&[]), (vec![(2, 2)], 2, 0));
        assert_eq!(counts(&[2]), (vec![(1, 2)], 1, 1));
        assert_eq!(counts(&[1, 2]), (vec![(0, 2)], 0, 2));
    }

    #[test]
    fn a_nodes_part_follows_its_role() {
        let voter = |raft_id| ManagerNow {
            raft_id: RaftId(raft_id),
            voter: true,
            reachable: true,
            lag: 0,
        };
        let waits = ManagerNow {
            raft_id: RaftId(7),
            voter: false,
            reachable: false,
            lag: 0,
        };
        assert_eq!(part(None, None), None, "a worker");
        assert_eq!(part(Some(RaftId(7)), None), Some(waits), "promoted");
        assert_eq!(
            part(Some(RaftId(7)), Some(&voter(7))),
            Some(voter(7)),
            "a manager"
        );
        assert_eq!(part(None, Some(&voter(7))), Some(voter(7)), "demoted");
        assert_eq!(
            part(Some(RaftId(7)), Some(&voter(3))),
            Some(waits),
            "demoted and promoted again"
        );
    }
}
