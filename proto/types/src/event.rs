//! Events: what happened to the objects of a cluster, and why.
//!
//! The managers derive them from the commands in the log. An event describes the past, so nothing is ever
//! decided by one.

use crate::id::VolumeId;
use std::{collections::BTreeMap, fmt};

use crate::id::{ClusterId, FileId, NetworkId, NodeId, ServiceId, TaskId};

/// The object that an event is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EventSubject {
    Cluster(ClusterId),
    Service(ServiceId),
    /// The rollout of this service.
    Rollout(ServiceId),
    Task(TaskId),
    Node(NodeId),
    Network(NetworkId),
    Secret(FileId),
    Config(FileId),
    Volume(VolumeId),
}

impl EventSubject {
    /// Types as users write them in `--filter type=…`.
    pub const TYPES: [&'static str; 9] = [
        "cluster", "service", "rollout", "task", "node", "network", "secret", "config", "volume",
    ];

    #[must_use]
    pub fn type_name(self) -> &'static str {
        match self {
            EventSubject::Cluster(_) => "cluster",
            EventSubject::Service(_) => "service",
            EventSubject::Rollout(_) => "rollout",
            EventSubject::Task(_) => "task",
            EventSubject::Node(_) => "node",
            EventSubject::Network(_) => "network",
            EventSubject::Secret(_) => "secret",
            EventSubject::Config(_) => "config",
            EventSubject::Volume(_) => "volume",
        }
    }

    #[must_use]
    pub fn id(self) -> String {
        match self {
            EventSubject::Cluster(id) => id.to_string(),
            EventSubject::Service(id) | EventSubject::Rollout(id) => id.to_string(),
            EventSubject::Task(id) => id.to_string(),
            EventSubject::Node(id) => id.to_string(),
            EventSubject::Network(id) => id.to_string(),
            EventSubject::Volume(id) => id.to_string(),
            EventSubject::Secret(id) | EventSubject::Config(id) => id.to_string(),
        }
    }
}

macro_rules! actions {
    ($($(#[$doc:meta])* $name:ident = $text:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Action {
            $($(#[$doc])* $name,)*
        }

        impl Action {
            /// Actions as users write them in `--filter event=…`.
            pub const NAMES: &'static [&'static str] = &[$($text,)*];

            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Action::$name => $text,)*
                }
            }
        }
    };
}

actions! {
    Create = "create",
    Update = "update",
    Remove = "remove",
    /// A task got a node after it had waited for one.
    Assign = "assign",
    /// A task cannot get a node, or is not started again.
    Wait = "wait",
    /// A task runs, or a rollout begins.
    Start = "start",
    /// A task was requested to stop.
    Stop = "stop",
    /// A task has stopped as requested.
    Shutdown = "shutdown",
    /// A task has exited by itself without an error, or a rollout is finished.
    Complete = "complete",
    Fail = "fail",
    /// The node could not run the task.
    Reject = "reject",
    /// The task's node is gone, and nobody knows what became of the task.
    Orphan = "orphan",
    /// Somebody started a command in the task's container.
    Exec = "exec",
    Pause = "pause",
    Resume = "resume",
    /// A service returns to its previous spec.
    Rollback = "rollback",
    Up = "up",
    Down = "down",
    /// A manager has become the leader.
    Lead = "lead",
    /// A container that was started without Muster joined a network, or left it.
    Connect = "connect",
    Disconnect = "disconnect",
    /// A new root certificate is being introduced, or has replaced the old one.
    RotateCa = "rotate-ca",
    /// A host of a route has got a certificate.
    Certify = "certify",
    /// A scheduled backup is missing.
    Overdue = "overdue",
    /// A user's call that has no event of its own, such as the read of a key.
    Call = "call",
    /// A call was rejected for its caller.
    Deny = "deny",
    /// The manager does not know everything that happened before this event.
    Gap = "gap",
}

/// Reason why a task has to stop, or why it needed a replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskEventReason {
    ServiceRemoved,
    ScaledDown,
    NewVersion,
    RolledBack,
    NodeDrained,
    NodeDown,
    NodeRemoved,
    Rebalanced,
    Failed,
    Ended,
    Superseded,
}

/// Formats the reason as a part of a sentence about the task.
impl fmt::Display for TaskEventReason {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.pad(match self {
            TaskEventReason::ServiceRemoved => "its service was removed",
            TaskEventReason::ScaledDown => "the service needs fewer tasks",
            TaskEventReason::NewVersion => "the service has a new version",
            TaskEventReason::RolledBack => "the service returns to its previous version",
            TaskEventReason::NodeDrained => "its node is drained",
            TaskEventReason::NodeDown => "its node is down",
            TaskEventReason::NodeRemoved => "its node left the cluster",
            TaskEventReason::Rebalanced => "it moves to another node",
            TaskEventReason::Failed => "it failed",
            TaskEventReason::Ended => "it exited",
            TaskEventReason::Superseded => "another task has taken its place",
        })
    }
}

/// An object beside the one that an event is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelatedObject<Id> {
    pub id: Id,
    pub name: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    pub subject: EventSubject,
    pub action: Action,
    /// Name of the object. That of a task is `web.3`. Empty for a node that has never connected.
    pub name: String,
    /// The service of a task.
    pub service: Option<RelatedObject<ServiceId>>,
    /// The node of a task.
    pub node: Option<RelatedObject<NodeId>>,
    /// Labels of the object. Tasks and rollouts have those of their service.
    pub labels: BTreeMap<String, String>,
    /// Facts about the event. A setting that changed has two, such as `image.old` and `image.new`. The
    /// names are those of Docker's events where Docker has the same.
    pub attributes: BTreeMap<&'static str, String>,
    pub reason: Option<TaskEventReason>,
    /// An error, or a message of the planner. Can be empty.
    pub details: String,
}

impl Event {
    /// Maximum size of all labels of one event. Larger ones are left out.
    pub const LABEL_BYTES_MAX: usize = 1_024;

    #[must_use]
    pub fn new(subject: EventSubject, action: Action, name: impl Into<String>) -> Self {
        Self {
            subject,
            action,
            name: name.into(),
            service: None,
            node: None,
            labels: BTreeMap::new(),
            attributes: BTreeMap::new(),
            reason: None,
            details: String::new(),
        }
    }

    /// Adds the labels that fit.
    #[must_use]
    pub fn labelled(mut self, labels: &BTreeMap<String, String>) -> Self {
        let mut left = Self::LABEL_BYTES_MAX;
        // The stack comes first, because it decides who may see the event.
        let stack = labels.get_key_value(crate::service::STACK_LABEL);
        for (key, value) in stack
            .into_iter()
            .chain(labels.iter().filter(|label| Some(*label) != stack))
        {
            if let Some(rest) = left.checked_sub(key.len() + value.len()) {
                left = rest;
                self.labels.insert(key.clone(), value.clone());
            }
        }
        self
    }

    #[must_use]
    pub fn with(mut self, attribute: &'static str, value: impl ToString) -> Self {
        self.attributes.insert(attribute, value.to_string());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_are_too_large_are_left_out() {
        let label = |key: &str, bytes: usize| (key.to_owned(), "x".repeat(bytes));
        let labels = [label("a", 1_000), label("b", 100), label("c", 10)].into();
        let event = Event::new(
            EventSubject::Service(ServiceId::from_bits(1)),
            Action::Create,
            "web",
        );
        let kept: Vec<String> = event.labelled(&labels).labels.into_keys().collect();
        assert_eq!(kept, ["a", "c"]);
    }
}
