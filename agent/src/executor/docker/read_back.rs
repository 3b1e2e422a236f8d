//! Compares what the engine has made with what was requested. An engine accepts some settings and then ignores
//! them, so a successful request proves nothing.

use std::{collections::HashMap, net::Ipv4Addr};

use bollard::{
    Docker as Client,
    models::{
        ContainerInspectResponse, EndpointSettings, HostConfig, Ipam, NetworkCreateRequest,
        NetworkInspect,
    },
};
use muster_types::privileges::Privileges;

use super::{
    failure,
    networks::{mac_address, network_of, requested_address},
};
use crate::executor::{ExecutorError, Result};

/// Checks the restrictions of a container that was just created. The engine discards limits only if the kernel lacks
/// their cgroup controller, which the node's description reports.
pub(super) fn restrictions(requested: &HostConfig, found: &HostConfig) -> Result<()> {
    // The engine may add its own options, and spells capabilities in its own way.
    let keeps_all = |list: fn(&HostConfig) -> &Option<Vec<String>>| {
        let plain = |item: &String| item.to_uppercase().replace("CAP_", "");
        let kept: Vec<_> = list(found).iter().flatten().map(plain).collect();
        (list(requested).iter().flatten()).all(|item| kept.contains(&plain(item)))
    };
    let is_read_only = |config: &HostConfig| config.readonly_rootfs == Some(true);
    all_kept(
        "the container's",
        [
            (keeps_all(|config| &config.cap_drop), "dropped capabilities"),
            (keeps_all(|config| &config.security_opt), "security options"),
            (
                is_read_only(found) || !is_read_only(requested),
                "read-only file system",
            ),
        ],
    )
}

/// Checks that the engine has the security module of each profile or label. Without the module it keeps the option
/// and does not apply it.
pub(super) async fn security_modules(client: &Client, privileges: &Privileges) -> Result<()> {
    if privileges.confinements().next().is_none() {
        return Ok(());
    }
    let engine = client.info().await.map_err(failure::of_engine)?;
    for option in privileges.confinements() {
        let (key, module) = if option.starts_with("apparmor=") {
            ("apparmor", "AppArmor")
        } else {
            ("label", "SELinux")
        };
        let name = format!("name={}", module.to_lowercase());
        let mut enabled = engine.security_options.iter().flatten();
        if !enabled.any(|one| one.split(',').any(|part| part == name)) {
            return Err(ExecutorError::Rejected(format!(
                "Docker Engine on this node runs without {module}, so it cannot apply {option}; enable \
                 {module}, or remove the option with \
                 `muster service update --security-opt {key}=default SERVICE`, or from security_opt in the \
                 Compose file"
            )));
        }
    }
    Ok(())
}

/// Checks the settings by which the engine's network uses the bridge of the network process.
pub(super) fn network(requested: &NetworkCreateRequest, found: &NetworkInspect) -> Result<()> {
    let subnets = |ipam: &Option<Ipam>| -> Vec<String> {
        let configs = ipam.iter().flat_map(|ipam| ipam.config.iter().flatten());
        configs.filter_map(|config| config.subnet.clone()).collect()
    };
    let mut options = requested.options.iter().flatten();
    let has_options = options.all(|(key, value)| {
        (found.options.as_ref()).is_some_and(|kept| kept.get(key) == Some(value))
    });
    let kept = subnets(&found.ipam);
    let has_subnet = subnets(&requested.ipam)
        .iter()
        .all(|subnet| kept.contains(subnet));
    let is_internal = |internal: Option<bool>| internal == Some(true);
    all_kept(
        &format!("network {}'s", requested.name),
        [
            (has_options, "bridge or MTU"),
            (has_subnet, "subnet"),
            (
                is_internal(found.internal) == is_internal(requested.internal),
                "setting \"internal\"",
            ),
        ],
    )
}

fn all_kept<const N: usize>(owner: &str, settings: [(bool, &str); N]) -> Result<()> {
    match settings.iter().find(|(is_kept, _)| !is_kept) {
        None => Ok(()),
        Some((_, setting)) => Err(ExecutorError::Rejected(format!(
            "Docker Engine has not kept {owner} {setting}; check its version and its daemon.json on this node"
        ))),
    }
}

/// Returns the addresses in networks of the cluster whose Ethernet address is not the one that other hosts expect.
pub(super) fn wrong_ethernet_addresses(
    endpoints: Option<&HashMap<String, EndpointSettings>>,
) -> Vec<Ipv4Addr> {
    let wrong = own(endpoints).filter_map(|endpoint| {
        let address = endpoint.ip_address.as_ref()?.parse().ok()?;
        (endpoint.mac_address != Some(mac_address(address))).then_some(address)
    });
    wrong.collect()
}

fn own(
    endpoints: Option<&HashMap<String, EndpointSettings>>,
) -> impl Iterator<Item = &EndpointSettings> {
    let all = endpoints.into_iter().flatten();
    all.filter_map(|(name, endpoint)| network_of(name).map(|_| endpoint))
}

/// Checks the IP addresses of a running container, and corrects its Ethernet addresses.
pub(super) async fn addresses(found: &ContainerInspectResponse) -> Result<()> {
    let process = found.state.as_ref().and_then(|state| state.pid);
    let Some(process) = process.and_then(|pid| i32::try_from(pid).ok().filter(|pid| *pid > 0))
    else {
        return Ok(());
    };
    let endpoints = (found.network_settings.as_ref()).and_then(|all| all.networks.as_ref());
    for endpoint in own(endpoints) {
        // A container that is exiting has none.
        let given = endpoint
            .ip_address
            .as_ref()
            .and_then(|given| given.parse::<Ipv4Addr>().ok());
        if let Some((requested, given)) = requested_address(endpoint).zip(given)
            && requested != given
        {
            return Err(ExecutorError::Failed(format!(
                "Docker Engine has given the container the address {given} instead of {requested}; check its version \
                 on this node"
            )));
        }
    }
    let wrong = wrong_ethernet_addresses(endpoints);
    if wrong.is_empty() {
        return Ok(());
    }
    let corrected = muster_network::plumbing::set_ethernet_addresses(process, wrong).await;
    match corrected {
        // The container has exited.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(ExecutorError::Failed(format!(
            "Docker Engine has ignored the container's Ethernet address, and it cannot be corrected: {error}; upgrade \
             Docker Engine to 29.3 or newer"
        ))),
        Ok(()) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use muster_types::id::NetworkId;
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Returns `all` with one field replaced.
    fn changed<T: serde::de::DeserializeOwned>(all: &Value, field: &str, value: Value) -> T {
        let mut all = all.clone();
        all[field] = value;
        from_value(all).unwrap()
    }

    #[test]
    fn a_restriction_that_the_engine_drops_is_named() {
        let all = json!({
            "ReadonlyRootfs": true,
            "CapDrop": ["net_raw"], "SecurityOpt": ["no-new-privileges"],
        });
        let requested = from_value(all.clone()).unwrap();
        for (field, value, named) in [
            ("CapDrop", json!(["CAP_NET_RAW"]), None),
            (
                "SecurityOpt",
                json!(["no-new-privileges", "label=disable"]),
                None,
            ),
            ("ReadonlyRootfs", json!(false), Some("read-only")),
            ("CapDrop", Value::Null, Some("capabilities")),
            ("SecurityOpt", json!([]), Some("security options")),
        ] {
            let error = restrictions(&requested, &changed(&all, field, value)).err();
            let is_named =
                error.map(|error| named.is_some_and(|named| error.to_string().contains(named)));
            assert_eq!(is_named, named.map(|_| true), "{field}");
        }
        restrictions(&HostConfig::default(), &requested).unwrap();
    }

    #[test]
    fn a_network_must_have_its_bridge_subnet_and_isolation() {
        let all = json!({
            "Name": "app", "Internal": true, "Options": {"bridge": "mu-1"},
            "IPAM": {"Config": [{"Subnet": "10.64.0.0/20"}]},
        });
        let requested = from_value(all.clone()).unwrap();
        for (field, value, is_accepted) in [
            ("Options", json!({"bridge": "mu-1", "ipv6": "false"}), true),
            ("Options", json!({"bridge": "br-1"}), false),
            ("Internal", json!(false), false),
            (
                "IPAM",
                json!({"Config": [{"Subnet": "172.18.0.0/16"}]}),
                false,
            ),
        ] {
            let result = network(&requested, &changed(&all, field, value));
            assert_eq!(result.is_ok(), is_accepted, "{field}: {result:?}");
        }
    }

    #[test]
    fn only_random_ethernet_addresses_in_networks_of_the_cluster_are_wrong() {
        let name = |id| format!("app.{}", NetworkId::from_bits(id));
        let right = mac_address([10, 64, 0, 2].into());
        let random = "6e:11:22:33:44:55";
        let endpoints = from_value(json!({
            name(1): {"IPAddress": "10.64.0.2", "MacAddress": right},
            name(2): {"IPAddress": "10.64.16.2", "MacAddress": random},
            "bridge": {"IPAddress": "172.17.0.2", "MacAddress": random},
        }));
        let wrong = wrong_ethernet_addresses(Some(&endpoints.unwrap()));
        assert_eq!(wrong, [Ipv4Addr::new(10, 64, 16, 2)]);
    }
}
