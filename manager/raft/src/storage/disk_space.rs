//! Decides when this manager's disk is nearly full. A manager whose disk is nearly full stops
//! accepting entries early so that acknowledged entries are kept and votes and the like still fit.
//! A leader hands over to another manager. Once there is room again, the manager continues by
//! itself.
//!
//! A removal is the repair, so it may use the space that the journal has reserved.

use std::{
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use muster_core::command::{Command, ImageCommand, OperationCommand, StackCommand, VolumeCommand};
use muster_types::lock::MutexExt;
use openraft::{Entry, EntryPayload};
use tokio::{sync::watch, time::Instant};

use crate::{
    platform::{disk::Space, store::Store},
    raft_types::{TypeConfig, entry},
};

/// Time after a removal in which plans and reports are written too, so its tasks stop.
const REMOVAL_TIME: Duration = Duration::from_mins(2);
/// Parts of the journal's reservation that plans and reports, removals, and the first entries of terms have to leave.
const PLAN_MARGIN_BYTES: u64 = 512 << 10;
const REMOVAL_MARGIN_BYTES: u64 = 64 << 10;
const ELECTION_MARGIN_BYTES: u64 = 16 << 10;

/// Space that is kept free on disks that are not small. Everything that is written between two
/// checks fits in it.
const RESERVE_BYTES: u64 = 32 << 20;
/// On small disks, the reserve is the size of the disk divided by this number.
const RESERVE_SHARE: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskState {
    Enough,
    Full,
}

/// A full disk needs twice the reserve to count as free again so that the verdict does not flap.
pub(crate) fn judge(before: DiskState, space: Space) -> DiskState {
    let reserve = RESERVE_BYTES.min(space.total_bytes / RESERVE_SHARE);
    let needed = match before {
        DiskState::Enough => reserve,
        DiskState::Full => 2 * reserve,
    };
    if space.free_bytes < needed {
        DiskState::Full
    } else {
        DiskState::Enough
    }
}

/// Returns true if the reserve for entries and votes is left after `bytes` more are written.
pub(crate) fn is_left_beside(space: Space, bytes: u64) -> bool {
    let beside = Space {
        free_bytes: space.free_bytes.saturating_sub(bytes),
        ..space
    };
    judge(DiskState::Enough, beside) == DiskState::Enough
}

/// What the last check has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskVerdict {
    pub(crate) own: DiskState,
    /// This manager leads, and has no majority without followers whose disks are full. Other entries would pile up in
    /// front of a removal.
    pub(crate) needs_full_followers: bool,
}

/// Read by components that accept entries.
#[derive(Clone, Debug)]
pub(crate) struct DiskSpace {
    verdict: watch::Receiver<DiskVerdict>,
    store: Weak<dyn Store>,
    last_removal: Arc<Mutex<Option<Instant>>>,
}

impl DiskSpace {
    pub(crate) fn new(verdict: watch::Receiver<DiskVerdict>, store: Weak<dyn Store>) -> Self {
        // The restart may have interrupted a removal.
        let last_removal = (verdict.borrow().own == DiskState::Full).then(Instant::now);
        Self {
            verdict,
            store,
            last_removal: Arc::new(Mutex::new(last_removal)),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.verdict.borrow().own == DiskState::Full
    }

    /// Returns whether the vote and the first entry of a term fit.
    pub(crate) fn can_lead(&self) -> bool {
        !self.is_full() || self.has_reserved(ELECTION_MARGIN_BYTES)
    }

    /// Returns whether a follower may write these entries. It cannot skip any, so one that is part of a removal takes
    /// the others along. So does the first entry of a term, before whose commit the leader serves no request.
    pub(crate) fn admits_entries(&self, entries: &[Entry<TypeConfig>]) -> bool {
        let margins = entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(batch) => batch
                .entries()
                .iter()
                .filter_map(|one| self.margin(&one.command))
                .min(),
            EntryPayload::Blank => Some(ELECTION_MARGIN_BYTES),
            EntryPayload::Membership(_) => None,
        });
        let margin = margins.min();
        !self.is_full()
            || margin
                .is_some_and(|margin| self.has_reserved(entry::exact_len(entries) as u64 + margin))
    }

    /// Returns whether the leader may propose a command of this size.
    pub(crate) fn admits(&self, command: &Command, bytes: usize) -> bool {
        let margin = self.margin(command);
        if self.is_full() {
            margin.is_some_and(|margin| self.has_reserved(bytes as u64 + margin))
        } else {
            margin.is_some() || !self.verdict.borrow().needs_full_followers
        }
    }

    /// Returns the reserved bytes that the command has to leave, or `None` if it may use none. Notes a removal.
    fn margin(&self, command: &Command) -> Option<u64> {
        let mut last_removal = self.last_removal.locked();
        if is_removal(command) {
            *last_removal = Some(Instant::now());
            return Some(REMOVAL_MARGIN_BYTES);
        }
        let is_recent = last_removal.is_some_and(|at| at.elapsed() < REMOVAL_TIME);
        (is_recent && follows_removal(command)).then_some(PLAN_MARGIN_BYTES)
    }

    fn has_reserved(&self, bytes: u64) -> bool {
        self.store
            .upgrade()
            .is_some_and(|store| bytes <= store.reserved_bytes())
    }
}

fn is_removal(command: &Command) -> bool {
    match command {
        Command::UpdateService { spec, .. } => spec.mode.replicas() == Some(0) || spec.is_stopped(),
        Command::Images(command) => matches!(
            **command,
            ImageCommand::Remove { .. } | ImageCommand::Prune(_)
        ),
        // A volume cannot be removed during its operation.
        Command::Volumes(VolumeCommand::Operation(command)) => {
            matches!(**command, OperationCommand::Fail { .. })
        }
        other => matches!(
            other,
            Command::RemoveService { .. }
                | Command::RemoveNetwork { .. }
                | Command::RemoveFile { .. }
                | Command::Stack(StackCommand::Forget { .. })
                | Command::Volumes(VolumeCommand::Remove { .. })
// This comes before any removal in a cluster that has never pinned a volume.
| Command::Volumes(VolumeCommand::Begin)
        ),
    }
}

fn follows_removal(command: &Command) -> bool {
    matches!(
        command,
        Command::Execute { .. }
            | Command::ReportTasks { .. }
            | Command::DescribeNode { .. }
            | Command::Volumes(VolumeCommand::Report { .. })
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(before: DiskState, free_mib: u64, total_mib: u64) -> DiskState {
        judge(
            before,
            Space {
                free_bytes: free_mib << 20,
                total_bytes: total_mib << 20,
            },
        )
    }

    #[test]
    fn a_disk_is_full_before_it_has_nothing_left_and_has_room_well_after() {
        assert_eq!(after(DiskState::Enough, 32, 10_000), DiskState::Enough);
        assert_eq!(after(DiskState::Enough, 31, 10_000), DiskState::Full);
        assert_eq!(after(DiskState::Full, 63, 10_000), DiskState::Full);
        assert_eq!(after(DiskState::Full, 64, 10_000), DiskState::Enough);
        // A small disk keeps a twentieth free.
        assert_eq!(after(DiskState::Enough, 5, 100), DiskState::Enough);
        assert_eq!(after(DiskState::Enough, 4, 100), DiskState::Full);
        assert_eq!(after(DiskState::Full, 10, 100), DiskState::Enough);
    }

    #[test]
    fn a_snapshot_leaves_the_reserve_alone() {
        let beside = |bytes: u64| {
            is_left_beside(
                Space {
                    free_bytes: 100 << 20,
                    total_bytes: 10 << 30,
                },
                bytes << 20,
            )
        };
        assert!(beside(68) && !beside(69) && !beside(200));
    }
}
