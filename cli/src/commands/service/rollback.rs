//! `muster service rollback`.

use muster_proto::v1;

use super::wait_flags::{AcceptedChange, Change, WaitFlags};
use crate::{connect::retry, context::Context, error::Error};

/// Return a service to its previous spec
///
/// This restores the spec from before the last update, including replicas and labels. The
/// --rollback-… flags of the service control the rollout.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service rollback web
  muster service rollback --detach web")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    roll_back(&args.service, &args.wait, context).await
}

pub(super) async fn roll_back(
    service: &str,
    wait: &WaitFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let (before, response) = retry::when_overtaken(async || {
        let before = daemon.service(service).await?;
        let request = v1::RollbackServiceRequest {
            id: before.id.clone(),
            version: before.version,
        };
        let response = daemon.control().rollback_service(request).await?;
        Ok((before, response.into_inner()))
    })
    .await?;
    context.out.warn(&response.warnings);
    context.out.line(service)?;
    wait.wait(
        AcceptedChange::of(&before, Change::Rollback, response.version),
        context,
    )
    .await
}
