//! The standby's side of a copy. It collects the sender's changes, and commits them as a round.
//!
//! Until the commit, blocks go to side files and everything else stays in memory. A side file is named by the id of its
//! file, and has each block at its own offset. So it never grows beyond that file, however many attempts a round takes.
//! No message can make the receiver write outside of its directories.

use std::{
    convert::Infallible,
    io::{self, Read, Write},
    path::{Path, PathBuf},
};

use muster_files::{self as files, Destination, EntryChange, FileMetadata};
use muster_proto::{v1, volume_process::STANDBY_TREE};
use rustix::fs::FileType;

use super::{
    BLOCK_BYTES, Greeting, Message,
    apply::{remove_if_present, side_path},
    block_length,
    clock::HostTime,
    compare,
    manifest::{Change, Changes},
    storage::{CommittedRound, CopyStorage},
};
use crate::{
    control::Control,
    source::hash_block,
    transfer::{malformed, read_message, write_message},
};

/// The file that `Write` and `Punch` refer to.
struct OpenedFile {
    volume: usize,
    path: PathBuf,
    size: u64,
}

/// What has arrived since the last commit.
struct PendingRound {
    changes: Changes,
    /// The staging directory of each volume. They are open only while a round has changes.
    directories: Vec<Destination>,
    opened: Option<OpenedFile>,
}

/// Recovers the copy, sends its manifest, and handles messages until an error occurs.
pub(super) fn run(
    job: &v1::VolumeJob,
    control: &Control,
    storage: &mut CopyStorage,
    input: &mut dyn Read,
    output: &mut dyn Write,
) -> io::Result<Infallible> {
    if let Some(round) = storage.recover()? {
        control.report_round(round.report()?);
    }
    if read_message::<Greeting>(input)? != Greeting::of(job) {
        return Err(io::Error::other(
            "the other node sends another standby copy; check that both nodes reach a manager",
        ));
    }
    let (header, manifest) = storage.resume()?;
    let mut marked_at = HostTime::now()?;
    write_message(output, &header)?;
    manifest.write(output)?;
    output.flush()?;
    drop(manifest);
    let mut has_round = header.round.is_some();
    let mut pending = PendingRound::new(job);
    let mut buffer = vec![0; BLOCK_BYTES];
    loop {
        #[cfg(test)]
        super::tests::crash_point()?;
        match read_message::<Message>(input)? {
            Message::Reserve { volume, bytes } => {
                Destination::new(storage.staging_path(volume)?)?.reserve(bytes)?;
            }
            Message::Change(change) => pending.change(job, *change)?,
            Message::Write { offset } => {
                let bytes = &mut buffer[..pending.block_length(offset)?];
                input.read_exact(bytes)?;
                let hash = u128::from_le_bytes(hash_block(bytes, header.seed));
                pending
                    .add_block(offset, Some(hash))?
                    .write(offset, bytes)?;
            }
            Message::Punch { offset } => {
                let length = pending.block_length(offset)?;
                files::punch_hole(pending.add_block(offset, None)?.file()?, offset, length)?;
            }
            Message::Mark => {
                marked_at = HostTime::now()?;
                respond(output, true)?;
            }
            Message::Compare {
                volume,
                path,
                size,
                blocks,
            } => {
                let root = std::fs::File::open(storage.staging_path(volume)?)?;
                let path = Path::new(STANDBY_TREE).join(path);
                respond(
                    output,
                    compare::has_blocks(&root, &path, size, &blocks, header.seed),
                )?;
            }
            Message::Checkpoint if has_round => return Err(malformed()),
            Message::Checkpoint => {
                storage.commit(&pending.changes, header.seed, None)?;
                storage.apply(&pending.changes)?;
                pending = PendingRound::new(job);
            }
            Message::Commit { taken_at_ms, token } => {
                let round = CommittedRound {
                    marked_at,
                    taken_at_ms,
                    token,
                };
                storage.commit(&pending.changes, header.seed, Some(round))?;
                has_round = true;
                control.report_round(round.report()?);
                respond(output, true)?;
                storage.apply(&pending.changes)?;
                pending = PendingRound::new(job);
                storage.compact_if_due()?;
            }
        }
    }
}

fn respond(output: &mut dyn Write, response: bool) -> io::Result<()> {
    output.write_all(&[u8::from(response)])?;
    output.flush()
}

impl PendingRound {
    fn new(job: &v1::VolumeJob) -> Self {
        Self {
            changes: Changes::new(job.staging_paths.len()),
            directories: Vec::new(),
            opened: None,
        }
    }

    /// Records a change. If it is about a file with content, opens the side file and gives it the file's size.
    fn change(&mut self, job: &v1::VolumeJob, change: Change) -> io::Result<()> {
        if self.directories.is_empty() {
            for path in &job.staging_paths {
                self.directories.push(Destination::new(Path::new(path))?);
            }
        }
        // Only `Write` and `Punch` may say that a side file has a block.
        if !change.blocks.is_empty() {
            return Err(malformed());
        }
        let volume = change.volume;
        let path = PathBuf::from(&change.path);
        let content = change
            .record
            .as_ref()
            .filter(|record| record.has_content())
            .map(|record| (record.id, record.metadata.size));
        let directory = self.directories.get_mut(volume).ok_or_else(malformed)?;
        for void_id in self.changes.add(change)? {
            remove_if_present(directory, &side_path(void_id))?;
        }
        self.opened = None;
        let Some((id, size)) = content else {
            return Ok(());
        };
        let side_path = side_path(id);
        if directory.kind(&side_path)?.is_none() {
            let metadata = FileMetadata {
                mode: FileType::RegularFile.as_raw_mode(),
                ..FileMetadata::default()
            };
            directory.change(&side_path, EntryChange::Create(&metadata))?;
        }
        let side_file = directory.open(&side_path)?;
        if side_file.metadata()?.len() != size {
            side_file.set_len(size)?;
        }
        self.opened = Some(OpenedFile { volume, path, size });
        Ok(())
    }

    fn block_length(&self, offset: u64) -> io::Result<usize> {
        self.opened
            .as_ref()
            .and_then(|opened| block_length(offset, opened.size))
            .ok_or_else(malformed)
    }

    /// Records a block of the opened file, and returns the directory that has the side file open.
    fn add_block(&mut self, offset: u64, hash: Option<u128>) -> io::Result<&mut Destination> {
        let opened = self.opened.as_ref().ok_or_else(malformed)?;
        self.changes
            .add_block(opened.volume, &opened.path, offset, hash)?;
        self.directories
            .get_mut(opened.volume)
            .ok_or_else(malformed)
    }
}
