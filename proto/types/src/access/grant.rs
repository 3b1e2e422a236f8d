//! Grants: what the deployers of a stack may use beyond the stack's own objects.

use std::{fmt, ops::RangeInclusive, path::Path};

use serde::{Deserialize, Serialize};

use crate::{
    mount::plain_path,
    named_enum::named_enum,
    parse::{self, ParseError},
    route::wildcard_of,
};

/// Maximum length of a value, which may be a path.
const VALUE_BYTES_MAX: usize = 512;

named_enum! {
    /// The names are the flags of `muster stack allow`.
    GrantKind, "grant" {
        Route = "route",
        Port = "port",
        Bind = "bind",
        Network = "network",
        Volume = "volume",
        Secret = "secret",
        Config = "config",
        Capability = "cap-add",
        BackupStore = "backup-store",
        Setting = "setting",
        Device = "device",
        Image = "image",
    }
}

named_enum! {
    /// Settings that are granted whatever their value is.
    GuardedSetting, "setting" {
        HostNetwork = "host-network",
        HostDns = "host-dns",
        VolumeDriver = "volume-driver",
        LogDriver = "log-driver",
        Priority = "priority",
        Sysctls = "sysctls",
        NewPrivileges = "new-privileges",
        DeviceFiles = "device-files",
        Subnets = "subnets",
        Aliases = "aliases",
        TraefikLabels = "traefik-labels",
        ForwardAuth = "forward-auth",
        Resources = "generic-resources",
        Privileged = "privileged",
        SecurityOptions = "security-opt",
        HostPid = "pid",
        HostIpc = "ipc",
        ForeignBackups = "foreign-backups",
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    pub kind: GrantKind,
    pub value: String,
}

impl Grant {
    /// Brings the value into the form in which grants are compared.
    #[must_use]
    pub fn new(kind: GrantKind, value: &str) -> Self {
        let value = if kind == GrantKind::Bind {
            value
                .strip_suffix(":ro")
                .map_or_else(|| plain_path(value), |path| plain_path(path) + ":ro")
        } else if kind == GrantKind::Capability {
            value
                .to_ascii_uppercase()
                .trim_start_matches("CAP_")
                .to_owned()
        } else {
            value.to_owned()
        };
        Self { kind, value }
    }

    pub fn parse(kind: GrantKind, value: &str) -> Result<Self, ParseError> {
        let reject = |wrong, accepted| Err(ParseError::new("grant", value, wrong, accepted));
        match kind {
            _ if value.is_empty()
                || value.len() > VALUE_BYTES_MAX
                || value.contains(char::is_control) =>
            {
                reject(
                    "it is empty, too long or has a control character",
                    "write one line of up to 512 bytes",
                )
            }
            _ if value.contains(".Service.") => reject(
                "deployers choose the value of that placeholder",
                "write the name itself",
            ),
            GrantKind::Route => Ok(Self::new(kind, &parse::route_host(value)?)),
            GrantKind::Port if ports(value).is_none() => {
                reject("it is not a port", "write 8000 or 8000-8010")
            }
            GrantKind::Bind if !value.starts_with('/') => reject(
                "it is not an absolute path",
                "write /srv/shop or /srv/shop:ro",
            ),
            GrantKind::Setting => value.parse::<GuardedSetting>().map(Self::from),
            GrantKind::Port
            | GrantKind::Bind
            | GrantKind::Network
            | GrantKind::Volume
            | GrantKind::Secret
            | GrantKind::Config
            | GrantKind::Capability
            | GrantKind::Device
            | GrantKind::Image
            | GrantKind::BackupStore => Ok(Self::new(kind, value)),
        }
    }

    /// Returns whether this is a well-known way to become root on a host. Other grants may be one too.
    #[must_use]
    pub fn equals_root(&self) -> bool {
        use GuardedSetting::{HostPid, Privileged, VolumeDriver};
        const WRITTEN: &str = "/etc/passwd /etc/shadow /etc/cron.d /etc/sudoers.d /etc/systemd /etc/ssh /boot /dev/sda \
                               /proc/sys /sys/kernel /usr/bin /usr/lib /bin /sbin /lib /var/spool/cron /var/lib/docker";
        // A read-only mount still lets a process connect to a socket.
        const READ: &str =
            "/root/.ssh /var/lib/muster /run/muster /run/docker.sock /run/containerd /run/podman";
        const DISKS: [&str; 4] = ["/dev/sd", "/dev/vd", "/dev/nvme", "/dev/mem"];
        const CAPABILITIES: [&str; 5] = [
            "ALL",
            "SYS_ADMIN",
            "SYS_MODULE",
            "SYS_RAWIO",
            "DAC_READ_SEARCH",
        ];
        let value = self.value.replacen("/var/run", "/run", 1);
        let (path, written) = value
            .strip_suffix(":ro")
            .map_or((&*value, WRITTEN), |path| (path, ""));
        let overlaps =
            |other: &str| Path::new(other).starts_with(path) || Path::new(path).starts_with(other);
        self.kind == GrantKind::Bind
            && !path.starts_with("/run/muster/read-only")
            && READ
                .split(' ')
                .chain(written.split_whitespace())
                .any(overlaps)
            || self.kind == GrantKind::Device && DISKS.iter().any(|disk| path.starts_with(disk))
            || self.kind == GrantKind::Capability && CAPABILITIES.contains(&path)
            || [Privileged, HostPid, VolumeDriver]
                .map(Self::from)
                .contains(self)
    }

    /// A path does not include those below it, because a container could turn one of them into a symbolic link.
    #[must_use]
    pub fn includes(&self, needed: &Self) -> bool {
        self == needed
            || self.kind == needed.kind
                && match self.kind {
                    GrantKind::Route => wildcard_of(&needed.value).as_ref() == Some(&self.value),
                    GrantKind::Port => {
                        ports(&self.value)
                            .zip(ports(&needed.value))
                            .is_some_and(|(own, needed)| {
                                own.contains(needed.start()) && own.contains(needed.end())
                            })
                    }
                    GrantKind::Bind | GrantKind::Volume => {
                        needed.value.strip_suffix(":ro") == Some(&self.value)
                    }
                    GrantKind::Network
                    | GrantKind::Secret
                    | GrantKind::Config
                    | GrantKind::Capability
                    | GrantKind::Device
                    | GrantKind::Image
                    | GrantKind::BackupStore
                    | GrantKind::Setting => false,
                }
    }
}

fn ports(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.parse().ok()?..=last.parse().ok()?)
        .filter(|range| !range.is_empty() && *range.start() > 0)
}

impl From<GuardedSetting> for Grant {
    fn from(setting: GuardedSetting) -> Self {
        Self::new(GrantKind::Setting, &setting.to_string())
    }
}

/// Formats the grant as a flag that is safe to paste into a shell.
impl fmt::Display for Grant {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "--{} {}",
            self.kind,
            crate::show::shell_word(&self.value)
        )
    }
}
