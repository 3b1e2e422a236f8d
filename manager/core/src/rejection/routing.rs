//! Why a command about routes or certificates changed nothing.

use serde::{Deserialize, Serialize};

/// Maximum number of routes in all specs. Their table has to fit into one message, with a certificate for each.
pub(crate) const ROUTES_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum RoutingError {
    #[error(
        "the route {route} belongs to service {by}; choose another host or path, or move it \
         with `muster route move '{route}' SERVICE`"
    )]
    RouteTaken { route: String, by: String },
    #[error(
        "service {publisher} cannot publish port {port} while the routes of service {routed} use \
         it; publish another port, or move the routes with \
         `muster cluster update --http-port PORT --https-port PORT`"
    )]
    PortConflict {
        port: u16,
        publisher: String,
        routed: String,
    },
    #[error("the cluster would have more than {ROUTES_MAX} routes; remove some, or use a wildcard")]
    TooManyRoutes,
    #[error("the added certificates take too much room; remove some with `muster cert rm NAME`")]
    TooManyCertificates,
    #[error(
        "no certificate named {0} was added; `muster cert ls` lists the added ones with the \
         issuer own"
    )]
    NoOwnCertificate(String),
    #[error(
        "secret {secret} protects a route of service {service}; change that route first with \
         `muster service update --route-add ROUTE {service}`, or x-muster.routes in the Compose file"
    )]
    SecretInUse { secret: String, service: String },
    #[error(
        "there is no secret {0}; create it with `htpasswd -nB USER | muster secret create {0} -`"
    )]
    NoSecret(String),
    #[error("{0} is the host of the dashboard; choose another for the route")]
    AccessHost(String),
    #[error("another change came first; repeat the command")]
    Changed,
    #[error(
        "config {config} is the error page of service {service}; change that route first with \
         `muster service update --route-add ROUTE {service}`, or x-muster.routes in the Compose file"
    )]
    PageInUse { config: String, service: String },
    #[error(
        "there is no config {0} for the error page; create it with `muster config create {0} FILE`"
    )]
    NoPage(String),
    #[error("there is no DNS zone {0}; `muster dns-zone ls` lists them")]
    NoZone(String),
    #[error(
        "no DNS zone of the cluster contains {0}; add its zone with \
         `muster dns-zone add --provider PROVIDER --credentials SECRET ZONE`"
    )]
    OutsideOfZones(String),
    #[error(
        "the DNS zone {zone} has the address {address}; run `muster address rm {address}` first"
    )]
    ZoneInUse { zone: String, address: String },
    #[error(
        "there is no secret {0} with the zone's credentials; create it with `muster secret create {0} FILE`"
    )]
    NoZoneSecret(String),
    #[error(
        "secret {secret} has the credentials of the DNS zone {zone}; run `muster dns-zone rm {zone}` first"
    )]
    ZoneSecretInUse { secret: String, zone: String },
    #[error("there is no address {0}; `muster address ls` lists them")]
    NoAddress(String),
    #[error(
        "a cluster can have {0} DNS zones and as many addresses; remove one, or use CNAME records"
    )]
    TooManyDnsNames(usize),
    #[error(
        "{ip} is the public address of node {node}; run `muster node update --public-addr none {node}` first"
    )]
    PublicIpTaken { ip: String, node: String },
}
