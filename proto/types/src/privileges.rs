//! What a container gets of its host beyond the defaults: devices, namespaces and rights.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::{
    mount::plain_path,
    name::check_name,
    named_enum::named_enum,
    parse::{self, ParseError},
};

/// The count of a generic resource that stands for all of a node's devices.
pub const ALL: u32 = u32::MAX;
pub const GPU: &str = "gpu";

named_enum! {
    /// A cluster allows each of these separately.
    Privilege, "privilege" {
        Devices = "devices",
        Resources = "generic-resources",
        Privileged = "privileged",
        SecurityOptions = "security-opt",
        HostPid = "pid",
        HostIpc = "ipc",
    }
}

impl Privilege {
    pub const ALL: [Self; 6] = [
        Self::Devices,
        Self::Resources,
        Self::Privileged,
        Self::SecurityOptions,
        Self::HostPid,
        Self::HostIpc,
    ];
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Privileges {
    pub devices: Vec<Device>,
    /// The number of CDI devices that a task has to itself, by class.
    pub resources: BTreeMap<String, u32>,
    pub is_privileged: bool,
    /// In the form of [`security_option`].
    pub security_options: BTreeSet<String>,
    pub host_pid: bool,
    pub host_ipc: bool,
}

/// A device that tasks share.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Device {
    /// A path below `/dev`, or a CDI name.
    pub source: String,
    pub target: String,
    /// Some of the letters `rwm`.
    pub permissions: String,
}

/// The devices that a node offers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevices {
    /// Paths and CDI names.
    pub names: BTreeSet<String>,
    /// The number of CDI devices, by class.
    pub resources: BTreeMap<String, u32>,
}

impl NodeDevices {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

impl Privileges {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns each setting with its kind, as users write it.
    #[must_use]
    pub fn list(&self) -> Vec<(Privilege, String)> {
        let Self {
            devices,
            resources,
            is_privileged,
            security_options,
            host_pid,
            host_ipc,
        } = self;
        let resources = resources.iter().map(|(class, count)| match *count {
            ALL => format!("{class}=all"),
            count => format!("{class}={count}"),
        });
        devices
            .iter()
            .map(|device| (Privilege::Devices, device.to_string()))
            .chain(resources.map(|text| (Privilege::Resources, text)))
            .chain(is_privileged.then(|| (Privilege::Privileged, "privileged".to_owned())))
            .chain(
                security_options
                    .iter()
                    .map(|option| (Privilege::SecurityOptions, option.clone())),
            )
            .chain(host_pid.then(|| (Privilege::HostPid, "pid=host".to_owned())))
            .chain(host_ipc.then(|| (Privilege::HostIpc, "ipc=host".to_owned())))
            .collect()
    }

    pub fn remove(&mut self, kind: Privilege) {
        match kind {
            Privilege::Devices => self.devices.clear(),
            Privilege::Resources => self.resources.clear(),
            Privilege::Privileged => self.is_privileged = false,
            Privilege::SecurityOptions => self.security_options.clear(),
            Privilege::HostPid => self.host_pid = false,
            Privilege::HostIpc => self.host_ipc = false,
        }
    }

    /// Returns the security options that need AppArmor or SELinux. The others turn a protection off.
    pub fn confinements(&self) -> impl Iterator<Item = &String> {
        let all = self.security_options.iter();
        all.filter(|option| !option.ends_with("=unconfined") && *option != "label=disable")
    }

    /// Returns whether `seccomp` or `systempaths` is off.
    #[must_use]
    pub fn is_unconfined(&self, by: &str) -> bool {
        self.is_privileged || self.security_options.contains(&format!("{by}=unconfined"))
    }
}

impl fmt::Display for Privileges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(
            &self
                .list()
                .into_iter()
                .map(|(_, text)| text)
                .collect::<Vec<_>>()
                .join(", "),
        )
    }
}

impl Device {
    /// Parses `SOURCE[:TARGET][:PERMISSIONS]` or a CDI name. Paths may contain colons, as those in `/dev/serial` do.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let is_permissions = |part: &str| {
            (1..=3).contains(&part.len()) && part.chars().all(|letter| "rwm".contains(letter))
        };
        let (paths, permissions) = text
            .rsplit_once(':')
            .filter(|(_, last)| is_permissions(last))
            .unwrap_or((text, "rwm"));
        let (source, target) = paths
            .find(":/")
            .map_or((paths, paths), |at| (&paths[..at], &paths[at + 1..]));
        let is_cdi = source == text
            && !text.starts_with('/')
            && text
                .split_once('=')
                .is_some_and(|(kind, name)| kind.contains('/') && !name.is_empty());
        let [source, target] = [source, target].map(|part| {
            if part.starts_with('/') {
                plain_path(part)
            } else {
                part.to_owned()
            }
        });
        let is_plain =
            text.len() <= 512 && !text.contains(char::is_control) && !text.contains("..");
        if !is_plain || !is_cdi && (!source.starts_with("/dev/") || target == "/") {
            return Err(ParseError::new(
                "device",
                text,
                "it is neither a path below /dev nor a CDI name",
                "write /dev/ttyUSB0, /dev/sda:/dev/disk:r or vendor.com/class=name",
            ));
        }
        Ok(Self {
            source,
            target,
            permissions: permissions.to_owned(),
        })
    }

    #[must_use]
    pub fn is_cdi(&self) -> bool {
        !self.source.starts_with('/')
    }
}

impl fmt::Display for Device {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.source)?;
        if self.target != self.source {
            write!(out, ":{}", self.target)?;
        }
        if self.permissions != "rwm" {
            write!(out, ":{}", self.permissions)?;
        }
        Ok(())
    }
}

/// Returns the class of a CDI kind, or of a generic resource of Swarm such as `NVIDIA-GPU`.
#[must_use]
pub fn class(kind: &str) -> String {
    let class = kind.rsplit('/').next().unwrap_or(kind).to_ascii_lowercase();
    if class.ends_with("-gpu") {
        GPU.to_owned()
    } else {
        class
    }
}

/// Parses a number of devices, or `all`.
pub fn count(text: &str) -> Result<u32, ParseError> {
    if text == "all" {
        Ok(ALL)
    } else {
        parse::whole(text, 0..=1_024)
    }
}

/// Parses `KIND=COUNT`.
pub fn resource(text: &str) -> Result<(String, u32), ParseError> {
    match text
        .split_once('=')
        .map(|(kind, number)| (class(kind), number))
    {
        Some((class, number)) if check_name(&class).is_ok() => Ok((class, count(number)?)),
        Some(_) | None => Err(ParseError::new(
            "generic resource",
            text,
            "it has no kind or no count",
            "write one like fpga=2",
        )),
    }
}

/// Returns whether the mode of a namespace is the host's.
pub fn is_host(text: &str) -> Result<bool, ParseError> {
    match text {
        "host" => Ok(true),
        "" | "private" | "shareable" => Ok(false),
        _ => Err(ParseError::new(
            "namespace",
            text,
            "tasks share none with other containers",
            "write host or private",
        )),
    }
}

/// Returns the option as `KEY=VALUE`. [`parse::no_new_privileges`] reads the one option that takes rights away.
pub fn security_option(text: &str) -> Result<String, ParseError> {
    let is_plain = |value: &str| {
        (1..=256).contains(&value.len()) && value.bytes().all(|byte| byte.is_ascii_graphic())
    };
    match text.split_once(['=', ':']) {
        Some((key @ ("seccomp" | "systempaths"), "unconfined")) => Ok(format!("{key}=unconfined")),
        Some((key @ ("apparmor" | "label"), value)) if is_plain(value) => {
            Ok(format!("{key}={value}"))
        }
        Some(_) | None => Err(ParseError::new(
            "security option",
            text,
            "muster has no such option",
            "write no-new-privileges, seccomp=unconfined, systempaths=unconfined, apparmor=PROFILE or label=VALUE",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_read_as_they_are_shown() {
        for text in [
            "/dev/dri",
            "/dev/sda:/dev/x:r",
            "/dev/fuse:rw",
            "/dev/serial/by-path/pci-0:14.0:/dev/tty9",
            "a.test/gpu=0:1",
        ] {
            assert_eq!(Device::parse(text).expect(text).to_string(), text);
        }
        for text in [
            "",
            "/dev",
            "/etc/shadow",
            "/dev/../etc",
            "dev/sda",
            "/dev/sda:/",
            "a/b=",
            "/dev/a\n",
        ] {
            assert!(Device::parse(text).is_err(), "{text}");
        }
    }
}
