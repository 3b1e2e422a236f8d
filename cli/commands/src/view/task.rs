//! A task together with what the leader adds to it, such as whether its node is down. The details of why it waits
//! arrive only as a message.

use muster_proto::v1;
use muster_types::{
    endpoint::PortConfig,
    network::NetworkAddress,
    task::{Slot, TaskSpec, TaskStatus},
    task_state::DesiredState,
    time::Timestamp,
    waiting::{WaitingOn, WaitingReason},
};

use super::{network::read_addresses, service::read_ports};
use crate::{
    error::Error,
    format::text::one_line,
    response::{read, required},
};

#[derive(Clone, Debug)]
pub struct TaskView {
    pub id: String,
    pub version: u64,
    pub created_at: Timestamp,
    pub service_id: String,
    pub service_name: String,
    pub slot: Slot,
    pub template_version: u64,
    pub spec: TaskSpec,
    pub host_ports: Vec<PortConfig>,
    /// Address in each network of `spec`, in the same order. Empty until the task has a node.
    pub addresses: Vec<NetworkAddress>,
    pub node_id: Option<String>,
    pub desired: DesiredState,
    pub status: TaskStatus,
    pub start_after: Option<Timestamp>,
    /// Reason why the task has no node or is not released, in the planner's own words.
    pub waiting: Option<String>,
    /// The same reason as a value.
    pub waiting_reason: Option<WaitingReason>,
    /// End of the wait, if it is known.
    pub waiting_until: Option<Timestamp>,
    /// Number of failures in a row before this attempt.
    pub failures: u32,
    /// Node on which the slot's next task starts before this one stops.
    pub moves_to: Option<String>,
    /// The lease of its node has expired.
    pub node_is_down: bool,
    pub is_of_job: bool,
    /// The name, ports and routes of its service lead to it.
    pub is_primary: bool,
    /// Hostname of its node, if that node has left the cluster.
    pub node_hostname: Option<String>,
}

/// Text for a task whose node is down.
const LOST: &str = "its node is down, so it is not known whether it still runs";

impl TaskView {
    /// Returns text such as `web.3`, or `web.<node id>` in a global service.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}.{}", self.service_name, self.slot)
    }

    /// Returns true if the task has not finished and should run, either immediately or once released.
    #[must_use]
    pub fn is_active(&self) -> bool {
        match self.desired {
            DesiredState::Ready | DesiredState::Running => !self.status.state.is_final(),
            DesiredState::Shutdown | DesiredState::Remove => false,
        }
    }

    /// Returns true if the node is down and the task had not finished when the node was last
    /// seen.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.node_is_down && !self.status.state.is_final()
    }

    /// Returns the reason why no node runs the task.
    #[must_use]
    pub fn pending_reason(&self) -> &str {
        let lost = if self.is_lost() { LOST } else { "" };
        self.waiting.as_deref().unwrap_or(lost)
    }

    /// Returns true if the task failed and another attempt follows after a wait. A task whose
    /// restarts are used up has no further attempt.
    #[must_use]
    pub fn is_followed(&self) -> bool {
        let is_used_up = self.waiting_reason == Some(WaitingReason::RestartsUsedUp);
        self.status.state.is_failure() && self.waiting.is_some() && !is_used_up
    }

    /// Returns the number of failures in a row. This task's own failure counts if another attempt
    /// follows.
    #[must_use]
    pub fn failures_in_a_row(&self) -> u32 {
        self.failures.saturating_add(u32::from(self.is_followed()))
    }

    /// Returns what the checks of a running task add to its state.
    #[must_use]
    pub fn mark(&self) -> Option<&'static str> {
        match (
            self.is_primary,
            self.status.checks.is_unready && self.is_active(),
        ) {
            (true, true) => Some("primary, not ready"),
            (true, false) => Some("primary"),
            (false, true) => Some("not ready"),
            (false, false) => None,
        }
    }

    /// Describes how a task finished.
    #[must_use]
    pub fn how_it_went(&self) -> &'static str {
        if self.status.state.is_failure() {
            "failed"
        } else {
            "ended"
        }
    }

    /// Returns the most detailed text about the task's failure.
    #[must_use]
    pub fn failure(&self) -> &str {
        self.status.error.as_deref().unwrap_or(&self.status.message)
    }

    /// Returns the error or the pending reason, like docker's ERROR column.
    #[must_use]
    pub fn problem(&self) -> Option<&str> {
        let waiting = self.waiting.as_deref().filter(|_| self.is_active());
        if self.is_lost() {
            waiting.or(Some(LOST))
        } else {
            self.error().or(waiting)
        }
    }

    /// Returns the same text for people who read it at `now`, with durations instead of times.
    #[must_use]
    pub fn problem_at(&self, now: Timestamp) -> Option<String> {
        let waits = self.is_active() && (self.is_lost() || self.error().is_none());
        let timed = self
            .waiting_reason
            .zip(self.waiting_until)
            .filter(|_| waits);
        let message = timed.and_then(|(reason, until)| reason.describe_at(now, until));
        message.or_else(|| self.problem().map(str::to_owned))
    }

    /// Returns what the node has to say about a task that runs well.
    #[must_use]
    pub fn warning(&self) -> Option<&str> {
        let message = self.status.message.as_str();
        message.starts_with(TaskStatus::WARNING).then_some(message)
    }

    fn error(&self) -> Option<&str> {
        self.status
            .error
            .as_deref()
            .filter(|error| !error.is_empty())
    }
}

impl TryFrom<v1::Task> for TaskView {
    type Error = Error;

    fn try_from(task: v1::Task) -> Result<Self, Error> {
        let desired = read("a task's desired state", task.desired())?;
        let waiting_reason = WaitingReason::try_from(task.waiting_reason()).ok();
        let status: TaskStatus = required("a task's status", task.status)?;
        Ok(Self {
            id: task.id,
            version: task.version,
            created_at: Timestamp::from_millis(task.created_at),
            service_id: task.service_id,
            service_name: task.service_name,
            slot: required("a task's slot", task.slot)?,
            template_version: task.template_version,
            spec: required("a task's spec", task.spec)?,
            host_ports: read_ports(task.host_ports)?,
            addresses: read_addresses(&task.addresses)?,
            node_id: task.node_id,
            desired,
            // The messages may contain output of the container.
            status: TaskStatus {
                message: one_line(&status.message),
                error: status.error.as_deref().map(one_line),
                ..status
            },
            start_after: task.start_after.map(Timestamp::from_millis),
            waiting: match waiting_reason {
                // Managers of version 0.3 send other words for this reason.
                Some(WaitingReason::Turn) => Some(WaitingOn::Turn.to_string()),
                Some(_) | None => task.waiting.as_deref().map(one_line),
            },
            waiting_reason,
            waiting_until: task.waiting_until.map(Timestamp::from_millis),
            failures: task.failures,
            moves_to: task.moves_to,
            node_is_down: task.node_down,
            is_of_job: task.of_job,
            is_primary: task.is_primary,
            node_hostname: task.node_hostname.as_deref().map(one_line),
        })
    }
}
