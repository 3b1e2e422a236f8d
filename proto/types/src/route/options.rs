//! The options of a route that change its requests and responses, or how they reach the tasks.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{parse, show};

/// Maximum size of an error page, which every node keeps in memory.
pub const ERROR_PAGE_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteOptions {
    /// The tasks speak HTTPS.
    pub task_tls: bool,
    /// `tls=dns`. The route's own mode is then the default.
    pub dns_challenge: bool,
    pub compress: bool,
    pub hsts: bool,
    /// By their names in lower case. An empty value removes the header.
    pub request_headers: BTreeMap<String, String>,
    pub response_headers: BTreeMap<String, String>,
    pub forward_auth: Option<ForwardAuth>,
    pub redirects: PathMap,
    pub rewrites: PathMap,
    /// Name of a config.
    pub error_page: Option<String>,
    /// In bytes.
    pub max_body: Option<u64>,
    /// Maximum wait for the head of the response, without the time that the client takes for its body.
    pub timeout: Option<Duration>,
}

/// A service of the cluster that allows or denies each request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ForwardAuth {
    pub service: String,
    pub port: u16,
    /// With its query.
    pub path: String,
    /// Names in lower case. The task gets these headers from the service, and never from the client.
    pub headers: Vec<String>,
}

/// Targets by path. A path that ends in `/*` is a prefix, and the rest replaces a `*` at the end of its target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PathMap(pub BTreeMap<String, String>);

impl PathMap {
    /// An exact path wins, and then the longest prefix.
    #[must_use]
    pub fn target_of(&self, path: &str) -> Option<String> {
        let found = self
            .0
            .iter()
            .filter_map(|(from, to)| match from.strip_suffix('*') {
                Some(prefix) => Some((Some(path.strip_prefix(prefix)?), to)),
                None => (from == path).then_some((None, to)),
            });
        let (rest, to) = found.min_by_key(|(rest, _)| rest.map(str::len))?;
        Some(match to.strip_suffix('*').zip(rest) {
            // A browser would read `//` or `/\` as the start of another host.
            Some((base, rest)) => [base, rest.trim_start_matches(['/', '\\'])].concat(),
            None => to.clone(),
        })
    }
}

impl RouteOptions {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns whether a route may set or remove the header. The proxy alone frames messages.
#[must_use]
pub fn is_settable_header(name: &str) -> bool {
    !matches!(
        name,
        "" | "content-length" | "transfer-encoding" | "connection" | "upgrade"
    ) && name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

/// Returns a field of a route's long form, in quotes if it needs them.
#[must_use]
pub fn field(key: &str, value: &str) -> String {
    if value.contains([',', '"']) {
        format!("{key}=\"{}\"", value.replace('"', "\"\""))
    } else {
        format!("{key}={value}")
    }
}

/// Formats each option after a comma, as [`parse::route`] reads it.
impl fmt::Display for RouteOptions {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            task_tls,
            dns_challenge,
            compress,
            hsts,
            request_headers,
            response_headers,
            forward_auth,
            redirects,
            rewrites,
            error_page,
            max_body,
            timeout,
        } = self;
        let flags = [
            (task_tls, "protocol=https"),
            (dns_challenge, "tls=dns"),
            (compress, "compress"),
            (hsts, "hsts"),
        ];
        let mut fields: Vec<_> = flags
            .iter()
            .filter(|(is_set, _)| **is_set)
            .map(|(_, flag)| (*flag).to_owned())
            .collect();
        for (key, pairs) in [
            ("request-header", request_headers),
            ("response-header", response_headers),
            ("redirect-path", &redirects.0),
            ("rewrite", &rewrites.0),
        ] {
            fields.extend(
                pairs
                    .iter()
                    .map(|(name, value)| field(key, &format!("{name}={value}"))),
            );
        }
        if let Some(ForwardAuth {
            service,
            port,
            path,
            headers,
        }) = forward_auth
        {
            fields.push(field("forward-auth", &format!("{service}:{port}{path}")));
            fields.extend(headers.iter().map(|name| field("auth-header", name)));
        }
        fields.extend(error_page.iter().map(|name| field("error-page", name)));
        fields.extend(max_body.map(|bytes| {
            let rounded =
                Some(show::bytes(bytes)).filter(|shown| parse::memory(shown) == Ok(bytes));
            field("max-body", &rounded.unwrap_or_else(|| bytes.to_string()))
        }));
        fields.extend(timeout.map(|timeout| field("timeout", &show::duration(timeout))));
        fields.iter().try_for_each(|field| write!(out, ",{field}"))
    }
}
