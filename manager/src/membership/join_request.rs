//! Converts and validates what a host says of itself when it joins, or a node when it renews. Pure.

use std::net::IpAddr;

use muster_core::formats::PREVIOUS_LOG_FORMAT;
use muster_proto::{join_token::JoinSecret, v1};
use muster_types::{id::NodeId, node::Availability, parse};
use tonic::Status;

/// Maximum size of a public key in DER. The keys that the CA signs take 91 bytes.
const PUBLIC_KEY_BYTES_MAX: usize = 512;
/// Maximum length of a host name in DNS, with a port and brackets.
const ADDRESS_BYTES_MAX: usize = 263;
const HOSTNAME_BYTES_MAX: usize = 255;
const VERSION_BYTES_MAX: usize = 64;
const PROBE_BYTES_MAX: usize = 64;
/// Minimum length of a probe. Another process that listens at the address could guess a shorter
/// one.
const PROBE_BYTES_MIN: usize = 16;

/// A join request after validation.
#[derive(Clone, Debug)]
pub(crate) struct ValidatedJoin {
    /// None if the string cannot be a secret.
    pub(crate) secret: Option<JoinSecret>,
    pub(crate) id: NodeId,
    pub(crate) public_key: Vec<u8>,
    pub(crate) address: String,
    pub(crate) probe: String,
    pub(crate) availability: Availability,
    pub(crate) hostname: String,
    pub(crate) log_format: u16,
}

/// Protocol version of `Join`. It is incremented when a manager could misread a request.
pub const JOIN_PROTOCOL: u32 = 1;

impl ValidatedJoin {
    /// `own` is the address of this manager.
    pub(crate) fn read(request: v1::JoinRequest, own: &str) -> Result<Self, Status> {
        if request.protocol != JOIN_PROTOCOL {
            return Err(Status::failed_precondition(format!(
                "this host joins with protocol {}, but the managers use protocol {JOIN_PROTOCOL}; run the version of \
                 muster that the managers run",
                request.protocol
            )));
        }
        let availability = v1::Availability::try_from(request.availability)
            .unwrap_or(v1::Availability::Unspecified);
        let availability = match availability {
            v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
            v1::Availability::Pause => Availability::Pause,
            v1::Availability::Drain => Availability::Drain,
        };
        within("hostname", request.hostname.len(), HOSTNAME_BYTES_MAX)?;
        within("version", request.muster_version.len(), VERSION_BYTES_MAX)?;
        let probe = request.probe;
        within("probe", probe.len(), PROBE_BYTES_MAX)?;
        if probe.len() < PROBE_BYTES_MIN || !probe.bytes().all(|byte| byte.is_ascii_alphanumeric())
        {
            return Err(Status::invalid_argument(
                "the host's probe is not a random text; run the version of muster that the managers run",
            ));
        }
        Ok(Self {
            secret: request.secret.parse().ok(),
            id: request.node_id.parse().map_err(|_| {
                Status::invalid_argument(
                    "the request has no node id; run the version of muster that the managers run",
                )
            })?,
            public_key: public_key(request.public_key)?,
            address: address(&request.advertise_addr, own)?,
            probe,
            availability,
            hostname: request.hostname,
            log_format: log_format(request.log_format)?,
        })
    }
}

pub(crate) fn public_key(bytes: Vec<u8>) -> Result<Vec<u8>, Status> {
    within("public key", bytes.len(), PUBLIC_KEY_BYTES_MAX)?;
    Ok(bytes)
}

/// Returns the newest log format that a joining or renewing node reads.
pub(crate) fn log_format(reported: u32) -> Result<u16, Status> {
    let format = u16::try_from(reported).map_err(|_| {
        Status::invalid_argument(
            "the request has no log format; run the version of muster that the managers run",
        )
    })?;
    if format < PREVIOUS_LOG_FORMAT {
        return Err(outdated_program());
    }
    Ok(format)
}

/// Rejects a node or a client that is older than the previous release.
pub(crate) fn outdated_program() -> Status {
    Status::failed_precondition(
        "this host runs a version of muster before 0.3, which the cluster no longer supports; upgrade it to \
         version 0.3 or newer",
    )
}

fn within(what: &str, bytes: usize, max: usize) -> Result<(), Status> {
    if bytes <= max {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the {what} takes {bytes} bytes and may take {max}; make it shorter"
    )))
}

/// Checks an address that others may use to reach a host, and returns it in canonical form. `own`
/// indicates whether the whole cluster is on one host, where the loopback interface suffices.
///
/// # Errors
/// The error names the problem and the next step.
pub fn address(text: &str, own: &str) -> Result<String, Status> {
    within("advertised address", text.len(), ADDRESS_BYTES_MAX)?;
    let address =
        parse::address(text).map_err(|error| Status::invalid_argument(error.to_string()))?;
    let reject = |what: &str| {
        Err(Status::invalid_argument(format!(
            "{text} {what}; name one that others reach with --advertise-addr"
        )))
    };
    if address.port.is_none_or(|port| port == 0) {
        return reject("has no port");
    }
    match address.ip().map(|ip| ip.to_canonical()) {
        Some(ip) if ip.is_unspecified() => return reject("stands for every address of a host"),
        Some(ip) if ip.is_multicast() || ip == IpAddr::from([255; 4]) => {
            return reject("is the address of many hosts");
        }
        Some(_) | None => {}
    }
    if is_loopback(&address) && !parse::address(own).is_ok_and(|own| is_loopback(&own)) {
        return reject("leads every host to itself");
    }
    Ok(address.to_string())
}

fn is_loopback(address: &parse::Address) -> bool {
    match address.ip() {
        Some(ip) => ip.to_canonical().is_loopback(),
        None => address.host.eq_ignore_ascii_case("localhost"),
    }
}

#[cfg(test)]
mod tests {
    use muster_proto::v1::JoinRequest;

    use super::*;

    const OWN: &str = "10.0.0.1:7377";

    fn request() -> JoinRequest {
        JoinRequest {
            protocol: JOIN_PROTOCOL,
            secret: "0".repeat(25),
            node_id: NodeId::from_bits(7).to_string(),
            public_key: vec![1; 91],
            advertise_addr: "10.0.0.2:7377".to_owned(),
            probe: "0123456789abcdef".to_owned(),
            availability: v1::Availability::Drain.into(),
            hostname: "b".to_owned(),
            muster_version: "0.2.0".to_owned(),
            log_format: PREVIOUS_LOG_FORMAT.into(),
        }
    }

    fn rejected(change: impl FnOnce(&mut JoinRequest)) -> String {
        let mut request = request();
        change(&mut request);
        ValidatedJoin::read(request, OWN)
            .expect_err("rejected")
            .message()
            .to_owned()
    }

    #[test]
    fn a_join_is_read() {
        let validated = ValidatedJoin::read(request(), OWN).expect("read");
        assert_eq!(
            (validated.id, validated.address.as_str()),
            (NodeId::from_bits(7), "10.0.0.2:7377")
        );
        assert_eq!(
            (validated.availability, validated.log_format),
            (Availability::Drain, PREVIOUS_LOG_FORMAT)
        );
        assert!(validated.secret.is_some());
        let mut mistyped = request();
        mistyped.secret = "x".repeat(100_000);
        assert!(
            ValidatedJoin::read(mistyped, OWN)
                .expect("counted as a failure later")
                .secret
                .is_none()
        );
    }

    #[test]
    fn fields_out_of_bounds_are_rejected() {
        assert!(
            rejected(|request| request.protocol = 2)
                .contains("with protocol 2, but the managers use protocol 1")
        );
        assert!(
            rejected(|request| request.public_key = vec![0; 513])
                .contains("513 bytes and may take 512")
        );
        assert!(rejected(|request| request.hostname = "a".repeat(256)).contains("may take 255"));
        assert!(
            rejected(|request| request.muster_version = "a".repeat(65)).contains("may take 64")
        );
        assert!(rejected(|request| request.probe = "a".repeat(65)).contains("may take 64"));
        assert!(rejected(|request| request.probe.truncate(15)).contains("not a random text"));
        assert!(rejected(|request| request.probe = "\n".repeat(20)).contains("not a random text"));
        assert!(rejected(|request| request.node_id.clear()).contains("no node id"));
        assert!(rejected(|request| request.log_format = 14).contains("upgrade it to version 0.3"));
        assert!(rejected(|request| request.log_format = 70_000).contains("no log format"));
    }

    #[test]
    fn an_address_must_lead_others_to_the_host() {
        for (text, why) in [
            ("0.0.0.0:7377", "stands for every address"),
            ("[::]:7377", "stands for every address"),
            ("127.0.0.1:7377", "leads every host to itself"),
            ("[::1]:7377", "leads every host to itself"),
            ("[::ffff:127.0.0.1]:7377", "leads every host to itself"),
            ("LocalHost:7377", "leads every host to itself"),
            ("224.0.0.1:7377", "address of many hosts"),
            ("255.255.255.255:7377", "address of many hosts"),
            ("10.0.0.2", "has no port"),
            ("10.0.0.2:0", "has no port"),
            ("not an address", "invalid address"),
        ] {
            let said = address(text, OWN).expect_err(text);
            assert!(said.message().contains(why), "{text}: {}", said.message());
        }
        assert_eq!(
            address("host.example:80", OWN).expect("a name"),
            "host.example:80"
        );
        assert_eq!(
            address("127.0.0.1:80", "127.0.0.1:7377").expect("one host"),
            "127.0.0.1:80"
        );
    }
}
