//! Passes frames between TAP devices and links. It is the part that every frame goes through.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, RwLock, RwLockReadGuard},
};

use muster_types::{id::NodeId, lock::RwLockExt};
use tokio::task::yield_now;

use super::{
    frames::{self, FRAME_MAX, Frame, HEADER_BYTES},
    queue::Queue,
    table::Table,
    tap::Tap,
};

/// Number of frames, or of their bytes, after which other work of the process gets its turn. The link
/// then encrypts the frames while they are in the CPU's cache, and sends them in one write. With the
/// frame that exceeds the limit, a turn fits into one read of the peer (256 KiB).
const FRAMES_PER_TURN: usize = 64;
const BYTES_PER_TURN: usize = 190 << 10;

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
        let mut batch = Batch::default();
        loop {
            let mut ready = match tap.readable().await {
                Ok(ready) => ready,
                Err(error) => return error,
            };
            match self.forward_some(network, tap, &mut batch) {
                Ok(()) => yield_now().await,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => ready.clear_ready(),
                Err(error) => return error,
            }
        }
    }

    fn forward_some(&self, network: u32, tap: &Tap, batch: &mut Batch) -> io::Result<()> {
        let routes = self.routes();
        let mut bytes = 0;
        let mut outcome = Ok(());
        for _ in 0..FRAMES_PER_TURN {
            match batch.read(network, tap, &routes) {
                Ok(length) => bytes += length,
                Err(error) => outcome = Err(error),
            }
            if outcome.is_err() || bytes >= BYTES_PER_TURN {
                break;
            }
        }
        batch.hand_over(&routes);
        outcome
    }
}

/// Successive frames to the same peer, with their headers.
#[derive(Debug, Default)]
struct Batch {
    frames: Vec<u8>,
    peer: Option<NodeId>,
    /// Keeps its memory for the next change of the peer.
    next: Vec<u8>,
}

impl Batch {
    /// Reads one frame and returns its length. Frames without a known destination are dropped.
    fn read(&mut self, network: u32, tap: &Tap, routes: &Routes) -> io::Result<usize> {
        let start = self.frames.len();
        self.frames.reserve(HEADER_BYTES + FRAME_MAX);
        self.frames.extend([0; HEADER_BYTES]);
        let read = tap.read(&mut self.frames);
        let frame = Frame::new(&self.frames[start + HEADER_BYTES..]);
        let peer = frame.and_then(|frame| routes.table.owner(network, frame.destination()));
        let (Ok(length), Some(peer)) = (&read, peer) else {
            self.frames.truncate(start);
            return read;
        };
        self.frames[start..start + HEADER_BYTES].copy_from_slice(&frames::header(network, *length));
        if self.peer != Some(peer) {
            self.next.extend_from_slice(&self.frames[start..]);
            self.frames.truncate(start);
            self.hand_over(routes);
            std::mem::swap(&mut self.frames, &mut self.next);
            self.peer = Some(peer);
        }
        read
    }

    fn hand_over(&mut self, routes: &Routes) {
        match self.peer.and_then(|peer| routes.queues.get(&peer)) {
            Some(queue) => queue.push(&mut self.frames),
            None => self.frames.clear(),
        }
    }
}
