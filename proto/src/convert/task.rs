//! Tasks: spec, slot and status in both directions, and the task object to the wire.

use muster_types::{
    members::CheckResults,
    resources::ResourceRequirements,
    restart::RestartPolicy,
    task::{Evidence, Slot, Task, TaskSpec, TaskStatus},
    waiting::{WaitingOn, WaitingReason},
};

use super::{ConvertError, Result, field};
use crate::v1::{self, slot};

impl From<&TaskSpec> for v1::TaskSpec {
    fn from(domain: &TaskSpec) -> Self {
        let TaskSpec {
            container,
            resources,
            restart,
            placement,
            force_update,
            on_isolation,
            networks,
            has_compose_semantics,
        } = domain;
        Self {
            container: Some((container).into()),
            limits: Some((&resources.limits).into()),
            reservations: Some((&resources.reservations).into()),
            restart: Some((restart).into()),
            placement: Some((placement).into()),
            force_update: *force_update,
            is_lenient: *has_compose_semantics,
            on_isolation: v1::OnIsolation::from(*on_isolation).into(),
            networks: networks.iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::TaskSpec> for TaskSpec {
    type Error = ConvertError;
    fn try_from(wire: v1::TaskSpec) -> Result<Self> {
        Ok(Self {
            container: field::required("container", wire.container)?,
            resources: ResourceRequirements {
                limits: field::required("limits", wire.limits)?,
                reservations: field::required("reservations", wire.reservations)?,
            },
            restart: field::required("restart", wire.restart)?,
            placement: field::required("placement", wire.placement)?,
            force_update: wire.force_update,
            has_compose_semantics: wire.is_lenient,
            on_isolation: field::choice::<v1::OnIsolation, _>("on_isolation", wire.on_isolation)?,
            networks: wire.networks.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<&RestartPolicy> for v1::RestartPolicy {
    fn from(domain: &RestartPolicy) -> Self {
        Self {
            condition: v1::RestartCondition::from(domain.condition).into(),
            delay_ms: domain.delay.map(field::to_millis),
            max_attempts: domain.max_attempts,
            window_ms: field::to_millis(domain.window),
        }
    }
}

impl TryFrom<v1::RestartPolicy> for RestartPolicy {
    type Error = ConvertError;
    fn try_from(wire: v1::RestartPolicy) -> Result<Self> {
        Ok(Self {
            condition: field::choice::<v1::RestartCondition, _>("condition", wire.condition)?,
            delay: wire
                .delay_ms
                .map(|millis| field::duration("delay_ms", millis))
                .transpose()?,
            max_attempts: wire.max_attempts,
            window: field::duration("window_ms", wire.window_ms)?,
        })
    }
}

impl From<&Slot> for v1::Slot {
    fn from(domain: &Slot) -> Self {
        let slot = match domain {
            Slot::Number(number) => slot::Slot::Number(*number),
            Slot::Node(node) => slot::Slot::NodeId(node.to_string()),
        };
        Self { slot: Some(slot) }
    }
}

impl TryFrom<v1::Slot> for Slot {
    type Error = ConvertError;
    fn try_from(wire: v1::Slot) -> Result<Self> {
        Ok(match field::present("slot", wire.slot)? {
            slot::Slot::Number(number) => Slot::Number(number),
            slot::Slot::NodeId(node) => Slot::Node(field::id("node_id", &node)?),
        })
    }
}

impl From<&Evidence> for v1::Evidence {
    fn from(domain: &Evidence) -> Self {
        Self {
            log_tail: domain.log_tail.clone(),
            health: domain.health.clone(),
            oom_killed: domain.oom_killed,
        }
    }
}

impl From<v1::Evidence> for Evidence {
    fn from(wire: v1::Evidence) -> Self {
        Self {
            log_tail: wire.log_tail,
            health: wire.health,
            oom_killed: wire.oom_killed,
        }
    }
}

impl From<&TaskStatus> for v1::TaskStatus {
    fn from(domain: &TaskStatus) -> Self {
        Self {
            state: v1::TaskState::from(domain.state).into(),
            at: domain.at.millis(),
            running_at: domain.running_at.map(|at| at.millis()),
            message: domain.message.clone(),
            error: domain.error.clone(),
            exit_code: domain.exit_code,
            container_id: domain.container_id.clone(),
            address: domain.address.map(|address| address.to_string()),
            evidence: domain.evidence.as_deref().map(Into::into),
            removed: domain.removed,
            is_unready: domain.checks.is_unready,
            primary_since: domain.checks.primary_since.map(|at| at.millis()),
        }
    }
}

impl TryFrom<v1::TaskStatus> for TaskStatus {
    type Error = ConvertError;
    fn try_from(wire: v1::TaskStatus) -> Result<Self> {
        let address = wire
            .address
            .map(|address| field::text("address", &address, "an IP address"))
            .transpose()?;
        Ok(Self {
            state: field::choice::<v1::TaskState, _>("state", wire.state)?,
            at: field::timestamp("at", wire.at)?,
            running_at: wire
                .running_at
                .map(|at| field::timestamp("running_at", at))
                .transpose()?,
            message: wire.message,
            error: wire.error,
            exit_code: wire.exit_code,
            container_id: wire.container_id,
            address,
            evidence: wire.evidence.map(|evidence| Box::new(evidence.into())),
            removed: wire.removed,
            checks: CheckResults {
                is_unready: wire.is_unready,
                is_superseded: false,
                primary_since: wire
                    .primary_since
                    .map(|at| field::timestamp("primary_since", at))
                    .transpose()?,
            },
        })
    }
}

impl From<&Task> for v1::Task {
    fn from(domain: &Task) -> Self {
        Self {
            id: domain.id.to_string(),
            version: domain.version.0,
            created_at: domain.created_at.millis(),
            service_id: domain.service_id.to_string(),
            service_name: domain.service_name.clone(),
            slot: Some((&domain.slot).into()),
            template_version: domain.template_version.0,
            spec: Some((&domain.template.spec).into()),
            host_ports: domain.template.host_ports.iter().map(Into::into).collect(),
            node_id: domain.node_id.map(|id| id.to_string()),
            fence: domain.fence.0,
            desired: v1::DesiredState::from(domain.desired).into(),
            status: Some((&domain.status).into()),
            start_after: domain.start_after.map(|at| at.millis()),
            waiting: domain.waiting.as_ref().map(waiting_text),
            failures: domain.restarts.failures,
            moves_to: domain.moves_to.map(|id| id.to_string()),
            waiting_reason: domain
                .waiting
                .as_ref()
                .map_or(v1::WaitingReason::Unspecified, |on| on.reason().into())
                .into(),
            node_down: false,
            of_job: false,
            is_primary: false,
            node_hostname: domain.node_hostname.clone(),
            waiting_until: domain
                .waiting
                .as_ref()
                .and_then(|on| Some(on.until()?.millis())),
            addresses: domain.addresses.iter().map(Into::into).collect(),
        }
    }
}

/// Returns the reason as a string. Clients of the first release compare the string for
/// [`WaitingReason::Turn`] with their own copy. Newer clients use `waiting_reason`.
fn waiting_text(waiting: &WaitingOn) -> String {
    match waiting.reason() {
        WaitingReason::Turn => {
            "it moves to another node once others of the service have".to_owned()
        }
        WaitingReason::NoSuitableNode
        | WaitingReason::NoNodes
        | WaitingReason::RestartDelay
        | WaitingReason::Predecessor
        | WaitingReason::RestartsUsedUp
        | WaitingReason::Isolation
        | WaitingReason::Outage
        | WaitingReason::Volume
        | WaitingReason::Budget
        | WaitingReason::NoAddress => waiting.to_string(),
    }
}
