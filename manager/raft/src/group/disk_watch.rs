//! Watches the free space on this manager's disk, and hands over leadership while the disk is nearly
//! full. [`crate::storage::disk_space`] decides when it is.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::members::Members,
    group::Succession,
    platform::{disk::Disk, store::Store},
    storage::disk_space::{DiskSpace, DiskState, DiskVerdict, judge},
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Interval between attempts to hand over.
const HAND_OVER: Duration = Duration::from_secs(2);

pub(crate) struct Service {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    verdict: watch::Sender<DiskVerdict>,
}

pub(crate) fn new(
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    store: Weak<dyn Store>,
) -> (DiskSpace, Service) {
    let (verdict, state) = watch::channel(DiskVerdict {
        own: disk
            .space(&dir)
            .map_or(DiskState::Enough, |space| judge(DiskState::Enough, space)),
        needs_full_followers: false,
    });
    (DiskSpace::new(state, store), Service { disk, dir, verdict })
}

impl Service {
    pub(crate) async fn run(self, succession: Succession, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.watch(&succession) => {}
        }
    }

    async fn watch(&self, succession: &Succession) {
        let mut ticks = interval(POLL_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut handed_over: Option<Instant> = None;
        let mut before = DiskState::Enough;
        loop {
            ticks.tick().await;
            // If the free space cannot be read, the last verdict stays. The next write to the disk
            // will show the error.
            let now = self
                .disk
                .space(&self.dir)
                .map_or(before, |space| judge(before, space));
            if now != before {
                match now {
                    DiskState::Full => tracing::error!(
                        "the disk of {} is nearly full; this manager takes no changes until there is room",
                        self.dir.display()
                    ),
                    DiskState::Enough => {
                        tracing::info!("the disk has room again; this manager goes on")
                    }
                }
            }
            before = now;
            self.verdict.send_replace(DiskVerdict {
                own: now,
                needs_full_followers: needs_full_followers(&succession.members),
            });
            let due = handed_over.is_none_or(|at| at.elapsed() >= HAND_OVER);
            if now == DiskState::Full && due {
                handed_over = Some(Instant::now());
                // If no other manager can take over, this one continues to lead, and reports why
                // nothing can be changed.
                let _ = succession.hand_over().await;
            }
        }
    }
}

/// A follower counts as full only while it lacks entries, because the leader learns of room by sending them again.
fn needs_full_followers(members: &Members) -> bool {
    let full = members.full_disks();
    if full.is_empty() {
        return false;
    }
    let group = members.now();
    let me = members.me();
    let is_full = |id: &&u64| {
        full.contains(id)
            && group
                .matched
                .get(id)
                .is_some_and(|index| *index < group.last)
    };
    let reachable = group
        .voters
        .iter()
        .filter(|id| group.is_reachable(**id, me));
    let (full, working): (Vec<u64>, Vec<u64>) = reachable.partition(is_full);
    !full.is_empty() && 2 * working.len() <= group.voters.len()
}
