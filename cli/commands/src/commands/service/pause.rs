//! `muster service pause`.

use super::steer::{RolloutAction, steer};
use crate::{context::Context, error::Error};

/// Pause a service's update or rollback
///
/// Slots that were already replaced keep their new task, and the others keep their old one, until
/// `muster service resume`. The counts of finished and failed slots are kept.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service pause web")]
pub struct Args {
    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    steer(&args.service, RolloutAction::Pause, context)
        .await
        .map(drop)
}
