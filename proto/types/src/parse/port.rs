//! Published ports, in the short and the long form of `docker service create --publish`.

use std::{net::IpAddr, ops::RangeInclusive};

use super::{ParseError, choice, is_negative, options::LongFormFields};
use crate::endpoint::{PortConfig, Protocol, PublishMode};

const WHAT: &str = "port";
const ACCEPTED: &str =
    "write it like 8000:80, 80, 8000-8002:80-82 or published=8000,target=80,mode=host,protocol=tcp";

/// Parses one port, or several if the input has a range. A published port of zero has yet to be
/// allocated.
pub fn port(text: &str) -> Result<Vec<PortConfig>, ParseError> {
    if text.contains('=') {
        long(text).map(|port| vec![port])
    } else {
        short(text)
    }
}

fn reject(text: &str, wrong: impl Into<String>) -> ParseError {
    ParseError::new(WHAT, text, wrong, ACCEPTED)
}

fn short(text: &str) -> Result<Vec<PortConfig>, ParseError> {
    if is_negative(text) {
        return Err(reject(text, "it is negative"));
    }
    if is_list(text) {
        return Err(reject(
            text,
            "it holds several ports, and each needs a flag or an entry of its own",
        ));
    }
    let (ports, protocol) = match text.split_once('/') {
        Some((ports, name)) => (ports, protocol(text, name)?),
        None => (text, Protocol::Tcp),
    };
    let (before, target) = ports.rsplit_once(':').unzip();
    let target = target.unwrap_or(ports);
    let (host_ip, published) = match before.map(|before| before.rsplit_once(':').ok_or(before)) {
        None => (None, None),
        Some(Ok((ip, published))) => (
            Some(address(text, ip)?).filter(|ip| ip.is_ipv4() || !ip.is_unspecified()),
            Some(published).filter(|published| !published.is_empty()),
        ),
        Some(Err(published)) => (None, Some(published)),
    };
    let config = |target, published| PortConfig {
        protocol,
        target,
        published,
        mode: PublishMode::Ingress,
        host_ip,
    };
    let targets = range(text, target)?;
    if *targets.start() == 0 {
        return Err(reject(text, "the port in the container is zero"));
    }
    let published = match published {
        None => return Ok(targets.map(|target| config(target, 0)).collect()),
        Some(published) => range(text, published)?,
    };
    if *published.start() == 0 && published.len() > 1 {
        return Err(reject(text, "a range cannot start at zero"));
    }
    if targets.len() == 1 {
        return Ok(published
            .map(|published| config(*targets.start(), published))
            .collect());
    }
    if published.len() != targets.len() {
        return Err(reject(text, "its two ranges differ in length"));
    }
    Ok(published
        .zip(targets)
        .map(|(published, target)| config(target, published))
        .collect())
}

fn is_list(text: &str) -> bool {
    text.contains(',') || text.contains(' ') && text.split(' ').all(|part| short(part).is_ok())
}

fn range(text: &str, part: &str) -> Result<RangeInclusive<u16>, ParseError> {
    let (first, last) = match part.split_once('-') {
        None => (part, part),
        Some(ends) => ends,
    };
    let first = number(text, first)?;
    let last = number(text, last)?;
    if first > last {
        return Err(reject(text, "a range ends before it starts"));
    }
    Ok(first..=last)
}

pub(super) fn digits(text: &str) -> Option<u16> {
    if text.is_empty() || !text.bytes().all(|b| b.is_ascii_digit()) {
        None
    } else {
        text.parse().ok()
    }
}

fn number(text: &str, part: &str) -> Result<u16, ParseError> {
    digits(part).ok_or_else(|| {
        reject(
            text,
            format!("{} is not a port from 0 to 65535", super::QuotedInput(part)),
        )
    })
}

/// Parses a protocol. The error names the user's whole text, and not only the protocol.
fn protocol(text: &str, name: &str) -> Result<Protocol, ParseError> {
    choice::protocol(name).map_err(|error| reject(text, error.wrong))
}

fn long(text: &str) -> Result<PortConfig, ParseError> {
    let mut options = LongFormFields::read(WHAT, text, ACCEPTED)?;
    let host_ip = match options.take(&["host_ip", "host-ip"])? {
        Some(ip) => Some(address(text, &ip)?),
        None => None,
    };
    let target = match options.take(&["target"])? {
        Some(target) => number(text, &target)?,
        None => return Err(options.reject("target is missing")),
    };
    if target == 0 {
        return Err(options.reject("the port in the container is zero"));
    }
    let published = options
        .take(&["published"])?
        .map_or(Ok(0), |published| number(text, &published))?;
    let protocol = options
        .take(&["protocol"])?
        .map_or(Ok(Protocol::Tcp), |name| protocol(text, &name))?;
    let mode = match options.take(&["mode"])? {
        Some(name) => choice::publish_mode(&name).map_err(|error| options.reject(error.wrong))?,
        None => PublishMode::Ingress,
    };
    options.finish()?;
    Ok(PortConfig {
        protocol,
        target,
        published,
        mode,
        // In host mode, 0.0.0.0 leaves out IPv6.
        host_ip: host_ip
            .filter(|ip| mode == PublishMode::Host || ip.is_ipv4() || !ip.is_unspecified()),
    })
}

fn address(text: &str, part: &str) -> Result<IpAddr, ParseError> {
    let inner = part
        .strip_prefix('[')
        .and_then(|part| part.strip_suffix(']'));
    inner.unwrap_or(part).parse().map_err(|_| {
        let wrong = format!("{} is not an IP address", super::QuotedInput(part));
        reject(text, wrong)
    })
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    fn shown(text: &str) -> String {
        let ports = port(text).expect(text);
        let each = ports.iter().map(|p| {
            let at = p.host_ip.map(|ip| format!(" at {ip}")).unwrap_or_default();
            format!("{}:{}/{} {}{at}", p.published, p.target, p.protocol, p.mode)
        });
        each.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn accepted() {
        for (text, expected) in [
            ("8000:80", "8000:80/tcp ingress"),
            ("80", "0:80/tcp ingress"),
            ("0:80", "0:80/tcp ingress"),
            ("8000:80/tcp", "8000:80/tcp ingress"),
            ("8000:80/TCP", "8000:80/tcp ingress"),
            ("53:53/udp", "53:53/udp ingress"),
            ("53/UDP", "0:53/udp ingress"),
            ("10.0.0.5:53:53/udp", "53:53/udp ingress at 10.0.0.5"),
            ("127.0.0.1::80", "0:80/tcp ingress at 127.0.0.1"),
            ("[::1]:1:2", "1:2/tcp ingress at ::1"),
            ("0.0.0.0:1:2", "1:2/tcp ingress at 0.0.0.0"),
            ("[::]:1:2", "1:2/tcp ingress"),
            ("target=80,host_ip=10.0.0.5", "0:80/tcp ingress at 10.0.0.5"),
            (
                "mode=host,published=53,target=53,protocol=udp,host_ip=10.0.0.5",
                "53:53/udp host at 10.0.0.5",
            ),
            ("target=80,mode=host,host-ip=[::1]", "0:80/tcp host at ::1"),
            (
                "8000-8001:80-81",
                "8000:80/tcp ingress, 8001:81/tcp ingress",
            ),
            (
                "8000-8002:80",
                "8000:80/tcp ingress, 8001:80/tcp ingress, 8002:80/tcp ingress",
            ),
            ("80-81/tcp", "0:80/tcp ingress, 0:81/tcp ingress"),
            ("65535:65535", "65535:65535/tcp ingress"),
            ("published=8080,target=80", "8080:80/tcp ingress"),
            ("target=80", "0:80/tcp ingress"),
            (
                "mode=host,protocol=tcp,published=8080,target=80",
                "8080:80/tcp host",
            ),
        ] {
            assert_eq!(shown(text), expected, "{text}");
        }
    }

    #[test]
    fn rejected() {
        check::rejected(
            port,
            &[
                "", ":", "80:", ":80", "a:80", "80:b", "65536", "80:0", "0", "-1:80", "+1:80",
                "1:80-81", "2-1:3-2",
            ],
        );
        check::rejected(
            port,
            &[
                "127.0.0.1:80",
                "localhost:80:80",
                "::80",
                "80:80/sctp",
                "80:80/",
                "0-1:80-81",
                "0-1:80",
            ],
        );
        check::rejected(
            port,
            &[
                "published=80",
                "target=0",
                "target=",
                "target=80,target=81",
                "target=80,x=1",
                "target=80,mode=both",
            ],
        );
        check::rejected(
            port,
            &[
                "target=80,,",
                "target=80,mode=host,host_ip=here",
                "target=80,mode=host,host_ip=10.0.0.5,host_ip=10.0.0.6",
                "target=80,protocol=sctp",
                "=80",
            ],
        );
    }

    #[test]
    fn sentences() {
        let accepted = "write it like 8000:80, 80, 8000-8002:80-82 or \
                        published=8000,target=80,mode=host,protocol=tcp";
        for (text, wrong) in [
            ("80:80/sctp", "sctp is not supported, only tcp and udp are"),
            (
                "target=80,mode=host,host_ip=here",
                "\"here\" is not an IP address",
            ),
            (
                "8080:8000,9090:9000",
                "it holds several ports, and each needs a flag or an entry of its own",
            ),
            (
                "8080:8000 9090:9000",
                "it holds several ports, and each needs a flag or an entry of its own",
            ),
            ("8080:80 ", "\"80 \" is not a port from 0 to 65535"),
            ("70000:80", "\"70000\" is not a port from 0 to 65535"),
            ("target=80,size=1", "\"size\" is not a known field"),
        ] {
            check::says(
                port,
                text,
                &format!("invalid port {text:?}: {wrong}; {accepted}"),
            );
        }
    }
}
