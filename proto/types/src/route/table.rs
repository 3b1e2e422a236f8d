//! Everything that a node needs to serve routes, except for the ready tasks.
//!
//! The leader sends it to the agents, which store it and pass it to their ingress processes, all as
//! JSON. Versions differ along that way, so fields may be added, but never changed or removed.

mod previous;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    AddressRange, BackendProtocol, Route, TlsMode,
    options::{ForwardAuth, PathMap, RouteOptions},
    report::RoutedPort,
    settings::ProxySettings,
    substitution::Substitution,
};
use crate::{
    canary::Percent,
    id::{ServiceId, TaskId},
    time::Timestamp,
};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTable {
    pub settings: ProxySettings,
    pub services: BTreeMap<ServiceId, Arc<RoutedService>>,
    /// By host or wildcard.
    pub certificates: BTreeMap<String, Arc<ServedCertificate>>,
    /// By host.
    pub challenges: BTreeMap<String, AcmeChallenge>,
}

/// The difference between two tables. The first one on a connection is that from an empty table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteTableDelta {
    /// Has only the new and changed services and certificates.
    changed: RouteTable,
    services_gone: Vec<ServiceId>,
    certificates_gone: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "previous::WireService")]
pub struct RoutedService {
    pub name: String,
    pub rules: Vec<RouteRule>,
    pub split: Option<TrafficSplit>,
    /// The contents of the configs that its rules name.
    pub error_pages: BTreeMap<String, String>,
    pub update: Option<GuardedUpdate>,
}

/// An update that can still be rolled back. Its tasks are not ready until they serve the routes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardedUpdate {
    /// Starting tasks of other versions, which may listen at other ports.
    pub exempt: Vec<TaskId>,
}

/// The share of a service's requests that goes to its canaries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrafficSplit {
    /// Start of the rollout, which identifies it.
    pub rollout: Timestamp,
    pub weight: Percent,
    pub canaries: BTreeSet<TaskId>,
}

/// A route of a spec, or one alternative of a router in Traefik's labels.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRule {
    /// Empty for every host.
    pub host: String,
    pub path: String,
    pub matching: PathMatch,
    /// Orders the rules that do not match by segments. The highest one wins.
    pub priority: i64,
    pub is_https_only: bool,
    pub tls: TlsMode,
    /// Only the leader knows it.
    #[serde(skip)]
    pub dns_challenge: bool,
    /// In the order in which a request passes them.
    pub middlewares: Vec<Middleware>,
    pub port: u16,
    /// Tasks of the previous version that listen at another port.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub task_ports: BTreeMap<TaskId, u16>,
    pub protocol: BackendProtocol,
    pub sticky: bool,
    #[serde(skip_serializing_if = "ForwardSettings::is_empty")]
    pub forward: ForwardSettings,
    /// The reason why the rule serves no request, and the next step.
    pub closed: Option<String>,
    #[serde(skip)]
    pub remarks: Vec<LabelRemark>,
}

/// A way in which an open rule differs from its router in Traefik. Only the leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LabelRemark {
    IgnoredOption(String),
    /// An entry point without a mapping is served at the HTTPS port.
    PublicEntryPoint(String),
}

/// How a rule reaches its tasks. [`super::options::RouteOptions`] explains them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ForwardSettings {
    pub task_tls: bool,
    pub error_page: Option<String>,
    pub timeout: Option<Duration>,
}

impl ForwardSettings {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PathMatch {
    #[default]
    Segments,
    Prefix,
    Exact,
    /// For a rule of which no host is known.
    Never,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Middleware {
    RedirectToHttps {
        is_permanent: bool,
    },
    Redirect(String),
    Allow(Vec<AddressRange>),
    BasicAuth {
        /// The leader reads the users from this secret.
        secret: Option<String>,
        users: BTreeMap<String, SecretString>,
        removes_header: bool,
    },
    /// Removes the first of these prefixes that the path has.
    StripPrefix(Vec<String>),
    /// An empty value removes the header.
    RequestHeader(String, String),
    ResponseHeader(String, String),
    /// The leader finds the id of the service.
    ForwardAuth(ForwardAuth, Option<ServiceId>),
    RedirectPaths(PathMap),
    Rewrite(PathMap),
    /// Applies to the whole URL.
    RedirectRegex {
        substitution: Substitution,
        is_permanent: bool,
    },
    RewriteRegex(Substitution),
    MaxBody(u64),
    Compress,
}

/// Both are in PEM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServedCertificate {
    pub chain: String,
    pub key: SecretString,
    /// Takes its place at this time, also while the managers are away.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<(Timestamp, Box<Self>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcmeChallenge {
    /// The token, a dot, and the thumbprint of the account.
    pub key_authorization: String,
    /// For TLS-ALPN-01.
    pub certificate: Option<ServedCertificate>,
}

/// A string that debug output leaves out.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecretString(pub String);

impl fmt::Debug for SecretString {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("SecretString(..)")
    }
}

impl RouteTable {
    /// Returns the ports that a node opens.
    pub fn ports(&self) -> impl Iterator<Item = u16> {
        self.settings
            .ports()
            .into_iter()
            .filter(|_| !self.services.is_empty())
    }

    #[must_use]
    pub fn delta_to(&self, next: &Self) -> RouteTableDelta {
        fn changes<K: Clone + Ord, V: Clone + Eq>(
            old: &BTreeMap<K, V>,
            new: &BTreeMap<K, V>,
        ) -> (BTreeMap<K, V>, Vec<K>) {
            let changed = new
                .iter()
                .filter(|(key, value)| old.get(key) != Some(value));
            let gone = old.keys().filter(|key| !new.contains_key(key));
            (
                changed
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect(),
                gone.cloned().collect(),
            )
        }
        let (services, services_gone) = changes(&self.services, &next.services);
        let (certificates, certificates_gone) = changes(&self.certificates, &next.certificates);
        let changed = Self {
            settings: next.settings.clone(),
            services,
            certificates,
            challenges: next.challenges.clone(),
        };
        RouteTableDelta {
            changed,
            services_gone,
            certificates_gone,
        }
    }

    pub fn apply(&mut self, delta: RouteTableDelta) {
        let Self {
            settings,
            services,
            certificates,
            challenges,
        } = delta.changed;
        self.settings = settings;
        self.challenges = challenges;
        self.services.extend(services);
        self.certificates.extend(certificates);
        for id in delta.services_gone {
            self.services.remove(&id);
        }
        for name in delta.certificates_gone {
            self.certificates.remove(&name);
        }
    }
}

impl Middleware {
    /// Returns the name of the option if it keeps clients out.
    #[must_use]
    pub fn protection(&self) -> Option<&'static str> {
        match self {
            Self::Allow(_) => Some("allow"),
            Self::BasicAuth { .. } => Some("basic-auth"),
            Self::ForwardAuth(..) => Some("forward-auth"),
            Self::RedirectToHttps { .. }
            | Self::Redirect(_)
            | Self::StripPrefix(_)
            | Self::RequestHeader(..)
            | Self::ResponseHeader(..)
            | Self::RedirectPaths(_)
            | Self::Rewrite(_)
            | Self::RedirectRegex { .. }
            | Self::RewriteRegex(_)
            | Self::MaxBody(_)
            | Self::Compress => None,
        }
    }
}

impl RoutedService {
    /// Returns the services and ports that authenticate its requests.
    pub fn authenticators(&self) -> impl Iterator<Item = (ServiceId, u16)> {
        self.rules.iter().flat_map(RouteRule::authenticators)
    }

    /// Returns the ports at which the task gets requests, with one host for each.
    #[must_use]
    pub fn ports_of(&self, task: TaskId) -> BTreeMap<RoutedPort, &str> {
        let open = self.rules.iter().filter(|rule| rule.reaches_tasks());
        open.map(|rule| (rule.port_of(task), rule.host.as_str()))
            .collect()
    }
}

impl RouteRule {
    /// Traefik's labels need a port even for a router that only redirects.
    #[must_use]
    pub fn reaches_tasks(&self) -> bool {
        let is_plain = self.tls == TlsMode::Off;
        let always_redirects = |middleware: &Middleware| {
            if let Middleware::RedirectRegex { substitution, .. } = middleware {
                let base = format!("http{}://{}", if is_plain { "" } else { "s" }, self.name());
                let urls = ["/", "/any/page.html"]
                    .map(|path| format!("{}{path}", base.trim_end_matches('/')));
                return urls.iter().all(|url| substitution.apply(url).is_some());
            }
            is_plain && matches!(middleware, Middleware::RedirectToHttps { .. })
        };
        self.closed.is_none() && self.port != 0 && !self.middlewares.iter().any(always_redirects)
    }

    #[must_use]
    pub fn port_of(&self, task: TaskId) -> RoutedPort {
        let port = *self.task_ports.get(&task).unwrap_or(&self.port);
        if self.forward.task_tls {
            RoutedPort::Tls(port)
        } else if self.protocol == BackendProtocol::H2c {
            RoutedPort::H2c(port)
        } else {
            RoutedPort::Plain(port)
        }
    }

    pub fn authenticators(&self) -> impl Iterator<Item = (ServiceId, u16)> {
        self.middlewares.iter().filter_map(|middleware| {
            let Middleware::ForwardAuth(auth, id) = middleware else {
                return None;
            };
            Some(((*id)?, auth.port))
        })
    }

    #[must_use]
    pub fn name(&self) -> String {
        format!(
            "{}{}",
            if self.host.is_empty() {
                "*"
            } else {
                &self.host
            },
            self.path
        )
    }
}

/// One year.
const HSTS: &str = "max-age=31536000";

impl From<&Route> for RouteRule {
    fn from(route: &Route) -> Self {
        let Route {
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
            options:
                RouteOptions {
                    task_tls,
                    dns_challenge,
                    compress,
                    hsts,
                    request_headers,
                    mut response_headers,
                    forward_auth,
                    redirects,
                    rewrites,
                    error_page,
                    max_body,
                    timeout,
                },
        } = route.clone();
        if hsts {
            response_headers
                .entry("strict-transport-security".to_owned())
                .or_insert_with(|| HSTS.to_owned());
        }
        let first = [
            (!allow.is_empty()).then_some(Middleware::Allow(allow)),
            (tls != TlsMode::Off).then_some(Middleware::RedirectToHttps { is_permanent: true }),
            basic_auth.map(|secret| Middleware::BasicAuth {
                secret: Some(secret),
                users: BTreeMap::new(),
                removes_header: false,
            }),
            forward_auth.map(|auth| Middleware::ForwardAuth(auth, None)),
            max_body.map(Middleware::MaxBody),
            compress.then_some(Middleware::Compress),
            (!redirects.0.is_empty()).then_some(Middleware::RedirectPaths(redirects)),
            (!rewrites.0.is_empty()).then_some(Middleware::Rewrite(rewrites)),
            strip_path.then(|| Middleware::StripPrefix(vec![path.clone()])),
        ];
        let middlewares = first
            .into_iter()
            .flatten()
            .chain(
                request_headers
                    .into_iter()
                    .map(|(name, value)| Middleware::RequestHeader(name, value)),
            )
            .chain(
                response_headers
                    .into_iter()
                    .map(|(name, value)| Middleware::ResponseHeader(name, value)),
            )
            .chain(redirect.map(Middleware::Redirect));
        Self {
            host,
            path,
            tls: if dns_challenge { TlsMode::Acme } else { tls },
            dns_challenge,
            middlewares: middlewares.collect(),
            forward: ForwardSettings {
                task_tls,
                error_page,
                timeout,
            },
            port,
            protocol,
            sticky,
            ..Self::default()
        }
    }
}
