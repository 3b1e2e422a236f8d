//! The leader's work for routes: it keeps their certificates and DNS records valid, and judges canaries.
//!
//! Each step of an order is in the replicated state, and each write names the version of the row that it has read.

mod account;
mod acme_http;
mod addresses;
mod dns_challenge;
mod key_change;
pub(crate) mod listeners;
mod order;
mod records;
mod revisions;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::FutureExt;
use muster_ca::{ClusterKey, routes::CertificateError};
use muster_core::{
    command::RoutingCommand,
    rejection::RoutingError,
    routing::{
        canary,
        certificates::{self, CertificateWork},
    },
    state::{ManagedCertificate, State, StoredCertificate},
};
use muster_dns::ZoneClient;
use muster_raft::{platform::Platform, replica::Replica};
use muster_types::{dns::DnsZone, file::FileKind, id::NodeId, version::Version};
use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use crate::{
    dispatcher::{route_table::RouteTables, sessions::Sessions},
    leases::Leases,
    status,
};

/// Bounds of the time between two passes.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Time in which the nodes report their counts to a new leader.
const REPORTS_WAIT: Duration = Duration::from_secs(5);
/// Maximum number of jobs at a time, and of those that talk to the authority.
const JOBS_MAX: usize = 128;
const ACME_JOBS_MAX: usize = 4;
/// Time between two lookups of a name whose validation has failed.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(15);
/// The same after new addresses have started an attempt. Some names have others in each response.
const LOOKUP_INTERVAL_AFTER_CHANGE: Duration = Duration::from_hours(1);

#[derive(Debug)]
pub(crate) struct RouteKeeper {
    pub(crate) replica: Replica,
    pub(crate) leases: Leases,
    pub(crate) sessions: Sessions,
    pub(crate) platform: Platform,
    pub(crate) tables: Arc<RouteTables>,
    /// Only one job registers the account.
    pub(crate) account_turn: tokio::sync::Mutex<()>,
    /// Some providers replace all values of a name at once, and a wildcard shares its name with its parent.
    pub(crate) challenge_turn: tokio::sync::Mutex<()>,
    pub(crate) node: NodeId,
}

async fn propose(replica: &Replica, command: RoutingCommand) -> Result<Version, CertificateError> {
    Ok(status::accepted(replica.propose(command.into()).await?)
        .map_err(|status| status.message().to_owned())?)
}

/// Returns the root of the local authority, which is created at its first use.
pub(crate) async fn local_root(
    replica: &Replica,
    cluster_key: &ClusterKey,
    platform: &Platform,
) -> Result<Arc<StoredCertificate>, CertificateError> {
    let stored = || replica.read(|state| state.routing().local_root.clone());
    if let (None, Some(cluster)) = (
        stored(),
        replica.read(|state| state.cluster().map(|cluster| cluster.id)),
    ) {
        propose(
            replica,
            RoutingCommand::CreateRoot(muster_ca::routes::create_root(
                cluster_key,
                cluster,
                platform.clock.now(),
            )?),
        )
        .await?;
    }
    Ok(stored().ok_or(muster_core::rejection::Rejection::NoCluster)?)
}

/// Every request to a provider begins here, so none reaches an inherited zone.
pub(crate) async fn open_zone(
    replica: &Replica,
    tables: &RouteTables,
    zone: DnsZone,
) -> Result<ZoneClient, CertificateError> {
    if let Some(problem) = muster_core::routing::dns::zone_problem(&zone) {
        return Err(problem.to_string().into());
    }
    let secret = replica.read(|state| {
        let name = &zone.credentials;
        state
            .file_named(FileKind::Secret, name)
            .ok_or_else(|| RoutingError::NoZoneSecret(name.clone()).to_string())?;
        tables.content(state, FileKind::Secret, name)
    })?;
    Ok(ZoneClient::open(zone, &secret).await?)
}

pub(crate) async fn open_zone_of(
    replica: &Replica,
    tables: &RouteTables,
    name: &str,
) -> Result<ZoneClient, CertificateError> {
    let zone = replica.read(|state| state.routing().dns.zone_of(name).cloned());
    open_zone(
        replica,
        tables,
        zone.ok_or_else(|| RoutingError::OutsideOfZones(name.to_owned()))?,
    )
    .await
}

impl RouteKeeper {
    pub(crate) async fn run(self, stop: CancellationToken) {
        let keeper = Arc::new(self);
        let terms = async {
            loop {
                keeper.tables.in_use.notified().await;
                keeper.lead().await;
            }
        };
        stop.run_until_cancelled(futures_util::future::join3(
            terms,
            keeper.keep_zones().boxed(),
            keeper.follow_rotations().boxed(),
        ))
        .await;
    }

    /// Returns when this manager no longer leads, and aborts its jobs.
    async fn lead(self: &Arc<Self>) {
        let began = Instant::now();
        let mut jobs = JoinSet::new();
        let mut running: BTreeMap<String, (bool, AbortHandle)> = BTreeMap::new();
        let mut next_lookups = BTreeMap::<String, Instant>::new();
        while self.replica.leading().is_some() {
            while let Some(finished) = jobs.try_join_next() {
                next_lookups.extend(finished.ok().flatten());
            }
            next_lookups.retain(|_, at| Instant::now() < *at);
            running.retain(|_, (_, job)| !job.is_finished());
            let state = self.replica.read(State::clone);
            let now = self.platform.clock.now();
            let mut acme_jobs = running.values().filter(|(is_acme, _)| *is_acme).count();
            for (work, host, row) in
                certificates::due(state.routing(), &self.tables.of(&state), now)
            {
                let is_acme = matches!(
                    work,
                    CertificateWork::Order
                        | CertificateWork::OrderByDns
                        | CertificateWork::CheckRenewal
                );
                if running.len() < JOBS_MAX
                    && !running.contains_key(&host)
                    && (work != CertificateWork::CheckAddresses
                        || !next_lookups.contains_key(&host))
                    && (!is_acme || acme_jobs < ACME_JOBS_MAX)
                {
                    acme_jobs += usize::from(is_acme);
                    let job = self
                        .clone()
                        .carry_out(work, host.clone(), Arc::unwrap_or_clone(row));
                    running.insert(host, (is_acme, jobs.spawn(self.platform.run(job.boxed()))));
                }
            }
            let counts: Vec<_> = self
                .sessions
                .route_reports()
                .into_values()
                .flat_map(|report| report.splits.clone())
                .collect();
            let verdicts = if began.elapsed() < REPORTS_WAIT {
                Vec::new()
            } else {
                canary::verdicts(&state, &counts, now)
            };
            let notes = self.notes_on_revisions(&state);
            // A copy that is kept makes each write copy a table.
            drop(state);
            for note in notes {
                if let Err(error) = self
                    .replica
                    .propose(muster_core::command::Command::Stack(note))
                    .await
                {
                    tracing::debug!(%error, "the failed route of a revision was not saved");
                }
            }
            for verdict in verdicts {
                if let Err(error) = propose(&self.replica, verdict).await {
                    tracing::debug!(%error, "a verdict on canaries was not saved");
                }
            }
            sleep(INTERVAL_MIN).await;
            let _timed_out = timeout(INTERVAL_MAX, self.tables.in_use.notified()).await;
        }
    }

    /// After a lookup, returns the host with the time of its next one.
    async fn carry_out(
        self: Arc<Self>,
        work: CertificateWork,
        host: String,
        mut row: ManagedCertificate,
    ) -> Option<(String, Instant)> {
        let mut lookup_interval = None;
        let result = async {
            let cluster_key = &self.tables.cluster_key;
            match work {
                CertificateWork::Forget => {
                    return propose(
                        &self.replica,
                        RoutingCommand::ForgetManaged {
                            host: host.clone(),
                            version: row.version,
                        },
                    )
                    .await
                    .map(drop);
                }
                CertificateWork::CheckAddresses => {
                    let found = order::addresses_of(&host).await;
                    if found.is_empty() || found == row.addresses {
                        lookup_interval = Some(LOOKUP_INTERVAL);
                        return Ok(());
                    }
                    lookup_interval = Some(LOOKUP_INTERVAL_AFTER_CHANGE);
                    row.backoff = row
                        .backoff
                        .take()
                        .map(|(error, _)| (error, self.platform.clock.now()));
                }
                CertificateWork::SignLocally | CertificateWork::SignStandIn => {
                    let root = local_root(&self.replica, cluster_key, &self.platform).await?;
                    let now = self.platform.clock.now();
                    let signed = muster_ca::routes::sign_locally(cluster_key, &root, &host, now)?;
                    if work == CertificateWork::SignStandIn {
                        row.renew_at = signed.not_before;
                        row.issued = Some(signed);
                    } else {
                        row.succeed(signed, now);
                    }
                    self.save(&host, &mut row).await?;
                    // A rotation renews only the rows that it finds.
                    if self
                        .replica
                        .read(|state| state.routing().local_root.as_ref() != Some(&root))
                    {
                        propose(&self.replica, RoutingCommand::Renew { host: host.clone() })
                            .await?;
                    }
                    return Ok(());
                }
                CertificateWork::Order | CertificateWork::OrderByDns => {
                    order::AcmeJob::new(&self, &host, &mut row)
                        .order(work == CertificateWork::OrderByDns)
                        .await
                }
                CertificateWork::CheckRenewal => {
                    order::AcmeJob::new(&self, &host, &mut row)
                        .check_renewal()
                        .await
                }
            }
            self.save(&host, &mut row).await
        };
        if let Err(error) = result.await {
            tracing::warn!(host, %error, "the state of a certificate was not saved; trying again");
            sleep(INTERVAL_MAX).await;
        }
        lookup_interval.map(|interval| (host, Instant::now() + interval))
    }

    async fn save(&self, host: &str, row: &mut ManagedCertificate) -> Result<(), CertificateError> {
        row.version = propose(
            &self.replica,
            RoutingCommand::PutManaged {
                host: host.to_owned(),
                row: Box::new(row.clone()),
            },
        )
        .await?;
        Ok(())
    }
}
