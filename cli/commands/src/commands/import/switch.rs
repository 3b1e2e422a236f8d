//! Carries out `muster import switch`, which moves a group of services from Swarm to Muster.
//!
//! It pulls the images, pins the volumes and writes the journal while Swarm still serves. Then it removes the services
//! from Swarm, waits until their tasks have stopped, and starts them in Muster. If they do not keep running there, it
//! undoes the switch. A repeated command that finds the journal skips the pull, and continues with what is left.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    time::Duration,
};

use futures_util::{StreamExt, stream};
use muster_proto::v1::{self, replace_volume_request::Source};
use tokio::time::{Instant, sleep};

use super::{
    CONCURRENT_MAX, Clusters, ImportFlags, POLL_INTERVAL, copy,
    engine::SwarmEngine,
    journal::{DataHosts, SavedService, SwitchJournal, stack_names},
    plan::{
        service::unsettled_tasks,
        switch::{MONITOR_PERIOD, ServiceStart, SwitchGroup, SwitchPlan, is_running},
    },
    probes,
    survey::SwarmSurvey,
    swarm::{ObjectId, SwarmTask},
    undo::{self, UndoRequest},
    wait,
};
use crate::{
    commands::image::share, connect::Daemon, context::Context, error::Error, out::Out,
    view::TaskView,
};

/// Maximum wait for the tasks that Swarm is starting. A task with a restart delay could otherwise hold the switch up
/// for hours.
const SETTLE_MAX: Duration = Duration::from_secs(45);

/// Returns the error of a switch that has stopped before it removed anything from Swarm.
fn not_switched(reason: impl Display) -> Error {
    Error::Failed(format!("nothing was switched: {reason}"))
}

pub(super) async fn run(
    clusters: &Clusters,
    stack: &str,
    timeout: Duration,
    flags: &ImportFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    wait_for_starting_tasks(clusters, stack, flags, context.out).await?;
    let survey = SwarmSurvey::take(clusters).await?;
    let daemon = &clusters.daemon;
    let group =
        SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(not_switched)?;
    if group.is_switched() {
        for name in group.removed_services() {
            context.out.note(format_args!(
                "service {name} has been removed since the switch"
            ));
        }
        return context.out.line(format_args!(
            "Muster has {} already; `muster status` shows whether all is well",
            group.stack_names()
        ));
    }
    if flags.dry_run {
        for line in group.report() {
            context.out.line(line)?;
        }
    }
    let plan = group.plan(stack).map_err(not_switched)?;
    if !flags.dry_run {
        probes::remove(daemon).await.map_err(not_switched)?;
    }
    if group.journal.is_none() {
        probes::check(daemon, &plan).await.map_err(not_switched)?;
    }
    if flags.dry_run {
        return Ok(());
    }
    let mut digests = BTreeMap::new();
    if group.journal.is_none() {
        let specs = plan.starts.iter().map(|start| &start.spec);
        let images: Vec<&str> = specs
            .map(|spec| spec.task.container.image.as_str())
            .collect();
        share::local_images(images, daemon, context).await?;
        context.out.note("pulling the images on the nodes");
        digests = probes::pull(daemon, &plan.probes, timeout)
            .await
            .map_err(not_switched)?;
    }
    // A pull can take minutes, in which Swarm may have moved a task or received a deployment.
    let survey = SwarmSurvey::take(clusters).await?;
    let checked_group = group;
    let group =
        SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(not_switched)?;
    if let Some(name) = group.changed_since(&checked_group) {
        return Err(not_switched(format!(
            "service {name} has just changed in Swarm; repeat the command"
        )));
    }
    let plan = group.plan(stack).map_err(not_switched)?;
    if group.journal.is_none() {
        update_held_mounts(daemon, &survey, &group)
            .await
            .map_err(not_switched)?;
    }
    pin_volumes(daemon, &plan).await.map_err(not_switched)?;
    let journal = match group.journal {
        Some(journal) => {
            journal
                .set_progress(&clusters.engine, Some(false), None)
                .await?;
            journal.clone()
        }
        None => write_journal(&clusters.engine, &group, &digests).await?,
    };
    // If Swarm cannot stop a task of a service that was removed earlier, an undo would fail too. So that comes first.
    wait_for_swarm_tasks(&clusters.engine, &survey, &journal).await?;
    let out = &mut *context.out;
    match hand_over(clusters, &survey, &journal, &plan, timeout, out).await {
        Ok(pause) => {
            journal
                .set_progress(&clusters.engine, Some(true), None)
                .await?;
            out.line(format_args!(
                "Muster runs {} after a pause of {:.1} s; `muster import switch --undo {stack}` \
                 gives it back",
                group.stack_names(),
                pause.as_secs_f64()
            ))
        }
        Err(error) => {
            out.note(format_args!("the switch has failed: {error}"));
            let request = UndoRequest {
                stack,
                timeout: timeout.max(journal.stop_timeout()),
                is_dry_run: false,
                // Users may have changed the services since an earlier run was interrupted.
                discards_changes: group.journal.is_none(),
            };
            undo::run(clusters, &request, out).await?;
            Err(Error::Failed(
                "the switch was undone; fix the cause above, or allow more time with --timeout"
                    .to_owned(),
            ))
        }
    }
}

/// Waits until the tasks that Swarm is just starting run steadily or have failed. The switch needs only as many tasks
/// as Swarm runs, so without this wait it could succeed although those tasks fail in Muster.
async fn wait_for_starting_tasks(
    clusters: &Clusters,
    stack: &str,
    flags: &ImportFlags,
    out: &mut Out,
) -> Result<(), Error> {
    let survey = SwarmSurvey::take(clusters).await?;
    let group =
        SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(not_switched)?;
    let awaited = unsettled_ids(&group, &survey.tasks, survey.now);
    let began = Instant::now();
    if awaited.is_empty() || group.journal.is_some() {
        return Ok(());
    }
    out.note("waiting for Swarm's new tasks");
    while began.elapsed() < SETTLE_MAX {
        let tasks: Vec<SwarmTask> = clusters.engine.list("/tasks").await?;
        let still_unsettled = unsettled_ids(&group, &tasks, survey.now + began.elapsed());
        if awaited.is_disjoint(&still_unsettled) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the ids of the group's tasks of which it is too early to say whether they keep running.
fn unsettled_ids(group: &SwitchGroup<'_>, tasks: &[SwarmTask], now: Duration) -> BTreeSet<String> {
    group
        .services
        .iter()
        .flat_map(|service| unsettled_tasks(tasks, &service.saved.id, now))
        .map(str::to_owned)
        .collect()
}

/// Gives the held services the mounts that they have in Swarm now. When a volume is pinned, the managers take its path
/// or its device from those mounts.
async fn update_held_mounts(
    daemon: &Daemon,
    survey: &SwarmSurvey,
    group: &SwitchGroup<'_>,
) -> Result<(), Error> {
    for spec in group.services.iter().map(|service| &service.spec) {
        let held = survey.muster_services.get(&spec.name);
        if held.is_some_and(|held| held.spec.task.container.mounts != spec.task.container.mounts) {
            copy::replace_held(daemon, &spec.clone().held()).await?;
        }
    }
    Ok(())
}

/// Pins each volume to the node on which Swarm has its data.
async fn pin_volumes(daemon: &Daemon, plan: &SwitchPlan) -> Result<(), Error> {
    for (name, node) in &plan.pins {
        let request = v1::ReplaceVolumeRequest {
            name: name.clone(),
            node: node.clone(),
            source: Source::Copy.into(),
            ..Default::default()
        };
        daemon.volumes().replace_volume(request).await?;
    }
    Ok(())
}

/// Stores the journal of a new switch in Swarm. `digests` has the digest of each service's image, by service name.
async fn write_journal(
    engine: &SwarmEngine,
    group: &SwitchGroup<'_>,
    digests: &BTreeMap<String, String>,
) -> Result<SwitchJournal, Error> {
    if let Some(outdated) = group.outdated {
        engine.delete("configs", &outdated.id).await?;
    }
    let services = group.services.iter().map(|service| SavedService {
        digest: digests.get(&service.spec.name).cloned(),
        ..service.saved.clone()
    });
    let services: Vec<_> = services.collect();
    let config = SwitchJournal::config(&services)?;
    let id = engine.create("/configs/create", &config).await?;
    Ok(SwitchJournal {
        id,
        services,
        is_finished: Some(false),
        undo_hosts: DataHosts::new(),
    })
}

/// Stops the group in Swarm, and starts it in Muster. Returns the downtime.
async fn hand_over(
    Clusters { engine, daemon }: &Clusters,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    plan: &SwitchPlan,
    timeout: Duration,
    out: &mut Out,
) -> Result<Duration, Error> {
    let names = stack_names(&journal.services);
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Swarm"));
    let removals = stream::iter(&plan.removals)
        .map(|id| engine.delete("services", id))
        .buffer_unordered(CONCURRENT_MAX);
    // All requests finish before an error is returned, because an undo must not begin while one is in flight.
    for removed in removals.collect::<Vec<_>>().await {
        removed?;
    }
    wait_for_swarm_tasks(engine, survey, journal).await?;
    out.note(format_args!("starting {names} in Muster"));
    let creations = stream::iter(&plan.starts)
        .map(|start| copy::replace_held(daemon, &start.spec))
        .buffer_unordered(CONCURRENT_MAX);
    for warnings in creations.collect::<Vec<_>>().await {
        out.warn(&warnings?);
    }
    let running_since = monitor(daemon, &plan.starts, timeout).await?;
    Ok(running_since - began)
}

/// Waits until the tasks of all removed services of Swarm have stopped. Swarm lists such a task until its node has
/// stopped the container.
pub(super) async fn wait_for_swarm_tasks(
    engine: &SwarmEngine,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<(), Error> {
    wait(journal.stop_timeout(), async || {
        let tasks: Vec<SwarmTask> = engine.list("/tasks").await?;
        let services: Vec<ObjectId> = engine.list("/services").await?;
        let Some(task) = tasks
            .iter()
            .find(|task| is_still_stopping(task, &services, survey, journal))
        else {
            return Ok(None);
        };
        Ok(Some(format!(
            "Swarm has not stopped a task on host {}; check that host, and repeat the command",
            survey.hostname(&task.node_id)
        )))
    })
    .await
}

/// Returns whether the task may still run, although its service is no longer among Swarm's `services`. On a host that
/// is down, only the tasks of the journal's services count.
fn is_still_stopping(
    task: &SwarmTask,
    services: &[ObjectId],
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> bool {
    let is_service_removed =
        !task.service_id.is_empty() && services.iter().all(|service| service.id != task.service_id);
    if !task.may_run() || !is_service_removed {
        return false;
    }
    let is_in_journal = journal
        .services
        .iter()
        .any(|saved| saved.id == task.service_id);
    survey.is_ready(&task.node_id) || (is_in_journal && survey.nodes.contains_key(&task.node_id))
}

/// Waits until the needed tasks of all services have been running for [`MONITOR_PERIOD`], and returns the time since
/// which they run. Tasks may fail before that: Swarm has no dependencies between services, so all start at once.
async fn monitor(
    daemon: &Daemon,
    starts: &[ServiceStart],
    timeout: Duration,
) -> Result<Instant, Error> {
    let mut monitor = StartMonitor::default();
    wait(timeout.saturating_add(MONITOR_PERIOD), async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        Ok(monitor.observe(starts, &tasks, Instant::now()))
    })
    .await?;
    Ok(monitor.ready_since.unwrap_or_else(Instant::now))
}

/// What [`monitor`] remembers between its checks.
#[derive(Debug, Default)]
struct StartMonitor {
    /// The time at which each task was first seen running, by its id.
    running_since: BTreeMap<String, Instant>,
    /// The time since which all services have had enough running tasks at every check.
    ready_since: Option<Instant>,
}

impl StartMonitor {
    /// Records the state of Muster's tasks. Returns the reason to keep waiting, or `None` if the services run steadily.
    fn observe(
        &mut self,
        starts: &[ServiceStart],
        tasks: &[TaskView],
        now: Instant,
    ) -> Option<String> {
        for task in tasks.iter().filter(|task| is_running(task)) {
            self.running_since.entry(task.id.clone()).or_insert(now);
        }
        if let Some(shortfall) = starts
            .iter()
            .find_map(|start| start.shortfall(tasks, |_| true))
        {
            self.ready_since = None;
            return Some(shortfall);
        }
        let ready_since = *self.ready_since.get_or_insert(now);
        let is_steady = |task: &TaskView| {
            let started = self.running_since.get(&task.id);
            started.is_some_and(|started| now - *started >= MONITOR_PERIOD)
        };
        let has_enough_steady_tasks = starts
            .iter()
            .all(|start| start.shortfall(tasks, is_steady).is_none());
        if now - ready_since >= MONITOR_PERIOD && has_enough_steady_tasks {
            return None;
        }
        Some("the tasks have not kept running".to_owned())
    }
}
