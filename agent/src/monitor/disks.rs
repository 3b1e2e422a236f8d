//! Watches the disks of the daemon, of the engine and of the volumes. It reports those that take no writes, and those
//! that are nearly full, with their largest users.
//!
//! Three loops find the disks, probe them, and measure their users. None waits for another, so a disk or an engine that
//! hangs delays no report about the others.

mod places;
mod probe;

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use muster_proto::v1::volume_request::ListFormer;
use muster_types::{
    lock::MutexExt,
    observation::{DiskUser, FullDisk},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep, sleep_until},
};

use self::{places::WatchedDisks, probe::DiskProber};
use super::HostMonitor;
use crate::volumes::measure;

const INTERVAL: Duration = Duration::from_secs(5);
/// The disks are looked up once a minute, and when the tasks or the volumes have changed.
const PASSES_PER_LOOKUP: u64 = 12;
const USERS_MAX: usize = 5;
const USER_BYTES_MIN: u64 = 1 << 20;
/// The users are measured again after this many times the duration of the last measurement.
const REST_FACTOR: u32 = 20;

/// Bytes by device and user.
#[derive(Debug, Default)]
struct DiskUsers {
    current: BTreeMap<(u64, DiskUser), u64>,
    /// By the name of the volume.
    former: BTreeMap<(u64, String), u64>,
}

/// What the three loops share.
#[derive(Debug, Default)]
struct DiskWatch {
    disks: watch::Sender<WatchedDisks>,
    /// By device, and without their users.
    full: watch::Sender<BTreeMap<u64, FullDisk>>,
    users: Mutex<DiskUsers>,
}

impl HostMonitor {
    pub(super) async fn watch_disks(&self) {
        let shared = DiskWatch::default();
        tokio::join!(
            self.find_disks(&shared),
            self.probe_disks(&shared),
            self.measure_full_disks(&shared)
        );
    }

    async fn find_disks(&self, shared: &DiskWatch) {
        let of_daemon = self.agent.dir.parent().unwrap_or(&self.agent.dir);
        let mut of_engine = Vec::new();
        let mut volumes = Vec::new();
        // The daemon's disk is watched also if the engine never responds.
        let disks = WatchedDisks::find(of_daemon.to_owned(), Vec::new(), Vec::new()).await;
        shared.disks.send_replace(disks);
        let mut last_users = None;
        for pass in 0_u64.. {
            let running = self.directory.running().into_iter();
            let containers: Vec<_> = running.map(|(_, container)| container).collect();
            let users = Some((containers, self.volumes.names_on_host()));
            if pass.is_multiple_of(PASSES_PER_LOOKUP) || users != last_users {
                last_users = users;
                // An engine on a failed disk may fail too, so its last response stays valid.
                if let Some(dirs) = self.engine_directories().await {
                    of_engine = dirs;
                }
                if let Some(locations) = self.volumes.locations().await {
                    volumes = locations;
                }
                let disks =
                    WatchedDisks::find(of_daemon.to_owned(), of_engine.clone(), volumes.clone());
                shared.disks.send_replace(disks.await);
            }
            sleep(INTERVAL).await;
        }
    }

    async fn probe_disks(&self, shared: &DiskWatch) {
        let mut changes = shared.disks.subscribe();
        let mut prober = DiskProber::default();
        loop {
            let disks = changes.borrow_and_update().clone();
            let (full, failed) = prober.pass(&disks).await;
            self.publish(|all| &mut all.failed_disks, failed);
            shared.full.send_replace(full);
            self.publish_full_disks(shared);
            tokio::select! {
                () = sleep(INTERVAL) => {}
                _ = changes.changed() => {}
            }
        }
    }

    async fn measure_full_disks(&self, shared: &DiskWatch) {
        let mut changes = shared.full.subscribe();
        while changes.changed().await.is_ok() {
            let full = changes.borrow_and_update().clone();
            if full.is_empty() {
                *shared.users.locked() = DiskUsers::default();
                continue;
            }
            let disks = shared.disks.borrow().clone();
            // The measurement can take minutes.
            let began = Instant::now();
            let users = self.disk_users(&full, &disks).await;
            *shared.users.locked() = users;
            self.publish_full_disks(shared);
            let due = began + began.elapsed() * REST_FACTOR;
            tokio::select! {
                () = sleep_until(due) => {}
                _ = changes.wait_for(|now| !now.keys().eq(full.keys())) => {}
            }
        }
    }

    fn publish_full_disks(&self, shared: &DiskWatch) {
        let full = with_users(&shared.full.borrow(), &shared.users.locked());
        self.publish(|all| &mut all.full_disks, full);
    }

    /// Returns the directories of the images and containers, and then that of the volumes.
    async fn engine_directories(&self) -> Option<Vec<PathBuf>> {
        let mut dirs = self.executor.images()?.directories().await.ok()?;
        let volumes = self.executor.volumes()?.list().await.unwrap_or_default();
        dirs.extend(
            volumes
                .iter()
                .find_map(|one| Some(one.data.as_ref()?.ancestors().nth(2)?.to_owned())),
        );
        Some(dirs)
    }

    async fn disk_users(&self, full: &BTreeMap<u64, FullDisk>, disks: &WatchedDisks) -> DiskUsers {
        let mut users = DiskUsers::default();
        for (task, container) in self.directory.all() {
            if let Some(device) = disks
                .of_containers
                .filter(|device| full.contains_key(device))
                && let Ok(bytes) = self.executor.written_bytes(&container).await
            {
                let sum = users
                    .current
                    .entry((device, DiskUser::Service(task.service_name.clone())))
                    .or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
        for (device, disk) in &disks.by_device {
            if !full.contains_key(device) {
                continue;
            }
            for volume in &disk.volumes {
                let path = volume.path.clone();
                if let Ok(Some(size)) = spawn_blocking(move || measure(&path, usize::MAX)).await {
                    users.current.insert(
                        (*device, DiskUser::Volume(volume.name.clone())),
                        size.allocated_bytes,
                    );
                }
            }
        }
        let former = self.volumes.list_former(ListFormer::default()).await;
        for item in former.unwrap_or_default() {
            let path = PathBuf::from(item.path);
            if let Some(device) = device(&path).filter(|device| full.contains_key(device))
                && let Ok(Some(size)) = spawn_blocking(move || measure(&path, usize::MAX)).await
            {
                *users.former.entry((device, item.volume)).or_default() += size.allocated_bytes;
            }
        }
        users
    }
}

fn device(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|found| found.dev())
}

fn with_users(full: &BTreeMap<u64, FullDisk>, all: &DiskUsers) -> Vec<FullDisk> {
    let disks = full.iter().map(|(device, disk)| FullDisk {
        users: largest(&all.current, *device),
        former_data: largest(&all.former, *device),
        ..disk.clone()
    });
    disks.collect()
}

fn largest<User: Clone>(all: &BTreeMap<(u64, User), u64>, device: u64) -> Vec<(User, u64)> {
    let on_device = all
        .iter()
        .filter(|((on, _), bytes)| *on == device && **bytes >= USER_BYTES_MIN);
    let mut users: Vec<_> = on_device
        .map(|((_, user), bytes)| (user.clone(), *bytes >> 20 << 20))
        .collect();
    users.sort_by_key(|(_, bytes)| Reverse(*bytes));
    users.truncate(USERS_MAX);
    users
}
