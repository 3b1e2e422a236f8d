//! The daemon's settings, which the command line reads from its flags.

use std::{
    convert::Infallible,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    path::PathBuf,
};

use muster_types::{election_timeout::ElectionTimeout, node::ListenAddress};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use tonic::body::Body;

/// The manager's gRPC services or the dashboard, boxed because their types are internal details.
pub type HttpService =
    tower::util::BoxCloneSyncService<http::Request<Body>, http::Response<Body>, Infallible>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// The engine of the present membership. A host that joins a cluster takes Docker Engine where
    /// its socket responds, else the embedded engine.
    Auto,
    /// Docker Engine, through its socket.
    Docker,
    /// The engine in this binary.
    Embedded,
    /// No containers at all: tasks are simulated. For tests.
    Sim,
}

/// What a node listens on unless a flag names an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum IpFamilies {
    /// IPv4 only. It applies if the membership's record names no families, because the host's firewall may not
    /// cover IPv6.
    #[default]
    Ipv4,
    Both,
}

impl IpFamilies {
    pub(crate) fn resolve(self, address: ListenAddress) -> SocketAddr {
        // A kernel that has booted with `ipv6.disable=1` lacks the family.
        let all = || {
            if self == Self::Both && Socket::new(Domain::IPV6, Type::STREAM, None).is_ok() {
                Ipv6Addr::UNSPECIFIED.into()
            } else {
                Ipv4Addr::UNSPECIFIED.into()
            }
        };
        SocketAddr::new(address.ip.unwrap_or_else(all), address.port)
    }
}

#[derive(Clone, Debug)]
pub struct Settings {
    /// Returns a static executable that waits, for `service run`.
    pub idle_program: fn() -> &'static [u8],
    /// Directory for everything that must outlive the daemon.
    pub data_dir: PathBuf,
    pub listen_addr: ListenAddress,
    /// Addresses of routes and published ports. Empty for the IP of the listen address.
    pub publish_addrs: Vec<IpAddr>,
    /// Address at which other nodes reach this one, if it is not the listen address.
    pub advertise_addr: Option<String>,
    /// Socket for the command line of this host.
    pub socket: PathBuf,
    /// Group whose members may use the sockets. The default is `muster`, if there is such a group.
    pub socket_group: Option<String>,
    pub engine: Engine,
    pub docker_socket: PathBuf,
    /// Socket for clients that speak Docker's API. The default is beside `socket`.
    pub docker_api_socket: Option<PathBuf>,
    /// Socket for clients that only read through Docker's API. The default is in a directory beside `socket`.
    pub docker_api_read_only_socket: Option<PathBuf>,
    /// Address at which Prometheus reads metrics.
    pub metrics_addr: Option<SocketAddr>,
    pub election_timeout: ElectionTimeout,
    pub log_format: LogFormat,
    /// Filter of the log. The default is `RUST_LOG`, or else `info,openraft=off`.
    pub log_level: Option<String>,
    /// Commit that the binary was built from.
    pub commit: Option<&'static str>,
    /// Creates the service for the pages at the access host. Each request has a service for RPCs among its extensions.
    pub dashboard: Option<fn() -> HttpService>,
}

impl Settings {
    /// Returns the settings of a daemon that keeps its files in `dir` and simulates its
    /// containers.
    #[cfg(test)]
    pub(crate) fn for_tests(dir: &std::path::Path, address: &str) -> Self {
        Self {
            idle_program: || &[],
            data_dir: dir.to_owned(),
            listen_addr: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into(),
            publish_addrs: Vec::new(),
            advertise_addr: Some(address.to_owned()),
            socket: dir.join("socket"),
            socket_group: None,
            engine: Engine::Sim,
            docker_socket: dir.join("no-docker"),
            docker_api_socket: None,
            docker_api_read_only_socket: None,
            metrics_addr: None,
            election_timeout: ElectionTimeout::DEFAULT,
            log_format: LogFormat::Text,
            log_level: None,
            commit: None,
            dashboard: None,
        }
    }

    /// Returns the IPs on which published ports are opened. One that another includes could not be bound.
    pub(crate) fn ingress_ips(&self, listen: SocketAddr) -> Vec<IpAddr> {
        let named = &self.publish_addrs;
        let includes = |all: &IpAddr, ip: &IpAddr| {
            all != ip && all.is_unspecified() && (all.is_ipv6() || ip.is_ipv4())
        };
        let distinct = named
            .iter()
            .filter(|ip| !named.iter().any(|all| includes(all, ip)));
        distinct
            .copied()
            .chain(named.is_empty().then(|| listen.ip()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn published_addresses_do_not_overlap() {
        let ips = |list: &str| {
            list.split_whitespace()
                .map(|ip| ip.parse().unwrap())
                .collect::<Vec<IpAddr>>()
        };
        for (named, opened) in [
            ("", "10.0.0.1"),
            ("0.0.0.0 :: fd00::1", "::"),
            ("10.0.0.2 0.0.0.0 fd00::1", "0.0.0.0 fd00::1"),
        ] {
            let settings = Settings {
                publish_addrs: ips(named),
                ..Settings::for_tests("".as_ref(), "")
            };
            assert_eq!(
                settings.ingress_ips("10.0.0.1:1".parse().unwrap()),
                ips(opened)
            );
        }
    }
}
