//! A service with its effective limits and closed ports. Its rollout has counts of slots, and none of the planner's
//! state.

use muster_proto::v1;
use muster_types::{
    endpoint::{ClosedReason, PortConfig},
    network::NetworkAddress,
    progress::EarlierRollout,
    resources::Limits,
    rollout::{PauseReason, RolloutFailure, RolloutState},
    service::ServiceSpec,
    task::Evidence,
    time::Timestamp,
};
use serde_json::{Value, json};

use super::{
    closed_ports::ClosedOn,
    network::read_addresses,
    spec::{endpoint, limits, ports, set, spec},
};
use crate::{
    error::Error,
    format::text::one_line,
    response::{read, required, unreadable},
};

#[derive(Clone, Debug)]
pub struct ServiceView {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: ServiceSpec,
    pub previous: Option<ServiceSpec>,
    /// Ports as allocated.
    pub ports: Vec<PortConfig>,
    /// Address of the service in each of its networks. Empty if its name leads to its tasks.
    pub virtual_addresses: Vec<NetworkAddress>,
    pub template_version: u64,
    pub rollout: Option<RolloutView>,
    /// Set for jobs only.
    pub run: Option<v1::JobRun>,
    /// Limits of the service's tasks, including the cluster's defaults. `None` if the response does
    /// not contain them.
    pub limits: Option<Limits>,
    pub closed_ports: Vec<ClosedOn>,
}

/// Progress of the last change of the template.
#[derive(Clone, Debug)]
pub struct RolloutView {
    pub state: RolloutState,
    pub target: u64,
    pub started_at: Timestamp,
    pub progressed_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    pub done: usize,
    pub failed: usize,
    pub failures: Vec<RolloutFailure>,
    pub message: String,
    /// The canaries work, and the rollout waits for their promotion.
    pub awaits_promotion: bool,
}

impl ServiceView {
    /// Returns the rollout if the analysis of its canaries has ended without a verdict.
    #[must_use]
    pub fn undecided_canaries(&self) -> Option<&RolloutView> {
        self.spec.update.analysis?;
        self.rollout
            .as_ref()
            .filter(|rollout| rollout.awaits_promotion)
    }
}

impl RolloutView {
    /// Returns what identifies the rollout to the managers after a further change.
    #[must_use]
    pub fn identity(&self) -> EarlierRollout {
        EarlierRollout {
            started_at: self.started_at,
            was_held: self.state.is_held(),
        }
    }

    /// Returns the message without the first failure, for output that also lists `failures`. A message
    /// in other words is left whole.
    #[must_use]
    pub fn reason(&self, service: &str) -> String {
        self.failures.iter().fold(
            self.message.clone(),
            |message, RolloutFailure { slot, error, .. }| {
                // One error may be the beginning of another.
                let is_boundary = |rest: &str| rest.is_empty() || rest.starts_with("; ");
                match message.split_once(&format!("; first {service}.{slot}: {error}")) {
                    Some((reason, rest)) if is_boundary(rest) => format!("{reason}{rest}"),
                    Some(_) | None => message,
                }
            },
        )
    }
}

impl TryFrom<v1::Service> for ServiceView {
    type Error = Error;

    fn try_from(service: v1::Service) -> Result<Self, Error> {
        Ok(Self {
            id: service.id,
            version: service.version,
            created_at: Timestamp::from_millis(service.created_at),
            updated_at: Timestamp::from_millis(service.updated_at),
            spec: required("a service's spec", service.spec)?,
            previous: service.previous_spec.map(read_spec).transpose()?,
            ports: read_ports(service.ports)?,
            virtual_addresses: read_addresses(&service.virtual_addresses)?,
            template_version: service.template_version,
            rollout: service.rollout.map(RolloutView::try_from).transpose()?,
            run: service.run,
            limits: None,
            closed_ports: Vec::new(),
        })
    }
}

pub fn read_spec(spec: v1::ServiceSpec) -> Result<ServiceSpec, Error> {
    read("a service's spec", spec)
}

pub(crate) fn read_ports(ports: Vec<v1::PortConfig>) -> Result<Vec<PortConfig>, Error> {
    ports.into_iter().map(|port| read("a port", port)).collect()
}

impl TryFrom<v1::Rollout> for RolloutView {
    type Error = Error;

    fn try_from(rollout: v1::Rollout) -> Result<Self, Error> {
        Ok(Self {
            state: rollout_state(&rollout.state)?,
            target: rollout.target,
            started_at: Timestamp::from_millis(rollout.started_at),
            progressed_at: Timestamp::from_millis(rollout.progressed_at),
            completed_at: rollout.completed_at.map(Timestamp::from_millis),
            done: rollout.done.len(),
            failed: rollout.failed.len(),
            failures: rollout
                .failures
                .into_iter()
                .map(read_failure)
                .collect::<Result<_, _>>()?,
            message: one_line(&rollout.message),
            awaits_promotion: rollout.hold.as_deref() == Some(PauseReason::Canary.as_str()),
        })
    }
}

pub(crate) fn rollout_state(text: &str) -> Result<RolloutState, Error> {
    RolloutState::ALL
        .into_iter()
        .find(|state| state.as_str() == text)
        .ok_or_else(|| unreadable("a rollout's state", text))
}

/// Reads a task's failure. The error may contain output of the container, so control characters are replaced.
pub(crate) fn read_failure(failure: v1::RolloutFailure) -> Result<RolloutFailure, Error> {
    let node_id = failure.node_id.as_deref().map(str::parse).transpose();
    Ok(RolloutFailure {
        task_id: failure
            .task_id
            .parse()
            .map_err(|why| unreadable("a failure's task", why))?,
        slot: required("a failure's slot", failure.slot)?,
        node_id: node_id.map_err(|why| unreadable("a failure's node", why))?,
        at: Timestamp::from_millis(failure.at),
        error: one_line(&failure.error),
        exit_code: failure.exit_code,
        evidence: failure.evidence.map(Evidence::from).map(Box::new),
    })
}

/// Returns the JSON of `inspect`.
#[must_use]
pub fn service(service: &ServiceView) -> Value {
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

fn job_status(run: &v1::JobRun) -> Value {
    json!({
        "JobIteration": {"Index": run.since},
        "LastExecution": Timestamp::from_millis(run.started_at).to_string(),
        "Completed": run.completed,
        "Failed": run.failed,
    })
}

fn address(
    NetworkAddress {
        network_id,
        address,
    }: &NetworkAddress,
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

fn update_status(rollout: &RolloutView) -> Value {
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

fn failure(failure: &RolloutFailure) -> Value {
    let evidence = failure.evidence.as_deref();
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
