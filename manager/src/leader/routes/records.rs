//! The job that makes the records of one address equal to what the core wants.
//!
//! A value is claimed in the replicated state before it is written, and read back before another is removed. Providers
//! know no fence, so a deposed leader's last request can arrive late. The first passes of a job follow closely.

use std::{collections::BTreeMap, net::IpAddr, sync::Arc, time::Duration};

use muster_ca::routes::CertificateError;
use muster_core::{
    command::DnsCommand,
    routing::dns,
    state::{AddressFault, PublicAddress},
};
use muster_dns::{DnsError, ZoneClient, lookup::ZoneServers};
use muster_types::{
    dns::{DnsProvider, IpHealth},
    version::Version,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{RouteKeeper, open_zone_of, propose};

/// The time between two passes doubles from this to one of the [`DelayLimits`], and begins again with a new input.
const DELAY_MIN: Duration = Duration::from_secs(2);
/// Minimum time after a pass that has left nothing to do, and after a rate limit.
const DELAY_SETTLED: Duration = Duration::from_secs(30);
const DELAY_RATE_LIMITED: Duration = Duration::from_secs(30);
/// Maximum time for the queries to the zone's DNS servers, which hold up the next change.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest times between two passes.
struct DelayLimits {
    settled: Duration,
    /// After an error, or while a DNS server has other values than the provider.
    unsettled: Duration,
}

impl DelayLimits {
    fn of(provider: Option<DnsProvider>) -> Self {
        match provider {
            // An account may send 2,000 requests a day, and clients keep its records for an hour anyway.
            Some(DnsProvider::Desec) => Self {
                settled: Duration::from_hours(1),
                unsettled: Duration::from_mins(30),
            },
            Some(DnsProvider::Rfc2136 | DnsProvider::Cloudflare | DnsProvider::DigitalOcean)
            | None => Self {
                settled: Duration::from_mins(5),
                unsettled: Duration::from_secs(30),
            },
        }
    }
}

/// A change of it starts a pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct RecordsInput {
    pub(super) health: BTreeMap<IpAddr, IpHealth>,
    pub(super) spec_version: Version,
    pub(super) secret_version: Option<Version>,
}

/// The replicated state has not taken a change, which says nothing about the provider.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct UnsavedStatus(CertificateError);

impl RouteKeeper {
    pub(super) async fn keep_records(
        self: Arc<Self>,
        name: String,
        mut input: watch::Receiver<RecordsInput>,
    ) {
        let mut delay = DELAY_MIN;
        let mut was_settled = false;
        loop {
            let RecordsInput {
                health,
                spec_version,
                ..
            } = input.borrow_and_update().clone();
            let row = self
                .replica
                .read(|state| state.routing().dns.addresses.get(&name).cloned());
            // The next input starts another job.
            let Some(mut row) = row
                .filter(|row| row.spec_version == spec_version)
                .map(Arc::unwrap_or_clone)
            else {
                return;
            };
            row.status.health = Some(health);
            let error = self.reconcile(&name, &mut row, &input).await.err();
            if let Some(error) = &error {
                tracing::warn!(name, %error, "the records of an address were not updated; trying again");
                row.note_served(&BTreeMap::new(), self.platform.clock.now());
                if !error.is::<UnsavedStatus>() {
                    row.status.fault = Some(AddressFault::Provider(error.to_string()));
                }
            }
            let is_saved = self.save_status(&name, &mut row).await.is_ok();
            if let Some(DnsError::RateLimited(_)) =
                error.as_ref().and_then(|error| error.downcast_ref())
            {
                sleep(DELAY_RATE_LIMITED).await;
            }
            let provider = self
                .replica
                .read(|state| state.routing().dns.zone_of(&name).map(|zone| zone.provider));
            let limits = DelayLimits::of(provider);
            let is_settled = is_saved && error.is_none() && row.status.stale.is_none();
            if was_settled && !is_settled {
                // Most errors pass soon, so the backoff begins again.
                delay = delay.min(DELAY_SETTLED);
            }
            was_settled = is_settled;
            let wait = if is_settled {
                delay = delay.max(DELAY_SETTLED);
                let expiries = row.status.cached_until.values();
                let now = self.platform.clock.now();
                expiries
                    .map(|until| until.since(now))
                    .fold(delay, Duration::min)
                    .max(DELAY_MIN)
            } else {
                delay.min(limits.unsettled)
            };
            delay = match timeout(wait, input.changed()).await {
                Ok(Ok(())) => DELAY_MIN,
                Ok(Err(_closed)) => return,
                Err(_elapsed) => (delay * 2).min(limits.settled),
            };
        }
    }

    /// Checks that this manager still leads, and that the address is as it was read.
    async fn confirm(
        &self,
        name: &str,
        row: &PublicAddress,
    ) -> Result<Arc<PublicAddress>, UnsavedStatus> {
        self.replica
            .barrier()
            .await
            .map_err(|error| UnsavedStatus(error.into()))?;
        let stored = self
            .replica
            .read(|state| state.routing().dns.addresses.get(name).cloned());
        stored
            .filter(|stored| stored.version == row.version)
            .ok_or_else(|| UnsavedStatus("it has changed".into()))
    }

    async fn save_status(&self, name: &str, row: &mut PublicAddress) -> Result<(), UnsavedStatus> {
        if self.confirm(name, row).await?.status != row.status {
            let command = DnsCommand::NoteAddress {
                name: name.to_owned(),
                version: row.version,
                status: Box::new(row.status.clone()),
            };
            row.version = propose(&self.replica, command.into())
                .await
                .map_err(UnsavedStatus)?;
        }
        Ok(())
    }

    async fn reconcile(
        &self,
        name: &str,
        row: &mut PublicAddress,
        input: &watch::Receiver<RecordsInput>,
    ) -> Result<(), CertificateError> {
        let client = open_zone_of(&self.replica, &self.tables, name).await?;
        let owner_name = dns::owner_name(name);
        let own = self.replica.read(dns::owner_value);
        // The first call runs alone. With deSEC it looks the zone up, and the later calls reuse the result.
        let mut owners = client.texts(&owner_name, dns::OWNER_PREFIX).await?;
        let ips = client.ips(name).await?;
        row.note_records(ips, self.platform.clock.now());
        let is_foreign = |owner: &&String| {
            !dns::succeeds(&own, owner) && !row.status.former_owners.contains(*owner)
        };
        if let Some(owner) = owners.iter().find(is_foreign) {
            row.status.fault = Some(AddressFault::OtherOwner(owner.clone()));
            row.status.stale = None;
            row.status.cached_until.clear();
            return Ok(());
        }
        row.status.is_written &= owners.remove(&own);
        if row.status.served_ttl.is_zero()
            && !row.status.is_written
            && !row.status.claimed.is_empty()
        {
            // The first write may hide the TTL of adopted records.
            self.observe(&client, name, row).await;
        }
        if row.status.wanted().is_some() {
            let added: Result<(), CertificateError> = async {
                self.add_records(&client, name, row).await?;
                self.confirm(name, row).await?;
                // This record hides the name from a wildcard, so it follows the name's own. Writing it in each pass
                // finds a revoked TSIG key before a host fails.
                client.add_text(&owner_name, &own).await?;
                for former in owners {
                    client.remove_text(&owner_name, &former).await?;
                }
                row.status.former_owners.clear();
                Ok(())
            }
            .await;
            // A quota or a full disk must not keep a dead host in the zone.
            if let Err(error) = added.and(self.remove_records(&client, name, row, input).await) {
                // A drain waits for the servers also if only its removal has worked.
                self.observe(&client, name, row).await;
                return Err(error);
            }
            row.status.is_written = true;
        }
        row.status.fault = None;
        self.observe(&client, name, row).await;
        Ok(())
    }

    async fn observe(&self, client: &ZoneClient, name: &str, row: &mut PublicAddress) {
        let served = async { Some(ZoneServers::find(&client.zone).await.ok()?.ips(name).await) };
        let served = timeout(LOOKUP_TIMEOUT, served).await.ok().flatten();
        row.note_served(&served.unwrap_or_default(), self.platform.clock.now());
    }

    async fn add_records(
        &self,
        client: &ZoneClient,
        name: &str,
        row: &mut PublicAddress,
    ) -> Result<(), CertificateError> {
        let mut new = row.status.wanted().unwrap_or_default();
        // Before the first write, the values may be those of a wildcard, or have another TTL.
        new.retain(|ip| !row.status.is_written || !row.status.records.contains(ip));
        if new.is_empty() {
            return Ok(());
        }
        row.status.claimed.extend(&new);
        self.save_status(name, row).await?;
        for ip in &new {
            client.add_ip(name, *ip, row.spec.ttl).await?;
        }
        row.note_records(client.ips(name).await?, self.platform.clock.now());
        Ok(new
            .is_subset(&row.status.records)
            .then_some(())
            .ok_or_else(|| client.ignored(name))?)
    }

    async fn remove_records(
        &self,
        client: &ZoneClient,
        name: &str,
        row: &mut PublicAddress,
        input: &watch::Receiver<RecordsInput>,
    ) -> Result<(), CertificateError> {
        // The requests so far may have taken a minute.
        row.status.health = Some(input.borrow().health.clone());
        let old = row.status.removable();
        if old.is_empty() {
            return Ok(());
        }
        for ip in &old {
            self.confirm(name, row).await?;
            client.remove_ip(name, *ip).await?;
        }
        row.note_records(client.ips(name).await?, self.platform.clock.now());
        Ok(old
            .is_disjoint(&row.status.records)
            .then_some(())
            .ok_or_else(|| client.ignored(name))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_addresses_stay_within_the_daily_allowance_of_desec() {
        /// The zone, the owner's record twice, and the records of both IP versions.
        const REQUESTS_PER_PASS: u64 = 5;
        let limits = DelayLimits::of(Some(DnsProvider::Desec));
        for (delay, allowance) in [(limits.settled, 1_000), (limits.unsettled, 2_000)] {
            let passes = Duration::from_hours(24).as_secs() / delay.as_secs();
            assert!(8 * passes * REQUESTS_PER_PASS <= allowance, "{delay:?}");
        }
    }
}
