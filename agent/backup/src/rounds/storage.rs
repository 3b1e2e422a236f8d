//! The files of a standby copy, and the order of writes that commits a round whole or not at all.
//!
//! | Directory | Name | Content |
//! |---|---|---|
//! | manifest | `round` | the [changes](super::manifest) of a round that is committed, and may not be applied yet |
//! | manifest | `applied-N` | the changes of the rounds that are applied, in order |
//! | staging | `tree` | the copy of the volume |
//! | staging | `side` | the side files |
//! | staging | `seed` | the seed of the hashes, which shows that the directory belongs to this manifest |
//!
//! 1. The side files of all volumes are synced.
//! 2. `round` is written atomically. This is the commit, also for volumes on several disks.
//! 3. The changes are [applied](super::apply) and synced. After a crash this step is repeated.
//! 4. `round` is renamed to the next `applied-N`, and only then are the side files removed.
//!
//! A copy with a round is never changed while one of its directories is missing, because its disk may return.

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufReader, BufWriter, ErrorKind, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use muster_files::{Durability, write_atomically};
use muster_proto::{
    v1::{self, round_report::Event},
    volume_process::STANDBY_TREE,
};
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::{
    BUFFER_BYTES, CopyError,
    apply::{self, SIDE_DIRECTORY},
    clock::HostTime,
    manifest::Changes,
};
use crate::{
    source::unless_vanished,
    transfer::{malformed, read_message, write_message},
};

const ROUND_FILE: &str = "round";
const APPLIED_PREFIX: &str = "applied-";
const SEED_FILE: &str = "seed";
/// Number of files at which the manifest is rewritten as one. That happens once an hour at the default interval.
pub(super) const APPLIED_FILES_MAX: usize = 240;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct CommittedRound {
    /// The round has every write from before this moment on the standby.
    pub(super) marked_at: HostTime,
    pub(super) taken_at_ms: u64,
    pub(super) token: u64,
}

/// Precedes the changes in each file of the manifest, and in the response to the sender's greeting.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct ManifestHeader {
    pub(super) seed: u64,
    /// The changes describe the whole copy, so earlier files do not count.
    is_whole: bool,
    /// `None` until the first round is committed.
    pub(super) round: Option<CommittedRound>,
}

#[derive(Debug)]
pub(super) struct CopyStorage {
    manifest_path: PathBuf,
    /// The directory at `manifest_path`. Its lock keeps other processes away from the copy.
    manifest_directory: File,
    staging_paths: Vec<PathBuf>,
    /// The numbers of the applied files, in order.
    applied: Vec<u64>,
}

impl CommittedRound {
    pub(super) fn report(&self) -> io::Result<v1::RoundReport> {
        let now = HostTime::now()?;
        Ok(v1::RoundReport {
            event: Event::Committed.into(),
            age_ms: now.since(self.marked_at),
            is_age_estimated: now.boot != self.marked_at.boot,
            taken_at_ms: self.taken_at_ms,
            token: self.token,
            ..v1::RoundReport::default()
        })
    }
}

fn missing(path: &Path) -> io::Error {
    io::Error::other(CopyError::Missing(format!(
        "the standby copy in {} is missing; mount its disk",
        path.display()
    )))
}

fn damaged(path: &Path) -> io::Error {
    io::Error::other(CopyError::Damaged(format!(
        "the standby copy in {} is damaged; check that disk, and keep other programs away from the copy",
        path.display()
    )))
}

/// Reads the header of a file of the manifest, and adds its changes to `changes` if that is given.
fn read_file(path: &Path, changes: Option<&mut Changes>) -> io::Result<ManifestHeader> {
    let mut input = BufReader::new(File::open(path)?);
    let header = read_message::<ManifestHeader>(&mut input).and_then(|header| {
        if let Some(changes) = changes {
            changes.read(&mut input)?;
        }
        Ok(header)
    });
    header.map_err(|error| match error.raw_os_error() {
        Some(_) => error,
        None => damaged(path),
    })
}

fn write_file(path: &Path, header: &ManifestHeader, changes: &Changes) -> io::Result<()> {
    write_atomically(path, "tmp", 0o600, Durability::Full, |file| {
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, file);
        write_message(&mut output, header)?;
        changes.write(&mut output)?;
        output.flush()
    })
}

impl CopyStorage {
    /// Waits until no other process uses the copy.
    pub(super) fn lock(job: &v1::VolumeJob) -> io::Result<Self> {
        let manifest_path = PathBuf::from(&job.manifest_path);
        let manifest_directory =
            unless_vanished(File::open(&manifest_path))?.ok_or_else(|| missing(&manifest_path))?;
        flock(&manifest_directory, FlockOperation::LockExclusive)?;
        let mut applied = Vec::new();
        for entry in fs::read_dir(&manifest_path)? {
            let name = entry?.file_name();
            let number = name
                .to_str()
                .and_then(|name| name.strip_prefix(APPLIED_PREFIX));
            applied.extend(number.and_then(|number| number.parse::<u64>().ok()));
        }
        applied.sort_unstable();
        Ok(Self {
            manifest_path,
            manifest_directory,
            staging_paths: job.staging_paths.iter().map(PathBuf::from).collect(),
            applied,
        })
    }

    pub(super) fn staging_path(&self, volume: usize) -> io::Result<&Path> {
        self.staging_paths
            .get(volume)
            .map(PathBuf::as_path)
            .ok_or_else(malformed)
    }

    fn round_path(&self) -> PathBuf {
        self.manifest_path.join(ROUND_FILE)
    }

    fn applied_path(&self, number: u64) -> PathBuf {
        self.manifest_path.join(format!("{APPLIED_PREFIX}{number}"))
    }

    fn next_number(&self) -> u64 {
        self.applied.last().map_or(0, |number| number + 1)
    }

    /// Returns the header of the last commit, or `None` if the manifest is empty.
    fn last_header(&self) -> io::Result<Option<ManifestHeader>> {
        if let Some(header) = unless_vanished(read_file(&self.round_path(), None))? {
            return Ok(Some(header));
        }
        self.applied
            .last()
            .map(|number| read_file(&self.applied_path(*number), None))
            .transpose()
    }

    /// Fails unless each staging directory has the copy that was made with this seed.
    fn check_presence(&self, seed: u64) -> io::Result<()> {
        for path in &self.staging_paths {
            let stored_seed = unless_vanished(fs::read(path.join(SEED_FILE)))?;
            if stored_seed != Some(seed.to_string().into_bytes())
                || !path.join(STANDBY_TREE).is_dir()
            {
                return Err(missing(path));
            }
        }
        Ok(())
    }

    /// Replaces the error for an absent file if the whole copy of a volume is absent, as on a disk that was unmounted.
    pub(super) fn explain(&self, error: io::Error) -> io::Error {
        if error.kind() == ErrorKind::NotFound
            && let Ok(Some(header)) = self.last_header()
            && let Err(absence) = self.check_presence(header.seed)
        {
            return absence;
        }
        error
    }

    /// Finishes what a crash has interrupted. Returns the last committed round, to which the copy is then equal.
    pub(super) fn recover(&mut self) -> io::Result<Option<CommittedRound>> {
        let Some(header) = self.last_header()? else {
            return Ok(None);
        };
        match self.check_presence(header.seed) {
            Ok(()) => {}
            Err(_) if header.round.is_none() => return Ok(None),
            Err(error) => return Err(error),
        }
        if self.round_path().try_exists()? {
            // The process that wrote the file may have died before it synced the directory.
            self.manifest_directory.sync_all()?;
            let mut changes = Changes::new(self.staging_paths.len());
            read_file(&self.round_path(), Some(&mut changes))?;
            self.apply(&changes)?;
        } else {
            self.remove_side_files()?;
        }
        Ok(header.round)
    }

    /// Returns the manifest of a recovered copy. Begins an empty copy if there is nothing to continue from.
    pub(super) fn resume(&mut self) -> io::Result<(ManifestHeader, Changes)> {
        match self.last_header()? {
            Some(header) if header.round.is_some() || self.check_presence(header.seed).is_ok() => {}
            Some(_) => self.begin()?,
            None => {
                // The manifest is written first. So a copy without one means that the manifest's disk is absent.
                if self
                    .staging_paths
                    .iter()
                    .any(|path| path.join(SEED_FILE).exists())
                {
                    return Err(missing(&self.manifest_path));
                }
                self.begin()?;
            }
        }
        self.read_manifest()
    }

    /// Declares that the copy has no round. Its files stay until a sender begins a new copy. Returns the new seed.
    pub(super) fn give_up(&mut self) -> io::Result<u64> {
        let header = ManifestHeader {
            seed: rand::random(),
            is_whole: true,
            round: None,
        };
        // This replaces a half-applied round in one step. Removing that would pass the copy off as the round before.
        let no_changes = Changes::new(0);
        write_file(&self.round_path(), &header, &no_changes)?;
        self.replace_manifest(&header, &no_changes)?;
        fs::remove_file(self.round_path())?;
        self.manifest_directory.sync_all()?;
        Ok(header.seed)
    }

    fn begin(&mut self) -> io::Result<()> {
        let seed = self.give_up()?;
        for path in &self.staging_paths {
            if !path.is_dir() {
                return Err(missing(path));
            }
            for name in [STANDBY_TREE, SIDE_DIRECTORY] {
                #[cfg(test)]
                super::tests::crash_point()?;
                unless_vanished(fs::remove_dir_all(path.join(name)))?;
                DirBuilder::new().mode(0o700).create(path.join(name))?;
            }
            write_atomically(
                &path.join(SEED_FILE),
                "tmp",
                0o600,
                Durability::Full,
                |file| file.write_all(seed.to_string().as_bytes()),
            )?;
        }
        Ok(())
    }

    fn read_manifest(&self) -> io::Result<(ManifestHeader, Changes)> {
        let mut paths = Vec::new();
        for number in self.applied.iter().rev() {
            let path = self.applied_path(*number);
            let is_whole = read_file(&path, None)?.is_whole;
            paths.push(path);
            if is_whole {
                break;
            }
        }
        let mut manifest = Changes::new(self.staging_paths.len());
        let mut last_header = None;
        for path in paths.iter().rev() {
            last_header = Some(read_file(path, Some(&mut manifest))?);
        }
        manifest.forget_removals();
        let header = ManifestHeader {
            is_whole: true,
            ..last_header.ok_or_else(|| damaged(&self.manifest_path))?
        };
        Ok((header, manifest))
    }

    fn replace_manifest(&mut self, header: &ManifestHeader, manifest: &Changes) -> io::Result<()> {
        let number = self.next_number();
        write_file(&self.applied_path(number), header, manifest)?;
        for replaced in std::mem::replace(&mut self.applied, vec![number]) {
            #[cfg(test)]
            super::tests::crash_point()?;
            fs::remove_file(self.applied_path(replaced))?;
        }
        Ok(())
    }

    pub(super) fn compact_if_due(&mut self) -> io::Result<()> {
        if self.applied.len() < APPLIED_FILES_MAX {
            return Ok(());
        }
        let (header, manifest) = self.read_manifest()?;
        self.replace_manifest(&header, &manifest)
    }

    /// Commits the changes, which [`CopyStorage::apply`] must follow. Without a round they are a checkpoint.
    pub(super) fn commit(
        &self,
        changes: &Changes,
        seed: u64,
        round: Option<CommittedRound>,
    ) -> io::Result<()> {
        self.check_presence(seed)?;
        for (path, volume_changes) in self.staging_paths.iter().zip(&changes.volumes) {
            apply::prepare(path, volume_changes)?;
        }
        #[cfg(test)]
        super::tests::crash_point()?;
        let header = ManifestHeader {
            seed,
            is_whole: false,
            round,
        };
        write_file(&self.round_path(), &header, changes)?;
        #[cfg(test)]
        super::tests::crash_point()?;
        Ok(())
    }

    /// Applies the changes that were committed last, and adds them to the manifest.
    pub(super) fn apply(&mut self, changes: &Changes) -> io::Result<()> {
        for (path, volume_changes) in self.staging_paths.iter().zip(&changes.volumes) {
            let Err(error) = apply::apply(path, volume_changes) else {
                continue;
            };
            let lacks_file = matches!(
                error.kind(),
                ErrorKind::NotFound
                    | ErrorKind::NotADirectory
                    | ErrorKind::InvalidData
                    | ErrorKind::UnexpectedEof
            );
            if !lacks_file {
                return Err(error);
            }
            // An unmounted disk lacks files too, but is not damaged.
            self.check_presence(read_file(&self.round_path(), None)?.seed)?;
            return Err(damaged(path));
        }
        #[cfg(test)]
        super::tests::crash_point()?;
        let number = self.next_number();
        fs::rename(self.round_path(), self.applied_path(number))?;
        self.applied.push(number);
        self.remove_side_files()
    }

    /// Removes all side files, unless a committed round needs them.
    pub(super) fn remove_side_files(&self) -> io::Result<()> {
        // An empty manifest may be on a disk that is absent.
        if self.applied.is_empty() || self.round_path().try_exists()? {
            return Ok(());
        }
        // A power cut must not bring `round` back without its side files.
        self.manifest_directory.sync_all()?;
        for path in &self.staging_paths {
            for entry in fs::read_dir(path.join(SIDE_DIRECTORY))? {
                #[cfg(test)]
                super::tests::crash_point()?;
                fs::remove_file(entry?.path())?;
            }
        }
        Ok(())
    }
}
