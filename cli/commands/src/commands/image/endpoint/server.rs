//! The part of a registry's API that `docker push` needs. Uploads go to temporary files without a name.
//!
//! The manifest is kept, but its upload is rejected. After a successful push, the engine would record that a registry
//! has the image, and [`crate::commands::image::share`] would no longer take it for a local build.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    io, mem,
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use http::{Method, Request, Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use muster_archive::ArchivedFile;
use muster_types::lock::MutexExt;
use tokio::{
    fs::File,
    io::AsyncWriteExt,
    net::{TcpListener, TcpStream},
    sync::Notify,
    task::JoinSet,
    time::sleep,
};

use super::peer;

pub(super) const REPOSITORY: &str = "muster-build";
/// Maximum size of a manifest, as in other registries.
const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// Maximum number of open connections. An engine opens at most one for each of an image's 128 layers at a time.
const CONNECTIONS_MAX: usize = 256;
/// Maximum time without a sign of progress from the engine. A whole push has no limit, because a layer has none.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Docker's containerd store names the type of a blob when it checks for it. These are the types of configurations.
const CONFIG_TYPES: [&str; 2] = [
    "application/vnd.docker.container.image.v1+json",
    "application/vnd.oci.image.config.v1+json",
];
const DIGEST_HEADER: &str = "docker-content-digest";

/// The blobs that the endpoint claims to have, by the engine's digests. The engine does not upload them.
#[derive(Debug)]
pub(super) enum Claim {
    /// Every blob but a configuration. Docker's classic store names no types, so `config` has the expected digest.
    AllLayers {
        config: String,
    },
    Only(BTreeSet<String>),
}

#[derive(Debug, Default)]
pub(super) struct Received {
    /// The query of the latest search.
    pub(super) search: String,
    /// The first manifest, or nothing. Docker Engine 20.10 may try an older format after the rejection.
    pub(super) manifest: Vec<u8>,
    /// By the digests that the engine has stated.
    pub(super) blobs: BTreeMap<String, ArchivedFile>,
    /// Whether the engine has named one of the [`CONFIG_TYPES`].
    pub(super) has_config_type: bool,
}

struct Registry {
    claim: Claim,
    received: Mutex<Received>,
    /// The unfinished uploads, by their paths.
    uploads: Mutex<BTreeMap<String, File>>,
    /// Notified for each part of an upload.
    progress: Notify,
}

/// Serves the listener until `work` has finished or the engine has stalled, and returns what has arrived.
pub(super) async fn serve_during(
    listener: &TcpListener,
    claim: Claim,
    work: impl Future<Output = ()>,
) -> Received {
    let registry = Arc::new(Registry {
        claim,
        received: Mutex::default(),
        uploads: Mutex::default(),
        progress: Notify::new(),
    });
    let mut connections = JoinSet::new();
    let mut work = pin!(work);
    loop {
        tokio::select! {
            () = &mut work => break,
            () = sleep(STALL_TIMEOUT) => break,
            () = registry.progress.notified() => {}
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((stream, _)) = accepted else { break };
                connections.spawn(serve_connection(stream, Arc::clone(&registry)));
            }
        }
    }
    mem::take(&mut *registry.received.locked())
}

async fn serve_connection(stream: TcpStream, registry: Arc<Registry>) -> io::Result<()> {
    let client = stream.peer_addr()?;
    let server = stream.local_addr()?;
    if !tokio::task::spawn_blocking(move || peer::is_trusted(client, server)).await? {
        return Ok(());
    }
    stream.set_nodelay(true)?;
    let service = service_fn(move |request| handle(Arc::clone(&registry), request));
    // The engine tries TLS first. The response 400 to its handshake makes it use HTTP.
    let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
    connection.await.map_err(io::Error::other)
}

async fn handle(
    registry: Arc<Registry>,
    request: Request<Incoming>,
) -> Result<Response<String>, Infallible> {
    let response = registry.respond(request).await;
    Ok(response.unwrap_or_else(|error| denial(&error.to_string())))
}

/// The engine does not repeat a request after this response.
fn denial(message: &str) -> Response<String> {
    let body = serde_json::json!({"errors": [{"code": "DENIED", "message": message}]});
    let mut response = Response::new(body.to_string());
    *response.status_mut() = StatusCode::FORBIDDEN;
    let json = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}

fn response(status: StatusCode, headers: &[(&str, &str)]) -> io::Result<Response<String>> {
    let mut builder = Response::builder()
        .status(status)
        .header("docker-distribution-api-version", "registry/2.0");
    for &(name, value) in headers {
        builder = builder.header(name, value);
    }
    builder.body(String::new()).map_err(io::Error::other)
}

impl Registry {
    async fn respond(&self, request: Request<Incoming>) -> io::Result<Response<String>> {
        let (head, body) = request.into_parts();
        let path = head.uri.path();
        let query = head.uri.query().unwrap_or_default();
        let segments: Vec<&str> = path.split('/').skip(1).collect();
        match (head.method.as_str(), segments.as_slice()) {
            ("GET", ["v1", "search"]) => {
                self.received.locked().search = query.to_owned();
                response(StatusCode::NOT_FOUND, &[])
            }
            ("GET", ["v2", ""]) => response(StatusCode::OK, &[]),
            ("HEAD", ["v2", REPOSITORY, "blobs", digest]) if self.has(digest, &head.headers) => {
                // The classic store needs a size, and only copies it into the manifest.
                let headers = [(DIGEST_HEADER, *digest), ("content-length", "1")];
                response(StatusCode::OK, &headers)
            }
            ("POST", ["v2", REPOSITORY, "blobs", "uploads", ""]) => {
                let location = format!("{path}{:016x}", rand::random::<u64>());
                let file = File::from_std(tempfile::tempfile()?);
                self.uploads.locked().insert(location.clone(), file);
                response(StatusCode::ACCEPTED, &[("location", location.as_str())])
            }
            ("PATCH" | "PUT", ["v2", REPOSITORY, "blobs", "uploads", _]) => {
                let file = self.append(path, body).await?;
                if head.method == Method::PUT {
                    return self.finish_upload(file, query).await;
                }
                let size = file.metadata().await?.len();
                let range = format!("0-{}", size.saturating_sub(1));
                self.uploads.locked().insert(path.to_owned(), file);
                let headers = [("location", path), ("range", range.as_str())];
                response(StatusCode::ACCEPTED, &headers)
            }
            ("PUT", ["v2", REPOSITORY, "manifests", "latest"]) => self.keep_manifest(body).await,
            _ => response(StatusCode::NOT_FOUND, &[]),
        }
    }

    fn has(&self, digest: &str, headers: &header::HeaderMap) -> bool {
        let accepted = headers.get(header::ACCEPT);
        let accepted = accepted.and_then(|value| value.to_str().ok());
        let accepted = accepted.unwrap_or_default();
        let has_config_type = CONFIG_TYPES.iter().any(|kind| accepted.contains(*kind));
        let mut received = self.received.locked();
        received.has_config_type |= has_config_type;
        if received.blobs.contains_key(digest) {
            return true;
        }
        match &self.claim {
            Claim::AllLayers { config } => config != digest && !has_config_type,
            Claim::Only(digests) => digests.contains(digest),
        }
    }

    /// Takes the file of an upload out of `uploads`, and appends the body to it.
    async fn append(&self, path: &str, mut body: Incoming) -> io::Result<File> {
        let file = self.uploads.locked().remove(path);
        let mut file = file.ok_or_else(|| io::Error::other("there is no such upload"))?;
        while let Some(frame) = body.frame().await {
            if let Ok(bytes) = frame.map_err(io::Error::other)?.into_data() {
                file.write_all(&bytes).await?;
                self.progress.notify_one();
            }
        }
        file.flush().await?;
        Ok(file)
    }

    async fn finish_upload(&self, file: File, query: &str) -> io::Result<Response<String>> {
        let Some((_, digest)) = query.split_once("digest=") else {
            return Err(io::Error::other("the upload names no digest"));
        };
        let digest = digest.replace("%3A", ":");
        let blob = ArchivedFile::whole(file.into_std().await)?;
        self.received.locked().blobs.insert(digest.clone(), blob);
        response(StatusCode::CREATED, &[(DIGEST_HEADER, digest.as_str())])
    }

    async fn keep_manifest(&self, mut body: Incoming) -> io::Result<Response<String>> {
        let mut manifest = Vec::new();
        while let Some(frame) = body.frame().await {
            if let Ok(bytes) = frame.map_err(io::Error::other)?.into_data() {
                manifest.extend_from_slice(&bytes);
            }
            if manifest.len() > MANIFEST_BYTES_MAX {
                return Err(io::Error::other("the manifest is too large"));
            }
        }
        let mut received = self.received.locked();
        if received.manifest.is_empty() {
            received.manifest = manifest;
        }
        Ok(denial("muster has what it needs"))
    }
}
