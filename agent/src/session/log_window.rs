//! Limits the log lines that a session has sent and its manager has not received.
//!
//! Heartbeats share one stream with log lines, and cannot overtake those in the buffers of the connection. On a slow
//! link, full buffers would take longer than the lease. So the session sends a probe behind the lines, whose
//! acknowledgement shows that they have arrived, and how long that took. The window grows while they arrive soon.
//!
//! A probe is acknowledged after the reports before it, which wait if the managers cannot commit. The
//! acknowledgement of a heartbeat therefore also counts for the lines before it.

use std::time::Duration;

use tokio::time::Instant;

/// The smallest window takes half a second at 1 Mbit/s.
const WINDOW_BYTES_MIN: u64 = 64 << 10;
/// Twice the window of HTTP/2, so a fast link is not slowed.
const WINDOW_BYTES_MAX: u64 = 2 << 20;
/// The window shrinks if a probe takes longer. It is far below the shortest wait for the response to a heartbeat.
const DELAY_TARGET: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct LogWindow {
    window_bytes: u64,
    /// Both count from the beginning of the session.
    sent_bytes: u64,
    received_bytes: u64,
    /// The only probe without an acknowledgement, and when it was sent.
    probe: Option<(StreamPosition, Instant)>,
    /// One heartbeat without an acknowledgement.
    heartbeat: Option<StreamPosition>,
}

/// A message, and the bytes of log lines that were sent before it.
#[derive(Clone, Copy, Debug)]
struct StreamPosition {
    sequence: u64,
    sent_bytes: u64,
}

impl Default for LogWindow {
    fn default() -> Self {
        Self {
            window_bytes: WINDOW_BYTES_MIN,
            sent_bytes: 0,
            received_bytes: 0,
            probe: None,
            heartbeat: None,
        }
    }
}

impl LogWindow {
    pub(super) fn has_room(&self) -> bool {
        self.bytes_in_flight() < self.window_bytes
    }

    pub(super) fn note_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes as u64;
    }

    pub(super) fn needs_probe(&self) -> bool {
        self.probe.is_none() && self.bytes_in_flight() >= self.window_bytes / 2
    }

    pub(super) fn note_probe(&mut self, sequence: u64, now: Instant) {
        self.probe = Some((self.position(sequence), now));
    }

    pub(super) fn is_probe(&self, sequence: u64) -> bool {
        self.probe
            .is_some_and(|(probe, _)| probe.sequence == sequence)
    }

    pub(super) fn ack_probe(&mut self, now: Instant) {
        let Some((probe, sent_at)) = self.probe.take() else {
            return;
        };
        self.received_bytes = self.received_bytes.max(probe.sent_bytes);
        let window_bytes = if now.duration_since(sent_at) <= DELAY_TARGET {
            self.window_bytes + self.window_bytes / 2
        } else {
            self.window_bytes / 2
        };
        self.window_bytes = window_bytes.clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    }

    pub(super) fn note_heartbeat(&mut self, sequence: u64) {
        if self.heartbeat.is_none() {
            self.heartbeat = Some(self.position(sequence));
        }
    }

    /// The acknowledgement of a heartbeat also covers the earlier ones.
    pub(super) fn ack_heartbeat(&mut self, sequence: u64) {
        if let Some(heartbeat) = self.heartbeat.take_if(|sent| sent.sequence <= sequence) {
            self.received_bytes = self.received_bytes.max(heartbeat.sent_bytes);
        }
    }

    fn bytes_in_flight(&self) -> u64 {
        self.sent_bytes - self.received_bytes
    }

    fn position(&self, sequence: u64) -> StreamPosition {
        StreamPosition {
            sequence,
            sent_bytes: self.sent_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK_BYTES: usize = 32 << 10;

    /// Sends an endless log over a link with an endless buffer. Returns the longest time that a heartbeat would have
    /// waited in that buffer, and the share of the time in which the link was busy.
    fn send_over(megabits: f64, round_trip: Duration) -> (Duration, f64) {
        let chunk_time = Duration::from_secs_f64(CHUNK_BYTES as f64 * 8.0 / (megabits * 1e6));
        let began = Instant::now();
        let mut now = began;
        let mut idle_at = began;
        let mut busy = Duration::ZERO;
        let mut longest_wait = Duration::ZERO;
        let mut window = LogWindow::default();
        for sequence in 0..200 {
            let mut acked_at = None;
            loop {
                if window.needs_probe() {
                    window.note_probe(sequence, now);
                    acked_at = Some(idle_at.max(now) + round_trip);
                }
                if !window.has_room() {
                    break;
                }
                window.note_sent(CHUNK_BYTES);
                idle_at = idle_at.max(now) + chunk_time;
                busy += chunk_time;
            }
            longest_wait = longest_wait.max(idle_at.duration_since(now));
            now = acked_at.expect("a full window has a probe");
            assert!(window.is_probe(sequence));
            window.ack_probe(now);
        }
        (longest_wait, busy.div_duration_f64(idle_at - began))
    }

    #[test]
    fn logs_use_the_link_and_delay_a_heartbeat_by_less_than_a_second() {
        for megabits in [1.0, 2.0, 5.0, 10.0, 30.0, 100.0, 1_000.0] {
            let (wait, busy_share) = send_over(megabits, Duration::from_millis(2));
            assert!(wait < Duration::from_secs(1), "{megabits}: {wait:?}");
            assert!(busy_share > 0.8, "{megabits}: {busy_share}");
        }
    }

    #[test]
    fn heartbeats_open_the_window_while_a_probe_waits() {
        let mut window = LogWindow::default();
        window.note_heartbeat(1);
        window.note_sent(2 * CHUNK_BYTES);
        window.note_probe(1, Instant::now());
        window.ack_heartbeat(1);
        assert!(!window.has_room(), "the heartbeat was before the lines");
        window.note_heartbeat(2);
        window.note_heartbeat(3);
        window.ack_heartbeat(3);
        assert!(window.has_room());
        window.note_sent(2 * CHUNK_BYTES);
        assert!(!window.needs_probe(), "only one probe waits");
    }
}
