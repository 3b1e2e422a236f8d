//! Finds the rule for a request, and the certificate for a name. The time does not depend on the number of routes,
//! except for Traefik's rules for one host.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Arc, OnceLock},
    time::SystemTime,
};

use muster_types::{
    id::{ServiceId, TaskId},
    route::{
        self, TlsMode,
        report::{RouteReport, SplitCounts},
        table::{Middleware, PathMatch, RouteRule, RouteTable, RoutedService},
    },
    time::Timestamp,
};
use rustls::sign::CertifiedKey;

use super::{
    Scheme,
    counters::{RequestCounters, VersionCounters},
    tls,
};

#[derive(Debug, Default)]
pub(crate) struct RouteIndex {
    pub(super) table: Arc<RouteTable>,
    hosts: HashMap<String, HostRules>,
    /// A key is parsed at its first use. The second is that of the successor.
    keys: HashMap<String, [OnceLock<Option<Arc<CertifiedKey>>>; 2]>,
    counters: HashMap<String, Arc<RequestCounters>>,
    /// Those of the old version and of the canaries.
    split_counters: HashMap<(ServiceId, Timestamp), Arc<[VersionCounters; 2]>>,
}

#[derive(Debug, Default)]
struct HostRules {
    by_segments: HashMap<String, Arc<IndexedRule>>,
    path_bytes_max: usize,
    by_priority: Vec<Arc<IndexedRule>>,
}

#[derive(Debug)]
pub(super) struct IndexedRule {
    pub(super) service_id: ServiceId,
    pub(super) service: Arc<RoutedService>,
    position: usize,
    pub(super) counters: Arc<RequestCounters>,
    split_counters: Option<Arc<[VersionCounters; 2]>>,
}

impl std::ops::Deref for IndexedRule {
    type Target = RouteRule;

    fn deref(&self) -> &RouteRule {
        &self.service.rules[self.position]
    }
}

impl IndexedRule {
    /// Returns a rule that leads to the service for forward authentication.
    pub(super) fn plain(service_id: ServiceId, port: u16) -> Self {
        let rules = vec![RouteRule {
            port,
            ..RouteRule::default()
        }];
        Self {
            service_id,
            service: Arc::new(RoutedService {
                rules,
                ..RoutedService::default()
            }),
            position: 0,
            counters: Arc::default(),
            split_counters: None,
        }
    }

    /// Returns whether the other rule leads to another service or port, and otherwise treats requests alike.
    pub(super) fn has_moved_to(&self, other: &Self) -> bool {
        let without_target = |rule: &RouteRule| RouteRule {
            port: 0,
            task_ports: BTreeMap::new(),
            ..rule.clone()
        };
        (self.service_id, self.port) != (other.service_id, other.port)
            && without_target(self) == without_target(other)
    }

    pub(super) fn is_guarded(&self) -> bool {
        self.closed.is_some()
            || self
                .middlewares
                .iter()
                .any(|one| one.protection().is_some())
    }

    /// Returns the counters of the task's version while the service has canaries.
    pub(super) fn counters_of(&self, task: TaskId) -> Option<&VersionCounters> {
        Some(
            &self.split_counters.as_ref()?
                [usize::from(self.service.split.as_ref()?.canaries.contains(&task))],
        )
    }
}

impl RouteIndex {
    /// Routes that stay keep their counters.
    pub(super) fn new(table: Arc<RouteTable>, before: &Self) -> Self {
        let keys = table
            .certificates
            .keys()
            .map(|name| (name.clone(), Default::default()))
            .collect();
        let mut index = Self {
            table: table.clone(),
            keys,
            ..Self::default()
        };
        for (&service_id, service) in &table.services {
            let split_counters = service.split.as_ref().map(|split| {
                let kept = index.split_counters.entry((service_id, split.rollout));
                kept.or_insert_with_key(|key| {
                    before.split_counters.get(key).cloned().unwrap_or_default()
                })
                .clone()
            });
            for (position, rule) in service.rules.iter().enumerate() {
                let counters = index
                    .counters
                    .entry(rule.name())
                    .or_insert_with_key(|name| {
                        before.counters.get(name).cloned().unwrap_or_default()
                    })
                    .clone();
                let indexed = Arc::new(IndexedRule {
                    service_id,
                    service: service.clone(),
                    position,
                    counters,
                    split_counters: split_counters.clone(),
                });
                let host = index.hosts.entry(rule.host.clone()).or_default();
                host.path_bytes_max = rule.path.len().max(host.path_bytes_max);
                match rule.matching {
                    PathMatch::Segments => {
                        drop(host.by_segments.insert(rule.path.clone(), indexed))
                    }
                    PathMatch::Prefix | PathMatch::Exact => host.by_priority.push(indexed),
                    PathMatch::Never => {}
                }
            }
        }
        index
            .hosts
            .values_mut()
            .for_each(|host| host.by_priority.sort_by_key(|rule| Reverse(rule.priority)));
        index
    }

    pub(crate) fn targets(&self) -> BTreeSet<(ServiceId, u16)> {
        let ports = self.table.services.iter().flat_map(|(id, service)| {
            service
                .rules
                .iter()
                .flat_map(|rule| rule.task_ports.values().chain([&rule.port]))
                .map(|port| (*id, *port))
                .chain(service.authenticators())
        });
        ports.filter(|(_, port)| *port != 0).collect()
    }

    /// `schemes` has that of the connection, and that of the client before a trusted proxy.
    pub(super) fn find(
        &self,
        schemes: [Scheme; 2],
        host: &str,
        path: &str,
    ) -> Option<&Arc<IndexedRule>> {
        let at = |host: &str| self.hosts.get(host)?.find(schemes, path);
        let named = at(host).or_else(|| at(&route::wildcard_of(host)?));
        if named.is_some_and(|rule| rule.matching == PathMatch::Segments) {
            return named;
        }
        at("")
            .into_iter()
            .chain(named)
            .max_by_key(|rule| rule.priority)
    }

    /// Returns whether the rule gets all paths of the host, and treats them alike.
    pub(super) fn ignores_paths(&self, host: &str, rule: &IndexedRule) -> bool {
        let has_paths = |rules: &HostRules| {
            rules.path_bytes_max > 1
                || rules
                    .by_priority
                    .iter()
                    .any(|rule| rule.matching == PathMatch::Exact)
        };
        let wildcard = route::wildcard_of(host)
            .filter(|_| rule.host != host)
            .unwrap_or_default();
        let mut rules = [host, &wildcard, ""]
            .into_iter()
            .filter_map(|host| self.hosts.get(host));
        !rules.any(has_paths)
            && !rule.middlewares.iter().any(|one| {
                matches!(
                    one,
                    Middleware::StripPrefix(_)
                        | Middleware::Rewrite(_)
                        | Middleware::RedirectRegex { .. }
                        | Middleware::RewriteRegex(_)
                        | Middleware::RedirectPaths(_)
                        | Middleware::ForwardAuth(..)
                )
            })
    }

    /// Returns the name under which the table has the host's certificate.
    fn certified_name(&self, host: &str) -> Option<&String> {
        Some(
            self.keys
                .get_key_value(host)
                .or_else(|| self.keys.get_key_value(&route::wildcard_of(host)?))?
                .0,
        )
    }

    pub(super) fn key_for(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        let name = self.certified_name(host)?;
        let [first, second] = self.keys.get(name)?;
        let served = self.table.certificates.get(name)?;
        let now = || Timestamp::EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let (key, served) = match &served.successor {
            Some((at, next)) if *at <= now() => (second, &**next),
            Some(_) | None => (first, &**served),
        };
        key.get_or_init(|| tls::certified_key(served)).clone()
    }

    /// Browsers use one connection for all names of a certificate.
    pub(super) fn share_certificate(&self, one: &str, other: &str) -> bool {
        let chain = |host| {
            Some(
                &self
                    .table
                    .certificates
                    .get(self.certified_name(host)?)?
                    .chain,
            )
        };
        one == other || chain(one).is_some_and(|own| chain(other) == Some(own))
    }

    pub(super) fn report(&self) -> RouteReport {
        let routes = self
            .counters
            .iter()
            .map(|(name, counters)| (name, counters.read()))
            .filter(|(_, counts)| counts.requests() > 0);
        let splits = self
            .split_counters
            .iter()
            .map(|(&(service, rollout), both)| SplitCounts {
                service,
                rollout,
                stable: both[0].read(),
                canary: both[1].read(),
            });
        RouteReport {
            routes: routes
                .map(|(name, counts)| (name.clone(), counts))
                .collect(),
            splits: splits.collect(),
            dead_ports: BTreeSet::new(),
            open_ports: BTreeSet::new(),
            listeners: BTreeMap::new(),
            challenges: self
                .table
                .challenges
                .values()
                .map(|challenge| challenge.key_authorization.clone())
                .collect(),
        }
    }
}

impl HostRules {
    fn find(&self, schemes: [Scheme; 2], path: &str) -> Option<&Arc<IndexedRule>> {
        let ends = (0..=path.len().min(self.path_bytes_max))
            .rev()
            .filter(|end| matches!(path.as_bytes().get(*end), None | Some(b'/')));
        let of_spec = ends
            .into_iter()
            .find_map(|end| self.by_segments.get(&path[..end]));
        let of_labels = self.by_priority.iter().find(|rule| {
            let has_scheme = schemes.contains(&Scheme::Http) && !rule.is_https_only
                || schemes.contains(&Scheme::Https) && rule.tls != TlsMode::Off;
            has_scheme
                && path.starts_with(&rule.path)
                && (rule.matching == PathMatch::Prefix || path == rule.path)
        });
        of_labels
            .into_iter()
            .chain(of_spec)
            .max_by_key(|rule| rule.path.trim_end_matches('/').len())
    }
}

pub(super) fn without_parameters(path: &str) -> String {
    let names = path
        .split('/')
        .filter_map(|segment| segment.split(';').next());
    names.into_iter().collect::<Vec<_>>().join("/")
}

/// Returns the path as the most lenient server reads it, or `None` if it has a dot segment or a zero byte.
pub(super) fn normalize(path: &str) -> Option<Cow<'_, str>> {
    let is_plain = !path
        .as_bytes()
        .windows(2)
        .any(|pair| matches!(pair, [b'/', b'.' | b'/'] | [_, b'%' | b'\\' | b';']));
    if is_plain {
        return Some(path.into());
    }
    let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let mut normal = String::new();
    for segment in decoded.split(['/', '\\']) {
        let name = segment.split(';').next().unwrap_or_default();
        if matches!(name, "." | "..") || segment.contains('\0') {
            return None;
        }
        normal.extend([if normal.ends_with('/') { "" } else { "/" }, name]);
    }
    Some(normal.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exact_host_wins_and_then_the_longest_path_by_segments() {
        let rules = ["*.a.test/api/v1:1", "b.a.test:2", "b.a.test/api:3"]
            .map(|text| (&muster_types::parse::route(text).unwrap()).into())
            .into();
        let services = [(
            ServiceId::from_bits(1),
            Arc::new(RoutedService {
                rules,
                ..RoutedService::default()
            }),
        )]
        .into();
        let index = RouteIndex::new(
            Arc::new(RouteTable {
                services,
                ..RouteTable::default()
            }),
            &RouteIndex::default(),
        );
        let port = |host, path| {
            index
                .find([Scheme::Https; 2], host, path)
                .map_or(0, |rule| rule.port)
        };
        assert_eq!(
            ["/", "/apis", "/api", "/api/v1", "/ä"].map(|path| port("b.a.test", path)),
            [2, 2, 3, 3, 2]
        );
        assert_eq!(
            ["c.a.test", "a.test", "d.c.a.test"].map(|host| port(host, "/api/v1/")),
            [1, 0, 0]
        );
    }

    proptest::proptest! {
        #[test]
        fn a_normal_path_has_no_way_up(path in r"/(a|/|\.|%2e|%2F|%5c|\\|;|%){0,10}") {
            if let Some(normal) = normalize(&path) {
                proptest::prop_assert!(
                    normal.starts_with('/')
                        && !normal.contains("//")
                        && !normal.contains(['\\', ';'])
                );
                proptest::prop_assert!(normal.split('/').all(|segment| segment != ".."));
            }
        }
    }
}
