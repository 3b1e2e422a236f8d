//! The far end of a hop: serves connections that another node's ingress accepted for a task of this
//! node.
//!
//! The other node's copy of the managers' list may be outdated. A connection to a draining task is
//! therefore refused before any byte is forwarded, and the other node tries another task. A
//! connection that was accepted earlier counts as a connection of the task, and the task's drain
//! waits for it. This module does not inspect the bytes, because the near end moves a client
//! between two requests.

use std::{io, time::Duration};

use muster_types::{endpoint::Protocol, id::NodeId};
use tokio::{
    io::copy_bidirectional,
    net::{TcpStream, UdpSocket},
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};
use tracing::debug;

use super::{
    hop::{self, Header},
    rotation::Admission,
    shared::Shared,
    udp,
};
use crate::{
    dial::Stream,
    ingress::{hop::HopResult, rotation::BackendClaim},
};

/// Maximum time from the connection to a complete header.
const HEADER_MAX: Duration = Duration::from_secs(5);
/// Maximum time to send an answer.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Maximum time that a connection waits for this node to learn of the connection's task. The other
/// node may have been told first, or this agent may have just started. The limit is well below the
/// time that the other node waits for an answer.
const UNKNOWN_MAX: Duration = Duration::from_millis(500);

/// Time after its start in which a proxy may not know all tasks of its node.
const FINDING_MAX: Duration = Duration::from_secs(15);

pub(super) async fn serve(peer: NodeId, mut stream: Stream, shared: &Shared) {
    let heard = match timeout(HEADER_MAX, hop::hear(&mut stream)).await {
        Ok(Ok(heard)) => heard,
        Ok(Err(error)) => {
            return debug!(%peer, %error, "a relayed connection ended without a valid header");
        }
        Err(_elapsed) => return debug!(%peer, "a relayed connection sent no header in time"),
    };
    let connected = match heard {
        Some(header) => connect(header, shared).await,
        None => Err(HopResult::OtherVersion),
    };
    match connected {
        Ok((container, lease)) => {
            if say(&mut stream, HopResult::Connected).await {
                let ended = match container {
                    Container::Stream(container) => relay(stream, container).await,
                    Container::Datagrams(container, _place) => {
                        udp::serve_relayed(stream, &container, &lease).await
                    }
                };
                if let Err(error) = ended {
                    debug!(%error, "a relayed connection failed");
                }
            }
            drop(lease);
        }
        Err(refusal) => {
            debug!(%peer, ?heard, ?refusal, "refused a relayed connection");
            say(&mut stream, refusal).await;
        }
    }
}

/// Refuses a connection because no permit is free.
pub(super) async fn refuse(mut stream: Stream) {
    say(&mut stream, HopResult::Full).await;
}

async fn say(stream: &mut Stream, answer: HopResult) -> bool {
    matches!(
        timeout(ANSWER_MAX, hop::answer(stream, answer)).await,
        Ok(Ok(()))
    )
}

enum Container {
    Stream(TcpStream),
    Datagrams(UdpSocket, OwnedSemaphorePermit),
}

async fn connect(header: Header, shared: &Shared) -> Result<(Container, BackendClaim), HopResult> {
    let deadline = Instant::now() + UNKNOWN_MAX;
    let mut changed = shared.changed.subscribe();
    let (address, lease) = loop {
        changed.mark_unchanged();
        let target = (header.protocol, header.target);
        let admission = shared.rotation().admit(header.task_id, target);
        match admission {
            Admission::Granted { address, lease } => break (address, lease),
            Admission::Refused => return Err(HopResult::NotHere),
            Admission::NoSuchTask if shared.begun.elapsed() > FINDING_MAX => {
                return Err(HopResult::NotHere);
            }
            Admission::NoSuchTask | Admission::NotPublished => {
                match timeout_at(deadline, changed.changed()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) | Err(_) => return Err(HopResult::NotHere),
                }
            }
        }
    };
    let (clients, client) = (&shared.clients, header.client);
    let connected = match header.protocol {
        Protocol::Tcp => clients
            .connect(client, address)
            .await
            .map(Container::Stream),
        Protocol::Udp => {
            let permit = shared.datagrams.relayed_permit().ok_or(HopResult::Full)?;
            let socket = clients.datagrams(client, address).await;
            socket.map(|socket| Container::Datagrams(socket, permit))
        }
    };
    match connected {
        Ok(container) => Ok((container, lease)),
        Err(error) => {
            debug!(%address, %error, "cannot connect to the task for another node");
            Err(HopResult::Unreachable)
        }
    }
}

/// Forwards bytes until both directions have ended or one has failed. After a failure, both streams
/// are dropped without a shutdown, which the other end sees as a broken connection instead of a
/// regular end.
async fn relay(mut stream: Stream, mut container: TcpStream) -> io::Result<()> {
    copy_bidirectional(&mut stream, &mut container)
        .await
        .map(drop)
}
