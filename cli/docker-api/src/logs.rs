//! Logs of services and tasks.
//!
//! Each line is a frame of its own, because clients put their prefix before each frame. Muster's own remarks
//! on a task's log are on its standard error, for clients take a third stream for a failure.

use std::io;

use bytes::Bytes;
use futures_util::{StreamExt, future::ready};
use muster_proto::v1;
use muster_types::{id::TaskId, rfc3339::UtcTime, service::Service};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::{
    api::Api,
    call::Call,
    engine::frame::{self, Stream, frame},
    error::ApiError,
    reference,
    response::{self, Outcome},
};

const NODE: &str = "com.docker.swarm.node.id";
const SERVICE: &str = "com.docker.swarm.service.id";
const TASK: &str = "com.docker.swarm.task.id";

/// Characters of details that are written as `%2C` and the like.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

pub(crate) async fn of_service(api: &Api, call: &Call, id: &str) -> Outcome {
    let wanted = LogOptions::read(call)?;
    let state = api.daemon.state().await?;
    let services: Vec<&Service> = state.services().collect();
    let service = reference::find(
        "service",
        id,
        services.iter().copied(),
        |service| service.id.to_string(),
        |service| &service.spec.name,
    )?;
    let has_terminal = service.template.spec.container.options.tty;
    let service = service.id.to_string();
    let task = None;
    wanted.respond(api, call, service, task, has_terminal).await
}

pub(crate) async fn of_task(api: &Api, call: &Call, id: &str) -> Outcome {
    let wanted = LogOptions::read(call)?;
    let state = api.daemon.state().await?;
    let known: Option<TaskId> = id.parse().ok();
    let task = match known.and_then(|known| state.task(known)) {
        Some(task) => task,
        None => {
            let tasks: Vec<_> = state.tasks().collect();
            // Tasks have no names of their own.
            reference::find(
                "task",
                id,
                tasks.iter().copied(),
                |task| task.id.to_string(),
                |_| "",
            )?
        }
    };
    let has_terminal = task.template.spec.container.options.tty;
    let service = task.service_id.to_string();
    let task = Some(task.id);
    wanted.respond(api, call, service, task, has_terminal).await
}

/// Choice of lines, and their form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogOptions {
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    pub(crate) follow: bool,
    pub(crate) timestamps: bool,
    pub(crate) details: bool,
    /// Milliseconds since the Unix epoch.
    pub(crate) since: Option<u64>,
    pub(crate) tail: Option<u32>,
}

impl LogOptions {
    pub(crate) fn read(call: &Call) -> Result<Self, ApiError> {
        let stdout = call.flag("stdout");
        let stderr = call.flag("stderr");
        if !stdout && !stderr {
            return Err(ApiError::malformed(
                "Bad parameters: you must choose at least one stream",
            ));
        }
        let tail = match call.value("tail").unwrap_or_default() {
            "" | "all" => None,
            number => Some(number.parse().map_err(|_| {
                ApiError::malformed("tail value must be a positive integer or \"all\"")
            })?),
        };
        Ok(Self {
            stdout,
            stderr,
            follow: call.flag("follow"),
            timestamps: call.flag("timestamps"),
            details: call.flag("details"),
            since: since(call.value("since").unwrap_or_default())?,
            tail,
        })
    }

    async fn respond(
        self,
        api: &Api,
        call: &Call,
        service_id: String,
        task: Option<TaskId>,
        has_terminal: bool,
    ) -> Outcome {
        let request = v1::ServiceLogsRequest {
            service_id: service_id.clone(),
            task_id: task.map(|task| task.to_string()).unwrap_or_default(),
            follow: self.follow,
            tail: self.tail,
            since: self.since,
            timestamps: self.timestamps,
            ..v1::ServiceLogsRequest::default()
        };
        let lines = api.control().service_logs(request).await?.into_inner();
        let pieces = lines.filter_map(move |line| {
            ready(match line {
                Ok(line) => self.piece(&line, &service_id, has_terminal).map(Ok),
                Err(error) => Some(Err(io::Error::other(error))),
            })
        });
        let content_type = frame::content_type(call.version, has_terminal);
        Ok(response::stream(content_type, pieces))
    }

    /// Returns the line as the client wants it, or `None` if it does not.
    fn piece(self, line: &v1::LogLine, service: &str, has_terminal: bool) -> Option<Bytes> {
        // Remarks that concern no task have no details, and clients cannot do without them.
        if line.notice && line.task_id.is_empty() {
            return None;
        }
        let is_stderr = line.stderr || line.notice;
        if !(if is_stderr { self.stderr } else { self.stdout }) {
            return None;
        }
        let details = self.details.then(|| {
            let pairs = [
                (NODE, &*line.node_id),
                (SERVICE, service),
                (TASK, &*line.task_id),
            ];
            pairs
                .map(|(key, value)| format!("{}={}", escaped(key), escaped(value)))
                .join(",")
        });
        let time = self.timestamps.then_some(line.timestamp.as_str());
        Some(piece(
            is_stderr,
            time,
            details.as_deref(),
            &line.text,
            has_terminal,
        ))
    }
}

fn escaped(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

/// Returns a line with what comes before its text, in a frame unless there is a terminal.
pub(crate) fn piece(
    is_stderr: bool,
    time: Option<&str>,
    details: Option<&str>,
    text: &[u8],
    has_terminal: bool,
) -> Bytes {
    let mut whole = Vec::with_capacity(text.len() + 64);
    if let Some(time) = time {
        whole.extend_from_slice(nine_decimals(time).as_bytes());
        whole.push(b' ');
    }
    if let Some(details) = details {
        whole.extend_from_slice(details.as_bytes());
        whole.push(b' ');
    }
    whole.extend_from_slice(text.strip_suffix(b"\n").unwrap_or(text));
    // The client's terminal may be in raw mode.
    if has_terminal && !whole.ends_with(b"\r") {
        whole.push(b'\r');
    }
    whole.push(b'\n');
    let stream = if is_stderr {
        Stream::Stderr
    } else {
        Stream::Stdout
    };
    if has_terminal {
        whole.into()
    } else {
        frame(stream, &whole)
    }
}

/// Writes a time of an engine in the form that clients parse.
fn nine_decimals(time: &str) -> String {
    match UtcTime::parse(time) {
        Some(time) => time.to_string(),
        None => time.to_owned(),
    }
}

/// Reads `seconds` or `seconds.nanoseconds`. Returns milliseconds.
fn since(text: &str) -> Result<Option<u64>, ApiError> {
    if matches!(text, "" | "0") {
        return Ok(None);
    }
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_number = |text: &str| text.bytes().all(|digit| digit.is_ascii_digit());
    let seconds: Option<u64> = seconds.parse().ok().filter(|_| is_number(seconds));
    let millis = format!("{fraction:0<3.3}").parse::<u64>().ok();
    match (seconds, millis) {
        (Some(seconds), Some(millis)) if is_number(fraction) => {
            Ok(Some(seconds.saturating_mul(1000).saturating_add(millis)))
        }
        _ => Err(ApiError::malformed(format!(
            "invalid value for since: {text:?}; write seconds since 1970"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use http::{HeaderMap, Method};

    use super::*;

    fn read(query: &str) -> Result<LogOptions, u16> {
        let uri = format!("/services/web/logs?{query}")
            .parse()
            .expect("a URI");
        let call = Call::new(Method::GET, &uri, HeaderMap::new()).expect("a call");
        LogOptions::read(&call).map_err(|rejected| rejected.status.as_u16())
    }

    #[test]
    fn a_client_chooses_at_least_one_stream() {
        assert_eq!(read("follow=1"), Err(400));
        assert_eq!(read("stdout=0&stderr=false"), Err(400));
        assert!(read("stderr=True").is_ok());
    }

    #[test]
    fn times_and_counts_are_checked() {
        let since = |text: &str| read(&format!("stdout=1&since={text}")).map(|read| read.since);
        assert_eq!(since("1700000000"), Ok(Some(1_700_000_000_000)));
        assert_eq!(since("1700000000.012345678"), Ok(Some(1_700_000_000_012)));
        assert_eq!(since("5.5"), Ok(Some(5_500)));
        assert_eq!((since(""), since("0")), (Ok(None), Ok(None)));
        for wrong in ["yesterday", "-1", "1.x", "1.2.3", "%2B1", ".5"] {
            assert_eq!(since(wrong), Err(400), "{wrong}");
        }
        let tail = |text: &str| read(&format!("stdout=1&tail={text}")).map(|read| read.tail);
        assert_eq!(
            (tail("all"), tail("0"), tail("20")),
            (Ok(None), Ok(Some(0)), Ok(Some(20)))
        );
        assert_eq!((tail("-1"), tail("x")), (Err(400), Err(400)));
    }

    #[test]
    fn a_line_has_everything_that_was_requested() {
        let line = v1::LogLine {
            task_id: "t1".to_owned(),
            node_id: "n1".to_owned(),
            text: b"hello".to_vec(),
            timestamp: "2026-11-22T10:00:00.5Z".to_owned(),
            ..v1::LogLine::default()
        };
        let wanted = read("stdout=1&details=1&timestamps=1").expect("a request");
        let text = "2026-11-22T10:00:00.500000000Z \
                    com.docker.swarm.node.id=n1,com.docker.swarm.service.id=s1,com.docker.swarm.\
                    task.id=t1 hello\n";
        let piece = wanted.piece(&line, "s1", true).expect("a line");
        assert_eq!(String::from_utf8_lossy(&piece), text.replace('\n', "\r\n"));
        assert_eq!(
            wanted.piece(&line, "s1", false),
            Some(frame(Stream::Stdout, text.as_bytes()))
        );
        let error = v1::LogLine {
            stderr: true,
            ..line.clone()
        };
        assert_eq!(wanted.piece(&error, "s1", false), None);
        let both = read("stdout=1&stderr=1").expect("a request");
        assert_eq!(
            both.piece(&error, "s1", false),
            Some(frame(Stream::Stderr, b"hello\n"))
        );
        let remark = v1::LogLine {
            notice: true,
            ..line
        };
        assert_eq!(
            both.piece(&remark, "s1", false),
            Some(frame(Stream::Stderr, b"hello\n"))
        );
        let about_none = v1::LogLine {
            task_id: String::new(),
            ..remark
        };
        assert_eq!(both.piece(&about_none, "s1", false), None);
    }

    #[test]
    fn fuzz_request_targets() {
        let sample = "/v1.44/services/w%65b/logs?stdout=1&tail=10&since=17.25&until=18.5";
        muster_fuzz::text(&[sample], |input| {
            let Ok(uri) = input.parse::<http::Uri>() else {
                return false;
            };
            Call::new(Method::GET, &uri, HeaderMap::new()).is_ok_and(|call| {
                let until = crate::events::period::time(&call, "until");
                LogOptions::read(&call).is_ok() && until.is_ok()
            })
        });
    }
}
