//! Carries out a plan: secrets, configs and networks, services in the order of their dependencies, and removals.

use std::collections::BTreeSet;

use muster_proto::v1;
use muster_types::{service::ServiceSpec, task::Settings};

use super::{
    super::plan::{self, Change, Plan, Removal, Step},
    Args,
    files::{self, Changed},
    stopped,
};
use crate::{
    connect::Daemon,
    context::Context,
    error::Error,
    file, network,
    object::Service,
    registry::auth_flag::Credentials,
    retry,
    service::wait_flags::{self, Accepted, WaitFlags},
};

/// A service that was accepted, and can be waited for.
#[derive(Debug)]
struct Sent {
    key: String,
    name: String,
    id: String,
    version: u64,
    before: Option<Box<Service>>,
    is_changed: bool,
}

pub(super) async fn run(
    plan: Plan,
    args: &Args,
    credentials: &Credentials,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut done = Vec::new();
    let stack = plan.stack.clone();
    let work = steps(plan, args, credentials, daemon, context, &mut done);
    // The signal comes first, so that no further step begins after it.
    let ended = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted".to_owned())),
        ended = work => ended,
    };
    // The progress of an interrupted wait is still there.
    context.out.leave_live(&[]);
    match ended {
        Ok(()) if args.quiet => {}
        Ok(()) if args.detach => context.out.note(format_args!(
            "stack {stack} is accepted; watch it with `muster stack services {stack}`"
        )),
        Ok(()) => context.out.note(format_args!("stack {stack} is deployed")),
        Err(Error::BrokenPipe) => return Err(Error::BrokenPipe),
        Err(error) => return Err(stopped(&error, &done, &stack)),
    }
    Ok(())
}

async fn steps(
    plan: Plan,
    args: &Args,
    credentials: &Credentials,
    daemon: &Daemon,
    context: &mut Context<'_>,
    done: &mut Vec<String>,
) -> Result<(), Error> {
    // Managers of older versions refuse these, so they come before everything else.
    let mut changed = Changed::new();
    for step in &plan.files {
        files::send(step, daemon, done, &mut changed).await?;
    }
    for spec in &plan.networks {
        let request = v1::CreateNetworkRequest {
            spec: Some(spec.into()),
        };
        let created = daemon.control().create_network(request).await?.into_inner();
        context.out.warn(&created.warnings);
        done.push(format!("created network {}", spec.name));
    }
    for removal in &plan.removed_first {
        remove(removal, daemon, context).await?;
        done.push(format!("removed {}", removal.name()));
    }
    let mut sent: Vec<Sent> = Vec::new();
    let mut ready = BTreeSet::new();
    for step in plan.services {
        // An unchanged service is there already, and waits for nothing.
        let depends_on = match step.change {
            Change::None(_) => &[],
            Change::Create | Change::Update { .. } => step.depends_on.as_slice(),
        };
        for on in depends_on {
            let Some(dependency) = sent.iter().find(|sent| sent.key == on.service) else {
                continue;
            };
            // A service that has to complete is a job, and is ready when it is complete.
            if ready.insert(on.service.clone()) {
                wait(dependency, args.quiet, context).await?;
            }
        }
        let login = credentials.of_image(&step.spec.task.container.image);
        sent.push(send(step, login, &changed, daemon, context, done).await?);
    }
    // The rollout of a changed service still uses what is removed below.
    let is_awaited = |service: &&Sent| {
        let is_needed = !args.detach || service.is_changed && !plan.removed.is_empty();
        is_needed && !ready.contains(&service.key)
    };
    for service in sent.iter().filter(is_awaited) {
        wait(service, args.quiet, context).await?;
    }
    for removal in &plan.removed {
        remove(removal, daemon, context).await?;
        done.push(format!("removed {}", removal.name()));
    }
    Ok(())
}

/// Creates or changes a service.
async fn send(
    step: Step,
    login: Option<v1::Login>,
    changed: &Changed,
    daemon: &Daemon,
    context: &mut Context<'_>,
    done: &mut Vec<String>,
) -> Result<Sent, Error> {
    let name = step.spec.name.clone();
    // An unchanged service gets new credentials too, unless the update would resume its paused rollout.
    if let (Change::None(existing), Some(_)) = (&step.change, &login)
        && !existing
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state.is_held())
    {
        let (_, response) = update(&step.spec, existing, false, login.as_ref(), daemon).await?;
        context.out.warn(&response.warnings);
    }
    let (id, version, before, is_changed) = match step.change {
        Change::None(existing) => match changed.get(&existing.id) {
            // New content of its secrets or configs replaces its tasks.
            Some(version) => (existing.id.clone(), *version, Some(existing), true),
            None => (existing.id.clone(), existing.version, Some(existing), false),
        },
        Change::Create => {
            let request = v1::CreateServiceRequest {
                spec: Some((&step.spec).into()),
                login,
            };
            let created = daemon.control().create_service(request).await?.into_inner();
            context.out.warn(&created.warnings);
            done.push(format!("created service {name}"));
            (created.id, 0, None, true)
        }
        Change::Update {
            before,
            resolves_image,
            ..
        } => {
            let (now, answer) =
                update(&step.spec, &before, resolves_image, login.as_ref(), daemon).await?;
            context.out.warn(&answer.warnings);
            done.push(format!("changed service {name}"));
            (now.id.clone(), answer.version, Some(Box::new(now)), true)
        }
    };
    Ok(Sent {
        key: step.key,
        name,
        id,
        version,
        before,
        is_changed,
    })
}

/// Changes a service, unless somebody else has changed it since the plan was made. Returns it as it
/// was before.
async fn update(
    spec: &ServiceSpec,
    planned: &Service,
    resolve_image: bool,
    login: Option<&v1::Login>,
    daemon: &Daemon,
) -> Result<(Service, v1::UpdateServiceResponse), Error> {
    retry::when_overtaken(async || {
        let now = daemon.service(&planned.id).await?;
        // New content of secrets and configs changes the revisions in the spec.
        let (mut expected, mut spec) = (planned.spec.clone(), spec.clone());
        plan::take_pins(&mut expected, &now.spec);
        plan::take_pins(&mut spec, &now.spec);
        if now.spec != expected {
            let text = format!(
                "service {} has been changed since the plan was made",
                spec.name
            );
            return Err(Error::Failed(text));
        }
        let request = v1::UpdateServiceRequest {
            id: now.id.clone(),
            version: now.version,
            spec: Some((&spec).into()),
            resolve_image,
            names_files: true,
            login: login.cloned(),
            settings: Settings::NEWEST.number(),
        };
        let answer = daemon.control().update_service(request).await?;
        Ok((now, answer.into_inner()))
    })
    .await
}

/// Waits until the tasks of a service are ready, or until a job is complete.
async fn wait(service: &Sent, is_quiet: bool, context: &mut Context<'_>) -> Result<(), Error> {
    let flags = WaitFlags {
        detach: false,
        quiet: is_quiet || !service.is_changed,
    };
    let accepted = match &service.before {
        Some(before) => Accepted::of(before, wait_flags::Change::Spec, service.version),
        None => Accepted {
            service_id: &service.id,
            name: &service.name,
            change: wait_flags::Change::Spec,
            version: service.version,
            rollout_before: None,
            ports_before: Vec::new(),
        },
    };
    flags.wait(accepted, context).await
}

pub(in super::super) async fn remove(
    removal: &Removal,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    match removal {
        Removal::Service { id, .. } => {
            let request = v1::RemoveServiceRequest { id: id.clone() };
            daemon.control().remove_service(request).await?;
            Ok(())
        }
        Removal::Network { name } => network::rm::remove(daemon, name, context.out).await,
        Removal::File { kind, name } => file::rm::remove(daemon, *kind, name, context.out).await,
    }
}
