//! `muster down`.

use muster_compose::{Findings, Severity};
use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    stack::owner,
};

use super::{ProjectFlags, included_names};
use crate::{
    commands::stack::{deploy::check_context, files::usable, is_unsupported, rm},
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
    // Whatever cannot be read may have another name in it.
    if args.project.project_name.is_none()
        && findings.has_errors()
        && !has_error_in_context(&findings)
    {
        let next = |error| Error::Failed(format!("{error}, or name the stack with -p"));
        return usable(&findings, context.out).map_err(next);
    }
    let declared = project.stack(&project.compose_name, &mut findings);
    // The context keeps this command from the wrong cluster, also with -p.
    if has_error_in_context(&findings) {
        return usable(&findings, context.out);
    }
    check_context(&declared, context)?;
    let daemon = context.connect().await?;
    included_names::check_down(&project, &declared, &daemon).await?;
    let stack = project.compose_name;
    let objects = rm::describe(&stack, &daemon).await?;
    if args.dry_run && !objects.is_empty() {
        return objects
            .iter()
            .try_for_each(|object| context.out.line(format_args!("remove {object}")));
    }
    if objects.is_empty() {
        // Lists leave out the stacks that a token does not apply to. This call is denied for them.
        let request = v1::FindProjectRequest {
            stack: stack.clone(),
            ..Default::default()
        };
        if let Err(status) = daemon.stacks().find_project(request).await
            && !is_unsupported(&status)
        {
            return Err(status.into());
        }
        context.out.note(format_args!(
            "stack {stack} is not deployed, so there is nothing to remove"
        ));
        return Ok(());
    }
    if context.host.socket().is_none() {
        let services = crate::commands::stack::objects::services(&daemon).await?;
        let mut specs = services.iter().map(|service| &service.spec);
        let has_routes = specs.any(|spec| {
            owner(&spec.labels) == Some(&stack)
                && (!spec.endpoint.routes.is_empty() || spec.enables_traefik())
        });
        let loss = has_routes.then(|| Loss {
            kind: LossKind::RemoveSite,
            description: format!(
                "stack {stack} serves routes in a remote cluster, and no rollback undoes its removal; check the \
                 context and -p"
            ),
            owner: None,
        });
        context
            .host
            .consent
            .require(loss.into_iter().collect::<Vec<_>>(), context.out)
            .await?;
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

fn has_error_in_context(findings: &Findings) -> bool {
    findings
        .list()
        .iter()
        .any(|finding| finding.level == Severity::Error && finding.key == "x-muster.context")
}
