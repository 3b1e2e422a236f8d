//! The options of one of Traefik's middlewares.

use muster_types::{
    parse,
    route::{
        htpasswd, options,
        substitution::Substitution,
        table::{LabelRemark, Middleware},
    },
};

use super::{Options, ignored, is_on, list, unsupported};

/// Options of `headers` that set a response header: to a fixed value, or else to their own.
const SECURITY_HEADERS: [(&str, &str, Option<&str>); 7] = [
    (
        "browserxssfilter",
        "x-xss-protection",
        Some("1; mode=block"),
    ),
    ("contentsecuritypolicy", "content-security-policy", None),
    (
        "contenttypenosniff",
        "x-content-type-options",
        Some("nosniff"),
    ),
    ("customframeoptionsvalue", "x-frame-options", None),
    ("framedeny", "x-frame-options", Some("DENY")),
    ("permissionspolicy", "permissions-policy", None),
    ("referrerpolicy", "referrer-policy", None),
];

#[derive(Clone, PartialEq)]
pub(super) struct MiddlewareSteps {
    pub(super) own: Vec<Middleware>,
    /// The names in `chain.middlewares`.
    pub(super) chained: Vec<String>,
    pub(super) remarks: Vec<LabelRemark>,
}

/// `in_stack` returns the full name of a service.
pub(super) fn read(
    options: &Options<'_>,
    in_stack: impl Fn(&str) -> Option<String>,
) -> Result<MiddlewareSteps, String> {
    let value_of = |option: &str| options.get(option).copied().unwrap_or_default();
    let substitution = |kind: &str| {
        let [regex, replacement] =
            ["regex", "replacement"].map(|key| value_of(&format!("{kind}.{key}")).to_owned());
        Substitution::try_from((regex, replacement))
    };
    let mut all = Vec::new();
    for (option, value) in options {
        all.extend(match option.split_once('.').unwrap_or((option, "")) {
            ("compress", _) => (parse::truth(value) != Ok(false) || option != "compress")
                .then_some(Middleware::Compress),
            // Each option needs the address, so a middleware that lacks it lets nobody in.
            ("forwardauth", name) => {
                if !is_supported_by_forward_auth(name, value) {
                    ignored(option)?;
                }
                let headers = list(value_of("forwardauth.authresponseheaders"));
                let mut auth = parse::forward_auth(value_of("forwardauth.address"), headers)?;
                auth.service = in_stack(&auth.service).unwrap_or(auth.service);
                Some(Middleware::ForwardAuth(auth, None))
            }
            ("buffering", "maxrequestbodybytes") => {
                let bytes = value.parse().map_err(|_| unsupported(option))?;
                (bytes > 0).then_some(Middleware::MaxBody(bytes))
            }
            ("addprefix", "prefix") => Some(rewrite(
                option,
                &format!("{}/*", value.trim_end_matches('/')),
            )?),
            ("replacepath", "path") => Some(rewrite(option, value)?),
            (kind @ "replacepathregex", "regex" | "replacement") => {
                Some(Middleware::RewriteRegex(substitution(kind)?))
            }
            (kind @ "redirectregex", "regex" | "replacement" | "permanent") => {
                Some(Middleware::RedirectRegex {
                    substitution: substitution(kind)?,
                    is_permanent: is_on(value_of("redirectregex.permanent")),
                })
            }
            ("basicauth", "users" | "removeheader") => Some(Middleware::BasicAuth {
                secret: None,
                users: htpasswd::parse(value_of("basicauth.users").replace(',', "\n").as_bytes())?,
                removes_header: is_on(value_of("basicauth.removeheader")),
            }),
            ("redirectscheme", "scheme" | "permanent")
                if value_of("redirectscheme.scheme") == "https" =>
            {
                Some(Middleware::RedirectToHttps {
                    is_permanent: is_on(value_of("redirectscheme.permanent")),
                })
            }
            ("redirectscheme", "port") if *value == "443" => None,
            ("stripprefix", "prefixes") => Some(Middleware::StripPrefix(
                list(value).map(str::to_owned).collect(),
            )),
            ("ipallowlist" | "ipwhitelist", "sourcerange") => Some(Middleware::Allow(
                list(value)
                    .map(parse::address_range)
                    .collect::<Result<_, _>>()
                    .map_err(|error| error.to_string())?,
            )),
            ("headers", "stsincludesubdomains" | "stspreload" | "forcestsheader")
            | ("chain", "middlewares") => None,
            ("headers", "sslredirect") => {
                is_on(value).then_some(Middleware::RedirectToHttps { is_permanent: true })
            }
            ("headers", "stsseconds") if value.parse::<u64>().is_ok() => {
                let part = |option, part| if is_on(value_of(option)) { part } else { "" };
                let value = [
                    "max-age=",
                    value,
                    part("headers.stsincludesubdomains", "; includeSubDomains"),
                    part("headers.stspreload", "; preload"),
                ];
                Some(Middleware::ResponseHeader(
                    "strict-transport-security".to_owned(),
                    value.concat(),
                ))
            }
            ("headers", "framedeny") if options.contains_key("headers.customframeoptionsvalue") => {
                None
            }
            ("headers", name) if !value.contains(char::is_control) => {
                header(name, value).map_err(|()| unsupported(option))?
            }
            (_, _) => ignored(option).map(|_| None)?,
        });
    }
    all.dedup();
    Ok(MiddlewareSteps {
        own: all,
        chained: list(value_of("chain.middlewares"))
            .map(str::to_owned)
            .collect(),
        remarks: options.keys().flat_map(|option| ignored(option)).collect(),
    })
}

fn is_supported_by_forward_auth(option: &str, value: &str) -> bool {
    match option {
        // Only trusted proxies can send the forwarded headers anyway.
        "address" | "authresponseheaders" | "trustforwardheader" => true,
        "forwardbody" | "preserverequestmethod" => parse::truth(value) == Ok(false),
        _ => false,
    }
}

fn rewrite(option: &str, target: &str) -> Result<Middleware, String> {
    let route = parse::route(&format!(
        "any:1,{}",
        options::field("rewrite", &format!("/*={target}"))
    ));
    Ok(Middleware::Rewrite(
        route.map_err(|_| unsupported(option))?.options.rewrites,
    ))
}

fn header(option: &str, value: &str) -> Result<Option<Middleware>, ()> {
    Ok(
        match option
            .split_once('.')
            .filter(|(_, name)| options::is_settable_header(name))
        {
            Some(("customrequestheaders", name)) => {
                Some(Middleware::RequestHeader(name.to_owned(), value.to_owned()))
            }
            Some(("customresponseheaders", name)) => Some(Middleware::ResponseHeader(
                name.to_owned(),
                value.to_owned(),
            )),
            _ => {
                let (_, name, fixed) = SECURITY_HEADERS
                    .into_iter()
                    .find(|(known, ..)| *known == option)
                    .ok_or(())?;
                (fixed.is_none() || is_on(value)).then(|| {
                    Middleware::ResponseHeader(name.to_owned(), fixed.unwrap_or(value).to_owned())
                })
            }
        },
    )
}
