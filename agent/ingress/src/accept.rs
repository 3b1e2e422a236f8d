//! The remote side of a hop: serves connections that another node's ingress accepted for a task of this
//! node.
//!
//! The other node's copy of the managers' list may be outdated. A connection to a draining task is
//! therefore rejected before any byte is forwarded, and the other node tries another task. A
//! connection that was accepted earlier counts as a connection of the task, and the task's drain
//! waits for it. This module does not inspect the bytes, because the accepting node moves a client
//! between two requests.

mod copy;

use std::{io, sync::atomic::Ordering::Relaxed, time::Duration};

use muster_types::{endpoint::Protocol, id::NodeId};
use tokio::{
    io::AsyncWriteExt,
    net::{TcpStream, UdpSocket},
    sync::OwnedSemaphorePermit,
    time::{Instant, timeout, timeout_at},
};
use tracing::debug;

use super::{
    hop::{self, HopHeader, HopMode, framed::FramedStream, pool},
    rotation::Admission,
    shared::ProxyState,
    udp,
};
use crate::{
    hop::HopResult,
    nodes::{IdleGrace, Stream},
    read_first::ReadFirstStream,
    rotation::BackendClaim,
};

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

/// Maximum time between two clients of a stream. The other node gives the stream up earlier.
const NEXT_HEADER_MAX: Duration = pool::IDLE_MAX.saturating_mul(3);
/// Age from which a stream is closed before its next client. Only a handshake checks the other node's certificate
/// against the present roots. An honest node gives the stream up earlier.
const STREAM_AGE_MAX: Duration = pool::AGE_MAX.saturating_add(pool::IDLE_MAX);
/// Number of free permits below which no stream keeps its permit to wait for another client.
const FREE_PERMITS_MIN: usize = 32;

/// Serves the clients of a stream, one after another.
pub(super) async fn serve(
    peer: NodeId,
    mut stream: Stream,
    grace: &IdleGrace,
    shared: &ProxyState,
) {
    let expires_at = Instant::now() + STREAM_AGE_MAX;
    let mut received = match timeout(HEADER_MAX, hop::receive(&mut stream)).await {
        Ok(Ok(received)) => received,
        Ok(Err(error)) => {
            return debug!(%peer, %error, "a relayed connection closed without a valid header");
        }
        Err(_elapsed) => return debug!(%peer, "a relayed connection sent no header in time"),
    };
    loop {
        // The other node knows whether its client waits, and closes its own end.
        grace.grant(shared.outage_max());
        let Some(reusable) = serve_client(peer, stream, received, shared).await else {
            return;
        };
        stream = reusable;
        let Some(header) = next_header(&mut stream, expires_at, shared).await else {
            return;
        };
        received = Some(header);
    }
}

/// Returns `None` if the stream is to be closed. The other node then repeats its header on a new one.
async fn next_header(
    stream: &mut Stream,
    expires_at: Instant,
    shared: &ProxyState,
) -> Option<HopHeader> {
    // New clients would keep a superseded process from exiting.
    let is_current = || shared.has_sockets.load(Relaxed) && Instant::now() < expires_at;
    if !is_current() || shared.relayed_permits.available_permits() < FREE_PERMITS_MIN {
        return None;
    }
    let next = timeout(NEXT_HEADER_MAX, hop::receive(stream));
    let received = shared.stopping.run_until_cancelled(next).await?;
    received.ok()?.ok()?.filter(|_| is_current())
}

/// Returns the stream if it can carry another client.
async fn serve_client(
    peer: NodeId,
    mut stream: Stream,
    received: Option<HopHeader>,
    shared: &ProxyState,
) -> Option<Stream> {
    let connected = match received {
        Some(header) => connect(header, shared).await,
        None => Err(HopResult::OtherVersion),
    };
    let (container, lease) = match connected {
        Ok(connected) => connected,
        Err(rejection) => {
            debug!(%peer, ?received, ?rejection, "rejected a relayed connection");
            say(&mut stream, rejection).await;
            return None;
        }
    };
    let header = received?;
    let response = match header.mode {
        HopMode::Plain => HopResult::Connected,
        HopMode::Framed | HopMode::Routed => {
            let is_routed = header.mode == HopMode::Routed;
            let clients = shared
                .rotation()
                .own_clients(header.task_id, header.target, is_routed);
            HopResult::Accepted { clients }
        }
    };
    if !say(&mut stream, response).await {
        return None;
    }
    let finished = match container {
        ContainerSocket::Stream(container) if header.mode == HopMode::Framed => {
            let mut framed = FramedStream::new(stream);
            let relayed = relay(&mut framed, container);
            let result = lease.deposed.run_until_cancelled(relayed).await?;
            result.map(|()| framed.into_reusable())
        }
        ContainerSocket::Stream(container) => {
            let relayed = relay(&mut stream, container);
            let result = lease.deposed.run_until_cancelled(relayed).await?;
            result.map(|()| None)
        }
        ContainerSocket::Datagrams(container, _place) => {
            let result = udp::serve_relayed(stream, &container, &lease).await;
            result.map(|()| None)
        }
    };
    finished.unwrap_or_else(|error| {
        debug!(%error, "a relayed connection failed");
        None
    })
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
        let admission = shared
            .rotation()
            .admit(header.task_id, target, Instant::now());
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
    let clients = &shared.clients;
    let client = header.client;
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
async fn relay(stream: &mut impl copy::HopStream, container: TcpStream) -> io::Result<()> {
    let mut container = ReadFirstStream::new(container);
    let result = copy::both_ways(stream, &mut container).await;
    if container.write_error.is_some() {
        let linger = async {
            stream.flush().await?;
            tokio::io::copy(&mut *stream, &mut tokio::io::sink()).await
        };
        drop(timeout(LINGER_MAX, linger).await);
    }
    result
}
