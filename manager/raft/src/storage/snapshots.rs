//! Snapshots as plain files, named after the last entry that they contain. The newest two are kept:
//! if the newest cannot be read, the log still reaches back to the one before.
//!
//! A file is written under another name, synced and renamed, so a file with its final name is
//! complete. A checksum detects later damage on the disk. Once a snapshot has been saved, the log
//! is purged up to the snapshot before it, see [`crate::storage::compaction`].

mod format;
pub(crate) mod transfer;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use muster_core::state::State;
use muster_types::lock::MutexExt;

pub(crate) use self::transfer::IncomingSnapshot;
use crate::{
    platform::{
        disk::{Disk, Files, SnapshotEvery},
        open_error::OpenError,
        transport::Chunks,
    },
    raft_types::{LogId, SnapshotFile, SnapshotMeta},
    storage::{disk_space, files, snapshots::format::ReadError},
};

const KEPT: usize = 2;
const SUFFIX: &str = "snapshot";

#[derive(Clone, Debug)]
pub struct SavedSnapshot {
    pub meta: SnapshotMeta,
    pub path: PathBuf,
}

#[derive(Debug)]
pub struct Snapshots {
    disk: Arc<dyn Disk>,
    files: Arc<dyn Files>,
    dir: PathBuf,
    newest: Mutex<Option<SavedSnapshot>>,
    /// State of the newest snapshot at open, until the state machine takes it.
    opened: Mutex<Option<State>>,
    /// A received snapshot that is on the disk, until the state machine takes it.
    kept: Mutex<Option<SnapshotList>>,
    received: AtomicU64,
}

#[derive(Debug)]
struct SnapshotList {
    file: SnapshotFile,
    meta: SnapshotMeta,
    state: State,
}

impl Snapshots {
    /// Opens the directory. Entries up to `purged` are no longer in the log, so a snapshot must
    /// contain them.
    pub fn open(
        disk: Arc<dyn Disk>,
        dir: PathBuf,
        purged: Option<LogId>,
    ) -> Result<Self, OpenError> {
        let unusable = |source| OpenError::Unusable {
            path: dir.clone(),
            source,
        };
        let files = disk.files();
        let mut opened = None;
        let mut unread = None;
        for path in newest_first(&*files, &dir).map_err(unusable)? {
            match format::read(&*files, &path) {
                Ok((meta, state)) => {
                    opened = Some((SavedSnapshot { meta, path }, state));
                    break;
                }
                Err(ReadError::Io(source)) => return Err(unusable(source)),
                Err(ReadError::Format(found)) => {
                    return Err(OpenError::Format {
                        path: dir,
                        found,
                        known: format::FORMAT,
                    });
                }
                Err(why @ (ReadError::Damaged(_) | ReadError::State(_))) => {
                    tracing::warn!(path = %path.display(), %why, "a snapshot is damaged; trying the one before");
                    unread = Some(format!("its snapshot {} {why}", file_name(&path)));
                }
            }
        }
        let reaches = opened
            .as_ref()
            .and_then(|(saved, _)| saved.meta.last_log_id);
        if reaches < purged {
            let what = unread
                .unwrap_or_else(|| "the snapshot that its log goes on from is gone".to_owned());
            return Err(OpenError::damaged(dir.parent().unwrap_or(&dir), what));
        }
        // Before this line, only half-written files may be removed, because a rejected store stays
        // as it was.
        files
            .make_dir(&dir)
            .and_then(|()| remove_unfinished(&*files, &dir))
            .map_err(unusable)?;
        let (newest, state) = opened.unzip();
        let newest = Mutex::new(newest);
        let opened = Mutex::new(state);
        Ok(Self {
            disk,
            files,
            dir,
            newest,
            opened,
            kept: Mutex::default(),
            received: AtomicU64::new(0),
        })
    }

    pub fn newest(&self) -> Option<SavedSnapshot> {
        self.newest.locked().clone()
    }

    /// Returns the state that was read at open. Works only once.
    pub(crate) fn take_opened(&self) -> Option<State> {
        self.opened.locked().take()
    }

    /// Saves a snapshot and blocks until it is on the disk. Without enough room, no part of it
    /// remains, because the rest of the disk belongs to the log.
    pub(crate) fn save(&self, meta: SnapshotMeta, state: &State) -> io::Result<SavedSnapshot> {
        self.require_space(self.newest_bytes())?;
        let path = self.path_of(&meta);
        let temporary = files::unfinished(&path);
        let written = format::write(&*self.files, &temporary, &meta, state);
        if let Err(why) = written.and_then(|()| self.files.finish(&temporary, &path)) {
            if let Err(stays) = self.files.remove(&temporary)
                && stays.kind() != io::ErrorKind::NotFound
            {
                tracing::warn!(path = %temporary.display(), error = %stays, "an unfinished snapshot remains");
            }
            return Err(why);
        }
        self.adopt(SavedSnapshot { meta, path })
    }

    /// Returns the least log between two snapshots.
    pub(crate) fn every(&self) -> SnapshotEvery {
        self.disk.snapshot_every()
    }

    /// Returns the size of the newest snapshot. Zero if there is none.
    pub(crate) fn newest_bytes(&self) -> u64 {
        self.newest()
            .map_or(0, |newest| self.files.bytes(&newest.path).unwrap_or(0))
    }

    /// Checks that this many additional bytes leave the reserve free.
    pub(crate) fn require_space(&self, bytes: u64) -> io::Result<()> {
        // A disk that cannot report its space will report its problem when it is written to.
        match self.disk.space(&self.dir) {
            Ok(space) if !disk_space::is_left_beside(space, bytes) => {
                Err(io::ErrorKind::StorageFull.into())
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    pub(crate) fn bytes(&self, file: &SnapshotFile) -> io::Result<u64> {
        self.files.bytes(&file.path)
    }

    /// Returns the destination for a snapshot that is about to be received.
    pub(crate) fn receive(self: &Arc<Self>) -> IncomingSnapshot {
        IncomingSnapshot::new(self.disk.clone(), self.begin_receiving())
    }

    pub(crate) fn begin_receiving(&self) -> SnapshotFile {
        let number = self.received.fetch_add(1, Ordering::Relaxed);
        SnapshotFile {
            path: self
                .dir
                .join(format!("received-{number}.{}", files::UNFINISHED)),
        }
    }

    /// Returns the bytes of a local snapshot, to be sent to another manager.
    pub(crate) fn chunks(&self, file: &SnapshotFile) -> Chunks {
        Chunks::new(self.disk.clone(), file.path.clone())
    }

    /// Runs blocking work: reading, writing, or waiting for the disk.
    pub(crate) async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let this = self.clone();
        self.disk.run(move || work(&this)).await
    }

    /// Checks that a received snapshot is complete and can be read here, and blocks until it is on
    /// the disk under its final name. This must happen first, because openraft drops the log up to
    /// the snapshot immediately. The contents of the snapshot are committed, so it is useful
    /// whatever happens to its installation.
    pub(crate) fn keep(
        &self,
        received: &SnapshotFile,
        offered: &SnapshotMeta,
    ) -> io::Result<SnapshotFile> {
        let (meta, state) =
            format::read(&*self.files, &received.path).map_err(ReadError::into_io)?;
        if meta != *offered {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "the snapshot is not the one that was offered",
            ));
        }
        let file = SnapshotFile {
            path: self.path_of(&meta),
        };
        self.files.finish(&received.path, &file.path)?;
        *self.kept() = Some(SnapshotList {
            file: file.clone(),
            meta,
            state,
        });
        Ok(file)
    }

    fn kept(&self) -> MutexGuard<'_, Option<SnapshotList>> {
        self.kept.locked()
    }

    /// Drops the last kept snapshot if the state machine did not take it. Its file stays on the
    /// disk. Takes as long as it takes to free a large state.
    pub(crate) fn forget_kept(&self) {
        drop(self.kept().take());
    }

    /// Blocks until a snapshot is on the disk as the newest local one. Returns its state.
    pub(crate) fn install(&self, file: &SnapshotFile) -> io::Result<(SnapshotMeta, State)> {
        let kept = self.kept().take_if(|kept| kept.file == *file);
        let (meta, state) = match kept {
            Some(SnapshotList { meta, state, .. }) => (meta, state),
            None => format::read(&*self.files, &file.path).map_err(ReadError::into_io)?,
        };
        let path = self.path_of(&meta);
        if file.path != path {
            // The snapshot is from another directory.
            let temporary = files::unfinished(&path);
            io::copy(
                &mut self.files.open(&file.path)?,
                &mut self.files.create(&temporary)?,
            )?;
            self.files.finish(&temporary, &path)?;
        }
        self.adopt(SavedSnapshot {
            meta: meta.clone(),
            path,
        })?;
        Ok((meta, state))
    }

    fn adopt(&self, saved: SavedSnapshot) -> io::Result<SavedSnapshot> {
        let mut newest = self.newest.locked();
        if newest
            .as_ref()
            .is_none_or(|newest| newest.meta.last_log_id <= saved.meta.last_log_id)
        {
            *newest = Some(saved.clone());
        }
        for old in newest_first(&*self.files, &self.dir)?
            .into_iter()
            .skip(KEPT)
        {
            self.files.remove(&old)?;
        }
        Ok(saved)
    }

    fn path_of(&self, meta: &SnapshotMeta) -> PathBuf {
        let (index, term) = meta
            .last_log_id
            .map_or((0, 0), |last| (last.index, last.leader_id.term));
        // Padded so that the names sort like the snapshots.
        self.dir.join(format!("{index:020}-{term:010}.{SUFFIX}"))
    }
}

fn newest_first(files: &dyn Files, dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = files.list(dir)?;
    paths.retain(|path| {
        path.extension()
            .is_some_and(|extension| extension == SUFFIX)
    });
    paths.sort_unstable_by(|a, b| b.cmp(a));
    Ok(paths)
}

/// Removes the half-written files that a crash has left.
pub(crate) fn remove_unfinished(files: &dyn Files, dir: &Path) -> io::Result<()> {
    for path in files.list(dir)? {
        if path
            .extension()
            .is_some_and(|extension| extension == files::UNFINISHED)
        {
            files.remove(&path)?;
        }
    }
    Ok(())
}

fn file_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}
