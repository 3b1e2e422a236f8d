//! `muster volume update` changes or removes the backup settings of volumes.
//!
//! The flags are sent as the user wrote them, and the leader validates them. A flag that is left out changes nothing.

use muster_proto::v1;

use crate::{context::Context, error::Error};

/// Change the backup settings of volumes
///
/// This is for volumes whose settings are not in a Compose file or in the labels of a service. A setting
/// that is left out stays, and an empty value stands for the default. No task is replaced.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume update --backup-store offsite --backup-schedule @daily --backup-keep daily=7 shop_db shop_redo
  muster volume update --verify-schedule @weekly shop_db
  muster volume update --backup-schedule none shop_cache
  muster volume update --backup-rm shop_db")]
pub struct Args {
    #[command(flatten)]
    pub backup: BackupFlags,
    /// Return to the default, a daily snapshot; the earlier backups stay in their store
    #[arg(long)]
    pub backup_rm: bool,
    /// Names or ids of volumes
    #[arg(required = true, value_name = "VOLUME")]
    pub names: Vec<String>,
}

#[derive(clap::Args, Clone, Debug)]
pub struct BackupFlags {
    /// Backup store (default: the only one)
    #[arg(long, value_name = "STORE")]
    pub backup_store: Option<String>,
    /// When to back up, as in cron, such as "0 3 * * *" or @daily, or none (default: a daily snapshot)
    #[arg(long, value_name = "SCHEDULE")]
    pub backup_schedule: Option<String>,
    /// Time zone of both schedules, such as Europe/Berlin (default: UTC)
    #[arg(long, value_name = "ZONE")]
    pub backup_time_zone: Option<String>,
    /// How to get consistent data: snapshot, stop, command or live (default: snapshot)
    #[arg(long, value_name = "METHOD")]
    pub backup_method: Option<String>,
    /// Command whose output is the backup; it runs in a task with /bin/sh
    #[arg(long, value_name = "COMMAND")]
    pub backup_command: Option<String>,
    /// Command that loads a dump from its standard input, such as "psql -U shop"
    #[arg(long, value_name = "COMMAND")]
    pub backup_restore_command: Option<String>,
    /// Service that runs the commands, if several write to the volume
    #[arg(long, value_name = "SERVICE")]
    pub backup_service: Option<String>,
    /// Backups to keep, such as daily=7,weekly=4 (default: all)
    #[arg(long, value_name = "COUNTS")]
    pub backup_keep: Option<String>,
    /// When to verify the latest backup (default: only on demand)
    #[arg(long, value_name = "SCHEDULE")]
    pub verify_schedule: Option<String>,
    /// Command that must succeed on the restored data
    #[arg(long, value_name = "COMMAND")]
    pub verify_command: Option<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let Args {
        backup,
        backup_rm,
        names,
    } = args;
    let change = v1::BackupSettingsChange {
        store: backup.backup_store,
        schedule: backup.backup_schedule,
        time_zone: backup.backup_time_zone,
        method: backup.backup_method,
        command: backup.backup_command,
        keep: backup.backup_keep,
        verify_schedule: backup.verify_schedule,
        verify_command: backup.verify_command,
        restore_command: backup.backup_restore_command,
        service: backup.backup_service,
    };
    let has_settings = change != v1::BackupSettingsChange::default();
    // The command needs either settings or --backup-rm, and not both.
    if has_settings == backup_rm {
        return Err(Error::Failed(
            "the flags change nothing, or contradict each other; give settings such as \
             --backup-schedule, or --backup-rm alone"
                .to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    let request = v1::UpdateVolumesRequest {
        names: names.clone(),
        backup: has_settings.then_some(change),
    };
    let response = daemon.volumes().update_volumes(request).await?;
    context.out.warn(&response.into_inner().warnings);
    names
        .into_iter()
        .try_for_each(|name| context.out.line(name))
}
