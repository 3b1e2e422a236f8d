//! Compares the cluster's rules before and after a change of services or settings: what closes, opens or loops.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::ServiceId,
    parse::QuotedInput,
    route::{
        self, TlsMode,
        settings::RoutingSettings,
        table::{LabelRemark, Middleware, PathMatch, RouteRule, RoutedService},
    },
    service::ServiceSpec,
};

use super::{find_authenticators, traefik};
use crate::state::State;

/// Browsers give up after this many redirects.
const REDIRECTS_MAX: usize = 20;

#[derive(Debug, Default)]
pub struct RouteReview {
    pub errors: BTreeSet<String>,
    pub warnings: BTreeSet<String>,
    /// Routes that let in clients which they kept out: the name of the service, and a description.
    pub opened: BTreeSet<(String, String)>,
    /// Names of the routes that no service has any more.
    pub removed: BTreeSet<String>,
    /// For each service, a route of its labels that is no longer open.
    lost: BTreeMap<String, String>,
}

/// The rules with the names of their services, by host and path, and the ports of the routes.
struct RuleSet(BTreeMap<String, Vec<(String, RouteRule)>>, Vec<u16>);

#[derive(Clone)]
struct RequestTarget {
    is_https: bool,
    host: String,
    path: String,
}

impl RuleSet {
    fn of(specs: &[&ServiceSpec], settings: &RoutingSettings) -> Self {
        let names: BTreeSet<_> = specs.iter().map(|spec| spec.name.as_str()).collect();
        let middlewares =
            traefik::Middlewares::of(specs.iter().copied(), |name| names.contains(name));
        let services = specs.iter().map(|spec| {
            let mut rules: Vec<_> = spec.endpoint.routes.iter().map(RouteRule::from).collect();
            if settings.traefik_labels && spec.enables_traefik() {
                rules.extend(traefik::rules(spec, &middlewares, settings));
            }
            find_authenticators(&mut rules, |name| {
                names.contains(name).then_some(ServiceId::from_bits(0))
            });
            RoutedService {
                name: spec.name.clone(),
                rules,
                ..RoutedService::default()
            }
        });
        let mut services = services.enumerate().collect();
        let mut set = Self(
            BTreeMap::new(),
            settings
                .proxy
                .ports()
                .into_iter()
                .chain([80, 443])
                .collect::<Vec<_>>(),
        );
        traefik::close_shadowed(&mut services);
        for RoutedService { name, rules, .. } in services.into_values() {
            for rule in rules {
                set.0
                    .entry(rule.name())
                    .or_default()
                    .push((name.clone(), rule));
            }
        }
        set
    }

    fn open(&self, name: &str) -> impl Iterator<Item = &RouteRule> + use<'_> {
        let rules = self.0.get(name).into_iter().flatten().map(|(_, rule)| rule);
        rules.filter(|rule| rule.closed.is_none())
    }

    fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a (String, RouteRule)> {
        self.0.iter().flat_map(|(name, rules)| {
            rules
                .iter()
                .filter(|one| other.0.get(name).is_none_or(|known| !known.contains(one)))
        })
    }

    /// Returns the open rules with the longest path that covers this one.
    fn serving(&self, host: &str, path: &str) -> Vec<&RouteRule> {
        let hosts = [host.to_owned()]
            .into_iter()
            .chain(route::wildcard_of(host));
        let ends = || {
            [path.len()]
                .into_iter()
                .chain(path.rmatch_indices('/').flat_map(|(end, _)| [end + 1, end]))
        };
        let mut names =
            hosts.flat_map(|host| ends().map(move |end| format!("{host}{}", &path[..end])));
        names
            .find(|name| self.0.contains_key(name))
            .map_or_else(Vec::new, |name| self.open(&name).collect())
    }

    /// Returns where a request is redirected. A target with another port matches no rule.
    fn redirect(&self, request: &RequestTarget) -> Option<RequestTarget> {
        let &RequestTarget {
            is_https,
            ref host,
            ref path,
        } = request;
        let mut rest = path.clone();
        let scheme = if is_https { "https" } else { "http" };
        let has_scheme = |rule: &&RouteRule| {
            rule.matching == PathMatch::Segments
                || if is_https {
                    rule.tls != TlsMode::Off
                } else {
                    !rule.is_https_only
                }
        };
        let target = self
            .serving(host, path)
            .into_iter()
            .filter(has_scheme)
            .rev()
            .max_by_key(|rule| rule.priority)?
            .middlewares
            .iter()
            .find_map(|middleware| {
                if let Middleware::StripPrefix(prefixes) = middleware {
                    rest = prefixes
                        .iter()
                        .find_map(|prefix| rest.strip_prefix(prefix))?
                        .to_owned();
                } else if let Middleware::Rewrite(paths) = middleware {
                    rest = paths.target_of(&rest)?;
                } else if let Middleware::RedirectPaths(paths) = middleware {
                    return paths.target_of(path);
                } else if let Middleware::RedirectRegex { substitution, .. } = middleware {
                    return substitution.apply(&format!("{scheme}://{host}{rest}"));
                } else if matches!(middleware, Middleware::RedirectToHttps { .. }) && !is_https {
                    return Some(format!("https://{host}{rest}"));
                } else if let Middleware::RewriteRegex(substitution) = middleware {
                    rest = substitution.apply(&rest)?;
                } else if let Middleware::Redirect(target) = middleware {
                    return Some(format!("{target}{rest}"));
                }
                None
            })?;
        let is_https = if target.starts_with('/') {
            is_https
        } else {
            !target.starts_with("http://")
        };
        let target = target
            .trim_start_matches("https://")
            .trim_start_matches("http://")
            .split(['?', '#'])
            .next()?;
        let (next, path) = target.split_once('/').unwrap_or((target, ""));
        let next = self
            .1
            .iter()
            .find_map(|port| next.strip_suffix(&format!(":{port}")))
            .unwrap_or(next);
        Some(RequestTarget {
            is_https,
            host: if next.is_empty() { host } else { next }.to_ascii_lowercase(),
            path: without_dot_segments(path),
        })
    }

    /// Returns the routes that redirect to a bare host, which means HTTPS, whose route has no certificate.
    fn redirects_without_tls(&self) -> BTreeSet<(&String, &String)> {
        let mut found = BTreeSet::new();
        for (name, rules) in &self.0 {
            for middleware in rules.iter().flat_map(|(_, rule)| &rule.middlewares) {
                if let Middleware::Redirect(target) = middleware {
                    let (host, path) = target.split_once('/').unwrap_or((target, ""));
                    let next = self.serving(&host.to_ascii_lowercase(), &format!("/{path}"));
                    if !next.is_empty() && next.iter().all(|rule| rule.tls == TlsMode::Off) {
                        found.insert((name, target));
                    }
                }
            }
        }
        found
    }

    /// Returns the hosts and paths whose redirects never end.
    fn loops(&self) -> BTreeSet<String> {
        let mut starts = Vec::new();
        for (_, rule) in self.0.values().flatten() {
            for middleware in &rule.middlewares {
                if let Middleware::RedirectPaths(paths) = middleware {
                    starts.extend(paths.0.keys().map(|path| (rule.host.clone(), path.clone())));
                } else if let Middleware::Redirect(_) | Middleware::RedirectRegex { .. } =
                    middleware
                {
                    starts.push((rule.host.clone(), format!("{}/", rule.path)));
                }
                if let Middleware::RedirectRegex { substitution, .. } = middleware {
                    starts.extend(
                        substitution
                            .fixed_path()
                            .map(|path| (rule.host.clone(), path.to_owned())),
                    );
                }
            }
        }
        starts.retain(|(host, path)| {
            [false, true].into_iter().any(|is_https| {
                let start = RequestTarget {
                    is_https,
                    host: host.clone(),
                    path: path.clone(),
                };
                std::iter::successors(Some(start), |request| self.redirect(request))
                    .nth(REDIRECTS_MAX)
                    .is_some()
            })
        });
        starts
            .into_iter()
            .map(|(host, path)| host + &path)
            .collect()
    }
}

/// Resolves a path without its first slash, as a client does.
fn without_dot_segments(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "." => {}
            ".." => segments.truncate(segments.len().saturating_sub(1)),
            name => segments.push(name),
        }
    }
    segments.extend(matches!(path.rsplit('/').next(), Some("." | "..")).then_some(""));
    format!("/{}", segments.join("/"))
}

fn labels_of(labels: &BTreeMap<String, String>) -> Vec<(&String, &String)> {
    labels
        .iter()
        .filter(|(key, _)| key.starts_with("traefik."))
        .collect()
}

fn routing_part(spec: &ServiceSpec) -> impl PartialEq + Default {
    (
        &spec.endpoint.routes[..],
        labels_of(&spec.labels),
        labels_of(&spec.task.container.labels),
        spec.enables_traefik().then(|| spec.exposed_ports()),
    )
}

/// `changes` has the new spec of each service, or `None` for its removal.
#[must_use]
pub fn of_services(state: &State, changes: &BTreeMap<&str, Option<&ServiceSpec>>) -> RouteReview {
    let is_relevant = |(name, spec): &(&&str, &Option<&ServiceSpec>)| {
        let before = state
            .service_named(name)
            .map(|service| routing_part(&service.spec));
        spec.is_none_or(|spec| routing_part(spec) != before.unwrap_or_default())
    };
    let relevant: Vec<_> = changes.iter().filter(is_relevant).collect();
    if relevant.is_empty() {
        return RouteReview::default();
    }
    let before: Vec<_> = state.services().map(|service| &service.spec).collect();
    let settings = &state.routing().settings;
    let kept = before
        .iter()
        .filter_map(|spec| changes.get(&*spec.name).copied().unwrap_or(Some(*spec)));
    let new = changes
        .values()
        .flatten()
        .copied()
        .filter(|spec| state.service_named(&spec.name).is_none());
    let mut review = compare(
        &RuleSet::of(&before, settings),
        &RuleSet::of(&kept.chain(new).collect::<Vec<_>>(), settings),
    );
    if settings.traefik_labels {
        for (name, spec) in relevant {
            let why = spec.and_then(unread_labels);
            match review.lost.get(*name) {
                Some(route) => review
                    .errors
                    .extend(why.map(|why| format!("this closes the route {route}: {why}"))),
                None => review.warnings.extend(why),
            }
        }
    }
    review
}

#[must_use]
pub fn of_settings(state: &State, next: &RoutingSettings) -> RouteReview {
    let specs: Vec<_> = state.services().map(|service| &service.spec).collect();
    let before = RuleSet::of(&specs, &state.routing().settings);
    let after = RuleSet::of(&specs, next);
    let mut review = compare(&before, &after);
    if next.traefik_labels && !state.routing().settings.traefik_labels {
        // Traefik's own configuration may protect an entry point, and no label shows that.
        for (service, rule) in after.without(&before) {
            let mut middlewares = rule.middlewares.iter();
            if rule.closed.is_none() && !middlewares.any(|one| one.protection().is_some()) {
                let description = format!(
                    "{} becomes public, without any protection that Traefik's entry point gives it",
                    rule.name()
                );
                review.opened.insert((service.clone(), description));
            }
        }
        review
            .warnings
            .extend(specs.into_iter().filter_map(unread_labels));
    }
    review
}

fn unread_labels(spec: &ServiceSpec) -> Option<String> {
    let has_router = |labels: &BTreeMap<String, String>| {
        labels
            .keys()
            .any(|key| key.starts_with("traefik.http.routers."))
    };
    let advice = if has_router(&spec.labels) {
        (!spec.labels.contains_key("traefik.enable"))
            .then_some("add the label traefik.enable=true")?
    } else if !spec.labels.contains_key("traefik.enable")
        && spec
            .labels
            .keys()
            .any(|key| key.starts_with("traefik.") && key.ends_with(".frontend.rule"))
    {
        "convert them from Traefik 1 to Traefik 3"
    } else if spec.is_of_project() {
        // `muster up` copies the labels of the containers to the service, except in these cases.
        has_router(&spec.task.container.labels).then_some(
            "`muster up` reads them unless the service has Traefik's labels below deploy.labels, or a service of \
             the project mounts Docker's socket and publishes a port; remove those, and run `muster up`",
        )?
    } else {
        has_router(&spec.task.container.labels)
            .then_some("move them from its containers to deploy.labels")?
    };
    Some(format!(
        "Traefik's labels give service {} no route; {advice}",
        spec.name
    ))
}

/// Labels often have one rule for each port. The one for the same port counts.
fn lost_protections(name: &str, old: &RouteRule, next: &[&RouteRule]) -> Vec<String> {
    let is_alike =
        |rule: &&RouteRule| (rule.tls == old.tls, rule.is_https_only == old.is_https_only);
    let Some(next) = next.iter().copied().max_by_key(is_alike) else {
        return Vec::new();
    };
    let [had, has] = [old, next].map(|rule| {
        rule.middlewares
            .iter()
            .filter_map(Middleware::protection)
            .collect::<BTreeSet<_>>()
    });
    let lost = had.difference(&has);
    lost.map(|option| {
        format!("{name} is no longer protected by {option}; name that option to keep it")
    })
    .collect()
}

/// Returns a description for each unmapped entry point at which `rule` is public, and its route was not before.
fn new_exposures(before: &RuleSet, rule: &RouteRule) -> Vec<String> {
    let name = rule.name();
    let mut descriptions = Vec::new();
    for remark in &rule.remarks {
        if let LabelRemark::PublicEntryPoint(entry_point) = remark
            && rule.closed.is_none()
            && !before.open(&name).any(|old| old.remarks.contains(remark))
        {
            descriptions.push(format!(
                "{name} becomes public, although its entry point {entry_point} may be private; map that with \
                 `muster cluster update --traefik-entrypoints MAPPINGS`"
            ));
        }
    }
    descriptions
}

fn compare(before: &RuleSet, after: &RuleSet) -> RouteReview {
    let mut review = RouteReview::default();
    let has_lost = |name: &str| after.open(name).count() < before.open(name).count();
    for (service, rule) in before
        .without(after)
        .filter(|(_, rule)| rule.closed.is_none())
    {
        let name = rule.name();
        let next = after.serving(&rule.host, &rule.path);
        if rule.matching != PathMatch::Segments && has_lost(&name) {
            review.lost.insert(service.clone(), name.clone());
        }
        for description in lost_protections(&name, rule, &next) {
            review.opened.insert((service.clone(), description));
        }
        review
            .removed
            .extend((!after.0.contains_key(&name)).then_some(name));
    }
    for (service, rule) in after.without(before) {
        let name = rule.name();
        let lost = review
            .lost
            .get(service)
            .filter(|_| rule.matching == PathMatch::Never);
        let subject = format!("the route {} of service {service}", lost.unwrap_or(&name));
        if !before.0.contains_key(&name) {
            for wider in before.serving(&rule.host, &rule.path) {
                let next: Vec<_> = after.open(&name).collect();
                for description in lost_protections(&name, wider, &next) {
                    review.opened.insert((service.clone(), description));
                }
            }
        }
        for description in new_exposures(before, rule) {
            review.opened.insert((service.clone(), description));
        }
        if let Some(why) = &rule.closed {
            let is_error = match rule.matching {
                PathMatch::Segments => true,
                PathMatch::Prefix | PathMatch::Exact => has_lost(&name),
                PathMatch::Never => lost.is_some(),
            };
            let list = if is_error {
                &mut review.errors
            } else {
                &mut review.warnings
            };
            list.insert(format!(
                "this closes {subject}: {why}; fix the cause, or remove the route"
            ));
        }
        review
            .warnings
            .extend(rule.remarks.iter().map(|remark| match remark {
                LabelRemark::IgnoredOption(option) => format!(
                    "Traefik's option {} has no effect for service {service}",
                    QuotedInput(option)
                ),
                LabelRemark::PublicEntryPoint(point) => format!(
                    "{subject} is public despite its entry point {point}; map that with \
                     `muster cluster update --traefik-entrypoints MAPPINGS`"
                ),
            }));
    }
    let without_tls = &after.redirects_without_tls() - &before.redirects_without_tls();
    review
        .warnings
        .extend(without_tls.into_iter().map(|(name, target)| {
            format!(
                "{name} redirects to https://{target}, whose route has tls=off; use \
             redirect=http://{target}, unless a proxy in front serves HTTPS"
            )
        }));
    let loops = (&after.loops() - &before.loops()).into_iter();
    review.errors.extend(loops.map(|start| {
        format!("the redirects from {start} never end; lead them to a path that a task serves")
    }));
    review
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labelled(entry_point: &str, port: &str) -> ServiceSpec {
        let mut spec = ServiceSpec::new("web", "app:1");
        for (key, value) in [
            ("traefik.enable", "true"),
            ("traefik.http.routers.r.rule", "Host(`a.test`)"),
            ("traefik.http.routers.r.entrypoints", entry_point),
            ("traefik.http.services.s.loadbalancer.server.port", port),
        ] {
            spec.labels.insert(key.to_owned(), value.to_owned());
        }
        spec
    }

    /// Returns the number of routes that the change opens.
    fn opened(settings: &RoutingSettings, before: &[&ServiceSpec], after: &ServiceSpec) -> usize {
        let before = RuleSet::of(before, settings);
        let after = RuleSet::of(&[after], settings);
        compare(&before, &after).opened.len()
    }

    #[test]
    fn without_a_mapping_only_a_further_route_at_an_unknown_entry_point_needs_consent() {
        let settings = RoutingSettings {
            traefik_labels: true,
            entry_points: None,
            ..RoutingSettings::default()
        };
        let at_vpn = labelled("vpn", "80");
        let rules = RuleSet::of(&[&at_vpn], &settings);
        assert_eq!(rules.open("a.test").count(), 1);
        assert_eq!(opened(&settings, &[&at_vpn], &labelled("vpn", "81")), 0);

        assert_eq!(opened(&settings, &[], &at_vpn), 1);
        assert_eq!(
            opened(&settings, &[&labelled("websecure", "80")], &at_vpn),
            1
        );
    }

    #[test]
    fn a_route_at_an_unknown_entry_point_is_closed_by_default() {
        let settings = RoutingSettings::default().with_labels();
        let at_vpn = labelled("vpn", "80");
        let rules = RuleSet::of(&[&at_vpn], &settings);
        assert_eq!(rules.open("a.test").count(), 0);
        assert_eq!(opened(&settings, &[], &at_vpn), 0);
    }
}
