//! Limits the number of flows, and the bytes that wait in their queues.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Maximum number of bytes that wait in all flows together so that large datagrams cannot use up the
/// host's memory.
const QUEUED_BYTES_MAX: usize = 64 << 20;

/// Flows may use this part of the permits for clients. Anybody can make up addresses of clients, and
/// connections must still find a permit.
const SHARE_OF_PERMITS: usize = 4;

/// Permits for flows of this node's clients, and of other nodes' clients.
#[derive(Debug)]
pub(crate) struct Limits {
    pub(super) flows: Arc<Semaphore>,
    relayed: Arc<Semaphore>,
    queued_bytes: Arc<Semaphore>,
}

impl Limits {
    /// `connections` is the maximum number of connections.
    pub(crate) fn new(connections: usize) -> Self {
        let flows = (connections / SHARE_OF_PERMITS).max(1);
        Self {
            flows: Arc::new(Semaphore::new(flows)),
            relayed: Arc::new(Semaphore::new(flows)),
            queued_bytes: Arc::new(Semaphore::new(QUEUED_BYTES_MAX)),
        }
    }

    /// Returns a permit for a flow of another node's client, or `None` if there are too many.
    pub(crate) fn relayed_permit(&self) -> Option<OwnedSemaphorePermit> {
        self.relayed.clone().try_acquire_owned().ok()
    }
}

/// A datagram in a queue.
pub(super) struct QueuedDatagram {
    pub(super) bytes: Vec<u8>,
    _room: OwnedSemaphorePermit,
}

impl QueuedDatagram {
    /// Returns `None` if too many bytes wait already.
    pub(super) fn new(bytes: &[u8], limits: &Limits) -> Option<Self> {
        let size = u32::try_from(bytes.len()).ok()?;
        let room = limits.queued_bytes.clone().try_acquire_many_owned(size);
        Some(Self {
            _room: room.ok()?,
            bytes: bytes.to_vec(),
        })
    }
}
