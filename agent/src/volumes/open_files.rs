//! Finds the files that the processes of this host may write to, as `fuser` does.
//!
//! The [checks for other writers](super::writer_checks) call [`scan`]. It reads only `/proc` and never accesses the
//! files themselves. Paths are turned into [`Location`]s, so they can be compared across mount namespaces. All
//! functions block.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
    sync::Mutex,
};

use muster_types::lock::MutexExt;
use rustix::{
    fs::Mode,
    thread::{CapabilitySet, capabilities},
};

use super::mounts::{Attachment, Location, Mounts};

/// The kernel appends this to the path of a file that has no name any more.
const DELETED_SUFFIX: &str = " (deleted)";

/// Part of the cgroup's name for a program of a snap. Such programs mount `/home`, `/mnt` and more, whether they use
/// them or not.
const SNAP_CGROUP: &str = "/snap.";

/// The processes whose `maps` file a scan is reading. That read hangs while the process waits for a dead file server in
/// `mmap` or `exec`, so later scans skip the mappings of these processes.
static MAPS_BEING_READ: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// How a process can write to a file or a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpenMode {
    /// The file is open only for writing, as is usual for a log or a download.
    WriteOnly,
    /// The file is open for reading and writing, as is usual for a database, or has a shared writable mapping.
    ReadWrite,
    /// The working directory, on a writable mount.
    WorkingDirectory,
    /// A writable mount in a namespace that has its own root. The mount keeps its directory when that is renamed.
    Mount,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) id: u32,
    pub(super) name: String,
    /// The content of `/proc/PID/cgroup`. For a process of a container, it contains the container's id.
    pub(super) cgroups: String,
    /// True if the process has its own root directory and is not a program of a snap. Any engine may have started it.
    pub(super) is_in_container: bool,
    pub(super) files: BTreeSet<(Location, OpenMode)>,
}

#[derive(Debug, Default)]
struct MountNamespace {
    mounts: Mounts,
    /// The root directories of the processes whose mounts are in `mounts`. A process lists only the mounts below its
    /// root, so after `chroot` the mount that contains this root has to come from another process.
    roots: BTreeSet<PathBuf>,
    has_ignored_process: bool,
    /// The processes, each with the paths that it may write to. Their `files` are still empty.
    processes: Vec<(Process, BTreeSet<(PathBuf, OpenMode)>)>,
}

/// Returns whether the daemon has `CAP_SYS_PTRACE`. Without it, a scan misses the processes of other users and those
/// with more capabilities.
pub(super) fn sees_all_processes() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::SYS_PTRACE))
}

/// Returns the processes of this host with the files that they may write to. Skips Muster's own processes, and the
/// containers for whose cgroups `is_ignored` returns true.
pub(super) fn scan(is_ignored: impl Fn(&str) -> bool) -> Vec<Process> {
    let daemon = Path::new("/proc/self");
    let mut scanner = ProcessScanner {
        daemon_binary: binary(daemon),
        daemon_pid_namespace: fs::read_link(daemon.join("ns/pid")).ok(),
        namespaces: BTreeMap::new(),
    };
    // The host's mounts are read before and after the scan, because it may gain or lose one meanwhile.
    let mut host_attachments: BTreeSet<_> = Mounts::of_host().attachments().collect();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        scanner.inspect(&entry, &is_ignored);
    }
    let host = Mounts::of_host();
    host_attachments.extend(host.attachments());
    let host_root = host.locate(Path::new("/"));
    let namespaces = scanner.namespaces.into_values();
    namespaces
        .flat_map(|namespace| namespace.locate(&host_root, &host_attachments))
        .collect()
}

/// The state of one scan.
struct ProcessScanner {
    daemon_binary: Option<String>,
    daemon_pid_namespace: Option<PathBuf>,
    /// The mount namespaces, by the target of `/proc/PID/ns/mnt`.
    namespaces: BTreeMap<PathBuf, MountNamespace>,
}

impl ProcessScanner {
    /// Adds the process with this entry in `/proc` to its mount namespace. Returns `None` if the entry is not a process
    /// that can be read. A process may exit at any step.
    fn inspect(&mut self, entry: &fs::DirEntry, is_ignored: &impl Fn(&str) -> bool) -> Option<()> {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let dir = entry.path();
        let binary = binary(&dir)?;
        let cgroups = text(&dir.join("cgroup"))?;
        let root = fs::read_link(dir.join("root")).ok()?;
        let namespace_id = fs::read_link(dir.join("ns/mnt")).ok()?;
        let namespace = self.namespaces.entry(namespace_id).or_default();
        if !namespace.roots.contains(&root) && namespace.mounts.add(&dir, &root) {
            namespace.roots.insert(root);
        }
        if is_ignored(&cgroups) {
            namespace.has_ignored_process = true;
        } else if Some(binary) != self.daemon_binary {
            let paths = written_paths(&dir);
            let pid_namespace = fs::read_link(dir.join("ns/pid")).ok()?;
            let has_other_pid_namespace = Some(pid_namespace) != self.daemon_pid_namespace;
            let process = Process {
                id,
                name: text(&dir.join("comm"))?.trim_end().to_owned(),
                // `MountNamespace::locate` clears this unless the namespace has its own root.
                is_in_container: has_other_pid_namespace || !cgroups.contains(SNAP_CGROUP),
                cgroups,
                files: BTreeSet::new(),
            };
            namespace.processes.push((process, paths));
        }
        Some(())
    }
}

impl MountNamespace {
    /// Returns the processes of this namespace with the locations of their files.
    ///
    /// In a namespace with its own root, each writable mount counts for all processes. The exception is a mount that is
    /// attached as it is on the host, because a container that mounts a directory inherits the mounts below it.
    fn locate(self, host_root: &Location, host_attachments: &BTreeSet<Attachment>) -> Vec<Process> {
        let mounts = &self.mounts;
        let has_own_root = mounts.locate(Path::new("/")) != *host_root;
        // The whole namespace of an ignored container is skipped, because the process of an `exec` enters the namespace
        // before it enters the cgroup.
        if has_own_root && self.has_ignored_process {
            return Vec::new();
        }
        let mut writable_mounts = Vec::new();
        for attachment in mounts.writable_attachments() {
            if has_own_root && !host_attachments.contains(&attachment) {
                writable_mounts.push((attachment.mounted, OpenMode::Mount));
            }
        }
        let mut processes = Vec::new();
        for (mut process, paths) in self.processes {
            process.is_in_container &= has_own_root;
            for (path, mode) in paths {
                if mode != OpenMode::WorkingDirectory || mounts.is_writable(&path) {
                    process.files.insert((mounts.locate(&path), mode));
                }
            }
            process.files.extend(writable_mounts.iter().cloned());
            processes.push(process);
        }
        processes
    }
}

pub(super) fn text(file: &Path) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(file).ok()?).into_owned())
}

/// Returns the path of the process's executable, also after an upgrade has replaced that file. Returns `None` for a
/// thread of the kernel.
fn binary(process: &Path) -> Option<String> {
    let path = fs::read_link(process.join("exe")).ok()?;
    Some(
        path.to_string_lossy()
            .trim_end_matches(DELETED_SUFFIX)
            .to_owned(),
    )
}

/// Returns the files that a process has opened or mapped for writing, and its working directory. The paths begin at the
/// root of the process's mount namespace.
fn written_paths(process: &Path) -> BTreeSet<(PathBuf, OpenMode)> {
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten();
    let mut paths: BTreeSet<_> = descriptors
        .flatten()
        .filter_map(|descriptor| written_file(&descriptor))
        .collect();
    let mut maps = Vec::new();
    if MAPS_BEING_READ.locked().insert(process.to_owned()) {
        maps = fs::read(process.join("maps")).unwrap_or_default();
        MAPS_BEING_READ.locked().remove(process);
    }
    let mapped = maps.split(|byte| *byte == b'\n').filter_map(mapped_file);
    paths.extend(mapped.map(|path| (path.to_owned(), OpenMode::ReadWrite)));
    if let Ok(directory) = fs::read_link(process.join("cwd")) {
        paths.insert((directory, OpenMode::WorkingDirectory));
    }
    paths
}

/// Returns the file of an entry in `/proc/PID/fd`, if it is open for writing.
fn written_file(descriptor: &fs::DirEntry) -> Option<(PathBuf, OpenMode)> {
    let path = fs::read_link(descriptor.path()).ok()?;
    // Sockets and pipes have names such as `socket:[123]`.
    if !path.is_absolute() {
        return None;
    }
    // The permissions of the link show the access mode of the descriptor.
    let rights = Mode::from_raw_mode(descriptor.metadata().ok()?.mode());
    if !rights.contains(Mode::WUSR) {
        return None;
    }
    let mode = if rights.contains(Mode::RUSR) {
        OpenMode::ReadWrite
    } else {
        OpenMode::WriteOnly
    };
    Some((path, mode))
}

/// Returns the file of a line of `maps`, if writes to the memory reach it.
fn mapped_file(line: &[u8]) -> Option<&Path> {
    let mut fields = line.splitn(6, |byte| *byte == b' ');
    let is_written = matches!(fields.nth(1)?, [_, b'w', _, b's']);
    let path = Path::new(OsStr::from_bytes(fields.last()?.trim_ascii_start()));
    (is_written && path.is_absolute()).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shared_and_writable_mapping_writes_to_its_file() {
        for (rest, wanted) in [
            ("rw-s 00000000 fe:00 77     /my db/a", Some("/my db/a")),
            ("-w-s 00000000 fe:00 77     /a", Some("/a")),
            ("rw-p 00000000 fe:00 77     /a", None),
            ("r--s 00000000 fe:00 77     /a", None),
            ("rw-s 00000000 00:0f 9      anon_inode:[io_uring]", None),
            ("rw-s 00000000 00:00 0 ", None),
            ("", None),
        ] {
            let line = format!("7f00-7f01 {rest}");
            assert_eq!(mapped_file(line.as_bytes()), wanted.map(Path::new));
        }
    }
}
