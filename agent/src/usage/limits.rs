//! Writes reservations, and the limit of all tasks together, into the cgroups that the engines have created.
//!
//! The agent does this for every engine, because a reservation changes without a new container, and because systemd
//! resets these files at a reload.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

use muster_types::{
    lock::MutexExt,
    resources::{NANO_CPUS_PER_CORE, Resources},
};

use super::{KernelPaths, MemoryCgroup, field, number, of_container, path_of};
use crate::executor::ContainerId;

const MIB: u64 = 1 << 20;
/// Muster's limits are this far below a whole MiB. An operator's limits are not, and stay. It is a multiple of
/// all page sizes.
const MARK_BYTES: u64 = 64 << 10;
/// Time for which the use has to stay below a limit that it has exceeded. It also drops while a large task restarts.
const CALM_TIME: Duration = Duration::from_mins(30);
/// Cgroup v1 shows a number above this for no limit.
const UNLIMITED_BYTES: u64 = 1 << 62;

#[derive(Debug)]
pub(crate) struct ContainerCgroups {
    pub(crate) memory: MemoryCgroup,
    /// Only on v1.
    cpu: Option<PathBuf>,
    /// `None` if it has programs of the host too.
    pub(crate) parent: Option<MemoryCgroup>,
}

impl KernelPaths {
    pub(crate) fn cgroups(
        &self,
        container: &ContainerId,
        process: u32,
    ) -> Option<ContainerCgroups> {
        let groups = self.groups(container, process).ok()?;
        let of_process = self.memory_among(&groups);
        let dir = of_container(of_process.dir(), container)?;
        let daemon = self.memory_among(&fs::read_to_string(self.proc.join("self/cgroup")).ok()?);
        let parent = dir.parent().filter(|parent| {
            !daemon.dir().starts_with(parent)
                && !parent.ends_with("system.slice")
                && !parent.ends_with("user.slice")
        });
        let cpu = groups.lines().find_map(|line| path_of(line, "cpu"));
        let cpu =
            cpu.and_then(|path| of_container(path.trim_start_matches('/').as_ref(), container));
        Some(ContainerCgroups {
            memory: of_process.at(dir),
            cpu: cpu.map(|path| self.cgroup.join("cpu").join(path)),
            parent: parent.map(|parent| of_process.at(parent)),
        })
    }
}

impl ContainerCgroups {
    /// Each reserved CPU adds the weight of a task without a reservation.
    pub(crate) fn reserve(&self, reserved: Resources) {
        let weight = |default: u64| {
            default + reserved.nano_cpus.min(99 * NANO_CPUS_PER_CORE) * default / NANO_CPUS_PER_CORE
        };
        match &self.memory {
            // Its soft limit protects nothing, and new kernels ignore it.
            MemoryCgroup::V1(_) => {
                self.cpu
                    .iter()
                    .for_each(|cpu| write(&cpu.join("cpu.shares"), weight(1024)));
            }
            MemoryCgroup::V2(dir) => {
                write(&dir.join("memory.low"), reserved.memory_bytes);
                write(&dir.join("cpu.weight"), weight(100));
            }
        }
    }
}

impl MemoryCgroup {
    fn dir(&self) -> &Path {
        let (Self::V1(dir) | Self::V2(dir)) = self;
        dir
    }

    fn at(&self, dir: &Path) -> Self {
        match self {
            Self::V1(_) => Self::V1(dir.to_owned()),
            Self::V2(_) => Self::V2(dir.to_owned()),
        }
    }

    /// Returns the bytes that the kernel cannot reclaim without swap. With the page cache, every database looks full.
    pub(crate) fn unreclaimable(&self) -> Option<u64> {
        let names: &[&str] = match self {
            Self::V1(_) => &["total_rss", "total_shmem"],
            Self::V2(_) => &[
                "anon",
                "shmem",
                "sock",
                "kernel_stack",
                "slab_unreclaimable",
                "pagetables",
            ],
        };
        let text = fs::read_to_string(self.dir().join("memory.stat")).ok()?;
        let fields = text.lines().filter_map(|line| line.split_once(' '));
        Some(
            fields
                .filter(|(name, _)| names.contains(name))
                .filter_map(|(_, bytes)| bytes.parse::<u64>().ok())
                .sum(),
        )
    }

    /// Returns the file of the limit, and its content for no limit.
    fn limit_file(&self) -> (PathBuf, &'static str) {
        match self {
            Self::V1(dir) => (dir.join("memory.limit_in_bytes"), "-1"),
            Self::V2(dir) => (dir.join("memory.max"), "max"),
        }
    }

    fn limit(&self) -> Option<u64> {
        number(&self.limit_file().0).filter(|bytes| *bytes < UNLIMITED_BYTES)
    }

    pub(crate) fn lift_limit(&self) {
        if self.limit().is_some_and(is_own) {
            let (file, none) = self.limit_file();
            write(&file, none);
        }
    }

    /// Returns whether this parent has other containers than these.
    pub(crate) fn has_others(&self, own: &[ContainerId]) -> bool {
        let children = fs::read_dir(self.dir()).into_iter().flatten().flatten();
        self.dir().file_stem().is_none_or(|name| name != "muster")
            && children.map(|entry| entry.path()).any(|child| {
                !own.iter().any(|id| child.to_string_lossy().contains(&id.0))
                    && fs::read(child.join("cgroup.procs"))
                        .is_ok_and(|processes| !processes.is_empty())
            })
    }

    /// Returns how often the cgroup itself has run out. On v1, this includes the times when reclaim has helped.
    fn failures(&self) -> Option<u64> {
        match self {
            Self::V1(dir) => number(&dir.join("memory.failcnt")),
            Self::V2(dir) => field(&dir.join("memory.events.local"), "oom"),
        }
    }
}

fn write(path: &Path, value: impl ToString) {
    if let Err(error) = fs::write(path, value.to_string()) {
        // The container has exited, or the host lacks the controller, which the node's description reports.
        tracing::debug!(%error, path = %path.display(), "cannot write to a cgroup");
    }
}

fn is_own(limit: u64) -> bool {
    (limit + MARK_BYTES).is_multiple_of(MIB)
}

/// Returns whether less than 5 % are left.
pub(crate) fn is_nearly_all(used: u64, limit: u64) -> bool {
    used >= limit - limit / 20
}

/// The cgroups that hold the containers of this node.
#[derive(Debug, Default)]
pub(crate) struct ParentCgroups(Mutex<BTreeMap<MemoryCgroup, ParentState>>);

#[derive(Debug, Default)]
struct ParentState {
    /// Several nodes on one kernel share a parent. Each writes a limit once, so the last change wins.
    written: Option<u64>,
    /// The limit that was too low, and when it last was.
    exceeded: Option<(u64, Instant)>,
    /// At the last two passes.
    failures: [Option<u64>; 2],
}

impl ParentCgroups {
    /// Sets no limit that the present use nearly reaches, because the kernel would kill a task for it.
    pub(crate) fn limit(&self, parent: &MemoryCgroup, bytes: u64, reserved: u64) {
        let mut parents = self.0.locked();
        let state = parents.entry(parent.clone()).or_default();
        let failures = parent.failures();
        state.failures = [state.failures[1].or(failures), failures];
        // The protection of a container reaches only as far as that of its parent.
        if let MemoryCgroup::V2(dir) = parent {
            write(&dir.join("memory.low"), reserved);
        }
        let wanted = (bytes / MIB).max(1) * MIB - MARK_BYTES;
        let present = parent.limit();
        let is_due = present.is_none_or(|present| is_own(present) && state.written != Some(wanted));
        if reserved > bytes
            || parent
                .unreclaimable()
                .is_none_or(|used| is_nearly_all(used, wanted))
        {
            state.exceeded = Some((wanted, Instant::now()));
        }
        let is_safe = present.is_some_and(|present| present <= wanted)
            || state
                .exceeded
                .is_none_or(|(limit, at)| limit != wanted || at.elapsed() >= CALM_TIME);
        if is_due && is_safe {
            write(&parent.limit_file().0, wanted);
            state.written = parent.limit();
        }
    }

    /// Returns whether a parent has reached its limit in the last seconds.
    pub(crate) fn was_exhausted(&self) -> bool {
        self.0
            .locked()
            .iter()
            .any(|(parent, state)| parent.failures() > state.failures[0])
    }

    /// Lifts the limits, for a node that leaves its cluster.
    pub(crate) fn release(&self) {
        for parent in std::mem::take(&mut *self.0.locked()).into_keys() {
            parent.lift_limit();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_kills_nothing_and_replaces_no_operators_limit() {
        let own = |mebibytes: u64| Some(mebibytes * MIB - MARK_BYTES);
        // The present limit, the used MiB, and the limit after a request for 1,000 MiB.
        let cases = [
            (None, 900, own(1_000)),
            (None, 960, None),
            (None, 2_000, None),
            (own(3_000), 2_000, own(3_000)),
            (own(990), 980, own(1_000)),
            (Some(500 * MIB), 1, Some(500 * MIB)),
        ];
        for (present, used, expected) in cases {
            let dir = tempfile::tempdir().unwrap();
            let parent = MemoryCgroup::V2(dir.path().to_owned());
            let parents = ParentCgroups::default();
            write(
                &dir.path().join("memory.max"),
                present.map_or("max".to_owned(), |bytes| bytes.to_string()),
            );
            write(
                &dir.path().join("memory.stat"),
                format!("anon {}\nfile {}\n", used * MIB, 5_000 * MIB),
            );
            parents.limit(&parent, 1_000 * MIB, 7);
            assert_eq!(parent.limit(), expected, "{present:?}, {used}");
            assert_eq!(number(&dir.path().join("memory.low")), Some(7));
            parents.release();
            assert_eq!(parent.limit(), present.filter(|bytes| *bytes == 500 * MIB));
        }
    }
}
