//! Kernel settings of the container's own namespaces.
//!
//! The shim is in the container's network namespace before `libcontainer` begins, which therefore takes
//! it for the host's and rejects settings of networks.

use std::{collections::HashMap, fs, path::Path};

use crate::{Definition, Error, Network, Result};

const NETWORK: &str = "net.";

/// Containers can use every port and send pings without special rights, as with Docker Engine.
const DEFAULTS: [(&str, &str); 2] = [
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 2147483647"),
];

/// Returns the settings that `libcontainer` sets.
pub(crate) fn of_other_namespaces(definition: &Definition) -> HashMap<String, String> {
    let own_network = matches!(definition.network, Network::Own(_));
    let all = definition.sysctls.iter();
    all.filter(|(name, _)| !(own_network && name.starts_with(NETWORK)))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Sets those of the network namespace in which this process is.
pub(crate) fn set_for_network(definition: &Definition) -> Result<()> {
    for (name, value) in DEFAULTS {
        // Older kernels lack some of them.
        let _ = fs::write(path(name), value);
    }
    for (name, value) in &definition.sysctls {
        if !name.starts_with(NETWORK) {
            continue;
        }
        // A dot would lead out of the directory, and is part of the names of some interfaces only.
        let path = path(name);
        if !Path::new(&path).is_file() || name.contains("..") {
            return Err(Error::Rejected(format!(
                "containers on this host have no kernel setting {name}"
            )));
        }
        fs::write(path, value).map_err(|error| {
            Error::Rejected(format!(
                "the kernel does not accept {value} for {name}: {error}"
            ))
        })?;
    }
    Ok(())
}

fn path(name: &str) -> String {
    format!("/proc/sys/{}", name.replace('.', "/"))
}
