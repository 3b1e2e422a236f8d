//! Repeats calls that this host's manager rejected because it was stopping, until its successor
//! serves them. This happens during `muster recover` and while the node's role changes. Only
//! rejections that the daemon marks as untouched are repeated.
//!
//! Also repeats a call that lacks only the user's consent, once the user has given it.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Full};
use muster_proto::metadata::{
    ACCEPT_METADATA, NEEDS_CONSENT_METADATA, NEXT_MANAGER_METADATA, UNTOUCHED_METADATA,
};
use muster_types::consent::LossKinds;
use tokio::time::Instant;
use tonic::{Status, body::Body};
use tower::{Service, ServiceExt};

use super::consent::{Consent, ConsentReply, DECLINED};

/// Maximum time for repeated attempts. A manager takes a second or two to start with a large state.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Clone, Debug)]
pub struct RetryingChannel {
    pub(super) transport: super::Transport,
    pub(super) consent: Consent,
}

impl Service<http::Request<Body>> for RetryingChannel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        // Each attempt waits for the channel itself.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let Self { transport, consent } = self.clone();
        Box::pin(async move {
            let (parts, body) = request.into_parts();
            // Requests are small and already in memory.
            let body = match body.collect().await {
                Ok(body) => body.to_bytes(),
                Err(status) => return Ok(status.into_http()),
            };
            let give_up = Instant::now() + RETRY_TIMEOUT;
            loop {
                let mut again =
                    http::Request::from_parts(parts.clone(), Body::new(Full::new(body.clone())));
                let accepted = consent.accepted();
                if !accepted.0.is_empty()
                    && let Ok(kinds) = accepted.to_string().parse()
                {
                    again.headers_mut().insert(ACCEPT_METADATA, kinds);
                }
                let response = transport.clone().oneshot(again).await?;
                if let Some((rejection, kinds)) = missing_consent(response.headers()) {
                    match consent.prompt(rejection.message(), kinds, &accepted).await {
                        ConsentReply::Given => continue,
                        ConsentReply::Declined => {
                            return Ok(Status::failed_precondition(DECLINED).into_http());
                        }
                        ConsentReply::Missing => return Ok(response),
                    }
                }
                let marks = [UNTOUCHED_METADATA, NEXT_MANAGER_METADATA];
                let may_repeat = marks
                    .iter()
                    .all(|mark| response.headers().contains_key(*mark));
                if !may_repeat || Instant::now() >= give_up {
                    return Ok(response);
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
        })
    }
}

fn missing_consent(headers: &http::HeaderMap) -> Option<(Status, LossKinds)> {
    let kinds = LossKinds::parse(headers.get(NEEDS_CONSENT_METADATA)?.to_str().ok()?);
    Some((Status::from_header_map(headers)?, kinds))
}
