//! One client's connection on a stream that outlasts it.
//!
//! A frame is a length of two bytes and that many bytes. An empty frame closes its direction. The end of the
//! stream itself is always an error, so a truncated connection never looks complete. A read never goes beyond the
//! empty frame, because the next client's header follows it.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

const LENGTH_BYTES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReadState {
    /// The bytes of the length, and how many of them have arrived.
    Length([u8; LENGTH_BYTES], usize),
    /// The number of bytes that the frame still has.
    Payload(usize),
    Closed,
}

const NEXT_FRAME: ReadState = ReadState::Length([0; LENGTH_BYTES], 0);

pub(crate) struct FramedStream<S> {
    stream: S,
    reading: ReadState,
    /// The rest of at most one frame. It has no memory while it is empty.
    unsent: BytesMut,
    is_shut: bool,
    has_failed: bool,
}

impl<S> FramedStream<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            reading: NEXT_FRAME,
            unsent: BytesMut::new(),
            is_shut: false,
            has_failed: false,
        }
    }

    /// Returns the stream if both directions have closed cleanly.
    pub(crate) fn into_reusable(self) -> Option<S> {
        let is_sent = self.is_shut && self.unsent.is_empty();
        (is_sent && self.reading == ReadState::Closed && !self.has_failed).then_some(self.stream)
    }

    fn note<T>(&mut self, result: io::Result<T>) -> io::Result<T> {
        self.has_failed |= result.is_err();
        result
    }
}

impl<S: AsyncRead + Unpin> FramedStream<S> {
    /// Watches the stream while only the other end has closed. The next header cannot arrive in that state.
    pub(crate) fn check_half_closed(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.reading == ReadState::Closed
            && !self.is_shut
            && let Poll::Ready(result) = self.poll_some(cx, &mut [0])
        {
            result?;
            return self.note(Err(io::ErrorKind::InvalidData.into()));
        }
        Ok(())
    }

    /// Reads at least one byte, and returns their number.
    fn poll_some(&mut self, cx: &mut Context<'_>, into: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut into = ReadBuf::new(into);
        let result = ready!(Pin::new(&mut self.stream).poll_read(cx, &mut into));
        Poll::Ready(self.note(result.and_then(|()| match into.filled().len() {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => Ok(count),
        })))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FramedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while into.remaining() > 0 {
            let reading = self.reading;
            match reading {
                ReadState::Length(bytes, LENGTH_BYTES) => {
                    self.reading = match u16::from_be_bytes(bytes) {
                        0 => ReadState::Closed,
                        length => ReadState::Payload(usize::from(length)),
                    };
                }
                ReadState::Length(mut bytes, filled) => {
                    let count = ready!(self.poll_some(cx, &mut bytes[filled..]))?;
                    self.reading = ReadState::Length(bytes, filled + count);
                }
                ReadState::Payload(0) => self.reading = NEXT_FRAME,
                ReadState::Payload(left) => {
                    let room = left.min(into.remaining());
                    let count = ready!(self.poll_some(cx, into.initialize_unfilled_to(room)))?;
                    into.advance(count);
                    self.reading = ReadState::Payload(left - count);
                    break;
                }
                ReadState::Closed => break,
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> FramedStream<S> {
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.unsent.is_empty() {
            let result = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent));
            match self.note(result)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count if count == self.unsent.len() => self.unsent = BytesMut::new(),
                count => self.unsent.advance(count),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for FramedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.is_shut {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        if bytes.is_empty() {
            return Poll::Ready(Ok(0));
        }
        ready!(self.poll_send(cx))?;
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
        let payload = &bytes[..usize::from(length)];
        // One write spares the length a TLS record and a system call of its own.
        self.unsent = BytesMut::with_capacity(LENGTH_BYTES + payload.len());
        self.unsent.put_u16(length);
        self.unsent.extend_from_slice(payload);
        if let Poll::Ready(sent) = self.poll_send(cx) {
            sent?;
        }
        Poll::Ready(Ok(payload.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        let result = ready!(Pin::new(&mut self.stream).poll_flush(cx));
        Poll::Ready(self.note(result))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut {
            self.is_shut = true;
            self.unsent.put_u16(0);
        }
        self.poll_flush(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    const FRAMES: &[u8] = b"\0\x02ab\0\x01c\0\0";

    fn decode(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut stream = FramedStream::new(bytes);
        let mut all = Vec::new();
        stream.read_to_end(&mut all).now_or_never().unwrap()?;
        Ok(all)
    }

    #[test]
    fn truncation_is_never_a_clean_close() {
        assert_eq!(decode(FRAMES).unwrap(), b"abc");
        for length in 0..FRAMES.len() {
            assert!(decode(&FRAMES[..length]).is_err(), "{length}");
        }
    }

    #[tokio::test]
    async fn connections_follow_each_other_on_a_stream_of_any_capacity() {
        for (capacity, length) in [(1, 300), (4_096, 200_000), (64, 0)] {
            let (mut near, mut far) = duplex(capacity);
            let message: Vec<u8> = (0..251_u8).cycle().take(length).collect();
            let send = async {
                for _ in 0..2 {
                    let mut stream = FramedStream::new(&mut near);
                    stream.write_all(&message).await.unwrap();
                    stream.shutdown().await.unwrap();
                    assert!(stream.into_reusable().is_none(), "only half closed");
                }
            };
            let receive = async {
                for _ in 0..2 {
                    let mut stream = FramedStream::new(&mut far);
                    let mut all = Vec::new();
                    stream.read_to_end(&mut all).await.unwrap();
                    assert_eq!(all, message);
                }
            };
            tokio::join!(send, receive);
        }
    }

    #[test]
    fn fuzz_hop_frames() {
        muster_fuzz::bytes(&[FRAMES], |input| decode(input).is_ok());
    }
}
