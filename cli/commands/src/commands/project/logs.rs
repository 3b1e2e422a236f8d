//! `muster logs` is `muster stack logs` for the current project, with the flags of `docker compose logs`.

use muster_proto::v1;
use muster_types::{service::REPLICAS_MAX, stack::owner};

use super::{
    ProjectFlags,
    names::{ServiceNames, not_deployed},
};
use crate::{
    commands::service::logs::{self, LogFlags},
    connect::Daemon,
    context::Context,
    error::Error,
    flags,
};

/// Show the logs of the project's services in order of time
///
/// The logs are those of the current tasks. A service that has crashed, completed or been stopped shows its last task.
/// Both streams of the containers go to stdout. Ctrl-C stops --follow.
#[derive(clap::Args, Clone, Debug)]
#[command(mut_arg("file", |file| file.short(None)))]
#[command(after_help = "Examples:
  muster logs
  muster logs -f --tail 20 web db
  muster -f production.yml logs --since 10m web")]
pub struct Args {
    #[command(flatten)]
    pub flags: LogFlags,
    /// Also show earlier tasks and migrations; --since, --until and --search imply it
    #[arg(short, long)]
    pub all: bool,
    /// Show only the replica in this slot, of one service
    #[arg(long, value_name = "N", value_parser = flags::whole(1..=REPLICAS_MAX))]
    pub index: Option<u32>,
    /// Add no colors, which is the default
    #[arg(long, hide = true)]
    pub no_color: bool,
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Services to show, like web or shop_web, or one task, like web.2 (default: all)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(mut args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    args.flags.check()?;
    args.flags.merges_streams = true;
    if args.index.is_some() && args.services.len() != 1 {
        return Err(Error::Usage(
            "--index chooses a replica of one service; name exactly one".to_owned(),
        ));
    }
    let daemon = context.connect().await?;
    let scope = v1::ServiceLogsRequest {
        only_current: !args.all && !args.flags.searches_history(),
        ..scope(&args, &daemon, context).await?
    };
    logs::print(scope, &args.flags, &daemon, context).await
}

/// Returns a request for the logs of the named services.
async fn scope(
    args: &Args,
    daemon: &Daemon,
    context: &Context<'_>,
) -> Result<v1::ServiceLogsRequest, Error> {
    let names = ServiceNames::read(&args.project, daemon, context).await?;
    if let [name] = args.services.as_slice() {
        let name = names.resolve(name, context)?.name;
        let target = match args.index {
            Some(slot) => format!("{name}.{slot}"),
            None => name,
        };
        return logs::find(daemon, &target, args.flags.follow).await;
    }
    let services = names.select(&args.services, context)?;
    let stack = match services.first() {
        Some(first) => owner(&first.spec.labels),
        None => {
            let project = names.whole_project(context)?;
            if names.of_project().next().is_none() {
                return Err(Error::Failed(not_deployed(&project.name)));
            }
            Some(project.name.as_str())
        }
    };
    let is_one_stack = services
        .iter()
        .all(|service| owner(&service.spec.labels) == stack);
    let Some(stack) = stack.filter(|_| is_one_stack) else {
        return Err(Error::Usage(
            "only the logs of one project can be merged; name one service, or services of the same project".to_owned(),
        ));
    };
    Ok(v1::ServiceLogsRequest {
        stack: stack.to_owned(),
        stack_services: services
            .iter()
            .map(|service| service.spec.name.clone())
            .collect(),
        ..v1::ServiceLogsRequest::default()
    })
}
