//! Requests to Docker Engine's socket. Each has a connection of its own.

use std::{error::Error, io, path::Path};

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    body::{Body, Bytes, Incoming},
    client::conn::http1,
    upgrade,
};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio_util::task::AbortOnDropHandle;

/// Maximum size of the response that rejects an upgrade.
const REJECTION_BYTES_MAX: usize = 64 << 10;

/// The connection closes when this is dropped, and the engine then cancels what it does for the request.
pub type Connection = AbortOnDropHandle<hyper::Result<()>>;

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Unreachable(io::Error),
    /// The engine closed the connection before it responded.
    #[error(transparent)]
    Interrupted(#[from] hyper::Error),
}

impl From<SendError> for io::Error {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Unreachable(error) => error,
            SendError::Interrupted(error) => Self::new(io::ErrorKind::UnexpectedEof, error),
        }
    }
}

/// Returns as soon as the head of the response has arrived.
pub async fn send<B>(
    socket: &Path,
    mut request: Request<B>,
) -> Result<(Response<Incoming>, Connection), SendError>
where
    B: Body<Data: Send, Error: Into<Box<dyn Error + Send + Sync>>> + Send + 'static,
{
    let host = HeaderValue::from_static("docker");
    request.headers_mut().entry(header::HOST).or_insert(host);
    let stream = UnixStream::connect(socket).await;
    let stream = TokioIo::new(stream.map_err(SendError::Unreachable)?);
    let (mut sender, connection) = http1::handshake(stream).await?;
    let connection = AbortOnDropHandle::new(tokio::spawn(connection.with_upgrades()));
    Ok((sender.send_request(request).await?, connection))
}

/// Sends JSON or nothing, and reads a response of up to `bytes_max`.
pub async fn exchange(
    socket: &Path,
    method: Method,
    path: &str,
    body: Vec<u8>,
    bytes_max: usize,
) -> io::Result<Response<Bytes>> {
    let (response, _connection) = send(socket, request(method, path, body)?).await?;
    whole(response, bytes_max).await
}

/// The engine's response to a request that turns its connection into the streams of a command.
#[derive(Debug)]
pub enum Upgrade {
    /// `output` has arrived together with the response.
    Accepted {
        output: Bytes,
        stream: UnixStream,
    },
    Rejected(Response<Bytes>),
}

/// Posts JSON, and takes over the connection.
pub async fn upgrade(socket: &Path, path: &str, body: Vec<u8>) -> io::Result<Upgrade> {
    let mut request = request(Method::POST, path, body)?;
    let headers = request.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    let (response, _connection) = send(socket, request).await?;
    if response.status().is_success() {
        // The body would last as long as the command, which gets no input.
        return Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "the command may have started, but the socket does not upgrade connections; use that \
             of Docker Engine itself",
        ));
    }
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return whole(response, REJECTION_BYTES_MAX)
            .await
            .map(Upgrade::Rejected);
    }
    let upgraded = upgrade::on(response).await.map_err(SendError::from)?;
    let parts = upgraded.downcast::<TokioIo<UnixStream>>();
    let parts = parts.expect("`send` has connected this type");
    Ok(Upgrade::Accepted {
        output: parts.read_buf,
        stream: parts.io.into_inner(),
    })
}

fn request(method: Method, path: &str, body: Vec<u8>) -> io::Result<Request<Full<Bytes>>> {
    let request = Request::builder().method(method).uri(path);
    let request = request.header(header::CONTENT_TYPE, "application/json");
    request.body(body.into()).map_err(io::Error::other)
}

async fn whole(response: Response<Incoming>, bytes_max: usize) -> io::Result<Response<Bytes>> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, bytes_max).collect().await;
    Ok(Response::from_parts(
        head,
        body.map_err(io::Error::other)?.to_bytes(),
    ))
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::UnixListener,
    };

    use super::*;

    /// Asks for an upgrade, and lets the engine send these bytes and close.
    async fn upgraded(response: &str) -> io::Result<String> {
        let dir = tempfile::tempdir()?;
        let socket = dir.path().join("docker.sock");
        let listener = UnixListener::bind(&socket)?;
        let engine = async {
            let (mut stream, _) = listener.accept().await?;
            while stream.read_u8().await? != b'}' {}
            stream.write_all(response.as_bytes()).await
        };
        match tokio::try_join!(upgrade(&socket, "/exec/1/start", b"{}".into()), engine)?.0 {
            Upgrade::Accepted { output, mut stream } => {
                let mut output = String::from_utf8_lossy(&output).into_owned();
                stream.read_to_string(&mut output).await.map(|_| output)
            }
            Upgrade::Rejected(response) => {
                Ok(format!("{} {:?}", response.status(), response.body()))
            }
        }
    }

    #[tokio::test]
    async fn the_output_begins_right_after_the_responses_head() {
        let accepted = "HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n$ ";
        assert_eq!(upgraded(accepted).await.unwrap(), "$ ");
        let rejected = "HTTP/1.1 409 Conflict\r\nContent-Length: 6\r\n\r\npaused";
        assert_eq!(
            upgraded(rejected).await.unwrap(),
            "409 Conflict b\"paused\""
        );
        let cut = upgraded(&accepted[..20]).await;
        assert_eq!(cut.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }
}
