//! `muster events`.

pub mod line;

use std::time::Duration;

use muster_proto::v1;
use muster_types::audit;
use muster_types::event::{Action, EventSubject};
use serde_json::{Value, json};
use tokio::time::Instant;
use tonic::Streaming;

use crate::{
    commands::service::logs::LogTime,
    connect::Daemon,
    context::Context,
    error::Error,
    filter::{self, Filter, Filters},
    format::{
        flag::{self, Format},
        object,
    },
};

/// Maximum time to reopen a stream. The start of a daemon takes much less.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Delay between two attempts to reopen a stream.
const RETRY_DELAY: Duration = Duration::from_millis(500);

const FILTERS: &[&str] = &[
    "type", "event", "service", "node", "task", "network", "secret", "config", "volume", "label",
    "by",
];

/// Show what happens in the cluster, and why
///
/// Every manager shows the events of the whole cluster, and keeps the last 10,000 of them. The command goes on
/// until Ctrl-C if there is no --until. If the connection to the daemon breaks, it continues where it stopped.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster events                                     from now on
  muster events --since 1h --until 0s               the last hour
  muster events --filter service=web --since 10m
  muster events --filter type=task --filter event=fail
  muster events --filter label=com.docker.stack.namespace=shop
  muster events --format '{{.Time}} {{.Name}} {{.Action}}'

Filters: type, event, service, node, task, network, secret, config, volume, label, by.")]
pub struct Args {
    /// Begin with the events after a time like 2026-01-02T15:04:05, or an age like 10m
    ///
    /// A time without a zone is in this host's time zone. Other accepted forms are 2026-01-02T15:04:05+01:00,
    /// 2026-01-02 and the Unix time 1767366245.
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub since: Option<LogTime>,
    /// Exit after the events up to this time, which has the same forms
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    pub until: Option<LogTime>,
    /// Show only events that match, like type=service or event=create
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    /// Output format: json or a template; see --help [default: a line for each event]
    #[arg(long, value_name = "FORMAT", long_help = flag::HELP)]
    pub format: Option<Format>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let filters = Filters::new(&args.filter, FILTERS)?;
    let is_type = |value: &str| EventSubject::TYPES.contains(&value);
    filters.check("type", is_type, &EventSubject::TYPES.join(", "))?;
    let is_action = |value: &str| Action::NAMES.contains(&value);
    filters.check("event", is_action, &Action::NAMES.join(", "))?;
    if let Some(Format::Table | Format::TableOf(_)) = args.format {
        return Err(flag::no_table("muster events"));
    }
    let daemon = context.connect().await?;
    let now = context.environment.now();
    let request = v1::WatchEventsRequest {
        after: None,
        since: args.since.map(|since| since.at(now).millis()),
        until: args.until.map(|until| until.at(now).millis()),
    };
    let outcome = tokio::select! {
        outcome = follow(request, &daemon, &filters, args.format.as_ref(), context) => outcome,
        _ = tokio::signal::ctrl_c() => Ok(()),
    };
    outcome.and_then(|()| context.out.flush())
}

/// Prints events until the last one requested. A stream that breaks is opened again behind the last
/// event that arrived, which can be on another manager.
async fn follow(
    mut request: v1::WatchEventsRequest,
    daemon: &Daemon,
    filters: &Filters,
    format: Option<&Format>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut stream = daemon.events().watch(request).await?.into_inner();
    loop {
        match stream.message().await.map_err(Error::from) {
            Ok(None) => return Ok(()),
            Ok(Some(response)) => {
                for event in &response.events {
                    if passes(filters, event) {
                        print(event, format, context)?;
                    }
                }
                context.out.flush()?;
                request.after = response.position.or(request.after);
            }
            Err(error) if error.is_passing() => {
                context
                    .out
                    .note("lost the connection to this host's manager; trying again");
                stream = reopen(request, daemon).await?;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn reopen(
    request: v1::WatchEventsRequest,
    daemon: &Daemon,
) -> Result<Streaming<v1::WatchEventsResponse>, Error> {
    let give_up = Instant::now() + SILENCE_MAX;
    loop {
        tokio::time::sleep(RETRY_DELAY).await;
        match daemon.events().watch(request).await.map_err(Error::from) {
            Ok(stream) => return Ok(stream.into_inner()),
            Err(error) if error.is_passing() && Instant::now() < give_up => {}
            Err(error) => return Err(error),
        }
    }
}

fn passes(filters: &Filters, event: &v1::Event) -> bool {
    // The missing events may be the ones that the filters select.
    if event.action == Action::Gap.as_str() {
        return true;
    }
    let named = |(id, name): (&str, &str), wanted: &str| {
        !wanted.is_empty() && (name == wanted || id.starts_with(wanted))
    };
    // A rollout has the id and the name of its service.
    let own = |types: &[&str]| {
        let is_own = types.contains(&event.r#type.as_str());
        is_own.then_some((event.id.as_str(), event.name.as_str()))
    };
    let of = |key: &str, object: Option<(&str, &str)>| {
        filters.any(key, |wanted| {
            object.is_some_and(|object| named(object, wanted))
        })
    };
    let service = (event.service_id.as_str(), event.service_name.as_str());
    let node = (event.node_id.as_str(), event.node_name.as_str());
    filters.any("type", |wanted| event.r#type == wanted)
        && filters.any("event", |wanted| event.action == wanted)
        && of("service", own(&["service", "rollout"]).or(Some(service)))
        && of("node", own(&["node"]).or(Some(node)))
        && of("task", own(&["task"]))
        && of("network", own(&["network"]))
        && of("secret", own(&["secret"]))
        && of("config", own(&["config"]))
        && of("volume", own(&["volume"]))
        && filters.any("by", |wanted| {
            event
                .attributes
                .get("by")
                .is_some_and(|by| audit::is_caller(by, wanted))
        })
        && filters.all("label", |filter_value| {
            filter::label(&event.labels, filter_value)
        })
}

fn print(
    event: &v1::Event,
    format: Option<&Format>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let text = match format {
        None | Some(Format::Table | Format::TableOf(_)) => line::of(event),
        Some(Format::Json) => object::compact(view(event)),
        Some(Format::Template(template)) => object::rendered(template, &view(event))?,
    };
    context.out.line(text)
}

fn set<T: PartialEq + Default>(value: T) -> Option<T> {
    (value != T::default()).then_some(value)
}

/// Returns the event as JSON. Fields without a value are null.
fn view(event: &v1::Event) -> Value {
    json!({
        "Time": line::time(event),
        "Type": event.r#type,
        "Action": event.action,
        "ID": set(event.id.clone()),
        "Name": set(event.name.clone()),
        "Service": set(event.service_name.clone()),
        "ServiceID": set(event.service_id.clone()),
        "Node": set(event.node_name.clone()),
        "NodeID": set(event.node_id.clone()),
        "Labels": set(event.labels.clone()),
        "Attributes": set(event.attributes.clone()),
        "Reason": line::reason(event),
        "Details": set(event.details.clone()),
        "FromSnapshot": event.from_snapshot.then_some(true),
    })
}

#[cfg(test)]
mod tests;
