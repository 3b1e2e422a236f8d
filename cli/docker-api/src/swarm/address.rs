//! Addresses in the forms that Docker takes: an IP or the name of an interface, with or without a port.
//!
//! The daemon listens at the address that it was started with. A request can only agree with that, and choose
//! the address that other nodes use. Docker's default port stands for the port of Muster, because
//! scripts write it out.

use std::net::{IpAddr, SocketAddr};

use nix::ifaddrs::getifaddrs;
use serde::Deserialize;

use crate::{cluster::or_default, error::ApiError};

/// Port at which Docker's managers listen by default.
const DOCKER_PORT: u16 = 2377;

/// Addresses of this host in a request to start or join a cluster.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct OwnAddresses {
    #[serde(deserialize_with = "or_default")]
    listen_addr: String,
    #[serde(deserialize_with = "or_default")]
    advertise_addr: String,
    #[serde(deserialize_with = "or_default")]
    data_path_addr: String,
}

/// Host and port as written.
#[derive(Clone, Debug, PartialEq, Eq)]
struct HostPort<'a> {
    host: &'a str,
    port: Option<u16>,
}

impl<'a> HostPort<'a> {
    fn read(text: &'a str) -> Result<Self, ApiError> {
        if text.parse::<IpAddr>().is_ok() {
            return Ok(Self {
                host: text,
                port: None,
            });
        }
        let (host, port) = match text.rsplit_once(':') {
            None => (text, None),
            Some((host, port)) => (host, Some(port)),
        };
        let host = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'))
            .unwrap_or(host);
        let port = port.map(str::parse).transpose();
        match port {
            Ok(port) if !host.is_empty() => Ok(Self { host, port }),
            Ok(_) | Err(_) => Err(ApiError::malformed(format!(
                "invalid address {text}: write an IP address or the name of an interface, such as \
                 10.0.0.1 or eth0:2377"
            ))),
        }
    }

    /// Returns the IP. `interface` returns that of an interface.
    fn ip(&self, interface: &dyn Fn(&str) -> Option<IpAddr>) -> Result<IpAddr, ApiError> {
        interface(self.host)
            .or_else(|| self.host.parse().ok())
            .ok_or_else(|| {
                ApiError::malformed(format!(
                    "{} is neither an IP address nor an interface of this host that has one",
                    self.host
                ))
            })
    }
}

impl OwnAddresses {
    /// Returns whether the client leaves the advertised address as it is.
    pub(super) fn is_silent(&self) -> bool {
        self.advertise_addr.is_empty()
    }

    /// Returns the address that this host shall advertise, as the daemon takes it. Empty leaves the choice
    /// to the daemon, which listens at `own`.
    pub(super) fn advertised(
        &self,
        own: SocketAddr,
        interface: &dyn Fn(&str) -> Option<IpAddr>,
    ) -> Result<String, ApiError> {
        let listen = match self.listen_addr.as_str() {
            "" => None,
            text => Some(HostPort::read(text)?),
        };
        let listen_port = listen
            .as_ref()
            .and_then(|listen| listen.port)
            .unwrap_or(DOCKER_PORT);
        let listen_ip = listen.map(|listen| listen.ip(interface)).transpose()?;
        let listen_ip = listen_ip.filter(|ip| !ip.is_unspecified());
        if let Some(ip) = listen_ip.filter(|ip| !own.ip().is_unspecified() && own.ip() != *ip) {
            return Err(ApiError::malformed(format!(
                "this host's daemon listens on {own} and not on {ip}; leave out ListenAddr, or \
                 start the daemon with --listen-addr {ip}"
            )));
        }
        let (ip, port) = match self.advertise_addr.as_str() {
            "" => (listen_ip, None),
            text => {
                let written = HostPort::read(text)?;
                // The port at which the client wants the daemon to listen stands for the real one.
                let port = written
                    .port
                    .filter(|port| *port != listen_port && *port != DOCKER_PORT);
                (Some(written.ip(interface)?), port)
            }
        };
        self.check_data_path(ip, interface)?;
        Ok(match (ip, port) {
            (None, _) => String::new(),
            (Some(ip), None) => ip.to_string(),
            (Some(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
        })
    }

    /// Rejects an address of its own for the traffic of networks, because that traffic would take another
    /// way than the user believes.
    fn check_data_path(
        &self,
        advertised: Option<IpAddr>,
        interface: &dyn Fn(&str) -> Option<IpAddr>,
    ) -> Result<(), ApiError> {
        if self.data_path_addr.is_empty() {
            return Ok(());
        }
        let ip = HostPort::read(&self.data_path_addr)?.ip(interface)?;
        if advertised == Some(ip) {
            return Ok(());
        }
        Err(ApiError::malformed(format!(
            "nodes send the traffic of networks to the advertised address; leave out \
             DataPathAddr, or set AdvertiseAddr to {ip} too"
        )))
    }
}

/// Returns the addresses at which a manager may respond, the most likely one first. One without a port gets
/// the default port from the daemon, which listens on port `own`.
pub(super) fn of_managers(written: &[String], own: u16) -> Vec<String> {
    let suffix = format!(":{DOCKER_PORT}");
    let mut all = Vec::new();
    for address in written {
        match address.strip_suffix(&suffix) {
            Some(host) if own != DOCKER_PORT => all.extend([host.to_owned(), address.clone()]),
            Some(_) | None => all.push(address.clone()),
        }
    }
    all
}

/// Returns the address of an interface of this host. IPv4 comes first.
pub(super) fn of_interface(name: &str) -> Option<IpAddr> {
    let named = getifaddrs()
        .ok()?
        .filter(|interface| interface.interface_name == name);
    let addresses: Vec<IpAddr> = named
        .filter_map(|interface| {
            let address = interface.address?;
            let v4 = address
                .as_sockaddr_in()
                .map(|address| IpAddr::V4(address.ip()));
            v4.or_else(|| {
                address
                    .as_sockaddr_in6()
                    .map(|address| IpAddr::V6(address.ip()))
            })
        })
        .collect();
    addresses
        .iter()
        .find(|ip| ip.is_ipv4())
        .or(addresses.first())
        .copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn eth0(name: &str) -> Option<IpAddr> {
        (name == "eth0").then_some(IpAddr::from([10, 0, 0, 1]))
    }

    fn advertised(
        own: &str,
        listen: &str,
        advertise: &str,
        data_path: &str,
    ) -> Result<String, String> {
        let addresses = OwnAddresses {
            listen_addr: listen.to_owned(),
            advertise_addr: advertise.to_owned(),
            data_path_addr: data_path.to_owned(),
        };
        let own = own.parse().expect("an address");
        addresses
            .advertised(own, &eth0)
            .map_err(|rejected| rejected.message)
    }

    #[test]
    fn all_forms_of_docker_lead_to_the_port_of_the_daemon() {
        let any = "0.0.0.0:7377";
        for (listen, advertise, expected) in [
            ("0.0.0.0:2377", "", ""),
            ("", "", ""),
            ("0.0.0.0", "10.0.0.1", "10.0.0.1"),
            ("0.0.0.0:2377", "10.0.0.1:2377", "10.0.0.1"),
            ("0.0.0.0:15000", "10.0.0.1:15000", "10.0.0.1"),
            ("0.0.0.0:2377", "10.0.0.1:9000", "10.0.0.1:9000"),
            ("0.0.0.0:2377", "eth0", "10.0.0.1"),
            ("eth0:2377", "", "10.0.0.1"),
            ("eth0", "eth0:2377", "10.0.0.1"),
            ("[::]:2377", "fd00::1", "fd00::1"),
            ("0.0.0.0:2377", "[fd00::1]:9000", "[fd00::1]:9000"),
        ] {
            assert_eq!(
                advertised(any, listen, advertise, ""),
                Ok(expected.to_owned()),
                "{listen} {advertise}"
            );
        }
    }

    #[test]
    fn a_daemon_listens_only_at_its_configured_address() {
        assert_eq!(
            advertised("10.0.0.1:7377", "10.0.0.1:2377", "", ""),
            Ok("10.0.0.1".to_owned())
        );
        let rejected = advertised("10.0.0.2:7377", "eth0", "", "").unwrap_err();
        assert!(
            rejected.contains("start the daemon with --listen-addr 10.0.0.1"),
            "{rejected}"
        );
    }

    #[test]
    fn the_traffic_of_networks_has_no_address_of_its_own() {
        assert_eq!(
            advertised("0.0.0.0:1", "", "10.0.0.1", "eth0"),
            Ok("10.0.0.1".to_owned())
        );
        for advertise in ["", "10.0.0.2"] {
            let rejected = advertised("0.0.0.0:1", "", advertise, "eth0").unwrap_err();
            assert!(
                rejected.contains("set AdvertiseAddr to 10.0.0.1"),
                "{rejected}"
            );
        }
    }

    #[test]
    fn wrong_addresses_are_rejected() {
        for wrong in [
            "wlan0",
            "10.0.0.1:x",
            ":2377",
            "10.0.0.1:99999",
            "host.example",
        ] {
            advertised("0.0.0.0:1", wrong, "", "").expect_err(wrong);
            advertised("0.0.0.0:1", "", wrong, "").expect_err(wrong);
        }
    }

    #[test]
    fn dockers_port_of_a_manager_may_be_musters() {
        let written = ["10.0.0.1:2377", "10.0.0.2:7377", "host"].map(str::to_owned);
        assert_eq!(
            of_managers(&written, 7377),
            ["10.0.0.1", "10.0.0.1:2377", "10.0.0.2:7377", "host"]
        );
        assert_eq!(
            of_managers(&written, 2377),
            ["10.0.0.1:2377", "10.0.0.2:7377", "host"]
        );
    }

    #[test]
    fn the_loopback_interface_has_an_address() {
        assert_eq!(of_interface("lo"), Some(IpAddr::from([127, 0, 0, 1])));
        assert_eq!(of_interface("no-such"), None);
    }
}
