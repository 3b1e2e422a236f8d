//! `muster volume inspect` shows volumes as JSON for scripts, or as lines for people.
//!
//! Scripts rely on the keys of the JSON, so each key is always present. A value that is not set is `null`.

use muster_proto::v1;
use muster_types::{service::STACK_LABEL, time::Timestamp};
use serde_json::{Value, json};

use super::{backups, format_size, is_pinned, progress, scope, size_bytes, standby, state};
use crate::{
    connect::together,
    context::{BatchOutcome, Context},
    error::Error,
    flags::inspect::InspectFlags,
    format::{
        lines::Lines,
        text::{ago, labels, one_line},
    },
};

/// Show detailed information about volumes
///
/// This includes every node that has data under the name, with its size and its last change.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume inspect --pretty shop_db
  muster volume inspect --format '{{.Node}}' shop_db")]
pub struct Args {
    #[command(flatten)]
    pub shape: InspectFlags,
    /// Names or ids of volumes
    #[arg(required = true, value_name = "VOLUME")]
    pub volumes: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut batch = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for response in together(args.volumes.iter().map(|name| daemon.volume(name))).await {
        match response {
            Ok(volume) => {
                objects.push(volume_json(&volume));
                rendered.push(pretty(&volume, context.environment.now()));
            }
            Err(error) => batch.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    batch.outcome()
}

fn volume_json(volume: &v1::Volume) -> Value {
    json!({
        "Name": volume.name,
        "ID": non_empty(&volume.id),
        "CreatedAt": is_pinned(volume).then(|| format_time(volume.created_at)),
        "Labels": volume.labels,
        "Stack": volume.labels.get(STACK_LABEL),
        "Scope": scope(volume),
        "HostPath": non_empty(&volume.host_path),
        "Node": non_empty(&volume.node_name),
        "NodeID": non_empty(&volume.node_id),
        "Generation": is_pinned(volume).then_some(volume.generation),
        "State": state(volume),
        "Problem": non_empty(&volume.problem),
        "Size": size_bytes(volume),
        "Services": volume.services,
        "Copies": volume.copies.iter().map(copy_json).collect::<Vec<_>>(),
        "Backup": volume.backup.as_ref().map(backup_json),
        "Operation": volume.operation.as_ref().map(operation_json),
        "Standby": volume.standby.as_ref().map(standby_json),
        "LostPeriod": volume.lost_period.as_ref().map(lost_period_json),
    })
}

fn standby_json(status: &v1::StandbyStatus) -> Value {
    json!({
        "ID": status.id,
        "Node": status.node_name,
        "NodeID": status.node_id,
        "Volumes": status.volumes,
        "AgeMs": status.age_ms,
        "MaxLossMs": status.max_loss_ms,
        "Behind": status.is_behind,
        "Error": non_empty(&status.failure),
        "CanPromote": status.can_promote,
        "Promoting": status.is_promoting,
        "LossMinMs": status.can_promote.then_some(status.loss_min_ms),
        "LossMaxMs": status.can_promote.then_some(status.loss_max_ms),
        "FenceRemainingMs": status.fence_remaining_ms,
    })
}

fn lost_period_json(period: &v1::LostPeriod) -> Value {
    json!({
        "Node": period.node_name,
        "From": format_time(period.from),
        "Until": format_time(period.until),
    })
}

fn copy_json(copy: &v1::volume::Copy) -> Value {
    json!({
        "Node": copy.node_name,
        "NodeID": copy.node_id,
        "Current": copy.is_current,
        "Outdated": copy.is_outdated,
        "Generation": (copy.generation > 0).then_some(copy.generation),
        "Size": copy.size_bytes,
        "ModifiedAt": copy.modified_at.map(format_time),
        "Mountpoint": non_empty(&copy.path),
        "SetAside": copy.former_paths,
        "Successor": copy.successor,
    })
}

fn backup_json(backup: &v1::BackupStatus) -> Value {
    json!({
        "Store": backup.store,
        "Method": non_empty(&backup.method),
        "Schedule": non_empty(&backup.schedule),
        "Keep": non_empty(&backup.keep),
        "LabelsOf": non_empty(&backup.labels_of),
        "Paused": backup.is_paused,
        "DefaultStore": non_empty(&backup.default_store),
        "NextAt": backup.next_at.map(format_time),
        "SucceededAt": backup.succeeded_at.map(format_time),
        "Error": non_empty(&backup.error),
        "Overdue": backup.is_overdue,
        "Verification": backup.verification.as_ref().map(verification_json),
    })
}

fn verification_json(verification: &v1::Verification) -> Value {
    json!({
        "Schedule": non_empty(&verification.schedule),
        "NextAt": verification.next_at.map(format_time),
        "SucceededAt": verification.succeeded_at.map(format_time),
        "DurationMs": verification.succeeded_at.map(|_| verification.duration_ms),
        "BackupID": non_empty(&verification.backup_id),
        "Error": non_empty(&verification.error),
        "Overdue": verification.is_overdue,
    })
}

fn operation_json(operation: &v1::VolumeOperation) -> Value {
    json!({
        "Kind": progress::kind(operation),
        "Step": progress::step_name(operation),
        "Node": operation.node_name,
        "DoneBytes": operation.done_bytes,
        "TotalBytes": operation.total_bytes,
        "Error": non_empty(&operation.error),
    })
}

fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn format_time(unix_millis: u64) -> String {
    Timestamp::from_millis(unix_millis).to_string()
}

/// Returns the output of `--pretty`. [`Lines`] leaves out each line whose value is empty.
fn pretty(volume: &v1::Volume, now: Timestamp) -> String {
    let mut lines = Lines::new();
    lines.top("Name", &volume.name).top("Scope", scope(volume));
    if is_pinned(volume) {
        lines
            .top("ID", &volume.id)
            .top("Labels", labels(&volume.labels))
            .top(
                "Created",
                ago(Timestamp::from_millis(volume.created_at), now),
            )
            .top("Node", &volume.node_name)
            .top("Host path", &volume.host_path)
            .top("Generation", volume.generation);
    }
    lines
        .top("Services", volume.services.join(", "))
        .top("State", state(volume))
        .top("Problem", &volume.problem);
    if let Some(operation) = &volume.operation {
        lines.top("Operation", progress::describe(operation));
    }
    if let Some(status) = &volume.standby {
        lines
            .top("Standby", standby::summary(status))
            .under("Volumes", status.volumes.join(", "))
            .under("Failover", standby::failover(status))
            .under("Error", &status.failure);
    }
    if let Some(period) = &volume.lost_period {
        lines
            .heading("Lost period")
            .under("Node", &period.node_name)
            .under("From", format_time(period.from))
            .under("Until", format_time(period.until));
    }
    if let Some(backup) = &volume.backup {
        add_backup_lines(&mut lines, backup, now);
    }
    for copy in &volume.copies {
        add_copy_lines(&mut lines, copy, volume.generation, now);
    }
    lines.text()
}

fn add_backup_lines(lines: &mut Lines, backup: &v1::BackupStatus, now: Timestamp) {
    lines
        .top("Backup", backups::age(Some(backup), now))
        .under("Store", &backup.store)
        .under("Method", &backup.method)
        .under("Schedule", &backup.schedule);
    if !backup.default_store.is_empty() {
        let store = &backup.default_store;
        lines.under(
            "Default",
            format_args!("a daily snapshot to store {store}, while it has no schedule in effect"),
        );
    }
    if backup.is_paused {
        let service = &backup.labels_of;
        lines.under(
            "Next",
            format_args!("paused until service {service} mounts the volume"),
        );
    } else if let Some(next_at) = backup.next_at {
        lines.under("Next", format_time(next_at));
    }
    lines
        .under("Keep", &backup.keep)
        .under("Labels of", &backup.labels_of)
        .under("Error", &backup.error);
    if let Some(verification) = &backup.verification {
        lines
            .top("Verified", backups::verified(Some(backup), now))
            .under("Backup", &verification.backup_id)
            .under("Schedule", &verification.schedule)
            .under("Error", &verification.error);
    }
}

fn add_copy_lines(
    lines: &mut Lines,
    copy: &v1::volume::Copy,
    volume_generation: u64,
    now: Timestamp,
) {
    let role = if copy.is_current {
        " (current)"
    } else if copy.is_outdated {
        " (former data)"
    } else if copy.generation > volume_generation {
        " (later generation)"
    } else {
        ""
    };
    lines
        .top("Copy", format_args!("{}{role}", copy.node_name))
        .under("Size", format_size(copy.size_bytes));
    if let Some(modified_at) = copy.modified_at {
        lines.under("Changed", ago(Timestamp::from_millis(modified_at), now));
    }
    lines.under("Path", &copy.path);
    if let Some(successor_node) = &copy.successor {
        let cause = if successor_node.is_empty() {
            "by a reset".to_owned()
        } else {
            format!("by the data on {}", one_line(successor_node))
        };
        lines.under("Superseded", cause);
    }
    for path in &copy.former_paths {
        lines.under("Former data", path);
    }
}
