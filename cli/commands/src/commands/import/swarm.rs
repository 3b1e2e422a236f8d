//! The objects of Docker Engine's API, with only the fields that the import reads.
//!
//! Reading is lenient: a field that is missing or null gets its default. The spec of a service also keeps its original
//! JSON, because an undo has to give Swarm the fields that Muster does not know.

use std::time::{Duration, UNIX_EPOCH};

use muster_docker::{
    Driver, StringMap,
    mount::Mount,
    service::{EndpointSpec, Port, ServiceSpec},
};
use muster_types::service::STACK_LABEL;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};

/// The label of a Swarm service that lists the constraints which an undo has added, separated by commas.
const PIN_LABEL: &str = "muster.import.constraint";

/// Declares structs whose fields have Docker's names, and get their default if they are missing or null.
macro_rules! objects {
    ($($name:ident { $($(#[$rule:meta])* $field:ident: $kind:ty,)* })*) => {$(
        #[derive(Clone, Debug, Default, Deserialize)]
        #[serde(rename_all = "PascalCase", default)]
        pub(super) struct $name {
            $(
                #[serde(deserialize_with = "or_default")]
                $(#[$rule])*
                pub(super) $field: $kind,
            )*
        }
    )*};
}

fn or_default<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: Default + Deserialize<'de>,
{
    Ok(Option::deserialize(deserializer)?.unwrap_or_default())
}

objects! {
    EngineError {
        #[serde(rename = "message")]
        message: String,
    }

    EngineInfo {
        swarm: SwarmInfo,
    }

    SwarmInfo {
        #[serde(rename = "NodeID")]
        node_id: String,
        control_available: bool,
        cluster: ObjectId,
    }

    ObjectId {
        #[serde(rename = "ID", alias = "Id")]
        id: String,
    }

    SwarmService {
        #[serde(rename = "ID")]
        id: String,
        spec: SwarmSpec,
        endpoint: EndpointSpec,
        service_status: TaskCounts,
    }

    TaskCounts {
        running_tasks: usize,
        desired_tasks: usize,
    }

    SwarmTask {
        #[serde(rename = "ID")]
        id: String,
        /// Empty for a container that is attached to a network.
        #[serde(rename = "ServiceID")]
        service_id: String,
        #[serde(rename = "NodeID")]
        node_id: String,
        /// Zero in a global service.
        slot: u32,
        created_at: String,
        spec: SwarmTaskSpec,
        status: SwarmTaskStatus,
        networks_attachments: Vec<TaskAttachment>,
    }

    SwarmTaskSpec {
        container_spec: TaskContainer,
    }

    TaskContainer {
        mounts: Vec<Mount>,
    }

    SwarmTaskStatus {
        timestamp: String,
        state: SwarmTaskState,
        err: String,
        container_status: ContainerStatus,
    }

    ContainerStatus {
        #[serde(rename = "ContainerID")]
        container_id: String,
    }

    TaskAttachment {
        network: ObjectId,
    }

    SwarmNode {
        #[serde(rename = "ID")]
        id: String,
        spec: SwarmNodeSpec,
        description: NodeDescription,
        status: NodeStatus,
        manager_status: NodeStatus,
    }

    SwarmNodeSpec {
        labels: StringMap,
        role: String,
        availability: String,
    }

    NodeDescription {
        hostname: String,
    }

    NodeStatus {
        state: String,
        addr: String,
    }

    SwarmNetwork {
        id: String,
        name: String,
        driver: String,
        ingress: bool,
        internal: bool,
        attachable: bool,
        labels: StringMap,
        options: StringMap,
    }

    SwarmFile {
        #[serde(rename = "ID")]
        id: String,
        version: ObjectVersion,
        spec: SwarmFileSpec,
    }

    ObjectVersion {
        index: u64,
    }

    SwarmFileSpec {
        name: String,
        labels: StringMap,
        /// In base 64. Empty for a secret.
        data: String,
        driver: Option<Driver>,
        templating: Option<Driver>,
    }

    ExecDetails {
        exit_code: Option<i64>,
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum SwarmTaskState {
    New,
    Pending,
    Assigned,
    Accepted,
    Preparing,
    Ready,
    Starting,
    Running,
    Complete,
    Failed,
    /// Any other state, such as `shutdown`, `rejected` or `orphaned`.
    #[default]
    #[serde(other)]
    Other,
}

impl SwarmTask {
    /// Returns whether the task has a node, and is running or about to run there.
    pub(super) fn may_run(&self) -> bool {
        use SwarmTaskState::{Complete, Failed, Other};
        !self.is_pending() && !matches!(self.status.state, Complete | Failed | Other)
    }

    /// Returns whether the task waits for a node.
    pub(super) fn is_pending(&self) -> bool {
        matches!(
            self.status.state,
            SwarmTaskState::New | SwarmTaskState::Pending
        )
    }

    pub(super) fn has_container(&self) -> bool {
        !self.container_id().is_empty()
    }

    pub(super) fn container_id(&self) -> &str {
        &self.status.container_status.container_id
    }

    /// Returns the time of the task's creation, since the Unix epoch.
    pub(super) fn created(&self) -> Duration {
        since_epoch(&self.created_at)
    }

    /// Returns the time at which the task entered its state, since the Unix epoch.
    pub(super) fn changed(&self) -> Duration {
        since_epoch(&self.status.timestamp)
    }
}

fn since_epoch(time: &str) -> Duration {
    let time = humantime::parse_rfc3339(time).unwrap_or(UNIX_EPOCH);
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// The spec of a service. It keeps its JSON, so Swarm gets back the fields that Muster does not know.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Value", into = "Value")]
pub(super) struct SwarmSpec {
    json: Value,
    pub(super) typed: ServiceSpec,
    /// The reason why the spec cannot be read. If this is set, `typed` has only the name and the labels.
    pub(super) error: Option<String>,
}

impl From<Value> for SwarmSpec {
    fn from(json: Value) -> Self {
        let (typed, error) = match serde_json::from_value::<ServiceSpec>(json.clone()) {
            Ok(typed) => (typed, None),
            Err(error) => {
                let name_and_labels = json!({"Name": json["Name"], "Labels": json["Labels"]});
                let typed: ServiceSpec =
                    serde_json::from_value(name_and_labels).unwrap_or_default();
                (typed, Some(error.to_string()))
            }
        };
        Self { json, typed, error }
    }
}

impl From<SwarmSpec> for Value {
    fn from(spec: SwarmSpec) -> Self {
        spec.json
    }
}

impl SwarmSpec {
    pub(super) fn name(&self) -> &str {
        &self.typed.name
    }

    /// Returns the name of the service's stack, or the name of the service if it has no stack.
    pub(super) fn stack(&self) -> &str {
        let labels = &self.typed.labels;
        labels.get(STACK_LABEL).unwrap_or(&self.typed.name)
    }

    pub(super) fn network_ids(&self) -> impl Iterator<Item = &str> {
        let networks = self.typed.task_template.networks.iter();
        let networks = networks.chain(&self.typed.networks);
        networks.map(|network| network.target.as_str())
    }

    fn constraints(&self) -> Vec<String> {
        let placement = self.typed.task_template.placement.as_ref();
        placement.map_or_else(Vec::new, |placement| placement.constraints.clone())
    }

    /// Returns the JSON with further constraints. It lists them in [`PIN_LABEL`], so the next switch can remove them.
    pub(super) fn constrained(&self, mut added: Vec<String>) -> Value {
        let mut json = self.json.clone();
        let existing = self.constraints();
        added.retain(|constraint| !existing.contains(constraint));
        if !added.is_empty() {
            json["Labels"][PIN_LABEL] = added.join(",").into();
            json["TaskTemplate"]["Placement"]["Constraints"] = [existing, added].concat().into();
        }
        json
    }
}

impl SwarmService {
    /// Returns the spec with the ports that Swarm has chosen, and without the constraints of an earlier undo.
    pub(super) fn spec_to_save(&self) -> SwarmSpec {
        let mut json = self.spec.json.clone();
        let typed = &self.spec.typed;
        let ports = typed.endpoint_spec.iter().flat_map(|spec| &spec.ports);
        for (index, port) in ports.enumerate() {
            if port.published_port == 0
                && let Some(assigned) = self.assigned_port(port)
            {
                json["EndpointSpec"]["Ports"][index] = json!(assigned);
            }
        }
        if let Some(added) = typed.labels.get(PIN_LABEL) {
            let mut labels = typed.labels.clone();
            let mut constraints = self.spec.constraints();
            labels.remove(PIN_LABEL);
            constraints.retain(|constraint| {
                added
                    .split(',')
                    .all(|added_constraint| added_constraint != constraint)
            });
            json["Labels"] = json!(labels);
            json["TaskTemplate"]["Placement"]["Constraints"] = constraints.into();
        }
        json.into()
    }

    /// Returns the port of the service's endpoint that Swarm has published for a port of the spec.
    fn assigned_port(&self, port: &Port) -> Option<&Port> {
        self.endpoint.ports.iter().find(|assigned| {
            assigned.target_port == port.target_port
                && assigned.protocol == port.protocol
                && assigned.publish_mode == port.publish_mode
        })
    }
}
