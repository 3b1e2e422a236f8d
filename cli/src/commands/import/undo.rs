//! Carries out `muster import switch --undo`: holds the services in Muster, and creates them in Swarm again.

use std::time::Duration;

use muster_proto::v1;
use tokio::time::Instant;

use super::{
    Clusters, copy,
    engine::SwarmEngine,
    journal::{SwitchJournal, stacks},
    plan::{service::ImportedService, undo::UndoPlan},
    survey::{SwarmSurvey, is_held},
    swarm::{ObjectId, SwarmService},
    switch, wait,
};
use crate::{
    commands::service::update::PreparedUpdate,
    connect::{Daemon, retry},
    error::Error,
    format::text::one_line,
    out::Out,
};

#[derive(Debug)]
pub(super) struct UndoRequest<'a> {
    pub(super) stack: &'a str,
    pub(super) timeout: Duration,
    pub(super) is_dry_run: bool,
    pub(super) discards_changes: bool,
}

fn unchanged(why: &str) -> Error {
    Error::Failed(format!("nothing was given back: {why}"))
}

pub(super) async fn run(
    clusters: &Clusters,
    request: &UndoRequest<'_>,
    out: &mut Out,
) -> Result<(), Error> {
    let Clusters { engine, daemon } = clusters;
    let mut survey = SwarmSurvey::take(clusters).await?;
    let journal = survey.journal(request.stack).cloned().ok_or_else(|| {
        Error::Failed(format!(
            "{} was not switched; `muster import swarm --dry-run` shows the state of each stack",
            request.stack
        ))
    })?;
    if !request.is_dry_run && restore_held(daemon, &survey, &journal, out).await {
        survey = SwarmSurvey::take(clusters).await?;
    }
    let plan = UndoPlan::new(&survey, &journal).map_err(|why| unchanged(&why))?;
    for change in &plan.changes {
        out.line(format_args!("since the switch: {}", one_line(change)))?;
    }
    if !plan.changes.is_empty() && !request.discards_changes {
        return Err(unchanged(
            "Swarm would run the specs, secrets and configs from before these changes on the \
             present data; add --discard-changes to accept that",
        ));
    }
    let names = stacks(&journal.services);
    if request.is_dry_run {
        return out.line(format_args!("Swarm can take {names} back"));
    }
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Muster"));
    hold(daemon, &plan, &journal).await?;
    switch::stopped(engine, &survey, &journal).await?;
    out.note(format_args!("starting {names} in Swarm"));
    for (name, spec) in &plan.creations {
        if let Err(error) = engine.create("/services/create", spec).await {
            // The switch has not removed it, or a killed command has created it.
            let path = format!("/services/{name}");
            engine.get::<ObjectId>(&path).await.map_err(|_| error)?;
        }
    }
    wait(request.timeout, async || {
        late_service(engine, &journal).await
    })
    .await?;
    engine.delete("configs", &journal.id).await?;
    out.line(format_args!(
        "Swarm runs {names} again after a pause of {:.1} s",
        began.elapsed().as_secs_f64()
    ))
}

/// Creates the held services that a switch has removed before it was interrupted, because they lead to their volumes.
/// Returns whether any was missing.
async fn restore_held(
    daemon: &Daemon,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    out: &mut Out,
) -> bool {
    let mut missing = journal.services.clone();
    missing.retain(|saved| !survey.own_services.contains_key(saved.spec.name()));
    let is_any_missing = !missing.is_empty();
    for saved in missing {
        let spec = ImportedService::from_journal(survey, saved).spec.held();
        if let Err(error) = copy::create(daemon, &spec).await {
            let name = &spec.name;
            out.warn(&[format!("service {name} is no longer imported: {error}")]);
        }
    }
    is_any_missing
}

/// Holds Muster's services, and waits until their tasks have stopped.
async fn hold(daemon: &Daemon, plan: &UndoPlan, journal: &SwitchJournal) -> Result<(), Error> {
    for id in &plan.holds {
        retry::when_overtaken(async || {
            let now = daemon.service(id).await?;
            if !is_held(&now) {
                let request = PreparedUpdate::request(&now, &now.spec.clone().held());
                daemon.control().update_service(request).await?;
            }
            Ok(())
        })
        .await?;
    }
    wait(journal.stop_timeout(), async || {
        let tasks = daemon.tasks(v1::ListTasksRequest::default()).await?;
        let left = tasks.iter().find(|task| {
            journal.has(&task.service_name)
                && task.node_id.is_some()
                && !task.status.state.is_final()
        });
        Ok(left.map(|task| {
            format!(
                "task {} has not stopped; check its node, and repeat the command with --undo",
                task.name()
            )
        }))
    })
    .await
}

/// Describes a service of which Swarm runs fewer tasks than before the switch.
async fn late_service(
    engine: &SwarmEngine,
    journal: &SwitchJournal,
) -> Result<Option<String>, Error> {
    let services: Vec<SwarmService> = engine.list("/services?status=true").await?;
    let late = journal.services.iter().find(|saved| {
        let name = saved.spec.name();
        let now = services.iter().find(|one| one.spec.name() == name);
        now.is_some_and(|now| {
            let (counts, before) = (&now.service_status, saved.activity.as_ref());
            let needed = before.map_or(counts.desired_tasks, |before| before.running.len());
            counts.running_tasks < needed.min(counts.desired_tasks)
        })
    });
    Ok(late.map(|saved| {
        format!(
            "Swarm has the services again, but some tasks do not run; read `docker service ps {}`",
            saved.spec.name()
        )
    }))
}
