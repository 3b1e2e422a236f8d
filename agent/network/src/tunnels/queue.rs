//! Frames that wait for the link to one peer, and their buffers.
//!
//! The devices add frames, and the link takes as many as it can send in a moment. Neither waits for the
//! other: if the queue is full or there is no link, frames are dropped, and TCP inside of the tunnel
//! sends them again. [`FairQueue`] decides on the order and the drops.

use std::{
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

use super::{fair_queue::FairQueue, flow::FlowId, switch::BYTES_PER_TURN};

/// Frames up to this size in bytes are copied into a buffer of their size. Larger ones
/// wait as they are, because copies would cost a part of the throughput.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// Maximum number of empty buffers that are kept for the next large frames.
const SPARE_MAX: usize = 16;
/// Minimum time between two releases of the empty buffers. In a busy link, the queue is empty many
/// times each second, and new memory from the kernel each time would cost a tenth of the CPU time.
const RELEASE_INTERVAL: Duration = Duration::from_secs(1);
/// The link's rate is measured over this time.
const RATE_PERIOD: Duration = Duration::from_millis(20);
/// No frame can overtake those of a write, so a write has what the link sends in this time.
const WRITE_TIME: Duration = Duration::from_millis(2);
/// A write may always have this many bytes, so small frames share a system call.
const WRITE_BYTES_MIN: usize = 16 << 10;

#[derive(Debug, Default)]
pub(super) struct Queue {
    waiting: Mutex<PendingFrames>,
    filled: Notify,
}

#[derive(Debug, Default)]
struct PendingFrames {
    /// Frames with their headers.
    frames: FairQueue,
    spare: Vec<Vec<u8>>,
    has_link: bool,
}

impl Queue {
    /// Adds the frame that the buffer holds, unless there is no link. It may replace the buffer with an empty one.
    pub(super) fn push(&self, flow: FlowId, buffer: &mut Vec<u8>) {
        let now = Instant::now().into_std();
        let mut waiting = self.lock();
        if !waiting.has_link {
            return;
        }
        let frame = if buffer.len() <= COPIED_BYTES_MAX {
            buffer.clone()
        } else {
            mem::replace(buffer, waiting.spare.pop().unwrap_or_default())
        };
        waiting.frames.push(flow, frame, now);
        drop(waiting);
        self.filled.notify_one();
    }

    /// Moves frames into `taken` until they reach `limit` bytes, and returns their size.
    fn take(&self, taken: &mut Vec<Vec<u8>>, limit: usize, now: Instant) -> usize {
        let mut waiting = self.lock();
        let mut bytes = 0;
        while bytes < limit
            && let Some(frame) = waiting.frames.pop(now.into_std())
        {
            bytes += frame.len();
            taken.push(frame);
        }
        bytes
    }

    fn keep(&self, sent: &mut Vec<Vec<u8>>) {
        let mut waiting = self.lock();
        for mut buffer in sent.drain(..) {
            if buffer.len() > COPIED_BYTES_MAX && waiting.spare.len() < SPARE_MAX {
                buffer.clear();
                waiting.spare.push(buffer);
            }
        }
    }

    /// Accepts frames until the result is dropped.
    pub(super) fn open(&self) -> QueueReceiver<'_> {
        self.lock().has_link = true;
        QueueReceiver {
            queue: self,
            release: Box::pin(sleep(RELEASE_INTERVAL)),
            write_limit: WriteLimit::new(Instant::now()),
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
    write_limit: WriteLimit,
}

impl QueueReceiver<'_> {
    /// Replaces the frames of the previous write with those of the next one. Waits until there is a frame.
    pub(super) async fn next(&mut self, frames: &mut Vec<Vec<u8>>) {
        let queue = self.queue;
        queue.keep(frames);
        loop {
            let now = Instant::now();
            let bytes = queue.take(frames, self.write_limit.at(now), now);
            if bytes > 0 {
                self.write_limit.written_bytes += bytes;
                return;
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

/// The size of a write. Large writes save CPU time on a fast link, and would delay other flows on a slow one.
#[derive(Debug)]
struct WriteLimit {
    period_began: Instant,
    /// Since the period began.
    written_bytes: usize,
    limit: usize,
}

impl WriteLimit {
    fn new(now: Instant) -> Self {
        Self {
            period_began: now,
            written_bytes: 0,
            limit: WRITE_BYTES_MIN,
        }
    }

    /// Returns the number of bytes after which a write takes no further frame.
    fn at(&mut self, now: Instant) -> usize {
        let period = now.saturating_duration_since(self.period_began);
        if period >= RATE_PERIOD {
            let writes = period.as_micros() / WRITE_TIME.as_micros();
            let bytes = self.written_bytes / usize::try_from(writes).unwrap_or(usize::MAX);
            self.limit = bytes.clamp(WRITE_BYTES_MIN, BYTES_PER_TURN);
            self.period_began = now;
            self.written_bytes = 0;
        }
        self.limit
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::{advance, timeout};

    use super::*;

    const FLOW: FlowId = FlowId(0);
    const LARGE: usize = 64_000;

    async fn next_lengths(open: &mut QueueReceiver<'_>) -> Vec<usize> {
        let mut frames = Vec::new();
        open.next(&mut frames).await;
        frames.iter().map(Vec::len).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn empty_buffers_are_released_after_each_burst() {
        let queue = Queue::default();
        let mut open = queue.open();
        for _ in 0..2 {
            let mut sent = vec![vec![1; LARGE]];
            assert_eq!(open.next(&mut sent).now_or_never(), None);
            assert!(!queue.lock().spare.is_empty());
            let mut next = Box::pin(next_lengths(&mut open));
            let idle = timeout(RELEASE_INTERVAL * 2, &mut next).await;
            idle.expect_err("there is no frame");
            assert!(queue.lock().spare.is_empty());
            queue.push(FLOW, &mut vec![2]);
            assert_eq!(next.await, [1]);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn frames_wait_only_while_there_is_a_link() {
        let queue = Queue::default();
        let push = |length: usize| queue.push(FLOW, &mut vec![1; length]);
        push(5);
        let mut open = queue.open();
        push(1);
        push(2);
        assert_eq!(next_lengths(&mut open).await, [1, 2]);
        push(4);
        drop(open);
        let mut open = queue.open();
        push(7);
        assert_eq!(next_lengths(&mut open).await, [7]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_has_several_large_frames_only_on_a_fast_link() {
        let queue = Queue::default();
        let mut open = queue.open();
        // Times of one frame at 100 Mbit/s, at 5 Gbit/s, and at 10 Mbit/s.
        for (micros, expected) in [(5_000, 1), (100, 4), (50_000, 1)] {
            let began = Instant::now();
            let mut count = 0;
            while began.elapsed() < Duration::from_millis(250) {
                for _ in 0..4 {
                    queue.push(FLOW, &mut vec![1; LARGE]);
                }
                let mut left = 4;
                while left > 0 {
                    count = next_lengths(&mut open).await.len();
                    left -= count;
                    advance(Duration::from_micros(micros * count as u64)).await;
                }
            }
            assert_eq!(count, expected, "{micros} µs for each frame");
        }
    }
}
