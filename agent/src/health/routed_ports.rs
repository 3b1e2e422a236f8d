//! Finds out whether a task listens at the ports of its routes. An open port gets no further requests.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    time::Duration,
};

use futures_util::{
    Stream, StreamExt as _,
    stream::{self, FuturesUnordered},
};
use muster_types::{
    id::{ServiceId, TaskId},
    route::report::{DeadPort, RoutedPort},
};
use tokio::{
    net::TcpStream,
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::ingress::{self, PortState};

/// After this time, a task without checks is ready anyway. A wrong route must not keep it from its other clients.
pub(super) const START_MAX: Duration = Duration::from_mins(1);
/// Time for which a port may refuse connections before it is reported.
pub(super) const REPORT_AFTER: Duration = Duration::from_secs(10);
pub(super) const INTERVAL_STARTING: Duration = Duration::from_millis(100);
const INTERVAL_CLOSED: Duration = Duration::from_millis(500);
/// Routes change without a new task.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);
/// Time between two connections to an open port.
const RECHECK_INTERVAL: Duration = Duration::from_secs(15);
pub(super) const REFUSAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Withdraws its report when it is dropped.
pub(crate) struct RoutedPortProber {
    ingress: ingress::Handle,
    service: ServiceId,
    task: TaskId,
    address: IpAddr,
    open: BTreeSet<RoutedPort>,
    /// As in the last report.
    dead: BTreeSet<DeadPort>,
    /// The last time at which no port was closed.
    whole_at: Instant,
    recheck_at: Instant,
    sidecar_steps: watch::Receiver<()>,
}

impl RoutedPortProber {
    pub(crate) fn new(
        ingress: ingress::Handle,
        service: ServiceId,
        task: TaskId,
        address: IpAddr,
        sidecar_steps: watch::Receiver<()>,
    ) -> Self {
        Self {
            ingress,
            service,
            task,
            address,
            open: BTreeSet::new(),
            dead: BTreeSet::new(),
            whole_at: Instant::now(),
            recheck_at: Instant::now() + RECHECK_INTERVAL,
            sidecar_steps,
        }
    }

    /// Each port comes with the host of one of its routes.
    pub(crate) fn unproven(&self) -> BTreeMap<RoutedPort, String> {
        let table = self.ingress.routes();
        let own = table
            .services
            .get(&self.service)
            .into_iter()
            .flat_map(|service| service.ports_of(self.task));
        let rules = table.services.values().flat_map(|service| &service.rules);
        let asked = rules.filter(|rule| rule.closed.is_none()).flat_map(|rule| {
            let ports = rule.authenticators().filter(|(id, _)| *id == self.service);
            ports.map(|(_, port)| (RoutedPort::Plain(port), rule.host.as_str()))
        });
        let unproven = asked
            .chain(own)
            .filter(|(port, _)| !self.open.contains(port));
        unproven
            .map(|(port, host)| (port, host.to_owned()))
            .collect()
    }

    pub(crate) fn is_updating(&self) -> bool {
        self.ingress
            .routes()
            .services
            .get(&self.service)
            .and_then(|service| service.update.as_ref())
            .is_some_and(|update| !update.exempt.contains(&self.task))
    }

    /// One open port is enough, or an unused route would prevent every update.
    fn must_not_replace(&self) -> bool {
        self.open.is_empty() && self.is_updating()
    }

    /// A mistake in another service's route must not hold up an authentication service that has an open port.
    fn delays_start(&self, port: RoutedPort) -> bool {
        let table = self.ingress.routes();
        self.open.is_empty()
            || table
                .services
                .get(&self.service)
                .is_some_and(|own| own.ports_of(self.task).contains_key(&port))
    }

    /// Yields the changes of a readiness check if `is_awaited`, up to its first pass. Then it only reports dead ports.
    pub(crate) fn verdicts(
        self,
        is_awaited: bool,
        has_checks: bool,
    ) -> impl Stream<Item = Result<(), String>> + Send {
        let start_max = if has_checks {
            Duration::ZERO
        } else {
            START_MAX
        };
        stream::unfold(
            (self, is_awaited, false),
            move |(mut prober, is_awaited, has_failed)| async move {
                loop {
                    let closed = prober.probe(is_awaited && has_checks).await;
                    let waited = prober.whole_at.elapsed();
                    match closed
                        .iter()
                        .find(|dead| prober.delays_start(dead.port()))
                        .filter(|_| waited < start_max || prober.must_not_replace())
                    {
                        None if is_awaited => return Some((Ok(()), (prober, false, false))),
                        Some(port) if is_awaited && !has_failed && waited >= REPORT_AFTER => {
                            let why = format!("{} of its route", port.fault());
                            return Some((Err(why), (prober, true, true)));
                        }
                        None | Some(_) => {
                            // A server logs each probe in a foreign protocol.
                            let is_foreign = closed
                                .iter()
                                .any(|dead| !matches!(dead, DeadPort::Closed(_)));
                            prober
                                .pause(if is_foreign || closed.is_empty() {
                                    INTERVAL
                                } else if is_awaited {
                                    INTERVAL_STARTING
                                } else {
                                    INTERVAL_CLOSED
                                })
                                .await;
                        }
                    }
                }
            },
        )
    }

    async fn pause(&mut self, interval: Duration) {
        tokio::select! {
            () = sleep(interval) => {}
            Ok(()) = self.sidecar_steps.changed() => self.recheck_at = Instant::now(),
        }
        if self.recheck_at <= Instant::now() {
            self.recheck().await;
        }
    }

    fn report(&self) {
        self.ingress
            .set_routed_ports(self.task, self.open.clone(), self.dead.clone());
    }

    /// Afterwards, a port that refuses connections no longer counts as open.
    async fn recheck(&mut self) {
        self.recheck_at = Instant::now() + RECHECK_INTERVAL;
        for port in self.open.clone() {
            if is_refused(self.address, port).await {
                self.open.remove(&port);
                self.report();
            }
        }
    }

    /// Returns the closed ports.
    async fn probe(&mut self, is_one_enough: bool) -> BTreeSet<DeadPort> {
        let mut closed = BTreeSet::new();
        let address = self.address;
        let attempts = self.unproven().into_iter().map(|(port, host)| async move {
            (port, ingress::probe_port(address, port, &host).await)
        });
        let mut attempts: FuturesUnordered<_> = attempts.into_iter().collect();
        loop {
            // A silent port must not hide that another one has closed.
            let next = tokio::select! {
                next = attempts.next() => next,
                Ok(()) = self.sidecar_steps.changed() => {
                    self.recheck().await;
                    continue;
                }
            };
            let Some((port, state)) = next else { break };
            match state {
                PortState::Open => self.open.insert(port),
                PortState::Dead(dead) => closed.insert(dead),
            };
            if is_one_enough && !self.open.is_empty() {
                break;
            }
        }
        if closed.is_empty() {
            self.whole_at = Instant::now();
        }
        let is_dead = self.whole_at.elapsed() >= REPORT_AFTER;
        self.dead = closed.iter().copied().filter(|_| is_dead).collect();
        self.report();
        closed
    }
}

/// A busy or frozen task does not refuse.
async fn is_refused(address: IpAddr, port: RoutedPort) -> bool {
    // Some servers log each connection without a handshake.
    if matches!(port, RoutedPort::Tls(_))
        && ingress::probe_port(address, port, "").await == PortState::Open
    {
        return false;
    }
    let (RoutedPort::Plain(number) | RoutedPort::H2c(number) | RoutedPort::Tls(number)) = port;
    let connected = timeout(REFUSAL_TIMEOUT, TcpStream::connect((address, number))).await;
    matches!(connected, Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused)
}

impl Drop for RoutedPortProber {
    fn drop(&mut self) {
        self.ingress
            .set_routed_ports(self.task, BTreeSet::new(), BTreeSet::new());
    }
}
