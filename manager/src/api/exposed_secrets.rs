//! Recognizes the content that a credential had before a rotation of the keys, whose return needs consent (ADR 41).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_ca::{files, registry_credentials, routes};
use muster_core::{
    admission::change::Change,
    cluster::keys::{self, ExposedKind},
    state::State,
};
use muster_proto::v1;
use muster_raft::replica::current_call;
use muster_types::{
    consent::{Loss, LossKind},
    file::{FileKind, FilePin, SealedContent, StoredFile},
    service::ServiceSpec,
    stack::owner,
    trust::KeyId,
};

use crate::handle::Handle;

/// A stored value that only a user can replace.
pub(super) struct UserCredential {
    pub(super) kind: ExposedKind,
    pub(super) name: String,
    pub(super) key: Option<KeyId>,
    pub(super) content: Vec<u8>,
}

impl UserCredential {
    fn new(kind: ExposedKind, name: &str, sealed: &SealedContent, content: Vec<u8>) -> Self {
        Self {
            kind,
            name: name.to_owned(),
            key: KeyId::of_sealed(sealed.bytes()),
            content,
        }
    }
}

/// Finds the credentials whose content was known under a former cluster key.
#[derive(Debug)]
pub(super) struct ExposedSecrets {
    handle: Arc<Handle>,
}

impl ExposedSecrets {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
        }
    }

    /// Decrypts the credentials. Secrets and configs, which can be large, only if their kind is wanted.
    pub(super) fn user_credentials<'a>(
        &'a self,
        state: &'a State,
        is_wanted: fn(ExposedKind) -> bool,
    ) -> impl Iterator<Item = UserCredential> {
        let key = &self.handle.config.cluster_key;
        let routing = state.routing();
        let files = move |of, kind| {
            state
                .files_of(of)
                .filter(move |_| is_wanted(kind))
                .filter_map(move |file| {
                    let sealed = file.revisions.get(&file.newest())?;
                    let content = files::open(key, file.newest_pin(), sealed).ok()?;
                    Some(UserCredential::new(kind, &file.spec.name, sealed, content))
                })
        };
        let logins = state.all_credentials().filter_map(move |login| {
            let about = registry_credentials::about(&login.registry, &login.username);
            let content = key.open(login.secret.bytes(), &about).ok()?;
            Some(UserCredential::new(
                ExposedKind::Registry,
                &login.registry.to_string(),
                &login.secret,
                content,
            ))
        });
        let of_services = state.services().filter_map(move |service| {
            let login = service.spec.credentials.as_deref()?;
            let about = registry_credentials::about(&login.registry, &login.username);
            let content = key.open(login.secret.bytes(), &about).ok()?;
            Some(UserCredential::new(
                ExposedKind::ServiceRegistry,
                &service.spec.name,
                &login.secret,
                content,
            ))
        });
        let certificates = routing
            .own
            .iter()
            .map(|(name, own)| (ExposedKind::OwnCertificate, name, &own.key));
        let binding = routing
            .settings
            .acme
            .binding
            .iter()
            .map(|(id, sealed)| (ExposedKind::AcmeBinding, id, sealed));
        let of_routes = certificates
            .chain(binding)
            .filter_map(move |(kind, name, sealed)| {
                let content = routes::open(key, sealed).ok()?;
                Some(UserCredential::new(
                    kind,
                    name,
                    sealed,
                    content.into_bytes(),
                ))
            });
        files(FileKind::Secret, ExposedKind::Secret)
            .chain(files(FileKind::Config, ExposedKind::Config))
            .chain(logins)
            .chain(of_services)
            .chain(of_routes)
    }

    /// Returns whether any credential had this content under a former key.
    pub(super) fn is_exposed_content(&self, state: &State, content: &[u8]) -> bool {
        let known = state.keys();
        let ids = known.later.iter().copied().map(Some).chain([None]);
        ids.filter_map(|id| self.handle.config.cluster_key.fingerprint(id, content))
            .any(|one| known.exposed_secrets.contains(&one))
    }

    /// Returns the losses of a deployment or a rollback. `after` has the files that the change leads to.
    pub(super) fn exposure_losses(
        &self,
        before: &State,
        after: &State,
        change: &Change,
    ) -> Vec<Loss> {
        let mounted = change.services().flat_map(|(old, new)| {
            pins(new).filter(move |pin| old.is_none_or(|old| pins(old).all(|had| had != *pin)))
        });
        let newest = after.files_of(FileKind::Secret).map(StoredFile::newest_pin);
        let names: BTreeSet<&str> = newest
            .chain(mounted)
            .filter(|pin| before.file(pin.file_id).map(StoredFile::newest_pin) != Some(*pin))
            .filter_map(|pin| {
                let file = after
                    .file(pin.file_id)
                    .filter(|file| file.spec.kind == FileKind::Secret)?;
                let sealed = file.revisions.get(&pin.revision)?;
                let is_exposed = before.keys().is_exposed(sealed.bytes())
                    || files::open(&self.handle.config.cluster_key, pin, sealed)
                        .is_ok_and(|content| self.is_visibly_exposed(before, file, &content));
                is_exposed.then_some(file.spec.name.as_str())
            })
            .collect();
        names.into_iter().map(loss).collect()
    }

    /// Returns the loss of `secret update`.
    pub(super) fn content_loss(
        &self,
        file: &StoredFile,
        request: &v1::UpdateFileRequest,
    ) -> Option<Loss> {
        let content = request.content.as_ref()?;
        let is_exposed = |state: &State| self.is_visibly_exposed(state, file, &content.bytes);
        (file.spec.kind == FileKind::Secret && self.handle.replica.read(is_exposed))
            .then(|| loss(&file.spec.name))
    }

    /// A token for some stacks learns only about this secret's history. It could otherwise test guesses at the secrets
    /// of other stacks.
    fn is_visibly_exposed(&self, state: &State, file: &StoredFile, content: &[u8]) -> bool {
        if current_call::token().is_none_or(|token| token.stacks.is_empty()) {
            return self.is_exposed_content(state, content);
        }
        let stack = owner(&file.spec.labels).and_then(|stack| state.stack(stack));
        let history = stack.and_then(|stack| stack.contents.get(&file.id));
        history
            .into_iter()
            .flat_map(BTreeMap::iter)
            .chain(&file.revisions)
            .filter(|(_, sealed)| state.keys().is_exposed(sealed.bytes()))
            .any(|(revision, sealed)| {
                let pin = FilePin {
                    file_id: file.id,
                    revision: *revision,
                };
                files::open(&self.handle.config.cluster_key, pin, sealed)
                    .is_ok_and(|former| former.trim_ascii() == content.trim_ascii())
            })
    }

    pub(super) fn exposed(
        &self,
        state: &State,
        is_wanted: fn(ExposedKind) -> bool,
    ) -> Vec<(ExposedKind, String)> {
        let known = state.keys();
        let mut all = keys::exposed(state, self.handle.platform.clock.now());
        let returned = self.user_credentials(state, is_wanted).filter(|one| {
            one.key == known.current() && self.is_exposed_content(state, &one.content)
        });
        for secret in returned.map(|one| (one.kind, one.name)) {
            if !all.contains(&secret) {
                all.push(secret);
            }
        }
        all.retain(|(kind, _)| is_wanted(*kind));
        all
    }

    /// Leaves out configs, which are mostly public, and the entries that stay listed whatever the user does.
    pub(super) fn exposed_credentials(&self, state: &State) -> u32 {
        use ExposedKind::{
            AcmeBinding, LogSink, OwnCertificate, Registry, Secret, ServiceRegistry,
        };
        if state.keys().finished_at.is_none() {
            return 0;
        }
        let counted = self.exposed(state, |kind| {
            matches!(
                kind,
                Secret | Registry | ServiceRegistry | OwnCertificate | AcmeBinding | LogSink
            )
        });
        u32::try_from(counted.len()).unwrap_or(u32::MAX)
    }
}

fn pins(spec: &ServiceSpec) -> impl Iterator<Item = FilePin> {
    spec.task.container.files.iter().filter_map(|file| file.pin)
}

fn loss(secret: &str) -> Loss {
    let description = format!(
        "secret {secret} gets content from before `muster cluster rotate-keys`, which may have leaked; \
         deploy its stack with new content, or run `muster secret update {secret} FILE`"
    );
    Loss::new(LossKind::OldSecret, description)
}
