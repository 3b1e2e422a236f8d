//! Cluster-wide settings and state.

use std::{collections::BTreeSet, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    as_written::AsWritten,
    file::SealedContent,
    id::ClusterId,
    network::AddressPool,
    practice::{Practice, Requirement},
    time::Timestamp,
    version::{RaftId, Version},
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSpec {
    /// Number of finished tasks kept for each slot.
    pub task_history_limit: u32,
    /// Maximum time between two heartbeats. Agents send heartbeats more often if fewer than ten
    /// would fit into a lease.
    pub heartbeat: Duration,
    /// A node that sends no heartbeat for this long is down.
    pub lease: Duration,
    /// A node that is down for less than this keeps its tasks.
    #[serde(
        default = "default_keep_for",
        skip_serializing_if = "is_default_keep_for"
    )]
    pub keep_for: Duration,
    /// Memory limit of services that set none. Zero means no limit.
    pub default_memory_limit_bytes: u64,
    /// Process limit of services that set none. Zero means no limit.
    pub default_pids_limit: u64,
    /// Validity period of node certificates. Nodes renew their certificates well before it expires.
    pub certificate_validity: Duration,
    /// Moves tasks to nodes that join or come back, a few at a time.
    #[serde(default, skip_serializing_if = "is_off")]
    pub auto_rebalance: bool,
    /// Subnets of networks whose spec has none.
    #[serde(default, skip_serializing_if = "AddressPool::is_default")]
    pub address_pool: AddressPool,
    /// New and changed services that break one of these are rejected.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub required: BTreeSet<Practice>,
    /// A gap in `cluster check` is a problem, and a change that opens one is rejected.
    #[serde(default, skip_serializing_if = "is_off")]
    pub must_survive_host_loss: bool,
    /// Data that has no backups, because there is no store for them, is no problem.
    #[serde(default, skip_serializing_if = "is_off")]
    pub are_backups_optional: bool,
    /// Gives each stack that does not decline it a [standby](crate::standby) with this `max_loss`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_max_loss: Option<Duration>,
    #[serde(default, skip_serializing_if = "AsWritten::is_empty")]
    pub as_written: AsWritten,
    /// Default of services that do not choose. It is on in clusters from before this setting.
    #[serde(default = "on", skip_serializing_if = "Clone::clone")]
    pub no_new_privileges: bool,
}

pub(crate) fn on() -> bool {
    true
}

impl ClusterSpec {
    /// Maximum of `task_history_limit`. Longer histories are more than anybody reads.
    pub const TASK_HISTORY_MAX: u32 = 100;
    /// Default of `keep_for`. It covers the restart of a switch, and the migration of a virtual machine.
    pub const KEEP_FOR: Duration = Duration::from_secs(30);

    /// Returns the longest outage after which a node keeps its tasks, or zero if it does not.
    #[must_use]
    pub fn outage_max(&self) -> Duration {
        if self.keep_for.is_zero() {
            Duration::ZERO
        } else {
            self.lease.saturating_add(self.keep_for)
        }
    }

    /// Returns the list of `--require`.
    #[must_use]
    pub fn requirement_names(&self) -> Vec<&'static str> {
        let practices = self.required.iter().copied().map(Requirement::Practice);
        let survival = self
            .must_survive_host_loss
            .then_some(Requirement::SurvivesHostLoss);
        practices.chain(survival).map(Requirement::name).collect()
    }

    /// Replaces that list.
    pub fn require(&mut self, requirements: &BTreeSet<Requirement>) {
        self.required = BTreeSet::new();
        self.must_survive_host_loss = false;
        for requirement in requirements {
            match requirement {
                Requirement::Practice(practice) => _ = self.required.insert(*practice),
                Requirement::SurvivesHostLoss => self.must_survive_host_loss = true,
            }
        }
    }
}

fn default_keep_for() -> Duration {
    ClusterSpec::KEEP_FOR
}

fn is_default_keep_for(span: &Duration) -> bool {
    *span == ClusterSpec::KEEP_FOR
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "what serde calls it with"
)]
fn is_off(setting: &bool) -> bool {
    !*setting
}

impl Default for ClusterSpec {
    fn default() -> Self {
        Self {
            task_history_limit: 5,
            heartbeat: Duration::from_secs(1),
            lease: Duration::from_secs(3),
            keep_for: Self::KEEP_FOR,
            default_memory_limit_bytes: 1 << 30,
            default_pids_limit: 4096,
            // Swarm's default: 90 days.
            certificate_validity: Duration::from_secs(90 * 24 * 60 * 60),
            auto_rebalance: false,
            address_pool: AddressPool::default(),
            required: BTreeSet::new(),
            must_survive_host_loss: false,
            are_backups_optional: false,
            standby_max_loss: None,
            as_written: AsWritten::default(),
            no_new_privileges: false,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: ClusterId,
    pub version: Version,
    pub created_at: Timestamp,
    pub spec: ClusterSpec,
    /// Raft id of the next manager.
    pub next_raft_id: RaftId,
    /// The lease before the last change that shortened it.
    pub former_lease: Option<FormerLease>,
    /// Increases when the cluster is recovered or restored. Managers of an earlier incarnation are
    /// rejected.
    pub incarnation: u64,
    /// The key that unlocks managers after a start, encrypted with the cluster key. `None` if they
    /// start without it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlock_key: Option<SealedContent>,
}

/// A lease that agents got before a change. Agents that have not received the change still rely on
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerLease {
    pub lease: Duration,
    pub changed_at: Timestamp,
}
