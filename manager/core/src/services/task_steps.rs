//! Effects of each step on a task's row. `apply` uses them for real, and the plan's draft uses them
//! to predict the result of its own actions. Both share this code so that they cannot differ.
//!
//! Deliberately absent: checks, which `apply` makes, and versions, because a row's version is the
//! entry that changed it.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    endpoint::PortConfig,
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    network::NetworkAddress,
    parse,
    restart::RestartRecord,
    rollout::{Rollout, RolloutConfidence, RolloutState},
    service::{Mode, PreviousSpec, Service, ServiceSpec},
    task::{Slot, Task, TaskStatus, Template},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::{Fence, TemplateVersion, Version},
    waiting::WaitingOn,
};

use crate::{services::members, state::State};

/// Numbers of the cluster that a service holds as long as it has this spec.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Allocation {
    pub(crate) ports: Vec<PortConfig>,
    pub(crate) virtual_addresses: Vec<NetworkAddress>,
}

/// A new task, as an action or the draft describes it.
#[derive(Clone, Debug)]
pub(crate) struct NewTask {
    pub(crate) id: TaskId,
    pub(crate) service_id: ServiceId,
    pub(crate) slot: Slot,
    pub(crate) template_version: TemplateVersion,
    pub(crate) desired: DesiredState,
    pub(crate) start_after: Option<Timestamp>,
    pub(crate) restarts: RestartRecord,
}

/// Returns the template with this version if the service still knows it. A service knows its
/// current template and the previous one.
pub(crate) fn template_of(service: &Service, version: TemplateVersion) -> Option<&Arc<Template>> {
    if service.template_version == version {
        return Some(&service.template);
    }
    service
        .previous
        .as_deref()
        .filter(|p| p.template_version == version)
        .map(|p| &p.template)
}

/// Returns a row without a node.
pub(crate) fn create(
    service: &Service,
    template: &Arc<Template>,
    new: &NewTask,
    at: Timestamp,
) -> Task {
    Task {
        id: new.id,
        version: Version::default(),
        created_at: at,
        service_id: new.service_id,
        service_name: service.spec.name.clone(),
        slot: new.slot,
        template_version: new.template_version,
        template: Arc::clone(template),
        node_id: None,
        fence: Fence::default(),
        desired: new.desired,
        status: TaskStatus::new(TaskState::Pending, at, "waiting for a node"),
        start_after: new.start_after,
        restarts: new.restarts.clone(),
        waiting: None,
        moves_to: None,
        node_hostname: None,
        addresses: Vec::new(),
    }
}

pub(crate) fn assign(
    task: &mut Task,
    node: NodeId,
    addresses: Vec<NetworkAddress>,
    fence: Fence,
    at: Timestamp,
) {
    task.node_id = Some(node);
    task.addresses = addresses;
    task.fence = fence;
    task.status = TaskStatus::new(TaskState::Assigned, at, "assigned to a node");
    task.waiting = held_back(task);
}

pub(crate) fn desire(task: &mut Task, desired: DesiredState) {
    task.desired = desired;
    if desired > DesiredState::Running {
        task.waiting = None;
    } else if task.node_id.is_some() {
        task.waiting = held_back(task);
    }
}

pub(crate) fn set_claim(task: &mut Task, since: Option<Timestamp>) {
    let checks = &mut task.status.checks;
    if let Some(claim) = &mut checks.primary_since {
        *claim = since.unwrap_or(*claim);
        checks.is_superseded = since.is_none();
    }
}

/// Returns why a task that has a node may not start yet.
fn held_back(task: &Task) -> Option<WaitingOn> {
    match task.desired {
        DesiredState::Ready => {
            Some(
                task.start_after
                    .map_or(WaitingOn::Predecessor, |until| WaitingOn::RestartDelay {
                        until,
                    }),
            )
        }
        DesiredState::Running | DesiredState::Shutdown | DesiredState::Remove => None,
    }
}

/// Switches the task to another template. Its container stays as it is.
pub(crate) fn change_template(task: &mut Task, version: TemplateVersion, template: &Arc<Template>) {
    task.template_version = version;
    task.template = Arc::clone(template);
}

/// Terminates a task whose host has left the cluster. The host removes its containers by itself.
pub(crate) fn leave(task: &mut Task, at: Timestamp) {
    orphan(task, at);
    task.status.message = "shut down: its node left the cluster".to_owned();
    task.status.error = None;
    match task.template.spec.on_isolation {
        OnIsolation::Keep => task.status.state = TaskState::Shutdown,
        // No agent reports that the task has stopped. As an orphan, it makes its successor wait
        // until it must have stopped.
        OnIsolation::Stop => {}
    }
}

/// Terminates a task whose node is gone for good. No agent can report on the task or clean up after it.
pub(crate) fn orphan(task: &mut Task, at: Timestamp) {
    task.status.state = TaskState::Orphaned;
    task.status.at = at;
    task.status.message = "lost with its node".to_owned();
    task.status.error = Some(
        "the node was removed from the cluster; what became of the task is not known".to_owned(),
    );
    task.status.removed = true;
    task.waiting = None;
}

pub(crate) fn begin_rollout(
    state: RolloutState,
    target: TemplateVersion,
    at: Timestamp,
    message: String,
) -> Rollout {
    Rollout {
        state,
        target,
        started_at: at,
        completed_at: None,
        progressed_at: at,
        done: BTreeSet::new(),
        failed: BTreeSet::new(),
        failures: Vec::new(),
        message,
        hold: None,
        trust: RolloutConfidence::default(),
        canaries: BTreeSet::new(),
        unfit: BTreeSet::new(),
        is_over_budget: false,
        analysis: None,
        hook: None,
    }
}

/// Returns the service with its previous spec as the current one, and without a previous spec.
pub(crate) fn restore(
    state: &State,
    service: &Service,
    previous: &PreviousSpec,
    allocation: Allocation,
) -> Service {
    let mut spec = previous.spec.clone();
    keep_newer_credentials(&mut spec, &service.spec);
    spec.copy_stop_from(&service.spec);
    let mut restored = Service {
        spec,
        template: Arc::clone(&previous.template),
        template_version: previous.template_version,
        previous: None,
        ports: allocation.ports,
        virtual_addresses: allocation.virtual_addresses,
        ..service.clone()
    };
    keep_smaller_budget(state, &mut restored, service);
    restored
}

/// For a rollback that replaces tasks. The earlier budget may be an override for a wait that is over.
pub(crate) fn keep_smaller_budget(state: &State, restored: &mut Service, service: &Service) {
    let is_rolling = service.rollout.iter().any(|one| !one.state.is_over());
    if is_rolling || restored.template_version != service.template_version {
        limit_budget(state, restored, service);
    }
}

/// Returns the spec as [`keep_smaller_budget`] leaves it.
pub(crate) fn with_smaller_budget(
    state: &State,
    spec: ServiceSpec,
    service: &Service,
) -> ServiceSpec {
    let mut restored = Service {
        spec,
        ..service.clone()
    };
    limit_budget(state, &mut restored, service);
    restored.spec
}

fn limit_budget(state: &State, restored: &mut Service, service: &Service) {
    if matches!(restored.spec.mode, Mode::Replicated { .. })
        && let Some(present) = members::max_unavailable(state, service)
        && members::max_unavailable(state, restored)
            .map_or(service.spec.update.max_unavailable.is_some(), |earlier| {
                present < earlier
            })
    {
        restored.spec.update.max_unavailable = service.spec.update.max_unavailable;
        if members::max_unavailable(state, restored).is_none() {
            restored.spec.update.max_unavailable = Some(present);
        }
    }
}

/// Gives an earlier spec the present credentials for the same repository, because its own have often expired.
pub(crate) fn keep_newer_credentials(earlier: &mut ServiceSpec, present: &ServiceSpec) {
    let repository = |spec: &ServiceSpec| {
        parse::image(&spec.task.container.image)
            .ok()
            .map(|image| image.name)
    };
    if present.credentials.is_some() && repository(present) == repository(earlier) {
        earlier.credentials.clone_from(&present.credentials);
    }
}
