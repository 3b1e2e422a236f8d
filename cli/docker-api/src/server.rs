//! Serves the API on a Unix socket.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http::{HeaderValue, Request, header};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::UnixListener;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    answer::Answer,
    api::{Access, Api},
    body::REQUEST_MAX,
    daemon::Daemon,
    engine::shared::Shared,
    kept::Kept,
    route,
    services::{seen::Seen, templates::Templates},
    version::{ApiVersion, SERVER},
};

/// Pause after an error of the socket, for example when there are no more file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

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
        engine: Shared::default(),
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
