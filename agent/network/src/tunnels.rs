//! Encrypted tunnels to the other nodes of a network.
//!
//! Each encrypted network has a TAP device, which the caller puts into the network's bridge. Frames
//! that the bridge sends there go to the node that has their destination, over one secured connection
//! per peer, and come out of the TAP device of that node. The kernel hands over up to 64 KiB of a
//! TCP stream as one frame, which makes this several times as fast as tunnels that carry single
//! packets.
//!
//! Invariants: a node receives frames only from peers in the same network, and only with source
//! addresses that belong to them. Memory for waiting frames is limited for each peer. The end of the
//! process leaves the devices in place.
//!
//! Deliberately absent: certificates and sockets, which [`LinkConnector`] hides, and bridges.

mod devices;
mod fair_queue;
mod flow;
mod frames;
mod hosts;
mod link;
mod peer;
mod problems;
mod queue;
mod switch;
mod table;
mod tap;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt, io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::{
    sync::{mpsc, watch},
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use self::{
    devices::Devices,
    peer::{Links, Peer},
    problems::ProblemSource,
    switch::Routes,
    table::Table,
};
pub use self::{hosts::is_of_this_host, link::limit_unsent_bytes};
use crate::{secured::TlsLink, view::View};

/// Time after which a device that is missing is made again. It is rare that somebody removes one.
const REPAIRED_EVERY: Duration = Duration::from_secs(2);

/// Opens connections to other nodes. An implementation notices within seconds that the peer's host has
/// failed, sends small writes at once (`TCP_NODELAY`), and calls [`limit_unsent_bytes`].
pub trait LinkConnector: fmt::Debug + Send + Sync {
    /// Connects to the process of this kind on exactly this node.
    fn connect(&self, node: NodeId, address: &str) -> BoxFuture<'static, io::Result<TlsLink>>;
}

/// The tunnels of one node. Clones are handles of the same tunnels.
#[derive(Clone, Debug)]
pub struct Tunnels {
    shared: Arc<TunnelContext>,
}

#[derive(Debug)]
struct TunnelContext {
    node: NodeId,
    links: Links,
    view: watch::Sender<Option<Arc<View>>>,
    devices: watch::Sender<u64>,
    /// The peers that dial this node.
    callers: Mutex<HashMap<NodeId, mpsc::Sender<TlsLink>>>,
}

/// Removes the devices of a node that has left its cluster.
pub(crate) fn remove_devices(node: NodeId) {
    Devices::new(node).remove_all();
}

impl Tunnels {
    #[must_use]
    pub fn new(node: NodeId, connect: Arc<dyn LinkConnector>) -> Self {
        let links = Links {
            connect,
            switch: Arc::default(),
            problems: Arc::default(),
        };
        Self {
            shared: Arc::new(TunnelContext {
                node,
                links,
                view: watch::Sender::new(None),
                devices: watch::Sender::new(0),
                callers: Mutex::default(),
            }),
        }
    }

    /// Sets the complete desired state. [`Tunnels::run`] carries it out.
    pub fn set(&self, view: Arc<View>) {
        self.shared.view.send_replace(Some(view));
    }

    /// Returns a number that changes whenever a device was made or opened again. The caller then
    /// puts it into its bridge, with the network's MTU, and switches it on.
    #[must_use]
    pub fn devices(&self) -> watch::Receiver<u64> {
        self.shared.devices.subscribe()
    }

    /// Takes a connection that `peer` opened. It replaces the current one. Connections of peers that
    /// share no encrypted network with this node are closed, and so are those of peers that this
    /// node dials.
    pub fn accept(&self, peer: NodeId, link: TlsLink) {
        let callers = self.shared.callers();
        let caller = callers.get(&peer);
        if caller.is_none_or(|caller| caller.try_send(link).is_err()) {
            tracing::debug!(%peer, "rejected a tunnel");
        }
    }

    /// Returns sentences about peers that cannot be reached and devices that cannot be made, each
    /// with the next step.
    #[must_use]
    pub fn problems(&self) -> watch::Receiver<Vec<String>> {
        self.shared.links.problems.subscribe()
    }

    /// Carries frames until the shutdown. The devices remain.
    pub async fn run(&self, shutdown: CancellationToken) {
        let mut views = self.shared.view.subscribe();
        let mut state = State {
            devices: Devices::new(self.shared.node),
            peers: BTreeMap::new(),
        };
        let work = async {
            loop {
                let view = views.borrow_and_update().clone();
                if let Some(view) = view {
                    state.apply(&self.shared, &view).await;
                }
                let repair = async {
                    while state.devices.are_complete() {
                        sleep(REPAIRED_EVERY).await;
                    }
                    sleep(REPAIRED_EVERY).await;
                };
                tokio::select! {
                    _changed = views.changed() => {}
                    () = repair => {}
                }
            }
        };
        shutdown.run_until_cancelled(work).await;
        self.shared.callers().clear();
        self.shared.links.switch.set(Routes::default());
    }
}

impl TunnelContext {
    fn callers(&self) -> std::sync::MutexGuard<'_, HashMap<NodeId, mpsc::Sender<TlsLink>>> {
        self.callers.locked()
    }
}

/// The devices and links that exist.
#[derive(Debug)]
struct State {
    devices: Devices,
    peers: BTreeMap<NodeId, Peer>,
}

impl State {
    async fn apply(&mut self, shared: &TunnelContext, view: &View) {
        let mut remote = hosts::remote_peers(view).await;
        let links = &shared.links;
        let networks: Vec<_> = view
            .networks
            .iter()
            .filter(|network| network.encrypted)
            .filter(|network| {
                network
                    .peers
                    .iter()
                    .any(|p| remote.contains_key(&p.node_id))
            })
            .collect();
        // A node keeps its gateway after its last task, but rejects tunnels then. Dialing it would report a false
        // problem, and the backoff would delay the tunnel for its next task.
        let services = networks
            .iter()
            .flat_map(|network| view.services_of(network.id));
        let tasks = services.flat_map(|service| &service.tasks);
        let busy: BTreeSet<_> = tasks.map(|task| task.node_id).collect();
        remote.retain(|id, _| *id < shared.node || busy.contains(id));
        links.problems.retain(|subject| match subject {
            ProblemSource::Device(id) => networks.iter().any(|network| network.id == id),
            ProblemSource::Peer(id) => remote.contains_key(&id),
        });
        let has_new_device = self.devices.set(&networks, &links.switch, &links.problems);
        self.peers
            .retain(|id, peer| remote.get(id) == Some(&peer.address));
        for (id, address) in remote {
            self.peers.entry(id).or_insert_with(|| {
                let keep = if shared.node < id {
                    Peer::dial
                } else {
                    Peer::accept
                };
                keep(links.clone(), id, address)
            });
        }
        links.switch.set(Routes {
            table: Table::new(view),
            queues: self
                .peers
                .iter()
                .map(|(id, peer)| (*id, Arc::clone(&peer.queue)))
                .collect(),
            taps: self.devices.taps(),
        });
        *shared.callers() = self
            .peers
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.accept.clone()?)))
            .collect();
        if has_new_device {
            shared.devices.send_modify(|changes| *changes += 1);
        }
    }
}
