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
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Name or id of the service
    #[arg(value_name = "SERVICE")]
    pub service: String,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let Args {
        wait,
        dry_run,
        service,
    } = &args;
    let daemon = context.connect().await?;
    if *dry_run {
        return super::dry_run::roll_back(&daemon, service, context.out).await;
    }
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
