//! One connection to a peer. Both ends first send the version of the protocol, then frames.

use std::{
    io::{self, IoSlice},
    time::Duration,
};

use socket2::SockRef;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};

use super::{
    frames::{self, FRAME_MAX, Frame, HEADER_BYTES, ParsedFrame},
    queue::{Queue, QueueReceiver},
};
use crate::secured::TlsLink;

/// Version of the protocol between nodes.
const VERSION: u8 = 1;
/// Maximum time until the peer has sent its version. A busy host needs less than a second.
const GREETED_WITHIN: Duration = Duration::from_secs(5);
/// Size of the buffer for received frames, in bytes: the largest frame and one TLS record.
const RECEIVED_BYTES_MAX: usize = HEADER_BYTES + FRAME_MAX + (16 << 10);
/// A socket takes no further frames while it has this many bytes that it has not sent. They take 10 ms at
/// 100 Mbit/s. Bytes in flight do not count, so the limit does not slow a link with a long round trip.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error("it speaks version {0} of the protocol, and this node version {VERSION}")]
    Version(u8),
}

/// Makes the frames of a tunnel wait in its queue, where one flow can overtake another, and not in its socket.
pub fn limit_unsent_bytes(socket: &TcpStream) -> io::Result<()> {
    SockRef::from(socket).set_tcp_notsent_lowat(UNSENT_BYTES_MAX)
}

/// Exchanges the versions.
pub(super) async fn greet(link: &mut TlsLink) -> Result<(), LinkError> {
    let exchange = async {
        write(&mut link.stream, &[VERSION]).await?;
        link.stream.read_u8().await.map_err(shorten_eof)
    };
    match timeout(GREETED_WITHIN, exchange).await {
        Ok(Ok(VERSION)) => Ok(()),
        Ok(Ok(other)) => Err(LinkError::Version(other)),
        Ok(Err(error)) => Err(LinkError::Broken(error)),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// Sends the frames of the queue and delivers those of the peer until the connection breaks.
pub(super) async fn carry(
    link: TlsLink,
    queue: &Queue,
    deliver: impl Fn(u32, Frame<'_>),
) -> io::Error {
    let (reader, writer) = tokio::io::split(link.stream);
    let queue = queue.open();
    let reason = tokio::select! {
        reason = send(writer, queue) => reason,
        reason = receive(reader, deliver) => reason,
    };
    match reason {
        Ok(never) => match never {},
        Err(error) => shorten_eof(error),
    }
}

/// Nodes close links without a TLS alert, because frames have their own lengths. This replaces the
/// warning of rustls about that.
fn shorten_eof(error: io::Error) -> io::Error {
    match error.kind() {
        kind @ io::ErrorKind::UnexpectedEof => kind.into(),
        _ => error,
    }
}

enum Never {}

async fn write(writer: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    writer.write_all(bytes).await?;
    writer.flush().await
}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut queue: QueueReceiver<'_>,
) -> io::Result<Never> {
    let mut frames: Vec<Vec<u8>> = Vec::new();
    loop {
        queue.next(&mut frames).await;
        let mut slices: Vec<_> = frames.iter().map(|frame| IoSlice::new(frame)).collect();
        let mut unwritten = &mut slices[..];
        while !unwritten.is_empty() {
            let written = writer.write_vectored(unwritten).await?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            IoSlice::advance_slices(&mut unwritten, written);
        }
        writer.flush().await?;
    }
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    deliver: impl Fn(u32, Frame<'_>),
) -> io::Result<Never> {
    let mut received = Vec::with_capacity(RECEIVED_BYTES_MAX);
    while reader.read_buf(&mut received).await? > 0 {
        let mut delivered = 0;
        while let ParsedFrame::Frame {
            network,
            frame,
            taken,
        } = frames::next(&received[delivered..])?
        {
            deliver(network, frame);
            delivered += taken;
        }
        received.drain(..delivered);
    }
    Err(io::ErrorKind::UnexpectedEof.into())
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use tokio_rustls::TlsStream;

    use super::*;
    use crate::{secured::tests::pair, tunnels::flow::FlowId};

    #[tokio::test]
    async fn versions_must_agree() {
        let (mut one, mut other) = pair(1_000).await;
        let (a, b) = tokio::join!(greet(&mut one), greet(&mut other));
        assert!(a.is_ok() && b.is_ok());
        let sent = write(&mut other.stream, &[9]).await;
        sent.expect("there is room");
        assert!(matches!(greet(&mut one).await, Err(LinkError::Version(9))));
    }

    #[tokio::test]
    async fn frames_of_all_sizes_arrive_whole_and_in_order() {
        let sizes = [
            24, 24, 1500, FRAME_MAX, 25, FRAME_MAX, FRAME_MAX, 60_000, 24,
        ];
        let sent: Vec<Vec<u8>> = sizes
            .iter()
            .zip(1..)
            .map(|(size, number)| vec![number; *size])
            .collect();
        let (here, there) = pair(50_000).await;
        let from = Queue::default();
        let to = Queue::default();
        let found = Mutex::new(Vec::new());
        let done = tokio::sync::Notify::new();
        let receiving = carry(there, &to, |network, frame| {
            let mut found = found.lock().expect("no panic");
            found.push(frame.bytes().to_vec());
            assert_eq!(network, 7);
            if found.len() == sizes.len() {
                done.notify_one();
            }
        });
        let sending = carry(here, &from, |_, _| panic!("nothing was sent"));
        let feed = async {
            for frame in &sent {
                let mut bytes = frames::header(7, frame.len()).to_vec();
                bytes.extend(frame);
                from.push(FlowId(0), &mut bytes);
            }
            done.notified().await;
        };
        tokio::select! {
            biased;
            reason = sending => panic!("{reason}"),
            reason = receiving => panic!("{reason}"),
            () = feed => {}
        }
        assert_eq!(*found.lock().expect("no panic"), sent);
    }

    #[tokio::test]
    async fn an_impossible_length_closes_the_link() {
        let (here, mut there) = pair(1_000).await;
        let queue = Queue::default();
        let bytes = frames::header(1, FRAME_MAX + 1);
        let sent = write(&mut there.stream, &bytes).await;
        sent.expect("there is room");
        let reason = carry(here, &queue, |_, _| panic!("there is no frame")).await;
        assert_eq!(reason.kind(), io::ErrorKind::InvalidData);
    }

    /// The peer only receives, so its responses to the key updates are never sent.
    #[tokio::test]
    async fn frames_arrive_across_key_updates_until_the_peer_closes() {
        const UPDATES: u8 = 100;
        let (mut here, there) = pair(50_000).await;
        let queue = Queue::default();
        let found = Mutex::new(Vec::new());
        let sending = async move {
            for number in 0..UPDATES {
                let TlsStream::Client(client) = &mut *here.stream else {
                    panic!("the first end is the client");
                };
                let updated = client.get_mut().1.refresh_traffic_keys();
                updated.expect("TLS 1.3");
                let bytes = [&frames::header(7, 20_000)[..], &vec![number; 20_000]].concat();
                let sent = write(&mut here.stream, &bytes).await;
                sent.expect("the peer reads");
            }
        };
        let receiving = carry(there, &queue, |_, frame| {
            found.lock().expect("no panic").push(frame.bytes()[0]);
        });
        let ((), reason) = tokio::join!(sending, receiving);
        assert_eq!(reason.to_string(), "unexpected end of file");
        assert!(
            found
                .into_inner()
                .expect("no panic")
                .into_iter()
                .eq(0..UPDATES)
        );
    }
}
