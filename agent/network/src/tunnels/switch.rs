//! Passes frames between TAP devices and links. It is the part that every frame goes through.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, RwLock, RwLockReadGuard},
};

use muster_types::{id::NodeId, lock::RwLockExt};
use tokio::task::yield_now;

use super::{
    flow::FlowId,
    frames::{self, FRAME_MAX, Frame, HEADER_BYTES},
    queue::Queue,
    table::Table,
    tap::Tap,
};

/// Number of frames, or of their bytes, after which other work of the process gets its turn. The link
/// then encrypts the frames while they are in the CPU's cache, and sends them in one write. With the
/// frame that exceeds the limit, a turn fits into one read of the peer (256 KiB).
const FRAMES_PER_TURN: usize = 64;
pub(super) const BYTES_PER_TURN: usize = 190 << 10;

#[derive(Debug, Default)]
pub(super) struct Switch {
    routes: RwLock<Routes>,
}

#[derive(Debug, Default)]
pub(super) struct Routes {
    pub(super) table: Table,
    pub(super) queues: HashMap<NodeId, Arc<Queue>>,
    /// Devices by the number of their network.
    pub(super) taps: HashMap<u32, Arc<Tap>>,
}

impl Switch {
    pub(super) fn set(&self, routes: Routes) {
        *self.routes.write_locked() = routes;
    }

    fn routes(&self) -> RwLockReadGuard<'_, Routes> {
        self.routes.read_locked()
    }

    /// Writes a peer's frame to the device of its network if the peer may send it.
    pub(super) fn deliver(&self, peer: NodeId, network: u32, frame: Frame<'_>) {
        let routes = self.routes();
        if !routes.table.may_send(network, peer, frame.source()) {
            return;
        }
        if let Some(tap) = routes.taps.get(&network) {
            // The kernel rejects frames while the device is down. They are lost like on any cable.
            let _rejected = tap.write(frame.bytes());
        }
    }

    /// Sends the frames of a device to the nodes that have their destinations. Returns when the
    /// device is gone.
    pub(super) async fn forward(&self, network: u32, tap: &Tap) -> io::Error {
        let mut buffer = Vec::new();
        loop {
            let mut ready = match tap.readable().await {
                Ok(ready) => ready,
                Err(error) => return error,
            };
            match self.forward_some(network, tap, &mut buffer) {
                Ok(()) => yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) => return error,
            }
        }
    }

    fn forward_some(&self, network: u32, tap: &Tap, buffer: &mut Vec<u8>) -> io::Result<()> {
        let routes = self.routes();
        let mut bytes = 0;
        for _ in 0..FRAMES_PER_TURN {
            buffer.clear();
            buffer.reserve(HEADER_BYTES + FRAME_MAX);
            buffer.extend([0; HEADER_BYTES]);
            bytes += tap.read(buffer)?;
            routes.enqueue(network, buffer);
            if bytes >= BYTES_PER_TURN {
                break;
            }
        }
        Ok(())
    }
}

impl Routes {
    /// Takes a buffer with room for a header and then one frame. Frames without a known destination are dropped.
    fn enqueue(&self, network: u32, buffer: &mut Vec<u8>) {
        let Some(frame) = Frame::new(&buffer[HEADER_BYTES..]) else {
            return;
        };
        let peer = self.table.owner(network, frame.destination());
        let Some(queue) = peer.and_then(|peer| self.queues.get(&peer)) else {
            return;
        };
        let flow = FlowId::of(network, frame);
        let header = frames::header(network, frame.bytes().len());
        buffer[..HEADER_BYTES].copy_from_slice(&header);
        queue.push(flow, buffer);
    }
}
