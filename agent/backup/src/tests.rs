//! Passes over directories that change, and what a receiver does with bad messages. The end-to-end tests cover
//! repositories, with restic as the judge.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::Cursor,
    os::{
        fd::OwnedFd,
        unix::{
            fs::{FileExt, MetadataExt, PermissionsExt, symlink},
            net::UnixStream,
        },
    },
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
};

use muster_files::{self as files, EntryChange, FileMetadata};
use proptest::prelude::*;

use super::*;
use crate::{
    source::{Entry, Mirror, Source},
    transfer::{Message, Sender},
};

pub(crate) const PATHS: [&str; 6] = ["a", "b", "c", "a/a", "a/b", "c/a"];

fn job_for(to: &Path) -> v1::VolumeJob {
    v1::VolumeJob {
        staging_paths: vec![to.display().to_string()],
        ..v1::VolumeJob::default()
    }
}

fn connect(to: &Path) -> (Sender, JoinHandle<Result<()>>) {
    let (near, far) = UnixStream::pair().unwrap();
    let job = job_for(to);
    (
        Sender::new(OwnedFd::from(near).into()),
        thread::spawn(move || transfer::receive(&job, far)),
    )
}

/// In memory, because each pass syncs the file system.
pub(crate) fn directory() -> tempfile::TempDir {
    tempfile::tempdir_in("/dev/shm").unwrap()
}

/// Returns the metadata, the hash of the content and the first name of each file.
pub(crate) fn describe(root: &Path) -> BTreeMap<PathBuf, (FileMetadata, u128, PathBuf)> {
    let mut found = BTreeMap::new();
    let mut names = BTreeMap::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(path) = pending.pop() {
        let handle = files::handle_below(&File::open(root).unwrap(), &path).unwrap();
        let stat = handle.metadata().unwrap();
        if stat.is_dir() {
            pending.extend(
                fs::read_dir(root.join(&path))
                    .unwrap()
                    .map(|entry| path.join(entry.unwrap().file_name())),
            );
            pending.sort();
        }
        let hash = xxhash_rust::xxh3::xxh3_128(&fs::read(root.join(&path)).unwrap_or_default());
        let first = names
            .entry(stat.ino())
            .or_insert_with(|| path.clone())
            .clone();
        found.insert(
            path,
            (FileMetadata::read(&handle, &stat).unwrap(), hash, first),
        );
    }
    found
}

pub(crate) fn edit(path: &Path, other: &Path, kind: u8, number: u64) -> io::Result<()> {
    let open = || {
        File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
    };
    match kind {
        0 | 1 => open()?.write_all_at(&number.to_be_bytes().repeat(9_000), number),
        2 => open()?.set_len(number),
        3 => files::punch_hole(&open()?, number / 2, 300_000),
        4 => fs::create_dir(path),
        5 => fs::remove_file(path).or_else(|_| fs::remove_dir_all(path)),
        6 => fs::rename(path, other),
        7 | 8 => fs::hard_link(path, other),
        9 => symlink(format!("missing/{number}"), path),
        _ => fs::set_permissions(
            path,
            PermissionsExt::from_mode(u32::try_from(number).unwrap() & 0o7777 | 0o700),
        ),
    }
}

proptest! {
    #[test]
    fn the_copy_equals_its_source_whatever_changes_between_passes(
        rounds in prop::collection::vec(
            prop::collection::vec((0..6usize, 0..6usize, 0..11u8, 0..600_000u64), 0..14), 1..5
        ),
    ) {
        let from = directory();
        let to = directory();
        let control = Control::default();
        let (mut sender, receiver) = connect(to.path());
        let mut source = Source::open(from.path(), Entry::default())?;
        for edits in rounds {
            source.pass(&mut sender, &control)?;
            for (path, other, kind, number) in edits {
                let _impossible = edit(&from.path().join(PATHS[path]), &from.path().join(PATHS[other]), kind, number);
            }
        }
        source.last_pass(&mut sender, &control)?;
        sender.sync(true)?;
        receiver.join().unwrap().unwrap();
        prop_assert_eq!(describe(from.path()), describe(to.path()));
    }

    #[test]
    fn a_damaged_message_fails_the_move(at in 0..40usize, byte: u8) {
        let mut bytes = rmp_serde::to_vec(&Message::Create("a".into(), FileMetadata::default())).unwrap();
        bytes.splice(..0, u32::try_from(bytes.len()).unwrap().to_be_bytes());
        let at = at % bytes.len();
        bytes[at] = byte;
        prop_assert!(transfer::receive(&job_for(directory().path()), Cursor::new(bytes)).is_err());
    }
}

#[test]
fn no_message_reaches_outside_of_the_destination() {
    let outside = directory();
    fs::write(outside.path().join("file"), "mine").unwrap();
    let before = describe(outside.path());
    let link = |to: &str| FileMetadata {
        mode: 0o120_777,
        link_target: outside.path().join(to).into(),
        ..FileMetadata::default()
    };
    let file = FileMetadata {
        mode: 0o100_777,
        ..FileMetadata::default()
    };
    let above = Path::new("..").join(outside.path().file_name().unwrap());
    for message in [
        Message::Create("to-directory/new".into(), file.clone()),
        Message::Create(above.join("new").into(), file.clone()),
        Message::Create(outside.path().join("new").into(), file.clone()),
        Message::Open {
            path: "to-file".into(),
            size: 1,
        },
        Message::SetMetadata("to-file".into(), file.clone()),
        Message::Remove("to-directory/file".into()),
        Message::Remove("to-directory".into()),
    ] {
        let to = directory();
        let (mut sender, receiver) = connect(to.path());
        sender
            .send(&Message::Create("to-directory".into(), link("")))
            .unwrap();
        sender
            .send(&Message::Create("to-file".into(), link("file")))
            .unwrap();
        sender.send(&message).unwrap();
        drop((sender.sync(true), receiver.join().unwrap()));
        assert_eq!(describe(outside.path()), before, "{message:?}");
    }
}

/// Writes to each file that the pass reads.
struct Writer(PathBuf);

impl Mirror for Writer {
    const KEEPS_LINKS: bool = false;

    fn reserve(&mut self, _: u64) -> io::Result<()> {
        Ok(())
    }
    fn write(&mut self, _: u64, _: &[u8]) -> io::Result<()> {
        Ok(())
    }
    fn punch(&mut self, _: u64, _: usize) -> io::Result<()> {
        Ok(())
    }
    fn change(&mut self, _: &Path, _: &Entry, _: EntryChange<'_>) -> io::Result<()> {
        Ok(())
    }

    fn open(&mut self, path: &Path, _: &Entry, content: &File) -> io::Result<bool> {
        let now = std::time::SystemTime::now();
        while content.metadata()?.modified()? <= now {
            fs::write(self.0.join(path), "later")?;
        }
        Ok(true)
    }
}

#[test]
fn a_write_during_the_last_pass_fails_it() {
    let from = directory();
    let control = Control::default();
    fs::write(from.path().join("file"), "first").unwrap();
    let mut source = Source::open(from.path(), Entry::default()).unwrap();
    let mut writer = Writer(from.path().to_owned());
    source.pass(&mut writer, &control).unwrap();
    let error = source.last_pass(&mut writer, &control).unwrap_err();
    assert!(
        error.to_string().starts_with("\"/file\" has changed"),
        "{error}"
    );
}

/// Stores a snapshot for each owner and day, applies `keep: {last: N}`, and returns the indexes of those that stay.
fn retained(last: u32, made: &[(&str, u64)]) -> Vec<usize> {
    use rustic_core::repofile::{MasterKey, SnapshotFile};

    let root = directory();
    let control = Control::default();
    let job = v1::VolumeJob {
        owner: "own".to_owned(),
        keep: [("last".to_owned(), last)].into(),
        repository: Some(v1::BackupRepository {
            url: root.path().display().to_string(),
            path: muster_types::backup::STATE_REPOSITORY.to_owned(),
            secrets: Some(v1::StoreSecrets {
                key: serde_json::to_vec(&MasterKey::new()).unwrap(),
                ..v1::StoreSecrets::default()
            }),
            is_own: true,
            ..v1::BackupRepository::default()
        }),
        ..v1::VolumeJob::default()
    };
    repository::prepare(&job, &control).unwrap();
    let mut kept = Vec::new();
    repository::with_store(&job, &control, |store| {
        let opened = repository::open(&job, store)?;
        for (index, (owner, day)) in made.iter().enumerate() {
            let mut snapshot = SnapshotFile {
                label: index.to_string(),
                ..SnapshotFile::default()
            };
            snapshot.time += std::time::Duration::from_secs(day * 86_400);
            repository::place_after(&mut snapshot, &repository::snapshots(&opened)?.intact);
            snapshot.tags.add(format!("owner={owner}"));
            opened.save_snapshots(vec![snapshot])?;
        }
        let mut earlier = repository::snapshots(&opened)?.intact;
        let newest = earlier.pop().unwrap();
        repository::maintenance::retain(&opened, &job, earlier, &newest, &Default::default())?;
        kept = repository::snapshots(&opened)?.intact;
        Ok(())
    })
    .unwrap();
    kept.iter().map(|one| one.label.parse().unwrap()).collect()
}

#[test]
fn retention_keeps_the_backups_of_other_owners() {
    assert_eq!(retained(1, &[("other", 0), ("own", 1), ("own", 2)]), [0, 2]);
}

#[test]
fn a_wrong_clock_neither_reorders_nor_displaces_backups() {
    let ahead = [0, 400, 2, 3, 4].map(|day| ("own", day));
    assert_eq!(retained(2, &ahead), [1, 3, 4]);
    let behind = [400, 401, 0].map(|day| ("own", day));
    assert_eq!(retained(2, &behind), [0, 1, 2]);
    let corrected = [400, 401, 0, 402].map(|day| ("own", day));
    assert_eq!(retained(2, &corrected), [1, 2, 3]);
}
