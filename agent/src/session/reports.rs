//! The reports of this node's tasks. The outbox holds only the last status of each task. This status
//! covers all earlier ones, because a status only moves forward and keeps what it gathered. The number
//! of tasks therefore limits the size of the outbox, whatever happens.
//!
//! Each session gets every status, because the managers' state may be older than their acknowledgements.
//! [`loops`] decides how often a slot in a crash loop is reported.

mod loops;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use loops::CrashLoops;
pub(crate) use loops::SlotKey;
use muster_types::{
    assignment::TaskReport, id::TaskId, lock::MutexExt, members::CheckResults, task::TaskStatus,
    task_state::TaskState,
};
use tokio::{sync::Notify, time::Instant};

/// Maximum number of reports in one message. A report with full evidence takes about 8 KiB, so a
/// batch stays well under [`muster_types::assignment::AGENT_MESSAGE_BYTES_MAX`].
pub(super) const BATCH_MAX: usize = 256;

/// Interval between two reports of one task if the second changes no decision. Each report is an entry
/// in the managers' log.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct OutboxEntry {
    place: SlotKey,
    report: TaskReport,
    /// Message that carried the report in the current session. `None` if it still has to be sent.
    sent: Option<u64>,
}

/// The last report of a task, and its time.
#[derive(Clone, Copy, Debug)]
struct SentReport {
    at: Instant,
    state: TaskState,
    removed: bool,
    checks: CheckResults,
}

#[derive(Debug, Default)]
struct UnackedReports {
    entries: BTreeMap<TaskId, OutboxEntry>,
    /// The last report of each task that was acknowledged in the current session.
    acked: BTreeMap<TaskId, OutboxEntry>,
    sent: BTreeMap<TaskId, SentReport>,
    loops: CrashLoops,
}

/// Returns whether managers decide something by this state, which is then reported immediately. The
/// other states only show the progress of a task.
fn is_decisive(state: TaskState) -> bool {
    state == TaskState::Ready || state == TaskState::Running || state.is_final()
}

/// Returns the time at which the status may be reported. `None` means immediately.
fn due(status: &TaskStatus, sent: Option<&SentReport>) -> Option<Instant> {
    let sent = sent?;
    let is_news = (status.state, status.removed) != (sent.state, sent.removed);
    if is_news && is_decisive(status.state) {
        None
    } else {
        Some(sent.at + MESSAGE_INTERVAL)
    }
}

impl UnackedReports {
    fn put(&mut self, place: SlotKey, report: TaskReport) {
        self.entries.insert(
            report.task_id,
            OutboxEntry {
                place,
                report,
                sent: None,
            },
        );
    }

    /// Returns the reports that are due, and the time at which the next one will be.
    fn take(&mut self, sequence: u64, now: Instant) -> (Vec<TaskReport>, Option<Instant>) {
        let mut chosen = BTreeSet::new();
        let mut later = None::<Instant>;
        let Self {
            entries,
            acked: _,
            sent,
            loops,
        } = self;
        let waits_until = |entry: &OutboxEntry, sent: Option<&SentReport>, loops: &CrashLoops| {
            let status = &entry.report.status;
            // Traffic follows these results. The intervals of the checks limit their rate.
            if sent.map_or(!status.checks.is_empty(), |sent| {
                sent.checks != status.checks
            }) {
                return None;
            }
            due(status, sent)
                .max(loops.due(entry.place, status, sent, now))
                .filter(|due| *due > now)
        };
        let is_due_now = |(task, entry): &(&TaskId, &OutboxEntry)| {
            entry.sent.is_none()
                && loops.has(entry.place)
                && waits_until(entry, sent.get(task), loops).is_none()
        };
        let mut looped: BTreeMap<SlotKey, Vec<TaskId>> = entries
            .iter()
            .filter(is_due_now)
            .map(|(_, entry)| (entry.place, Vec::new()))
            .collect();
        for (task, entry) in entries.iter().filter(|(_, entry)| entry.sent.is_none()) {
            if let Some(tasks) = looped.get_mut(&entry.place) {
                tasks.push(*task);
                continue;
            }
            match waits_until(entry, sent.get(task), loops) {
                Some(due) => later = Some(later.map_or(due, |later| later.min(due))),
                None if chosen.len() == BATCH_MAX => later = Some(now),
                None => drop(chosen.insert(*task)),
            }
        }
        // All reports of a slot in a crash loop go together. If this batch has no room for them,
        // they go into the next one.
        for (place, tasks) in looped {
            let has_room = chosen.len() + tasks.len() <= BATCH_MAX;
            if has_room {
                loops.sent(place, now);
            } else {
                later = Some(now);
            }
            if has_room || chosen.is_empty() {
                chosen.extend(tasks.into_iter().take(BATCH_MAX));
            }
        }
        let mut taken = Vec::new();
        for (task, entry) in entries.iter_mut().filter(|(task, _)| chosen.contains(task)) {
            let TaskStatus {
                state,
                removed,
                checks,
                ..
            } = entry.report.status;
            sent.insert(
                *task,
                SentReport {
                    at: now,
                    state,
                    removed,
                    checks,
                },
            );
            entry.sent = Some(sequence);
            taken.push(entry.report.clone());
        }
        (taken, later)
    }

    fn ack(&mut self, sequence: u64) {
        let acked = self
            .entries
            .extract_if(.., |_, entry| entry.sent == Some(sequence));
        self.acked.extend(acked);
    }

    /// Makes everything unsent again, but keeps the crash loops. Sessions that break must not
    /// increase the cost of a crash loop.
    fn rewind(&mut self) {
        for (task, entry) in std::mem::take(&mut self.acked) {
            self.entries.entry(task).or_insert(entry);
        }
        self.entries
            .values_mut()
            .for_each(|entry| entry.sent = None);
        self.sent.clear();
    }
}

/// Carries reports from the tasks to the session. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    unacked: Arc<Mutex<UnackedReports>>,
    filled: Arc<Notify>,
}

impl Outbox {
    fn locked(&self) -> MutexGuard<'_, UnackedReports> {
        self.unacked.locked()
    }

    pub(crate) fn put(&self, place: SlotKey, report: TaskReport) {
        self.locked().put(place, report);
        self.filled.notify_one();
    }

    /// Records that a task of the slot failed soon after it began. Call this before the task's exit
    /// is put in.
    pub(crate) fn crashed(&self, place: SlotKey) {
        self.locked().loops.crashed(place, Instant::now());
    }

    /// Records that a task of the slot ran long enough to make up for the failures before it.
    pub(crate) fn ran_stably(&self, place: SlotKey) {
        self.locked().loops.ran_stably(place);
    }

    #[cfg(test)]
    pub(crate) fn is_in_loop(&self, place: SlotKey) -> bool {
        self.locked().loops.has(place)
    }

    /// Removes the reports of a task that the managers do not know.
    pub(crate) fn forget(&self, task: TaskId) {
        let mut unacked = self.locked();
        unacked.entries.remove(&task);
        unacked.acked.remove(&task);
        unacked.sent.remove(&task);
    }

    /// Returns when a report has been put in since the last call. For one reader.
    pub(crate) async fn filled(&self) {
        self.filled.notified().await;
    }

    /// Returns up to [`BATCH_MAX`] due reports that have not been sent in this session, and the
    /// time at which there are more.
    pub(crate) fn take(&self, sequence: u64) -> (Vec<TaskReport>, Option<Instant>) {
        self.locked().take(sequence, Instant::now())
    }

    /// Returns all unsent reports, due or not so that tests see every status.
    #[cfg(test)]
    pub(crate) fn everything(&self, sequence: u64) -> Vec<TaskReport> {
        let mut unacked = self.locked();
        unacked.sent.clear();
        let loops = std::mem::take(&mut unacked.loops);
        let everything = unacked.take(sequence, Instant::now()).0;
        unacked.loops = loops;
        everything
    }

    /// Confirms the reports of a message that the managers have committed. Changes since the
    /// message was sent stay unconfirmed.
    pub(super) fn ack(&self, sequence: u64) {
        self.locked().ack(sequence);
    }

    /// Prepares for a new session, in which the last report of every task must be sent.
    pub(super) fn rewind(&self) {
        self.locked().rewind();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use muster_types::{
        id::ServiceId,
        task::Slot,
        task_state::TaskState::{Accepted, Failed, Preparing, Ready, Running, Starting},
        time::Timestamp,
        version::Fence,
    };

    fn report(task: u128, state: TaskState) -> TaskReport {
        let status = TaskStatus::new(state, Timestamp::EPOCH, "");
        TaskReport {
            task_id: TaskId::from_bits(task),
            fence: Fence(1),
            status,
        }
    }

    const PLACE: SlotKey = (ServiceId::from_bits(1), Slot::Number(1));

    fn put(unacked: &mut UnackedReports, report: TaskReport) {
        unacked.put(PLACE, report);
    }

    fn take(unacked: &mut UnackedReports, sequence: u64) -> Vec<TaskReport> {
        unacked.take(sequence, Instant::now()).0
    }

    #[test]
    fn progress_reports_wait_up_to_a_second_and_decisive_states_do_not() {
        let mut unacked = UnackedReports::default();
        let begin = Instant::now();
        let mut said = |state, message: &str, after_ms| {
            let mut report = report(1, state);
            report.status.message = message.to_owned();
            put(&mut unacked, report);
            let (sent, later) = unacked.take(1, begin + Duration::from_millis(after_ms));
            (sent.len(), later.map(|at| (at - begin).as_millis()))
        };
        assert_eq!(said(Accepted, "", 0), (1, None));
        assert_eq!(said(Preparing, "", 10), (0, Some(1_000)));
        assert_eq!(
            said(Running, "", 20),
            (1, None),
            "it says all that came before"
        );
        for flap in 1..20 {
            let expected = if flap % 10 == 0 {
                (1, None)
            } else {
                (0, Some(1_020 + flap / 10 * 1_000))
            };
            let after_ms = 20 + u64::try_from(flap).expect("small") * 100;
            assert_eq!(
                said(Running, &format!("{flap}"), after_ms),
                expected,
                "{flap}"
            );
        }
        assert_eq!(said(Failed, "", 1_950), (1, None));
    }

    #[test]
    fn only_the_last_status_is_reported() {
        let mut unacked = UnackedReports::default();
        put(&mut unacked, report(1, Starting));
        put(&mut unacked, report(1, Running));
        assert_eq!(take(&mut unacked, 1), [report(1, Running)]);
        assert_eq!(take(&mut unacked, 2), []);
    }

    #[test]
    fn an_ack_confirms_what_was_sent_and_not_what_came_after() {
        let mut unacked = UnackedReports::default();
        put(&mut unacked, report(1, Running));
        put(&mut unacked, report(2, Running));
        take(&mut unacked, 1);
        put(&mut unacked, report(1, Failed));
        unacked.ack(1);
        assert_eq!(take(&mut unacked, 2), [report(1, Failed)]);
    }

    #[test]
    fn a_new_session_gets_the_last_status_of_every_task() {
        let mut unacked = UnackedReports::default();
        put(&mut unacked, report(1, Running));
        put(&mut unacked, report(2, Running));
        take(&mut unacked, 1);
        unacked.ack(1);
        put(&mut unacked, report(1, Failed));
        unacked.rewind();
        assert_eq!(
            take(&mut unacked, 1),
            [report(1, Failed), report(2, Running)]
        );
    }

    #[test]
    fn a_new_session_gets_what_the_old_one_had_no_ack_for() {
        let mut unacked = UnackedReports::default();
        put(&mut unacked, report(1, Running));
        take(&mut unacked, 1);
        unacked.rewind();
        assert_eq!(take(&mut unacked, 1), [report(1, Running)]);
    }

    #[test]
    fn batches_are_bounded() {
        let mut unacked = UnackedReports::default();
        (0..300).for_each(|task| put(&mut unacked, report(task, Running)));
        assert_eq!(
            (take(&mut unacked, 1).len(), take(&mut unacked, 2).len()),
            (BATCH_MAX, 44)
        );
    }

    /// Returns a place that gives each task a slot of its own.
    fn of_its_own(task: u128) -> SlotKey {
        (ServiceId::from_bits(task), Slot::Number(1))
    }

    #[test]
    fn crash_loops_beyond_a_full_batch_are_in_the_next_one_and_no_slot_is_split() {
        let mut unacked = UnackedReports::default();
        let begin = Instant::now();
        for task in 0..300 {
            unacked.loops.crashed(of_its_own(task), begin);
            unacked.put(of_its_own(task), report(task, Failed));
        }
        // This slot has one task whose id belongs into the first batch and one whose id belongs
        // into the second.
        unacked.put(of_its_own(299), report(0, Failed));
        let (first, later) = unacked.take(1, begin);
        assert_eq!((first.len(), later), (BATCH_MAX, Some(begin)));
        let (second, later) = unacked.take(2, begin);
        assert_eq!((second.len(), later), (300 - BATCH_MAX, None));
        let is_of_last = |sent: &TaskReport| [0, 299].contains(&sent.task_id.bits());
        assert_eq!(second.iter().filter(|sent| is_of_last(sent)).count(), 2);
    }

    #[test]
    fn slot_with_more_than_a_batch_is_still_reported() {
        let mut unacked = UnackedReports::default();
        let begin = Instant::now();
        unacked.loops.crashed(PLACE, begin);
        (0..300).for_each(|task| put(&mut unacked, report(task, Failed)));
        assert_eq!(
            (
                unacked.take(1, begin).0.len(),
                unacked.take(2, begin).0.len()
            ),
            (BATCH_MAX, 44)
        );
    }

    /// Records the reports of tasks and their times in milliseconds. The reader polls after every
    /// event.
    #[derive(Debug)]
    struct ReportRecorder {
        unacked: UnackedReports,
        begin: Instant,
        sequence: u64,
        sent: Vec<(u64, Vec<(u128, TaskState)>)>,
    }

    impl ReportRecorder {
        fn new() -> Self {
            Self {
                unacked: UnackedReports::default(),
                begin: Instant::now(),
                sequence: 0,
                sent: Vec::new(),
            }
        }

        fn at(&self, millis: u64) -> Instant {
            self.begin + Duration::from_millis(millis)
        }

        fn said(&mut self, millis: u64, place: SlotKey, task: u128, state: TaskState) {
            if state == Failed {
                self.unacked.loops.crashed(place, self.at(millis));
            }
            self.unacked.put(place, report(task, state));
            self.poll(millis);
        }

        fn poll(&mut self, millis: u64) -> Option<Instant> {
            self.sequence += 1;
            let (taken, later) = self.unacked.take(self.sequence, self.at(millis));
            self.unacked.ack(self.sequence);
            if !taken.is_empty() {
                let brief = |report: &TaskReport| (report.task_id.bits(), report.status.state);
                self.sent.push((millis, taken.iter().map(brief).collect()));
            }
            later
        }

        /// Polls whenever a report is due, as the session does.
        fn poll_until(&mut self, mut millis: u64, end: u64) {
            while let Some(later) = self.poll(millis).filter(|later| *later < self.at(end)) {
                millis = u64::try_from((later - self.begin).as_millis()).expect("small");
            }
        }
    }

    #[test]
    fn crash_loop_is_reported_once_a_second_with_every_exit() {
        let mut slots = ReportRecorder::new();
        for attempt in 0..5_u64 {
            let task = u128::from(attempt);
            let begin = attempt * 700;
            for (after, state) in [
                (0, Accepted),
                (10, Preparing),
                (100, Ready),
                (200, Running),
                (300, Failed),
            ] {
                slots.poll_until((begin + after).saturating_sub(100), begin + after);
                slots.said(begin + after, PLACE, task, state);
            }
        }
        slots.poll_until(3_100, 60_000);
        let first = [
            (0, (0, Accepted)),
            (100, (0, Ready)),
            (200, (0, Running)),
            (300, (0, Failed)),
        ];
        let looped = [
            (1_300, vec![(1, Failed)]),
            (2_300, vec![(2, Failed), (3, Running)]),
            (3_300, vec![(3, Failed), (4, Failed)]),
        ];
        let all: Vec<_> = first
            .map(|(at, sent)| (at, vec![sent]))
            .into_iter()
            .chain(looped)
            .collect();
        assert_eq!(slots.sent, all);
    }

    #[test]
    fn a_crash_loop_delays_no_other_slots_and_no_later_tasks() {
        let mut slots = ReportRecorder::new();
        let other = (ServiceId::from_bits(1), Slot::Number(2));
        slots.said(0, PLACE, 1, Failed);
        slots.said(10, other, 2, Ready);
        slots.said(20, other, 2, Running);
        slots.said(200_000, PLACE, 3, Ready);
        slots.said(200_010, PLACE, 3, Running);
        let sent: Vec<u64> = slots.sent.iter().map(|(at, _)| *at).collect();
        assert_eq!(sent, [0, 10, 20, 200_000, 200_010]);
    }

    #[test]
    fn progress_reports_do_not_delay_decisive_states() {
        let mut slots = ReportRecorder::new();
        slots.said(0, PLACE, 1, Failed);
        slots.said(900, PLACE, 2, Starting);
        slots.poll_until(900, 1_050);
        slots.said(1_050, PLACE, 2, Running);
        assert_eq!(
            slots.sent,
            [(0, vec![(1, Failed)]), (1_050, vec![(2, Running)])]
        );
        slots.said(1_060, PLACE, 2, Failed);
        slots.said(1_100, PLACE, 3, Starting);
        slots.poll_until(1_100, 2_100);
        slots.said(2_100, PLACE, 4, Preparing);
        slots.poll_until(2_100, 60_000);
        assert_eq!(
            slots.sent[2..],
            [
                (2_050, vec![(2, Failed), (3, Starting)]),
                (4_050, vec![(4, Preparing)])
            ]
        );
    }

    #[test]
    fn the_removal_of_a_container_is_reported_with_the_next_attempt() {
        let mut slots = ReportRecorder::new();
        slots.said(0, PLACE, 1, Failed);
        let mut gone = report(1, Failed);
        gone.status.removed = true;
        put(&mut slots.unacked, gone);
        slots.said(100, PLACE, 2, Ready);
        slots.poll_until(100, 60_000);
        assert_eq!(
            slots.sent,
            [
                (0, vec![(1, Failed)]),
                (1_000, vec![(1, Failed), (2, Ready)])
            ]
        );
    }

    #[test]
    fn new_session_sends_the_unsent_reports_of_a_loop() {
        let mut unacked = UnackedReports::default();
        let begin = Instant::now();
        unacked.loops.crashed(PLACE, begin);
        put(&mut unacked, report(1, Failed));
        assert_eq!(unacked.take(1, begin).0, [report(1, Failed)]);
        put(&mut unacked, report(2, Running));
        let soon = begin + Duration::from_millis(100);
        assert_eq!(unacked.take(2, soon).0, []);
        unacked.rewind();
        let (sent, later) = unacked.take(1, soon);
        assert_eq!(
            (sent, later),
            (Vec::new(), Some(begin + Duration::from_secs(1)))
        );
        assert_eq!(
            unacked.take(2, begin + Duration::from_secs(1)).0,
            [report(1, Failed), report(2, Running)]
        );
    }
}
