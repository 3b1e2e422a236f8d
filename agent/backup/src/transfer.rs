//! The two sides of a move, which copies volumes from one node to staging directories on another.
//!
//! The sender writes [`Message`]s, each as its length in four bytes followed by MessagePack. The receiver applies them,
//! and responds to each `Sync` with one byte once everything is on its disk. Neither side succeeds before the last
//! `Sync`. No message can make the receiver write outside of its staging directories.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, BufReader, BufWriter, Read, Write},
    path::Path,
};

use muster_files::{self as files, Destination, EntryChange, FileMetadata};
use muster_proto::v1::{self, volume_job_status::State};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Result,
    control::Control,
    source::{BLOCK_BYTES, Entry, Mirror, Source},
};

/// Maximum size of a message. It has room for the longest paths and for large extended attributes.
const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Size of the socket's buffers. It is smaller than a block, so whole blocks bypass them without being copied.
const BUFFER_BYTES: usize = 32 << 10;

/// A message from the sender. Nodes of different releases exchange these, and a node fails the move if it does not know
/// one.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The following messages are about the job's volume with this index.
    Volume(usize),
    Reserve(u64),
    Create(OsString, FileMetadata),
    Link(OsString, OsString),
    SetMetadata(OsString, FileMetadata),
    Remove(OsString),
    Open {
        path: OsString,
        size: u64,
    },
    /// The bytes follow the message.
    Write {
        offset: u64,
        length: usize,
    },
    Punch {
        offset: u64,
        length: usize,
    },
    Sync {
        is_last: bool,
    },
}

/// The [`Mirror`] of a move, which sends each change to the other node.
#[derive(Debug)]
pub(crate) struct Sender(BufWriter<File>);

/// Copies the job's volumes while their tasks run, waits for the daemon's release, and makes the last pass.
pub(crate) fn send(job: &v1::VolumeJob, control: &Control, socket: File) -> Result<()> {
    let mut sender = Sender::new(socket);
    let mut sources = Vec::new();
    for (index, path) in job.data_paths.iter().enumerate() {
        let mut source = Source::open(Path::new(path), Entry::default())?;
        sender.send(&Message::Volume(index))?;
        source.converge(&mut sender, control, job.bytes_per_second)?;
        sources.push(source);
    }
    // The earlier volumes have changed during the copy of the later ones.
    for (index, source) in sources.iter_mut().enumerate().rev().skip(1) {
        sender.send(&Message::Volume(index))?;
        source.converge(&mut sender, control, job.bytes_per_second)?;
    }
    sender.sync(false)?;
    control.report(|status| status.set_state(State::Ready));
    control.wait_for_release();
    for (index, source) in sources.iter_mut().enumerate() {
        sender.send(&Message::Volume(index))?;
        source.last_pass(&mut sender, control)?;
    }
    Ok(sender.sync(true)?)
}

impl Sender {
    pub(crate) fn new(socket: File) -> Self {
        Self(BufWriter::with_capacity(BUFFER_BYTES, socket))
    }

    pub(crate) fn send(&mut self, message: &Message) -> io::Result<()> {
        write_message(&mut self.0, message).map(drop)
    }

    /// Returns when everything is on the receiver's disk.
    pub(crate) fn sync(&mut self, is_last: bool) -> io::Result<()> {
        self.send(&Message::Sync { is_last })?;
        self.0.flush()?;
        self.0.get_mut().read_exact(&mut [0])
    }
}

impl Mirror for Sender {
    const KEEPS_LINKS: bool = true;

    fn reserve(&mut self, bytes: u64) -> io::Result<()> {
        self.send(&Message::Reserve(bytes))
    }

    fn open(&mut self, path: &Path, entry: &Entry, _: &File) -> io::Result<bool> {
        self.send(&Message::Open {
            path: path.into(),
            size: entry.metadata.size,
        })
        .map(|()| true)
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.send(&Message::Write {
            offset,
            length: bytes.len(),
        })?;
        self.0.write_all(bytes)
    }

    fn punch(&mut self, offset: u64, length: usize) -> io::Result<()> {
        self.send(&Message::Punch { offset, length })
    }

    fn change(&mut self, path: &Path, _: &Entry, change: EntryChange<'_>) -> io::Result<()> {
        self.send(&match change {
            EntryChange::Create(metadata) => Message::Create(path.into(), metadata.clone()),
            EntryChange::Link(first) => Message::Link(path.into(), first.into()),
            EntryChange::SetMetadata(metadata) => {
                Message::SetMetadata(path.into(), metadata.clone())
            }
            EntryChange::Remove => Message::Remove(path.into()),
        })
    }
}

pub(crate) fn malformed() -> io::Error {
    io::Error::other(
        "the other node has sent an unknown message; run the same version of muster on both",
    )
}

/// Applies the sender's messages to the job's staging directories, until the last `Sync`.
pub(crate) fn receive(job: &v1::VolumeJob, socket: impl Read + Write) -> Result<()> {
    let destinations = job
        .staging_paths
        .iter()
        .map(|path| Destination::new(Path::new(path)));
    let mut destinations = destinations.collect::<io::Result<Vec<_>>>()?;
    let mut socket = BufReader::with_capacity(BUFFER_BYTES, socket);
    let mut index = 0;
    let mut block = vec![0; BLOCK_BYTES];
    loop {
        let destination = destinations.get_mut(index).ok_or_else(malformed)?;
        match read_message::<Message>(&mut socket)? {
            Message::Volume(next) => index = next,
            Message::Reserve(bytes) => destination.reserve(bytes)?,
            Message::Create(path, metadata) => {
                destination.change(path.as_ref(), EntryChange::Create(&metadata))?
            }
            Message::Link(path, first) => {
                destination.change(path.as_ref(), EntryChange::Link(first.as_ref()))?
            }
            Message::SetMetadata(path, metadata) => {
                destination.change(path.as_ref(), EntryChange::SetMetadata(&metadata))?
            }
            Message::Remove(path) => destination.change(path.as_ref(), EntryChange::Remove)?,
            Message::Open { path, size } => {
                let file = destination.open(path.as_ref())?;
                // An empty file is not truncated again, because ext4 flushes a file that was truncated to zero bytes.
                if size > 0 || file.metadata()?.len() > 0 {
                    file.set_len(size)?;
                }
            }
            Message::Write { offset, length } => {
                let bytes = block.get_mut(..length).ok_or_else(malformed)?;
                socket.read_exact(bytes)?;
                destination.write(offset, bytes)?;
            }
            Message::Punch { offset, length } => {
                files::punch_hole(destination.file()?, offset, length.min(BLOCK_BYTES))?
            }
            Message::Sync { is_last } => {
                destinations.iter().try_for_each(Destination::sync)?;
                socket.get_mut().write_all(&[1])?;
                if is_last {
                    return Ok(());
                }
            }
        }
    }
}

/// Returns the number of bytes written.
pub(crate) fn write_message(output: &mut dyn Write, message: &impl Serialize) -> io::Result<usize> {
    let bytes = rmp_serde::to_vec(message).map_err(io::Error::other)?;
    let length = u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes();
    output.write_all(&length)?;
    output.write_all(&bytes)?;
    Ok(length.len() + bytes.len())
}

pub(crate) fn read_message<M: DeserializeOwned>(socket: &mut dyn Read) -> io::Result<M> {
    let mut length = [0; 4];
    socket.read_exact(&mut length)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > MESSAGE_BYTES_MAX {
        return Err(malformed());
    }
    let mut bytes = vec![0; length];
    socket.read_exact(&mut bytes)?;
    rmp_serde::from_slice(&bytes).map_err(|_| malformed())
}
