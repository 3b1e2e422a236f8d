//! Checks a request, finds its rule, and passes it through the rule's middlewares.

use std::{borrow::Cow, net::IpAddr, ptr, sync::Arc};

use http_body_util::Either;
use hyper::{
    Method, Request, Response, StatusCode, Uri, Version,
    body::Incoming,
    header::{self, HeaderValue},
};
use muster_types::lock::MutexExt;
use muster_types::route::{BackendProtocol, table::Middleware};

use super::{
    Scheme,
    compression::{self, ClientBody},
    exchange::{Exchange, LoggedHead, ResponseContent},
    forward, forward_auth, headers,
    index::{self, IndexedRule, RouteIndex},
    middleware,
    own_response::{OwnResponse, bad_request, text},
    request_headers::{self, RequestOrigin},
};

const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

pub(super) async fn handle(
    mut exchange: Exchange,
    mut request: Request<Incoming>,
) -> Response<ClientBody> {
    let is_head = request.method() == Method::HEAD;
    let mut encodings = None;
    let mut response = match admit(&mut exchange, &mut request).await {
        Ok(rule) => {
            if !is_head && rule.middlewares.contains(&Middleware::Compress) {
                encodings = Some(compression::accepted(request.headers()));
            }
            forward::to_task(&mut exchange, &rule, request).await
        }
        Err(response) => *response,
    };
    if response.status().as_u16() >= 400
        && let ResponseContent::Own(text) = response.body()
        && !text.is_empty()
    {
        exchange
            .cause
            .get_or_insert_with(|| String::from_utf8_lossy(text.trim_ascii()).into_owned());
    }
    if matches!(response.status().as_u16(), 502..=504)
        && matches!(response.body(), ResponseContent::Own(_))
        && let Some(rule) = &exchange.rule
        && let Some(page) = rule
            .forward
            .error_page
            .as_ref()
            .and_then(|name| rule.service.error_pages.get(name))
    {
        *response.body_mut() = ResponseContent::Own(page.clone().into());
        headers::set(
            response.headers_mut(),
            "content-type",
            "text/html; charset=utf-8",
        );
    }
    if is_head && let ResponseContent::Own(text) = response.body_mut() {
        text.clear();
    }
    for middleware in exchange
        .rule
        .iter()
        .flat_map(|rule| rule.middlewares.iter().rev())
    {
        if let Middleware::ResponseHeader(name, value) = middleware {
            headers::set(response.headers_mut(), name, value);
        }
    }
    forward_auth::add_cookies(&exchange.auth_cookies, response.headers_mut());
    let response = exchange.respond(response);
    match encodings {
        Some(encodings) => Box::pin(compression::apply(encodings, response)).await,
        None => response.map(Either::Left),
    }
}

/// hyper applies its limit only to an incomplete head, so a larger one passes if a read completes it.
fn is_too_large(request: &Request<Incoming>) -> bool {
    let target = request
        .uri()
        .path_and_query()
        .map_or(0, |target| target.as_str().len());
    let fields = request.headers().iter();
    let fields = fields.map(|(name, value)| name.as_str().len() + value.len() + ": \r\n".len());
    target + fields.sum::<usize>() > headers::HEAD_BYTES_MAX as usize
}

/// Leaves the request as its task gets it.
async fn admit(
    exchange: &mut Exchange,
    request: &mut Request<Incoming>,
) -> Result<Arc<IndexedRule>, OwnResponse> {
    let client = &*exchange.client;
    let index = exchange.client.shared.router.index();
    let settings = &index.table.settings;
    let origin = RequestOrigin::of(client, request.headers(), &settings.trusted_proxies);
    let authority = authority(request);
    if is_too_large(request) {
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        return Err(text(status, "the head of the request is above 64 KiB\n").into());
    }
    if request.uri().path() == muster_types::route::HEALTH_PATH {
        return Err(Box::new(match *client.shared.router.obstacle.locked() {
            Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, why),
            None => text(StatusCode::OK, "ok\n"),
        }));
    }
    exchange.head = Some(LoggedHead {
        is_always_logged: settings.access_log,
        client: origin.address,
        scheme: origin.scheme,
        method: request.method().clone(),
        uri: request.uri().clone(),
        host: authority.clone(),
        user_agent: request.headers().get(header::USER_AGENT).cloned(),
    });
    let mut codings = request
        .headers()
        .get_all(header::TRANSFER_ENCODING)
        .iter()
        .enumerate();
    if codings.any(|(position, coding)| {
        position > 0 || exchange.had_length || !coding.as_bytes().eq_ignore_ascii_case(b"chunked")
    }) {
        return Err(bad_request("the length of the request is ambiguous\n"));
    }
    let (authority, host) = authority
        .as_ref()
        .and_then(|value| Some((value, host_of(value)?)))
        .ok_or_else(|| bad_request("the request needs one valid host\n"))?;
    let is_certified = || {
        client.server_name.as_deref().map_or_else(
            || host.parse::<IpAddr>().is_ok(),
            |name| index.share_certificate(name, &host),
        )
    };
    if client.scheme == Scheme::Https && !origin.is_peer_trusted && !is_certified() {
        return Err(text(
            StatusCode::MISDIRECTED_REQUEST,
            "the host differs from the name in the TLS handshake\n",
        )
        .into());
    }
    let rule = exchange
        .rule
        .insert(find(
            &index,
            [client.scheme, origin.scheme],
            &host,
            request.method(),
            request.uri().path(),
        )?)
        .clone();
    if rule.closed.is_some() {
        exchange.cause.clone_from(&rule.closed);
        return Err(text(
            StatusCode::SERVICE_UNAVAILABLE,
            "this route is closed; `muster route ls` says why\n",
        )
        .into());
    }
    request_headers::rewrite(request, client, origin, authority, rule.protocol);
    middleware::apply(
        &rule,
        request,
        exchange,
        origin,
        (&host, settings.https_port),
    )
    .await?;
    address_task(request, rule.protocol).ok_or_else(|| bad_request("the host is invalid\n"))?;
    Ok(rule)
}

/// Returns the rule that the request matches now, if its own has moved meanwhile. A request to an authenticator has
/// matched none.
pub(super) fn moved_rule(exchange: &Exchange, rule: &IndexedRule) -> Option<Arc<IndexedRule>> {
    let client = &exchange.client;
    let head = exchange.head.as_ref()?;
    exchange.rule.as_deref().filter(|it| ptr::eq(*it, rule))?;
    let index = client.shared.router.index();
    let host = host_of(head.host.as_ref()?)?;
    let schemes = [client.scheme, head.scheme];
    let found = find(&index, schemes, &host, &head.method, head.uri.path());
    found.ok().filter(|found| rule.has_moved_to(found))
}

fn authority(request: &Request<Incoming>) -> Option<HeaderValue> {
    let mut hosts = request.headers().get_all(header::HOST).iter();
    match (request.uri().authority(), hosts.next(), hosts.next()) {
        (_, _, Some(_)) => None,
        (Some(authority), _, _) => authority.as_str().try_into().ok(),
        (None, host, _) => host.cloned(),
    }
}

/// Returns the host as routes name it.
fn host_of(authority: &HeaderValue) -> Option<Cow<'_, str>> {
    let text = authority.to_str().ok()?;
    let host = text
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
        .map_or(text, |(host, _)| host);
    if let Some(address) = host.strip_prefix('[') {
        return Some(
            address
                .strip_suffix(']')?
                .parse::<IpAddr>()
                .ok()?
                .to_string()
                .into(),
        );
    }
    let host = host.strip_suffix('.').unwrap_or(host);
    let is_valid = !host.is_empty()
        && host
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_'));
    is_valid.then(|| {
        if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
            host.to_ascii_lowercase().into()
        } else {
            host.into()
        }
    })
}

fn find(
    index: &RouteIndex,
    schemes: [Scheme; 2],
    host: &str,
    method: &Method,
    path: &str,
) -> Result<Arc<IndexedRule>, OwnResponse> {
    if let Some(token) = path.strip_prefix(CHALLENGE_PATH)
        && let Some(challenge) = index.table.challenges.get(host)
        && challenge.key_authorization.split('.').next() == Some(token)
    {
        return Err(text(StatusCode::OK, challenge.key_authorization.clone()).into());
    }
    if method == Method::CONNECT || !path.starts_with('/') {
        return Err(bad_request("the request needs a path\n"));
    }
    // The task gets the path as it is. However it decodes that, the same rule must apply.
    let rule = index.find(schemes, host, path);
    let differs =
        |other: Option<&Arc<IndexedRule>>| other.map(Arc::as_ptr) != rule.map(Arc::as_ptr);
    let is_ambiguous = |normal: Cow<'_, str>| {
        // Some servers ignore case.
        let in_lower_case = normal
            .bytes()
            .any(|byte| byte.is_ascii_uppercase())
            .then(|| index.find(schemes, host, &normal.to_ascii_lowercase()))
            .flatten();
        let hides_guard = in_lower_case.is_some_and(|other| {
            other.is_guarded() && rule.is_none_or(|rule| rule.path.len() < other.path.len())
        });
        hides_guard || normal != path && differs(index.find(schemes, host, &normal))
    };
    // Servers differ in whether they remove parameters before or after they decode.
    let bare = path.contains(';').then(|| index::without_parameters(path));
    let mut readings = [path].into_iter().chain(bare.as_deref());
    if readings.any(|path| index::normalize(path).is_none_or(is_ambiguous))
        && !rule.is_some_and(|rule| index.ignores_paths(host, rule))
    {
        return Err(bad_request("the path is ambiguous\n"));
    }
    rule.cloned()
        .ok_or_else(|| text(StatusCode::NOT_FOUND, "no route has this host and path\n").into())
}

/// HTTP/1 has the host in a header, and HTTP/2 in the URI.
fn address_task(request: &mut Request<Incoming>, protocol: BackendProtocol) -> Option<()> {
    let target = std::mem::take(request.uri_mut())
        .into_parts()
        .path_and_query?;
    (*request.version_mut(), *request.uri_mut()) = match protocol {
        BackendProtocol::Http => (Version::HTTP_11, target.into()),
        BackendProtocol::H2c => {
            let host = request.headers_mut().remove(header::HOST)?;
            (
                Version::HTTP_2,
                Uri::builder()
                    .scheme("http")
                    .authority(host.as_bytes())
                    .path_and_query(target)
                    .build()
                    .ok()?,
            )
        }
    };
    Some(())
}
