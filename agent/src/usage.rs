//! Resources that a container has used, read from the kernel. The executor only names a process of
//! the container, so all engines are measured alike.

pub(crate) mod history;
pub(crate) mod host;
pub(crate) mod limits;
mod log_tails;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use crate::executor::ContainerId;

/// Counters begin with the container.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) cpu_nanos: u64,
    /// Without page cache that the kernel can drop, as `docker stats` counts.
    pub(crate) memory_bytes: u64,
    /// The memory of the host if the container has no limit.
    pub(crate) memory_limit_bytes: u64,
    pub(crate) processes: u64,
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
}

/// Mount points of the kernel's files.
#[derive(Clone, Debug)]
pub(crate) struct KernelPaths {
    proc: PathBuf,
    cgroup: PathBuf,
}

impl Default for KernelPaths {
    fn default() -> Self {
        Self {
            proc: "/proc".into(),
            cgroup: "/sys/fs/cgroup".into(),
        }
    }
}

impl KernelPaths {
    /// Returns the cgroups of the container's process. Fails if another process has got the id.
    pub(crate) fn groups(&self, container: &ContainerId, process: u32) -> io::Result<String> {
        let groups = fs::read_to_string(self.proc.join(process.to_string()).join("cgroup"))?;
        if groups.contains(&container.0) {
            Ok(groups)
        } else {
            Err(io::ErrorKind::NotFound.into())
        }
    }

    /// Returns the file that freezes the container that the process belongs to.
    pub(crate) fn freezer(&self, container: &ContainerId, process: u32) -> io::Result<PathBuf> {
        let groups = fs::read_to_string(self.proc.join(process.to_string()).join("cgroup"))?;
        let (root, path, file) = match groups.lines().find_map(|line| path_of(line, "freezer")) {
            Some(path) => (self.cgroup.join("freezer"), Some(path), "freezer.state"),
            None => (
                self.cgroup.clone(),
                groups.lines().find_map(|line| line.strip_prefix("0::")),
                "cgroup.freeze",
            ),
        };
        let own = of_container(
            Path::new(path.unwrap_or_default().trim_start_matches('/')),
            container,
        );
        Ok(root.join(own.ok_or(io::ErrorKind::NotFound)?).join(file))
    }

    pub(crate) fn memory_cgroup(
        &self,
        container: &ContainerId,
        process: u32,
    ) -> io::Result<MemoryCgroup> {
        Ok(self.memory_among(&self.groups(container, process)?))
    }

    fn memory_among(&self, groups: &str) -> MemoryCgroup {
        match groups.lines().find_map(|line| path_of(line, "memory")) {
            Some(path) => MemoryCgroup::V1(
                self.cgroup
                    .join("memory")
                    .join(path.trim_start_matches('/')),
            ),
            None => {
                let path = groups.lines().find_map(|line| line.strip_prefix("0::/"));
                MemoryCgroup::V2(self.cgroup.join(path.unwrap_or_default()))
            }
        }
    }

    /// Reads the use of the container that the process belongs to. Fails if the process has exited.
    /// Blocking, but without disk access.
    pub(crate) fn usage(&self, container: &ContainerId, process: u32) -> io::Result<Usage> {
        let groups = self.groups(container, process)?;
        let process = self.proc.join(process.to_string());
        let controlled = |controller: &str| {
            let path = groups.lines().find_map(|line| path_of(line, controller));
            path.map(|path| {
                self.cgroup
                    .join(controller)
                    .join(path.trim_start_matches('/'))
            })
        };
        let usage = match self.memory_among(&groups) {
            MemoryCgroup::V1(memory) => first(&memory, controlled),
            MemoryCgroup::V2(dir) => second(&dir),
        };
        let host = field(&self.proc.join("meminfo"), "MemTotal:").unwrap_or(0) << 10;
        let (received_bytes, sent_bytes) = traffic(&process.join("net/dev"));
        Ok(Usage {
            memory_limit_bytes: usage.memory_limit_bytes.min(host),
            received_bytes,
            sent_bytes,
            ..usage
        })
    }
}

/// A process may be in a cgroup below that of its container.
fn of_container<'a>(cgroup: &'a Path, container: &ContainerId) -> Option<&'a Path> {
    cgroup
        .ancestors()
        .filter(|path| path.to_string_lossy().contains(&container.0))
        .last()
}

/// The directory of a process's memory cgroup.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum MemoryCgroup {
    V1(PathBuf),
    V2(PathBuf),
}

impl MemoryCgroup {
    /// Returns the bytes below the container's limit, with the page cache that the kernel can reclaim.
    pub(crate) fn available(&self, container: &ContainerId) -> u64 {
        let (dir, [limit, used], prefix) = match self {
            Self::V1(dir) => (
                dir,
                ["memory.limit_in_bytes", "memory.usage_in_bytes"],
                "total_",
            ),
            Self::V2(dir) => (dir, ["memory.max", "memory.current"], ""),
        };
        let dir = of_container(dir, container).unwrap_or(dir);
        let cache = ["active_file", "inactive_file"]
            .map(|list| field(&dir.join("memory.stat"), &format!("{prefix}{list}")));
        let used = number(&dir.join(used))
            .unwrap_or(0)
            .saturating_sub(cache.into_iter().flatten().sum());
        number(&dir.join(limit))
            .unwrap_or(u64::MAX)
            .saturating_sub(used)
    }

    /// Moves this process into the cgroup.
    pub(crate) fn join(&self) -> io::Result<()> {
        let (Self::V1(dir) | Self::V2(dir)) = self;
        fs::write(dir.join("cgroup.procs"), "0")
    }
}

/// Reads the files of cgroup v1, which has a hierarchy for each controller.
fn first(memory: &Path, controlled: impl Fn(&str) -> Option<PathBuf>) -> Usage {
    let of = |controller: &str, file: &str| {
        let dir = controlled(controller).unwrap_or_default();
        number(&dir.join(file))
    };
    let io = controlled("blkio").unwrap_or_default();
    let io = fs::read_to_string(io.join("blkio.throttle.io_service_bytes_recursive"))
        .or_else(|_| fs::read_to_string(io.join("blkio.throttle.io_service_bytes")))
        .unwrap_or_default();
    // Lines are `8:0 Read 4096`.
    let moved = |direction: &str| {
        let words = io.lines().map(|line| line.split_whitespace());
        let sizes = words.filter_map(|mut words| match (words.nth(1), words.next()) {
            (Some(word), Some(size)) if word == direction => size.parse::<u64>().ok(),
            _ => None,
        });
        sizes.sum()
    };
    let used = number(&memory.join("memory.usage_in_bytes")).unwrap_or(0);
    let idle = field(&memory.join("memory.stat"), "total_inactive_file").unwrap_or(0);
    Usage {
        cpu_nanos: of("cpuacct", "cpuacct.usage").unwrap_or(0),
        memory_bytes: used.saturating_sub(idle),
        memory_limit_bytes: number(&memory.join("memory.limit_in_bytes")).unwrap_or(u64::MAX),
        processes: of("pids", "pids.current").unwrap_or(0),
        read_bytes: moved("Read"),
        written_bytes: moved("Write"),
        ..Usage::default()
    }
}

/// Reads the files of cgroup v2.
fn second(dir: &Path) -> Usage {
    let io = fs::read_to_string(dir.join("io.stat")).unwrap_or_default();
    // Lines are `8:0 rbytes=4096 wbytes=0 rios=1 …`.
    let moved = |key: &str| {
        let words = io.split_whitespace();
        words
            .filter_map(|word| word.strip_prefix(key)?.parse::<u64>().ok())
            .sum()
    };
    let used = number(&dir.join("memory.current")).unwrap_or(0);
    let idle = field(&dir.join("memory.stat"), "inactive_file").unwrap_or(0);
    Usage {
        cpu_nanos: field(&dir.join("cpu.stat"), "usage_usec").unwrap_or(0) * 1000,
        memory_bytes: used.saturating_sub(idle),
        // Without a limit, the file has the word `max`.
        memory_limit_bytes: number(&dir.join("memory.max")).unwrap_or(u64::MAX),
        processes: number(&dir.join("pids.current")).unwrap_or(0),
        read_bytes: moved("rbytes="),
        written_bytes: moved("wbytes="),
        ..Usage::default()
    }
}

/// Returns the path of a process in a controller's hierarchy, from a line such as
/// `4:cpu,cpuacct:/docker/1a2b`.
fn path_of<'a>(line: &'a str, controller: &str) -> Option<&'a str> {
    let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
    let has_it = controllers.split(',').any(|one| one == controller);
    has_it.then_some(path)
}

fn number(path: &Path) -> Option<u64> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Returns the number after the first word of a line.
fn field(path: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    text.lines().find_map(|line| {
        let mut words = line.split_whitespace();
        let number = (words.next()? == name).then(|| words.next())??;
        number.parse().ok()
    })
}

/// Returns the bytes that all interfaces but the loopback one have received and sent.
fn traffic(path: &Path) -> (u64, u64) {
    let text = fs::read_to_string(path).unwrap_or_default();
    let counters = text.lines().filter_map(|line| {
        let (name, counters) = line.split_once(':')?;
        let mut counters = counters.split_whitespace();
        let both = (
            counters.next()?.parse().ok()?,
            counters.nth(7)?.parse().ok()?,
        );
        (name.trim() != "lo").then_some(both)
    });
    counters.fold((0, 0), |sum: (u64, u64), both: (u64, u64)| {
        (sum.0 + both.0, sum.1 + both.1)
    })
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    const TRAFFIC: &str = "Inter-|   Receive                                                |  \
                           Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo \
                           colls carrier compressed
    lo: 900 1 0 0 0 0 0 0 900 1 0 0 0 0 0 0
  eth0: 1000 10 0 0 0 0 0 0 200 2 0 0 0 0 0 0
  eth1:50 1 0 0 0 0 0 0 5 1 0 0 0 0 0 0
";

    /// Writes the files below a directory of their own.
    fn host(files: &[(&str, &str)]) -> (TempDir, KernelPaths) {
        let dir = tempfile::tempdir().unwrap();
        let common = [
            ("proc/meminfo", "MemTotal:       1024 kB\nMemFree: 5 kB\n"),
            ("proc/7/net/dev", TRAFFIC),
        ];
        for (path, text) in common.iter().chain(files) {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let kernel = KernelPaths {
            proc: dir.path().join("proc"),
            cgroup: dir.path().join("cgroup"),
        };
        (dir, kernel)
    }

    const EXPECTED: Usage = Usage {
        cpu_nanos: 3_000,
        memory_bytes: 600,
        memory_limit_bytes: 4096,
        processes: 3,
        received_bytes: 1050,
        sent_bytes: 205,
        read_bytes: 4096,
        written_bytes: 30,
    };

    #[test]
    fn both_cgroup_versions_report_the_same() {
        let id = ContainerId("c1a2b3".to_owned());
        let (_dir, first) = host(&[
            (
                "proc/7/cgroup",
                "4:memory:/docker/c1a2b3\n3:cpu,cpuacct:/docker/c1a2b3\n2:pids:/docker/c1a2b3\n1:\
                 blkio:/docker/c1a2b3\n0::/\n",
            ),
            (
                "cgroup/memory/docker/c1a2b3/memory.usage_in_bytes",
                "1000\n",
            ),
            (
                "cgroup/memory/docker/c1a2b3/memory.limit_in_bytes",
                "4096\n",
            ),
            (
                "cgroup/memory/docker/c1a2b3/memory.stat",
                "inactive_file 1\ntotal_inactive_file 400\n",
            ),
            ("cgroup/cpuacct/docker/c1a2b3/cpuacct.usage", "3000\n"),
            ("cgroup/pids/docker/c1a2b3/pids.current", "3\n"),
            (
                "cgroup/blkio/docker/c1a2b3/blkio.throttle.io_service_bytes",
                "8:0 Read 4096\n8:0 Write 10\n8:16 Write 20\nTotal 4126\n",
            ),
        ]);
        let (_other, second) = host(&[
            ("proc/7/cgroup", "0::/system.slice/docker-c1a2b3.scope\n"),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/memory.current",
                "1000\n",
            ),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/memory.max",
                "4096\n",
            ),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/memory.stat",
                "inactive_file 400\n",
            ),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/cpu.stat",
                "usage_usec 3\nuser_usec 1\n",
            ),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/pids.current",
                "3\n",
            ),
            (
                "cgroup/system.slice/docker-c1a2b3.scope/io.stat",
                "8:0 rbytes=4096 wbytes=10 rios=1\n8:16 rbytes=0 wbytes=20\n",
            ),
        ]);
        assert_eq!(first.usage(&id, 7).unwrap(), EXPECTED);
        assert_eq!(second.usage(&id, 7).unwrap(), EXPECTED);
    }

    #[test]
    fn a_container_without_a_limit_may_use_the_whole_host() {
        let (_dir, kernel) = host(&[
            ("proc/7/cgroup", "0::/c1\n"),
            ("cgroup/c1/memory.max", "max\n"),
        ]);
        let usage = kernel.usage(&ContainerId("c1".to_owned()), 7).unwrap();
        assert_eq!(usage.memory_limit_bytes, 1 << 20);
    }

    #[test]
    fn a_process_of_another_container_is_not_measured() {
        let (_dir, kernel) = host(&[("proc/7/cgroup", "0::/docker/other\n")]);
        let rejected = kernel.usage(&ContainerId("c1".to_owned()), 7).unwrap_err();
        assert_eq!(rejected.kind(), io::ErrorKind::NotFound);
    }
}
