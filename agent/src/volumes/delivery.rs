//! Merges the files of a project into a volume that tasks write to. This is called a delivery.
//!
//! [`super::parts`] calls [`deliver`] before a task starts. A record in the volume lists what was delivered, so moves
//! and backups carry it along. A delivery keeps these invariants:
//!
//! - An entry is replaced or removed only while it is as it was delivered, so nothing that a task wrote is overwritten.
//!   No rule depends on the name of a file or on the kind of its content.
//! - Each file that a delivery replaces or removes is first copied to the [`set_aside_directory`].
//! - The record lists the changes before they are made, so the next delivery completes or undoes an interrupted one.
//! - No symbolic link is followed, because a task can replace any entry with a link at any time.
//!
//! All functions block.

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

/// The type of an entry, with a hash of a file's content or of a link's target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Fingerprint {
    Directory,
    Link(u128),
    /// Records of release 0.3 call this either `Text` or `Binary`.
    #[serde(rename = "Text", alias = "Binary")]
    File(u128),
    /// An entry that no project can contain: a special file, or a file that is too large.
    Other,
}

/// The content and the mode of each entry.
type Record = BTreeMap<PathBuf, (Fingerprint, u32)>;

/// The stored form of the record.
#[derive(Debug, Default, Serialize, Deserialize)]
struct RecordFile {
    entries: Vec<(OsString, (Fingerprint, u32))>,
    /// The changes that a delivery was about to make to `entries`. Each may or may not have been made. `None` stands
    /// for a removal.
    pending: Vec<(OsString, Option<(Fingerprint, u32)>)>,
    /// The files that the last delivery with changes has removed. Later deliveries repeat the warning about them.
    #[serde(default)]
    removed: Vec<OsString>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum DeliveryWarning {
    /// The volume has data that did not come from the project.
    OtherData,
    /// Both a task and the project have changed these entries. The task's changes were kept.
    Changed(Vec<PathBuf>),
    /// These files were removed, because the project no longer has them.
    Removed(Vec<PathBuf>),
}

impl DeliveryWarning {
    /// Returns the message for users. `is_one_file` is true if the volume stands for a single file.
    pub(super) fn describe(&self, volume: &str, is_one_file: bool) -> String {
        let name_paths = |paths: &[PathBuf]| match paths {
            [only] if !is_one_file => format!("{only:?}"),
            [first, more @ ..] if !is_one_file => format!("{first:?} and {} more", more.len()),
            _ => "its file".to_owned(),
        };
        let problem = match self {
            Self::OtherData => "has other data, so it got no files of the project".to_owned(),
            Self::Changed(paths) => format!(
                "keeps {}, which both a task and the project have changed",
                name_paths(paths)
            ),
            Self::Removed(paths) => {
                return format!(
                    "volume {volume} no longer has {}, which an earlier deployment added and this one lacks; it is \
                     former data for seven days, and a deployment from a checkout with all files brings it back",
                    name_paths(paths)
                );
            }
        };
        format!(
            "volume {volume} {problem}; to replace files there, use `muster cp SOURCE DESTINATION` and then \
             `muster service restart`"
        )
    }
}

impl Fingerprint {
    fn of(content: &NodeContent) -> Self {
        match content {
            NodeContent::Directory => Self::Directory,
            NodeContent::Link(target) => Self::Link(short_hash(target.as_os_str().as_bytes())),
            NodeContent::File(bytes) => Self::File(short_hash(bytes)),
        }
    }
}

/// Returns the first 128 bits of the SHA-256 digest.
fn short_hash(bytes: &[u8]) -> u128 {
    let hash = digest(&SHA256, bytes);
    hash.as_ref()
        .first_chunk()
        .copied()
        .map_or(0, u128::from_be_bytes)
}

/// Returns whether the volume has the record of a delivery.
pub(super) fn has_begun(data: &Path) -> bool {
    fs::symlink_metadata(data.join(RECORD)).is_ok()
}

/// Returns the directory that gets the files which a delivery replaces or removes. It is created for the first of them.
pub(super) fn set_aside_directory(data: &Path) -> PathBuf {
    data.with_file_name("project-files")
}

/// Merges the project's `tree` into the volume whose files are in `data`.
///
/// A volume that has files but no record gets no files. It only gets a record, if it already has all of the project's.
pub(super) fn deliver(data: &Path, tree: &Tree) -> io::Result<Vec<DeliveryWarning>> {
    let mut volume = DeliveryTarget {
        removed: Vec::new(),
        root: File::open(data)?,
        aside: set_aside_directory(data),
        staging: data.with_file_name("delivery"),
    };
    let project = record_of_tree(tree);
    let is_empty = host_files::is_empty(data)?;
    let stat = volume.root.metadata()?;
    // A task may give the directory another owner before it writes to it. That owner stays.
    let has_default_permissions = stat.uid() == 0 && stat.mode() & 0o7777 == 0o755;
    if is_empty
        && has_default_permissions
        && let Some(root) = tree.root()
    {
        nodes::set_owner_and_mode(&volume.root, (root.uid, root.gid), root.mode)?;
    }
    let mut delivered = None;
    if let Some(file) = volume.record_file()? {
        for path in file.removed.iter().map(PathBuf::from) {
            if !project.contains_key(&path) && volume.fingerprint(&path)?.is_none() {
                volume.removed.push(path);
            }
        }
        delivered = Some(volume.settle(file)?);
    }
    let is_up_to_date = match &delivered {
        Some(delivered) => *delivered == project,
        None => project.is_empty(),
    };
    if is_up_to_date {
        return Ok(volume.removal_warning().into_iter().collect());
    }
    if volume.staging.exists() {
        fs::remove_dir_all(&volume.staging)?;
    }
    fs::create_dir(&volume.staging)?;
    let mut warnings = match delivered {
        Some(delivered) => volume.merge(delivered, &project, tree)?,
        None if is_empty => volume.merge(Record::new(), &project, tree)?,
        None if volume.has_all(&project)? => {
            volume.write_record(&project, Vec::new())?;
            Vec::new()
        }
        None => vec![DeliveryWarning::OtherData],
    };
    fs::remove_dir_all(&volume.staging)?;
    warnings.extend(volume.removal_warning());
    Ok(warnings)
}

/// Returns the record of a complete delivery of the tree. It has neither the root nor the record's own file.
fn record_of_tree(tree: &Tree) -> Record {
    tree.0
        .iter()
        .filter(|(path, _)| path.parent().is_some() && *path != Path::new(RECORD))
        .map(|(path, node)| (path.clone(), (Fingerprint::of(&node.content), node.mode)))
        .collect()
}

/// An entry that a delivery is going to create, replace or remove.
struct PlannedChange {
    path: PathBuf,
    /// What the volume had at this path when the change was planned.
    present: Option<Fingerprint>,
}

/// The volume that gets a delivery.
struct DeliveryTarget {
    root: File,
    /// The directory in which new entries are prepared. It is outside of the data, so no task reaches it.
    staging: PathBuf,
    /// See [`set_aside_directory`].
    aside: PathBuf,
    /// The files that the last delivery with changes has removed.
    removed: Vec<PathBuf>,
}

impl DeliveryTarget {
    fn removal_warning(self) -> Option<DeliveryWarning> {
        (!self.removed.is_empty()).then_some(DeliveryWarning::Removed(self.removed))
    }

    /// Makes the changes between `record`, which lists what was delivered before, and `project`. Entries that a task
    /// has changed stay as they are.
    fn merge(
        &mut self,
        mut record: Record,
        project: &Record,
        tree: &Tree,
    ) -> io::Result<Vec<DeliveryWarning>> {
        let mut conflicts = Vec::new();
        let changes = self.plan(&mut record, project, &mut conflicts)?;
        if !changes.is_empty() {
            self.removed.clear();
        }
        for (number, PlannedChange { path, present }) in changes.iter().enumerate() {
            if let Some(node) = tree.0.get(path) {
                self.stage(number, path, node, present.is_some())?;
            }
            let wanted = project.get(path).map(|(content, _)| *content);
            let has_content = present.is_some_and(|present| present != Fingerprint::Directory);
            if has_content && *present != wanted {
                self.set_aside(path)?;
                if wanted.is_none() {
                    self.removed.push(path.clone());
                }
            }
        }
        let pending = changes
            .iter()
            .map(|PlannedChange { path, .. }| (path.into(), project.get(path).copied()));
        self.write_record(&record, pending.collect())?;
        // The entries of a directory are removed before it and created after it, so removals run in reverse order.
        let (removals, writes): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .enumerate()
            .partition(|(_, change)| !project.contains_key(&change.path));
        for (number, PlannedChange { path, present }) in removals.into_iter().rev().chain(writes) {
            let wanted = project.get(&path).copied();
            let is_applied = match self.apply(number, &path, present, wanted) {
                Ok(is_applied) => is_applied,
                Err(error) if is_conflict(&error) => false,
                Err(error) => return Err(muster_files::at(&path)(error)),
            };
            match wanted {
                // An entry that could not be removed belongs to the tasks from now on.
                None => {
                    record.remove(&path);
                }
                Some(entry) if is_applied => {
                    record.insert(path, entry);
                }
                Some(_) => conflicts.push(path),
            }
        }
        self.write_record(&record, Vec::new())?;
        if conflicts.is_empty() {
            return Ok(Vec::new());
        }
        Ok(vec![DeliveryWarning::Changed(conflicts)])
    }

    /// Returns the changes to make, ordered by path. An entry that a task has changed gets no change. It is either
    /// added to `conflicts`, or only its line in `record` is updated.
    fn plan(
        &self,
        record: &mut Record,
        project: &Record,
        conflicts: &mut Vec<PathBuf>,
    ) -> io::Result<Vec<PlannedChange>> {
        let paths: BTreeSet<PathBuf> = record.keys().chain(project.keys()).cloned().collect();
        let mut changes = Vec::new();
        for path in paths {
            let delivered_entry = record.get(&path).copied();
            let wanted_entry = project.get(&path).copied();
            if delivered_entry == wanted_entry {
                continue;
            }
            let delivered = delivered_entry.map(|(content, _)| content);
            let wanted = wanted_entry.map(|(content, _)| content);
            let present = self.fingerprint(&path)?;
            let is_changed_by_task = present != delivered && present != wanted;
            if !is_changed_by_task {
                changes.push(PlannedChange { path, present });
                continue;
            }
            match wanted_entry {
                // The project has removed the entry, so it belongs to the tasks from now on.
                None => {
                    record.remove(&path);
                }
                Some(_) if delivered != wanted => conflicts.push(path),
                // The project has changed only the mode, which is no conflict.
                Some(entry) => {
                    record.insert(path, entry);
                }
            }
        }
        Ok(changes)
    }

    /// Copies an entry that is about to be replaced or removed. The copy is synced when the pending changes are
    /// recorded.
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
        // The path is opened one name at a time, because an earlier copy may be a link where it has a directory.
        fs::create_dir_all(&self.aside)?;
        let mut parent = File::open(&self.aside)?;
        for name in path.parent().unwrap_or(path) {
            if let Err(error) = fs::create_dir(path_of(&parent).join(name))
                && error.kind() != ErrorKind::AlreadyExists
            {
                return Err(error);
            }
            parent = handle(&parent, name)?;
            if !parent.metadata()?.is_dir() {
                return Err(ErrorKind::NotADirectory.into());
            }
        }
        let name = path.file_name().ok_or(ErrorKind::NotFound)?;
        nodes::create(&path_of(&parent).join(name), &node)
    }

    /// Creates a new entry in the staging directory, with the number of its change as its name. If it replaces an
    /// entry, it gets the owner of that entry, whom a task may have chosen.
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

    /// Makes one change in the volume. Returns false if a task has changed the entry since it was `present`.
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
        let parent = handle_below(&self.root, path.parent().unwrap_or(path))?;
        let name = path.file_name().ok_or(ErrorKind::NotFound)?;
        let staged = self.staging.join(number.to_string());
        let destination = path_of(&parent).join(name);
        let is_directory = |content| content == Fingerprint::Directory;
        match (present, wanted) {
            // A link has no mode of its own.
            (Some(Fingerprint::Link(old)), Some((Fingerprint::Link(new), _))) if old == new => {}
            // Only the mode differs.
            (Some(old), Some((new, mode))) if old == new => {
                let entry = handle(&parent, name)?;
                if !entry.metadata()?.is_symlink() {
                    fs::set_permissions(path_of(&entry), Permissions::from_mode(mode))?;
                }
            }
            // A file or a link replaces another one.
            (Some(old), Some((new, mode))) if !is_directory(old) && !is_directory(new) => {
                let entry = handle(&parent, name)?;
                let stat = entry.metadata()?;
                if stat.is_file() && stat.nlink() > 1 && !matches!(new, Fingerprint::Link(_)) {
                    overwrite(&entry, &fs::read(staged)?, mode)?;
                } else {
                    fs::rename(staged, destination)?;
                }
            }
            // An entry is created or removed, or changes to or from a directory.
            (_, _) => {
                match present {
                    Some(Fingerprint::Directory) => fs::remove_dir(&destination)?,
                    Some(_) => fs::remove_file(&destination)?,
                    None => {}
                }
                if wanted.is_some() {
                    renameat_with(CWD, staged, CWD, destination, RenameFlags::NOREPLACE)?;
                }
            }
        }
        Ok(true)
    }

    /// Returns whether the volume has all of these entries with the same content.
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

    /// Reads an entry. The outer `None` means that there is no entry, and the inner one stands for
    /// [`Fingerprint::Other`].
    #[expect(clippy::option_option, reason = "both are explained")]
    fn read(&self, path: &Path) -> io::Result<Option<Option<NodeContent>>> {
        let entry = match handle_below(&self.root, path) {
            Err(error) if is_conflict(&error) => return Ok(None),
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

    /// Returns the stored record with those of its pending changes that were really made.
    fn settle(
        &self,
        RecordFile {
            entries, pending, ..
        }: RecordFile,
    ) -> io::Result<Record> {
        let mut record: Record = entries
            .into_iter()
            .map(|(path, entry)| (path.into(), entry))
            .collect();
        for (path, entry) in pending {
            let wanted = entry.map(|(content, _)| content);
            if self.fingerprint(path.as_ref())? != wanted {
                continue;
            }
            record.remove(Path::new(&path));
            if let Some(content) = wanted {
                // The entry may still have its earlier mode. A recorded mode of zero makes the delivery set it again.
                record.insert(path.into(), (content, 0));
            }
        }
        Ok(record)
    }

    /// Replaces the record atomically. The whole file system is synced first, so the entries that the record lists are
    /// durable, and so are the staged ones.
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

/// Replaces the content of a file in place. This is for a file with a [second link](super::parts), which a container
/// mounts alone. After a rename, that container would go on using the old file.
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

/// Returns whether the error means that a task has changed the directories, and not that the disk has failed.
fn is_conflict(error: &io::Error) -> bool {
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
        entries.collect::<Vec<_>>().join(" ")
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
