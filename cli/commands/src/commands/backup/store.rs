//! `muster backup-store …`.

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
        Command::Add(args) => {
            let request = v1::PutBackupStoreRequest {
                name: args.name,
                url: Some(args.url),
                ..Default::default()
            };
            put(request, args.flags, context).await
        }
        Command::Update(args) => {
            let read_only = ("--read-only", args.flags.read_only == Some(true));
            crate::flags::apart(("--replace-original", args.replace_original), &[read_only])?;
            let request = v1::PutBackupStoreRequest {
                name: args.name,
                url: args.url,
                is_update: true,
                replaces_original: args.replace_original,
                ..Default::default()
            };
            put(request, args.flags, context).await
        }
        Command::Backup(args) => {
            let daemon = context.connect().await?;
            let request = v1::BackUpVolumeRequest {
                store: args.name,
                checks: args.check,
                ..Default::default()
            };
            let begun = daemon.volumes().back_up_volume(request).await?;
            progress::follow(&daemon, begun.into_inner(), args.wait, context).await
        }
        Command::Ls(args) => {
            let listed = context
                .connect()
                .await?
                .volumes()
                .list_backup_stores(v1::ListBackupStoresRequest {})
                .await?;
            let now = context.environment.now();
            let rows = listed.into_inner().stores.into_iter().map(|store| {
                let age = backups::age(store.state.as_ref(), now);
                let state = store.state.unwrap_or_default();
                let next = state
                    .next_at
                    .map(|at| Timestamp::from_millis(at).to_string());
                vec![
                    store.name,
                    store.url,
                    state.schedule,
                    age,
                    match (store.is_read_only, store.is_inherited) {
                        (true, _) => "read-only",
                        (false, true) => "undecided",
                        (false, false) => "read-write",
                    }
                    .to_owned(),
                    next.unwrap_or_default(),
                    state.keep,
                    store.credentials,
                    store.key_directory,
                ]
            });
            args.shape
                .print(&List::new(COLUMNS, rows.collect()), context.out)
        }
        Command::Rm(RmArgs { name }) => {
            let request = v1::DeleteBackupStoreRequest { name: name.clone() };
            context
                .connect()
                .await?
                .volumes()
                .delete_backup_store(request)
                .await?;
            context.out.line(name)
        }
    }
}

async fn put(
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
    let given = password_file
        .map(|path| read_password(&path, context.environment))
        .transpose()?;
    let generated = (given.is_none() && !is_update).then(new_password);
    let secrets = given
        .or(generated.clone())
        .map(|password| v1::StoreSecrets {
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
    let is_rejected = |code| {
        matches!(
            code,
            Code::InvalidArgument
                | Code::FailedPrecondition
                | Code::AlreadyExists
                | Code::PermissionDenied
        )
    };
    if let (Err(status), Some(password)) = (&response, &generated)
        && !is_rejected(status.code())
    {
        context
            .out
            .note("the store may have been created all the same, with this password:");
        context.out.line(password)?;
    }
    context.out.warn(&response?.into_inner().warnings);
    if generated.is_some() {
        context.out.note(format_args!(
            "store {name} is added; keep its password outside of the cluster, because it is shown \
             only once:"
        ));
    }
    context.out.line(generated.unwrap_or(name))
}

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

/// Ignores a byte order mark and surrounding white space, as restic does.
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
