//! A service as the daemon reports it.

use muster_proto::v1;
use muster_types::{
    endpoint::{ClosedPort, PortConfig},
    progress::EarlierRollout,
    resources::Limits,
    rollout::{PauseReason, RolloutState},
    service::ServiceSpec,
    task::{Evidence, Slot},
    time::Timestamp,
};

use super::{all, network::Address, read, required, unreadable};
use crate::{error::Error, format::text::one_line};

#[derive(Clone, Debug)]
pub struct Service {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    pub spec: ServiceSpec,
    pub previous: Option<ServiceSpec>,
    /// Ports as allocated.
    pub ports: Vec<PortConfig>,
    /// Address of the service in each of its networks. Empty if its name leads to its tasks.
    pub virtual_addresses: Vec<Address>,
    pub template_version: u64,
    pub rollout: Option<Rollout>,
    /// Set for jobs only.
    pub run: Option<JobRun>,
    /// Limits of the service's tasks, including the cluster's defaults. `None` if the response does
    /// not contain them.
    pub limits: Option<Limits>,
    pub closed_ports: Vec<ClosedOn>,
}

/// The latest run of a job.
#[derive(Clone, Copy, Debug)]
pub struct JobRun {
    /// Number that identifies the run. It grows from run to run.
    pub number: u64,
    pub started_at: Timestamp,
    /// Tasks that succeeded.
    pub completed: u32,
    /// Tasks that failed and are not tried again.
    pub failed: u32,
}

impl From<v1::JobRun> for JobRun {
    fn from(run: v1::JobRun) -> Self {
        Self {
            number: run.since,
            started_at: Timestamp::from_millis(run.started_at),
            completed: run.completed,
            failed: run.failed,
        }
    }
}

/// Progress of the last change of the template.
#[derive(Clone, Debug)]
pub struct Rollout {
    pub state: RolloutState,
    pub target: u64,
    pub started_at: Timestamp,
    pub progressed_at: Timestamp,
    pub completed_at: Option<Timestamp>,
    pub done: usize,
    pub failed: usize,
    pub failures: Vec<Failure>,
    pub message: String,
    /// The canaries work, and the rollout waits for their promotion.
    pub awaits_promotion: bool,
}

/// A task that failed during a rollout, and its evidence.
#[derive(Clone, Debug)]
pub struct Failure {
    pub task_id: String,
    pub slot: Slot,
    pub node_id: Option<String>,
    pub at: Timestamp,
    pub error: String,
    pub exit_code: Option<i32>,
    pub evidence: Option<Evidence>,
}

impl Service {
    /// Returns the rollout if the analysis of its canaries has ended without a verdict.
    #[must_use]
    pub fn undecided_canaries(&self) -> Option<&Rollout> {
        self.spec.update.analysis?;
        self.rollout
            .as_ref()
            .filter(|rollout| rollout.awaits_promotion)
    }
}

impl Rollout {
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
            |message, Failure { slot, error, .. }| {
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

/// A published port of a service that is closed on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedOn {
    pub port: ClosedPort,
    pub node_id: String,
    pub node_name: String,
}

impl TryFrom<v1::ClosedPortOnNode> for ClosedOn {
    type Error = Error;

    fn try_from(closed: v1::ClosedPortOnNode) -> Result<Self, Error> {
        Ok(Self {
            port: required("a closed port", closed.port)?,
            node_id: closed.node_id,
            node_name: one_line(&closed.node_name),
        })
    }
}

impl TryFrom<v1::Service> for Service {
    type Error = Error;

    fn try_from(service: v1::Service) -> Result<Self, Error> {
        Ok(Self {
            id: service.id,
            version: service.version,
            created_at: Timestamp::from_millis(service.created_at),
            updated_at: Timestamp::from_millis(service.updated_at),
            spec: required("a service's spec", service.spec)?,
            previous: service.previous_spec.map(read_spec).transpose()?,
            ports: ports(service.ports)?,
            virtual_addresses: all(service.virtual_addresses)?,
            template_version: service.template_version,
            rollout: service.rollout.map(Rollout::try_from).transpose()?,
            run: service.run.map(JobRun::from),
            limits: None,
            closed_ports: Vec::new(),
        })
    }
}

pub fn read_spec(spec: v1::ServiceSpec) -> Result<ServiceSpec, Error> {
    read("a service's spec", spec)
}

pub(crate) fn ports(ports: Vec<v1::PortConfig>) -> Result<Vec<PortConfig>, Error> {
    ports.into_iter().map(|port| read("a port", port)).collect()
}

impl TryFrom<v1::Rollout> for Rollout {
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
            failures: all(rollout.failures)?,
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

impl TryFrom<v1::RolloutFailure> for Failure {
    type Error = Error;

    fn try_from(failure: v1::RolloutFailure) -> Result<Self, Error> {
        Ok(Self {
            task_id: failure.task_id,
            slot: required("a failure's slot", failure.slot)?,
            node_id: failure.node_id,
            at: Timestamp::from_millis(failure.at),
            error: one_line(&failure.error),
            exit_code: failure.exit_code,
            evidence: failure.evidence.map(Evidence::from),
        })
    }
}
