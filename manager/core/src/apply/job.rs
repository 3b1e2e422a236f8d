//! Runs of a job, and the successes in them. They are counted here, with the reports, so no
//! change of the leader and no deleted row makes a finished task run again.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    id::NodeId,
    service::{JobRun, Mode, Service, ServiceSpec},
    task::{Slot, Task, Template},
    task_state::TaskState,
    version::TemplateVersion,
};

use super::{EntryStamp, TouchedObjects};
use crate::{migrate::replay, services::constraints, state::State};

/// Returns the first run if `spec` is a job.
pub(super) fn first_run(spec: &ServiceSpec, stamp: EntryStamp) -> Option<Arc<JobRun>> {
    spec.mode
        .is_job()
        .then(|| with_schedule(begun(stamp), spec))
}

fn begun(stamp: EntryStamp) -> Arc<JobRun> {
    Arc::new(JobRun {
        since: TemplateVersion(stamp.position.index),
        started_at: stamp.at,
        completed: BTreeSet::new(),
        schedule: None,
    })
}

/// Returns the spec without the revisions of its secrets and configs if it makes the job run again.
/// The new run gets the newest ones.
pub(super) fn with_newest_files(before: &Service, spec: &ServiceSpec) -> Option<ServiceSpec> {
    let runs_again = before.run.is_some() && !spec.template().has_container_of(&before.template);
    runs_again.then(|| {
        let mut spec = spec.clone();
        let files = &mut spec.task.container.files;
        files.iter_mut().for_each(|file| file.pin = None);
        spec
    })
}

/// Returns the job's run after an update to `template`. The job runs again if its tasks need other
/// containers.
pub(super) fn run_after(
    before: &Service,
    spec: &ServiceSpec,
    template: &Template,
    stamp: EntryStamp,
) -> Option<Arc<JobRun>> {
    let run = before.run.as_ref()?;
    // With a schedule, a change waits for the next run.
    let goes_on = spec.runs.schedule().is_some() || template.has_container_of(&before.template);
    Some(with_schedule(
        if goes_on {
            Arc::clone(run)
        } else {
            begun(stamp)
        },
        spec,
    ))
}

fn with_schedule(mut run: Arc<JobRun>, spec: &ServiceSpec) -> Arc<JobRun> {
    let is_scheduled = spec.runs.schedule().is_some();
    if is_scheduled != run.schedule.is_some() {
        Arc::make_mut(&mut run).schedule = is_scheduled.then(Box::default);
    }
    run
}

/// Counts the job's run as complete, so no task is created for it.
pub(super) fn count_as_complete(state: &State, job: &mut Service) {
    let slots: Vec<Slot> = match job.spec.mode {
        Mode::ReplicatedJob { completions, .. } => (1..=completions).map(Slot::Number).collect(),
        Mode::GlobalJob => {
            let nodes = state.nodes();
            let fitting = nodes.filter(|node| constraints::check(&job.template, node).is_ok());
            fitting.map(|node| Slot::Node(node.id)).collect()
        }
        Mode::Replicated { .. } | Mode::Global => Vec::new(),
    };
    if let Some(run) = job.run.as_mut().filter(|run| run.schedule.is_none()) {
        Arc::make_mut(run).completed = slots.into_iter().collect();
    }
}

/// Counts a task of the present run that has succeeded. This includes a task that was given up with
/// its node and reports its exit late. Its replacement is then stopped.
/// A schedule also records the slots that have not succeeded yet.
pub(super) fn count(state: &mut State, task: &Task, touched: &mut TouchedObjects) {
    let Some(before) = state.service(task.service_id) else {
        return;
    };
    let Some(run) = before.run.as_deref() else {
        return;
    };
    let is_complete = task.status.state == TaskState::Complete;
    let has_begun = replay::tracks_unfinished_slots(state)
        && before
            .schedule()
            .is_some_and(|schedule| !schedule.unfinished.contains(&task.slot));
    if !run.has(task) || run.completed.contains(&task.slot) || !(is_complete || has_begun) {
        return;
    }
    let mut run = run.clone();
    run.completed.extend(is_complete.then_some(task.slot));
    match &mut run.schedule {
        Some(schedule) if is_complete => _ = schedule.unfinished.remove(&task.slot),
        Some(schedule) => _ = schedule.unfinished.insert(task.slot),
        None => {}
    }
    // The version stays the same. A user's update is not rejected because a task terminated meanwhile.
    let after = Service {
        run: Some(Arc::new(run)),
        ..before.clone()
    };
    touched.service(Some(before), Some(&after));
    state.put_service(after);
}

/// Forgets the successes on a node that has left the cluster. It does not come back.
pub(super) fn forget_node(state: &mut State, node: NodeId, touched: &mut TouchedObjects) {
    let has_run_there = |service: &&Service| {
        let run = service.run.as_deref();
        run.is_some_and(|run| run.completed.contains(&Slot::Node(node)))
    };
    let services: Vec<Service> = state.services().filter(has_run_there).cloned().collect();
    for before in services {
        let mut after = before.clone();
        if let Some(run) = after.run.as_mut() {
            Arc::make_mut(run).completed.remove(&Slot::Node(node));
        }
        touched.service(Some(&before), Some(&after));
        state.put_service(after);
    }
}
