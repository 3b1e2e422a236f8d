//! The flags of `muster daemon`.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use clap::ValueEnum;
use muster_types::{
    election_timeout::ElectionTimeout,
    node::{ListenAddress, PORT_DEFAULT},
    parse,
};

/// Defaults of `--data-dir` and `--docker-socket`.
pub const DATA_DIR: &str = "/var/lib/muster";
pub const DOCKER_SOCKET: &str = "/var/run/docker.sock";

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum EngineChoice {
    /// Docker Engine where its socket responds when the host joins a cluster, else embedded
    Auto,
    /// the engine in this binary; needs root
    Embedded,
    /// Docker Engine, through its socket
    Docker,
    /// no containers at all: tasks are simulated, for tests
    Sim,
}

/// Run the daemon on this host
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:
  muster daemon
  muster daemon --data-dir /srv/muster --log-format json
  muster daemon --data-dir /tmp/m --listen-addr 127.0.0.1:7400 --socket /tmp/m.sock

Several daemons share one host, and one engine, when each has its own data directory, listen address and socket.
On SIGTERM the daemon stops and leaves its containers running; it finds them again when it starts.")]
pub struct Args {
    /// Directory for everything that must outlive the daemon
    #[arg(
        long,
        value_name = "DIR",
        default_value = DATA_DIR,
        env = "MUSTER_DATA_DIR"
    )]
    pub data_dir: PathBuf,

    /// Address for connections of other nodes; without an IP, IPv4 and IPv6, or only IPv4 if that
    /// was the default when the node joined
    #[arg(long, value_name = "IP:PORT", default_value = ":7377", value_parser = listen_addr)]
    pub listen_addr: ListenAddress,

    /// Addresses for routes and published ports; :: stands for all of IPv4 and IPv6 [default: the IP of --listen-addr]
    #[arg(long, value_name = "IP", value_delimiter = ',', value_parser = parse::ip_address)]
    pub publish_addr: Vec<IpAddr>,

    /// Advertised address, as HOST or HOST:PORT, if other nodes do not reach the listen address
    #[arg(long, value_name = "ADDR")]
    pub advertise_addr: Option<String>,

    /// Socket for the command line of this host
    #[arg(long, value_name = "PATH", default_value = "/run/muster/muster.sock")]
    pub socket: PathBuf,

    /// Group whose members may use the sockets, and can thus do everything on this host and in the cluster
    /// [default: muster, if there is such a group]
    #[arg(long, value_name = "GROUP")]
    pub socket_group: Option<String>,

    /// Engine that runs containers; a node keeps its engine until it leaves its cluster
    #[arg(long, value_enum, default_value = "auto")]
    pub engine: EngineChoice,

    /// Socket of Docker Engine
    #[arg(long, value_name = "PATH", default_value = DOCKER_SOCKET)]
    pub docker_socket: PathBuf,

    /// Socket for the docker command and other clients that speak Docker's API [default: docker.sock
    /// beside --socket; NAME-docker.sock if --socket is NAME.sock beside --docker-socket]
    #[arg(long, value_name = "PATH")]
    pub api_socket: Option<PathBuf>,

    /// Another such socket, for clients that only read, such as Traefik [default:
    /// read-only/docker.sock beside --socket; NAME-read-only/docker.sock if --socket is NAME.sock
    /// with another name than muster, or is beside --docker-socket]
    #[arg(long, value_name = "PATH")]
    pub api_read_only_socket: Option<PathBuf>,

    /// Address at which Prometheus reads metrics; everybody who reaches it can read them
    #[arg(long, value_name = "IP:PORT")]
    pub metrics_addr: Option<SocketAddr>,

    /// Time without contact with a leader before this manager stands for election, from 500ms to 2s
    #[arg(
        long,
        env = "MUSTER_ELECTION_TIMEOUT",
        hide_env_values = true,
        value_name = "DURATION"
    )]
    #[arg(default_value_t = ElectionTimeout::DEFAULT)]
    pub election_timeout: ElectionTimeout,

    /// Format of the log on standard error
    #[arg(long, value_enum, default_value = "text")]
    pub log_format: LogFormat,

    /// Log level: error, warn, info, debug, trace or a filter such as muster_agent=debug [default:
    /// RUST_LOG, else info,openraft=off]
    #[arg(long, value_name = "FILTER")]
    pub log_level: Option<String>,
}

/// Parses a listen address such as `10.0.0.1:7377`. The port defaults to [`PORT_DEFAULT`], the IP
/// to every address of the host.
pub(crate) fn listen_addr(text: &str) -> Result<ListenAddress, String> {
    let reject = |wrong: &str| {
        Err(format!(
            "{wrong}; write it like 0.0.0.0:7377, 10.0.0.1 or :7377"
        ))
    };
    if let Some(port) = text.strip_prefix(':').and_then(|port| port.parse().ok()) {
        return Ok(ListenAddress { ip: None, port });
    }
    match parse::address(text) {
        Ok(address) => match address.ip() {
            Some(ip) => Ok(SocketAddr::new(ip, address.port.unwrap_or(PORT_DEFAULT)).into()),
            None => reject("a daemon listens on an IP address and not on a name"),
        },
        Err(error) => reject(&error.wrong),
    }
}

#[cfg(test)]
mod tests {
    use super::listen_addr;

    #[test]
    fn listen_addresses() {
        for (text, expected) in [
            ("0.0.0.0:7400", "0.0.0.0:7400"),
            ("127.0.2.9", "127.0.2.9:7377"),
            ("::1", "[::1]:7377"),
            ("[::]:7400", "[::]:7400"),
            ("127.0.0.1:0", "127.0.0.1:0"),
        ] {
            let expected: std::net::SocketAddr = expected.parse().unwrap();
            assert_eq!(listen_addr(text), Ok(expected.into()), "{text}");
        }
        assert_eq!(
            listen_addr(":7400"),
            Ok(super::ListenAddress {
                ip: None,
                port: 7400
            })
        );
        for (text, wrong) in [
            (
                "host1:7377",
                "a daemon listens on an IP address and not on a name",
            ),
            ("127.0.0.1:x", "its port is not a number up to 65535"),
            ("http://127.0.0.1", "it starts with http://"),
        ] {
            let expected = format!("{wrong}; write it like 0.0.0.0:7377, 10.0.0.1 or :7377");
            assert_eq!(listen_addr(text), Err(expected), "{text}");
        }
    }
}
