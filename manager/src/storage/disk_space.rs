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
use tokio::{sync::watch, time::Instant};

use crate::platform::{disk::Space, store::Store};

/// Time after a removal in which plans and reports are written too, so its tasks stop.
const REMOVAL_TIME: Duration = Duration::from_mins(2);
/// Part of the journal's reservation that stays for votes, entries on their way, and further removals.
const JOURNAL_MARGIN_BYTES: u64 = 128 << 10;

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

/// Read by components that accept entries.
#[derive(Clone, Debug)]
pub(crate) struct DiskSpace {
    state: watch::Receiver<DiskState>,
    store: Weak<dyn Store>,
    last_removal: Arc<Mutex<Option<Instant>>>,
}

impl DiskSpace {
    pub(crate) fn new(state: watch::Receiver<DiskState>, store: Weak<dyn Store>) -> Self {
        Self {
            state,
            store,
            last_removal: Arc::default(),
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        *self.state.borrow() == DiskState::Full
    }

    /// Returns whether the commands may be written. One that is part of a removal takes the others along, because a
    /// follower cannot skip entries.
    pub(crate) fn admits<'c>(
        &self,
        mut commands: impl Iterator<Item = &'c Command> + Clone,
        bytes: impl FnOnce() -> usize,
    ) -> bool {
        if !self.is_full() {
            return true;
        }
        let mut last_removal = self.last_removal.locked();
        let margin = if commands.clone().any(is_removal) {
            *last_removal = Some(Instant::now());
            JOURNAL_MARGIN_BYTES / 2
        } else if last_removal.is_some_and(|at| at.elapsed() < REMOVAL_TIME)
            && commands.any(follows_removal)
        {
            JOURNAL_MARGIN_BYTES
        } else {
            return false;
        };
        self.store
            .upgrade()
            .is_some_and(|store| bytes() as u64 + margin <= store.reserved_bytes())
    }
}

fn is_removal(command: &Command) -> bool {
    match command {
        Command::UpdateService { spec, .. } => spec.mode.replicas() == Some(0),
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
                | Command::Volumes(VolumeCommand::Begin | VolumeCommand::Remove { .. })
        ),
    }
}

/// A session closes while its description cannot be written.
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
