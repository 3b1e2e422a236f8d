//! Published UDP ports. Datagrams of one client, which is an address and a port, form a flow. A flow
//! goes to one ready task for as long as the task is ready, and then to another one.
//!
//! UDP promises no delivery, so nothing here waits for a slow task or a slow node. Each flow has a
//! queue of its own, and datagrams that do not fit in it are dropped.

mod flow;
mod frame;
pub(super) mod limits;
mod relayed;
mod socket;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_types::endpoint::Protocol;
use tokio::{
    sync::mpsc::{self, error::TrySendError},
    task::JoinSet,
    time::sleep,
};
use tokio_util::sync::CancellationToken;

use self::{
    flow::Flow,
    limits::QueuedDatagram,
    socket::{DATAGRAM_BYTES_MAX, Peer},
};
pub(super) use self::{relayed::serve as serve_relayed, socket::Published};
use super::{shared::ProxyState, traffic::Counters};

/// Maximum number of datagrams that wait in one flow while its task or its node is busy. It covers a
/// burst of a few milliseconds. Older datagrams would be of no use to the receiver.
const QUEUE_MAX: usize = 64;

/// Delay after a failure to receive, which is a lack of memory.
const RECEIVE_RETRY: Duration = Duration::from_millis(50);

/// Serves one port until `closing` is cancelled, which closes its flows.
pub(super) async fn serve(
    socket: Published,
    port: u16,
    shared: Arc<ProxyState>,
    closing: CancellationToken,
) {
    let mut port = Port {
        counters: shared.traffic.of((Protocol::Udp, port)),
        socket: Arc::new(socket),
        port,
        shared,
        queues: BTreeMap::new(),
        flows: JoinSet::new(),
    };
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        tokio::select! {
            () = closing.cancelled() => return,
            Some(finished) = port.flows.join_next() => port.forget(finished.ok()),
            received = port.socket.receive(&mut buffer) => match received {
                Ok((length, peer)) => port.take(&buffer[..length], peer),
                Err(error) => {
                    tracing::debug!(port = port.port, %error, "cannot receive datagrams");
                    sleep(RECEIVE_RETRY).await;
                }
            },
        }
    }
}

struct Port {
    counters: Arc<Counters>,
    socket: Arc<Published>,
    port: u16,
    shared: Arc<ProxyState>,
    queues: BTreeMap<Peer, mpsc::Sender<QueuedDatagram>>,
    flows: JoinSet<Peer>,
}

impl Port {
    /// Puts the datagram into the queue of its flow, or drops it.
    fn take(&mut self, bytes: &[u8], peer: Peer) {
        let Some(datagram) = QueuedDatagram::new(bytes, &self.shared.datagrams) else {
            return;
        };
        let datagram = match self.queues.get(&peer) {
            None => datagram,
            Some(queue) => match queue.try_send(datagram) {
                Ok(()) | Err(TrySendError::Full(_)) => return,
                // The flow has just closed.
                Err(TrySendError::Closed(datagram)) => datagram,
            },
        };
        self.begin(datagram, peer);
    }

    fn begin(&mut self, first: QueuedDatagram, peer: Peer) {
        let shared = &self.shared;
        let permits = (
            shared.datagrams.flows.clone().try_acquire_owned(),
            shared.permits.clone().try_acquire_owned(),
        );
        let (Ok(for_flow), Ok(for_client)) = permits else {
            tracing::debug!(port = self.port, "too many flows; a datagram was dropped");
            return;
        };
        let (queue, datagrams) = mpsc::channel(QUEUE_MAX);
        // The queue is empty, so this succeeds.
        let _ = queue.try_send(first);
        self.queues.insert(peer, queue);
        let flow = Flow {
            shared: shared.clone(),
            port: self.port,
            peer,
            socket: self.socket.clone(),
        };
        let visit = self.counters.begin();
        self.flows.spawn(async move {
            flow.run(datagrams, visit).await;
            drop((for_flow, for_client));
            peer
        });
    }

    /// Forgets a closed flow, unless its client has begun another one.
    fn forget(&mut self, peer: Option<Peer>) {
        match peer {
            Some(peer) if self.queues.get(&peer).is_some_and(mpsc::Sender::is_closed) => {
                self.queues.remove(&peer);
            }
            Some(_) => {}
            None => self.queues.retain(|_, queue| !queue.is_closed()),
        }
    }
}
