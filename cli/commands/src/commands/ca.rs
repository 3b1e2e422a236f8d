//! `muster ca`: the certificate authority that every node trusts.

use std::time::Duration;

use muster_proto::v1;
use muster_types::show::counted;
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    format::{
        flag::{self, Format},
        object,
    },
    out::Out,
};

/// Show or replace the root certificate of the cluster
///
/// Prints the root certificates that nodes trust, in PEM format. There are two during a rotation,
/// and its progress is printed to stderr.
#[derive(clap::Args, Clone, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    after_help = "Examples:
  muster ca > root.pem
  muster ca --format '{{.Digest}}'
  muster ca rotate"
)]
pub struct Args {
    /// Output format: json or a template; see --help
    #[arg(long, value_name = "FORMAT", default_value = "table", long_help = flag::HELP)]
    pub format: Format,
    #[command(subcommand)]
    pub command: Option<Command>,
}

#[derive(Clone, Debug, clap::Subcommand)]
pub enum Command {
    Rotate(RotateArgs),
}

/// Replace the root certificate and renew the certificates of all nodes
///
/// Nodes trust the old root until every node has a certificate from the new one, so nothing is
/// interrupted. The command shows which nodes are missing. If a node is down, the rotation stays
/// open until the node returns or is removed with `muster node rm`.
///
/// All earlier join tokens stop working at once. `muster join-token` prints new ones.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster ca rotate
  muster ca rotate --detach")]
pub struct RotateArgs {
    /// Return immediately instead of waiting for the rotation
    #[arg(short, long)]
    pub detach: bool,
}

/// Delay between two requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum time without a response. A leader election or a daemon restart takes much less.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    match args.command {
        Some(Command::Rotate(rotate)) => return self::rotate(&rotate, &daemon, context).await,
        None => {}
    }
    let status = query(&daemon, RotationRequest::Inspect).await?;
    match &args.format {
        Format::Json => context.out.line(object::compact(view(&status))),
        Format::Template(template) => context
            .out
            .line(object::rendered(template, &view(&status))?),
        Format::Table => {
            context.out.bytes(status.roots_pem.concat().as_bytes())?;
            context
                .out
                .note(format_args!("digest {}", status.root_digest));
            if status.rotating {
                context.out.note(progress(&status));
            }
            Ok(())
        }
        Format::TableOf(_) => Err(flag::no_table("ca")),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RotationRequest {
    Inspect,
    Begin,
}

async fn query(daemon: &Daemon, intent: RotationRequest) -> Result<v1::RotateCaResponse, Error> {
    let request = v1::RotateCaRequest {
        begin: intent == RotationRequest::Begin,
    };
    Ok(daemon.control().rotate_ca(request).await?.into_inner())
}

fn view(status: &v1::RotateCaResponse) -> Value {
    json!({
        "Digest": status.root_digest,
        "PreviousDigest": status.previous_digest,
        "Rotating": status.rotating,
        "WaitingFor": status.waiting_for,
        "Nodes": status.nodes,
        "Roots": status.roots_pem,
    })
}

fn progress(status: &v1::RotateCaResponse) -> String {
    match status.waiting_for.len() {
        0 => "rotating: every node has a certificate from the new root".to_owned(),
        waiting => format!(
            "rotating: {waiting} of {} without a certificate from the new root: {}",
            counted(status.nodes as usize, "node"),
            status.waiting_for.join(", ")
        ),
    }
}

async fn rotate(
    args: &RotateArgs,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let before = query(daemon, RotationRequest::Inspect).await?;
    let begun = if before.rotating {
        context
            .out
            .note("a rotation is in progress already; no new one was started");
        before
    } else {
        query(daemon, RotationRequest::Begin).await?
    };
    context.out.line(&begun.root_digest)?;
    context.out.flush()?;
    context.out.note(
        "all earlier join tokens are void; `muster join-token worker` and \
         `muster join-token manager` print new ones",
    );
    if args.detach {
        return Ok(());
    }
    tokio::select! {
        outcome = follow(begun, daemon, context.out) => outcome,
        _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(
            "the rotation continues in the background; `muster ca` shows its progress".to_owned(),
        )),
    }
}

async fn follow(
    mut status: v1::RotateCaResponse,
    daemon: &Daemon,
    out: &mut Out,
) -> Result<(), Error> {
    let mut shown = String::new();
    let mut last_response = Instant::now();
    while status.rotating {
        let progress = progress(&status);
        if progress != shown {
            out.note(&progress);
            shown = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        match query(daemon, RotationRequest::Inspect).await {
            Ok(next) => {
                status = next;
                last_response = Instant::now();
            }
            Err(error) if error.is_passing() && last_response.elapsed() < RETRY_TIMEOUT => {}
            Err(error) => return Err(error),
        }
    }
    out.note("every node has a certificate from the new root; the old root is no longer trusted");
    Ok(())
}
