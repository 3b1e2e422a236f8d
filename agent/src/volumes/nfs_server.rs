//! Finds the files that clients of this host's NFS server write to. The server is in the kernel, so no process has
//! them open. Everything here blocks.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    fs,
    os::unix::{
        ffi::OsStringExt,
        fs::{DirEntryExt, MetadataExt},
    },
    path::{Path, PathBuf},
};

use rustix::fs::{Dev, makedev};

use super::{
    mounts::{Location, Mounts},
    open_files::{OpenMode, text},
};

/// A volume with more entries is assumed to have the open file.
const SEARCHED_ENTRIES_MAX: usize = 100_000;

/// Position of the counter of `WRITE` in the line `proc3`, after the name and the number of counters.
const WRITE_COUNTER: usize = 9;

/// The server keeps the open files of a client whose lease has expired, perhaps forever.
const EXPIRED: &str = "status: courtesy";

#[derive(Debug, Default)]
pub(super) struct NfsServer {
    /// Only the writable ones.
    exports: Vec<Location>,
    /// The directories that clients of NFSv3 have mounted. That protocol keeps no file open, so all files in there
    /// count, once the server has taken a write by it.
    mounted: Vec<Location>,
    /// The inodes that clients of NFSv4 may write to.
    open: Vec<(Dev, u64, OpenMode)>,
}

impl NfsServer {
    /// `root` is that of the host.
    pub(super) fn read(root: &Path, mounts: &Mounts) -> Self {
        let read = |file: &str| text(&root.join(file)).unwrap_or_default();
        let mut server = Self::default();
        let clients = if has_taken_v3_writes(&read("proc/1/net/rpc/nfsd")) {
            read("var/lib/nfs/rmtab")
        } else {
            String::new()
        };
        let mounted = BTreeSet::from_iter(clients.lines().filter_map(mounted_path));
        for (export, crosses_mounts) in read("var/lib/nfs/etab").lines().filter_map(writable_export)
        {
            let locate = |path: &Path| {
                let mut trees = mounts.locate_tree(path);
                trees.truncate(if crosses_mounts { usize::MAX } else { 1 });
                trees
            };
            server.exports.extend(locate(&export));
            for path in &mounted {
                if path.starts_with(&export) {
                    server.mounted.extend(locate(path));
                } else if export.starts_with(path) {
                    server.mounted.extend(locate(&export));
                }
            }
        }
        let clients = fs::read_dir(root.join("proc/fs/nfsd/clients"));
        for client in clients.into_iter().flatten().flatten() {
            let read = |file| text(&client.path().join(file)).unwrap_or_default();
            if !read("info").lines().any(|line| line == EXPIRED) {
                let states = read("states");
                server.open.extend(states.lines().filter_map(written_inode));
            }
        }
        server
    }

    /// `trees` are the locations of the path. `is_wanted` chooses the modes that count.
    pub(super) fn writes_to(
        &self,
        path: &Path,
        trees: &[Location],
        is_wanted: impl Fn(OpenMode) -> bool,
    ) -> bool {
        let reach = |all: &[Location], tree: &Location| all.iter().any(|one| one.overlaps(tree));
        if is_wanted(OpenMode::ReadWrite) && trees.iter().any(|tree| reach(&self.mounted, tree)) {
            return true;
        }
        let exported = trees.iter().filter(|tree| reach(&self.exports, tree));
        let devices = Vec::from_iter(exported.filter_map(Location::device));
        let open = self.open.iter().filter_map(|(device, inode, mode)| {
            (devices.contains(device) && is_wanted(*mode)).then_some(*inode)
        });
        let inodes = BTreeSet::from_iter(open);
        !inodes.is_empty() && may_have(path, &inodes, SEARCHED_ENTRIES_MAX)
    }
}

/// Returns false only if none of the inodes is at or below the path. The files on a device cannot be searched.
fn may_have(root: &Path, inodes: &BTreeSet<u64>, mut entries_max: usize) -> bool {
    match fs::metadata(root) {
        Ok(stat) if stat.is_dir() => {}
        Ok(stat) => return !stat.is_file() || inodes.contains(&stat.ino()),
        Err(_) => return root.is_relative(),
    }
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            if entries_max == 0 || inodes.contains(&entry.ino()) {
                return true;
            }
            entries_max -= 1;
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                directories.push(entry.path());
            }
        }
    }
    false
}

fn has_taken_v3_writes(statistics: &str) -> bool {
    let line = statistics.lines().find(|line| line.starts_with("proc3 "));
    line.and_then(|line| line.split(' ').nth(WRITE_COUNTER))
        .is_some_and(|count| count != "0")
}

/// Parses `PATH\tCLIENT(OPTIONS)`. Also returns whether the export includes the mounts below it.
fn writable_export(line: &str) -> Option<(PathBuf, bool)> {
    let (path, rest) = line.split_once('\t')?;
    let options = rest.split_once('(')?.1.trim_end_matches(')');
    let has = |option| options.split(',').any(|one| one == option);
    has("rw").then(|| (unescape(path), has("crossmnt")))
}

/// Replaces each backslash and its three octal digits with that byte.
fn unescape(field: &str) -> PathBuf {
    let mut parts = field.split('\\');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let (byte, rest) = part
            .split_at_checked(3)
            .and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 8).ok()?, rest)))
            .unwrap_or((b'\\', part));
        bytes.push(byte);
        bytes.extend(rest.as_bytes());
    }
    OsString::from_vec(bytes).into()
}

/// Parses `CLIENT:PATH:COUNT`. The colons of an IPv6 address are semicolons there.
fn mounted_path(line: &str) -> Option<&Path> {
    let (path, count) = line.split_once(':')?.1.rsplit_once(':')?;
    (count != "0x00000000").then_some(Path::new(path))
}

/// Parses a line of a client's `states`. With a write delegation, it opens the file without telling the server.
fn written_inode(line: &str) -> Option<(Dev, u64, OpenMode)> {
    // The name of the file follows, and may have any text.
    let (state, rest) = line.split_once(", superblock: \"")?;
    let mode = match state.split_once("access: ")?.1.split(',').next()? {
        "-w" => OpenMode::WriteOnly,
        access if access.contains('w') => OpenMode::ReadWrite,
        _ => return None,
    };
    let mut numbers = rest.split([':', '"']);
    let mut hex = || u32::from_str_radix(numbers.next()?, 16).ok();
    let device = makedev(hex()?, hex()?);
    // Most kernels print the number as a signed one.
    let inode = numbers.next()?;
    let signed = || inode.parse().ok().map(i64::cast_unsigned);
    Some((device, inode.parse().ok().or_else(signed)?, mode))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_state_counts_if_it_allows_writes() {
        use OpenMode::{ReadWrite, WriteOnly};
        for (state, inode, wanted) in [
            ("open, access: rw, deny: --", "77", Some((77, ReadWrite))),
            ("open, access: -w, deny: --", "77", Some((77, WriteOnly))),
            ("open, access: r-, deny: -w", "77", None),
            ("deleg, access: w", "-1", Some((u64::MAX, ReadWrite))),
            ("deleg, access: r", "77", None),
            ("lock", "77", None),
            ("open, access: rw, deny: --", "", None),
        ] {
            let line = format!(
                "- 0x01: {{ type: {state}, superblock: \"fd:10:{inode}\", filename: \"a/access: rw\" }}"
            );
            let wanted = wanted.map(|(inode, mode)| (makedev(253, 16), inode, mode));
            assert_eq!(written_inode(&line), wanted, "{line}");
        }
    }

    #[test]
    fn an_export_counts_if_it_is_writable() {
        for (line, wanted) in [
            ("/srv\t*(rw,sync,nocrossmnt)", Some(("/srv", false))),
            ("/a\\040b\\134\t::1(crossmnt,rw)", Some(("/a b\\", true))),
            ("/\\9é\\\t*(ro,sec=sys,rw)", Some(("/\\9é\\", false))),
            ("/rw\trw(ro,sec=sys,ro)", None),
            ("/srv", None),
        ] {
            let wanted = wanted.map(|(path, crosses)| (path.into(), crosses));
            assert_eq!(writable_export(line), wanted, "{line}");
        }
    }

    #[test]
    fn what_cannot_be_searched_may_have_the_file() {
        let scratch = tempfile::tempdir().expect("a directory");
        let (root, other) = (scratch.path(), BTreeSet::from([0]));
        fs::write(root.join("rows"), "").expect("a file");
        assert!(!may_have(root, &other, 1) && may_have(root, &other, 0));
        assert!(!may_have(&root.join("rows"), &other, 0));
        assert!(!may_have(&root.join("none"), &other, 0));
        assert!(may_have("/dev/null".as_ref(), &other, 1));
        assert!(may_have("tank/db".as_ref(), &other, 1));
    }
}
