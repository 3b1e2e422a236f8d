//! The sockets of one gateway address, and the loops that serve queries on them.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::FutureExt;
use muster_types::{id::NetworkId, network::NetworkAddress};
use socket2::{Domain, Protocol, Socket, Type};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::OwnedSemaphorePermit,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    DnsState, MESSAGE_MAX, frame,
    responder::{Decision, Transport},
};

/// Maximum number of TCP clients that the kernel queues while all connections are taken.
const BACKLOG: i32 = 128;

/// Maximum number of queries that are still served when a socket closes. The kernel's queue holds
/// some hundred.
const LAST_QUERIES_MAX: usize = 1_024;

/// Time that a TCP client has for its next query, and for reading a response.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// Delay after an error of a socket, such as a lack of file descriptors or memory.
const ERROR_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Sockets {
    udp: UdpSocket,
    tcp: TcpListener,
}

impl Sockets {
    /// Opens the sockets, even if no interface has the address yet.
    pub(super) fn open(address: Ipv4Addr, port: u16) -> io::Result<Self> {
        let udp = bind(address, port, Type::DGRAM, Protocol::UDP)?;
        let tcp = bind(address, port, Type::STREAM, Protocol::TCP)?;
        tcp.listen(BACKLOG)?;
        Ok(Self {
            udp: UdpSocket::from_std(udp.into())?,
            tcp: TcpListener::from_std(tcp.into())?,
        })
    }

    /// Serves queries until `closing`.
    pub(super) async fn serve(
        self,
        network: NetworkId,
        shared: Arc<DnsState>,
        closing: CancellationToken,
    ) {
        tokio::join!(
            serve_udp(Arc::new(self.udp), network, &shared, &closing),
            serve_tcp(self.tcp, network, &shared, &closing),
        );
    }
}

fn bind(address: Ipv4Addr, port: u16, kind: Type, protocol: Protocol) -> io::Result<Socket> {
    let socket = Socket::new(Domain::IPV4, kind, Some(protocol))?;
    socket.set_freebind_v4(true)?;
    // At an upgrade, the next process opens its sockets before this one closes its own.
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&SocketAddr::from((address, port)).into())?;
    Ok(socket)
}

fn sender(network: NetworkId, from: SocketAddr) -> Option<NetworkAddress> {
    match from.ip() {
        IpAddr::V4(address) => Some(NetworkAddress {
            network_id: network,
            address,
        }),
        IpAddr::V6(_) => None,
    }
}

async fn serve_udp(
    socket: Arc<UdpSocket>,
    network: NetworkId,
    shared: &Arc<DnsState>,
    closing: &CancellationToken,
) {
    let mut buffer = vec![0; MESSAGE_MAX];
    loop {
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            () = closing.cancelled() => break,
        };
        match received {
            Ok((length, from)) => respond(&socket, network, shared, &buffer[..length], from).await,
            Err(error) => {
                tracing::warn!(%error, "a query for a name could not be received");
                sleep(ERROR_DELAY).await;
            }
        }
    }
    // The clients of these queries would only retry after some seconds.
    for _ in 0..LAST_QUERIES_MAX {
        let Some(Ok((length, from))) = socket.recv_from(&mut buffer).now_or_never() else {
            return;
        };
        respond(&socket, network, shared, &buffer[..length], from).await;
    }
}

/// Responds to a datagram, in the background if other servers have to be queried.
async fn respond(
    socket: &Arc<UdpSocket>,
    network: NetworkId,
    shared: &Arc<DnsState>,
    query: &[u8],
    from: SocketAddr,
) {
    let Some(client) = sender(network, from) else {
        return;
    };
    let engine = shared.engine_resolver(client, from.port());
    match shared.decide(client, query, Transport::Udp) {
        Decision::Ignore => {}
        Decision::Reply(reply) if engine.is_none() => send(socket, &reply, from).await,
        decision @ (Decision::Reply(_) | Decision::Forward(_)) => {
            let socket = socket.clone();
            let shared = shared.clone();
            let query = query.to_vec();
            let tracker = shared.tracker.clone();
            tracker.spawn(async move {
                if let Some(reply) = shared
                    .resolve(decision, engine, &query, Transport::Udp)
                    .await
                {
                    send(&socket, &reply, from).await;
                }
            });
        }
    }
}

async fn send(socket: &UdpSocket, reply: &[u8], to: SocketAddr) {
    if let Err(error) = socket.send_to(reply, to).await {
        tracing::debug!(%to, %error, "a response could not be sent");
    }
}

async fn serve_tcp(
    listener: TcpListener,
    network: NetworkId,
    shared: &Arc<DnsState>,
    closing: &CancellationToken,
) {
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, shared) => accepted,
            () = closing.cancelled() => return,
        };
        match accepted {
            Ok((stream, from, slot)) => {
                let Some(client) = sender(network, from) else {
                    continue;
                };
                let shared = shared.clone();
                let closing = closing.clone();
                let tracker = shared.tracker.clone();
                tracker.spawn(async move {
                    // Clients close connections at any time, so an error means nothing here.
                    let _closed = converse(stream, client, from.port(), &shared, &closing).await;
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "a DNS client could not be accepted");
                sleep(ERROR_DELAY).await;
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    shared: &DnsState,
) -> io::Result<(TcpStream, SocketAddr, OwnedSemaphorePermit)> {
    let (stream, from) = listener.accept().await?;
    stream.set_nodelay(true)?;
    // One client of each network waits here for a slot, and all others in the kernel's queue. A
    // slot that is taken before the client comes would be lost to the other networks.
    let slots = shared.connections.clone();
    let slot = slots.acquire_owned().await.map_err(io::Error::other)?;
    Ok((stream, from, slot))
}

/// Serves the queries of a connection one after the other.
pub(super) async fn converse(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    client: NetworkAddress,
    port: u16,
    shared: &DnsState,
    closing: &CancellationToken,
) -> io::Result<()> {
    loop {
        let query = tokio::select! {
            biased;
            query = timeout(IDLE_MAX, frame::read(&mut stream)) => query??,
            () = closing.cancelled() => return Ok(()),
        };
        let decision = shared.decide(client, &query, Transport::Tcp);
        let engine = shared.engine_resolver(client, port);
        let reply = shared
            .resolve(decision, engine, &query, Transport::Tcp)
            .await;
        let Some(reply) = reply else { return Ok(()) };
        timeout(IDLE_MAX, frame::write(&mut stream, &reply)).await??;
    }
}
