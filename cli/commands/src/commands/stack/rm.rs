//! `muster stack rm`.

use muster_proto::v1;

use super::objects::{self, ObjectKind};
use crate::{
    commands::{file, network},
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    wait::routes::ClosedRoutes,
};

/// Remove stacks: their services, networks, secrets and configs
///
/// Volumes are kept, and so are secrets whose content comes from `muster secret update`. Revisions are
/// deleted. The command waits until networks, secrets and configs are free, which takes as long as
/// the tasks need to stop.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stack rm shop
  muster stack rm shop blog")]
pub struct Args {
    /// Names of stacks
    #[arg(required = true, value_name = "STACK")]
    pub stacks: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let mut known = Vec::new();
    // This stops deployments in progress, which could create further objects.
    for stack in &args.stacks {
        let request = v1::ForgetStackRequest {
            stack: stack.clone(),
        };
        known.push(match daemon.stacks().forget_stack(request).await {
            Ok(response) => response.into_inner().existed,
            Err(status) if super::is_unsupported(&status) => false,
            Err(status) => return Err(status.into()),
        });
    }
    let objects = objects::all(&daemon).await?;
    let closed = ClosedRoutes::read(&daemon).await;
    let mut each = BatchOutcome::default();
    for (stack, had_revisions) in args.stacks.iter().zip(known) {
        let own: Vec<_> = objects
            .iter()
            .filter(|object| object.stack == *stack)
            .collect();
        if own.is_empty() && !had_revisions {
            each.note(Err(super::missing(stack)), context.out)?;
        }
        for object in own {
            let name = &object.name;
            let removed = match &object.kind {
                ObjectKind::Service { id, .. } => remove_service(id, &daemon).await,
                ObjectKind::Network => network::rm::remove(&daemon, name, context.out).await,
                ObjectKind::File(kind) => file::rm::remove(&daemon, *kind, name, context.out).await,
                ObjectKind::RotatedSecret => {
                    context.out.note(format_args!(
                        "secret {name} stays, because no file may have its content from `muster secret update`; \
                         `muster secret rm {name}` removes it"
                    ));
                    continue;
                }
            };
            let outcome = removed.and_then(|()| context.out.line(name));
            each.note(outcome, context.out)?;
        }
        let grants = daemon
            .access()
            .list_grants(v1::AccessObjectName {
                name: stack.clone(),
            })
            .await;
        if grants.is_ok_and(|listed| {
            listed
                .get_ref()
                .grants
                .iter()
                .any(|grant| grant.stack == *stack)
        }) {
            context.out.note(format_args!(
                "the grants of {stack} stay; `muster stack allow {stack}` lists them"
            ));
        }
    }
    closed.warn_of_new(&daemon, context.out).await;
    each.outcome()
}

/// Returns what a removal of the stack would remove.
pub(in crate::commands) async fn describe(
    stack: &str,
    daemon: &Daemon,
) -> Result<Vec<String>, Error> {
    let own = objects::all(daemon)
        .await?
        .into_iter()
        .filter(|object| object.stack == stack);
    let mut lines: Vec<_> = own
        .filter_map(|object| match object.kind {
            ObjectKind::Service { .. } => Some(format!("service {}", object.name)),
            ObjectKind::Network => Some(format!("network {}", object.name)),
            ObjectKind::File(kind) => Some(format!("{kind} {}", object.name)),
            ObjectKind::RotatedSecret => None,
        })
        .collect();
    let revisions = objects::revisions(daemon, "").await?;
    lines.extend(
        revisions
            .iter()
            .find(|one| one.name == stack)
            .map(|_| format!("the revisions of stack {stack}")),
    );
    Ok(lines)
}

async fn remove_service(id: &str, daemon: &Daemon) -> Result<(), Error> {
    let request = v1::RemoveServiceRequest { id: id.to_owned() };
    daemon.control().remove_service(request).await?;
    Ok(())
}
