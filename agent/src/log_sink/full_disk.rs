//! Detects that the disk of Docker Engine's logs is full. The engine then drops lines, and its API reports nothing.

use std::{path::Path, sync::Arc};

use nix::sys::statvfs::statvfs;
use tokio::{sync::Notify, time::sleep};

use super::FLUSH_INTERVAL;
use crate::executor::Executor;

pub(super) const NOTICE: &str =
    "the disk of Docker Engine is full; log lines may be lost until it has free space";
/// File systems reject writes before their last block is used.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// Notifies once each time that the disk becomes full.
pub(super) async fn watch(executor: Arc<dyn Executor>, filled: Arc<Notify>) {
    let mut dir = None;
    let mut was_full = false;
    loop {
        if dir.is_none() {
            dir = executor.lossy_log_directory().await;
        }
        if dir
            .as_deref()
            .is_some_and(|dir| has_filled(dir, &mut was_full))
        {
            filled.notify_one();
        }
        sleep(FLUSH_INTERVAL).await;
    }
}

fn has_filled(dir: &Path, was_full: &mut bool) -> bool {
    statvfs(dir).is_ok_and(|disk| {
        let is_full = disk.blocks_free().saturating_mul(disk.fragment_size()) < FREE_BYTES_MIN;
        !std::mem::replace(was_full, is_full) && is_full
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_reported_once_until_it_has_space() {
        // procfs has no free blocks.
        let full = Path::new("/proc");
        let free = std::env::temp_dir();
        let mut was_full = false;
        let reports = [full, full, free.as_path(), full].map(|dir| has_filled(dir, &mut was_full));
        assert_eq!(reports, [true, false, false, true]);
    }
}
