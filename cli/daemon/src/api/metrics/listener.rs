//! Serves the metrics to a Prometheus on another host.

use std::{convert::Infallible, time::Duration};

use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::{
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use muster_docker_api::METRICS_TYPE;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::Exporter;

/// Maximum number of connections at a time. Others wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 16;
/// Maximum time for a request and its response. Prometheus gives up after 10 s by default.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after a socket error, for example when there are no more file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

pub(super) async fn serve(listener: TcpListener, exporter: Exporter, shutdown: CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            Some(_finished) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => {
                    let served = timeout(RESPONSE_TIMEOUT, respond(stream, exporter.clone()));
                    connections.spawn(served);
                }
                Err(error) => {
                    tracing::warn!("cannot take a connection for metrics: {error}");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
        }
    }
}

/// Serves one request. The client connects again for the next one.
async fn respond(stream: TcpStream, exporter: Exporter) {
    let service = service_fn(|request| page(&exporter, request));
    let served = http1::Builder::new()
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = served.await {
        tracing::debug!("a reader of metrics was cut off: {error}");
    }
}

async fn page(
    exporter: &Exporter,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    if !reads || request.uri().path() != "/metrics" {
        let mut missing = Response::new(Full::from("not found; the metrics are at /metrics\n"));
        *missing.status_mut() = StatusCode::NOT_FOUND;
        return Ok(missing);
    }
    let mut found = Response::new(Full::from(exporter.text().await));
    found
        .headers_mut()
        .insert(header::CONTENT_TYPE, METRICS_TYPE);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::{
        api::metrics::{listen, tally::Tally},
        host::Host,
        settings::Settings,
    };

    #[tokio::test]
    async fn only_the_metrics_are_served() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings::for_tests(dir.path(), "127.0.0.1:1");
        let exporter = Exporter {
            host: Arc::new(
                Host::open(settings, muster_agent::ingress::Sockets::new())
                    .await
                    .unwrap(),
            ),
            tally: Tally::default(),
        };
        let listener = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = CancellationToken::new();
        let serving = tokio::spawn(serve(listener, exporter, shutdown.clone()));
        for (request, status) in [
            ("GET /metrics", "200 OK"),
            ("GET /metrics?a=b", "200 OK"),
            ("POST /metrics", "404 Not Found"),
            ("GET /", "404 Not Found"),
            ("GET /services", "404 Not Found"),
            ("nonsense", "400 Bad Request"),
        ] {
            let mut client = TcpStream::connect(address).await.unwrap();
            let head = format!("{request} HTTP/1.1\r\nHost: a\r\n\r\n");
            client.write_all(head.as_bytes()).await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            assert!(
                response.starts_with(&format!("HTTP/1.1 {status}")),
                "{request}: {response}"
            );
            let has_metrics = response.contains("\nmuster_build_info{version=");
            assert_eq!(has_metrics, status == "200 OK", "{request}: {response}");
        }
        shutdown.cancel();
        serving.await.unwrap();
    }
}
