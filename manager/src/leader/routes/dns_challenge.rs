//! The TXT records of DNS-01: where they belong, their way to all DNS servers, and their removal.

use std::time::Duration;

use muster_ca::routes::CertificateError;
use muster_core::{
    command::DnsCommand,
    routing::dns,
    state::{ChallengeRecord, ChallengeUse},
};
use muster_dns::lookup::{self, ZoneServers};
use tokio::time::{Instant, sleep};

use super::{RouteKeeper, open_zone, open_zone_of, propose};

const ALIASES_MAX: usize = 8;
/// After this time the attempt fails. The record stays for the next one.
const PROPAGATION_TIMEOUT: Duration = Duration::from_mins(3);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
const REMOVAL_BACKOFF: Duration = Duration::from_mins(1);

impl RouteKeeper {
    /// Follows CNAME records as the authority will. The result is in one of the cluster's zones.
    pub(super) async fn challenge_name(&self, host: &str) -> Result<String, CertificateError> {
        let mut name = format!("_acme-challenge.{}", host.trim_start_matches("*."));
        let known = self.replica.read(|state| state.routing().dns.clone());
        let resolver = known.zones.values().find_map(|zone| zone.resolver.clone());
        for _ in 0..ALIASES_MAX {
            name = if let Some(zone) = known.zone_of(&name) {
                let client = open_zone(&self.replica, &self.tables, zone.clone()).await?;
                let parent = name.split_once('.').unwrap_or_default().1;
                match client.alias(&name).await? {
                    Some(target) => target,
                    None if client.relies_on_wildcard(parent).await? => {
                        let hidden = if host.trim_start_matches("*.") == parent {
                            host
                        } else {
                            parent
                        };
                        return Err(format!(
                            "the TXT record {name} would hide {parent} from the wildcard record above it; give \
                             {hidden} a record of its own, then run `muster cert renew '{host}'`"
                        )
                        .into());
                    }
                    None => return Ok(name),
                }
            } else {
                let outside = format!(
                    "no DNS zone of the cluster contains {name}; add its zone with \
                     `muster dns-zone add --provider PROVIDER --credentials SECRET ZONE`, or lead the name \
                     into one with a CNAME record"
                );
                let alias = lookup::alias(resolver.as_ref(), &name).await;
                alias
                    .map_err(|error| format!("{outside}; for such a record, {error}"))?
                    .ok_or(outside)?
            };
        }
        Err(format!("the CNAME records at {name} never end; correct them").into())
    }

    /// Returns when every authoritative server that responds has the value.
    pub(super) async fn publish_challenge(
        &self,
        name: &str,
        value: String,
        user: ChallengeUse,
    ) -> Result<(), CertificateError> {
        let client = open_zone_of(&self.replica, &self.tables, name).await?;
        let servers = ZoneServers::find(&client.zone).await?;
        let zone = &client.zone.name;
        let record = ChallengeRecord {
            zone: zone.clone(),
            name: name.to_owned(),
            value: value.clone(),
        };
        let turn = self.challenge_turn.lock().await;
        propose(&self.replica, DnsCommand::PutChallenge(record, user).into()).await?;
        client.add_text(name, &value).await?;
        drop(turn);
        let deadline = Instant::now() + PROPAGATION_TIMEOUT;
        loop {
            let results = servers.have_text(name, &value).await;
            let obstacle = match results.iter().find(|(_, has)| !**has) {
                Some((server, _)) => format!(
                    "the DNS server {server} has not got {name}; check its copy of the zone"
                ),
                None if results.is_empty() => {
                    format!(
                        "no DNS server of {zone} responds; check its NS records, and the way to TCP port 53"
                    )
                }
                None => return Ok(()),
            };
            if Instant::now() >= deadline {
                return Err(obstacle.into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Never returns.
    pub(super) async fn remove_challenges(&self) {
        loop {
            let mut delay = POLL_INTERVAL;
            for record in self
                .replica
                .read(|state| dns::obsolete_challenges(state).cloned().collect::<Vec<_>>())
            {
                if let Err(error) = self.remove_challenge(&record).await {
                    tracing::warn!(name = record.name, %error, "a challenge's record was not removed; trying again");
                    delay = REMOVAL_BACKOFF;
                }
            }
            sleep(delay).await;
        }
    }

    async fn remove_challenge(&self, record: &ChallengeRecord) -> Result<(), CertificateError> {
        let _turn = self.challenge_turn.lock().await;
        self.replica.barrier().await?;
        // A new order may have got the same challenge.
        let zone = self.replica.read(|state| {
            dns::obsolete_challenges(state).find(|other| *other == record)?;
            state.routing().dns.zones.get(&record.zone).cloned()
        });
        if let Some(zone) = zone {
            open_zone(&self.replica, &self.tables, zone)
                .await?
                .remove_text(&record.name, &record.value)
                .await?;
            propose(
                &self.replica,
                DnsCommand::ForgetChallenge(record.clone()).into(),
            )
            .await?;
        }
        Ok(())
    }
}
