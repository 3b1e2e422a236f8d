//! Carries out `muster import swarm`: copies Swarm's objects. Services get no tasks yet.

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
    swarm::SwarmFile,
    wait,
};
use crate::{
    commands::standalone::StandaloneCommands,
    connect::{Daemon, retry},
    context::BatchOutcome,
    error::Error,
    out::Out,
};

/// Time for which the creation of a service is repeated.
const RETRY_TIME: Duration = Duration::from_secs(10);

pub(super) async fn run(
    clusters: &Clusters,
    flags: &ImportFlags,
    standalone: &dyn StandaloneCommands,
    out: &mut Out,
) -> Result<(), Error> {
    let survey = SwarmSurvey::take(clusters).await?;
    let daemon = &clusters.daemon;
    let plan = CopyPlan::new(&survey, flags.anonymous_volumes());
    plan.report.iter().try_for_each(|line| out.line(line))?;
    let mut each = BatchOutcome::default();
    if flags.dry_run {
        out.note(
            "nothing was changed; run `muster import swarm`, then `muster import switch STACK` \
             for each group, and `docker swarm leave` last",
        );
    } else {
        probes::remove(daemon).await?;
        for own in &plan.orphans {
            let request = v1::RemoveServiceRequest { id: own.id.clone() };
            daemon.control().remove_service(request).await?;
            out.line(format_args!("removed held service {}", own.spec.name))?;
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
            each.note(outcome, out)?;
        }
        out.note(
            "Swarm still runs these services; move each group with `muster import switch STACK`",
        );
    }
    if plan.blocked == 0 {
        return each.outcome();
    }
    Err(Error::Failed(format!(
        "{} cannot be imported; remove the obstacles above, and repeat the command",
        show::counted(plan.blocked, "service")
    )))
}

/// Muster's own labels win.
async fn copy_labels(daemon: &Daemon, survey: &SwarmSurvey, out: &mut Out) -> Result<(), Error> {
    for (node, own) in survey.nodes.values() {
        let Some(own) = own else {
            continue;
        };
        retry::when_overtaken(async || {
            let own = daemon.node(&own.id).await?;
            let mut labels = node.spec.labels.clone();
            labels.extend(own.labels.clone());
            if labels != own.labels {
                let request = v1::UpdateNodeRequest {
                    node: own.id,
                    version: own.version,
                    availability: v1::Availability::from(own.availability).into(),
                    labels,
                    ..Default::default()
                };
                daemon.control().update_node(request).await?;
            }
            Ok(())
        })
        .await?;
        out.line(format_args!(
            "imported the labels of host {}",
            own.hostname()
        ))?;
    }
    Ok(())
}

async fn copy_files(
    Clusters { engine, daemon }: &Clusters,
    survey: &SwarmSurvey,
    files: &[&(FileKind, SwarmFile)],
    standalone: &dyn StandaloneCommands,
    out: &mut Out,
) -> Result<(), Error> {
    let wanted = files.iter().filter(|(kind, _)| *kind == FileKind::Secret);
    let wanted: Vec<&SwarmFile> = wanted.map(|(_, file)| file).collect();
    if !wanted.is_empty() {
        out.note("reading the secrets through a temporary service");
    }
    let mut values = secrets::read(engine, &wanted, standalone).await?;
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
            FileKind::Secret => values.remove(&file.id),
            FileKind::Config => BASE64_STANDARD.decode(&file.spec.data).ok(),
        };
        let content = bytes.map(|bytes| v1::FileContent { bytes });
        let stored = if survey.own_files.contains_key(&(kind, name.clone())) {
            let request = v1::UpdateFileRequest {
                kind: v1::FileKind::from(kind).into(),
                file: name.clone(),
                version: daemon.file(kind, name).await?.0.version,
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

/// Returns warnings.
pub(super) async fn create(daemon: &Daemon, spec: &ServiceSpec) -> Result<Vec<String>, Error> {
    let request = v1::CreateServiceRequest {
        spec: Some(spec.into()),
        login: None,
    };
    let created = daemon.control().create_service(request).await?;
    Ok(created.into_inner().warnings)
}

/// Creates the service in place of a held one, and returns warnings. Managers reject every update
/// of a held service, so no deployment or rollback starts it beside Swarm's.
pub(super) async fn replace_held(
    daemon: &Daemon,
    spec: &ServiceSpec,
) -> Result<Vec<String>, Error> {
    let mut warnings = Vec::new();
    let mut attempt = async || {
        match daemon.service(&spec.name).await {
            Ok(own) if own.spec.name != spec.name => {}
            Ok(own) if is_held(&own) => {
                let request = v1::RemoveServiceRequest { id: own.id };
                daemon.control().remove_service(request).await?;
            }
            Ok(_) => return Ok(()),
            Err(_) => {}
        }
        warnings = create(daemon, spec).await?;
        Ok::<_, Error>(())
    };
    // Swarm closes its ports a moment later, and the last request of a killed command may still arrive.
    wait(RETRY_TIME, async || {
        Ok(attempt().await.err().map(|error| error.to_string()))
    })
    .await?;
    Ok(warnings)
}
