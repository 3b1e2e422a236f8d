//! `muster import swarm`: reports what will differ, and copies Swarm's objects. Services get no tasks yet.

use std::collections::BTreeSet;

use base64::{Engine, prelude::BASE64_STANDARD};
use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileSpec},
    network::NetworkSpec,
    registry::Registry,
    service::ServiceSpec,
    show,
};
use serde_json::Value;

use super::{
    convert::SwarmService,
    engine::{items, labels, may_run, string},
    journal::{SwitchJournal, stacks},
    secrets,
    survey::{ORIGIN_LABEL, OWN_PREFIX, SwarmSurvey, is_held, name_of},
};
use crate::{
    context::{BatchOutcome, Context},
    error::Error,
    format::text::one_line,
    out::Out,
    standalone::StandaloneCommands,
};

const RETRY_TIME: std::time::Duration = std::time::Duration::from_secs(10);

pub(super) async fn run(
    survey: &SwarmSurvey,
    is_dry_run: bool,
    standalone: &dyn StandaloneCommands,
    context: &mut Context<'_>,
) -> Result<(), Error> {
    let (groups, out) = (survey.groups(), &mut *context.out);
    for group in &groups {
        report(survey, group, out)?;
    }
    let services: Vec<_> = groups
        .iter()
        .flatten()
        .filter(|service| !service.is_finished)
        .collect();
    for note in notes(survey, &services).await? {
        out.line(format_args!("note: {}", one_line(&note)))?;
    }
    let (ready, blocked): (Vec<&SwarmService>, Vec<_>) = services
        .iter()
        .partition(|service| service.obstacles.is_empty());
    let mut each = BatchOutcome::default();
    if is_dry_run {
        out.note(
            "nothing was changed; run `muster import swarm`, then `muster import switch STACK` \
             for each group, and `docker swarm leave` last",
        );
    } else {
        copy_labels(survey, out).await?;
        copy_networks(survey, out).await?;
        copy_files(survey, standalone, out).await?;
        for service in ready {
            let name = &service.spec.name;
            let created = replace_held(survey, &service.spec.clone().held())
                .await
                .map_err(|error| Error::Failed(format!("service {name}: {error}")));
            each.note(
                created.and_then(|warnings| {
                    out.warn(&warnings);
                    out.line(format_args!("imported service {name}"))
                }),
                out,
            )?;
        }
        out.note(
            "Swarm still runs these services; move each group with `muster import switch STACK`",
        );
    }
    if blocked.is_empty() {
        each.outcome()
    } else {
        Err(Error::Failed(format!(
            "{} cannot be imported; remove the obstacles above, and repeat the command",
            show::counted(blocked.len(), "service")
        )))
    }
}

pub(super) fn report(
    survey: &SwarmSurvey,
    group: &[SwarmService],
    out: &mut Out,
) -> Result<(), Error> {
    out.line(format_args!(
        "group {}",
        one_line(&stacks(group.iter().map(|service| &service.object)))
    ))?;
    for service in group {
        out.line(format_args!("  service {}", service.spec.name))?;
        let volumes = service
            .volumes
            .iter()
            .map(|(name, node)| format!("volume {name} stays on host {}", survey.hostname(node)));
        let findings = service
            .differences
            .iter()
            .map(|text| format!("differs: {text}"))
            .chain(
                service
                    .obstacles
                    .iter()
                    .map(|text| format!("obstacle: {text}")),
            );
        volumes
            .chain(findings)
            .try_for_each(|line| out.line(format_args!("    {}", one_line(&line))))?;
    }
    Ok(())
}

async fn notes(
    survey: &SwarmSurvey,
    services: &[&SwarmService],
) -> Result<BTreeSet<String>, Error> {
    let mut notes: BTreeSet<_> = SwitchJournal::all(survey)?
        .iter()
        .map(|journal| {
            format!(
                "the switch of {} has begun or is complete",
                stacks(&journal.services)
            )
        })
        .collect();
    for (id, (node, own)) in &survey.nodes {
        let (host, theirs) = (
            survey.hostname(id),
            format!(
                "{} {}",
                string(&node["Spec"]["Availability"]),
                string(&node["Spec"]["Role"])
            ),
        );
        match own
            .as_ref()
            .map(|own| format!("{} {}", own.availability, own.role).to_lowercase())
        {
            None => {
                _ = notes.insert(format!(
                    "host {host} is not a node of Muster; join it before a switch"
                ))
            }
            Some(ours) if ours != theirs => {
                _ = notes.insert(format!(
                    "host {host} is \"{theirs}\" in Swarm, and \"{ours}\" in Muster"
                ))
            }
            Some(_) => {}
        }
    }
    let limit = survey
        .daemon
        .cluster()
        .await?
        .spec
        .default_memory_limit_bytes;
    let unlimited: Vec<_> = services
        .iter()
        .filter(|service| limit > 0 && service.spec.task.resources.limits.memory_bytes == 0)
        .map(|service| service.spec.name.as_str())
        .collect();
    if !unlimited.is_empty() {
        notes.insert(format!(
            "the default memory limit of {} will apply to {}; `muster cluster update` changes it",
            show::bytes(limit),
            unlimited.join(", ")
        ));
    }
    for registry in services
        .iter()
        .map(|service| Registry::of_image(&service.spec.task.container.image))
    {
        notes.insert(format!(
            "Swarm's credentials cannot be read; for private images, run \
             `muster registry login {registry}`"
        ));
    }
    for task in survey
        .tasks
        .get("")
        .into_iter()
        .flatten()
        .filter(|task| may_run(task))
    {
        for attachment in items(&task["NetworksAttachments"]) {
            notes.insert(format!(
                "a container on host {} is attached to network {}; connect it with \
                 `muster network connect` after the switch",
                survey.hostname(string(&task["NodeID"])),
                name_of(&attachment["Network"])
            ));
        }
    }
    for (_, file) in survey
        .files
        .iter()
        .filter(|(kind, file)| *kind == FileKind::Secret && !file["Spec"]["Templating"].is_null())
    {
        notes.insert(format!(
            "secret {} is a template, and arrives filled in for another task; check it",
            name_of(file)
        ));
    }
    if overlay_networks(survey).next().is_some() {
        notes.insert(
            "networks get new subnets and are encrypted; replace addresses in your settings with \
             names"
                .to_owned(),
        );
    }
    Ok(notes)
}

async fn copy_labels(survey: &SwarmSurvey, out: &mut Out) -> Result<(), Error> {
    for (node, own) in survey
        .nodes
        .values()
        .filter_map(|(node, own)| Some((node, own.as_ref()?)))
    {
        crate::retry::when_overtaken(async || {
            let (own, mut all) = (survey.daemon.node(&own.id).await?, labels(&node["Spec"]));
            all.extend(own.labels.clone());
            if all != own.labels {
                survey
                    .daemon
                    .control()
                    .update_node(v1::UpdateNodeRequest {
                        node: own.id,
                        version: own.version,
                        availability: v1::Availability::from(own.availability).into(),
                        labels: all,
                        ..Default::default()
                    })
                    .await?;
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

fn overlay_networks(survey: &SwarmSurvey) -> impl Iterator<Item = &Value> {
    survey
        .networks
        .values()
        .filter(|network| network["Driver"] == "overlay" && network["Ingress"] != true)
}

async fn copy_networks(survey: &SwarmSurvey, out: &mut Out) -> Result<(), Error> {
    let present = survey.daemon.networks().await?;
    for network in overlay_networks(survey)
        .filter(|network| present.iter().all(|own| network["Name"] != own.spec.name))
    {
        let spec = NetworkSpec {
            labels: labels(network),
            internal: network["Internal"] == true,
            attachable: network["Attachable"] == true,
            mtu: string(&network["Options"]["com.docker.network.driver.mtu"])
                .parse()
                .ok(),
            ..NetworkSpec::new(string(&network["Name"]))
        };
        out.warn(
            &survey
                .daemon
                .control()
                .create_network(v1::CreateNetworkRequest {
                    spec: Some((&spec).into()),
                })
                .await?
                .into_inner()
                .warnings,
        );
        out.line(format_args!("imported network {}", spec.name))?;
    }
    Ok(())
}

/// Returns the secrets and configs that Muster lacks, or that Swarm has replaced since their import.
pub(super) fn missing_files(survey: &SwarmSurvey) -> impl Iterator<Item = &(FileKind, Value)> {
    survey.files.iter().filter(|(kind, file)| {
        !name_of(file).starts_with(OWN_PREFIX)
            && file["Spec"]["Driver"].is_null()
            && survey
                .own_files
                .get(&(*kind, name_of(file).to_owned()))
                .is_none_or(|own| {
                    own.labels
                        .get(ORIGIN_LABEL)
                        .is_some_and(|id| file["ID"] != *id)
                })
    })
}

async fn copy_files(
    survey: &SwarmSurvey,
    standalone: &dyn StandaloneCommands,
    out: &mut Out,
) -> Result<(), Error> {
    let wanted: Vec<_> = missing_files(survey)
        .filter(|(kind, _)| *kind == FileKind::Secret)
        .map(|(_, file)| file)
        .collect();
    if !wanted.is_empty() {
        out.note("reading the secrets through a temporary service");
    }
    let (mut values, mut control) = (
        secrets::read(&survey.engine, &wanted, standalone).await?,
        survey.daemon.control(),
    );
    for &(kind, ref file) in missing_files(survey) {
        let (id, name) = (string(&file["ID"]), name_of(file).to_owned());
        let mut spec = FileSpec {
            kind,
            name: name.clone(),
            labels: labels(&file["Spec"]),
            has_placeholders: kind == FileKind::Config && !file["Spec"]["Templating"].is_null(),
        };
        spec.labels.insert(ORIGIN_LABEL.to_owned(), id.to_owned());
        let content = values
            .remove(id)
            .or_else(|| BASE64_STANDARD.decode(file["Spec"]["Data"].as_str()?).ok())
            .map(|bytes| v1::FileContent { bytes });
        let stored = if survey.own_files.contains_key(&(kind, name.clone())) {
            let version = survey.daemon.file(kind, &name).await?.0.version;
            control
                .update_file(v1::UpdateFileRequest {
                    kind: v1::FileKind::from(kind).into(),
                    file: name.clone(),
                    version,
                    labels: spec.labels,
                    content,
                })
                .await
                .map(drop)
        } else {
            control
                .create_file(v1::CreateFileRequest {
                    spec: Some((&spec).into()),
                    content,
                })
                .await
                .map(drop)
                .or_else(|error| {
                    if error.code() == tonic::Code::AlreadyExists {
                        Ok(())
                    } else {
                        Err(error)
                    }
                })
        };
        stored.map_err(|error| Error::Failed(format!("{kind} {name}: {}", Error::from(error))))?;
        out.line(format_args!("imported {kind} {name}"))?;
    }
    Ok(())
}

/// Creates the service in place of a held one, and returns warnings. Managers reject every update
/// of a held service, so no deployment or rollback starts it beside Swarm's.
pub(super) async fn replace_held(
    survey: &SwarmSurvey,
    spec: &ServiceSpec,
) -> Result<Vec<String>, Error> {
    let (mut control, mut warnings) = (survey.daemon.control(), Vec::new());
    let mut attempt = async || {
        match survey.daemon.service(&spec.name).await {
            Ok(own) if own.spec.name != spec.name => {}
            Ok(own) if is_held(&own) => {
                _ = control
                    .remove_service(v1::RemoveServiceRequest { id: own.id })
                    .await?
            }
            Ok(_) => return Ok(()),
            Err(_) => {}
        }
        warnings = control
            .create_service(v1::CreateServiceRequest {
                spec: Some(spec.into()),
                login: None,
            })
            .await?
            .into_inner()
            .warnings;
        Ok::<_, Error>(())
    };
    // Swarm closes its ports a moment later, and the last request of a killed command may still arrive.
    super::wait(RETRY_TIME, async || {
        Ok(attempt().await.err().map(|error| error.to_string()))
    })
    .await?;
    Ok(warnings)
}
