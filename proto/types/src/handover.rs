//! Whether a task stops before its successor starts, and why.
//!
//! The planner orders the tasks of a slot by this rule, and the plan of a deployment explains it to the user.

use crate::{isolation::OnIsolation, rollout::UpdateOrder, service::ServiceSpec, task::Template};

/// The reason why the old task of a slot stops before the new one starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopFirstCause<'a> {
    /// The update order asks for it.
    Order,
    /// The service must never run twice.
    Isolation,
    /// Both tasks would open the same ports of the node.
    HostPorts,
    /// Most devices can be opened once.
    Devices,
    /// Both tasks would open the same ports in the network of the sidecar's owner.
    Sidecar,
    /// Both tasks would write to this volume or path.
    Writes(&'a str),
}

impl Template {
    /// Returns the reason why two tasks of one slot cannot run at the same time, if there is one.
    #[must_use]
    pub fn stop_first_cause(&self) -> Option<StopFirstCause<'_>> {
        let container = &self.spec.container;
        if self.spec.on_isolation == OnIsolation::Stop {
            return Some(StopFirstCause::Isolation);
        }
        if !self.host_ports.is_empty() || container.options.host_network {
            return Some(StopFirstCause::HostPorts);
        }
        if !container.options.privileges.devices.is_empty() {
            return Some(StopFirstCause::Devices);
        }
        if container.options.network_of.is_some() {
            return Some(StopFirstCause::Sidecar);
        }
        let written = container.mounts.iter().find(|mount| mount.is_exclusive())?;
        let name = written.data_source().unwrap_or(&written.target);
        Some(StopFirstCause::Writes(name))
    }
}

impl ServiceSpec {
    /// Returns the order that applies if `requested` is asked for. A writer has one task on its data, unless it
    /// declares that it shares the data.
    #[must_use]
    pub fn effective_order(&self, requested: UpdateOrder) -> UpdateOrder {
        let is_start_first = requested == UpdateOrder::StartFirst;
        if is_start_first && !self.shares_data() && !self.written_data().is_empty() {
            UpdateOrder::Auto
        } else {
            requested
        }
    }
}

/// Returns the reason why a rollout with this effective order stops a task of `old` before it starts one of `next`.
#[must_use]
pub fn stop_first_cause<'a>(
    order: UpdateOrder,
    next: &'a Template,
    old: &'a Template,
) -> Option<StopFirstCause<'a>> {
    let of_templates = next.stop_first_cause().or_else(|| old.stop_first_cause());
    match order {
        UpdateOrder::StopFirst => of_templates.or(Some(StopFirstCause::Order)),
        UpdateOrder::Auto => of_templates,
        UpdateOrder::StartFirst => {
            let settings = [next.spec.on_isolation, old.spec.on_isolation];
            let must_run_once = settings.contains(&OnIsolation::Stop);
            must_run_once.then_some(StopFirstCause::Isolation)
        }
    }
}
