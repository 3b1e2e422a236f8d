//! `muster service logs`, and the flags and the output that `muster stack logs` and `muster logs` share with it.

mod filter;
mod since;

use std::{collections::BTreeMap, time::Duration};

pub use filter::LogFilter;
use muster_proto::{log_cursor::LogCursor, v1};
use muster_types::parse;
use prost::Message as _;
pub(crate) use since::LogTime;
use tokio::time::Instant;
use tonic::{Code, Streaming};

use crate::{
    connect::{CALLS_MAX, Daemon, together},
    context::Context,
    error::Error,
    flags,
    format::text::{Truncate, one_line},
    out::Out,
    task_name,
};

/// Maximum time to reopen a stream. A daemon restart or a leader election takes much less.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Delay between two attempts to reopen a stream.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum size of a log that is read before its turn, and kept in memory.
const READ_AHEAD_BYTES_MAX: usize = 256 << 10;

/// Show the logs of a service or a task
///
/// Lines that a container wrote to stderr go to stderr. Ctrl-C stops --follow.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service logs web
  muster service logs --follow --tail 20 web
  muster service logs --since 10m --timestamps web
  muster service logs web.2                        the current task of a slot
  muster service logs 7mzo4ftgsb3q                 one task")]
pub struct Args {
    #[command(flatten)]
    pub flags: LogFlags,
    /// Name or id of a service or a task
    #[arg(value_name = "SERVICE|TASK")]
    pub of: String,
}

/// Flags of the commands that show logs.
#[derive(clap::Args, Clone, Debug)]
pub struct LogFlags {
    /// Follow the log output
    #[arg(short, long)]
    pub follow: bool,
    /// Number of lines from the end of each task's log, or all
    #[arg(short = 'n', long, value_name = "N", default_value = "all", value_parser = Tail::parse)]
    pub tail: Tail,
    /// Show only lines newer than a time like 2026-01-02T15:04:05, or an age like 10m
    ///
    /// A time without a zone is in this host's time zone. Other accepted forms are
    /// 2026-01-02T15:04:05+01:00, 2026-01-02 and the Unix time 1767366245.
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub since: Option<LogTime>,
    /// Show only lines older than a time or an age, written as for --since
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub until: Option<LogTime>,
    /// Show only lines that contain this text, in any case
    ///
    /// Like --until, it selects among the lines of --tail.
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub search: Option<String>,
    /// Show the time before each line
    #[arg(short, long)]
    pub timestamps: bool,
    /// Leave the task ids out of the prefix
    #[arg(long)]
    pub no_task_ids: bool,
    /// Show full task ids
    #[arg(long)]
    pub no_trunc: bool,
    /// Show the lines without a prefix
    #[arg(long, visible_alias = "no-log-prefix")]
    pub raw: bool,
    /// Lines that a container wrote to stderr go to stdout too, as in Compose.
    #[arg(skip)]
    pub merges_streams: bool,
}

impl LogFlags {
    /// Returns whether the flags select lines by their time or text. Those may be in the logs of earlier tasks.
    #[must_use]
    pub fn searches_history(&self) -> bool {
        self.since.is_some() || self.until.is_some() || self.search.is_some()
    }

    /// Rejects flags that contradict each other.
    pub fn check(&self) -> Result<(), Error> {
        flags::apart(
            ("--until", self.until.is_some()),
            &[("--follow", self.follow)],
        )?;
        flags::apart(
            ("--raw", self.raw),
            &[
                ("--no-task-ids", self.no_task_ids),
                ("--no-trunc", self.no_trunc),
            ],
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    All,
    Lines(u32),
}

impl Tail {
    fn parse(text: &str) -> Result<Self, parse::ParseError> {
        if text.eq_ignore_ascii_case("all") {
            return Ok(Tail::All);
        }
        parse::whole(text, 0..=u32::MAX)
            .map(Tail::Lines)
            .map_err(|error| {
                let accepted = format!("{}, or all", error.accepted);
                parse::ParseError { accepted, ..error }
            })
    }
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    args.flags.check()?;
    let daemon = context.connect().await?;
    let scope = find(&daemon, &args.of, args.flags.follow).await?;
    print(scope, &args.flags, &daemon, context).await
}

/// Prints the logs that `scope` selects. The flags set the other fields of the request.
pub async fn print(
    scope: v1::ServiceLogsRequest,
    args: &LogFlags,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    print_each(vec![scope], args, daemon, context).await
}

/// Like [`print()`], for one scope after another.
pub async fn print_each(
    scopes: Vec<v1::ServiceLogsRequest>,
    args: &LogFlags,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let now = context.environment.now();
    let [since, until] = [args.since, args.until].map(|time| Some(time?.at(now)));
    if until.is_some() && until <= since {
        return Err(Error::Usage(
            "--until is not after --since, so no line can match; swap them".to_owned(),
        ));
    }
    let filter = LogFilter::new(args.search.as_deref().unwrap_or_default(), until);
    let nodes = daemon.nodes().await?;
    let hostnames = nodes
        .iter()
        .map(|node| (node.id.clone(), node.hostname().to_owned()))
        .collect();
    let prefix = Prefix::new(args, hostnames);
    let requests = scopes.into_iter().map(|scope| v1::ServiceLogsRequest {
        follow: args.follow,
        tail: match args.tail {
            Tail::All => None,
            Tail::Lines(lines) => Some(lines),
        },
        since: since.map(|since| since.millis()),
        // Timestamps identify the lines that were already shown before a stream broke.
        timestamps: args.timestamps || args.follow || until.is_some(),
        ..scope
    });
    let requests: Vec<v1::ServiceLogsRequest> = requests.collect();
    let outcome = tokio::select! {
        outcome = show_each(&requests, daemon, &filter, &prefix, context) => outcome,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    outcome.and_then(|()| context.out.flush())
}

/// Prints the logs in order. Short ones are read together, so they share their round trips.
async fn show_each(
    requests: &[v1::ServiceLogsRequest],
    daemon: &Daemon,
    filter: &LogFilter,
    prefix: &Prefix,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    for batch in requests.chunks(CALLS_MAX) {
        let early_requests = batch
            .iter()
            .filter(|request| batch.len() > 1 && !request.follow);
        let short_logs =
            together(early_requests.map(|request| read_if_short(request, daemon))).await;
        let mut short_logs = short_logs.into_iter();
        for request in batch {
            let Some(lines) = short_logs.next().flatten() else {
                show(request.clone(), daemon, filter, prefix, context).await?;
                continue;
            };
            for line in lines {
                if filter.passes(&line) {
                    prefix.print(line, context.out)?;
                }
            }
        }
    }
    Ok(())
}

/// Returns `None` for a long log, and after an error. [`show`] then reads it again, and reports the error.
async fn read_if_short(
    request: &v1::ServiceLogsRequest,
    daemon: &Daemon,
) -> Option<Vec<v1::LogLine>> {
    let response = daemon.control().service_logs(request.clone()).await.ok()?;
    let mut stream = response.into_inner();
    let mut lines = Vec::new();
    let mut bytes = 0;
    while let Some(line) = stream.message().await.ok()? {
        bytes += line.encoded_len();
        if bytes > READ_AHEAD_BYTES_MAX {
            return None;
        }
        lines.push(line);
    }
    Some(lines)
}

/// Prints the output until the last line. With --follow there is no last line, and a stream that
/// breaks is opened again.
async fn show(
    mut request: v1::ServiceLogsRequest,
    daemon: &Daemon,
    filter: &LogFilter,
    prefix: &Prefix,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut seen = LogCursor::default();
    let mut stream = daemon
        .control()
        .service_logs(request.clone())
        .await?
        .into_inner();
    loop {
        match stream.message().await.map_err(Error::from) {
            Ok(None) => return Ok(()),
            Ok(Some(line)) if seen.is_new(&line) && filter.passes(&line) => {
                prefix.print(line, context.out)?
            }
            Ok(Some(_)) => {}
            Err(error) if request.follow && error.is_passing() => {
                context.out.flush()?;
                context
                    .out
                    .note("lost the connection to the daemon or the leader; trying again");
                let since = seen
                    .resume()
                    .unwrap_or_else(|| context.environment.now())
                    .millis();
                request.since = Some(request.since.unwrap_or(0).max(since));
                request.tail = None;
                // A task may have been replaced while the stream was broken.
                request.only_current = false;
                stream = reopen(&request, daemon).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn reopen(
    request: &v1::ServiceLogsRequest,
    daemon: &Daemon,
) -> Result<Streaming<v1::LogLine>, Error> {
    let give_up = Instant::now() + SILENCE_MAX;
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        match daemon
            .control()
            .service_logs(request.clone())
            .await
            .map_err(Error::from)
        {
            Ok(stream) => return Ok(stream.into_inner()),
            Err(error) if error.is_passing() && Instant::now() < give_up => {}
            Err(error) => return Err(error),
        }
    }
}

/// Finds a service first, because that is the usual meaning, then a task by its name or id.
pub(in crate::commands) async fn find(
    daemon: &Daemon,
    of: &str,
    follows: bool,
) -> Result<v1::ServiceLogsRequest, Error> {
    let no_service = match daemon.service(of).await {
        Ok(service) => {
            return Ok(v1::ServiceLogsRequest {
                service_id: service.id,
                ..v1::ServiceLogsRequest::default()
            });
        }
        Err(error) if error.code() == Some(Code::NotFound) => error,
        Err(error) => return Err(error),
    };
    let tasks = daemon
        .tasks(v1::ListTasksRequest {
            service_id: String::new(),
            node_id: String::new(),
        })
        .await?;
    let task = task_name::named(&tasks, of)?.ok_or(no_service)?;
    // A successor that waits has no log yet.
    let has_begun = |task: &crate::view::TaskView| {
        task.status.state >= muster_types::task_state::TaskState::Starting
    };
    let earlier = tasks
        .iter()
        .filter(|one| !follows && !has_begun(task) && one.name() == of && has_begun(one));
    let task = earlier.max_by_key(|one| one.created_at).unwrap_or(task);
    Ok(v1::ServiceLogsRequest {
        service_id: task.service_id.clone(),
        task_id: task.id.clone(),
        ..v1::ServiceLogsRequest::default()
    })
}

/// Text before each line, such as `web.1.7mzo4ftgsb3q@host    | `.
#[derive(Debug)]
struct Prefix {
    shape: PrefixFormat,
    /// Hidden if the timestamps were requested only to recognize lines.
    timestamps: Timestamps,
    merges_streams: bool,
    hostnames: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timestamps {
    Shown,
    Hidden,
}

#[derive(Debug)]
enum PrefixFormat {
    Raw,
    Name,
    NameAndId(Truncate),
}

impl Prefix {
    fn new(args: &LogFlags, hostnames: BTreeMap<String, String>) -> Self {
        let shape = match (args.raw, args.no_task_ids) {
            (true, _) => PrefixFormat::Raw,
            (false, true) => PrefixFormat::Name,
            (false, false) => PrefixFormat::NameAndId(Truncate::unless(args.no_trunc)),
        };
        let timestamps = if args.timestamps {
            Timestamps::Shown
        } else {
            Timestamps::Hidden
        };
        Self {
            shape,
            timestamps,
            merges_streams: args.merges_streams,
            hostnames,
        }
    }

    fn print(&self, line: v1::LogLine, out: &mut Out) -> Result<(), Error> {
        let name = |id: &str| {
            let node = self.hostnames.get(&line.node_id).unwrap_or(&line.node_id);
            format!("{}{id}@{node}    | ", line.task_name)
        };
        let prefix = match &self.shape {
            PrefixFormat::Raw => String::new(),
            // The line is about the service as a whole.
            PrefixFormat::Name | PrefixFormat::NameAndId(_) if line.task_id.is_empty() => {
                String::new()
            }
            PrefixFormat::Name => name(""),
            PrefixFormat::NameAndId(truncate) => name(&format!(".{}", truncate.id(&line.task_id))),
        };
        let timestamp = match self.timestamps {
            Timestamps::Shown if !line.timestamp.is_empty() => format!("{} ", line.timestamp),
            Timestamps::Shown | Timestamps::Hidden => String::new(),
        };
        let mut bytes = format!("{timestamp}{prefix}").into_bytes();
        if line.notice {
            // A notice may contain an engine's error.
            bytes.extend_from_slice(
                one_line(String::from_utf8_lossy(&line.text).trim_end()).as_bytes(),
            );
        } else {
            bytes.extend_from_slice(&line.text);
        }
        if !bytes.ends_with(b"\n") {
            bytes.push(b'\n');
        }
        if line.notice || (line.stderr && !self.merges_streams) {
            out.note_bytes(&bytes)
        } else {
            out.bytes(&bytes)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{convert::Infallible, sync::Arc};

    use tokio::{sync::Barrier, time::timeout};
    use tonic::{Status, body::Body};

    use super::*;
    use crate::{
        connect::{Host, HttpService},
        testing::FakeEnvironment,
    };

    #[tokio::test]
    async fn the_short_logs_of_several_tasks_are_read_together() {
        let requests = vec![v1::ServiceLogsRequest::default(); 20];
        let all_arrived = Arc::new(Barrier::new(requests.len()));
        let service = tower::service_fn(move |_: http::Request<Body>| {
            let all_arrived = Arc::clone(&all_arrived);
            async move {
                all_arrived.wait().await;
                Ok::<http::Response<Body>, Infallible>(Status::ok("").into_http())
            }
        });
        let daemon = Daemon::of_service(HttpService::new(service));
        let prefix = Prefix {
            shape: PrefixFormat::Name,
            timestamps: Timestamps::Hidden,
            merges_streams: false,
            hostnames: BTreeMap::new(),
        };
        let (mut out, _, _) = Out::captured();
        let environment = FakeEnvironment::default();
        let mut context = Context {
            host: Host::usual(),
            out: &mut out,
            environment: &environment,
        };
        let filter = LogFilter::new("", None);
        let shown = show_each(&requests, &daemon, &filter, &prefix, &mut context);
        let outcome = timeout(Duration::from_mins(1), shown).await;
        outcome.expect("the calls overlap").unwrap();
    }
}
