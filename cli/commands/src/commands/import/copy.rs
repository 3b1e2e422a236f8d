//! Carries out `muster import swarm`, which copies Swarm's node labels, networks, secrets, configs and services.
//!
//! The services are created as held, so they get no tasks, and Swarm keeps running its own. The command can be repeated
//! at any time: it replaces held services, and leaves alone those that run in Muster. The switch and the undo also
//! create their services through this module.

use std::time::Duration;

use base64::{Engine, prelude::BASE64_STANDARD};
use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileSpec},
    runs::labels::FILE_ORIGIN,
    service::ServiceSpec,
    show,
};

use super::{
    Clusters, ImportFlags,
    plan::copy::CopyPlan,
    probes, secrets,
    survey::{SwarmSurvey, is_held},
    swarm::{SwarmFile, SwarmNode},
    wait,
};
use crate::{
    commands::standalone::StandaloneCommands,
    connect::{Daemon, retry},
    context::BatchOutcome,
    error::Error,
    out::Out,
};

/// Time for which a failed creation of a service is retried.
const RETRY_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run(
    clusters: &Clusters,
    flags: &ImportFlags,
    standalone: &dyn StandaloneCommands,
    out: &mut Out,
) -> Result<(), Error> {
    let survey = SwarmSurvey::take(clusters).await?;
    let plan = CopyPlan::new(&survey, flags.anonymous_volumes());
    for line in &plan.report {
        out.line(line)?;
    }
    let mut batch = BatchOutcome::default();
    if flags.dry_run {
        out.note(
            "nothing was changed; run `muster import swarm`, then `muster import switch STACK` \
             for each group, and `docker swarm leave` last",
        );
    } else {
        let daemon = &clusters.daemon;
        probes::remove(daemon).await?;
        for orphan in &plan.orphans {
            let request = v1::RemoveServiceRequest {
                id: orphan.id.clone(),
            };
            daemon.control().remove_service(request).await?;
            out.line(format_args!("removed held service {}", orphan.spec.name))?;
        }
        copy_labels(daemon, &survey, out).await?;
        for network in &plan.networks {
            let spec = Some(network.into());
            let request = v1::CreateNetworkRequest { spec };
            let created = daemon.control().create_network(request).await?;
            out.warn(&created.into_inner().warnings);
            out.line(format_args!("imported network {}", network.name))?;
        }
        copy_files(clusters, &survey, &plan.files, standalone, out).await?;
        for spec in &plan.services {
            let outcome = match replace_held(daemon, spec).await {
                Ok(warnings) => {
                    out.warn(&warnings);
                    out.line(format_args!("imported service {}", spec.name))
                }
                Err(error) => Err(Error::Failed(format!("service {}: {error}", spec.name))),
            };
            batch.note(outcome, out)?;
        }
        out.note(
            "Swarm still runs these services; move each group with `muster import switch STACK`",
        );
    }
    if plan.blocked == 0 {
        return batch.outcome();
    }
    Err(Error::Failed(format!(
        "{} cannot be imported; remove the obstacles above, and repeat the command",
        show::counted(plan.blocked, "service")
    )))
}

/// Copies the labels of each node of Swarm to Muster's node on the same host.
async fn copy_labels(daemon: &Daemon, survey: &SwarmSurvey, out: &mut Out) -> Result<(), Error> {
    for (swarm_node, muster_node) in survey.nodes.values() {
        let Some(muster_node) = muster_node else {
            continue;
        };
        retry::when_overtaken(async || add_labels(daemon, &muster_node.id, swarm_node).await)
            .await?;
        out.line(format_args!(
            "imported the labels of host {}",
            muster_node.hostname()
        ))?;
    }
    Ok(())
}

/// Adds the labels of Swarm's node to a node of Muster. A label that both have keeps Muster's value.
async fn add_labels(daemon: &Daemon, node_id: &str, swarm_node: &SwarmNode) -> Result<(), Error> {
    let node = daemon.node(node_id).await?;
    let mut labels = swarm_node.spec.labels.clone();
    labels.extend(node.labels.clone());
    if labels != node.labels {
        let request = v1::UpdateNodeRequest {
            node: node.id,
            version: node.version,
            availability: v1::Availability::from(node.availability).into(),
            labels,
            ..Default::default()
        };
        daemon.control().update_node(request).await?;
    }
    Ok(())
}

/// Creates or updates secrets and configs. Each gets a label with the id of its original, by which a later import
/// notices that Swarm has replaced it.
async fn copy_files(
    Clusters { engine, daemon }: &Clusters,
    survey: &SwarmSurvey,
    files: &[&(FileKind, SwarmFile)],
    standalone: &dyn StandaloneCommands,
    out: &mut Out,
) -> Result<(), Error> {
    let swarm_secrets: Vec<&SwarmFile> = files
        .iter()
        .filter(|(kind, _)| *kind == FileKind::Secret)
        .map(|(_, file)| file)
        .collect();
    if !swarm_secrets.is_empty() {
        out.note("reading the secrets through a temporary service");
    }
    let mut secret_values = secrets::read(engine, &swarm_secrets, standalone).await?;
    for (kind, file) in files.iter().copied() {
        let kind = *kind;
        let name = &file.spec.name;
        let mut spec = FileSpec {
            kind,
            name: name.clone(),
            labels: file.spec.labels.clone(),
            has_placeholders: kind == FileKind::Config && file.spec.templating.is_some(),
        };
        spec.labels.insert(FILE_ORIGIN.to_owned(), file.id.clone());
        let bytes = match kind {
            FileKind::Secret => secret_values.remove(&file.id),
            FileKind::Config => BASE64_STANDARD.decode(&file.spec.data).ok(),
        };
        let content = bytes.map(|bytes| v1::FileContent { bytes });
        let stored = if survey.muster_files.contains_key(&(kind, name.clone())) {
            let (existing, _) = daemon.file(kind, name).await?;
            let request = v1::UpdateFileRequest {
                kind: v1::FileKind::from(kind).into(),
                file: name.clone(),
                version: existing.version,
                labels: spec.labels,
                content,
            };
            daemon.control().update_file(request).await.map(drop)
        } else {
            let spec = Some((&spec).into());
            let request = v1::CreateFileRequest { spec, content };
            match daemon.control().create_file(request).await {
                // The request of a killed command has arrived meanwhile.
                Err(status) if status.code() == tonic::Code::AlreadyExists => Ok(()),
                created => created.map(drop),
            }
        };
        stored.map_err(|error| Error::Failed(format!("{kind} {name}: {}", Error::from(error))))?;
        out.line(format_args!("imported {kind} {name}"))?;
    }
    Ok(())
}

/// Creates a service, and returns the managers' warnings.
pub(super) async fn create(daemon: &Daemon, spec: &ServiceSpec) -> Result<Vec<String>, Error> {
    let request = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        login: None,
    };
    let created = daemon.control().create_service(request).await?;
    Ok(created.into_inner().warnings)
}

/// Creates the service in place of a held one, and returns the managers' warnings. A service of that name that is not
/// held stays as it is.
///
/// The held service is removed instead of updated, because the managers reject every update of a held service. That
/// keeps deployments and rollbacks from starting it beside Swarm's.
pub(super) async fn replace_held(
    daemon: &Daemon,
    spec: &ServiceSpec,
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    // An attempt can fail because Swarm closes its ports a moment later, or because the last request of a killed
    // command still arrives.
    wait(RETRY_TIME, async || {
        match try_replace_held(daemon, spec).await {
            Ok(new_warnings) => {
                warnings = new_warnings;
                Ok(None)
            }
            Err(error) => Ok(Some(error.to_string())),
        }
    })
    .await?;
    Ok(warnings)
}

async fn try_replace_held(daemon: &Daemon, spec: &ServiceSpec) -> Result<Vec<String>, Error> {
    // The lookup also accepts the prefix of an id, so it may return a service of another name.
    if let Ok(existing) = daemon.service(&spec.name).await
        && existing.spec.name == spec.name
    {
        if !is_held(&existing) {
            return Ok(Vec::new());
        }
        let request = v1::RemoveServiceRequest { id: existing.id };
        daemon.control().remove_service(request).await?;
    }
    create(daemon, spec).await
}
