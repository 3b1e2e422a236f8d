//! Carries out `muster import switch --undo`, which gives a group of services back to Swarm. A switch that fails calls
//! it too.
//!
//! It holds the services in Muster, waits until their tasks have stopped, and creates them in Swarm from the journal.
//! The journal is deleted only when Swarm runs them again, so an undo that was interrupted can be repeated.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{file::FileKind, runs::labels::FILE_ORIGIN};
use tokio::time::Instant;

use super::{
    Clusters, copy,
    engine::SwarmEngine,
    journal::{SavedService, SwitchJournal, stack_names},
    plan::{service::ImportedService, undo::UndoPlan},
    probes,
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

/// Returns the error of an undo that has stopped before it held any service.
fn not_undone(reason: &str) -> Error {
    Error::Failed(format!("nothing was given back: {reason}"))
}

pub(super) async fn run(
    clusters: &Clusters,
    request: &UndoRequest<'_>,
    out: &mut Out,
) -> Result<(), Error> {
    let Clusters { engine, daemon } = clusters;
    let mut survey = SwarmSurvey::take(clusters).await?;
    let Some(journal) = survey.journal(request.stack).cloned() else {
        // A switch that was killed during its pull has no journal yet, but has left its probes.
        let is_in_swarm = survey
            .services
            .iter()
            .any(|service| service.spec.stack() == request.stack);
        if is_in_swarm && !request.is_dry_run {
            probes::remove(daemon).await?;
        }
        return Err(Error::Failed(format!(
            "{} was not switched; `muster import swarm --dry-run` shows the state of each stack",
            request.stack
        )));
    };
    let mut plan = UndoPlan::new(&survey, &journal).map_err(|reason| not_undone(&reason))?;
    for change in &plan.changes {
        out.line(format_args!("since the switch: {}", one_line(change)))?;
    }
    if !plan.changes.is_empty() && !request.discards_changes {
        return Err(not_undone(
            "Swarm would run the specs, secrets and configs from before these changes on the \
             present data; add --discard-changes to accept that",
        ));
    }
    let names = stack_names(&journal.services);
    if request.is_dry_run {
        return out.line(format_args!("Swarm can take {names} back"));
    }
    let restored_names = restore_held(daemon, &survey, &journal, out).await;
    if !restored_names.is_empty() {
        survey = SwarmSurvey::take(clusters).await?;
        plan = match UndoPlan::new(&survey, &journal) {
            Ok(plan) => plan,
            Err(reason) => {
                // A held service would block the deployments of its stack.
                for service in restored_names
                    .iter()
                    .filter_map(|name| survey.muster_services.get(name))
                {
                    let request = v1::RemoveServiceRequest {
                        id: service.id.clone(),
                    };
                    daemon.control().remove_service(request).await?;
                }
                return Err(not_undone(&reason));
            }
        };
    }
    journal
        .set_progress(engine, journal.is_finished, Some(&plan.hosts))
        .await?;
    for (kind, name) in &plan.changed_files {
        forget_origin(daemon, *kind, name).await?;
    }
    let began = Instant::now();
    out.note(format_args!("stopping {names} in Muster"));
    hold(daemon, &plan, &journal).await?;
    switch::wait_for_swarm_tasks(engine, &survey, &journal).await?;
    out.note(format_args!("starting {names} in Swarm"));
    for (name, spec) in &plan.creations {
        if let Err(error) = engine.create("/services/create", spec).await {
            // The service may exist, because the switch has not removed it, or a killed undo has created it.
            let path = format!("/services/{name}");
            engine.get::<ObjectId>(&path).await.map_err(|_| error)?;
        }
    }
    wait(request.timeout, async || {
        describe_missing_tasks(engine, &journal).await
    })
    .await?;
    engine.delete("configs", &journal.id).await?;
    out.line(format_args!(
        "Swarm runs {names} again after a pause of {:.1} s",
        began.elapsed().as_secs_f64()
    ))
}

/// Creates a held service for each service of the journal that Muster lacks, and returns their names. The plan finds a
/// volume only through the services that use it.
async fn restore_held(
    daemon: &Daemon,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    out: &mut Out,
) -> Vec<String> {
    let mut names = Vec::new();
    for saved in &journal.services {
        if survey.muster_services.contains_key(saved.spec.name()) {
            continue;
        }
        let spec = ImportedService::from_journal(survey, saved.clone())
            .spec
            .held();
        match copy::create(daemon, &spec).await {
            Ok(_) => names.push(spec.name),
            Err(error) => out.warn(&[format!(
                "service {} is no longer imported: {error}",
                spec.name
            )]),
        }
    }
    names
}

/// Clears the label that ties a secret or a config to its original, so the next import copies Swarm's content again.
/// Otherwise, the next switch would combine Swarm's specs with the content that was changed in Muster.
async fn forget_origin(daemon: &Daemon, kind: FileKind, name: &str) -> Result<(), Error> {
    let (mut file, _) = daemon.file(kind, name).await?;
    file.spec
        .labels
        .insert(FILE_ORIGIN.to_owned(), String::new());
    let request = v1::UpdateFileRequest {
        kind: v1::FileKind::from(kind).into(),
        file: file.id,
        version: file.version,
        labels: file.spec.labels,
        content: None,
    };
    daemon.control().update_file(request).await?;
    Ok(())
}

/// Holds Muster's services, and waits until their tasks have stopped.
async fn hold(daemon: &Daemon, plan: &UndoPlan, journal: &SwitchJournal) -> Result<(), Error> {
    for id in &plan.holds {
        retry::when_overtaken(async || {
            let service = daemon.service(id).await?;
            if !is_held(&service) {
                let request = PreparedUpdate::request(&service, &service.spec.clone().held());
                daemon.control().update_service(request).await?;
            }
            Ok(())
        })
        .await?;
    }
    probes::wait_until_stopped(daemon, journal.stop_timeout(), |task| {
        journal.has_service(&task.service_name)
    })
    .await
}

/// Returns a message about a service of which Swarm runs fewer tasks than before the switch, if there is one.
async fn describe_missing_tasks(
    engine: &SwarmEngine,
    journal: &SwitchJournal,
) -> Result<Option<String>, Error> {
    let services: Vec<SwarmService> = engine.list("/services?status=true").await?;
    let Some(saved) = journal
        .services
        .iter()
        .find(|saved| lacks_tasks(saved, &services))
    else {
        return Ok(None);
    };
    Ok(Some(format!(
        "Swarm has the services again, but some tasks do not run; read `docker service ps {}`",
        saved.spec.name()
    )))
}

/// Returns whether the saved service is missing among Swarm's `services`, or runs fewer tasks than it should.
fn lacks_tasks(saved: &SavedService, services: &[SwarmService]) -> bool {
    if saved.is_complete() {
        return false;
    }
    let Some(service) = services
        .iter()
        .find(|service| service.spec.name() == saved.spec.name())
    else {
        return true;
    };
    let counts = &service.service_status;
    let running_before = match &saved.activity {
        Some(activity) => activity.running.len(),
        None => counts.desired_tasks,
    };
    // A global service desires no tasks just after its creation, and fewer than before if nodes have left.
    let needed = running_before.min(counts.desired_tasks.max(1));
    counts.running_tasks < needed
}
