//! Follows an operation on volumes, and puts its progress and its result into words.
//!
//! An operation is a move, a backup, a restore or a verification. The commands that begin one call `follow`, which
//! polls the leader until the operation has finished. Lists and the dashboard call [`describe`].
//!
//! This module only reads. If the user interrupts the wait or the connection is lost, the operation continues, and the
//! command fails with a message that says so.

use std::time::Duration;

use muster_proto::v1::{
    self,
    volume_operation::{Kind, Step},
};
use muster_types::{show, time::Timestamp};
use tokio::time::{Instant, sleep};

use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    format::text::{ago, one_line},
    out::{
        Out, Screen,
        live::{BAR_WIDTH, bar},
    },
};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum interval between two lines about the same step if the output is not a terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait, after an operation is done, for the tasks that it has stopped to be ready again.
pub(super) const START_TIMEOUT: Duration = Duration::from_mins(2);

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

/// Returns the name of the operation's step for scripts.
pub(super) fn step_name(operation: &v1::VolumeOperation) -> &'static str {
    match operation.step() {
        Step::Prepare => "prepare",
        Step::Copy => "copy",
        Step::Stop => "stop",
        Step::FinalCopy => "final-copy",
        Step::Upload => "upload",
        Step::Start => "start",
        Step::Check => "check",
        Step::Clean => "clean",
        Step::Done => "done",
        Step::Failed => "failed",
        Step::Unspecified => "unknown",
    }
}

/// Returns what the operation is doing now, for people.
fn step_description(operation: &v1::VolumeOperation) -> &'static str {
    let is_restore = operation.kind() == Kind::Restore;
    match operation.step() {
        Step::Start if is_restore => "starting its service on an empty volume",
        Step::Check if is_restore => "loading the dump",
        Step::Clean | Step::Upload if is_restore => "finishing the loaded data",
        Step::Prepare => "preparing",
        Step::Copy => "copying",
        Step::Stop => "stopping its tasks",
        // A backup is direct if the node has no room for a local copy. It uploads from the volume itself, so the tasks
        // are down for the whole upload.
        Step::FinalCopy if operation.is_direct => "uploading with its tasks stopped",
        Step::FinalCopy => "copying the last changes",
        Step::Upload => "uploading",
        // A verification waits until the temporary service that checks the data is running.
        Step::Start => "waiting for its service",
        Step::Check => "checking",
        Step::Clean => "cleaning up",
        // Restarting the stopped tasks is not a step. The operation is already done while they start.
        Step::Done if is_starting_tasks(operation) => "starting its tasks",
        Step::Done => "done",
        Step::Failed => "failed",
        Step::Unspecified => "in progress",
    }
}

/// Returns whether the operation is done, but the services that it has stopped are not ready yet.
fn is_starting_tasks(operation: &v1::VolumeOperation) -> bool {
    operation.step() == Step::Done && !operation.starting_services.is_empty()
}

/// Returns whether the operation has neither completed nor failed.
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

/// Returns a phrase such as `the move of volume db`.
pub(super) fn title(operation: &v1::VolumeOperation) -> String {
    format!("the {} of {}", kind(operation), subject(operation))
}

/// Returns a line such as `move to host2: copying, 1GiB of 2GiB`.
#[must_use]
pub fn describe(operation: &v1::VolumeOperation) -> String {
    let destination = match operation.kind() {
        Kind::Backup => format!("to {}", operation.store),
        Kind::Verification => format!("on {}", operation.node_name),
        Kind::Move | Kind::Restore | Kind::Unspecified => format!("to {}", operation.node_name),
    };
    format!(
        "{} {destination}: {}{}{}",
        kind(operation),
        step_description(operation),
        progress_suffix(operation),
        tasks_suffix(operation)
    )
}

/// Returns the part of a description that has the error, or else the number of copied bytes. It may be empty.
fn progress_suffix(operation: &v1::VolumeOperation) -> String {
    if !operation.error.is_empty() {
        return format!(": {}", one_line(&operation.error));
    }
    if operation.done_bytes == 0 || !is_active(operation) {
        return String::new();
    }
    let done = show::bytes(operation.done_bytes);
    if operation.total_bytes == 0 {
        return format!(", {done}");
    }
    let total = show::bytes(operation.total_bytes.max(operation.done_bytes));
    format!(", {done} of {total}")
}

/// Returns the part of a description that says which tasks the operation waits for or has killed. It may be empty.
fn tasks_suffix(operation: &v1::VolumeOperation) -> String {
    if !operation.awaited_budget.is_empty() {
        format!("; {}", operation.awaited_budget)
    } else if let Some(task) = operation.awaited_tasks.first() {
        format!("; task {task} has to finish first")
    } else if let Some(task) = operation.killed_tasks.first() {
        format!("; task {task} was killed")
    } else {
        String::new()
    }
}

/// Returns the warnings about an operation that has succeeded.
fn warnings(operation: &v1::VolumeOperation) -> Vec<String> {
    let store = &operation.store;
    let node = &operation.node_name;
    let mut warnings = Vec::new();
    for task in &operation.killed_tasks {
        warnings.push(format!(
            "task {task} did not stop in time and was killed, so the data is as after a crash; \
             give its service a longer --stop-grace-period, or stop_grace_period in the Compose file"
        ));
    }
    if operation.is_direct {
        warnings.push(format!(
            "node {node} has no room for a copy, so the tasks were stopped for the whole upload; \
             make room there"
        ));
    }
    if operation.is_store_local && !operation.volumes.is_empty() {
        warnings.push(format!(
            "store {store} is on a disk of node {node}, so the backup is lost with the volume; \
             add a store elsewhere"
        ));
    }
    warnings
}

/// Waits for an operation that has just begun, and prints its result. With `--detach`, only says that it has begun.
pub(crate) async fn follow(
    daemon: &Daemon,
    operation: v1::VolumeOperation,
    flags: WaitFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    match watch(daemon, operation, flags, context).await? {
        Some(finished) => report_result(&finished, context),
        None => Ok(()),
    }
}

/// Like [`follow`] for operations that have begun together. The failure of one does not end the wait for the others.
pub(crate) async fn follow_all(
    daemon: &Daemon,
    operations: Vec<v1::VolumeOperation>,
    flags: WaitFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut finished = Vec::new();
    for operation in operations {
        finished.extend(watch(daemon, operation, flags, context).await?);
    }
    let mut batch = BatchOutcome::default();
    for operation in finished {
        // Its tasks may have waited for the volumes of a later operation.
        let operation = if is_starting_tasks(&operation) {
            reload(daemon, &operation).await?
        } else {
            operation
        };
        let outcome = report_result(&operation, context);
        batch.note(outcome, context.out)?;
    }
    batch.outcome()
}

/// Returns the operation once it has finished, or `None` with `--detach`. Fails if the watch is interrupted.
pub(super) async fn watch(
    daemon: &Daemon,
    operation: v1::VolumeOperation,
    flags: WaitFlags,
    context: &mut Context<'_>,
) -> Result<Option<v1::VolumeOperation>, Error> {
    let title = title(&operation);
    context.out.warn(&operation.warnings);
    let next_step = match operation.volumes.first() {
        Some(name) => format!(
            "watch it with `muster volume inspect --pretty {name}`, or stop it with \
             `muster volume cancel {name}`"
        ),
        None => "`muster backup-store ls` shows its result".to_owned(),
    };
    if flags.detach {
        context
            .out
            .line(format_args!("{title} has begun; {next_step}"))?;
        return Ok(None);
    }
    let finished = tokio::select! {
        finished = poll_until_finished(daemon, operation, flags.quiet, context.out) => finished,
        _ = tokio::signal::ctrl_c() => {
            Err(Error::Failed(format!("{title} continues in the background; {next_step}")))
        }
    };
    context.out.leave_live(&[]);
    finished.map(Some)
}

/// Prints the result of a finished operation, or returns its failure.
///
/// An operation that has succeeded still yields an error, after its result is printed, if a service is not ready again
/// or if the operation has left an error.
pub(super) fn report_result(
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
    for line in finished.command_output.lines() {
        context.out.line(line)?;
    }
    context
        .out
        .line(result_line(finished, context.environment.now()))?;
    match finished.starting_services.first() {
        Some(service) => Err(Error::Failed(format!(
            "service {service} is not ready yet; `muster service ps {service}` shows why"
        ))),
        None if finished.error.is_empty() => Ok(()),
        // The backup is in the store, but older backups could not be removed.
        None => Err(Error::Failed(one_line(&finished.error))),
    }
}

/// Shows the progress until the operation has failed, or until it is done and its tasks are ready. The wait for the
/// tasks lasts at most [`START_TIMEOUT`].
pub(super) async fn poll_until_finished(
    daemon: &Daemon,
    mut operation: v1::VolumeOperation,
    is_quiet: bool,
    out: &mut Out,
) -> Result<v1::VolumeOperation, Error> {
    let mut last_line = None;
    let mut last_active_at = Instant::now();
    while is_active(&operation)
        || (is_starting_tasks(&operation) && last_active_at.elapsed() < START_TIMEOUT)
    {
        if !is_quiet {
            match out.screen {
                Screen::Terminal => out.show_live(&[line_with_bar(&operation)]),
                Screen::Lines => print_line_if_due(&operation, &mut last_line, out),
            }
        }
        if is_active(&operation) {
            last_active_at = Instant::now();
        }
        sleep(POLL_INTERVAL).await;
        operation = reload(daemon, &operation).await?;
    }
    Ok(operation)
}

async fn reload(
    daemon: &Daemon,
    operation: &v1::VolumeOperation,
) -> Result<v1::VolumeOperation, Error> {
    let request = v1::GetVolumeOperationRequest {
        id: operation.id.clone(),
    };
    match daemon.volumes().get_volume_operation(request).await {
        Ok(response) => Ok(response.into_inner()),
        Err(status) => Err(Error::Failed(format!(
            "{} may continue, but cannot be followed: {}",
            title(operation),
            Error::from(status)
        ))),
    }
}

/// Returns the description for a terminal. It begins with a progress bar if the total size is known.
fn line_with_bar(operation: &v1::VolumeOperation) -> String {
    let description = describe(operation);
    if operation.total_bytes == 0 {
        return description;
    }
    let percent = operation.done_bytes.saturating_mul(100) / operation.total_bytes;
    let percent = usize::try_from(percent.min(100)).unwrap_or_default();
    format!("{} {description}", bar(percent, 100, BAR_WIDTH))
}

/// A line of progress that was printed to an output which is not a terminal.
struct PrintedLine {
    step: Step,
    printed_at: Instant,
    text: String,
}

/// Prints the description of each new step at once. Within a step, prints it only if it has changed and
/// [`LINE_INTERVAL`] has passed.
fn print_line_if_due(
    operation: &v1::VolumeOperation,
    last_line: &mut Option<PrintedLine>,
    out: &mut Out,
) {
    let text = describe(operation);
    if let Some(last_line) = last_line
        && last_line.step == operation.step()
        && (last_line.printed_at.elapsed() < LINE_INTERVAL || last_line.text == text)
    {
        return;
    }
    out.note(&text);
    *last_line = Some(PrintedLine {
        step: operation.step(),
        printed_at: Instant::now(),
        text,
    });
}

/// Returns the sentence about an operation that has succeeded.
fn result_line(operation: &v1::VolumeOperation, now: Timestamp) -> String {
    let subject = subject(operation);
    let node = &operation.node_name;
    let backup = operation.backup.clone().unwrap_or_default();
    let backup_id = backup.short_id();
    let backup_age = ago(Timestamp::from_millis(backup.created_at), now);
    match operation.kind() {
        Kind::Move | Kind::Unspecified => format!("{subject} moved to node {node}"),
        Kind::Verification => {
            let seconds = operation.verified_in_ms.div_ceil(1_000);
            let duration = show::duration(Duration::from_secs(seconds));
            format!("backup {backup_id} of {subject}, made {backup_age}, is verified in {duration}")
        }
        Kind::Restore if !operation.restored_path.is_empty() => {
            let path = one_line(&operation.restored_path);
            let kept = match operation.kept_path.as_str() {
                "" => String::new(),
                kept_path => format!("; what was there is now {}", one_line(kept_path)),
            };
            format!(
                "{path} in {subject} is restored from backup {backup_id}, made {backup_age}{kept}"
            )
        }
        Kind::Restore => {
            if operation.volumes.len() == 1 {
                format!(
                    "{subject} is restored on node {node} from backup {backup_id}, made {backup_age}"
                )
            } else {
                // Each volume has a backup with its own id, and the user may have named any of them.
                format!("{subject} are restored on node {node} from backups made {backup_age}")
            }
        }
        Kind::Backup => {
            let frozen = match operation.frozen_ms {
                0 => String::new(),
                millis => format!(
                    ", tasks frozen for {}",
                    show::duration(Duration::from_millis(millis))
                ),
            };
            let store = &operation.store;
            let size = show::bytes(backup.size_bytes);
            let added = show::bytes(backup.added_bytes);
            format!(
                "backup {backup_id} of {subject} is in store {store}: {size}, {added} added{frozen}"
            )
        }
    }
}
