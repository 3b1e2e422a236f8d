//! Serves the API on a Unix socket.

use std::{convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use muster_proto::v1::{
    containers_client::ContainersClient, control_client::ControlClient,
    host_engine_client::HostEngineClient, images_client::ImagesClient, local_client::LocalClient,
};
use tokio::{net::UnixListener, time::timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tonic::transport::Channel;

use crate::{
    answer::Answer,
    daemon::Daemon,
    engine,
    error::ApiError,
    kept::Kept,
    route,
    services::{Seen, Templates},
    version::ApiVersion,
};

/// Maximum size of a body. The largest that clients send is a config: 1,000 KB in base 64.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Maximum time for the head of a request, and for its body.
const REQUEST_MAX: Duration = Duration::from_secs(60);
/// Pause after an error of the socket, for example when there are no more file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Version of Docker Engine whose API this is. Clients compare it with the one that they need.
pub(crate) const VERSION: &str = "29.0.0";
/// The same, with the name of the program.
pub(crate) const SERVER: HeaderValue = HeaderValue::from_static("Docker/29.0.0 (linux)");

/// Rights of everybody who can open the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Full,
    /// Clients can read everything that is no secret, and change nothing.
    ReadOnly,
}

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) daemon: Arc<dyn Daemon>,
    pub(crate) access: Access,
    pub(crate) seen: Seen,
    pub(crate) templates: Templates,
    pub(crate) engine: engine::Shared,
    pub(crate) kept: Kept,
}

impl Api {
    pub(crate) fn control(&self) -> ControlClient<Channel> {
        ControlClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn local(&self) -> LocalClient<Channel> {
        LocalClient::new(self.daemon.channel())
    }

    pub(crate) fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn containers(&self) -> ContainersClient<Channel> {
        ContainersClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn host_engine(&self) -> HostEngineClient<Channel> {
        HostEngineClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }
}

/// Answers requests until `shutdown`. Requests that are in progress then may finish.
pub async fn serve(
    listener: UnixListener,
    daemon: Arc<dyn Daemon>,
    access: Access,
    shutdown: CancellationToken,
) {
    let api = Arc::new(Api {
        daemon,
        access,
        seen: Seen::default(),
        templates: Templates::default(),
        kept: Kept::default(),
        engine: engine::Shared::default(),
    });
    let connections = TaskTracker::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.cancelled() => break,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!("cannot take a connection of a Docker client: {error}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let (api, shutdown) = (Arc::clone(&api), shutdown.clone());
        connections.spawn(async move {
            let service = service_fn(move |request| answer(Arc::clone(&api), request));
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_MAX)
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            tokio::pin!(connection);
            let ended = tokio::select! {
                ended = connection.as_mut() => ended,
                () = shutdown.cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            };
            if let Err(error) = ended {
                tracing::debug!("a Docker client was cut off: {error}");
            }
        });
    }
    connections.close();
    connections.wait().await;
}

async fn answer(api: Arc<Api>, request: Request<Incoming>) -> Result<Answer, Infallible> {
    let outcome = route::answer(&api, request).await;
    let mut answer = outcome.unwrap_or_else(Answer::from);
    let version = ApiVersion::NEWEST.to_string();
    let headers = answer.headers_mut();
    if let Ok(version) = HeaderValue::try_from(version) {
        headers.insert("api-version", version);
    }
    headers.insert("ostype", HeaderValue::from_static("linux"));
    headers.insert(header::SERVER, SERVER);
    Ok(answer)
}

/// Reads a whole body.
pub(crate) async fn read(body: Incoming) -> Result<Bytes, ApiError> {
    let read = Limited::new(body, BODY_BYTES_MAX).collect();
    match timeout(REQUEST_MAX, read).await {
        Ok(Ok(whole)) => Ok(whole.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(ApiError::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body of the request is larger than {BODY_BYTES_MAX} bytes"),
        )),
        Ok(Err(error)) => Err(ApiError::malformed(format!(
            "the body of the request ended early: {error}"
        ))),
        Err(_elapsed) => Err(ApiError::new(
            StatusCode::REQUEST_TIMEOUT,
            "the body of the request did not arrive in time",
        )),
    }
}
