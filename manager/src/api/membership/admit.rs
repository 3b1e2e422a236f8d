//! Admission of a host with a token.

use std::net::IpAddr;

use muster_core::{command::Command, rejection::Rejection, state::State};
use muster_proto::v1;
use muster_raft::platform::Platform;
use muster_types::{
    node::NodeSpec,
    time::Timestamp,
    trust::{Digest, Token},
};
use tonic::Status;

use super::Membership;
use crate::{
    membership::{join_request::ValidatedJoin, reachability},
    status,
};

impl Membership {
    pub(super) async fn admit(
        &self,
        request: v1::JoinRequest,
        from: Option<IpAddr>,
    ) -> Result<v1::Grant, Status> {
        let attempts = &self.handle.attempts;
        attempts.check(from)?;
        let validated = ValidatedJoin::read(request, &self.handle.config.advertise_addr)?;
        self.up_to_date().await.map_err(status::untouched)?;
        let token = self
            .handle
            .replica
            .read(|state| find(state, &validated).cloned());
        let Some(token) = token else {
            attempts.failed(from);
            return Err(status::rejected(&Rejection::TokenUnknown));
        };
        let Platform { clock, network, .. } = &self.handle.platform;
        let key = muster_ca::digest_of(&validated.public_key);
        let now = clock.now();
        self.handle
            .replica
            .read(|state| check(state, &validated, key, &token, now))?;
        reachability::check(&**network, &validated.address, &validated.probe)
            .await
            .map_err(|why| {
                Status::failed_precondition(format!(
                    "{} cannot be reached from this manager ({why}); name one that others reach \
                     with --advertise-addr",
                    validated.address
                ))
            })?;
        let prepared = self.prepare(token.role, validated.public_key)?;
        let command = Command::AdmitNode {
            id: validated.id,
            spec: NodeSpec {
                role: token.role,
                availability: validated.availability,
                ..NodeSpec::default()
            },
            address: validated.address,
            token: token.id,
            certificate: prepared.record.clone(),
            log_format: validated.log_format,
        };
        self.propose(command).await?;
        tracing::info!(node = %validated.id, hostname = validated.hostname, role = %token.role, "a node has joined");
        self.grant(validated.id, &prepared)
    }
}

/// Returns the token with this secret. All tokens are compared, and each comparison takes the same
/// time, so the duration reveals nothing.
fn find<'a>(state: &'a State, validated: &ValidatedJoin) -> Option<&'a Token> {
    let secret = validated.secret?;
    state.tokens().values().fold(None, |found, token| {
        if secret.has_hash(&token.hash) {
            Some(token)
        } else {
            found
        }
    })
}

/// Makes the checks of [`muster_core::apply`] before the host is called back and a certificate is
/// signed, and also the checks that `apply` cannot make.
fn check(
    state: &State,
    validated: &ValidatedJoin,
    key: Digest,
    token: &Token,
    now: Timestamp,
) -> Result<(), Status> {
    let reject = |why: Rejection| Err(status::rejected(&why));
    if state.was_removed(validated.id) {
        return reject(Rejection::NodeRemoved(validated.id));
    }
    let uses = state.log_format();
    if validated.log_format < uses {
        return reject(Rejection::ReadsOlderLog {
            reads: validated.log_format,
            uses,
        });
    }
    if let Some(node) = state.node(validated.id) {
        if node.certificate.as_ref().is_none_or(|held| held.key != key) {
            return reject(Rejection::OtherKey(validated.id));
        }
        // The key proves nothing, because it is public. A host that repeats a join must have a
        // token for the same role. A spent token suffices only until the node has begun its first
        // session.
        let begun = node.description.is_some();
        if node.spec.role == token.role
            && node.address == validated.address
            && !(begun && token.is_spent(now))
        {
            return Ok(());
        }
        return reject(Rejection::NodeExists(validated.id));
    }
    // A manager that is down would take it for a forgery, and could not follow it if it became the leader.
    if muster_core::cluster::keys::trusts_exposed_root(state) {
        return Err(Status::failed_precondition(
            "no node can join before the CA is replaced; finish `muster cluster rotate-keys` first",
        ));
    }
    if token.is_spent(now) {
        let Token { role, .. } = *token;
        return reject(match token.uses_left {
            Some(0) => Rejection::TokenUsedUp { role },
            Some(_) | None => Rejection::TokenExpired { role },
        });
    }
    match state.nodes().find(|node| node.address == validated.address) {
        Some(other) => reject(Rejection::AddressTaken {
            address: validated.address.clone(),
            node: other.id,
        }),
        None => Ok(()),
    }
}
