//! `muster service restart`.

use super::{
    dry_run,
    update::PreparedUpdate,
    wait_flags::{AcceptedChange, Change, WaitFlags},
};
use crate::{
    connect::{Daemon, retry, together},
    context::Context,
    error::Error,
};

/// Replace the tasks of services with new ones
///
/// Each service restarts in a rollout, as with `service update --force`. The next one begins when that is complete, and
/// does not begin if it fails. Files outside of volumes are lost with their task. A job runs again,
/// and a stopped service starts.
///
/// A restart counts as an update, so `service rollback` then no longer returns to the version before it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster service restart web
  muster service restart shop_db shop_api
  muster service restart --dry-run web")]
pub struct Args {
    #[command(flatten)]
    pub wait: WaitFlags,
    /// Show what would happen to tasks, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Names or ids of services
    #[arg(required = true, value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    // A typo in one name restarts nothing.
    let mut ids: Vec<String> = Vec::new();
    let services = together(args.services.iter().map(|name| daemon.service(name))).await;
    for (name, service) in args.services.iter().zip(services) {
        let service = service?;
        if service.spec.mode.replicas() == Some(0) {
            return Err(Error::Failed(format!(
                "nothing was restarted: service {name} has no replicas; start it with \
                 `muster service scale {name}=1`"
            )));
        }
        if !ids.contains(&service.id) {
            ids.push(service.id);
        }
    }
    if args.dry_run {
        let prepare_all = async || {
            let mut updates = Vec::new();
            for id in &ids {
                updates.push(prepare(&daemon, id).await?);
            }
            Ok(updates)
        };
        return dry_run::update(&daemon, prepare_all, context.out).await;
    }
    for id in &ids {
        let restart = async || prepare(&daemon, id).await?.send(&daemon).await;
        let (update, response) = retry::when_overtaken(restart).await?;
        context.out.warn(&response.warnings);
        context.out.line(&update.before.spec.name)?;
        let accepted = AcceptedChange::of(&update.before, Change::Spec, response.version);
        args.wait.wait(accepted, context).await?;
    }
    Ok(())
}

async fn prepare(daemon: &Daemon, id: &str) -> Result<PreparedUpdate, Error> {
    let before = daemon.service(id).await?;
    let mut spec = before.spec.clone();
    spec.start();
    spec.task.force_update += 1;
    Ok(PreparedUpdate {
        request: Some(PreparedUpdate::request(&before, &spec)),
        before,
        warnings: Vec::new(),
    })
}
