//! `muster stack backup` and `muster stack backups`.
//!
//! The leader decides which volumes a stack has, and which of their backups belong together.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{show, time::Timestamp};

use crate::{
    commands::volume::operation::{OperationFlags, back_up_together},
    context::Context,
    error::Error,
    format::list::{Column, List, ListFlags},
};

/// Back up all volumes of a stack now
///
/// Volumes on one node with the same store and method are captured at one moment. Dumps, and volumes
/// on other nodes, begin together with them. Each volume's settings below x-muster.backup apply.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack backup shop
  muster stack backup --method stop shop")]
pub struct BackupArgs {
    /// Backup store (default: each volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    /// Method for all volumes: snapshot, stop or live (default: each volume's)
    #[arg(long, value_name = "METHOD", value_parser = ["snapshot", "stop", "live"])]
    pub method: Option<String>,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

/// List the backups of a stack
///
/// Each line has one backup of each volume. SPREAD is the time between the oldest and the newest of
/// them. `muster stack restore --backup` takes the id.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack backups shop")]
pub struct ListArgs {
    /// Backup store (default: each volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("CreatedAt", "CREATED AT"),
    Column::new("Age", "AGE"),
    Column::new("Volumes", "VOLUMES"),
    Column::new("Size", "SIZE"),
    Column::new("Spread", "SPREAD"),
    Column::new("Origin", "ORIGIN"),
    Column::on_request("Missing", "MISSING"),
];

pub async fn back_up(args: BackupArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let settings = v1::BackUpVolumeRequest {
        store: args.store.unwrap_or_default(),
        method: args.method,
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
        ..v1::BackUpVolumeRequest::default()
    };
    let request = v1::BackUpVolumesRequest {
        stack: args.stack,
        names: Vec::new(),
        settings: Some(settings),
    };
    back_up_together(request, args.flags.wait, &daemon, context).await
}

pub async fn list(args: ListArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::ListStackBackupsRequest {
        stack: args.stack,
        store: args.store.unwrap_or_default(),
    };
    let response = daemon
        .volumes()
        .list_stack_backups(request)
        .await?
        .into_inner();
    let now = context.environment.now();
    context.out.warn(&response.warnings);
    let backups = &response.backups;
    let rows = backups.iter().map(|backup| row(backup, now));
    let ages = backups
        .iter()
        .map(|backup| Some(now.since(Timestamp::from_millis(backup.created_at()))));
    let spreads = backups
        .iter()
        .map(|backup| Some(backup.spread().unwrap_or_default()));
    let list = List::new(COLUMNS, rows.collect())
        .with_durations("Age", ages)
        .with_numbers("Volumes", backups.iter().map(|backup| backup.parts.len()))
        .with_numbers(
            "VolumesMissing",
            backups.iter().map(|backup| backup.missing.len()),
        )
        .with_bytes(
            "Size",
            backups.iter().map(|backup| Some(size_bytes(backup))),
        )
        .with_durations("Spread", spreads);
    args.shape.print(&list, context.out)
}

fn size_bytes(backup: &v1::StackBackup) -> u64 {
    backup.backups().map(|part| part.size_bytes).sum()
}

fn row(backup: &v1::StackBackup, now: Timestamp) -> Vec<String> {
    let created_at = Timestamp::from_millis(backup.created_at());
    let count = backup.parts.len();
    let anchor = backup.backups().find(|part| part.id == backup.id);
    let origin = anchor.map(|anchor| match anchor.origin() {
        v1::stored_backup::Origin::Own => "this stack".to_owned(),
        _ => anchor.describe_origin(),
    });
    vec![
        backup.short_id().to_owned(),
        created_at.to_string(),
        show::age(now.since(created_at)),
        format!("{count} of {}", count + backup.missing.len()),
        show::bytes(size_bytes(backup)),
        backup
            .spread()
            .map_or_else(|| "one moment".to_owned(), describe_spread),
        origin.unwrap_or_default(),
        backup.missing.join(","),
    ]
}

/// Returns the time between the parts of a backup, rounded up to seconds.
pub(super) fn describe_spread(spread: Duration) -> String {
    show::duration(Duration::from_secs(spread.as_secs() + 1))
}
