//! Published ports.

use std::net::IpAddr;

use crate::endpoint::PortConfig;

/// Formats `*:8000->80/tcp, *:9000-9002->90-92/tcp`. A port that is not allocated yet has no first
/// half.
#[must_use]
pub fn ports(ports: &[PortConfig]) -> String {
    let mut sorted: Vec<&PortConfig> = ports.iter().collect();
    sorted.sort_by_key(|port| {
        let addresses = (port.protocol, port.mode, port.host_ip);
        (addresses, port.published, port.target)
    });
    let mut shown: Vec<String> = Vec::new();
    let mut rest = sorted.as_slice();
    while let Some(first) = rest.first() {
        let length = 1 + rest
            .windows(2)
            .take_while(|pair| port_follows(pair[0], pair[1]))
            .count();
        shown.push(span(first, rest[length - 1]));
        rest = &rest[length..];
    }
    shown.join(", ")
}

/// Returns whether the two ports are neighbours in one range.
#[must_use]
pub fn port_follows(before: &PortConfig, after: &PortConfig) -> bool {
    before.published != 0
        && (before.protocol, before.mode, before.host_ip)
            == (after.protocol, after.mode, after.host_ip)
        && before.published.checked_add(1) == Some(after.published)
        && before.target.checked_add(1) == Some(after.target)
}

fn span(first: &PortConfig, last: &PortConfig) -> String {
    let range = |first: u16, last: u16| {
        if first == last {
            first.to_string()
        } else {
            format!("{first}-{last}")
        }
    };
    let target = range(first.target, last.target);
    match first.published {
        0 => format!("{target}/{}", first.protocol),
        published => format!(
            "{}:{}->{target}/{}",
            first.host_ip.map_or_else(|| "*".to_owned(), address),
            range(published, last.published),
            first.protocol
        ),
    }
}

fn address(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    #[test]
    fn forms() {
        let shown = |inputs: &[&str]| {
            let read: Vec<PortConfig> = inputs
                .iter()
                .flat_map(|text| parse::port(text).expect(text))
                .collect();
            ports(&read)
        };
        assert_eq!(shown(&[]), "");
        assert_eq!(shown(&["8000:80"]), "*:8000->80/tcp");
        assert_eq!(shown(&["80"]), "80/tcp");
        assert_eq!(
            shown(&["9000-9002:90-92", "8000:80"]),
            "*:8000->80/tcp, *:9000-9002->90-92/tcp"
        );
        assert_eq!(
            shown(&["1:1", "target=2,published=2,mode=host"]),
            "*:1->1/tcp, *:2->2/tcp"
        );
        assert_eq!(
            shown(&[
                "53:53/udp",
                "53:53",
                "mode=host,published=54,target=54,host_ip=10.0.0.5",
                "mode=host,published=55,target=55,host_ip=::1",
            ]),
            "*:53->53/tcp, 10.0.0.5:54->54/tcp, [::1]:55->55/tcp, *:53->53/udp"
        );
        assert_eq!(
            shown(&["65534-65535:1-2", "80-81"]),
            "80/tcp, 81/tcp, *:65534-65535->1-2/tcp"
        );
    }
}
