//! The plan of `muster import switch`, and the verdicts on its tasks.

use std::{collections::BTreeMap, time::Duration};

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
    data::{depends_on_hosts, has_data, ties},
    groups, report,
    service::{ImportedService, ServiceLink, SwarmFate},
    undo::has_finished,
};
use crate::{
    commands::import::{
        journal::{SavedService, SwitchJournal, stacks},
        survey::{PROBE_PREFIX, SwarmSurvey, is_held},
    },
    object::{Service, Task},
};

/// Time for which the tasks must keep running before the switch has succeeded.
pub(in crate::commands::import) const MONITOR: Duration = Duration::from_secs(5);

/// The services that switch together with a stack.
#[derive(Debug)]
pub(in crate::commands::import) struct SwitchGroup<'a> {
    survey: &'a SwarmSurvey,
    pub(in crate::commands::import) services: Vec<ImportedService>,
    /// Set if an earlier run has begun the switch.
    pub(in crate::commands::import) journal: Option<&'a SwitchJournal>,
    /// The journal of a switch that has changed nothing. Swarm may have newer specs by now.
    pub(in crate::commands::import) outdated: Option<&'a SwitchJournal>,
    /// A service that has joined the group in Swarm since the switch began.
    newcomer: Option<String>,
}

/// The steps of a switch that has no obstacle, in their order.
#[derive(Debug)]
pub(in crate::commands::import) struct SwitchPlan {
    pub(in crate::commands::import) probes: Vec<ImageProbe>,
    /// The names of volumes, each with the id of Muster's node.
    pub(in crate::commands::import) pins: BTreeMap<String, String>,
    /// The ids of Swarm's services.
    pub(in crate::commands::import) removals: Vec<String>,
    pub(in crate::commands::import) starts: Vec<ServiceStart>,
}

/// A job that idles in a service's image, with its placement and reservations. It has none of its commands, mounts,
/// networks and ports. So it can run beside Swarm's tasks, and proves that the nodes have the image and the room.
#[derive(Debug)]
pub(in crate::commands::import) struct ImageProbe {
    pub(in crate::commands::import) service: String,
    pub(in crate::commands::import) spec: ServiceSpec,
    pub(in crate::commands::import) needed: usize,
}

#[derive(Debug)]
pub(in crate::commands::import) struct ServiceStart {
    pub(in crate::commands::import) spec: ServiceSpec,
    /// Number of tasks that must run. `None` stands for all that Muster creates.
    pub(super) needed: Option<usize>,
}

impl<'a> SwitchGroup<'a> {
    pub(in crate::commands::import) fn find(
        survey: &'a SwarmSurvey,
        stack: &str,
        anonymous: AnonymousVolumes,
    ) -> Result<Self, String> {
        let mut journal = survey.journal(stack);
        let outdated = journal.take_if(|journal| {
            let mut names = journal.services.iter().map(|saved| saved.spec.name());
            names.all(|name| survey.service(name).is_some() && survey.active(name).is_none())
        });
        let mut groups = groups(survey, anonymous);
        for group in &mut groups {
            group.retain(|service| service.fate != SwarmFate::Ignore);
        }
        let mut newcomer = None;
        let services: Vec<ImportedService> = if let Some(journal) = journal {
            let resumed = |saved: &SavedService| match survey.service(saved.spec.name()) {
                Some(found) if !saved.is_complete() => {
                    ImportedService::live(survey, found, anonymous)
                }
                Some(_) | None => ImportedService::from_journal(survey, saved.clone()),
            };
            let services: Vec<_> = journal.services.iter().map(resumed).collect();
            let new = groups.iter().flatten().find(|other| {
                other.fate == SwarmFate::Remove
                    && !journal.has(&other.spec.name)
                    && services
                        .iter()
                        .any(|own| !own.links.is_disjoint(&other.links))
            });
            newcomer = new.map(|new| new.spec.name.clone());
            services
        } else {
            let mut groups = groups.into_iter();
            let found =
                groups.find(|group| group.iter().any(|one| one.saved.spec.stack() == stack));
            found.ok_or_else(|| {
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

    pub(in crate::commands::import) fn stacks(&self) -> String {
        stacks(self.services.iter().map(|service| &service.saved))
    }

    pub(in crate::commands::import) fn report(&self) -> Vec<String> {
        report(self.survey, &self.services)
    }

    /// Returns whether nothing is left to do. A switch that has finished is never resumed, because its services may
    /// have been changed or removed on purpose.
    pub(in crate::commands::import) fn is_switched(&self) -> bool {
        let survey = self.survey;
        self.newcomer.is_none()
            && self.journal.map_or_else(
                || {
                    self.services.iter().all(|one| {
                        one.fate != SwarmFate::Remove && survey.active(&one.spec.name).is_some()
                    })
                },
                |journal| has_finished(survey, journal),
            )
    }

    /// Returns the names of its services that Muster no longer has.
    pub(in crate::commands::import) fn removed(&self) -> impl Iterator<Item = &String> {
        let names = self.services.iter().map(|service| &service.spec.name);
        names.filter(|name| !self.survey.own_services.contains_key(*name))
    }

    /// Returns a service that Swarm has added, changed or removed since an earlier survey.
    pub(in crate::commands::import) fn changed_since(
        &self,
        earlier: &SwitchGroup<'_>,
    ) -> Option<String> {
        let specs = |group: &SwitchGroup<'_>| -> BTreeMap<String, ServiceSpec> {
            group
                .services
                .iter()
                .map(|one| (one.spec.name.clone(), one.spec.clone()))
                .collect()
        };
        let now = specs(self);
        let before = specs(earlier);
        let mut names = now.keys().chain(before.keys());
        names
            .find(|name| now.get(*name) != before.get(*name))
            .cloned()
    }

    /// Fails with the first obstacle.
    pub(in crate::commands::import) fn plan(&self, stack: &str) -> Result<SwitchPlan, String> {
        if let Some(new) = &self.newcomer {
            return Err(format!(
                "service {new} was added in Swarm meanwhile; begin again after \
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
                self.check_neighbours(service)?;
                self.check_imported(service)?;
                self.check_hosts(service)?;
            }
        }
        // A switch that has begun must not prolong its pause.
        let probed = self.services.iter().filter(|_| self.journal.is_none());
        let removed = self.services.iter();
        let removed = removed.filter(|service| service.fate == SwarmFate::Remove);
        let starts = self.services.iter().map(|service| ServiceStart {
            spec: service.switched(self.survey),
            needed: service.needed(self.survey).map(|needed| {
                // Users may have scaled it down since an earlier run was interrupted.
                match self
                    .survey
                    .active(&service.spec.name)
                    .map(|own| own.spec.mode)
                {
                    Some(Mode::Replicated { replicas }) => needed.min(replicas as usize),
                    _ => needed,
                }
            }),
        });
        Ok(SwitchPlan {
            probes: probed.filter_map(|service| self.probe(service)).collect(),
            pins: self.pins()?,
            removals: removed.map(|service| service.saved.id.clone()).collect(),
            starts: starts.collect(),
        })
    }

    fn has(&self, name: &str) -> bool {
        self.services.iter().any(|own| own.spec.name == name)
    }

    fn check_neighbours(&self, service: &ImportedService) -> Result<(), String> {
        let others = self.survey.own_services.values();
        for other in others.filter(|other| !is_held(other) && !self.has(&other.spec.name)) {
            let has_volume = other.spec.task.container.mounts.iter().any(|mount| {
                let MountSource::Volume { name, .. } = &mount.source else {
                    return false;
                };
                service.links.contains(&ServiceLink::Volume(name.clone()))
            });
            let has_port = other.ports.iter().any(|port| {
                let mut ports = service.spec.endpoint.ingress_ports();
                ports.any(|own| own.conflicts_with(port))
            });
            if has_volume || has_port || self.has_host_port(service, other) {
                return Err(format!(
                    "Muster's service {} has a volume or a port of {}; remove that service",
                    other.spec.name, service.spec.name
                ));
            }
        }
        Ok(())
    }

    /// Returns whether a task of `other` has a port on one of the hosts that the service needs it on.
    fn has_host_port(&self, service: &ImportedService, other: &Service) -> bool {
        let hosts = service.saved.activity.iter().flat_map(|one| &one.running);
        let nodes: Vec<_> = hosts
            .filter_map(|host| Some(&self.survey.own_node(host)?.id))
            .collect();
        let tasks = self.survey.own_tasks.iter().filter(|task| {
            task.service_id == other.id
                && task.is_active()
                && task
                    .node_id
                    .as_ref()
                    .is_some_and(|node| nodes.contains(&node))
        });
        let mut ports = tasks.flat_map(|task| &task.host_ports);
        ports.any(|port| {
            service
                .spec
                .endpoint
                .ports
                .iter()
                .any(|own| own.conflicts_with(port))
        })
    }

    fn check_imported(&self, service: &ImportedService) -> Result<(), String> {
        let survey = self.survey;
        let name = &service.spec.name;
        let mut networks = service.spec.task.networks.iter();
        if survey.own_services.contains_key(name)
            && networks.all(|one| survey.own_networks.contains_key(&one.network))
            && !missing_files(survey).any(|(kind, file)| service.mounts_file(*kind, file))
        {
            return Ok(());
        }
        Err(format!(
            "service {name} or one of its networks, secrets or configs is not imported; run \
             `muster import swarm`"
        ))
    }

    /// Tasks with data start on the hosts that have it, or not at all.
    fn check_hosts(&self, service: &ImportedService) -> Result<(), String> {
        let activity = service.saved.activity.iter();
        let activity = activity.filter(|_| has_data(&service.spec));
        for host in activity.flat_map(|activity| activity.hosts.values().chain(&activity.running)) {
            // A host that has left the Swarm has lost its data there too.
            if !self.survey.nodes.contains_key(host) {
                continue;
            }
            let own = self.survey.engine_sharer(host);
            if own.is_none_or(|own| own.availability != Availability::Active) {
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

    fn pins(&self) -> Result<BTreeMap<String, String>, String> {
        let mut pins = BTreeMap::new();
        for (name, host) in self.services.iter().flat_map(|service| &service.volumes) {
            let node = self.survey.own_node(host).map(|own| own.id.clone());
            let node = node.unwrap_or_default();
            if pins
                .insert(name.clone(), node.clone())
                .is_some_and(|other| other != node)
            {
                return Err(format!(
                    "services use volume {name} on several hosts; give each its own volume"
                ));
            }
        }
        for volume in &self.survey.own_volumes {
            let Some(node) = pins.get(&volume.name) else {
                continue;
            };
            if let Some(other) = volume.services.iter().find(|user| !self.has(user)) {
                return Err(format!(
                    "Muster's service {other} uses volume {} too; remove that service",
                    volume.name
                ));
            }
            if !volume.id.is_empty() && volume.node_id == *node {
                pins.remove(&volume.name);
            }
        }
        Ok(pins)
    }

    fn probe(&self, service: &ImportedService) -> Option<ImageProbe> {
        let needed = service.needed(self.survey).filter(|needed| *needed > 0)?;
        let of = service.switched(self.survey);
        let name = format!("{PROBE_PREFIX}{}", service.saved.id);
        let mut spec = ServiceSpec::new(name, of.task.container.image.as_str());
        spec.set_origin(of.runs.origin());
        spec.mode = match of.mode {
            Mode::Replicated { replicas } => Mode::ReplicatedJob {
                completions: replicas,
                max_concurrent: None,
            },
            Mode::Global => Mode::GlobalJob,
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => return None,
        };
        spec.endpoint.mode = EndpointMode::RoundRobin;
        spec.task.restart.condition = RestartCondition::None;
        // Like the task, a probe must not fall back on another node than the one with the data.
        let hosts = service
            .saved
            .activity
            .iter()
            .filter(|_| depends_on_hosts(&of));
        let nodes = hosts
            .flat_map(|one| one.hosts.values())
            .filter_map(|host| self.survey.own_node(host));
        let ties = ties(
            &nodes.map(|own| own.id.as_str()).collect(),
            self.survey.own_nodes.iter().map(|own| own.id.as_str()),
        );
        spec.task.resources = of.task.resources;
        spec.task.placement = of.task.placement;
        spec.task.placement.constraints.extend(ties);
        let container = &mut spec.task.container;
        container.entrypoint = vec![IDLE_PATH.to_owned()];
        container.args = vec!["idle".to_owned()];
        container.stop_signal = Some("SIGKILL".to_owned());
        container.health = HealthPolicy::Disabled;
        container.user = of.task.container.user;
        container.read_only = of.task.container.read_only;
        Some(ImageProbe {
            service: of.name,
            spec,
            needed,
        })
    }
}

impl ImageProbe {
    /// Checks the dry run of the probe, which has the name `name` there.
    pub(in crate::commands::import) fn check_preview(
        &self,
        name: &str,
        preview: &v1::Preview,
    ) -> Result<(), String> {
        let own = || preview.tasks.iter().filter(|task| task.service == name);
        let placed = own().filter(|task| task.effect() == v1::TaskEffect::Start);
        let placed = placed.count();
        if preview.is_partial || placed >= self.needed {
            return Ok(());
        }
        let why = own().find_map(|task| task.waiting.as_deref());
        Err(format!(
            "Muster can place {placed} of the {} tasks of service {}: {}; check `muster node ls`",
            self.needed,
            self.service,
            why.unwrap_or("no further node fits")
        ))
    }

    /// Returns what the probe still waits for. Fails if too many of its tasks have failed.
    pub(in crate::commands::import) fn progress(
        &self,
        tasks: &[Task],
    ) -> Result<Option<String>, String> {
        let own: Vec<&Task> = of_service(tasks, &self.spec.name);
        let running = own.iter().filter(|task| is_running(task)).count();
        if running >= self.needed {
            return Ok(None);
        }
        let reason = format!(
            "the image of service {} does not start on its nodes: {}; make it available there, or \
             allow more time with --timeout",
            self.service,
            cause(&own).unwrap_or("the pull has not finished")
        );
        let open = own.iter().filter(|task| !task.status.state.is_final());
        let open = open.count();
        if open < own.len() && open < self.needed {
            Err(reason)
        } else {
            Ok(Some(reason))
        }
    }
}

impl ServiceStart {
    /// Describes the service if too few of its running tasks pass `counts`.
    pub(in crate::commands::import) fn shortfall(
        &self,
        tasks: &[Task],
        counts: impl Fn(&Task) -> bool,
    ) -> Option<String> {
        let own = of_service(tasks, &self.spec.name);
        // A service with a restart delay may exit on purpose.
        let delay = self.spec.task.restart.delay;
        if delay.is_some_and(|delay| delay > MONITOR)
            && own
                .iter()
                .any(|task| task.status.state == TaskState::Complete)
        {
            return None;
        }
        let wanted = || own.iter().filter(|task| is_wanted(task)).count();
        let needed = self.needed.unwrap_or_else(wanted);
        let running = own.iter().filter(|task| is_running(task) && counts(task));
        let running = running.count();
        (running < needed).then(|| {
            format!(
                "service {} has {running} of {needed} tasks: {}",
                self.spec.name,
                cause(&own).unwrap_or("they are still starting")
            )
        })
    }
}

fn of_service<'t>(tasks: &'t [Task], name: &str) -> Vec<&'t Task> {
    let own = tasks.iter().filter(|task| task.service_name == name);
    // A removed service of the same name may have left rows.
    own.filter(|task| task.desired != DesiredState::Remove)
        .collect()
}

fn is_wanted(task: &Task) -> bool {
    task.desired <= DesiredState::Running && !task.node_is_down
}

pub(in crate::commands::import) fn is_running(task: &Task) -> bool {
    is_wanted(task) && task.status.state == TaskState::Running
}

fn cause<'t>(tasks: &[&'t Task]) -> Option<&'t str> {
    let error = tasks.iter().find_map(|&task| task.status.error.as_deref());
    error.or_else(|| tasks.iter().find_map(|&task| task.waiting.as_deref()))
}
