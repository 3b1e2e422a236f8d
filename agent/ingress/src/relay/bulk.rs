//! Moves long transfers between two sockets inside the kernel, without copying them into this
//! process and out again.
//!
//! The bytes wait in a pipe between the two sockets. Each direction of a connection only has a pipe
//! while much arrives at a time, so idle connections need no more files than their sockets.

use std::{
    cell::RefCell,
    io,
    os::fd::{AsFd, OwnedFd},
    task::{Context, Poll},
};

use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use tokio::{io::Interest, net::TcpStream};

use super::stream::{CHUNK_BYTES, Read, StepProgress};

/// Maximum number of bytes to request at once. The kernel rejects impossible numbers, and a pipe
/// holds less.
const MOVE_MAX: u64 = 1 << 20;

/// Maximum number of empty pipes that each thread keeps for the next transfer.
const SPARE_MAX: usize = 16;

thread_local! {
    static SPARE: RefCell<Vec<PipePair>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug)]
struct PipePair {
    reader: OwnedFd,
    writer: OwnedFd,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub(super) struct BulkTransfer {
    /// The last transfer was a large one.
    is_likely: bool,
    pipe: Option<PipePair>,
    /// Number of bytes in the pipe.
    held: usize,
}

impl BulkTransfer {
    /// Notes how much has arrived at once.
    pub(super) fn saw(&mut self, bytes: usize) {
        self.is_likely = bytes >= CHUNK_BYTES;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held == 0
    }

    /// Returns whether the kernel should move the next bytes. `unseen` is the number of bytes that
    /// nobody has to inspect.
    pub(super) fn takes(&mut self, unseen: u64) -> bool {
        if !self.is_likely || unseen < CHUNK_BYTES as u64 {
            return false;
        }
        if self.pipe.is_none() {
            // Without a pipe, for example because of too many open files, the bytes are copied.
            self.pipe = spare().or_else(|| made().ok());
        }
        self.pipe.is_some()
    }

    /// Takes at most `unseen` bytes from the socket into the pipe, which must be empty.
    pub(super) fn fill(
        &mut self,
        from: &TcpStream,
        unseen: u64,
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<Read<usize>>> {
        let Some(pipe) = &self.pipe else {
            return Poll::Pending;
        };
        let most = usize::try_from(unseen.min(MOVE_MAX)).unwrap_or(CHUNK_BYTES);
        let moved = loop {
            let Poll::Ready(ready) = from.poll_read_ready(cx) else {
                self.rest();
                return Poll::Pending;
            };
            ready?;
            let moved = from.try_io(Interest::READABLE, || moved(from, &pipe.writer, most));
            if !is_blocked(&moved) {
                break moved?;
            }
        };
        self.held = moved;
        self.saw(moved);
        Poll::Ready(Ok(match moved {
            0 => Read::Eof,
            moved => Read::Bytes(moved),
        }))
    }

    /// Writes the bytes in the pipe, as far as the socket accepts them.
    pub(super) fn flush(
        &mut self,
        to: &TcpStream,
        cx: &mut Context<'_>,
    ) -> io::Result<StepProgress> {
        let mut result = StepProgress::No;
        while let Some(pipe) = self.pipe.as_ref().filter(|_| self.held > 0) {
            let Poll::Ready(ready) = to.poll_write_ready(cx) else {
                break;
            };
            ready?;
            let moved = to.try_io(Interest::WRITABLE, || moved(&pipe.reader, to, self.held));
            if !is_blocked(&moved) {
                self.held -= moved?;
                result = StepProgress::Yes;
            }
        }
        Ok(result)
    }

    /// Gives the empty pipe back.
    fn rest(&mut self) {
        if self.held == 0
            && let Some(pipe) = self.pipe.take()
        {
            SPARE.with_borrow_mut(|spare| {
                if spare.len() < SPARE_MAX {
                    spare.push(pipe);
                }
            });
        }
    }
}

impl Drop for BulkTransfer {
    fn drop(&mut self) {
        self.rest();
    }
}

fn spare() -> Option<PipePair> {
    SPARE.with_borrow_mut(Vec::pop)
}

fn made() -> io::Result<PipePair> {
    let (reader, writer) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    Ok(PipePair { reader, writer })
}

fn moved(from: impl AsFd, to: impl AsFd, most: usize) -> io::Result<usize> {
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    Ok(splice(from, None, to, None, most, flags)?)
}

fn is_blocked(moved: &io::Result<usize>) -> bool {
    matches!(moved, Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}
