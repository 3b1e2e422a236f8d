//! Sizes of volumes. They are measured only on request, on threads of their own, and the request does not
//! wait for a large volume. It gets the result of an earlier measurement, or none.

use std::{
    collections::{HashMap, HashSet},
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

use muster_types::lock::MutexExt;
use tokio::{sync::oneshot, time::timeout};

/// Maximum wait of a request for new measurements.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// Maximum number of entries of a volume that is measured in the first round. Large volumes follow, and
/// delay no small one.
const SMALL_ENTRIES_MAX: usize = 5_000;

/// A measurement is repeated after this many times its own duration at the earliest.
const REST_FACTOR: u32 = 10;

/// Niceness of the threads. The kernel derives their I/O priority from it.
const NICENESS: i32 = 19;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// Without the holes of sparse files.
    pub(crate) allocated_bytes: u64,
    /// The latest change of any entry, in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
    /// The same by `ctime`, which `cp -p` and `rsync -a` cannot set back.
    pub(crate) changed_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sizes {
    known: Arc<Mutex<HashMap<PathBuf, Measurement>>>,
    /// Held while large volumes are measured, which happens one at a time.
    large: Arc<Mutex<()>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    size: Option<Size>,
    is_running: bool,
    not_before: Option<Instant>,
}

impl Sizes {
    pub(super) fn latest(&self, data: &Path) -> Option<Size> {
        self.known().get(data)?.size
    }

    /// `is_complete` is true if there are no other volumes.
    pub(super) async fn refresh(&self, mut paths: Vec<PathBuf>, is_complete: bool) {
        let now = Instant::now();
        {
            let mut known = self.known();
            if is_complete {
                let all: HashSet<&PathBuf> = paths.iter().collect();
                known.retain(|path, _| all.contains(path));
            }
            paths.retain(|path| {
                let last = known.entry(path.clone()).or_default();
                last.not_before.is_none_or(|at| at <= now)
                    && !std::mem::replace(&mut last.is_running, true)
            });
        }
        let sizes = self.clone();
        let (done, finished) = oneshot::channel::<()>();
        std::thread::spawn(move || {
            let _done = done;
            paths.retain(|path| !sizes.measure(path, SMALL_ENTRIES_MAX));
            if !paths.is_empty() {
                // On Linux, this changes the calling thread only.
                let _ = rustix::process::setpriority_process(None, NICENESS);
                let _turn = sizes.large.locked();
                paths
                    .iter()
                    .for_each(|path| _ = sizes.measure(path, usize::MAX));
            }
        });
        let _ = timeout(WAIT_MAX, finished).await;
    }

    /// Returns false if the volume has more entries.
    fn measure(&self, path: &Path, entries_max: usize) -> bool {
        let began = Instant::now();
        let size = measure(path, entries_max);
        if size.is_none() && entries_max < usize::MAX {
            return false;
        }
        let not_before = Some(Instant::now() + began.elapsed() * REST_FACTOR);
        self.known().insert(
            path.to_owned(),
            Measurement {
                size,
                is_running: false,
                not_before,
            },
        );
        true
    }

    fn known(&self) -> MutexGuard<'_, HashMap<PathBuf, Measurement>> {
        self.known.locked()
    }
}

/// Adds up the files below a directory, without following links. Returns `None` if it cannot be read or has more
/// entries.
pub(crate) fn measure(root: &Path, entries_max: usize) -> Option<Size> {
    let stat = fs::metadata(root).ok()?;
    if !stat.is_file() {
        fs::read_dir(root).ok()?;
    }
    let mut bytes = if stat.is_file() { stat.len() } else { 0 };
    let mut modified = stat.mtime();
    let mut directories = vec![root.to_owned()];
    let mut linked = HashSet::new();
    let mut entries = 0;
    let mut allocated_bytes = stat.blocks() * 512;
    let mut changed = changed_ms(&stat);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            entries += 1;
            if entries > entries_max {
                return None;
            }
            let Ok(found) = entry.metadata() else {
                continue;
            };
            modified = modified.max(found.mtime());
            changed = changed.max(changed_ms(&found));
            if found.is_dir() {
                directories.push(entry.path());
            } else if found.nlink() == 1 || linked.insert(found.ino()) {
                bytes = found.len().saturating_add(bytes);
                allocated_bytes += found.blocks() * 512;
            }
        }
    }
    Some(Size {
        bytes,
        allocated_bytes,
        changed_ms: changed,
        modified_ms: u64::try_from(modified)
            .unwrap_or_default()
            .saturating_mul(1_000),
    })
}

pub(super) fn changed_ms(stat: &fs::Metadata) -> u64 {
    let millis = stat.ctime().saturating_mul(1_000);
    u64::try_from(millis.saturating_add(stat.ctime_nsec() / 1_000_000)).unwrap_or_default()
}
