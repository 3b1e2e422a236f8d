//! `muster volume backups` lists the backups that a store has of a volume.
//!
//! This module also formats the age of the latest backup and of the latest verification. `volume ls`, `volume inspect`,
//! `backup-store ls` and the dashboard show those.

use std::time::Duration;

use muster_proto::v1::{self, stored_backup::Reason};
use muster_types::{show, time::Timestamp};

use crate::{
    context::Context,
    error::Error,
    format::{
        list::{Column, List, ListFlags},
        text::{ago, one_line},
    },
};

/// List the backups of a volume
///
/// The list comes from the store, so it also works for a volume that the cluster does not have. ORIGIN
/// says whose backup it is: a store has those of every volume with this name.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume backups shop_db
  muster volume backups --format '{{.ID}} {{.Repository}}' shop_db")]
pub struct Args {
    /// Backup store (default: the volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("CreatedAt", "CREATED AT"),
    Column::new("Age", "AGE"),
    Column::new("Method", "METHOD"),
    Column::new("Size", "SIZE"),
    Column::new("Added", "ADDED"),
    Column::new("Reason", "REASON"),
    Column::new("Origin", "ORIGIN"),
    Column::on_request("Repository", "REPOSITORY"),
];

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::ListBackupsRequest {
        name: args.name,
        store: args.store.unwrap_or_default(),
    };
    let response = daemon.volumes().list_backups(request).await?.into_inner();
    let now = context.environment.now();
    context.out.warn(&response.warnings);
    let backups = &response.backups;
    let rows = backups.iter().map(|backup| row(backup, &response, now));
    let ages = backups
        .iter()
        .map(|backup| Some(now.since(Timestamp::from_millis(backup.created_at))));
    let list = List::new(COLUMNS, rows.collect())
        .with_durations("Age", ages)
        .with_bytes("Size", backups.iter().map(|backup| Some(backup.size_bytes)))
        .with_bytes(
            "Added",
            backups.iter().map(|backup| Some(backup.added_bytes)),
        );
    args.shape.print(&list, context.out)
}

fn row(
    backup: &v1::StoredBackup,
    response: &v1::ListBackupsResponse,
    now: Timestamp,
) -> Vec<String> {
    let created_at = Timestamp::from_millis(backup.created_at);
    let reason = match backup.reason() {
        Reason::Schedule => "schedule",
        Reason::Demand => "demand",
        Reason::Default => "default",
        Reason::Unspecified => "-",
    };
    // A backup that restic itself has made records no owner.
    let origin = if backup.owner.is_empty() {
        "-".to_owned()
    } else {
        backup.describe_origin()
    };
    let repository = response
        .former_repositories
        .get(&backup.id)
        .unwrap_or(&response.repository);
    vec![
        backup.short_id().to_owned(),
        created_at.to_string(),
        show::age(now.since(created_at)),
        one_line(&backup.method),
        show::bytes(backup.size_bytes),
        show::bytes(backup.added_bytes),
        reason.to_owned(),
        origin,
        repository.clone(),
    ]
}

/// Returns the age of the last complete backup, with a remark if a later one has failed or is overdue.
pub fn age(status: Option<&v1::BackupStatus>, now: Timestamp) -> String {
    let Some(status) = status else {
        return "-".to_owned();
    };
    let age = match status.succeeded_at {
        Some(succeeded_at) => ago(Timestamp::from_millis(succeeded_at), now),
        // The store may have backups that this restored cluster does not know.
        None if status.is_store_inherited => "unknown".to_owned(),
        None => "never".to_owned(),
    };
    with_problem(age, &status.error, status.is_overdue)
}

/// Returns the age and the duration of the last successful verification, with a remark if a later one has failed or is
/// overdue.
pub fn verified(status: Option<&v1::BackupStatus>, now: Timestamp) -> String {
    let Some(verification) = status.and_then(|status| status.verification.as_ref()) else {
        return "-".to_owned();
    };
    let age = match verification.succeeded_at {
        Some(succeeded_at) => {
            let age = ago(Timestamp::from_millis(succeeded_at), now);
            let duration = Duration::from_secs(verification.duration_ms.div_ceil(1_000));
            format!("{age}, took {}", show::duration(duration))
        }
        None => "never".to_owned(),
    };
    with_problem(age, &verification.error, verification.is_overdue)
}

fn with_problem(age: String, error: &str, is_overdue: bool) -> String {
    if !error.is_empty() {
        format!("{age} (latest failed)")
    } else if is_overdue {
        format!("{age} (overdue)")
    } else {
        age
    }
}
