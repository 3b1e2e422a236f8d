//! Slots in a crash loop, whose tasks fail soon after they began. Each attempt is a task of its own
//! with a handful of statuses, and each status that is reported is an entry in the managers' log.
//! After the first such failure, everything about the slot is therefore reported together, once in
//! [`RestartPolicy::LOOP_REPORT_INTERVAL`]. Statuses in between are not reported, because the last status
//! covers them. The managers allow for this delay when a rollout watches the slot.
//!
//! Only the outbox uses this module. The tasks notify it about failures and stable runs. The loops
//! are not stored, so a restarted agent learns of a loop when it meets it.

use std::{collections::BTreeMap, time::Duration};

use muster_types::{
    id::ServiceId,
    restart::RestartPolicy,
    task::{Slot, TaskStatus},
};
use tokio::time::Instant;

use super::{SentReport, is_decisive};

/// Delay for mere messages, and for the removal of a container, if there is nothing else to report.
/// They wait longer so that they do not take the turn of a state that managers decide by.
const LOOP_MESSAGE_INTERVAL: Duration = Duration::from_secs(2);

/// A slot of a service on this node.
pub(crate) type SlotKey = (ServiceId, Slot);

#[derive(Debug)]
struct CrashRecord {
    at: Instant,
    /// Time of the last report about the slot.
    sent: Option<Instant>,
}

/// Limited by the number of failures within [`RestartPolicy::LOOP_MEMORY`].
#[derive(Debug, Default)]
pub(super) struct CrashLoops(BTreeMap<SlotKey, CrashRecord>);

impl CrashLoops {
    pub(super) fn crashed(&mut self, place: SlotKey, now: Instant) {
        self.0
            .retain(|_, crash| crash.at + RestartPolicy::LOOP_MEMORY > now);
        self.0
            .entry(place)
            .or_insert(CrashRecord {
                at: now,
                sent: None,
            })
            .at = now;
    }

    pub(super) fn ran_stably(&mut self, place: SlotKey) {
        self.0.remove(&place);
    }

    pub(super) fn has(&self, place: SlotKey) -> bool {
        self.0.contains_key(&place)
    }

    /// Returns the time at which the current status of a task may be reported. `None` means
    /// immediately. `sent` is the last report of that task.
    pub(super) fn due(
        &self,
        place: SlotKey,
        status: &TaskStatus,
        sent: Option<&SentReport>,
        now: Instant,
    ) -> Option<Instant> {
        let crash = self
            .0
            .get(&place)
            .filter(|crash| crash.at + RestartPolicy::LOOP_MEMORY > now)?;
        let decides =
            is_decisive(status.state) && sent.is_none_or(|sent| sent.state != status.state);
        let delay = if decides {
            RestartPolicy::LOOP_REPORT_INTERVAL
        } else {
            LOOP_MESSAGE_INTERVAL
        };
        crash.sent.map(|sent| sent + delay)
    }

    pub(super) fn sent(&mut self, place: SlotKey, now: Instant) {
        if let Some(crash) = self.0.get_mut(&place) {
            crash.sent = Some(now);
        }
    }
}
