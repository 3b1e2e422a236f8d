//! Carries out `muster import switch`: pulls the images, pins the volumes, writes the journal, removes Swarm's
//! services, and starts Muster's.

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
    journal::{DataHosts, SavedService, SwitchJournal, stacks},
    plan::{
        service::unsettled,
        switch::{MONITOR, ServiceStart, SwitchGroup, SwitchPlan, is_running},
    },
    probes,
    survey::SwarmSurvey,
    swarm::{ObjectId, SwarmTask},
    undo::{self, UndoRequest},
    wait,
};
use crate::{
    commands::image::share, connect::Daemon, context::Context, error::Error, object::Task, out::Out,
};

/// Maximum wait for the tasks that Swarm is starting. That of a service with a restart delay can take hours.
const SETTLE_MAX: Duration = Duration::from_secs(45);

fn unchanged(why: impl Display) -> Error {
    Error::Failed(format!("nothing was switched: {why}"))
}

pub(super) async fn run(
    clusters: &Clusters,
    stack: &str,
    timeout: Duration,
    flags: &ImportFlags,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    settle(clusters, stack, flags, context.out).await?;
    let survey = SwarmSurvey::take(clusters).await?;
    let daemon = &clusters.daemon;
    let group = SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(unchanged)?;
    if group.is_switched() {
        for name in group.removed() {
            context.out.note(format_args!(
                "service {name} has been removed since the switch"
            ));
        }
        return context.out.line(format_args!(
            "Muster has {} already; `muster status` shows whether all is well",
            group.stacks()
        ));
    }
    if flags.dry_run {
        for line in group.report() {
            context.out.line(line)?;
        }
    }
    let plan = group.plan(stack).map_err(unchanged)?;
    if !flags.dry_run {
        probes::remove(daemon).await.map_err(unchanged)?;
    }
    if group.journal.is_none() {
        probes::check(daemon, &plan).await.map_err(unchanged)?;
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
        let pulled = probes::pull(daemon, &plan.probes, timeout).await;
        digests = pulled.map_err(unchanged)?;
    }
    // A pull can take minutes, in which Swarm may have moved a task or received a deployment.
    let survey = SwarmSurvey::take(clusters).await?;
    let checked = group;
    let group = SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(unchanged)?;
    if let Some(name) = group.changed_since(&checked) {
        return Err(unchanged(format!(
            "service {name} has just changed in Swarm; repeat the command"
        )));
    }
    let plan = group.plan(stack).map_err(unchanged)?;
    if group.journal.is_none() {
        follow_mounts(daemon, &survey, &group)
            .await
            .map_err(unchanged)?;
    }
    pin_volumes(daemon, &plan).await.map_err(unchanged)?;
    let journal = match group.journal {
        Some(journal) => {
            journal
                .set_progress(&clusters.engine, Some(false), None)
                .await?;
            journal.clone()
        }
        None => write_journal(&clusters.engine, &group, &digests).await?,
    };
    // A task that Swarm cannot stop would also prevent the undo.
    stopped(&clusters.engine, &survey, &journal).await?;
    let out = &mut *context.out;
    match hand_over(clusters, &survey, &journal, &plan, timeout, out).await {
        Ok(pause) => {
            journal
                .set_progress(&clusters.engine, Some(true), None)
                .await?;
            out.line(format_args!(
                "Muster runs {} after a pause of {:.1} s; `muster import switch --undo {stack}` \
                 gives it back",
                group.stacks(),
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

/// Waits until the tasks that Swarm is just starting keep running or have failed. The switch needs only as many tasks
/// as Swarm runs, and would succeed without these.
async fn settle(
    clusters: &Clusters,
    stack: &str,
    flags: &ImportFlags,
    out: &mut Out,
) -> Result<(), Error> {
    let survey = SwarmSurvey::take(clusters).await?;
    let group = SwitchGroup::find(&survey, stack, flags.anonymous_volumes()).map_err(unchanged)?;
    let open = |tasks: &[SwarmTask], now| -> BTreeSet<String> {
        let services = group.services.iter();
        services
            .flat_map(|one| unsettled(tasks, &one.saved.id, now))
            .map(str::to_owned)
            .collect()
    };
    let awaited = open(&survey.tasks, survey.now);
    let began = Instant::now();
    if awaited.is_empty() || group.journal.is_some() {
        return Ok(());
    }
    out.note("waiting for Swarm's new tasks");
    while began.elapsed() < SETTLE_MAX {
        let tasks: Vec<SwarmTask> = clusters.engine.list("/tasks").await?;
        if awaited.is_disjoint(&open(&tasks, survey.now + began.elapsed())) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Gives the held services the mounts that they have in Swarm now. A pin takes its path or device from those.
async fn follow_mounts(
    daemon: &Daemon,
    survey: &SwarmSurvey,
    group: &SwitchGroup<'_>,
) -> Result<(), Error> {
    for spec in group.services.iter().map(|service| &service.spec) {
        let held = survey.own_services.get(&spec.name);
        if held.is_some_and(|held| held.spec.task.container.mounts != spec.task.container.mounts) {
            copy::replace_held(daemon, &spec.clone().held()).await?;
        }
    }
    Ok(())
}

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

/// Stops the group in Swarm, and starts it in Muster. Returns the pause.
async fn hand_over(
    Clusters { engine, daemon }: &Clusters,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    plan: &SwitchPlan,
    timeout: Duration,
    out: &mut Out,
) -> Result<Duration, Error> {
    let names = stacks(&journal.services);
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Swarm"));
    let removals = stream::iter(&plan.removals)
        .map(|id| engine.delete("services", id))
        .buffer_unordered(CONCURRENT_MAX);
    // An undo must not begin while a request is on its way.
    for removed in removals.collect::<Vec<_>>().await {
        removed?;
    }
    stopped(engine, survey, journal).await?;
    out.note(format_args!("starting {names} in Muster"));
    let creations = stream::iter(&plan.starts)
        .map(|start| copy::replace_held(daemon, &start.spec))
        .buffer_unordered(CONCURRENT_MAX);
    for warnings in creations.collect::<Vec<_>>().await {
        out.warn(&warnings?);
    }
    Ok(monitor(daemon, &plan.starts, timeout).await? - began)
}

/// Waits for the tasks of removed services. Swarm lists one until its node has stopped the container.
pub(super) async fn stopped(
    engine: &SwarmEngine,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<(), Error> {
    wait(journal.stop_timeout(), async || {
        let tasks: Vec<SwarmTask> = engine.list("/tasks").await?;
        let present: Vec<ObjectId> = engine.list("/services").await?;
        let left = tasks.iter().find(|task| {
            let service = &task.service_id;
            let node = &task.node_id;
            let is_own = journal.services.iter().any(|saved| saved.id == *service);
            task.may_run()
                && !service.is_empty()
                && present.iter().all(|other| other.id != *service)
                && (survey.is_ready(node) || is_own && survey.nodes.contains_key(node))
        });
        Ok(left.map(|task| {
            format!(
                "Swarm has not stopped a task on host {}; check that host, and repeat the command",
                survey.hostname(&task.node_id)
            )
        }))
    })
    .await
}

/// Returns the time since which the needed tasks run. They may fail before, because Swarm has no order of services.
async fn monitor(
    daemon: &Daemon,
    starts: &[ServiceStart],
    timeout: Duration,
) -> Result<Instant, Error> {
    let mut running_since: BTreeMap<String, Instant> = BTreeMap::new();
    let mut ready_at = None;
    wait(timeout.saturating_add(MONITOR), async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let now = Instant::now();
        for task in tasks.iter().filter(|task| is_running(task)) {
            running_since.entry(task.id.clone()).or_insert(now);
        }
        let missing = starts
            .iter()
            .find_map(|one| one.shortfall(&tasks, |_| true));
        if missing.is_some() {
            ready_at = None;
            return Ok(missing);
        }
        let since = *ready_at.get_or_insert(now);
        let is_steady = |task: &Task| {
            let started = running_since.get(&task.id);
            started.is_some_and(|started| now - *started >= MONITOR)
        };
        let is_done = now - since >= MONITOR
            && starts
                .iter()
                .all(|one| one.shortfall(&tasks, is_steady).is_none());
        Ok((!is_done).then(|| "the tasks have not kept running".to_owned()))
    })
    .await?;
    Ok(ready_at.unwrap_or_else(Instant::now))
}
