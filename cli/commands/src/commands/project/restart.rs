//! `muster restart` replaces the tasks of a project's services, in the order of [`start`](super::start).

use super::{
    ProjectFlags,
    names::ServiceNames,
    start::{StartMode, start_in_order, startable},
    stop::TimeoutFlag,
};
use crate::{context::Context, error::Error, view::ServiceView};

/// Replace the tasks of the project's services with new ones
///
/// Each service restarts in a rollout, after those that it depends on. A stopped service starts, and a job without a
/// schedule runs again. Files outside of volumes are lost with their task. With --timeout, all tasks of a service stop
/// before the new ones start.
///
/// The services keep their deployed settings; `muster up` applies changes of the files.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster restart
  muster restart web worker")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show what would be restarted, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub timeout: TimeoutFlag,
    /// Do not restart the services that depend on these with restart: true
    #[arg(long)]
    pub no_deps: bool,
    /// Services to restart, like web or shop_web (default: all of the active profiles)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let names = ServiceNames::read(&args.project, &daemon, context).await?;
    let mut services = startable(&names, &args.services, context)?;
    while !args.no_deps
        && let Some(dependant) = next_dependant(&names, &services)
    {
        services.push(dependant);
    }
    start_in_order(
        &names,
        services,
        StartMode::Restart(args.timeout.duration()),
        args.dry_run,
        &daemon,
        context,
    )
    .await
}

/// Returns a further service that restarts with one of these. A stopped one stays stopped.
fn next_dependant<'a>(
    names: &'a ServiceNames,
    services: &[&ServiceView],
) -> Option<&'a ServiceView> {
    let project = names.project()?;
    names.of_project().find(|candidate| {
        !candidate.spec.is_stopped()
            && services.iter().all(|service| service.id != candidate.id)
            && services
                .iter()
                .any(|service| project.restarts_with(&candidate.spec.name, &service.spec.name))
    })
}
