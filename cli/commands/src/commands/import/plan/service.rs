//! Converts one service of Swarm into Muster's spec, for the plans of the import, the switch and the undo.
//!
//! The conversion never fails. What will work differently in Muster is collected as *differences*, and what prevents
//! the switch as *obstacles*. The module also derives from Swarm's tasks where each slot has run, and how many tasks
//! ran steadily. A switch never waits for more tasks than that.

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
    migrate,
    survey::SwarmSurvey,
    swarm::{SwarmFile, SwarmNetwork, SwarmService, SwarmTask, SwarmTaskState},
};

/// Time for which a task must have run to count as steady, if an earlier task in its slot has failed. A task in a crash
/// loop also runs, but only for moments.
const STEADY_AFTER: Duration = Duration::from_secs(10);

/// Something that services can share. Services with a common link must switch together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands::import) enum ServiceLink {
    Stack(String),
    Network(String),
    Volume(String),
}

/// What a switch does with the service in Swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands::import) enum SwarmFate {
    /// The switch removes the service from Swarm.
    Remove,
    /// An earlier run of the switch has removed the service.
    Removed,
    /// The service has completed. Swarm keeps it, and Muster gets it as complete.
    Keep,
    /// The service has finished in a way that Muster cannot take over, and is not imported.
    Ignore,
}

/// A service of Swarm with its spec for Muster, and the findings about it.
#[derive(Clone, Debug)]
pub(in crate::commands::import) struct ImportedService {
    pub(in crate::commands::import) saved: SavedService,
    /// The spec for Muster, without the [`SwarmOrigin`] that the switch adds.
    pub(in crate::commands::import) spec: ServiceSpec,
    pub(in crate::commands::import) fate: SwarmFate,
    pub(super) links: BTreeSet<ServiceLink>,
    /// The named volumes that will be pinned, each with its node in Swarm.
    pub(super) volumes: BTreeSet<(String, String)>,
    pub(super) differences: Vec<String>,
    pub(super) obstacles: Vec<String>,
    /// For each node of Swarm that a constraint names, the id of Muster's node on the same host.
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
        if let Err(obstacle) = service.read_spec(survey) {
            service.obstacles.push(obstacle);
        }
        if service.saved.is_complete() {
            service.mark_complete();
        }
        service
    }

    /// Converts a service that Swarm has, and checks its tasks.
    pub(super) fn live(
        survey: &SwarmSurvey,
        swarm_service: &SwarmService,
        anonymous: AnonymousVolumes,
    ) -> Self {
        let saved = SavedService {
            id: swarm_service.id.clone(),
            spec: swarm_service.spec_to_save(),
            ..SavedService::default()
        };
        let mut service = Self::from_journal(survey, saved);
        service.fate = SwarmFate::Remove;
        let mut tasks: Vec<&SwarmTask> = survey
            .tasks
            .iter()
            .filter(|task| task.service_id == swarm_service.id)
            .collect();
        // The checks below rely on this order: the oldest first, and those that may run at the end.
        tasks.sort_by_key(|task| (task.may_run(), task.created()));
        service.check_name_conflicts(survey);
        let name = swarm_service.spec.name();
        if let Some(held) = survey.muster_services.get(name) {
            let files = held.spec.task.container.files.iter();
            service.saved.file_pins = Some(files.filter_map(|file| file.pin).collect());
        }
        if service.has_finished(&tasks) {
            service.decide_fate_of_finished(&tasks);
            if survey
                .journals
                .iter()
                .any(|journal| journal.has_service(name))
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

    /// Returns the spec with which the switch starts the service. Its origin says on which node each slot starts.
    pub(in crate::commands::import) fn switched_spec(&self, survey: &SwarmSurvey) -> ServiceSpec {
        let hosts = self
            .saved
            .activity
            .iter()
            .flat_map(|activity| &activity.hosts);
        let nodes = hosts.filter_map(|(slot, host)| {
            let node: NodeId = survey.muster_node(host)?.id.parse().ok()?;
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

    /// Returns the number of tasks that must run after the switch. It is never more than Swarm ran.
    ///
    /// `None` stands for all tasks that Muster gives a global service.
    pub(super) fn needed_tasks(&self, survey: &SwarmSurvey) -> Option<usize> {
        match (self.spec.mode, &self.saved.activity) {
            (Mode::Replicated { replicas }, Some(activity)) => {
                Some(activity.running.len().min(replicas as usize))
            }
            (Mode::Global, Some(activity)) if activity.running.is_empty() => Some(0),
            (Mode::Global, Some(activity)) => {
                // Only the hosts that have joined Muster get a task, but the service must not vanish altogether.
                let joined_nodes = activity
                    .running
                    .iter()
                    .filter_map(|host| survey.muster_node(host));
                Some(joined_nodes.count().max(1))
            }
            (Mode::ReplicatedJob { .. } | Mode::GlobalJob, Some(_)) => Some(0),
            (mode, None) => migrate::needed_tasks(mode),
        }
    }

    pub(super) fn mounts_file(&self, kind: FileKind, file: &SwarmFile) -> bool {
        let mut mounts = self.spec.task.container.files.iter();
        mounts.any(|mount| mount.kind == kind && mount.name == file.spec.name)
    }

    /// Converts the saved spec into `self.spec`, and collects the service's links. The error is an obstacle.
    fn read_spec(&mut self, survey: &SwarmSurvey) -> Result<(), String> {
        if let Some(error) = &self.saved.spec.error {
            return Err(format!("its spec cannot be read: {error}"));
        }
        let mut docker_spec = self.saved.spec.typed.clone();
        let template = &mut docker_spec.task_template;
        // Swarm refers to networks by id, and Muster by name.
        for attachment in template
            .networks
            .iter_mut()
            .chain(&mut docker_spec.networks)
        {
            let network = survey.networks.get(&attachment.target);
            let name = network.map_or("", |network| network.name.as_str());
            if name != HOST {
                self.link_network(survey, name, network);
            }
            name.clone_into(&mut attachment.target);
        }
        for mount in &template.container_spec.mounts {
            if mount.r#type == "volume" && !mount.source.is_empty() {
                self.links.insert(ServiceLink::Volume(mount.source.clone()));
            }
        }
        // Generic resources are taken out of the spec, and converted below.
        let mut generic_resources = Vec::new();
        if let Some(resources) = &mut template.resources
            && let Some(reservations) = &mut resources.reservations
        {
            generic_resources = std::mem::take(&mut reservations.generic_resources);
        }
        let has_rollback = docker_spec.rollback_config.is_some();
        let parsed = muster_docker::service::read(docker_spec, None)
            .map_err(|(SpecError::Malformed(reason) | SpecError::Unsupported(reason))| reason)?;
        self.spec = parsed.spec;
        self.differences.extend(parsed.warnings);
        unlabel_volumes(&mut self.spec);
        if !has_rollback && !self.spec.mode.is_job() {
            // The default of both Swarm and Compose files.
            self.spec.rollback.failure_action = FailureAction::Pause;
        }
        for resource in generic_resources {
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

    /// Records that the service uses a network, and checks that Muster can provide it. `network` is `None` if Swarm no
    /// longer has it.
    fn link_network(&mut self, survey: &SwarmSurvey, name: &str, network: Option<&SwarmNetwork>) {
        self.links.insert(ServiceLink::Network(name.to_owned()));
        if let Some(swarm_network) = network
            && let Some(muster_network) = survey.muster_networks.get(name)
            && swarm_network.internal != muster_network.internal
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

    /// Adds the reservation of a generic resource, such as a GPU, to the spec.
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

    /// Replaces the ids of Swarm's nodes in the constraints with those of Muster's nodes on the same hosts.
    fn translate_node_ids(&mut self, survey: &SwarmSurvey) -> Result<(), String> {
        let constraints = self.spec.task.placement.constraints.iter_mut();
        for constraint in constraints.filter(|constraint| constraint.field == NodeField::Id) {
            let host = survey.hostname(&constraint.value).to_owned();
            let muster_node = survey.muster_node(&constraint.value).ok_or_else(|| {
                format!("a constraint names host {host}, which is not in Muster; join it")
            })?;
            let swarm_id = std::mem::replace(&mut constraint.value, muster_node.id.clone());
            self.node_ids.insert(swarm_id, muster_node.id.clone());
            self.differences.push(format!(
                "its constraint on host {host} becomes {constraint}; change that in your files too"
            ));
        }
        Ok(())
    }

    /// Returns whether Swarm will start no further task of the service. That can be so for a job without a schedule,
    /// and for a service that is not restarted after a success.
    fn has_finished(&self, tasks: &[&SwarmTask]) -> bool {
        let has_exited = self.spec.task.restart.condition != RestartCondition::Any
            && tasks.last().is_some_and(|task| has_succeeded(task));
        (self.spec.mode.is_job() || has_exited)
            && self.spec.runs.schedule().is_none()
            && !tasks.iter().any(|task| task.may_run() || task.is_pending())
    }

    /// Decides whether a finished service is imported as complete, or ignored.
    ///
    /// In Muster, only a job or a service with zero replicas can exist without running, so a global service is ignored.
    /// So is one with published ports, because Swarm keeps the service, and with it the ports.
    fn decide_fate_of_finished(&mut self, tasks: &[&SwarmTask]) {
        let slots = by_slot(tasks);
        let mut latest_tasks = slots.values().filter_map(|tasks| tasks.last());
        let is_complete = !tasks.is_empty() && latest_tasks.all(|task| has_succeeded(task));
        if is_complete
            && self.obstacles.is_empty()
            && self.spec.mode != Mode::Global
            && self.spec.endpoint.ports.is_empty()
        {
            self.saved.activity = Some(SwarmActivity {
                is_complete,
                ..SwarmActivity::default()
            });
            self.mark_complete();
        } else {
            self.fate = SwarmFate::Ignore;
            self.differences = std::mem::take(&mut self.obstacles);
            self.differences.push(
                "it has finished, and stays in Swarm; a deployment of its file runs it again"
                    .to_owned(),
            );
        }
    }

    /// Makes the service one that stays in Swarm, and that Muster gets without running it again.
    fn mark_complete(&mut self) {
        self.fate = SwarmFate::Keep;
        if let Mode::Replicated { replicas } = &mut self.spec.mode {
            *replicas = 0;
        }
        self.differences
            .push("it has completed, and runs again only after a change".to_owned());
    }

    /// Reports what the state of Swarm's tasks and of their hosts means for the switch.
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
            } else if self.spec.mode.is_global() && survey.muster_node(node).is_none() {
                self.differences.push(format!(
                    "host {} is not a node of Muster, so its task there ends",
                    survey.hostname(node)
                ));
            }
        }
    }

    /// Reports the service, secrets and configs of Muster that have the same names as those that this service needs.
    fn check_name_conflicts(&mut self, survey: &SwarmSurvey) {
        if survey.active_service(&self.spec.name).is_some() {
            self.obstacles
                .push("Muster runs a service of that name; remove one of the two".to_owned());
        }
        for (kind, file) in &survey.files {
            if self.mounts_file(*kind, file) {
                self.check_file(survey, *kind, file);
            }
        }
    }

    /// Checks that the service would get the same content in Muster as it has in a secret or a config of Swarm.
    fn check_file(&mut self, survey: &SwarmSurvey, kind: FileKind, file: &SwarmFile) {
        let name = &file.spec.name;
        if let Some(muster_file) = survey.muster_files.get(&(kind, name.clone())) {
            let origin_id = muster_file.spec.labels.get(FILE_ORIGIN);
            if origin_id != Some(&file.id)
                && let Some(reader) = survey.active_reader(kind, name)
            {
                self.differences.push(format!(
                    "it gets the content that {kind} {name} has for Muster's service {}",
                    reader.spec.name
                ));
            }
            // One that was not imported is accepted only if it belongs to the same stack.
            let stack = owner(&muster_file.spec.labels);
            let has_same_stack = stack.is_some() && stack == owner(&file.spec.labels);
            if origin_id.is_none() && !has_same_stack {
                self.obstacles
                    .push(format!("Muster has another {kind} named {name}; remove it"));
            }
        }
        if file.spec.driver.is_some() {
            self.obstacles.push(format!(
                "secret {name} comes from a plugin; replace it with an ordinary secret"
            ));
        }
    }
}

fn has_succeeded(task: &SwarmTask) -> bool {
    task.status.state == SwarmTaskState::Complete
}

/// Groups tasks by their slots, and keeps their order. The key is the slot's number and an empty string. A global
/// service has one slot for each node, whose key is zero and the node's id.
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

/// Returns whether the task is running, and is not just the latest attempt of a crash loop.
fn is_steady(task: &SwarmTask, slot_tasks: &[&SwarmTask], now: Duration) -> bool {
    if task.status.state != SwarmTaskState::Running {
        return false;
    }
    let has_slot_failed = slot_tasks
        .iter()
        .any(|slot_task| slot_task.status.state == SwarmTaskState::Failed);
    !has_slot_failed || now.saturating_sub(task.changed()) >= STEADY_AFTER
}

/// Returns the ids of the service's tasks of which it is too early to say whether they keep running.
pub(in crate::commands::import) fn unsettled_tasks<'a>(
    tasks: &'a [SwarmTask],
    service_id: &str,
    now: Duration,
) -> Vec<&'a str> {
    let service_tasks: Vec<_> = tasks
        .iter()
        .filter(|task| task.service_id == service_id)
        .collect();
    let mut ids = Vec::new();
    for slot_tasks in by_slot(&service_tasks).values() {
        for &task in slot_tasks {
            if task.may_run() && !is_steady(task, slot_tasks, now) {
                ids.push(task.id.as_str());
            }
        }
    }
    ids
}

/// Finds the host of each slot, and the tasks that run steadily. `tasks` are in order of age, with those that may run
/// at the end.
fn observe(tasks: &[&SwarmTask], mode: Mode, now: Duration) -> SwarmActivity {
    let mut activity = SwarmActivity::default();
    let mut hosts_of_higher_slots = Vec::new();
    let replicas = match mode {
        Mode::Replicated { replicas }
        | Mode::ReplicatedJob {
            completions: replicas,
            ..
        } => replicas,
        Mode::Global | Mode::GlobalJob => 0,
    };
    for ((slot, _), tasks) in by_slot(tasks) {
        let running_task = tasks
            .iter()
            .rfind(|task| task.status.state == SwarmTaskState::Running);
        if let Some(task) = running_task
            && is_steady(task, &tasks, now)
        {
            activity.running.push(task.node_id.clone());
        }
        let Some(last_task) =
            running_task.or_else(|| tasks.iter().rfind(|task| task.has_container()))
        else {
            continue;
        };
        if (1..=replicas).contains(&slot) {
            activity.hosts.insert(slot, last_task.node_id.clone());
        } else {
            hosts_of_higher_slots.push(last_task.node_id.clone());
        }
    }
    // Swarm leaves gaps between the numbers of slots when it scales down, and Muster does not.
    let free_slots: Vec<u32> = (1..=replicas)
        .filter(|slot| !activity.hosts.contains_key(slot))
        .collect();
    activity
        .hosts
        .extend(free_slots.into_iter().zip(hosts_of_higher_slots));
    activity
}
