//! One client's connection: its handshakes, its time limits and its end. No limit applies to the duration of a request.

use std::{
    convert::Infallible,
    error::Error,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use hyper::{
    Request, Response,
    body::{Body, Incoming},
    server::conn::{http1, http2},
};
use hyper_util::rt::TokioIo;
use muster_types::{lock::MutexExt, route::AddressRange};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::{OwnedSemaphorePermit, mpsc},
    time::{Instant, sleep, timeout},
};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::{
    Scheme,
    access_log::causes,
    client::{ClientActivity, ClientInfo, ClientStream},
    compression::ClientBody,
    exchange::Exchange,
    proxy_protocol, request,
    request_line::LinePart,
    tls,
};
use crate::{nodes::Stream, shared::ProxyState, traffic::ClientGuard};

/// Maximum time for the handshakes, and for the head of a request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum time between two requests. It is longer than clients keep idle connections, so they close first.
const IDLE_MAX: Duration = Duration::from_mins(5);
/// Maximum time without a byte in either direction during a request.
const STALL_MAX: Duration = Duration::from_hours(1);
/// Time for which a replaced proxy still takes HTTP/2 requests. Not every client repeats those that cross a GOAWAY.
const RETIREMENT_MAX: Duration = Duration::from_hours(1);
/// Time in which a busy HTTP/1 client gets `Connection: close` before a shutdown closes idle connections.
const CLOSE_NOTICE: Duration = Duration::from_millis(500);
/// Time for which unread input is discarded. A close would reset the connection, and destroy the last response.
const LINGER_MAX: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const STREAMS_MAX: u32 = 250;

/// `retired` is cancelled when this proxy accepts no further clients at the port.
pub(crate) async fn serve(
    socket: TcpStream,
    scheme: Scheme,
    shared: Arc<ProxyState>,
    retired: CancellationToken,
    guards: (ClientGuard, OwnedSemaphorePermit),
) {
    let peer = socket.peer_addr().map(|peer| peer.ip().to_canonical());
    let Ok(peer) = peer else { return };
    // The boxes keep an idle connection from holding the memory of the other phases.
    let opened = Box::pin(timeout(
        HEAD_TIMEOUT,
        shared
            .stopping
            .run_until_cancelled(open(socket, peer, scheme, &shared, guards)),
    ))
    .await;
    if opened.is_err() && scheme == Scheme::Https {
        shared.router.log_failure(
            peer,
            "the TLS handshake has not finished in time".to_owned(),
        );
    }
    let Ok(Some(Some(mut stream))) = opened else {
        return;
    };
    let client = stream.client.clone();
    // The set polls its futures only when they are woken, and not for each request.
    let mut alarms: FuturesUnordered<_> = [
        watch_limits(&client).boxed(),
        watch_shutdown(&client, retired).boxed(),
    ]
    .into_iter()
    .collect();
    if stream.is_http2 {
        return Box::pin(serve_http2(stream, alarms)).await;
    }
    // An idle connection is parked without hyper's buffers.
    while let Some(parked) = Box::pin(serve_http1(stream, &mut alarms)).await {
        stream = parked;
        shared.router.released.fetch_add(1, Relaxed);
        tokio::select! {
            byte = timeout(IDLE_MAX, stream.stream.read_u8()) => stream.peeked = byte.ok().and_then(Result::ok),
            _ = alarms.next() => {}
        }
        if stream.peeked.is_none() {
            return;
        }
        alarms.push(watch_limits(&client).boxed());
    }
}

async fn open(
    mut socket: TcpStream,
    mut peer: std::net::IpAddr,
    scheme: Scheme,
    shared: &Arc<ProxyState>,
    guards: (ClientGuard, OwnedSemaphorePermit),
) -> Option<ClientStream> {
    let local = socket.local_addr().ok()?;
    let router = &shared.router;
    let table = router.index().table.clone();
    let mut port = local.port();
    if table.settings.proxy_protocol
        && AddressRange::any_contains(&table.settings.trusted_proxies, peer)
    {
        // A health check sends nothing.
        socket.peek(&mut [0]).await.ok().filter(|read| *read > 0)?;
        let Some(client) = proxy_protocol::read(&mut socket, (peer, port)).await else {
            router.log_failure(
                peer,
                "the connection of a trusted proxy has no valid PROXY header".to_owned(),
            );
            return None;
        };
        (peer, port) = client;
    }
    let (is_http2, server_name, stream): (_, _, Stream) = if scheme == Scheme::Https {
        let config = router
            .tls
            .get_or_init(|| tls::config(router.index.clone()))
            .clone()
            .ok()?;
        let stream = tls::ADDRESSES
            .scope(
                (peer, local.ip().to_canonical()),
                TlsAcceptor::from(config).accept(socket),
            )
            .await
            .inspect_err(|error| {
                if error.kind() == std::io::ErrorKind::InvalidData {
                    router.log_failure(peer, format!("the TLS handshake failed: {error}"));
                }
            })
            .ok()?;
        let session = stream.get_ref().1;
        if session.alpn_protocol() == Some(tls::ACME_ALPN) {
            return None;
        }
        (
            session.alpn_protocol() == Some(b"h2"),
            session.server_name().map(str::to_owned),
            Box::new(stream),
        )
    } else {
        let mut first = [0; 4];
        socket.peek(&mut first).await.ok()?;
        (&first == b"PRI ", None, Box::new(socket))
    };
    let client = ClientInfo {
        shared: shared.clone(),
        scheme,
        peer,
        peer_header: peer.to_string().try_into().ok()?,
        port_header: port.into(),
        is_port_mapped: port != local.port(),
        server_name,
        login: std::sync::OnceLock::new(),
        activity: ClientActivity::default(),
        _guards: guards,
    };
    router.clients.fetch_add(1, Relaxed);
    Some(ClientStream {
        stream,
        client: Arc::new(client),
        peeked: None,
        line: (0, LinePart::Method),
        encoded: bytes::Bytes::new(),
        is_http2,
    })
}

struct RequestHandler(Arc<ClientInfo>);

impl hyper::service::Service<Request<Incoming>> for RequestHandler {
    type Response = Response<ClientBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn call(&self, request: Request<Incoming>) -> Self::Future {
        self.0.activity.may_park.store(
            request.version() != hyper::Version::HTTP_2 && request.body().is_end_stream(),
            Relaxed,
        );
        let exchange = Exchange::begin(self.0.clone(), request.version());
        let activity = &self.0.activity;
        if request.body().is_end_stream() && !request.headers().contains_key(hyper::header::UPGRADE)
        {
            activity
                .requests_read
                .store(activity.requests_begun.load(Relaxed), Relaxed);
        }
        request::handle(exchange, request).map(Ok).boxed()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Alarm {
    /// Open requests may finish.
    Finish,
    Park,
    SlowHead,
    Abort,
}

type Alarms<'a> = FuturesUnordered<BoxFuture<'a, Alarm>>;

/// Returns the stream if it is idle.
async fn serve_http1(stream: ClientStream, alarms: &mut Alarms<'_>) -> Option<ClientStream> {
    let handler = RequestHandler(stream.client.clone());
    let client = stream.client.clone();
    let log = |cause| client.shared.router.log_failure(client.peer, cause);
    let mut connection = http1::Builder::new()
        .max_headers(super::headers::FIELDS_MAX)
        .max_buf_size(super::headers::HEAD_BYTES_MAX as usize)
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(stream), handler)
        .with_upgrades();
    let last_words: &[u8] = loop {
        tokio::select! {
            biased;
            Some(alarm) = alarms.next() => match alarm {
                Alarm::Finish => std::pin::Pin::new(&mut connection).graceful_shutdown(),
                Alarm::SlowHead => {
                    break b"HTTP/1.1 408 Request Timeout\r\nconnection: close\r\n\
                            content-length: 0\r\n\r\n";
                }
                Alarm::Park => {
                    let idle = connection.into_parts().filter(|parts| parts.read_buf.is_empty());
                    return idle.map(|parts| parts.io.into_inner());
                }
                Alarm::Abort => return None,
            },
            result = &mut connection => match result {
                Err(error) if !error.is_parse() => return None,
                Err(error) => {
                    log(causes(&error));
                    break b"";
                }
                Ok(()) => break b"",
            },
        }
    };
    if let Some(mut stream) = connection.into_parts().map(|parts| parts.io.into_inner()) {
        let linger = async {
            stream.write_all(last_words).await?;
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        };
        drop(timeout(LINGER_MAX, linger).await);
    }
    None
}

/// Leaves the streams to the tokio task of their connection, which then sends several responses in one write.
/// [`STREAMS_MAX`] and the limit of resets bound the queue.
#[derive(Clone)]
struct StreamExecutor(mpsc::UnboundedSender<BoxFuture<'static, ()>>);

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for StreamExecutor {
    fn execute(&self, stream: F) {
        drop(self.0.send(stream.boxed()));
    }
}

async fn serve_http2(stream: ClientStream, mut alarms: Alarms<'_>) {
    let handler = RequestHandler(stream.client.clone());
    let client = stream.client.clone();
    let (executor, mut opened) = mpsc::unbounded_channel();
    let mut streams = FuturesUnordered::new();
    let mut connection = http2::Builder::new(StreamExecutor(executor))
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(super::headers::HEAD_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), handler);
    loop {
        tokio::select! {
            biased;
            Some(alarm) = alarms.next() => match alarm {
                Alarm::Finish => std::pin::Pin::new(&mut connection).graceful_shutdown(),
                Alarm::Park | Alarm::SlowHead | Alarm::Abort => return,
            },
            Some(stream) = opened.recv() => streams.push(stream),
            Some(()) = streams.next() => {}
            result = &mut connection => {
                let is_of_socket = |error: &hyper::Error| error.source().is_some_and(<dyn Error>::is::<std::io::Error>);
                if let Some(error) = result.err().filter(|error| !is_of_socket(error)) {
                    client.shared.router.log_failure(client.peer, causes(&error));
                }
                return;
            }
        }
    }
}

async fn watch_limits(client: &ClientInfo) -> Alarm {
    let activity = &client.activity;
    let logged = |alarm, cause: &str| {
        client
            .shared
            .router
            .log_failure(client.peer, cause.to_owned());
        alarm
    };
    let mut moved_at = Instant::now();
    let mut head = None;
    loop {
        tokio::select! {
            () = client.shared.abort.cancelled() => return Alarm::Abort,
            () = activity.flooded.notified() => return logged(Alarm::Abort, "the client has reset too many streams"),
            () = sleep(CHECK_INTERVAL) => activity.requests_cancelled.store(0, Relaxed),
        }
        if activity.has_moved.swap(false, Relaxed) {
            moved_at = Instant::now();
        } else if activity.may_park.load(Relaxed)
            && activity.requests_open.load(Relaxed) == 0
            && !activity.is_in_head.load(Relaxed)
            && !activity.is_blocked.load(Relaxed)
        {
            return Alarm::Park;
        }
        let number = activity.requests_begun.load(Relaxed);
        head.take_if(|(of, _)| *of != number);
        if (number == 0 || activity.is_in_head.load(Relaxed))
            && head.get_or_insert((number, Instant::now())).1.elapsed() >= HEAD_TIMEOUT
        {
            return logged(
                Alarm::SlowHead,
                "the head of a request has not arrived in time",
            );
        }
        if activity.requests_open.load(Relaxed) == 0 && moved_at.elapsed() >= IDLE_MAX {
            return Alarm::Abort;
        }
        if moved_at.elapsed() >= STALL_MAX {
            return logged(Alarm::Abort, "a request has passed no byte for an hour");
        }
    }
}

async fn watch_shutdown(client: &ClientInfo, retired: CancellationToken) -> Alarm {
    retired.cancelled().await;
    client.activity.is_last.store(true, Relaxed);
    let closing = client.shared.closing.locked().clone();
    tokio::select! {
        () = closing.cancelled() => sleep(CLOSE_NOTICE).await,
        () = client.shared.stopping.cancelled() => {}
        () = sleep(RETIREMENT_MAX) => {}
    }
    Alarm::Finish
}
