//! Copies bytes between a hop and its task. An idle connection keeps no buffer.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    hop::framed::FramedStream,
    nodes::Duplex,
    relay::stream::{self, Read},
};

pub(super) trait HopStream: Duplex {
    /// Returns an error if the other node has dropped the stream after closing its direction.
    fn check_peer(&mut self, _cx: &mut Context<'_>) -> io::Result<()> {
        Ok(())
    }
}

impl<S: Duplex + ?Sized> HopStream for Box<S> {}

impl<S: Duplex> HopStream for FramedStream<S> {
    fn check_peer(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        self.check_half_closed(cx)
    }
}

/// Returns when both directions have closed or one has failed.
pub(super) async fn both_ways(hop: &mut impl HopStream, task: &mut impl Duplex) -> io::Result<()> {
    let mut up = CopyDirection::default();
    let mut down = CopyDirection::default();
    poll_fn(|cx| -> Poll<io::Result<()>> {
        let sent = up.poll(&mut *hop, &mut *task, cx)?;
        if down.poll(&mut *task, &mut *hop, cx)?.is_ready() {
            return sent.map(Ok);
        }
        hop.check_peer(cx)?;
        Poll::Pending
    })
    .await
}

#[derive(Default)]
struct CopyDirection {
    /// Bytes that the receiver has not accepted yet.
    kept: BytesMut,
    needs_flush: bool,
    is_read: bool,
    is_shut: bool,
}

impl CopyDirection {
    fn poll(
        &mut self,
        from: &mut (impl AsyncRead + Unpin),
        to: &mut (impl AsyncWrite + Unpin),
        cx: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while !self.is_read {
            if !self.kept.is_empty() {
                stream::flush(to, &mut self.kept, cx)?;
                if !self.kept.is_empty() {
                    return Poll::Pending;
                }
            }
            let kept = &mut self.kept;
            let read = stream::read(from, cx, |bytes, cx| stream::write(to, bytes, kept, cx))?;
            match read {
                Poll::Ready(Read::Bytes(written)) => {
                    written?;
                    self.needs_flush = true;
                }
                Poll::Ready(Read::Eof) => self.is_read = true,
                Poll::Pending => {
                    if self.needs_flush {
                        ready!(Pin::new(&mut *to).poll_flush(cx))?;
                        self.needs_flush = false;
                    }
                    return Poll::Pending;
                }
            }
        }
        if !self.is_shut {
            ready!(Pin::new(to).poll_shutdown(cx))?;
            self.is_shut = true;
        }
        Poll::Ready(Ok(()))
    }
}
