//! The daemon's settings, which the command line reads from its flags.

use std::{
    convert::Infallible,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use muster_types::election_timeout::ElectionTimeout;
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

#[derive(Clone, Debug)]
pub struct Settings {
    /// Returns a static executable that waits, for `service run`.
    pub idle_program: fn() -> &'static [u8],
    /// Directory for everything that must outlive the daemon.
    pub data_dir: PathBuf,
    /// Address for connections of other nodes. Published ports are opened on the same IP.
    pub listen_addr: SocketAddr,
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
            listen_addr: "127.0.0.1:0".parse().expect("an address"),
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

    /// Returns the IP on which published ports are opened.
    pub(crate) fn ingress_ip(&self) -> IpAddr {
        self.listen_addr.ip()
    }
}
