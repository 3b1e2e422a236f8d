//! `muster service logs`.

mod since;

use std::{collections::BTreeMap, time::Duration};

use muster_proto::{log_cursor::LogCursor, v1};
use muster_types::parse;
pub(crate) use since::Since;
use tokio::time::Instant;
use tonic::{Code, Streaming};

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    flags,
    format::text::{Truncate, one_line},
    out::Out,
    task_name,
};

/// Maximum time to reopen a stream. A daemon restart or a leader election takes much less.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Pause between two attempts to reopen a stream.
const PAUSE: Duration = Duration::from_millis(500);

/// Show the logs of a service or a task
///
/// Lines that a container wrote to stderr go to stderr. Ctrl-C ends --follow.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service logs web
  muster service logs --follow --tail 20 web
  muster service logs --since 10m --timestamps web
  muster service logs web.2                        the current task of a slot
  muster service logs 7mzo4ftgsb3q                 one task")]
pub struct Args {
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
    #[arg(long, value_name = "TIME", value_parser = Since::parse)]
    pub since: Option<Since>,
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
    #[arg(long)]
    pub raw: bool,
    /// Name or id of a service or a task
    #[arg(value_name = "SERVICE|TASK")]
    pub of: String,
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

/// The service or task whose output is requested.
#[derive(Debug, PartialEq, Eq)]
struct Source {
    service_id: String,
    /// Empty for all tasks of the service.
    task_id: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    flags::apart(
        ("--raw", args.raw),
        &[
            ("--no-task-ids", args.no_task_ids),
            ("--no-trunc", args.no_trunc),
        ],
    )?;
    let daemon = context.connect().await?;
    let source = find(&daemon, &args.of).await?;
    let nodes = daemon.nodes().await?;
    let hostnames = nodes
        .iter()
        .map(|node| (node.id.clone(), node.hostname().to_owned()))
        .collect();
    let prefix = Prefix::new(&args, hostnames);
    let request = v1::ServiceLogsRequest {
        service_id: source.service_id,
        task_id: source.task_id,
        follow: args.follow,
        tail: match args.tail {
            Tail::All => None,
            Tail::Lines(lines) => Some(lines),
        },
        since: args
            .since
            .map(|since| since.at(context.surroundings.now()).millis()),
        // Timestamps identify the lines that were already shown before a stream broke.
        timestamps: args.timestamps || args.follow,
    };
    let ended = tokio::select! {
        ended = show(request, &daemon, &prefix, context) => ended,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    ended.and_then(|()| context.out.flush())
}

/// Prints the output until the last line. With --follow there is no last line, and a stream that
/// breaks is opened again.
async fn show(
    mut request: v1::ServiceLogsRequest,
    daemon: &Daemon,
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
            Ok(Some(line)) if seen.is_new(&line) => prefix.print(line, context.out)?,
            Ok(Some(_)) => {}
            Err(error) if request.follow && error.is_passing() => {
                context.out.flush()?;
                context
                    .out
                    .note("lost the connection to the daemon or the leader; trying again");
                let since = seen
                    .resume()
                    .unwrap_or_else(|| context.surroundings.now())
                    .millis();
                request.since = Some(request.since.unwrap_or(0).max(since));
                request.tail = None;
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
        tokio::time::sleep(PAUSE).await;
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
async fn find(daemon: &Daemon, of: &str) -> Result<Source, Error> {
    let no_service = match daemon.service(of).await {
        Ok(service) => {
            return Ok(Source {
                service_id: service.id,
                task_id: String::new(),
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
    Ok(Source {
        service_id: task.service_id.clone(),
        task_id: task.id.clone(),
    })
}

/// Text before each line, such as `web.1.7mzo4ftgsb3q@host    | `.
#[derive(Debug)]
struct Prefix {
    shape: Shape,
    /// Hidden if the timestamps were requested only to recognize lines.
    timestamps: Timestamps,
    hostnames: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Timestamps {
    Shown,
    Hidden,
}

#[derive(Debug)]
enum Shape {
    Raw,
    Name,
    NameAndId(Truncate),
}

impl Prefix {
    fn new(args: &Args, hostnames: BTreeMap<String, String>) -> Self {
        let shape = match (args.raw, args.no_task_ids) {
            (true, _) => Shape::Raw,
            (false, true) => Shape::Name,
            (false, false) => Shape::NameAndId(Truncate::unless(args.no_trunc)),
        };
        let timestamps = if args.timestamps {
            Timestamps::Shown
        } else {
            Timestamps::Hidden
        };
        Self {
            shape,
            timestamps,
            hostnames,
        }
    }

    fn print(&self, line: v1::LogLine, out: &mut Out) -> Result<(), Error> {
        let name = |id: &str| {
            let node = self.hostnames.get(&line.node_id).unwrap_or(&line.node_id);
            format!("{}{id}@{node}    | ", line.task_name)
        };
        let prefix = match &self.shape {
            Shape::Raw => String::new(),
            // The line is about the service as a whole.
            Shape::Name | Shape::NameAndId(_) if line.task_id.is_empty() => String::new(),
            Shape::Name => name(""),
            Shape::NameAndId(truncate) => name(&format!(".{}", truncate.id(&line.task_id))),
        };
        let timestamp = match self.timestamps {
            Timestamps::Shown if !line.timestamp.is_empty() => format!("{} ", line.timestamp),
            Timestamps::Shown | Timestamps::Hidden => String::new(),
        };
        let mut bytes = format!("{timestamp}{prefix}").into_bytes();
        match line.notice {
            // A notice may contain an engine's error.
            true => bytes.extend_from_slice(
                one_line(String::from_utf8_lossy(&line.text).trim_end()).as_bytes(),
            ),
            false => bytes.extend_from_slice(&line.text),
        }
        if !bytes.ends_with(b"\n") {
            bytes.push(b'\n');
        }
        match line.stderr || line.notice {
            true => out.note_bytes(&bytes),
            false => out.bytes(&bytes),
        }
    }
}
