//! Asks a service whether a request may pass. Only a status of 2xx lets it, and the client gets any other response.

use std::time::Duration;

use futures_util::FutureExt;
use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, StatusCode,
    body::Incoming,
    header::{self, HeaderName},
};
use muster_types::{id::ServiceId, route::options::ForwardAuth};
use tokio::time::timeout;

use super::{
    exchange::{Exchange, ResponseContent},
    forward, headers,
    index::IndexedRule,
    own_response::{OwnResponse, text},
    request_body::RequestBody,
};

const TIMEOUT: Duration = Duration::from_secs(10);
/// A longer body of a success costs its connection.
const DISCARDED_BYTES_MAX: usize = 16 << 10;

fn question(auth: &ForwardAuth, request: &Request<Incoming>) -> Option<Request<RequestBody>> {
    let mut question = Request::get(&auth.path).body(RequestBody::default()).ok()?;
    let fields = question.headers_mut();
    fields.clone_from(request.headers());
    headers::remove_hop_by_hop(fields);
    fields.remove(header::CONTENT_LENGTH);
    // Some services prefer these to the headers below.
    headers::remove_if(fields, |name| {
        name.replace('_', "-").starts_with("x-original-")
    });
    // The service decides by the host, and a CDN passes on the header of its client.
    fields.insert(
        "x-forwarded-host",
        request.headers().get(header::HOST)?.clone(),
    );
    headers::set(fields, "x-forwarded-method", request.method().as_str());
    headers::set(
        fields,
        "x-forwarded-uri",
        request.uri().path_and_query()?.as_str(),
    );
    Some(question)
}

pub(super) async fn check(
    exchange: &mut Exchange,
    auth: &ForwardAuth,
    service: Option<ServiceId>,
    request: &mut Request<Incoming>,
) -> Result<(), OwnResponse> {
    let question = question(auth, request);
    let asked = async {
        let rule = IndexedRule::plain(service?, auth.port);
        timeout(TIMEOUT, forward::send(exchange, &rule, question?, None))
            .await
            .ok()
    };
    let response = asked.await.map(hyper::Response::into_parts);
    // The request has reached neither version of its own service.
    exchange.task = None;
    let Some((head, ResponseContent::Forwarded(body, mut upstream))) = response else {
        let why = exchange.cause.as_deref().unwrap_or("no response in time");
        exchange.cause = Some(format!("forward authentication by {}: {why}", auth.service));
        return Err(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "the authentication service does not respond\n",
        )
        .into());
    };
    if !head.status.is_success() {
        if request.method() == hyper::Method::HEAD {
            return Err(hyper::Response::from_parts(
                head,
                ResponseContent::Own(bytes::Bytes::new()),
            )
            .into());
        }
        return Err(
            hyper::Response::from_parts(head, ResponseContent::Forwarded(body, upstream)).into(),
        );
    }
    let rest = Limited::new(body, DISCARDED_BYTES_MAX).collect();
    if matches!(upstream.link.wait(rest).now_or_never(), Some(Ok(_))) {
        drop(exchange.client.shared.router.pool.put(upstream.link));
    }
    for name in &auth.headers {
        headers::remove_spellings(request.headers_mut(), name);
    }
    let is_copied = |name: &HeaderName| auth.headers.iter().any(|own| own == name.as_str());
    for (name, value) in head.headers.iter().filter(|(name, _)| is_copied(name)) {
        request.headers_mut().append(name, value.clone());
    }
    Ok(())
}
