//! Secured connections to other nodes. A node has no other way to open them.

use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use http::Uri;
use hyper_util::rt::TokioIo;
use muster_types::{
    id::{ClusterId, NodeId},
    lock::MutexExt,
    trust::Digest,
};
use rustls::{ClientConfig, pki_types::ServerName};
use socket2::{SockRef, TcpKeepalive};
use tokio::{io::AsyncWriteExt, net::TcpStream};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tonic::transport::{Channel, Endpoint};

use super::{
    dial_error::DialError,
    error::CaError,
    handshake::{Alpn, NETWORK_PREFACE},
    keeper::{self, IdentityKeeper},
    names::{manager_name, node_name},
    pinned,
};

/// Maximum time from the first packet to a secured connection. After that, the node is tried again
/// or given up.
pub const DIAL_MAX: Duration = Duration::from_secs(5);
/// HTTP/2 keepalive. The silent loss of the other end is noticed after one interval and the
/// timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Keepalive of TCP, for connections without HTTP/2. The loss of the other end is noticed after the
/// first time and all retries, or when sent data has not been acknowledged for
/// [`TCP_UNACKED_MAX`].
const TCP_KEEPALIVE_AFTER: Duration = Duration::from_secs(5);
const TCP_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const TCP_KEEPALIVE_RETRIES: u32 = 3;
const TCP_UNACKED_MAX: Duration = Duration::from_secs(8);
/// Maximum number of bytes that a socket for calls holds and has not sent. A ping of HTTP/2 waits behind them, and they
/// take about a second at 1 Mbit/s.
const CALLS_UNSENT_BYTES_MAX: u32 = 128 << 10;

/// The node that a connection must lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedPeer {
    AnyManager,
    Node(NodeId),
}

impl ExpectedPeer {
    fn server_name(self, cluster: ClusterId) -> Result<ServerName<'static>, CaError> {
        let name = match self {
            Self::AnyManager => manager_name(cluster),
            Self::Node(node) => node_name(cluster, node),
        };
        ServerName::try_from(name).map_err(|_| CaError::NoCluster)
    }

    fn words(self) -> String {
        match self {
            Self::AnyManager => "a manager of this cluster".to_owned(),
            Self::Node(node) => format!("node {node}"),
        }
    }
}

impl IdentityKeeper {
    /// Opens a connection under the current identity.
    pub async fn dial(
        &self,
        address: &str,
        expect: ExpectedPeer,
        alpn: Alpn,
    ) -> Result<TlsStream<TcpStream>, DialError> {
        let config = self
            .client_config(alpn)
            .map_err(DialError::OwnCertificate)?;
        let name = expect
            .server_name(self.cluster())
            .map_err(DialError::OwnCertificate)?;
        dial(address, config, name, &expect.words(), alpn).await
    }

    /// Opens a connection for frames between containers. `secure` does the handshake.
    pub async fn dial_network<T, F: Future<Output = io::Result<T>>>(
        &self,
        address: &str,
        node: NodeId,
        secure: impl FnOnce(TcpStream, Arc<ClientConfig>, ServerName<'static>) -> F,
    ) -> Result<T, DialError> {
        let expect = ExpectedPeer::Node(node);
        let config = self
            .client_config(Alpn::Network)
            .map_err(DialError::OwnCertificate)?;
        let name = expect
            .server_name(self.cluster())
            .map_err(DialError::OwnCertificate)?;
        let connect = async {
            let mut stream = open(address).await?;
            let begun = stream.write_all(&[NETWORK_PREFACE]).await;
            begun.map_err(|source| unreachable(address, source))?;
            let secured = secure(stream, config, name).await;
            secured.map_err(|error| DialError::of_handshake(address, &expect.words(), error))
        };
        in_time(address, connect).await
    }

    /// Returns a channel that connects at the first call, and again whenever the connection was
    /// lost. Each connection uses the identity that is current at that time. The reason for a
    /// failure is in the source of the error, where [`DialError::behind`] finds it.
    pub fn channel(&self, address: &str, expect: ExpectedPeer) -> Result<Channel, DialError> {
        let keeper = self.clone();
        let to = address.to_owned();
        let connector = tower::service_fn(move |_uri: Uri| {
            let keeper = keeper.clone();
            let to = to.clone();
            async move { keeper.dial(&to, expect, Alpn::Grpc).await.map(TokioIo::new) }
        });
        Ok(endpoint(address)?.connect_with_connector_lazy(connector))
    }
}

/// Connects a joining host to the cluster whose root has this digest. Also returns that root's
/// certificate in PEM.
pub async fn dial_pinned(address: &str, digest: Digest) -> Result<(Channel, String), DialError> {
    let (verifier, found) = pinned::verifier(digest);
    let config = Arc::new(keeper::nobody(verifier, Alpn::Grpc).map_err(DialError::OwnCertificate)?);
    // The verifier takes the name from the certificate, because the cluster's id is not known yet.
    let name = ServerName::try_from("joining.muster")
        .map_err(|_| DialError::OwnCertificate(CaError::NoCluster))?;
    let endpoint = endpoint(address)?;
    let first = dial(
        address,
        Arc::clone(&config),
        name.clone(),
        "a manager",
        Alpn::Grpc,
    )
    .await;
    let first = first.map_err(|error| match error {
        // A joining host cannot request a list of the nodes.
        DialError::OtherNode { address, .. } => DialError::NotManager { address },
        other => other,
    })?;
    let root = found.get().ok_or_else(|| DialError::NotMuster {
        address: address.to_owned(),
    })?;
    let root = pem::encode(&pem::Pem::new("CERTIFICATE", root.to_vec()));
    let first = Arc::new(Mutex::new(Some(first)));
    let to = address.to_owned();
    let connector = tower::service_fn(move |_uri: Uri| {
        let first = first.locked().take();
        let config = Arc::clone(&config);
        let name = name.clone();
        let to = to.clone();
        async move {
            match first {
                Some(stream) => Ok(TokioIo::new(stream)),
                None => dial(&to, config, name, "a manager", Alpn::Grpc)
                    .await
                    .map(TokioIo::new),
            }
        }
    });
    Ok((endpoint.connect_with_connector_lazy(connector), root))
}

fn endpoint(address: &str) -> Result<Endpoint, DialError> {
    // The scheme only keeps tonic from adding its own encryption.
    let endpoint = Endpoint::from_shared(format!("http://{address}"));
    Ok(endpoint
        .map_err(|_| DialError::NotMuster {
            address: address.to_owned(),
        })?
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true))
}

async fn dial(
    address: &str,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    expected: &str,
    alpn: Alpn,
) -> Result<TlsStream<TcpStream>, DialError> {
    let connect = async {
        let stream = open(address).await?;
        keep_queues_short(&stream, alpn).map_err(|source| unreachable(address, source))?;
        secure(stream, config, name, address, expected, alpn).await
    };
    in_time(address, connect).await
}

fn unreachable(address: &str, source: io::Error) -> DialError {
    DialError::Unreachable {
        address: address.to_owned(),
        source,
    }
}

async fn in_time<T>(
    address: &str,
    connect: impl Future<Output = Result<T, DialError>>,
) -> Result<T, DialError> {
    let timed_out = || DialError::TimedOut {
        address: address.to_owned(),
    };
    tokio::time::timeout(DIAL_MAX, connect)
        .await
        .map_err(|_elapsed| timed_out())?
}

async fn open(address: &str) -> Result<TcpStream, DialError> {
    let stream = TcpStream::connect(address)
        .await
        .map_err(|source| unreachable(address, source))?;
    watched(&stream).map_err(|source| unreachable(address, source))?;
    Ok(stream)
}

async fn secure(
    stream: TcpStream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
    address: &str,
    expected: &str,
    alpn: Alpn,
) -> Result<TlsStream<TcpStream>, DialError> {
    let secured = TlsConnector::from(config).connect(name, stream).await;
    let stream = secured.map_err(|error| DialError::of_handshake(address, expected, error))?;
    if Alpn::of(stream.get_ref().1.alpn_protocol()) != Some(alpn) {
        return Err(DialError::NotMuster {
            address: address.to_owned(),
        });
    }
    Ok(stream)
}

/// Sets the socket options. A heartbeat must not wait for the acknowledgement of the previous
/// message, and the loss of a host must be noticed even if no request is sent to it.
fn watched(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = SockRef::from(stream);
    let keepalive = TcpKeepalive::new()
        .with_time(TCP_KEEPALIVE_AFTER)
        .with_interval(TCP_KEEPALIVE_INTERVAL);
    socket.set_tcp_keepalive(&keepalive.with_retries(TCP_KEEPALIVE_RETRIES))?;
    socket.set_tcp_user_timeout(Some(TCP_UNACKED_MAX))
}

/// Sets the socket options that keep Muster's own transfers from delaying other traffic. Both ends call it.
///
/// Connections that carry the traffic of containers and clients keep the host's congestion control. BBR nearly stops
/// for 200 ms every ten seconds of a transfer, which would delay all requests in a tunnel.
pub fn keep_queues_short(stream: &TcpStream, alpn: Alpn) -> io::Result<()> {
    match alpn {
        Alpn::Grpc => {
            prefer_bbr(stream);
            SockRef::from(stream).set_tcp_notsent_lowat(CALLS_UNSENT_BYTES_MAX)?;
        }
        Alpn::Volume => prefer_bbr(stream),
        Alpn::Network | Alpn::Relay | Alpn::Access => {}
    }
    Ok(())
}

/// CUBIC, the usual default, sends faster until the buffer of the slowest link overflows. Heartbeats and requests then
/// wait in that buffer. BBR sends at the rate of the link. Without it, the socket keeps the host's default.
fn prefer_bbr(stream: &TcpStream) {
    // The kernel tries to load the module at each attempt.
    static IS_UNAVAILABLE: AtomicBool = AtomicBool::new(false);
    if !IS_UNAVAILABLE.load(Ordering::Relaxed)
        && SockRef::from(stream).set_tcp_congestion(b"bbr").is_err()
    {
        IS_UNAVAILABLE.store(true, Ordering::Relaxed);
    }
}
