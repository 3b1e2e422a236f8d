//! The order in which waiting frames leave, and which of them are dropped.
//!
//! A tunnel hides the losses of the link from the connections inside it. With one queue, a transfer would grow its
//! window until that queue is full, and all other traffic would wait behind it. So each flow has a queue, the flows
//! take turns, and a flow that had nothing waiting goes first (RFC 8290). A flow whose frames keep waiting loses one
//! now and then, which slows its sender (CoDel, RFC 8289).
//!
//! Invariants: the frames of a flow stay in order, and the size of all frames is limited. The caller passes the time.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::{
    flow::FlowId,
    frames::{FRAME_MAX, HEADER_BYTES},
};

/// Maximum size of the waiting frames of a peer, in bytes. It holds the window of a fast TCP
/// connection, which would otherwise lose segments in every burst.
const QUEUE_BYTES_MAX: usize = 4 << 20;
/// Bytes that a flow may send in one round. It makes up for a larger frame in the next rounds.
const QUANTUM_BYTES: usize = 16 << 10;
/// Frames of a flow are dropped once all of them have waited longer than the target for one interval.
const TARGET: Duration = Duration::from_millis(5);
const INTERVAL: Duration = Duration::from_millis(100);
/// A frame is not dropped for its waiting time unless more bytes of its flow wait behind it. On a slow link, one large
/// frame alone takes longer than the target.
const BACKLOG_BYTES_MIN: usize = HEADER_BYTES + FRAME_MAX;

#[derive(Debug, Default)]
pub(super) struct FairQueue {
    /// Each flow is in exactly one of the two lists.
    flows: BTreeMap<FlowId, FlowQueue>,
    /// Flows in their first round.
    new: VecDeque<FlowId>,
    old: VecDeque<FlowId>,
    bytes: usize,
}

impl FairQueue {
    /// Adds a frame. If there is no room, the flow with the most bytes loses its oldest frames.
    pub(super) fn push(&mut self, id: FlowId, frame: Vec<u8>, now: Instant) {
        let flow = self.flows.entry(id).or_insert_with(|| {
            self.new.push_back(id);
            FlowQueue::default()
        });
        self.bytes += frame.len();
        flow.bytes += frame.len();
        flow.frames.push_back((now, frame));
        while self.bytes > QUEUE_BYTES_MAX
            && let Some(largest) = self.flows.values_mut().max_by_key(|flow| flow.bytes)
            && let Some((_, dropped)) = largest.take()
        {
            self.bytes -= dropped.len();
        }
    }

    /// Returns the next frame to send, or `None` if no frame waits.
    pub(super) fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        loop {
            let is_new = !self.new.is_empty();
            let list = if is_new { &mut self.new } else { &mut self.old };
            let id = *list.front()?;
            let flow = self.flows.get_mut(&id)?;
            if flow.spent_bytes >= QUANTUM_BYTES {
                flow.spent_bytes -= QUANTUM_BYTES;
                list.pop_front();
                self.old.push_back(id);
                continue;
            }
            let bytes_before = flow.bytes;
            if let Some(frame) = flow.pop(now) {
                self.bytes -= bytes_before - flow.bytes;
                flow.spent_bytes += frame.len();
                return Some(frame);
            }
            list.pop_front();
            if is_new {
                // Otherwise a flow could be new with each of its frames, and starve the others.
                self.old.push_back(id);
            } else {
                self.flows.remove(&id);
            }
        }
    }
}

#[derive(Debug, Default)]
struct FlowQueue {
    /// Frames with the time of their arrival.
    frames: VecDeque<(Instant, Vec<u8>)>,
    bytes: usize,
    /// Bytes sent that count against the quantum of this round.
    spent_bytes: usize,
    /// Time of the next drop. `None` while the waiting time is acceptable.
    drop_at: Option<Instant>,
    /// Number of drops that sets their rate.
    drops: u32,
}

impl FlowQueue {
    fn take(&mut self) -> Option<(Instant, Vec<u8>)> {
        let (arrived_at, frame) = self.frames.pop_front()?;
        self.bytes -= frame.len();
        Some((arrived_at, frame))
    }

    /// Returns the oldest frame that is not dropped. The last frame is never dropped.
    fn pop(&mut self, now: Instant) -> Option<Vec<u8>> {
        loop {
            let (arrived_at, frame) = self.take()?;
            let waited = now.saturating_duration_since(arrived_at);
            if waited < TARGET || self.bytes <= BACKLOG_BYTES_MIN {
                if self.drop_at.take().is_some() {
                    // A sender that ignores drops is soon back, and then meets most of the previous rate.
                    self.drops /= 2;
                }
                return Some(frame);
            }
            let drop_at = *self.drop_at.get_or_insert(now + INTERVAL);
            if now < drop_at {
                return Some(frame);
            }
            self.drops = self.drops.saturating_add(1);
            let delay = INTERVAL.div_f64(f64::from(self.drops).sqrt());
            // The drops that were due during a stall of the link are not made up for.
            let is_stalled = now > drop_at + INTERVAL;
            let dropped_at = if is_stalled { now } else { drop_at };
            self.drop_at = Some(dropped_at + delay);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use proptest::prelude::*;

    use super::*;

    const BULK: FlowId = FlowId(1);
    const OTHER: FlowId = FlowId(2);
    const LARGE: usize = 64_000;
    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Returns a frame that begins with its flow and its number.
    fn frame(flow: FlowId, number: u64, length: usize) -> Vec<u8> {
        let mut frame = vec![0; length];
        frame[..8].copy_from_slice(&flow.0.to_be_bytes());
        frame[8..16].copy_from_slice(&number.to_be_bytes());
        frame
    }

    fn label(frame: &[u8]) -> (FlowId, u64) {
        let flow = u64::from_be_bytes(frame[..8].try_into().expect("8 bytes"));
        let number = u64::from_be_bytes(frame[8..16].try_into().expect("8 bytes"));
        (FlowId(flow), number)
    }

    fn fill(queue: &mut FairQueue, flow: FlowId, count: u64, length: usize, now: Instant) {
        for number in 0..count {
            queue.push(flow, frame(flow, number, length), now);
        }
    }

    fn pop(queue: &mut FairQueue, now: Instant) -> (FlowId, u64) {
        label(&queue.pop(now).expect("a frame waits"))
    }

    #[test]
    fn a_request_overtakes_a_transfer() {
        let now = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, BULK, 50, LARGE, now);
        for number in 0..20 {
            assert_eq!(pop(&mut queue, now), (BULK, number));
            queue.push(OTHER, frame(OTHER, number, 100), now);
            assert_eq!(pop(&mut queue, now), (OTHER, number));
        }
    }

    #[test]
    fn flows_get_equal_bytes_whatever_the_size_of_their_frames() {
        let now = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, BULK, 30, LARGE, now);
        fill(&mut queue, OTHER, 1_300, 1_500, now);
        let mut sent = BTreeMap::from([(BULK, 0_usize), (OTHER, 0)]);
        while sent[&BULK] < 25 * LARGE {
            let frame = queue.pop(now).expect("a frame waits");
            *sent.entry(label(&frame).0).or_default() += frame.len();
            assert!(sent[&BULK].abs_diff(sent[&OTHER]) <= LARGE + 2 * QUANTUM_BYTES);
        }
    }

    #[test]
    fn a_full_queue_drops_from_the_largest_flow() {
        let now = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, OTHER, 5, LARGE, now);
        fill(&mut queue, BULK, 100, LARGE, now);
        let left: Vec<_> = iter::from_fn(|| queue.pop(now))
            .map(|frame| label(&frame))
            .collect();
        assert_eq!(left.len(), QUEUE_BYTES_MAX / LARGE);
        assert_eq!(left.iter().filter(|(flow, _)| *flow == OTHER).count(), 5);
        assert_eq!(left.last(), Some(&(BULK, 99)));
    }

    #[test]
    fn drops_begin_after_an_interval_and_become_more_frequent() {
        let began = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, BULK, 2_000, 1_500, began);
        let mut expected = 0;
        let mut dropped_at = Vec::new();
        for millis in 0..400 {
            let (_, number) = pop(&mut queue, began + MILLISECOND * millis);
            if number != expected {
                dropped_at.push(millis);
            }
            expected = number + 1;
        }
        assert_eq!(dropped_at, [105, 205, 276, 334, 384]);
    }

    #[test]
    fn a_stall_of_the_link_costs_at_most_one_frame() {
        let began = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, BULK, 20, LARGE, began);
        assert_eq!(pop(&mut queue, began + TARGET), (BULK, 0));
        let later = began + Duration::from_secs(3);
        assert_eq!(iter::from_fn(|| queue.pop(later)).count(), 18);
    }

    #[test]
    fn a_flow_with_a_short_queue_loses_nothing_on_a_slow_link() {
        let began = Instant::now();
        let mut queue = FairQueue::default();
        fill(&mut queue, OTHER, 40, 1_500, began);
        for number in 0..40_u32 {
            let now = began + INTERVAL * number;
            assert_eq!(pop(&mut queue, now), (OTHER, u64::from(number)));
        }
    }

    proptest! {
        /// Each step adds frames to a flow, lets time pass, and sends frames.
        #[test]
        fn flows_stay_in_order_and_keep_their_last_frame_within_the_limit(
            steps in proptest::collection::vec((0..6_u64, 0..30_u32, 16..LARGE, 0..150_u32, 0..12_usize), 0..30),
        ) {
            let mut now = Instant::now();
            let mut queue = FairQueue::default();
            let mut last_pushed = BTreeMap::new();
            let mut sent = Vec::new();
            let mut number = 0;
            for (flow, pushes, length, millis, pops) in steps {
                let flow = FlowId(flow);
                for _ in 0..pushes {
                    number += 1;
                    queue.push(flow, frame(flow, number, length), now);
                    last_pushed.insert(flow, number);
                }
                now += MILLISECOND * millis;
                sent.extend(iter::from_fn(|| queue.pop(now)).take(pops).map(|frame| label(&frame)));
                let frames = queue.flows.values().flat_map(|flow| &flow.frames);
                prop_assert_eq!(frames.map(|(_, frame)| frame.len()).sum::<usize>(), queue.bytes);
                prop_assert!(queue.bytes <= QUEUE_BYTES_MAX);
                prop_assert_eq!(queue.new.len() + queue.old.len(), queue.flows.len());
            }
            sent.extend(iter::from_fn(|| queue.pop(now)).map(|frame| label(&frame)));
            let mut last_sent = BTreeMap::new();
            for (flow, number) in sent {
                let previous = last_sent.insert(flow, number);
                prop_assert!(previous < Some(number));
            }
            prop_assert_eq!(last_sent, last_pushed);
            prop_assert!(queue.flows.is_empty() && queue.bytes == 0);
        }
    }
}
