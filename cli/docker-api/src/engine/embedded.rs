//! Answers for the embedded engine, whose containers are those of tasks.
//!
//! Clients that look after services also read containers, images and volumes, run commands, and follow
//! output. Everything else is refused with what to do instead.

mod attach;
mod commands;
mod containers;
mod images;
mod shape;
mod stats;
mod volumes;

use std::{
    io::{self, Cursor},
    os::fd::{AsFd, OwnedFd},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{Stream, StreamExt};
use http::{HeaderValue, Method, Request, StatusCode, header};
use hyper::{
    body::Incoming,
    upgrade::{self, OnUpgrade},
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Interest},
    net::UnixStream,
    sync::mpsc,
    time::sleep,
};

pub(super) use self::commands::Commands;
use crate::{
    answer::{self, Answer, Outcome, empty},
    call::Call,
    error::ApiError,
    route,
    server::{self, Api},
};

/// Maximum pieces of input that wait for a container. The client then waits, too.
const PIECES_MAX: usize = 8;
/// Time between two looks at whether a client is still there.
const LOOK: Duration = Duration::from_secs(1);

pub(super) async fn answer(api: &Api, mut call: Call, mut request: Request<Incoming>) -> Outcome {
    let path: Vec<String> = std::mem::take(&mut call.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    if (call.method.as_str(), path.as_slice()) == ("POST", &["images", "load"]) {
        return images::load(api, request.into_body()).await;
    }
    // Their bodies can be larger than those that are read here.
    if let ["build" | "session" | "grpc" | "commit", ..] = path.as_slice() {
        return Err(instead(
            "builds",
            "build the image on a host with Docker Engine, and push it to a registry or load it with `docker load`",
        ));
    }
    let connection = request.headers().contains_key(header::UPGRADE);
    let connection = connection.then(|| upgrade::on(&mut request));
    call.body = server::read(request.into_body()).await?;
    match path.as_slice() {
        ["containers", rest @ ..] => of_containers(api, &call, rest, connection).await,
        ["exec", id, rest @ ..] => match (call.method.as_str(), rest) {
            ("POST", ["start"]) => commands::start(api, &call, id, connection).await,
            ("POST", ["resize"]) => commands::resize(api, &call, id),
            ("GET", ["json"]) => commands::inspect(api, id).await,
            _ => Err(route::no_such_page()),
        },
        ["images", rest @ ..] => of_images(api, &call, rest).await,
        ["volumes", rest @ ..] => match (call.method.as_str(), rest) {
            ("GET", []) => volumes::list(api, &call).await,
            ("GET", [name]) => volumes::inspect(api, name).await,
            _ => Err(instead(
                "change volumes",
                "services create their volumes on each node; remove the files there by hand",
            )),
        },
        ["plugins"] if call.method == Method::GET => answer::ok(&[(); 0]),
        ["system", "df"] => volumes::disk_use(api, &call).await,
        _ => Err(route::no_such_page()),
    }
}

async fn of_containers(
    api: &Api,
    call: &Call,
    path: &[&str],
    connection: Option<OnUpgrade>,
) -> Outcome {
    match (call.method.as_str(), path) {
        ("GET", ["json"]) => containers::list(api, call).await,
        ("GET", [id, "json"]) => containers::inspect(api, id).await,
        ("GET", [id, "logs"]) => attach::logs(api, call, id).await,
        ("GET", [id, "stats"]) => stats::stats(api, call, id).await,
        ("POST", [id, "exec"]) => commands::create(api, call, id).await,
        ("POST", [id, "attach"]) => attach::attach(api, call, id, connection).await,
        ("POST", [id, "wait"]) => attach::wait(api, id).await,
        ("POST", [id, "kill"]) => attach::kill(api, call, id).await,
        ("POST", ["create"]) => Err(instead(
            "run containers without a service",
            "use `docker service create`, or run this host with Docker Engine",
        )),
        ("GET", [_, "top"]) => Err(instead(
            "list a container's processes",
            "use `docker exec CONTAINER ps`",
        )),
        ("GET" | "PUT" | "HEAD", [_, "archive" | "export" | "changes"]) => Err(instead(
            "copy a container's files",
            "use `docker exec CONTAINER tar`, or a volume",
        )),
        ("POST", _) | ("DELETE", [_]) => Err(instead(
            "change single containers, because they belong to services",
            "use `docker service update`, `scale` or `rm`",
        )),
        _ => Err(route::no_such_page()),
    }
}

async fn of_images(api: &Api, call: &Call, path: &[&str]) -> Outcome {
    match (call.method.as_str(), path) {
        ("GET", ["json"]) => images::list(api, call).await,
        ("GET", [name @ .., "json"]) => images::inspect(api, &name.join("/")).await,
        ("POST", ["create"]) => images::pull(api, call).await,
        ("POST", ["prune"]) => images::prune(api, call).await,
        ("DELETE", [_, ..]) => images::remove(api, &path.join("/")).await,
        ("GET", [.., "get" | "history"]) | ("POST", [.., "push" | "tag"]) => Err(instead(
            "push, tag or export images",
            "do it on a host with Docker Engine",
        )),
        _ => Err(route::no_such_page()),
    }
}

/// Refuses what the engine does not have.
fn instead(what: &str, next: &str) -> ApiError {
    ApiError::not_implemented(format!("this host's engine cannot {what}; {next}"))
}

/// The connection that a client has asked for, to write and read without HTTP.
struct Raw {
    connection: OnUpgrade,
    /// Takes what the client writes. It is closed when the client ends its direction.
    input: Option<mpsc::Sender<Bytes>>,
    /// The client has a terminal, which ends with its input.
    is_interactive: bool,
}

/// Answers with output that comes bit by bit: on the raw connection if the client has asked for one, and
/// otherwise as a body.
fn output(
    raw: Option<Raw>,
    content_type: &'static str,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let Some(raw) = raw else {
        return answer::stream(content_type, pieces);
    };
    tokio::spawn(async move {
        match raw.connection.await {
            Ok(connection) => {
                let Ok(parts) = connection.downcast::<TokioIo<UnixStream>>() else {
                    return tracing::warn!("a Docker client has an unknown kind of connection");
                };
                let stream = parts.io.into_inner();
                let left = left(stream.as_fd().try_clone_to_owned());
                let (reader, writer) = stream.into_split();
                let reader = Cursor::new(parts.read_buf).chain(reader);
                tokio::select! {
                    () = write(writer, pieces) => {}
                    () = read(reader, raw.input, raw.is_interactive) => {}
                    () = left => {}
                }
            }
            Err(error) => tracing::debug!("a Docker client has left early: {error}"),
        }
    });
    let mut answer = empty(StatusCode::SWITCHING_PROTOCOLS);
    for (name, value) in [
        (header::CONNECTION, "Upgrade"),
        (header::UPGRADE, "tcp"),
        (header::CONTENT_TYPE, content_type),
    ] {
        let value = HeaderValue::from_static(value);
        answer.headers_mut().insert(name, value);
    }
    answer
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
            sleep(LOOK).await;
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

/// Passes on the client's input. Returns only if that was the end of an interactive client.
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
