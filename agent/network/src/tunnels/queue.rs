//! Frames that wait for the link to one peer.
//!
//! The devices append to the queue, and the link takes everything at once. Neither waits for the
//! other: if the queue is full or there is no link, frames are dropped, and TCP inside of the tunnel
//! sends them again.

use std::{
    collections::VecDeque,
    mem,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::{sync::Notify, time::timeout};

/// Maximum size of the waiting frames of a peer, in bytes. It holds the window of a fast TCP
/// connection, which would otherwise lose segments in every burst.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Frames are copied behind those that wait before them up to this size in bytes. Larger buffers
/// wait as they are, because copies would cost a part of the throughput.
const JOINED_BYTES_MAX: usize = 16 << 10;
/// Maximum number of empty buffers that are kept for the next frames.
const SPARE_MAX: usize = 4;
/// Time without frames after which the empty buffers are released. In a busy link, the queue is empty
/// many times each second, and new memory from the kernel would cost a tenth of the CPU time.
const IDLE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<PendingFrames>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct PendingFrames {
    /// Frames with their headers. No buffer is empty.
    buffers: VecDeque<Vec<u8>>,
    /// Size of all buffers.
    bytes: usize,
    spare: Vec<Vec<u8>>,
    has_link: bool,
}

impl Queue {
    /// Takes the frames out of the buffer, and drops them if they cannot be sent.
    pub(super) fn push(&self, frames: &mut Vec<u8>) {
        let mut waiting = self.lock();
        let has_room = waiting.bytes + frames.len() <= QUEUE_BYTES_MAX;
        if !waiting.has_link || !has_room || frames.is_empty() {
            frames.clear();
            return;
        }
        waiting.bytes += frames.len();
        match waiting.buffers.back_mut() {
            Some(last) if last.len() + frames.len() <= JOINED_BYTES_MAX => last.append(frames),
            _ => {
                let empty = waiting.spare.pop().unwrap_or_default();
                waiting.buffers.push_back(mem::replace(frames, empty));
            }
        }
        drop(waiting);
        self.filled.notify_one();
    }

    /// Waits for frames and returns the oldest. `sent` is the previous result.
    pub(super) async fn next(&self, sent: Vec<u8>) -> Vec<u8> {
        self.keep(sent);
        loop {
            if let Some(frames) = self.try_next() {
                return frames;
            }
            if timeout(IDLE, self.filled.notified()).await.is_err() {
                self.lock().spare = Vec::new();
                self.filled.notified().await;
            }
        }
    }

    fn try_next(&self) -> Option<Vec<u8>> {
        let mut waiting = self.lock();
        let frames = waiting.buffers.pop_front()?;
        waiting.bytes -= frames.len();
        Some(frames)
    }

    fn keep(&self, mut buffer: Vec<u8>) {
        let mut waiting = self.lock();
        if waiting.spare.len() < SPARE_MAX {
            buffer.clear();
            waiting.spare.push(buffer);
        }
    }

    /// Accepts frames until the result is dropped.
    pub(super) fn open(&self) -> OpenQueueGuard<'_> {
        self.lock().has_link = true;
        OpenQueueGuard(self)
    }

    fn lock(&self) -> MutexGuard<'_, PendingFrames> {
        self.waiting.locked()
    }
}

#[derive(Debug)]
pub(super) struct OpenQueueGuard<'a>(&'a Queue);

impl Drop for OpenQueueGuard<'_> {
    fn drop(&mut self) {
        *self.0.lock() = PendingFrames::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn frames_wait_only_while_there_is_a_link_and_room() {
        let queue = Queue::default();
        let push = |length: usize| queue.push(&mut vec![1; length]);
        push(5);
        let open = queue.open();
        push(1);
        push(2);
        push(QUEUE_BYTES_MAX);
        push(JOINED_BYTES_MAX);
        let first = queue.next(Vec::new()).await;
        assert_eq!(first.len(), 3, "small frames wait together");
        assert_eq!(queue.next(first).await.len(), JOINED_BYTES_MAX);
        push(QUEUE_BYTES_MAX);
        assert_eq!(queue.next(Vec::new()).await.len(), QUEUE_BYTES_MAX);
        push(4);
        drop(open);
        let _open = queue.open();
        push(7);
        assert_eq!(queue.next(Vec::new()).await.len(), 7);
    }
}
