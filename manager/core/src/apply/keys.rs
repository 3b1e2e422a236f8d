//! Applies the commands of a rotation of all keys, and ends what a departing node must not keep.

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    access::{AccessRole, TokenKind},
    file::SealedContent,
    id::TokenId,
    node::Node,
    time::Timestamp,
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::{
    cluster::{keys, keys::PendingKey},
    command::KeyCommand,
    migrate::replay,
    rejection::AccessError,
    state::{BackupStore, KeyRotation, RotationStage, State},
};

const FIRST_STAGE: RotationStage = RotationStage::ClusterKey {
    offered: None,
    holders: BTreeSet::new(),
};

pub(super) fn apply(
    state: &mut State,
    stamp: EntryStamp,
    command: &KeyCommand,
    touched: &mut TouchedObjects,
) -> Result<Version, AccessError> {
    let Some(mut rotation) = state.keys.rotation.clone() else {
        return if *command == KeyCommand::Begin {
            touched.orders = true;
            begin(state, stamp)
        } else {
            Err(AccessError::RotationChanged)
        };
    };
    match (command, &mut rotation.stage) {
        (KeyCommand::Begin, _) => {}
        (KeyCommand::Offer { version, key }, RotationStage::ClusterKey { offered, holders })
            if *version == rotation.version =>
        {
            check_original(state)?;
            *offered = Some(*key);
            rotation.version = stamp.version();
            touched.orders = true;
            holders.clear();
        }
        (
            KeyCommand::NoteHolder { manager, key },
            RotationStage::ClusterKey { offered, holders },
        ) if *offered == Some(*key) => {
            holders.insert(*manager);
            touched.orders = true;
        }
        (KeyCommand::Advance { version }, stage)
            if *version == rotation.version && keys::is_stage_complete(state, stage) =>
        {
            let next = complete(state, stamp, stage, touched);
            touched.orders = true;
            enter(state, next, stamp.version(), stamp.at);
            return Ok(stamp.version());
        }
        (
            KeyCommand::ReplaceStore {
                name,
                place,
                key_directory,
                password,
            },
            _,
        ) => {
            replace_store(state, name, place, key_directory, password)?;
        }
        (KeyCommand::KeepAccount, RotationStage::Account { is_refused }) => *is_refused = true,
        (KeyCommand::NoteRevocation { chain, is_refused }, RotationStage::Certificates) => {
            let keys = Arc::make_mut(&mut state.keys);
            let done = keys
                .certificates
                .extract_if(.., |(_, former)| former.chain == *chain);
            keys.unrevoked.extend(
                done.filter(|_| *is_refused)
                    .map(|(host, former)| (host, former.not_after)),
            );
            rotation.failure = None;
        }
        (KeyCommand::NoteLostAccount, _) => Arc::make_mut(&mut state.keys).has_lost_account = true,
        (KeyCommand::NoteSecrets(fingerprints), _) => Arc::make_mut(&mut state.keys)
            .exposed_secrets
            .extend(fingerprints),
        (KeyCommand::NoteFailure(error), _) => rotation.failure = Some(error.clone()),
        (
            KeyCommand::Offer { .. }
            | KeyCommand::NoteHolder { .. }
            | KeyCommand::Advance { .. }
            | KeyCommand::KeepAccount
            | KeyCommand::NoteRevocation { .. },
            _,
        ) => return Err(AccessError::RotationChanged),
    }
    Arc::make_mut(&mut state.keys).rotation = Some(rotation);
    Ok(stamp.version())
}

fn check_original(state: &State) -> Result<(), AccessError> {
    if state.may_have_original() {
        return Err(AccessError::OriginalNotReplaced);
    }
    Ok(())
}

fn begin(state: &mut State, stamp: EntryStamp) -> Result<Version, AccessError> {
    check_original(state)?;
    end_sessions_and_joins(state);
    enter(state, Some(FIRST_STAGE), stamp.version(), stamp.at);
    Ok(stamp.version())
}

fn enter(state: &mut State, stage: Option<RotationStage>, version: Version, stage_at: Timestamp) {
    Arc::make_mut(&mut state.keys).rotation = stage.map(|stage| KeyRotation {
        stage,
        version,
        stage_at,
        failure: None,
    });
}

fn end_sessions_and_joins(state: &mut State) {
    state.tokens.clear();
    Arc::make_mut(&mut state.access)
        .tokens
        .retain(|_, token| token.kind == TokenKind::Token);
}

/// Returns the next stage.
fn complete(
    state: &mut State,
    stamp: EntryStamp,
    stage: &RotationStage,
    touched: &mut TouchedObjects,
) -> Option<RotationStage> {
    let keys = Arc::make_mut(&mut state.keys);
    match stage {
        RotationStage::ClusterKey { offered, .. } => {
            keys.later.extend(*offered);
            keys.current_since = Some(stamp.at);
            // The secrets of join tokens are derived from the key.
            end_sessions_and_joins(state);
            Some(RotationStage::Root)
        }
        RotationStage::Root => Some(RotationStage::Account { is_refused: false }),
        RotationStage::Account { .. } => {
            let routing = Arc::make_mut(&mut state.routing);
            keys.had_local_root |= routing.local_root.take().is_some();
            for (host, row) in &mut routing.managed {
                let row = Arc::make_mut(row);
                row.version = stamp.version();
                row.renew_at = Timestamp::EPOCH;
                row.backoff = None;
                row.order = None;
                let former = row.issued.clone().map(|issued| (host.clone(), issued));
                keys.certificates
                    .extend(former.filter(|former| !keys.certificates.contains(former)));
            }
            touched.ingress = true;
            Some(RotationStage::Certificates)
        }
        RotationStage::Certificates => {
            keys.certificates.clear();
            keys.unrevoked
                .retain(|_, expires_at| stamp.at < *expires_at);
            // The backups of the last stage have this time, too.
            keys.finished_at = Some(stamp.at);
            Some(RotationStage::Backups)
        }
        RotationStage::Backups => None,
    }
}

fn replace_store(
    state: &mut State,
    name: &str,
    place: &str,
    key_directory: &str,
    password: &SealedContent,
) -> Result<(), AccessError> {
    let stores = &state.operations().stores;
    let before = stores
        .get(name)
        .filter(|store| {
            store.place() == place && keys::pending(state).contains(&PendingKey::Store(name))
        })
        .cloned()
        .ok_or(AccessError::RotationChanged)?;
    let operations = state.operations_mut();
    operations.retire(before.clone());
    operations.stores.insert(
        name.to_owned(),
        BackupStore {
            key_directory: key_directory.to_owned(),
            password: password.clone(),
            ..before
        },
    );
    Ok(())
}

/// Starts a rotation over before an admin token is removed. The token could read the new keys in a backup.
pub(super) fn note_token_removal(
    state: &mut State,
    id: TokenId,
    stamp: EntryStamp,
    touched: &mut TouchedObjects,
) {
    let is_admin = (state.access.tokens.get(&id))
        .is_some_and(|token| token.kind == TokenKind::Token && token.role == AccessRole::Admin);
    if is_admin && state.keys.rotation.is_some() {
        enter(state, Some(FIRST_STAGE), stamp.version(), stamp.at);
        touched.orders = true;
    }
}

/// Follows the removal or the demotion of a node. A rotation starts over if the node may have a key of it.
pub(crate) fn note_departure(state: &mut State, node: &Node, version: Version, at: Timestamp) {
    if !replay::notes_departures_for_keys(state) {
        return;
    }
    let is_manager = node.raft_id.is_some();
    let was_away = match state.keys.stage() {
        None | Some(RotationStage::ClusterKey { .. }) => true,
        Some(RotationStage::Root) => {
            node.certificate.as_ref().map(|own| own.root)
                != state.authority().map(|authority| authority.root.digest)
        }
        Some(
            RotationStage::Account { .. } | RotationStage::Certificates | RotationStage::Backups,
        ) => false,
    };
    if state.keys.rotation.is_some() && (is_manager || !was_away) {
        enter(state, Some(FIRST_STAGE), version, at);
    }
    if is_manager {
        // A session without a token is named USER@HOST. One whose host is in doubt ends, too.
        let suffix = |node: &Node| Some(format!("@{}", node.description.as_ref()?.hostname));
        let others: Vec<_> = state
            .managers()
            .filter_map(suffix)
            .filter(|other| Some(other) != suffix(node).as_ref())
            .collect();
        Arc::make_mut(&mut state.access).tokens.retain(|_, token| {
            token.kind == TokenKind::Token
                || token.parent.is_some()
                || others
                    .iter()
                    .any(|other| token.name.split(' ').any(|word| word.ends_with(other)))
        });
    }
}
