//! The plan of `muster import switch --undo`.
//!
//! Swarm gets back the specs from the journal, and not those that Muster has now. So the plan lists everything that has
//! changed since the switch, and the user has to accept its loss. Swarm knows nothing of pinned volumes, so each
//! service with data gets constraints that keep it on the hosts which have that data now.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    file::{FileKind, FileMount, FilePin},
    pin::digest_of,
    placement::{Comparison, NodeField},
    service::ServiceSpec,
    stack::owner,
    task::Slot,
    version::Revision,
};
use serde_json::Value;

use super::{
    data::{depends_on_hosts, node_constraints},
    service::{ImportedService, ServiceLink, unlabel_volumes},
};
use crate::{
    commands::{
        import::{
            journal::{DataHosts, SavedService, SwitchJournal},
            migrate,
            survey::{SwarmSurvey, is_held},
        },
        volume::progress::is_active,
    },
    spec::difference,
    view::{ServiceView, node},
};

#[derive(Debug, Default)]
pub(in crate::commands::import) struct UndoPlan {
    /// What has changed since the switch. The undo reverts it, or leaves it behind.
    pub(in crate::commands::import) changes: Vec<String>,
    /// The ids of the services to hold in Muster.
    pub(in crate::commands::import) holds: Vec<String>,
    /// The specs of the services to create in Swarm, by name.
    pub(in crate::commands::import) creations: BTreeMap<String, Value>,
    /// The hosts to which the constraints in those specs tie each service.
    pub(in crate::commands::import) hosts: DataHosts,
    /// Secrets and configs that have other content than Swarm's.
    pub(in crate::commands::import) changed_files: BTreeSet<(FileKind, String)>,
}

impl UndoPlan {
    /// Fails with the first obstacle.
    pub(in crate::commands::import) fn new(
        survey: &SwarmSurvey,
        journal: &SwitchJournal,
    ) -> Result<Self, String> {
        check_swarm_has_dependencies(survey, journal)?;
        check_no_task_is_lost(survey, journal)?;
        let pinned_hosts = pinned_hosts(survey, journal)?;
        let services: Vec<_> = journal
            .services
            .iter()
            .map(|saved| ImportedService::from_journal(survey, saved.clone()))
            .collect();
        let has_finished = has_finished(survey, journal);
        let mut plan = Self::default();
        for service in &services {
            let saved = &service.saved;
            let name = saved.spec.name();
            let mut service_changes = Vec::new();
            if let Some(active) = survey.active_service(name) {
                plan.holds.push(active.id.clone());
                service_changes = changes(survey, service, active);
                for file in changed_files(survey, saved, active) {
                    plan.changed_files.insert((file.kind, file.name.clone()));
                }
            } else if has_finished {
                service_changes.push("it was removed".to_owned());
            }
            // A complete service has stayed in Swarm.
            if !saved.is_complete() {
                let hosts = match pinned_hosts.get(name) {
                    _ if !depends_on_hosts(&service.spec) => BTreeSet::new(),
                    Some(host) => BTreeSet::from([*host]),
                    None => unpinned_data_hosts(survey, journal, saved, &mut service_changes),
                };
                for host in &hosts {
                    check_constraints(survey, service, host)?;
                }
                // After a failed switch the group is down, so its other services must return even without this host.
                if has_finished {
                    check_hosts_are_usable(survey, name, &hosts)?;
                }
                plan.add_creation(survey, saved, &hosts);
            }
            for change in service_changes {
                plan.changes.push(format!("service {name}: {change}"));
            }
        }
        if !plan.holds.is_empty() {
            for service in survey.muster_services.values() {
                if !journal.has_service(&service.spec.name) && is_left_behind(service, &services) {
                    plan.changes.push(format!(
                        "service {} has joined the group, and stays in Muster without the others",
                        service.spec.name
                    ));
                }
            }
        }
        Ok(plan)
    }

    /// Adds the spec of a service for Swarm, with constraints that allow only the `hosts` with its data. Without them,
    /// Swarm would start it on any node.
    fn add_creation(&mut self, survey: &SwarmSurvey, saved: &SavedService, hosts: &BTreeSet<&str>) {
        let name = saved.spec.name();
        let constraints = node_constraints(hosts, survey.nodes.keys().map(String::as_str));
        let constraints = constraints.iter().map(ToString::to_string).collect();
        self.creations
            .insert(name.to_owned(), saved.spec.constrained(constraints));
        self.hosts.insert(
            name.to_owned(),
            hosts.iter().map(|&host| host.to_owned()).collect(),
        );
    }
}

/// Returns whether Muster has taken the journal's services over, and no undo has begun.
pub(super) fn has_finished(survey: &SwarmSurvey, journal: &SwitchJournal) -> bool {
    for saved in &journal.services {
        let name = saved.spec.name();
        let is_held_in_muster = survey.muster_services.get(name).is_some_and(is_held);
        let runs_in_swarm = !saved.is_complete() && survey.service(name).is_some();
        if is_held_in_muster || runs_in_swarm {
            return false;
        }
    }
    match journal.is_finished {
        Some(is_finished) => is_finished,
        None => migrate::has_finished(survey, journal),
    }
}

/// Returns the hosts that have the data of a service without pinned volumes. They are those on which its slots have
/// last run. Adds a line to `changes` for each node whose data Swarm will not get.
fn unpinned_data_hosts<'a>(
    survey: &'a SwarmSurvey,
    journal: &'a SwitchJournal,
    saved: &'a SavedService,
    changes: &mut Vec<String>,
) -> BTreeSet<&'a str> {
    let name = saved.spec.name();
    // An undo that was interrupted has removed the tasks, and has recorded their hosts before.
    if survey.active_service(name).is_none()
        && let Some(recorded_hosts) = journal.undo_hosts.get(name)
    {
        return recorded_hosts.iter().map(String::as_str).collect();
    }
    let mut started_tasks: Vec<_> = survey
        .muster_tasks
        .iter()
        .filter(|task| task.service_name == name && task.status.running_at.is_some())
        .collect();
    started_tasks.sort_by_key(|task| task.created_at);
    let mut last_node_by_slot = BTreeMap::new();
    for task in started_tasks {
        if let Some(node_id) = task.node_id.as_deref() {
            last_node_by_slot.insert(task.slot, node_id);
        }
    }

    // The tasks of a failed switch may have been restarted anywhere, on empty volumes. So Muster's tasks count only if
    // the switch has succeeded. A slot without such a task returns to the host that it had in Swarm.
    let has_served = journal.is_finished != Some(false);
    let mut hosts = BTreeSet::new();
    for (slot, host) in saved.activity.iter().flat_map(|activity| &activity.hosts) {
        let has_served_in_muster =
            has_served && last_node_by_slot.contains_key(&Slot::Number(*slot));
        if survey.nodes.contains_key(host) && !has_served_in_muster {
            hosts.insert(host.as_str());
        }
    }
    let last_nodes: BTreeSet<&str> = last_node_by_slot.into_values().collect();
    for node_id in &last_nodes {
        match survey.swarm_node_of(node_id) {
            Some(host) if has_served || hosts.contains(host) => {
                hosts.insert(host);
            }
            Some(_) | None => changes.push(format!(
                "Swarm does not get its data on node {}",
                node::name(&survey.muster_nodes, node_id)
            )),
        }
    }
    if has_served && last_nodes.is_empty() && !hosts.is_empty() {
        changes.push(
            "no task shows the hosts of its data, so it returns to those before the switch"
                .to_owned(),
        );
    }
    hosts
}

/// Fails if Swarm cannot start tasks on one of the hosts with the data of the service `name`.
fn check_hosts_are_usable(
    survey: &SwarmSurvey,
    name: &str,
    hosts: &BTreeSet<&str>,
) -> Result<(), String> {
    for &host in hosts {
        if let Some((swarm_node, _)) = survey.nodes.get(host)
            && (!survey.is_ready(host) || swarm_node.spec.availability != "active")
        {
            return Err(format!(
                "service {name} has data on host {}, which is not ready and active in Swarm; \
                 check `docker node ls`",
                survey.hostname(host)
            ));
        }
    }
    Ok(())
}

/// Fails if the service's own constraints keep Swarm from starting it on a host that has its data.
fn check_constraints(
    survey: &SwarmSurvey,
    service: &ImportedService,
    host: &str,
) -> Result<(), String> {
    let Some((swarm_node, muster_node)) = survey.nodes.get(host) else {
        return Ok(());
    };
    for constraint in &service.spec.task.placement.constraints {
        let value = match &constraint.field {
            // The spec has been converted, so it has the ids of Muster's nodes.
            NodeField::Id => muster_node.as_ref().map(|muster_node| &muster_node.id),
            NodeField::Hostname => Some(&swarm_node.description.hostname),
            NodeField::Role => Some(&swarm_node.spec.role),
            NodeField::Label(key) => swarm_node.spec.labels.get(key),
            NodeField::Ip
            | NodeField::PlatformOs
            | NodeField::PlatformArch
            | NodeField::EngineLabel(_) => continue,
        };
        let is_equal = value.is_some_and(|value| value.eq_ignore_ascii_case(&constraint.value));
        if is_equal != (constraint.comparison == Comparison::Equal) {
            return Err(format!(
                "service {} has data on host {}, which does not meet {constraint} in Swarm; change \
                 that node there, or move the data",
                service.spec.name,
                survey.hostname(host)
            ));
        }
    }
    Ok(())
}

/// Fails if Swarm no longer has a network, a secret or a config that a saved spec refers to by id.
fn check_swarm_has_dependencies(
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<(), String> {
    for saved in journal.services.iter().filter(|saved| !saved.is_complete()) {
        let container = &saved.spec.typed.task_template.container_spec;
        let secret_ids = container.secrets.iter().map(|secret| &secret.id);
        let config_ids = container.configs.iter().map(|config| &config.id);
        let mut file_ids = secret_ids.chain(config_ids);
        let lacks_file = file_ids.any(|id| survey.files.iter().all(|(_, file)| file.id != *id));
        let lacks_network = saved
            .spec
            .network_ids()
            .any(|id| !survey.networks.contains_key(id));
        if lacks_file || lacks_network {
            return Err(
                "Swarm no longer has all networks, secrets and configs; remove the stack here, \
                 and deploy it there from its files"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

/// Fails if a task of the journal's services is on a node that is down. Muster cannot stop it, so it might keep running
/// beside Swarm's.
fn check_no_task_is_lost(survey: &SwarmSurvey, journal: &SwitchJournal) -> Result<(), String> {
    let mut tasks = survey.muster_tasks.iter();
    match tasks.find(|task| journal.has_service(&task.service_name) && task.is_lost()) {
        Some(task) => Err(format!(
            "the node of task {} is down; start it, or remove it",
            task.name()
        )),
        None => Ok(()),
    }
}

/// Returns the host that has the pinned volumes of each service, by the service's name. Fails if Swarm could not use
/// those volumes there, or would not have them to itself.
fn pinned_hosts<'a>(
    survey: &'a SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<BTreeMap<&'a str, &'a str>, String> {
    let mut hosts = BTreeMap::new();
    for volume in &survey.muster_volumes {
        let name = &volume.name;
        let users = &volume.services;
        if !users.iter().any(|user| journal.has_service(user)) {
            continue;
        }
        if let Some(outsider) = users.iter().find(|user| !journal.has_service(user)) {
            return Err(format!(
                "service {outsider} would keep volume {name} in use; remove that service"
            ));
        }
        if volume.id.is_empty() || volume.node_id.is_empty() {
            continue;
        }
        let is_being_copied = volume.operation.as_ref().is_some_and(is_active);
        let host = if is_being_copied {
            None
        } else {
            survey.swarm_node_of(&volume.node_id)
        };
        let Some(host) = host else {
            return Err(format!(
                "volume {name} is being copied, or Swarm does not reach it on node {}; wait, or use \
                 `muster volume move VOLUME`",
                volume.node_name
            ));
        };
        for user in users {
            let service = survey.muster_services.get(user);
            if service.is_some_and(|service| service.spec.mode.is_global()) {
                continue;
            }
            let previous_host = hosts.insert(user.as_str(), host);
            if previous_host.is_some_and(|previous_host| previous_host != host) {
                return Err(format!(
                    "Swarm cannot place the tasks of {user} at volumes on several nodes; bring \
                     them to one with `muster volume move VOLUME`"
                ));
            }
        }
    }
    Ok(hosts)
}

/// Returns the spec without what managers add, and without the settings of rollouts, which change no container.
fn comparable(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.set_origin(None);
    unlabel_volumes(&mut spec);
    spec.update = Default::default();
    spec.rollback = Default::default();
    spec.task.force_update = 0;
    spec.task.container.pin = None;
    for file in &mut spec.task.container.files {
        file.pin = None;
        file.has_placeholders = false;
    }
    spec
}

/// Describes how Muster's service `active` differs from the one that the switch has started.
fn changes(survey: &SwarmSurvey, switched: &ImportedService, active: &ServiceView) -> Vec<String> {
    let mut lines = difference::services(&comparable(&switched.spec), &comparable(&active.spec));
    let container = &active.spec.task.container;
    // If the journal has no digest, the service's previous spec is the best evidence of the one at the switch.
    let previous_container = active.previous.as_ref().map(|spec| &spec.task.container);
    let saved_digest = switched.saved.digest.clone();
    let old_digest = saved_digest.or_else(|| previous_container.and_then(digest_of));
    if container.image == switched.spec.task.container.image
        && let Some(old_digest) = old_digest
        && let Some(new_digest) = digest_of(container)
        && old_digest != new_digest
    {
        lines.push(format!("image {} has another digest", container.image));
    }
    for file in changed_files(survey, &switched.saved, active) {
        lines.push(format!("{} {} has new content", file.kind, file.name));
    }
    lines
}

/// Returns the secrets and configs of Muster's service `active` whose content has changed since the switch.
fn changed_files<'a>(
    survey: &SwarmSurvey,
    saved: &SavedService,
    active: &'a ServiceView,
) -> Vec<&'a FileMount> {
    let files = active.spec.task.container.files.iter();
    files
        .filter(|file| has_new_content(survey, saved, file))
        .collect()
}

fn has_new_content(survey: &SwarmSurvey, saved: &SavedService, file: &FileMount) -> bool {
    let Some(mounted_pin) = file.pin else {
        return false;
    };
    if !was_mounted_at_switch(saved, mounted_pin) {
        return true;
    }
    // A newer revision counts before it is mounted, because a job gets it with its next run.
    let Some(stored) = survey.muster_files.get(&(file.kind, file.name.clone())) else {
        return false;
    };
    let newest_pin = FilePin {
        revision: Revision(stored.revision),
        ..mounted_pin
    };
    !was_mounted_at_switch(saved, newest_pin)
}

/// Returns whether the service had this revision of a secret or a config at the switch. If the journal does not say,
/// the first revision is assumed, which is the one that the import creates.
fn was_mounted_at_switch(saved: &SavedService, pin: FilePin) -> bool {
    match &saved.file_pins {
        Some(pins) => pins.contains(&pin),
        None => pin.revision == Revision::FIRST,
    }
}

/// Returns whether a service that runs in Muster is in a stack or a network of the group's `members`.
fn is_left_behind(service: &ServiceView, members: &[ImportedService]) -> bool {
    if is_held(service) || service.spec.role.run_kind().is_some() {
        return false;
    }
    let mut links = Vec::new();
    for attachment in &service.spec.task.networks {
        links.push(ServiceLink::Network(attachment.network.clone()));
    }
    if let Some(stack) = owner(&service.spec.labels) {
        links.push(ServiceLink::Stack(stack.to_owned()));
    }
    links
        .iter()
        .any(|link| members.iter().any(|member| member.links.contains(link)))
}
