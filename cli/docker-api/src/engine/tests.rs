//! The whole API in front of a fake Docker Engine on a socket of its own.

mod embedded;
pub(crate) mod harness;

use std::{convert::Infallible, io, sync::Arc};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    body::{Frame, Incoming},
    server::conn::http1,
    service::service_fn,
    upgrade,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::UnixListener,
    sync::{Mutex, Notify, mpsc},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use self::harness::{TestServer, request, text};
use crate::{
    daemon::Engine,
    response::{self, ApiResponse, empty, ok, whole},
};

/// An engine that reports what it has received.
#[derive(Debug)]
struct FakeEngine {
    /// Pieces of its events.
    pieces: Mutex<Option<mpsc::Receiver<io::Result<Bytes>>>>,
    /// A client waits for a container that never exits.
    waits: Notify,
    /// That client has gone.
    gone: CancellationToken,
}

async fn handle(fake: Arc<FakeEngine>, mut request: Request<Incoming>) -> ApiResponse {
    let path = request.uri().to_string();
    match path.as_str() {
        "/version" => {
            let versions = serde_json::json!({"ApiVersion": "1.41", "MinAPIVersion": "1.30"});
            ok(&versions).expect("a response")
        }
        "/v1.41/containers/x/logs" => {
            let pieces = fake.pieces.lock().await.take().expect("one request");
            response::stream("application/json", ReceiverStream::new(pieces))
        }
        "/v1.41/containers/x/wait" => {
            let _gone = fake.gone.clone().drop_guard();
            fake.waits.notify_one();
            std::future::pending().await
        }
        "/v1.41/exec/x/start" => {
            assert_eq!(request.headers()[header::UPGRADE], "tcp");
            tokio::spawn(repeat(upgrade::on(&mut request)));
            let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
            for (name, value) in [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")] {
                let value = value.parse().expect("a value");
                response.headers_mut().insert(name, value);
            }
            response
        }
        _ => {
            let method = request.method().clone();
            let mut body = request.into_body().into_data_stream();
            let mut length = 0;
            while let Some(part) = body.next().await {
                length += part.expect("a part").len();
            }
            Response::new(whole(format!("{method} {path} {length}")))
        }
    }
}

/// Echoes the input after EOF.
async fn repeat(client: upgrade::OnUpgrade) {
    let mut client = TokioIo::new(client.await.expect("an upgrade"));
    let mut typed = Vec::new();
    client.read_to_end(&mut typed).await.expect("input");
    typed.extend_from_slice(b" and the end");
    client.write_all(&typed).await.expect("output");
    client.shutdown().await.expect("a shutdown");
}

async fn start() -> (TestServer, Arc<FakeEngine>, mpsc::Sender<io::Result<Bytes>>) {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("engine.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let (pieces, receiver) = mpsc::channel(1);
    let fake = Arc::new(FakeEngine {
        pieces: Mutex::new(Some(receiver)),
        waits: Notify::new(),
        gone: CancellationToken::new(),
    });
    let own = Arc::clone(&fake);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let fake = Arc::clone(&own);
            let service = service_fn(move |request| {
                let fake = Arc::clone(&fake);
                async move { Ok::<_, Infallible>(handle(fake, request).await) }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            tokio::spawn(connection.with_upgrades());
        }
    });
    (
        TestServer::start(dir, Engine::Docker(socket), None),
        fake,
        pieces,
    )
}

#[tokio::test]
async fn the_engine_gets_requests_in_a_version_that_it_has() {
    let (site, _fake, _pieces) = start().await;
    for (requested, reported) in [
        (
            "/v1.50/images/a%2Fb/json?x=%20",
            "GET /v1.41/images/a%2Fb/json?x=%20 0",
        ),
        ("/v1.24/volumes", "GET /v1.30/volumes 0"),
        ("/v1.41/volumes", "GET /v1.41/volumes 0"),
        ("/volumes", "GET /volumes 0"),
    ] {
        let response = site.send(request(Method::GET, requested, "")).await;
        assert_eq!(text(response).await, (StatusCode::OK, reported.to_owned()));
    }
}

#[tokio::test]
async fn a_body_of_any_size_passes() {
    const PARTS: usize = 1000;
    let (site, _fake, _pieces) = start().await;
    let part = Bytes::from(vec![7; 64 << 10]);
    let parts = stream::repeat(part).take(PARTS);
    let parts = parts.map(|part| Ok::<_, io::Error>(Frame::data(part)));
    let mut load = request(Method::POST, "/v1.41/images/load", "");
    *load.body_mut() = StreamBody::new(parts).boxed_unsync();
    let (_, reported) = text(site.send(load).await).await;
    assert_eq!(
        reported,
        format!("POST /v1.41/images/load {}", PARTS * (64 << 10))
    );
}

#[tokio::test]
async fn each_piece_arrives_before_the_next_one_is_written() {
    let (site, _fake, pieces) = start().await;
    let logs = request(Method::GET, "/v1.41/containers/x/logs", "");
    let (response, _connection) = site.send(logs).await;
    let mut body = response.into_body().into_data_stream();
    for piece in ["one", "two"] {
        pieces.send(Ok(piece.into())).await.expect("a reader");
        let read = body.next().await.expect("a piece").expect("a piece");
        assert_eq!(read, piece);
    }
    // The client must see that the rest is missing.
    let broken = io::Error::other("the engine dies");
    pieces.send(Err(broken)).await.expect("a reader");
    assert!(body.next().await.expect("an error").is_err());
}

#[tokio::test]
async fn a_client_that_disconnects_cancels_its_request() {
    let (site, fake, _pieces) = start().await;
    let wait = request(Method::POST, "/v1.41/containers/x/wait", "");
    tokio::select! {
        _ = site.send(wait) => panic!("there is no response"),
        () = fake.waits.notified() => {}
    }
    fake.gone.cancelled().await;
}

#[tokio::test]
async fn input_can_close_before_the_output() {
    let (site, _fake, _pieces) = start().await;
    let mut client = site
        .connect(request(Method::POST, "/v1.50/exec/x/start", "{}"))
        .await;
    client.write_all(b"hello").await.expect("input");
    client.shutdown().await.expect("the input closes");
    let mut output = String::new();
    client.read_to_string(&mut output).await.expect("output");
    assert_eq!(output, "hello and the end");
}

#[tokio::test]
async fn an_engine_that_is_missing_or_hangs_up_is_named() {
    let dir = tempfile::tempdir().expect("a directory");
    let socket = dir.path().join("engine.sock");
    let site = TestServer::start(dir, Engine::Docker(socket.clone()), None);
    let fetch_error = || async {
        let response = site
            .send(request(Method::GET, "/containers/json", ""))
            .await;
        let (status, reported) = text(response).await;
        let reported: serde_json::Value = serde_json::from_str(&reported).expect("JSON");
        (
            status.as_u16(),
            reported["message"].as_str().expect("a message").to_owned(),
        )
    };
    let (status, message) = fetch_error().await;
    assert_eq!(status, 503);
    assert!(
        message.starts_with("Docker Engine does not respond at /"),
        "{message}"
    );
    let listener = UnixListener::bind(&socket).expect("a socket");
    tokio::spawn(async move { while listener.accept().await.is_ok() {} });
    let (status, message) = fetch_error().await;
    assert_eq!(status, 502);
    assert!(message.contains("before it responded"), "{message}");
}
