//! Carries out `muster import switch --undo`: holds the services in Muster, and creates them in Swarm again.

use std::time::Duration;

use muster_proto::v1;
use muster_types::{file::FileKind, runs::labels::FILE_ORIGIN};
use tokio::time::Instant;

use super::{
    Clusters, copy,
    engine::SwarmEngine,
    journal::{SwitchJournal, stacks},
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
    let Some(journal) = survey.journal(request.stack).cloned() else {
        // A switch that was killed during its pull has no journal yet.
        if !request.is_dry_run
            && survey
                .services
                .iter()
                .any(|one| one.spec.stack() == request.stack)
        {
            probes::remove(daemon).await?;
        }
        return Err(Error::Failed(format!(
            "{} was not switched; `muster import swarm --dry-run` shows the state of each stack",
            request.stack
        )));
    };
    let mut plan = UndoPlan::new(&survey, &journal).map_err(|why| unchanged(&why))?;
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
    let restored = restore_held(daemon, &survey, &journal, out).await;
    if !restored.is_empty() {
        survey = SwarmSurvey::take(clusters).await?;
        plan = match UndoPlan::new(&survey, &journal) {
            Ok(plan) => plan,
            Err(why) => {
                // A held service would block the deployments of its stack.
                for own in restored
                    .iter()
                    .filter_map(|name| survey.own_services.get(name))
                {
                    let request = v1::RemoveServiceRequest { id: own.id.clone() };
                    daemon.control().remove_service(request).await?;
                }
                return Err(unchanged(&why));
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

/// Creates held services in place of missing ones, because they lead to their volumes. Returns their names.
async fn restore_held(
    daemon: &Daemon,
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    out: &mut Out,
) -> Vec<String> {
    let mut missing = journal.services.clone();
    let mut names = Vec::new();
    missing.retain(|saved| !survey.own_services.contains_key(saved.spec.name()));
    for saved in missing {
        let spec = ImportedService::from_journal(survey, saved).spec.held();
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

/// Makes the next import copy Swarm's content again. A switch would combine Muster's with Swarm's specs otherwise.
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
            let now = daemon.service(id).await?;
            if !is_held(&now) {
                let request = PreparedUpdate::request(&now, &now.spec.clone().held());
                daemon.control().update_service(request).await?;
            }
            Ok(())
        })
        .await?;
    }
    probes::stopped(daemon, journal.stop_timeout(), |task| {
        journal.has(&task.service_name)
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
        !saved.is_complete()
            && now.is_none_or(|now| {
                let counts = &now.service_status;
                let before = saved.activity.as_ref();
                let needed = before.map_or(counts.desired_tasks, |before| before.running.len());
                // A global service desires no tasks just after its creation, and fewer if nodes have left.
                counts.running_tasks < needed.min(counts.desired_tasks.max(1))
            })
    });
    Ok(late.map(|saved| {
        format!(
            "Swarm has the services again, but some tasks do not run; read `docker service ps {}`",
            saved.spec.name()
        )
    }))
}
