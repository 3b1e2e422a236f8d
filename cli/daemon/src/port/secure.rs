//! Handles one connection: its handshake, its authentication, and the service that takes it over.

use std::{net::SocketAddr, time::Duration};

use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use muster_manager::{
    api::authorization::{self, Caller},
    ca::{Alpn, PeerIdentity, Presented},
    platform::clock::{Clock, WallClock},
};
use muster_types::node::Role;
use rustls::pki_types::CertificateDer;
use socket2::{SockRef, TcpKeepalive};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tonic::{body::Body, transport::server::TcpConnectInfo};
use tower::Service;

use super::{Hops, Refused, Shared, connection::Connection, peek};
use crate::{port::connection::PeerPermit, relayed::Relayed};

/// Maximum time for a handshake, during which the connection holds an unauthenticated permit.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Maximum life of a connection without a valid certificate. Such a peer wants to join or to renew
/// its certificate, and a minute outlasts an election and a slow disk.
const STRANGER_MAX: Duration = Duration::from_secs(60);
/// HTTP/2 keep-alive. A peer that stops answering is detected after one interval and the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keep-alive, for relayed connections, which have no HTTP/2 pings.
const TCP_KEEPALIVE_AFTER: Duration = Duration::from_secs(5);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const TCP_UNANSWERED_MAX: Duration = Duration::from_secs(8);
/// Maximum number of concurrent calls on a manager's connection. A manager forwards the calls of
/// all its users over one connection.
const CALLS_MAX: u32 = 512;
/// The same for a worker, which has one session and occasionally renews its certificate.
const CALLS_OF_WORKERS_MAX: u32 = 16;
/// The same for a stranger, which has only one request to make.
const CALLS_OF_STRANGERS_MAX: u32 = 4;
/// Maximum size of a call's metadata. Muster's own metadata takes a few hundred bytes.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Maximum number of calls that the caller has reset before they were accepted, and of calls that
/// this end has reset because of protocol errors. Beyond either limit, the connection ends as a
/// flood ("rapid reset").
const RESETS_MAX: usize = 64;
/// Flow control: maximum number of unread bytes from the peer, over all calls of a connection and
/// in one call.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

pub(super) async fn serve(
    shared: &Shared,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<(), Refused> {
    let place = shared.unauthenticated.enter(from.ip());
    let secured = tokio::select! {
        secured = timeout(HANDSHAKE_MAX, handshake(shared, stream)) => secured.map_err(|_elapsed| Refused::Slow)??,
        () = place.taken.cancelled() => return Err(Refused::Crowded),
        () = shared.shutdown.cancelled() => return Ok(()),
    };
    let Some(secured) = secured else {
        return Ok(());
    };
    let session = secured.get_ref().1;
    let alpn = Alpn::of(session.alpn_protocol()).ok_or(Refused::Protocol)?;
    let now = WallClock.now();
    let keeper = &shared.options.keeper;
    let (roots, certificates) = (keeper.roots(), owned(session.peer_certificates()));
    let presented = keeper.presented(Some(&certificates), now);
    // Take the seat first and read the roll afterwards. A later change of the roll then finds this
    // connection.
    let (peer_permit, life) = match presented {
        Presented::Certificate(identity) => {
            drop(place);
            let connections = match alpn {
                Alpn::Grpc => &shared.calls,
                Alpn::Relay => &shared.relays,
                Alpn::Network => return Err(Refused::Protocol),
            };
            let seat = connections.enter(identity.node_id, &certificates, &*shared.options.roll);
            let left = identity.expires_at.since(now);
            // A connection must not outlive its certificate. The next connection uses the newer
            // one.
            let life = if left.is_zero() { STRANGER_MAX } else { left };
            (
                PeerPermit::Member(seat.ok_or(Refused::TooMany(identity.node_id))?),
                life,
            )
        }
        Presented::Nothing | Presented::Worthless(_) => (PeerPermit::Stranger(place), STRANGER_MAX),
    };
    // For the same reason: if the roots changed before the seat was taken, the recheck has missed
    // this connection.
    if keeper.roots() != roots {
        return Err(Refused::Roots);
    }
    drop(certificates);
    let caller = Caller::of(presented, now, &*shared.options.roll);
    let connection = Connection::new(secured, peer_permit, life);
    match alpn {
        Alpn::Grpc => calls(shared, presented, from, connection).await,
        Alpn::Network => return Err(Refused::Protocol),
        Alpn::Relay => {
            authorization::decide(authorization::RELAY, caller).map_err(Refused::Relay)?;
            if let (Presented::Certificate(identity), Hops::Serve(relay)) =
                (presented, &shared.options.hops)
            {
                let relayed = Relayed::new(connection).map_err(Refused::Handshake)?;
                relay(identity.node_id, Box::new(relayed));
            }
        }
    }
    Ok(())
}

/// Copies the certificates for the life of the connection. They are checked again when a root is
/// given up.
fn owned(certificates: Option<&[CertificateDer<'_>]>) -> Vec<CertificateDer<'static>> {
    certificates
        .unwrap_or_default()
        .iter()
        .map(|certificate| certificate.clone().into_owned())
        .collect()
}

/// Returns `None` if the connection is not for this process.
async fn handshake(
    shared: &Shared,
    stream: TcpStream,
) -> Result<Option<TlsStream<TcpStream>>, Refused> {
    // A heartbeat must not wait for the acknowledgement of the previous message.
    stream.set_nodelay(true).map_err(Refused::Handshake)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_AFTER)
        .with_interval(TCP_KEEPALIVE_INTERVAL);
    socket
        .set_tcp_keepalive(&keepalive.with_retries(3))
        .map_err(Refused::Handshake)?;
    socket
        .set_tcp_user_timeout(Some(TCP_UNANSWERED_MAX))
        .map_err(Refused::Handshake)?;
    let options = &shared.options;
    let protocol = peek::protocol(&stream).await.map_err(Refused::Handshake)?;
    match (protocol, &options.hops) {
        (Some(Alpn::Network), _) => (options.network)(stream),
        (Some(Alpn::Relay), Hops::Pass(pass)) => pass(stream),
        (Some(Alpn::Grpc) | None, _) if shared.authorized.is_none() => {}
        (Some(Alpn::Grpc | Alpn::Relay) | None, _) => {
            let accepted = TlsAcceptor::from(options.keeper.server_config()).accept(stream);
            return accepted.await.map(Some).map_err(Refused::Handshake);
        }
    }
    Ok(None)
}

/// Serves calls until the peer disconnects, the connection is cut, or the port stops and the open
/// calls have ended.
async fn calls(shared: &Shared, presented: Presented, from: SocketAddr, connection: Connection) {
    let Some(authorized) = shared.authorized.clone() else {
        return;
    };
    let address = TcpConnectInfo {
        local_addr: None,
        remote_addr: Some(from),
    };
    let service = service_fn(move |request: http::Request<Incoming>| {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(presented);
        // `tonic::Request::remote_addr` reads this extension.
        request.extensions_mut().insert(address.clone());
        authorized.clone().call(request)
    });
    let at_once = match presented {
        Presented::Certificate(PeerIdentity {
            role: Role::Manager,
            ..
        }) => CALLS_MAX,
        Presented::Certificate(PeerIdentity {
            role: Role::Worker, ..
        }) => CALLS_OF_WORKERS_MAX,
        Presented::Nothing | Presented::Worthless(_) => CALLS_OF_STRANGERS_MAX,
    };
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_concurrent_streams(at_once)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .serve_connection(TokioIo::new(connection), service);
    let mut served = std::pin::pin!(served);
    let ended = tokio::select! {
        ended = &mut served => ended,
        () = shared.shutdown.cancelled() => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!("a connection failed: {error}");
    }
}
