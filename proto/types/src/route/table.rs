//! Everything that a node needs to serve routes, except for the ready tasks.
//!
//! The leader sends it to the agents, which store it and pass it to their ingress processes, all as
//! JSON. Versions differ along that way, so fields may be added, but never changed or removed.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{AddressRange, BackendProtocol, Route, TlsMode, settings::ProxySettings};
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
#[serde(default)]
pub struct RoutedService {
    pub name: String,
    pub rules: Vec<RouteRule>,
    pub split: Option<TrafficSplit>,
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
    /// In the order in which a request passes them.
    pub middlewares: Vec<Middleware>,
    pub port: u16,
    /// Tasks of the previous version that listen at another port.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub task_ports: BTreeMap<TaskId, u16>,
    pub protocol: BackendProtocol,
    pub sticky: bool,
    /// The reason why the rule serves no request, and the next step.
    pub closed: Option<String>,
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
        (self.settings, self.challenges) = (settings, challenges);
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

impl RoutedService {
    /// Returns the ports at which the task gets requests.
    #[must_use]
    pub fn ports_of(&self, task: TaskId) -> BTreeSet<u16> {
        let open = self
            .rules
            .iter()
            .filter(|rule| rule.closed.is_none() && rule.port != 0);
        open.map(|rule| *rule.task_ports.get(&task).unwrap_or(&rule.port))
            .collect()
    }
}

impl RouteRule {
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
        } = route.clone();
        let middlewares = [
            (!allow.is_empty()).then_some(Middleware::Allow(allow)),
            (tls != TlsMode::Off).then_some(Middleware::RedirectToHttps { is_permanent: true }),
            basic_auth.map(|secret| Middleware::BasicAuth {
                secret: Some(secret),
                users: BTreeMap::new(),
                removes_header: false,
            }),
            strip_path.then(|| Middleware::StripPrefix(vec![path.clone()])),
            redirect.map(Middleware::Redirect),
        ];
        Self {
            host,
            path,
            tls,
            middlewares: middlewares.into_iter().flatten().collect(),
            port,
            protocol,
            sticky,
            ..Self::default()
        }
    }
}
