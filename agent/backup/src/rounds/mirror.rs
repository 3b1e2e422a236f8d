//! The [`Mirror`] of a round, which turns the changes of a pass into [`Message`]s.
//!
//! It writes to the socket, or to the spool while the tasks are frozen. It also has the rules in which a round's pass
//! differs from that of a move: it writes back only changed files, can be interrupted, and rejects a directory that is
//! no longer mounted.

use std::{
    fs::File,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use muster_files::{self as files, EntryChange, FileTime};
use rustix::{
    fs::{self as sys, AtFlags, StatxAttributes, StatxFlags},
    io::Errno,
};

use super::{
    BLOCK_BYTES, CopyError, Message,
    manifest::{Change, EntryRecord},
};
use crate::{
    source::{Entry, Mirror, SETTLED_AFTER, now_minus},
    transfer::write_message,
};

/// Maximum number of files that a pass writes back one by one. Each may flush the disk's cache, so one `syncfs` is
/// cheaper for more files, as in the first round.
const WRITE_BACKS_MAX: usize = 256;
/// A `ctime` that is this many seconds ahead comes from a clock that was set back since.
const FUTURE_SECONDS_MIN: i64 = 60;

/// What a pass over all volumes has found.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PassSummary {
    /// The bytes of all messages. Zero means that nothing has changed, and that every file is settled.
    pub(super) sent_bytes: usize,
    /// The sizes of the files that were read.
    pub(super) read_bytes: u64,
    pub(super) has_other_writer: bool,
}

pub(super) struct RoundMirror<'a> {
    output: &'a mut dyn Write,
    boot: u64,
    /// The index of the volume that the pass is in.
    pub(super) volume: usize,
    pub(super) summary: PassSummary,
    /// The pass is interrupted when it has sent this much, or when the flag is set.
    pub(super) limits: Option<(usize, &'a AtomicBool)>,
    /// If this is set, a checkpoint follows whenever this much has been sent.
    pub(super) checkpoint_bytes: Option<usize>,
    sent_at_checkpoint: usize,
    /// The change that has opened the present file.
    opened: Change,
    write_backs: usize,
    synced_devices: Vec<u64>,
}

impl<'a> RoundMirror<'a> {
    pub(super) fn new(output: &'a mut dyn Write, boot: u64) -> Self {
        Self {
            output,
            boot,
            volume: 0,
            summary: PassSummary::default(),
            limits: None,
            checkpoint_bytes: None,
            sent_at_checkpoint: 0,
            opened: Change::default(),
            write_backs: 0,
            synced_devices: Vec::new(),
        }
    }

    fn send(&mut self, message: &Message) -> io::Result<()> {
        self.summary.sent_bytes += write_message(&mut *self.output, message)?;
        Ok(())
    }

    /// Returns the change that gives this record to an existing path.
    fn describe(&self, path: &Path, record: EntryRecord) -> Change {
        Change {
            volume: self.volume,
            path: path.into(),
            kept_bytes: record.metadata.size,
            record: Some(record),
            ..Change::default()
        }
    }

    /// Writes the file's dirty pages to disk. The next write through `mmap` then changes its `ctime`.
    fn write_back(&mut self, content: &File) -> io::Result<()> {
        let device = content.metadata()?.dev();
        if self.synced_devices.contains(&device) {
            return Ok(());
        }
        self.write_backs += 1;
        let result = if self.write_backs <= WRITE_BACKS_MAX {
            sys::fdatasync(content)
        } else {
            self.synced_devices.push(device);
            sys::syncfs(content)
        };
        match result {
            // The file system is read-only.
            Err(Errno::INVAL | Errno::ROFS) => Ok(()),
            result => Ok(result?),
        }
    }
}

/// Returns the record of an entry whose content the standby may not have yet.
fn unfinished_record(entry: &Entry) -> EntryRecord {
    EntryRecord {
        id: entry.id,
        first_name: None,
        metadata: entry.metadata.clone(),
        inode: entry.inode,
        ctime: entry.ctime,
        settled_in_boot: None,
        is_mount_point: entry.is_mount_point,
    }
}

fn is_mount_point(directory: &File) -> io::Result<bool> {
    if let Ok(stat) = sys::statx(directory, "", AtFlags::EMPTY_PATH, StatxFlags::empty())
        && stat
            .stx_attributes_mask
            .contains(StatxAttributes::MOUNT_ROOT)
    {
        return Ok(stat.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    }
    // Linux has that attribute from version 5.8.
    let parent = files::handle(directory, "..".as_ref())?;
    Ok(parent.metadata()?.dev() != directory.metadata()?.dev())
}

impl Mirror for RoundMirror<'_> {
    const KEEPS_LINKS: bool = true;
    const KEEPS_SMALL_HOLES: bool = false;
    const BLOCK_BYTES: usize = BLOCK_BYTES;

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.send(&Message::Reserve {
            volume: self.volume,
            bytes,
        })
    }

    fn open(&mut self, path: &Path, entry: &Entry, content: &File) -> io::Result<bool> {
        if entry.is_settled {
            self.write_back(content)?;
        }
        self.summary.read_bytes = self.summary.read_bytes.saturating_add(entry.metadata.size);
        self.opened = self.describe(path, unfinished_record(entry));
        self.send(&Message::Change(Box::new(self.opened.clone())))?;
        Ok(true)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.send(&Message::Write { offset })?;
        self.output.write_all(bytes)?;
        self.summary.sent_bytes += bytes.len();
        let unsaved_bytes = self.summary.sent_bytes - self.sent_at_checkpoint;
        if self
            .checkpoint_bytes
            .is_some_and(|limit| unsaved_bytes >= limit)
        {
            self.sent_at_checkpoint = self.summary.sent_bytes;
            self.send(&Message::Checkpoint)?;
            self.send(&Message::Change(Box::new(self.opened.clone())))?;
        }
        Ok(())
    }

    fn punch(&mut self, offset: u64, _: usize) -> io::Result<()> {
        self.send(&Message::Punch { offset })
    }

    fn change(&mut self, path: &Path, entry: &Entry, change: EntryChange<'_>) -> io::Result<()> {
        let mut record = unfinished_record(entry);
        let described = match change {
            EntryChange::Create(_) => Change {
                is_replaced: true,
                ..self.describe(path, record)
            },
            EntryChange::Link(first) => {
                record.first_name = Some(first.into());
                Change {
                    is_replaced: true,
                    ..self.describe(path, record)
                }
            }
            EntryChange::SetMetadata(_) => {
                record.settled_in_boot = entry.is_settled.then_some(self.boot);
                self.describe(path, record)
            }
            EntryChange::Remove => Change {
                volume: self.volume,
                path: path.into(),
                is_replaced: true,
                ..Change::default()
            },
        };
        self.send(&Message::Change(Box::new(described)))
    }

    fn enter(&mut self, path: &Path, entry: &mut Entry, directory: &File) -> io::Result<()> {
        let is_mounted = is_mount_point(directory)?;
        if entry.is_mount_point && !is_mounted {
            let advice = if path.as_os_str().is_empty() {
                "mount it again"
            } else {
                "mount it again, or remove the directory"
            };
            return Err(io::Error::other(CopyError::Missing(format!(
                "{:?} in a volume is no longer mounted; {advice}",
                Path::new("/").join(path).as_os_str()
            ))));
        }
        entry.is_mount_point = is_mounted;
        Ok(())
    }

    /// A file from the future is settled too. Otherwise every freeze would read it until the clock has caught up.
    fn is_settled(ctime: FileTime, settled_before: FileTime) -> bool {
        // The clock may have been set back during the pass.
        ctime < settled_before.min(now_minus(SETTLED_AFTER))
            || ctime.0
                > now_minus(Duration::ZERO)
                    .0
                    .saturating_add(FUTURE_SECONDS_MIN)
    }

    fn is_interrupted(&self) -> bool {
        self.summary.has_other_writer
            || self.limits.is_some_and(|(bytes_max, is_expired)| {
                self.summary.sent_bytes >= bytes_max || is_expired.load(Ordering::SeqCst)
            })
    }

    fn found_other_writer(&mut self, _: &Path) -> io::Result<()> {
        self.summary.has_other_writer = true;
        Ok(())
    }
}
