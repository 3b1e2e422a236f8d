//! Checks a request, finds its rule, and passes it through the rule's middlewares.

use std::{borrow::Cow, net::IpAddr, sync::Arc};

use bytes::Bytes;
use hyper::{
    Method, Request, Response, StatusCode, Uri, Version,
    body::Incoming,
    header::{self, HeaderValue},
};
use muster_types::lock::MutexExt;
use muster_types::route::{AddressRange, BackendProtocol, table::Middleware};

use super::{
    Scheme,
    client::ClientInfo,
    exchange::{Exchange, LoggedHead, ResponseBody, ResponseContent},
    forward,
    headers::{self, RequestOrigin},
    index::{self, IndexedRule, RouteIndex},
};

/// Every node responds to it at any host, for load balancers.
const HEALTH_PATH: &str = "/.well-known/muster/health";
const CHALLENGE_PATH: &str = "/.well-known/acme-challenge/";

/// A response for which no task is needed.
type OwnResponse = Box<Response<ResponseContent>>;

pub(super) fn text(status: StatusCode, text: impl Into<Bytes>) -> Response<ResponseContent> {
    let mut response = Response::new(ResponseContent::Own(text.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    response
}

fn bad_request(why: &'static str) -> OwnResponse {
    text(StatusCode::BAD_REQUEST, why).into()
}

fn with_header(status: StatusCode, why: &'static str, name: &str, value: &str) -> OwnResponse {
    let mut response = text(status, why);
    headers::set(response.headers_mut(), name, value);
    response.into()
}

pub(super) async fn handle(
    mut exchange: Exchange,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let is_head = request.method() == Method::HEAD;
    let mut response = match admit(&mut exchange, &mut request).await {
        Ok(rule) => forward::to_task(&mut exchange, &rule, request).await,
        Err(response) => *response,
    };
    if let (400.., ResponseContent::Own(text)) = (response.status().as_u16(), response.body()) {
        exchange
            .cause
            .get_or_insert_with(|| String::from_utf8_lossy(text.trim_ascii()).into_owned());
    }
    if let (true, ResponseContent::Own(text)) = (is_head, response.body_mut()) {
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
    exchange.respond(response)
}

/// Leaves the request as its task gets it.
async fn admit(
    exchange: &mut Exchange,
    request: &mut Request<Incoming>,
) -> Result<Arc<IndexedRule>, OwnResponse> {
    let (client, index) = (&*exchange.client, exchange.client.shared.router.index());
    let settings = &index.table.settings;
    let (origin, authority) = (
        RequestOrigin::of(client, request.headers(), &settings.trusted_proxies),
        authority(request),
    );
    if request.uri().path() == HEALTH_PATH {
        return Err(Box::new(match *client.shared.router.obstacle.locked() {
            Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, why),
            None => text(StatusCode::OK, "ok\n"),
        }));
    }
    exchange.head = Some(LoggedHead {
        is_always_logged: settings.access_log,
        client: origin.address,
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
            request,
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
    headers::rewrite(request, client, origin, authority, rule.protocol);
    apply_middlewares(&rule, request, client, origin, (&host, settings.https_port)).await?;
    address_task(request, rule.protocol).ok_or_else(|| bad_request("the host is invalid\n"))?;
    Ok(rule)
}

async fn apply_middlewares(
    rule: &IndexedRule,
    request: &mut Request<Incoming>,
    client: &ClientInfo,
    origin: RequestOrigin,
    (host, https_port): (&str, u16),
) -> Result<(), OwnResponse> {
    let https_at = |host: &str| match https_port {
        // A proxy in front has its own ports.
        port if port == 443 || origin.is_peer_trusted || client.is_port_mapped => {
            format!("https://{host}")
        }
        port => format!("https://{host}:{port}"),
    };
    for middleware in &rule.middlewares {
        match middleware {
            Middleware::Allow(ranges)
                if !origin
                    .address
                    .is_some_and(|address| AddressRange::any_contains(ranges, address)) =>
            {
                return Err(text(StatusCode::FORBIDDEN, "this address is not allowed\n").into());
            }
            Middleware::RedirectToHttps { is_permanent } if origin.scheme == Scheme::Http => {
                let host = if host.contains(':') {
                    format!("[{host}]")
                } else {
                    host.to_owned()
                };
                return Err(redirect(&https_at(&host), request.uri(), *is_permanent));
            }
            Middleware::Redirect(target) => {
                let base = match target.split_at(target.find('/').unwrap_or(target.len())) {
                    ("http:" | "https:", _) => target.clone(),
                    (host, _) if host.contains(':') => format!("https://{target}"),
                    (host, path) => https_at(host) + path,
                };
                return Err(redirect(&base, request.uri(), true));
            }
            Middleware::BasicAuth {
                users,
                removes_header,
                ..
            } => {
                match Box::pin(client.shared.router.passwords.check(
                    origin.address,
                    users,
                    request.headers().get(header::AUTHORIZATION).cloned(),
                ))
                .await
                {
                    Some(true) if *removes_header => {
                        drop(request.headers_mut().remove(header::AUTHORIZATION))
                    }
                    Some(true) => {}
                    Some(false) => {
                        return Err(with_header(
                            StatusCode::UNAUTHORIZED,
                            "the password is missing or wrong\n",
                            "www-authenticate",
                            "Basic realm=\"restricted\", charset=\"UTF-8\"",
                        ));
                    }
                    None => {
                        return Err(with_header(
                            StatusCode::TOO_MANY_REQUESTS,
                            "too many passwords were tried\n",
                            "retry-after",
                            "60",
                        ));
                    }
                }
            }
            Middleware::StripPrefix(prefixes) => strip_prefix(request, prefixes)
                .ok_or_else(|| bad_request("the path is invalid\n"))?,
            Middleware::RequestHeader(name, value) => {
                headers::set(request.headers_mut(), name, value)
            }
            Middleware::Allow(_)
            | Middleware::RedirectToHttps { .. }
            | Middleware::ResponseHeader(..) => {}
        }
    }
    Ok(())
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
    request: &Request<Incoming>,
) -> Result<Arc<IndexedRule>, OwnResponse> {
    let path = request.uri().path();
    if let Some(token) = path.strip_prefix(CHALLENGE_PATH)
        && let Some(challenge) = index.table.challenges.get(host)
        && challenge.key_authorization.split('.').next() == Some(token)
    {
        return Err(text(StatusCode::OK, challenge.key_authorization.clone()).into());
    }
    if request.method() == Method::CONNECT || !path.starts_with('/') {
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

fn redirect(base: &str, uri: &Uri, is_permanent: bool) -> OwnResponse {
    let status = if is_permanent {
        StatusCode::PERMANENT_REDIRECT
    } else {
        StatusCode::TEMPORARY_REDIRECT
    };
    with_header(
        status,
        "",
        "location",
        &format!(
            "{base}{}",
            uri.path_and_query().map_or("/", |rest| rest.as_str())
        ),
    )
}

/// Returns `None` if the rest has a dot segment, as that of `/api../a` does.
fn strip_prefix(request: &mut Request<Incoming>, prefixes: &[String]) -> Option<()> {
    let target = request.uri().path_and_query()?.as_str();
    if let Some((prefix, rest)) = prefixes
        .iter()
        .find_map(|prefix| Some((prefix, target.strip_prefix(prefix)?)))
    {
        *request.uri_mut() = format!("/{}", rest.trim_start_matches('/'))
            .try_into()
            .ok()?;
        headers::set(request.headers_mut(), "x-forwarded-prefix", prefix);
    }
    index::normalize(request.uri().path()).map(drop)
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
