//! The Access service: tokens, sessions of browsers, grants and webhooks.

mod key_recipients;
mod keys;
mod settings;
mod webhooks;

use std::{sync::Arc, time::Duration};

use muster_core::{
    command::{AccessCommand, Command},
    rejection::{AccessError, Rejection},
    state::State,
};
use muster_proto::v1::{
    self,
    access_server::{self, AccessServer},
};
use muster_types::{
    access::{self, AccessRole, AccessToken, EVERY_STACK, Grant, LOGIN_VALIDITY, TokenKind},
    id::TokenId,
    lock::MutexExt,
    name::{NAME_BYTES_MAX, check_name, is_valid_name},
    parse,
    time::{DURATION_MAX, Timestamp},
};
use tonic::{Request, Response, Status};

use crate::{
    api::{
        RpcResult,
        audit::UNKNOWN_CALLER,
        authorization::CallerName,
        exposed_secrets::ExposedSecrets,
        forward::PassedOn,
        handling::request::{Repetition, RequestContext},
        routes::RoutesApi,
        volumes::stores::BackupStores,
    },
    handle::Handle,
    status,
};

/// Maximum number of stacks of one token or webhook.
const STACKS_MAX: usize = 100;

impl PassedOn for AccessServer<AccessApi> {
    const REQUEST_BYTES_MAX: usize = 64 << 10;
}

impl Handle {
    #[must_use]
    pub fn access(&self) -> AccessServer<AccessApi> {
        AccessServer::new(AccessApi::new(&Arc::new(self.clone())))
    }
}

fn invalid(error: impl std::error::Error) -> Status {
    status::malformed(&error)
}

fn check_stack(name: &str) -> Result<(), Status> {
    if is_valid_name(name) && name.len() <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "{} is not the name of a stack; write one as in `muster stack ls`",
        parse::QuotedInput(name)
    )))
}

/// Returns the calling token if it is of this kind. A repeated call finds its login code as a session.
fn calling<T>(request: &Request<T>, kind: TokenKind) -> Result<&AccessToken, Status> {
    let token = request
        .extensions()
        .get::<AccessToken>()
        .filter(|token| token.kind >= kind);
    token.ok_or_else(|| {
        Status::failed_precondition(
            "this call is for the dashboard; open it with `muster dashboard`",
        )
    })
}

/// Returns the caller's name, role and stacks.
fn caller<T>(request: &Request<T>) -> (String, AccessRole, Vec<String>) {
    match (
        request.extensions().get::<AccessToken>(),
        request.extensions().get::<CallerName>(),
    ) {
        (Some(token), _) => (
            token.name.clone(),
            token.role,
            token.stacks.iter().cloned().collect(),
        ),
        (None, name) => (
            name.map_or(UNKNOWN_CALLER, |name| &name.0).to_owned(),
            AccessRole::Admin,
            Vec::new(),
        ),
    }
}

/// Serves the calls about tokens, grants, webhooks and the rotation of keys.
#[derive(Debug)]
pub struct AccessApi {
    handle: Arc<Handle>,
    exposed_secrets: ExposedSecrets,
    routes: RoutesApi,
    stores: BackupStores,
}

impl AccessApi {
    pub(super) fn new(handle: &Arc<Handle>) -> Self {
        Self {
            handle: Arc::clone(handle),
            exposed_secrets: ExposedSecrets::new(handle),
            routes: RoutesApi::new(handle),
            stores: BackupStores::new(handle),
        }
    }

    async fn change_access(
        &self,
        context: RequestContext,
        command: AccessCommand,
    ) -> RpcResult<v1::AccessChanged> {
        let command = Command::from(command);
        self.handle.propose(context.first(), command).await?;
        Ok(Response::new(v1::AccessChanged {}))
    }

    /// The request has the name of a token, or an id.
    async fn change_token(
        &self,
        request: Request<v1::AccessObjectName>,
        command: fn(TokenId) -> AccessCommand,
    ) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        let name = request.into_inner().name;
        self.handle.up_to_date().await?;
        let find = |state: &State| {
            let is_named = |token: &&AccessToken| {
                token.kind == TokenKind::Token && token.name == name || name.parse() == Ok(token.id)
            };
            let token = state.access().tokens.values().find(is_named);
            token
                .map(|token| token.id)
                .ok_or_else(|| status::rejected(&AccessError::NoToken(name.clone()).into()))
        };
        match self.handle.inspect(context.first(), find)? {
            Repetition::New(id) => self.change_access(context, command(id)).await,
            Repetition::Done(_) => Ok(Response::new(v1::AccessChanged {})),
        }
    }

    async fn new_token(
        &self,
        context: RequestContext,
        (name, role, stacks): (String, AccessRole, Vec<String>),
        hash: &str,
        ttl: Option<Duration>,
    ) -> Result<Box<AccessToken>, Status> {
        self.handle.up_to_date().await?;
        let root = self
            .handle
            .replica
            .read(|state| Some(state.authority()?.root.digest));
        let now = self.handle.platform.clock.now();
        Ok(Box::new(AccessToken {
            id: context.token(),
            kind: TokenKind::Token,
            name,
            role,
            stacks: stacks.into_iter().collect(),
            hash: hash.parse().map_err(invalid)?,
            root: root.ok_or_else(|| status::rejected(&Rejection::NoCluster))?,
            parent: None,
            created_at: now,
            expires_at: ttl.map(|ttl| now + ttl),
            created_by: None,
            used_at: None,
            session_length: None,
        }))
    }
}

#[tonic::async_trait]
impl access_server::Access for AccessApi {
    async fn get_access(
        &self,
        request: Request<v1::GetAccessRequest>,
    ) -> RpcResult<v1::GetAccessResponse> {
        let (caller, role, stacks) = caller(&request);
        let expires_at = request
            .extensions()
            .get::<AccessToken>()
            .and_then(|token| token.expires_at);
        self.handle
            .read(|state| v1::GetAccessResponse {
                caller,
                role: v1::AccessRole::from(role).into(),
                stacks,
                settings: Some(settings::show(&state.access().settings, role)),
                dashboard_url: muster_core::cluster::access::dashboard_url(state)
                    .unwrap_or_default(),
                expires_at: expires_at.map(Timestamp::millis),
            })
            .await
    }

    async fn update_access_settings(
        &self,
        request: Request<v1::AccessSettings>,
    ) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        let change = self.checked_access_change(request).await?;
        self.change_access(context, AccessCommand::Configure(change))
            .await
    }

    async fn create_token(
        &self,
        request: Request<v1::CreateTokenRequest>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        let (creator, ..) = caller(&request);
        let context = self.handle.context(&request)?;
        let request = request.into_inner();
        let role = request.role().try_into().map_err(invalid)?;
        let ttl = request.ttl_ms.map(Duration::from_millis);
        request
            .stacks
            .iter()
            .try_for_each(|stack| check_stack(stack))?;
        for (is_wrong, why) in [
            (
                role == AccessRole::Admin && !request.stacks.is_empty(),
                "an admin has the whole cluster; leave out --stack, or choose the role deployer",
            ),
            (
                request.stacks.len() > STACKS_MAX,
                "a token has at most 100 stacks; leave out --stack for all of them",
            ),
            (
                ttl.is_some_and(|ttl| ttl.is_zero() || ttl > DURATION_MAX),
                "a token expires after up to ten years; leave out --expires for one that does not",
            ),
        ] {
            if is_wrong {
                return Err(Status::invalid_argument(why));
            }
        }
        let name = check_name(&request.name).map_err(invalid)?;
        let mut token = self
            .new_token(context, (name, role, request.stacks), &request.hash, ttl)
            .await?;
        token.created_by = Some(creator);
        let certificate = muster_ca::access::create(&self.handle.config.cluster_key)
            .map_err(|error| Status::internal(error.to_string()))?;
        self.change_access(
            context,
            AccessCommand::CreateToken {
                token,
                certificate: Some(certificate),
            },
        )
        .await?;
        let digest = self.handle.replica.read(|state| {
            Some(
                state
                    .access()
                    .certificates
                    .get(&state.access().tokens.get(&context.token())?.root)?
                    .digest,
            )
        });
        let digest =
            digest.ok_or_else(|| status::rejected(&AccessError::NoToken(request.name).into()))?;
        Ok(Response::new(v1::CreateTokenResponse {
            id: context.token().to_string(),
            certificate_digest: digest.to_string(),
        }))
    }

    async fn list_tokens(
        &self,
        _: Request<v1::ListTokensRequest>,
    ) -> RpcResult<v1::ListTokensResponse> {
        self.handle
            .read(|state| {
                let used_at = self.handle.access.used_at.locked();
                let now = self.handle.platform.clock.now();
                let listed = state
                    .access()
                    .tokens
                    .values()
                    .filter(|token| token.kind == TokenKind::Token || !token.is_expired(now));
                let tokens = listed.map(|token| v1::AccessToken {
                    id: token.id.to_string(),
                    name: token.name.clone(),
                    role: v1::AccessRole::from(token.role).into(),
                    stacks: token.stacks.iter().cloned().collect(),
                    created_at: token.created_at.millis(),
                    expires_at: token.expires_at.map(Timestamp::millis),
                    used_at: used_at
                        .get(&token.id)
                        .copied()
                        .max(token.used_at)
                        .map(Timestamp::millis),
                    created_by: token.created_by.clone(),
                    is_session: token.kind != TokenKind::Token,
                    is_suspended: state.access().suspended.contains(&token.id),
                });
                v1::ListTokensResponse {
                    tokens: tokens.collect(),
                }
            })
            .await
    }

    async fn remove_token(
        &self,
        request: Request<v1::AccessObjectName>,
    ) -> RpcResult<v1::AccessChanged> {
        self.change_token(request, |id| AccessCommand::RemoveToken { id })
            .await
    }

    async fn confirm_token(
        &self,
        request: Request<v1::AccessObjectName>,
    ) -> RpcResult<v1::AccessChanged> {
        self.change_token(request, |id| AccessCommand::ConfirmToken { id })
            .await
    }

    async fn create_login(
        &self,
        request: Request<v1::SecretHash>,
    ) -> RpcResult<v1::CreateTokenResponse> {
        let context = self.handle.context(&request)?;
        let mut token = self
            .new_token(
                context,
                caller(&request),
                &request.get_ref().hash,
                Some(LOGIN_VALIDITY),
            )
            .await?;
        let length = request.get_ref().session_ms.map(Duration::from_millis);
        token.session_length = length
            .map(access::check_session_length)
            .transpose()
            .map_err(invalid)?;
        let max = self
            .handle
            .replica
            .read(|state| state.access().settings.session_max());
        if length > Some(max) {
            return Err(Status::invalid_argument(format!(
                "a session in this cluster lasts at most {}; choose a shorter one",
                muster_types::show::duration(max)
            )));
        }
        token.kind = TokenKind::LoginCode;
        token.parent = request
            .extensions()
            .get::<AccessToken>()
            .map(|parent| parent.id);
        self.change_access(
            context,
            AccessCommand::CreateToken {
                token,
                certificate: None,
            },
        )
        .await?;
        self.handle.replica.read(|state| {
            self.handle
                .access
                .used_at
                .locked()
                .retain(|id, _| state.access().tokens.contains_key(id))
        });
        Ok(Response::new(v1::CreateTokenResponse {
            id: context.token().to_string(),
            certificate_digest: String::new(),
        }))
    }

    async fn open_session(&self, request: Request<v1::SecretHash>) -> RpcResult<v1::AccessChanged> {
        let id = calling(&request, TokenKind::LoginCode)?.id;
        let hash = request.get_ref().hash.parse().map_err(invalid)?;
        self.change_access(
            self.handle.context(&request)?,
            AccessCommand::OpenSession { id, hash },
        )
        .await
    }

    async fn close_session(
        &self,
        request: Request<v1::CloseSessionRequest>,
    ) -> RpcResult<v1::AccessChanged> {
        let id = calling(&request, TokenKind::Session)?.id;
        self.change_access(
            self.handle.context(&request)?,
            AccessCommand::RemoveToken { id },
        )
        .await
    }

    async fn rotate_keys(
        &self,
        request: Request<v1::RotateKeysRequest>,
    ) -> RpcResult<v1::RotateKeysResponse> {
        self.drive_rotation(request).await.map(Response::new)
    }

    async fn list_grants(
        &self,
        request: Request<v1::AccessObjectName>,
    ) -> RpcResult<v1::ListGrantsResponse> {
        let wanted = &request.get_ref().name;
        self.handle
            .read(|state| {
                let stacks = state
                    .access()
                    .grants
                    .iter()
                    .filter(|(stack, _)| wanted.is_empty() || *stack == wanted);
                let grants = stacks.flat_map(|(stack, grants)| {
                    grants.iter().map(|grant| v1::StackGrant {
                        stack: stack.clone(),
                        ..grant.into()
                    })
                });
                v1::ListGrantsResponse {
                    grants: grants.collect(),
                }
            })
            .await
    }

    async fn update_grants(
        &self,
        request: Request<v1::UpdateGrantsRequest>,
    ) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        let v1::UpdateGrantsRequest {
            stack,
            grants,
            revoke,
        } = request.into_inner();
        if stack != EVERY_STACK {
            check_stack(&stack)?;
        }
        let grants = grants
            .into_iter()
            .map(Grant::try_from)
            .collect::<Result<_, _>>()
            .map_err(invalid)?;
        self.change_access(
            context,
            if revoke {
                AccessCommand::Revoke { stack, grants }
            } else {
                AccessCommand::Grant { stack, grants }
            },
        )
        .await
    }

    async fn add_webhook(&self, request: Request<v1::Webhook>) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        self.change_access(context, self.new_webhook(request.into_inner()).await?)
            .await
    }

    async fn mute_webhook(
        &self,
        request: Request<v1::MuteWebhookRequest>,
    ) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        self.change_access(context, self.silence(request.into_inner()).await?)
            .await
    }

    async fn list_webhooks(
        &self,
        _: Request<v1::ListWebhooksRequest>,
    ) -> RpcResult<v1::ListWebhooksResponse> {
        self.handle
            .read(|state| webhooks::list(state, self.handle.platform.clock.now()))
            .await
    }

    async fn remove_webhook(
        &self,
        request: Request<v1::AccessObjectName>,
    ) -> RpcResult<v1::AccessChanged> {
        let name = check_name(&request.get_ref().name).map_err(invalid)?;
        self.change_access(
            self.handle.context(&request)?,
            AccessCommand::RemoveWebhook { name },
        )
        .await
    }

    async fn test_webhook(
        &self,
        request: Request<v1::AccessObjectName>,
    ) -> RpcResult<v1::AccessChanged> {
        let context = self.handle.context(&request)?;
        let name = request.into_inner().name;
        self.change_access(context, self.post_test(name).await?)
            .await
    }
}
