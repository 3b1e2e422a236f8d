//! Reads the free space of each watched disk, and tries a write there.
//!
//! Each probe has a thread of its own, and a disk has one probe at a time. So a disk that hangs costs one thread.

use std::{collections::BTreeMap, path::Path, time::Duration};

use muster_files::{TrialWrite, trial_write};
use muster_types::{
    observation::{DiskFault, FailedDisk, FullDisk},
    volume::FORMER_DATA_VOLUME,
};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

use super::places::{WatchedDisk, WatchedDisks};
use crate::executor::volumes::is_unnamed;

/// A disk is nearly full from this share on, unless it is so large that the rest is plenty.
const USED_PERCENT_MIN: u64 = 85;
const PLENTY_BYTES: u64 = 10 << 30;
/// Interval between two trials on a disk that works. Each one costs a write to its journal.
const TRIAL_INTERVAL: Duration = Duration::from_secs(15);
/// A pass waits this long for its probes. Later results count in a later pass.
const PASS_MAX: Duration = Duration::from_secs(1);
/// A disk hangs if its probe takes this long. The snapshot of a virtual machine freezes it for some seconds.
const HANGS_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct DiskProber {
    by_device: BTreeMap<u64, DiskState>,
}

#[derive(Debug, Default)]
struct DiskState {
    /// The probe that runs, and its start.
    probe: Option<(oneshot::Receiver<DiskReading>, Instant)>,
    last_trial: Option<Instant>,
    /// A trial has passed since this daemon began to watch the disk.
    was_writable: bool,
    full: Option<FullDisk>,
    fault: Option<DiskFault>,
}

#[derive(Debug)]
struct DiskReading {
    full: Option<FullDisk>,
    /// `None` if no trial was due.
    trial: Option<TrialWrite>,
}

impl DiskProber {
    /// Returns the disks that are nearly full, by device, and those that have failed.
    pub(super) async fn pass(
        &mut self,
        disks: &WatchedDisks,
    ) -> (BTreeMap<u64, FullDisk>, Vec<FailedDisk>) {
        self.by_device
            .retain(|device, _| disks.by_device.contains_key(device));
        for (device, disk) in &disks.by_device {
            self.by_device.entry(*device).or_default().begin(disk);
        }
        let deadline = Instant::now() + PASS_MAX;
        let mut full = BTreeMap::new();
        let mut failed = Vec::new();
        for (device, disk) in &disks.by_device {
            let state = self.by_device.entry(*device).or_default();
            state.finish(disk, deadline).await;
            full.extend(state.full.clone().map(|reading| (*device, reading)));
            failed.extend(state.fault.map(|fault| describe(disk, fault)));
        }
        (full, failed)
    }
}

impl DiskState {
    fn begin(&mut self, disk: &WatchedDisk) {
        if self.probe.is_some() {
            return;
        }
        let is_trial_due = self.fault.is_some()
            || self
                .last_trial
                .is_none_or(|at| at.elapsed() >= TRIAL_INTERVAL);
        let (sender, receiver) = oneshot::channel();
        let disk = disk.clone();
        // If no thread can start, the sender is dropped, and the next pass tries again.
        let _ = std::thread::Builder::new().spawn(move || {
            let _ = sender.send(read(&disk, is_trial_due));
        });
        self.probe = Some((receiver, Instant::now()));
    }

    async fn finish(&mut self, disk: &WatchedDisk, deadline: Instant) {
        let Some((mut receiver, began)) = self.probe.take() else {
            return;
        };
        match timeout_at(deadline, &mut receiver).await {
            Ok(Ok(reading)) => {
                self.full = reading.full;
                if let Some(trial) = reading.trial {
                    self.record(disk, trial);
                }
            }
            Ok(Err(_no_thread)) => {}
            Err(_elapsed) => {
                if began.elapsed() >= HANGS_AFTER {
                    self.fault = Some(DiskFault::Hangs);
                }
                self.probe = Some((receiver, began));
            }
        }
    }

    fn record(&mut self, disk: &WatchedDisk, trial: TrialWrite) {
        self.last_trial = Some(Instant::now());
        self.was_writable |= trial == TrialWrite::Passed;
        let has_writer = disk
            .volumes
            .iter()
            .any(|volume| volume.path_of_writer.is_some());
        self.fault = match trial {
            TrialWrite::TurnedReadOnly => Some(DiskFault::ReadOnly),
            TrialWrite::DeclaredReadOnly if disk.stops_node || self.was_writable && has_writer => {
                Some(DiskFault::ReadOnly)
            }
            TrialWrite::Failed => Some(DiskFault::Errors),
            TrialWrite::Passed
            | TrialWrite::Inconclusive
            | TrialWrite::ReadOnlyMount
            | TrialWrite::DeclaredReadOnly => None,
        };
    }
}

fn describe(disk: &WatchedDisk, fault: DiskFault) -> FailedDisk {
    let names = disk.volumes.iter().map(|volume| volume.name.clone());
    FailedDisk {
        path: disk.shown_path.clone(),
        fault,
        stops_node: disk.stops_node,
        volumes: names
            .filter(|name| !is_unnamed(name) && name != FORMER_DATA_VOLUME)
            .collect(),
    }
}

/// Blocks.
fn read(disk: &WatchedDisk, is_trial_due: bool) -> DiskReading {
    let first = disk.directories.first();
    DiskReading {
        full: first.and_then(|dir| if_full(dir, &disk.shown_path)),
        trial: is_trial_due.then(|| try_directories(disk)),
    }
}

fn try_directories(disk: &WatchedDisk) -> TrialWrite {
    let mut trials = disk.directories.iter().map(|dir| trial_write(dir));
    trials
        .find(|trial| *trial == TrialWrite::Passed || trial.is_unwritable())
        .unwrap_or(TrialWrite::Inconclusive)
}

fn if_full(dir: &Path, shown_path: &str) -> Option<FullDisk> {
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
    // A disk that is declared read-only does not fill up, and images such as squashfs have no free space by design.
    let is_read_only = disk.flags().contains(nix::sys::statvfs::FsFlags::ST_RDONLY);
    if is_read_only && trial_write(dir) == TrialWrite::DeclaredReadOnly {
        return None;
    }
    // As `df` computes it.
    let percent = |all: u64, free: u64, available: u64| {
        let used = all.saturating_sub(free);
        used.saturating_mul(100)
            .div_ceil(used.saturating_add(available).max(1))
    };
    let space = percent(disk.blocks(), disk.blocks_free(), disk.blocks_available());
    let lacks_space = space >= USED_PERCENT_MIN
        && disk.blocks_available().saturating_mul(disk.fragment_size()) < PLENTY_BYTES;
    let used_percent = if lacks_space {
        space
    } else {
        percent(disk.files(), disk.files_free(), disk.files_available())
    };
    (used_percent >= USED_PERCENT_MIN).then(|| FullDisk {
        path: shown_path.to_owned(),
        used_percent,
        is_of_inodes: !lacks_space,
        users: Vec::new(),
        former_data: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::VolumeLocation;

    fn disk_with_writer() -> WatchedDisk {
        WatchedDisk {
            volumes: vec![VolumeLocation {
                name: "db".to_owned(),
                path: "/mnt/db".into(),
                shown_path: "/mnt/db".to_owned(),
                path_of_writer: Some("/proc/7/root/data".into()),
            }],
            ..WatchedDisk::default()
        }
    }

    #[test]
    fn a_disk_that_was_declared_read_only_from_the_start_is_no_fault() {
        let disk = disk_with_writer();
        let mut state = DiskState::default();
        for (trial, fault) in [
            (TrialWrite::DeclaredReadOnly, None),
            (TrialWrite::TurnedReadOnly, Some(DiskFault::ReadOnly)),
            (TrialWrite::Passed, None),
            (TrialWrite::ReadOnlyMount, None),
            (TrialWrite::DeclaredReadOnly, Some(DiskFault::ReadOnly)),
        ] {
            state.record(&disk, trial);
            assert_eq!(state.fault, fault, "{trial:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_probe_without_a_response_is_a_fault_until_it_responds() {
        let disk = disk_with_writer();
        let (sender, receiver) = oneshot::channel();
        let mut state = DiskState {
            probe: Some((receiver, Instant::now())),
            ..DiskState::default()
        };
        state.finish(&disk, Instant::now() + PASS_MAX).await;
        assert_eq!(state.fault, None);
        state.begin(&disk);
        state.finish(&disk, Instant::now() + HANGS_AFTER).await;
        assert_eq!(state.fault, Some(DiskFault::Hangs));
        let reading = DiskReading {
            full: None,
            trial: Some(TrialWrite::Passed),
        };
        sender.send(reading).unwrap();
        state.finish(&disk, Instant::now() + PASS_MAX).await;
        assert_eq!(state.fault, None);
    }
}
