//! One connection to a peer. Both ends first send the version of the protocol, then frames.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use super::{
    frames::{self, Frame, Next},
    queue::Queue,
};
use crate::secured::{Opener, Sealer, Secured};

/// Version of the protocol between nodes.
const VERSION: u8 = 1;
/// Maximum time until the peer has sent its version. A busy host needs less than a second.
const GREETED_WITHIN: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub(super) enum LinkEnd {
    #[error(transparent)]
    Broken(#[from] io::Error),
    #[error("it speaks version {0} of the protocol, and this node version {VERSION}")]
    Version(u8),
}

/// Exchanges the versions.
pub(super) async fn greet(link: &mut Secured) -> Result<(), LinkEnd> {
    let Secured {
        socket,
        sealer,
        opener,
        ..
    } = link;
    let exchange = async {
        sealer.send(socket, &mut vec![VERSION]).await?;
        loop {
            if let Some(version) = opener.data().first().copied() {
                opener.take(1);
                return Ok(version);
            }
            opener.receive(socket).await?;
        }
    };
    match timeout(GREETED_WITHIN, exchange).await {
        Ok(Ok(VERSION)) => Ok(()),
        Ok(Ok(other)) => Err(LinkEnd::Version(other)),
        Ok(Err(error)) => Err(LinkEnd::Broken(error)),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// Sends the frames of the queue and delivers those of the peer until the connection breaks.
pub(super) async fn carry(
    link: Secured,
    queue: &Queue,
    deliver: impl Fn(u32, Frame<'_>),
) -> io::Error {
    let Secured {
        socket,
        sealer,
        opener,
        ..
    } = link;
    let (reader, writer) = tokio::io::split(socket);
    let _open = queue.open();
    let end = tokio::select! {
        end = send(writer, sealer, queue) => end,
        end = receive(reader, opener, deliver) => end,
    };
    match end {
        Ok(never) => match never {},
        Err(error) => error,
    }
}

enum Never {}

async fn send(
    mut writer: impl AsyncWrite + Unpin,
    mut sealer: Sealer,
    queue: &Queue,
) -> io::Result<Never> {
    let mut frames = Vec::new();
    loop {
        frames = queue.next(frames).await;
        sealer.send(&mut writer, &mut frames).await?;
    }
}

async fn receive(
    mut reader: impl AsyncRead + Unpin,
    mut opener: Opener,
    deliver: impl Fn(u32, Frame<'_>),
) -> io::Result<Never> {
    loop {
        match frames::next(opener.data())? {
            Next::Frame {
                network,
                frame,
                taken,
            } => {
                deliver(network, frame);
                opener.take(taken);
            }
            Next::Partial => opener.receive(&mut reader).await?,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::{super::frames::FRAME_MAX, *};
    use crate::secured::tests::pair;

    #[tokio::test]
    async fn versions_must_agree() {
        let (mut one, mut other) = pair(1_000).await;
        let (a, b) = tokio::join!(greet(&mut one), greet(&mut other));
        assert!(a.is_ok() && b.is_ok());
        let Secured { socket, sealer, .. } = &mut other;
        let sent = sealer.send(socket, &mut vec![9]).await;
        sent.expect("there is room");
        assert!(matches!(greet(&mut one).await, Err(LinkEnd::Version(9))));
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
        let (from, to) = (Queue::default(), Queue::default());
        let (found, done) = (Mutex::new(Vec::new()), tokio::sync::Notify::new());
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
                from.push(&mut bytes);
            }
            done.notified().await;
        };
        tokio::select! {
            biased;
            end = sending => panic!("{end}"),
            end = receiving => panic!("{end}"),
            () = feed => {}
        }
        assert_eq!(*found.lock().expect("no panic"), sent);
    }

    #[tokio::test]
    async fn an_impossible_length_ends_the_link() {
        let (here, mut there) = pair(1_000).await;
        let queue = Queue::default();
        let mut bytes = frames::header(1, FRAME_MAX + 1).to_vec();
        let Secured { socket, sealer, .. } = &mut there;
        let sent = sealer.send(socket, &mut bytes).await;
        sent.expect("there is room");
        let end = carry(here, &queue, |_, _| panic!("there is no frame")).await;
        assert_eq!(end.kind(), io::ErrorKind::InvalidData);
    }
}
