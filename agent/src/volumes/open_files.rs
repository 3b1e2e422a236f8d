//! Finds the files that the processes of this host write to, as `fuser` does. It only reads `/proc` and touches no
//! file, so the server of a shared file system cannot hold it up. Everything here blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs,
    os::unix::{ffi::OsStrExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use rustix::fs::Mode;

use super::mounts::{Location, Mounts};

/// The kernel appends this to the path of a file that has no name any more.
const DELETED: &str = " (deleted)";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OpenMode {
    /// As a log or a download is.
    WriteOnly,
    /// As the files of a database are. A shared mapping counts, too.
    ReadWrite,
    /// The working directory, on a writable mount.
    WorkingDirectory,
}

#[derive(Debug)]
pub(super) struct Process {
    pub(super) id: u32,
    pub(super) name: String,
    /// Has the id of its container.
    pub(super) cgroups: String,
    pub(super) files: BTreeSet<(Location, OpenMode)>,
}

/// Leaves out Muster's own processes, and those whose cgroups `is_ignored` accepts. A daemon without root sees only
/// the files of its own user.
pub(super) fn scan(is_ignored: impl Fn(&str) -> bool) -> Vec<Process> {
    let own_binary = binary(Path::new("/proc/self"));
    let (mut namespaces, mut roots) = (BTreeMap::<_, Mounts>::new(), BTreeSet::new());
    // The process may exit at any step.
    let inspect = |entry: fs::DirEntry| {
        let (id, dir) = (entry.file_name().to_str()?.parse().ok()?, entry.path());
        let binary = binary(&dir)?;
        let cgroups = text(&dir.join("cgroup"))?;
        if Some(binary) == own_binary || is_ignored(&cgroups) {
            return None;
        }
        let namespace = fs::read_link(dir.join("ns/mnt")).ok()?;
        let root = fs::read_link(dir.join("root")).ok()?;
        // After `chroot`, only other processes list the mount that has the root.
        let mounts = namespaces.entry(namespace.clone()).or_default();
        let view = (namespace.clone(), root);
        if !roots.contains(&view) && mounts.add(&dir, &view.1) {
            roots.insert(view);
        }
        let paths = paths(&dir);
        let name = text(&dir.join("comm"))?;
        Some((id, name, cgroups, namespace, paths))
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let found = Vec::from_iter(entries.filter_map(inspect));
    let located = found
        .into_iter()
        .filter_map(|(id, name, cgroups, namespace, paths)| {
            let mounts = namespaces.get(&namespace)?;
            let written = paths.into_iter().filter(|(path, mode)| {
                *mode != OpenMode::WorkingDirectory || mounts.is_writable(path)
            });
            Some(Process {
                id,
                name: name.trim_end().to_owned(),
                cgroups,
                files: written
                    .map(|(path, mode)| (mounts.locate(&path), mode))
                    .collect(),
            })
        });
    located.collect()
}

fn text(file: &Path) -> Option<String> {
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
    let mut found = BTreeSet::from_iter(descriptors.flatten().filter_map(|descriptor| {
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
    }));
    let maps = fs::read(process.join("maps")).unwrap_or_default();
    let mapped = maps.split(|byte| *byte == b'\n').filter_map(mapped_file);
    found.extend(mapped.map(|path| (path.to_owned(), OpenMode::ReadWrite)));
    let directory = fs::read_link(process.join("cwd"));
    found.extend(directory.map(|path| (path, OpenMode::WorkingDirectory)));
    found.retain(|(path, _)| !path.as_os_str().as_bytes().ends_with(DELETED.as_bytes()));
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
