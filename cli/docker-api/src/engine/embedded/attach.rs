//! The output of containers, their input, signals, and their exit.

use std::{io, time::Duration};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, future::ready, stream};
use http::StatusCode;
use hyper::upgrade::OnUpgrade;
use muster_proto::v1;
use muster_types::{parse, rfc3339::UtcTime};
use serde_json::json;
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::{
    containers::{self, not_running},
    raw::{PIECES_MAX, RawConnection, output},
};
use crate::{
    api::Api,
    call::Call,
    engine::frame,
    error::ApiError,
    events::period,
    logs::{self, LogOptions},
    response::{self, Outcome, empty},
};

pub(super) async fn logs(api: &Api, call: &Call, id: &str) -> Outcome {
    let mut wanted = LogOptions::read(call)?;
    let until = period::time(call, "until")?.filter(|until| !until.is_zero());
    let left = until.map_or(Duration::MAX, |until| until.saturating_sub(period::now()));
    wanted.follow &= !left.is_zero();
    let container = containers::find(api, id).await?;
    // A followed log also stops at that time if the container is silent.
    let deadline = sleep(if wanted.follow { left } else { Duration::MAX });
    let lines = lines(api, &container, wanted, until)
        .await?
        .take_until(deadline);
    let content_type = frame::content_type(call.version, container.terminal);
    Ok(response::stream(content_type, lines))
}

async fn lines(
    api: &Api,
    container: &v1::HostContainer,
    wanted: LogOptions,
    until: Option<Duration>,
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, ApiError> {
    let request = v1::HostLogsRequest {
        id: container.id.clone(),
        follow: wanted.follow,
        tail: wanted.tail,
        since: wanted.since,
    };
    let has_terminal = container.terminal;
    let lines = api.host_engine().logs(request).await?.into_inner();
    let is_later = move |line: &v1::LogLine| {
        let Some(until) = until else { return false };
        let at = UtcTime::parse(&line.timestamp).and_then(UtcTime::unix);
        at.is_some_and(|at| at > until)
    };
    let lines = lines.take_while(move |line| ready(!line.as_ref().is_ok_and(is_later)));
    Ok(lines.filter_map(move |line| {
        ready(match line {
            Ok(line)
                if if line.stderr {
                    wanted.stderr
                } else {
                    wanted.stdout
                } =>
            {
                let time = wanted.timestamps.then_some(&*line.timestamp);
                Some(Ok(logs::piece(
                    line.stderr,
                    time,
                    None,
                    &line.text,
                    has_terminal,
                )))
            }
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    }))
}

/// Shows the container's new output by whole lines, and passes on the client's input.
pub(super) async fn attach(
    api: &Api,
    call: &Call,
    id: &str,
    connection: Option<OnUpgrade>,
) -> Outcome {
    let container = containers::find(api, id).await?;
    if container.process.is_none() {
        return Err(not_running(&container));
    }
    let follow = call.flag("stream");
    let past = call.flag("logs");
    let wanted = LogOptions {
        stdout: call.flag("stdout"),
        stderr: call.flag("stderr"),
        follow,
        timestamps: false,
        details: false,
        since: None,
        tail: (!past).then_some(0),
    };
    let lines = lines(api, &container, wanted, None).await?;
    let takes_input = follow && container.input && call.flag("stdin");
    let content_type = frame::content_type(call.version, container.terminal);
    let raw = connection.map(|connection| RawConnection {
        connection,
        input: takes_input.then(|| input(api, container.id)),
        is_interactive: container.terminal,
    });
    Ok(output(raw, content_type, lines))
}

/// Returns the way to the container's standard input.
fn input(api: &Api, id: String) -> mpsc::Sender<Bytes> {
    let (input, typed) = mpsc::channel(PIECES_MAX);
    let first = v1::HostInput {
        id,
        bytes: Vec::new(),
    };
    let typed = ReceiverStream::new(typed).map(|bytes: Bytes| v1::HostInput {
        id: String::new(),
        bytes: bytes.into(),
    });
    let mut engine = api.host_engine();
    tokio::spawn(async move {
        let written = engine.write(stream::iter([first]).chain(typed)).await;
        if let Err(error) = written {
            tracing::debug!("a container's input has closed: {}", error.message());
        }
    });
    input
}

/// Responds at once, and sends the exit code when the container has exited.
pub(super) async fn wait(api: &Api, id: &str) -> Outcome {
    let container = containers::find(api, id).await?;
    let mut engine = api.host_engine();
    let exited = async move {
        let request = v1::HostContainerRequest { id: container.id };
        let shown = match engine.wait(request).await {
            Ok(exit) => json!({"StatusCode": exit.into_inner().code}),
            Err(error) => json!({"StatusCode": -1, "Error": {"Message": error.message()}}),
        };
        Ok(Bytes::from(format!("{shown}\n")))
    };
    Ok(response::stream("application/json", stream::once(exited)))
}

/// Sends a signal. Clients that are attached to a container pass on their own.
pub(super) async fn kill(api: &Api, call: &Call, id: &str) -> Outcome {
    let name = match call.value("signal").unwrap_or_default() {
        "" => "KILL",
        name => name,
    };
    let number = parse::signal_number(name)
        .ok_or_else(|| ApiError::malformed(format!("invalid signal: {name}")))?;
    let container = containers::find(api, id).await?;
    if container.process.is_none() {
        return Err(not_running(&container));
    }
    let request = v1::HostSignalRequest {
        id: container.id,
        number,
    };
    api.host_engine().signal(request).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}
