//! Turns a task's privileges into the embedded engine's settings.

use std::{
    collections::BTreeMap,
    fs::Metadata,
    os::unix::fs::{FileTypeExt, MetadataExt},
    path::{Path, PathBuf},
};

use muster_engine::{DeviceNode, HostAccess, apparmor};
use muster_types::privileges::Privileges;

use crate::{
    devices,
    executor::{ExecutorError, Result},
};

pub(super) fn host_access(all: &Privileges) -> Result<HostAccess> {
    // The agent has turned the resources into devices.
    let Privileges {
        devices,
        is_privileged,
        host_pid,
        host_ipc,
        security_options: _,
        resources: _,
    } = all;
    if let Some(option) = all.confinements().next() {
        return Err(ExecutorError::Rejected(format!(
            "the embedded engine cannot apply {option}; run the service on nodes with Docker Engine"
        )));
    }
    let mut nodes = BTreeMap::new();
    let mut add = |path: PathBuf, file: Metadata, access: &str| {
        nodes.insert(
            path.clone(),
            DeviceNode {
                path,
                is_block: file.file_type().is_block_device(),
                major: rustix::fs::major(file.rdev()),
                minor: rustix::fs::minor(file.rdev()),
                mode: file.mode() & 0o777,
                uid: file.uid(),
                gid: file.gid(),
                access: access.to_owned(),
            },
        )
    };
    if *is_privileged {
        // The container has its own terminals.
        for (path, file) in devices::below(Path::new("/dev"))
            .into_iter()
            .filter(|(path, _)| !path.ends_with("ptmx") && !path.ends_with("console"))
        {
            add(path, file, "rwm");
        }
    }
    for device in devices {
        let found = devices::below(Path::new(&device.source));
        if found.is_empty() {
            return Err(ExecutorError::Rejected(format!(
                "this node has no device {}; attach it, or change the service",
                device.source
            )));
        }
        for (path, file) in found {
            let rest = path.strip_prefix(&device.source).unwrap_or(&path);
            add(
                Path::new(&device.target).iter().chain(rest).collect(),
                file,
                &device.permissions,
            );
        }
    }
    Ok(HostAccess {
        devices: nodes.into_values().collect(),
        is_privileged: *is_privileged,
        lacks_seccomp: all.is_unconfined("seccomp"),
        // `muster doctor` reports a host that cannot load the profile.
        has_apparmor: !all.is_unconfined("apparmor")
            && apparmor::is_enabled()
            && apparmor::load()
                .inspect_err(|error| tracing::warn!(%error, "a container gets no AppArmor profile"))
                .is_ok(),
        shows_system_paths: all.is_unconfined("systempaths"),
        shares_pid: *host_pid,
        shares_ipc: *host_ipc,
    })
}
