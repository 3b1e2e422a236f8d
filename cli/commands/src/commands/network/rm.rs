//! `muster network rm`.

use muster_proto::v1;
use tonic::Code;

use crate::{
    connect::{Daemon, retry},
    context::{BatchOutcome, Context},
    error::Error,
    out::Out,
};

/// Remove networks
///
/// A network that a service uses is not removed. If its last tasks are still stopping, the command
/// waits for them, up to 20s.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster network rm app
  muster service rm web && muster network rm app")]
pub struct Args {
    /// Do not fail if a network does not exist
    #[arg(short, long)]
    pub force: bool,
    /// Names or ids of networks
    #[arg(required = true, value_name = "NETWORK")]
    pub networks: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut each = BatchOutcome::default();
    for network in &args.networks {
        let outcome = match remove(&daemon, network, context.out).await {
            Ok(()) => context.out.line(network),
            Err(error) if args.force && error.code() == Some(Code::NotFound) => Ok(()),
            Err(error) => Err(error),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}

/// Removes a network once its last tasks have stopped.
pub(crate) async fn remove(daemon: &Daemon, network: &str, out: &mut Out) -> Result<(), Error> {
    let request = v1::RemoveNetworkRequest {
        network: network.to_owned(),
    };
    let object = format!("network {network}");
    retry::when_tasks_have_stopped(&object, out, async || {
        daemon
            .control()
            .remove_network(request.clone())
            .await
            .map(drop)
    })
    .await
}
