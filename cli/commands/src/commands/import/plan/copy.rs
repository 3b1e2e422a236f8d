//! The plan of `muster import swarm`.

use std::collections::BTreeSet;

use muster_docker::network::{DRIVER, MTU};
use muster_types::{
    file::FileKind, network::NetworkSpec, registry::Registry, runs::labels::FILE_ORIGIN,
    service::ServiceSpec, show,
};

use super::{AnonymousVolumes, groups, report, service::SwarmFate};
use crate::{
    commands::import::{
        journal::{OWN_PREFIX, stacks},
        survey::{SwarmSurvey, is_held},
        swarm::{SwarmFile, SwarmNetwork},
    },
    format::text::one_line,
    object::Service,
};

#[derive(Debug)]
pub(in crate::commands::import) struct CopyPlan<'a> {
    pub(in crate::commands::import) report: Vec<String>,
    /// Held services that Swarm no longer has.
    pub(in crate::commands::import) orphans: Vec<&'a Service>,
    pub(in crate::commands::import) networks: Vec<NetworkSpec>,
    pub(in crate::commands::import) files: Vec<&'a (FileKind, SwarmFile)>,
    /// They are held.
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
        let is_orphan = |own: &&Service| {
            let name = &own.spec.name;
            is_held(own)
                && survey.service(name).is_none()
                && !survey.journals.iter().any(|journal| journal.has(name))
        };
        let orphans: Vec<_> = survey.own_services.values().filter(is_orphan).collect();
        let mut notes = notes(survey, &specs);
        notes.extend(orphans.iter().map(|own| {
            let name = &own.spec.name;
            format!("Swarm no longer has service {name}, so the import removes its held copy")
        }));
        let of_groups = groups.iter().flat_map(|group| report(survey, group));
        let notes = notes.iter().map(|note| format!("note: {}", one_line(note)));
        let ready = services.iter().filter(|one| one.obstacles.is_empty());
        let ready: Vec<_> = ready.map(|one| one.spec.clone().held()).collect();
        let networks = overlay_networks(survey);
        let networks = networks.filter(|network| !survey.own_networks.contains_key(&network.name));
        Self {
            report: of_groups.chain(notes).collect(),
            orphans,
            networks: networks.map(network_spec).collect(),
            files: missing_files(survey).collect(),
            blocked: services.len() - ready.len(),
            services: ready,
        }
    }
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

/// Returns the secrets and configs that Muster lacks, or that Swarm has replaced since their import. One that
/// runs in Muster keeps its content.
pub(super) fn missing_files(survey: &SwarmSurvey) -> impl Iterator<Item = &(FileKind, SwarmFile)> {
    survey.files.iter().filter(move |(kind, file)| {
        let own = survey.own_files.get(&(*kind, file.spec.name.clone()));
        let origin = own.map(|own| own.spec.labels.get(FILE_ORIGIN));
        !file.spec.name.starts_with(OWN_PREFIX)
            && file.spec.driver.is_none()
            && origin.is_none_or(|id| id.is_some_and(|id| *id != file.id))
            && survey.active_reader(*kind, &file.spec.name).is_none()
    })
}

fn notes(survey: &SwarmSurvey, specs: &[&ServiceSpec]) -> BTreeSet<String> {
    let mut notes = BTreeSet::new();
    for journal in &survey.journals {
        let names = stacks(&journal.services);
        notes.insert(format!("the switch of {names} has begun or is complete"));
    }
    for (node, own) in survey.nodes.values() {
        let host = &node.description.hostname;
        let Some(own) = own else {
            notes.insert(format!(
                "host {host} is not a node of Muster; join it before a switch"
            ));
            continue;
        };
        let mut labels = node.spec.labels.iter();
        if let Some((key, _)) =
            labels.find(|(key, value)| own.labels.get(*key).is_some_and(|own| own != *value))
        {
            notes.insert(format!(
                "label {key} of host {host} keeps its value in Muster; `muster node update` \
                 changes it"
            ));
        }
        let theirs = format!("{} {}", node.spec.availability, node.spec.role);
        let ours = format!("{} {}", own.availability, own.role).to_lowercase();
        if ours != theirs {
            notes.insert(format!(
                "host {host} is \"{theirs}\" in Swarm, and \"{ours}\" in Muster"
            ));
        }
    }
    let mut unlimited = Vec::new();
    for spec in specs {
        if spec.task.resources.limits.memory_bytes == 0 {
            unlimited.push(spec.name.as_str());
        }
        notes.insert(format!(
            "Swarm's credentials cannot be read; for private images, run \
             `muster registry login {}`",
            Registry::of_image(&spec.task.container.image)
        ));
    }
    if survey.own_memory_limit_bytes > 0 && !unlimited.is_empty() {
        notes.insert(format!(
            "the default memory limit of {} will apply to {}; `muster cluster update` changes it",
            show::bytes(survey.own_memory_limit_bytes),
            unlimited.join(", ")
        ));
    }
    let attached = survey.tasks.iter();
    for task in attached.filter(|task| task.service_id.is_empty() && task.may_run()) {
        for id in task.networks_attachments.iter().map(|one| &one.network.id) {
            notes.insert(format!(
                "a container on host {} is attached to network {}; connect it with \
                 `muster network connect` after the switch",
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
