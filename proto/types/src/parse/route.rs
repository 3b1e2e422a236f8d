//! Routes: `shop.example.com/api:8000,strip-path`, or `host=shop.example.com,path=/api,port=8000`.

mod options;

use std::net::IpAddr;

pub use self::options::forward_auth;
use super::{ParseError, is_dns_name, options::LongFormFields};
use crate::{
    canary::Percent,
    route::{AddressRange, BackendProtocol, Route, TlsMode},
};

const ACCEPTED: &str = "write HOST[/PATH]:PORT, like shop.example.com:8000, and after commas options \
                        such as compress, tls=off or response-header=\"NAME=VALUE\", as in \
                        docs/routes.md";
const PATH_BYTES_MAX: usize = 255;

pub fn route(text: &str) -> Result<Route, ParseError> {
    let reject = |wrong: &str| ParseError::new("route", text, wrong, ACCEPTED);
    let (first, options) = text.split_at(text.find(',').unwrap_or(text.len()));
    if first.contains('=') {
        return long_form(text);
    }
    if super::scheme(first).is_some() {
        return Err(reject("it begins with a scheme"));
    }
    let (host, path, port) = split(first.trim());
    let port = port.map(|port| format!(",port={port}")).unwrap_or_default();
    long_form(&format!("host={host},path=/{path}{port}{options}"))
        .map_err(|error| reject(&error.wrong))
}

/// Returns host, path without its first slash, and port. The port may also stand before the path, as in a URL.
fn split(text: &str) -> (&str, &str, Option<&str>) {
    fn cut_port(text: &str) -> (&str, Option<&str>) {
        text.rsplit_once(':')
            .filter(|_| !text.ends_with(']'))
            .map_or((text, None), |(rest, port)| (rest, Some(port)))
    }
    let (host, path) = text.split_once('/').unwrap_or((text, ""));
    match (cut_port(host), cut_port(path)) {
        (_, (path, Some(port))) => (host, path, Some(port)),
        ((host, port), _) => (host, path, port),
    }
}

/// Returns the name of a route that is written with or without its other fields.
pub fn route_name(text: &str) -> Result<String, ParseError> {
    route(text)
        .or_else(|error| route(&format!("{text},port=1")).map_err(|_| error))
        .map(|route| route.name())
}

fn long_form(text: &str) -> Result<Route, ParseError> {
    let mut fields = LongFormFields::read("route", text, ACCEPTED)?;
    let reject = |wrong: &str| ParseError::new("route", text, wrong, ACCEPTED);
    let host = fields
        .take(&["host"])?
        .ok_or_else(|| reject("it has no host"))?;
    let port = |port: String| {
        port.parse()
            .ok()
            .filter(|port| *port != 0)
            .ok_or_else(|| reject("its port is not from 1 to 65535"))
    };
    let protocol = fields.take(&["protocol"])?;
    let tls = fields.take(&["tls"])?;
    let route = Route {
        host: route_host(&host)
            .map_err(|_| reject("its host is neither a DNS name in ASCII nor an IP address"))?,
        path: fields
            .take(&["path"])?
            .unwrap_or_default()
            .trim_end_matches('/')
            .to_owned(),
        port: fields
            .take(&["port"])?
            .map(port)
            .transpose()?
            .unwrap_or_default(),
        protocol: match protocol.as_deref() {
            None | Some("http" | "https") => BackendProtocol::Http,
            Some("h2c") => BackendProtocol::H2c,
            Some(_) => return Err(reject("its protocol is not http, https or h2c")),
        },
        strip_path: fields.take_flag(&["strip-path", "strip_path"])?,
        redirect: fields
            .take(&["redirect"])?
            .map(|target| target.trim_end_matches('/').to_owned()),
        tls: match tls.as_deref() {
            None | Some("auto" | "true" | "dns") => TlsMode::Auto,
            Some("acme") => TlsMode::Acme,
            Some("local") => TlsMode::Local,
            Some("off" | "none" | "false") => TlsMode::Off,
            Some(_) => return Err(reject("tls is not auto, acme, dns, local or off")),
        },
        basic_auth: fields.take(&["basic-auth", "basic_auth"])?,
        allow: fields
            .take_all("allow")?
            .iter()
            .map(|range| address_range(range))
            .collect::<Result<_, _>>()
            .map_err(|_| reject("allow is neither an IP address nor a subnet"))?,
        sticky: fields.take_flag(&["sticky"])?,
        options: options::read(
            &mut fields,
            protocol.as_deref() == Some("https"),
            tls.as_deref() == Some("dns"),
        )?,
    };
    fields.finish()?;
    mistake(&route).map_or(Ok(route), |wrong| Err(reject(wrong)))
}

fn mistake(route: &Route) -> Option<&'static str> {
    if !is_path(&route.path) {
        return Some(
            "its path is not a prefix like /api/v1, of up to 255 letters, digits and -._~@+",
        );
    }
    if route.strip_path && route.path.is_empty() {
        return Some("it has no path to strip");
    }
    if route
        .basic_auth
        .as_deref()
        .is_some_and(|name| !is_segment(name))
    {
        return Some("basic-auth is not the name of a secret");
    }
    let options = &route.options;
    if options.dns_challenge && route.host.parse::<IpAddr>().is_ok() {
        return Some("tls=dns needs a name, and its host is an IP address");
    }
    let is_below = |path: &String| {
        path.strip_prefix(&route.path)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let mut sources = options.redirects.0.keys().chain(options.rewrites.0.keys());
    if !sources.all(is_below) {
        return Some("a path to redirect or rewrite is not below its own path");
    }
    let Some(target) = &route.redirect else {
        return (route.port == 0).then_some("it has no port of the container");
    };
    let rest = ["https://", "http://"]
        .iter()
        .find_map(|scheme| target.strip_prefix(scheme))
        .unwrap_or(target);
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, _, port) = split(authority);
    if route.port != 0 || route.sticky || route.protocol != BackendProtocol::Http {
        Some("a redirect reaches no task, so it cannot have port, protocol or sticky")
    } else if options.task_tls
        || options.compress
        || options.timeout.is_some()
        || !options.request_headers.is_empty()
    {
        Some("a redirect reaches no task, so it cannot have options for one")
    } else if route_host(host).is_err()
        || host.starts_with('*')
        || !is_path(path)
        || port.is_some_and(|port| port.parse::<u16>().is_err())
    {
        Some("redirect is neither a host nor a URL without a query")
    } else {
        (rest.eq_ignore_ascii_case(&route.host) && !route.strip_path)
            .then_some("it redirects to itself")
    }
}

fn is_path(path: &str) -> bool {
    let mut segments = path.split('/');
    path.len() <= PATH_BYTES_MAX && segments.next() == Some("") && segments.all(is_segment)
}

/// Clients need to encode none of these characters.
fn is_segment(segment: &str) -> bool {
    !matches!(segment, "" | "." | "..")
        && segment
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._~@+".contains(&byte))
}

/// Returns the canonical form of a DNS name, a wildcard or an IP address.
pub fn route_host(text: &str) -> Result<String, ParseError> {
    let bare = text
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(text);
    if let Ok(address) = bare.parse::<IpAddr>() {
        return Ok(address.to_string());
    }
    let name = text.strip_suffix('.').unwrap_or(text);
    let has_numeric_end = name
        .rsplit('.')
        .next()
        .is_some_and(|last| last.bytes().all(|byte| byte.is_ascii_digit()));
    if is_dns_name(name.strip_prefix("*.").unwrap_or(name)) && !has_numeric_end {
        return Ok(name.to_ascii_lowercase());
    }
    Err(ParseError::new(
        "host",
        text,
        "it is neither a DNS name in ASCII nor an IP address",
        "write it like shop.example.com",
    ))
}

pub fn ip_address(text: &str) -> Result<IpAddr, ParseError> {
    let ip = route_host(text.trim())
        .ok()
        .and_then(|host| host.parse::<IpAddr>().ok());
    ip.map(|ip| ip.to_canonical()).ok_or_else(|| {
        ParseError::new(
            "address",
            text,
            "it is not an IP address without a port",
            "write it like 203.0.113.1 or 2001:db8::1",
        )
    })
}

pub fn address_range(text: &str) -> Result<AddressRange, ParseError> {
    let range = text
        .trim()
        .parse()
        .or_else(|_| text.trim().parse::<IpAddr>().map(ipnet::IpNet::from));
    range.map(|range| AddressRange(range.trunc())).map_err(|_| {
        ParseError::new(
            "subnet",
            text,
            "it is neither an IP address nor a subnet",
            "write it like 10.0.0.0/8",
        )
    })
}

/// Parses `5%` or `0.25%`. Only zero needs no sign, because `0.5` could be meant as a half.
pub fn percent(text: &str) -> Result<Percent, ParseError> {
    let number = text.strip_suffix('%').or((text == "0").then_some(text));
    let hundredths = number.and_then(|number| {
        let (whole, fraction) = number.trim().split_once('.').unwrap_or((number.trim(), ""));
        format!("{whole}{fraction:0<2}")
            .parse()
            .ok()
            .filter(|_| whole.starts_with(|c: char| c.is_ascii_digit()) && fraction.len() <= 2)
    });
    hundredths.map(Percent).ok_or_else(|| {
        ParseError::new(
            "percentage",
            text,
            "it is not a number with % and up to two decimals",
            "write it like 5% or 0.5%",
        )
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{super::check::rejected, *};

    #[test]
    fn each_form_gives_the_same_route() {
        for text in [
            "Shop.Example.com./api/:80",
            "shop.example.com:80/api",
            "port=80,host=shop.example.com,path=/api",
        ] {
            assert_eq!(route(text).unwrap().to_string(), "shop.example.com/api:80");
        }
        assert_eq!(route_name("A.test/b").unwrap(), "a.test/b");
        assert_eq!(percent("0.5%"), Ok(Percent(50)));
        rejected(percent, &["5", "%", "-1%", "0.001%", "1e3%"]);
        rejected(
            route,
            &[
                "",
                "a.test",
                "80:80",
                "a.test:0",
                "https://a.test:80",
                "a.*.test:80",
                "a.test/../b:80",
                "a.test/b/*:80",
                "bücher.test:80",
                "a.test:80,tls=yes",
                "a.test:80,allow=10/8",
                "a.test:80,redirect=b.test",
                "a.test,redirect=a.test",
                "a.test:80,x",
                "a.test:80,response-header=a=b\r\nc: d",
                "a.test:80,response-header=a",
                "a.test:80,request-header=Content-Length=0",
                "a.test:80,forward-auth=https://auth.example.com/",
                "a.test:80,auth-header=a",
                "a.test:80,rewrite=/a=/b/*",
                "a.test:80,rewrite=/a=https://b.test/",
                "a.test:80,redirect-path=/a/*=https://b.test*",
                "a.test/b:80,redirect-path=/a=/c",
                "a.test:80,max-body=0",
                "a.test:80,timeout=5",
            ],
        );
    }

    proptest! {
        #[test]
        fn a_route_reads_back_as_it_is_shown(
            text in r#"(a\.test|\*\.B|\[::1\]|\PC{0,4})(/[ab.:/"]{0,3})?(:80)?(,(compress|hsts|protocol=https|max-body=[0-9]{1,7}|timeout=[0-9]{1,6}[um]s|response-header="A=(\PC|,|""|=){0,3}"|rewrite=/a/\*=/\PC?|forward-auth=a/\PC,auth-header=A|sticky|strip-path|tls=off|protocol=h2c|allow=::1/8|basic-auth=\PC|redirect=(http://)?b(:1)?/?\PC?)){0,3}"#
        ) {
            if let Ok(parsed) = route(&text) {
                prop_assert_eq!(route(&parsed.to_string()), Ok(parsed));
            }
        }
    }
}
