//! Streams to other nodes that wait for their next client. An idle stream belongs to no task, so no drain
//! waits for it.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::FutureExt;
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::framed::FramedStream;
use crate::nodes::{IdleGrace, Stream};

/// Maximum time between two clients of a stream. Handshakes that are rarer cost little.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(1);
/// Age from which a stream gets no further client. Only a handshake presents a renewed certificate.
pub(crate) const AGE_MAX: Duration = Duration::from_secs(10);
/// Maximum time for a task to close after its client. The task's drain waits meanwhile.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of streams without a client. They use reserved file descriptors.
const STREAMS_MAX: usize = 256;
/// Maximum number of idle streams to one node. Each holds a permit there.
const STREAMS_PER_NODE_MAX: usize = 64;

/// A stream to another node.
pub(crate) struct NodeStream {
    pub(crate) stream: Stream,
    pub(crate) grace: IdleGrace,
    pub(crate) opened_at: Instant,
}

struct IdleStream {
    stream: NodeStream,
    expires_at: Instant,
    _permit: OwnedSemaphorePermit,
}

pub(crate) struct HopPool {
    idle: Mutex<BTreeMap<NodeId, Vec<IdleStream>>>,
    permits: Arc<Semaphore>,
}

impl fmt::Debug for HopPool {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("HopPool").finish_non_exhaustive()
    }
}

impl Default for HopPool {
    fn default() -> Self {
        Self {
            idle: Mutex::default(),
            permits: Arc::new(Semaphore::new(STREAMS_MAX)),
        }
    }
}

impl HopPool {
    /// Returns the stream that was used last. The other node may have closed it.
    pub(crate) fn take(&self, node: NodeId) -> Option<NodeStream> {
        loop {
            let idle = self.idle.locked().get_mut(&node)?.pop()?;
            if idle.expires_at > Instant::now() {
                idle.stream.grace.reset();
                return Some(idle.stream);
            }
        }
    }

    pub(crate) fn put(&self, node: NodeId, stream: NodeStream, permit: OwnedSemaphorePermit) {
        let mut idle = self.idle.locked();
        let idle = idle.entry(node).or_default();
        if idle.len() < STREAMS_PER_NODE_MAX {
            idle.push(IdleStream {
                expires_at: (Instant::now() + IDLE_MAX).min(stream.opened_at + AGE_MAX),
                stream,
                _permit: permit,
            });
        }
    }

    pub(crate) fn expire(&self) {
        let now = Instant::now();
        self.idle.locked().retain(|_, streams| {
            streams.retain(|idle| idle.expires_at > now);
            !streams.is_empty()
        });
    }
}

/// One client's use of a stream. Dropping it breaks the stream.
pub(crate) struct ReusableHop {
    pub(crate) stream: FramedStream<Stream>,
    pub(crate) grace: IdleGrace,
    opened_at: Instant,
    node: NodeId,
    pool: Arc<HopPool>,
}

impl ReusableHop {
    pub(crate) fn new(stream: NodeStream, node: NodeId, pool: Arc<HopPool>) -> Self {
        Self {
            stream: FramedStream::new(stream.stream),
            grace: stream.grace,
            opened_at: stream.opened_at,
            node,
            pool,
        }
    }

    /// Closes the connection cleanly. The stream returns to the pool if the task closes without another byte.
    pub(crate) fn release(mut self) {
        let Ok(permit) = self.pool.permits.clone().try_acquire_owned() else {
            return;
        };
        let closed = self.close().now_or_never();
        match closed {
            Some(true) => self.put_back(permit),
            Some(false) => {}
            None => {
                // No client depends on this task, so a shutdown does not wait for it.
                tokio::spawn(async move {
                    let closed = timeout(CLOSE_TIMEOUT, self.close()).await;
                    if closed.unwrap_or(false) {
                        self.put_back(permit);
                    }
                });
            }
        }
    }

    /// Returns whether both directions have closed. It can be cancelled and called again.
    async fn close(&mut self) -> bool {
        self.stream.shutdown().await.is_ok()
            && (self.stream.read(&mut [0]).await).is_ok_and(|count| count == 0)
    }

    fn put_back(self, permit: OwnedSemaphorePermit) {
        if let Some(stream) = self.stream.into_reusable() {
            let stream = NodeStream {
                stream,
                grace: self.grace,
                opened_at: self.opened_at,
            };
            self.pool.put(self.node, stream, permit);
        }
    }
}
