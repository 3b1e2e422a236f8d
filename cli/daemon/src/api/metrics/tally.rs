//! Counts failures and restarts of tasks, which the replicated state forgets.
//!
//! A manager counts while it leads. Each event is therefore counted once in the whole cluster, and the sum
//! over all managers is right after a change of leader, too.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    mem,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_core::state::State;
use muster_manager::Handle;
use muster_raft::{changes::ChangeScope, replica::Replica};
use muster_types::{
    id::{ServiceId, TaskId},
    lock::MutexExt,
    task::{Slot, Task},
    task_state::TaskState,
    version::TemplateVersion,
};
use tokio::time::sleep;

use super::{
    exposition::Exposition,
    services::{OTHERS, SERVICES_MAX, split},
};

/// Interval between passes over the state. It limits the cost while much changes. A failed task is remembered
/// longer, unless the cluster keeps no history.
const INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, Default)]
pub(super) struct Tally(Arc<Mutex<Totals>>);

/// Numbers since the daemon started. Services are known by name so that one that was removed and created
/// again continues its numbers.
#[derive(Debug, Default)]
struct Totals {
    by_name: BTreeMap<String, Counts>,
    others: Counts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Counts {
    failures: u64,
    restarts: u64,
}

/// Events that were counted before, by the tasks that show them.
#[derive(Debug, Default)]
struct CountedEvents(BTreeMap<ServiceId, SeenService>);

#[derive(Debug, Default)]
struct SeenService {
    failed: BTreeSet<TaskId>,
    /// Number of restarts of each slot since its template changed. Slots without restarts are left out.
    restarts: BTreeMap<Slot, (TemplateVersion, u32)>,
}

impl Tally {
    /// Counts whenever this manager leads, until the future is dropped.
    pub(super) async fn follow(&self, manager: &Handle) {
        let replica = manager.replica();
        let mut leadership = replica.leadership();
        loop {
            let leads = leadership.wait_for(|now| now.leading().is_some()).await;
            let Ok(term) = leads.map(|now| now.leading()) else {
                // The manager has exited.
                return pending().await;
            };
            // Earlier leaders have counted what happened in their terms.
            if replica.barrier().await.is_ok() {
                tokio::select! {
                    () = self.count(replica) => {}
                    _ = leadership.wait_for(|now| now.leading() != term) => {}
                }
            }
            sleep(INTERVAL).await;
        }
    }

    /// Counts all events from now on. Never returns.
    async fn count(&self, replica: &Replica) {
        let changes = replica.watch();
        let mut seen = CountedEvents::default();
        let mut is_first = true;
        loop {
            let changed = changes.changed().await;
            {
                let state = replica.read(State::clone);
                let news = seen.observe(&state, &changed);
                // The first pass finds what happened before.
                if !mem::take(&mut is_first) {
                    self.totals().add(&state, news);
                }
            }
            sleep(INTERVAL).await;
        }
    }

    fn totals(&self) -> MutexGuard<'_, Totals> {
        self.0.locked()
    }

    pub(super) fn write(&self, out: &mut Exposition, state: &State) {
        let (listed, others) = split(state);
        let totals = self.totals();
        let of = |name: &str| totals.by_name.get(name).copied().unwrap_or_default();
        let named = listed
            .iter()
            .map(|service| (&*service.spec.name, of(&service.spec.name)));
        let mut rows: Vec<(&str, Counts)> = named.collect();
        if !others.is_empty() || totals.others != Counts::default() {
            rows.push((OTHERS, totals.others));
        }
        let help = "Tasks of the service that exited with an error or could not start. Each manager counts while it \
                    leads, since its daemon started. Add up the managers.";
        let mut failures = out.counter("muster_service_task_failures_total", help);
        for (service, counts) in &rows {
            failures.add(&[("service", service)], counts.failures);
        }
        let help = "Tasks of the service that were started because the one before exited by itself. Each manager \
                    counts while it leads, since its daemon started. Add up the managers.";
        let mut restarts = out.counter("muster_service_task_restarts_total", help);
        for (service, counts) in &rows {
            restarts.add(&[("service", service)], counts.restarts);
        }
    }
}

impl Totals {
    fn add(&mut self, state: &State, news: Vec<(ServiceId, Counts)>) {
        if news.is_empty() {
            return;
        }
        let own: BTreeMap<ServiceId, &str> = split(state)
            .0
            .iter()
            .map(|service| (service.id, &*service.spec.name))
            .collect();
        if self.by_name.len() > 2 * SERVICES_MAX {
            self.by_name
                .retain(|name, _| state.service_named(name).is_some());
        }
        for (service, new) in news {
            let counts = match own.get(&service) {
                Some(name) => self.by_name.entry((*name).to_owned()).or_default(),
                None if state.service(service).is_some() => &mut self.others,
                // The service was removed. Its last tasks are of no interest.
                None => continue,
            };
            counts.failures += new.failures;
            counts.restarts += new.restarts;
        }
    }
}

impl CountedEvents {
    /// Returns the events of the changed services since the last pass.
    fn observe(&mut self, state: &State, changed: &ChangeScope) -> Vec<(ServiceId, Counts)> {
        let services: Vec<ServiceId> = match changed {
            ChangeScope::Everything => state.service_ids().collect(),
            ChangeScope::Some(touched) => touched.services.iter().copied().collect(),
        };
        let mut news = Vec::new();
        for id in services {
            let tasks: Vec<&Task> = state.tasks_of_service(id).collect();
            if tasks.is_empty() {
                self.0.remove(&id);
                continue;
            }
            let counts = self.0.entry(id).or_default().observe(&tasks);
            if counts != Counts::default() {
                news.push((id, counts));
            }
        }
        news
    }
}

impl SeenService {
    /// `tasks` are in order of slot.
    fn observe(&mut self, tasks: &[&Task]) -> Counts {
        let failed = tasks.iter().filter(|task| has_failed(task));
        let failed: BTreeSet<TaskId> = failed.map(|task| task.id).collect();
        let mut counts = Counts {
            failures: failed.difference(&self.failed).map(|_| 1).sum(),
            restarts: 0,
        };
        self.failed = failed;
        let mut restarts = BTreeMap::new();
        for slot in tasks.chunk_by(|one, other| one.slot == other.slot) {
            let newest = slot.iter().max_by_key(|task| (task.created_at, task.id));
            let Some(task) = newest.filter(|task| task.restarts.attempts > 0) else {
                continue;
            };
            let version = task.template_version;
            let attempts = task.restarts.attempts;
            let known = self.restarts.get(&task.slot);
            // The number begins again with each template.
            let before = known.filter(|(of, before)| *of == version && *before <= attempts);
            counts.restarts += u64::from(attempts - before.map_or(0, |(_, before)| *before));
            restarts.insert(task.slot, (version, attempts));
        }
        self.restarts = restarts;
        counts
    }
}

fn has_failed(task: &Task) -> bool {
    // The outcome of an orphaned task is unknown.
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

#[cfg(test)]
mod tests {
    use muster_core::{action::Action, command::Command};
    use muster_types::{
        assignment::TaskReport, id::NodeId, restart::RestartRecord, task::TaskStatus,
        task_state::DesiredState, time::Timestamp, version::Term,
    };

    use super::*;
    use crate::api::metrics::tests::{cluster_of, run};

    /// Finishes the task, which was assigned by the command before the last one.
    fn fail(state: &mut State, task_id: TaskId) {
        let fence = state.task(task_id).expect("a task").fence;
        let status = TaskStatus::new(TaskState::Failed, Timestamp::EPOCH, "");
        let report = TaskReport {
            task_id,
            fence,
            status,
        };
        let reports = vec![(NodeId::from_bits(1), report)];
        run(state, Command::ReportTasks { reports });
    }

    /// Starts the next task in the first slot.
    fn restart(state: &mut State, service_id: ServiceId, id: TaskId, attempts: u32) {
        let slot = Slot::Number(1);
        let service = state.service(service_id).expect("a service");
        let next = Action::CreateTask {
            id,
            service_id,
            slot,
            slot_version: state.slot_version(service_id, slot),
            template_version: service.template_version,
            desired: DesiredState::Running,
            start_after: None,
            restarts: RestartRecord {
                attempts,
                ..RestartRecord::default()
            },
            placement: Ok(NodeId::from_bits(1)),
            grants: Vec::new(),
            volumes: Vec::new(),
        };
        let term = Term(1);
        let actions = vec![next];
        run(state, Command::Execute { term, actions });
    }

    #[test]
    fn each_failure_and_each_restart_counts_once() {
        let mut state = cluster_of(2);
        let mut seen = CountedEvents::default();
        let mut observe = |state: &State| seen.observe(state, &ChangeScope::Everything);
        let service = ServiceId::from_bits(1);
        let others = 1_000_u128;
        let first = state.tasks_of_service(service).next().expect("a task").id;
        assert_eq!(observe(&state), []);
        let counts = |failures, restarts| {
            let counts = Counts { failures, restarts };
            vec![(service, counts)]
        };
        fail(&mut state, first);
        assert_eq!(observe(&state), counts(1, 0));
        assert_eq!(observe(&state), []);
        let second = TaskId::from_bits(others);
        let third = TaskId::from_bits(others + 1);
        restart(&mut state, service, second, 1);
        assert_eq!(observe(&state), counts(0, 1));
        // Two more attempts between two passes, of which only the last one is left.
        fail(&mut state, second);
        restart(&mut state, service, third, 3);
        assert_eq!(observe(&state), counts(1, 2));
        assert_eq!(observe(&state), []);
    }

    #[test]
    fn the_numbers_of_a_removed_service_are_kept() {
        let mut state = cluster_of(1);
        let mut totals = Totals::default();
        let id = ServiceId::from_bits(1);
        let new = Counts {
            failures: 2,
            restarts: 1,
        };
        totals.add(&state, vec![(id, new)]);
        run(&mut state, Command::RemoveService { id });
        totals.add(&state, vec![(id, new)]);
        assert_eq!(totals.others, Counts::default());
        assert_eq!(totals.by_name, BTreeMap::from([("web-1".to_owned(), new)]));
    }
}
