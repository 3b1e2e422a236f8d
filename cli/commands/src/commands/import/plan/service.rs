//! Turns a service of Swarm into Muster's spec, and finds what will differ and what prevents its switch.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_docker::{
    SpecError,
    network::{DRIVER, HOST},
};
use muster_types::{
    file::FileKind,
    id::NodeId,
    mount::MountSource,
    pin::digest_of,
    placement::NodeField,
    privileges,
    restart::RestartCondition,
    rollout::FailureAction,
    runs::{self, SwarmOrigin, labels::FILE_ORIGIN},
    service::{Mode, STACK_LABEL, ServiceSpec},
    stack::owner,
    validate,
};
use serde::Deserialize;

use super::{AnonymousVolumes, data::has_data};
use crate::commands::import::{
    journal::{SavedService, SwarmActivity},
    survey::SwarmSurvey,
    swarm::{SwarmFile, SwarmService, SwarmTask, SwarmTaskState},
};

/// Time for which a task must have run if an earlier one in its slot has failed. A crash loop runs for moments.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// What connects services, which must then switch together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands::import) enum ServiceLink {
    Stack(String),
    Network(String),
    Volume(String),
}

/// What a switch does with the service in Swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands::import) enum SwarmFate {
    Remove,
    /// An earlier run of the switch has removed it.
    Removed,
    /// It has completed. Swarm keeps it, and Muster gets it as complete.
    Keep,
    /// It has finished in a way that Muster cannot take over, and is not imported.
    Ignore,
}

#[derive(Clone, Debug)]
pub(in crate::commands::import) struct ImportedService {
    pub(in crate::commands::import) saved: SavedService,
    /// Without its origin.
    pub(in crate::commands::import) spec: ServiceSpec,
    pub(in crate::commands::import) fate: SwarmFate,
    pub(super) links: BTreeSet<ServiceLink>,
    /// The named volumes that will be pinned, each with its node in Swarm.
    pub(super) volumes: BTreeSet<(String, String)>,
    pub(super) differences: Vec<String>,
    pub(super) obstacles: Vec<String>,
    node_ids: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct GenericResource {
    discrete_resource_spec: DiscreteResource,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DiscreteResource {
    kind: String,
    value: u64,
}

/// Removes the stack's label, which Docker adds to the options of volumes and Muster's Compose reader does not.
pub(super) fn unlabel_volumes(spec: &mut ServiceSpec) {
    for mount in &mut spec.task.container.mounts {
        if let MountSource::Volume { options, .. } = &mut mount.source {
            options.labels.remove(STACK_LABEL);
        }
    }
}

impl ImportedService {
    /// Converts the entry of a journal.
    pub(in crate::commands::import) fn from_journal(
        survey: &SwarmSurvey,
        saved: SavedService,
    ) -> Self {
        let mut service = Self {
            spec: ServiceSpec::new(saved.spec.name(), ""),
            links: [ServiceLink::Stack(saved.spec.stack().to_owned())].into(),
            saved,
            fate: SwarmFate::Removed,
            volumes: BTreeSet::new(),
            differences: Vec::new(),
            obstacles: Vec::new(),
            node_ids: BTreeMap::new(),
        };
        if let Err(why) = service.read_spec(survey) {
            service.obstacles.push(why);
        }
        if service.saved.is_complete() {
            service.complete();
        }
        service
    }

    /// Converts a service that Swarm has, and checks its tasks.
    pub(super) fn live(
        survey: &SwarmSurvey,
        found: &SwarmService,
        anonymous: AnonymousVolumes,
    ) -> Self {
        let saved = SavedService {
            id: found.id.clone(),
            spec: found.spec_to_save(),
            ..SavedService::default()
        };
        let mut service = Self::from_journal(survey, saved);
        service.fate = SwarmFate::Remove;
        let mut tasks: Vec<&SwarmTask> = survey.tasks.iter().collect();
        tasks.retain(|task| task.service_id == found.id);
        tasks.sort_by_key(|task| (task.may_run(), task.created()));
        service.check_names(survey);
        let held = survey.own_services.get(found.spec.name());
        service.saved.file_pins = held.map(|held| {
            let files = held.spec.task.container.files.iter();
            files.filter_map(|file| file.pin).collect()
        });
        if service.has_finished(&tasks) {
            service.finish(&tasks);
            if survey
                .journals
                .iter()
                .any(|journal| journal.has(found.spec.name()))
            {
                service.differences = vec!["it had completed before its switch".to_owned()];
            }
            return service;
        }
        let activity = observe(&tasks, service.spec.mode, survey.now);
        service.check_tasks(survey, &tasks, &activity);
        service.check_mounts(survey, &tasks, &activity);
        service.check_anonymous_volumes(survey, &tasks, anonymous);
        service.saved.activity = Some(activity);
        service
    }

    /// Returns the spec with which the switch starts the service.
    pub(in crate::commands::import) fn switched(&self, survey: &SwarmSurvey) -> ServiceSpec {
        let hosts = self.saved.activity.iter().flat_map(|one| &one.hosts);
        let nodes = hosts.filter_map(|(slot, host)| {
            let node: NodeId = survey.own_node(host)?.id.parse().ok()?;
            Some((*slot, node))
        });
        let mut spec = self.spec.clone();
        spec.set_origin(Some(&SwarmOrigin {
            nodes: nodes.take(SwarmOrigin::SLOTS_MAX).collect(),
            node_ids: self.node_ids.clone(),
            is_complete: self.saved.is_complete(),
        }));
        spec
    }

    /// Returns the number of tasks that must run after the switch. It is never more than Swarm ran. `None` if a
    /// released version has saved a global service, which then needs the tasks that Muster gives it.
    pub(super) fn needed(&self, survey: &SwarmSurvey) -> Option<usize> {
        let running = self.saved.activity.as_ref().map(|one| &one.running);
        match self.spec.mode {
            Mode::Replicated { replicas } => {
                let replicas = replicas as usize;
                Some(running.map_or(replicas, |running| running.len().min(replicas)))
            }
            Mode::Global => running.map(|hosts| {
                let joined = hosts.iter().filter_map(|host| survey.own_node(host));
                joined.count().max(usize::from(!hosts.is_empty()))
            }),
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => Some(0),
        }
    }

    pub(super) fn mounts_file(&self, kind: FileKind, file: &SwarmFile) -> bool {
        let mut mounts = self.spec.task.container.files.iter();
        mounts.any(|mount| mount.kind == kind && mount.name == file.spec.name)
    }

    fn read_spec(&mut self, survey: &SwarmSurvey) -> Result<(), String> {
        if let Some(error) = &self.saved.spec.error {
            return Err(format!("its spec cannot be read: {error}"));
        }
        let mut written = self.saved.spec.typed.clone();
        let template = &mut written.task_template;
        for attachment in template.networks.iter_mut().chain(&mut written.networks) {
            let network = survey.networks.get(&attachment.target);
            let name = network.map_or("", |network| network.name.as_str());
            if name != HOST {
                self.links.insert(ServiceLink::Network(name.to_owned()));
                let own = survey.own_networks.get(name);
                if network
                    .zip(own)
                    .is_some_and(|(network, own)| network.internal != own.internal)
                {
                    self.obstacles.push(format!(
                        "only one of the two networks named {name} is internal; remove Muster's"
                    ));
                }
                if network.is_none_or(|network| network.driver != DRIVER) {
                    self.obstacles.push(format!(
                        "its network {name} is no overlay network; move it to one, or to the \
                         host's network"
                    ));
                }
            }
            name.clone_into(&mut attachment.target);
        }
        for mount in &template.container_spec.mounts {
            if mount.r#type == "volume" && !mount.source.is_empty() {
                self.links.insert(ServiceLink::Volume(mount.source.clone()));
            }
        }
        let resources = template.resources.as_mut();
        let reserved = resources.and_then(|all| all.reservations.as_mut());
        let generic = reserved.map(|all| std::mem::take(&mut all.generic_resources));
        let has_rollback = written.rollback_config.is_some();
        let parsed = muster_docker::service::read(written, None)
            .map_err(|(SpecError::Malformed(why) | SpecError::Unsupported(why))| why)?;
        self.spec = parsed.spec;
        self.differences.extend(parsed.warnings);
        unlabel_volumes(&mut self.spec);
        if !has_rollback && !self.spec.mode.is_job() {
            // The default of both Swarm and Compose files.
            self.spec.rollback.failure_action = FailureAction::Pause;
        }
        for resource in generic.unwrap_or_default() {
            let resource: GenericResource = serde_json::from_value(resource)
                .map_err(|_| "it reserves a generic resource by name; use a count".to_owned())?;
            self.reserve(&resource.discrete_resource_spec)?;
        }
        self.translate_node_ids(survey)?;
        if runs::adopt_swarm_cronjob(&mut self.spec).map_err(|error| error.to_string())? {
            self.differences.push(
                "it becomes a job with the schedule of its swarm.cronjob labels, in UTC unless \
                 they name a zone"
                    .to_owned(),
            );
        }
        validate::service_spec(&self.spec, 0).map_err(|error| error.to_string())
    }

    fn reserve(
        &mut self,
        DiscreteResource { kind, value }: &DiscreteResource,
    ) -> Result<(), String> {
        let (class, count) =
            privileges::resource(&format!("{kind}={value}")).map_err(|error| error.to_string())?;
        self.differences.push(format!(
            "its generic resource {class} needs a CDI file on the nodes, and \
             `muster cluster update --allow-privileges`"
        ));
        let privileges = &mut self.spec.task.container.options.privileges;
        privileges.resources.insert(class, count);
        Ok(())
    }

    fn translate_node_ids(&mut self, survey: &SwarmSurvey) -> Result<(), String> {
        let constraints = self.spec.task.placement.constraints.iter_mut();
        for constraint in constraints.filter(|one| one.field == NodeField::Id) {
            let host = survey.hostname(&constraint.value).to_owned();
            let own = survey.own_node(&constraint.value).ok_or_else(|| {
                format!("a constraint names host {host}, which is not in Muster; join it")
            })?;
            let in_swarm = std::mem::replace(&mut constraint.value, own.id.clone());
            self.node_ids.insert(in_swarm, own.id.clone());
            self.differences.push(format!(
                "its constraint on host {host} becomes {constraint}; change that in your files too"
            ));
        }
        Ok(())
    }

    fn has_finished(&self, tasks: &[&SwarmTask]) -> bool {
        let has_exited = self.spec.task.restart.condition != RestartCondition::Any
            && tasks.last().is_some_and(|task| has_succeeded(task));
        (self.spec.mode.is_job() || has_exited)
            && self.spec.runs.schedule().is_none()
            && !tasks.iter().any(|task| task.may_run() || task.is_pending())
    }

    /// Only a job or a service without replicas can be at rest here, and Swarm keeps the ports.
    fn finish(&mut self, tasks: &[&SwarmTask]) {
        let slots = by_slot(tasks);
        let mut latest = slots.values().filter_map(|tasks| tasks.last());
        let is_complete = !tasks.is_empty() && latest.all(|task| has_succeeded(task));
        if is_complete
            && self.obstacles.is_empty()
            && self.spec.mode != Mode::Global
            && self.spec.endpoint.ports.is_empty()
        {
            self.saved.activity = Some(SwarmActivity {
                is_complete,
                ..SwarmActivity::default()
            });
            self.complete();
        } else {
            self.fate = SwarmFate::Ignore;
            self.differences = std::mem::take(&mut self.obstacles);
            self.differences.push(
                "it has finished, and stays in Swarm; a deployment of its file runs it again"
                    .to_owned(),
            );
        }
    }

    fn complete(&mut self) {
        self.fate = SwarmFate::Keep;
        if let Mode::Replicated { replicas } = &mut self.spec.mode {
            *replicas = 0;
        }
        self.differences
            .push("it has completed, and runs again only after a change".to_owned());
    }

    fn check_tasks(
        &mut self,
        survey: &SwarmSurvey,
        tasks: &[&SwarmTask],
        activity: &SwarmActivity,
    ) {
        let running = activity.running.len();
        match self.spec.mode {
            Mode::Replicated { replicas } if running < replicas as usize => {
                self.differences.push(format!(
                    "Swarm runs {running} of its {replicas} tasks, and the switch waits for no more"
                ));
            }
            Mode::Global if running == 0 => self
                .differences
                .push("Swarm runs none of its tasks, and the switch waits for none".to_owned()),
            Mode::ReplicatedJob { .. } | Mode::GlobalJob if self.spec.runs.schedule().is_none() => {
                self.obstacles
                    .push("the job is still running; wait for it".to_owned());
            }
            Mode::Replicated { .. }
            | Mode::Global
            | Mode::ReplicatedJob { .. }
            | Mode::GlobalJob => {}
        }
        if activity.hosts.len() > SwarmOrigin::SLOTS_MAX {
            let slots = SwarmOrigin::SLOTS_MAX;
            let finding = format!("only its first {slots} tasks start on their present hosts");
            if has_data(&self.spec) {
                self.obstacles.push(format!(
                    "{finding}, which have their data; scale it to {slots}"
                ));
            } else {
                self.differences.push(finding);
            }
        }
        let container = &self.spec.task.container;
        if running > 0 && digest_of(container).is_none() {
            self.differences.push(format!(
                "its image has no digest, so it gets what {} names at the switch",
                container.image
            ));
        }
        let active = tasks.iter().filter(|task| task.may_run());
        let nodes: BTreeSet<&str> = active.map(|task| task.node_id.as_str()).collect();
        for node in nodes {
            if survey.nodes.contains_key(node) && !survey.is_ready(node) {
                self.obstacles.push(format!(
                    "host {} is down, so Swarm cannot stop the task there; start it, or run \
                     `docker node rm`",
                    survey.hostname(node)
                ));
            } else if self.spec.mode.is_global() && survey.own_node(node).is_none() {
                self.differences.push(format!(
                    "host {} is not a node of Muster, so its task there ends",
                    survey.hostname(node)
                ));
            }
        }
    }

    fn check_names(&mut self, survey: &SwarmSurvey) {
        if survey.active(&self.spec.name).is_some() {
            self.obstacles
                .push("Muster runs a service of that name; remove one of the two".to_owned());
        }
        for (kind, file) in &survey.files {
            if !self.mounts_file(*kind, file) {
                continue;
            }
            let name = &file.spec.name;
            let own = survey
                .own_files
                .get(&(*kind, name.clone()))
                .map(|own| &own.spec);
            if let Some(other) = survey.active_reader(*kind, name)
                && own.is_some_and(|own| own.labels.get(FILE_ORIGIN) != Some(&file.id))
            {
                self.differences.push(format!(
                    "it gets the content that {kind} {name} has for Muster's service {}",
                    other.spec.name
                ));
            }
            if own.is_some_and(|own| {
                let stack = owner(&own.labels);
                !own.labels.contains_key(FILE_ORIGIN)
                    && (stack.is_none() || stack != owner(&file.spec.labels))
            }) {
                self.obstacles
                    .push(format!("Muster has another {kind} named {name}; remove it"));
            }
            if file.spec.driver.is_some() {
                self.obstacles.push(format!(
                    "secret {name} comes from a plugin; replace it with an ordinary secret"
                ));
            }
        }
    }
}

fn has_succeeded(task: &SwarmTask) -> bool {
    task.status.state == SwarmTaskState::Complete
}

/// A global service has a slot for each node. The tasks keep their order.
pub(super) fn by_slot<'a>(tasks: &[&'a SwarmTask]) -> BTreeMap<(u32, &'a str), Vec<&'a SwarmTask>> {
    let mut slots: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for &task in tasks {
        let node = if task.slot == 0 {
            task.node_id.as_str()
        } else {
            ""
        };
        slots.entry((task.slot, node)).or_default().push(task);
    }
    slots
}

fn is_steady(task: &SwarmTask, of_slot: &[&SwarmTask], now: Duration) -> bool {
    task.status.state == SwarmTaskState::Running
        && (now.saturating_sub(task.changed()) >= STEADY_AFTER
            || of_slot
                .iter()
                .all(|one| one.status.state != SwarmTaskState::Failed))
}

/// Returns the ids of the service's tasks of which it is too early to say whether they keep running.
pub(in crate::commands::import) fn unsettled<'a>(
    tasks: &'a [SwarmTask],
    service: &str,
    now: Duration,
) -> Vec<&'a str> {
    let own: Vec<_> = tasks
        .iter()
        .filter(|task| task.service_id == service)
        .collect();
    let mut ids = Vec::new();
    for tasks in by_slot(&own).values() {
        let open = tasks
            .iter()
            .filter(|task| task.may_run() && !is_steady(task, tasks, now));
        ids.extend(open.map(|&task| task.id.as_str()));
    }
    ids
}

/// `tasks` are in order of age, with those that may run at the end.
fn observe(tasks: &[&SwarmTask], mode: Mode, now: Duration) -> SwarmActivity {
    let mut activity = SwarmActivity::default();
    let mut beyond = Vec::new();
    let replicas = match mode {
        Mode::Replicated { replicas }
        | Mode::ReplicatedJob {
            completions: replicas,
            ..
        } => replicas,
        Mode::Global | Mode::GlobalJob => 0,
    };
    for ((slot, _), tasks) in by_slot(tasks) {
        let running = tasks
            .iter()
            .rfind(|task| task.status.state == SwarmTaskState::Running);
        if let Some(task) = running.filter(|task| is_steady(task, &tasks, now)) {
            activity.running.push(task.node_id.clone());
        }
        let Some(last) = running.or_else(|| tasks.iter().rfind(|task| task.has_container())) else {
            continue;
        };
        if (1..=replicas).contains(&slot) {
            activity.hosts.insert(slot, last.node_id.clone());
        } else {
            beyond.push(last.node_id.clone());
        }
    }
    // Swarm leaves gaps between the numbers of slots when it scales down, and Muster does not.
    let free: Vec<u32> = (1..=replicas)
        .filter(|slot| !activity.hosts.contains_key(slot))
        .collect();
    activity.hosts.extend(free.into_iter().zip(beyond));
    activity
}
