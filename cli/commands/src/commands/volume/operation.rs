//! `muster volume move`, `backup`, `restore`, `verify` and `cancel`.
//!
//! Each of the first four asks the leader to begin an operation, and [`progress`] then follows it. The operation runs
//! in the cluster. It continues if the command exits, and `cancel` stops it.

use std::time::Duration;

use muster_proto::{rejection::RejectionReason, v1};
use muster_types::{parse, show};
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use super::{
    is_pinned,
    progress::{self, WaitFlags},
};
use crate::{
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
};

/// Length of a backup's id in lists.
const SHORT_ID_CHARS: usize = 8;
/// Maximum wait for a backup that keeps an operation from beginning.
const BACKUP_TIMEOUT: Duration = Duration::from_hours(1);
const BACKUP_POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args, Clone, Debug)]
pub struct OperationFlags {
    /// Maximum bytes per second while the tasks run, such as 50M
    #[arg(long, value_name = "BYTES", value_parser = parse::memory)]
    pub limit_rate: Option<u64>,
    #[command(flatten)]
    pub wait: WaitFlags,
}

/// Move a volume and its tasks to another node
///
/// The data is copied while the tasks run. Then they stop, the last changes are copied, and they start
/// on the target. Other volumes of these tasks move too. After a failure, the tasks run on the source
/// again. The source keeps its copy for a day, or until `volume prune`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume move shop_db --to host2
  muster volume move --limit-rate 50M shop_db")]
pub struct MoveArgs {
    /// Target node (default: the best one for the volume's tasks)
    #[arg(long, value_name = "NODE")]
    pub to: Option<String>,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

/// Back up volumes now
///
/// The backup is encrypted and deduplicated, and restic can read it. The defaults are the settings
/// below x-muster.backup of the volume. Without such settings, all backups are kept. Other volumes that
/// its tasks write to are backed up at the same moment, if they have the same settings. So are the
/// named volumes that share a node, a store and a method.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume backup shop_db
  muster volume backup shop_db shop_uploads
  muster volume backup --store offsite --method stop --check shop_db
  muster volume backup --command 'pg_dump -U shop' shop_db")]
pub struct BackupArgs {
    /// Backup store (default: the volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    /// How to get consistent data: snapshot, stop, command or live
    ///
    /// snapshot freezes the tasks for the last changes, and gets the files as after a power cut. stop
    /// stops them for that. command stores the output of a command. live reads while the tasks write.
    #[arg(long, value_name = "METHOD")]
    pub method: Option<String>,
    /// Command whose output is the backup; it runs in a task with /bin/sh
    #[arg(long, value_name = "COMMAND")]
    pub command: Option<String>,
    /// Service that runs the command, if several write to the volume
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<String>,
    /// Accept a backup that is far smaller than the one before, and let retention go on
    #[arg(long)]
    pub accept_size: bool,
    /// Backups to keep afterwards, such as daily=7,weekly=4, or all
    #[arg(long, value_name = "COUNTS")]
    pub keep: Option<String>,
    /// Read all backups of the volume back, and prune them
    #[arg(long)]
    pub check: bool,
    /// Leave out the other volumes that its tasks write to
    #[arg(long)]
    pub only: bool,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Names or ids of volumes
    #[arg(required = true, value_name = "VOLUME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub names: Vec<String>,
}

/// Restore volumes from their backups
///
/// The backup is read beside the present data. Then the volume's tasks stop, and start again with the
/// data of the backup. The former data stays on its node until `volume rm --former`. The volume need not
/// exist, and its node may be lost. Volumes that a task writes together are restored together. A dump
/// is first loaded into an empty volume by its restore_command.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume restore shop_db --from latest --node host3
  muster volume restore shop_db --from 4f2a91c0 --as shop_db2
  muster volume restore shop_uploads --path 2027/invoice.pdf")]
pub struct RestoreArgs {
    /// Id from `muster volume backups` of any volume, or latest for the volume's own latest backup
    #[arg(
        long,
        value_name = "BACKUP",
        default_value = "latest",
        value_parser = clap::builder::NonEmptyStringValueParser::new()
    )]
    pub from: String,
    /// Backup store (default: the volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    /// Node for the data (default: the volume's node if it is up)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    /// Create a volume with this name, and leave the original as it is
    #[arg(long = "as", value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub new_name: Option<String>,
    /// Restore only this file or directory, while the tasks run
    ///
    /// The path begins at the root of the volume. What is in its place gets another name beside it.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["command", "service"])]
    pub path: Option<String>,
    /// Command that loads a dump from its standard input (default: the volume's restore_command)
    #[arg(long, value_name = "COMMAND")]
    pub command: Option<String>,
    /// Service that runs the command, if several write to the volume
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<String>,
    /// Leave out the volumes that were backed up together with this one
    #[arg(long)]
    pub only: bool,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Names or ids of volumes; each group is restored once
    #[arg(required = true, value_name = "VOLUME")]
    pub names: Vec<String>,
}

/// Prove that the latest backup of a volume works
///
/// The backup is restored to a scratch volume, and the service's image starts on it without any
/// network. Once its health check passes, the command runs in it. Then everything is removed. The
/// defaults are the settings below x-muster.backup.verify of the volume.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume verify shop_db
  muster volume verify --command 'psql -U shop -c \"select count(*) from orders\"' shop_db")]
pub struct VerifyArgs {
    /// Command that must succeed on the restored data; it runs with /bin/sh
    #[arg(long, value_name = "COMMAND")]
    pub command: Option<String>,
    /// Service whose image runs, if several use the volume
    #[arg(long, value_name = "SERVICE")]
    pub service: Option<String>,
    /// Backup store (default: the volume's, or the only one)
    #[arg(long, value_name = "STORE")]
    pub store: Option<String>,
    /// Node for the scratch volume (default: the volume's node if it is up)
    #[arg(long, value_name = "NODE")]
    pub node: Option<String>,
    #[command(flatten)]
    pub flags: OperationFlags,
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

/// Stop the move, backup, restore or verification of a volume
///
/// The volume keeps its data and its node, and stopped tasks start again.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster volume cancel shop_db")]
pub struct CancelArgs {
    /// Name or id of the volume
    #[arg(value_name = "VOLUME")]
    pub name: String,
}

pub async fn move_volume(args: MoveArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::MoveVolumeRequest {
        name: args.name,
        node: args.to.unwrap_or_default(),
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
    };
    let response = daemon.volumes().move_volume(request).await?;
    progress::follow(&daemon, response.into_inner(), args.flags.wait, context).await
}

pub async fn back_up(args: BackupArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let settings = v1::BackUpVolumeRequest {
        name: String::new(),
        store: args.store.unwrap_or_default(),
        method: args.method,
        command: args.command,
        keep: args.keep,
        checks: args.check,
        is_alone: args.only,
        accepts_size: args.accept_size,
        service: args.service,
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
    };
    if let [name] = args.names.as_slice() {
        let request = v1::BackUpVolumeRequest {
            name: name.clone(),
            ..settings
        };
        let send = || async {
            let response = daemon.volumes().back_up_volume(request.clone()).await;
            response.map_err(Error::from)
        };
        let response = after_running_backup(send, args.flags.wait, context).await?;
        return progress::follow(&daemon, response.into_inner(), args.flags.wait, context).await;
    }
    let request = v1::BackUpVolumesRequest {
        stack: String::new(),
        names: args.names,
        settings: Some(settings),
    };
    back_up_together(request, args.flags.wait, &daemon, context).await
}

/// Sends a request, and repeats it while a backup of one of its volumes is running. With `--detach`, it sends it once.
async fn after_running_backup<T, F: Future<Output = Result<T, Error>>>(
    send: impl Fn() -> F,
    wait: WaitFlags,
    context: &mut Context<'_>,
) -> Result<T, Error> {
    let deadline = Instant::now() + BACKUP_TIMEOUT;
    let mut needs_note = !wait.quiet;
    loop {
        let may_wait = !wait.detach && Instant::now() < deadline;
        match send().await {
            Err(Error::Rejected(status))
                if may_wait
                    && RejectionReason::of(&status) == Some(RejectionReason::BackupRunning) => {}
            outcome => return outcome,
        }
        if std::mem::take(&mut needs_note) {
            context.out.note(format_args!(
                "waiting up to {} for a running backup; `muster volume ls` shows it",
                show::duration(BACKUP_TIMEOUT)
            ));
        }
        tokio::select! {
            () = sleep(BACKUP_POLL_INTERVAL) => {}
            _ = tokio::signal::ctrl_c() => {
                return Err(Error::Failed("interrupted; the running backup continues".to_owned()));
            }
        }
    }
}

/// Begins the backups of one request, and follows them.
pub(crate) async fn back_up_together(
    request: v1::BackUpVolumesRequest,
    wait: WaitFlags,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let send = || async {
        let response = daemon.volumes().back_up_volumes(request.clone()).await;
        response.map_err(Error::from)
    };
    let response = after_running_backup(send, wait, context)
        .await?
        .into_inner();
    context.out.warn(&response.warnings);
    progress::follow_all(daemon, response.operations, wait, context).await
}

pub async fn restore(args: RestoreArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let is_single = args.names.len() == 1;
    let backup_id = (args.from != "latest").then_some(args.from);
    if !is_single && (backup_id.is_some() || args.new_name.is_some()) {
        return Err(Error::Failed(
            "--from and --as are for one volume; restore the others with a command of their own"
                .to_owned(),
        ));
    }
    if !is_single && (args.path.is_some() || args.command.is_some() || args.service.is_some()) {
        return Err(Error::Failed(
            "--path, --command and --service are for one volume; restore the others with a command of their own"
                .to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    let request_template = v1::RestoreVolumeRequest {
        name: String::new(),
        store: args.store.unwrap_or_default(),
        backup_id: backup_id.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        new_name: args.new_name.unwrap_or_default(),
        is_alone: args.only,
        source: String::new(),
        command: args.command,
        service: args.service,
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
    };
    let names = if is_single {
        args.names
    } else {
        resolve_names(&daemon, args.names, &request_template.store).await?
    };
    // Volumes that were backed up together are restored together, so one operation may cover several of the names.
    let mut restored_names = Vec::new();
    let mut batch = BatchOutcome::default();
    for name in names {
        if restored_names.contains(&name) {
            continue;
        }
        let request = v1::RestoreVolumeRequest {
            name,
            ..request_template.clone()
        };
        let send = || begin_restore(&daemon, request.clone(), args.path.as_deref());
        let operation = match after_running_backup(send, args.flags.wait, context).await {
            Ok(operation) => operation,
            Err(error) if is_single => return Err(error),
            Err(error) => {
                batch.note(Err(error), context.out)?;
                continue;
            }
        };
        restored_names.extend_from_slice(&operation.volumes);
        // An interrupted wait stops the whole command, so no further volume is replaced after Ctrl-C.
        let finished = progress::watch(&daemon, operation, args.flags.wait, context).await?;
        if let Some(finished) = finished {
            let outcome = progress::report_result(&finished, context);
            batch.note(outcome, context.out)?;
        }
    }
    batch.outcome()
}

/// Begins a restore. If the volume has no backup with the requested id, it reads that of the volume which has one.
async fn begin_restore(
    daemon: &Daemon,
    request: v1::RestoreVolumeRequest,
    path: Option<&str>,
) -> Result<v1::VolumeOperation, Error> {
    let rejection = match send_restore(daemon, request.clone(), path).await {
        Ok(operation) => return Ok(operation),
        Err(status) => status,
    };
    let may_be_of_another = !request.backup_id.is_empty()
        && request.new_name.is_empty()
        && matches!(rejection.code(), Code::NotFound | Code::FailedPrecondition);
    if may_be_of_another && let Some(source) = find_other_source(daemon, &request).await? {
        let request = v1::RestoreVolumeRequest { source, ..request };
        return Ok(send_restore(daemon, request, path).await?);
    }
    Err(rejection.into())
}

pub(super) async fn send_restore(
    daemon: &Daemon,
    request: v1::RestoreVolumeRequest,
    path: Option<&str>,
) -> Result<v1::VolumeOperation, Status> {
    let response = match path {
        Some(path) => {
            let request = v1::RestoreVolumePathRequest {
                restore: Some(request),
                path: path.to_owned(),
            };
            daemon.volumes().restore_volume_path(request).await?
        }
        None => daemon.volumes().restore_volume(request).await?,
    };
    Ok(response.into_inner())
}

/// Returns the other volume that has the requested backup, unless the request's own volume has it.
///
/// Only an id as the lists show it is looked up, because a shorter prefix could match an unrelated backup.
async fn find_other_source(
    daemon: &Daemon,
    request: &v1::RestoreVolumeRequest,
) -> Result<Option<String>, Error> {
    if request.backup_id.len() < SHORT_ID_CHARS || has_backup(daemon, &request.name, request).await
    {
        return Ok(None);
    }
    for volume in daemon.list_volumes(Vec::new(), false).await? {
        if is_pinned(&volume)
            && volume.name != request.name
            && has_backup(daemon, &volume.name, request).await
        {
            return Ok(Some(volume.name));
        }
    }
    Ok(None)
}

/// Returns whether the volume `name` has the requested backup. A store that cannot be read has none.
async fn has_backup(daemon: &Daemon, name: &str, request: &v1::RestoreVolumeRequest) -> bool {
    let list = v1::ListBackupsRequest {
        name: name.to_owned(),
        store: request.store.clone(),
    };
    let Ok(response) = daemon.volumes().list_backups(list).await else {
        return false;
    };
    let backups = response.into_inner().backups;
    backups
        .iter()
        .any(|backup| backup.id.starts_with(&request.backup_id))
}

/// Returns the name of the volume for each argument, which is a name or an id.
///
/// For an argument that matches no volume of the cluster, the store must be able to list backups. This is checked
/// before the first restore begins, so a command with a mistyped name replaces no data.
async fn resolve_names(
    daemon: &Daemon,
    arguments: Vec<String>,
    store: &str,
) -> Result<Vec<String>, Error> {
    let volumes = daemon.list_volumes(arguments.clone(), false).await?;
    let mut names = Vec::new();
    for argument in arguments {
        if let Some(volume) = volumes.iter().find(|volume| volume.id == argument) {
            names.push(volume.name.clone());
            continue;
        }
        if !volumes.iter().any(|volume| volume.name == argument) {
            let request = v1::ListBackupsRequest {
                name: argument.clone(),
                store: store.to_owned(),
            };
            daemon.volumes().list_backups(request).await?;
        }
        names.push(argument);
    }
    Ok(names)
}

pub async fn verify(args: VerifyArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::VerifyVolumeRequest {
        name: args.name,
        store: args.store.unwrap_or_default(),
        node: args.node.unwrap_or_default(),
        command: args.command,
        service: args.service,
        bytes_per_second: args.flags.limit_rate.unwrap_or_default(),
    };
    let response = daemon.volumes().verify_volume(request).await?;
    progress::follow(&daemon, response.into_inner(), args.flags.wait, context).await
}

pub async fn cancel(args: CancelArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::CancelVolumeOperationRequest { name: args.name };
    let response = daemon.volumes().cancel_volume_operation(request).await?;
    let title = progress::title(response.get_ref());
    context.out.line(format_args!("{title} is cancelled"))
}
