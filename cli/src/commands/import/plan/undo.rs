//! The plan of `muster import switch --undo`.

use std::collections::BTreeMap;

use muster_types::{pin::digest_of, service::ServiceSpec, stack::owner, version::Revision};
use serde_json::Value;

use super::{
    data::depends_on_hosts,
    service::{ImportedService, ServiceLink, unlabel_volumes},
};
use crate::{
    commands::{
        import::{
            journal::{SavedService, SwarmActivity, SwitchJournal},
            survey::{SwarmSurvey, is_held},
        },
        volume::progress::is_active,
    },
    object::Service,
    spec::difference,
};

#[derive(Debug)]
pub(in crate::commands::import) struct UndoPlan {
    /// What has changed since the switch. The undo reverts it, or leaves it behind.
    pub(in crate::commands::import) changes: Vec<String>,
    /// The ids of Muster's services.
    pub(in crate::commands::import) holds: Vec<String>,
    /// The specs for Swarm, by name.
    pub(in crate::commands::import) creations: BTreeMap<String, Value>,
}

impl UndoPlan {
    /// Fails with the first obstacle.
    pub(in crate::commands::import) fn new(
        survey: &SwarmSurvey,
        journal: &SwitchJournal,
    ) -> Result<Self, String> {
        check(survey, journal)?;
        let nodes = volume_nodes(survey, journal)?;
        let mut plan = Self {
            changes: Vec::new(),
            holds: Vec::new(),
            creations: BTreeMap::new(),
        };
        let convert = |saved: &SavedService| ImportedService::from_journal(survey, saved.clone());
        let services: Vec<_> = journal.services.iter().map(convert).collect();
        for service in &services {
            let (saved, name) = (&service.saved, service.saved.spec.name());
            if let Some(own) = survey.active(name) {
                plan.holds.push(own.id.clone());
                let lines = changes(service, own).into_iter();
                plan.changes
                    .extend(lines.map(|line| format!("service {name}: {line}")));
            }
            if saved.is_complete() {
                continue;
            }
            // Swarm would start it on any node, without its data.
            let before = saved.activity.as_ref().and_then(SwarmActivity::only_host);
            let before =
                before.filter(|host| depends_on_hosts(&service.spec) && survey.is_ready(host));
            let spec = match nodes.get(name).copied().or(before) {
                Some(node) => saved.spec.tied_to(node),
                None => Value::from(saved.spec.clone()),
            };
            plan.creations.insert(name.to_owned(), spec);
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
                "Swarm no longer has all networks, secrets and configs; remove the stack here, and \
                 deploy it there from its files"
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
        let (name, users) = (&volume.name, &volume.services);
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
        let node = survey.nodes.keys().find(|id| {
            let own = survey.engine_sharer(id);
            survey.is_ready(id) && own.is_some_and(|own| own.id == volume.node_id)
        });
        let is_copied = volume.operation.as_ref().is_some_and(is_active);
        let Some(node) = node.filter(|_| !is_copied) else {
            return Err(format!(
                "volume {name} is being copied, or Swarm does not reach it on node {}; wait, or \
                 use `muster volume move`",
                volume.node_name
            ));
        };
        for user in users {
            let other = nodes.insert(user.as_str(), node.as_str());
            if other.is_some_and(|other| other != node.as_str()) {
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
        (file.pin, file.has_placeholders) = (None, false);
    }
    spec
}

/// Compares Muster's service with the one that the switch has started.
fn changes(switched: &ImportedService, own: &Service) -> Vec<String> {
    let mut lines = difference::services(&comparable(&switched.spec), &comparable(&own.spec));
    let (saved, now) = (&switched.saved, &own.spec.task.container);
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
    for file in &now.files {
        let is_new = file.pin.is_some_and(|pin| match &saved.file_pins {
            Some(pins) => !pins.contains(&pin),
            None => pin.revision != Revision::FIRST,
        });
        if is_new {
            lines.push(format!("{} {} has new content", file.kind, file.name));
        }
    }
    lines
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
