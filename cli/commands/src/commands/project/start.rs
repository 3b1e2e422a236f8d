//! `muster start`, and the ordered start that `muster restart` shares with it.
//!
//! The services of a wave are changed together, once those that they depend on are ready or have failed. A failure
//! holds back only the services that wait for the failed one to be healthy or complete.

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
    commands::service::wait_flags::{AcceptedChange, Change, WaitFlags, open_watches},
    connect::{Daemon, Host, together},
    context::{BatchOutcome, Context},
    error::Error,
    view::ServiceView,
    wait::{routes, watch::RouteCheck},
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

impl StartMode {
    fn timeout(self) -> Option<Duration> {
        match self {
            Self::Start => None,
            Self::Restart(timeout) => timeout,
        }
    }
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
    for wave in names.in_waves(services) {
        // With a timeout, a service is down until its tasks have exited, and must not wait for those of others.
        let group_size = if mode.timeout().is_some() {
            1
        } else {
            wave.len()
        };
        for group in wave.chunks(group_size) {
            let unblocked = progress
                .wait_for_dependencies(names, group, daemon, context)
                .await?;
            let starts = plan_starts(&unblocked, mode, daemon).await?;
            if dry_run {
                print_plan(&starts, context)?;
            } else {
                progress.start(starts, mode, daemon, context).await?;
            }
        }
    }
    let remaining: Vec<String> = progress.started.keys().cloned().collect();
    progress.wait_for(&remaining, daemon, context).await?;
    progress.outcome.outcome()
}

/// What the command does to one service.
#[derive(Debug)]
struct PlannedStart<'a> {
    service: &'a ServiceView,
    needs_new_tasks: bool,
    /// The word for the output, `start` or `restart`. `None` if the service is not changed.
    verb: Option<&'static str>,
}

impl PlannedStart<'_> {
    async fn send(
        &self,
        daemon: &Daemon,
    ) -> Result<(ServiceView, v1::UpdateServiceResponse), Error> {
        let edit = |spec: &mut ServiceSpec| {
            spec.start();
            if self.needs_new_tasks {
                spec.task.force_update += 1;
            }
        };
        update(daemon, &self.service.id, edit).await
    }
}

async fn plan_starts<'a>(
    services: &[&'a ServiceView],
    mode: StartMode,
    daemon: &Daemon,
) -> Result<Vec<PlannedStart<'a>>, Error> {
    let checks = services
        .iter()
        .map(|service| needs_new_tasks(service, mode, daemon));
    let mut starts = Vec::new();
    for (&service, check) in services.iter().zip(together(checks).await) {
        let needs_new_tasks = check?;
        let verb = if mode != StartMode::Start && needs_new_tasks {
            "restart"
        } else {
            "start"
        };
        let is_changed = needs_new_tasks || service.spec.is_stopped();
        starts.push(PlannedStart {
            service,
            needs_new_tasks,
            verb: is_changed.then_some(verb),
        });
    }
    Ok(starts)
}

fn print_plan(starts: &[PlannedStart<'_>], context: &mut Context<'_>) -> Result<(), Error> {
    for start in starts {
        if let Some(verb) = start.verb {
            let name = &start.service.spec.name;
            context.out.line(format_args!("{verb} service {name}"))?;
        }
    }
    Ok(())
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
    /// As in [`PlannedStart`].
    verb: Option<&'static str>,
}

/// Returns for each service whether its routes work. Fails if the user interrupts the check.
async fn confirm_routes(
    services: &[&StartedService],
    host: &Host,
) -> Result<Vec<Result<(), Error>>, Error> {
    let specs: Vec<&ServiceSpec> = services
        .iter()
        .map(|started| &started.before.spec)
        .collect();
    let checks = specs.chunks(1).map(|spec| routes::confirm(host, spec));
    // Without routes the checks end at once, and the signal keeps its default action.
    tokio::select! {
        biased;
        confirmations = together(checks) => Ok(confirmations),
        _ = tokio::signal::ctrl_c() => Err(Error::Failed("interrupted; check `muster status`".to_owned())),
    }
}

#[derive(Debug, Default)]
struct StartProgress {
    /// The services that have not been waited for, by their full names.
    started: BTreeMap<String, StartedService>,
    failed: BTreeSet<String>,
    outcome: BatchOutcome,
}

impl StartProgress {
    /// Waits for what these services depend on, and returns those that no failure holds back.
    async fn wait_for_dependencies<'a>(
        &mut self,
        names: &ServiceNames,
        services: &[&'a ServiceView],
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<Vec<&'a ServiceView>, Error> {
        let Some(project) = names.project() else {
            return Ok(services.to_vec());
        };
        let awaited: Vec<String> = services
            .iter()
            .flat_map(|service| project.dependencies(&service.spec.name))
            .map(|(dependency, _)| dependency)
            .collect();
        self.wait_for(&awaited, daemon, context).await?;

        let mut unblocked = Vec::new();
        for &service in services {
            let name = &service.spec.name;
            let mut obstacle = None;
            for (dependency, condition) in project.dependencies(name) {
                if condition != DependencyCondition::Started && self.failed.contains(&dependency) {
                    obstacle = Some(dependency);
                }
            }
            let Some(dependency) = obstacle else {
                unblocked.push(service);
                continue;
            };
            let error = Error::Failed(format!(
                "service {name} is left as it was, because {dependency} has failed; fix that, and repeat this command"
            ));
            self.fail(name, error, context)?;
        }
        Ok(unblocked)
    }

    /// Changes the services together. Their failures are recorded, and are no error of this call.
    async fn start(
        &mut self,
        mut starts: Vec<PlannedStart<'_>>,
        mode: StartMode,
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        for start in &starts {
            if mode.timeout().is_some()
                && start.needs_new_tasks
                && let Err(error) =
                    stop_together(&[start.service], mode.timeout(), daemon, context).await
            {
                self.fail(&start.service.spec.name, error, context)?;
            }
        }
        starts.retain(|start| !self.failed.contains(&start.service.spec.name));
        let updates = together(starts.iter().map(|start| start.send(daemon))).await;
        for (start, outcome) in starts.iter().zip(updates) {
            let name = &start.service.spec.name;
            match outcome {
                Ok((before, response)) => {
                    context.out.warn(&response.warnings);
                    let started = StartedService {
                        before,
                        version: response.version,
                        verb: start.verb,
                    };
                    self.started.insert(name.clone(), started);
                }
                Err(error) => self.fail(name, error, context)?,
            }
        }
        Ok(())
    }

    /// Waits for those of the services that this command has started. Their failures are recorded, and are no error of
    /// this call.
    async fn wait_for(
        &mut self,
        names: &[String],
        daemon: &Daemon,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        let services: Vec<StartedService> = names
            .iter()
            .filter_map(|name| self.started.remove(name))
            .collect();
        let changes: Vec<AcceptedChange<'_>> = services
            .iter()
            .map(|started| AcceptedChange::of(&started.before, Change::Spec, started.version))
            .collect();
        let watches = open_watches(&changes, daemon).await;
        let mut converged = Vec::new();
        for ((started, accepted), opened) in services.iter().zip(changes).zip(watches) {
            let name = accepted.name;
            let flags = WaitFlags {
                detach: false,
                quiet: started.verb.is_none(),
            };
            match flags
                .wait_on(accepted, opened, RouteCheck::ByCaller, context)
                .await
            {
                Ok(()) => converged.push(started),
                Err(error) => self.fail(name, error, context)?,
            }
        }
        let confirmations = confirm_routes(&converged, &context.host).await?;
        for (started, confirmation) in converged.into_iter().zip(confirmations) {
            let name = &started.before.spec.name;
            if let Err(error) = confirmation {
                self.fail(name, error, context)?;
            } else if let Some(verb) = started.verb {
                context.out.line(format_args!("{verb}ed service {name}"))?;
            } else {
                context
                    .out
                    .line(format_args!("service {name} needs no start"))?;
            }
        }
        Ok(())
    }

    fn fail(&mut self, name: &str, error: Error, context: &mut Context<'_>) -> Result<(), Error> {
        self.failed.insert(name.to_owned());
        self.outcome.note(Err(error), context.out)
    }
}
