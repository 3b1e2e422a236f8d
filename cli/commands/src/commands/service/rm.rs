//! `muster service rm`.

use muster_proto::v1;

use crate::{
    connect::{Daemon, together},
    context::{BatchOutcome, Context},
    error::Error,
    wait::routes::ClosedRoutes,
};

/// Remove services and their containers
///
/// The name and the published ports are free at once. The containers stop in the background, each
/// within its stop grace period. Volumes are kept.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service rm web
  muster service rm web worker")]
pub struct Args {
    /// Names or ids of services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let closed = ClosedRoutes::read(&daemon).await;
    let mut each = BatchOutcome::default();
    let outcomes = together(args.services.iter().map(|service| remove(&daemon, service))).await;
    for (service, outcome) in args.services.iter().zip(outcomes) {
        let outcome = outcome.and_then(|()| context.out.line(service));
        each.note(outcome, context.out)?;
    }
    closed.warn_of_new(&daemon, context.out).await;
    each.outcome()
}

async fn remove(daemon: &Daemon, service: &str) -> Result<(), Error> {
    let id = daemon.service(service).await?.id;
    daemon
        .control()
        .remove_service(v1::RemoveServiceRequest { id })
        .await?;
    Ok(())
}
