//! Measures the sizes of volumes and the times of their last changes.
//!
//! Surveys and listings use [`Sizes`], which measures only on request and on threads of its own. A request never waits
//! for a large volume. It gets the result of an earlier measurement, or none. Checks that protect data call [`measure`]
//! directly, so they never see an old result.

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
    /// The space on the disk, which does not include the holes of sparse files.
    pub(crate) allocated_bytes: u64,
    /// The latest `mtime` of any entry, in milliseconds since the Unix epoch.
    pub(crate) modified_ms: u64,
    /// The latest `ctime` of any entry, in the same unit. Tools such as `cp -p` and `rsync -a` cannot set it back.
    pub(crate) changed_ms: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sizes {
    measurements: Arc<Mutex<HashMap<PathBuf, Measurement>>>,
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
        self.measurements().get(data)?.size
    }

    /// Starts the measurements that are due for these paths, and waits a short time for them. If `is_complete`, the
    /// results for all other paths are forgotten.
    pub(super) async fn refresh(&self, paths: Vec<PathBuf>, is_complete: bool) {
        let due_paths = self.begin_due(paths, is_complete);
        let sizes = self.clone();
        let (done, finished) = oneshot::channel::<()>();
        std::thread::spawn(move || {
            // Dropping the sender ends the wait below.
            let _done = done;
            sizes.measure_all(due_paths);
        });
        let _ = timeout(WAIT_MAX, finished).await;
    }

    /// Returns the paths whose measurement is due and not yet running, and marks them as running.
    fn begin_due(&self, paths: Vec<PathBuf>, is_complete: bool) -> Vec<PathBuf> {
        let now = Instant::now();
        let mut measurements = self.measurements();
        if is_complete {
            let existing: HashSet<&PathBuf> = paths.iter().collect();
            measurements.retain(|path, _| existing.contains(path));
        }
        let mut due_paths = Vec::new();
        for path in paths {
            let measurement = measurements.entry(path.clone()).or_default();
            let is_due = measurement.not_before.is_none_or(|time| time <= now);
            if is_due && !measurement.is_running {
                measurement.is_running = true;
                due_paths.push(path);
            }
        }
        due_paths
    }

    /// Measures the small volumes first, and then the large ones at a low priority. Blocks.
    fn measure_all(&self, paths: Vec<PathBuf>) {
        let mut large_paths = Vec::new();
        for path in paths {
            if !self.measure(&path, SMALL_ENTRIES_MAX) {
                large_paths.push(path);
            }
        }
        if large_paths.is_empty() {
            return;
        }
        // On Linux, this changes the calling thread only.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        let _measuring_large = self.large.locked();
        for path in large_paths {
            self.measure(&path, usize::MAX);
        }
    }

    /// Measures a volume and stores the result. With a limit on the entries, it stores nothing and returns false if the
    /// volume exceeds the limit or cannot be read.
    fn measure(&self, path: &Path, entries_max: usize) -> bool {
        let began = Instant::now();
        let size = measure(path, entries_max);
        if size.is_none() && entries_max < usize::MAX {
            return false;
        }
        let not_before = Some(Instant::now() + began.elapsed() * REST_FACTOR);
        self.measurements().insert(
            path.to_owned(),
            Measurement {
                size,
                is_running: false,
                not_before,
            },
        );
        true
    }

    fn measurements(&self) -> MutexGuard<'_, HashMap<PathBuf, Measurement>> {
        self.measurements.locked()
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
    let mut counted_inodes = HashSet::new();
    let mut entries = 0;
    let mut allocated_bytes = stat.blocks() * 512;
    let mut changed = changed_ms(&stat);
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            entries += 1;
            if entries > entries_max {
                return None;
            }
            let Ok(entry_stat) = entry.metadata() else {
                continue;
            };
            modified = modified.max(entry_stat.mtime());
            changed = changed.max(changed_ms(&entry_stat));
            if entry_stat.is_dir() {
                directories.push(entry.path());
            } else if entry_stat.nlink() == 1 || counted_inodes.insert(entry_stat.ino()) {
                bytes = entry_stat.len().saturating_add(bytes);
                allocated_bytes += entry_stat.blocks() * 512;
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

/// Returns the `ctime` in milliseconds since the Unix epoch.
pub(super) fn changed_ms(stat: &fs::Metadata) -> u64 {
    let millis = stat.ctime().saturating_mul(1_000);
    u64::try_from(millis.saturating_add(stat.ctime_nsec() / 1_000_000)).unwrap_or_default()
}
