//! Asks a service whether a request may pass. Only a status of 2xx lets it, and the client gets any other response.
//!
//! The client also gets the cookies of a 2xx, because a service renews its session with them.

use std::time::Duration;

use futures_util::FutureExt;
use http_body_util::{BodyExt, Limited};
use hyper::{
    HeaderMap, Request, StatusCode,
    body::Incoming,
    header::{self, HeaderName, HeaderValue},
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
    let cookies = head.headers.get_all(header::SET_COOKIE);
    exchange.auth_cookies.extend(cookies.iter().cloned());
    for name in &auth.headers {
        headers::remove_spellings(request.headers_mut(), name);
    }
    let is_copied = |name: &HeaderName| auth.headers.iter().any(|own| own == name.as_str());
    for (name, value) in head.headers.iter().filter(|(name, _)| is_copied(name)) {
        request.headers_mut().append(name, value.clone());
    }
    Ok(())
}

/// Adds the cookies of the authentication services to the headers of the client's response.
pub(super) fn add_cookies(cookies: &[HeaderValue], fields: &mut HeaderMap) {
    if cookies.is_empty() {
        return;
    }
    // Of two cookies with one name, a browser keeps the later. That must be the task's, which may end the session.
    let task_cookies: Vec<_> = fields.get_all(header::SET_COOKIE).iter().cloned().collect();
    fields.remove(header::SET_COOKIE);
    for cookie in cookies.iter().chain(&task_cookies) {
        fields.append(header::SET_COOKIE, cookie.clone());
    }
    // The task does not know that its response carries a session, so it may have allowed shared caches.
    fields.append(header::CACHE_CONTROL, HeaderValue::from_static("private"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cookies_of_the_task_come_last_and_only_a_session_makes_a_response_private() {
        let mut fields = HeaderMap::new();
        fields.insert(header::SET_COOKIE, HeaderValue::from_static("session="));
        add_cookies(&[], &mut fields);
        assert_eq!(fields.len(), 1);

        add_cookies(&[HeaderValue::from_static("session=new")], &mut fields);
        let cookies: Vec<_> = fields.get_all(header::SET_COOKIE).iter().collect();
        assert_eq!(cookies, ["session=new", "session="]);
        assert_eq!(fields[header::CACHE_CONTROL], "private");
    }
}
