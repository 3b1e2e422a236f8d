//! Networks: subnets, the networks of a service, and names with an address.

use std::net::{IpAddr, Ipv4Addr};

use super::{ParseError, is_dns_name, options::LongFormFields};
use crate::network::{InvalidSubnet, NetworkAttachment, Subnet};

/// Parses `10.9.0.0/24`. A value without a prefix, or with an address inside of the subnet, is
/// rejected with the correct form in the error.
pub fn subnet(text: &str) -> Result<Subnet, ParseError> {
    let accepted = "write it like 10.9.0.0/24";
    text.parse().map_err(|error| match error {
        InvalidSubnet::NotFirst(subnet) => ParseError::new(
            "subnet",
            text,
            "it does not begin with the first address of the subnet",
            format!("write {subnet}"),
        ),
        InvalidSubnet::Form if text.contains("::") => ParseError::new(
            "subnet",
            text,
            "networks have IPv4 addresses only",
            accepted,
        ),
        InvalidSubnet::Form => ParseError::new("subnet", text, error.to_string(), accepted),
    })
}

/// Parses an IPv4 address, such as a gateway.
pub fn ipv4(text: &str) -> Result<Ipv4Addr, ParseError> {
    let reject = || {
        ParseError::new(
            "address",
            text,
            "it is not an IPv4 address",
            "write it like 10.9.0.1",
        )
    };
    text.parse().map_err(|_| reject())
}

/// Parses the address of a DNS server.
pub fn ip(text: &str) -> Result<IpAddr, ParseError> {
    let reject = || {
        ParseError::new(
            "address",
            text,
            "it is not an IP address",
            "write it like 10.0.0.2",
        )
    };
    text.parse().map_err(|_| reject())
}

/// Parses a network of a service: `app`, or `name=app,alias=db,alias=database`.
pub fn attachment(text: &str) -> Result<NetworkAttachment, ParseError> {
    const ACCEPTED: &str = "write it like app or name=app,alias=db";
    if !text.contains('=') {
        if text.is_empty() || text.contains([',', ' ']) {
            let wrong = "it is not the name of one network";
            return Err(ParseError::new("network", text, wrong, ACCEPTED));
        }
        return Ok(NetworkAttachment {
            network: text.to_owned(),
            aliases: Vec::new(),
        });
    }
    let mut options = LongFormFields::read("network", text, ACCEPTED)?;
    let aliases = options.take_all("alias")?;
    let Some(network) = options.take(&["name"])? else {
        return Err(options.reject("name is missing"));
    };
    options.finish()?;
    Ok(NetworkAttachment { network, aliases })
}

/// Parses a name with an address, such as `db:10.0.0.5`, for the hosts file of a container. Returns
/// the form that an engine accepts. The address may be `host-gateway`, which stands for the host.
pub fn host_entry(text: &str) -> Result<String, ParseError> {
    let reject = |wrong: &str| ParseError::new("host", text, wrong, "write it like db:10.0.0.5");
    let at = text
        .find([':', '='])
        .ok_or_else(|| reject("it has no address"))?;
    let name = &text[..at];
    let address = &text[at + 1..];
    if !is_dns_name(name) {
        return Err(reject("the part before the address is not a host name"));
    }
    let bare = address.trim_start_matches('[').trim_end_matches(']');
    if address != "host-gateway" && bare.parse::<IpAddr>().is_err() {
        return Err(reject("the part after the name is not an IP address"));
    }
    Ok(format!("{name}:{bare}"))
}

#[cfg(test)]
mod tests {
    use super::{super::check, *};

    #[test]
    fn subnets() {
        assert_eq!(
            subnet("10.9.0.0/24").map(|s| s.to_string()).as_deref(),
            Ok("10.9.0.0/24")
        );
        check::says(
            subnet,
            "10.9.0.5/24",
            "invalid subnet \"10.9.0.5/24\": it does not begin with the first address of the subnet; write 10.9.0.0/24",
        );
        check::rejected(subnet, &["", "10.9.0.0", "fd00::/8", "10.9.0.0/33"]);
    }

    #[test]
    fn attachments() {
        let read = |text| attachment(text).map(|a| (a.network, a.aliases.join(" ")));
        let is = |network: &str, aliases: &str| Ok((network.to_owned(), aliases.to_owned()));
        assert_eq!(read("app"), is("app", ""));
        assert_eq!(
            read("name=app,alias=db,alias=database"),
            is("app", "db database")
        );
        check::rejected(
            attachment,
            &["", "a,b", "alias=x", "name=", "name=a,b=c", "name=a,alias="],
        );
    }

    #[test]
    fn hosts() {
        for (text, read) in [
            ("db:10.0.0.5", "db:10.0.0.5"),
            ("db=10.0.0.5", "db:10.0.0.5"),
            ("db:fd00::5", "db:fd00::5"),
            ("db:[fd00::5]", "db:fd00::5"),
            ("outside:host-gateway", "outside:host-gateway"),
        ] {
            assert_eq!(host_entry(text).as_deref(), Ok(read));
        }
        check::rejected(
            host_entry,
            &[
                "",
                "db",
                "db:",
                ":1.2.3.4",
                "d b:1.2.3.4",
                "db:1.2.3",
                "db:1.2.3.4\n",
            ],
        );
    }
}
