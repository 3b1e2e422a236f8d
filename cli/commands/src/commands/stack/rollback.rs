//! `muster stack rollback` returns a stack to an earlier revision. The managers store the revisions, so the command
//! reads no Compose file. The rollback is sent and followed like any other [`Deployment`].

use muster_proto::v1::{self, deploy_stack_request::Target};

use super::deployment::{ChangeReport, Deployment, DeploymentFlags};
use crate::{context::Context, error::Error};

/// Return a stack to an earlier revision, with its secrets and configs
///
/// Services that the revision does not have are removed. Jobs that have completed do not run again, and data in
/// volumes stays as it is. A deployment in progress is cancelled. The rollback is a revision too, so a second
/// rollback undoes the first.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack rollback shop
  muster stack rollback --dry-run shop 3")]
pub struct Args {
    #[command(flatten)]
    pub flags: DeploymentFlags,
    /// Also bring back content that `muster secret update` has replaced
    #[arg(long)]
    pub restore_secrets: bool,
    /// Name of the stack
    #[arg(value_name = "STACK")]
    pub stack: String,
    /// Number from `muster stack history` (default the one before the last change)
    #[arg(value_name = "REVISION", value_parser = parse_revision)]
    pub revision: Option<u64>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    super::deploy::check_name(&args.stack)?;
    let deployment = Deployment {
        request: v1::DeployStackRequest {
            stack: args.stack,
            target: Some(Target::RollbackTo(args.revision.unwrap_or_default())),
            restore_secrets: args.restore_secrets,
        },
        flags: args.flags,
        notes: Vec::new(),
        report: ChangeReport::default(),
    };
    deployment.run(&context.connect().await?, context).await
}

/// Parses the number of a revision. Zero is rejected, because a request uses it for the default revision.
fn parse_revision(text: &str) -> Result<u64, &'static str> {
    match text.parse::<u64>() {
        Ok(number) if number > 0 => Ok(number),
        Ok(_) | Err(_) => {
            Err("it is no revision; choose a number from `muster stack history STACK`")
        }
    }
}
