//! Defines the reasons why a task waits for a pinned volume, and the messages that describe them.
//!
//! A reason holds the names of nodes instead of their ids, so it can be described without the cluster's state. If the
//! problem lies with the volume itself, the message also names the next step.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{FilterFailure, volume_steps};
use crate::{next_step::NextStep, problem::LastBackup};

/// The reason why no task can use a volume. Nodes are given by the names that users know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeObstacle {
    /// The volume's node does not take the task.
    Node {
        node: String,
        #[serde(rename = "refusal")]
        rejection: FilterFailure,
    },
    NodeRemoved {
        node: String,
    },
    /// The volume's node no longer has the data.
    Missing {
        node: String,
    },
    /// The node's disk records a later generation, which the cluster has not found.
    Superseded {
        node: String,
    },
    /// These nodes have not reported since the cluster was restored or recovered, and may have newer data.
    Unreported {
        nodes: Vec<String>,
    },
    /// Several nodes have data under the name, and nobody has chosen.
    Copies {
        nodes: Vec<String>,
    },
    /// Another volume of the task is on another node.
    Split {
        node: String,
        other: String,
        other_node: String,
    },
    /// A task of a service that has given up the volume still writes to it.
    Writer {
        node: String,
        task: String,
    },
    /// The volume may be shared storage, to which the original of this restored cluster still writes.
    OfOriginal,
    /// After a restore or an upgrade, the nodes have not all reported their volumes yet.
    Unconfirmed,
    /// A move, a backup or a restore has stopped the tasks of the volume.
    Held,
}

impl VolumeObstacle {
    /// Returns what is wrong with the volume `name`, and the next step.
    #[must_use]
    pub fn describe(&self, name: &str) -> String {
        let fault = self.fault(name);
        match self.repair(name) {
            Some(step) => format!("{fault}; {step}"),
            None => fault,
        }
    }

    /// Returns the next step if the obstacle is a problem of the volume itself.
    fn repair(&self, name: &str) -> Option<NextStep> {
        let restore = LastBackup::Unknown.restore_step(name, None);
        Some(match self {
            Self::Node {
                rejection: FilterFailure::NodeDown,
                ..
            } => volume_steps::on_down_node(name, restore),
            Self::NodeRemoved { .. } => volume_steps::on_removed_node(name, restore),
            Self::Missing { .. } => volume_steps::missing(name, restore),
            Self::Superseded { node } => volume_steps::superseded(name, node, restore),
            Self::Unreported { nodes } => volume_steps::unreported(name, nodes, restore),
            Self::Copies { .. } => volume_steps::conflict(name),
            Self::Node { .. }
            | Self::Split { .. }
            | Self::Writer { .. }
            | Self::OfOriginal
            | Self::Unconfirmed
            | Self::Held => return None,
        })
    }

    /// Returns what is wrong with the volume `name`. Unlike [`Self::describe`], it leaves out how to repair the volume.
    #[must_use]
    pub fn fault(&self, name: &str) -> String {
        match self {
            Self::Node { node, rejection } => {
                let next = AfterRejection { node, rejection };
                format!(
                    "volume {name} is on node {node}, which {}{next}",
                    rejection.describe_for(1)
                )
            }
            Self::NodeRemoved { node } => {
                format!("volume {name} is on node {node}, which has left the cluster")
            }
            Self::Missing { node } => {
                format!("volume {name} was removed or replaced on node {node}")
            }
            Self::Superseded { node } => {
                format!("volume {name} was superseded on node {node} by newer data")
            }
            Self::Unreported { nodes } => format!(
                "volume {name} may have newer data on nodes that have not reported since the cluster's recovery ({})",
                nodes.join(", ")
            ),
            Self::Copies { nodes } => format!(
                "volume {name} exists on several nodes ({})",
                nodes.join(", ")
            ),
            Self::Split {
                node,
                other,
                other_node,
            } => format!(
                "volume {name} is on node {node}, but volume {other} is on node {other_node}; \
                 move one of them with `muster volume move VOLUME`"
            ),
            Self::Writer { node, task } => {
                format!(
                    "volume {name} on node {node} is in use until task {task} of its earlier \
                     writer has stopped"
                )
            }
            Self::OfOriginal => format!(
                "volume {name} may be shared storage, which the original of this restored cluster \
                 may still use; run `muster cluster update --replace-original` if that is gone for \
                 good, or mount other storage"
            ),
            Self::Held => format!("volume {name} is being moved, backed up or restored"),
            Self::Unconfirmed => {
                format!("the nodes have not all reported their copies of volume {name} yet")
            }
        }
    }
}

/// The next step for a volume whose node rejects the task.
struct AfterRejection<'a> {
    node: &'a str,
    rejection: &'a FilterFailure,
}

impl fmt::Display for AfterRejection<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, rejection } = self;
        let moving = "move the data with `muster volume move VOLUME`";
        match rejection {
            FilterFailure::NodePaused | FilterFailure::NodeDrained => {
                write!(
                    out,
                    "; run `muster node update --availability active {node}`, or {moving}"
                )
            }
            FilterFailure::Constraint(_) => write!(out, "; change the constraint, or {moving}"),
            FilterFailure::Platform(_) => write!(out, "; choose another image, or {moving}"),
            FilterFailure::Cpu { .. }
            | FilterFailure::Memory { .. }
            | FilterFailure::HostPort(_)
            | FilterFailure::MaxReplicas(_) => {
                write!(
                    out,
                    "; make room there, or give each replica a volume of its own with \
                     {{{{.Task.Slot}}}}"
                )
            }
            FilterFailure::NodeDown
            | FilterFailure::NodeUnknown
            | FilterFailure::EngineUnavailable(_)
            | FilterFailure::NetworksUnavailable(_)
            | FilterFailure::Device(_)
            | FilterFailure::Path(_)
            | FilterFailure::NetworkOwner(_)
            | FilterFailure::DevicesTaken(_)
            | FilterFailure::TooOld => Ok(()),
        }
    }
}
