//! Published ports that some nodes could not open, as short text for tables and as warnings.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::v1;
use muster_types::{
    endpoint::{ClosedPort, ClosedReason},
    show::counted,
};

use crate::{
    error::Error,
    format::text::{listed, one_line},
    response::required,
};

/// Maximum number of hosts in a warning. More would add no information.
const HOSTS_SHOWN_MAX: usize = 3;

/// A published port of a service that is closed on one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedOn {
    pub port: ClosedPort,
    pub node_id: String,
    pub node_name: String,
}

impl TryFrom<v1::ClosedPortOnNode> for ClosedOn {
    type Error = Error;

    fn try_from(closed: v1::ClosedPortOnNode) -> Result<Self, Error> {
        Ok(Self {
            port: required("a closed port", closed.port)?,
            node_id: closed.node_id,
            node_name: one_line(&closed.node_name),
        })
    }
}

/// Groups the hosts by closed port and error.
fn by_port(closed: &[ClosedOn]) -> BTreeMap<(u16, Option<String>), Vec<String>> {
    let mut ports: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for ClosedOn {
        port, node_name, ..
    } in closed
    {
        let error = match &port.reason {
            ClosedReason::InUse => None,
            ClosedReason::Other(error) => Some(one_line(error)),
        };
        ports
            .entry((port.port, error))
            .or_default()
            .push(node_name.clone());
    }
    ports
}

/// Returns one warning for each port and reason. Empty if all ports are open.
#[must_use]
pub fn warnings(closed: &[ClosedOn]) -> Vec<String> {
    let warning = |((port, error), hosts): ((u16, Option<String>), Vec<String>)| {
        let hosts = listed(&hosts, HOSTS_SHOWN_MAX);
        match error {
            None => format!(
                "port {port} is closed on {hosts}: another process uses it there and gets the \
                 requests; stop that process, or publish another port"
            ),
            Some(error) => {
                format!(
                    "port {port} is closed on {hosts}: {error}; fix the cause there, or publish \
                     another port"
                )
            }
        }
    };
    by_port(closed).into_iter().map(warning).collect()
}

/// Returns text such as `port 8123 closed on host5` for a table. Empty if all ports are open.
#[must_use]
pub fn short(closed: &[ClosedOn]) -> String {
    let ports: BTreeSet<u16> = closed.iter().map(|one| one.port.port).collect();
    match (closed, ports.len()) {
        ([], _) => String::new(),
        ([only], _) => format!("port {} closed on {}", only.port.port, only.node_name),
        ([first, ..], 1) => format!(
            "port {} closed on {}",
            first.port.port,
            counted(closed.len(), "node")
        ),
        (_, several) => format!("{several} ports closed on some nodes"),
    }
}

/// Returns text such as `host5:8123/tcp, host6:8123/tcp` for scripts.
#[must_use]
pub fn all(closed: &[ClosedOn]) -> String {
    let each = closed
        .iter()
        .map(|one| format!("{}:{}/{}", one.node_name, one.port.port, one.port.protocol));
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use muster_types::endpoint::Protocol;

    use super::*;

    fn on(hostname: &str, port: u16, reason: ClosedReason) -> ClosedOn {
        let port = ClosedPort {
            protocol: Protocol::Tcp,
            port,
            reason,
        };
        ClosedOn {
            port,
            node_id: "n1".to_owned(),
            node_name: hostname.to_owned(),
        }
    }

    #[test]
    fn each_port_is_reported_once_with_its_hosts() {
        let taken = |hostname| on(hostname, 80, ClosedReason::InUse);
        let denied = on(
            "host2",
            81,
            ClosedReason::Other("permission\x1b[2J denied".to_owned()),
        );
        assert_eq!((warnings(&[]), short(&[])), (Vec::new(), String::new()));
        assert_eq!(
            warnings(&[taken("host1"), denied.clone(), taken("host2")]),
            [
                "port 80 is closed on host1 and host2: another process uses it there and gets the \
                 requests; stop that process, or publish another port",
                "port 81 is closed on host2: permission [2J denied; fix the cause there, or \
                 publish another port",
            ]
        );
        assert_eq!(short(&[taken("host1")]), "port 80 closed on host1");
        assert_eq!(
            short(&[taken("host1"), taken("host2")]),
            "port 80 closed on 2 nodes"
        );
        assert_eq!(
            short(&[taken("host1"), denied.clone()]),
            "2 ports closed on some nodes"
        );
        assert_eq!(all(&[taken("host1"), denied]), "host1:80/tcp, host2:81/tcp");
    }
}
