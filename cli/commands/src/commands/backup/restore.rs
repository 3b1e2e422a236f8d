//! `muster restore` makes this host the only manager of a cluster whose state comes from a backup file or a backup
//! store.
//!
//! A file is decrypted here. It is read twice: once to verify all of it, and once to send it. The daemon begins the
//! restore only when the stream of requests closes, and that happens only after the whole file was sent.
//!
//! After the restore, the command lists what the operator has to check or decide. A failure to find that out is
//! ignored, because the cluster is restored in any case.

mod from_store;

use std::{
    fs::File,
    io::{BufReader, Read},
    path::{Path, PathBuf},
};

use muster_proto::v1::{self, LockChange};
use muster_types::{
    node::Role,
    problem::{Problem, ProblemCause, SubjectKind},
    show::counted,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Response;

use super::{
    seal::{Header, OpenError, Opener, Secret},
    secret::SecretFlags,
};
use crate::{
    commands::{dns_zone, join_token, local::engine, unlock_key},
    connect::Daemon,
    context::Context,
    error::Error,
    out::Out,
};

/// Maximum number of messages that wait for the daemon. Each holds up to 64 KiB.
const QUEUE_MAX: usize = 8;

/// Restore a cluster from a backup
///
/// Run it on a host that is in no cluster. The host becomes the only manager, with the services,
/// settings and keys from the backup. Add more managers afterwards.
///
/// Tasks on other nodes keep running. The new manager contacts the nodes at their addresses from
/// the backup, and they continue as part of the cluster. Former managers continue as workers.
///
/// Until one of them returns, or until `muster cluster update --replace-original`, the cluster counts as a
/// rehearsal: its schedules and webhooks rest, and its containers reach nothing outside of their networks.
///
/// The restore is rejected while managers from the backup still run. It cannot detect managers that
/// joined after the backup: stop their daemons first.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster restore cluster.backup
  muster restore --passphrase-file /root/passphrase --advertise-addr 10.0.0.9 cluster.backup
  muster restore --store s3://s3.example.com/bucket/prod --credentials-file s3.env

The command prompts for the passphrase if neither a flag nor MUSTER_PASSPHRASE gives it.")]
pub struct Args {
    #[command(flatten)]
    pub secret: SecretFlags,
    /// Advertised address, as HOST or HOST:PORT
    ///
    /// Other nodes reach this host there. The default is the daemon's --advertise-addr, or else the
    /// host's own address.
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    pub advertise_addr: String,
    /// Restore even if managers from the backup may still run
    ///
    /// Managers that still run lose their role, and the changes that they made since the backup are
    /// lost. Stop managers that joined after the backup yourself.
    #[arg(long)]
    pub force: bool,
    /// Remove the access tokens of the backup, which are otherwise suspended until `muster token confirm`
    #[arg(long)]
    pub revoke_tokens: bool,
    /// A file made by `muster backup`
    #[arg(value_name = "FILE", required_unless_present = "store")]
    pub file: Option<PathBuf>,
    #[command(flatten)]
    pub from_store: from_store::FromStoreFlags,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let (daemon, response) = match &args.file {
        Some(file) => restore_from_file(&args, file, context).await?,
        None => {
            let daemon = connect_and_check(&args, context).await?;
            let response =
                from_store::restore(&args.from_store, settings_request(&args), &daemon, context)
                    .await?;
            (daemon, response)
        }
    };
    print_result(&response, context)?;
    describe_volumes(response.pinned_volumes, response.awaits_nodes, context);
    // The cluster is restored, whatever happens now.
    let lock = daemon
        .change_lock(LockChange::Unspecified, context.out)
        .await;
    if let Ok(Some(key)) = lock {
        unlock_key::print_instructions(&key, context)?;
    }
    engine::warn(&daemon, context).await;
    warn_about_original_cluster(&daemon, context.out).await;
    warn_about_dns_zones(&daemon, context.out).await;
    warn_about_suspended_tokens(&daemon, context.out).await;
    context.out.note(if args.revoke_tokens {
        "the access tokens and join tokens of the backup are revoked"
    } else {
        "the join tokens of the backup are revoked"
    });
    join_token::print_instructions(&daemon, Role::Manager, context).await
}

/// Warns about everything that the restored cluster holds back because the original cluster may still run.
async fn warn_about_original_cluster(daemon: &Daemon, out: &mut Out) {
    let request = v1::ListBackupStoresRequest {};
    let Ok(response) = daemon.volumes().list_backup_stores(request).await else {
        return;
    };
    let response = response.into_inner();
    if response.is_confined {
        warn_about_decision(ProblemCause::ClusterConfined, out);
    }
    if response.avoids_shared_storage {
        out.warn(&[
            "tasks that may write to shared storage wait until another node of the backup returns; \
             if the original cluster is gone for good, run `muster cluster update --replace-original`"
                .to_owned(),
        ]);
    }
    for store in response.stores {
        if store.is_inherited && !store.is_read_only {
            warn_about_decision(ProblemCause::StoreInherited { store: store.name }, out);
        }
    }
}

fn warn_about_decision(cause: ProblemCause, out: &mut Out) {
    let (reason, next_step) = Problem::new(SubjectKind::Cluster, "", cause).reason_and_next_step();
    out.warn(&[format!(
        "this cluster needs a decision: {reason}; {next_step}"
    )]);
}

async fn warn_about_dns_zones(daemon: &Daemon, out: &mut Out) {
    let request = v1::ListDnsZonesRequest {};
    if let Ok(response) = daemon.routes().list_dns_zones(request).await {
        out.warn(&dns_zone::problems(&response.get_ref().zones));
    }
}

async fn warn_about_suspended_tokens(daemon: &Daemon, out: &mut Out) {
    let Ok(response) = daemon.access().list_tokens(v1::ListTokensRequest {}).await else {
        return;
    };
    let suspended_names: Vec<String> = response
        .into_inner()
        .tokens
        .into_iter()
        .filter(|token| token.is_suspended)
        .map(|token| token.name)
        .collect();
    if suspended_names.is_empty() {
        return;
    }
    out.warn(&[format!(
        "these tokens are suspended, because they may have been removed after the backup: {}; run \
         `muster token confirm NAME` or `muster token rm NAME` for each",
        suspended_names.join(", ")
    )]);
}

/// Explains what a restored or recovered state means for its pinned volumes. Tasks wait for the nodes that the state
/// knows, but they cannot wait for hosts that joined later. `muster recover` prints this too.
pub(crate) fn describe_volumes(pinned_volumes: u32, awaits_nodes: bool, context: &mut Context<'_>) {
    if awaits_nodes {
        context.out.note(
            "stopped tasks with pinned volumes wait until every node has reported its copies; start \
             the hosts that you still have, and remove the others with `muster node rm --force NODE`",
        );
    }
    if pinned_volumes > 0 {
        context.out.warn(&[format!(
            "this state has {}, and does not know hosts that joined after it: tasks can start \
             without what was written there; if `muster node ls` lacks a host, join it again",
            counted(pinned_volumes as usize, "pinned volume")
        )]);
    }
}

/// Connects to the daemon, and fails if it would reject a restore with these settings. Nothing is changed yet.
async fn connect_and_check(args: &Args, context: &mut Context<'_>) -> Result<Daemon, Error> {
    let daemon = context.connect().await?;
    let check = v1::RestoreRequest {
        check_only: true,
        ..settings_request(args)
    };
    daemon.local().restore(tokio_stream::once(check)).await?;
    Ok(daemon)
}

async fn restore_from_file(
    args: &Args,
    file: &Path,
    context: &mut Context<'_>,
) -> Result<(Daemon, v1::RestoreResponse), Error> {
    let to_error =
        |error: OpenError| Error::Failed(format!("cannot restore {}: {error}", file.display()));
    let (header, _) = read_header(file).map_err(to_error)?;
    // Run the checks that need no key first. Key derivation from a passphrase is slow on purpose.
    let daemon = connect_and_check(args, context).await?;
    let secret = args
        .secret
        .for_existing_backup(header.kind, context.environment)?;
    verify_file(file, &secret).map_err(to_error)?;

    // The daemon takes a closed queue for the end of the file, and begins the restore. After a read error, the queue
    // must therefore stay open until the call is cancelled. The error carries the sender for that purpose.
    let (queue, messages) = mpsc::channel(QUEUE_MAX);
    let sending = async {
        match send_backup(args, file, &secret, &queue).await {
            Ok(()) => {
                drop(queue);
                Ok(())
            }
            Err(error) => Err((to_error(error), Some(queue))),
        }
    };
    let mut client = daemon.local();
    let restoring = async {
        let response = client.restore(ReceiverStream::new(messages)).await;
        response
            .map(Response::into_inner)
            .map_err(|status| (Error::from(status), None))
    };
    let ((), response) = tokio::try_join!(sending, restoring).map_err(|(error, _queue)| error)?;
    Ok((daemon, response))
}

fn print_result(response: &v1::RestoreResponse, context: &mut Context<'_>) -> Result<(), Error> {
    context.out.line(format_args!(
        "cluster {} is restored from the backup, with {} and {}: this node ({}) is its only \
         manager, at {}",
        response.cluster_id,
        counted(response.services as usize, "service"),
        counted(response.nodes as usize, "node"),
        response.node_id,
        response.advertise_addr,
    ))
}

/// Returns the header of a backup file, and a reader that is positioned after it.
fn read_header(path: &Path) -> Result<(Header, impl Read + use<>), OpenError> {
    let mut file = BufReader::new(File::open(path)?);
    let header = Header::read(&mut file)?;
    Ok((header, file))
}

fn open_backup(path: &Path, secret: &Secret) -> Result<Opener<impl Read + use<>>, OpenError> {
    let (header, file) = read_header(path)?;
    Opener::new(secret, &header, file)
}

/// Decrypts the whole file and discards the content, to find damage before the daemon receives any of it.
fn verify_file(path: &Path, secret: &Secret) -> Result<(), OpenError> {
    let mut opener = open_backup(path, secret)?;
    while opener.next()?.is_some() {}
    Ok(())
}

/// Returns a request with the settings of the command line, and without content.
fn settings_request(args: &Args) -> v1::RestoreRequest {
    v1::RestoreRequest {
        advertise_addr: Some(args.advertise_addr.clone()),
        force: args.force,
        revoke_tokens: args.revoke_tokens,
        ..v1::RestoreRequest::default()
    }
}

/// Sends the settings, and then the decrypted content. If the daemon stops receiving, this returns without an error,
/// because the daemon's response has the reason.
async fn send_backup(
    args: &Args,
    file: &Path,
    secret: &Secret,
    queue: &mpsc::Sender<v1::RestoreRequest>,
) -> Result<(), OpenError> {
    if queue.send(settings_request(args)).await.is_err() {
        return Ok(());
    }
    let mut opener = open_backup(file, secret)?;
    while let Some(bytes) = opener.next()? {
        let request = v1::RestoreRequest {
            bytes,
            ..v1::RestoreRequest::default()
        };
        if queue.send(request).await.is_err() {
            break;
        }
    }
    Ok(())
}
