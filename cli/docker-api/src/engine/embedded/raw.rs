//! Streams the output of a container or a command to a client, and the client's input back.

use std::{
    io::{self, Cursor},
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use http::{HeaderValue, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest},
    net::UnixStream,
    sync::mpsc,
    time::sleep,
};

use crate::{
    engine::hijack,
    response::{self, ApiResponse, empty},
};

/// Maximum pieces of input that wait for a container. The client then waits, too.
pub(super) const PIECES_MAX: usize = 8;

/// Interval between checks that a client is still connected.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The connection that a client has requested, to write and read without HTTP.
pub(super) struct RawConnection {
    pub(super) connection: OnUpgrade,
    /// Takes what the client writes. It is closed when the client shuts down its direction.
    pub(super) input: Option<mpsc::Sender<Bytes>>,
    /// The client has a terminal, which closes with its input.
    pub(super) is_interactive: bool,
}

/// Responds with streamed output: on the raw connection if the client has requested one, and
/// otherwise as a body.
pub(super) fn output(
    raw: Option<RawConnection>,
    content_type: &'static str,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> ApiResponse {
    let Some(raw) = raw else {
        return response::stream(content_type, pieces);
    };
    tokio::spawn(async move {
        match hijack::take(raw.connection).await {
            Ok((stream, received)) => {
                let left = left(stream.as_fd().try_clone_to_owned());
                let (reader, writer) = stream.into_split();
                let reader = Cursor::new(received).chain(reader);
                tokio::select! {
                    () = write(writer, pieces) => {}
                    () = read(reader, raw.input, raw.is_interactive) => {}
                    () = left => {}
                }
            }
            Err(error) => tracing::debug!("a Docker client has left early: {error}"),
        }
    });
    let mut response = empty(StatusCode::SWITCHING_PROTOCOLS);
    for (name, value) in [
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, "tcp"),
        (header::CONTENT_TYPE, content_type),
    ] {
        let value = HeaderValue::from_static(value);
        response.headers_mut().insert(name, value);
    }
    response
}

/// Returns when the client has closed its socket. The end of its input is no sign of that, and a container that
/// writes nothing gives no other.
async fn left(socket: io::Result<OwnedFd>) {
    let socket = socket.and_then(|socket| UnixStream::from_std(socket.into()));
    if let Ok(socket) = socket {
        while socket
            .ready(Interest::WRITABLE)
            .await
            .is_ok_and(|ready| !ready.is_write_closed())
        {
            sleep(POLL_INTERVAL).await;
        }
    } else {
        std::future::pending().await
    }
}

/// Returns after the last piece, or when the client has gone.
async fn write(mut client: impl AsyncWrite + Unpin, pieces: impl Stream<Item = io::Result<Bytes>>) {
    let mut pieces = std::pin::pin!(pieces);
    while let Some(Ok(piece)) = pieces.next().await {
        let written = async {
            client.write_all(&piece).await?;
            client.flush().await
        };
        if written.await.is_err() {
            return;
        }
    }
    // The client may have gone.
    let _ = client.shutdown().await;
}

/// Passes on the client's input. Returns only if an interactive client has closed it.
async fn read(
    mut client: impl AsyncRead + Unpin,
    input: Option<mpsc::Sender<Bytes>>,
    is_interactive: bool,
) {
    let mut bytes = BytesMut::new();
    if let Some(input) = input {
        while client.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
            if input.send(bytes.split().freeze()).await.is_err() {
                break;
            }
        }
        if is_interactive {
            return;
        }
    }
    std::future::pending().await
}
