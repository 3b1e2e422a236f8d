//! Join tokens, and the rotation of the root certificate.

use std::time::Duration;

use muster_core::{
    command::{Command, OtherTokens},
    rejection::Rejection,
    state::State,
};
use muster_proto::{join_token::JoinToken, v1};
use muster_raft::names::NodeNames;
use muster_types::{node::Role, time::Timestamp, trust::Token};
use tonic::Status;

use super::ClusterApi;
use crate::{
    api::handling::request::{Repetition, RequestContext},
    bootstrap, status,
};

const TTL_MIN: Duration = Duration::from_secs(1);
/// Maximum lifetime of a token: a year. Use the standing token for longer periods.
const TTL_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Kind of token that is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TokenKind {
    /// The existing standing token, or a first one.
    Standing,
    /// A new standing token that replaces all tokens of the role.
    Rotated,
    /// An additional token that expires.
    Temporary {
        ttl: Option<Duration>,
        uses: Option<u32>,
    },
}

impl ClusterApi {
    pub(in crate::api) async fn join_token(
        &self,
        context: RequestContext,
        request: v1::GetJoinTokenRequest,
    ) -> Result<v1::GetJoinTokenResponse, Status> {
        let role = match v1::Role::try_from(request.role).unwrap_or(v1::Role::Unspecified) {
            v1::Role::Unspecified => {
                return Err(Status::invalid_argument(
                    "no role was named; request a token of a worker or of a manager",
                ));
            }
            v1::Role::Worker => Role::Worker,
            v1::Role::Manager => Role::Manager,
        };
        let kind = kind(&request)?;
        self.handle.up_to_date().await?;
        if let Repetition::New(held) = self
            .handle
            .inspect(context.first(), |state| Ok(standing(state, role)))?
            && (kind != TokenKind::Standing || held.is_none())
        {
            let token = self.make(context, role, kind);
            let others = if kind == TokenKind::Rotated {
                OtherTokens::Voided
            } else {
                OtherTokens::Kept
            };
            self.handle
                .propose(context.first(), Command::CreateToken { token, others })
                .await?;
        }
        self.handle.replica.read(|state| {
            // Another request may have voided the token in the meantime.
            let token = state
                .tokens()
                .get(&context.token())
                .cloned()
                .or_else(|| standing(state, role));
            let token = token.ok_or_else(|| status::rejected(&Rejection::TokenUnknown))?;
            self.show(state, &token)
        })
    }

    fn make(&self, context: RequestContext, role: Role, kind: TokenKind) -> Token {
        let key = &self.handle.config.cluster_key;
        let now = self.handle.platform.clock.now();
        let standing = bootstrap::standing_token(key, context.token(), role, now);
        match kind {
            TokenKind::Standing | TokenKind::Rotated => standing,
            TokenKind::Temporary { ttl, uses } => Token {
                expires_at: ttl.map(|ttl| now + ttl),
                uses_left: uses,
                ..standing
            },
        }
    }

    fn show(&self, state: &State, token: &Token) -> Result<v1::GetJoinTokenResponse, Status> {
        let authority = state
            .authority()
            .ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
        let secret = self.handle.config.cluster_key.join_secret(token.id);
        Ok(v1::GetJoinTokenResponse {
            token: JoinToken {
                ca: authority.root.digest,
                secret,
            }
            .to_string(),
            expires_at: token.expires_at.map(Timestamp::millis),
            uses_left: token.uses_left,
            managers: state
                .managers()
                .map(|manager| manager.address.clone())
                .collect(),
        })
    }

    pub(in crate::api) async fn rotate_ca(
        &self,
        context: RequestContext,
        request: v1::RotateCaRequest,
    ) -> Result<v1::RotateCaResponse, Status> {
        self.handle.up_to_date().await?;
        if request.begin
            && let Repetition::New((cluster, present)) =
                self.handle.inspect(context.first(), |state| {
                    let cluster = state.cluster().zip(state.authority());
                    cluster
                        .map(|(cluster, present)| (cluster.id, present.clone()))
                        .ok_or_else(|| status::rejected(&Rejection::NoCluster))
                })?
        {
            let now = self.handle.platform.clock.now();
            let authority =
                bootstrap::succeed(&present, &self.handle.config.cluster_key, cluster, now);
            let authority = authority.map_err(|error| status::unsigned(&error))?;
            self.handle
                .propose(context.first(), Command::RotateRoot { authority })
                .await?;
        }
        self.handle.replica.read(progress)
    }
}

fn kind(request: &v1::GetJoinTokenRequest) -> Result<TokenKind, Status> {
    let ttl = request.ttl_ms.map(Duration::from_millis);
    match (request.rotate, ttl, request.uses) {
        (false, None, None) => Ok(TokenKind::Standing),
        (true, None, None) => Ok(TokenKind::Rotated),
        (true, ..) => Err(Status::invalid_argument(
            "--rotate makes a new standing token, which does not expire; leave out --ttl and --uses, or --rotate",
        )),
        (false, Some(ttl), _) if !(TTL_MIN..=TTL_MAX).contains(&ttl) => {
            Err(Status::invalid_argument(
                "a token lasts between a second and a year; request a time between them",
            ))
        }
        (false, _, Some(uses)) if !(1..=Token::USES_MAX).contains(&uses) => {
            Err(Status::invalid_argument(format!(
                "a token is good for 1 to {} joins; request a number between them, or the standing token",
                Token::USES_MAX
            )))
        }
        (false, ttl, uses) => Ok(TokenKind::Temporary { ttl, uses }),
    }
}

/// Returns the newest standing token. An earlier one may remain until a rotation under way has
/// voided it.
fn standing(state: &State, role: Role) -> Option<Token> {
    let standing = state
        .tokens()
        .values()
        .filter(|token| token.role == role && token.is_standing());
    standing
        .max_by_key(|token| (token.created_at, token.id))
        .cloned()
}

/// Returns the progress of the rotation.
fn progress(state: &State) -> Result<v1::RotateCaResponse, Status> {
    let authority = state
        .authority()
        .ok_or_else(|| status::rejected(&Rejection::NoCluster))?;
    let behind = state
        .nodes()
        .filter(|node| !node.has_shown(authority.root.digest));
    let rotating = authority.previous.is_some();
    let names = NodeNames::new(state);
    Ok(v1::RotateCaResponse {
        rotating,
        root_digest: authority.root.digest.to_string(),
        previous_digest: authority
            .previous
            .as_ref()
            .map(|root| root.digest.to_string()),
        waiting_for: behind
            .filter(|_| rotating)
            .map(|node| names.of(node))
            .collect(),
        nodes: u32::try_from(state.nodes().count()).unwrap_or(u32::MAX),
        roots_pem: authority
            .roots()
            .map(|root| root.certificate_pem.clone())
            .collect(),
    })
}
