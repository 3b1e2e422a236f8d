//! Reasons why a task waits for a pinned volume.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Refusal;

/// Nodes are given by the names that users know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeObstacle {
    /// The volume's node does not take the task.
    Node {
        node: String,
        refusal: Refusal,
    },
    NodeRemoved {
        node: String,
    },
    /// The volume's node no longer has the data.
    Missing {
        node: String,
    },
    /// The volume has no node yet, and several have data under its name.
    Copies {
        nodes: Vec<String>,
    },
    /// Another volume of the task is on another node.
    Split {
        node: String,
        other: String,
        other_node: String,
    },
    /// A task of a removed service still writes to the volume.
    Writer {
        node: String,
        task: String,
    },
    /// After a restore or an upgrade, the nodes have not all reported their volumes yet.
    Unconfirmed,
}

impl VolumeObstacle {
    /// Returns what is wrong with the volume `name`, and the next step.
    #[must_use]
    pub fn describe(&self, name: &str) -> String {
        let reset = format_args!("start empty with `muster volume reset {name}`");
        match self {
            Self::Node { node, refusal } => {
                let next = Next {
                    name,
                    node,
                    refusal,
                };
                format!(
                    "volume {name} is on node {node}, which {}{next}",
                    refusal.told_of(1)
                )
            }
            Self::NodeRemoved { node } => format!(
                "volume {name} is on node {node}, which has left the cluster; join that host again, load a copy with \
                 `muster volume import {name}`, or {reset}"
            ),
            Self::Missing { node } => format!(
                "volume {name} was removed or replaced on node {node}; load a copy with `muster volume import {name}`, \
                 choose one with `muster volume adopt {name}`, or {reset}"
            ),
            Self::Copies { nodes } => format!(
                "volume {name} exists on several nodes ({}); compare them with `muster volume inspect --pretty {name}`, \
                 and choose one with `muster volume adopt {name} --node NODE`",
                nodes.join(", ")
            ),
            Self::Split {
                node,
                other,
                other_node,
            } => format!(
                "volume {name} is on node {node}, but volume {other} is on node {other_node}; move one of them with \
                 `muster volume export` and `muster volume import --node`"
            ),
            Self::Writer { node, task } => {
                format!(
                    "volume {name} on node {node} is in use until task {task} of a removed service has stopped"
                )
            }
            Self::Unconfirmed => {
                format!("the nodes have not all reported their copies of volume {name} yet")
            }
        }
    }
}

/// The next step for a volume whose node refuses the task.
struct Next<'a> {
    name: &'a str,
    node: &'a str,
    refusal: &'a Refusal,
}

impl fmt::Display for Next<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            name,
            node,
            refusal,
        } = self;
        let moving = "move the data with `muster volume export` and `muster volume import --node`";
        match refusal {
            Refusal::NodeDown => write!(
                out,
                "; start that host, or give up the data with `muster volume reset {name}`"
            ),
            Refusal::NodePaused | Refusal::NodeDrained => {
                write!(
                    out,
                    "; run `muster node update --availability active {node}`, or {moving}"
                )
            }
            Refusal::Constraint(_) => write!(out, "; change the constraint, or {moving}"),
            Refusal::Platform(_) => write!(out, "; choose another image, or {moving}"),
            Refusal::Cpu { .. }
            | Refusal::Memory { .. }
            | Refusal::HostPort(_)
            | Refusal::MaxReplicas(_) => {
                write!(
                    out,
                    "; make room there, or give each replica a volume of its own with {{{{.Task.Slot}}}}"
                )
            }
            Refusal::NodeUnknown
            | Refusal::EngineUnavailable(_)
            | Refusal::NetworksUnavailable(_)
            | Refusal::TooOld => Ok(()),
        }
    }
}
