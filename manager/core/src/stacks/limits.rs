//! Notes on the limits that a deployment adds or lifts.
//!
//! A plan has a note if a port closes or opens at some addresses, and if the cluster's default memory limit begins to
//! apply to a service.

use std::collections::BTreeMap;

use muster_types::service::ServiceSpec;

use super::PlanNote;
use crate::{admission::change::PlannedChange, assign, state::State};

pub(super) fn notes(state: &State, changes: &[PlannedChange]) -> Vec<PlanNote> {
    let mut notes = Vec::new();
    let mut unlimited = BTreeMap::<u64, Vec<String>>::new();
    let has_limit = |spec: &ServiceSpec| spec.task.resources.limits.memory_bytes > 0;
    let mut specs = changes.iter().filter_map(|change| change.after.as_deref());
    let is_project = specs.any(ServiceSpec::is_of_project);
    for change in changes {
        let Some(after) = change.after.as_deref() else {
            continue;
        };
        let before = change.before.as_deref();
        if let Some(before) = before {
            notes.extend(port_notes(before, after));
        }
        if let Some(cluster) = state.cluster()
            && !is_project
            && !has_limit(after)
            && before.is_none_or(has_limit)
        {
            let bytes = assign::limits_of_task(&cluster.spec, &after.task).memory_bytes;
            unlimited.entry(bytes).or_default().push(after.name.clone());
        }
    }
    let unlimited = unlimited.into_iter().filter(|(bytes, _)| *bytes > 0);
    notes.extend(
        unlimited.map(|(bytes, services)| PlanNote::DefaultMemoryLimit { services, bytes }),
    );
    notes
}

/// Returns a note for each port that changes between all addresses and only some.
fn port_notes(before: &ServiceSpec, after: &ServiceSpec) -> Vec<PlanNote> {
    let former = addresses_by_port(before);
    let is_wildcard = |addresses: &str| matches!(addresses, "" | "0.0.0.0");
    let mut notes = Vec::new();
    for (port, addresses) in addresses_by_port(after) {
        let Some(former_addresses) = former.get(&port) else {
            continue;
        };
        let old = former_addresses.join(" and ");
        let new = addresses.join(" and ");
        let service = after.name.clone();
        if is_wildcard(&old) && !is_wildcard(&new) {
            notes.push(PlanNote::PortCloses {
                service,
                port,
                addresses: new,
            });
        } else if is_wildcard(&new) && !old.is_empty() && old != new {
            notes.push(PlanNote::PortOpens {
                service,
                port,
                addresses: old,
            });
        }
    }
    notes
}

/// Returns the addresses of each port. A port at all addresses has none.
fn addresses_by_port(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    let mut by_port: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for port in &spec.endpoint.ports {
        let name = match port.published {
            0 => format!("{}/{} in the container", port.target, port.protocol),
            published => format!("{published}/{}", port.protocol),
        };
        let address = port
            .host_ip
            .filter(|ip| ip.is_ipv4() || !ip.is_unspecified());
        by_port
            .entry(name)
            .or_default()
            .extend(address.map(|ip| ip.to_string()));
    }
    by_port
}
