//! Passes requests on to Docker Engine, and its responses back. Nothing is held or limited on the way: images
//! and build contexts are large, and logs and events are unbounded.
//!
//! Each request has a connection of its own. It closes when the client goes away, and the engine then cancels
//! what it does for the request.

use std::{
    io,
    path::Path,
    sync::{Mutex, MutexGuard},
};

use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::BodyExt;
use hyper::{
    body::Incoming,
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;
use muster_dial::docker::{self, Connection, SendError};
use muster_types::lock::MutexExt;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::io::AsyncWriteExt;

use crate::{
    error::ApiError,
    response::{ApiResponse, Body, Outcome, whole},
    version::ApiVersion,
};

/// Header with the newest version of the API that the engine serves.
const API_VERSION: &str = "api-version";

/// Headers that concern one connection only.
const OF_CONNECTION: [header::HeaderName; 5] = [
    header::CONNECTION,
    header::TRANSFER_ENCODING,
    header::TE,
    header::TRAILER,
    // The server has handled it.
    header::EXPECT,
];

/// Versions of the API that the engine serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Versions {
    oldest: ApiVersion,
    newest: ApiVersion,
}

/// Versions of the engine as it last reported them. Each of its responses shows whether it has been replaced.
#[derive(Debug, Default)]
pub(super) struct VersionCache(Mutex<Option<Versions>>);

impl VersionCache {
    fn lock(&self) -> MutexGuard<'_, Option<Versions>> {
        self.0.locked()
    }

    async fn versions(&self, socket: &Path) -> Result<Versions, ApiError> {
        let known = *self.lock();
        if let Some(known) = known {
            return Ok(known);
        }
        let versions = fetch_versions(socket).await?;
        *self.lock() = Some(versions);
        Ok(versions)
    }

    /// Returns the version for requests to the engine on behalf of a client that uses `version`.
    pub(super) async fn fitting(
        &self,
        socket: &Path,
        version: ApiVersion,
    ) -> Result<ApiVersion, ApiError> {
        let Versions { oldest, newest } = self.versions(socket).await?;
        Ok(version.clamp(oldest, newest))
    }

    /// Forgets the versions if the engine now serves others.
    fn check(&self, response: &HeaderMap) {
        let reported = response
            .get(API_VERSION)
            .and_then(|reported| reported.to_str().ok());
        let Some(reported) = reported.and_then(|reported| reported.parse::<ApiVersion>().ok())
        else {
            return;
        };
        let mut known = self.lock();
        if known.is_some_and(|known| known.newest != reported) {
            *known = None;
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Version {
    api_version: String,
    #[serde(rename = "MinAPIVersion")]
    min_api_version: Option<String>,
}

/// Fetches an object from the engine.
pub(crate) async fn get<T: DeserializeOwned>(socket: &Path, path: &str) -> Result<T, ApiError> {
    let mut request = Request::new(whole(""));
    *request.uri_mut() = path
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let (response, _connection) = send(socket, request).await?;
    let unclear = |why: &dyn std::fmt::Display| {
        ApiError::new(
            StatusCode::BAD_GATEWAY,
            format!("Docker Engine gives an unclear response to {path}: {why}"),
        )
    };
    let text = response.into_body().collect().await;
    let text = text.map_err(|error| unclear(&error))?.to_bytes();
    serde_json::from_slice(&text).map_err(|error| unclear(&error))
}

/// Begins to read a streamed response. `path` is a valid path with its query.
pub(crate) async fn open(socket: &Path, path: &str) -> Result<(Incoming, Connection), ApiError> {
    let mut request = Request::new(whole(""));
    *request.uri_mut() = path
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let (response, connection) = send(socket, request).await?;
    match response.status() {
        StatusCode::OK => Ok((response.into_body(), connection)),
        status => Err(ApiError::new(status, "Docker Engine rejects the request")),
    }
}

/// Queries the engine for its versions.
async fn fetch_versions(socket: &Path) -> Result<Versions, ApiError> {
    let reported: Version = get(socket, "/version").await?;
    let newest = reported.api_version.parse();
    let newest = newest.map_err(|()| {
        let message = format!(
            "Docker Engine has an unknown version of the API, {}",
            reported.api_version
        );
        ApiError::new(StatusCode::BAD_GATEWAY, message)
    })?;
    let oldest = reported
        .min_api_version
        .and_then(|oldest| oldest.parse().ok());
    Ok(Versions {
        oldest: oldest.unwrap_or(ApiVersion::OLDEST).min(newest),
        newest,
    })
}

/// Returns the version that the path begins with, and the rest of the path.
fn version_of(target: &str) -> Option<(ApiVersion, &str)> {
    let rest = target.strip_prefix('/')?;
    let (first, rest) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    Some((ApiVersion::of_path(first)?.ok()?, rest))
}

pub(super) async fn forward(
    known: &VersionCache,
    socket: &Path,
    mut request: Request<Incoming>,
) -> Outcome {
    let target = request.uri().path_and_query();
    let target = target.map_or("/", |target| target.as_str()).to_owned();
    let uri = match version_of(&target) {
        None => target,
        Some((version, rest)) => {
            let Versions { oldest, newest } = known.versions(socket).await?;
            format!("/v{}{rest}", version.clamp(oldest, newest))
        }
    };
    let uri: Uri = uri
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid path: {error}")))?;
    let upgrade = request.headers().get(header::UPGRADE).cloned();
    let client = upgrade.as_ref().map(|_| upgrade::on(&mut request));

    let (parts, body) = request.into_parts();
    let mut onward = Request::new(body.map_err(io::Error::other).boxed_unsync());
    *onward.method_mut() = parts.method;
    *onward.uri_mut() = uri;
    *onward.headers_mut() = parts.headers;
    strip(onward.headers_mut(), upgrade);
    let (response, connection) = send(socket, onward).await?;
    known.check(response.headers());
    Ok(back(response, connection, client))
}

/// Removes the headers of the old connection, and requests the upgrade on the new one.
fn strip(headers: &mut HeaderMap, upgrade: Option<HeaderValue>) {
    for name in &OF_CONNECTION {
        headers.remove(name);
    }
    headers.remove(header::UPGRADE);
    headers.remove("keep-alive");
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, upgrade);
    }
}

pub(crate) async fn send(
    socket: &Path,
    request: Request<Body>,
) -> Result<(http::Response<Incoming>, Connection), ApiError> {
    docker::send(socket, request)
        .await
        .map_err(|error| match error {
            SendError::Unreachable(error) => ApiError::new(
                StatusCode::SERVICE_UNAVAILABLE,
                format!(
                    "Docker Engine does not respond at {}: {error}; start it, for example with \
                 `systemctl start docker`",
                    socket.display()
                ),
            ),
            SendError::Interrupted(error) => ApiError::new(
                StatusCode::BAD_GATEWAY,
                format!("Docker Engine closed the connection before it responded: {error}"),
            ),
        })
}

/// Returns the engine's response to the client, and joins both connections if the engine has agreed to that.
fn back(
    mut response: http::Response<Incoming>,
    connection: Connection,
    client: Option<OnUpgrade>,
) -> ApiResponse {
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = client
    {
        let engine = upgrade::on(&mut response);
        tokio::spawn(async move {
            let joined = join(client, engine).await;
            drop(connection);
            if let Err(error) = joined {
                tracing::debug!("a connection to a container broke: {error}");
            }
        });
        return response.map(|_nothing| whole(""));
    }
    let upgrade = None;
    strip(response.headers_mut(), upgrade);
    response.map(|body| {
        let held = move |error| {
            let _connection = &connection;
            io::Error::other(error)
        };
        body.map_err(held).boxed_unsync()
    })
}

/// Copies in both directions. Each side can close its own direction first, as clients do with a command's
/// input.
async fn join(client: OnUpgrade, engine: OnUpgrade) -> io::Result<()> {
    let mut engine = TokioIo::new(engine.await.map_err(io::Error::other)?);
    let (mut client, received) = super::hijack::take(client).await?;
    engine.write_all(&received).await?;
    let copied = tokio::io::copy_bidirectional(&mut client, &mut engine).await;
    copied.map(drop)
}
