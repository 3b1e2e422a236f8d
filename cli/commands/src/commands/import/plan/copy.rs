//! The plan of `muster import swarm`: the objects to copy into Muster, and the report for the user.
//!
//! A service with an obstacle is reported, but not copied. A network that Muster has already stays as it is, and so
//! does a secret or a config that one of Muster's running services uses.

use std::collections::BTreeSet;

use muster_docker::network::{DRIVER, MTU};
use muster_types::{
    file::FileKind, network::NetworkSpec, registry::Registry, runs::labels::FILE_ORIGIN,
    service::ServiceSpec, show,
};

use super::{AnonymousVolumes, groups, report, service::SwarmFate};
use crate::{
    commands::import::{
        journal::{IMPORT_PREFIX, stack_names},
        survey::{SwarmSurvey, is_held},
        swarm::{SwarmFile, SwarmNetwork, SwarmNode},
    },
    format::text::one_line,
    view::{NodeView, ServiceView},
};

#[derive(Debug)]
pub(in crate::commands::import) struct CopyPlan<'a> {
    pub(in crate::commands::import) report: Vec<String>,
    /// Held services that Swarm no longer has.
    pub(in crate::commands::import) orphans: Vec<&'a ServiceView>,
    pub(in crate::commands::import) networks: Vec<NetworkSpec>,
    pub(in crate::commands::import) files: Vec<&'a (FileKind, SwarmFile)>,
    /// The specs of the held services to create.
    pub(in crate::commands::import) services: Vec<ServiceSpec>,
    /// Number of services with an obstacle.
    pub(in crate::commands::import) blocked: usize,
}

impl<'a> CopyPlan<'a> {
    pub(in crate::commands::import) fn new(
        survey: &'a SwarmSurvey,
        anonymous: AnonymousVolumes,
    ) -> Self {
        let groups = groups(survey, anonymous);
        let mut services: Vec<_> = groups.iter().flatten().collect();
        services.retain(|service| service.fate != SwarmFate::Ignore);
        let specs: Vec<_> = services.iter().map(|service| &service.spec).collect();
        let orphans: Vec<_> = survey
            .muster_services
            .values()
            .filter(|service| is_orphan(survey, service))
            .collect();

        let mut notes = notes(survey, &specs);
        for orphan in &orphans {
            let name = &orphan.spec.name;
            notes.insert(format!(
                "Swarm no longer has service {name}, so the import removes its held copy"
            ));
        }
        let mut lines: Vec<String> = groups
            .iter()
            .flat_map(|group| report(survey, group))
            .collect();
        lines.extend(notes.iter().map(|note| format!("note: {}", one_line(note))));

        let held_specs: Vec<_> = services
            .iter()
            .filter(|service| service.obstacles.is_empty())
            .map(|service| service.spec.clone().held())
            .collect();
        let missing_networks = overlay_networks(survey)
            .filter(|network| !survey.muster_networks.contains_key(&network.name));
        Self {
            report: lines,
            orphans,
            networks: missing_networks.map(network_spec).collect(),
            files: missing_files(survey).collect(),
            blocked: services.len() - held_specs.len(),
            services: held_specs,
        }
    }
}

/// Returns whether a service of Muster is the held copy of one that Swarm no longer has. A service that a switch has
/// removed from Swarm does not count.
fn is_orphan(survey: &SwarmSurvey, service: &ServiceView) -> bool {
    let name = &service.spec.name;
    is_held(service)
        && survey.service(name).is_none()
        && !survey
            .journals
            .iter()
            .any(|journal| journal.has_service(name))
}

fn overlay_networks(survey: &SwarmSurvey) -> impl Iterator<Item = &SwarmNetwork> {
    let networks = survey.networks.values();
    networks.filter(|network| network.driver == DRIVER && !network.ingress)
}

fn network_spec(network: &SwarmNetwork) -> NetworkSpec {
    NetworkSpec {
        labels: network.labels.clone(),
        internal: network.internal,
        attachable: network.attachable,
        mtu: network.options.get(MTU).and_then(|mtu| mtu.parse().ok()),
        ..NetworkSpec::new(network.name.as_str())
    }
}

/// Returns the secrets and configs that Muster lacks, or that Swarm has replaced since their import.
pub(super) fn missing_files(survey: &SwarmSurvey) -> impl Iterator<Item = &(FileKind, SwarmFile)> {
    survey
        .files
        .iter()
        .filter(move |(kind, file)| needs_copy(survey, *kind, file))
}

fn needs_copy(survey: &SwarmSurvey, kind: FileKind, file: &SwarmFile) -> bool {
    let name = &file.spec.name;
    // The content of a secret with a driver comes from a plugin, and cannot be copied.
    if name.starts_with(IMPORT_PREFIX) || file.spec.driver.is_some() {
        return false;
    }
    // A service that runs in Muster keeps the content that it has.
    if survey.active_reader(kind, name).is_some() {
        return false;
    }
    let Some(muster_file) = survey.muster_files.get(&(kind, name.clone())) else {
        return true;
    };
    // One without the label was not imported, and is never overwritten.
    let origin_id = muster_file.spec.labels.get(FILE_ORIGIN);
    origin_id.is_some_and(|id| *id != file.id)
}

/// Returns the notes about the differences between Swarm's node and Muster's on one host.
fn node_notes(swarm_node: &SwarmNode, muster_node: Option<&NodeView>) -> Vec<String> {
    let host = &swarm_node.description.hostname;
    let Some(muster_node) = muster_node else {
        return vec![format!(
            "host {host} is not a node of Muster; join it before a switch"
        )];
    };
    let mut notes = Vec::new();
    for (key, swarm_value) in &swarm_node.spec.labels {
        if muster_node
            .labels
            .get(key)
            .is_some_and(|muster_value| muster_value != swarm_value)
        {
            notes.push(format!(
                "label {key} of host {host} keeps its value in Muster; `muster node update NODE` \
                 changes it"
            ));
            break;
        }
    }
    let in_swarm = format!("{} {}", swarm_node.spec.availability, swarm_node.spec.role);
    let in_muster = format!("{} {}", muster_node.availability, muster_node.role).to_lowercase();
    if in_muster != in_swarm {
        notes.push(format!(
            "host {host} is \"{in_swarm}\" in Swarm, and \"{in_muster}\" in Muster"
        ));
    }
    notes
}

/// Returns the notes that concern no single group. `specs` has the services to import.
fn notes(survey: &SwarmSurvey, specs: &[&ServiceSpec]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for journal in &survey.journals {
        let names = stack_names(&journal.services);
        notes.insert(format!("the switch of {names} has begun or is complete"));
    }
    for (swarm_node, muster_node) in survey.nodes.values() {
        notes.extend(node_notes(swarm_node, muster_node.as_ref()));
    }
    let mut without_memory_limit = Vec::new();
    for spec in specs {
        if spec.task.resources.limits.memory_bytes == 0 {
            without_memory_limit.push(spec.name.as_str());
        }
        notes.insert(format!(
            "Swarm's credentials cannot be read; for private images, run \
             `muster registry login {}`",
            Registry::of_image(&spec.task.container.image)
        ));
    }
    if survey.muster_memory_limit_bytes > 0 && !without_memory_limit.is_empty() {
        notes.insert(format!(
            "the default memory limit of {} will apply to {}; `muster cluster update` changes it",
            show::bytes(survey.muster_memory_limit_bytes),
            without_memory_limit.join(", ")
        ));
    }
    // Swarm has a task without a service for each plain container that is attached to one of its networks.
    let attachments = survey
        .tasks
        .iter()
        .filter(|task| task.service_id.is_empty() && task.may_run());
    for task in attachments {
        for id in task
            .networks_attachments
            .iter()
            .map(|attachment| &attachment.network.id)
        {
            notes.insert(format!(
                "a container on host {} is attached to network {}; connect it with \
                 `muster network connect NETWORK CONTAINER` after the switch",
                survey.hostname(&task.node_id),
                survey.networks.get(id).map_or(id, |network| &network.name)
            ));
        }
    }
    for (kind, file) in &survey.files {
        if *kind == FileKind::Secret && file.spec.templating.is_some() {
            notes.insert(format!(
                "secret {} is a template, and arrives filled in for another task; check it",
                file.spec.name
            ));
        }
    }
    if overlay_networks(survey).next().is_some() {
        notes.insert(
            "networks get new subnets and are encrypted; replace addresses in your settings with \
             names"
                .to_owned(),
        );
    }
    notes
}
