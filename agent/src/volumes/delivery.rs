//! Merges the files of a project into a volume that tasks write to.
//!
//! A record in the volume lists what was delivered, and moves and backups carry it along. An entry is replaced or
//! removed only while it is as it was delivered, so nothing that a task wrote is overwritten. The record names the
//! changes before they are made, so a delivery that was interrupted is completed or undone by the next one.
//!
//! Each file that a delivery replaces or removes is set aside first. Neither the name nor the content of a file decides
//! anything.
//!
//! A task can replace any entry by a link at any time, so no link is followed. Everything here blocks.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{OsStr, OsString},
    fs::{self, File, Permissions},
    io::{self, ErrorKind, Read},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, PermissionsExt},
    },
    path::{Path, PathBuf},
};

use muster_archive::tree::{BYTES_MAX, NodeContent, Tree, TreeNode};
use muster_files::{handle, handle_below, path_of};
use ring::digest::{SHA256, digest};
use rustix::{
    fs::{CWD, FallocateFlags, RenameFlags, fallocate, renameat_with, syncfs},
    io::Errno,
};
use serde::{Deserialize, Serialize};

use super::host_files;
use crate::files::nodes;

const RECORD: &str = ".muster.delivered";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Fingerprint {
    Directory,
    Link(u128),
    /// Records of version 0.3 have two names for it.
    #[serde(rename = "Text", alias = "Binary")]
    File(u128),
    /// No archive has such an entry.
    Other,
}

/// The content and the mode of each entry.
type Record = BTreeMap<PathBuf, (Fingerprint, u32)>;

#[derive(Debug, Default, Serialize, Deserialize)]
struct RecordFile {
    entries: Vec<(OsString, (Fingerprint, u32))>,
    /// Changes that may have been made since. `None` stands for a removal.
    pending: Vec<(OsString, Option<(Fingerprint, u32)>)>,
    /// The files that the last change has removed.
    #[serde(default)]
    removed: Vec<OsString>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DeliveryWarning {
    /// The volume has data that did not come from the project.
    OtherData,
    Changed(Vec<PathBuf>),
    Removed(Vec<PathBuf>),
}

impl DeliveryWarning {
    pub(super) fn describe(&self, volume: &str, is_one_file: bool) -> String {
        let named = |paths: &[PathBuf]| match paths {
            [only] if !is_one_file => format!("{only:?}"),
            [first, more @ ..] if !is_one_file => format!("{first:?} and {} more", more.len()),
            _ => "its file".to_owned(),
        };
        let what = match self {
            Self::OtherData => "has other data, so it got no files of the project".to_owned(),
            Self::Changed(paths) => format!(
                "keeps {}, which both a task and the project have changed",
                named(paths)
            ),
            Self::Removed(paths) => {
                return format!(
                    "volume {volume} no longer has {}, which an earlier deployment added and this one lacks; it is \
                     former data for seven days, and a deployment from a checkout with all files brings it back",
                    named(paths)
                );
            }
        };
        format!(
            "volume {volume} {what}; to replace files there, use `muster cp` and then `muster service restart`"
        )
    }
}

impl Fingerprint {
    fn of(content: &NodeContent) -> Self {
        let sum = |bytes: &[u8]| {
            digest(&SHA256, bytes)
                .as_ref()
                .first_chunk()
                .copied()
                .map_or(0, u128::from_be_bytes)
        };
        match content {
            NodeContent::Directory => Self::Directory,
            NodeContent::Link(target) => Self::Link(sum(target.as_os_str().as_bytes())),
            NodeContent::File(bytes) => Self::File(sum(bytes)),
        }
    }
}

pub(super) fn has_begun(data: &Path) -> bool {
    fs::symlink_metadata(data.join(RECORD)).is_ok()
}

/// Returns the directory that gets the files which a delivery replaces or removes. It exists only if it has some.
pub(super) fn set_aside_directory(data: &Path) -> PathBuf {
    data.with_file_name("project-files")
}

pub(super) fn deliver(data: &Path, tree: &Tree) -> io::Result<Vec<DeliveryWarning>> {
    let mut volume = DeliveryTarget {
        removed: Vec::new(),
        root: File::open(data)?,
        aside: set_aside_directory(data),
        staging: data.with_file_name("delivery"),
    };
    let entries = tree
        .0
        .iter()
        .filter(|(path, _)| path.parent().is_some() && *path != Path::new(RECORD));
    let new: Record = entries
        .map(|(path, node)| (path.clone(), (Fingerprint::of(&node.content), node.mode)))
        .collect();
    let is_empty = host_files::is_empty(data)?;
    let stat = volume.root.metadata()?;
    // Tasks give a directory another owner before they write to it.
    if let Some(root) = tree
        .root()
        .filter(|_| is_empty && (stat.uid(), stat.mode() & 0o7777) == (0, 0o755))
    {
        nodes::set_owner_and_mode(&volume.root, (root.uid, root.gid), root.mode)?;
    }
    let file = volume.record_file()?;
    for path in file
        .iter()
        .flat_map(|file| &file.removed)
        .map(PathBuf::from)
    {
        if !new.contains_key(&path) && volume.fingerprint(&path)?.is_none() {
            volume.removed.push(path);
        }
    }
    let base = file.map(|file| volume.settle(file)).transpose()?;
    if base.as_ref().map_or(new.is_empty(), |base| *base == new) {
        return Ok(volume.removals().into_iter().collect::<Vec<_>>());
    }
    if volume.staging.exists() {
        fs::remove_dir_all(&volume.staging)?;
    }
    fs::create_dir(&volume.staging)?;
    let mut warnings = match base {
        Some(base) => volume.merge(base, &new, tree)?,
        None if is_empty => volume.merge(Record::new(), &new, tree)?,
        None if volume.has_all(&new)? => {
            volume.write_record(&new, Vec::new()).map(|()| Vec::new())?
        }
        None => vec![DeliveryWarning::OtherData],
    };
    fs::remove_dir_all(&volume.staging)?;
    warnings.extend(volume.removals());
    Ok(warnings)
}

struct DeliveryTarget {
    root: File,
    /// No task reaches it.
    staging: PathBuf,
    /// See [`set_aside_directory`].
    aside: PathBuf,
    /// As in [`RecordFile`].
    removed: Vec<PathBuf>,
}

impl DeliveryTarget {
    fn removals(self) -> Option<DeliveryWarning> {
        (!self.removed.is_empty()).then_some(DeliveryWarning::Removed(self.removed))
    }

    fn merge(
        &mut self,
        mut record: Record,
        new: &Record,
        tree: &Tree,
    ) -> io::Result<Vec<DeliveryWarning>> {
        let paths: BTreeSet<PathBuf> = record.keys().chain(new.keys()).cloned().collect();
        let mut changes = Vec::new();
        let mut conflicts = Vec::new();
        for path in paths {
            let before = record.get(&path).copied();
            let after = new.get(&path).copied();
            let [base, wanted] = [before, after].map(|entry| entry.map(|(content, _)| content));
            if before == after {
                continue;
            }
            let present = self.fingerprint(&path)?;
            let is_written = present != base && present != wanted;
            match after {
                None if is_written => _ = record.remove(&path),
                Some(_) if is_written && base != wanted => conflicts.push(path),
                Some(entry) if is_written => _ = record.insert(path, entry),
                _ => changes.push((path, present)),
            }
        }
        if !changes.is_empty() {
            self.removed.clear();
        }
        for (number, (path, present)) in changes.iter().enumerate() {
            if let Some(node) = tree.0.get(path) {
                self.stage(number, path, node, present.is_some())?;
            }
            let wanted = new.get(path).map(|(content, _)| *content);
            if present.is_some_and(|present| present != Fingerprint::Directory)
                && *present != wanted
            {
                self.set_aside(path)?;
                self.removed.extend(wanted.is_none().then(|| path.clone()));
            }
        }
        let pending = changes
            .iter()
            .map(|(path, _)| (path.into(), new.get(path).copied()));
        self.write_record(&record, pending.collect())?;
        // The entries of a directory go before it, and come after it.
        let (removals, others): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .enumerate()
            .partition(|(_, (path, _))| !new.contains_key(path));
        for (number, (path, present)) in removals.into_iter().rev().chain(others) {
            let wanted = new.get(&path).copied();
            match (self.apply(number, &path, present, wanted), wanted) {
                (Err(error), _) if !is_in_the_way(&error) => {
                    return Err(muster_files::at(&path)(error));
                }
                (_, None) => _ = record.remove(&path),
                (Ok(true), Some(entry)) => _ = record.insert(path, entry),
                (Ok(false) | Err(_), Some(_)) => conflicts.push(path),
            }
        }
        self.write_record(&record, Vec::new())?;
        let changed = (!conflicts.is_empty()).then_some(DeliveryWarning::Changed(conflicts));
        Ok(changed.into_iter().collect())
    }

    /// Copies an entry that is about to go. The record of the pending changes syncs it.
    fn set_aside(&self, path: &Path) -> io::Result<()> {
        let Some(Some(content)) = self.read(path)? else {
            return Ok(());
        };
        let stat = handle_below(&self.root, path)?.metadata()?;
        let node = TreeNode {
            content,
            mode: stat.mode() & 0o777,
            uid: stat.uid(),
            gid: stat.gid(),
        };
        // An earlier copy may be a link where this path has a directory.
        fs::create_dir_all(&self.aside)?;
        let mut above = File::open(&self.aside)?;
        for name in path.parent().unwrap_or(path) {
            match fs::create_dir(path_of(&above).join(name)) {
                Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
                Ok(()) | Err(_) => above = handle(&above, name)?,
            }
            if !above.metadata()?.is_dir() {
                return Err(ErrorKind::NotADirectory.into());
            }
        }
        let name = path.file_name().ok_or(ErrorKind::NotFound)?;
        nodes::create(&path_of(&above).join(name), &node)
    }

    /// An entry that replaces another one keeps its owner, whom a task may have chosen.
    fn stage(&self, number: usize, path: &Path, node: &TreeNode, replaces: bool) -> io::Result<()> {
        let mut node = node.clone();
        if replaces
            && let Ok(stat) = handle_below(&self.root, path).and_then(|present| present.metadata())
        {
            node.uid = stat.uid();
            node.gid = stat.gid();
        }
        nodes::create(&self.staging.join(number.to_string()), &node)
    }

    /// Returns false if a task has changed the entry since it was `present`.
    fn apply(
        &self,
        number: usize,
        path: &Path,
        present: Option<Fingerprint>,
        wanted: Option<(Fingerprint, u32)>,
    ) -> io::Result<bool> {
        if self.fingerprint(path)? != present {
            return Ok(false);
        }
        let above = handle_below(&self.root, path.parent().unwrap_or(path))?;
        let name = path.file_name().ok_or(ErrorKind::NotFound)?;
        let staged = self.staging.join(number.to_string());
        let place = path_of(&above).join(name);
        let is_directory = |content| content == Fingerprint::Directory;
        match (present, wanted) {
            (Some(Fingerprint::Link(old)), Some((Fingerprint::Link(new), _))) if old == new => {}
            (Some(old), Some((new, mode))) if old == new => {
                let entry = handle(&above, name)?;
                if !entry.metadata()?.is_symlink() {
                    fs::set_permissions(path_of(&entry), Permissions::from_mode(mode))?;
                }
            }
            (Some(old), Some((new, mode))) if !is_directory(old) && !is_directory(new) => {
                let entry = handle(&above, name)?;
                let stat = entry.metadata()?;
                if stat.is_file() && stat.nlink() > 1 && !matches!(new, Fingerprint::Link(_)) {
                    overwrite(&entry, &fs::read(staged)?, mode)?;
                } else {
                    fs::rename(staged, place)?;
                }
            }
            (_, _) => {
                match present {
                    Some(Fingerprint::Directory) => fs::remove_dir(&place)?,
                    Some(_) => fs::remove_file(&place)?,
                    None => {}
                }
                if wanted.is_some() {
                    renameat_with(CWD, staged, CWD, place, RenameFlags::NOREPLACE)?;
                }
            }
        }
        Ok(true)
    }

    fn has_all(&self, entries: &Record) -> io::Result<bool> {
        for (path, (content, _)) in entries {
            if self.fingerprint(path)? != Some(*content) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn fingerprint(&self, path: &Path) -> io::Result<Option<Fingerprint>> {
        let content = self.read(path)?;
        Ok(content.map(|content| content.as_ref().map_or(Fingerprint::Other, Fingerprint::of)))
    }

    /// The inner `None` is an entry that no archive can have.
    #[expect(clippy::option_option, reason = "both are explained")]
    fn read(&self, path: &Path) -> io::Result<Option<Option<NodeContent>>> {
        let entry = match handle_below(&self.root, path) {
            Err(error) if is_in_the_way(&error) => return Ok(None),
            entry => entry?,
        };
        let stat = entry.metadata()?;
        Ok(Some(if stat.is_dir() {
            Some(NodeContent::Directory)
        } else if stat.is_symlink() {
            let target = rustix::fs::readlinkat(&entry, "", Vec::new())?;
            Some(NodeContent::Link(
                OsStr::from_bytes(target.as_bytes()).into(),
            ))
        } else if stat.is_file() && stat.len() <= BYTES_MAX {
            let mut bytes = Vec::new();
            File::open(path_of(&entry))?
                .take(BYTES_MAX + 1)
                .read_to_end(&mut bytes)?;
            Some(NodeContent::File(bytes))
        } else {
            None
        }))
    }

    /// A damaged record counts as none.
    fn record_file(&self) -> io::Result<Option<RecordFile>> {
        let Some(Some(NodeContent::File(text))) = self.read(RECORD.as_ref())? else {
            return Ok(None);
        };
        Ok(serde_json::from_slice(&text).ok())
    }

    /// Adds the pending changes that were made.
    fn settle(
        &self,
        RecordFile {
            entries, pending, ..
        }: RecordFile,
    ) -> io::Result<Record> {
        let mut record = Record::from_iter(
            entries
                .into_iter()
                .map(|(path, entry)| (path.into(), entry)),
        );
        for (path, entry) in pending {
            if self.fingerprint(path.as_ref())? == entry.map(|(content, _)| content) {
                record.remove(Path::new(&path));
                // Its mode may be the earlier one.
                record.extend(entry.map(|(content, _)| (path.into(), (content, 0))));
            }
        }
        Ok(record)
    }

    /// Syncs the entries first, also the staged ones.
    fn write_record(
        &self,
        record: &Record,
        pending: Vec<(OsString, Option<(Fingerprint, u32)>)>,
    ) -> io::Result<()> {
        let entries = record
            .iter()
            .map(|(path, entry)| (path.into(), *entry))
            .collect();
        let node = TreeNode {
            content: NodeContent::File(serde_json::to_vec(&RecordFile {
                entries,
                pending,
                removed: self.removed.iter().map(Into::into).collect(),
            })?),
            mode: 0o644,
            ..TreeNode::empty_directory()
        };
        let staged = self.staging.join(RECORD);
        nodes::create(&staged, &node)?;
        syncfs(&self.root)?;
        fs::rename(staged, path_of(&self.root).join(RECORD))?;
        self.root.sync_all()
    }
}

/// A container that mounts only this file would go on writing to it after a rename. Such a file has a
/// [second link](super::parts).
fn overwrite(entry: &File, content: &[u8], mode: u32) -> io::Result<()> {
    let file = File::options().write(true).open(path_of(entry))?;
    let length = content.len() as u64;
    if let Err(full @ Errno::NOSPC) = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, length) {
        return Err(full.into());
    }
    file.write_all_at(content, 0)?;
    file.set_len(length)?;
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()
}

/// Returns whether the error comes from what a task has made of the directories.
fn is_in_the_way(error: &io::Error) -> bool {
    use ErrorKind::{
        AlreadyExists, DirectoryNotEmpty, InvalidData, IsADirectory, NotADirectory, NotFound,
    };
    matches!(
        error.kind(),
        AlreadyExists | DirectoryNotEmpty | InvalidData | IsADirectory | NotADirectory | NotFound
    )
}

#[cfg(test)]
mod tests {
    use muster_archive::tree::TreeBudget;

    use super::*;

    /// `name=content` writes, `name/` creates a directory, `name>target` a link, and `-name` removes.
    fn edit(root: &Path, changes: &str) {
        fs::create_dir_all(root).unwrap();
        for change in changes.split_whitespace() {
            if let Some((name, content)) = change.split_once('=') {
                fs::write(root.join(name), content.replace('#', "\0")).unwrap();
            } else if let Some((name, target)) = change.split_once('>') {
                std::os::unix::fs::symlink(target, root.join(name)).unwrap();
            } else if let Some(name) = change.strip_prefix('-') {
                host_files::remove(root.join(name)).unwrap();
            } else {
                fs::create_dir(root.join(change)).unwrap();
            }
        }
    }

    fn read(root: &Path) -> Tree {
        Tree::read(root, &[], &mut TreeBudget::default()).unwrap()
    }

    fn show(root: &Path) -> String {
        let entries = read(root)
            .0
            .into_iter()
            .skip(1)
            .filter(|(path, _)| path != Path::new(RECORD));
        let entries = entries.map(|(path, node)| match node.content {
            NodeContent::Directory => format!("{}/", path.display()),
            NodeContent::Link(target) => format!("{}>{}", path.display(), target.display()),
            NodeContent::File(bytes) => format!(
                "{}={}",
                path.display(),
                String::from_utf8_lossy(&bytes).replace('\0', "#")
            ),
        });
        entries.into_iter().collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn no_file_is_set_aside_through_a_link() {
        let scratch = tempfile::tempdir().unwrap();
        let [data, project, outside] =
            ["data", "project", "outside"].map(|name| scratch.path().join(name));
        edit(&data, "");
        edit(&outside, "");
        edit(&project, "d/ d/f=1");
        deliver(&data, &read(&project)).unwrap();
        edit(
            &set_aside_directory(&data),
            &format!("d>{}", outside.display()),
        );
        edit(&project, "d/f=2");
        assert!(deliver(&data, &read(&project)).is_err());
        assert_eq!(show(&outside), "");
        assert_eq!(show(&data), "d/ d/f=1");
    }

    #[test]
    fn a_delivery_never_overwrites_what_a_task_wrote() {
        let changed = |path: &str| Some(DeliveryWarning::Changed(vec![path.into()]));
        let removed = |path: &str| Some(DeliveryWarning::Removed(vec![path.into()]));
        // The first delivery, the changes of a task and of the project, and the result of the second delivery.
        for (first, task, project, expected, skipped) in [
            (
                "a=1 b=1",
                "",
                "a=2 -b d/ d/e=2",
                "a=2 d/ d/e=2",
                removed("b"),
            ),
            ("a=1 b=1", "c=t", "a=2 -b", "a=2 c=t", removed("b")),
            ("a=1 b=1", "a=t", "-b", "a=t", removed("b")),
            ("a=1 b=#1", "", "-b", "a=1", removed("b")),
            ("a=1 b=#1", "-b", "-b", "a=1", None),
            ("a=1 b=1", "a=t", "b=2", "a=t b=2", None),
            ("a=1 b=1", "a=t", "a=2 b=2", "a=t b=2", changed("a")),
            ("a=1", "a=2", "a=2", "a=2", None),
            ("a=1 b=1", "a=t", "-a", "a=t b=1", None),
            ("a=1 b=1", "-a", "b=2", "b=2", None),
            ("a=1", "-a", "a=2", "", changed("a")),
            ("a=1", "b=t", "b=2", "a=1 b=t", changed("b")),
            (
                "d/ d/a=1 z=1",
                "d/b=t",
                "-d",
                "d/ d/b=t z=1",
                removed("d/a"),
            ),
            ("d/ d/a=1", "", "-d d=2", "d=2", removed("d/a")),
            ("d/ d/a=1", "d/b=t", "-d d=2", "d/ d/b=t", changed("d")),
            ("a=1", "", "-a a/ a/b=2", "a/ a/b=2", None),
            (
                "d/",
                "-d d>../outside",
                "d/a=2",
                "d>../outside",
                changed("d/a"),
            ),
            ("db=#1 a=1", "db=#t", "a=2", "a=2 db=#t", None),
            ("db=#1", "db=#t", "", "db=#t", None),
            ("logo=#1", "", "logo=#2", "logo=#2", None),
            (
                "",
                "a=t",
                "a=2 b=2",
                "a=t",
                Some(DeliveryWarning::OtherData),
            ),
            (
                "a=1",
                "-.muster.delivered",
                "a=2",
                "a=1",
                Some(DeliveryWarning::OtherData),
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let [source, data, outside] =
                ["project", "data", "outside"].map(|name| dir.path().join(name));
            edit(&outside, "");
            edit(&data, "");
            edit(&source, first);
            assert_eq!(deliver(&data, &read(&source)).unwrap(), []);
            assert_eq!(has_begun(&data), !first.is_empty());
            edit(&data, task);
            edit(&source, project);
            for _again in 0..2 {
                let found = deliver(&data, &read(&source)).unwrap();
                assert_eq!(
                    (show(&data).as_str(), found.first()),
                    (expected, skipped.as_ref()),
                    "{first} | {task} | {project}"
                );
            }
            assert_eq!(show(&outside), "");
        }
    }

    #[test]
    fn a_file_that_is_replaced_or_removed_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let [source, data] = ["project", "data"].map(|name| dir.path().join(name));
        edit(&data, "");
        edit(
            &source,
            "changed=1 kept=1 up/ up/photo=#1 link>kept written=1",
        );
        deliver(&data, &read(&source)).unwrap();
        assert!(!set_aside_directory(&data).exists());
        edit(&data, "written=t");
        edit(&source, "changed=2 -up -link -written new=2");
        let removed = vec!["link".into(), "up/photo".into()];
        assert_eq!(
            deliver(&data, &read(&source)).unwrap(),
            [DeliveryWarning::Removed(removed)]
        );
        assert_eq!(show(&data), "changed=2 kept=1 new=2 written=t");
        assert_eq!(
            show(&set_aside_directory(&data)),
            "changed=1 link>kept up/ up/photo=#1"
        );
    }

    #[test]
    fn a_record_of_the_previous_release_is_read() {
        for name in ["Text", "Binary"] {
            let read: Fingerprint = serde_json::from_str(&format!("{{\"{name}\": 7}}")).unwrap();
            assert_eq!(read, Fingerprint::File(7));
        }
    }

    #[test]
    fn an_interrupted_delivery_is_completed_or_undone() {
        for next in ["old", "new"] {
            let dir = tempfile::tempdir().unwrap();
            let [old, new, data] = ["old", "new", "data"].map(|name| dir.path().join(name));
            edit(&old, "a=1 b=1 gone=1");
            edit(&new, "a=2 b=2 d/ d/run=2");
            fs::set_permissions(new.join("d/run"), Permissions::from_mode(0o750)).unwrap();
            edit(&data, "");
            deliver(&data, &read(&old)).unwrap();

            let root = File::open(&data).unwrap();
            let staging = dir.path().join("delivery");
            edit(&staging, "3=");
            let volume = DeliveryTarget {
                root,
                staging,
                aside: set_aside_directory(&data),
                removed: Vec::new(),
            };
            let tree = read(&new);
            let pending = ["a", "b", "d", "d/run", "gone"].map(|path| {
                let node = tree.0.get(Path::new(path));
                (
                    path.into(),
                    node.map(|node| (Fingerprint::of(&node.content), node.mode)),
                )
            });
            volume
                .write_record(
                    &volume
                        .settle(volume.record_file().unwrap().unwrap())
                        .unwrap(),
                    pending.into(),
                )
                .unwrap();
            edit(&data, "-gone a=2 d/");

            let wanted = read(&dir.path().join(next));
            deliver(&data, &wanted).unwrap();
            let mut found = read(&data);
            found.0.remove(Path::new(RECORD));
            assert_eq!(found, wanted);
        }
    }

    #[test]
    fn a_file_that_a_container_mounts_alone_keeps_its_inode() {
        let dir = tempfile::tempdir().unwrap();
        let [source, data, mounted] =
            ["project", "data", "mounted"].map(|name| dir.path().join(name));
        edit(&source, "file=longer");
        edit(&data, "");
        deliver(&data, &read(&source)).unwrap();
        fs::hard_link(data.join("file"), &mounted).unwrap();
        edit(&source, "file=new");
        deliver(&data, &read(&source)).unwrap();
        assert_eq!(fs::read_to_string(mounted).unwrap(), "new");
    }
}
