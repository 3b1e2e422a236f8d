//! Passes a request through the middlewares of its rule.

use hyper::{
    Request, StatusCode, Uri,
    body::{Body, Incoming},
    header,
};
use muster_types::route::{
    AddressRange,
    options::PathMap,
    substitution::{INPUT_BYTES_MAX, Substitution},
    table::Middleware,
};

use super::{
    Scheme,
    exchange::Exchange,
    forward_auth, headers,
    index::{self, IndexedRule},
    own_response::{OwnResponse, bad_request, body_error, text, with_header},
    request_body::BodyError,
    request_headers::RequestOrigin,
};

pub(super) async fn apply(
    rule: &IndexedRule,
    request: &mut Request<Incoming>,
    exchange: &mut Exchange,
    origin: RequestOrigin,
    (host, https_port): (&str, u16),
) -> Result<(), OwnResponse> {
    let is_port_mapped = exchange.client.is_port_mapped;
    let https_at = |host: &str| match https_port {
        // A proxy in front has its own ports.
        port if port == 443 || origin.is_peer_trusted || is_port_mapped => {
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
                let passwords = &exchange.client.shared.router.passwords;
                let sent = request.headers().get(header::AUTHORIZATION).cloned();
                password_verdict(Box::pin(passwords.check(origin.address, users, sent)).await)?;
                if *removes_header {
                    request.headers_mut().remove(header::AUTHORIZATION);
                }
            }
            Middleware::ForwardAuth(auth, service) => {
                Box::pin(forward_auth::check(exchange, auth, *service, request)).await?
            }
            Middleware::RedirectPaths(paths) => {
                if let Some(target) = mapped(paths, request.uri()) {
                    return Err(with_header(
                        StatusCode::PERMANENT_REDIRECT,
                        "",
                        "location",
                        &target,
                    ));
                }
            }
            Middleware::Rewrite(paths) => {
                if let Some(target) = mapped(paths, request.uri()) {
                    *request.uri_mut() = target
                        .try_into()
                        .map_err(|_| bad_request("the path is invalid\n"))?;
                }
            }
            Middleware::RedirectRegex {
                substitution,
                is_permanent,
            } => redirect_by(substitution, *is_permanent, origin.scheme, request)?,
            Middleware::RewriteRegex(substitution) => rewrite_by(substitution, request)?,
            Middleware::MaxBody(limit) if request.body().size_hint().lower() > *limit => {
                return Err(body_error(BodyError::TooLarge(*limit)).into());
            }
            Middleware::StripPrefix(prefixes) => strip_prefix(request, prefixes)
                .ok_or_else(|| bad_request("the path is invalid\n"))?,
            Middleware::RequestHeader(name, value) => {
                headers::remove_spellings(request.headers_mut(), name);
                headers::set(request.headers_mut(), name, value);
            }
            Middleware::Allow(_)
            | Middleware::RedirectToHttps { .. }
            | Middleware::MaxBody(_)
            | Middleware::Compress
            | Middleware::ResponseHeader(..) => {}
        }
    }
    Ok(())
}

fn password_verdict(is_right: Option<bool>) -> Result<(), OwnResponse> {
    const CHALLENGE: &str = "Basic realm=\"restricted\", charset=\"UTF-8\"";
    Err(match is_right {
        Some(true) => return Ok(()),
        Some(false) => with_header(
            StatusCode::UNAUTHORIZED,
            "the password is missing or wrong\n",
            "www-authenticate",
            CHALLENGE,
        ),
        None => with_header(
            StatusCode::TOO_MANY_REQUESTS,
            "too many passwords were tried\n",
            "retry-after",
            "60",
        ),
    })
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

fn substitute(substitution: &Substitution, input: &str) -> Result<Option<String>, OwnResponse> {
    if input.len() > INPUT_BYTES_MAX {
        return Err(text(
            StatusCode::URI_TOO_LONG,
            "the URL is too long for this route\n",
        )
        .into());
    }
    Ok(substitution.apply(input))
}

/// Responds with the same statuses as Traefik.
fn redirect_by(
    substitution: &Substitution,
    is_permanent: bool,
    scheme: Scheme,
    request: &Request<Incoming>,
) -> Result<(), OwnResponse> {
    let scheme = if scheme == Scheme::Https {
        "https"
    } else {
        "http"
    };
    let host = request
        .headers()
        .get(header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let rest = request
        .uri()
        .path_and_query()
        .map_or("/", |rest| rest.as_str());
    let status = match (is_permanent, request.method() == hyper::Method::GET) {
        (true, true) => StatusCode::MOVED_PERMANENTLY,
        (true, false) => StatusCode::PERMANENT_REDIRECT,
        (false, true) => StatusCode::FOUND,
        (false, false) => StatusCode::TEMPORARY_REDIRECT,
    };
    let target = substitute(substitution, &format!("{scheme}://{host}{rest}"))?;
    target.map_or(Ok(()), |target| {
        Err(with_header(status, "", "location", &target))
    })
}

fn rewrite_by(
    substitution: &Substitution,
    request: &mut Request<Incoming>,
) -> Result<(), OwnResponse> {
    let before = request.uri().clone();
    if let Some(path) = substitute(substitution, before.path())? {
        let query = before
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        let target = Uri::try_from(format!(
            "/{}{query}",
            path.trim_start_matches('/').replace('?', "%3F")
        ))
        .ok();
        *request.uri_mut() = target
            .filter(|target| index::normalize(target.path()).is_some())
            .ok_or_else(|| bad_request("the path is invalid\n"))?;
        headers::set(request.headers_mut(), "x-replaced-path", before.path());
    }
    Ok(())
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

/// Returns the target of the request's path, with the request's query.
fn mapped(paths: &PathMap, uri: &Uri) -> Option<String> {
    let mut target = paths.target_of(uri.path())?;
    if let Some(query) = uri.query() {
        let end = target.find('#').unwrap_or(target.len());
        let separator = if target[..end].contains('?') {
            '&'
        } else {
            '?'
        };
        target.insert_str(end, &format!("{separator}{query}"));
    }
    Some(target)
}
