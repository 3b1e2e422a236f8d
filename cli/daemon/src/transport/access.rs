//! A manager's gateway for people. It authenticates each call by its token, and ends the call with that token.
//!
//! Calls arrive at the access port ([`port`]), or from a node's router for the access host. Only the latter has the
//! dashboard, because a browser sends its cookies to every port of a host name. Rights are up to the manager's guard.

mod anonymous_reader;
mod port;

use std::{convert::Infallible, net::IpAddr, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream};
use http::{HeaderMap, Request, Response, StatusCode, header};
use http_body_util::{BodyStream, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use muster_ca::IdentityKeeper;
use muster_manager::api::{
    audit::{Auditor, UNKNOWN_CALLER},
    authorization::{self, Caller, CallerName},
};
use muster_proto::{access_token::PrintedToken, rights};
use muster_raft::platform::connect::Stream;
use muster_types::{
    access::{AccessToken, TokenKind},
    audit::AuditedCall,
};
use tokio_util::sync::CancellationToken;
use tonic::{Status, body::Body, transport::Channel};
use tower::{ServiceExt, service_fn};

use crate::{Settings, settings::HttpService, transport::dial::TlsDialer};

/// Limits of one connection. They bound the memory that a stranger can take.
const CALLS_MAX: u32 = 100;
const HEADERS_BYTES_MAX: u32 = 4 << 10;
const ANONYMOUS_BYTES_MAX: u32 = 256 << 10;
/// HTTP/2 window of a connection to the access port. One call gets half of it, which lets an upload reach 40 MB/s at a
/// round-trip time of 50 ms.
const PORT_WINDOW_BYTES: u32 = 4 << 20;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Time for the response to a call that has removed its own token.
const RESPONSE_GRACE: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct AccessGateway {
    pub(crate) manager: muster_manager::Handle,
    auditor: Arc<Auditor>,
    services: HttpService,
    local: Channel,
    dashboard: Option<HttpService>,
    listen_ip: IpAddr,
    stopped: CancellationToken,
}

#[derive(Clone, Debug)]
struct RemoteClient {
    address: String,
    is_dashboard: bool,
    /// Cancelled by the first valid token.
    anonymous: CancellationToken,
}

impl AccessGateway {
    pub(crate) fn new(
        manager: &muster_manager::Handle,
        keeper: &IdentityKeeper,
        services: HttpService,
        settings: &Settings,
        listen_ip: IpAddr,
    ) -> Arc<Self> {
        Arc::new(Self {
            manager: manager.clone(),
            auditor: manager.auditor(Arc::new(TlsDialer::new(keeper.clone()))),
            services,
            local: crate::transport::socket::channel(&settings.socket),
            dashboard: settings.dashboard.map(|create| create()),
            listen_ip,
            stopped: CancellationToken::new(),
        })
    }

    /// Serves a connection from a node's router.
    pub(crate) async fn serve_routed(self: Arc<Self>, stream: Stream) {
        let stopped = self.stopped.clone();
        let service = HttpService::new(service_fn(move |request| Arc::clone(&self).route(request)));
        // A token in one request says nothing about the sender of the next, so the window stays small.
        stopped
            .run_until_cancelled(serve(stream, service, ANONYMOUS_BYTES_MAX))
            .await;
    }

    fn route(
        self: Arc<Self>,
        mut request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        let field = |name| {
            request
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        let named = request
            .uri()
            .host()
            .or_else(|| field("host")?.split(':').next());
        let own = self
            .manager
            .replica()
            .read(|state| state.access().settings.host.clone());
        let is_own = own
            .zip(named)
            .is_some_and(|(own, named)| own.eq_ignore_ascii_case(named));
        let is_dashboard = !request.uri().path().starts_with("/muster.v1.");
        let calls = self.calls(RemoteClient {
            address: field("x-real-ip").unwrap_or_default().to_owned(),
            is_dashboard,
            anonymous: CancellationToken::new(),
        });
        request.extensions_mut().insert(calls.clone());
        match if is_dashboard {
            self.dashboard.clone()
        } else {
            Some(calls)
        } {
            Some(service) if is_own => service.oneshot(request).boxed(),
            Some(_) | None => {
                let mut response = Response::new(Body::empty());
                *response.status_mut() = StatusCode::MISDIRECTED_REQUEST;
                std::future::ready(Ok(response)).boxed()
            }
        }
    }

    fn calls(self: &Arc<Self>, client: RemoteClient) -> HttpService {
        let this = Arc::clone(self);
        HttpService::new(service_fn(move |request| {
            let this = Arc::clone(&this);
            let client = client.clone();
            async move {
                Ok(this
                    .call(&client, request)
                    .await
                    .unwrap_or_else(Status::into_http))
            }
        }))
    }

    async fn call(
        &self,
        client: &RemoteClient,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let (mut parts, body) = request.into_parts();
        let path = parts.uri.path();
        let mut call = AuditedCall {
            from: client.address.clone(),
            ..self.manager.new_call(
                UNKNOWN_CALLER,
                rights::of_path(path).map_or(path, |right| right.action),
            )
        };
        let token = match self.admit(client, path, &parts.headers, &mut call).await {
            Ok(token) => token,
            Err(rejection) => {
                self.auditor.deny(call, rejection.message()).await;
                return Err(rejection);
            }
        };

        parts.headers.remove(header::AUTHORIZATION);
        if path == INFO {
            // An empty message: the digest of the state would cost too much.
            let request = Request::from_parts(
                parts,
                Body::new(Full::<hyper::body::Bytes>::from(&[0; 5][..])),
            );
            return self.local.clone().oneshot(request).await.map_err(|_| {
                Status::unavailable("this daemon is stopping; try again in a moment")
            });
        }
        parts.extensions.insert(Caller::Token(token.id));
        parts.extensions.insert(CallerName(call.from));
        let revoked = || {
            let manager = self.manager.clone();
            let address = client.address.clone();
            async move { manager.revoked(token.id, &address).await }
        };
        // The input of a command ends too, in case its client does not read the response.
        let request = Request::from_parts(parts, until(body, revoked().map(Err).boxed()));
        let Ok(response) = self.services.clone().oneshot(request).await;
        if response.headers().contains_key(Status::GRPC_STATUS) {
            return Ok(response);
        }
        let trailers = revoked().then(async |why| {
            tokio::time::sleep(RESPONSE_GRACE).await;
            let mut trailers = HeaderMap::new();
            why.add_header(&mut trailers).map(|()| trailers)
        });
        Ok(response.map(|body| until(body, trailers.boxed())))
    }

    async fn admit(
        &self,
        client: &RemoteClient,
        path: &str,
        headers: &HeaderMap,
        call: &mut AuditedCall,
    ) -> Result<AccessToken, Status> {
        let sent = headers
            .get(header::AUTHORIZATION)
            .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let bearer = sent.and_then(|text| {
            text.parse()
                .or_else(|_| text.parse().map(|token: PrintedToken| token.bearer))
                .ok()
        });
        if let Some(name) = bearer.and_then(|bearer| self.manager.name_of(bearer)) {
            call.by = name;
        }
        self.manager.check_client(&client.address)?;
        let token = self.manager.authenticate(bearer).await?;
        call.by.clone_from(&token.name);
        let expected = match (client.is_dashboard, path) {
            (false, _) | (true, "/muster.v1.Access/CreateLogin") => TokenKind::Token,
            (true, "/muster.v1.Access/OpenSession") => TokenKind::LoginCode,
            (true, _) => TokenKind::Session,
        };
        if token.kind != expected {
            return Err(Status::unauthenticated(format!(
                "a {} is not valid here; use a {expected}",
                token.kind
            )));
        }
        // The client has proved itself, even if this call is denied.
        client.anonymous.cancel();
        if path != INFO || !rights::Rpc::Info.allows(token.role) {
            authorization::decide(path, Caller::Token(token.id))
                .map_err(|denied| denied.status())?;
        }
        Ok(token)
    }
}

/// The one call about this host that a token may make.
const INFO: &str = "/muster.v1.Local/Info";

/// Cuts the body short with the trailers or the error of `end`.
fn until(body: Body, end: BoxFuture<'static, Result<HeaderMap, Status>>) -> Body {
    let frames = stream::unfold(BodyStream::new(body).take_until(end), async |mut frames| {
        let frame = frames
            .next()
            .await
            .or_else(|| Some(frames.take_result()?.map(Frame::trailers)))?;
        Some((frame, frames))
    });
    Body::new(StreamBody::new(frames.fuse()))
}

async fn serve(stream: Stream, service: HttpService, window_bytes: u32) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new());
    builder
        .http2()
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .max_concurrent_streams(CALLS_MAX)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .initial_connection_window_size(window_bytes)
        .initial_stream_window_size(window_bytes / 2);
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        service.clone().oneshot(request.map(Body::new))
    });
    if let Err(error) = builder
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await
    {
        tracing::debug!("a connection of a remote client failed: {error}");
    }
}
