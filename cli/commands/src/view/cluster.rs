//! The cluster's settings and counts. Its JSON has the structure of `docker swarm` for everything that both have.

use muster_docker::nanos;
use muster_proto::v1;
use muster_types::{cluster::ClusterSpec, time::Timestamp};
use serde_json::{Value, json};

use crate::{error::Error, response::required};

#[derive(Clone, Debug)]
pub struct ClusterSummary {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub incarnation: u64,
    pub spec: ClusterSpec,
    pub managers: u32,
    pub nodes: u32,
    pub services: u32,
    pub tasks_running: u32,
    pub locks_managers: bool,
}

impl TryFrom<v1::GetClusterResponse> for ClusterSummary {
    type Error = Error;

    fn try_from(response: v1::GetClusterResponse) -> Result<Self, Error> {
        Ok(Self {
            id: response.id,
            version: response.version,
            created_at: Timestamp::from_millis(response.created_at),
            incarnation: response.incarnation,
            spec: required("the cluster's settings", response.spec)?,
            managers: response.managers,
            nodes: response.nodes,
            services: response.services,
            tasks_running: response.tasks_running,
            locks_managers: response.locks_managers,
        })
    }
}

/// Returns the JSON of `inspect`.
#[must_use]
pub fn cluster(cluster: &ClusterSummary) -> Value {
    let spec = &cluster.spec;
    let mut shown = json!({
        "ID": cluster.id,
        "Version": {"Index": cluster.version},
        "CreatedAt": cluster.created_at.to_string(),
        "Incarnation": cluster.incarnation,
        "Spec": {
            "Orchestration": {
                "TaskHistoryRetentionLimit": spec.task_history_limit,
                "AutoRebalance": spec.auto_rebalance,
            },
            "Dispatcher": {
                "HeartbeatPeriod": nanos(spec.heartbeat),
                "Lease": nanos(spec.lease),
                "KeepFor": nanos(spec.keep_for),
            },
            "CAConfig": {"NodeCertExpiry": nanos(spec.certificate_validity)},
            "TaskDefaults": {
                "MemoryBytes": spec.default_memory_limit_bytes,
                "Pids": spec.default_pids_limit,
                "NoNewPrivileges": spec.no_new_privileges,
            },
            "EncryptionConfig": {"AutoLockManagers": cluster.locks_managers},
            "RequiredPractices": spec.requirement_names(),
            "BackupsOptional": spec.are_backups_optional,
        },
        "DefaultAddrPool": [spec.address_pool.range.to_string()],
        "SubnetSize": spec.address_pool.prefix,
        "Managers": cluster.managers,
        "Nodes": cluster.nodes,
        "Services": cluster.services,
        "TasksRunning": cluster.tasks_running,
    });
    if let Some(max_loss) = spec.standby_max_loss {
        shown["Spec"]["Standby"] = json!({"MaxLoss": nanos(max_loss)});
    }
    shown
}
