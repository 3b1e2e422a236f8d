//! Reads and writes streams without keeping a buffer for idle ones.

use std::{
    io,
    mem::MaybeUninit,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Maximum number of bytes per read.
pub(super) const CHUNK_BYTES: usize = 32 * 1024;

#[derive(Debug)]
pub(crate) enum Read<T> {
    /// Bytes have arrived. The value is the result of `take`.
    Bytes(T),
    Eof,
}

/// Result of a step. If no step has transferred anything, all wakers of the relay are registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepProgress {
    Yes,
    No,
}

impl<T> Read<T> {
    pub(super) fn map<U>(self, change: impl FnOnce(T) -> U) -> Read<U> {
        match self {
            Read::Bytes(taken) => Read::Bytes(change(taken)),
            Read::Eof => Read::Eof,
        }
    }
}

/// Reads once into a buffer on the stack, and passes the bytes to `take`.
pub(crate) fn read<T>(
    from: &mut (impl AsyncRead + Unpin),
    cx: &mut Context<'_>,
    take: impl FnOnce(&[u8], &mut Context<'_>) -> T,
) -> Poll<io::Result<Read<T>>> {
    let mut chunk = [MaybeUninit::<u8>::uninit(); CHUNK_BYTES];
    let mut chunk = ReadBuf::uninit(&mut chunk);
    ready!(Pin::new(from).poll_read(cx, &mut chunk))?;
    Poll::Ready(Ok(match chunk.filled() {
        [] => Read::Eof,
        bytes => Read::Bytes(take(bytes, cx)),
    }))
}

/// Writes the bytes that the stream accepts and keeps the others in `rest`, which must be empty
/// before.
pub(crate) fn write(
    to: &mut (impl AsyncWrite + Unpin),
    bytes: &[u8],
    rest: &mut BytesMut,
    cx: &mut Context<'_>,
) -> io::Result<()> {
    let written = match Pin::new(to).poll_write(cx, bytes) {
        Poll::Ready(written) => written?,
        Poll::Pending => 0,
    };
    rest.extend_from_slice(&bytes[written..]);
    Ok(())
}

/// Writes the kept bytes, as far as the stream accepts them.
pub(crate) fn flush(
    to: &mut (impl AsyncWrite + Unpin),
    kept: &mut BytesMut,
    cx: &mut Context<'_>,
) -> io::Result<StepProgress> {
    let mut moved = StepProgress::No;
    while !kept.is_empty() {
        match Pin::new(&mut *to).poll_write(cx, kept) {
            Poll::Pending => return Ok(moved),
            Poll::Ready(written) => {
                kept.advance(written?);
                moved = StepProgress::Yes;
            }
        }
    }
    if moved == StepProgress::Yes {
        *kept = BytesMut::new();
    }
    // An encrypted stream may hold back accepted bytes. It wakes the relay when it can continue.
    if let Poll::Ready(flushed) = Pin::new(to).poll_flush(cx) {
        flushed?;
    }
    Ok(moved)
}

/// Notifies the other side that no more bytes will follow. Pending while the stream does not accept
/// this. Errors are ignored, because a connection that is already gone needs no shutdown.
pub(super) fn shutdown(to: &mut (impl AsyncWrite + Unpin), cx: &mut Context<'_>) -> Poll<()> {
    Pin::new(to).poll_shutdown(cx).map(|result| {
        if let Err(error) = result {
            tracing::trace!(%error, "a connection was gone before it could be shut down");
        }
    })
}
