//! The commands below `muster backup-store`. A store is a bucket at S3 or a directory. It receives the backups of
//! volumes and of the cluster's state.
//!
//! Unless the user gives a password for a new store, this module generates one and prints it once. It prints the
//! password whenever the store may have been created, even if the response is lost, because no backup can be read
//! without it.

use std::path::{Path, PathBuf};

use clap::Subcommand;
use muster_proto::v1;
use muster_types::{parse, time::Timestamp};
use rand::distr::{Alphanumeric, SampleString};
use tonic::Code;

use crate::{
    commands::volume::{
        backups,
        progress::{self, WaitFlags},
    },
    context::Context,
    environment::CommandEnvironment,
    error::Error,
    format::list::{Column, List, ListFlags},
};

/// Length of a generated password, which has 190 bits.
const PASSWORD_CHARS: usize = 32;
/// Maximum size of a file with a password or with credentials.
const FILE_BYTES_MAX: usize = 64 << 10;

/// Each command's help is on its arguments.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    Add(AddArgs),
    Backup(BackupArgs),
    #[command(visible_alias = "list")]
    Ls(LsArgs),
    #[command(visible_alias = "remove")]
    Rm(RmArgs),
    Update(UpdateArgs),
}

#[derive(clap::Args, Clone, Debug)]
pub struct StoreFlags {
    /// Secret with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…
    #[arg(long, value_name = "SECRET")]
    pub credentials: Option<String>,
    /// File with the store's password in its first line
    #[arg(long, value_name = "FILE")]
    pub password_file: Option<PathBuf>,
    /// When to back up the cluster's state, such as "0 3 * * *"
    #[arg(long, value_name = "CRON")]
    pub schedule: Option<String>,
    /// Time zone of the schedule, such as Europe/Berlin
    #[arg(long, value_name = "ZONE")]
    pub time_zone: Option<String>,
    /// Backups of the cluster's state to keep, such as daily=7,weekly=4
    #[arg(long, value_name = "COUNTS")]
    pub keep: Option<String>,
    /// Only restore from the store, such as that of another cluster
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub read_only: Option<bool>,
}

/// Add a place for backups: a bucket at S3, or a directory
///
/// The command prints a new password once, unless --password-file gives one. Keep it outside of the
/// cluster: with it and the store, `muster restore --store` brings back a cluster that is lost.
///
/// The cluster's state goes to the store at once and then every hour, with the retention
/// hourly=24,daily=7,weekly=4. A directory must be mounted on every node.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup-store add offsite s3://s3.example.com/bucket/prod --credentials s3-keys
  muster backup-store add nas /mnt/backups
  muster backup-store add prod /mnt/prod-backups --read-only --password-file prod.password")]
pub struct AddArgs {
    #[command(flatten)]
    pub flags: StoreFlags,
    /// Name of the store
    #[arg(value_name = "STORE")]
    pub name: String,
    /// s3://HOST/BUCKET/PREFIX, s3+http://HOST/BUCKET/PREFIX or an absolute path
    #[arg(value_name = "URL")]
    pub url: String,
}

/// Change a store's URL, credentials or schedule
///
/// It moves no backups, and changes no password: --password-file gives the one that the store has.
///
/// After `muster restore`, a store gets no scheduled backups and nothing is removed from it, because the
/// original cluster may still use it. Decide with --replace-original, or with --read-only for a rehearsal.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup-store update --schedule '*/15 * * * *' offsite
  muster backup-store update --replace-original offsite")]
pub struct UpdateArgs {
    /// New URL of the store
    #[arg(long, value_name = "URL")]
    pub url: Option<String>,
    /// This cluster was restored, and the original is gone for good: continue its backups and their retention
    #[arg(long)]
    pub replace_original: bool,
    #[command(flatten)]
    pub flags: StoreFlags,
    /// Name of the store
    #[arg(value_name = "STORE")]
    pub name: String,
}

/// Back up the cluster's state to a store now
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup-store backup offsite")]
pub struct BackupArgs {
    /// Read all backups of the state back, and prune them
    #[arg(long)]
    pub check: bool,
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name of the store
    #[arg(value_name = "STORE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub name: String,
}

/// List the stores, with the last backup of the cluster's state in each
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup-store ls")]
pub struct LsArgs {
    #[command(flatten)]
    pub shape: ListFlags,
}

/// Remove a store from the cluster
///
/// Its backups stay. Only the password that you have kept opens them afterwards.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster backup-store rm offsite")]
pub struct RmArgs {
    /// Name of the store
    #[arg(value_name = "STORE")]
    pub name: String,
}

const COLUMNS: &[Column] = &[
    Column::new("Name", "NAME"),
    Column::new("URL", "URL"),
    Column::new("Schedule", "SCHEDULE"),
    Column::new("Backup", "BACKUP OF THE STATE"),
    Column::new("Access", "ACCESS"),
    Column::on_request("NextAt", "NEXT AT"),
    Column::on_request("Keep", "KEEP"),
    Column::on_request("Credentials", "CREDENTIALS"),
    Column::on_request("KeyDirectory", "KEY DIRECTORY"),
];

pub async fn run(command: Command, context: &mut Context<'_>) -> Result<(), Error> {
    match command {
        Command::Add(args) => add(args, context).await,
        Command::Update(args) => update(args, context).await,
        Command::Backup(args) => back_up_state(args, context).await,
        Command::Ls(args) => list(args, context).await,
        Command::Rm(args) => remove(args, context).await,
    }
}

async fn add(args: AddArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let request = v1::PutBackupStoreRequest {
        name: args.name,
        url: Some(args.url),
        ..Default::default()
    };
    put_store(request, args.flags, context).await
}

async fn update(args: UpdateArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let read_only = ("--read-only", args.flags.read_only == Some(true));
    crate::flags::apart(("--replace-original", args.replace_original), &[read_only])?;
    let request = v1::PutBackupStoreRequest {
        name: args.name,
        url: args.url,
        is_update: true,
        replaces_original: args.replace_original,
        ..Default::default()
    };
    put_store(request, args.flags, context).await
}

async fn back_up_state(args: BackupArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    // A request without the name of a volume backs up the cluster's state.
    let request = v1::BackUpVolumeRequest {
        store: args.name,
        checks: args.check,
        ..Default::default()
    };
    let response = daemon.volumes().back_up_volume(request).await?;
    progress::follow(&daemon, response.into_inner(), args.wait, context).await
}

async fn list(args: LsArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::ListBackupStoresRequest {};
    let response = daemon.volumes().list_backup_stores(request).await?;
    let now = context.environment.now();
    let stores = response.into_inner().stores;
    let rows = stores.iter().map(|store| row(store.clone(), now));
    let backup_times = stores
        .iter()
        .map(|store| store.state.as_ref()?.succeeded_at);
    let list = List::new(COLUMNS, rows.collect()).with_unix_times("Backup", backup_times);
    args.shape.print(&list, context.out)
}

fn row(store: v1::list_backup_stores_response::Store, now: Timestamp) -> Vec<String> {
    let age = backups::age(store.state.as_ref(), now);
    let state_backup = store.state.unwrap_or_default();
    let next_at = match state_backup.next_at {
        Some(millis) => Timestamp::from_millis(millis).to_string(),
        None => String::new(),
    };
    let access = if store.is_read_only {
        "read-only"
    } else if store.is_inherited {
        "undecided"
    } else {
        "read-write"
    };
    vec![
        store.name,
        store.url,
        state_backup.schedule,
        age,
        access.to_owned(),
        next_at,
        state_backup.keep,
        store.credentials,
        store.key_directory,
    ]
}

async fn remove(args: RmArgs, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let request = v1::DeleteBackupStoreRequest {
        name: args.name.clone(),
    };
    daemon.volumes().delete_backup_store(request).await?;
    context.out.line(args.name)
}

/// Completes the request of `add` or `update` from the flags, and sends it. Prints the generated password if there is
/// one, and otherwise the store's name.
async fn put_store(
    request: v1::PutBackupStoreRequest,
    flags: StoreFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let StoreFlags {
        credentials,
        password_file,
        schedule,
        time_zone,
        keep,
        read_only,
    } = flags;
    let name = request.name.clone();
    let is_update = request.is_update;
    if read_only == Some(true) && !is_update && password_file.is_none() {
        return Err(Error::Usage(
            "a read-only store has a password already; give it with --password-file".to_owned(),
        ));
    }
    let mut generated_password = None;
    let password = match password_file {
        Some(path) => Some(read_password(&path, context.environment)?),
        None if is_update => None,
        None => {
            generated_password = Some(new_password());
            generated_password.clone()
        }
    };
    let secrets = password.map(|password| v1::StoreSecrets {
        password,
        ..Default::default()
    });
    let request = v1::PutBackupStoreRequest {
        credentials,
        secrets,
        schedule,
        time_zone,
        keep,
        is_read_only: read_only,
        ..request
    };
    let daemon = context.connect().await?;
    let response = daemon.volumes().put_backup_store(request).await;
    if let Err(status) = &response
        && !is_definite_rejection(status.code())
        && let Some(password) = &generated_password
    {
        context
            .out
            .note("the store may have been created all the same, with this password:");
        context.out.line(password)?;
    }
    context.out.warn(&response?.into_inner().warnings);
    if generated_password.is_some() {
        context.out.note(format_args!(
            "store {name} is added; keep its password outside of the cluster, because it is shown \
             only once:"
        ));
    }
    context.out.line(generated_password.unwrap_or(name))
}

/// Returns whether an error with this code proves that the leader has not created the store.
fn is_definite_rejection(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::AlreadyExists
            | Code::PermissionDenied
    )
}

/// Returns a random password for a store.
pub(crate) fn new_password() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS)
}

pub(super) fn read_small_file(
    path: &Path,
    environment: &dyn CommandEnvironment,
) -> Result<Vec<u8>, Error> {
    let bytes = environment.read_at_most(path, FILE_BYTES_MAX);
    bytes.map_err(|error| {
        Error::Failed(format!(
            "cannot read {}: {error}; check the path",
            path.display()
        ))
    })
}

/// Reads the password from the first line of a file. A byte order mark and white space around the password are ignored,
/// as in restic.
pub(super) fn read_password(
    path: &Path,
    environment: &dyn CommandEnvironment,
) -> Result<String, Error> {
    let text = parse::decode(&read_small_file(path, environment)?)
        .map_err(|error| Error::Failed(format!("cannot read {}: {error}", path.display())))?;
    let line = text.trim().lines().next();
    line.map(|line| line.trim().to_owned()).ok_or_else(|| {
        Error::Failed(format!(
            "{} is empty; write the password into its first line",
            path.display()
        ))
    })
}
