//! A service as JSON.

use muster_types::endpoint::ClosedReason;
use serde_json::{Value, json};

use super::spec::{endpoint, limits, ports, set, spec};
use crate::object::{
    Service,
    network::Address,
    service::{ClosedOn, Failure, JobRun, Rollout},
};

#[must_use]
pub fn service(service: &Service) -> Value {
    json!({
        "ID": service.id,
        "Version": {"Index": service.version},
        "CreatedAt": service.created_at.to_string(),
        "UpdatedAt": service.updated_at.to_string(),
        "Spec": spec(&service.spec),
        "PreviousSpec": service.previous.as_ref().map(spec),
        "Endpoint": {
            "Spec": endpoint(&service.spec.endpoint),
            "Ports": ports(&service.ports),
            "VirtualIPs": set(service.virtual_addresses.iter().map(address).collect::<Vec<_>>()),
            "ClosedPorts": set(service.closed_ports.iter().map(closed_port).collect::<Vec<_>>()),
        },
        "EffectiveLimits": service.limits.as_ref().map(limits),
        "UpdateStatus": service.rollout.as_ref().map(update_status),
        "JobStatus": set(service.run.as_ref().map(job_status)),
    })
}

fn job_status(run: &JobRun) -> Value {
    json!({
        "JobIteration": {"Index": run.number},
        "LastExecution": run.started_at.to_string(),
        "Completed": run.completed,
        "Failed": run.failed,
    })
}

fn address(
    Address {
        network_id,
        address,
    }: &Address,
) -> Value {
    json!({"NetworkID": network_id, "Addr": address.to_string()})
}

/// Describes an ingress port that one node could not open. Without an error, another process uses
/// the port there.
fn closed_port(
    ClosedOn {
        port,
        node_id,
        node_name,
    }: &ClosedOn,
) -> Value {
    let error = match &port.reason {
        ClosedReason::InUse => None,
        ClosedReason::Other(error) => Some(error),
    };
    json!({
        "Protocol": port.protocol.to_string(),
        "PublishedPort": port.port,
        "NodeID": node_id,
        "NodeName": node_name,
        "Err": error,
    })
}

fn update_status(rollout: &Rollout) -> Value {
    json!({
        "State": rollout.state.as_str(),
        "StartedAt": rollout.started_at.to_string(),
        "CompletedAt": rollout.completed_at.map(|at| at.to_string()),
        "Message": rollout.message,
        "SlotsDone": rollout.done,
        "SlotsFailed": rollout.failed,
        "Failures": rollout.failures.iter().map(failure).collect::<Vec<_>>(),
    })
}

fn failure(failure: &Failure) -> Value {
    let evidence = failure.evidence.as_ref();
    json!({
        "TaskID": failure.task_id,
        "Slot": failure.slot.to_string(),
        "NodeID": failure.node_id,
        "At": failure.at.to_string(),
        "Err": failure.error,
        "ExitCode": failure.exit_code,
        "OOMKilled": evidence.map(|evidence| evidence.oom_killed).filter(|&killed| killed),
        "HealthOutput": evidence.and_then(|evidence| evidence.health.clone()),
        "LogTail": evidence.map(|evidence| evidence.log_tail.clone()).filter(|lines| !lines.is_empty()),
    })
}
