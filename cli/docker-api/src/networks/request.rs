//! Networks as clients write them.

use std::{collections::BTreeMap, fmt::Display, net::Ipv4Addr, str::FromStr};

use http::StatusCode;
use muster_docker::network::{DRIVER, ENCRYPTED, MTU, SCOPE};
use muster_types::{
    network::{NetworkSpec, Subnet},
    parse,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::shown::settings;
use crate::{as_written, cluster::or_default, error::ApiError};

/// Names that every engine has a network for.
const PREDEFINED: [&str; 4] = ["bridge", "default", "host", "none"];
/// Driver of networks on one host. The docker command names it unless the user chooses another.
const BRIDGE: &str = "bridge";
const DEFAULT: &str = "default";

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct NetworkBody {
    #[serde(deserialize_with = "or_default")]
    pub(super) name: String,
    #[serde(deserialize_with = "or_default")]
    driver: String,
    #[serde(deserialize_with = "or_default")]
    scope: String,
    #[serde(deserialize_with = "or_default")]
    labels: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
    #[serde(rename = "IPAM", deserialize_with = "or_default")]
    ipam: Ipam,
    #[serde(deserialize_with = "or_default")]
    internal: bool,
    #[serde(deserialize_with = "or_default")]
    attachable: bool,
    #[serde(deserialize_with = "or_default")]
    pub(super) ingress: bool,
    #[serde(deserialize_with = "or_default")]
    config_only: bool,
    config_from: Option<ConfigFrom>,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6", deserialize_with = "or_default")]
    enable_ipv6: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ipam {
    #[serde(deserialize_with = "or_default")]
    driver: String,
    #[serde(deserialize_with = "or_default")]
    options: BTreeMap<String, String>,
    #[serde(deserialize_with = "or_default")]
    config: Vec<Range>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Range {
    #[serde(deserialize_with = "or_default")]
    subnet: String,
    #[serde(rename = "IPRange", deserialize_with = "or_default")]
    ip_range: String,
    #[serde(deserialize_with = "or_default")]
    gateway: String,
    #[serde(deserialize_with = "or_default")]
    auxiliary_addresses: BTreeMap<String, String>,
}

impl Range {
    fn is_ipv6(&self) -> bool {
        [&self.subnet, &self.ip_range, &self.gateway]
            .into_iter()
            .any(|text| text.contains(':'))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConfigFrom {
    #[serde(deserialize_with = "or_default")]
    network: String,
}

/// A network of the cluster, and notes about settings without effect.
#[derive(Debug)]
pub(super) struct ParsedNetwork {
    pub(super) spec: NetworkSpec,
    pub(super) warnings: Vec<String>,
}

fn parsed<T: FromStr<Err: Display>>(what: &str, text: &str) -> Result<Option<T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let value = text
        .parse()
        .map_err(|error| ApiError::malformed(format!("invalid {what} {text}: {error}")))?;
    Ok(Some(value))
}

impl NetworkBody {
    /// Returns whether the network is for the whole cluster. The host's engine makes the others.
    pub(super) fn is_of_cluster(&self) -> bool {
        let needs_cluster = self.driver == DRIVER
            || self.scope == SCOPE
            || self.ingress
            || self.attachable && self.driver.is_empty();
        needs_cluster && !self.config_only
    }

    pub(super) fn read(self) -> Result<ParsedNetwork, ApiError> {
        self.check()?;
        let mut read = ParsedNetwork {
            spec: NetworkSpec {
                labels: self.labels.clone(),
                internal: self.internal,
                attachable: self.attachable,
                ..NetworkSpec::new(&self.name)
            },
            warnings: Vec::new(),
        };
        self.ipam.read(&mut read)?;
        self.read_options(&mut read)?;
        let mut note = |is_used: bool, text: &str| {
            if is_used {
                read.warnings.push(text.to_owned());
            }
        };
        note(
            self.driver == BRIDGE && !self.ingress,
            "the network has the driver overlay, because a bridge is limited to its host",
        );
        note(
            self.ingress,
            "published ports of services need no network, and this one has no effect on them",
        );
        note(
            self.enable_ipv6 || self.ipam.config.iter().any(Range::is_ipv6),
            "containers get no IPv6 addresses in networks of the cluster",
        );
        let shown = settings(&read.spec);
        read.spec.as_written = as_written::difference(&shown, &self.laid_over(shown.clone()));
        Ok(read)
    }

    fn check(&self) -> Result<(), ApiError> {
        if PREDEFINED.contains(&self.name.as_str()) {
            return Err(ApiError::new(
                StatusCode::FORBIDDEN,
                format!(
                    "{} is a pre-defined network and cannot be created",
                    self.name
                ),
            ));
        }
        if !["", DRIVER, BRIDGE].contains(&self.driver.as_str()) {
            return Err(ApiError::malformed(format!(
                "networks of the cluster cannot have the driver {}; use overlay, or leave out the \
                 scope for a network of this host",
                self.driver
            )));
        }
        if self
            .config_from
            .as_ref()
            .is_some_and(|from| !from.network.is_empty())
        {
            return Err(ApiError::malformed(
                "networks of the cluster take no settings from another network; write them out",
            ));
        }
        if self.enable_ipv4 == Some(false) {
            return Err(ApiError::malformed(
                "networks of the cluster always have IPv4 addresses; leave out EnableIPv4",
            ));
        }
        Ok(())
    }

    fn read_options(&self, read: &mut ParsedNetwork) -> Result<(), ApiError> {
        for (name, value) in &self.options {
            match name.as_str() {
                // Without a value it means yes, and Docker takes every value as yes.
                ENCRYPTED => read.spec.encrypted = parse::truth(value).unwrap_or(true),
                MTU => read.spec.mtu = parsed("MTU", value)?,
                _ => read
                    .warnings
                    .push(format!("the option {name} has no effect")),
            }
        }
        Ok(())
    }

    /// Puts what the client wrote in the place of what the spec says. Settings that the client left out
    /// stay so that a response shows what the network does.
    fn laid_over(&self, mut shown: Value) -> Value {
        for (name, value) in &self.options {
            shown["Options"][name] = json!(value);
        }
        if !self.ipam.options.is_empty() {
            shown["IPAM"]["Options"] = json!(self.ipam.options);
        }
        shown["EnableIPv6"] = json!(self.enable_ipv6);
        shown["Ingress"] = json!(self.ingress);
        shown
    }
}

impl Ipam {
    fn read(&self, read: &mut ParsedNetwork) -> Result<(), ApiError> {
        if !["", DEFAULT].contains(&self.driver.as_str()) {
            return Err(ApiError::malformed(format!(
                "the IPAM driver {} is not available, because managers allocate all addresses; \
                 leave it out",
                self.driver
            )));
        }
        if !self.options.is_empty() {
            read.warnings
                .push("options of the IPAM driver have no effect".to_owned());
        }
        let ranges: Vec<&Range> = self
            .config
            .iter()
            .filter(|range| !range.is_ipv6())
            .collect();
        let range = match ranges.as_slice() {
            [] => return Ok(()),
            [only] => only,
            _ => {
                return Err(ApiError::malformed(
                    "a network of the cluster has one subnet; leave out the others, or use a \
                     larger one",
                ));
            }
        };
        if !range.auxiliary_addresses.is_empty() {
            read.warnings
                .push("AuxiliaryAddresses have no effect".to_owned());
        }
        read.spec.subnet = parsed::<Subnet>("subnet", &range.subnet)?;
        read.spec.ip_range = parsed::<Subnet>("range of addresses", &range.ip_range)?;
        read.spec.gateway = parsed::<Ipv4Addr>("gateway", &range.gateway)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::NetworkId,
        network::{AddressPool, Network},
        time::Timestamp,
        validate,
        version::Version,
    };
    use proptest::prelude::*;

    use super::*;
    use crate::networks::shown;

    fn written(text: &str) -> NetworkBody {
        serde_json::from_str(text).expect(text)
    }

    /// Returns the network as a list shows it.
    fn shown_after(written: NetworkBody) -> (Value, Vec<String>) {
        let ParsedNetwork { spec, warnings } = written.read().expect("a spec");
        validate::network_spec(&spec).expect("a valid spec");
        let network = Network {
            id: NetworkId::from_bits(7),
            version: Version(12),
            created_at: Timestamp::from_millis(1_795_305_600_000),
            subnet: spec.subnet.unwrap_or(AddressPool::default().range),
            spec,
            number: 1,
            gateways: BTreeMap::new(),
            containers: Vec::new(),
        };
        (shown::network(&network), warnings)
    }

    #[test]
    fn the_docker_command_creates_a_network() {
        let text = r#"{"CheckDuplicate":true,"Driver":"overlay","EnableIPv6":false,"IPAM":{"Driver":"default","Options":{},"Config":[]},"Internal":false,"Attachable":true,"Ingress":false,"ConfigOnly":false,"ConfigFrom":null,"Options":{"com.docker.network.driver.mtu":"1400"},"Labels":{"team":"shop"},"Name":"app"}"#;
        let (shown, warnings) = shown_after(written(text));
        assert_eq!(warnings, [""; 0]);
        expect_test::expect![[r#"
            {
              "Name": "app",
              "Id": "0000000000000000000000007",
              "Created": "2026-11-22T00:00:00.000000000Z",
              "Scope": "swarm",
              "Driver": "overlay",
              "EnableIPv4": true,
              "EnableIPv6": false,
              "IPAM": {
                "Driver": "default",
                "Options": {},
                "Config": [
                  {
                    "Subnet": "10.64.0.0/10"
                  }
                ]
              },
              "Internal": false,
              "Attachable": true,
              "Ingress": false,
              "ConfigFrom": {
                "Network": ""
              },
              "ConfigOnly": false,
              "Containers": {},
              "Options": {
                "com.docker.network.driver.mtu": "1400",
                "encrypted": ""
              },
              "Labels": {
                "team": "shop"
              }
            }"#]]
        .assert_eq(&serde_json::to_string_pretty(&shown).expect("JSON"));
    }

    #[test]
    fn settings_without_effect_are_kept_and_named() {
        let text = r#"{"Name":"app","Driver":"bridge","Scope":"swarm","Ingress":false,"EnableIPv6":true,"Options":{"x":"1","encrypted":"false"},"IPAM":{"Options":{"y":"2"},"Config":[{"Subnet":"10.9.0.0/24","Gateway":"10.9.0.9","AuxiliaryAddresses":{"router":"10.9.0.2"}},{"Subnet":"fd00::/64"}]}}"#;
        let (shown, warnings) = shown_after(written(text));
        assert_eq!(shown["Options"], json!({"x": "1", "encrypted": "false"}));
        assert_eq!(shown["EnableIPv6"], true);
        let ranges = json!([{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.9"}]);
        assert_eq!(
            shown["IPAM"],
            json!({"Driver": "default", "Options": {"y": "2"}, "Config": ranges})
        );
        expect_test::expect![[r#"
            options of the IPAM driver have no effect
            AuxiliaryAddresses have no effect
            the option x has no effect
            the network has the driver overlay, because a bridge is limited to its host
            containers get no IPv6 addresses in networks of the cluster"#]]
        .assert_eq(&warnings.join("\n"));
    }

    #[test]
    fn a_setting_that_would_be_lost_is_rejected() {
        for (text, status) in [
            (r#"{"Name":"host","Driver":"overlay"}"#, 403),
            (r#"{"Name":"a","Driver":"macvlan","Scope":"swarm"}"#, 400),
            (
                r#"{"Name":"a","Driver":"overlay","ConfigFrom":{"Network":"b"}}"#,
                400,
            ),
            (r#"{"Name":"a","Driver":"overlay","EnableIPv4":false}"#, 400),
            (
                r#"{"Name":"a","Driver":"overlay","IPAM":{"Driver":"dhcp"}}"#,
                400,
            ),
            (
                r#"{"Name":"a","Driver":"overlay","Options":{"com.docker.network.driver.mtu":"x"}}"#,
                400,
            ),
            (
                r#"{"Name":"a","Driver":"overlay","IPAM":{"Config":[{"Subnet":"10.9.0.7/24"}]}}"#,
                400,
            ),
            (
                r#"{"Name":"a","Driver":"overlay","IPAM":{"Config":[{"Subnet":"10.9.0.0/24"},{"Subnet":"10.8.0.0/24"}]}}"#,
                400,
            ),
        ] {
            let rejected = written(text).read().expect_err(text);
            assert_eq!(rejected.status.as_u16(), status, "{text}");
        }
    }

    #[test]
    fn only_some_networks_are_for_the_cluster() {
        for text in [
            r#"{"Driver":"overlay"}"#,
            r#"{"Scope":"swarm","Driver":"bridge"}"#,
            r#"{"Ingress":true}"#,
            r#"{"Attachable":true,"Driver":null}"#,
        ] {
            assert!(written(text).is_of_cluster(), "{text}");
        }
        for text in [
            "{}",
            r#"{"Driver":"bridge","Attachable":true}"#,
            r#"{"Driver":"macvlan","Scope":"local"}"#,
            r#"{"Driver":"overlay","ConfigOnly":true}"#,
        ] {
            assert!(!written(text).is_of_cluster(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_network_reads_back_as_it_was_written(
            name in "[a-c][a-z0-9_.-]{0,20}[0-9]",
            labels in prop::collection::btree_map("[a-z.]{1,9}", ".{0,9}", 0..4),
            options in prop::collection::btree_map("[a-z]{1,5}|encrypted", "|true|false|x", 0..4),
            mtu in prop::option::of(576_u16..9000),
            third in any::<u8>(),
            has_range: bool,
            flags: [bool; 4],
        ) {
            let mut options = json!(options);
            if let Some(mtu) = mtu {
                options[MTU] = json!(mtu.to_string());
            }
            let mut range = json!({"Subnet": format!("10.9.{third}.0/24"), "Gateway": format!("10.9.{third}.1")});
            if has_range {
                range["IPRange"] = json!(format!("10.9.{third}.128/25"));
            }
            let [internal, attachable, ingress, ipv6] = flags;
            let text = json!({
                "Name": name, "Driver": "overlay", "Scope": "swarm", "Labels": labels, "Options": options,
                "IPAM": {"Driver": "default", "Config": [range]},
                "Internal": internal, "Attachable": attachable, "Ingress": ingress, "EnableIPv6": ipv6,
            });
            let (mut shown, _) = shown_after(written(&text.to_string()));
            if text["Options"].get(ENCRYPTED).is_none() {
                // Networks are encrypted unless the client says otherwise.
                let encrypted = shown["Options"].as_object_mut().and_then(|all| all.remove(ENCRYPTED));
                prop_assert_eq!(encrypted, Some(json!("")));
            }
            for (field, value) in text.as_object().into_iter().flatten().filter(|(field, _)| *field != "IPAM") {
                prop_assert_eq!(&shown[field], value, "{}", field);
            }
            prop_assert_eq!(&shown["IPAM"]["Config"], &text["IPAM"]["Config"]);
        }
    }
}
