//! The API on a socket, with an engine that a test chooses.

use std::{path::PathBuf, sync::Arc};

use async_trait::async_trait;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    upgrade::{self, Upgraded},
};
use hyper_util::rt::TokioIo;
use muster_core::state::State;
use muster_dial::docker::Connection;
use muster_proto::v1;
use muster_types::{id::TaskId, project_containers::ProjectView};
use tokio::{
    net::{UnixListener, UnixStream},
    sync::watch,
};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::{
    Status,
    transport::{Channel, Endpoint},
};

use crate::{
    api::Access,
    daemon::{Daemon, Engine, Membership},
    engine::docker,
    response::{Body, whole},
    server::serve,
};

#[derive(Debug)]
struct Host {
    engine: Engine,
    /// Socket of the daemon's own services.
    services: PathBuf,
}

#[async_trait]
impl Daemon for Host {
    async fn state(&self) -> Result<Arc<State>, Status> {
        Err(Status::unavailable("there is no cluster"))
    }

    async fn nodes(&self) -> Result<Vec<v1::Node>, Status> {
        Err(Status::unavailable("there is no cluster"))
    }

    async fn check_leader_version(&self) -> Result<(), Status> {
        Ok(())
    }

    fn channel(&self) -> Channel {
        let services = self.services.clone();
        let connect = tower::service_fn(move |_| {
            let services = services.clone();
            async move { UnixStream::connect(services).await.map(TokioIo::new) }
        });
        Endpoint::from_static("http://localhost").connect_with_connector_lazy(connect)
    }

    async fn engine(&self) -> Engine {
        self.engine.clone()
    }

    fn membership(&self) -> Option<Membership> {
        None
    }

    async fn projects(&self) -> watch::Receiver<Arc<ProjectView>> {
        watch::channel(Arc::default()).1
    }

    fn is_locked(&self) -> bool {
        false
    }

    fn note_exec(&self, _: TaskId, _: &str) {}

    async fn note_denial(&self, _: &str, _: &str) {}

    async fn metrics(&self) -> String {
        String::new()
    }
}

pub(crate) struct TestServer {
    socket: PathBuf,
    _dir: tempfile::TempDir,
    _shutdown: DropGuard,
}

impl TestServer {
    /// Serves the API in `dir`. `services` is the socket of the daemon's own services, if a test needs them.
    pub(crate) fn start(dir: tempfile::TempDir, engine: Engine, services: Option<PathBuf>) -> Self {
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).expect("a socket");
        let shutdown = CancellationToken::new();
        let services = services.unwrap_or_default();
        let host = Arc::new(Host { engine, services });
        tokio::spawn(serve(listener, host, Access::Full, shutdown.clone()));
        Self {
            socket,
            _dir: dir,
            _shutdown: shutdown.drop_guard(),
        }
    }

    pub(crate) async fn send(&self, request: Request<Body>) -> (Response<Incoming>, Connection) {
        docker::send(&self.socket, request)
            .await
            .expect("a response")
    }

    /// Sends a request whose connection is then raw.
    pub(crate) async fn connect(&self, mut request: Request<Body>) -> TokioIo<Upgraded> {
        for (name, value) in [(header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")] {
            let value = value.parse().expect("a value");
            request.headers_mut().insert(name, value);
        }
        let (response, connection) = self.send(request).await;
        assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
        let raw = upgrade::on(response).await.expect("a raw connection");
        drop(connection);
        TokioIo::new(raw)
    }
}

pub(crate) fn request(method: Method, uri: &str, body: &str) -> Request<Body> {
    let mut request = Request::new(whole(body.to_owned()));
    *request.method_mut() = method;
    *request.uri_mut() = uri.parse().expect("a URI");
    request
}

/// Reads a whole response.
pub(crate) async fn text(
    (response, _connection): (Response<Incoming>, Connection),
) -> (StatusCode, String) {
    let status = response.status();
    let body = response
        .into_body()
        .collect()
        .await
        .expect("a whole response");
    let text = String::from_utf8(body.to_bytes().to_vec()).expect("text");
    (status, text)
}
