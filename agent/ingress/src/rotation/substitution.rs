//! Lets a local task serve a client in place of a remote one, as far as [`super::locality`] allows.
//!
//! Such a connection still counts as the remote task's in the search for the least busy backend. That search
//! would otherwise undo the decision. While local tasks are slower, the search counts real connections.

use muster_types::{
    endpoint::Protocol,
    id::{ServiceId, TaskId},
};
use tokio::time::Instant;

use super::{BackendChoice, Destination, Listing, Rotation, Route, locality::RemoteTurn, way};

/// Connections by which a local task may be busier before that counts, for each backend.
const LOAD_TOLERANCE: usize = 2;

/// Published ports count connections and routes count requests, so they have separate keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct LocalityKey {
    pub(super) service_id: ServiceId,
    target: u16,
    is_routed: bool,
}

impl LocalityKey {
    /// Returns `None` for datagrams, whose clients are never kept.
    pub(super) fn of(destination: Destination, route: &Route) -> Option<Self> {
        let is_routed = match destination {
            Destination::Published((Protocol::Udp, _)) => return None,
            Destination::Published((Protocol::Tcp, _)) => false,
            Destination::Routed(..) => true,
        };
        Some(Self {
            service_id: route.service_id,
            target: route.target,
            is_routed,
        })
    }
}

impl Rotation {
    fn locality_key(&self, task: TaskId, target: u16, is_routed: bool) -> Option<LocalityKey> {
        let service_id = self.members.get(&task)?.service?;
        Some(LocalityKey {
            service_id,
            target,
            is_routed,
        })
    }

    /// Returns the count that this node reports to a hop to its task.
    pub(crate) fn own_clients(&self, task: TaskId, target: u16, is_routed: bool) -> u64 {
        self.locality_key(task, target, is_routed)
            .and_then(|key| self.localities.get(&key))
            .map_or(0, |locality| locality.clients)
    }

    /// Notes the count that the node of a remote task has reported.
    pub(crate) fn note_peer_clients(
        &mut self,
        task: TaskId,
        target: u16,
        is_routed: bool,
        clients: u64,
        now: Instant,
    ) {
        if let Some(key) = self.locality_key(task, target, is_routed)
            && let Some(locality) = self.localities.get_mut(&key)
        {
            locality.report(task, clients, now);
        }
    }

    /// Counts a client that the backend at this index would get. Returns the local task that serves it instead.
    pub(super) fn substitute(
        &mut self,
        destination: Destination,
        at: usize,
        now: Instant,
    ) -> Option<BackendChoice> {
        let route = self.routes.get(&destination)?;
        let key = LocalityKey::of(destination, route)?;
        let here = self.node;
        let members = &self.members;
        let own = &self.own;
        let mut locals = route.backends.iter().filter(|backend| {
            backend.node_id == here
                && own.contains_key(&backend.task_id)
                && members.get(&backend.task_id).is_some_and(|member| {
                    member.listing == Listing::Listed
                        && !member.is_unhealthy
                        && member.avoid_until.is_none()
                })
        });
        let tasks_here = locals.clone().count();
        if tasks_here == 0 {
            return None;
        }
        let locality = self.localities.entry(key).or_default();
        locality.clients += 1;
        let chosen = &route.backends[at];
        if chosen.node_id == here {
            return None;
        }
        let remote = members.get(&chosen.task_id)?;
        let local = locals.nth(locality.kept % tasks_here)?;
        let nodes = route.backends.iter().map(|backend| backend.node_id);
        let turn = RemoteTurn {
            task: chosen.task_id,
            tasks_here,
            tasks_there: nodes.filter(|node| *node == chosen.node_id).count(),
            open_here: remote.replaced.len(),
            open_there: remote.connections.len(),
        };
        // A local task's load includes the clients of all nodes, and a remote task's only those of this node.
        let load_max = route.backends.len() * (remote.load() + LOAD_TOLERANCE);
        if !locality.keeps(turn, now) || members.get(&local.task_id)?.load() > load_max {
            return None;
        }
        let way = way(here, own, local, route)?;
        let replaced = remote.replaced.token();
        let member = self.members.get_mut(&local.task_id)?;
        let mut lease = member.lease(route);
        lease._substitution = Some([replaced, member.substituting.token()]);
        Some(BackendChoice {
            task_id: local.task_id,
            way,
            lease,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, time::Duration};

    use muster_types::{
        assignment::{Backend, IngressService},
        id::NodeId,
    };

    use super::*;
    use crate::{
        rotation::{FailedBackends, PickResult},
        view::LocalBackend,
    };

    const SERVICE: ServiceId = ServiceId::from_bits(1);
    const TARGET: u16 = 80;

    struct SimulatedCluster {
        nodes: Vec<Rotation>,
        /// The node of each task.
        places: Vec<usize>,
        now: Instant,
    }

    impl SimulatedCluster {
        /// Returns a cluster that has run at these rates for a while.
        fn new(places: &[usize], rates: &[usize]) -> Self {
            let address = std::net::IpAddr::from([127_u8, 0, 0, 1]);
            let backends = places.iter().enumerate().map(|(task, node)| Backend {
                task_id: TaskId::from_bits(task as u128),
                node_id: NodeId::from_bits(*node as u128),
                address,
                node_address: String::new(),
            });
            let offer = LocalBackend {
                service_id: SERVICE,
                address,
                is_in_project_network: false,
            };
            let nodes = (0..rates.len()).map(|node| {
                let node = NodeId::from_bits(node as u128);
                let mut rotation = Rotation::new(node);
                rotation.set_routed(BTreeSet::from([(SERVICE, TARGET)]), Instant::now());
                rotation.set(vec![IngressService {
                    service_id: SERVICE,
                    ports: Vec::new(),
                    backends: backends.clone().collect(),
                    is_primary: false,
                }]);
                let own = backends.clone().filter(|backend| backend.node_id == node);
                rotation.set_offers(&own.map(|backend| (backend.task_id, offer)).collect());
                rotation
            });
            let mut cluster = Self {
                nodes: nodes.collect(),
                places: places.to_vec(),
                now: Instant::now(),
            };
            cluster.run(rates);
            cluster
        }

        fn pick(&mut self, node: usize, penalty: fn(TaskId) -> u8) -> BackendChoice {
            let route = Destination::Routed(SERVICE, TARGET);
            let tried = FailedBackends::default();
            match self.nodes[node].pick(route, &tried, self.now, penalty) {
                PickResult::Backend(choice) => choice,
                other => panic!("{other:?}"),
            }
        }

        /// Runs for 5 s, with rates in requests per 100 ms. Returns each task's requests, and the local percentage.
        fn run(&mut self, rates: &[usize]) -> (Vec<usize>, usize) {
            let mut served = vec![0_usize; self.places.len()];
            let mut local = 0_usize;
            for step in 0..5_000_usize {
                self.now += Duration::from_millis(1);
                for (node, _) in rates
                    .iter()
                    .enumerate()
                    .filter(|(_, rate)| step % 100 < **rate)
                {
                    let task = self.pick(node, |_| 0).task_id;
                    let index = usize::try_from(task.bits()).unwrap();
                    served[index] += 1;
                    if self.places[index] == node {
                        local += 1;
                    } else {
                        let peer = &mut self.nodes[self.places[index]];
                        peer.admit(task, (Protocol::Tcp, TARGET), self.now);
                        let clients = peer.own_clients(task, TARGET, true);
                        self.nodes[node].note_peer_clients(task, TARGET, true, clients, self.now);
                    }
                }
            }
            let percent = 100 * local / served.iter().sum::<usize>();
            (served, percent)
        }

        /// Returns how many of 100 sequential requests stay on the first node.
        fn local_of_100(&mut self, penalty: fn(TaskId) -> u8) -> usize {
            (0..100)
                .filter(|_| self.pick(0, penalty).way.node().is_none())
                .count()
        }
    }

    #[test]
    fn shares_stay_even_and_opposite_flows_stay_local() {
        for (places, rates, expected) in [
            (vec![0, 1, 2], vec![90, 0, 0], 33),
            (vec![0, 1, 2], vec![90, 90, 90], 86),
            (vec![0, 1], vec![90, 30], 70),
            (vec![0, 1, 1, 1], vec![80, 80], 70),
            (vec![0, 1], vec![90, 90, 90], 60),
            (vec![0, 1], vec![2, 2], 50),
        ] {
            let (served, local) = SimulatedCluster::new(&places, &rates).run(&rates);
            let mean = served.iter().sum::<usize>() / served.len();
            let is_even = served.iter().all(|count| count.abs_diff(mean) <= mean / 25);
            assert!(is_even, "{rates:?}: {served:?}");
            assert!(local.abs_diff(expected) <= 2, "{rates:?}: {local} % local");
        }
    }

    #[test]
    fn penalties_health_and_the_age_of_reports_come_first() {
        let mut cluster = SimulatedCluster::new(&[0, 1], &[90, 90]);
        assert!(cluster.local_of_100(|_| 0) > 85);
        assert_eq!(cluster.local_of_100(|task| u8::from(task.bits() == 0)), 0);
        cluster.nodes[0].set_unhealthy(&BTreeSet::from([TaskId::from_bits(0)]));
        assert_eq!(cluster.local_of_100(|_| 0), 0);
        cluster.nodes[0].set_unhealthy(&BTreeSet::new());
        cluster.now += Duration::from_secs(8);
        assert_eq!(cluster.local_of_100(|_| 0), 50);
    }

    #[test]
    fn shares_are_even_after_the_clients_of_a_node_have_left() {
        let mut cluster = SimulatedCluster::new(&[0, 1], &[90, 90]);
        cluster.run(&[90, 0]);
        assert_eq!(cluster.local_of_100(|_| 0), 50);
    }

    #[test]
    fn a_slow_local_task_loses_its_preference() {
        let mut cluster = SimulatedCluster::new(&[0, 1], &[90, 90]);
        let choices = (0..100).map(|_| cluster.pick(0, |_| 0));
        let unfinished: Vec<_> = choices
            .filter(|choice| choice.way.node().is_none())
            .collect();
        assert!(unfinished.len() < 25, "{}", unfinished.len());
        assert_eq!(cluster.local_of_100(|_| 0), 0);
        let kept = |node: &Rotation| node.localities.values().next().unwrap().kept;
        let before = kept(&cluster.nodes[0]);
        cluster.run(&[90, 90]);
        assert_eq!(kept(&cluster.nodes[0]), before, "despite new reports");
        drop(unfinished);
        cluster.run(&[90, 90]);
        assert!(cluster.local_of_100(|_| 0) > 85);
    }
}
