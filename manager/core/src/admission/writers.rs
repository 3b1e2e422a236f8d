//! Denies a change that gives some data a second writer, or a writer a second task. Writers that run together already
//! can be updated and rolled back.

use muster_types::{
    runs::ServiceRole,
    service::ServiceSpec,
    writer::{DataName, SecondTask},
};

use super::{ChangeExtent, Denial, extent};
use crate::{
    admission::change::Change,
    state::State,
    volumes::{
        writers,
        writers::{SecondWriter, Writer},
    },
};

/// Returns all reasons against the change.
#[must_use]
pub fn denials(state: &State, change: &Change) -> Vec<Denial> {
    let mut denials = Vec::new();
    let mut changed = Vec::new();
    for (before, after) in change.services() {
        // Swarm has run these beside each other.
        let is_imported = after.role == ServiceRole::Held
            || (after.runs.origin().is_some() && !change.is_rollback);
        let Some(writer) = Writer::of(state, after).filter(|_| !is_imported || before.is_some())
        else {
            continue;
        };
        // An update that removes the label withdraws a declaration. A rollback to a spec without it starts no task
        // beside another one that did not run there already.
        let running = before.filter(|before| change.is_rollback || !before.shares_data());
        let second_tasks = added_replicas(state, running, after)
            .into_iter()
            .chain(start_first(state, change, before, after));
        denials.extend(second_tasks.map(|reason| of_second_task(after, reason)));
        changed.push((
            running.and_then(|spec| Writer::despite_label(state, spec)),
            writer,
        ));
    }
    let second_writers = writers::second_writers(state, &changed).into_iter();
    denials.extend(second_writers.map(
        |SecondWriter {
             service,
             holder,
             data,
         }| {
            Denial::SecondWriter {
                service,
                holder,
                data,
            }
        },
    ));
    denials
}

fn of_second_task(spec: &ServiceSpec, reason: SecondTask) -> Denial {
    let service = spec.name.clone();
    let is_kept = |volume: &str| {
        let mut mounts = spec.task.container.mounts.iter();
        mounts.any(|mount| spec.keeps(mount) && mount.data_source() == Some(volume))
    };
    match reason {
        // The user has written no such mount, and cannot change it.
        SecondTask::Replicas(DataName::Volume(volume))
            if is_kept(&volume) && !spec.is_of_project() =>
        {
            Denial::KeptForOneReplica { service, volume }
        }
        SecondTask::Replicas(_) | SecondTask::StartFirst(_) => {
            Denial::SecondTask { service, reason }
        }
    }
}

fn added_replicas(
    state: &State,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<SecondTask> {
    let earlier = before.map(|before| writers::crowded_data(state, before));
    let earlier = earlier.unwrap_or_default();
    let mut crowded = writers::crowded_data(state, after).into_iter();
    let (data, _) =
        crowded.find(|(data, tasks)| earlier.get(data).is_none_or(|had| had < tasks))?;
    Some(SecondTask::Replicas(data))
}

/// The planner stops the old task of an undeclared writer first in any case. So a rollback, a restart and new content
/// of a secret are safe, and only a new spec must not ask for an order that it would not get.
fn start_first(
    state: &State,
    change: &Change,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<SecondTask> {
    let data = after.data_of_start_first()?;
    let is_new_spec = !change.is_rollback
        && after.role == ServiceRole::Ordinary
        && extent(before, after) == ChangeExtent::Spec;
    let had_order = before.is_some_and(|before| before.data_of_start_first().is_some());
    // During the upgrade, only a change that adds a writing task is rejected.
    let is_denied = is_new_spec && (!had_order || state.is_upgraded());
    is_denied.then_some(SecondTask::StartFirst(data))
}
