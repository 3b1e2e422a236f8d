//! Carries out the steps of [`muster_core::cluster::keys`]. The client drives them, because a new cluster key
//! stops the backups of the state until a person has taken the stores' new passwords.

use muster_ca::unlock;
use muster_core::{
    cluster::{
        keys,
        keys::{ExposedKind, PendingKey, RotationStep},
    },
    command::{Command, KeyCommand},
    rejection::{AccessError, Rejection, RoutingError},
    routing::certificates,
    state::{BackupSubject, CertificateIssuer, CommandOutcome, RotationStage, State},
};
use muster_proto::v1::{
    self, exposed_credential::Kind as WireExposed, pending_key::Kind, rotate_keys_request::Action,
};
use muster_raft::names::NodeNames;
use muster_types::{
    access::{AccessRole, AccessToken, TokenKind},
    node::NodeState,
    time::Timestamp,
};
use tonic::{Request, Status};

use super::{AccessApi, RequestContext};
use crate::{bootstrap, status};

impl AccessApi {
    pub(super) async fn drive_rotation(
        &self,
        request: Request<v1::RotateKeysRequest>,
    ) -> Result<v1::RotateKeysResponse, Status> {
        let context = self.handle.context(&request)?;
        let has_token = request.extensions().get::<AccessToken>().is_some();
        let request = request.into_inner();
        self.handle.up_to_date().await?;
        if has_token
            && request.action() != Action::Inspect
            && self
                .handle
                .replica
                .read(|state| self.needs_local_root(state))
        {
            return Err(Status::failed_precondition(
                "the access host has a certificate of the local root, so a rotation would lock out every token; \
                 run this on a manager, or first open a port with `muster cluster update --access-port PORT`",
            ));
        }
        let command = match request.action() {
            Action::Inspect => None,
            Action::Check => self.check_recipients(&request.trusted).map(|()| None)?,
            Action::Begin => {
                self.check_recipients(&request.trusted)?;
                self.stores.check_stores_current().await?;
                self.handle
                    .propose(context.first(), KeyCommand::Begin.into())
                    .await?;
                None
            }
            Action::Advance => self.handle.replica.read(|state| {
                self.check_restart(state, &request.trusted)?;
                self.next_command(state)
            })?,
            Action::ReplaceUnlockKey => {
                self.replace_unlock_key(
                    context,
                    &request.secrets.clone().unwrap_or_default().password,
                )
                .await?;
                None
            }
            Action::ReplaceStore => {
                let password = request.secrets.clone().unwrap_or_default().password;
                self.stores
                    .prepare_new_keys(&request.store, &password)
                    .await?
                    .map(Command::from)
            }
        };
        if let Some(command) = command {
            match self
                .handle
                .replica
                .propose(command)
                .await
                .map_err(|error| status::unproposed(&error))?
            {
                // The response shows what is left.
                CommandOutcome::Rejected(why)
                    if [
                        AccessError::RotationChanged.into(),
                        RoutingError::Changed.into(),
                        Rejection::RotationUnderWay,
                    ]
                    .contains(&why) => {}
                outcome => drop(status::accepted(outcome)?),
            }
        }
        self.handle.replica.read(|state| {
            self.check_password(state, &request)?;
            Ok(self.rotation(state))
        })
    }

    async fn replace_unlock_key(&self, context: RequestContext, text: &str) -> Result<(), Status> {
        let key = text.parse().map_err(|error| status::malformed(&error))?;
        let _permit = self.handle.manager_changes.acquire().await;
        if self
            .handle
            .replica
            .read(|state| keys::pending(state).contains(&PendingKey::UnlockKey))
        {
            let sealed = unlock::seal(&self.handle.config.cluster_key, &key)
                .map_err(|error| Status::internal(error.to_string()))?;
            self.handle
                .propose(context.first(), Command::SetUnlockKey(Some(sealed)))
                .await?;
        }
        if self.handle.unlock_key() != Ok(Some(key)) {
            return Err(Status::already_exists(
                "another call has just changed the unlock key; see `muster unlock-key`",
            ));
        }
        Ok(())
    }

    /// The caller has shown this password to a person already.
    fn check_password(&self, state: &State, request: &v1::RotateKeysRequest) -> Result<(), Status> {
        match (
            state.operations().stores.get(&request.store),
            &request.secrets,
        ) {
            (Some(store), Some(secrets))
                if !state.keys().is_exposed(store.password.bytes())
                    && !muster_ca::backup_stores::has_password(
                        &self.handle.config.cluster_key,
                        store,
                        &secrets.password,
                    ) =>
            {
                Err(Status::already_exists(format!(
                    "another call has just given store {} its password; keep the one that it has printed",
                    store.name
                )))
            }
            _ => Ok(()),
        }
    }

    fn needs_local_root(&self, state: &State) -> bool {
        let settings = &state.access().settings;
        let table = self.handle.route_table(state);
        let needs = certificates::needs(state.routing(), &table);
        let served = settings
            .host
            .as_deref()
            .and_then(|host| needs.get(host)?.served_at(self.handle.platform.clock.now()));
        settings.port.is_none()
            && served.is_some_and(|served| served.issuer == CertificateIssuer::Local)
    }

    fn next_step(&self, state: &State) -> Option<RotationStep> {
        keys::next(
            state,
            &self.handle.route_table(state),
            &self.handle.config.cluster_key.later_ids(),
            self.handle.platform.clock.now(),
        )
    }

    fn next_command(&self, state: &State) -> Result<Option<Command>, Status> {
        let key = &self.handle.config.cluster_key;
        let (Some(step), Some(cluster), Some(present)) =
            (self.next_step(state), state.cluster(), state.authority())
        else {
            return Ok(None);
        };
        if matches!(state.keys().stage(), Some(RotationStage::ClusterKey { .. })) {
            let all = self
                .exposed_secrets
                .user_credentials(state, |_| true)
                .filter_map(|one| key.fingerprint(one.key, &one.content));
            let new: Vec<_> = all
                .filter(|one| !state.keys().exposed_secrets.contains(one))
                .collect();
            if !new.is_empty() {
                return Ok(Some(KeyCommand::NoteSecrets(new).into()));
            }
        }
        Ok(Some(match step {
            RotationStep::OfferKey(version) => {
                let key = key
                    .add_new()
                    .map_err(|error| Status::internal(error.to_string()))?;
                KeyCommand::Offer { version, key }.into()
            }
            RotationStep::RotateRoot => Command::RotateRoot {
                authority: bootstrap::succeed(
                    present,
                    key,
                    cluster.id,
                    self.handle.platform.clock.now(),
                )
                .map_err(|error| status::unsigned(&error))?,
            },
            RotationStep::Propose(command) => *command,
        }))
    }

    fn rotation(&self, state: &State) -> v1::RotateKeysResponse {
        let names = NodeNames::new(state);
        let is_rotating = state.keys().rotation.is_some();
        let exposed = if is_rotating {
            Vec::new()
        } else {
            self.exposed_secrets.exposed(state, |_| true)
        };
        v1::RotateKeysResponse {
            is_rotating,
            can_advance: self.next_step(state).is_some(),
            pending: self.pending_keys(state, &names),
            exposed: exposed
                .into_iter()
                .map(|(kind, name)| v1::ExposedCredential {
                    kind: wire_kind(kind).into(),
                    name,
                })
                .collect(),
            finished_at: state.keys().finished_at.map(Timestamp::millis),
            managers: state.managers().map(|node| names.of(node)).collect(),
            admins: state
                .access()
                .tokens
                .values()
                .filter(|token| token.kind == TokenKind::Token && token.role == AccessRole::Admin)
                .map(|token| token.name.clone())
                .collect(),
            has_local_root: state.routing().local_root.is_some(),
            cluster_key: state.keys().current().map_or(0, |id| id.0),
        }
    }

    fn pending_keys(&self, state: &State, names: &NodeNames<'_>) -> Vec<v1::PendingKey> {
        let named = |kind: Kind, name: &str, error: Option<String>| v1::PendingKey {
            kind: kind.into(),
            name: name.to_owned(),
            error: error.unwrap_or_default(),
            is_node_down: false,
        };
        let of_node = |kind, id| v1::PendingKey {
            is_node_down: self.handle.leases.state(id) == NodeState::Down,
            ..named(
                kind,
                &state
                    .node(id)
                    .map(|node| names.of(node))
                    .unwrap_or_default(),
                None,
            )
        };
        let of_authority = || state.keys().rotation.as_ref()?.failure.clone();
        let mut failing = certificates::statuses(
            state,
            &self.handle.route_table(state),
            self.handle.platform.clock.now(),
        );
        failing.retain(|one| one.problem.is_some() && one.issuer != CertificateIssuer::Own);
        let all = keys::pending(state)
            .into_iter()
            .map(|pending| match pending {
                PendingKey::ClusterKey(node) => of_node(Kind::ClusterKey, node),
                PendingKey::NodeCertificate(node) => of_node(Kind::NodeCertificate, node),
                PendingKey::UnlockKey => named(Kind::UnlockKey, "", None),
                PendingKey::Store(store) => named(Kind::Store, store, None),
                PendingKey::StoreBusy(store) => named(Kind::StoreBusy, store, None),
                PendingKey::AcmeAccount => named(Kind::AcmeAccount, "", of_authority()),
                PendingKey::Certificate(host) => {
                    let own = failing.iter().find(|one| one.names == [host]);
                    named(
                        Kind::Certificate,
                        host,
                        own.and_then(|own| Some(own.problem.as_ref()?.to_string())),
                    )
                }
                PendingKey::Revocation(host, _) => named(Kind::Revocation, host, of_authority()),
                PendingKey::Backup(store) => {
                    let record = state
                        .operations()
                        .record(&BackupSubject::State(store.to_owned()));
                    named(
                        Kind::Backup,
                        store,
                        record.and_then(|record| Some(record.failure.as_ref()?.to_string())),
                    )
                }
            });
        all.collect()
    }
}

fn wire_kind(kind: ExposedKind) -> WireExposed {
    match kind {
        ExposedKind::Secret => WireExposed::Secret,
        ExposedKind::Config => WireExposed::Config,
        ExposedKind::Registry => WireExposed::Registry,
        ExposedKind::ServiceRegistry => WireExposed::ServiceRegistry,
        ExposedKind::Token => WireExposed::Token,
        ExposedKind::OwnCertificate => WireExposed::OwnCertificate,
        ExposedKind::UnrevokedCertificate => WireExposed::UnrevokedCertificate,
        ExposedKind::LocalRoot => WireExposed::LocalRoot,
        ExposedKind::AcmeAccount => WireExposed::AcmeAccount,
        ExposedKind::LostAcmeAccount => WireExposed::LostAcmeAccount,
        ExposedKind::AcmeBinding => WireExposed::AcmeBinding,
        ExposedKind::Store => WireExposed::Store,
        ExposedKind::LogSink => WireExposed::LogSink,
    }
}
