//! Handles one connection: its handshake, its authentication, and the service that takes it over.

use std::{net::SocketAddr, time::Duration};

use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use muster_agent::dial::IdleGrace;
use muster_ca::{Alpn, PeerIdentity, PresentedCertificate};
use muster_manager::api::authorization::{self, Caller};
use muster_raft::platform::clock::{Clock, WallClock};
use muster_types::node::Role;
use rustls::pki_types::CertificateDer;
use socket2::{SockRef, TcpKeepalive};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, server::TlsStream};
use tonic::{body::Body, transport::server::TcpConnectInfo};
use tower::Service;

use super::{AcceptError, PortState, RelayTarget, connection::Connection, peek};
use crate::transport::{
    port::connection::PeerPermit,
    relayed::{HopEnd, RelayedStream},
};

/// Maximum time for a handshake, during which the connection holds an unauthenticated permit.
const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Maximum life of a connection without a valid certificate. Such a peer wants to join or to renew
/// its certificate, and a minute outlasts an election and a slow disk.
const STRANGER_MAX: Duration = Duration::from_secs(60);
/// HTTP/2 keep-alive. A peer that stops responding is detected after one interval and the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// TCP keep-alive, for relayed connections, which have no HTTP/2 pings.
const TCP_KEEPALIVE_AFTER: Duration = Duration::from_secs(5);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const TCP_UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(8);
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
/// this side has reset because of protocol errors. Beyond either limit, the connection closes as a
/// flood ("rapid reset").
const RESETS_MAX: usize = 64;
/// Flow control: maximum number of unread bytes from the peer, over all calls of a connection and
/// in one call.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;

pub(super) async fn serve(
    shared: &PortState,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<(), AcceptError> {
    let place = shared.unauthenticated.enter(from.ip());
    let unless_probe = async {
        // The probe of another node closes without a byte.
        match stream.peek(&mut [0]).await {
            Ok(0) => Ok(None),
            Ok(_) | Err(_) => handshake(shared, stream).await,
        }
    };
    let secured = tokio::select! {
        secured = timeout(HANDSHAKE_MAX, unless_probe) => secured.map_err(|_elapsed| AcceptError::Slow)??,
        () = place.taken.cancelled() => return Err(AcceptError::Crowded),
        () = shared.shutdown.cancelled() => return Ok(()),
    };
    let Some(secured) = secured else {
        return Ok(());
    };
    let session = secured.get_ref().1;
    let alpn = Alpn::of(session.alpn_protocol()).ok_or(AcceptError::Protocol)?;
    muster_ca::keep_queues_short(secured.get_ref().0, alpn).map_err(AcceptError::Handshake)?;
    let now = WallClock.now();
    let keeper = &shared.options.keeper;
    let roots = keeper.roots();
    let certificates = owned(session.peer_certificates());
    let presented = keeper.presented(Some(&certificates), now);
    // Take the seat first and read the roll afterwards. A later change of the roll then finds this
    // connection.
    let (peer_permit, life) = match presented {
        PresentedCertificate::Certificate(identity) => {
            drop(place);
            let connections = match alpn {
                Alpn::Grpc => &shared.calls,
                Alpn::Relay | Alpn::Volume | Alpn::Access => &shared.relays,
                Alpn::Network => return Err(AcceptError::Protocol),
            };
            let seat = connections.enter(identity.node_id, &certificates, &*shared.options.roll);
            let left = identity.expires_at.since(now);
            // A connection must not outlive its certificate. The next connection uses the newer
            // one.
            let life = if left.is_zero() { STRANGER_MAX } else { left };
            (
                PeerPermit::Member(seat.ok_or(AcceptError::TooMany(identity.node_id))?),
                life,
            )
        }
        PresentedCertificate::Nothing
        | PresentedCertificate::Invalid(_)
        | PresentedCertificate::NotYetValid(_)
        | PresentedCertificate::LongExpired(_) => {
            shared.options.roll.note_rejected(presented);
            (PeerPermit::Stranger(place), STRANGER_MAX)
        }
    };
    // For the same reason: if the roots changed before the seat was taken, the recheck has missed
    // this connection.
    if keeper.roots() != roots {
        return Err(AcceptError::Roots);
    }
    drop(certificates);
    let caller = Caller::of(presented, now, &*shared.options.roll);
    let connection = Connection::new(secured, peer_permit, life);
    match alpn {
        Alpn::Grpc => calls(shared, presented, from, connection).await,
        Alpn::Network => return Err(AcceptError::Protocol),
        Alpn::Access => {
            authorization::decide(authorization::RELAY, caller).map_err(AcceptError::Relay)?;
            if let Some(gateway) = shared
                .options
                .access
                .as_ref()
                .and_then(|proxy| proxy.gateway())
            {
                gateway.serve_routed(Box::new(connection)).await;
            }
        }
        Alpn::Volume => {
            authorization::decide(authorization::RELAY, caller).map_err(AcceptError::Relay)?;
            if let (PresentedCertificate::Certificate(identity), Some(volumes)) =
                (presented, &shared.options.volumes)
            {
                volumes.accept(identity.node_id, Box::new(connection));
            }
        }
        Alpn::Relay => {
            authorization::decide(authorization::RELAY, caller).map_err(AcceptError::Relay)?;
            if let (PresentedCertificate::Certificate(identity), RelayTarget::Serve(relay)) =
                (presented, &shared.options.hops)
            {
                let grace = IdleGrace::default();
                let relayed = RelayedStream::new(connection, HopEnd::Task, grace.clone())
                    .map_err(AcceptError::Handshake)?;
                relay(identity.node_id, Box::new(relayed), grace);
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
    shared: &PortState,
    stream: TcpStream,
) -> Result<Option<TlsStream<TcpStream>>, AcceptError> {
    // A heartbeat must not wait for the acknowledgement of the previous message.
    stream.set_nodelay(true).map_err(AcceptError::Handshake)?;
    let socket = SockRef::from(&stream);
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_AFTER)
        .with_interval(TCP_KEEPALIVE_INTERVAL);
    socket
        .set_tcp_keepalive(&keepalive.with_retries(3))
        .map_err(AcceptError::Handshake)?;
    socket
        .set_tcp_user_timeout(Some(TCP_UNACKNOWLEDGED_MAX))
        .map_err(AcceptError::Handshake)?;
    let options = &shared.options;
    let protocol = peek::protocol(&stream)
        .await
        .map_err(AcceptError::Handshake)?;
    match (protocol, &options.hops) {
        (Some(Alpn::Network), _) => (options.network)(stream),
        (Some(Alpn::Relay), RelayTarget::Pass(pass)) => pass(stream),
        (Some(Alpn::Grpc | Alpn::Volume | Alpn::Access) | None, _)
            if shared.authorized.is_none() => {}
        (Some(Alpn::Grpc | Alpn::Relay | Alpn::Volume | Alpn::Access) | None, _) => {
            let accepted = TlsAcceptor::from(options.keeper.server_config()).accept(stream);
            return accepted.await.map(Some).map_err(AcceptError::Handshake);
        }
    }
    Ok(None)
}

/// Serves calls until the peer disconnects, the connection is cut, or the port stops and the open
/// calls have finished.
async fn calls(
    shared: &PortState,
    presented: PresentedCertificate,
    from: SocketAddr,
    connection: Connection,
) {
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
        PresentedCertificate::Certificate(PeerIdentity {
            role: Role::Manager,
            ..
        }) => CALLS_MAX,
        PresentedCertificate::Certificate(PeerIdentity {
            role: Role::Worker, ..
        }) => CALLS_OF_WORKERS_MAX,
        PresentedCertificate::Nothing
        | PresentedCertificate::Invalid(_)
        | PresentedCertificate::NotYetValid(_)
        | PresentedCertificate::LongExpired(_) => CALLS_OF_STRANGERS_MAX,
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
    let finished = tokio::select! {
        finished = &mut served => finished,
        () = shared.shutdown.cancelled() => {
            served.as_mut().graceful_shutdown();
            served.await
        }
    };
    if let Err(error) = finished {
        tracing::debug!("a connection failed: {error}");
    }
}
