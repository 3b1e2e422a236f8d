//! `muster stack ps` lists the tasks of one stack.
//!
//! The command runs `muster service ps` for all services of the stack. It shortens the history of each slot unless
//! `--all`, `--filter`, `--format` or `--quiet` is given.

use clap::builder::ArgPredicate;

use crate::{
    commands::{
        project::current::stack_name,
        service::{
            self,
            tasks::{TaskFlags, TaskHistory},
        },
    },
    context::Context,
    error::Error,
};

/// List the tasks of a stack
///
/// The present tasks come first, then the last failed or stopped task of each slot. With --all,
/// --filter, --format or --quiet, all tasks are listed by slot.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack ps shop
  muster stack ps --all shop
  muster stack ps --filter desired-state=running shop")]
pub struct Args {
    /// Show all earlier tasks of each slot
    // The condition covers `--format table`, which has the same value as no `--format`. This field must
    // precede `shape`, or clap counts the default of `--format` as present.
    #[arg(
        short,
        long,
        default_value_if("format", ArgPredicate::IsPresent, "true")
    )]
    pub all: bool,
    #[command(flatten)]
    pub shape: TaskFlags,
    /// Name of the stack (default: the project of this directory)
    #[arg(value_name = "STACK")]
    pub stack: Option<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let stack = stack_name(args.stack, context)?;
    let daemon = context.connect().await?;
    let services = super::services_of(&daemon, &stack).await?;
    let history = if args.all || args.shape.list.quiet || !args.shape.filter.is_empty() {
        TaskHistory::Full
    } else {
        TaskHistory::Short
    };
    let args = service::ps::Args {
        shape: args.shape,
        services: services.into_iter().map(|service| service.id).collect(),
    };
    service::ps::list(args, history, context).await
}
