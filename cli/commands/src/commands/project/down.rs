//! `muster down` removes the stack of the current project, or some of its services, and on request their volumes.
//!
//! The removals are those of `muster stack rm` and `muster volume rm`. Everything is chosen and checked before the
//! first of them.

use muster_proto::v1;
use muster_types::{
    consent::{Loss, LossKind},
    stack::owner,
};

use super::{
    ProjectFlags,
    current::CurrentProject,
    included_names,
    names::ServiceNames,
    removed_volumes::ServiceRemoval,
    stop::{TimeoutFlag, stop_together},
};
use crate::{
    commands::{
        stack::rm::{self, RemovalOutput},
        volume,
    },
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    view::ServiceView,
    wait::routes::ClosedRoutes,
};

/// Remove the stack of a Compose project, or some of its services
///
/// Services and networks are removed, and so are the secrets and configs that the files define. Volumes and
/// directories stay, and so do secrets whose content comes from `muster secret update`. The next `muster up` continues
/// on them.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster down
  muster down -p shop
  muster down worker
  muster down --volumes")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show what would be removed, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub timeout: TimeoutFlag,
    /// With SERVICE, also remove the services that the files do not have; without it, all services go anyway
    #[arg(long)]
    pub remove_orphans: bool,
    /// Also remove the volumes of the files, and those without a name; their data stays for seven days
    ///
    /// External volumes, volumes that another service mounts, and the data of bind mounts stay.
    #[arg(short, long)]
    pub volumes: bool,
    /// Remove only these services, like web or shop_web
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let names = ServiceNames::read(&args.project, &daemon, context).await?;
    let project = names.whole_project(context)?;
    included_names::check_down(&project.files, &project.declared, &daemon).await?;
    let stack = project.name.as_str();
    let is_whole_project = args.services.is_empty();
    let services = choose_services(&args, project, &names, context)?;
    let volumes = if args.volumes {
        choose_volumes(project, &services, is_whole_project, &daemon, context).await?
    } else {
        Vec::new()
    };
    let objects = if is_whole_project {
        rm::describe(stack, &daemon).await?
    } else {
        let removed = services.iter();
        removed
            .map(|service| format!("service {}", service.spec.name))
            .collect()
    };
    if objects.is_empty() && volumes.is_empty() {
        // Lists leave out the stacks that a token does not apply to, so the stack may exist all the same. This call is
        // denied for such a stack, and the command then reports that instead of a success.
        let request = v1::FindProjectRequest {
            stack: stack.to_owned(),
            ..Default::default()
        };
        daemon.stacks().find_project(request).await?;
        context.out.note(format_args!(
            "stack {stack} is not deployed, so there is nothing to remove"
        ));
        return Ok(());
    }
    if args.dry_run {
        for object in &objects {
            context.out.line(format_args!("remove {object}"))?;
        }
        for name in &volumes {
            context.out.line(format_args!("remove volume {name}"))?;
        }
        return Ok(());
    }
    if context.host.socket().is_none() {
        confirm_remote_removal(stack, &services, context).await?;
    }
    if let Some(timeout) = args.timeout.duration() {
        let mut stoppable = services.clone();
        stoppable.retain(|service| service.spec.role.run_kind().is_none());
        for wave in names.in_waves(stoppable).iter().rev() {
            stop_together(wave, Some(timeout), &daemon, context).await?;
        }
    }
    if !is_whole_project {
        remove_services(&services, &daemon, context).await?;
    } else if !objects.is_empty() {
        rm::remove_stacks(
            &[stack.to_owned()],
            RemovalOutput::Sentences,
            &daemon,
            context,
        )
        .await?;
        let hint = if args.volumes {
            ""
        } else {
            "; `muster volume ls` shows its data"
        };
        context
            .out
            .note(format_args!("stack {stack} is removed{hint}"));
    }
    remove_volumes(&volumes, &daemon, context).await
}

/// Returns the deployed services that the command removes.
fn choose_services<'a>(
    args: &Args,
    project: &CurrentProject,
    names: &'a ServiceNames,
    context: &Context<'_>,
) -> Result<Vec<&'a ServiceView>, Error> {
    if args.services.is_empty() {
        return Ok(names.of_project().collect());
    }
    let stack = project.name.as_str();
    let mut services = names.select(&args.services, context)?;
    let foreign = services
        .iter()
        .find(|service| owner(&service.spec.labels) != Some(stack));
    if let Some(service) = foreign {
        return Err(Error::Failed(format!(
            "nothing was changed: service {0} is not of project {stack}; remove it with `muster service rm {0}`",
            service.spec.name
        )));
    }
    if !args.remove_orphans {
        return Ok(services);
    }
    if !project.has_services_of_all_files {
        return Err(Error::Failed(
            "nothing was changed: --remove-orphans needs the project's files without errors; run it in the \
             project's directory, or name the services"
                .to_owned(),
        ));
    }
    for service in names.of_project() {
        let is_orphan =
            service.spec.role.run_kind().is_none() && !project.declares(&service.spec.name);
        if is_orphan && services.iter().all(|chosen| chosen.id != service.id) {
            services.push(service);
        }
    }
    Ok(services)
}

/// Returns the names of the volumes that go with the services.
async fn choose_volumes(
    project: &CurrentProject,
    services: &[&ServiceView],
    is_whole_project: bool,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<Vec<String>, Error> {
    let has_files = project.service_keys().next().is_some();
    if has_files && !project.files.is_complete {
        return Err(Error::Failed(
            "nothing was changed: a file of the project cannot be read, and it may declare external volumes; \
             `muster up --dry-run` shows the error"
                .to_owned(),
        ));
    }
    daemon.check_keeps_removed_data().await?;
    let removal = ServiceRemoval {
        stack: &project.name,
        declared: has_files.then_some(&project.declared),
        services: services.iter().map(|service| &service.spec).collect(),
        is_whole_project,
    };
    let mut volumes = daemon.list_volumes(Vec::new(), false).await?;
    for volume in volumes.iter().filter(|volume| removal.is_in_doubt(volume)) {
        context.out.warn(&[format!(
            "volume {0} stays, because it may be external; use the project's files, or run `muster volume rm {0}`",
            volume.name
        )]);
    }
    volumes.retain(|volume| removal.includes(volume));
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

async fn remove_services(
    services: &[&ServiceView],
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let closed_routes = ClosedRoutes::read(daemon).await;
    let mut batch = BatchOutcome::default();
    let ids: Vec<&str> = services.iter().map(|service| service.id.as_str()).collect();
    let removals = rm::remove_services(&ids, daemon).await;
    for (service, removal) in services.iter().zip(removals) {
        let name = &service.spec.name;
        let outcome =
            removal.and_then(|()| context.out.line(format_args!("removed service {name}")));
        batch.note(outcome, context.out)?;
    }
    closed_routes.warn_of_new(daemon, context.out).await;
    batch.outcome()
}

async fn remove_volumes(
    volumes: &[String],
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut batch = BatchOutcome::default();
    for name in volumes {
        let request = v1::DeleteVolumeRequest {
            name: name.clone(),
            ..v1::DeleteVolumeRequest::default()
        };
        let removal = volume::rm::send_removal(daemon, &request, context.out).await;
        let outcome = removal.and_then(|()| {
            context.out.line(format_args!(
                "removed volume {name}; `muster volume recover {name}` brings it back within seven days"
            ))
        });
        batch.note(outcome, context.out)?;
    }
    batch.outcome()
}

/// Requires the user's consent if the services serve routes. In a remote cluster, they may be a site in production.
async fn confirm_remote_removal(
    stack: &str,
    services: &[&ServiceView],
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let has_routes = services
        .iter()
        .map(|service| &service.spec)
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
