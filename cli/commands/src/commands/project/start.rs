//! `muster start`, and the ordered start that `muster restart` shares with it.
//!
//! A service is changed once those that it depends on are ready or have failed. A failure holds back only the services
//! that wait for the failed one to be healthy or complete.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_compose::stack::DependencyCondition;
use muster_proto::v1;
use muster_types::service::ServiceSpec;

use super::{
    ProjectFlags,
    names::ServiceNames,
    stop::{stop_together, update},
};
use crate::{
    commands::service::wait_flags::{AcceptedChange, Change, WaitFlags},
    connect::Daemon,
    context::{BatchOutcome, Context},
    error::Error,
    view::ServiceView,
};

/// Start services of the project that are stopped or have exited
///
/// Stopped services that they depend on start first. The services keep their deployed settings; `muster up` applies
/// changes of the files. The command waits until the services run.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster start
  muster start web")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show what would be started, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// Wait until the services run, which is the default
    #[arg(long, hide = true)]
    pub wait: bool,
    /// Services to start, like web or shop_web (default: all of the active profiles)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

/// What happens to a service that is not stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartMode {
    /// It gets new tasks only if all of its tasks have exited.
    Start,
    /// With a timeout, it is stopped first.
    Restart(Option<Duration>),
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let names = ServiceNames::read(&args.project, &daemon, context).await?;
    let mut services = startable(&names, &args.services, context)?;
    add_stopped_dependencies(&names, &mut services);
    start_in_order(
        &names,
        services,
        StartMode::Start,
        args.dry_run,
        &daemon,
        context,
    )
    .await
}

/// Selects the services. One without replicas is an error if it is named, and is left out if not.
pub(super) fn startable<'a>(
    names: &'a ServiceNames,
    named: &[String],
    context: &Context<'_>,
) -> Result<Vec<&'a ServiceView>, Error> {
    let mut services = names.select_or_active(named, context)?;
    if named.is_empty() {
        services.retain(|service| service.spec.is_stopped() || !has_no_replicas(service));
    } else if let Some(service) = services.iter().find(|service| has_no_replicas(service)) {
        return Err(Error::Failed(format!(
            "nothing was changed: service {0} has no replicas; start it with `muster service scale {0}=1`",
            service.spec.name
        )));
    }
    Ok(services)
}

fn has_no_replicas(service: &ServiceView) -> bool {
    service.spec.mode.replicas() == Some(0)
}

/// Adds the stopped services that these depend on, directly or through others.
fn add_stopped_dependencies<'a>(names: &'a ServiceNames, services: &mut Vec<&'a ServiceView>) {
    let Some(project) = names.project() else {
        return;
    };
    let mut unvisited: Vec<String> = services
        .iter()
        .map(|service| service.spec.name.clone())
        .collect();
    let mut known: BTreeSet<String> = unvisited.iter().cloned().collect();
    while let Some(name) = unvisited.pop() {
        for (dependency, _) in project.dependencies(&name) {
            if known.insert(dependency.clone()) {
                services.extend(
                    names
                        .service(&dependency)
                        .filter(|service| service.spec.is_stopped()),
                );
                unvisited.push(dependency);
            }
        }
    }
}

/// Starts the services in the order of their dependencies, and waits for all of them.
pub(super) async fn start_in_order(
    names: &ServiceNames,
    services: Vec<&ServiceView>,
    mode: StartMode,
    dry_run: bool,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let mut progress = StartProgress::default();
    for service in names.in_waves(services).into_iter().flatten() {
        let name = &service.spec.name;
        let dependencies = names.project().map(|project| project.dependencies(name));
        let mut obstacle = None;
        for (dependency, condition) in dependencies.unwrap_or_default() {
            progress.wait_for(&dependency, context).await?;
            if condition != DependencyCondition::Started && progress.failed.contains(&dependency) {
                obstacle = Some(dependency);
            }
        }
        if let Some(dependency) = obstacle {
            let error = Error::Failed(format!(
                "service {name} is left as it was, because {dependency} has failed; fix that, and repeat this command"
            ));
            progress.fail(name, error, context)?;
            continue;
        }
        let needs_new_tasks = needs_new_tasks(service, mode, daemon).await?;
        let (verb, result) = if mode != StartMode::Start && needs_new_tasks {
            ("restart", "restarted")
        } else {
            ("start", "started")
        };
        let is_changed = needs_new_tasks || service.spec.is_stopped();
        if dry_run {
            if is_changed {
                context.out.line(format_args!("{verb} service {name}"))?;
            }
            continue;
        }
        if let StartMode::Restart(Some(timeout)) = mode
            && needs_new_tasks
            && let Err(error) = stop_together(&[service], Some(timeout), daemon, context).await
        {
            progress.fail(name, error, context)?;
            continue;
        }
        let edit = |spec: &mut ServiceSpec| {
            spec.start();
            if needs_new_tasks {
                spec.task.force_update += 1;
            }
        };
        match update(daemon, &service.id, edit).await {
            Ok((before, response)) => {
                context.out.warn(&response.warnings);
                let started = StartedService {
                    before,
                    version: response.version,
                    result: is_changed.then_some(result),
                };
                progress.started.insert(name.clone(), started);
            }
            Err(error) => progress.fail(name, error, context)?,
        }
    }
    let remaining: Vec<String> = progress.started.keys().cloned().collect();
    for name in &remaining {
        progress.wait_for(name, context).await?;
    }
    progress.outcome.outcome()
}

/// Returns whether the service needs a forced update, besides the removal of its mark.
async fn needs_new_tasks(
    service: &ServiceView,
    mode: StartMode,
    daemon: &Daemon,
) -> Result<bool, Error> {
    let spec = &service.spec;
    // Only its schedule runs such a job.
    if spec.runs.schedule().is_some() {
        return Ok(false);
    }
    // The planner gives a stopped service new tasks, but a job remembers that it has completed.
    if spec.is_stopped() {
        return Ok(spec.mode.is_job());
    }
    if mode != StartMode::Start {
        return Ok(true);
    }
    let request = v1::ListTasksRequest {
        service_id: service.id.clone(),
        node_id: String::new(),
    };
    let tasks = daemon.tasks(request).await?;
    Ok(!tasks.is_empty()
        && !tasks
            .iter()
            .any(|task| task.is_active() || task.is_followed()))
}

#[derive(Debug)]
struct StartedService {
    before: ServiceView,
    version: u64,
    /// The word for the output. `None` if the service was not changed.
    result: Option<&'static str>,
}

#[derive(Debug, Default)]
struct StartProgress {
    /// The services that have not been waited for, by their full names.
    started: BTreeMap<String, StartedService>,
    failed: BTreeSet<String>,
    outcome: BatchOutcome,
}

impl StartProgress {
    /// Waits for a service, if this command has started it. Its failure is recorded, and is no error of this call.
    async fn wait_for(&mut self, name: &str, context: &mut Context<'_>) -> Result<(), Error> {
        let Some(started) = self.started.remove(name) else {
            return Ok(());
        };
        let flags = WaitFlags {
            detach: false,
            quiet: started.result.is_none(),
        };
        let accepted = AcceptedChange::of(&started.before, Change::Spec, started.version);
        if let Err(error) = flags.wait(accepted, context).await {
            return self.fail(name, error, context);
        }
        match started.result {
            Some(result) => context.out.line(format_args!("{result} service {name}")),
            None => context
                .out
                .line(format_args!("service {name} needs no start")),
        }
    }

    fn fail(&mut self, name: &str, error: Error, context: &mut Context<'_>) -> Result<(), Error> {
        self.failed.insert(name.to_owned());
        self.outcome.note(Err(error), context.out)
    }
}
