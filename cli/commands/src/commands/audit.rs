//! `muster audit`.

use muster_proto::v1;
use muster_types::{
    audit::{AuditResult, FILTERS, RECORDS_MAX},
    time::Timestamp,
};

use crate::{
    commands::service::logs::LogTime,
    context::Context,
    error::Error,
    filter::{Filter, Filters},
    flags::whole,
    format::{
        flag::{self, Format},
        list::{Column, List},
    },
};

/// Show who has changed something, run a command, read a key or been denied
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster audit --since 24h --filter by=ci
  muster audit --filter result=denied
  muster audit --filter stack=shop --filter action=exec --format json")]
pub struct Args {
    /// Show the records from this time on: a duration such as 24h, or a timestamp
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    since: Option<LogTime>,
    /// Show the records up to this time
    #[arg(long, value_name = "TIME", value_parser = LogTime::parse)]
    until: Option<LogTime>,
    /// Show only those that match: by, action, object, stack or result
    #[arg(short, long, value_name = "KEY=VALUE")]
    filter: Vec<Filter>,
    /// Show at most this many, the newest
    #[arg(short = 'n', long, value_name = "N", default_value = "1000", value_parser = whole(1..=RECORDS_MAX))]
    tail: u32,
    /// Format of the output: table, json or a template
    #[arg(long, default_value = "table", long_help = flag::HELP)]
    format: Format,
}

const COLUMNS: &[Column] = &[
    Column::new("Time", "TIME"),
    Column::new("By", "BY"),
    Column::new("From", "FROM"),
    Column::new("Action", "ACTION"),
    Column::new("Object", "OBJECT"),
    Column::on_request("Stack", "STACK"),
    Column::new("Result", "RESULT"),
    Column::new("Detail", "DETAIL"),
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    Filters::new(&args.filter, &FILTERS)?.check(
        "result",
        |value| value.parse::<AuditResult>().is_ok(),
        "ok, denied, failed",
    )?;
    let [since, until] = [args.since, args.until]
        .map(|time| time.map(|time| time.at(context.environment.now()).millis()));
    let filters = args
        .filter
        .iter()
        .map(|Filter { key, value }| format!("{key}={value}"))
        .collect();
    let request = v1::ListAuditRequest {
        since: since.unwrap_or_default(),
        until,
        filters,
        limit: args.tail,
        only_local: false,
    };
    let listed = context
        .connect()
        .await?
        .audit()
        .list_audit(request)
        .await?
        .into_inner();
    for manager in &listed.unreachable_managers {
        context.out.warn(&[format!(
            "manager {manager} does not respond; the records that only it has are missing"
        )]);
    }
    if listed.records.len() == args.tail as usize {
        context.out.note(format_args!(
            "these are the newest {}; --tail shows more",
            args.tail
        ));
    }
    let rows = listed.records.into_iter().map(|one| {
        let result = AuditResult::try_from(one.result())
            .map(|result| result.to_string())
            .unwrap_or_default();
        vec![
            Timestamp::from_millis(one.at).to_string(),
            one.by,
            one.from,
            one.action,
            one.object,
            one.stack,
            result,
            one.detail,
        ]
    });
    List::new(COLUMNS, rows.collect()).print(&args.format, context.out)
}
