//! Decides what a rotation of all keys waits for, and what it leaves to the user (ADR 41).
//!
//! Each ciphertext names its cluster key. A value under a former key is exposed: a removed manager may know it. No
//! value is encrypted again, so only its replacement ends that.

use std::collections::BTreeSet;

use muster_types::{
    access::{AccessRole, TokenKind},
    file::{FileKind, SealedContent},
    id::NodeId,
    log_sink::SinkAddress,
    route::table::RouteTable,
    time::Timestamp,
    trust::{Digest, KeyId},
    version::Version,
};

use crate::{
    command::{Command, KeyCommand, RoutingCommand},
    routing::certificates,
    state::{
        BackupStore, BackupSubject, CertificateIssuer, RotationStage, State, StoredCertificate,
    },
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PendingKey<'a> {
    ClusterKey(NodeId),
    NodeCertificate(NodeId),
    UnlockKey,
    Store(&'a str),
    /// An operation has the keys of its present repositories.
    StoreBusy(&'a str),
    AcmeAccount,
    Certificate(&'a str),
    Revocation(&'a str, &'a StoredCertificate),
    Backup(&'a str),
}

#[derive(Clone, Debug, PartialEq)]
pub enum RotationStep {
    OfferKey(Version),
    RotateRoot,
    Propose(Box<Command>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExposedKind {
    Secret,
    Config,
    Registry,
    ServiceRegistry,
    /// Only its hash was stored, but it pins a certificate whose key is exposed.
    Token,
    OwnCertificate,
    UnrevokedCertificate,
    LocalRoot,
    AcmeAccount,
    LostAcmeAccount,
    AcmeBinding,
    Store,
    LogSink,
}

fn is_exposed(state: &State, sealed: &SealedContent) -> bool {
    state.keys().is_exposed(sealed.bytes())
}

fn own_stores(state: &State) -> impl Iterator<Item = &BackupStore> {
    state
        .operations()
        .stores
        .values()
        .filter(|store| store.is_own())
}

fn has_exposed_root(state: &State) -> bool {
    state
        .authority()
        .is_some_and(|authority| state.keys().is_exposed(&authority.sealed_key))
}

/// Returns whether a rotation has yet to drop a root whose key a removed manager knows.
#[must_use]
pub fn trusts_exposed_root(state: &State) -> bool {
    matches!(
        state.keys().stage(),
        Some(RotationStage::ClusterKey { .. } | RotationStage::Root)
    )
}

/// Returns whether a valid certificate may be the work of a removed manager, which can sign any name but has no
/// member's private key. `root` is `None` for a cross-signed one.
#[must_use]
pub fn may_be_forged(state: &State, node: NodeId, key: Digest, root: Option<Digest>) -> bool {
    let keys = state.keys();
    if keys.rotation.is_none() && keys.current().is_none() {
        return false;
    }
    if let Some(recorded) = state.node(node).and_then(|node| node.certificate.as_ref()) {
        return recorded.key != key;
    }
    // This copy of the state may lag behind a join, so a later root must suffice.
    let has_new_root = keys.stage() == Some(&RotationStage::Root) && !has_exposed_root(state);
    let roots = state
        .authority()
        .into_iter()
        .flat_map(|authority| authority.roots());
    let mut exposed = roots.skip(usize::from(has_new_root));
    trusts_exposed_root(state) && root.is_none_or(|root| exposed.any(|one| one.digest == root))
}

/// Returns the keys that workers must insist on, because they have no state.
pub(crate) fn manager_keys(state: &State) -> Vec<Digest> {
    if !trusts_exposed_root(state) {
        return Vec::new();
    }
    state
        .managers()
        .filter_map(|node| Some(node.certificate.as_ref()?.key))
        .collect()
}

fn has_exposed_account(state: &State) -> bool {
    state
        .routing()
        .account
        .iter()
        .any(|account| is_exposed(state, &account.credentials))
}

fn of_stage<'a>(state: &'a State, stage: &RotationStage) -> Vec<PendingKey<'a>> {
    match stage {
        RotationStage::ClusterKey { holders, .. } => state
            .managers()
            .filter(|node| node.raft_id.is_none_or(|id| !holders.contains(&id)))
            .map(|node| PendingKey::ClusterKey(node.id))
            .collect(),
        RotationStage::Root => state
            .nodes()
            .filter(|node| {
                state.authority().is_some_and(|authority| {
                    authority.previous.is_some() && !node.has_shown(authority.root.digest)
                })
            })
            .map(|node| PendingKey::NodeCertificate(node.id))
            .collect(),
        RotationStage::Account { is_refused } => (!is_refused && has_exposed_account(state))
            .then_some(PendingKey::AcmeAccount)
            .into_iter()
            .collect::<Vec<_>>(),
        RotationStage::Certificates => (state.keys().certificates.iter())
            .filter_map(|(host, former)| {
                let row = state.routing().managed.get(host);
                if row.is_some_and(|row| row.issued.as_ref() == Some(former)) {
                    return Some(PendingKey::Certificate(host));
                }
                (former.issuer != CertificateIssuer::Local)
                    .then_some(PendingKey::Revocation(host, former))
            })
            .collect(),
        RotationStage::Backups => own_stores(state)
            .filter(|store| {
                let record = state
                    .operations()
                    .record(&BackupSubject::State(store.name.clone()));
                state
                    .keys()
                    .needs_backup_after(record.and_then(|record| record.success.as_ref()))
            })
            .map(|store| PendingKey::Backup(&store.name))
            .collect(),
    }
}

/// Returns what a person has to keep. These are replaced beside the stages, as soon as there is a new cluster key.
fn passwords(state: &State) -> impl Iterator<Item = PendingKey<'_>> {
    let unlock_key = state
        .cluster()
        .and_then(|cluster| cluster.unlock_key.as_ref());
    own_stores(state)
        .filter(|store| is_exposed(state, &store.password))
        .map(|store| {
            let mut active = state.operations().active.iter();
            if active.any(|one| one.spec.store() == Some(&store.name)) {
                PendingKey::StoreBusy(&store.name)
            } else {
                PendingKey::Store(&store.name)
            }
        })
        .chain(
            unlock_key
                .filter(|key| is_exposed(state, key))
                .map(|_| PendingKey::UnlockKey),
        )
}

#[must_use]
pub fn pending(state: &State) -> Vec<PendingKey<'_>> {
    state.keys().stage().map_or_else(Vec::new, |stage| {
        passwords(state).chain(of_stage(state, stage)).collect()
    })
}

#[must_use]
pub fn is_stage_complete(state: &State, stage: &RotationStage) -> bool {
    of_stage(state, stage).is_empty()
        && match stage {
            RotationStage::ClusterKey { offered, .. } => offered.is_some(),
            RotationStage::Root => !has_exposed_root(state) && !is_root_rotating(state),
            RotationStage::Account { .. } => true,
            RotationStage::Certificates | RotationStage::Backups => {
                passwords(state).next().is_none()
            }
        }
}

fn is_root_rotating(state: &State) -> bool {
    state
        .authority()
        .is_some_and(|authority| authority.previous.is_some())
}

/// `known` has the leader's cluster keys. The key that its predecessor has offered may be lost.
#[must_use]
pub fn next(
    state: &State,
    table: &RouteTable,
    known: &[KeyId],
    now: Timestamp,
) -> Option<RotationStep> {
    let rotation = state.keys().rotation.as_ref()?;
    let propose = |command: Command| RotationStep::Propose(Box::new(command));
    if is_stage_complete(state, &rotation.stage) {
        return Some(propose(
            KeyCommand::Advance {
                version: rotation.version,
            }
            .into(),
        ));
    }
    match &rotation.stage {
        RotationStage::ClusterKey { offered, .. } => offered
            .is_none_or(|key| !known.contains(&key))
            .then_some(RotationStep::OfferKey(rotation.version)),
        RotationStage::Root => (!is_root_rotating(state)).then_some(RotationStep::RotateRoot),
        // Nothing would renew a stand-in, or a certificate that no route serves.
        RotationStage::Certificates => {
            let needs = certificates::needs(state.routing(), table);
            state.keys().certificates.iter().find_map(|(host, former)| {
                let row = state.routing().managed.get(host)?;
                let is_renewed = needs
                    .get(host.as_str())
                    .is_some_and(|need| need.served_at(now) == Some(former));
                (row.issued.as_ref() == Some(former) && !is_renewed).then(|| {
                    propose(
                        RoutingCommand::ForgetManaged {
                            host: host.clone(),
                            version: row.version,
                        }
                        .into(),
                    )
                })
            })
        }
        RotationStage::Account { .. } | RotationStage::Backups => None,
    }
}

/// Returns the name and the creator of each admin token that a removed token or a former manager has created.
pub fn orphaned_admins(state: &State, now: Timestamp) -> impl Iterator<Item = (&str, &str)> {
    let tokens = || {
        state
            .access()
            .tokens
            .values()
            .filter(|token| token.kind == TokenKind::Token)
    };
    let admins =
        tokens().filter(move |token| token.role == AccessRole::Admin && !token.is_expired(now));
    admins.filter_map(move |token| {
        let creator = token.created_by.as_deref()?;
        // A local user is named `USER@HOST (LOGIN)`.
        let is_present = match creator.split(' ').find_map(|word| word.rsplit_once('@')) {
            Some((_, host)) => state
                .managers()
                .filter(|node| node.created_at <= token.created_at)
                .filter_map(|node| node.description.as_ref())
                .any(|own| own.hostname == host),
            None => tokens().any(|one| one.name == creator && one.created_at < token.created_at),
        };
        (!is_present).then_some((token.name.as_str(), creator))
    })
}

/// Returns what is left from before the last rotation, with its name.
#[must_use]
pub fn exposed(state: &State, now: Timestamp) -> Vec<(ExposedKind, String)> {
    let keys = state.keys();
    let routing = state.routing();
    let access = state.access();
    let mut all = Vec::new();
    let mut check = |kind, name: &str, sealed: Option<&SealedContent>| {
        all.extend(
            sealed
                .filter(|sealed| is_exposed(state, sealed))
                .map(|_| (kind, name.to_owned())),
        );
    };
    // A rollback of a service returns to an earlier revision.
    let mounts = state
        .services()
        .flat_map(|service| &service.spec.task.container.files);
    let mounted: BTreeSet<_> = mounts
        .filter_map(|file| file.pin)
        .map(|pin| (pin.file_id, pin.revision))
        .collect();
    for (files, kind) in [
        (FileKind::Secret, ExposedKind::Secret),
        (FileKind::Config, ExposedKind::Config),
    ] {
        for file in state.files_of(files) {
            let oldest_in_use = file.revisions.iter().find(|(revision, _)| {
                **revision == file.newest() || mounted.contains(&(file.id, **revision))
            });
            check(
                kind,
                &file.spec.name,
                oldest_in_use.map(|(_, sealed)| sealed),
            );
        }
    }
    for stored in state.all_credentials() {
        check(
            ExposedKind::Registry,
            &stored.registry.to_string(),
            Some(&stored.secret),
        );
    }
    for service in state.services() {
        let own = service.spec.credentials.as_deref();
        check(
            ExposedKind::ServiceRegistry,
            &service.spec.name,
            own.map(|own| &own.secret),
        );
    }
    for token in access
        .tokens
        .values()
        .filter(|token| token.kind == TokenKind::Token)
    {
        check(
            ExposedKind::Token,
            &token.name,
            access
                .certificates
                .get(&token.root)
                .map(|pinned| &pinned.key),
        );
    }
    for (name, own) in &routing.own {
        check(ExposedKind::OwnCertificate, name, Some(&own.key));
    }
    if let Some(account) = &routing.account {
        check(
            ExposedKind::AcmeAccount,
            &account.email,
            Some(&account.credentials),
        );
    }
    if let Some((id, key)) = &routing.settings.acme.binding {
        check(ExposedKind::AcmeBinding, id, Some(key));
    }
    for store in state.operations().stores.values() {
        check(ExposedKind::Store, &store.name, Some(&store.password));
    }
    let unrevoked = keys
        .unrevoked
        .iter()
        .filter(|(_, expires_at)| now < **expires_at);
    all.extend(unrevoked.map(|(host, _)| (ExposedKind::UnrevokedCertificate, host.clone())));
    all.extend(
        keys.had_local_root
            .then(|| (ExposedKind::LocalRoot, String::new())),
    );
    all.extend(
        keys.has_lost_account
            .then(|| (ExposedKind::LostAcmeAccount, String::new())),
    );
    let sink = access.settings.log_sink.as_ref().filter(|sink| {
        // Syslog has no credentials, and a URL in a secret is listed as that secret.
        matches!(&sink.address, SinkAddress::Url(url) if url.to_ascii_lowercase().starts_with("http"))
            && Some(sink.set_at) < keys.finished_at
    });
    all.extend(sink.map(|_| (ExposedKind::LogSink, String::new())));
    all
}
