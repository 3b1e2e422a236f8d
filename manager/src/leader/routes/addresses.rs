//! Probes the public IPs of the nodes, and gives the job of each address its input.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt, future::join_all};
use muster_core::{
    cluster::liveness::ClusterView,
    routing::{
        dns,
        dns::{HealthTracker, ProbeResult},
    },
};
use muster_types::{
    endpoint::Protocol, file::FileKind, id::NodeId, route::HEALTH_PATH, version::Term,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::watch,
    time::{sleep, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{RouteKeeper, records::RecordsInput};

const INTERVAL: Duration = Duration::from_secs(1);
/// Leaves time for one lost SYN.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_800);
const RESPONSE_BYTES_MAX: u64 = 1_024;

#[derive(Default)]
struct AddressJob {
    tracker: HealthTracker,
    input: watch::Sender<RecordsInput>,
    task: Option<AbortOnDropHandle<()>>,
}

impl RouteKeeper {
    /// Never returns.
    pub(super) async fn keep_zones(self: &Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            if let Some(term) = self.term_with_zones()
                && self.replica.barrier().await.is_ok()
            {
                tokio::select! {
                    () = self.keep_addresses(term) => {}
                    () = self.remove_challenges() => {}
                }
            }
        }
    }

    fn term_with_zones(&self) -> Option<Term> {
        self.replica.leading().filter(|_| {
            self.replica
                .read(|state| !state.routing().dns.zones.is_empty())
        })
    }

    async fn keep_addresses(self: &Arc<Self>, term: Term) {
        let mut jobs = BTreeMap::<String, AddressJob>::new();
        while self.term_with_zones() == Some(term) {
            let pause = sleep(INTERVAL);
            let probes = self.probe_all().await;
            let liveness = &self.leases.liveness();
            let blocked = self.blocked_nodes();
            let now = self.platform.clock.now();
            self.replica.read(|state| {
                jobs.retain(|name, _| state.routing().dns.addresses.contains_key(name));
                for (name, row) in dns::active(state) {
                    let job = jobs.entry(name.clone()).or_default();
                    let view = ClusterView {
                        state,
                        liveness,
                        now,
                    };
                    let zone = state.routing().dns.zone_of(name);
                    let secret =
                        zone.and_then(|zone| state.file_named(FileKind::Secret, &zone.credentials));
                    let input = RecordsInput {
                        health: job
                            .tracker
                            .assess(view, self.node, row, probes.as_ref(), &blocked),
                        spec_version: row.spec_version,
                        secret_version: secret.map(|secret| secret.version),
                    };
                    job.input
                        .send_if_modified(|known| std::mem::replace(known, input) != *known);
                }
            });
            for (name, job) in &mut jobs {
                if job.task.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
                    let work = self
                        .clone()
                        .keep_records(name.clone(), job.input.subscribe());
                    job.task = Some(AbortOnDropHandle::new(tokio::spawn(
                        self.platform.run(work.boxed()),
                    )));
                }
            }
            pause.await;
        }
    }

    /// Returns the nodes that cannot open a port of the routes.
    fn blocked_nodes(&self) -> BTreeSet<NodeId> {
        let ports = self
            .replica
            .read(|state| state.routing().settings.proxy.ports());
        let closed = self.sessions.closed_ports().borrow().clone();
        let blocked = closed.iter().filter(|(_, closed)| {
            closed
                .iter()
                .any(|one| one.protocol == Protocol::Tcp && ports.contains(&one.port))
        });
        blocked.map(|(node, _)| *node).collect()
    }

    /// Returns `None` if the cluster has no route, and thus no health path.
    async fn probe_all(&self) -> Option<BTreeMap<IpAddr, ProbeResult>> {
        let (port, ips) = self.replica.read(|state| {
            let checked = dns::active(state).filter(|(_, row)| !row.spec.skips_check);
            let ips = checked
                .flat_map(|(_, row)| dns::candidates(state, &row.spec))
                .map(|(ip, _)| ip);
            Some((
                self.tables.of(state).ports().next()?,
                ips.into_iter().collect::<BTreeSet<_>>(),
            ))
        })?;
        let probes = ips.into_iter().map(|ip| async move {
            let result = timeout(PROBE_TIMEOUT, self.probe((ip, port).into())).await;
            (ip, result.ok().flatten().unwrap_or(ProbeResult::NoResponse))
        });
        Some(join_all(probes).await.into_iter().collect())
    }

    async fn probe(&self, address: SocketAddr) -> Option<ProbeResult> {
        let mut stream = self
            .platform
            .network
            .connect(&address.to_string())
            .await
            .ok()?;
        let request =
            format!("GET {HEALTH_PATH} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut response = String::new();
        stream
            .take(RESPONSE_BYTES_MAX)
            .read_to_string(&mut response)
            .await
            .ok()?;
        match response.split(' ').nth(1)? {
            "200" if response.ends_with("\r\n\r\nok\n") => Some(ProbeResult::Passed),
            "503" => Some(ProbeResult::Failed),
            _ => None,
        }
    }
}
