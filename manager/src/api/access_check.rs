//! Enforces the role and the stacks of a token, and audits the calls of all users.
//!
//! It wraps each service for users on the manager that serves the call, so a forwarded call is judged by the leader's
//! state. [`requests`] checks the first message of a call, and [`responses`] removes what the token may not see. A
//! change of services or stacks is only screened here. [`muster_core::admission`] judges it once it is complete.

mod frames;
mod objects;
mod requests;
mod responses;
mod sentences;

use std::{
    convert::Infallible,
    ops::ControlFlow,
    sync::Arc,
    task::{Context, Poll},
};

use futures_util::future::BoxFuture;
use muster_proto::{
    metadata::REQUEST_ID_METADATA,
    rejection::RejectionReason,
    rights::{self, CallEffect, Right},
};
use muster_raft::replica::current_call;
use muster_types::{
    access::{AccessRole, AccessToken, TokenKind},
    audit::{AuditResult, AuditedCall},
};
use tonic::{Code, Status, body::Body, server::NamedService};
use tower::{Service, ServiceExt, util::BoxCloneSyncService};

use self::{objects::RequestCheck, requests::CheckedRequest};
use super::{
    audit::Auditor,
    authorization::{Caller, CallerName},
    forward::PassedOn,
};
use crate::{handle::access::valid_token, status};

type BoxedService = BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

#[derive(Clone, Debug)]
pub struct AccessChecked<S> {
    auditor: Arc<Auditor>,
    inner: S,
}

impl<S: NamedService> NamedService for AccessChecked<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: PassedOn> PassedOn for AccessChecked<S> {
    const REQUEST_BYTES_MAX: usize = S::REQUEST_BYTES_MAX;
}

impl<S> Service<http::Request<Body>> for AccessChecked<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>, Error = Infallible>
        + Clone
        + Send
        + Sync
        + 'static,
    S::Future: Send,
{
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let has_token = matches!(request.extensions().get(), Some(Caller::Token(_)));
        let accepted = super::consent::of_headers(request.headers());
        // The authorization table keeps tokens from the RPCs that have no row.
        let call: Self::Future = match rights::of_path(request.uri().path())
            .filter(|right| has_token || right.effect != CallEffect::Read)
        {
            Some(right) => Arc::clone(&self.auditor).serve(
                right,
                request,
                BoxedService::new(self.inner.clone()),
            ),
            None => Box::pin(self.inner.clone().oneshot(request)),
        };
        Box::pin(super::consent::scope(accepted, call))
    }
}

impl Auditor {
    pub fn check_access<S>(self: &Arc<Self>, inner: S) -> AccessChecked<S> {
        AccessChecked {
            auditor: Arc::clone(self),
            inner,
        }
    }

    fn serve(
        self: Arc<Self>,
        mut right: Right,
        request: http::Request<Body>,
        inner: BoxedService,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
        Box::pin(async move {
            let mut call = self.handle.new_call("", right.action);
            let request = match self.admit(&mut right, request, &mut call).await {
                Ok(ControlFlow::Continue(request)) => request,
                Ok(ControlFlow::Break(response)) => return Ok(response),
                Err(rejection) => {
                    if rejection.code() == Code::PermissionDenied {
                        self.deny(call, rejection.message()).await;
                    }
                    return Ok(rejection.into_http());
                }
            };
            let has_token = request.extensions().get::<AccessToken>().is_some();
            let token = request
                .extensions()
                .get::<AccessToken>()
                .filter(|token| token.role < AccessRole::Admin)
                .cloned();
            if right.effect == CallEffect::Direct {
                self.record(call.clone()).await;
            }
            let (Ok(response), has_proposed) =
                current_call::scope(call.clone(), token.clone(), inner.oneshot(request)).await;
            // The status is among the headers only if the call has failed.
            if let Some(failure) = Status::from_header_map(response.headers()) {
                if right.effect == CallEffect::Direct {
                    // The log would take the id of the first record for a repetition.
                    call.id = self.handle.new_call("", right.action).id;
                }
                // The client repeats a call that has found no leader, or that waits for tasks. A message can quote a
                // value.
                if failure.code() == Code::PermissionDenied && token.is_some() {
                    self.deny(call, failure.message()).await;
                } else if (has_token || right.effect == CallEffect::Direct)
                    && right.effect != CallEffect::Read
                    && !has_proposed
                    && failure.code() != Code::Unavailable
                    && RejectionReason::of(&failure) != Some(RejectionReason::TasksStopping)
                {
                    self.record(AuditedCall {
                        result: AuditResult::Failed,
                        ..call
                    })
                    .await;
                }
                return Ok(token.map_or(response, |token| {
                    responses::filter_error(&failure, &token, &self.handle.replica).into_http()
                }));
            }
            if right.effect == CallEffect::Change && !has_proposed {
                self.record(call).await;
            }
            let Some(token) = token else {
                return Ok(response);
            };
            let replica = self.handle.replica.clone();
            Ok(response.map(|body| {
                frames::map(body, move |message| {
                    responses::filter(right.rpc, message, &token, &replica)
                })
            }))
        })
    }

    /// Describes the call, and returns the request as its handler may see it, or the response to a repetition.
    async fn admit(
        &self,
        right: &mut Right,
        request: http::Request<Body>,
        call: &mut AuditedCall,
    ) -> Result<ControlFlow<http::Response<Body>, http::Request<Body>>, Status> {
        let (mut parts, body) = request.into_parts();
        let (message, rest) = frames::first(body).await?;
        let name = parts
            .extensions
            .get()
            .map(|CallerName(name)| name.clone())
            .unwrap_or_default();
        let caller = parts.extensions.get::<Caller>().copied();
        let replica = &self.handle.replica;
        let mut token = None;
        if let Some(Caller::Token(id)) = caller {
            // A manager that is cut off does not know of removed tokens.
            if replica.leading().is_some() || !self.handle.knows_leader() {
                match replica.barrier().await {
                    Ok(()) | Err(muster_raft::replica::ProposeError::NotLeader { .. }) => {}
                    Err(error) => return Err(status::unproposed(&error)),
                }
            }
            let now = self.handle.platform.clock.now();
            let known = replica.read(|state| valid_token(state, id, now).cloned())?;
            self.handle.note_use(&known);
            call.from = if known.kind == TokenKind::Token {
                name
            } else {
                format!("{name} (dashboard)")
            };
            call.by.clone_from(&known.name);
            token = Some(known);
        } else if let Some(Caller::Manager(node)) = caller {
            call.by = self.handle.user_on(node, "");
        } else {
            // The name is empty if the caller's user could not be determined.
            call.by = if name.is_empty() {
                super::audit::UNKNOWN_CALLER.to_owned()
            } else {
                name
            };
        }
        let id = parts
            .headers
            .get(REQUEST_ID_METADATA)
            .and_then(|id| id.to_str().ok()?.parse().ok());
        let checked = replica.read(|state| {
            let first = id.and_then(|id| state.first_outcome(id));
            let is_repeated = first.is_some();
            let mut check = RequestCheck::new(state, token.as_ref(), right, call);
            let checked = requests::check(&mut check, message, first);
            if is_repeated && right.effect == CallEffect::Change {
                // The first attempt has the record. A further command carries its own.
                right.effect = CallEffect::Read;
            }
            checked
        })?;
        if let Some(token) = token {
            parts.extensions.insert(token);
        }
        Ok(match checked {
            CheckedRequest::Passed(message) => {
                let body = frames::prepend(&message, rest);
                ControlFlow::Continue(http::Request::from_parts(parts, body))
            }
            CheckedRequest::Repeated(message) => ControlFlow::Break(frames::response(&message)),
        })
    }
}
