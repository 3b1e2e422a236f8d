//! Connects to the engine's API in the newest version that both the engine and `bollard` support.
//!
//! The executor, `muster demo` and the tests create their clients here. Each client requests the
//! version again, because another engine may have taken over the socket. `bollard` itself sends no
//! version, so this module adds it to each request. It also corrects the alphabet of credentials.

use std::{io, path::Path, time::Duration};

use bollard::{
    API_DEFAULT_VERSION, BollardRequest, ClientVersion, Docker as Client, errors::Error,
};
use bytes::Bytes;
use http::{Method, Response};
use tokio::time::timeout;

use super::failure;
use crate::executor::{ExecutorError, Result};

/// Tokens of registries can have several KiB.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Returns a client whose requests wait up to `response_timeout` for a response. `socket` may begin with
/// `unix://`.
pub async fn connect(socket: &Path, response_timeout: Duration) -> Result<Client> {
    let socket = path(socket);
    let newest = match timeout(response_timeout, newest_version(socket)).await {
        Ok(Ok(newest)) => newest,
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => return Err(absent(socket)),
        Ok(Err(err)) => return Err(failure::of_engine(Error::IOError { err })),
        Err(_) => return Err(silent(socket, response_timeout)),
    };
    let version = newest
        .filter(|newest| newest < API_DEFAULT_VERSION)
        .unwrap_or(*API_DEFAULT_VERSION);
    let client = Client::connect_with_unix(
        &socket.to_string_lossy(),
        response_timeout.as_secs(),
        &version,
    );
    let client = client.map_err(|_| absent(socket))?;
    Ok(client.with_request_modifier(move |mut request| {
        reencode_auth_header(&mut request);
        match newest {
            Some(_) => versioned(request, version),
            // An engine that reports no version interprets requests in its own way.
            None => request,
        }
    }))
}

/// Returns the path of a socket that may begin with `unix://`.
pub(super) fn path(socket: &Path) -> &Path {
    socket
        .to_str()
        .and_then(|path| path.strip_prefix("unix://"))
        .map_or(socket, Path::new)
}

fn absent(socket: &Path) -> ExecutorError {
    let socket = socket.display();
    ExecutorError::Unavailable(format!(
        "Docker Engine's socket {socket} is not there; start Docker Engine"
    ))
}

pub(super) fn silent(socket: &Path, response_timeout: Duration) -> ExecutorError {
    let socket = socket.display();
    let seconds = response_timeout.as_secs();
    ExecutorError::Unavailable(format!(
        "Docker Engine at {socket} did not respond within {seconds} s; check that it runs"
    ))
}

/// Returns the newest version that the engine supports, from a header that `bollard` does not pass
/// on. `GET /version` also returns it, but makes the engine start two processes for each response.
async fn newest_version(socket: &Path) -> io::Result<Option<ClientVersion>> {
    let response = exchange(socket, Method::GET, "/_ping", Vec::new()).await?;
    let version = response.headers().get("api-version");
    Ok(version.and_then(|version| parse(version.to_str().ok()?)))
}

/// Makes a request that `bollard` does not have. `socket` may begin with `unix://`.
pub(super) async fn exchange(
    socket: &Path,
    method: Method,
    target: &str,
    body: Vec<u8>,
) -> io::Result<Response<Bytes>> {
    muster_dial::docker::exchange(path(socket), method, target, body, RESPONSE_BYTES_MAX).await
}

fn parse(text: &str) -> Option<ClientVersion> {
    let (major, minor) = text.trim().split_once('.')?;
    Some(ClientVersion {
        major_version: major.parse().ok()?,
        minor_version: minor.parse().ok()?,
    })
}

/// Converts the credentials in the request's header to the alphabet of Base64 for URLs, which the engine
/// expects. `bollard` uses the other one, and the engine ignores credentials that it cannot decode.
fn reencode_auth_header(request: &mut BollardRequest) {
    if let Some(login) = request.headers_mut().get_mut("x-registry-auth") {
        let bytes = login.as_bytes().iter().map(|byte| match byte {
            b'+' => b'-',
            b'/' => b'_',
            other => *other,
        });
        if let Ok(converted) = bytes.collect::<Vec<_>>().try_into() {
            *login = converted;
        }
    }
}

/// Puts the version in front of the request's path.
fn versioned(mut request: BollardRequest, version: ClientVersion) -> BollardRequest {
    let prefix = format!("/v{version}");
    let path = request
        .uri()
        .path_and_query()
        .map_or("/", |path| path.as_str());
    if !path.starts_with(&format!("{prefix}/")) {
        let path = format!("{prefix}{path}").parse();
        let mut parts = request.uri().clone().into_parts();
        if let Ok(path) = path {
            parts.path_and_query = Some(path);
        }
        if let Ok(uri) = parts.try_into() {
            *request.uri_mut() = uri;
        }
    }
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_has_two_numbers() {
        assert_eq!(
            parse("1.41"),
            Some(ClientVersion {
                major_version: 1,
                minor_version: 41
            })
        );
        assert_eq!((parse("1"), parse("1.x"), parse("")), (None, None, None));
    }
}
