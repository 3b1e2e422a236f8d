//! The cluster's account at the ACME authority, and its part in a rotation of all keys.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use instant_acme::{
    Account, AccountBuilder, AccountCredentials, Error, ExternalAccountKey, Key, NewAccount,
    Problem, RevocationReason, RevocationRequest,
};
use muster_ca::{
    ClusterKey,
    routes::{self as ca, CertificateError},
};
use muster_core::{
    cluster::{keys, keys::PendingKey},
    command::{KeyCommand, RoutingCommand},
    state::{AcmeAccount, CertificateIssuer, StoredCertificate},
};
use muster_types::{
    file::SealedContent, lock::MutexExt, route::settings::AcmeSettings, version::Version,
};
use tokio::time::{sleep, timeout};

use super::{
    RouteKeeper,
    acme_http::{AcmeClient, RetryAfter},
    key_change, propose,
};

type Result<T> = std::result::Result<T, CertificateError>;

/// Limit for what the state keeps of an error.
const ERROR_CHARS_MAX: usize = 1_000;
/// Time between two checks for the work of a rotation, and after a failure.
const ROTATION_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(30);
const STEP_TIMEOUT: Duration = Duration::from_mins(1);
const UNKNOWN_ACCOUNT: &str = "accountDoesNotExist";

pub(super) struct AuthorityAccess<'a> {
    keeper: &'a RouteKeeper,
    cluster_key: &'a ClusterKey,
    pub(super) settings: AcmeSettings,
    settings_version: Version,
    pub(super) retry_after: Arc<Mutex<RetryAfter>>,
}

pub(super) fn kind_of(problem: &Problem) -> &str {
    problem
        .r#type
        .as_deref()
        .and_then(|kind| kind.rsplit(':').next())
        .unwrap_or("an error")
}

pub(super) fn describe(problem: &Problem) -> String {
    format!(
        "the authority reports {} ({})",
        kind_of(problem),
        problem.detail.as_deref().unwrap_or("no details")
    )
}

pub(super) fn printable(error: &str) -> String {
    error
        .chars()
        .filter(|c| !c.is_control())
        .take(ERROR_CHARS_MAX)
        .collect()
}

/// Returns whether a repetition would get the same response.
fn is_refusal(error: &Error) -> bool {
    match error {
        Error::Api(problem) => {
            problem.status == Some(501)
                || !["rateLimited", "serverInternal", "badNonce"].contains(&kind_of(problem))
                    && problem.status.is_none_or(|status| status < 500)
                    && problem.r#type.is_some()
        }
        // The directory lacks the URL.
        Error::Str(_) => true,
        _ => false,
    }
}

impl<'a> AuthorityAccess<'a> {
    pub(super) fn new(keeper: &'a RouteKeeper) -> Self {
        keeper.replica.read(|state| Self {
            keeper,
            cluster_key: &keeper.tables.cluster_key,
            settings: state.routing().settings.acme.clone(),
            settings_version: state.routing().settings_version,
            retry_after: Arc::default(),
        })
    }

    fn client(&self) -> Result<AcmeClient> {
        AcmeClient::new(&self.settings.roots, self.retry_after.clone())
    }

    fn builder(&self) -> Result<AccountBuilder> {
        Ok(Account::builder_with_http(Box::new(self.client()?)))
    }

    fn open(&self, sealed: &SealedContent) -> Result<AccountCredentials> {
        Ok(serde_json::from_str(&ca::open(self.cluster_key, sealed)?)?)
    }

    fn stored(&self) -> Result<Option<(AcmeAccount, AccountCredentials)>> {
        let Some(stored) = self
            .keeper
            .replica
            .read(|state| state.routing().account.clone())
        else {
            return Ok(None);
        };
        let credentials = self.open(&stored.credentials)?;
        Ok(Some((stored, credentials)))
    }

    async fn set_account(&self, account: Option<AcmeAccount>) -> Result<Version> {
        propose(
            &self.keeper.replica,
            RoutingCommand::SetAccount {
                version: self.settings_version,
                account,
            },
        )
        .await
    }

    pub(super) async fn account(&self) -> Result<Account> {
        let _turn = self.keeper.account_turn.lock().await;
        let builder = self.builder()?;
        let email = self.settings.email.clone();
        let contact = format!("mailto:{}", self.settings.email);
        if let Some((stored, credentials)) = self.stored()? {
            let account = builder.from_credentials(credentials).await?;
            if stored.email != email {
                account.update_contacts(&[&contact]).await?;
                self.set_account(Some(AcmeAccount { email, ..stored }))
                    .await?;
            }
            return Ok(account);
        }
        let binding = match &self.settings.binding {
            Some((id, key)) => Some(ExternalAccountKey::new(
                id.clone(),
                &BASE64_URL_SAFE_NO_PAD.decode(ca::open(self.cluster_key, key)?)?,
            )),
            None => None,
        };
        let request = NewAccount {
            contact: &[&contact],
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder
            .create(&request, self.settings.directory.clone(), binding.as_ref())
            .await?;
        let credentials = ca::seal(self.cluster_key, &serde_json::to_string(&credentials)?)?;
        self.set_account(Some(AcmeAccount {
            email,
            credentials,
            next: None,
        }))
        .await?;
        Ok(account)
    }

    /// Asks whether the account has this key. Returns `None` if the authority refuses to say.
    async fn has_key(&self, credentials: &AccountCredentials) -> Result<Option<bool>> {
        let der = credentials.private_key();
        let key = (
            Key::from_pkcs8_der(der.clone_key())?,
            der.clone_key().into(),
        );
        match self
            .builder()?
            .from_key(key, self.settings.directory.clone())
            .await
        {
            Ok((found, _)) => Ok(Some(key_change::account_url(credentials)? == found.id())),
            Err(Error::Api(problem)) if kind_of(&problem) == UNKNOWN_ACCOUNT => Ok(Some(false)),
            Err(error) if is_refusal(&error) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Completes a change of the key whose response was lost. Returns whether there was one.
    async fn adopt_next_key(&self) -> Result<bool> {
        let Some((
            AcmeAccount {
                email,
                next: Some(credentials),
                ..
            },
            _,
        )) = self.stored()?
        else {
            return Ok(false);
        };
        let is_changed = self.has_key(&self.open(&credentials)?).await? == Some(true);
        if is_changed {
            self.set_account(Some(AcmeAccount {
                email,
                credentials,
                next: None,
            }))
            .await?;
        }
        Ok(is_changed)
    }

    /// Forgets credentials whose account is gone or has another key, as after the restore of an older state.
    /// Returns whether it did.
    pub(super) async fn forget_if_unknown(&self, problem: &Problem) -> Result<bool> {
        let _turn = self.keeper.account_turn.lock().await;
        let is_unknown = match (kind_of(problem), self.stored()?) {
            (UNKNOWN_ACCOUNT, _) => true,
            // A wrong signature has no type of its own.
            ("malformed" | "unauthorized", Some((_, credentials))) => {
                self.has_key(&credentials).await? == Some(false)
            }
            _ => false,
        };
        // The next key is looked up last, because the request of a former leader can arrive late.
        if is_unknown && !self.adopt_next_key().await? {
            // Without an account, a rotation goes on. So the note comes first.
            let replica = &self.keeper.replica;
            if replica.read(|state| state.keys().stage().is_some()) {
                replica.propose(KeyCommand::NoteLostAccount.into()).await?;
            }
            self.set_account(None).await?;
        }
        Ok(is_unknown)
    }

    /// The account stays, because CAA records and external bindings name it.
    async fn change_key(&self) -> Result<Option<KeyCommand>> {
        let turn = self.keeper.account_turn.lock().await;
        let (false, Some((stored, credentials))) = (self.adopt_next_key().await?, self.stored()?)
        else {
            return Ok(None);
        };
        let replica = &self.keeper.replica;
        let next = match &stored.next {
            Some(next) if !replica.read(|state| state.keys().is_exposed(next.bytes())) => {
                next.clone()
            }
            _ => {
                let next = ca::seal(self.cluster_key, &key_change::with_new_key(&credentials)?)?;
                self.set_account(Some(AcmeAccount {
                    next: Some(next.clone()),
                    ..stored.clone()
                }))
                .await?;
                next
            }
        };
        let client = self.client()?;
        let new = self.open(&next)?;
        let Err(error) =
            key_change::send(&client, &self.settings.directory, &credentials, &new).await
        else {
            self.set_account(Some(AcmeAccount {
                credentials: next,
                next: None,
                ..stored
            }))
            .await?;
            return Ok(None);
        };
        drop(turn);
        match &error {
            Error::Api(problem) if self.forget_if_unknown(problem).await? => Ok(None),
            _ if is_refusal(&error) => Ok(Some(KeyCommand::KeepAccount)),
            _ => Err(error.into()),
        }
    }

    async fn revoke(&self, former: StoredCertificate) -> Result<Option<KeyCommand>> {
        let issuer = CertificateIssuer::Acme {
            directory: self.settings.directory.clone(),
        };
        let is_refused = former.issuer != issuer || self.settings.email.is_empty() || {
            let chain = ca::certificates_in(&former.chain)?;
            let request = RevocationRequest {
                certificate: &chain[0],
                reason: Some(RevocationReason::KeyCompromise),
            };
            match self.account().await?.revoke(&request).await {
                Ok(()) => false,
                Err(Error::Api(problem)) if kind_of(&problem) == "alreadyRevoked" => false,
                Err(error) if is_refusal(&error) => true,
                Err(error) => return Err(error.into()),
            }
        };
        Ok(Some(KeyCommand::NoteRevocation {
            chain: former.chain,
            is_refused,
        }))
    }
}

enum AuthorityWork {
    ChangeKey,
    Revoke(StoredCertificate),
}

impl RouteKeeper {
    /// Does what a rotation of all keys needs of the authority.
    pub(super) async fn follow_rotations(&self) {
        loop {
            sleep(ROTATION_INTERVAL).await;
            if self.authority_work().is_none() || self.replica.barrier().await.is_err() {
                continue;
            }
            let authority = AuthorityAccess::new(self);
            let step = timeout(STEP_TIMEOUT, async {
                match self.authority_work() {
                    Some(AuthorityWork::ChangeKey) => authority.change_key().await,
                    Some(AuthorityWork::Revoke(former)) => authority.revoke(former).await,
                    None => Ok(None),
                }
            });
            let (command, delay) = match step
                .await
                .unwrap_or_else(|_| Err("the authority does not respond".into()))
            {
                Ok(command) => (command, Duration::ZERO),
                Err(error) => (
                    Some(KeyCommand::NoteFailure(printable(&error.to_string()))),
                    RETRY_DELAY.max(authority.retry_after.locked().attempt),
                ),
            };
            if let Some(command) = command
                && let Err(error) = self.replica.propose(command.into()).await
            {
                tracing::debug!(%error, "a response of the ACME authority was not saved; trying again");
            }
            sleep(delay).await;
        }
    }

    fn authority_work(&self) -> Option<AuthorityWork> {
        self.replica.leading()?;
        self.replica.read(|state| {
            keys::pending(state)
                .into_iter()
                .find_map(|pending| match pending {
                    PendingKey::Revocation(_, former) => {
                        Some(AuthorityWork::Revoke(former.clone()))
                    }
                    other => (other == PendingKey::AcmeAccount).then_some(AuthorityWork::ChangeKey),
                })
        })
    }
}
