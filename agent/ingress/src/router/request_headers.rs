//! Rewrites the headers of a request for its task.
//!
//! Headers that describe the client are kept only if the peer is a trusted proxy.

use std::net::{IpAddr, SocketAddr};

use hyper::{
    HeaderMap, Method, Request, Version,
    body::{Body, Incoming},
    header::{self, HeaderName, HeaderValue},
};
use muster_types::route::{AddressRange, BackendProtocol};

use super::{
    Scheme,
    client::ClientInfo,
    headers::{items, parsed, remove_hop_by_hop, remove_if, set},
};

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Those above, and `Host`.
const ADDED_HEADERS: usize = 6;

/// The client, as far as trusted proxies vouch for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct RequestOrigin {
    /// `None` if a trusted proxy has sent something else than an address.
    pub(super) address: Option<IpAddr>,
    pub(super) scheme: Scheme,
    pub(super) is_peer_trusted: bool,
}

/// Each proxy appends its peer. Entries before the last untrusted one come from the client.
fn forwarded_client(
    proxy: IpAddr,
    headers: &HeaderMap,
    trusted: &[AddressRange],
) -> Option<IpAddr> {
    let mut address = proxy;
    for entry in items(headers, &FORWARDED_FOR, b',').rev() {
        address = parsed(entry).or_else(|| parsed(entry).as_ref().map(SocketAddr::ip))?;
        if !AddressRange::any_contains(trusted, address) {
            break;
        }
    }
    Some(address)
}

impl RequestOrigin {
    pub(super) fn of(client: &ClientInfo, headers: &HeaderMap, trusted: &[AddressRange]) -> Self {
        let mut origin = Self {
            address: Some(client.peer),
            scheme: client.scheme,
            is_peer_trusted: AddressRange::any_contains(trusted, client.peer),
        };
        if origin.is_peer_trusted {
            origin.address = forwarded_client(client.peer, headers, trusted);
            if items(headers, &FORWARDED_PROTO, b',')
                .next()
                .is_some_and(|scheme| scheme.eq_ignore_ascii_case(b"https"))
            {
                origin.scheme = Scheme::Https;
            }
        }
        origin
    }
}

/// Servers in the tradition of CGI read `_` as `-`.
fn is_about_client(name: &str) -> bool {
    let begins = |prefix: &str| {
        name.bytes()
            .take(prefix.len())
            .map(|byte| if byte == b'_' { b'-' } else { byte })
            .eq(prefix.bytes())
    };
    name == "forwarded" || begins("x-forwarded-") || begins("x-real-ip")
}

/// Replaces several fields of one name, and `last`, by a single field.
fn join(headers: &mut HeaderMap, name: &HeaderName, separator: &[u8], last: Option<&HeaderValue>) {
    let parts: Vec<_> = headers
        .get_all(name)
        .iter()
        .chain(last)
        .map(HeaderValue::as_bytes)
        .collect();
    if let Ok(joined) = HeaderValue::try_from(parts.join(separator)) {
        headers.insert(name, joined);
    }
}

pub(super) fn rewrite(
    request: &mut Request<Incoming>,
    client: &ClientInfo,
    origin: RequestOrigin,
    host: &HeaderValue,
    protocol: BackendProtocol,
) {
    let may_upgrade = request.version() == Version::HTTP_11 && protocol == BackendProtocol::Http;
    let has_body = !request.body().is_end_stream();
    let expects_body = matches!(
        *request.method(),
        Method::POST | Method::PUT | Method::PATCH
    );
    let headers = request.headers_mut();
    let has_item = |name, wanted: &[u8]| {
        items(headers, &name, b',').any(|item| item.eq_ignore_ascii_case(wanted))
    };
    // After an upgrade to HTTP/2, further requests would pass no rule.
    let is_http2 = |value: &HeaderValue| {
        value
            .as_bytes()
            .windows(2)
            .any(|pair| pair.eq_ignore_ascii_case(b"h2"))
    };
    let upgrade = headers
        .get(header::UPGRADE)
        .filter(|value| may_upgrade && !is_http2(value) && has_item(header::CONNECTION, b"upgrade"))
        .cloned();
    let takes_trailers = has_item(header::TE, b"trailers");
    let expects_continue = has_body && may_upgrade && has_item(header::EXPECT, b"100-continue");
    remove_hop_by_hop(headers);
    if let Some(upgrade) = upgrade {
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, upgrade);
    }
    if expects_continue {
        headers.insert(header::EXPECT, HeaderValue::from_static("100-continue"));
    }
    if takes_trailers {
        headers.insert(header::TE, HeaderValue::from_static("trailers"));
    }
    if protocol == BackendProtocol::Http && !headers.contains_key(header::CONTENT_LENGTH) {
        if has_body {
            headers.insert(
                header::TRANSFER_ENCODING,
                HeaderValue::from_static("chunked"),
            );
        } else if expects_body {
            headers.insert(header::CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
    }
    // HTTP/2 splits it, and servers of HTTP/1 read only the first field.
    if headers.get_all(header::COOKIE).iter().nth(1).is_some() {
        join(headers, &header::COOKIE, b"; ", None);
    }
    headers.reserve(ADDED_HEADERS);
    headers.insert(header::HOST, host.clone());
    if origin.is_peer_trusted {
        join(headers, &FORWARDED_FOR, b", ", Some(&client.peer_header));
        set(
            headers,
            REAL_IP.as_str(),
            &origin
                .address
                .map(|address| address.to_string())
                .unwrap_or_default(),
        );
    } else {
        remove_if(headers, is_about_client);
        headers.insert(&FORWARDED_FOR, client.peer_header.clone());
        headers.insert(&REAL_IP, client.peer_header.clone());
    }
    headers
        .entry(&FORWARDED_HOST)
        .or_insert_with(|| host.clone());
    headers
        .entry(&FORWARDED_PROTO)
        .or_insert(HeaderValue::from_static(
            if origin.scheme == Scheme::Https {
                "https"
            } else {
                "http"
            },
        ));
    if origin.scheme == client.scheme {
        headers
            .entry(&FORWARDED_PORT)
            .or_insert_with(|| client.port_header.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::headers::cookie;

    #[test]
    fn fuzz_headers_of_clients() {
        let trusted = [AddressRange::try_from("10.0.0.0/8".to_owned()).unwrap()];
        let proxy = IpAddr::from([10, 0, 0, 1]);
        let client = IpAddr::from([192, 0, 2, 7]);
        let samples = ["198.51.100.1, [2001:db8::1]:443, 10.0.0.2", "a=b; slot=7"];
        muster_fuzz::bytes(&samples, |input| {
            let Ok(value) = HeaderValue::from_bytes(input) else {
                return false;
            };
            let names = [FORWARDED_FOR.clone(), header::COOKIE, header::CONNECTION];
            let mut headers: HeaderMap = names
                .map(|name| (name, value.clone()))
                .into_iter()
                .collect();
            let is_accepted = forwarded_client(proxy, &headers, &trusted).is_some()
                || cookie::<u32>(&headers, "slot").is_some();
            // Whatever the client has sent, the proxy's entry counts.
            join(
                &mut headers,
                &FORWARDED_FOR,
                b", ",
                Some(&HeaderValue::from_static("192.0.2.7")),
            );
            assert_eq!(forwarded_client(proxy, &headers, &trusted), Some(client));
            remove_hop_by_hop(&mut headers);
            assert!(!headers.contains_key(header::CONNECTION));
            is_accepted
        });
    }
}
