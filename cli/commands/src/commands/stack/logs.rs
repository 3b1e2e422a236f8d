//! `muster stack logs` shows the merged logs of a stack's services. The leader merges them; this module only turns the
//! names on the command line into the names of services.

use muster_proto::v1;
use muster_types::parse::QuotedInput;

use crate::{
    commands::{
        project::{current::stack_name, names::find_in_stack},
        service::logs::{self, LogFlags},
    },
    context::Context,
    error::Error,
};

/// Show the logs of a stack's services in order of time
///
/// Each line begins with its task. Lines that a container wrote to stderr go to stderr. --follow
/// includes services that a later deployment adds, unless services are named. Ctrl-C stops it.
///
/// The logs are those of the current tasks. A service that has crashed, completed or been stopped shows its last task.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack logs shop
  muster stack logs --follow --tail 20 shop
  muster stack logs --since 10m --timestamps shop web db")]
pub struct Args {
    #[command(flatten)]
    pub flags: LogFlags,
    /// Also show earlier tasks and migrations; --since, --until and --search imply it
    #[arg(short, long)]
    pub all: bool,
    /// Name of the stack (default: the project of this directory)
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
    /// Services to show, like web or shop_web (default: all)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    args.flags.check()?;
    let stack = stack_name(args.stack, context)?;
    let daemon = context.connect().await?;
    let services = super::services_of(&daemon, &stack).await?;
    let mut service_names = Vec::new();
    for name in &args.services {
        let Some(service) = find_in_stack(&services, &stack, name) else {
            return Err(Error::Failed(format!(
                "stack {stack} has no service {}; `muster stack services {stack}` lists them",
                QuotedInput(name)
            )));
        };
        service_names.push(service.spec.name.clone());
    }
    let scope = v1::ServiceLogsRequest {
        stack,
        stack_services: service_names,
        only_current: !args.all && !args.flags.searches_history(),
        ..v1::ServiceLogsRequest::default()
    };
    logs::print(scope, &args.flags, &daemon, context).await
}
