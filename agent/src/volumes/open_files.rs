//! Finds the files that the processes of this host write to, as `fuser` does. It reads only `/proc`, and touches no
//! file. Everything here blocks.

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
const DELETED: &str = " (deleted)";

/// Part of the cgroup of a snap's program. Those mount `/home`, `/mnt` and more, whether they use them or not.
const SNAP_CGROUP: &str = "/snap.";

/// The processes whose `maps` a scan is reading. That hangs while one waits for a dead file server in `mmap` or
/// `exec`, so later scans leave their mappings out.
static READING: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpenMode {
    /// As a log or a download is.
    WriteOnly,
    /// As the files of a database are. A shared mapping counts, too.
    ReadWrite,
    /// The working directory, on a writable mount.
    WorkingDirectory,
    /// A writable mount of a process whose namespace has a root of its own. It follows a directory that is renamed.
    Mount,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) id: u32,
    pub(super) name: String,
    /// Has the id of its container.
    pub(super) cgroups: String,
    /// It has a root of its own, whichever engine has started it, and is no program of a snap.
    pub(super) is_in_container: bool,
    pub(super) files: BTreeSet<(Location, OpenMode)>,
}

#[derive(Debug, Default)]
struct MountNamespace {
    mounts: Mounts,
    /// The roots of the processes whose mounts it has. After `chroot`, only others list the mount with the root.
    roots: BTreeSet<PathBuf>,
    has_ignored_process: bool,
    /// Each with the paths of its files.
    processes: Vec<(Process, BTreeSet<(PathBuf, OpenMode)>)>,
}

/// Without `CAP_SYS_PTRACE`, a scan misses the processes of other users, and those with more capabilities.
pub(super) fn sees_all_processes() -> bool {
    capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::SYS_PTRACE))
}

/// Leaves out Muster's own processes, and the containers whose cgroups `is_ignored` accepts.
pub(super) fn scan(is_ignored: impl Fn(&str) -> bool) -> Vec<Process> {
    let own = Path::new("/proc/self");
    let own_binary = binary(own);
    let own_ids = fs::read_link(own.join("ns/pid")).ok();
    let mut namespaces = BTreeMap::<_, MountNamespace>::new();
    let mut inspect = |entry: fs::DirEntry| {
        let id = entry.file_name().to_str()?.parse().ok()?;
        let dir = entry.path();
        let binary = binary(&dir)?;
        let cgroups = text(&dir.join("cgroup"))?;
        let namespace = dir.join("ns/mnt");
        let root = fs::read_link(dir.join("root")).ok()?;
        let namespace = namespaces
            .entry(fs::read_link(namespace).ok()?)
            .or_default();
        if !namespace.roots.contains(&root) && namespace.mounts.add(&dir, &root) {
            namespace.roots.insert(root);
        }
        if is_ignored(&cgroups) {
            namespace.has_ignored_process = true;
        } else if Some(binary) != own_binary {
            let paths = paths(&dir);
            let has_own_ids = Some(fs::read_link(dir.join("ns/pid")).ok()?) != own_ids;
            let process = Process {
                id,
                name: text(&dir.join("comm"))?.trim_end().to_owned(),
                is_in_container: has_own_ids || !cgroups.contains(SNAP_CGROUP),
                cgroups,
                files: BTreeSet::new(),
            };
            namespace.processes.push((process, paths));
        }
        Some(())
    };
    // The host may gain or lose a mount during the scan.
    let mut inherited: BTreeSet<_> = Mounts::of_host().attachments().into_iter().collect();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        // The process may exit at any step.
        let _exited = inspect(entry);
    }
    let host = Mounts::of_host();
    inherited.extend(host.attachments());
    let root = host.locate(Path::new("/"));
    let all = namespaces.into_values();
    all.flat_map(|namespace| namespace.locate(&root, &inherited))
        .collect()
}

impl MountNamespace {
    /// A container that mounts a directory of the host inherits the mounts below it. Those do not count.
    fn locate(self, host_root: &Location, inherited: &BTreeSet<Attachment>) -> Vec<Process> {
        let mounts = &self.mounts;
        let has_own_root = mounts.locate(Path::new("/")) != *host_root;
        // The process of an `exec` enters the namespace before the cgroup.
        if has_own_root && self.has_ignored_process {
            return Vec::new();
        }
        let own = mounts
            .writable_attachments()
            .filter(|one| has_own_root && !inherited.contains(one));
        let own: Vec<_> = own.map(|one| (one.mounted, OpenMode::Mount)).collect();
        let located = self.processes.into_iter().map(|(process, paths)| {
            let written = paths.into_iter().filter(|(path, mode)| {
                *mode != OpenMode::WorkingDirectory || mounts.is_writable(path)
            });
            let files = written.map(|(path, mode)| (mounts.locate(&path), mode));
            Process {
                is_in_container: process.is_in_container && has_own_root,
                files: files.chain(own.iter().cloned()).collect(),
                ..process
            }
        });
        located.collect()
    }
}

pub(super) fn text(file: &Path) -> Option<String> {
    Some(String::from_utf8_lossy(&fs::read(file).ok()?).into_owned())
}

/// An upgrade does not change the result. `None` for a thread of the kernel.
fn binary(process: &Path) -> Option<String> {
    let path = fs::read_link(process.join("exe")).ok()?;
    Some(path.to_string_lossy().trim_end_matches(DELETED).to_owned())
}

/// The paths begin at the root of the process's mount namespace.
fn paths(process: &Path) -> BTreeSet<(PathBuf, OpenMode)> {
    let descriptors = fs::read_dir(process.join("fd")).into_iter().flatten();
    let mut found: BTreeSet<_> = descriptors
        .flatten()
        .filter_map(|descriptor| {
            let path = fs::read_link(descriptor.path()).ok()?;
            // The link of a descriptor has its access mode as permissions.
            let stat = path.is_absolute().then(|| descriptor.metadata())?.ok()?;
            let rights = Mode::from_raw_mode(stat.mode());
            let mode = if rights.contains(Mode::RUSR) {
                OpenMode::ReadWrite
            } else {
                OpenMode::WriteOnly
            };
            rights.contains(Mode::WUSR).then_some((path, mode))
        })
        .collect();
    let mut maps = Vec::new();
    if READING.locked().insert(process.to_owned()) {
        maps = fs::read(process.join("maps")).unwrap_or_default();
        READING.locked().remove(process);
    }
    let mapped = maps.split(|byte| *byte == b'\n').filter_map(mapped_file);
    found.extend(mapped.map(|path| (path.to_owned(), OpenMode::ReadWrite)));
    let directory = fs::read_link(process.join("cwd"));
    found.extend(directory.map(|path| (path, OpenMode::WorkingDirectory)));
    found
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
