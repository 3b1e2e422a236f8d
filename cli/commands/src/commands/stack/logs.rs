//! `muster stack logs`.

use muster_proto::v1;
use muster_types::parse::QuotedInput;
use tonic::Code;

use crate::{
    commands::service::logs::{self, LogFlags},
    context::Context,
    error::Error,
    object::Service,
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
    let named = args.services.iter();
    let named = named.map(|name| full_name(&services, &args.stack, name));
    let scope = v1::ServiceLogsRequest {
        stack: args.stack.clone(),
        stack_services: named.collect::<Result<_, _>>()?,
        ..v1::ServiceLogsRequest::default()
    };
    let outcome = logs::print(scope, &args.flags, &daemon, context).await;
    outcome.map_err(explain_older_leader)
}

/// Finds a service by its name in the Compose file, or else by its full name.
fn full_name(services: &[Service], stack: &str, name: &str) -> Result<String, Error> {
    [
        muster_compose::stack::service_name(stack, name),
        name.to_owned(),
    ]
    .into_iter()
    .find(|name| services.iter().any(|service| service.spec.name == *name))
    .ok_or_else(|| {
        Error::Failed(format!(
            "stack {stack} has no service {}; `muster stack services {stack}` lists them",
            QuotedInput(name)
        ))
    })
}

/// An older leader ignores the stack in the request, and rejects it for naming no service.
fn explain_older_leader(error: Error) -> Error {
    if error.code() != Some(Code::InvalidArgument) {
        return error;
    }
    Error::Failed(
        "the leader's version cannot merge the logs of a stack; upgrade the managers, or use \
         `muster service logs`"
            .to_owned(),
    )
}

#[cfg(test)]
mod tests {
    use tonic::Status;

    use super::*;

    #[test]
    fn the_rejection_of_an_older_leader_advises_an_upgrade() {
        let shown = |status: Status| explain_older_leader(status.into()).to_string();
        let older = shown(Status::invalid_argument("no service was named"));
        assert!(older.contains("upgrade the managers"), "{older}");
        assert_eq!(shown(Status::unavailable("no leader")), "no leader");
    }
}
