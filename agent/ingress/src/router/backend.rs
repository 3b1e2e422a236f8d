//! HTTP connections to tasks, and the pool of idle ones. A connection carries one request at a time.
//!
//! A connection has no tokio task of its own. Its request polls it, which saves two task switches for each request.

use std::{
    collections::BTreeMap,
    fmt,
    future::poll_fn,
    io,
    pin::pin,
    sync::{
        Arc, LazyLock, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture, task::AtomicWaker};
use hyper::{
    Request, Response,
    body::Incoming,
    client::conn::{TrySendError, http1, http2},
};
use hyper_util::rt::{TokioExecutor, TokioIo};
use muster_dial::tls;
use muster_types::{id::TaskId, lock::MutexExt, route::BackendProtocol};
use rustls::pki_types::ServerName;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsConnector;

use super::{headers, request_body::RequestBody};
use crate::{nodes::IdleGrace, read_first::ReadFirstStream, upstream::Link};

/// A hop holds up the drain of its task, and only a new one is refused by it.
const AGE_MAX: Duration = Duration::from_secs(5);
/// It is below the keep-alive of common servers, so no request crosses their close.
const IDLE_MAX: Duration = Duration::from_millis(1_500);
/// Number of polls in a row, after which other tasks have their turn.
const POLLS_MAX: usize = 4;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The task's own node has chosen the container, so its certificate would prove nothing more.
pub(super) static TASK_TLS: LazyLock<TlsConnector> = LazyLock::new(|| {
    let config = tls::client()
        .dangerous()
        .with_custom_certificate_verifier(tls::no_verifier());
    Arc::new(config.with_no_client_auth()).into()
});

pub(super) type BackendRequest = Request<RequestBody>;

/// Requests with the same key share connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolKey {
    pub(super) task: TaskId,
    pub(super) port: u16,
    pub(super) is_http2: bool,
    pub(super) login: Option<u64>,
    /// Its hash. A server may reject a host that the handshake has not named.
    pub(super) server_name: Option<u64>,
}

enum RequestSender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

/// Passes a wake-up on only while the request waits. Those between hyper's two halves would otherwise reschedule it.
#[derive(Default)]
struct WakeFilter {
    is_woken: AtomicBool,
    waiter: AtomicWaker,
}

impl Wake for WakeFilter {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, SeqCst);
        self.waiter.wake();
    }
}

pub(super) struct BackendConnection {
    pub(super) key: PoolKey,
    sender: RequestSender,
    pub(super) grace: Option<IdleGrace>,
    /// `None` once the connection has closed or was upgraded.
    driver: Option<BoxFuture<'static, ()>>,
    filter: Arc<WakeFilter>,
    waker: Waker,
    opened_at: Instant,
    /// `None` until the connection has been in the pool.
    pub(super) expires_at: Option<Instant>,
    /// The rest of its request is not sent.
    pub(super) is_abandoned: bool,
}

impl BackendConnection {
    pub(super) async fn open(
        link: Link,
        key: PoolKey,
        protocol: BackendProtocol,
        server_name: Option<ServerName<'static>>,
    ) -> io::Result<Box<Self>> {
        let grace = link.grace().cloned();
        let mut stream = link.into_stream();
        if let Some(name) = server_name {
            stream = Box::new(timeout(HANDSHAKE_TIMEOUT, TASK_TLS.connect(name, stream)).await??);
        }
        let mut stream = ReadFirstStream::new(stream);
        stream.accepts_bare_close = key.server_name.is_some();
        let stream = TokioIo::new(stream);
        let (sender, driver) = match protocol {
            BackendProtocol::Http => {
                let (sender, driver) = http1::Builder::new()
                    .writev(false)
                    // Browsers accept such responses.
                    .allow_obsolete_multiline_headers_in_responses(true)
                    .allow_spaces_after_header_name_in_responses(true)
                    .ignore_invalid_headers_in_responses(true)
                    .max_headers(headers::FIELDS_MAX)
                    .handshake(stream)
                    .await
                    .map_err(io::Error::other)?;

                // A spent budget of the tokio task would make an idle connection look busy.
                (
                    RequestSender::Http1(sender),
                    tokio::task::coop::unconstrained(driver.with_upgrades())
                        .map(drop)
                        .boxed(),
                )
            }
            BackendProtocol::H2c => {
                let (sender, driver) = http2::handshake(TokioExecutor::new(), stream)
                    .await
                    .map_err(io::Error::other)?;
                (RequestSender::Http2(sender), driver.map(drop).boxed())
            }
        };
        let filter = Arc::<WakeFilter>::default();
        filter.wake_by_ref();
        Ok(Box::new(Self {
            key,
            sender,
            grace,
            driver: Some(driver),
            waker: filter.clone().into(),
            filter,
            opened_at: Instant::now(),
            expires_at: None,
            is_abandoned: false,
        }))
    }

    fn advance(&mut self) {
        self.filter.waiter.take();
        if self.filter.is_woken.swap(false, SeqCst) {
            self.driver.take_if(|driver| {
                driver
                    .poll_unpin(&mut Context::from_waker(&self.waker))
                    .is_ready()
            });
        }
    }

    /// Polls the connection, and something that waits for it.
    pub(super) fn drive<T>(
        &mut self,
        cx: &Context<'_>,
        mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        for _ in 0..POLLS_MAX {
            self.advance();
            if let ready @ Poll::Ready(_) = poll(&mut Context::from_waker(&self.waker)) {
                return ready;
            }
            self.filter.waiter.register(cx.waker());
            if !self.filter.is_woken.load(SeqCst) {
                return Poll::Pending;
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    pub(super) async fn wait<T>(&mut self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        poll_fn(|cx| self.drive(cx, |cx| future.as_mut().poll(cx))).await
    }

    /// The error has the request if no byte of it was sent.
    pub(super) fn send(
        &mut self,
        request: BackendRequest,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<BackendRequest>>> {
        // The steps of a login have to use one connection.
        if self.key.login.is_some() && headers::authenticates_connection(request.headers()) {
            self.opened_at = Instant::now();
        }
        let mut response = match &mut self.sender {
            RequestSender::Http1(sender) => sender.try_send_request(request).boxed(),
            RequestSender::Http2(sender) => sender.try_send_request(request).boxed(),
        };
        poll_fn(move |cx| self.drive(cx, |cx| response.poll_unpin(cx)))
    }

    fn is_ready(&mut self) -> bool {
        self.advance();
        self.driver.is_some()
            && match &self.sender {
                RequestSender::Http1(sender) => sender.is_ready(),
                RequestSender::Http2(sender) => sender.is_ready(),
            }
    }
}

type IdleConnections = std::collections::VecDeque<Box<BackendConnection>>;

#[derive(Default)]
pub(super) struct ConnectionPool(Mutex<BTreeMap<PoolKey, IdleConnections>>);

impl fmt::Debug for ConnectionPool {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("ConnectionPool").finish_non_exhaustive()
    }
}

impl ConnectionPool {
    pub(super) fn take(&self, key: PoolKey) -> Option<Box<BackendConnection>> {
        loop {
            let mut connection = self.0.locked().get_mut(&key)?.pop_back()?;
            if connection.expires_at > Some(Instant::now()) && connection.is_ready() {
                return Some(connection);
            }
        }
    }

    /// Returns the rest of the work if the task has responded before the end of the request.
    pub(super) fn put(
        &self,
        mut connection: Box<BackendConnection>,
    ) -> Option<BoxFuture<'static, ()>> {
        if connection.is_ready() {
            connection.expires_at =
                Some((Instant::now() + IDLE_MAX).min(connection.opened_at + AGE_MAX));
            self.0
                .locked()
                .entry(connection.key)
                .or_default()
                .push_back(connection);
            return None;
        }
        connection.driver.filter(|_| !connection.is_abandoned)
    }

    pub(super) fn forget(&self, key: PoolKey) {
        self.0.locked().remove(&key);
    }

    pub(super) fn expire(&self) {
        let now = Some(Instant::now());
        self.0.locked().retain(|_, idle| {
            idle.retain(|connection| connection.expires_at > now);
            !idle.is_empty()
        });
    }
}
