//! One HTTP/2 connection to one remote daemon.
//!
//! A tonic channel would reconnect by itself, and send the pending request at once. A context must first check which
//! cluster the new host is in, so `remote` reconnects instead.

use std::time::Duration;

use http::{Request, Response, Uri};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tonic::{Status, TimeoutExpired, body::Body};

use super::{
    CONNECTION_WINDOW_BYTES, Daemon, PING_INTERVAL, PING_MAX, RESPONSE_TIMEOUT, Transport,
};

/// Maximum time for a connection and its handshake.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// Why an address is not usable.
#[derive(Debug)]
pub(super) struct DialFailure {
    pub(super) reason: String,
    /// The host has declined a client that needs a leader.
    pub(super) may_lack_leader: bool,
    /// The login may succeed if ssh can prompt.
    pub(super) may_need_prompt: bool,
}

impl DialFailure {
    pub(super) fn new(reason: String) -> Self {
        Self {
            reason,
            may_lack_leader: false,
            may_need_prompt: false,
        }
    }
}

/// The connection closes when all its clones and responses are dropped.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    sender: SendRequest<Body>,
    /// The scheme and authority of all requests.
    origin: Uri,
}

impl Connection {
    pub(super) async fn open(stream: Box<dyn Duplex>, origin: Uri) -> Result<Self, DialFailure> {
        let mut builder = Builder::new(TokioExecutor::new());
        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_INTERVAL)
            .keep_alive_timeout(PING_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
        let (sender, driver) = builder
            .handshake::<_, Body>(TokioIo::new(stream))
            .await
            .map_err(|_| DialFailure::new("it has closed the connection; try again".to_owned()))?;
        // The requests receive its error.
        tokio::spawn(driver);
        Ok(Self { sender, origin })
    }

    pub(super) fn is_closed(&self) -> bool {
        self.sender.is_closed()
    }

    pub(super) async fn send(
        mut self,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let mut parts = self.origin.into_parts();
        parts.path_and_query = request.uri().path_and_query().cloned();
        *request.uri_mut() =
            Uri::from_parts(parts).map_err(|error| Status::from_error(Box::new(error)))?;
        match timeout(RESPONSE_TIMEOUT, self.sender.send_request(request)).await {
            Ok(Ok(response)) => Ok(response.map(Body::new)),
            Ok(Err(error)) => Err(Status::from_error(Box::new(error))),
            Err(_elapsed) => Err(Status::from_error(Box::new(TimeoutExpired(())))),
        }
    }

    /// Returns clients that use only this connection.
    pub(super) fn daemon(&self) -> Daemon {
        let connection = self.clone();
        let service =
            tower::service_fn(move |request: Request<Body>| connection.clone().send(request));
        Daemon::of_transport(Transport::new(service))
    }
}
