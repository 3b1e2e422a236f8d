//! The guard's part in the fence. It freezes and thaws the containers that the stamp lists, whatever the daemon does.
//!
//! This duty has a lock of its own, because a guard of an earlier release may still be at work, and does not know it.

use std::{io, path::Path, sync::Arc};

use tokio::time::sleep;

use super::{
    freezer::FenceFreezer,
    stamp::{self, FenceStamp},
};
use crate::{
    clock::{self, Clock},
    executor::Executor,
    guard::{TICK, claim},
};

pub(super) const LOCK_FILE: &str = "fence-guard.lock";

/// Runs until no container is left to fence. Returns immediately if another guard has this duty.
pub(crate) async fn run(
    data_dir: &Path,
    executor: Arc<dyn Executor>,
    clock: Arc<dyn Clock>,
) -> io::Result<()> {
    let path = stamp::path(data_dir);
    if !path.exists() {
        return Ok(());
    }
    let Some(_lock) = claim(data_dir, LOCK_FILE).await? else {
        return Ok(());
    };
    let boot_id = clock::boot_id();
    let mut freezer = FenceFreezer::new(executor);
    let mut latest = None;
    // The file is removed when the node leaves its cluster.
    while path.exists() {
        // The previous stamp applies while the file cannot be read.
        latest = FenceStamp::read(data_dir).or(latest);
        if let Some(stamp) = &latest {
            if stamp.boot_id != boot_id {
                break;
            }
            freezer.apply(&stamp.containers, clock.since_boot());
            if freezer.have_all_exited() {
                break;
            }
        }
        sleep(TICK).await;
    }
    Ok(())
}
