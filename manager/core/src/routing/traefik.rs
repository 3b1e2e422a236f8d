//! Reads routes from the labels of Traefik 2 and 3. An unknown option could be the password check,
//! so it closes its route.

mod middleware;
mod rule;

use std::collections::BTreeMap;

use muster_types::{
    endpoint::Protocol,
    parse::{self, QuotedInput},
    route::{
        BackendProtocol, TlsMode,
        options::ForwardAuth,
        settings::{EntryPointPort, RoutingSettings},
        table::{LabelRemark, Middleware, PathMatch, RouteRule, RoutedService},
    },
    service::ServiceSpec,
    stack::owner,
};

use crate::migrate;

type Labels = BTreeMap<String, String>;
/// The options of one router, service or middleware. Their names are in lower case.
type Options<'a> = BTreeMap<String, &'a str>;

/// Maximum number of a router's middlewares, with those in chains.
const MIDDLEWARES_MAX: usize = 256;

/// Beginnings of the options that keep no client out, so a route works without them.
const HARMLESS: &[&str] = &[
    "tls.domains",
    "observability.",
    "rulesyntax",
    "loadbalancer.healthcheck.",
    "loadbalancer.passhostheader",
    "loadbalancer.responseforwarding.",
    "loadbalancer.serverstransport",
    "loadbalancer.sticky.cookie.",
    "loadbalancer.strategy",
    "basicauth.realm",
    "buffering.mem",
    "buffering.retryexpression",
    "circuitbreaker.",
    "compress.",
    "errors.",
    // The client gets every cookie and every redirect of the service as it is.
    "forwardauth.addauthcookiestoresponse",
    "forwardauth.preservelocationheader",
    // The client gets the service's 401 in place of a redirect.
    "forwardauth.authsigninurl",
    // It names the user in Traefik's access log.
    "forwardauth.headerfield",
    // The proxy buffers neither body.
    "forwardauth.maxbodysize",
    "forwardauth.maxresponsebodysize",
    // An address with `https://` closes the route.
    "forwardauth.tls.",
    "retry.",
    "stripprefix.forceslash",
];

fn ignored(option: &str) -> Result<LabelRemark, String> {
    if HARMLESS.iter().any(|start| option.starts_with(start)) {
        Ok(LabelRemark::IgnoredOption(option.to_owned()))
    } else {
        Err(unsupported(option))
    }
}

/// Returns the objects below `traefik.http.KIND` by name.
fn objects<'a>(labels: &'a Labels, kind: &str) -> BTreeMap<String, Options<'a>> {
    let prefix = format!("traefik.http.{kind}.");
    let mut objects = BTreeMap::<String, Options<'a>>::new();
    for (key, value) in labels {
        if let Some((name, option)) = key
            .to_ascii_lowercase()
            .strip_prefix(&prefix)
            .and_then(|rest| rest.split_once('.'))
        {
            objects
                .entry(name.to_owned())
                .or_default()
                .insert(option.to_owned(), value.trim());
        }
    }
    objects
}

fn list(value: &str) -> impl DoubleEndedIterator<Item = &str> {
    value
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

fn is_on(value: &str) -> bool {
    parse::truth(value) == Ok(true)
}

/// Removes the provider that labels have.
fn local_name(name: &str) -> String {
    name.trim_end_matches("@docker")
        .trim_end_matches("@swarm")
        .to_ascii_lowercase()
}

fn unsupported(option: &str) -> String {
    format!(
        "muster does not support the option {} or its value",
        QuotedInput(option)
    )
}

/// The middlewares of all services, because a router may use those of another one.
pub(super) struct Middlewares(BTreeMap<String, Result<middleware::MiddlewareSteps, String>>);

impl Middlewares {
    pub(super) fn authenticators(&self) -> impl Iterator<Item = &ForwardAuth> {
        self.0
            .values()
            .flatten()
            .flat_map(|steps| &steps.own)
            .filter_map(|middleware| {
                let Middleware::ForwardAuth(auth, _) = middleware else {
                    return None;
                };
                Some(auth)
            })
    }

    /// An address names a service of its own stack, if that `exists`.
    pub(super) fn of<'a>(
        specs: impl Iterator<Item = &'a ServiceSpec>,
        exists: impl Fn(&str) -> bool,
    ) -> Self {
        let mut all = BTreeMap::new();
        let defined = specs
            .filter(|spec| spec.enables_traefik())
            .flat_map(|spec| {
                objects(&spec.labels, "middlewares")
                    .into_iter()
                    .map(|one| (owner(&spec.labels), one))
            });
        for (stack, (name, options)) in defined {
            let in_stack =
                |service: &str| Some(format!("{}_{service}", stack?)).filter(|name| exists(name));
            let read = middleware::read(&options, in_stack);
            let known = all.entry(name).or_insert_with(|| read.clone());
            if *known != read {
                *known = Err("two services define it differently".to_owned());
            }
        }
        Self(all)
    }
}

/// Returns the port for routers whose labels name none. Traefik takes the lowest port that a container exposes, and
/// has no default for a service of Swarm.
fn default_port(spec: &ServiceSpec) -> Option<u16> {
    let ports = spec.exposed_ports();
    let lowest = ports.iter().find(|range| range.protocol == Protocol::Tcp)?;
    spec.is_of_project().then_some(lowest.first)
}

pub(super) fn rules(
    spec: &ServiceSpec,
    middlewares: &Middlewares,
    settings: &RoutingSettings,
) -> Vec<RouteRule> {
    let labels = &spec.labels;
    let port = default_port(spec).unwrap_or_default();
    let routers = objects(labels, "routers");
    let services = objects(labels, "services");
    let mut rules = Vec::new();
    let nowhere = |why: String| RouteRule {
        matching: PathMatch::Never,
        tls: TlsMode::Off,
        closed: Some(why),
        ..RouteRule::default()
    };
    if labels
        .keys()
        .any(|key| key.starts_with("traefik.tcp.") || key.starts_with("traefik.udp."))
    {
        rules.push(nowhere(
            "muster does not support routers for TCP and UDP, which need a published port"
                .to_owned(),
        ));
    } else if routers.is_empty() && objects(labels, "middlewares").is_empty() {
        rules.push(nowhere(
            "there is no label traefik.http.routers.NAME.rule, and muster reads no labels of \
             Traefik 1"
                .to_owned(),
        ));
    }
    for (name, router) in &routers {
        let text = router.get("rule").copied().unwrap_or_default();
        let mut base = RouteRule {
            priority: i64::try_from(text.len()).unwrap_or_default(),
            port,
            ..RouteRule::default()
        };
        let (matchers, rule_error) = rule::parse(text);
        let has_port = read_entry_points(router, settings, &mut base);
        if has_port == Ok(false) {
            continue;
        }
        let read = read_router(router, middlewares, &mut base)
            .and(has_port.map(drop))
            .and_then(|()| read_service(router, &services, &mut base));
        base.closed = rule_error
            .or(read.err())
            .map(|why| format!("router {}: {why}", QuotedInput(name)));
        if matchers.is_empty() {
            rules.extend(base.closed.clone().map(nowhere));
        }
        rules.extend(matchers.into_iter().map(|matcher| RouteRule {
            host: matcher.host,
            path: matcher.path,
            matching: if matcher.is_exact {
                PathMatch::Exact
            } else {
                PathMatch::Prefix
            },
            ..base.clone()
        }));
    }
    rules
}

/// Closes the rules whose requests another service gets: through a route of its spec, or through an
/// equal, earlier rule.
pub(super) fn close_shadowed<K>(services: &mut BTreeMap<K, RoutedService>) {
    let mut of_specs = BTreeMap::new();
    let mut of_labels = BTreeMap::new();
    for service in services.values() {
        let rules = service
            .rules
            .iter()
            .filter(|rule| rule.matching == PathMatch::Segments);
        of_specs.extend(rules.map(|rule| (rule.name(), service.name.clone())));
    }
    for RoutedService { name, rules, .. } in services.values_mut() {
        for rule in rules
            .iter_mut()
            .filter(|rule| matches!(rule.matching, PathMatch::Prefix | PathMatch::Exact))
        {
            let first = of_labels
                .entry((
                    rule.name(),
                    rule.matching,
                    rule.priority,
                    rule.is_https_only,
                    rule.tls,
                ))
                .or_insert_with(|| name.clone());
            let winner = of_specs
                .get(rule.name().trim_end_matches('/'))
                .unwrap_or(first);
            if winner != name {
                rule.closed = Some(format!("service {winner} has the same host and path"));
            }
        }
    }
}

/// Returns whether the router is served at any port. An unknown entry point may have had a private address.
fn read_entry_points(
    router: &Options<'_>,
    settings: &RoutingSettings,
    rule: &mut RouteRule,
) -> Result<bool, String> {
    let mut ports = Vec::new();
    let mut unknown = None;
    for name in list(router.get("entrypoints").unwrap_or(&"")) {
        let mapped = settings
            .entry_points
            .as_ref()
            .and_then(|all| all.get(name).copied());
        ports.push(mapped.unwrap_or_else(|| match name {
            "web" | "http" => EntryPointPort::Http,
            "websecure" | "https" => EntryPointPort::Https,
            _ => {
                unknown = Some(QuotedInput(name).to_string());
                EntryPointPort::Https
            }
        }));
    }
    let has_tls = router
        .iter()
        .any(|(option, value)| option.starts_with("tls.") || option == "tls" && is_on(value));
    // A router that names no entry point has all of them, and TLS is often set there.
    let [is_plain, is_secure] = [EntryPointPort::Http, EntryPointPort::Https]
        .map(|port| ports.is_empty() || ports.contains(&port));
    rule.tls = if has_tls || is_secure {
        TlsMode::Auto
    } else {
        TlsMode::Off
    };
    rule.is_https_only = has_tls || !is_plain;
    if let Some(name) = &unknown
        && !migrate::serves_unmapped_entry_points(settings)
    {
        return Err(format!(
            "its entry point {name} may be private, and `muster cluster update --traefik-entrypoints` has not \
             mapped it"
        ));
    }
    rule.remarks
        .extend(unknown.map(LabelRemark::PublicEntryPoint));
    Ok(is_plain || is_secure)
}

fn read_router(
    router: &Options<'_>,
    middlewares: &Middlewares,
    rule: &mut RouteRule,
) -> Result<(), String> {
    match router.get("priority").map(|value| value.parse()) {
        None | Some(Ok(0)) => {}
        Some(priority) => rule.priority = priority.map_err(|_| unsupported("priority"))?,
    }
    const KNOWN: [&str; 7] = [
        "rule",
        "entrypoints",
        "tls",
        "tls.certresolver",
        "middlewares",
        "service",
        "priority",
    ];
    for option in router
        .keys()
        .filter(|option| !KNOWN.contains(&option.as_str()))
    {
        rule.remarks.push(ignored(option)?);
    }
    let mut pending: Vec<_> = list(router.get("middlewares").unwrap_or(&""))
        .rev()
        .collect();
    for _ in 0..=MIDDLEWARES_MAX {
        let Some(name) = pending.pop() else {
            return Ok(());
        };
        let fault = |why: &str| format!("middleware {}: {why}", QuotedInput(name));
        let found = middlewares
            .0
            .get(&local_name(name))
            .ok_or_else(|| fault("it is not defined in labels"))?;
        let steps = found.as_ref().map_err(|why| fault(why))?;
        rule.middlewares.extend_from_slice(&steps.own);
        rule.remarks.extend_from_slice(&steps.remarks);
        pending.extend(steps.chained.iter().rev().map(String::as_str));
    }
    Err(format!(
        "a chain contains itself, or there are more than {MIDDLEWARES_MAX} middlewares"
    ))
}

fn read_service(
    router: &Options<'_>,
    services: &BTreeMap<String, Options<'_>>,
    rule: &mut RouteRule,
) -> Result<(), String> {
    const NO_PORT: &str = "it needs one label traefik.http.services.NAME.loadbalancer.server.port";
    let no_options = Options::new();
    let service = match router.get("service") {
        Some(name) => services.get(&local_name(name)).ok_or_else(|| {
            format!(
                "its service {} is not defined in the same labels",
                QuotedInput(name)
            )
        })?,
        None if services.is_empty() => &no_options,
        None => services
            .values()
            .next()
            .filter(|_| services.len() == 1)
            .ok_or(NO_PORT)?,
    };
    for (option, value) in service {
        match (
            option.strip_prefix("loadbalancer.").unwrap_or_default(),
            *value,
        ) {
            ("server.port", _) => rule.port = value.parse().map_err(|_| unsupported(option))?,
            ("server.scheme", "h2c") => rule.protocol = BackendProtocol::H2c,
            ("server.scheme", "https") => rule.forward.task_tls = true,
            ("server.scheme", "http") => {}
            ("passhostheader", _) if is_on(value) => {}
            ("sticky" | "sticky.cookie", _) => rule.sticky = is_on(value),
            (other, _) => {
                rule.sticky |= other.starts_with("sticky.cookie.");
                rule.remarks.push(ignored(option)?);
            }
        }
    }
    if rule.port == 0 {
        Err(NO_PORT.to_owned())
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Vec<RouteRule> {
        let lines = [
            "services.s.loadbalancer.server.port=80",
            "routers.r.rule=Host(`a.test`)",
        ]
        .iter()
        .chain(lines);
        let labels = lines
            .filter_map(|line| line.split_once('='))
            .map(|(key, value)| (format!("traefik.http.{key}"), value.to_owned()))
            .collect();
        let defined = objects(&labels, "middlewares").into_iter();
        let read = defined.map(|(name, options)| (name, middleware::read(&options, |_| None)));
        let middlewares = Middlewares(read.collect());
        let mut spec = ServiceSpec::new("web", "app:1");
        spec.labels = labels;
        rules(
            &spec,
            &middlewares,
            &RoutingSettings::default().with_labels(),
        )
    }

    #[test]
    fn a_router_of_a_project_defaults_to_the_lowest_exposed_port() {
        let mut spec = ServiceSpec::new("web", "app:1");
        for (key, value) in [
            ("traefik.http.routers.r.rule", "Host(`a.test`)"),
            ("muster.expose", "8080/tcp,53/udp"),
            ("muster.image_ports", "3000/tcp"),
        ] {
            spec.labels.insert(key.to_owned(), value.to_owned());
        }
        let middlewares = Middlewares(BTreeMap::new());
        let settings = RoutingSettings::default().with_labels();
        assert!(rules(&spec, &middlewares, &settings)[0].closed.is_some());

        spec.task.has_compose_semantics = true;
        let rule = rules(&spec, &middlewares, &settings).remove(0);
        assert_eq!((rule.port, rule.closed), (3000, None));
    }

    #[test]
    fn a_router_gives_a_rule_for_each_alternative() {
        let rules = read(&[
            "routers.r.rule=(Host(`A.test`) || Host(`b.test`)) && PathPrefix(`/api`)",
            "routers.r.entryPoints=websecure",
            "routers.r.middlewares=m@swarm",
            "middlewares.m.stripPrefix.prefixes=/api",
        ]);
        assert_eq!(
            rules.iter().map(RouteRule::name).collect::<Vec<_>>(),
            ["a.test/api", "b.test/api"]
        );
        assert_eq!(
            rules[0].middlewares,
            [Middleware::StripPrefix(vec!["/api".to_owned()])]
        );
        assert_eq!(
            (rules[0].port, rules[0].is_https_only, &rules[0].closed),
            (80, true, &None)
        );
    }

    #[test]
    fn entry_points_and_tls_choose_the_ports() {
        for (line, has_http, has_https) in [
            ("", true, true),
            ("routers.r.entrypoints=web", true, false),
            ("routers.r.entrypoints=web,websecure", true, true),
            ("routers.r.entrypoints=https", false, true),
            ("routers.r.tls=true", false, true),
        ] {
            let rule = &read(&[line])[0];
            assert_eq!(
                (!rule.is_https_only, rule.tls != TlsMode::Off),
                (has_http, has_https),
                "{line}"
            );
        }
    }

    #[test]
    fn what_is_unknown_closes_the_route_and_keeps_its_place() {
        for (lines, named) in [
            (&["routers.r.middlewares=auth@file"][..], "auth@file"),
            (
                &[
                    "routers.r.middlewares=m",
                    "middlewares.m.digestauth.users=x",
                ],
                "digestauth",
            ),
            (
                &[
                    "routers.r.middlewares=m",
                    "middlewares.m.basicauth.removeheader=true",
                ],
                "no user",
            ),
            (
                &["routers.r.rule=Host(`a.test`) && Method(`GET`)"],
                "Method",
            ),
            (&["routers.r.rule=Host(`a.test`) && !Path(`/a`)"], "!"),
            (
                &[
                    "routers.r.middlewares=m",
                    "middlewares.m.chain.middlewares=m",
                ],
                "contains itself",
            ),
            (
                &[
                    "routers.r.middlewares=m",
                    "middlewares.m.chain.middlewares=a@file",
                ],
                "a@file",
            ),
            (&["routers.r.entrypoints=vpn"], "vpn"),
            (&["routers.r.tls.options=mtls"], "tls.options"),
            (&["routers.r.service=api@internal"], "api@internal"),
        ] {
            let rules = read(lines);
            assert!(
                rules[0].name() == "a.test" && rules[0].closed.as_ref().unwrap().contains(named),
                "{rules:?}"
            );
        }
    }

    #[test]
    fn labels_give_the_options_of_a_route() {
        for (label, option, remarks) in [
            ("compress=true", "compress", 0),
            ("compress.minResponseBodyBytes=9", "compress", 1),
            ("retry.attempts=3", "sticky", 1),
            ("addPrefix.prefix=/a", "rewrite=/*=/a/*", 0),
            ("replacePath.path=/a", "rewrite=/*=/a", 0),
            ("buffering.maxRequestBodyBytes=1024", "max-body=1k", 0),
            (
                "forwardAuth.address=http://auth:9091/a?b",
                "forward-auth=auth:9091/a?b",
                0,
            ),
        ] {
            let rule =
                read(&["routers.r.middlewares=m", &format!("middlewares.m.{label}")]).remove(0);
            let own =
                RouteRule::from(&parse::route(&format!("a.test:80,tls=off,{option}")).unwrap());
            assert_eq!(
                (rule.middlewares, rule.remarks.len(), rule.closed),
                (own.middlewares, remarks, None)
            );
        }
    }

    #[test]
    fn only_an_option_that_could_change_the_verdict_closes_forward_authentication() {
        let address = "middlewares.m.forwardAuth.address=http://auth:9091/a";
        let plain = read(&["routers.r.middlewares=m", address]).remove(0);
        for (option, is_served) in [
            ("addAuthCookiesToResponse=session", true),
            ("authSigninURL=https://a.test/login", true),
            ("forwardBody=false", true),
            ("headerField=Remote-User", true),
            ("maxBodySize=8192", true),
            ("maxResponseBodySize=8192", true),
            ("preserveLocationHeader=true", true),
            ("preserveRequestMethod=false", true),
            ("tls.insecureSkipVerify=true", true),
            ("authRequestHeaders=Cookie", false),
            ("authResponseHeadersRegex=^X-", false),
            ("forwardBody=true", false),
            ("preserveRequestMethod=true", false),
        ] {
            let label = format!("middlewares.m.forwardAuth.{option}");
            let rule = read(&["routers.r.middlewares=m", address, &label]).remove(0);
            assert_eq!(rule.closed.is_none(), is_served, "{option}");
            if is_served {
                assert_eq!(rule.middlewares, plain.middlewares, "{option}");
            }
            let without_address = read(&["routers.r.middlewares=m", &label]).remove(0);
            assert!(without_address.closed.is_some(), "{option}");
        }
    }

    #[test]
    fn a_chain_stands_for_its_middlewares_in_their_order() {
        let [chained, direct] =
            ["routers.r.middlewares=m,c", "routers.r.middlewares=b,a,c"].map(|line| {
                read(&[
                    line,
                    "middlewares.m.chain.middlewares=b,a",
                    "middlewares.a.compress=true",
                    "middlewares.b.addprefix.prefix=/b",
                    "middlewares.c.headers.stsseconds=9",
                ])
            });
        assert_eq!((chained[0].middlewares.len(), &chained), (3, &direct));
    }

    proptest::proptest! {
        #[test]
        fn any_rule_is_served_or_explained(rule in r"(Host\(`a`\)|Path\(`/b`,`/`\)|PathPrefix|&&|\|\||[()!`, ]|\PC){0,12}") {
            let rules = read(&[&format!("routers.r.rule={rule}")]);
            proptest::prop_assert!(
                !rules.is_empty()
                    && rules.iter().all(
                        |rule| rule.matching != PathMatch::Never || rule.closed.is_some()
                    )
            );
        }
    }
}
