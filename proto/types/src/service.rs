//! A service: the user's spec, and the progress of its last change.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{
    as_written::AsWritten,
    changed_keys,
    container::ContainerSpec,
    endpoint::{EndpointSpec, PortConfig},
    id::ServiceId,
    network::NetworkAddress,
    registry::ServiceCredentials,
    rollout::{Rollout, UpdateConfig},
    runs::{HookState, RunSettings, ScheduleState, ServiceRole},
    task::{Slot, Task, TaskSpec, Template},
    time::Timestamp,
    version::{TemplateVersion, Version},
};

/// Maximum number of replicas. On the clusters that Muster is for, a higher number is a typing
/// mistake. Every task is a row in each manager's memory.
pub const REPLICAS_MAX: u32 = 10_000;

/// Label by which Docker's stacks mark their objects.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// Label of a service in a stack, with the image as the Compose file has it.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";
/// With the value `true`, the service may stop when a host is lost.
pub const MAY_STOP_LABEL: &str = "muster.may_stop";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Mode {
    Replicated {
        replicas: u32,
    },
    Global,
    /// Runs tasks until `completions` of them have succeeded.
    ReplicatedJob {
        completions: u32,
        /// Maximum number of tasks at a time. None starts all of them at once.
        max_concurrent: Option<u32>,
    },
    /// Runs one task on each node until it has succeeded.
    GlobalJob,
}

impl Mode {
    /// Returns whether the tasks run to completion. A task that succeeded is never run again.
    #[must_use]
    pub fn is_job(self) -> bool {
        match self {
            Mode::ReplicatedJob { .. } | Mode::GlobalJob => true,
            Mode::Replicated { .. } | Mode::Global => false,
        }
    }

    /// Returns the number of replicas, or of a job's completions. Returns `None` for global modes.
    #[must_use]
    pub fn replicas(self) -> Option<u32> {
        match self {
            Mode::Replicated { replicas } => Some(replicas),
            Mode::ReplicatedJob { completions, .. } => Some(completions),
            Mode::Global | Mode::GlobalJob => None,
        }
    }

    /// Returns whether the service has one slot for each node.
    #[must_use]
    pub fn is_global(self) -> bool {
        match self {
            Mode::Global | Mode::GlobalJob => true,
            Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct ServiceSpec {
    pub name: String,
    /// Labels of the service, not of its containers. Users see [`ServiceSpec::all_labels`].
    pub labels: BTreeMap<String, String>,
    #[serde(skip)]
    pub runs: RunSettings,
    #[serde(skip)]
    pub role: ServiceRole,
    pub task: TaskSpec,
    pub mode: Mode,
    pub update: UpdateConfig,
    pub rollback: UpdateConfig,
    pub endpoint: EndpointSpec,
    #[serde(default, skip_serializing_if = "AsWritten::is_empty")]
    pub as_written: AsWritten,
    /// Registry credentials that came with a deployment. Only managers set them, and no client sees them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Box<ServiceCredentials>>,
}

/// Stores the run settings and the role as labels, which every released version reads.
impl Serialize for ServiceSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.all_labels() {
            Cow::Borrowed(_) => ServiceSpec::serialize(self, serializer),
            Cow::Owned(labels) => {
                let stored = Self {
                    labels,
                    ..self.clone()
                };
                ServiceSpec::serialize(&stored, serializer)
            }
        }
    }
}

impl<'de> Deserialize<'de> for ServiceSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        ServiceSpec::deserialize(deserializer).map(Self::read_labels)
    }
}

impl ServiceSpec {
    /// Creates a spec for one replica of an image, with defaults for everything else.
    #[must_use]
    pub fn new(name: impl Into<String>, image: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            labels: BTreeMap::new(),
            runs: RunSettings::default(),
            role: ServiceRole::Ordinary,
            task: TaskSpec::new(ContainerSpec::new(image)),
            mode: Mode::Replicated { replicas: 1 },
            update: UpdateConfig::default(),
            rollback: UpdateConfig::default(),
            endpoint: EndpointSpec::default(),
            as_written: AsWritten::default(),
            credentials: None,
        }
    }

    /// Returns whether the spec has settings that came with routes.
    #[must_use]
    pub fn uses_routing(&self) -> bool {
        !self.endpoint.routes.is_empty() || self.update.analysis.is_some()
    }

    /// Returns whether the labels expose the service to Traefik.
    #[must_use]
    pub fn enables_traefik(&self) -> bool {
        self.labels
            .get("traefik.enable")
            .is_some_and(|value| crate::parse::truth(value) == Ok(true))
    }

    /// Returns the stack of the service, and the service's name without the stack's: `shop` and `web` for
    /// `shop_web`.
    #[must_use]
    pub fn name_in_stack(&self) -> Option<(&str, &str)> {
        let stack = self.labels.get(STACK_LABEL)?;
        let short = self.name.strip_prefix(stack.as_str())?.strip_prefix('_')?;
        Some((stack, short))
    }

    /// Returns whether the alias only repeats the name that the service has in its stack. Clients send
    /// it for every service of a stack, so it does not reserve the name.
    #[must_use]
    pub fn is_short_name(&self, alias: &str) -> bool {
        self.name_in_stack()
            .is_some_and(|(_, short)| short.eq_ignore_ascii_case(alias))
    }

    /// Returns the part of the spec that tasks are created from. A change to it creates new tasks.
    #[must_use]
    pub fn template(&self) -> Template {
        Template {
            spec: self.task.clone(),
            host_ports: self.endpoint.host_ports().cloned().collect(),
        }
    }

    /// Returns whether `template` equals [`ServiceSpec::template`], without creating the latter.
    #[must_use]
    pub fn is_of(&self, template: &Template) -> bool {
        // Destructured so that this code does not compile if it misses a field that is added
        // later.
        let Template { spec, host_ports } = template;
        *spec == self.task && host_ports.iter().eq(self.endpoint.host_ports())
    }

    /// Returns the Compose keys of the settings that differ in `after`, except the image and the number of replicas.
    #[must_use]
    pub fn changed_keys(&self, after: &Self) -> Vec<&'static str> {
        let Self {
            // An update cannot change the name.
            name: _,
            labels,
            runs,
            role,
            task,
            mode,
            update,
            rollback,
            endpoint,
            // The spelling of a setting has no effect.
            as_written: _,
            credentials,
        } = self;
        let EndpointSpec {
            ports,
            mode: endpoint_mode,
            routes,
        } = endpoint;
        let has_same_replicas = mode.replicas().unwrap_or(0) == after.mode.replicas().unwrap_or(0);
        let are_labels_changed =
            labels_without_image(labels).ne(labels_without_image(&after.labels));
        let mut keys = changed_keys::select(&[
            ("max_concurrent", has_same_replicas && *mode != after.mode),
            ("deploy.labels", are_labels_changed),
            ("schedule", runs.schedule() != after.runs.schedule()),
            (
                "before_update",
                runs.before_update() != after.runs.before_update(),
            ),
        ]);
        keys.extend(task.changed_keys(&after.task));
        keys.extend(changed_keys::select(&[
            ("update_config", *update != after.update),
            ("rollback_config", *rollback != after.rollback),
            ("ports", *ports != after.endpoint.ports),
            ("routes", *routes != after.endpoint.routes),
            ("endpoint_mode", *endpoint_mode != after.endpoint.mode),
            ("held for Swarm", *role != after.role),
            ("registry credentials", *credentials != after.credentials),
        ]));
        keys
    }
}

fn labels_without_image(
    labels: &BTreeMap<String, String>,
) -> impl Iterator<Item = (&String, &String)> {
    labels.iter().filter(|(key, _)| key.as_str() != IMAGE_LABEL)
}

/// The spec before the last change, for a rollback.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PreviousSpec {
    pub spec: ServiceSpec,
    pub template: Arc<Template>,
    pub template_version: TemplateVersion,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Service {
    pub id: ServiceId,
    pub version: Version,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: ServiceSpec,
    pub template: Arc<Template>,
    pub template_version: TemplateVersion,
    /// Shared by the copies of the service, and never changed in place.
    pub previous: Option<Arc<PreviousSpec>>,
    /// Ports as allocated. Every published port is set for ingress.
    pub ports: Vec<PortConfig>,
    /// Addresses for which the service's name stands in its networks. They stay the same while the
    /// service is in the network.
    pub virtual_addresses: Vec<NetworkAddress>,
    /// None until the first update. Jobs have no rollouts.
    pub rollout: Option<Box<Rollout>>,
    /// Set for jobs only. Shared by the copies of the service.
    pub run: Option<Arc<JobRun>>,
}

/// The latest run of a job. It counts the successes, because the rows of finished tasks are deleted at
/// some time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Template that the run began with. Tasks with an older one belong to an earlier run.
    pub since: TemplateVersion,
    pub started_at: Timestamp,
    /// Slots with a task that succeeded.
    pub completed: BTreeSet<Slot>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<Box<ScheduleState>>,
}

impl Service {
    #[must_use]
    pub fn schedule(&self) -> Option<&ScheduleState> {
        self.run.as_ref()?.schedule.as_deref()
    }

    /// Returns whether the service should have no tasks now: it is stopped, or waits for its schedule or for its switch
    /// from Swarm.
    #[must_use]
    pub fn is_dormant(&self) -> bool {
        self.spec.role == ServiceRole::Held
            || self.spec.is_stopped()
            || self
                .schedule()
                .is_some_and(|schedule| schedule.running().is_none())
    }

    /// Returns the service's spec, and the previous one while a rollout can still fail and restore it.
    pub fn specs_in_use(&self) -> impl Iterator<Item = &ServiceSpec> {
        let may_go_back = self
            .rollout
            .as_deref()
            .is_some_and(|rollout| rollout.state.may_roll_back());
        let previous = self.previous.as_deref().filter(|_| may_go_back);
        std::iter::once(&self.spec).chain(previous.map(|previous| &previous.spec))
    }

    /// While this is set, no task of the present template starts.
    #[must_use]
    pub fn hook(&self) -> Option<&HookState> {
        self.rollout.as_ref()?.hook.as_ref()
    }
}

impl JobRun {
    /// Returns whether the job's task belongs to this run.
    #[must_use]
    pub fn has(&self, task: &Task) -> bool {
        task.template_version >= self.since
    }

    /// Returns the number of tasks that still have to succeed in a job with this many completions.
    #[must_use]
    pub fn remaining(&self, completions: u32) -> usize {
        usize::try_from(completions)
            .unwrap_or(usize::MAX)
            .saturating_sub(self.completed.len())
    }
}
