//! Privileges, and images of the cluster.

use muster_types::{
    cluster_image::ImageVariant,
    placement::Platform,
    privileges::{Device, Privileges},
};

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

impl From<&ImageVariant> for v1::ImageVariant {
    fn from(domain: &ImageVariant) -> Self {
        let ImageVariant {
            platform,
            config,
            layers,
        } = domain.clone();
        Self {
            os: platform.os,
            architecture: platform.architecture,
            config,
            layers,
        }
    }
}

impl From<v1::ImageVariant> for ImageVariant {
    fn from(wire: v1::ImageVariant) -> Self {
        Self {
            platform: Platform {
                os: wire.os,
                architecture: wire.architecture,
            },
            config: wire.config,
            layers: wire.layers,
        }
    }
}
