//! Routes: the hosts and paths at which every node passes HTTP requests to a service.

pub mod htpasswd;
pub mod options;
pub mod report;
pub mod settings;
pub mod substitution;
pub mod table;

use std::{fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use self::options::RouteOptions;
use crate::{file::FileKind, parse};

/// Every node responds here with 200 and `ok` while it serves.
pub const HEALTH_PATH: &str = "/.well-known/muster/health";

/// A route as a spec has it. [`parse::route`] creates valid ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// A DNS name in lower case, `*.` before one, or an IP address.
    pub host: String,
    /// A prefix of whole segments, without a slash at its end. Empty for all paths.
    pub path: String,
    /// Port in the container. Zero for a redirect.
    pub port: u16,
    pub protocol: BackendProtocol,
    pub strip_path: bool,
    /// A host or a URL, to which the request's path is appended.
    pub redirect: Option<String>,
    pub tls: TlsMode,
    /// Name of a secret in the format of htpasswd.
    pub basic_auth: Option<String>,
    /// Empty allows every client.
    pub allow: Vec<AddressRange>,
    pub sticky: bool,
    #[serde(skip_serializing_if = "RouteOptions::is_empty")]
    pub options: RouteOptions,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum BackendProtocol {
    #[default]
    Http,
    /// HTTP/2 without TLS, as gRPC servers speak it.
    H2c,
}

/// If the routes of a host differ, the greatest mode chooses its certificate.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub enum TlsMode {
    Off,
    /// The local authority for private names, and the ACME authority for others.
    #[default]
    Auto,
    Local,
    /// The ACME authority, also for a private name.
    Acme,
}

/// An IPv4 or IPv6 subnet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange(pub(crate) ipnet::IpNet);

impl Route {
    /// Returns the secret and the config that the route uses.
    pub fn files(&self) -> impl Iterator<Item = (FileKind, &str)> {
        let both = [
            (FileKind::Secret, &self.basic_auth),
            (FileKind::Config, &self.options.error_page),
        ];
        both.into_iter()
            .filter_map(|(kind, name)| Some((kind, name.as_deref()?)))
    }

    /// Returns host and path, which identify the route in the cluster.
    #[must_use]
    pub fn name(&self) -> String {
        format!("{}{}", self.host, self.path)
    }
}

/// Returns whether no public authority issues certificates for the host.
#[must_use]
pub fn is_private(host: &str) -> bool {
    !host.contains('.')
        || host.parse::<IpAddr>().is_ok()
        || PRIVATE_SUFFIXES.iter().any(|suffix| host.ends_with(suffix))
}

pub const PRIVATE_SUFFIXES: [&str; 6] = [
    ".localhost",
    ".local",
    ".internal",
    ".test",
    ".lan",
    ".home.arpa",
];

/// Returns the wildcard that covers the host. It stands for one label.
#[must_use]
pub fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.')
        .map(|(_, parent)| format!("*.{parent}"))
}

/// Formats the route as [`parse::route`] reads it.
impl fmt::Display for Route {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host,
            path,
            port,
            protocol,
            strip_path,
            redirect,
            tls,
            basic_auth,
            allow,
            sticky,
            options,
        } = self;
        if host.contains(':') {
            write!(out, "[{host}]{path}")?;
        } else {
            write!(out, "{host}{path}")?;
        }
        match redirect {
            Some(target) => write!(out, ",redirect={target}")?,
            None => write!(out, ":{port}")?,
        }
        let flags = [
            (*protocol == BackendProtocol::H2c, "protocol=h2c"),
            (*strip_path, "strip-path"),
            (*tls == TlsMode::Off, "tls=off"),
            (*tls == TlsMode::Local, "tls=local"),
            (*tls == TlsMode::Acme, "tls=acme"),
            (*sticky, "sticky"),
        ];
        flags
            .iter()
            .filter(|(is_set, _)| *is_set)
            .try_for_each(|(_, option)| write!(out, ",{option}"))?;
        basic_auth
            .iter()
            .try_for_each(|secret| write!(out, ",basic-auth={secret}"))?;
        allow
            .iter()
            .try_for_each(|range| write!(out, ",allow={range}"))?;
        options.fmt(out)
    }
}

impl AddressRange {
    #[must_use]
    pub fn any_contains(ranges: &[Self], address: IpAddr) -> bool {
        ranges
            .iter()
            .any(|range| range.0.contains(&address.to_canonical()))
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

impl TryFrom<String> for AddressRange {
    type Error = parse::ParseError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        parse::address_range(&text)
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}
