//! Services whose tasks are not interchangeable, and the checks that steer their traffic.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    health::{HealthCheck, Probe},
    time::Timestamp,
};

/// Checks that decide which tasks get traffic. Unlike the health check, they stop no task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TrafficChecks {
    pub ready: Option<Box<HealthCheck>>,
    pub primary: Option<Box<HealthCheck>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    Ready,
    Primary,
}

impl CheckKind {
    pub const ALL: [Self; 2] = [Self::Ready, Self::Primary];

    /// Returns its key in a Compose file, with which its flags begin too.
    #[must_use]
    pub fn key(self) -> &'static str {
        match self {
            Self::Ready => "ready",
            Self::Primary => "primary",
        }
    }

    #[must_use]
    pub fn noun(self) -> &'static str {
        match self {
            Self::Ready => "readiness",
            Self::Primary => "primary",
        }
    }

    /// Returns a check with the default timing. A former primary gives up its claim within a second.
    #[must_use]
    pub fn check(self, probe: Probe) -> Box<HealthCheck> {
        let (interval, retries) = match self {
            Self::Ready => (Duration::from_secs(1), 3),
            Self::Primary => (Duration::from_millis(500), 2),
        };
        Box::new(HealthCheck {
            interval,
            retries,
            timeout: Duration::from_secs(3),
            ..HealthCheck::new(probe)
        })
    }
}

impl TrafficChecks {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ready.is_none() && self.primary.is_none()
    }

    pub fn iter(&self) -> impl Iterator<Item = (CheckKind, &HealthCheck)> {
        let all = CheckKind::ALL.into_iter().zip([&self.ready, &self.primary]);
        all.filter_map(|(kind, check)| Some((kind, check.as_deref()?)))
    }

    pub fn get_mut(&mut self, kind: CheckKind) -> &mut Option<Box<HealthCheck>> {
        match kind {
            CheckKind::Ready => &mut self.ready,
            CheckKind::Primary => &mut self.primary,
        }
    }
}

/// The last results of a task's [`TrafficChecks`]. Unlike its state, they change in both directions. A task that has
/// stopped keeps them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResults {
    /// The readiness check of a running task fails. Until its first pass, the task is still starting.
    pub is_unready: bool,
    /// The task claims to be the primary. The managers store their own time, and the oldest claim gets the traffic.
    pub primary_since: Option<Timestamp>,
    /// The claim does not count, because the task's node is down and another task has taken over. Managers set it.
    pub is_superseded: bool,
}

impl CheckResults {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The role of a task with a primary check in its networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRole {
    /// Gets the connections to the service, and those to other tasks are reset.
    Primary,
    /// Ready, but only for clients that choose a task themselves.
    Standby,
    Unready,
}
