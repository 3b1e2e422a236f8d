//! `muster stop` marks services as [stopped](muster_types::project::stopped), and waits until their tasks have exited.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_proto::v1;
use muster_types::{
    isolation::OnIsolation, service::ServiceSpec, show, task_state::TaskState,
    validate::TASK_WAIT_MAX,
};
use tokio::time::Instant;

use super::{ProjectFlags, names::ServiceNames};
use crate::{
    commands::service::update::PreparedUpdate,
    connect::{CALLS_MAX, Daemon, retry, together},
    context::Context,
    error::Error,
    view::ServiceView,
};

/// Delay between two checks of the tasks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Time that a task may take to exit beyond its grace period. It covers the draining of its connections.
const EXIT_MARGIN: Duration = Duration::from_mins(2);

#[derive(clap::Args, Clone, Copy, Debug)]
pub struct TimeoutFlag {
    /// Kill the tasks after this number of seconds (default: the stop_grace_period of each service)
    #[arg(short, long, value_name = "N", value_parser = crate::flags::whole(0..=TASK_WAIT_MAX.as_secs()))]
    timeout: Option<u64>,
}

impl TimeoutFlag {
    pub(super) fn duration(self) -> Option<Duration> {
        self.timeout.map(Duration::from_secs)
    }
}

/// Stop services of the project, and keep them stopped
///
/// A service stops before those that it depends on. It keeps its settings, its volumes and the logs of its last tasks,
/// and a job skips its schedule. Files outside of volumes are lost with their task.
///
/// `muster start` starts it again, and so does a `muster up` that includes it.
#[derive(clap::Args, Clone, Debug)]
#[command(after_help = "Examples:
  muster stop
  muster stop web worker")]
pub struct Args {
    #[command(flatten)]
    pub project: ProjectFlags,
    /// Show what would be stopped, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    #[command(flatten)]
    pub timeout: TimeoutFlag,
    /// Services to stop, like web or shop_web (default: all of the active profiles)
    #[arg(value_name = "SERVICE")]
    pub services: Vec<String>,
}

pub async fn run(args: Args, context: &mut Context<'_>) -> Result<(), Error> {
    let daemon = context.connect().await?;
    let names = ServiceNames::read(&args.project, &daemon, context).await?;
    let services = names.select_or_active(&args.services, context)?;
    let mut waves = names.in_waves(services);
    waves.reverse();
    if args.dry_run {
        for service in waves.iter().flatten() {
            if !service.spec.is_stopped() {
                let name = &service.spec.name;
                context.out.line(format_args!("stop service {name}"))?;
            }
        }
        return Ok(());
    }
    for wave in &waves {
        stop_together(wave, args.timeout.duration(), &daemon, context).await?;
    }
    Ok(())
}

/// Stops the services, and waits until their tasks have exited. `timeout` replaces their stop grace periods.
///
/// If some cannot be stopped, the others still are, and the first error is returned.
pub(super) async fn stop_together(
    services: &[&ServiceView],
    timeout: Option<Duration>,
    daemon: &Daemon,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let edit = |spec: &mut ServiceSpec| {
        if !spec.is_stopped() {
            spec.stop_within(timeout);
        }
    };
    let updates = together(
        services
            .iter()
            .map(|service| update(daemon, &service.id, edit)),
    )
    .await;
    let mut failure = None;
    let mut stopping = Vec::new();
    for (service, outcome) in services.iter().zip(updates) {
        let response = match outcome {
            Ok((_, response)) => response,
            Err(error) => {
                failure = failure.or(Some(error));
                continue;
            }
        };
        stopping.push(*service);
        context.out.warn(&response.warnings);
        let task = &service.spec.task;
        let grace_period = task.container.stop_grace_period;
        if task.on_isolation == OnIsolation::Stop && timeout > Some(grace_period) {
            context.out.warn(&[format!(
                "service {} must never run twice, so it gets only its stop_grace_period of {}; raise that instead",
                service.spec.name,
                show::duration(grace_period)
            )]);
        }
    }
    if !stopping.is_empty() {
        check_leader_stops(&stopping, daemon).await?;
    }
    let waits = stream::iter(&stopping)
        .map(|service| async move { (service, wait_for_exit(service, timeout, daemon).await) });
    let mut exits = waits.buffered(CALLS_MAX);
    while let Some((service, warnings)) = exits.next().await {
        let warnings = warnings?;
        context.out.warn(&warnings);
        let name = &service.spec.name;
        context.out.line(format_args!("stopped service {name}"))?;
        context.out.flush()?;
    }
    failure.map_or(Ok(()), Err)
}

/// Edits the spec of a service, and returns the service as it was. Sends nothing if the spec stays the same, because
/// such an update would resume a paused rollout.
pub(super) async fn update(
    daemon: &Daemon,
    id: &str,
    edit: impl Fn(&mut ServiceSpec),
) -> Result<(ServiceView, v1::UpdateServiceResponse), Error> {
    let attempt = async || -> Result<(ServiceView, v1::UpdateServiceResponse), Error> {
        let before = daemon.service(id).await?;
        let mut spec = before.spec.clone();
        edit(&mut spec);
        let response = if spec == before.spec {
            v1::UpdateServiceResponse {
                version: before.version,
                warnings: Vec::new(),
            }
        } else {
            let request = PreparedUpdate::request(&before, &spec);
            daemon.control().update_service(request).await?.into_inner()
        };
        Ok((before, response))
    };
    retry::when_overtaken(attempt).await
}

/// Fails if the leader takes the mark for an ordinary label, as version 0.3 does. The mark is then removed, or the
/// services would stop in the middle of the upgrade.
async fn check_leader_stops(wave: &[&ServiceView], daemon: &Daemon) -> Result<(), Error> {
    let request = v1::ListServicesRequest {};
    let response = daemon.control().list_services(request).await?.into_inner();
    let mut is_ignored = false;
    for summary in response.services {
        if let Some(service) = summary.service.filter(|_| summary.desired > 0) {
            is_ignored |= ServiceView::try_from(service)?.spec.is_stopped();
        }
    }
    if !is_ignored {
        return Ok(());
    }
    for service in wave {
        update(daemon, &service.id, ServiceSpec::start).await?;
    }
    Err(Error::Failed(
        "nothing was stopped: the leader runs a version before 0.4; upgrade all managers, or use \
         `muster service scale SERVICE=0`"
            .to_owned(),
    ))
}

/// Returns once the service's tasks have exited, with a warning for each whose node is down.
async fn wait_for_exit(
    service: &ServiceView,
    timeout: Option<Duration>,
    daemon: &Daemon,
) -> Result<Vec<String>, Error> {
    let name = &service.spec.name;
    let grace_period = timeout.unwrap_or(service.spec.task.container.stop_grace_period);
    let deadline = Instant::now() + grace_period + EXIT_MARGIN;
    loop {
        let request = v1::ListTasksRequest {
            service_id: service.id.clone(),
            node_id: String::new(),
        };
        let mut tasks = daemon.tasks(request).await?;
        tasks.retain(|task| {
            let state = task.status.state;
            task.is_active() || (state >= TaskState::Starting && !state.is_final())
        });
        let Some(task) = tasks.iter().find(|task| !task.is_lost()) else {
            let warnings: Vec<String> = tasks
                .iter()
                .map(|task| {
                    format!(
                        "the node of {} is down, so it may run until that node returns",
                        task.name()
                    )
                })
                .collect();
            return Ok(warnings);
        };
        if Instant::now() >= deadline {
            return Err(Error::Failed(format!(
                "task {} has not exited; check it with `muster service ps {name}`, and repeat this command",
                task.name()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
