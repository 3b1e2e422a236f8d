//! Reads, sets and removes the headers of requests and responses. This module knows nothing about the client.

use std::str::FromStr;

use hyper::{
    HeaderMap,
    header::{self, HeaderName, HeaderValue},
};

/// Maximum number of fields in a head of HTTP/1.
pub(super) const FIELDS_MAX: usize = 512;
pub(super) const HEAD_BYTES_MAX: u32 = 64 << 10;

pub(super) fn items<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
    separator: u8,
) -> impl DoubleEndedIterator<Item = &'a [u8]> + use<'a> {
    headers
        .get_all(name)
        .into_iter()
        .flat_map(move |value| value.as_bytes().split(move |byte| *byte == separator))
        .map(<[u8]>::trim_ascii)
}

pub(super) fn parsed<T: FromStr>(bytes: &[u8]) -> Option<T> {
    str::from_utf8(bytes).ok()?.parse().ok()
}

pub(super) fn cookie<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    items(headers, &header::COOKIE, b';')
        .find_map(|cookie| parsed(cookie.strip_prefix(name.as_bytes())?.strip_prefix(b"=")?))
}

pub(super) fn remove_if(headers: &mut HeaderMap, is_unwanted: impl Fn(&str) -> bool) {
    for name in headers
        .keys()
        .filter(|name| is_unwanted(name.as_str()))
        .cloned()
        .collect::<Vec<_>>()
    {
        headers.remove(name);
    }
}

/// Servers in the tradition of CGI read all punctuation as `_`. `name` is in lower case.
pub(super) fn remove_spellings(headers: &mut HeaderMap, name: &str) {
    let letter = |byte: u8| byte.is_ascii_alphanumeric().then_some(byte);
    remove_if(headers, |other| {
        other.bytes().map(letter).eq(name.bytes().map(letter))
    });
}

pub(super) fn remove_hop_by_hop(headers: &mut HeaderMap) {
    let named = items(headers, &header::CONNECTION, b',')
        .filter(|name| !name.eq_ignore_ascii_case(b"keep-alive"));
    for name in named
        .filter_map(|name| HeaderName::from_bytes(name).ok())
        .collect::<Vec<_>>()
    {
        headers.remove(name);
    }
    if headers.remove(header::TRANSFER_ENCODING).is_some() {
        headers.remove(header::CONTENT_LENGTH);
    }
    // hyper has checked that repeated lengths are equal. Clients of HTTP/2 reject them.
    let repeated = items(headers, &header::CONTENT_LENGTH, b',')
        .nth(1)
        .and_then(parsed::<u64>);
    if let Some(length) = repeated {
        headers.insert(header::CONTENT_LENGTH, length.into());
    }
    let is_hop_by_hop = |name: &&HeaderName| {
        matches!(
            name.as_str(),
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "proxy-authenticate"
                | "proxy-authorization"
                | "te"
                | "upgrade"
                | "expect"
        )
    };
    // Most messages have one of these few, so a list would cost more than the further searches.
    while let Some(name) = headers.keys().find(is_hop_by_hop).cloned() {
        headers.remove(name);
    }
}

pub(super) fn authenticates_connection(headers: &HeaderMap) -> bool {
    headers.get_all(header::AUTHORIZATION).iter().any(|value| {
        let scheme = value
            .as_bytes()
            .split(u8::is_ascii_whitespace)
            .next()
            .unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"ntlm") || scheme.eq_ignore_ascii_case(b"negotiate")
    })
}

/// An empty value removes the header.
pub(super) fn set(headers: &mut HeaderMap, name: &str, value: &str) {
    match (HeaderName::try_from(name), HeaderValue::try_from(value)) {
        (Ok(name), Ok(value)) if !value.is_empty() => headers.insert(name, value),
        (_, _) => headers.remove(name),
    };
}
