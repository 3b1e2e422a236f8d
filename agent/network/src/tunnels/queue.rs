//! Frames that wait for the link to one peer.
//!
//! The devices append to the queue, and the link takes everything at once. Neither waits for the
//! other: if the queue is full or there is no link, frames are dropped, and TCP inside of the tunnel
//! sends them again.

use std::{
    collections::VecDeque,
    mem,
    pin::Pin,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use muster_types::lock::MutexExt;
use tokio::{
    sync::Notify,
    time::{Instant, Sleep, sleep},
};

/// Maximum size of the waiting frames of a peer, in bytes. It holds the window of a fast TCP
/// connection, which would otherwise lose segments in every burst.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Frames are copied behind those that wait before them up to this size in bytes. Larger buffers
/// wait as they are, because copies would cost a part of the throughput.
const JOINED_BYTES_MAX: usize = 16 << 10;
/// Maximum number of empty buffers that are kept for the next frames.
const SPARE_MAX: usize = 4;
/// Minimum time between two releases of the empty buffers. In a busy link, the queue is empty many
/// times each second, and new memory from the kernel each time would cost a tenth of the CPU time.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);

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
    pub(super) fn open(&self) -> QueueReceiver<'_> {
        self.lock().has_link = true;
        QueueReceiver {
            queue: self,
            release: Box::pin(sleep(RELEASE_INTERVAL)),
        }
    }

    fn lock(&self) -> MutexGuard<'_, PendingFrames> {
        self.waiting.locked()
    }
}

/// The link's end of a queue.
#[derive(Debug)]
pub(super) struct QueueReceiver<'a> {
    queue: &'a Queue,
    /// Timer for the release of the empty buffers. It runs across waits, so a frame starts no timer.
    release: Pin<Box<Sleep>>,
}

impl QueueReceiver<'_> {
    /// Waits for frames and returns the oldest. `sent` is the previous result.
    pub(super) async fn next(&mut self, sent: Vec<u8>) -> Vec<u8> {
        let queue = self.queue;
        queue.keep(sent);
        loop {
            if let Some(frames) = queue.try_next() {
                return frames;
            }
            tokio::select! {
                biased;
                () = queue.filled.notified() => continue,
                () = self.release.as_mut() => {}
            }
            queue.lock().spare = Vec::new();
            queue.filled.notified().await;
            let deadline = Instant::now() + RELEASE_INTERVAL;
            self.release.as_mut().reset(deadline);
        }
    }
}

impl Drop for QueueReceiver<'_> {
    fn drop(&mut self) {
        *self.queue.lock() = PendingFrames::default();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn empty_buffers_are_released_after_each_burst() {
        let queue = Queue::default();
        let mut open = queue.open();
        for _ in 0..2 {
            assert_eq!(open.next(vec![1]).now_or_never(), None);
            assert!(!queue.lock().spare.is_empty());
            let mut next = Box::pin(open.next(Vec::new()));
            let idle = timeout(RELEASE_INTERVAL * 2, &mut next).await;
            idle.expect_err("there is no frame");
            assert!(queue.lock().spare.is_empty());
            queue.push(&mut vec![2]);
            assert_eq!(next.await, [2]);
        }
    }

    #[tokio::test]
    async fn frames_wait_only_while_there_is_a_link_and_room() {
        let queue = Queue::default();
        let push = |length: usize| queue.push(&mut vec![1; length]);
        push(5);
        let mut open = queue.open();
        push(1);
        push(2);
        push(QUEUE_BYTES_MAX);
        push(JOINED_BYTES_MAX);
        let first = open.next(Vec::new()).await;
        assert_eq!(first.len(), 3, "small frames wait together");
        assert_eq!(open.next(first).await.len(), JOINED_BYTES_MAX);
        push(QUEUE_BYTES_MAX);
        assert_eq!(open.next(Vec::new()).await.len(), QUEUE_BYTES_MAX);
        push(4);
        drop(open);
        let mut open = queue.open();
        push(7);
        assert_eq!(open.next(Vec::new()).await.len(), 7);
    }
}
