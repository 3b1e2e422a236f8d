//! Selects the backend for the next connection to a port. Pure: callers pass in the time, and other
//! modules handle sockets.
//!
//! A backend is in rotation while the managers list it and it has not been drained. An older
//! list that still contains a drained task does not bring it back. Leaving the list
//! is temporary: a task that is listed again gets connections again.
//!
//! A backend of this node must also be offered by the node's own agent, which knows the current
//! address. The address in the list may be older than the container.

mod locality;
mod substitution;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use muster_types::{
    assignment::{Backend, IngressService},
    endpoint::Protocol,
    id::{NodeId, ServiceId, TaskId},
};
use tokio::time::Instant;
use tokio_util::{
    sync::CancellationToken,
    task::{TaskTracker, task_tracker::TaskTrackerToken},
};

use self::{locality::Locality, substitution::LocalityKey};
use super::{port::Port, view::LocalBackend};

/// Time for which a backend that refused a connection, or a node that did not respond, is the last
/// choice. Without this backoff, a backend that is down would be everybody's first choice, because it
/// has the fewest connections.
const AVOID_AFTER_FAILURE: Duration = Duration::from_secs(1);
/// Time for which a task that has never accepted a connection counts as starting.
const START_MAX: Duration = Duration::from_secs(30);
/// Time for which other nodes still reach a port after its last route has left it. They may learn of that later, and
/// have no other destination for their requests until then.
const FORMER_ROUTE_MAX: Duration = Duration::from_secs(15);

#[derive(Debug)]
pub(super) struct Rotation {
    /// Id of this node.
    node: NodeId,
    members: BTreeMap<TaskId, Member>,
    routes: BTreeMap<Destination, Route>,
    /// The container ports that HTTP routes lead to.
    routed: BTreeSet<(ServiceId, u16)>,
    /// Those that routes have left, and the time until which each is admitted.
    former_routed: BTreeMap<(ServiceId, u16), Instant>,
    own: BTreeMap<TaskId, LocalBackend>,
    /// Listed nodes that did not respond, and the time until which each is avoided.
    suspects: BTreeMap<NodeId, Instant>,
    localities: BTreeMap<LocalityKey, Locality>,
}

/// What a client wants to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Destination {
    Published(Port),
    /// A port of a service's containers, through an HTTP route.
    Routed(ServiceId, u16),
}

impl From<Port> for Destination {
    fn from(port: Port) -> Self {
        Self::Published(port)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    Listed,
    Unlisted,
    Drained,
}

#[derive(Debug)]
struct Member {
    listing: Listing,
    is_unhealthy: bool,
    was_reached: bool,
    first_failure: Option<Instant>,
    avoid_until: Option<Instant>,
    /// Counts the leases. Closed once the task leaves rotation, because a wait for the last
    /// connection finishes only on a closed tracker.
    connections: TaskTracker,
    /// Counts the connections that local tasks serve in place of this remote one.
    replaced: TaskTracker,
    /// Counts the connections that this local task serves in place of remote ones.
    substituting: TaskTracker,
    leaving: CancellationToken,
    /// Known from the first connection on.
    service: Option<ServiceId>,
    deposed: CancellationToken,
}

impl Member {
    fn new(listing: Listing) -> Self {
        Self {
            listing,
            is_unhealthy: false,
            was_reached: false,
            first_failure: None,
            avoid_until: None,
            connections: TaskTracker::new(),
            replaced: TaskTracker::new(),
            substituting: TaskTracker::new(),
            leaving: CancellationToken::new(),
            service: None,
            deposed: CancellationToken::new(),
        }
    }

    /// Returns the number of connections that the task would have without substitution.
    fn load(&self) -> usize {
        (self.connections.len() + self.replaced.len()).saturating_sub(self.substituting.len())
    }

    fn leave(&mut self, listing: Listing) {
        self.listing = listing;
        self.leaving.cancel();
        self.connections.close();
    }

    fn lease(&mut self, route: &Route) -> BackendClaim {
        self.lease_until(route.service_id, route.unpublished.clone())
    }

    fn lease_until(&mut self, service: ServiceId, unpublished: CancellationToken) -> BackendClaim {
        self.service = Some(service);
        BackendClaim {
            leaving: self.leaving.clone(),
            unpublished,
            deposed: self.deposed.clone(),
            _connection: self.connections.token(),
            _substitution: None,
        }
    }

    /// Puts a task back into rotation after it had left the list. Earlier connections still have to
    /// leave.
    fn return_to_list(&mut self) {
        self.listing = Listing::Listed;
        self.leaving = CancellationToken::new();
        self.connections.reopen();
    }
}

#[derive(Debug)]
struct Route {
    service_id: ServiceId,
    target: u16,
    backends: Vec<Backend>,
    /// Index at which the search for the least busy backend begins so that equally busy backends
    /// take turns.
    cursor: usize,
    /// Cancelled once the port is no longer published, or leads to another service or container
    /// port.
    unpublished: CancellationToken,
}

/// One connection's claim on a backend. The backend's drain waits until the lease is dropped.
#[derive(Debug)]
pub(super) struct BackendClaim {
    pub(super) leaving: CancellationToken,
    pub(super) unpublished: CancellationToken,
    /// Another task has become the primary, so the connection is to be reset.
    pub(super) deposed: CancellationToken,
    _connection: TaskTrackerToken,
    _substitution: Option<[TaskTrackerToken; 2]>,
}

/// The path to a backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BackendPath {
    Here(SocketAddr),
    /// Through the agent of the backend's node. `target` is the port inside the container.
    Through {
        node: NodeId,
        address: String,
        target: u16,
    },
}

impl BackendPath {
    pub(super) fn with_port(mut self, port: u16) -> Self {
        match &mut self {
            BackendPath::Here(address) => address.set_port(port),
            BackendPath::Through { target, .. } => *target = port,
        }
        self
    }

    /// Returns the other node on the path, if there is one.
    pub(super) fn node(&self) -> Option<NodeId> {
        match self {
            BackendPath::Here(_) => None,
            BackendPath::Through { node, .. } => Some(*node),
        }
    }
}

#[derive(Debug)]
pub(super) struct BackendChoice {
    pub(super) task_id: TaskId,
    pub(super) way: BackendPath,
    pub(super) lease: BackendClaim,
}

#[derive(Debug)]
pub(super) enum PickResult {
    Backend(BackendChoice),
    /// The service has no ready task, or all of them have been tried.
    NoBackend,
    /// No service publishes this port.
    NoRoute,
}

/// Tasks and nodes that have failed for one client.
#[derive(Debug, Default)]
pub(super) struct FailedBackends {
    pub(super) tasks: Vec<TaskId>,
    /// All tasks of these nodes are skipped.
    pub(super) nodes: Vec<NodeId>,
}

/// The decision about a connection that another node forwards to a task of this node.
#[derive(Debug)]
pub(super) enum Admission {
    Granted {
        address: SocketAddr,
        lease: BackendClaim,
    },
    /// The agent does not offer the task. The task was never here, is gone, or has not been found
    /// yet.
    NoSuchTask,
    /// The list of this node does not publish the port. This may change in a moment.
    NotPublished,
    /// The task is draining.
    Rejected,
}

/// Smaller is better, and the order of the fields is the policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct BackendRank {
    last_resort: bool,
    penalty: u8,
    connections: usize,
    turn: usize,
}

impl Rotation {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            members: BTreeMap::new(),
            routes: BTreeMap::new(),
            routed: BTreeSet::new(),
            former_routed: BTreeMap::new(),
            own: BTreeMap::new(),
            suspects: BTreeMap::new(),
            localities: BTreeMap::new(),
        }
    }

    /// Takes effect with the next list.
    pub(super) fn set_routed(&mut self, routed: BTreeSet<(ServiceId, u16)>, now: Instant) {
        self.former_routed.retain(|_, until| now < *until);
        let left = self.routed.difference(&routed);
        self.former_routed
            .extend(left.map(|target| (*target, now + FORMER_ROUTE_MAX)));
        self.routed = routed;
    }

    /// Replaces the current list with the managers' complete list.
    pub(super) fn set(&mut self, services: Vec<IngressService>) {
        let mut routes = BTreeMap::new();
        let mut before = std::mem::take(&mut self.routes);
        let mut listed = BTreeSet::new();
        let mut nodes = BTreeSet::new();
        let with_primary = services.iter().filter(|service| service.is_primary);
        let with_primary: BTreeSet<_> = with_primary.map(|service| service.service_id).collect();
        for service in services {
            listed.extend(service.backends.iter().map(|backend| backend.task_id));
            nodes.extend(service.backends.iter().map(|backend| backend.node_id));
            let published = service
                .ports
                .iter()
                .map(|port| ((port.protocol, port.published).into(), port.target));
            let routed = self
                .routed
                .range((service.service_id, 0)..=(service.service_id, u16::MAX));
            for (key, target) in published
                .chain(routed.map(|&(id, target)| (Destination::Routed(id, target), target)))
            {
                // Managers assign a port to only one service. If two services claim a port, the
                // first one gets it.

                routes.entry(key).or_insert_with(|| {
                    let means = (service.service_id, target);
                    let (cursor, unpublished) = match before.get(&key) {
                        Some(route) if means == (route.service_id, route.target) => (
                            route.cursor,
                            before.remove(&key).map(|route| route.unpublished),
                        ),
                        Some(_) | None => (0, None),
                    };
                    Route {
                        service_id: service.service_id,
                        target,
                        backends: service.backends.clone(),
                        cursor,
                        unpublished: unpublished.unwrap_or_default(),
                    }
                });
            }
        }
        self.routes = routes;
        let served: BTreeSet<_> = self.routes.values().map(|route| route.service_id).collect();
        self.localities.retain(|key, locality| {
            locality.retain(|task| listed.contains(task));
            served.contains(&key.service_id)
        });
        before.values().for_each(|route| route.unpublished.cancel());
        self.suspects.retain(|node, _| nodes.contains(node));
        for (id, member) in &mut self.members {
            if member.listing == Listing::Listed && !listed.contains(id) {
                member.leave(Listing::Unlisted);
            }
            if !listed.contains(id)
                && member
                    .service
                    .is_some_and(|service| with_primary.contains(&service))
            {
                std::mem::take(&mut member.deposed).cancel();
            }
        }
        self.members
            .retain(|id, member| listed.contains(id) || !member.connections.is_empty());
        for id in listed {
            let member = self
                .members
                .entry(id)
                .or_insert_with(|| Member::new(Listing::Listed));
            match member.listing {
                Listing::Unlisted => member.return_to_list(),
                Listing::Listed | Listing::Drained => {}
            }
        }
    }

    /// Takes the task out of rotation. The returned tracker is empty once the last
    /// connection has closed.
    pub(super) fn drain(&mut self, id: TaskId) -> TaskTracker {
        self.own.remove(&id);
        let member = self
            .members
            .entry(id)
            .or_insert_with(|| Member::new(Listing::Unlisted));
        member.leave(Listing::Drained);
        member.connections.clone()
    }

    /// Lets the next list put a drained task back into rotation.
    pub(super) fn cancel_drain(&mut self, id: TaskId) {
        if let Some(member) = self.members.get_mut(&id)
            && member.listing == Listing::Drained
        {
            member.listing = Listing::Unlisted;
        }
    }

    pub(super) fn set_unhealthy(&mut self, unhealthy: &BTreeSet<TaskId>) {
        for (id, member) in &mut self.members {
            member.is_unhealthy = unhealthy.contains(id);
        }
    }

    pub(super) fn failed(&mut self, id: TaskId, now: Instant) {
        if let Some(member) = self.members.get_mut(&id) {
            member.first_failure.get_or_insert(now);
            member.avoid_until = Some(now + AVOID_AFTER_FAILURE);
        }
    }

    pub(super) fn has_ports(&self) -> bool {
        !self.routes.is_empty()
    }

    /// Replaces the tasks of this node that accept connections. A drained task stays out of rotation.
    pub(super) fn set_offers(&mut self, offers: &BTreeMap<TaskId, LocalBackend>) {
        self.own.clone_from(offers);
        let members = &self.members;
        (self.own).retain(|id, _| {
            members
                .get(id)
                .is_none_or(|member| member.listing != Listing::Drained)
        });
    }

    /// Makes the node's tasks the last choice until the node has been tried again.
    pub(super) fn node_failed(&mut self, node: NodeId, now: Instant) {
        self.suspects.insert(node, now + AVOID_AFTER_FAILURE);
    }

    /// A task whose checks ignore this port is ready before it listens.
    pub(super) fn is_starting(&self, id: TaskId, now: Instant) -> bool {
        self.members.get(&id).is_none_or(|member| {
            !member.was_reached && member.first_failure.is_none_or(|at| now < at + START_MAX)
        })
    }

    pub(super) fn reached(&mut self, id: TaskId, node: Option<NodeId>) {
        if let Some(member) = self.members.get_mut(&id) {
            member.avoid_until = None;
            member.was_reached = true;
        }
        if let Some(node) = node {
            self.suspects.remove(&node);
        }
    }

    /// Decides about a connection from another node. `target` must be a port that the task's
    /// service publishes, or that one of its routes leads to or has just left.
    pub(super) fn admit(
        &mut self,
        id: TaskId,
        (protocol, target): Port,
        now: Instant,
    ) -> Admission {
        if self
            .members
            .get(&id)
            .is_some_and(|member| member.listing == Listing::Drained)
        {
            return Admission::Rejected;
        }
        let Some(own) = self.own.get(&id) else {
            return Admission::NoSuchTask;
        };
        let published = |(key, route): &(&Destination, &Route)| {
            matches!(key, Destination::Published((of, _)) if *of == protocol)
                && (route.service_id, route.target) == (own.service_id, target)
        };
        let routed = self
            .routes
            .get_key_value(&Destination::Routed(own.service_id, target))
            .filter(|_| protocol == Protocol::Tcp);
        let former = self.former_routed.get(&(own.service_id, target));
        let unpublished = match routed.or_else(|| self.routes.iter().find(published)) {
            Some((_, route)) => route.unpublished.clone(),
            None if protocol == Protocol::Tcp && former.is_some_and(|until| now < *until) => {
                CancellationToken::new()
            }
            None => return Admission::NotPublished,
        };
        let member = self
            .members
            .entry(id)
            .or_insert_with(|| Member::new(Listing::Unlisted));
        Admission::Granted {
            address: SocketAddr::new(own.address, target),
            lease: member.lease_until(own.service_id, unpublished),
        }
    }

    /// Returns the least busy backend that has not been tried. Equally busy backends take turns.
    /// Unhealthy backends and backends that have just refused a connection are the last choice.
    /// After its backoff, a failed backend gets a single client first. The other clients keep
    /// avoiding the backend until that client has reached it.
    pub(super) fn pick(
        &mut self,
        destination: impl Into<Destination>,
        tried: &FailedBackends,
        now: Instant,
        penalty: impl Fn(TaskId) -> u8,
    ) -> PickResult {
        let destination = destination.into();
        let Some(route) = self.routes.get_mut(&destination) else {
            // A route arrives before the list with its service.
            let is_routed = matches!(
                destination, Destination::Routed(id, target) if self.routed.contains(&(id, target))
            );
            return if is_routed {
                PickResult::NoBackend
            } else {
                PickResult::NoRoute
            };
        };
        let count = route.backends.len();
        let members = &self.members;
        let own = &self.own;
        let suspects = &self.suspects;
        let has_surplus = LocalityKey::of(destination, route)
            .and_then(|key| self.localities.get(&key))
            .is_some_and(Locality::has_surplus);
        // Only a client that may go to any task takes part in substitution.
        let mut is_free = tried.tasks.is_empty();
        let mut first_penalty = None::<u8>;
        let best = (0..count)
            .filter_map(|turn| {
                let at = (route.cursor + turn) % count;
                let backend = &route.backends[at];
                let member = members
                    .get(&backend.task_id)
                    .filter(|m| m.listing == Listing::Listed)?;
                let suspected = if !is_here(self.node, backend, route) {
                    suspects.get(&backend.node_id).copied()
                } else if own.contains_key(&backend.task_id) {
                    None
                } else {
                    return None;
                };
                let until = member.avoid_until.max(suspected);
                let last_resort = until.is_some_and(|until| until > now) || member.is_unhealthy;
                let rank = BackendRank {
                    last_resort,
                    penalty: penalty(backend.task_id),
                    connections: if has_surplus {
                        member.connections.len()
                    } else {
                        member.load()
                    },
                    turn,
                };
                is_free &= *first_penalty.get_or_insert(rank.penalty) == rank.penalty;
                let fresh = !tried.tasks.contains(&backend.task_id)
                    && !tried.nodes.contains(&backend.node_id);
                fresh.then_some((rank, at))
            })
            .min_by_key(|(rank, _)| *rank);
        let Some((_, at)) = best else {
            return PickResult::NoBackend;
        };
        route.cursor = (at + 1) % count;
        if is_free && let Some(choice) = self.substitute(destination, at, now) {
            return PickResult::Backend(choice);
        }
        let Some(route) = self.routes.get(&destination) else {
            return PickResult::NoRoute;
        };
        let Some(way) = way(self.node, &self.own, &route.backends[at], route) else {
            return PickResult::NoBackend;
        };
        let task_id = route.backends[at].task_id;
        if let Some(until) = way.node().and_then(|node| self.suspects.get_mut(&node)) {
            *until = now + AVOID_AFTER_FAILURE;
        }
        let Some(member) = self.members.get_mut(&task_id) else {
            return PickResult::NoBackend;
        };
        if member.avoid_until.is_some() {
            member.avoid_until = Some(now + AVOID_AFTER_FAILURE);
        }
        PickResult::Backend(BackendChoice {
            task_id,
            way,
            lease: member.lease(route),
        })
    }
}

fn is_here(here: NodeId, backend: &Backend, route: &Route) -> bool {
    // This node's manager is behind its port, like any other.
    backend.node_id == here && route.service_id != muster_types::access::MANAGERS_SERVICE
}

/// Returns the path to a backend. None if the backend is listed on this node but not offered by the
/// agent.
fn way(
    here: NodeId,
    own: &BTreeMap<TaskId, LocalBackend>,
    backend: &Backend,
    route: &Route,
) -> Option<BackendPath> {
    let target = route.target;
    if is_here(here, backend, route) {
        return own
            .get(&backend.task_id)
            .map(|own| BackendPath::Here(SocketAddr::new(own.address, target)));
    }
    Some(BackendPath::Through {
        node: backend.node_id,
        address: backend.node_address.clone(),
        target,
    })
}

#[cfg(test)]
mod tests {
    use muster_types::endpoint::{PortConfig, Protocol, PublishMode};

    use super::*;

    const HERE: NodeId = NodeId::from_bits(1);
    const THERE: NodeId = NodeId::from_bits(2);
    const SERVICE: ServiceId = ServiceId::from_bits(1);

    const PORT: u16 = 80;
    const TCP: Port = (Protocol::Tcp, PORT);

    fn offer(rotation: &mut Rotation, n: u8) {
        let mut offers = rotation.own.clone();
        let service_id = SERVICE;
        let address = [127, 0, 0, n].into();
        offers.insert(
            task(n),
            LocalBackend {
                service_id,
                address,
                is_in_project_network: false,
            },
        );
        rotation.set_offers(&offers);
    }

    fn task(n: u8) -> TaskId {
        TaskId::from_bits(u128::from(n))
    }

    fn list(rotation: &mut Rotation, tasks: &[u8]) {
        let backends = tasks.iter().map(|&n| Backend {
            task_id: task(n),
            node_id: if n < 10 { HERE } else { THERE },
            address: [127, 0, 0, n].into(),
            node_address: "node:7377".to_owned(),
        });
        let port = PortConfig {
            protocol: Protocol::Tcp,
            target: 8080,
            published: PORT,
            mode: PublishMode::Ingress,
            host_ip: None,
        };
        rotation.set(vec![IngressService {
            service_id: SERVICE,
            ports: vec![port],
            backends: backends.collect(),
            is_primary: false,
        }]);
    }

    /// Tasks below 10 are on this node and offered. The others are on another node.
    fn rotation(tasks: &[u8]) -> Rotation {
        let mut rotation = Rotation::new(HERE);
        for &n in tasks.iter().filter(|n| **n < 10) {
            offer(&mut rotation, n);
        }
        list(&mut rotation, tasks);
        rotation
    }

    fn pick_at(
        rotation: &mut Rotation,
        tried: &[TaskId],
        now: Instant,
    ) -> Option<(TaskId, BackendClaim)> {
        let tried = FailedBackends {
            tasks: tried.to_vec(),
            nodes: Vec::new(),
        };
        match rotation.pick(TCP, &tried, now, |_| 0) {
            PickResult::Backend(choice) => Some((choice.task_id, choice.lease)),
            PickResult::NoBackend | PickResult::NoRoute => None,
        }
    }

    fn pick(rotation: &mut Rotation, tried: &[TaskId]) -> Option<(TaskId, BackendClaim)> {
        pick_at(rotation, tried, Instant::now())
    }

    #[test]
    fn the_least_busy_comes_first_and_equals_take_turns() {
        let mut rotation = rotation(&[1, 2, 3]);
        let mut leases: Vec<_> = (0..6)
            .map(|_| pick(&mut rotation, &[]).expect("a backend"))
            .collect();
        let order: Vec<_> = leases.iter().map(|(id, _)| *id).collect();
        assert_eq!(order, [1, 2, 3, 1, 2, 3].map(task));
        leases.retain(|(id, _)| *id != task(2));
        assert_eq!(
            pick(&mut rotation, &[]).expect("a backend").0,
            task(2),
            "though it is the turn of the first"
        );
    }

    #[test]
    fn a_backend_that_failed_is_tried_last_for_a_while() {
        let mut rotation = rotation(&[1, 2]);
        let now = Instant::now();
        rotation.failed(task(1), now);
        let _busy = pick(&mut rotation, &[]).expect("a backend");
        assert_eq!(
            pick(&mut rotation, &[]).expect("a backend").0,
            task(2),
            "though it has a connection already"
        );
        assert_eq!(
            pick(&mut rotation, &[task(2)]).expect("a backend").0,
            task(1),
            "better than none"
        );
        let later = now + AVOID_AFTER_FAILURE * 2;
        assert_eq!(
            pick_at(&mut rotation, &[], later).expect("a backend").0,
            task(1)
        );
        assert_eq!(
            pick_at(&mut rotation, &[], later).expect("a backend").0,
            task(2),
            "one client is enough to try it"
        );
        rotation.reached(task(1), None);
        assert_eq!(
            pick_at(&mut rotation, &[], later).expect("a backend").0,
            task(1)
        );
    }

    #[test]
    fn unresponsive_node_is_avoided_with_all_its_tasks() {
        let mut rotation = rotation(&[1, 11, 12]);
        let now = Instant::now();
        rotation.node_failed(THERE, now);
        let _busy = [(); 3].map(|()| {
            pick_at(&mut rotation, &[], now)
                .filter(|(id, _)| *id == task(1))
                .expect("here")
        });
        assert_eq!(
            pick_at(&mut rotation, &[task(1)], now)
                .expect("better than none")
                .0,
            task(11)
        );
        let later = now + AVOID_AFTER_FAILURE * 2;
        let again: Vec<_> = (0..3)
            .filter_map(|_| pick_at(&mut rotation, &[], later))
            .map(|(id, _)| id)
            .collect();
        assert_eq!(again, [12, 1, 1].map(task), "one client tries it");
        rotation.reached(task(12), Some(THERE));
        assert_ne!(
            pick_at(&mut rotation, &[], later).expect("a backend").0,
            task(1),
            "it is back"
        );
        let none = FailedBackends {
            tasks: vec![task(1)],
            nodes: vec![THERE],
        };
        assert!(matches!(
            rotation.pick(TCP, &none, later, |_| 0),
            PickResult::NoBackend
        ));
    }

    #[test]
    fn a_listed_task_of_this_node_is_used_once_the_agent_offers_it() {
        let mut rotation = Rotation::new(HERE);
        list(&mut rotation, &[1]);
        assert!(
            pick(&mut rotation, &[]).is_none(),
            "a list from before a restart may name an address of another"
        );
        offer(&mut rotation, 1);
        assert!(pick(&mut rotation, &[]).is_some());
    }

    #[test]
    fn other_nodes_get_in_until_the_task_drains() {
        let mut rotation = Rotation::new(HERE);
        let admit = |rotation: &mut Rotation| {
            rotation.admit(task(1), (Protocol::Tcp, 8080), Instant::now())
        };
        assert!(matches!(admit(&mut rotation), Admission::NoSuchTask));
        offer(&mut rotation, 1);
        assert!(matches!(admit(&mut rotation), Admission::NotPublished));
        list(&mut rotation, &[2]);
        let Admission::Granted { address, lease } = admit(&mut rotation) else {
            panic!("not in this node's list yet")
        };
        assert_eq!(address, SocketAddr::from(([127, 0, 0, 1], 8080)));
        assert!(matches!(
            rotation.admit(task(1), (Protocol::Tcp, 22), Instant::now()),
            Admission::NotPublished
        ));
        let connections = rotation.drain(task(1));
        assert_eq!(connections.len(), 1);
        assert!(matches!(admit(&mut rotation), Admission::Rejected));
        offer(&mut rotation, 1);
        assert!(
            matches!(admit(&mut rotation), Admission::Rejected),
            "draining is for good"
        );
        drop(lease);
        assert!(connections.is_empty());
    }

    #[test]
    fn other_nodes_get_in_for_a_while_after_a_route_has_moved() {
        let mut rotation = Rotation::new(HERE);
        let now = Instant::now();
        offer(&mut rotation, 1);
        for routed in [&[(SERVICE, 8080)][..], &[], &[]] {
            rotation.set_routed(routed.iter().copied().collect(), now);
            rotation.set(Vec::new());
        }
        for (port, at, wanted) in [
            ((Protocol::Tcp, 8080), now, true),
            ((Protocol::Udp, 8080), now, false),
            ((Protocol::Tcp, 22), now, false),
            ((Protocol::Tcp, 8080), now + FORMER_ROUTE_MAX, false),
        ] {
            let admission = rotation.admit(task(1), port, at);
            assert_eq!(
                matches!(admission, Admission::Granted { .. }),
                wanted,
                "{port:?}"
            );
        }
    }

    #[test]
    fn a_drained_task_stays_out_whatever_an_old_list_says() {
        let mut rotation = rotation(&[1]);
        let (_, lease) = pick(&mut rotation, &[]).expect("a backend");
        let connections = rotation.drain(task(1));
        assert!(lease.leaving.is_cancelled());
        list(&mut rotation, &[1]);
        assert!(pick(&mut rotation, &[]).is_none());
        assert_eq!(connections.len(), 1);
        drop(lease);
        assert!(connections.is_empty());
        rotation.drain(task(2));
        list(&mut rotation, &[2]);
        assert!(
            pick(&mut rotation, &[]).is_none(),
            "also when it was drained before it was ever listed"
        );
        list(&mut rotation, &[]);
        assert!(
            rotation.members.is_empty(),
            "and nothing is kept of those that are gone"
        );
    }

    #[test]
    fn connections_move_when_the_meaning_of_their_port_changes() {
        let mut rotation = rotation(&[1]);
        let (_, lease) = pick(&mut rotation, &[]).expect("a backend");
        list(&mut rotation, &[1]);
        assert!(!lease.unpublished.is_cancelled(), "the same as before");
        let changed = PortConfig {
            protocol: Protocol::Tcp,
            target: 8081,
            published: PORT,
            mode: PublishMode::Ingress,
            host_ip: None,
        };
        let backends = rotation.routes[&TCP.into()].backends.clone();
        rotation.set(vec![IngressService {
            service_id: SERVICE,
            ports: vec![changed],
            backends: backends.clone(),
            is_primary: false,
        }]);
        assert!(lease.unpublished.is_cancelled());
        let (_, lease) = pick(&mut rotation, &[]).expect("the same task, at its other port");
        rotation.set(vec![IngressService {
            service_id: SERVICE,
            ports: Vec::new(),
            backends,
            is_primary: false,
        }]);
        assert!(lease.unpublished.is_cancelled());
    }

    #[test]
    fn a_task_that_left_the_list_may_come_back() {
        let mut rotation = rotation(&[1]);
        let (_, old) = pick(&mut rotation, &[]).expect("a backend");
        list(&mut rotation, &[]);
        assert!(old.leaving.is_cancelled());
        assert!(pick(&mut rotation, &[]).is_none());
        list(&mut rotation, &[1]);
        let (_, new) = pick(&mut rotation, &[]).expect("it is back");
        assert!(!new.leaving.is_cancelled());
    }
}
