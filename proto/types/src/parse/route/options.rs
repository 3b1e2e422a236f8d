//! The fields of a route's long form that become its [`RouteOptions`].

use std::{collections::BTreeMap, time::Duration};

use super::{LongFormFields, ParseError, is_path, is_segment, route_host, split};
use crate::{
    parse::{self, QuotedInput},
    route::options::{ForwardAuth, PathMap, RouteOptions, is_settable_header},
};

/// Maximum number of values of one option. Each request passes them all.
const VALUES_MAX: usize = 256;
/// A connection without a byte for an hour is closed anyway.
const TIMEOUT_MAX: Duration = Duration::from_hours(1);

pub(super) fn read(
    fields: &mut LongFormFields<'_>,
    task_tls: bool,
    dns_challenge: bool,
) -> Result<RouteOptions, ParseError> {
    let address = fields.take(&["forward-auth", "forward_auth"])?;
    let names = fields.take_all("auth-header")?;
    if address.is_none() && !names.is_empty() {
        return Err(fields.reject("auth-header needs forward-auth"));
    }
    let max_body = fields.take(&["max-body", "max_body"])?;
    let timeout = fields.take(&["timeout"])?;
    let max_body = max_body.map(|size| {
        let bytes = parse::memory(&size).ok().filter(|bytes| *bytes > 0);
        bytes.ok_or_else(|| fields.reject("max-body is not a size like 10m"))
    });
    let timeout = timeout.map(|span| {
        let span = parse::duration(&span)
            .ok()
            .filter(|span| (Duration::from_millis(1)..=TIMEOUT_MAX).contains(span));
        span.ok_or_else(|| fields.reject("timeout is not a duration like 30s, from 1ms to 1h"))
    });
    let error_page = fields.take(&["error-page", "error_page"])?;
    if error_page.as_deref().is_some_and(|name| !is_segment(name)) {
        return Err(fields.reject("error-page is not the name of a config"));
    }
    let forward_auth =
        address.map(|address| forward_auth(&address, names.iter().map(String::as_str)));
    Ok(RouteOptions {
        task_tls,
        dns_challenge,
        compress: fields.take_flag(&["compress"])?,
        hsts: fields.take_flag(&["hsts"])?,
        request_headers: headers(fields, "request-header")?,
        response_headers: headers(fields, "response-header")?,
        forward_auth: forward_auth
            .transpose()
            .map_err(|wrong| fields.reject(wrong))?,
        redirects: paths(fields, "redirect-path", true)?,
        rewrites: paths(fields, "rewrite", false)?,
        error_page,
        max_body: max_body.transpose()?,
        timeout: timeout.transpose()?,
    })
}

fn is_in_url(text: &str) -> bool {
    text.bytes()
        .all(|byte| byte.is_ascii_graphic() && !b"\"<>`\\".contains(&byte))
}

/// Parses `SERVICE[:PORT][/PATH]`, with or without `http://`. The error is a part of a sentence.
pub fn forward_auth<'a>(
    address: &str,
    headers: impl Iterator<Item = &'a str>,
) -> Result<ForwardAuth, &'static str> {
    const WRONG: &str = "the address for forward authentication is not SERVICE:PORT/PATH of a service that speaks HTTP";
    let address = address.strip_prefix("http://").unwrap_or(address);
    let (authority, path) = address.split_once('/').unwrap_or((address, ""));
    let (service, port) = authority.split_once(':').unwrap_or((authority, "80"));
    let port = port
        .parse()
        .ok()
        .filter(|port| *port != 0 && is_segment(service) && is_in_url(path))
        .ok_or(WRONG)?;
    let headers: Vec<_> = headers.map(str::to_ascii_lowercase).collect();
    if headers.len() > VALUES_MAX
        || headers
            .iter()
            .any(|name| name == "host" || !is_settable_header(name))
    {
        return Err(
            "the headers of the forward authentication are not up to 256 names that a route can set",
        );
    }
    Ok(ForwardAuth {
        service: service.to_owned(),
        port,
        path: format!("/{path}"),
        headers,
    })
}

fn pairs(
    fields: &mut LongFormFields<'_>,
    key: &str,
    name_of: fn(&str) -> String,
) -> Result<BTreeMap<String, String>, ParseError> {
    let mut pairs = BTreeMap::new();
    for pair in fields.take_all(key)? {
        let (name, value) = pair
            .split_once('=')
            .ok_or_else(|| fields.reject(format!("{key} is not NAME=VALUE")))?;
        if pairs
            .insert(name_of(name.trim()), value.trim().to_owned())
            .is_some()
        {
            return Err(fields.reject(format!("{key} has {} twice", QuotedInput(name))));
        }
    }
    if pairs.len() > VALUES_MAX {
        return Err(fields.reject(format!("{key} is given more than {VALUES_MAX} times")));
    }
    Ok(pairs)
}

fn headers(
    fields: &mut LongFormFields<'_>,
    key: &str,
) -> Result<BTreeMap<String, String>, ParseError> {
    let headers = pairs(fields, key, str::to_ascii_lowercase)?;
    for (name, value) in &headers {
        if !is_settable_header(name) || name == "host" && value.is_empty() {
            return Err(fields.reject(format!(
                "{} is not a header that a route can change",
                QuotedInput(name)
            )));
        }
        if value.contains(char::is_control) {
            return Err(fields.reject(format!(
                "the value of {name} has a line break or another control character"
            )));
        }
    }
    Ok(headers)
}

fn paths(
    fields: &mut LongFormFields<'_>,
    key: &str,
    takes_urls: bool,
) -> Result<PathMap, ParseError> {
    let paths = pairs(fields, key, str::to_owned)?;
    for (from, to) in &paths {
        let prefix = from.strip_suffix("/*");
        if from.is_empty() || !is_path(prefix.or(from.strip_suffix('/')).unwrap_or(from)) {
            return Err(fields.reject(format!(
                "{} of {key} is not a path like /old or /old/*",
                QuotedInput(from)
            )));
        }
        let base = prefix.and(to.strip_suffix("/*")).unwrap_or(to);
        let has_start = match base
            .strip_prefix("https://")
            .or(base.strip_prefix("http://"))
        {
            Some(rest) => {
                takes_urls && route_host(split(rest.split('/').next().unwrap_or(rest)).0).is_ok()
            }
            None => to.starts_with('/') && !to.starts_with("//"),
        };
        if !has_start || !is_in_url(to) || base.contains('*') || base.contains("/..") {
            let kind = if takes_urls {
                "a URL or a path"
            } else {
                "a path"
            };
            return Err(fields.reject(format!(
                "{} of {key} is not {kind}, which ends in /* only if the first does",
                QuotedInput(to)
            )));
        }
    }
    Ok(PathMap(paths))
}
