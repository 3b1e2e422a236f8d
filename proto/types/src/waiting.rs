//! Reasons for waiting. The planner creates these values, stores them with the object and passes
//! them to the user unchanged. No other code guesses the reason.

mod volume;
pub mod volume_steps;

pub use self::volume::VolumeObstacle;
use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    budget::BudgetExceeded,
    network::Subnet,
    placement::{Constraint, Platform},
    show,
    time::Timestamp,
};

/// Reason why a filter rejected some of the nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FilterFailure {
    NodeDown,
    /// The node has had no session with this leader yet.
    NodeUnknown,
    NodePaused,
    NodeDrained,
    EngineUnavailable(String),
    /// Requested nanocpus, and the most that any of these nodes has free.
    Cpu {
        #[serde(rename = "asked")]
        requested: u64,
        free_max: u64,
    },
    /// Requested bytes, and the most that any of these nodes has free.
    Memory {
        #[serde(rename = "asked")]
        requested: u64,
        free_max: u64,
    },
    Constraint(Constraint),
    HostPort(u16),
    /// The node lacks a device, or has too few of a generic resource.
    Device(String),
    /// Other tasks have the node's devices of this class.
    DevicesTaken(String),
    MaxReplicas(u32),
    /// The node cannot take tasks in networks.
    NetworksUnavailable(String),
    /// The node's version knows neither UDP ports nor host addresses of published ports.
    TooOld,
    /// The node has none of these platforms of the image.
    Platform(Vec<Platform>),
    /// The node lacks the source of a bind mount.
    Path(String),
    /// The node has no task of the service whose network a sidecar shares.
    NetworkOwner(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitingOn {
    /// No node passes every filter. Each rejection has the number of nodes that it applies to. The
    /// most frequent one comes first.
    NoSuitableNode {
        nodes: u32,
        #[serde(rename = "refusals")]
        rejections: Vec<(u32, FilterFailure)>,
    },
    /// No node of the cluster has ever had a session.
    NoNodes,
    /// Delay of the restart policy.
    RestartDelay { until: Timestamp },
    /// With stop-first, the slot's old task has not stopped yet.
    Predecessor,
    /// The task exited and the restart policy allows no further attempt.
    RestartsUsedUp { max_attempts: u32 },
    /// At most one task of the slot may run, and the previous one is on a node that is cut off.
    /// That node stops it by `until`.
    Isolation { until: Timestamp },
    /// The task's node is being drained, or the task is part of a rebalance. As many other tasks of
    /// the service as its update parallelism allows are already moving.
    Turn,
    /// Many nodes went down at once. Their tasks are not replaced before `until`. `None` means that
    /// most nodes went down. Their tasks are then replaced only after some of the nodes return or
    /// the operator gives them up.
    Outage { until: Option<Timestamp> },
    /// The network has no free address for the task.
    NoAddress { network: String, subnet: Subnet },
    /// The task cannot get to the data of a pinned volume.
    Volume {
        name: String,
        obstacle: Box<VolumeObstacle>,
    },
    /// The ready task of this slot has to stop, and may not yet.
    Budget(Box<BudgetExceeded>),
}

/// A [`WaitingOn`] without its details, for code that decides by the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitingReason {
    NoSuitableNode,
    NoNodes,
    RestartDelay,
    Predecessor,
    RestartsUsedUp,
    Isolation,
    Turn,
    Outage,
    NoAddress,
    Volume,
    Budget,
}

impl WaitingOn {
    #[must_use]
    pub fn reason(&self) -> WaitingReason {
        match self {
            WaitingOn::NoSuitableNode { .. } => WaitingReason::NoSuitableNode,
            WaitingOn::NoNodes => WaitingReason::NoNodes,
            WaitingOn::RestartDelay { .. } => WaitingReason::RestartDelay,
            WaitingOn::Predecessor => WaitingReason::Predecessor,
            WaitingOn::RestartsUsedUp { .. } => WaitingReason::RestartsUsedUp,
            WaitingOn::Isolation { .. } => WaitingReason::Isolation,
            WaitingOn::Turn => WaitingReason::Turn,
            WaitingOn::Budget(_) => WaitingReason::Budget,
            WaitingOn::Outage { .. } => WaitingReason::Outage,
            WaitingOn::NoAddress { .. } => WaitingReason::NoAddress,
            WaitingOn::Volume { .. } => WaitingReason::Volume,
        }
    }

    /// Returns whether a task without a node gets one although nobody does anything.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            WaitingOn::Volume { obstacle, .. } => matches!(
                **obstacle,
                VolumeObstacle::Writer { .. } | VolumeObstacle::Unconfirmed | VolumeObstacle::Held
            ),
            other => matches!(other, WaitingOn::Predecessor | WaitingOn::Budget(_)),
        }
    }

    /// Returns the end of the wait, if it is known.
    #[must_use]
    pub fn until(&self) -> Option<Timestamp> {
        match self {
            WaitingOn::RestartDelay { until } | WaitingOn::Isolation { until } => Some(*until),
            WaitingOn::Outage { until } => *until,
            WaitingOn::NoSuitableNode { .. }
            | WaitingOn::NoNodes
            | WaitingOn::Predecessor
            | WaitingOn::RestartsUsedUp { .. }
            | WaitingOn::Budget(_)
            | WaitingOn::Turn
            | WaitingOn::Volume { .. }
            | WaitingOn::NoAddress { .. } => None,
        }
    }
}

impl WaitingReason {
    /// Returns the reason as people read it at `now`, with the remaining time. Returns `None` for
    /// reasons without a known end.
    #[must_use]
    pub fn describe_at(self, now: Timestamp, until: Timestamp) -> Option<String> {
        // Whole seconds are precise enough for people.
        let left = || show::duration(Duration::from_secs(until.since(now).as_secs().max(1)));
        match self {
            WaitingReason::RestartDelay if until <= now => Some("restarts now".to_owned()),
            WaitingReason::RestartDelay => Some(format!("restarts in {}", left())),
            WaitingReason::Isolation => Some(format!(
                "the slot's previous task is on a node that is cut off, which stops it within {}",
                left()
            )),
            WaitingReason::Outage => Some(format!(
                "many nodes went down at once; unless more follow it is replaced in {}",
                left()
            )),
            WaitingReason::NoSuitableNode
            | WaitingReason::NoNodes
            | WaitingReason::Predecessor
            | WaitingReason::RestartsUsedUp
            | WaitingReason::Turn
            | WaitingReason::Budget
            | WaitingReason::Volume
            | WaitingReason::NoAddress => None,
        }
    }
}

impl FilterFailure {
    /// Formats the rejection as the end of a sentence whose subject is this many nodes:
    /// `are drained`.
    #[must_use]
    pub fn describe_for(&self, nodes: u32) -> String {
        let one = nodes == 1;
        let (is, has) = if one { ("is", "has") } else { ("are", "have") };
        let left = |free_max: u64, shown: String| match (free_max, one) {
            (0, _) => "none free".to_owned(),
            (_, true) => format!("{shown} free"),
            (_, false) => format!("{shown} free at most"),
        };
        match self {
            FilterFailure::NodeDown => format!("{is} down"),
            FilterFailure::NodeUnknown => format!("{has} not been seen yet"),
            FilterFailure::NodePaused => format!("{is} paused"),
            FilterFailure::NodeDrained => format!("{is} drained"),
            FilterFailure::EngineUnavailable(why) => format!("{has} no working engine ({why})"),
            FilterFailure::Cpu {
                requested,
                free_max,
            } => {
                let left = left(*free_max, show::cpus(*free_max));
                format!(
                    "{has} too little cpu ({} requested, {left})",
                    show::cpus(*requested)
                )
            }
            FilterFailure::Memory {
                requested,
                free_max,
            } => {
                let left = left(*free_max, show::bytes(*free_max));
                format!(
                    "{has} too little memory ({} requested, {left})",
                    show::bytes(*requested)
                )
            }
            FilterFailure::Constraint(constraint) => {
                format!(
                    "{} the constraint {constraint}",
                    if one { "fails" } else { "fail" }
                )
            }
            FilterFailure::HostPort(port) => format!("{has} host port {port} in use"),
            FilterFailure::MaxReplicas(max) => {
                format!(
                    "{is} at the limit of {max} replica{} per node",
                    if *max == 1 { "" } else { "s" }
                )
            }
            FilterFailure::NetworksUnavailable(why) => {
                format!("cannot have the task's networks ({why})")
            }
            FilterFailure::Device(name) => format!("{} {name}", if one { "lacks" } else { "lack" }),
            FilterFailure::Path(path) => format!("{has} no {path} to mount"),
            FilterFailure::NetworkOwner(service) => {
                format!("{has} no task of service {service}, whose network it shares")
            }
            FilterFailure::DevicesTaken(class) => {
                format!("{has} too few free devices of the kind {class}")
            }
            FilterFailure::TooOld => format!(
                "{has} a muster that does not know all settings of the task yet; update muster \
                 there if this lasts"
            ),
            FilterFailure::Platform(platforms) => {
                let platforms: Vec<String> = platforms.iter().map(ToString::to_string).collect();
                format!(
                    "{has} an unsupported platform (the image is for {})",
                    platforms.join(", ")
                )
            }
        }
    }
}

/// Formats `count` of `nodes` as the subject of a sentence.
fn subject(count: u32, nodes: u32) -> String {
    match (count, nodes) {
        (1, 1) => "the only one".to_owned(),
        (2, 2) => "both".to_owned(),
        (count, nodes) if count == nodes => format!("all {nodes}"),
        (count, _) => count.to_string(),
    }
}

impl fmt::Display for WaitingOn {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WaitingOn::NoSuitableNode { nodes, rejections } => {
                out.write_str("no node fits: ")?;
                for (place, (count, rejection)) in rejections.iter().enumerate() {
                    let separator = if place == 0 { "" } else { "; " };
                    write!(
                        out,
                        "{separator}{} {}",
                        subject(*count, *nodes),
                        rejection.describe_for(*count)
                    )?;
                }
                Ok(())
            }
            WaitingOn::Volume { name, obstacle } => out.write_str(&obstacle.describe(name)),
            WaitingOn::NoNodes => out.write_str("no node has joined with a working agent"),
            WaitingOn::RestartDelay { until } => write!(out, "restart delayed until {until}"),
            WaitingOn::Predecessor => out.write_str("the slot's previous task has not stopped"),
            WaitingOn::RestartsUsedUp { max_attempts } => {
                write!(
                    out,
                    "all {max_attempts} restarts are used up; start again with `muster service update --force SERVICE`"
                )
            }
            WaitingOn::Isolation { until } => {
                write!(
                    out,
                    "the slot's previous task is on a node that is cut off, which stops it by \
                     {until}"
                )
            }
            WaitingOn::Budget(exceeded) => exceeded.fmt(out),
            WaitingOn::Turn => out.write_str("other tasks of this service move first"),
            WaitingOn::Outage { until: Some(until) } => {
                write!(
                    out,
                    "many nodes went down at once; unless more follow it is replaced at {until}"
                )
            }
            WaitingOn::Outage { until: None } => out.write_str(
                "most nodes went down at once, so it is not replaced until some return; drain or \
                 remove those that will not",
            ),
            WaitingOn::NoAddress { network, subnet } => write!(
                out,
                "network {network} has no free address left in {subnet}; use fewer replicas, or a \
                 network with a larger subnet"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_is_shown_as_remaining_time() {
        let at = Timestamp::from_millis;
        let restarts = |now| {
            WaitingReason::RestartDelay
                .describe_at(at(now), at(92_400))
                .unwrap()
        };
        assert_eq!(restarts(90_000), "restarts in 2s");
        assert_eq!(restarts(92_000), "restarts in 1s");
        assert_eq!(restarts(0), "restarts in 1m32s");
        assert_eq!(restarts(99_000), "restarts now");
        assert_eq!(WaitingReason::NoNodes.describe_at(at(0), at(1)), None);
    }

    fn describe(nodes: u32, rejections: &[(u32, FilterFailure)]) -> String {
        WaitingOn::NoSuitableNode {
            nodes,
            rejections: rejections.to_vec(),
        }
        .to_string()
    }

    #[test]
    fn filter_failures_use_singular_and_plural() {
        let memory = FilterFailure::Memory {
            requested: 64 << 30,
            free_max: 47 << 29,
        };
        let cases = [
            (
                1,
                "no node fits: the only one has too little memory (64GiB requested, 23.5GiB free)",
            ),
            (
                2,
                "no node fits: both have too little memory (64GiB requested, 23.5GiB free at most)",
            ),
            (
                5,
                "no node fits: all 5 have too little memory (64GiB requested, 23.5GiB free at \
                 most)",
            ),
        ];
        for (nodes, expected) in cases {
            assert_eq!(describe(nodes, &[(nodes, memory.clone())]), expected);
        }
        assert_eq!(
            describe(
                4,
                &[
                    (3, FilterFailure::MaxReplicas(1)),
                    (1, FilterFailure::NodeDrained)
                ]
            ),
            "no node fits: 3 are at the limit of 1 replica per node; 1 is drained"
        );
    }
}
