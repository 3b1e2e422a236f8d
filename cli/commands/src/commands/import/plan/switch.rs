//! The plan of `muster import switch`, and the rules that say when its probes and its services have started.
//!
//! A [`SwitchGroup`] has the services that must switch together. For a new switch, it is computed from what Swarm has
//! now. For a switch that has begun, it is the group in the journal. A [`SwitchPlan`] exists only for a group without
//! any obstacle.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_proto::v1;
use muster_types::{
    health::HealthPolicy,
    mount::MountSource,
    network::EndpointMode,
    node::Availability,
    restart::RestartCondition,
    runs::IDLE_PATH,
    service::{Mode, ServiceSpec},
    task_state::{DesiredState, TaskState},
};

use super::{
    AnonymousVolumes,
    copy::missing_files,
    data::{depends_on_hosts, has_data, node_constraints},
    groups, report,
    service::{ImportedService, ServiceLink, SwarmFate},
    undo::has_finished,
};
use crate::{
    commands::import::{
        journal::{SwitchJournal, stack_names},
        survey::{PROBE_PREFIX, SwarmSurvey, is_held},
    },
    view::{ServiceView, TaskView},
};

/// Time for which the tasks must keep running before the switch has succeeded.
pub(in crate::commands::import) const MONITOR_PERIOD: Duration = Duration::from_secs(5);

/// The services that switch together with a stack.
#[derive(Debug)]
pub(in crate::commands::import) struct SwitchGroup<'a> {
    survey: &'a SwarmSurvey,
    pub(in crate::commands::import) services: Vec<ImportedService>,
    /// Set if an earlier run has begun the switch.
    pub(in crate::commands::import) journal: Option<&'a SwitchJournal>,
    /// The journal of an earlier switch that changed nothing. It is replaced, because Swarm may have newer specs.
    pub(in crate::commands::import) outdated: Option<&'a SwitchJournal>,
    /// A service that has joined the group in Swarm since the switch began.
    newcomer: Option<String>,
}

/// The steps of a switch that has no obstacle, in their order.
#[derive(Debug)]
pub(in crate::commands::import) struct SwitchPlan {
    pub(in crate::commands::import) probes: Vec<ImageProbe>,
    /// The volumes to pin, by name, each with the id of Muster's node that has its data.
    pub(in crate::commands::import) pins: BTreeMap<String, String>,
    /// The ids of the services to remove from Swarm.
    pub(in crate::commands::import) removals: Vec<String>,
    pub(in crate::commands::import) starts: Vec<ServiceStart>,
}

/// A job that idles in a service's image, with its placement and reservations. It has none of its commands, mounts,
/// networks and ports. So it can run beside Swarm's tasks, and proves that the nodes have the image and the room.
#[derive(Debug)]
pub(in crate::commands::import) struct ImageProbe {
    /// The name of the service whose image it runs.
    pub(in crate::commands::import) service: String,
    pub(in crate::commands::import) spec: ServiceSpec,
    /// Number of its tasks that must run.
    pub(in crate::commands::import) needed: usize,
}

/// A service that the switch starts in Muster.
#[derive(Debug)]
pub(in crate::commands::import) struct ServiceStart {
    pub(in crate::commands::import) spec: ServiceSpec,
    /// Number of tasks that must run. `None` stands for all that Muster creates.
    pub(super) needed: Option<usize>,
}

impl<'a> SwitchGroup<'a> {
    /// Returns the group that includes the stack. Fails if neither Swarm nor a journal has that stack.
    pub(in crate::commands::import) fn find(
        survey: &'a SwarmSurvey,
        stack: &str,
        anonymous: AnonymousVolumes,
    ) -> Result<Self, String> {
        let mut journal = survey.journal(stack);
        let outdated = journal.take_if(|journal| has_changed_nothing(survey, journal));
        let mut groups = groups(survey, anonymous);
        for group in &mut groups {
            group.retain(|service| service.fate != SwarmFate::Ignore);
        }
        let mut newcomer = None;
        let services = if let Some(journal) = journal {
            let services = resumed_services(survey, journal, anonymous);
            let mut live_services = groups.iter().flatten();
            newcomer = live_services
                .find(|service| is_newcomer(service, journal, &services))
                .map(|service| service.spec.name.clone());
            services
        } else {
            let has_stack = |service: &ImportedService| service.saved.spec.stack() == stack;
            let group = groups.into_iter().find(|group| group.iter().any(has_stack));
            group.ok_or_else(|| {
                format!(
                    "Swarm runs no stack or service {stack}; `muster import swarm --dry-run` lists \
                     them"
                )
            })?
        };
        Ok(Self {
            survey,
            services,
            journal,
            outdated,
            newcomer,
        })
    }

    pub(in crate::commands::import) fn stack_names(&self) -> String {
        stack_names(self.services.iter().map(|service| &service.saved))
    }

    pub(in crate::commands::import) fn report(&self) -> Vec<String> {
        report(self.survey, &self.services)
    }

    /// Returns whether nothing is left to do. A switch that has finished is never resumed, because its services may
    /// have been changed or removed on purpose.
    pub(in crate::commands::import) fn is_switched(&self) -> bool {
        if self.newcomer.is_some() {
            return false;
        }
        if let Some(journal) = self.journal {
            return has_finished(self.survey, journal);
        }
        self.services.iter().all(|service| {
            service.fate != SwarmFate::Remove
                && self.survey.active_service(&service.spec.name).is_some()
        })
    }

    /// Returns the names of its services that Muster no longer has.
    pub(in crate::commands::import) fn removed_services(&self) -> impl Iterator<Item = &String> {
        let names = self.services.iter().map(|service| &service.spec.name);
        names.filter(|name| !self.survey.muster_services.contains_key(*name))
    }

    /// Returns a service that Swarm has added, changed or removed since an earlier survey.
    pub(in crate::commands::import) fn changed_since(
        &self,
        earlier: &SwitchGroup<'_>,
    ) -> Option<String> {
        let current_specs = self.specs_by_name();
        let earlier_specs = earlier.specs_by_name();
        let mut names = current_specs.keys().chain(earlier_specs.keys());
        let name = names.find(|name| current_specs.get(*name) != earlier_specs.get(*name))?;
        Some((*name).to_owned())
    }

    fn specs_by_name(&self) -> BTreeMap<&str, &ServiceSpec> {
        let specs = self.services.iter().map(|service| &service.spec);
        specs.map(|spec| (spec.name.as_str(), spec)).collect()
    }

    /// Returns the steps that are left to do. Fails with the first obstacle.
    pub(in crate::commands::import) fn plan(&self, stack: &str) -> Result<SwitchPlan, String> {
        if let Some(newcomer) = &self.newcomer {
            return Err(format!(
                "service {newcomer} was added in Swarm meanwhile; begin again after \
                 `muster import switch --undo {stack}`"
            ));
        }
        for service in &self.services {
            if let Some(obstacle) = service.obstacles.first() {
                let name = &service.spec.name;
                let stack = service.saved.spec.stack();
                return Err(format!("service {name} of {stack}: {obstacle}"));
            }
            if service.fate == SwarmFate::Remove || self.journal.is_none() {
                self.check_conflicts(service)?;
                self.check_imported(service)?;
                self.check_hosts(service)?;
            }
        }
        let mut plan = SwitchPlan {
            probes: Vec::new(),
            pins: self.pins()?,
            removals: Vec::new(),
            starts: Vec::new(),
        };
        for service in &self.services {
            // If the switch has begun, the services may be down, and probes would prolong that.
            if self.journal.is_none() {
                plan.probes.extend(self.probe(service));
            }
            if service.fate == SwarmFate::Remove {
                plan.removals.push(service.saved.id.clone());
            }
            plan.starts.push(self.start(service));
        }
        Ok(plan)
    }

    fn start(&self, service: &ImportedService) -> ServiceStart {
        let mut needed = service.needed_tasks(self.survey);
        // Users may have scaled the service down since an earlier run was interrupted.
        if let Some(active) = self.survey.active_service(&service.spec.name)
            && let Mode::Replicated { replicas } = active.spec.mode
        {
            needed = needed.map(|needed| needed.min(replicas as usize));
        }
        ServiceStart {
            spec: service.switched_spec(self.survey),
            needed,
        }
    }

    fn has_service(&self, name: &str) -> bool {
        self.services
            .iter()
            .any(|service| service.spec.name == name)
    }

    /// Fails if a service that runs in Muster, and is not in the group, uses a volume or a port of this service.
    fn check_conflicts(&self, service: &ImportedService) -> Result<(), String> {
        for active in self.survey.muster_services.values() {
            if is_held(active) || self.has_service(&active.spec.name) {
                continue;
            }
            if shares_volume(service, active)
                || shares_ingress_port(service, active)
                || self.shares_host_port(service, active)
            {
                return Err(format!(
                    "Muster's service {} has a volume or a port of {}; remove that service",
                    active.spec.name, service.spec.name
                ));
            }
        }
        Ok(())
    }

    /// Returns whether a task of Muster's service `active` has one of the service's ports, on a host where Swarm runs
    /// the service.
    fn shares_host_port(&self, service: &ImportedService, active: &ServiceView) -> bool {
        let hosts = service
            .saved
            .activity
            .iter()
            .flat_map(|activity| &activity.running);
        let node_ids: Vec<&String> = hosts
            .filter_map(|host| self.survey.muster_node(host))
            .map(|node| &node.id)
            .collect();
        let needed_ports = &service.spec.endpoint.ports;
        self.survey
            .muster_tasks
            .iter()
            .filter(|task| task.service_id == active.id && task.is_active())
            .filter(|task| {
                task.node_id
                    .as_ref()
                    .is_some_and(|node_id| node_ids.contains(&node_id))
            })
            .flat_map(|task| &task.host_ports)
            .any(|taken| {
                needed_ports
                    .iter()
                    .any(|needed| needed.conflicts_with(taken))
            })
    }

    /// Fails unless `muster import swarm` has copied the service with its networks, secrets and configs.
    fn check_imported(&self, service: &ImportedService) -> Result<(), String> {
        let survey = self.survey;
        let name = &service.spec.name;
        let mut networks = service.spec.task.networks.iter();
        if survey.muster_services.contains_key(name)
            && networks.all(|attachment| survey.muster_networks.contains_key(&attachment.network))
            && !missing_files(survey).any(|(kind, file)| service.mounts_file(*kind, file))
        {
            return Ok(());
        }
        Err(format!(
            "service {name} or one of its networks, secrets or configs is not imported; run \
             `muster import swarm`"
        ))
    }

    /// Fails unless Muster can start tasks on all hosts that have data of the service.
    fn check_hosts(&self, service: &ImportedService) -> Result<(), String> {
        let Some(activity) = &service.saved.activity else {
            return Ok(());
        };
        if !has_data(&service.spec) {
            return Ok(());
        }
        for host in activity.hosts.values().chain(&activity.running) {
            // If the host has left the Swarm, its data was already lost to the service there.
            if !self.survey.nodes.contains_key(host) {
                continue;
            }
            let node = self.survey.muster_node_on_docker(host);
            if node.is_none_or(|node| node.availability != Availability::Active) {
                return Err(format!(
                    "service {} has data on host {}, which is not an active node of Muster with \
                     Docker Engine; join or activate it",
                    service.spec.name,
                    self.survey.hostname(host)
                ));
            }
        }
        Ok(())
    }

    /// Returns the volumes that are not pinned to the node with their data yet. Fails if the services of the group have
    /// one volume on several hosts, or if a service outside of the group uses it.
    fn pins(&self) -> Result<BTreeMap<String, String>, String> {
        let mut pins = BTreeMap::new();
        for (name, host) in self.services.iter().flat_map(|service| &service.volumes) {
            let node_id = match self.survey.muster_node(host) {
                Some(node) => node.id.clone(),
                None => String::new(),
            };
            let previous_id = pins.insert(name.clone(), node_id.clone());
            if previous_id.is_some_and(|previous_id| previous_id != node_id) {
                return Err(format!(
                    "services use volume {name} on several hosts; give each its own volume"
                ));
            }
        }
        for volume in &self.survey.muster_volumes {
            let Some(node_id) = pins.get(&volume.name) else {
                continue;
            };
            if let Some(outsider) = volume.services.iter().find(|user| !self.has_service(user)) {
                return Err(format!(
                    "Muster's service {outsider} uses volume {} too; remove that service",
                    volume.name
                ));
            }
            if !volume.id.is_empty() && volume.node_id == *node_id {
                pins.remove(&volume.name);
            }
        }
        Ok(pins)
    }

    /// Returns the probe of a service, or `None` if the switch waits for none of its tasks.
    fn probe(&self, service: &ImportedService) -> Option<ImageProbe> {
        let needed = service
            .needed_tasks(self.survey)
            .filter(|needed| *needed > 0)?;
        let service_spec = service.switched_spec(self.survey);
        let name = format!("{PROBE_PREFIX}{}", service.saved.id);
        let mut spec = ServiceSpec::new(name, service_spec.task.container.image.as_str());
        spec.set_origin(service_spec.runs.origin());
        spec.mode = match service_spec.mode {
            Mode::Replicated { replicas } => Mode::ReplicatedJob {
                completions: replicas,
                max_concurrent: None,
            },
            Mode::Global => Mode::GlobalJob,
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => return None,
        };
        spec.endpoint.mode = EndpointMode::RoundRobin;
        spec.task.restart.condition = RestartCondition::None;
        // Like the service's tasks, a probe must not fall back on another node than those with the data.
        let mut data_node_ids = BTreeSet::new();
        if depends_on_hosts(&service_spec)
            && let Some(activity) = &service.saved.activity
        {
            let nodes = activity
                .hosts
                .values()
                .filter_map(|host| self.survey.muster_node(host));
            data_node_ids.extend(nodes.map(|node| node.id.as_str()));
        }
        let all_node_ids = self.survey.muster_nodes.iter().map(|node| node.id.as_str());
        let constraints = node_constraints(&data_node_ids, all_node_ids);
        spec.task.resources = service_spec.task.resources;
        spec.task.placement = service_spec.task.placement;
        spec.task.placement.constraints.extend(constraints);
        let container = &mut spec.task.container;
        container.entrypoint = vec![IDLE_PATH.to_owned()];
        container.args = vec!["idle".to_owned()];
        container.stop_signal = Some("SIGKILL".to_owned());
        container.health = HealthPolicy::Disabled;
        container.user = service_spec.task.container.user;
        container.read_only = service_spec.task.container.read_only;
        Some(ImageProbe {
            service: service_spec.name,
            spec,
            needed,
        })
    }
}

/// Returns whether Swarm still has all services of the journal, and Muster runs none of them.
fn has_changed_nothing(survey: &SwarmSurvey, journal: &SwitchJournal) -> bool {
    let mut names = journal.services.iter().map(|saved| saved.spec.name());
    names.all(|name| survey.service(name).is_some() && survey.active_service(name).is_none())
}

/// Returns the services of a switch that has begun. Those that are still to be removed from Swarm are read from there,
/// and the others from the journal.
fn resumed_services(
    survey: &SwarmSurvey,
    journal: &SwitchJournal,
    anonymous: AnonymousVolumes,
) -> Vec<ImportedService> {
    let mut services = Vec::new();
    for saved in &journal.services {
        let service = match survey.service(saved.spec.name()) {
            Some(swarm_service) if !saved.is_complete() => {
                ImportedService::live(survey, swarm_service, anonymous)
            }
            Some(_) | None => ImportedService::from_journal(survey, saved.clone()),
        };
        services.push(service);
    }
    services
}

/// Returns whether a service of Swarm is linked to the `members` of a switch, but is not in its journal.
fn is_newcomer(
    service: &ImportedService,
    journal: &SwitchJournal,
    members: &[ImportedService],
) -> bool {
    service.fate == SwarmFate::Remove
        && !journal.has_service(&service.spec.name)
        && members
            .iter()
            .any(|member| !member.links.is_disjoint(&service.links))
}

/// Returns whether Muster's service `active` mounts a named volume of the service.
fn shares_volume(service: &ImportedService, active: &ServiceView) -> bool {
    active.spec.task.container.mounts.iter().any(|mount| {
        let MountSource::Volume { name, .. } = &mount.source else {
            return false;
        };
        service.links.contains(&ServiceLink::Volume(name.clone()))
    })
}

/// Returns whether Muster's service `active` publishes one of the service's ingress ports.
fn shares_ingress_port(service: &ImportedService, active: &ServiceView) -> bool {
    active.ports.iter().any(|taken| {
        let mut needed_ports = service.spec.endpoint.ingress_ports();
        needed_ports.any(|needed| needed.conflicts_with(taken))
    })
}

impl ImageProbe {
    /// Fails if a dry run shows that too few of the probe's tasks can be placed. The probe is called `name` in that
    /// run.
    pub(in crate::commands::import) fn check_preview(
        &self,
        name: &str,
        preview: &v1::Preview,
    ) -> Result<(), String> {
        let tasks: Vec<_> = preview
            .tasks
            .iter()
            .filter(|task| task.service == name)
            .collect();
        let placed = tasks
            .iter()
            .filter(|task| task.effect() == v1::TaskEffect::Start)
            .count();
        if preview.is_partial || placed >= self.needed {
            return Ok(());
        }
        let reason = tasks.iter().find_map(|task| task.waiting.as_deref());
        Err(format!(
            "Muster can place {placed} of the {} tasks of service {}: {}; check `muster node ls`",
            self.needed,
            self.service,
            reason.unwrap_or("no further node fits")
        ))
    }

    /// Returns what the probe still waits for. Fails if too many of its tasks have failed.
    pub(in crate::commands::import) fn progress(
        &self,
        tasks: &[TaskView],
    ) -> Result<Option<String>, String> {
        let probe_tasks: Vec<&TaskView> = tasks_of_service(tasks, &self.spec.name);
        let running = probe_tasks.iter().filter(|task| is_running(task)).count();
        if running >= self.needed {
            return Ok(None);
        }
        let reason = format!(
            "the image of service {} does not start on its nodes: {}; make it available there, or \
             allow more time with --timeout",
            self.service,
            cause(&probe_tasks).unwrap_or("the pull has not finished")
        );
        // A probe's tasks are not restarted, so one that has stopped is missing for good.
        let live = probe_tasks
            .iter()
            .filter(|task| !task.status.state.is_final())
            .count();
        let has_stopped_task = live < probe_tasks.len();
        if has_stopped_task && live < self.needed {
            Err(reason)
        } else {
            Ok(Some(reason))
        }
    }
}

impl ServiceStart {
    /// Returns a message if the service has too few running tasks. Only tasks for which `is_counted` returns `true`
    /// count.
    pub(in crate::commands::import) fn shortfall(
        &self,
        tasks: &[TaskView],
        is_counted: impl Fn(&TaskView) -> bool,
    ) -> Option<String> {
        let service_tasks = tasks_of_service(tasks, &self.spec.name);
        // A service with a long restart delay may exit on purpose, to run at intervals.
        let has_long_delay = self
            .spec
            .task
            .restart
            .delay
            .is_some_and(|delay| delay > MONITOR_PERIOD);
        if has_long_delay
            && service_tasks
                .iter()
                .any(|task| task.status.state == TaskState::Complete)
        {
            return None;
        }
        let needed = match self.needed {
            Some(needed) => needed,
            None => service_tasks.iter().filter(|task| is_wanted(task)).count(),
        };
        let running = service_tasks
            .iter()
            .filter(|task| is_running(task) && is_counted(task))
            .count();
        if running >= needed {
            return None;
        }
        Some(format!(
            "service {} has {running} of {needed} tasks: {}",
            self.spec.name,
            cause(&service_tasks).unwrap_or("they are still starting")
        ))
    }
}

/// Returns the tasks of the service with this name. Those of a removed service of the same name are left out.
fn tasks_of_service<'t>(tasks: &'t [TaskView], name: &str) -> Vec<&'t TaskView> {
    tasks
        .iter()
        .filter(|task| task.service_name == name && task.desired != DesiredState::Remove)
        .collect()
}

/// Returns whether the task is meant to run, and its node is not down.
fn is_wanted(task: &TaskView) -> bool {
    task.desired <= DesiredState::Running && !task.node_is_down
}

pub(in crate::commands::import) fn is_running(task: &TaskView) -> bool {
    is_wanted(task) && task.status.state == TaskState::Running
}

/// Returns why tasks do not run: the first error, or else the first reason to wait.
fn cause<'t>(tasks: &[&'t TaskView]) -> Option<&'t str> {
    let error = tasks.iter().find_map(|&task| task.status.error.as_deref());
    error.or_else(|| tasks.iter().find_map(|&task| task.waiting.as_deref()))
}
