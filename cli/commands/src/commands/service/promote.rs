//! `muster service promote`.

use super::{
    steer::{RolloutAction, steer},
    wait_flags::{AcceptedChange, Change, WaitFlags},
};
use crate::{context::Context, error::Error};

/// Continue an update that is paused after its canaries
///
/// The canaries (--canary of `service create` and `service update`) run the new version and have
/// passed the monitor window. This command lets the update replace the other slots too. To return
/// to the previous version instead, use `muster service rollback`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service promote web
  muster service promote --detach web")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let (before, version) = steer(&args.service, RolloutAction::Promote, context).await?;
    // The existing update continues, so it is the one to wait for.
    let accepted = AcceptedChange {
        rollout_before: None,
        ..AcceptedChange::of(&before, Change::Spec, version)
    };
    args.wait.wait(accepted, context).await
}
