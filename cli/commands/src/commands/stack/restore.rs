//! `muster stack restore` shows which data a backup would replace, asks for confirmation, and follows the restore.
//!
//! It sends its request twice. The first one only checks, and the second one names the backups that were shown. No data
//! passes through this client.

use muster_proto::v1;
use muster_types::{show, time::Timestamp};

use super::backups::describe_spread;
use crate::{
    commands::volume::{operation::OperationFlags, progress},
    context::Context,
    environment::terminal::confirm_change,
    error::Error,
    format::text::ago,
};

/// Restore all volumes of a stack, also from another stack's backup
///
/// The backup is read beside the present data, and dumps are loaded with their restore_command. Then
/// the tasks stop, and start again with the restored data. The replaced data stays on its node until
/// `volume rm --former`. With --from-stack, volumes match by their key, and that stack is not changed.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack restore shop --backup 4f2a91c0
  muster stack restore staging --from-stack shop --yes")]
pub struct Args {
    /// Read the backup of this stack
    #[arg(long, value_name = "STACK", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub from_stack: Option<String>,
    /// Id from `muster stack backups`, or latest for the latest backup of all volumes
    #[arg(
        long,
        visible_alias = "from",
        value_name = "BACKUP",
        default_value = "latest",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub backup: String,
    /// Backup store (default: each volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    /// Node for the data (default: each volume's node if it is up)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Show what would be replaced, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Name of the stack whose data is replaced
    #[arg(value_name = "STACK")]
    pub stack: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let backup_id = (args.backup != "latest").then_some(args.backup);
    let dry_run = v1::RestoreStackRequest {
        stack: args.stack.clone(),
        source_stack: args.from_stack.unwrap_or_default(),
        backup_id: backup_id.unwrap_or_default(),
        store: args.store.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
        is_dry_run: true,
        confirmed_ids: Vec::new(),
    };
    let plan = daemon
        .volumes()
        .restore_stack(dry_run.clone())
        .await?
        .into_inner();
    let backup = plan.backup.unwrap_or_default();
    for line in describe(&backup, context.environment.now()) {
        context.out.line(line)?;
    }
    context.out.flush()?;
    context.out.warn(&plan.warnings);
    if args.dry_run {
        return Ok(());
    }
    if !args.yes {
        let question = format!("Replace this data of stack {}? [y/N] ", args.stack);
        let condition = format!("this data of stack {} may be replaced", args.stack);
        confirm_change(&question, &condition, context.environment)?;
    }
    let request = v1::RestoreStackRequest {
        backup_id: backup.id.clone(),
        is_dry_run: false,
        confirmed_ids: backup.backup_ids(),
        ..dry_run
    };
    let response = daemon.volumes().restore_stack(request).await?.into_inner();
    progress::follow_all(&daemon, response.operations, args.flags.wait, context).await
}

/// Returns a line for each volume that is replaced, and what holds for all of them.
#[must_use]
pub fn describe(backup: &v1::StackBackup, now: Timestamp) -> Vec<String> {
    let mut lines = Vec::new();
    for part in &backup.parts {
        let Some(stored) = &part.backup else {
            continue;
        };
        let kind = if stored.is_dump { "dump" } else { "backup" };
        let source = if part.volume == part.target {
            String::new()
        } else {
            format!(" of {}", part.volume)
        };
        lines.push(format!(
            "replace volume {} on node {} with {kind} {}{source}, made {} ({})",
            part.target,
            part.node_name,
            stored.short_id(),
            ago(Timestamp::from_millis(stored.created_at), now),
            show::bytes(stored.size_bytes)
        ));
    }
    if let Some(spread) = backup.spread() {
        lines.push(format!(
            "these backups are not of one moment, but within {}",
            describe_spread(spread)
        ));
    }
    if backup.parts.iter().any(|part| part.volume != part.target) {
        lines.push(
            "passwords and settings in the restored data may be those of the other stack"
                .to_owned(),
        );
    }
    lines.push(
        "the tasks of these volumes restart, and the present data is kept as former data"
            .to_owned(),
    );
    lines
}
