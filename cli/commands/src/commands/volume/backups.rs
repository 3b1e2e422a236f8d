//! `muster volume backups`, and the age of a backup in lists.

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
    let listed = daemon.volumes().list_backups(request).await?.into_inner();
    let now = context.environment.now();
    context.out.warn(&listed.warnings);
    let rows = listed.backups.iter().map(|backup| {
        let created_at = Timestamp::from_millis(backup.created_at);
        vec![
            backup.short_id().to_owned(),
            created_at.to_string(),
            show::age(now.since(created_at)),
            one_line(&backup.method),
            show::bytes(backup.size_bytes),
            show::bytes(backup.added_bytes),
            match backup.reason() {
                Reason::Schedule => "schedule",
                Reason::Demand => "demand",
                Reason::Default => "default",
                Reason::Unspecified => "-",
            }
            .to_owned(),
            // A backup that restic itself has made records no owner.
            if backup.owner.is_empty() {
                "-".to_owned()
            } else {
                backup.describe_origin()
            },
            listed
                .former_repositories
                .get(&backup.id)
                .unwrap_or(&listed.repository)
                .clone(),
        ]
    });
    args.shape
        .print(&List::new(COLUMNS, rows.collect()), context.out)
}

/// Returns the age of the last complete backup, and what is wrong since.
pub fn age(status: Option<&v1::BackupStatus>, now: Timestamp) -> String {
    let Some(status) = status else {
        return "-".to_owned();
    };
    let age = status
        .succeeded_at
        .map(|at| ago(Timestamp::from_millis(at), now))
        .or(status.is_store_inherited.then(|| "unknown".to_owned()));
    with_trouble(age, &status.error, status.is_overdue)
}

/// Returns when a restore last worked and how long it took, and what is wrong since.
pub fn verified(status: Option<&v1::BackupStatus>, now: Timestamp) -> String {
    let Some(status) = status.and_then(|status| status.verification.as_ref()) else {
        return "-".to_owned();
    };
    let took = show::duration(std::time::Duration::from_secs(
        status.duration_ms.div_ceil(1_000),
    ));
    let age = status
        .succeeded_at
        .map(|at| format!("{}, in {took}", ago(Timestamp::from_millis(at), now)));
    with_trouble(age, &status.error, status.is_overdue)
}

fn with_trouble(age: Option<String>, error: &str, is_overdue: bool) -> String {
    let age = age.unwrap_or("never".to_owned());
    match (error.is_empty(), is_overdue) {
        (false, _) => format!("{age} (latest failed)"),
        (true, true) => format!("{age} (overdue)"),
        (true, false) => age,
    }
}
