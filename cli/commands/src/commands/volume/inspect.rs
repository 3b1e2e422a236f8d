//! `muster volume inspect`.

use muster_proto::v1;
use muster_types::{service::STACK_LABEL, time::Timestamp};
use serde_json::{Value, json};

use super::{backups, is_pinned, progress, scope, size, size_bytes, state};
use crate::{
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
    let mut each = BatchOutcome::default();
    let mut objects = Vec::new();
    let mut rendered = Vec::new();
    for name in &args.volumes {
        match daemon.volume(name).await {
            Ok(volume) => {
                objects.push(object(&volume));
                rendered.push(pretty(&volume, context.environment.now()));
            }
            Err(error) => each.note(Err(error), context.out)?,
        }
    }
    args.shape.print(objects, &rendered, context.out)?;
    each.outcome()
}

fn object(volume: &v1::Volume) -> Value {
    let set = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
    let time = |millis| Timestamp::from_millis(millis).to_string();
    let copy = |copy: &v1::volume::Copy| {
        json!({
            "Node": copy.node_name,
            "NodeID": copy.node_id,
            "Current": copy.is_current,
            "Outdated": copy.is_outdated,
            "Generation": Some(copy.generation).filter(|generation| *generation > 0),
            "Size": copy.size_bytes,
            "ModifiedAt": copy.modified_at.map(time),
            "Mountpoint": set(&copy.path),
            "SetAside": copy.former_paths,
            "Successor": copy.successor,
        })
    };
    let verification = |verification: &v1::Verification| {
        json!({
            "Schedule": set(&verification.schedule),
            "NextAt": verification.next_at.map(time),
            "SucceededAt": verification.succeeded_at.map(time),
            "DurationMs": verification.succeeded_at.map(|_| verification.duration_ms),
            "BackupID": set(&verification.backup_id),
            "Error": set(&verification.error),
            "Overdue": verification.is_overdue,
        })
    };
    let backup = |backup: &v1::BackupStatus| {
        json!({
            "Store": backup.store,
            "Method": set(&backup.method),
            "Schedule": set(&backup.schedule),
            "Keep": set(&backup.keep),
            "LabelsOf": set(&backup.labels_of),
            "Paused": backup.is_paused,
            "DefaultStore": set(&backup.default_store),
            "NextAt": backup.next_at.map(time),
            "SucceededAt": backup.succeeded_at.map(time),
            "Error": set(&backup.error),
            "Overdue": backup.is_overdue,
            "Verification": backup.verification.as_ref().map(verification),
        })
    };
    let operation = |operation: &v1::VolumeOperation| {
        json!({
            "Kind": progress::kind(operation),
            "Step": progress::step(operation).0,
            "Node": operation.node_name,
            "DoneBytes": operation.done_bytes,
            "TotalBytes": operation.total_bytes,
            "Error": set(&operation.error),
        })
    };
    json!({
        "Name": volume.name,
        "ID": set(&volume.id),
        "CreatedAt": is_pinned(volume).then(|| time(volume.created_at)),
        "Labels": volume.labels,
        "Stack": volume.labels.get(STACK_LABEL),
        "Scope": scope(volume),
        "HostPath": set(&volume.host_path),
        "Node": set(&volume.node_name),
        "NodeID": set(&volume.node_id),
        "Generation": is_pinned(volume).then_some(volume.generation),
        "State": state(volume),
        "Problem": set(&volume.problem),
        "Size": size_bytes(volume),
        "Services": volume.services,
        "Copies": volume.copies.iter().map(copy).collect::<Vec<_>>(),
        "Backup": volume.backup.as_ref().map(backup),
        "Operation": volume.operation.as_ref().map(operation),
    })
}

fn pretty(volume: &v1::Volume, now: Timestamp) -> String {
    let ago = |millis| ago(Timestamp::from_millis(millis), now);
    let mut lines = Lines::new();
    lines.top("Name", &volume.name).top("Scope", scope(volume));
    if is_pinned(volume) {
        lines
            .top("ID", &volume.id)
            .top("Labels", labels(&volume.labels))
            .top("Created", ago(volume.created_at));
        lines
            .top("Node", &volume.node_name)
            .top("Host path", &volume.host_path)
            .top("Generation", volume.generation);
    }
    lines
        .top("Services", volume.services.join(", "))
        .top("State", state(volume))
        .top("Problem", &volume.problem);
    lines.top(
        "Operation",
        volume
            .operation
            .as_ref()
            .map(progress::describe)
            .unwrap_or_default(),
    );
    if let Some(backup) = &volume.backup {
        lines.top("Backup", backups::age(Some(backup), now));
        lines
            .under("Store", &backup.store)
            .under("Method", &backup.method)
            .under("Schedule", &backup.schedule);
        let paused = backup.is_paused.then(|| {
            format!(
                "paused until service {} mounts the volume",
                backup.labels_of
            )
        });
        let next = paused.or(backup
            .next_at
            .map(|at| Timestamp::from_millis(at).to_string()));
        let default = (!backup.default_store.is_empty()).then(|| {
            format!(
                "a daily snapshot to store {}, while it has no schedule in effect",
                backup.default_store
            )
        });
        lines
            .under("Default", default.unwrap_or_default())
            .under("Next", next.unwrap_or_default())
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
    for copy in &volume.copies {
        let role = match (copy.is_current, copy.is_outdated) {
            (true, _) => " (current)",
            (false, true) => " (former data)",
            (false, false) if copy.generation > volume.generation => " (later generation)",
            (false, false) => "",
        };
        lines.top("Copy", format_args!("{}{role}", copy.node_name));
        lines
            .under("Size", size(copy.size_bytes))
            .under("Changed", copy.modified_at.map(ago).unwrap_or_default());
        lines.under("Path", &copy.path);
        if let Some(successor) = &copy.successor {
            let by = if successor.is_empty() {
                "by a reset".to_owned()
            } else {
                format!("by the data on {}", one_line(successor))
            };
            lines.under("Superseded", by);
        }
        for former in &copy.former_paths {
            lines.under("Former data", former);
        }
    }
    lines.text()
}
