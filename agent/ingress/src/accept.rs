//! The remote side of a hop: serves connections that another node's ingress accepted for a task of this
//! node.
//!
//! The other node's copy of the managers' list may be outdated. A connection to a draining task is
//! therefore rejected before any byte is forwarded, and the other node tries another task. A
//! connection that was accepted earlier counts as a connection of the task, and the task's drain
//! waits for it. This module does not inspect the bytes, because the accepting node moves a client
//! between two requests.

mod copy;

use std::{io, time::Duration};

use muster_types::{endpoint::Protocol, id::NodeId};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpStream, UdpSocket},
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};
use tracing::debug;

use super::{
    hop::{self, HopHeader},
    rotation::Admission,
    shared::ProxyState,
    udp,
};
use crate::{hop::HopResult, nodes::Stream, read_first::ReadFirstStream, rotation::BackendClaim};

/// Maximum time from the connection to a complete header.
const HEADER_MAX: Duration = Duration::from_secs(5);
/// Maximum time to send a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that a connection waits for this node to learn of the connection's task. The other
/// node may have been notified first, or this agent may have just started. The limit is well below the
/// time that the other node waits for a response.
const UNKNOWN_MAX: Duration = Duration::from_millis(500);

/// Time for the response to a rejected upload to leave. A close with unread input discards what is not sent yet.
const LINGER_MAX: Duration = Duration::from_millis(250);

/// Time after its start in which a proxy may not know all tasks of its node.
const FINDING_MAX: Duration = Duration::from_secs(15);

pub(super) async fn serve(peer: NodeId, mut stream: Stream, shared: &ProxyState) {
    let received = match timeout(HEADER_MAX, hop::receive(&mut stream)).await {
        Ok(Ok(received)) => received,
        Ok(Err(error)) => {
            return debug!(%peer, %error, "a relayed connection closed without a valid header");
        }
        Err(_elapsed) => return debug!(%peer, "a relayed connection sent no header in time"),
    };
    let connected = match received {
        Some(header) => connect(header, shared).await,
        None => Err(HopResult::OtherVersion),
    };
    match connected {
        Ok((container, lease)) => {
            if say(&mut stream, HopResult::Connected).await {
                let finished = match container {
                    ContainerSocket::Stream(container) => {
                        let relayed = lease.deposed.run_until_cancelled(relay(stream, container));
                        relayed.await.unwrap_or(Ok(()))
                    }
                    ContainerSocket::Datagrams(container, _place) => {
                        udp::serve_relayed(stream, &container, &lease).await
                    }
                };
                if let Err(error) = finished {
                    debug!(%error, "a relayed connection failed");
                }
            }
            drop(lease);
        }
        Err(rejection) => {
            debug!(%peer, ?received, ?rejection, "rejected a relayed connection");
            say(&mut stream, rejection).await;
        }
    }
}

/// Rejects a connection because no permit is free.
pub(super) async fn reject(mut stream: Stream) {
    say(&mut stream, HopResult::Full).await;
}

async fn say(stream: &mut Stream, response: HopResult) -> bool {
    matches!(
        timeout(RESPONSE_TIMEOUT, hop::respond(stream, response)).await,
        Ok(Ok(()))
    )
}

enum ContainerSocket {
    Stream(TcpStream),
    Datagrams(UdpSocket, OwnedSemaphorePermit),
}

async fn connect(
    header: HopHeader,
    shared: &ProxyState,
) -> Result<(ContainerSocket, BackendClaim), HopResult> {
    let deadline = Instant::now() + UNKNOWN_MAX;
    let mut changed = shared.changed.subscribe();
    let (address, lease) = loop {
        changed.mark_unchanged();
        let target = (header.protocol, header.target);
        let admission = shared.rotation().admit(header.task_id, target);
        match admission {
            Admission::Granted { address, lease } => break (address, lease),
            Admission::Rejected => return Err(HopResult::NotHere),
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
            .map(ContainerSocket::Stream),
        Protocol::Udp => {
            let permit = shared.datagrams.relayed_permit().ok_or(HopResult::Full)?;
            let socket = clients.datagrams(client, address).await;
            socket.map(|socket| ContainerSocket::Datagrams(socket, permit))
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

/// Forwards bytes until both directions have closed or one has failed. After a failure, both streams
/// are dropped without a shutdown, which the other end sees as a broken connection instead of a
/// clean close.
async fn relay(mut stream: Stream, container: TcpStream) -> io::Result<()> {
    let mut container = ReadFirstStream::new(container);
    let result = copy::both_ways(&mut stream, &mut container).await;
    if container.write_error.is_some() {
        let linger = async {
            stream.flush().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        drop(timeout(LINGER_MAX, linger).await);
    }
    result.map(drop)
}
