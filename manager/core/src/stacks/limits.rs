//! Notes of a plan on limits that begin or end with it: the addresses of ports, and the cluster's default memory limit.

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
        let (before, Some(after)) = (change.before.as_deref(), change.after.as_deref()) else {
            continue;
        };
        notes.extend(before.into_iter().flat_map(|before| ports(before, after)));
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

fn ports(before: &ServiceSpec, after: &ServiceSpec) -> Vec<PlanNote> {
    let former = addresses(before);
    let is_wide = |addresses: &str| matches!(addresses, "" | "0.0.0.0");
    let note = |(port, now): (String, Vec<String>)| {
        let service = after.name.clone();
        let earlier = former.get(&port)?;
        match (earlier.join(" and "), now.join(" and ")) {
            (earlier, addresses) if is_wide(&earlier) && !is_wide(&addresses) => {
                Some(PlanNote::PortCloses {
                    service,
                    port,
                    addresses,
                })
            }
            (addresses, now) if is_wide(&now) && !addresses.is_empty() && addresses != now => {
                Some(PlanNote::PortOpens {
                    service,
                    port,
                    addresses,
                })
            }
            (_, _) => None,
        }
    };
    addresses(after).into_iter().filter_map(note).collect()
}

/// Returns the addresses of each port. A port at all addresses has none.
fn addresses(spec: &ServiceSpec) -> BTreeMap<String, Vec<String>> {
    let mut all: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for port in &spec.endpoint.ports {
        let name = match port.published {
            0 => format!("{}/{} in the container", port.target, port.protocol),
            published => format!("{published}/{}", port.protocol),
        };
        let address = port
            .host_ip
            .filter(|ip| ip.is_ipv4() || !ip.is_unspecified());
        all.entry(name)
            .or_default()
            .extend(address.map(|ip| ip.to_string()));
    }
    all
}
