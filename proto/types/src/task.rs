//! A task: one attempt to fill one slot of a service on one node. It never moves and never
//! restarts.

use std::{fmt, net::IpAddr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    changed_keys,
    container::ContainerSpec,
    endpoint::PortConfig,
    id::{NodeId, ServiceId, TaskId},
    isolation::OnIsolation,
    members::CheckResults,
    mount::{Mount, MountSource},
    network::{NetworkAddress, NetworkAttachment},
    placement::Placement,
    resources::{ResourceRequirements, Resources},
    restart::{RestartPolicy, RestartRecord},
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::{Fence, TemplateVersion, Version},
    waiting::WaitingOn,
};

/// The API's TaskTemplate.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TaskSpec {
    pub container: ContainerSpec,
    pub resources: ResourceRequirements,
    pub restart: RestartPolicy,
    pub placement: Placement,
    /// Incremented by `--force`. It makes an otherwise equal template different, so new tasks
    /// are created.
    pub force_update: u64,
    pub on_isolation: OnIsolation,
    /// The first one is the network whose gateway the containers use.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkAttachment>,
    /// Whether the task behaves like a container of Docker Compose. `muster up` sets this for every service that is
    /// not a job. It has these effects:
    ///
    /// - While no task is ready, the service's name resolves to its starting tasks, unless the container has `checks`.
    /// - A task that was unhealthy or never ran is replaced, whatever the restart condition.
    /// - The cluster's default memory limit does not apply.
    /// - A deployment restarts a service that has given up.
    /// - A deployment watches tasks that have to settle for the `monitor` period of an update.
    /// - A deployment inspects the image and keeps the volumes that the image declares. It is rejected if another
    ///   service depends on a health check that neither the file nor the image has.
    /// - The service counts as part of a project; see [`crate::service::ServiceSpec::is_of_project`].
    ///
    /// Stored data and the protobuf field call it `is_lenient`.
    #[serde(
        rename = "is_lenient",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub has_compose_semantics: bool,
}

impl TaskSpec {
    /// Returns this spec, reduced to what it requires of a node beyond the old spec: new constraints, a lower maximum
    /// of replicas, and raised reservations.
    #[must_use]
    pub fn demands_beyond(&self, old: &Self) -> Self {
        let mut beyond = self.clone();
        let placement = &mut beyond.placement;
        placement
            .constraints
            .retain(|constraint| !old.placement.constraints.contains(constraint));
        let old_max = old.placement.max_replicas_per_node;
        placement.max_replicas_per_node = placement
            .max_replicas_per_node
            .filter(|max| old_max.is_none_or(|old_max| old_max > *max));
        let before = old.resources.reservations;
        let after = self.resources.reservations;
        let raised = |before: u64, after: u64| if after > before { after } else { 0 };
        beyond.container.options.privileges.resources.clear();
        beyond.resources.reservations = Resources {
            nano_cpus: raised(before.nano_cpus, after.nano_cpus),
            memory_bytes: raised(before.memory_bytes, after.memory_bytes),
        };
        beyond
    }

    /// Returns whether a node that runs a task of the old spec may be unfit for this one.
    #[must_use]
    pub fn demands_more_than(&self, old: &Self) -> bool {
        let beyond = self.demands_beyond(old);
        !beyond.placement.constraints.is_empty()
            || beyond.placement.max_replicas_per_node.is_some()
            || beyond.resources.reservations != Resources::default()
    }

    #[must_use]
    pub fn new(container: ContainerSpec) -> Self {
        Self {
            container,
            resources: ResourceRequirements::default(),
            restart: RestartPolicy::default(),
            placement: Placement::default(),
            force_update: 0,
            on_isolation: OnIsolation::default(),
            networks: Vec::new(),
            has_compose_semantics: false,
        }
    }

    /// Takes the settings for which Docker's API has no place from the spec that a client of that API has changed.
    pub fn keep_restrictions(&mut self, before: &TaskSpec) {
        self.has_compose_semantics = before.has_compose_semantics;
        let new = &mut self.container;
        let old = &before.container;
        new.checks.clone_from(&old.checks);
        new.options.no_network = old.options.no_network;
        new.options.network_of.clone_from(&old.options.network_of);
        for file in &mut new.files {
            let mut known = old.files.iter();
            let known = known.find(|known| {
                (known.kind, &known.name, &known.target) == (file.kind, &file.name, &file.target)
            });
            file.layout = known.map(|known| known.layout).unwrap_or_default();
        }
        for mount in &mut new.mounts {
            let mut known = old.mounts.iter();
            let known = known.find(|known| {
                known.is_at(&mount.target) && known.data_source() == mount.data_source()
            });
            if let MountSource::Volume { options, .. } = &mut mount.source {
                options.part = known.and_then(Mount::volume_part).cloned();
            }
        }
    }

    /// Returns the name of the service whose network a sidecar shares.
    #[must_use]
    pub fn network_owner(&self) -> Option<&str> {
        self.container.options.network_of.as_deref()
    }

    /// Returns the names of the networks, in order.
    pub fn network_names(&self) -> impl Iterator<Item = &str> {
        self.networks
            .iter()
            .map(|attachment| attachment.network.as_str())
    }

    /// Returns the keys of the settings that differ in `after`.
    pub(crate) fn changed_keys(&self, after: &Self) -> Vec<&'static str> {
        let Self {
            container,
            resources,
            restart,
            placement,
            force_update,
            on_isolation,
            networks,
            has_compose_semantics,
        } = self;
        let mut keys = container.changed_keys(&after.container);
        keys.extend(changed_keys::select(&[
            ("networks", *networks != after.networks),
            ("resources", *resources != after.resources),
            (
                "restart_policy",
                *restart != after.restart || *has_compose_semantics != after.has_compose_semantics,
            ),
            ("placement", *placement != after.placement),
            ("on_isolation", *on_isolation != after.on_isolation),
            ("forced restart", *force_update != after.force_update),
        ]));
        keys
    }
}

/// Everything that tasks are created from: the spec, and the host ports of the container.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Template {
    pub spec: TaskSpec,
    pub host_ports: Vec<PortConfig>,
}

impl Template {
    /// Returns whether a container that was created from `other` also fits this template. The two
    /// may differ in settings that only managers use, in the names of the service in its networks,
    /// and in the stop grace period.
    ///
    /// For tasks that must stop in isolation, the stop grace period must be equal. The guard stops
    /// them if the agent cannot, and knows only the grace period on the container's label.
    #[must_use]
    pub fn has_container_of(&self, other: &Template) -> bool {
        // Destructured so that this code does not compile if it misses a field that is added
        // later.
        let Template { spec, host_ports } = self;
        let TaskSpec {
            container,
            resources,
            restart: _,
            placement: _,
            force_update,
            on_isolation,
            networks: _,
            has_compose_semantics: _,
        } = spec;
        let stop_grace_period = match on_isolation {
            OnIsolation::Keep => container.stop_grace_period,
            OnIsolation::Stop => other.spec.container.stop_grace_period,
        };
        *host_ports == other.host_ports
            && resources.limits == other.spec.resources.limits
            && *force_update == other.spec.force_update
            && *on_isolation == other.spec.on_isolation
            && spec.network_names().eq(other.spec.network_names())
            && *container
                == ContainerSpec {
                    stop_grace_period,
                    ..other.spec.container.clone()
                }
    }

    /// Like [`Template::has_container_of`], but the image may have another name if its pin is the same.
    ///
    /// The planner decides by this. `apply` must not, because it has to reach the same state as the
    /// version that wrote an entry.
    #[must_use]
    pub fn can_keep_container_of(&self, other: &Template) -> bool {
        let own = &self.spec.container;
        let others = &other.spec.container;
        if own.image == others.image || own.pin.is_none() {
            return self.has_container_of(other);
        }
        let mut renamed = self.clone();
        renamed.spec.container.image.clone_from(&others.image);
        renamed.has_container_of(other)
    }
}

/// Identity of one place that a service fills with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Slot {
    /// A slot of a replicated service: 1 to the number of replicas.
    Number(u32),
    /// A slot of a global service, which has one for each node.
    Node(NodeId),
}

/// Traces of a task that exited by itself, to find out why. The code that creates them keeps to the
/// limits below.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    pub log_tail: Vec<String>,
    /// Output of the health check that terminated the task. The task's error contains it too.
    pub health: Option<String>,
    pub oom_killed: bool,
}

impl Evidence {
    pub const LOG_LINES_MAX: usize = 10;
    /// Maximum length of each log line and of the health output.
    pub const TEXT_BYTES_MAX: usize = 512;

    /// Returns whether a health check or a lack of memory terminated the task. Its error may then name only
    /// that cause. The error of any other task with an exit code names the code.
    #[must_use]
    pub fn has_cause(&self) -> bool {
        self.health.is_some() || self.oom_killed
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Time at which `state` was entered. States that managers set have the leader's time, and
    /// states that agents report have the agent's.
    pub at: Timestamp,
    /// Time at which the task became Running. Remains after the task has finished.
    pub running_at: Option<Timestamp>,
    /// The current step, in a few words.
    pub message: String,
    /// The complete error.
    pub error: Option<String>,
    pub exit_code: Option<i32>,
    pub container_id: Option<String>,
    /// IP address of the container on its node.
    pub address: Option<IpAddr>,
    pub evidence: Option<Box<Evidence>>,
    /// The agent has removed the container, or has never created one.
    pub removed: bool,
    #[serde(default, skip_serializing_if = "CheckResults::is_empty")]
    pub checks: CheckResults,
}

impl TaskStatus {
    pub const MESSAGE_BYTES_MAX: usize = 1024;
    /// Prefix of the message of a running task that users should read. The message carries it because older
    /// managers store it unchanged.
    pub const WARNING: &str = "warning: ";

    #[must_use]
    pub fn new(state: TaskState, at: Timestamp, message: impl Into<String>) -> Self {
        Self {
            state,
            at,
            running_at: None,
            message: message.into(),
            error: None,
            exit_code: None,
            container_id: None,
            address: None,
            evidence: None,
            removed: false,
            checks: CheckResults::default(),
        }
    }

    /// Returns whether the task runs, and passes its readiness check if it has one.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == TaskState::Running && !self.checks.is_unready
    }

    /// Returns whether the task runs with an error, such as a failed health check or an engine that does not respond.
    #[must_use]
    pub fn is_failing(&self) -> bool {
        self.state == TaskState::Running && self.error.is_some()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    pub id: TaskId,
    pub version: Version,
    pub created_at: Timestamp,
    pub service_id: ServiceId,
    /// Stored here because a task can outlive its service.
    pub service_name: String,
    pub slot: Slot,
    pub template_version: TemplateVersion,
    pub template: Arc<Template>,
    pub node_id: Option<NodeId>,
    /// Zero until the task has a node.
    pub fence: Fence,
    pub desired: DesiredState,
    pub status: TaskStatus,
    /// Time at which the restart policy lets the task start, while `desired` is Ready.
    pub start_after: Option<Timestamp>,
    pub restarts: RestartRecord,
    /// Reason why the task has no node, or may not start yet. It is the same value that the planner
    /// decided by.
    pub waiting: Option<WaitingOn>,
    /// Node on which a rebalance replaces this task. The task serves until its replacement does.
    pub moves_to: Option<NodeId>,
    /// Hostname of the task's node, set when the node has left the cluster.
    pub node_hostname: Option<String>,
    /// Addresses of the task in its networks, in the order of its spec. Empty until it has a node.
    /// They are free again once the agent reports that the task has finished.
    pub addresses: Vec<NetworkAddress>,
}

impl Task {
    /// Returns whether the task has not finished and is to run, at once or after its release.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.desired <= DesiredState::Running && !self.status.state.is_final()
    }

    /// Returns why its node does not start a task that is to run.
    #[must_use]
    pub fn hindrance(&self) -> Option<&str> {
        let is_due = self.desired == DesiredState::Running && self.status.state <= TaskState::Ready;
        self.status.error.as_deref().filter(|_| is_due)
    }

    /// Returns whether the task occupies resources and ports of its node. It does until the agent
    /// reports that it has finished.
    #[must_use]
    pub fn holds_resources(&self) -> bool {
        self.node_id.is_some() && !self.status.state.is_final()
    }

    /// Returns `web.3`, or `web.<node id>` in a global service.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{}", self.service_name, self.slot)
    }
}

impl Slot {
    /// Returns whether the sidecars of a service share the network of this slot's task.
    #[must_use]
    pub fn can_have_sidecars(self) -> bool {
        matches!(self, Slot::Number(1) | Slot::Node(_))
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Slot::Number(number) => number.fmt(out),
            Slot::Node(node) => node.fmt(out),
        }
    }
}
