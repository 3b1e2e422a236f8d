//! Devices and privileges of containers.

use muster_types::privileges::{Device, Privileges};

use crate::v1;

impl From<&Privileges> for v1::Privileges {
    fn from(domain: &Privileges) -> Self {
        let Privileges {
            devices,
            resources,
            is_privileged,
            security_options,
            host_pid,
            host_ipc,
        } = domain.clone();
        let devices = devices.into_iter().map(|one| v1::privileges::Device {
            source: one.source,
            target: one.target,
            permissions: one.permissions,
        });
        Self {
            devices: devices.collect(),
            resources,
            privileged: is_privileged,
            security_options: security_options.into_iter().collect(),
            host_pid,
            host_ipc,
        }
    }
}

impl From<v1::Privileges> for Privileges {
    fn from(wire: v1::Privileges) -> Self {
        let devices = wire.devices.into_iter().map(|one| Device {
            source: one.source,
            target: one.target,
            permissions: one.permissions,
        });
        Self {
            devices: devices.collect(),
            resources: wire.resources,
            is_privileged: wire.privileged,
            security_options: wire.security_options.into_iter().collect(),
            host_pid: wire.host_pid,
            host_ipc: wire.host_ipc,
        }
    }
}
