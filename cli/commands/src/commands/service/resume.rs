//! `muster service resume`.

use super::{
    steer::{RolloutAction, steer},
    wait_flags::{AcceptedChange, Change, WaitFlags},
};
use crate::{context::Context, error::Error};

/// Resume a paused update or rollback
///
/// A rollout that was paused by hand continues where it stopped. A rollout that paused after
/// failures starts to count failures from zero. To continue an update that is paused after its
/// canaries, use `muster service promote`.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service resume web
  muster service resume --detach web")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let (before, version) = steer(&args.service, RolloutAction::Resume, context).await?;
    // The existing rollout continues, so it is the one to wait for.
    let goes_back = before
        .rollout
        .as_ref()
        .is_some_and(|rollout| rollout.state.is_rollback());
    let change = if goes_back {
        Change::Rollback
    } else {
        Change::Spec
    };
    let accepted = AcceptedChange {
        rollout_before: None,
        ..AcceptedChange::of(&before, change, version)
    };
    args.wait.wait(accepted, context).await
}
