//! Table of the sessions on this manager: one for each node, the newest. The table also passes on
//! log requests, and holds what nodes say about published ports and about their host's networks.

use super::volume_requests::{self, Inbox, NodeVolumes};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use muster_core::{routing::traffic::RouteTraffic, volumes::image_volumes::FailedPin};
use muster_types::{
    endpoint::ClosedPort, id::NodeId, id::TaskId, lock::MutexExt, network::Networking,
    route::report::DeadPort, route::report::RouteReport, route::report::TaskListeners, task::Task,
    time::Timestamp, volume::ForeignWriter,
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use super::log_streams::Request;

/// Maximum log requests that wait for a session. Further readers are held back.
const LOG_REQUESTS_MAX: usize = 64;

/// Maximum closed ports of one node. Further ports give a user no new information.
const CLOSED_PORTS_MAX: usize = 1_000;

/// Closed ports by node. Nodes without closed ports are left out.
pub(crate) type ClosedPorts = Arc<BTreeMap<NodeId, Vec<ClosedPort>>>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Sessions(Arc<Mutex<SessionTable>>);

#[derive(Debug, Default)]
struct SessionTable {
    seats: BTreeMap<NodeId, SessionEntry>,
    closed_ports: watch::Sender<ClosedPorts>,
    route_traffic: RouteTraffic,
    /// Last number given to a seat or a log stream.
    numbers_given: u64,
}

#[derive(Debug)]
struct SessionEntry {
    number: u64,
    replaced: CancellationToken,
    /// The time of the last heartbeat, or of the greeting.
    heartbeat_at: Instant,
    log_requests: mpsc::Sender<Request>,
    /// The node's ability to have networks, as it last described it.
    networking: Option<Networking>,
    volumes: Arc<NodeVolumes>,
    /// Empty until the node has reported.
    routes: Arc<RouteReport>,
    has_reported_routes: bool,
}

/// A session's place in the table, which is given back when this value is dropped.
#[derive(Debug)]
pub(super) struct SessionGuard {
    sessions: Sessions,
    node: NodeId,
    number: u64,
    /// Cancelled once the node has a newer session.
    pub(super) replaced: CancellationToken,
    pub(super) log_requests: mpsc::Receiver<Request>,
    pub(super) volume_requests: Inbox,
}

impl Sessions {
    /// Registers the newest session of a node, and cancels an older one. The older one is a
    /// connection whose loss was not noticed.
    pub(super) fn take_seat(&self, node: NodeId) -> SessionGuard {
        let (volumes, volume_requests) = volume_requests::channel(node);
        let (sender, log_requests) = mpsc::channel(LOG_REQUESTS_MAX);
        let replaced = CancellationToken::new();
        let mut table = self.table();
        let number = table.number();
        let seat = SessionEntry {
            number,
            replaced: replaced.clone(),
            heartbeat_at: Instant::now(),
            log_requests: sender,
            networking: None,
            routes: Arc::default(),
            has_reported_routes: false,
            volumes,
        };
        if let Some(older) = table.seats.insert(node, seat) {
            older.replaced.cancel();
        }
        SessionGuard {
            sessions: self.clone(),
            node,
            number,
            replaced,
            log_requests,
            volume_requests,
        }
    }

    /// Returns the time since the last heartbeat of the node's session, or None if the node has no session here.
    pub(super) fn silence(&self, node: NodeId) -> Option<Duration> {
        let table = self.table();
        table
            .seats
            .get(&node)
            .map(|seat| seat.heartbeat_at.elapsed())
    }

    /// Returns the channel for log requests to the node's session, or None if the node has no
    /// session here.
    pub(crate) fn log_requests(&self, node: NodeId) -> Option<mpsc::Sender<Request>> {
        self.table()
            .seats
            .get(&node)
            .map(|seat| seat.log_requests.clone())
    }

    /// Returns the nodes with a session.
    pub(crate) fn volumes(&self) -> BTreeMap<NodeId, Arc<NodeVolumes>> {
        self.table()
            .seats
            .iter()
            .map(|(node, seat)| (*node, seat.volumes.clone()))
            .collect()
    }

    /// Returns the same for one node.
    pub(crate) fn volumes_of(&self, node: NodeId) -> Option<Arc<NodeVolumes>> {
        self.table()
            .seats
            .get(&node)
            .map(|seat| seat.volumes.clone())
    }

    /// Returns the volumes of which a node has former data with writes that the current data may lack.
    pub(crate) fn missed_writes(&self) -> Vec<(NodeId, String)> {
        let mut found = Vec::new();
        for session in self.volumes().into_values() {
            let names = session.latest().missed_writes.clone();
            found.extend(names.into_iter().map(|name| (session.node, name)));
        }
        found
    }

    /// Returns the tasks with data in a volume without a name that their nodes have failed to keep.
    pub(crate) fn failed_pins(&self) -> BTreeMap<TaskId, FailedPin> {
        let mut failed_pins = BTreeMap::new();
        for session in self.volumes().into_values() {
            failed_pins.extend(session.latest().failed_pins.clone());
        }
        failed_pins
    }

    /// Returns the sizes in bytes that the nodes have measured of their pinned volumes.
    pub(crate) fn volume_sizes(&self, state: &muster_core::state::State) -> BTreeMap<String, u64> {
        let sessions = self.volumes();
        let sizes = state.volumes().pinned().filter_map(|volume| {
            let session = sessions.get(&volume.node?)?;
            let bytes = session.latest().details.get(&volume.name)?.size_bytes?;
            Some((volume.name.clone(), bytes))
        });
        sizes.collect()
    }

    /// Returns the writers for which a task would wait, by node and volume.
    pub(crate) fn foreign_writers(&self) -> BTreeMap<NodeId, BTreeMap<String, ForeignWriter>> {
        let sessions = self.volumes().into_values();
        sessions
            .map(|session| (session.node, session.latest().foreign_writers.clone()))
            .collect()
    }

    /// Returns the latest report of each node with a session.
    pub(crate) fn route_reports(&self) -> BTreeMap<NodeId, Arc<RouteReport>> {
        self.table()
            .seats
            .iter()
            .map(|(node, seat)| (*node, seat.routes.clone()))
            .collect()
    }

    /// Returns the recent responses of the routes that have had errors.
    pub(crate) fn route_errors(&self) -> RouteTraffic {
        self.table().route_traffic.with_errors()
    }

    pub(crate) fn listeners(&self) -> BTreeMap<TaskId, TaskListeners> {
        let reports = self.route_reports().into_values();
        reports
            .flat_map(|report| report.listeners.clone())
            .collect()
    }

    pub(crate) fn dead_ports(&self) -> BTreeSet<(TaskId, DeadPort)> {
        let reports = self.route_reports().into_values();
        reports
            .flat_map(|report| report.dead_ports.clone())
            .collect()
    }

    /// Returns the nodes with a session.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.table().seats.keys().copied().collect()
    }

    /// Returns the latest descriptions of the hosts' networks.
    pub(crate) fn networking(&self) -> BTreeMap<NodeId, Networking> {
        let table = self.table();
        let seats = table.seats.iter();
        seats
            .filter_map(|(node, seat)| Some((*node, seat.networking.clone()?)))
            .collect()
    }

    /// Returns the published ports that nodes with a session here could not open.
    pub(crate) fn closed_ports(&self) -> watch::Receiver<ClosedPorts> {
        self.table().closed_ports.subscribe()
    }

    /// Returns a number that no other log stream of this manager has.
    pub(crate) fn log_stream_number(&self) -> u64 {
        self.table().number()
    }

    fn table(&self) -> MutexGuard<'_, SessionTable> {
        self.0.locked()
    }
}

impl SessionTable {
    fn number(&mut self) -> u64 {
        self.numbers_given += 1;
        self.numbers_given
    }

    fn set_closed_ports(&self, node: NodeId, ports: Vec<ClosedPort>) {
        self.closed_ports.send_if_modified(|known| {
            if known.get(&node).map_or(&[][..], Vec::as_slice) == ports {
                return false;
            }
            let known = Arc::make_mut(known);
            if ports.is_empty() {
                known.remove(&node)
            } else {
                known.insert(node, ports)
            };
            true
        });
    }
}

impl SessionGuard {
    pub(super) fn note_heartbeat(&self) {
        self.edit(|seat| seat.heartbeat_at = Instant::now());
    }

    pub(super) fn set_networking(&self, networking: Networking) {
        self.edit(|seat| seat.networking = Some(networking));
    }

    /// Ignored once the node has a newer session.
    pub(super) fn set_route_report(&self, report: RouteReport, now: Timestamp) {
        let mut guard = self.sessions.table();
        let table = &mut *guard;
        let Some(seat) = table
            .seats
            .get_mut(&self.node)
            .filter(|seat| seat.number == self.number)
        else {
            return;
        };
        // The first report of a session has the responses of an unknown time.
        if seat.has_reported_routes {
            table
                .route_traffic
                .record(&seat.routes.routes, &report.routes, now);
        }
        seat.has_reported_routes = true;
        seat.routes = Arc::new(report);
    }

    /// Returns where a task of any node listens, or did until a short time ago.
    pub(super) fn listeners_of(&self, task: &Task) -> TaskListeners {
        let table = self.sessions.table();
        let seat = task.node_id.and_then(|node| table.seats.get(&node));
        let listeners = seat.and_then(|seat| seat.routes.listeners.get(&task.id));
        listeners.cloned().unwrap_or_default()
    }

    /// Ignored once the node has a newer session.
    fn edit(&self, change: impl FnOnce(&mut SessionEntry)) {
        let mut table = self.sessions.table();
        let seat = table.seats.get_mut(&self.node);
        if let Some(seat) = seat.filter(|seat| seat.number == self.number) {
            change(seat);
        }
    }

    /// Replaces the list of ports that the node could not open. Ignored once the node has a newer
    /// session.
    pub(super) fn set_closed_ports(&self, mut ports: Vec<ClosedPort>) {
        ports.truncate(CLOSED_PORTS_MAX);
        let table = self.sessions.table();
        if table
            .seats
            .get(&self.node)
            .is_some_and(|seat| seat.number == self.number)
        {
            table.set_closed_ports(self.node, ports);
        }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        let mut table = self.sessions.table();
        if table
            .seats
            .get(&self.node)
            .is_some_and(|seat| seat.number == self.number)
        {
            table.seats.remove(&self.node);
            table.set_closed_ports(self.node, Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::endpoint::{ClosedReason, Protocol};

    use super::*;

    const NODE: NodeId = NodeId::from_bits(1);

    #[test]
    fn closed_ports_are_those_of_the_newest_session_and_go_with_it() {
        let sessions = Sessions::default();
        let reported = sessions.closed_ports();
        let closed = |port| {
            vec![ClosedPort {
                protocol: Protocol::Tcp,
                port,
                reason: ClosedReason::InUse,
            }]
        };
        let older = sessions.take_seat(NODE);
        older.set_closed_ports(closed(80));
        let newer = sessions.take_seat(NODE);
        newer.set_closed_ports(closed(81));
        older.set_closed_ports(closed(82));
        drop(older);
        assert_eq!(**reported.borrow(), BTreeMap::from([(NODE, closed(81))]));
        drop(newer);
        assert!(reported.borrow().is_empty());
    }

    #[test]
    fn closing_an_older_session_keeps_the_newest_registered() {
        let sessions = Sessions::default();
        let older = sessions.take_seat(NODE);
        let newer = sessions.take_seat(NODE);
        assert!(older.replaced.is_cancelled());
        assert!(!newer.replaced.is_cancelled());
        drop(older);
        assert!(sessions.log_requests(NODE).is_some());
        drop(newer);
        assert!(sessions.log_requests(NODE).is_none());
    }
}
