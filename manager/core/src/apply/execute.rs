//! Executes a plan. Each action names the version that it was made for. A stale action is skipped
//! without affecting the others. This module looks up and chooses nothing.

use super::volume;
use crate::action::VolumeBinding;
use std::sync::Arc;

use muster_types::{
    id::{NodeId, ServiceId, TaskId},
    rollout::{Rollout, RolloutState},
    service::Service,
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
    version::{Fence, TemplateVersion, Term, Version},
    waiting::WaitingOn,
};

use super::{EntryStamp, TouchedObjects, network, outcome_of_list};
use crate::{
    action::{Action, AddressGrant},
    command::Move,
    plan::allocate,
    rejection::Rejection,
    services::{task_steps, task_steps::NewTask},
    state::{CommandOutcome, State},
};

pub(super) fn apply_all(
    state: &mut State,
    stamp: EntryStamp,
    term: Term,
    actions: &[Action],
    touched: &mut TouchedObjects,
) -> Result<CommandOutcome, Rejection> {
    if term != stamp.position.term {
        return Err(Rejection::StaleTerm {
            made: term,
            now: stamp.position.term,
        });
    }
    let mut stale = Vec::new();
    for (place, action) in (0..).zip(actions) {
        if let Err(rejection) = apply_one(state, stamp, action, touched) {
            stale.push((place, rejection));
        }
    }
    Ok(outcome_of_list(stamp, stale))
}

fn apply_one(
    state: &mut State,
    stamp: EntryStamp,
    action: &Action,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    match action {
        Action::CreateTask {
            id,
            service_id,
            slot,
            slot_version,
            template_version,
            desired,
            start_after,
            restarts,
            placement,
            grants,
            volumes,
        } => {
            let new = NewTask {
                id: *id,
                service_id: *service_id,
                slot: *slot,
                template_version: *template_version,
                desired: *desired,
                start_after: *start_after,
                restarts: restarts.clone(),
            };
            let resources = TaskResources { grants, volumes };
            create(
                state,
                stamp,
                &new,
                *slot_version,
                placement,
                resources,
                touched,
            )
        }
        Action::AssignTask {
            id,
            version,
            node_id,
            grants,
            volumes,
        } => assign(
            state,
            stamp,
            *id,
            *version,
            *node_id,
            TaskResources { grants, volumes },
            touched,
        ),
        Action::BindVolumes {
            id,
            version,
            volumes,
        } => bind_volumes(state, stamp, *id, *version, volumes, touched),
        Action::SetDesired {
            id,
            version,
            desired,
        } => set_desired(state, stamp, *id, *version, *desired, touched),
        Action::SetWaiting {
            id,
            version,
            waiting,
        } => explain(state, stamp, *id, *version, waiting, touched),
        Action::ChangeTemplate {
            id,
            version,
            template_version,
        } => change_template(state, stamp, *id, *version, *template_version, touched),
        Action::OrphanTask { id, version } => {
            if row(state, stamp, *id, *version)?.status.state.is_final() {
                return Err(Rejection::NotForward);
            }
            edit(state, stamp, *id, touched, |task| {
                task_steps::orphan(task, stamp.at)
            })
        }
        Action::KeepTask { id, version } => {
            row(state, stamp, *id, *version)?;
            edit(state, stamp, *id, touched, |task| task.moves_to = None)
        }
        Action::SetClaim { id, version, since } => {
            row(state, stamp, *id, *version)?;
            edit(state, stamp, *id, touched, |task| {
                task_steps::set_claim(task, *since)
            })
        }
        Action::ForgetTask { id, version } => forget(state, stamp, *id, *version, touched),
        Action::SetRollout {
            service_id,
            version,
            rollout,
        } => set_rollout(state, stamp, *service_id, *version, rollout, touched),
        Action::StartRollback {
            service_id,
            version,
            rollout,
        } => start_rollback(state, stamp, *service_id, *version, rollout, touched),
    }
}

/// Returns whether an object still is as the plan saw it: unchanged, or changed only by an earlier
/// action of the same plan.
fn is_current(stamp: EntryStamp, made_for: Version, now: Version) -> bool {
    now == made_for || now == stamp.version()
}

fn row(
    state: &State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
) -> Result<&Task, Rejection> {
    let task = state.task(id).ok_or(Rejection::NoSuchTask(id))?;
    if is_current(stamp, made_for, task.version) {
        Ok(task)
    } else {
        Err(Rejection::TaskChanged)
    }
}

fn service(
    state: &State,
    stamp: EntryStamp,
    id: ServiceId,
    made_for: Version,
) -> Result<&Service, Rejection> {
    let service = state.service(id).ok_or(Rejection::NoSuchService(id))?;
    if is_current(stamp, made_for, service.version) {
        Ok(service)
    } else {
        Err(Rejection::ServiceChanged {
            read: made_for,
            now: service.version,
        })
    }
}

fn edit(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    touched: &mut TouchedObjects,
    change: impl FnOnce(&mut Task),
) -> Result<(), Rejection> {
    let edited = state.edit_task(id, |task| {
        task.version = stamp.version();
        change(task);
    });
    let (before, after) = edited.ok_or(Rejection::NoSuchTask(id))?;
    touched.task(state, Some(&before), Some(&after));
    Ok(())
}

/// Marks tasks to be moved. Only a task that serves can move, because it serves until its
/// replacement does. The task of a global service cannot move: its slot is its node.
pub(super) fn move_all(
    state: &mut State,
    stamp: EntryStamp,
    moves: &[Move],
    touched: &mut TouchedObjects,
) -> CommandOutcome {
    let mut stale = Vec::new();
    for (place, one) in (0..).zip(moves) {
        if let Err(rejection) = move_one(state, stamp, *one, touched) {
            stale.push((place, rejection));
        }
    }
    outcome_of_list(stamp, stale)
}

fn move_one(
    state: &mut State,
    stamp: EntryStamp,
    Move { task, version, to }: Move,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let present = state.task(task).ok_or(Rejection::NoSuchTask(task))?;
    if present.version != version {
        return Err(Rejection::TaskChanged);
    }
    if state.node(to).is_none() {
        return Err(Rejection::NoSuchNode(to));
    }
    let serves =
        present.status.state == TaskState::Running && present.desired == DesiredState::Running;
    let has_place = match present.slot {
        Slot::Number(_) => true,
        Slot::Node(_) => false,
    };
    if !serves || !has_place || present.node_id == Some(to) || present.moves_to.is_some() {
        return Err(Rejection::CannotMove);
    }
    edit(state, stamp, task, touched, |task| task.moves_to = Some(to))
}

/// Addresses and volumes that a task gets together with its node.
#[derive(Clone, Copy)]
struct TaskResources<'a> {
    grants: &'a [AddressGrant],
    volumes: &'a [VolumeBinding],
}

fn create(
    state: &mut State,
    stamp: EntryStamp,
    new: &NewTask,
    slot_version: Version,
    placement: &Result<NodeId, WaitingOn>,
    TaskResources { grants, volumes }: TaskResources<'_>,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let service = state
        .service(new.service_id)
        .ok_or(Rejection::NoSuchService(new.service_id))?;
    let template =
        task_steps::template_of(service, new.template_version).ok_or(Rejection::StaleTemplate)?;
    if state.task(new.id).is_some() {
        return Err(Rejection::TaskChanged);
    }
    if new.desired > DesiredState::Running {
        return Err(Rejection::NotForward);
    }
    let slot_now = state.slot_version(new.service_id, new.slot);
    if slot_now > slot_version && slot_now != stamp.version() {
        return Err(Rejection::SlotChanged);
    }
    let mut task = task_steps::create(service, template, new, stamp.at);
    match placement {
        Ok(node) if state.node(*node).is_none() => return Err(Rejection::NoSuchNode(*node)),
        Ok(node) => {
            let fence = Fence(stamp.position.index);
            volume::check_bindings(state, *node, volumes)?;
            let addresses = network::take(state, stamp, *node, grants, touched)?;
            volume::bind(state, stamp, &task.service_name, *node, volumes, touched);
            task_steps::assign(&mut task, *node, addresses, fence, stamp.at);
        }
        Err(waiting) => task.waiting = Some(waiting.clone()),
    }
    task.version = stamp.version();
    let task = Arc::new(task);
    state.insert_task(Arc::clone(&task));
    touched.task(state, None, Some(&task));
    Ok(())
}

fn assign(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    node: NodeId,
    TaskResources { grants, volumes }: TaskResources<'_>,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let task = row(state, stamp, id, made_for)?;
    if task.node_id.is_some()
        || !task.is_active()
        || !task.status.state.may_become(TaskState::Assigned)
    {
        return Err(Rejection::NotForward);
    }
    if state.node(node).is_none() {
        return Err(Rejection::NoSuchNode(node));
    }
    let fence = Fence(stamp.position.index);
    let service = task.service_name.clone();
    volume::check_bindings(state, node, volumes)?;
    let addresses = network::take(state, stamp, node, grants, touched)?;
    volume::bind(state, stamp, &service, node, volumes, touched);
    edit(state, stamp, id, touched, |task| {
        task_steps::assign(task, node, addresses, fence, stamp.at)
    })
}

fn bind_volumes(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    volumes: &[VolumeBinding],
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let task = row(state, stamp, id, made_for)?;
    let service = task.service_name.clone();
    let node = task.node_id.ok_or(Rejection::NotForward)?;
    volume::check_bindings(state, node, volumes)?;
    volume::bind(state, stamp, &service, node, volumes, touched);
    Ok(())
}

fn explain(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    waiting: &Option<WaitingOn>,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    row(state, stamp, id, made_for)?;
    edit(state, stamp, id, touched, |task| {
        task.waiting.clone_from(waiting)
    })
}

fn set_desired(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    desired: DesiredState,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    if row(state, stamp, id, made_for)?.desired >= desired {
        return Err(Rejection::NotForward);
    }
    edit(state, stamp, id, touched, |task| {
        task_steps::desire(task, desired)
    })
}

fn change_template(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    version: TemplateVersion,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let service_id = row(state, stamp, id, made_for)?.service_id;
    let service = state
        .service(service_id)
        .ok_or(Rejection::NoSuchService(service_id))?;
    let template = task_steps::template_of(service, version)
        .cloned()
        .ok_or(Rejection::StaleTemplate)?;
    edit(state, stamp, id, touched, |task| {
        task_steps::change_template(task, version, &template)
    })
}

/// Deletes a row if no node holds anything for the task any more.
fn forget(
    state: &mut State,
    stamp: EntryStamp,
    id: TaskId,
    made_for: Version,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let task = row(state, stamp, id, made_for)?;
    let held = task.node_id.is_some_and(|node| state.node(node).is_some()) && !task.status.removed;
    if held {
        return Err(Rejection::NotForward);
    }
    let task = state.remove_task(id).ok_or(Rejection::NoSuchTask(id))?;
    touched.task(state, Some(&task), None);
    Ok(())
}

fn set_rollout(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    made_for: Version,
    rollout: &Rollout,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let before = service(state, stamp, id, made_for)?.clone();
    if rollout.target != before.template_version {
        return Err(Rejection::StaleTemplate);
    }
    let after = Service {
        version: stamp.version(),
        rollout: Some(Box::new(rollout.clone())),
        ..before.clone()
    };
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    Ok(())
}

/// Restores the previous spec. The failed spec does not become the new previous one, because
/// rolling back to it is never right.
fn start_rollback(
    state: &mut State,
    stamp: EntryStamp,
    id: ServiceId,
    made_for: Version,
    rollout: &Rollout,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let before = service(state, stamp, id, made_for)?.clone();
    let Some(previous) = before.previous.as_deref() else {
        return Err(Rejection::NoPreviousSpec(before.spec.name));
    };
    if rollout.target != previous.template_version || rollout.state != RolloutState::RollbackStarted
    {
        return Err(Rejection::StaleTemplate);
    }
    let allocation = allocate::service(state, id, &previous.spec)?;
    let mut after = task_steps::restore(state, &before, previous, allocation);
    after.rollout = Some(Box::new(rollout.clone()));
    after.version = stamp.version();
    after.updated_at = stamp.at;
    touched.service(Some(&before), Some(&after));
    state.put_service(after);
    Ok(())
}
