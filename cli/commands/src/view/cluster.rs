//! The cluster as JSON, with the structure of `docker swarm` for everything that both have.

use muster_docker::nanos;
use serde_json::{Value, json};

use crate::object::Cluster;

#[must_use]
pub fn cluster(cluster: &Cluster) -> Value {
    let spec = &cluster.spec;
    json!({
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
    })
}
