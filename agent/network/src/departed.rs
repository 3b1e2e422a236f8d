//! Keeps the addresses of tasks that are gone in the view for a while.
//!
//! Proxies such as Traefik learn the addresses of tasks by polling, and pools keep connections open. If nobody
//! had such an address, its clients would hang. This host takes it instead: new connections go to a ready task
//! of the same service, and old ones are reset. Idle connections to a lost host stay for the task's `keep_for`.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use muster_types::{
    id::{NetworkId, NodeId, ServiceId},
    members::MemberRole,
    network::{NetworkService, NetworkTask, Presence},
};
use tokio::time::Instant;

use crate::View;

/// Time for which an address stays. Traefik polls every 15 s, and the JVM caches names for 30 s.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// Maximum number of kept addresses. Each is an address of a bridge.
const ADDRESSES_MAX: usize = 1_024;

type Tasks<T> = BTreeMap<(NetworkId, Ipv4Addr), T>;

#[derive(Debug, Default)]
pub(crate) struct DepartedTasks {
    /// The tasks of the last view.
    listed: Tasks<(ServiceId, NetworkTask)>,
    gone: Tasks<(ServiceId, NetworkTask, Instant)>,
    lost_since: BTreeMap<NodeId, Instant>,
}

impl DepartedTasks {
    /// Returns the view with the tasks that are gone. These include the tasks of `lost` nodes.
    pub(crate) fn complete(&mut self, view: &View, lost: &BTreeSet<NodeId>, now: Instant) -> View {
        let listed = view.services.iter().flat_map(|service| {
            let tasks = service.tasks.iter();
            tasks.map(|task| {
                (
                    (service.network_id, task.address),
                    (service.service_id, task.clone()),
                )
            })
        });
        for (key, (service, task)) in std::mem::replace(&mut self.listed, listed.collect()) {
            if !self.listed.contains_key(&key) && self.gone.len() < ADDRESSES_MAX {
                self.gone.insert(key, (service, task, now));
            }
        }
        let taken = taken_addresses(view);
        self.gone.retain(|(network, address), (_, _, since)| {
            let is_joined = view.networks.iter().any(|joined| joined.id == *network);
            is_joined && !taken.contains(address) && now < *since + KEPT_FOR
        });
        let key = |service: &NetworkService| (service.network_id, service.service_id);
        let mut services: BTreeMap<_, _> = view
            .services
            .iter()
            .map(|one| (key(one), one.clone()))
            .collect();
        let listed = services.values_mut().flat_map(|service| &mut service.tasks);
        let before = std::mem::take(&mut self.lost_since);
        for task in listed {
            let since = before.get(&task.node_id).copied();
            if task.presence == Presence::NodeDown && lost.contains(&task.node_id) {
                let since = *self
                    .lost_since
                    .entry(task.node_id)
                    .or_insert(since.unwrap_or(now));
                mark_gone(task, task.keep_for.saturating_sub(now - since));
            } else if since.is_some() {
                // Its connections stay protected while this host gives the address back.
                task.keep_for = KEPT_FOR;
            }
        }
        for (&(network_id, _), (service_id, task, _)) in &self.gone {
            let service = services
                .entry((network_id, *service_id))
                .or_insert_with(|| NetworkService {
                    network_id,
                    service_id: *service_id,
                    names: Vec::new(),
                    virtual_address: None,
                    stack: String::new(),
                    tasks: Vec::new(),
                    member_names: Vec::new(),
                    has_fixed_address: false,
                    awaits_successor: false,
                });
            let mut task = task.clone();
            mark_gone(&mut task, Duration::ZERO);
            service.tasks.push(task);
        }
        View {
            node_id: view.node_id,
            networks: view.networks.clone(),
            services: services.into_values().collect(),
            tasks: view.tasks.clone(),
        }
    }
}

fn mark_gone(task: &mut NetworkTask, keep_for: Duration) {
    task.is_ready = false;
    task.presence = Presence::Gone;
    task.keep_for = keep_for;
    task.role = task.role.map(|_| MemberRole::Unready);
}

/// Returns the addresses that have a holder. No two networks have the same address.
fn taken_addresses(view: &View) -> BTreeSet<Ipv4Addr> {
    let of_services = view.services.iter().flat_map(|service| {
        let tasks = service.tasks.iter().map(|task| task.address);
        tasks.chain(service.virtual_address)
    });
    let of_nodes = view.networks.iter().flat_map(|network| {
        let peers = network.peers.iter().map(|peer| peer.gateway);
        peers.chain([network.gateway])
    });
    let local = view.tasks.iter().filter(|task| !task.is_leaving);
    let local = local.flat_map(|task| &task.addresses).map(|at| at.address);
    of_services.chain(of_nodes).chain(local).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::fixture;

    #[test]
    fn idle_connections_wait_for_a_lost_host_for_a_limited_time() {
        let mut departed = DepartedTasks::default();
        let began = Instant::now();
        let mut view = fixture::view();
        view.services = vec![fixture::service(1, &["web"], None, &["10.0.0.5"])];
        let task = &mut view.services[0].tasks[0];
        task.presence = Presence::NodeDown;
        task.keep_for = Duration::from_secs(30);
        let node = task.node_id;
        let mut left = |lost: &[NodeId], seconds| {
            let lost = lost.iter().copied().collect();
            let completed = departed.complete(&view, &lost, began + Duration::from_secs(seconds));
            completed.services[0].tasks[0].keep_for.as_secs()
        };
        assert_eq!([0, 20, 31].map(|at| left(&[node], at)), [30, 10, 0]);
        left(&[], 40);
        assert_eq!(left(&[node], 50), 30);
    }

    #[test]
    fn a_kept_address_is_released_when_a_task_receives_it() {
        let mut departed = DepartedTasks::default();
        let now = Instant::now();
        let mut kept = |addresses: &[&str]| {
            let mut view = fixture::view();
            view.networks = vec![fixture::network(1, "10.0.0.1")];
            view.services = vec![fixture::service(1, &["web"], None, addresses)];
            let completed = departed.complete(&view, &BTreeSet::new(), now);
            let tasks = completed.services[0].tasks.iter();
            tasks.filter(|task| task.presence == Presence::Gone).count()
        };
        assert_eq!(kept(&["10.0.0.5"]), 0);
        assert_eq!(kept(&[]), 1);
        assert_eq!(kept(&["10.0.0.5"]), 0);
    }
}
