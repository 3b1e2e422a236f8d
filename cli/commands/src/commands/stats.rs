//! `muster stats`.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1;
use muster_types::show::bytes;
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    connect::{Daemon, together},
    context::Context,
    error::Error,
    format::{
        flag::{self, Format},
        list::{Column, List},
        table,
        text::{Truncate, one_line},
    },
    out::Screen,
    task_name,
    view::TaskView,
};

/// Time between two readings, from which the CPU time is calculated.
const INTERVAL: Duration = Duration::from_secs(1);

const COLUMNS: &[Column] = &[
    Column::new("ID", "TASK ID"),
    Column::new("Name", "NAME"),
    Column::new("Node", "NODE"),
    Column::new("CPUPerc", "CPU %"),
    Column::new("MemUsage", "MEM USAGE / LIMIT"),
    Column::new("MemPerc", "MEM %"),
    Column::new("NetIO", "NET I/O"),
    Column::new("BlockIO", "BLOCK I/O"),
    Column::new("PIDs", "PIDS"),
];

/// Show the resources that running tasks use
///
/// Tasks of all nodes are shown, as `docker stats` shows the containers of one host. 100 % of CPU is
/// one core. Ctrl-C stops the command.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stats                             all running tasks
  muster stats web db.1                    those of a service, and one task
  muster stats --no-stream --format '{{.Name}} {{.MemPerc}}'")]
pub struct Args {
    /// Show the first result and exit
    #[arg(long)]
    pub no_stream: bool,
    /// Output format: table, json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
    /// Show full ids
    #[arg(long)]
    pub no_trunc: bool,
    /// Names or ids of services or tasks [default: all]
    #[arg(value_name = "SERVICE|TASK")]
    pub of: Vec<String>,
}

/// The use of each task at one moment.
type Reading = BTreeMap<String, v1::TaskUsage>;

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    tokio::select! {
        outcome = show(&args, &daemon, context) => outcome,
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
    }
}

async fn show(args: &Args, daemon: &Daemon, context: &mut Context<'_>) -> Result<(), Error> {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut before: Option<Reading> = None;
    let mut reported = Vec::new();
    loop {
        ticks.tick().await;
        let tasks = match tasks(daemon, &args.of).await {
            // A task may be between its exit and its replacement.
            Err(Error::Failed(_)) if before.is_some() => Vec::new(),
            tasks => tasks?,
        };
        let nodes = daemon.nodes().await?;
        let hostnames: BTreeMap<&str, &str> = nodes
            .iter()
            .map(|node| (node.id.as_str(), node.hostname()))
            .collect();
        let task_ids = tasks.iter().map(|task| task.id.clone()).collect();
        let request = v1::StatsRequest { task_ids };
        let response = if tasks.is_empty() {
            v1::StatsResponse::default()
        } else {
            daemon.containers().stats(request).await?.into_inner()
        };
        let problems = response.problems.iter().map(|problem| {
            let node = hostnames.get(problem.node_id.as_str());
            let node = node.copied().unwrap_or(&problem.node_id);
            format!("no values from node {node}: {}", one_line(&problem.text))
        });
        let problems: Vec<String> = problems.collect();
        if problems != reported {
            context.out.warn(&problems);
            reported = problems;
        }
        let now = response.tasks.into_iter();
        let now: Reading = now.map(|usage| (usage.task_id.clone(), usage)).collect();
        if let Some(before) = before.replace(now.clone()) {
            let truncate = Truncate::unless(args.no_trunc);
            let samples: Vec<Sample<'_>> = tasks
                .iter()
                .filter_map(|task| Sample::of(task, &before, &now))
                .collect();
            let rows = samples
                .iter()
                .map(|sample| sample.row(&hostnames, truncate));
            print(args, &samples, rows.collect(), context)?;
            if args.no_stream {
                return Ok(());
            }
        }
    }
}

/// Prints the rows. On a terminal, they take the place of the previous ones.
fn print(
    args: &Args,
    samples: &[Sample<'_>],
    rows: Vec<Vec<String>>,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let is_live = args.format == Format::Table && context.out.screen == Screen::Terminal;
    if is_live && !args.no_stream {
        let titles = COLUMNS.iter().map(|column| column.title.to_owned());
        let all = [titles.collect()].into_iter().chain(rows);
        let drawn = table::lay_out(&all.collect::<Vec<_>>());
        let lines: Vec<String> = drawn.lines().map(str::to_owned).collect();
        context.out.show_live(&lines);
        return Ok(());
    }
    let usages = || samples.iter().map(|sample| sample.now);
    List::new(COLUMNS, rows)
        .with_numbers("CPUPerc", samples.iter().map(Sample::cpu_percent))
        .with_bytes("MemUsage", usages().map(|usage| Some(usage.memory_bytes)))
        .with_bytes(
            "MemUsageLimit",
            usages().map(|usage| Some(usage.memory_limit_bytes)),
        )
        .with_numbers("MemPerc", samples.iter().map(Sample::memory_percent))
        .with_bytes(
            "NetIOReceived",
            usages().map(|usage| Some(usage.received_bytes)),
        )
        .with_bytes("NetIOSent", usages().map(|usage| Some(usage.sent_bytes)))
        .with_bytes("BlockIORead", usages().map(|usage| Some(usage.read_bytes)))
        .with_bytes(
            "BlockIOWritten",
            usages().map(|usage| Some(usage.written_bytes)),
        )
        .print(&args.format, context.out)?;
    context.out.flush()
}

/// Returns the requested running tasks, by name.
async fn tasks(daemon: &Daemon, of: &[String]) -> Result<Vec<TaskView>, Error> {
    let mut tasks = Vec::new();
    if of.is_empty() {
        let every = v1::ListTasksRequest {
            service_id: String::new(),
            node_id: String::new(),
        };
        tasks = daemon.tasks(every).await?;
        tasks.retain(task_name::runs);
    }
    for running in together(of.iter().map(|name| task_name::running(daemon, name))).await {
        tasks.extend(running?);
    }
    tasks.sort_by(|a, b| (&a.service_name, a.slot, &a.id).cmp(&(&b.service_name, b.slot, &b.id)));
    tasks.dedup_by(|a, b| a.id == b.id);
    Ok(tasks)
}

/// Two readings of one task.
struct Sample<'a> {
    task: &'a TaskView,
    before: &'a v1::TaskUsage,
    now: &'a v1::TaskUsage,
}

impl<'a> Sample<'a> {
    /// Returns None for a task that was not read twice.
    fn of(task: &'a TaskView, before: &'a Reading, now: &'a Reading) -> Option<Self> {
        Some(Self {
            task,
            before: before.get(&task.id)?,
            now: now.get(&task.id)?,
        })
    }

    fn cpu_percent(&self) -> Option<f64> {
        let passed = self
            .now
            .read_at_nanos
            .saturating_sub(self.before.read_at_nanos);
        let worked = self.now.cpu_nanos.saturating_sub(self.before.cpu_nanos);
        percent(worked, passed)
    }

    fn memory_percent(&self) -> Option<f64> {
        percent(self.now.memory_bytes, self.now.memory_limit_bytes)
    }

    fn row(&self, hostnames: &BTreeMap<&str, &str>, truncate: Truncate) -> Vec<String> {
        let now = self.now;
        let node = self.task.node_id.as_deref().unwrap_or_default();
        let both = |one: u64, other: u64| format!("{} / {}", bytes(one), bytes(other));
        vec![
            truncate.id(&self.task.id),
            self.task.name(),
            hostnames.get(node).copied().unwrap_or(node).to_owned(),
            percent_cell(self.cpu_percent()),
            both(now.memory_bytes, now.memory_limit_bytes),
            percent_cell(self.memory_percent()),
            both(now.received_bytes, now.sent_bytes),
            both(now.read_bytes, now.written_bytes),
            now.processes.to_string(),
        ]
    }
}

fn percent(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| part as f64 / whole as f64 * 100.0)
}

fn percent_cell(percent: Option<f64>) -> String {
    percent.map_or_else(|| "--".to_owned(), |percent| format!("{percent:.2}%"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_of_nothing_is_unknown() {
        assert_eq!(percent_cell(percent(1, 0)), "--");
        assert_eq!(percent_cell(percent(3, 2)), "150.00%");
        assert_eq!(percent_cell(percent(0, 5)), "0.00%");
    }
}
