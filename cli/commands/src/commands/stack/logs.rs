//! `muster stack logs` shows the merged logs of a stack's services. The leader merges them; this module only turns the
//! names on the command line into the names of services.

use muster_proto::v1;
use muster_types::parse::QuotedInput;

use crate::{
    commands::service::logs::{self, LogFlags},
    context::Context,
    error::Error,
    view::ServiceView,
};

/// Show the logs of a stack's services in order of time
///
/// Each line begins with its task. Lines that a container wrote to stderr go to stderr. --follow
/// includes services that a later deployment adds, unless services are named. Ctrl-C stops it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack logs shop
  muster stack logs --follow --tail 20 shop
  muster stack logs --since 10m --timestamps shop web db")]
pub struct Args {
    #[command(flatten)]
    pub flags: LogFlags,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    /// Services to show, like web or shop_web (default: all)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    args.flags.check()?;
    let daemon = context.connect().await?;
    let services = super::services_of(&daemon, &args.stack).await?;
    let mut service_names = Vec::new();
    for name in &args.services {
        service_names.push(full_name(&services, &args.stack, name)?);
    }
    let scope = v1::ServiceLogsRequest {
        stack: args.stack.clone(),
        stack_services: service_names,
        ..v1::ServiceLogsRequest::default()
    };
    logs::print(scope, &args.flags, &daemon, context).await
}

/// Finds a service by its name in the Compose file, or else by its full name.
fn full_name(services: &[ServiceView], stack: &str, name: &str) -> Result<String, Error> {
    let prefixed_name = muster_compose::stack::service_name(stack, name);
    for candidate in [prefixed_name, name.to_owned()] {
        if services
            .iter()
            .any(|service| service.spec.name == candidate)
        {
            return Ok(candidate);
        }
    }
    Err(Error::Failed(format!(
        "stack {stack} has no service {}; `muster stack services {stack}` lists them",
        QuotedInput(name)
    )))
}
