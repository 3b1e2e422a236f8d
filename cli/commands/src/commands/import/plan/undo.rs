//! The plan of `muster import switch --undo`.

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
    data::{depends_on_hosts, ties},
    service::{ImportedService, ServiceLink, unlabel_volumes},
};
use crate::{
    commands::{
        import::{
            journal::{DataHosts, SavedService, SwitchJournal},
            survey::{SwarmSurvey, is_held},
        },
        volume::progress::is_active,
    },
    object::{Service, node},
    spec::difference,
};

#[derive(Debug, Default)]
pub(in crate::commands::import) struct UndoPlan {
    /// What has changed since the switch. The undo reverts it, or leaves it behind.
    pub(in crate::commands::import) changes: Vec<String>,
    /// The ids of Muster's services.
    pub(in crate::commands::import) holds: Vec<String>,
    /// The specs for Swarm, by name.
    pub(in crate::commands::import) creations: BTreeMap<String, Value>,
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
        check(survey, journal)?;
        let pinned = volume_nodes(survey, journal)?;
        let mut plan = Self::default();
        let convert = |saved: &SavedService| ImportedService::from_journal(survey, saved.clone());
        let services: Vec<_> = journal.services.iter().map(convert).collect();
        let has_finished = has_finished(survey, journal);
        for service in &services {
            let saved = &service.saved;
            let name = service.saved.spec.name();
            let mut lines = Vec::new();
            if let Some(own) = survey.active(name) {
                plan.holds.push(own.id.clone());
                lines = changes(survey, service, own);
                let files = changed_files(survey, saved, own);
                plan.changed_files
                    .extend(files.map(|file| (file.kind, file.name.clone())));
            } else if has_finished {
                lines.push("it was removed".to_owned());
            }
            if !saved.is_complete() {
                let hosts = match pinned.get(name) {
                    _ if !depends_on_hosts(&service.spec) => BTreeSet::new(),
                    Some(host) => [*host].into(),
                    None => data_hosts(survey, journal, saved, &mut lines),
                };
                hosts
                    .iter()
                    .try_for_each(|host| check_constraints(survey, service, host))?;
                // After a failed switch the group is down, and its other services must return in any case.
                let is_unusable = |host: &&&str| {
                    survey.nodes.get(**host).is_some_and(|(node, _)| {
                        !survey.is_ready(host) || node.spec.availability != "active"
                    })
                };
                if let Some(host) = hosts.iter().find(is_unusable).filter(|_| has_finished) {
                    return Err(format!(
                        "service {name} has data on host {}, which is not ready and active in Swarm; \
                         check `docker node ls`",
                        survey.hostname(host)
                    ));
                }
                // Swarm would start it on any node, without its data.
                let ties = ties(&hosts, survey.nodes.keys().map(String::as_str));
                let spec = saved
                    .spec
                    .constrained(ties.iter().map(ToString::to_string).collect());
                plan.creations.insert(name.to_owned(), spec);
                plan.hosts.insert(
                    name.to_owned(),
                    hosts.into_iter().map(str::to_owned).collect(),
                );
            }
            plan.changes
                .extend(lines.iter().map(|line| format!("service {name}: {line}")));
        }
        if !plan.holds.is_empty() {
            let others = survey.own_services.values();
            let others = others.filter(|own| !journal.has(&own.spec.name));
            plan.changes
                .extend(others.filter_map(|own| left_behind(own, &services)));
        }
        Ok(plan)
    }
}

/// Returns whether Muster has taken over, and no undo has begun. A journal of a released version does not say so, and
/// counts as finished while Muster runs one of its services.
pub(super) fn has_finished(survey: &SwarmSurvey, journal: &SwitchJournal) -> bool {
    let is_open = |saved: &SavedService| {
        let name = saved.spec.name();
        survey.own_services.get(name).is_some_and(is_held)
            || !saved.is_complete() && survey.service(name).is_some()
    };
    let is_active = |saved: &SavedService| survey.active(saved.spec.name()).is_some();
    !journal.services.iter().any(is_open)
        && journal
            .is_finished
            .unwrap_or_else(|| journal.services.iter().any(is_active))
}

/// Returns Swarm's nodes with the unpinned data of a service: where each slot has last run. Adds a line for each node
/// whose data Swarm will not get.
fn data_hosts<'a>(
    survey: &'a SwarmSurvey,
    journal: &'a SwitchJournal,
    saved: &'a SavedService,
    lines: &mut Vec<String>,
) -> BTreeSet<&'a str> {
    let name = saved.spec.name();
    if let Some(noted) = journal
        .undo_hosts
        .get(name)
        .filter(|_| survey.active(name).is_none())
    {
        return noted.iter().map(String::as_str).collect();
    }
    let mut tasks: Vec<_> = survey.own_tasks.iter().collect();
    tasks.retain(|task| task.service_name == name && task.status.running_at.is_some());
    tasks.sort_by_key(|task| task.created_at);
    let last: BTreeMap<_, _> = tasks
        .iter()
        .filter_map(|task| Some((task.slot, task.node_id.as_deref()?)))
        .collect();
    // The tasks of a switch that has failed may have been restarted anywhere, on empty volumes.
    let has_served = journal.is_finished != Some(false);
    let before = saved.activity.iter().flat_map(|activity| &activity.hosts);
    let before = before.filter(|(slot, host)| {
        survey.nodes.contains_key(*host)
            && !(has_served && last.contains_key(&Slot::Number(**slot)))
    });
    let mut hosts: BTreeSet<_> = before.map(|(_, host)| host.as_str()).collect();
    for own in last.values().collect::<BTreeSet<_>>() {
        match survey.node_of(own) {
            Some(host) if has_served || hosts.contains(host) => _ = hosts.insert(host),
            Some(_) | None => lines.push(format!(
                "Swarm does not get its data on node {}",
                node::name(&survey.own_nodes, own)
            )),
        }
    }
    if has_served && last.is_empty() && !hosts.is_empty() {
        lines.push(
            "no task shows the hosts of its data, so it returns to those before the switch"
                .to_owned(),
        );
    }
    hosts
}

/// Swarm has to start the service on the host with its data.
fn check_constraints(
    survey: &SwarmSurvey,
    service: &ImportedService,
    host: &str,
) -> Result<(), String> {
    let Some((node, own)) = survey.nodes.get(host) else {
        return Ok(());
    };
    for constraint in &service.spec.task.placement.constraints {
        let value = match &constraint.field {
            NodeField::Id => own.as_ref().map(|own| &own.id),
            NodeField::Hostname => Some(&node.description.hostname),
            NodeField::Role => Some(&node.spec.role),
            NodeField::Label(key) => node.spec.labels.get(key),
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

fn check(survey: &SwarmSurvey, journal: &SwitchJournal) -> Result<(), String> {
    for saved in journal.services.iter().filter(|one| !one.is_complete()) {
        let container = &saved.spec.typed.task_template.container_spec;
        let secrets = container.secrets.iter().map(|one| &one.id);
        let mut files = secrets.chain(container.configs.iter().map(|one| &one.id));
        let mut networks = saved.spec.network_ids();
        if files.any(|id| survey.files.iter().all(|(_, file)| file.id != *id))
            || networks.any(|id| !survey.networks.contains_key(id))
        {
            return Err(
                "Swarm no longer has all networks, secrets and configs; remove the stack here, \
                 and deploy it there from its files"
                    .to_owned(),
            );
        }
    }
    let mut tasks = survey.own_tasks.iter();
    match tasks.find(|task| journal.has(&task.service_name) && task.is_lost()) {
        Some(task) => Err(format!(
            "the node of task {} is down; start it, or remove it",
            task.name()
        )),
        None => Ok(()),
    }
}

/// Returns the node of Swarm that has the pinned volumes of each service.
fn volume_nodes<'a>(
    survey: &'a SwarmSurvey,
    journal: &SwitchJournal,
) -> Result<BTreeMap<&'a str, &'a str>, String> {
    let mut nodes = BTreeMap::new();
    for volume in &survey.own_volumes {
        let name = &volume.name;
        let users = &volume.services;
        if !users.iter().any(|user| journal.has(user)) {
            continue;
        }
        if let Some(other) = users.iter().find(|user| !journal.has(user)) {
            return Err(format!(
                "service {other} would keep volume {name} in use; remove that service"
            ));
        }
        if volume.id.is_empty() || volume.node_id.is_empty() {
            continue;
        }
        let node = survey.node_of(&volume.node_id);
        let is_copied = volume.operation.as_ref().is_some_and(is_active);
        let Some(node) = node.filter(|_| !is_copied) else {
            return Err(format!(
                "volume {name} is being copied, or Swarm does not reach it on node {}; wait, or \
                 use `muster volume move`",
                volume.node_name
            ));
        };
        for user in users {
            let is_global = survey
                .own_services
                .get(user)
                .is_some_and(|own| own.spec.mode.is_global());
            if !is_global
                && nodes
                    .insert(user.as_str(), node)
                    .is_some_and(|other| other != node)
            {
                return Err(format!(
                    "Swarm cannot place the tasks of {user} at volumes on several nodes; bring \
                     them to one with `muster volume move`"
                ));
            }
        }
    }
    Ok(nodes)
}

/// Returns the spec without what managers add, and without the settings of rollouts, which change no container.
fn comparable(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.set_origin(None);
    unlabel_volumes(&mut spec);
    (spec.update, spec.rollback) = Default::default();
    spec.task.force_update = 0;
    spec.task.container.pin = None;
    for file in &mut spec.task.container.files {
        file.pin = None;
        file.has_placeholders = false;
    }
    spec
}

/// Compares Muster's service with the one that the switch has started.
fn changes(survey: &SwarmSurvey, switched: &ImportedService, own: &Service) -> Vec<String> {
    let mut lines = difference::services(&comparable(&switched.spec), &comparable(&own.spec));
    let saved = &switched.saved;
    let now = &own.spec.task.container;
    let previous = own.previous.as_ref().map(|spec| &spec.task.container);
    let before = saved
        .digest
        .clone()
        .or_else(|| previous.and_then(digest_of));
    if now.image == switched.spec.task.container.image
        && before
            .zip(digest_of(now))
            .is_some_and(|(old, new)| old != new)
    {
        lines.push(format!("image {} has another digest", now.image));
    }
    let files = changed_files(survey, saved, own);
    lines.extend(files.map(|file| format!("{} {} has new content", file.kind, file.name)));
    lines
}

fn changed_files<'a>(
    survey: &SwarmSurvey,
    saved: &SavedService,
    own: &'a Service,
) -> impl Iterator<Item = &'a FileMount> {
    own.spec.task.container.files.iter().filter(|file| {
        // A job gets the newest revision with its next run.
        let stored = survey.own_files.get(&(file.kind, file.name.clone()));
        let newest = file.pin.zip(stored).map(|(pin, stored)| FilePin {
            revision: Revision(stored.revision),
            ..pin
        });
        file.pin
            .into_iter()
            .chain(newest)
            .any(|pin| match &saved.file_pins {
                Some(pins) => !pins.contains(&pin),
                None => pin.revision != Revision::FIRST,
            })
    })
}

/// Describes a service outside of the journal that is in one of its stacks or networks.
fn left_behind(own: &Service, services: &[ImportedService]) -> Option<String> {
    let stack = owner(&own.spec.labels).map(|stack| ServiceLink::Stack(stack.to_owned()));
    let networks = own.spec.task.networks.iter();
    let mut links = networks
        .map(|one| ServiceLink::Network(one.network.clone()))
        .chain(stack);
    let is_linked = links.any(|link| services.iter().any(|one| one.links.contains(&link)));
    (is_linked && !is_held(own) && own.spec.role.run_kind().is_none()).then(|| {
        format!(
            "service {} has joined the group, and stays in Muster without the others",
            own.spec.name
        )
    })
}
