//! Serves the API on a Unix socket.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http::{HeaderValue, Request, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::UnixListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    api::{Access, Api},
    body::REQUEST_MAX,
    cache::ResponseCache,
    daemon::Daemon,
    engine::shared::EngineState,
    response::ApiResponse,
    route,
    services::{spec_versions::SpecVersions, templates::Templates},
    version::{ApiVersion, SERVER},
};

/// Backoff after a socket error, for example when there are no more file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

tokio::task_local! {
    static CLIENT_UID: Option<u32>;
}

/// Returns the user whose request the current task serves.
#[must_use]
pub fn client_uid() -> Option<u32> {
    CLIENT_UID.try_with(|uid| *uid).ok().flatten()
}

/// Serves requests until `shutdown`. Requests that are in progress then may finish.
pub async fn serve(
    listener: UnixListener,
    daemon: Arc<dyn Daemon>,
    access: Access,
    shutdown: CancellationToken,
) {
    let api = Arc::new(Api {
        daemon,
        access,
        seen: SpecVersions::default(),
        templates: Templates::default(),
        kept: ResponseCache::default(),
        engine: EngineState::default(),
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
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        let api = Arc::clone(&api);
        let shutdown = shutdown.clone();
        connections.spawn(async move {
            let uid = stream.peer_cred().ok().map(|peer| peer.uid());
            let service =
                service_fn(move |request| CLIENT_UID.scope(uid, handle(Arc::clone(&api), request)));
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(REQUEST_MAX)
                .serve_connection(TokioIo::new(stream), service)
                .with_upgrades();
            tokio::pin!(connection);
            let finished = tokio::select! {
                finished = connection.as_mut() => finished,
                () = shutdown.cancelled() => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            };
            if let Err(error) = finished {
                tracing::debug!("a Docker client was cut off: {error}");
            }
        });
    }
    connections.close();
    connections.wait().await;
}

async fn handle(api: Arc<Api>, request: Request<Incoming>) -> Result<ApiResponse, Infallible> {
    let outcome = route::handle(&api, request).await;
    let mut response = outcome.unwrap_or_else(ApiResponse::from);
    let version = ApiVersion::NEWEST.to_string();
    let headers = response.headers_mut();
    if let Ok(version) = HeaderValue::try_from(version) {
        headers.insert("api-version", version);
    }
    headers.insert("ostype", HeaderValue::from_static("linux"));
    headers.insert(header::SERVER, SERVER);
    Ok(response)
}
