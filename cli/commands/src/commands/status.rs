//! `muster status`.

use std::{collections::BTreeMap, time::Duration};

use muster_proto::v1;
use muster_types::{
    problem::{Incident, LastBackup, Problem, ProblemCause, SubjectKind},
    show,
    time::Timestamp,
};
use tonic::Code;

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        flag::{self, Format},
        list::{Column, List},
        text::{ago, cut, one_line},
    },
    response,
};

/// Show each problem of the cluster, with its reason and the next step
///
/// Checks the managers, nodes, stacks, services and volumes, and exits with 1 if there is a problem.
/// Work in progress, such as a rollout, is not a problem. Run it on a manager.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster status
  muster status --format json
  muster status --format '{{.Kind}} {{.Subject}}'")]
pub struct Args {
    /// Output format: table, json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
}

const COLUMNS: &[Column] = &[
    Column::new("Kind", "KIND"),
    Column::new("SubjectKind", "SUBJECT KIND"),
    Column::new("Subject", "SUBJECT"),
    Column::new("Stack", "STACK"),
    Column::new("Since", "SINCE"),
    Column::new("Reason", "REASON"),
    Column::new("NextStep", "NEXT STEP"),
    Column::new("Affected", "AFFECTED"),
    Column::new("ID", "ID"),
    Column::new("CausedBy", "CAUSED BY"),
    Column::new("Offline", "OFFLINE"),
    Column::new("Impaired", "IMPAIRED"),
];

/// Maximum number of problems of one kind for people. Further ones mostly have the same cause.
const SHOWN_OF_KIND_MAX: usize = 5;
/// Maximum length of a reason for people, in characters. Errors of tasks can fill a screen.
const REASON_CHARS_MAX: usize = 400;
/// Interval at which the local daemon is checked while the leader has not responded.
const LEADER_POLL: Duration = Duration::from_secs(1);

struct StatusReport {
    problems: Vec<Problem>,
    /// All zero if the leader has not responded.
    checked: v1::ObjectCounts,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let StatusReport { problems, checked } = report(&daemon).await?;
    match &args.format {
        Format::Table if problems.is_empty() => context.out.line(all_well(&checked))?,
        Format::Table => {
            for line in lines(&problems, context.environment.now()) {
                context.out.line(line)?;
            }
        }
        format @ (Format::TableOf(_) | Format::Json | Format::Template(_)) => {
            let steps = problems.iter().map(|problem| problem.next_step().to_json());
            List::new(COLUMNS, problems.iter().map(row).collect())
                .with_structures("Steps", steps)
                .print(format, context.out)?;
        }
    }
    if matches!(args.format, Format::Table) && checked.nodes > 0 {
        context.out.flush()?;
        // The line only informs, so a leader that has just failed does not fail the command.
        let nodes = daemon.nodes().await.unwrap_or_default();
        if let Some(line) = super::node::ls::upgrade_line(&nodes) {
            context.out.line(line)?;
        }
        let line = super::cluster::check::status_line(&daemon).await;
        let line = context.out.addressed(&line);
        context.out.line(line)?;
    }
    if problems.is_empty() {
        return Ok(());
    }
    context.out.flush()?;
    Err(Error::AlreadyReported)
}

/// Returns the problems of the cluster. A missing leader or a locked manager is then the only one.
pub(crate) async fn problems(daemon: &Daemon) -> Result<Vec<Problem>, Error> {
    Ok(query(daemon).await?.problems)
}

async fn report(daemon: &Daemon) -> Result<StatusReport, Error> {
    match query(daemon).await {
        // The leader has just failed. The next attempt finds its successor, or that there is none.
        Err(error) if error.code() == Some(Code::Unavailable) => query(daemon).await,
        outcome => outcome,
    }
}

/// Queries the leader. Such a request waits long for a leader, so the local daemon is checked before
/// and meanwhile.
async fn query(daemon: &Daemon) -> Result<StatusReport, Error> {
    if let Some(report) = of_this_manager(daemon).await? {
        return Ok(report);
    }
    let leader_lost = async {
        loop {
            tokio::time::sleep(LEADER_POLL).await;
            if let Some(report) = of_this_manager(daemon).await.transpose() {
                return report;
            }
        }
    };
    tokio::select! {
        report = of_leader(daemon) => report,
        report = leader_lost => report,
    }
}

async fn of_leader(daemon: &Daemon) -> Result<StatusReport, Error> {
    let request = v1::ListProblemsRequest {};
    let response = daemon.control().list_problems(request).await?.into_inner();
    let problems = response.problems.into_iter().map(Problem::try_from);
    Ok(StatusReport {
        problems: problems
            .collect::<Result<_, _>>()
            .map_err(|why| response::unreadable("a problem", why))?,
        checked: response.checked.unwrap_or_default(),
    })
}

/// Returns the problem that keeps this host's manager from reaching a leader, if there is one.
async fn of_this_manager(daemon: &Daemon) -> Result<Option<StatusReport>, Error> {
    let request = v1::InfoRequest {
        state_digest: false,
        quorum: true,
    };
    let host = daemon.local().info(request).await?.into_inner();
    let problem = match host.membership {
        Some(member) if member.locked => Problem::new(
            SubjectKind::Node,
            host.hostname,
            ProblemCause::ManagerLocked,
        ),
        Some(member) if member.leaderless => {
            let detail = member.trouble.unwrap_or_default();
            Problem::new(SubjectKind::Cluster, "", ProblemCause::NoLeader { detail })
        }
        Some(_) | None => return Ok(None),
    };
    Ok(Some(StatusReport {
        problems: vec![problem],
        checked: v1::ObjectCounts::default(),
    }))
}

fn all_well(checked: &v1::ObjectCounts) -> String {
    let counted = |count: u32, noun| show::counted(count as usize, noun);
    let drained = match checked.drained_nodes {
        0 => String::new(),
        drained => format!(" ({drained} drained)"),
    };
    let pending = [
        (checked.unready_services, "not ready yet"),
        (checked.held_services, "waiting for `muster import switch`"),
    ];
    let pending = pending.iter().filter(|(count, _)| *count > 0);
    let pending = match pending
        .map(|(count, state)| format!("{count} {state}"))
        .collect::<Vec<_>>()
    {
        none if none.is_empty() => String::new(),
        states => format!(" ({})", states.join(", ")),
    };
    let (verdict, exposed) = match checked.exposed_credentials {
        0 => ("all is well", String::new()),
        count => (
            "everything runs",
            format!(
                "; {} to replace, see `muster cluster rotate-keys --status`",
                counted(count, "credential")
            ),
        ),
    };
    format!(
        "{verdict}: {}{drained}, {}, {}{pending}, {}{exposed}",
        counted(checked.nodes, "node"),
        counted(checked.stacks, "stack"),
        counted(checked.services, "service"),
        counted(checked.volumes, "volume"),
    )
}

/// Returns the lines for people: the reason and the next step of each problem, and their number.
fn lines(problems: &[Problem], now: Timestamp) -> Vec<String> {
    let mut lines = Vec::new();
    let mut of_kind: BTreeMap<&str, usize> = BTreeMap::new();
    for incident in Incident::group(problems) {
        let mut headline = incident
            .needs_headline()
            .then(|| one_line(&incident.headline()));
        let indent = if headline.is_some() { "  " } else { "" };
        for (problem, reason, next_step) in incident.entries() {
            let count = of_kind.entry(problem.cause.kind()).or_default();
            *count += 1;
            if *count > SHOWN_OF_KIND_MAX {
                continue;
            }
            let since = problem
                .since
                .map_or_else(String::new, |since| format!(" (since {})", ago(since, now)));
            let reason = cut(&reason, REASON_CHARS_MAX);
            lines.extend(headline.take());
            lines.push(one_line(&format!(
                "{indent}{}{since}: {reason}",
                problem.subject
            )));
            lines.extend(next_step.map(|step| one_line(&format!("{indent}  -> {step}"))));
        }
    }
    for (kind, count) in of_kind {
        if count > SHOWN_OF_KIND_MAX {
            let more = count - SHOWN_OF_KIND_MAX;
            lines.push(format!(
                "and {more} more of kind {kind}; `muster status --format json` lists all"
            ));
        }
    }
    lines.extend(stack_restore_hints(problems));
    lines.push(show::counted(problems.len(), "problem"));
    lines
}

/// Returns a line for each stack that has several volumes with a backup on lost nodes.
fn stack_restore_hints(problems: &[Problem]) -> Vec<String> {
    let mut lost_volumes: BTreeMap<&str, usize> = BTreeMap::new();
    for problem in problems {
        let is_lost = matches!(
            problem.cause,
            ProblemCause::VolumeNodeDown { .. } | ProblemCause::VolumeNodeRemoved { .. }
        );
        let has_backup = matches!(problem.backup, LastBackup::At(_));
        if is_lost
            && has_backup
            && let Some(stack) = problem.stack.as_deref()
        {
            *lost_volumes.entry(stack).or_default() += 1;
        }
    }
    lost_volumes
        .into_iter()
        .filter(|(_, count)| *count > 1)
        .map(|(stack, _)| {
            format!("`muster stack restore {stack}` loads the backups of all volumes of stack {stack} in one step")
        })
        .collect()
}

fn row(problem: &Problem) -> Vec<String> {
    let (reason, next_step) = problem.reason_and_next_step();
    let cells = [
        problem.cause.kind(),
        problem.subject.kind.as_str(),
        &problem.subject.name,
        problem.stack.as_deref().unwrap_or_default(),
        &problem
            .since
            .map_or_else(String::new, |since| since.to_string()),
        &reason,
        &next_step,
        &problem.cause.affected().join(","),
        &problem.id(),
        problem.caused_by.as_deref().unwrap_or_default(),
        &problem.offline.join(","),
        &problem.impaired.join(","),
    ];
    cells.map(one_line).to_vec()
}
