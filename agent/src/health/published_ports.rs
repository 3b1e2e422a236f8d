//! Finds out at which of its published TCP ports a task listens, in ingress mode and in host mode.
//!
//! The leader gets the result. It reports a service that listens at none of them, and makes a new task wait for the
//! ports of its predecessor. A port with a listener gets no connection.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{Stream, future::join_all, stream};
use muster_types::{
    assignment::{Assignment, AwaitedPorts},
    endpoint::Protocol,
    id::TaskId,
    route::report::TaskListeners,
};
use tokio::{
    net::TcpStream,
    time::{Instant, sleep, timeout},
};

use super::routed_ports::{INTERVAL, INTERVAL_STARTING, REFUSAL_TIMEOUT, REPORT_AFTER, START_MAX};
use crate::{
    executor::{ContainerId, Executor},
    ingress, listeners,
};

/// Time between two inspections of a task that has settled. Each makes the kernel visit its whole table of sockets.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Time for which a port without a listener gets no connection, because its server is probably starting.
const CONNECT_AFTER: Duration = Duration::from_secs(2);
/// Time in which the node of a predecessor that has just started reports it, and the leader passes that on.
const UNDECIDED_MAX: Duration = Duration::from_secs(3);
/// Maximum number of closed ports, and of other listeners, that are tried and reported. A range can have thousands.
const PORTS_MAX: usize = 16;

/// Returns the latest assignment of a task.
pub(crate) type AssignmentSource = Box<dyn Fn() -> Arc<Assignment> + Send + Sync>;

/// Each string says what the task lacks.
pub(crate) enum PortVerdict {
    Listens,
    Waiting(String),
    /// The server of an update has started, and keeps listening at other addresses. The old task may have stopped for
    /// it, so the update should not wait for its progress deadline.
    Misplaced(String),
}

/// The time since which a task has listened only at other addresses than its published ports.
#[derive(Default)]
struct Misplacement(Option<Instant>);

impl Misplacement {
    /// Returns true once for each [`START_MAX`] of that time. A task without any listener may still be starting.
    fn is_due(&mut self, listeners: &TaskListeners) -> bool {
        if listeners.elsewhere.is_empty() {
            self.0 = None;
            return false;
        }
        let is_due = self.0.get_or_insert_with(Instant::now).elapsed() >= START_MAX;
        if is_due {
            self.0 = Some(Instant::now());
        }
        is_due
    }
}

pub(crate) struct PublishedPortProber {
    ingress: ingress::Handle,
    executor: Arc<dyn Executor>,
    container: ContainerId,
    address: IpAddr,
    assignment: AssignmentSource,
    task: TaskId,
    process: Option<u32>,
    /// The ports that were published at the last inspection.
    inspected: BTreeSet<u16>,
    inspected_at: Instant,
    /// The time at which the published or the open ports last changed.
    changed_at: Instant,
    /// Ports that have accepted a connection without a visible listener, as in a sandbox with its own network stack.
    accepting: BTreeSet<u16>,
    listeners: TaskListeners,
    misplacement: Misplacement,
}

impl PublishedPortProber {
    pub(crate) fn new(
        ingress: ingress::Handle,
        executor: Arc<dyn Executor>,
        container: ContainerId,
        address: IpAddr,
        assignment: AssignmentSource,
    ) -> Self {
        Self {
            ingress,
            executor,
            container,
            address,
            task: assignment().task_id,
            assignment,
            process: None,
            inspected: BTreeSet::new(),
            inspected_at: Instant::now(),
            changed_at: Instant::now(),
            accepting: BTreeSet::new(),
            listeners: TaskListeners::default(),
            misplacement: Misplacement::default(),
        }
    }

    /// Yields the changes of a readiness check if `is_awaited`, up to its first pass. Then it only reports listeners.
    pub(crate) fn verdicts(self, is_awaited: bool) -> impl Stream<Item = PortVerdict> + Send {
        let began = Instant::now();
        stream::unfold(
            (self, is_awaited, false),
            move |(mut prober, is_awaited, has_failed)| async move {
                loop {
                    let published = prober.published();
                    if is_awaited || prober.is_due(&published) {
                        prober.inspect(&published).await;
                    }
                    if is_awaited {
                        let awaited = (prober.assignment)().awaited_ports.clone();
                        let missing =
                            missing(&awaited, &published, &prober.listeners, began.elapsed());
                        if missing.is_empty() {
                            return Some((PortVerdict::Listens, (prober, false, false)));
                        }
                        let fault = prober.listeners.fault(&missing);
                        let why = format!("{fault}; the task before it served the published port");
                        if prober.misplacement.is_due(&prober.listeners) && awaited.are_required {
                            return Some((PortVerdict::Misplaced(why), (prober, true, true)));
                        }
                        if !has_failed && began.elapsed() >= REPORT_AFTER {
                            return Some((PortVerdict::Waiting(why), (prober, true, true)));
                        }
                    }
                    sleep(prober.interval(is_awaited)).await;
                }
            },
        )
    }

    /// Ports in ingress mode change without a new task.
    fn published(&self) -> BTreeSet<u16> {
        let assignment = (self.assignment)();
        let mut published = self.ingress.tcp_targets(assignment.service_id);
        let host_ports = assignment.template.host_ports.iter();
        published.extend(
            host_ports
                .filter(|port| port.protocol == Protocol::Tcp)
                .map(|port| port.target),
        );
        published
    }

    /// Returns whether a server may be starting, or clients are refused.
    fn is_unsettled(&self) -> bool {
        let is_incomplete = !self.inspected.is_subset(&self.listeners.open);
        is_incomplete
            && (self.changed_at.elapsed() < START_MAX
                || self.inspected.is_disjoint(&self.listeners.open))
    }

    fn is_due(&self, published: &BTreeSet<u16>) -> bool {
        *published != self.inspected
            || self.is_unsettled()
            || !published.is_empty() && self.inspected_at.elapsed() >= RECHECK_INTERVAL
    }

    /// The interval grows with the time for which nothing has changed.
    fn interval(&self, is_awaited: bool) -> Duration {
        let unchanged = self.changed_at.elapsed();
        if is_awaited {
            (unchanged / 20).clamp(INTERVAL_STARTING, INTERVAL)
        } else if self.is_unsettled() {
            (unchanged / 2).clamp(INTERVAL_STARTING, INTERVAL)
        } else {
            INTERVAL
        }
    }

    /// Returns nothing if the tables cannot be read. Connections decide then.
    async fn sockets(&mut self) -> Vec<SocketAddr> {
        if self.process.is_none() {
            self.process = self.executor.process(&self.container).await.ok();
        }
        match self.process {
            Some(process) => listeners::of_process(process).await.unwrap_or_default(),
            None => Vec::new(),
        }
    }

    async fn inspect(&mut self, published: &BTreeSet<u16>) {
        if *published != self.inspected {
            self.inspected.clone_from(published);
            self.changed_at = Instant::now();
        }
        self.inspected_at = Instant::now();
        let sockets = self.sockets().await;
        let address = self.address;
        let reachable = sockets
            .iter()
            .filter(|socket| is_reachable(socket.ip(), address));
        let mut open: BTreeSet<u16> = reachable.map(SocketAddr::port).collect();
        // An update that moves a published port still needs to know where this task has served it.
        open.retain(|port| published.contains(port) || self.listeners.open.contains(port));
        self.accepting.retain(|port| !open.contains(port));
        open.extend(self.accepting.iter().copied());

        let mut refused = BTreeSet::new();
        if self.changed_at.elapsed() >= CONNECT_AFTER {
            let unproven: Vec<u16> = published
                .difference(&open)
                .copied()
                .take(PORTS_MAX)
                .collect();
            let attempts: Vec<_> = unproven
                .iter()
                .map(|port| accepts(SocketAddr::new(address, *port)))
                .collect();
            for (port, verdict) in unproven.into_iter().zip(join_all(attempts).await) {
                if verdict == Some(true) {
                    self.accepting.insert(port);
                    open.insert(port);
                } else if verdict == Some(false) {
                    refused.insert(port);
                }
            }
        }
        if open != self.listeners.open {
            self.changed_at = Instant::now();
        }
        if self.changed_at.elapsed() < REPORT_AFTER {
            refused.clear();
        }
        // In the network of the host, the other listeners are not the task's.
        let elsewhere = if published.is_disjoint(&open) && !address.is_loopback() {
            sockets
                .into_iter()
                .filter(|socket| is_hint(socket, published))
                .take(PORTS_MAX)
                .collect()
        } else {
            BTreeSet::new()
        };
        self.listeners = TaskListeners {
            open,
            closed: refused,
            elsewhere,
        };
        self.ingress
            .set_listeners(self.task, self.listeners.clone());
    }
}

impl Drop for PublishedPortProber {
    fn drop(&mut self) {
        self.ingress.retire_listeners(self.task);
    }
}

/// Returns the ports that keep a task from being ready after it has waited for so long.
fn missing(
    awaited: &AwaitedPorts,
    published: &BTreeSet<u16>,
    listeners: &TaskListeners,
    waited: Duration,
) -> BTreeSet<u16> {
    let mut missing = BTreeSet::new();
    if awaited.are_required || waited < START_MAX {
        missing.extend(awaited.targets.iter().copied());
    }
    if waited < UNDECIDED_MAX {
        missing.extend(awaited.undecided.iter().copied());
    }
    missing.retain(|port| published.contains(port) && !listeners.open.contains(port));
    missing
}

/// A task in the network of its host has the loopback address, and its clients may use any address of the host.
fn is_reachable(bound: IpAddr, task: IpAddr) -> bool {
    bound.is_unspecified() || bound == task || task.is_loopback()
}

/// Other listeners at a loopback address, such as the DNS server of Docker Engine, were never meant for clients.
fn is_hint(socket: &SocketAddr, published: &BTreeSet<u16>) -> bool {
    !socket.ip().is_loopback() || published.contains(&socket.port())
}

/// Returns `None` if the port neither accepts nor refuses a connection.
async fn accepts(address: SocketAddr) -> Option<bool> {
    match timeout(REFUSAL_TIMEOUT, TcpStream::connect(address))
        .await
        .ok()?
    {
        Ok(_stream) => Some(true),
        Err(error) => (error.kind() == io::ErrorKind::ConnectionRefused).then_some(false),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_update_waits_for_a_port_without_a_limit() {
        let listeners = TaskListeners {
            open: [443].into(),
            ..TaskListeners::default()
        };
        // Port 22 is no longer published, and nothing is known of the predecessor at port 9000.
        let published = BTreeSet::from([80, 443, 9000]);
        for (are_required, waited, expected) in [
            (true, START_MAX, vec![80]),
            (true, Duration::ZERO, vec![80, 9000]),
            (false, UNDECIDED_MAX, vec![80]),
            (false, START_MAX, Vec::new()),
        ] {
            let awaited = AwaitedPorts {
                targets: [22, 80, 443].into(),
                undecided: [9000].into(),
                are_required,
            };
            assert_eq!(
                Vec::from_iter(missing(&awaited, &published, &listeners, waited)),
                expected
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_is_misplaced_after_a_minute_at_another_port() {
        let elsewhere = TaskListeners {
            elsewhere: [SocketAddr::from(([0, 0, 0, 0], 81))].into(),
            ..TaskListeners::default()
        };
        let mut misplacement = Misplacement::default();
        assert!(!misplacement.is_due(&TaskListeners::default()));
        sleep(START_MAX * 2).await;
        assert!(
            !misplacement.is_due(&elsewhere),
            "a slow start does not count"
        );
        sleep(START_MAX).await;
        assert!(misplacement.is_due(&elsewhere));
        assert!(!misplacement.is_due(&elsewhere));
    }

    #[test]
    fn a_listener_at_the_loopback_address_serves_no_published_port() {
        let task = IpAddr::from([10, 0, 0, 2]);
        let loopback = IpAddr::from([127, 0, 0, 1]);
        assert!(is_reachable(IpAddr::from([0, 0, 0, 0]), task));
        assert!(is_reachable(task, task));
        assert!(!is_reachable(loopback, task));
        assert!(is_reachable(loopback, loopback));
    }
}
