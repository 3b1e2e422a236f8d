//! Commands about join tokens, the root certificate, and the key that unlocks managers.

use muster_types::{
    file::SealedContent,
    id::TokenId,
    node::Role,
    trust::{CertificateAuthority, Token},
    version::Version,
};

use super::{EntryStamp, TouchedObjects};
use crate::{command::OtherTokens, rejection::Rejection, state::State};

/// Maximum number of join tokens for both roles together. Spent tokens are dropped before the
/// count.
const TOKENS_MAX: usize = 128;

pub(super) fn create_token(
    state: &mut State,
    stamp: EntryStamp,
    token: &Token,
    others: OtherTokens,
) -> Result<Version, Rejection> {
    let keeps = |held: &Token| match others {
        OtherTokens::Kept => !held.is_spent(stamp.at),
        OtherTokens::Voided => held.role != token.role && !held.is_spent(stamp.at),
    };
    let kept = state.tokens.values().filter(|held| keeps(held)).count();
    if kept >= TOKENS_MAX {
        return Err(Rejection::TooManyTokens(kept));
    }
    state.tokens.retain(|_, held| keeps(held));
    state.tokens.insert(token.id, token.clone());
    Ok(stamp.version())
}

pub(super) fn set_unlock_key(
    state: &mut State,
    stamp: EntryStamp,
    key: Option<&SealedContent>,
) -> Result<Version, Rejection> {
    let cluster = state.cluster.as_mut().ok_or(Rejection::NoCluster)?;
    if cluster.unlock_key.as_ref() != key {
        cluster.unlock_key = key.cloned();
        cluster.version = stamp.version();
    }
    Ok(cluster.version)
}

/// Uses up one join of the token and returns the role that the host gets.
pub(super) fn redeem(state: &mut State, stamp: EntryStamp, id: TokenId) -> Result<Role, Rejection> {
    let token = state.tokens.get_mut(&id).ok_or(Rejection::TokenUnknown)?;
    let role = token.role;
    if token.expires_at.is_some_and(|end| end <= stamp.at) {
        return Err(Rejection::TokenExpired { role });
    }
    token.uses_left = match token.uses_left {
        Some(0) => return Err(Rejection::TokenUsedUp { role }),
        Some(left) => Some(left - 1),
        None => None,
    };
    Ok(role)
}

/// Starts to replace the root certificate. The current root becomes the previous one, whatever
/// `next` says. Tokens contain the digest of a root, so the existing ones are voided.
pub(super) fn rotate_root(
    state: &mut State,
    stamp: EntryStamp,
    next: &CertificateAuthority,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let present = state.authority.as_ref().ok_or(Rejection::NoCluster)?;
    if present.previous.is_some() {
        return Err(Rejection::RotationUnderWay);
    }
    let previous = Some(present.root.clone());
    state.authority = Some(CertificateAuthority {
        previous,
        ..next.clone()
    });
    state.tokens.clear();
    touched.orders = true;
    Ok(stamp.version())
}

pub(super) fn finish_rotation(
    state: &mut State,
    stamp: EntryStamp,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let root = state
        .authority
        .as_ref()
        .ok_or(Rejection::NoCluster)?
        .root
        .digest;
    if let Some(behind) = state.nodes().find(|node| !node.has_shown(root)) {
        return Err(Rejection::NotCertified(behind.id));
    }
    if let Some(authority) = state.authority.as_mut() {
        authority.previous = None;
        authority.crossed_pem = None;
        touched.orders = true;
    }
    Ok(stamp.version())
}
