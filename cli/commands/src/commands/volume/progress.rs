//! Follows a move, a backup or a restore, and describes it.

use std::time::Duration;

use muster_proto::v1::{
    self,
    volume_operation::{Kind, Step},
};
use muster_types::{show, time::Timestamp};
use tokio::time::{Instant, sleep};

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::text::{ago, one_line},
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between two lines about the same step, without a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait for the stopped tasks to be ready again.
const START_TIMEOUT: Duration = Duration::from_mins(2);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct WaitFlags {
    /// Return once it has begun
    #[arg(short, long)]
    pub detach: bool,
    /// Show no progress
    #[arg(short, long)]
    pub quiet: bool,
}

pub(super) fn kind(operation: &v1::VolumeOperation) -> &'static str {
    match operation.kind() {
        Kind::Move => "move",
        Kind::Backup => "backup",
        Kind::Restore => "restore",
        Kind::Verification => "verification",
        Kind::Unspecified => "operation",
    }
}

/// Returns the step's name for scripts, and its description.
pub(super) fn step(operation: &v1::VolumeOperation) -> (&'static str, &'static str) {
    match operation.step() {
        Step::Prepare => ("prepare", "preparing"),
        Step::Copy => ("copy", "copying"),
        Step::Stop => ("stop", "stopping its tasks"),
        Step::FinalCopy if operation.is_direct => {
            ("final-copy", "uploading with its tasks stopped")
        }
        Step::FinalCopy => ("final-copy", "copying the last changes"),
        Step::Upload => ("upload", "uploading"),
        Step::Start => ("start", "waiting for its service"),
        Step::Check => ("check", "checking"),
        Step::Clean => ("clean", "cleaning up"),
        Step::Done if !operation.starting_services.is_empty() => ("done", "starting its tasks"),
        Step::Done => ("done", "done"),
        Step::Failed => ("failed", "failed"),
        Step::Unspecified => ("unknown", "in progress"),
    }
}

pub(crate) fn is_active(operation: &v1::VolumeOperation) -> bool {
    !matches!(operation.step(), Step::Done | Step::Failed)
}

fn subject(operation: &v1::VolumeOperation) -> String {
    match operation.volumes.as_slice() {
        [] => "the cluster's state".to_owned(),
        [name] => format!("volume {name}"),
        names => format!("volumes {}", show::listed(names, names.len())),
    }
}

pub(super) fn title(operation: &v1::VolumeOperation) -> String {
    format!("the {} of {}", kind(operation), subject(operation))
}

/// Returns a line such as `move to host2: copying, 1GiB of 2GiB`.
#[must_use]
pub fn describe(operation: &v1::VolumeOperation) -> String {
    let to = if operation.kind() == Kind::Backup {
        &operation.store
    } else {
        &operation.node_name
    };
    let detail = match (operation.done_bytes, operation.total_bytes) {
        _ if !operation.error.is_empty() => format!(": {}", one_line(&operation.error)),
        (done, _) if done == 0 || !is_active(operation) => String::new(),
        (done, 0) => format!(", {}", show::bytes(done)),
        (done, total) => format!(
            ", {} of {}",
            show::bytes(done),
            show::bytes(total.max(done))
        ),
    };
    let tasks = match (
        operation.awaited_tasks.first(),
        operation.killed_tasks.first(),
    ) {
        _ if !operation.awaited_budget.is_empty() => format!("; {}", operation.awaited_budget),
        (Some(task), _) => format!("; task {task} has to finish first"),
        (None, Some(task)) => format!("; task {task} was killed"),
        (None, None) => String::new(),
    };
    format!(
        "{} {} {to}: {}{detail}{tasks}",
        kind(operation),
        if operation.kind() == Kind::Verification {
            "on"
        } else {
            "to"
        },
        step(operation).1
    )
}

fn warnings(finished: &v1::VolumeOperation) -> Vec<String> {
    let store = &finished.store;
    let node = &finished.node_name;
    let killed = finished.killed_tasks.iter().map(|task| {
        format!(
            "task {task} did not stop in time and was killed, so the data is as after a crash; \
             give its service a longer --stop-grace-period"
        )
    });
    let direct = finished.is_direct.then(|| {
        format!(
            "node {node} has no room for a copy, so the tasks were stopped for the whole upload; \
             make room there"
        )
    });
    let local = (finished.is_store_local && !finished.volumes.is_empty()).then(|| {
        format!(
            "store {store} is on a disk of node {node}, so the backup is lost with the volume; \
             add a store elsewhere"
        )
    });
    killed.chain(direct).chain(local).collect()
}

pub(crate) async fn follow(
    daemon: &Daemon,
    begun: v1::VolumeOperation,
    flags: WaitFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let finished = watch(daemon, begun, flags, context).await?;
    finished.map_or(Ok(()), |finished| conclude(&finished, context))
}

/// Returns the operation once it has finished, or `None` with `--detach`. Fails if the watch is interrupted.
pub(super) async fn watch(
    daemon: &Daemon,
    begun: v1::VolumeOperation,
    flags: WaitFlags,
    context: &mut Context<'_>,
) -> Result<Option<v1::VolumeOperation>, Error> {
    let title = title(&begun);
    context.out.warn(&begun.warnings);
    let next = match begun.volumes.first() {
        Some(name) => format!(
            "watch it with `muster volume inspect --pretty {name}`, or stop it with \
             `muster volume cancel {name}`"
        ),
        None => "`muster backup-store ls` shows its result".to_owned(),
    };
    if flags.detach {
        context
            .out
            .line(format_args!("{title} has begun; {next}"))?;
        return Ok(None);
    }
    let finished = tokio::select! {
        finished = until_finished(daemon, begun, flags.quiet, context.out) => finished,
        _ = tokio::signal::ctrl_c() => Err(Error::Failed(format!("{title} continues in the background; {next}"))),
    };
    context.out.leave_live(&[]);
    finished.map(Some)
}

/// Prints the result of a finished operation, or returns its failure.
pub(super) fn conclude(
    finished: &v1::VolumeOperation,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    if finished.step() == Step::Failed {
        let unchanged = if matches!(finished.kind(), Kind::Backup | Kind::Verification) {
            ""
        } else {
            ", and changed no data"
        };
        return Err(Error::Failed(format!(
            "{} failed{unchanged}: {}",
            title(finished),
            one_line(&finished.error)
        )));
    }
    context.out.warn(&warnings(finished));
    context
        .out
        .line(result(finished, context.environment.now()))?;
    match finished.starting_services.first() {
        Some(service) => Err(Error::Failed(format!(
            "service {service} is not ready yet; `muster service ps {service}` shows why"
        ))),
        None if finished.error.is_empty() => Ok(()),
        None => Err(Error::Failed(one_line(&finished.error))),
    }
}

async fn until_finished(
    daemon: &Daemon,
    mut operation: v1::VolumeOperation,
    is_quiet: bool,
    out: &mut Out,
) -> Result<v1::VolumeOperation, Error> {
    let mut printed = None::<(Step, Instant, String)>;
    let mut active_at = Instant::now();
    while is_active(&operation)
        || operation.step() == Step::Done
            && !operation.starting_services.is_empty()
            && active_at.elapsed() < START_TIMEOUT
    {
        let line = describe(&operation);
        let is_news = |(step, at, last): &(Step, Instant, String)| {
            *step != operation.step() || at.elapsed() >= LINE_INTERVAL && *last != line
        };
        match out.screen {
            Screen::Terminal if !is_quiet => {
                let percent = operation
                    .done_bytes
                    .saturating_mul(100)
                    .checked_div(operation.total_bytes);
                let percent =
                    percent.map(|percent| usize::try_from(percent.min(100)).unwrap_or_default());
                out.show_live(&[percent.map_or(line.clone(), |percent| {
                    format!("{} {line}", bar(percent, 100, BAR_WIDTH))
                })]);
            }
            Screen::Lines if !is_quiet && printed.as_ref().is_none_or(is_news) => {
                out.note(&line);
                printed = Some((operation.step(), Instant::now(), line));
            }
            Screen::Terminal | Screen::Lines => {}
        }
        if is_active(&operation) {
            active_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
        let request = v1::GetVolumeOperationRequest {
            id: operation.id.clone(),
        };
        let response = daemon.volumes().get_volume_operation(request).await;
        let lost = |status| {
            Error::Failed(format!(
                "{} may continue, but cannot be followed: {}",
                title(&operation),
                Error::from(status)
            ))
        };
        operation = response.map_err(lost)?.into_inner();
    }
    Ok(operation)
}

fn result(operation: &v1::VolumeOperation, now: Timestamp) -> String {
    let subject = subject(operation);
    let node = &operation.node_name;
    let backup = operation.backup.clone().unwrap_or_default();
    match operation.kind() {
        Kind::Move | Kind::Unspecified => format!("{subject} moved to node {node}"),
        Kind::Verification => format!(
            "backup {} of {subject}, made {}, is verified in {}",
            backup.short_id(),
            ago(Timestamp::from_millis(backup.created_at), now),
            show::duration(Duration::from_secs(
                operation.verified_in_ms.div_ceil(1_000)
            ))
        ),
        Kind::Restore => format!(
            "{subject} {} restored on node {node} from backup {}, made {}",
            if operation.volumes.len() == 1 {
                "is"
            } else {
                "are"
            },
            backup.short_id(),
            ago(Timestamp::from_millis(backup.created_at), now)
        ),
        Kind::Backup => {
            let frozen = match operation.frozen_ms {
                0 => String::new(),
                millis => format!(
                    ", tasks frozen for {}",
                    show::duration(Duration::from_millis(millis))
                ),
            };
            let size = show::bytes(backup.size_bytes);
            let added = show::bytes(backup.added_bytes);
            format!(
                "backup {} of {subject} is in store {}: {size}, {added} added{frozen}",
                backup.short_id(),
                operation.store
            )
        }
    }
}
