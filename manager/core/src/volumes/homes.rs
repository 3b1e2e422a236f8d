//! Decides which slots and volumes of a stack belong at its home.
//!
//! All of a Compose project belongs there, except what its files ask to run elsewhere. Of any other stack, only the
//! single replicas with a pinned volume do. The scheduler derives the node from this.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use muster_types::{
    id::NodeId,
    mount::{Mount, MountSource},
    runs::ServiceRole,
    service::{Service, ServiceSpec},
    stack::{Stack, owner},
    task::{Slot, Task},
    volume::{Pinning, SCOPE_LABEL, SCOPE_NODE, SCOPE_SHARED},
};

use crate::state::State;

/// The services of a stack whose first slot belongs at its home, as they will be after a deployment in progress.
#[derive(Debug)]
pub struct Application<'a> {
    pub stack: &'a Stack,
    /// Those with volumes come first.
    pub(crate) services: Vec<Cow<'a, Service>>,
}

impl<'a> Application<'a> {
    #[must_use]
    pub fn of(state: &'a State, stack: &'a Stack) -> Self {
        let target = stack.target().filter(|_| stack.is_active());
        let revisions = stack.latest().into_iter().chain(stack.last_deployed());
        let names: BTreeSet<&String> = revisions
            .flat_map(|revision| revision.release.services.keys())
            .collect();
        let is_project = is_project(stack);
        let mut services = Vec::new();
        for name in names {
            let present = state
                .service_named(name)
                .filter(|service| owner(&service.spec.labels) == Some(stack.name.as_str()));
            let wanted = target.and_then(|release| release.services.get(name));
            let service = match (wanted, present) {
                (Some(wanted), Some(present)) if wanted.spec == present.spec => {
                    Cow::Borrowed(present)
                }
                (Some(wanted), _) => Cow::Owned(super::drafted(state, &wanted.spec)),
                (None, Some(present)) => Cow::Borrowed(present),
                (None, None) => continue,
            };
            let is_of_project = is_project && may_be_of_project(&service.spec);
            if is_home_slot(state, &service, Slot::Number(1), is_of_project) {
                services.push(service);
            }
        }
        services.sort_by_key(|service| !has_volumes(&service.spec));
        Self { stack, services }
    }

    /// Returns whether nothing of the stack belongs at a home.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
    }

    /// Returns the pinned volumes that belong at the home, each with the node that it is on.
    #[must_use]
    pub fn volumes(&self, state: &State) -> BTreeMap<String, NodeId> {
        let mut volumes = BTreeMap::new();
        for service in &self.services {
            let slots = super::distinct_slots(service)
                .filter(|slot| *slot == Slot::Number(1) || keeps_all_replicas(&service.spec));
            let mounted = slots
                .flat_map(|slot| super::of_slot(state, service, &service.template, slot))
                .filter(|mounted| mounted.pinning != Pinning::Never);
            for mounted in mounted {
                let volume = state.volumes().get(&mounted.name);
                if let Some(node) = volume.and_then(|volume| volume.node) {
                    volumes.insert(mounted.name.into_owned(), node);
                }
            }
        }
        volumes
    }
}

/// Returns whether `muster up` has deployed the stack. The spec of a job does not show that.
#[must_use]
pub fn is_project(stack: &Stack) -> bool {
    stack.latest().is_some_and(|revision| {
        let mut services = revision.release.services.values();
        services.any(|service| service.spec.is_of_project())
    })
}

/// Returns the service's stack, if the managers have deployed it.
pub(crate) fn stack_of<'a>(state: &'a State, service: &Service) -> Option<&'a Stack> {
    state.stack(owner(&service.spec.labels)?)
}

/// Returns whether the slot's tasks belong at the home of the service's stack.
pub(crate) fn belongs_at_home(state: &State, service: &Service, slot: Slot) -> bool {
    stack_of(state, service).is_some_and(|stack| {
        let is_of_project = may_be_of_project(&service.spec) && is_project(stack);
        is_home_slot(state, service, slot, is_of_project)
    })
}

/// Returns false if the spec alone shows that `muster up` has not deployed it. That spares [`is_project`], which
/// examines every service of any other stack.
pub(crate) fn may_be_of_project(spec: &ServiceSpec) -> bool {
    spec.is_of_project() || spec.mode.is_job()
}

fn is_home_slot(state: &State, service: &Service, slot: Slot, is_project: bool) -> bool {
    let spec = &service.spec;
    let is_spread = match spec.role {
        ServiceRole::Ordinary => spec.is_spread(),
        ServiceRole::Run { of, .. } => state.service(of).is_some_and(|of| of.spec.is_spread()),
        ServiceRole::Held => return false,
    };
    let Some(replicas) = spec.mode.replicas().filter(|_| !is_spread) else {
        return false;
    };
    if is_project {
        return replicas <= 1 || slot == Slot::Number(1) || keeps_all_replicas(spec);
    }
    replicas <= 1
        && spec.task.container.checks.primary.is_none()
        && super::of_slot(state, service, &service.template, slot)
            .any(|mounted| mounted.pinning == Pinning::Always && !super::is_remote(state, &mounted))
}

/// Returns whether the further replicas of a project's service belong at the home too.
pub(crate) fn keeps_all_replicas(spec: &ServiceSpec) -> bool {
    has_volumes(spec) && spec.task.placement.preferences.is_empty()
}

/// Returns whether the service mounts a named volume of any kind, or writes to a path of its host. A mount does not
/// count if its scope declares that every node will do.
pub(crate) fn has_volumes(spec: &ServiceSpec) -> bool {
    let mut mounts = spec.task.container.mounts.iter();
    mounts.any(|mount| is_volume(spec, mount))
}

fn is_volume(spec: &ServiceSpec, mount: &Mount) -> bool {
    match &mount.source {
        MountSource::Volume { name, options } => {
            let scope = options.labels.get(SCOPE_LABEL).map(String::as_str);
            !name.is_empty() && !matches!(scope, Some(SCOPE_NODE | SCOPE_SHARED))
        }
        MountSource::Bind { .. } => {
            mount.is_exclusive()
                && spec
                    .pinning(mount)
                    .is_some_and(|pinning| pinning != Pinning::Never)
        }
        MountSource::Tmpfs { .. } => false,
    }
}

/// Returns whether the task is at its home, together with volumes of its project.
pub(super) fn is_beside_data(state: &State, task: &Task) -> bool {
    let stack = state
        .service(task.service_id)
        .filter(|service| belongs_at_home(state, service, task.slot))
        .and_then(|service| stack_of(state, service))
        .filter(|stack| is_project(stack));
    stack.is_some_and(|stack| {
        let volumes = Application::of(state, stack).volumes(state);
        volumes.values().any(|node| Some(*node) == task.node_id)
    })
}

/// Returns whether a move of the service's stack requires the task to leave its node.
#[must_use]
pub fn is_called_home(state: &State, service: &Service, task: &Task) -> bool {
    let latest_move = stack_of(state, service).and_then(|stack| stack.latest_move.as_ref());
    latest_move.is_some_and(|latest_move| {
        let mut tasks = latest_move.step.tasks().iter();
        tasks.any(|moved| moved.task == task.id)
    })
}
