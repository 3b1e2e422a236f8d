//! The options of one of Traefik's middlewares.

use muster_types::{
    parse,
    route::{htpasswd, table::Middleware},
};

use super::{Options, is_on, list, unsupported};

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

pub(super) fn read(options: &Options<'_>) -> Result<Vec<Middleware>, String> {
    let value_of = |option: &str| options.get(option).copied().unwrap_or_default();
    let mut all = Vec::new();
    for (option, value) in options {
        all.extend(match option.split_once('.').unwrap_or((option, "")) {
            ("compress", _) => None,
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
            ("headers", "stsincludesubdomains" | "stspreload" | "forcestsheader") => None,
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
            (_, _) => return Err(unsupported(option)),
        });
    }
    all.dedup();
    Ok(all)
}

fn header(option: &str, value: &str) -> Result<Option<Middleware>, ()> {
    // The proxy alone frames messages.
    let may_be_set = |name: &str| {
        !matches!(
            name,
            "" | "content-length" | "transfer-encoding" | "connection" | "upgrade"
        ) && name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    Ok(
        match option.split_once('.').filter(|(_, name)| may_be_set(name)) {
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
