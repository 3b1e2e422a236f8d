//! Applies settings that do not affect the container, such as the restart policy, to running tasks.
//! The tasks continue to run.
//!
//! Each rollout begins here. A finished rollout returns here for nodes that took no new task
//! before. A task whose container is also valid for the new template switches to that template in
//! place. Its node has to meet the additional requirements of the new template: a constraint, a
//! reservation, fewer replicas per node. If it does not, the slot is recorded in the rollout as
//! unfit and is replaced like any other.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    rollout::Rollout,
    service::Service,
    task::{Slot, Task, Template},
    task_state::{DesiredState, TaskState},
    version::TemplateVersion,
};

use super::{pass::PlanPass, slot_state};
use crate::{assign, state::State};

/// Switches tasks to the new template. Returns whether anything was changed. If so, the rest of the
/// service is planned once the change is applied.
pub(super) fn keep_containers(pass: &mut PlanPass<'_, '_>, service: &Service) -> bool {
    let state = pass.draft.state();
    let is_on = |rollout: &&Rollout| {
        rollout.state.is_moving() || crate::services::predicates::is_over(rollout)
    };
    let Some(record) = service.rollout.as_deref().filter(is_on) else {
        return false;
    };
    if !has_older_tasks(state, service) {
        return false;
    }
    let cluster = state
        .cluster()
        .map(|cluster| cluster.spec.clone())
        .unwrap_or_default();
    let mut demands: BTreeMap<TemplateVersion, Option<Template>> = BTreeMap::new();
    let is_of_target = |task: &Task| task.template_version == service.template_version;
    let mut replicas = replicas_where(pass, service, is_of_target);
    let is_of_previous = |version| {
        service
            .previous
            .as_deref()
            .is_some_and(|previous| previous.template_version == version)
    };
    let mut next = record.clone();
    let mut kept = false;
    for task in state.tasks_of_service(service.id) {
        if task.template_version == service.template_version
            || next.unfit.contains(&task.slot)
            || !has_container(pass, task)
        {
            continue;
        }
        if pass.draft.is_full() {
            pass.put_off.insert(service.id);
            pass.again.insert(service.id);
            return true;
        }
        let beyond = demands
            .entry(task.template_version)
            .or_insert_with(|| demands_beyond(&cluster, &task.template, &service.template));
        let (Some(beyond), Some(node)) = (beyond, task.node_id) else {
            continue;
        };
        let there = replicas.entry(node).or_default();
        if is_within(beyond, there, task.slot)
            && pass.placer.would_hold(&pass.draft, service, beyond, task)
        {
            there.insert(task.slot);
            pass.draft
                .change_template(task.id, service.template_version);
            kept = true;
            // The task was a canary of an earlier update that was never promoted.
            if crate::services::predicates::waits_for_canaries(service)
                && !is_of_previous(task.template_version)
            {
                next.canaries.insert(task.slot);
            }
        } else {
            next.unfit.insert(task.slot);
        }
    }
    let changed = kept || next != *record;
    if next != *record {
        pass.draft.set_rollout(service.id, next);
    }
    if changed {
        pass.put_off.insert(service.id);
        pass.again.insert(service.id);
    }
    changed
}

/// Switches the unfinished tasks of a job to its present template, which is valid for all containers
/// of the run. A failed task is then followed by another one as the new restart policy says. A task that
/// has not started is stopped if its node does not meet the requirements of the new template. Its slot
/// gets another one. Returns whether anything was changed.
pub(super) fn follow_run(pass: &mut PlanPass<'_, '_>, service: &Service) -> bool {
    let state = pass.draft.state();
    let Some(run) = service
        .run
        .as_ref()
        .filter(|_| has_older_tasks(state, service))
    else {
        return false;
    };
    let mut changed = false;
    let mut replicas = replicas_where(pass, service, |task| run.has(task));
    for task in state.tasks_of_service(service.id) {
        let is_wanted = pass
            .draft
            .task(task.id)
            .is_some_and(|row| row.desired <= DesiredState::Running);
        if !is_wanted
            || !run.has(task)
            || run.schedule.is_some() && !service.template.has_container_of(&task.template)
            || task.template_version == service.template_version
            || task.status.state == TaskState::Complete
        {
            continue;
        }
        changed = true;
        if pass.draft.is_full() {
            break;
        }
        let has_started = task.status.state >= TaskState::Starting;
        let there = task.node_id.filter(|_| !has_started);
        let there = there.map(|node| replicas.entry(node).or_default());
        let stays = there.is_none_or(|there| {
            let fits = is_within(&service.template, there, task.slot)
                && pass
                    .placer
                    .would_hold(&pass.draft, service, &service.template, task);
            if !fits {
                there.remove(&task.slot);
            }
            fits
        });
        if stays {
            pass.draft
                .change_template(task.id, service.template_version);
        } else {
            pass.draft.retire(task.id);
        }
    }
    if changed {
        pass.put_off.insert(service.id);
        pass.again.insert(service.id);
    }
    changed
}

/// Returns whether the node may have a task of this slot beside those of the slots `there`.
fn is_within(template: &Template, there: &BTreeSet<Slot>, slot: Slot) -> bool {
    let max = template.spec.placement.max_replicas_per_node;
    max.is_none_or(|max| {
        let others = there.iter().filter(|other| **other != slot).count();
        others < usize::try_from(max).unwrap_or(usize::MAX)
    })
}

/// Returns whether a task that should run has another template than the current one.
fn has_older_tasks(state: &State, service: &Service) -> bool {
    let counts = state.counts_of_service(service.id);
    counts.is_some_and(|of| {
        of.versions
            .keys()
            .any(|known| *known != service.template_version)
    })
}

/// Returns whether the task has finished, or has a container that a replacement would cost. A task
/// that failed, or that is held back after a failure, is excluded: the rollout tries it again
/// immediately.
fn has_container(pass: &PlanPass<'_, '_>, task: &Task) -> bool {
    let is_wanted = pass
        .draft
        .task(task.id)
        .is_some_and(|row| row.desired <= DesiredState::Running);
    let is_held_back = task.desired == DesiredState::Ready && task.start_after.is_some();
    is_wanted
        && if task.status.state.is_final() {
            slot_state::has_finished(task)
        } else {
            !is_held_back
        }
}

/// Returns the slots that have an active task of these on each node.
fn replicas_where(
    pass: &PlanPass<'_, '_>,
    service: &Service,
    counts: impl Fn(&Task) -> bool,
) -> BTreeMap<NodeId, BTreeSet<Slot>> {
    let mut replicas: BTreeMap<NodeId, BTreeSet<Slot>> = BTreeMap::new();
    let rows = pass.draft.state().tasks_of_service(service.id);
    for task in rows.filter(|task| task.is_active() && counts(task)) {
        if let Some(node) = task.node_id {
            replicas.entry(node).or_default().insert(task.slot);
        }
    }
    replicas
}

/// Returns the new template, reduced to what it requires of a node beyond the old one. None if it
/// needs another container.
fn demands_beyond(cluster: &ClusterSpec, old: &Template, new: &Template) -> Option<Template> {
    let limits = |template: &Template| assign::limits_of_task(cluster, &template.spec);
    if !new.can_keep_container_of(old) || limits(old) != limits(new) {
        return None;
    }
    Some(Template {
        spec: new.spec.demands_beyond(&old.spec),
        host_ports: Vec::new(),
    })
}
