//! `muster restore`.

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
    commands::{join_token, local::engine, unlock_key},
    connect::Daemon,
    context::Context,
    error::Error,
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
        Some(file) => from_file(&args, file, context).await?,
        None => {
            let daemon = connect(&args, context).await?;
            let response =
                from_store::restore(&args.from_store, settings(&args), &daemon, context).await?;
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
    let listed = daemon
        .volumes()
        .list_backup_stores(v1::ListBackupStoresRequest {})
        .await;
    let listed = listed.map(Response::into_inner).unwrap_or_default();
    if listed.is_confined {
        warn_of_decision(ProblemCause::ClusterConfined, context);
    }
    if listed.avoids_shared_storage {
        context.out.warn(&[
            "tasks that may write to shared storage wait until another node of the backup returns; \
             if the original cluster is gone for good, run `muster cluster update --replace-original`"
                .to_owned(),
        ]);
    }
    for store in listed
        .stores
        .into_iter()
        .filter(|store| store.is_inherited && !store.is_read_only)
    {
        warn_of_decision(ProblemCause::StoreInherited { store: store.name }, context);
    }
    if let Ok(listed) = daemon
        .routes()
        .list_dns_zones(v1::ListDnsZonesRequest {})
        .await
    {
        context.out.warn(&crate::commands::dns_zone::problems(
            &listed.get_ref().zones,
        ));
    }
    if let Ok(listed) = daemon.access().list_tokens(v1::ListTokensRequest {}).await
        && let names @ [_, ..] = &listed
            .into_inner()
            .tokens
            .into_iter()
            .filter(|token| token.is_suspended)
            .map(|token| token.name)
            .collect::<Vec<_>>()[..]
    {
        context.out.warn(&[format!(
            "these tokens are suspended, because they may have been removed after the backup: {}; run \
             `muster token confirm` or `muster token rm` for each",
            names.join(", ")
        )]);
    }
    context.out.note(if args.revoke_tokens {
        "the access tokens and join tokens of the backup are revoked"
    } else {
        "the join tokens of the backup are revoked"
    });
    join_token::print_instructions(&daemon, Role::Manager, context).await
}

fn warn_of_decision(cause: ProblemCause, context: &mut Context<'_>) {
    let (reason, next_step) = Problem::new(SubjectKind::Cluster, "", cause).reason_and_next_step();
    context.out.warn(&[format!(
        "this cluster needs a decision: {reason}; {next_step}"
    )]);
}

/// Says which data a restored or recovered state waits for, and which it cannot wait for.
pub(crate) fn describe_volumes(pinned: u32, awaits_nodes: bool, context: &mut Context<'_>) {
    if awaits_nodes {
        context.out.note(
            "stopped tasks with pinned volumes wait until every node has reported its copies; start \
             the hosts that you still have, and remove the others with `muster node rm --force`",
        );
    }
    if pinned > 0 {
        context.out.warn(&[format!(
            "this state has {}, and does not know hosts that joined after it: tasks can start \
             without what was written there; if `muster node ls` lacks a host, join it again",
            counted(pinned as usize, "pinned volume")
        )]);
    }
}

/// Connects to a daemon that can restore with these settings.
async fn connect(args: &Args, context: &mut Context<'_>) -> Result<Daemon, Error> {
    let daemon = context.connect().await?;
    let check = v1::RestoreRequest {
        check_only: true,
        ..settings(args)
    };
    daemon.local().restore(tokio_stream::once(check)).await?;
    Ok(daemon)
}

async fn from_file(
    args: &Args,
    file: &Path,
    context: &mut Context<'_>,
) -> Result<(Daemon, v1::RestoreResponse), Error> {
    let rejected =
        |error: OpenError| Error::Failed(format!("cannot restore {}: {error}", file.display()));
    let (header, _) = open(file).map_err(rejected)?;
    // Run the checks that need no key first. Key derivation from a passphrase is slow on purpose.
    let daemon = connect(args, context).await?;
    let secret = args.secret.recall(header.kind, context.environment)?;
    // Verify the whole file before the daemon receives any of it.
    let mut opener = opener(file, &secret).map_err(rejected)?;
    while opener.next().map_err(rejected)?.is_some() {}

    let (queue, messages) = mpsc::channel(QUEUE_MAX);
    let sending = async {
        match send(args, file, &secret, &queue).await {
            // The closed queue signals to the daemon that the file is complete, so the daemon
            // starts the restore.
            Ok(()) => {
                drop(queue);
                Ok(())
            }
            Err(error) => Err((rejected(error), Some(queue))),
        }
    };
    let mut local = daemon.local();
    let restoring = async {
        let response = local.restore(ReceiverStream::new(messages)).await;
        response
            .map(Response::into_inner)
            .map_err(|status| (Error::from(status), None))
    };
    let ((), response) = tokio::try_join!(sending, restoring).map_err(|(error, _)| error)?;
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

fn open(path: &Path) -> Result<(Header, impl Read + use<>), OpenError> {
    let mut file = BufReader::new(File::open(path)?);
    let header = Header::read(&mut file)?;
    Ok((header, file))
}

fn opener(path: &Path, secret: &Secret) -> Result<Opener<impl Read + use<>>, OpenError> {
    let (header, file) = open(path)?;
    Opener::new(secret, &header, file)
}

fn settings(args: &Args) -> v1::RestoreRequest {
    v1::RestoreRequest {
        advertise_addr: Some(args.advertise_addr.clone()),
        force: args.force,
        revoke_tokens: args.revoke_tokens,
        ..v1::RestoreRequest::default()
    }
}

/// Sends the settings, then the content.
async fn send(
    args: &Args,
    file: &Path,
    secret: &Secret,
    queue: &mpsc::Sender<v1::RestoreRequest>,
) -> Result<(), OpenError> {
    if queue.send(settings(args)).await.is_err() {
        return Ok(());
    }
    let mut opener = opener(file, secret)?;
    while let Some(bytes) = opener.next()? {
        if queue
            .send(v1::RestoreRequest {
                bytes,
                ..v1::RestoreRequest::default()
            })
            .await
            .is_err()
        {
            break;
        }
    }
    Ok(())
}
