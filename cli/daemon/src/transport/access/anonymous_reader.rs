//! Limits what the access port reads from a client that has shown no valid token.
//!
//! The HTTP/2 windows are announced before the first request, and uploads need large ones. So they cannot be that
//! limit.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, ReadBuf};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use super::ANONYMOUS_BYTES_MAX;

/// Pauses after the read that reaches [`ANONYMOUS_BYTES_MAX`], until the client is authenticated.
pub(super) struct AnonymousReader<R> {
    reader: R,
    bytes_left: usize,
    authenticated: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl<R> AnonymousReader<R> {
    /// The first valid token cancels `anonymous`.
    pub(super) fn new(reader: R, anonymous: CancellationToken) -> Self {
        Self {
            reader,
            bytes_left: ANONYMOUS_BYTES_MAX as usize,
            authenticated: Box::pin(anonymous.cancelled_owned()),
        }
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for AnonymousReader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.bytes_left == 0 {
            ready!(this.authenticated.as_mut().poll(context));
        }
        let filled_before = buffer.filled().len();
        ready!(Pin::new(&mut this.reader).poll_read(context, buffer))?;
        let read_bytes = buffer.filled().len() - filled_before;
        this.bytes_left = this.bytes_left.saturating_sub(read_bytes);
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    #[tokio::test]
    async fn reading_pauses_at_the_limit_until_the_client_is_authenticated() {
        let anonymous = CancellationToken::new();
        let mut reader = AnonymousReader::new(tokio::io::repeat(1), anonymous.clone());
        let mut buffer = vec![0; ANONYMOUS_BYTES_MAX as usize];
        reader.read_exact(&mut buffer).await.unwrap();
        assert!(reader.read_exact(&mut buffer).now_or_never().is_none());

        anonymous.cancel();
        for _ in 0..3 {
            reader.read_exact(&mut buffer).await.unwrap();
        }
    }
}
