//! Objects that a command has touched. The planner and the dispatcher check them again.

use std::collections::BTreeSet;

use muster_types::{
    event::Event,
    id::{NodeId, ServiceId},
    node::{Node, Role},
    service::Service,
    task::Task,
    task_state::{DesiredState, TaskState},
};

use crate::{assign, assign::networks, cluster::events, plan::DirtySet, state::State};

/// Objects to check again after a change. It says what to check and never what to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TouchedObjects {
    /// Services whose spec, tasks or rollout changed, including removed services.
    pub services: BTreeSet<ServiceId>,
    /// Services and slots for which something may have to be planned.
    pub dirty: DirtySet,
    /// Nodes whose assignments or orders may have changed.
    pub nodes: BTreeSet<NodeId>,
    /// A node joined, left or changed its offer, so any waiting task may fit. Terminated tasks do not
    /// set this flag, because every plan checks all waiting tasks.
    pub capacity: bool,
    /// Ports or backends of a service, or the address of a node, changed. This can affect every
    /// node's ingress.
    pub ingress: bool,
    /// The ready tasks of some service changed. Any service can authenticate the requests of a route.
    pub backends: bool,
    /// Nodes, addresses, names or ready tasks of a network changed. This can affect each of its
    /// nodes.
    pub networks: bool,
    /// Roles, managers' addresses, removed nodes, root certificates or lease timing changed. This
    /// can affect every node's orders and session.
    pub orders: bool,
    /// The revisions or the deployment of a stack changed.
    pub stacks: bool,
    /// Labels may now say something else about the backups of a volume. Like `events`, it does not leave `apply`.
    pub backup_labels: bool,
    /// The timeout of `muster stop` changed for some service. It does not leave `apply` either.
    pub stop_timeouts: bool,
    /// Events for users. [`super::apply_with_events`] takes them out so that nobody else finds any.
    pub events: Vec<Event>,
}

impl TouchedObjects {
    pub(super) fn service(&mut self, before: Option<&Service>, after: Option<&Service>) {
        if let Some(service) = before.or(after) {
            self.services.insert(service.id);
            self.dirty.add_service(service.id);
        }
        events::of_service(before, after, &mut self.events);
        let [old, new] = [before, after].map(|service| {
            let spec = &service?.spec;
            let mounts = &spec.task.container.mounts;
            (!mounts.is_empty()).then_some((mounts, &spec.labels, spec.mode))
        });
        self.backup_labels |= old != new;
        let stop_timeout = |service: Option<&Service>| service?.spec.stop_timeout();
        self.stop_timeouts |= stop_timeout(before) != stop_timeout(after);
        let ports = |service: Option<&Service>| {
            service
                .filter(|service| assign::has_ingress_ports(service))
                .map(|service| service.ports.clone())
        };
        self.ingress |= ports(before) != ports(after);
        // Any service may authenticate the requests of a route.
        let rollout = |service: Option<&Service>| Some(service?.rollout.as_ref()?.state);
        self.ingress |= rollout(before) != rollout(after);
        self.ingress |= before
            .into_iter()
            .chain(after)
            .any(|service| service.spec.uses_routing() || service.spec.enables_traefik());
        self.networks |= before.and_then(networks::service_network_part)
            != after.and_then(networks::service_network_part);
    }

    /// The labels of a service decide which bind mounts its tasks claim, and whether they wait for other writers.
    /// They also have the timeout for its stopping tasks. `version` is that of the change.
    pub(super) fn nodes_that_follow_labels(
        &mut self,
        state: &State,
        version: muster_types::version::Version,
    ) {
        let has_new_timeout = std::mem::take(&mut self.stop_timeouts);
        let follows_labels = |task: &&Task| {
            let mut mounts = task.template.spec.container.mounts.iter();
            (has_new_timeout && task.desired >= DesiredState::Shutdown)
                || mounts.any(|mount| mount.data_source().is_some())
        };
        let changed = self.services.iter().filter_map(|id| state.service(*id));
        let tasks = changed
            .filter(|service| service.version == version)
            .flat_map(|service| state.tasks_of_service(service.id));
        self.nodes
            .extend(tasks.filter(follows_labels).filter_map(|task| task.node_id));
    }

    /// `services` must be complete.
    pub(super) fn every_service(&mut self, services: impl Iterator<Item = ServiceId>) {
        self.services.extend(services);
        self.dirty = DirtySet::Everything;
    }

    /// `before` is None for a new row, and `after` is None for a removed one.
    pub(super) fn node(&mut self, before: Option<&Node>, after: Option<&Node>) {
        self.capacity = true;
        events::of_node(before, after, &mut self.events);
        let address = |node: Option<&Node>| node.map(|node| node.address.clone());
        let manager =
            |node: Option<&Node>| address(node.filter(|node| node.spec.role == Role::Manager));
        // Managers are the backends of the access host.
        self.ingress |= address(before) != address(after) || manager(before) != manager(after);
        self.networks |= address(before) != address(after);
        self.orders |= manager(before) != manager(after);
    }

    /// `before` is None for a new row, and `after` is None for a removed one. `state` is the state
    /// after the change.
    pub(super) fn task(&mut self, state: &State, before: Option<&Task>, after: Option<&Task>) {
        let Some((service_id, slot)) = before.or(after).map(|task| (task.service_id, task.slot))
        else {
            return;
        };
        self.services.insert(service_id);
        events::of_task(state, before, after, &mut self.events);
        let is_same = |(before, after)| is_same_to_planner(before, after);
        if !before.zip(after).is_some_and(is_same) {
            self.dirty.add_slot(service_id, slot);
        }
        let old_part = before.and_then(assign::changeable_part);
        let new_part = after.and_then(assign::changeable_part);
        if old_part != new_part {
            self.nodes.extend(
                [old_part, new_part]
                    .into_iter()
                    .flatten()
                    .map(|(node, ..)| node),
            );
        }
        let backend = |task: Option<&Task>| {
            (
                task.and_then(crate::services::predicates::serving),
                task.and_then(crate::services::members::claim),
            )
        };
        if backend(before) != backend(after) {
            self.backends = true;
            self.ingress |= state
                .service(service_id)
                .is_some_and(|service| assign::has_ingress(state, service));
        }
        self.networks |= before.and_then(networks::task_network_part)
            != after.and_then(networks::task_network_part);
        self.networks |= before.is_some_and(networks::successors::is_candidate)
            != after.is_some_and(networks::successors::is_candidate);
    }
}

/// Returns whether a plan is the same for both versions of a row. The steps of an agent between two
/// milestones, and the messages and addresses in its reports, decide nothing.
fn is_same_to_planner(before: &Task, after: &Task) -> bool {
    let milestone = |task: &Task| match task.status.state {
        TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing => TaskState::New,
        TaskState::Ready | TaskState::Starting => TaskState::Ready,
        other @ (TaskState::Running
        | TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Orphaned) => other,
    };
    let read = |task: &Task| {
        (
            milestone(task),
            task.status.running_at,
            task.status.removed,
            task.status.checks,
            task.is_active() && task.status.is_failing(),
            task.node_id,
            task.desired,
            task.template_version,
            task.moves_to,
        )
    };
    read(before) == read(after) && before.waiting == after.waiting
}
