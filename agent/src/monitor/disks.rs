//! Reports the disks of the daemon and of the engine when they are nearly full, with their largest users.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use muster_proto::v1::volume_request::ListFormer;
use muster_types::observation::{DiskUser, FullDisk};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use super::HostMonitor;
use crate::volumes::measure;

const INTERVAL: Duration = Duration::from_secs(5);
/// The engine's directories are looked up once a minute.
const PASSES_PER_LOOKUP: u64 = 12;
/// A disk is nearly full from this share on, unless it is so large that the rest is plenty.
const USED_PERCENT_MIN: u64 = 85;
const PLENTY_BYTES: u64 = 10 << 30;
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

impl HostMonitor {
    pub(super) async fn watch_disks(&self) {
        let mut of_engine = Vec::new();
        let mut users = DiskUsers::default();
        let mut due = Instant::now();
        for pass in 0_u64.. {
            if pass.is_multiple_of(PASSES_PER_LOOKUP)
                && let Ok(Some(dirs)) = timeout(INTERVAL, self.engine_directories()).await
            {
                of_engine = dirs;
            }
            // The last directory of a device names it.
            let dirs = of_engine
                .iter()
                .map(PathBuf::as_path)
                .chain(self.agent.dir.parent());
            let full: BTreeMap<_, _> = dirs
                .filter_map(|dir| Some((device(dir)?, if_full(dir)?)))
                .collect();
            // The measurement can take minutes.
            self.publish(|all| &mut all.full_disks, with_users(&full, &users));
            if full.is_empty() {
                users = DiskUsers::default();
                due = Instant::now();
            } else if due <= Instant::now() {
                let began = Instant::now();
                users = self
                    .disk_users(&full, of_engine.first().and_then(|dir| device(dir)))
                    .await;
                due = began + began.elapsed() * REST_FACTOR;
                self.publish(|all| &mut all.full_disks, with_users(&full, &users));
            }
            sleep(INTERVAL).await;
        }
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

    async fn disk_users(
        &self,
        full: &BTreeMap<u64, FullDisk>,
        of_containers: Option<u64>,
    ) -> DiskUsers {
        let mut users = DiskUsers::default();
        for (task, container) in self.directory.all() {
            if let Some(device) = of_containers.filter(|device| full.contains_key(device))
                && let Ok(bytes) = self.executor.written_bytes(&container).await
            {
                let sum = users
                    .current
                    .entry((device, DiskUser::Service(task.service_name.clone())))
                    .or_default();
                *sum = sum.saturating_add(bytes);
            }
        }
        let Some(store) = self.executor.volumes() else {
            return users;
        };
        for volume in store.list().await.unwrap_or_default() {
            if let Some(data) = volume.data
                && let Some(device) = device(&data).filter(|device| full.contains_key(device))
                && let Ok(Some(size)) = spawn_blocking(move || measure(&data, usize::MAX)).await
            {
                users.current.insert(
                    (device, DiskUser::Volume(volume.name)),
                    size.allocated_bytes,
                );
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

fn if_full(dir: &Path) -> Option<FullDisk> {
    let disk = nix::sys::statvfs::statvfs(dir).ok()?;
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
        path: dir.display().to_string(),
        used_percent,
        is_of_inodes: !lacks_space,
        users: Vec::new(),
        former_data: Vec::new(),
    })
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
