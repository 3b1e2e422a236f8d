//! Counts the clients of each published port, and measures how long they wait for responses.
//!
//! A connection updates a few atomic numbers. The table is only locked when a port is opened and when the
//! numbers are read.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use muster_types::{
    endpoint::Protocol,
    lock::MutexExt,
    timings::{TimingCounts, Timings},
};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::port::Port;

/// Maximum number of ports that are counted separately, so the number of time series is limited. The
/// clients of further ports are added up.
pub const PORTS_MAX: usize = 100;

/// Number in the table for all ports beyond [`PORTS_MAX`]. No port has it.
const OTHERS: u16 = 0;

/// The numbers of one port since the proxy started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortTraffic {
    /// `None` stands for all ports that are not counted separately.
    pub port: Option<u16>,
    pub protocol: Protocol,
    /// Connections of clients. For UDP, these are flows.
    pub accepted: u64,
    pub open: u64,
    /// Connections that no backend accepted, or whose backend closed before its response was complete.
    pub failed: u64,
    /// Times from the first byte of a request to the first byte of its response, including the time to find
    /// and connect a backend. A connection that does not use HTTP/1 counts as one request. Empty for UDP.
    pub waits: TimingCounts,
}

#[derive(Debug, Default)]
pub(super) struct Traffic(Mutex<BTreeMap<Port, Arc<Counters>>>);

#[derive(Debug, Default)]
pub(super) struct Counters {
    accepted: AtomicU64,
    closed: AtomicU64,
    failed: AtomicU64,
    waits: Timings,
}

/// One client. It counts as connected until this value is dropped.
#[derive(Debug)]
pub(super) struct ClientGuard {
    counters: Arc<Counters>,
    /// Begin of the request that has no response yet.
    requested_at: Option<Instant>,
    has_failed: bool,
}

impl Traffic {
    /// Returns the counters for the clients of a port that has just been opened. A port that is opened again
    /// continues its numbers, unless other ports have needed the place.
    pub(super) fn of(&self, port: Port) -> Arc<Counters> {
        let mut ports = self.0.locked();
        if ports.len() >= PORTS_MAX && !ports.contains_key(&port) {
            // Forgets ports that are closed and have no clients left.
            ports.retain(|&(_, port), counters| port == OTHERS || Arc::strong_count(counters) > 1);
        }
        let is_counted = ports.len() < PORTS_MAX || ports.contains_key(&port);
        let place = if is_counted { port } else { (port.0, OTHERS) };
        ports.entry(place).or_default().clone()
    }

    pub(super) fn read(&self) -> Vec<PortTraffic> {
        let ports = self.0.locked();
        let read = |(&(protocol, port), counters): (&Port, &Arc<Counters>)| PortTraffic {
            port: (port != OTHERS).then_some(port),
            protocol,
            ..counters.read(protocol)
        };
        ports.iter().map(read).collect()
    }
}

impl Counters {
    pub(super) fn begin(self: &Arc<Self>) -> ClientGuard {
        self.accepted.fetch_add(1, Ordering::Relaxed);
        ClientGuard {
            counters: Arc::clone(self),
            // The client may have sent a request already, which is read once there is a backend.
            requested_at: Some(Instant::now()),
            has_failed: false,
        }
    }

    fn read(&self, protocol: Protocol) -> PortTraffic {
        // Read before `accepted`, because a client may come and go in between.
        let closed = self.closed.load(Ordering::Relaxed);
        let accepted = self.accepted.load(Ordering::Relaxed);
        PortTraffic {
            port: None,
            protocol,
            accepted,
            open: accepted.saturating_sub(closed),
            failed: self.failed.load(Ordering::Relaxed),
            waits: self.waits.read(),
        }
    }
}

impl ClientGuard {
    /// Records a failure. Each client counts at most once.
    pub(super) fn failed(&mut self) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.counters.failed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Records that a request begins, unless one is waiting for its response.
    pub(super) fn on_request(&mut self) {
        self.requested_at.get_or_insert_with(Instant::now);
    }

    /// Records that the client has not sent anything yet.
    pub(super) fn idles(&mut self) {
        self.requested_at = None;
    }

    pub(super) fn is_waiting(&self) -> bool {
        self.requested_at.is_some()
    }

    /// Records that bytes of a response have arrived.
    pub(super) fn on_response(&mut self) {
        if let Some(requested_at) = self.requested_at.take() {
            self.counters.waits.add(requested_at.elapsed());
        }
    }
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        self.counters.closed.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn tcp(port: usize) -> Port {
        (Protocol::Tcp, u16::try_from(port).expect("a port"))
    }

    #[test]
    fn client_is_counted_from_accept_to_close() {
        let traffic = Traffic::default();
        let counters = traffic.of(tcp(80));
        let _open = counters.begin();
        let mut other = counters.begin();
        other.failed();
        other.failed();
        drop(other);
        let expected = PortTraffic {
            port: Some(80),
            protocol: Protocol::Tcp,
            accepted: 2,
            open: 1,
            failed: 1,
            waits: TimingCounts::default(),
        };
        assert_eq!(traffic.read(), [expected]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_time_between_a_request_and_its_response_counts() {
        let traffic = Traffic::default();
        let mut client = traffic.of(tcp(80)).begin();
        let wait_ms = |millis| tokio::time::sleep(Duration::from_millis(millis));
        wait_ms(60_000).await;
        client.idles();
        wait_ms(60_000).await;
        client.on_request();
        wait_ms(20).await;
        client.on_request();
        wait_ms(20).await;
        client.on_response();
        client.on_response();
        wait_ms(60_000).await;
        let waits = &traffic.read()[0].waits;
        assert_eq!(waits.classes, [0, 0, 0, 1, 0, 0, 0, 0]);
        assert_eq!(waits.sum, Duration::from_millis(40));
    }

    #[test]
    fn further_ports_are_added_up_until_ports_are_closed() {
        let traffic = Traffic::default();
        let mut open: Vec<_> = (1..=PORTS_MAX).map(|port| traffic.of(tcp(port))).collect();
        for port in [1_001, 1_002] {
            open.push(traffic.of(tcp(port)));
            drop(open.last().expect("it is open").begin());
        }
        let read = traffic.read();
        let others = read
            .iter()
            .find(|of| of.port.is_none())
            .expect("the others");
        assert_eq!((read.len(), others.accepted), (PORTS_MAX + 1, 2));

        open.clear();
        drop(traffic.of(tcp(1_003)).begin());
        let read = traffic.read();
        let ports: Vec<_> = read.iter().map(|of| (of.port, of.accepted)).collect();
        assert_eq!(ports, [(None, 2), (Some(1_003), 1)]);
    }

    #[test]
    fn a_port_that_is_opened_again_continues_its_numbers() {
        let traffic = Traffic::default();
        for accepted in 1..=2 {
            drop(traffic.of(tcp(80)).begin());
            assert_eq!(traffic.read()[0].accepted, accepted);
        }
    }
}
