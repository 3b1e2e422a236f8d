//! `muster stack rm` removes the objects of stacks. `muster down` uses it too.
//!
//! The revisions are deleted first, and the services go before the secrets, configs and networks that they use. If one
//! object cannot be removed, the command continues with the others and fails at the end. It removes no volume.

use muster_proto::v1;

use super::objects::{self, ObjectKind, StackObject};
use crate::{
    commands::removal::{Removal, remove_all},
    connect::{Daemon, together},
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
    remove_stacks(&args.stacks, RemovalOutput::Names, &daemon, context).await
}

/// What is printed for each removed object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum RemovalOutput {
    Names,
    Sentences,
}

pub(in crate::commands) async fn remove_stacks(
    names: &[String],
    output: RemovalOutput,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    // Deleting the revisions also stops a deployment in progress, which could create further objects.
    let mut stacks = Vec::new();
    for stack in names {
        let request = v1::ForgetStackRequest {
            stack: stack.clone(),
        };
        let response = daemon.stacks().forget_stack(request).await?;
        let had_revisions = response.into_inner().existed;
        stacks.push((stack, had_revisions));
    }
    let (objects, closed_routes) = tokio::join!(objects::all(daemon), ClosedRoutes::read(daemon));
    let objects = objects?;
    let mut batch = BatchOutcome::default();
    for (stack, had_revisions) in stacks {
        let stack_objects: Vec<_> = objects
            .iter()
            .filter(|object| object.stack == *stack)
            .collect();
        if stack_objects.is_empty() && !had_revisions {
            batch.note(Err(super::no_such_stack(stack)), context.out)?;
        }
        remove_objects(&stack_objects, output, daemon, &mut batch, context).await?;
        if has_grants(stack, daemon).await {
            context.out.note(format_args!(
                "the grants of {stack} stay; `muster stack allow {stack}` lists them"
            ));
        }
    }
    closed_routes.warn_of_new(daemon, context.out).await;
    batch.outcome()
}

/// Removes the objects, the services first. Prints a line for each, or records in `batch` why it stays.
async fn remove_objects(
    objects: &[&StackObject],
    output: RemovalOutput,
    daemon: &Daemon,
    batch: &mut BatchOutcome,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut services = Vec::new();
    let mut ids = Vec::new();
    for &object in objects {
        if let ObjectKind::Service { id, .. } = &object.kind {
            services.push(object);
            ids.push(id.as_str());
        }
    }
    let removals = remove_services(&ids, daemon).await;
    for (object, removal) in services.into_iter().zip(removals) {
        let outcome = removal.and_then(|()| context.out.line(removal_line(object, output)));
        batch.note(outcome, context.out)?;
    }
    let mut others = Vec::new();
    let mut removals = Vec::new();
    for &object in objects {
        let name = &object.name;
        let removal = match &object.kind {
            ObjectKind::Service { .. } => continue,
            ObjectKind::Network => Removal::Network(name.clone()),
            ObjectKind::File(kind) => Removal::File(*kind, name.clone()),
            ObjectKind::RotatedSecret => {
                context.out.note(format_args!(
                    "secret {name} stays, because no file may have its content from `muster secret update`; \
                     `muster secret rm {name}` removes it"
                ));
                continue;
            }
        };
        others.push(object);
        removals.push(removal);
    }
    let outcomes = remove_all(removals, daemon, context.out).await;
    for (object, removal) in others.into_iter().zip(outcomes) {
        let outcome = removal.and_then(|()| context.out.line(removal_line(object, output)));
        batch.note(outcome, context.out)?;
    }
    Ok(())
}

fn removal_line(object: &StackObject, output: RemovalOutput) -> String {
    match output {
        RemovalOutput::Names => object.name.clone(),
        RemovalOutput::Sentences => format!("removed {}", description(object)),
    }
}

/// Returns whether the stack has grants. Returns `false` if the grants cannot be listed.
async fn has_grants(stack: &str, daemon: &Daemon) -> bool {
    let request = v1::AccessObjectName {
        name: stack.to_owned(),
    };
    let Ok(response) = daemon.access().list_grants(request).await else {
        return false;
    };
    response
        .get_ref()
        .grants
        .iter()
        .any(|grant| grant.stack == stack)
}

/// Returns a line for each object that a removal of the stack would remove.
pub(in crate::commands) async fn describe(
    stack: &str,
    daemon: &Daemon,
) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    let (objects, histories) = tokio::join!(objects::all(daemon), objects::revisions(daemon, ""));
    for object in objects? {
        if object.stack == stack && object.kind != ObjectKind::RotatedSecret {
            lines.push(description(&object));
        }
    }
    if histories?.iter().any(|history| history.name == stack) {
        lines.push(format!("the revisions of stack {stack}"));
    }
    Ok(lines)
}

/// Returns text such as `service shop_web`.
fn description(object: &StackObject) -> String {
    let name = &object.name;
    match &object.kind {
        ObjectKind::Service { .. } => format!("service {name}"),
        ObjectKind::Network => format!("network {name}"),
        ObjectKind::File(kind) => format!("{kind} {name}"),
        ObjectKind::RotatedSecret => format!("secret {name}"),
    }
}

/// Removes the services together. Returns one result for each id, in their order.
pub(in crate::commands) async fn remove_services(
    ids: &[&str],
    daemon: &Daemon,
) -> Vec<Result<(), Error>> {
    together(ids.iter().map(|id| remove_service(id, daemon))).await
}

async fn remove_service(id: &str, daemon: &Daemon) -> Result<(), Error> {
    let request = v1::RemoveServiceRequest { id: id.to_owned() };
    daemon.control().remove_service(request).await?;
    Ok(())
}
