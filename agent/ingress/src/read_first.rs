//! A stream that reports a failed write only after its input has been read.
//!
//! A server that rejects an upload responds and closes. The next write then fails, although the response has arrived.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

pub(super) struct ReadFirstStream<S> {
    stream: S,
    /// Many HTTPS servers close without `close_notify`.
    pub(super) accepts_bare_close: bool,
    pub(super) write_error: Option<io::ErrorKind>,
    is_read: bool,
}

impl<S: Unpin> ReadFirstStream<S> {
    pub(super) fn new(stream: S) -> Self {
        Self {
            stream,
            accepts_bare_close: false,
            write_error: None,
            is_read: false,
        }
    }

    /// After a reset, output is discarded with the result `discarded`.
    fn output<T>(
        &mut self,
        discarded: T,
        write: impl FnOnce(Pin<&mut S>) -> Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        use io::ErrorKind::{BrokenPipe, ConnectionReset, NotConnected};
        let kind = match self.write_error {
            Some(kind) => kind,
            None => match ready!(write(Pin::new(&mut self.stream))) {
                Err(error)
                    if matches!(error.kind(), BrokenPipe | ConnectionReset | NotConnected) =>
                {
                    *self.write_error.insert(error.kind())
                }
                result => return Poll::Ready(result),
            },
        };
        Poll::Ready(if self.is_read {
            Err(kind.into())
        } else {
            Ok(discarded)
        })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for ReadFirstStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = into.remaining();
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, into));
        self.is_read |= room > 0 && into.remaining() == room;
        // The kernel reports a reset only once.
        if self.is_read && self.write_error == Some(io::ErrorKind::ConnectionReset) {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        Poll::Ready(match result {
            Err(error)
                if self.accepts_bare_close && error.kind() == io::ErrorKind::UnexpectedEof =>
            {
                Ok(())
            }
            result => result,
        })
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for ReadFirstStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.output(bytes.len(), |stream| stream.poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output((), |stream| stream.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.output((), |stream| stream.poll_shutdown(cx))
    }
}
