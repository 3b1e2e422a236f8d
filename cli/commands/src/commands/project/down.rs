//! `muster down` removes the stack of the Compose project in the current directory.
//!
//! The Compose files are read only to find the stack's name and the context that it belongs to. The removal itself is
//! that of `muster stack rm`, which removes no volume.

use muster_compose::{Findings, Severity};
use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    stack::owner,
};

use super::{ProjectFlags, included_names};
use crate::{
    commands::stack::{deploy::check_context, files::usable, objects, rm},
    connect::Daemon,
    context::Context,
    error::Error,
};

/// Remove the stack of a Compose project, and keep all of its data
///
/// Services and networks are removed, and so are the secrets and configs that the files define. Volumes and
/// directories stay, and so do secrets whose content comes from `muster secret update`. The next `muster up` continues
/// on them.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster down
  muster down -p shop")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show what would be removed, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Services that the files do not have are always removed
    #[arg(long, hide = true)]
    pub remove_orphans: bool,
    /// This command removes no volumes
    #[arg(short, long, hide = true)]
    pub volumes: bool,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    if args.volumes {
        return Err(Error::Usage(
            "`muster down` keeps all data; leave -v out, and remove volumes with `muster volume rm`".to_owned(),
        ));
    }
    let mut findings = Findings::default();
    let project = args.project.load(context.environment, &mut findings)?;
    // The part of the files that cannot be read may give the stack another name.
    if args.project.project_name.is_none()
        && findings.has_errors()
        && !has_error_in_context(&findings)
    {
        let add_advice = |error| Error::Failed(format!("{error}, or name the stack with -p"));
        return usable(&findings, context.out).map_err(add_advice);
    }
    let declared_stack = project.stack(&project.compose_name, &mut findings);
    // The context keeps this command from the wrong cluster, also with -p.
    if has_error_in_context(&findings) {
        return usable(&findings, context.out);
    }
    check_context(&declared_stack, context)?;
    let daemon = context.connect().await?;
    included_names::check_down(&project, &declared_stack, &daemon).await?;
    let stack = project.compose_name;
    let descriptions = rm::describe(&stack, &daemon).await?;
    if descriptions.is_empty() {
        // Lists leave out the stacks that a token does not apply to, so the stack may exist all the same. This call is
        // denied for such a stack, and the command then reports that instead of a success.
        let request = v1::FindProjectRequest {
            stack: stack.clone(),
            ..Default::default()
        };
        daemon.stacks().find_project(request).await?;
        context.out.note(format_args!(
            "stack {stack} is not deployed, so there is nothing to remove"
        ));
        return Ok(());
    }
    if args.dry_run {
        for description in &descriptions {
            context.out.line(format_args!("remove {description}"))?;
        }
        return Ok(());
    }
    if context.host.socket().is_none() {
        confirm_remote_removal(&stack, &daemon, context).await?;
    }
    rm::run(
        rm::Args {
            stacks: vec![stack.clone()],
        },
        context,
    )
    .await?;
    context.out.note(format_args!(
        "stack {stack} is removed; `muster volume ls` shows its data"
    ));
    Ok(())
}

/// Requires the user's consent if the stack serves routes. In a remote cluster, it may be a site in production.
async fn confirm_remote_removal(
    stack: &str,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let services = objects::services(daemon).await?;
    let has_routes = services
        .iter()
        .map(|service| &service.spec)
        .filter(|spec| owner(&spec.labels) == Some(stack))
        .any(|spec| !spec.endpoint.routes.is_empty() || spec.enables_traefik());
    let mut losses = Vec::new();
    if has_routes {
        losses.push(Loss {
            kind: LossKind::RemoveSite,
            description: format!(
                "stack {stack} serves routes in a remote cluster, and no rollback undoes its removal; check the \
                 context and -p"
            ),
            owner: None,
        });
    }
    context.host.consent.require(losses, context.out).await?;
    Ok(())
}

/// Returns whether the key `x-muster.context` of the files has an error.
fn has_error_in_context(findings: &Findings) -> bool {
    findings
        .list()
        .iter()
        .any(|finding| finding.level == Severity::Error && finding.key == "x-muster.context")
}
