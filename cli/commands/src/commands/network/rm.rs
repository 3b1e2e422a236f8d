//! `muster network rm`.

use tonic::Code;

use crate::{
    commands::removal::{Removal, remove_all},
    context::{BatchOutcome, Context},
    error::Error,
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
    let removals = args.networks.iter().cloned().map(Removal::Network);
    let outcomes = remove_all(removals, &daemon, context.out).await;
    for (network, outcome) in args.networks.iter().zip(outcomes) {
        let outcome = match outcome {
            Ok(()) => context.out.line(network),
            Err(error) if args.force && error.code() == Some(Code::NotFound) => Ok(()),
            Err(error) => Err(error),
        };
        each.note(outcome, context.out)?;
    }
    each.outcome()
}
