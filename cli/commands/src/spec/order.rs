//! Warns if the start-first order is requested explicitly for a slot that cannot run twice. The
//! order is not rejected, because it can work: a host port may be free on another node.

use std::fmt;

use muster_types::{
    rollout::{UpdateConfig, UpdateOrder},
    service::{Mode, ServiceSpec},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutKind {
    Update,
    Rollback,
}

impl RolloutKind {
    pub const ALL: &[Self] = &[RolloutKind::Update, RolloutKind::Rollback];

    fn config(self, spec: &ServiceSpec) -> &UpdateConfig {
        match self {
            RolloutKind::Update => &spec.update,
            RolloutKind::Rollback => &spec.rollback,
        }
    }
}

impl fmt::Display for RolloutKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            RolloutKind::Update => "update",
            RolloutKind::Rollback => "rollback",
        })
    }
}

/// Returns the warnings for the kinds in `requested`.
#[must_use]
pub fn warnings(spec: &ServiceSpec, requested: &[RolloutKind]) -> Vec<String> {
    let start_first = requested
        .iter()
        .filter(|kind| kind.config(spec).order == UpdateOrder::StartFirst);
    start_first.filter_map(|kind| port(*kind, spec)).collect()
}

/// Warns about a fixed host port. Ports that the engine chooses differ from task to task.
fn port(kind: RolloutKind, spec: &ServiceSpec) -> Option<String> {
    let port = spec
        .endpoint
        .host_ports()
        .map(|port| port.published)
        .find(|port| *port != 0)?;
    let wait = if kind.config(spec).progress_deadline.is_zero() {
        "waits forever, because it has no progress deadline"
    } else {
        "waits until its progress deadline and fails"
    };
    Some(match spec.mode {
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } => format!(
            "--{kind}-order start-first with host port {port} needs a node without a task of the service, and without \
             such a node each {kind} {wait}; --{kind}-order auto stops the old task first"
        ),
        Mode::Global | Mode::GlobalJob => format!(
            "--{kind}-order start-first with host port {port} can never start a second task on the same node, so each \
             {kind} of this global service {wait}; use --{kind}-order auto, which stops the old task first"
        ),
    })
}
