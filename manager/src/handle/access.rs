//! Authenticates tokens against this manager's copy of the state, for the daemon's access port.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_core::{command::AccessCommand, state::State};
use muster_proto::{
    access_token::{self, Bearer},
    v1,
};
use muster_types::{
    access::{self, AccessToken},
    id::TokenId,
    lock::MutexExt,
    problem::Problem,
    time::Timestamp,
};
use rustls::sign::CertifiedKey;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::Handle;

/// Time for which an unknown token waits. It may be on its way from the leader, and a guess costs as long.
const UNKNOWN_DELAY: Duration = Duration::from_secs(1);
/// Interval at which an open stream checks for its token's expiry and for a leader.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Time without a leader after which streams end, because the removal of their token could be missed.
const LEADERLESS_MAX: Duration = Duration::from_secs(10);
/// A token in constant use costs one log entry in this time.
const USE_PRECISION: Duration = Duration::from_mins(10);

/// What a manager keeps about its users besides the state.
#[derive(Debug, Default)]
pub(crate) struct AccessMemory {
    pub(crate) used_at: Mutex<BTreeMap<TokenId, Timestamp>>,
    /// The last attempt to store each of those times.
    use_proposed_at: Mutex<BTreeMap<TokenId, Timestamp>>,
    /// The denied calls in the current minute, by caller.
    pub(crate) denials: Mutex<BTreeMap<String, u32>>,
    /// The last overview, and the time at which its state was read.
    pub(crate) overview: tokio::sync::Mutex<Option<(Instant, Arc<v1::ClusterOverview>)>>,
    /// The last problems of `survives-host-loss`, and the end of their check.
    pub(crate) loss_problems: tokio::sync::Mutex<Option<(Instant, Vec<Problem>)>>,
    /// Held from the check of a change against `survives-host-loss` until the state has that change.
    /// It is true while the last such change may still commit.
    pub(crate) loss_admission: tokio::sync::Mutex<bool>,
}

/// Returns the token unless it was removed, has expired or is suspended.
pub(crate) fn valid_token(
    state: &State,
    id: TokenId,
    now: Timestamp,
) -> Result<&AccessToken, Status> {
    match state.access().tokens.get(&id) {
        Some(token) if token.is_expired(now) => Err(Status::unauthenticated(format!(
            "token {} expired at {}; get a new one from `muster token create`",
            token.name,
            token.expires_at.unwrap_or(now)
        ))),
        Some(token) if state.access().suspended.contains(&id) => {
            Err(Status::unauthenticated(format!(
                "token {0} is suspended since the cluster was restored; have an admin run \
                 `muster token confirm {0}` on a manager",
                token.name
            )))
        }
        Some(token) => Ok(token),
        None => Err(unknown_token()),
    }
}

fn unknown_token() -> Status {
    Status::unauthenticated(
        "the token is wrong or was removed; get a new one from `muster token create`",
    )
}

impl Handle {
    pub async fn authenticate(&self, bearer: Option<Bearer>) -> Result<AccessToken, Status> {
        let mut changes = self.replica.changes();
        let known = |state: &State| {
            let Bearer { id, secret } = bearer?;
            secret
                .has_hash(&state.access().tokens.get(&id)?.hash)
                .then(|| valid_token(state, id, self.platform.clock.now()).cloned())
        };
        let arrived = async {
            loop {
                if let Some(token) = self.replica.read(known) {
                    return token;
                }
                changes
                    .changed()
                    .await
                    .map_err(|_| crate::status::stopping())?;
            }
        };
        timeout(UNKNOWN_DELAY, arrived)
            .await
            .unwrap_or_else(|_| Err(unknown_token()))
    }

    /// Returns the name of a token whose secret is right, even if it has expired.
    #[must_use]
    pub fn name_of(&self, Bearer { id, secret }: Bearer) -> Option<String> {
        self.replica.read(|state| {
            let token = state.access().tokens.get(&id)?;
            secret.has_hash(&token.hash).then(|| token.name.clone())
        })
    }

    /// The call does not wait for the entry.
    pub(crate) fn note_use(&self, token: &AccessToken) {
        let id = token.id;
        let now = self.platform.clock.now();
        self.access
            .used_at
            .locked()
            .extend(token.parent.into_iter().chain([id]).map(|id| (id, now)));
        if self.replica.leading().is_none() {
            return;
        }
        let mut proposed = self.access.use_proposed_at.locked();
        let is_recent = |at| now.since(at) < USE_PRECISION;
        if !token
            .used_at
            .max(proposed.get(&id).copied())
            .is_some_and(is_recent)
        {
            proposed.retain(|_, at| is_recent(*at));
            proposed.insert(id, now);
            let replica = self.replica.clone();
            let stop = self.streams.stop().clone();
            self.streams.spawn(self.platform.run(async move {
                stop.run_until_cancelled(replica.propose(AccessCommand::NoteUse { id }.into()))
                    .await;
            }));
        }
    }

    pub fn check_client(&self, address: &str) -> Result<(), Status> {
        if self
            .replica
            .read(|state| access::allows(&state.access().settings.allowed, address))
        {
            return Ok(());
        }
        Err(Status::permission_denied(format!(
            "the cluster accepts no tokens from {address}; connect from another network, or have an admin change \
             `muster cluster update --access-allow`"
        )))
    }

    /// Returns when the calls of this token have to end, with the reason.
    pub async fn revoked(&self, id: TokenId, client: &str) -> Status {
        let mut changes = self.replica.changes();
        let mut led_at = Instant::now();
        loop {
            if let Err(why) = self
                .replica
                .read(|state| valid_token(state, id, self.platform.clock.now()).map(drop))
                .and_then(|()| self.check_client(client))
            {
                return why;
            }
            if self.knows_leader() {
                led_at = Instant::now();
            }
            if led_at.elapsed() > LEADERLESS_MAX
                || matches!(
                    timeout(RECHECK_INTERVAL, changes.changed()).await,
                    Ok(Err(_))
                )
            {
                return Status::unavailable(
                    "this manager has no leader; try again, or use another manager",
                );
            }
        }
    }

    #[must_use]
    pub fn knows_leader(&self) -> bool {
        self.replica.leadership().borrow().is_known()
    }

    /// Returns the certificate that a client requests with these protocol names, or else any.
    #[must_use]
    pub fn access_certificate(&self, offered: &[&[u8]]) -> Option<Arc<CertifiedKey>> {
        let stored = self.replica.read(|state| {
            let all = state.access().certificates.values();
            all.max_by_key(|one| offered.contains(&&access_token::alpn_of(one.digest)[..]))
                .cloned()
        })?;
        muster_ca::access::open(&self.config.cluster_key, &stored)
            .ok()
            .map(Arc::new)
    }
}
