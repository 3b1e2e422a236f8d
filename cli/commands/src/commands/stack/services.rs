//! `muster stack services` lists the services of one stack. It is `muster service ls` with a filter for the stack's
//! label, except that it fails if the stack has no services.

use muster_compose::stack::NAMESPACE_LABEL;

use crate::{
    commands::{project::current::stack_name, service},
    context::Context,
    error::Error,
    filter::Filter,
    format::list::ListFlags,
};

/// List the services of a stack
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack services shop
  muster stack services --format '{{.Name}} {{.Replicas}}' shop")]
pub struct Args {
    /// Show only services that match, by name, id, label or mode
    ///
    /// See `muster service ls --help`.
    #[arg(short, long, value_name = "KEY=VALUE")]
    pub filter: Vec<Filter>,
    #[command(flatten)]
    pub shape: ListFlags,
    /// Show full ids and images
    #[arg(long)]
    pub no_trunc: bool,
    /// Name of the stack (default: the project of this directory)
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let stack = stack_name(args.stack, context)?;
    let daemon = context.connect().await?;
    super::services_of(&daemon, &stack).await?;
    let stack_filter = format!("label={NAMESPACE_LABEL}={stack}");
    let mut filter = args.filter;
    filter.push(stack_filter.parse().map_err(Error::Usage)?);
    let args = service::ls::Args {
        filter,
        shape: args.shape,
        no_trunc: args.no_trunc,
    };
    service::ls::run(args, context).await
}
