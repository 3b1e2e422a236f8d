//! Flags of services that only the engines act on: terminal, groups, kernel settings and the driver
//! for logs.

use std::collections::BTreeMap;

use muster_types::privileges::{self, Device};
use muster_types::{
    engine_options::{EngineOptions, LogDriver, oom_score},
    parse,
};

use super::keyed;
use crate::error::Error;

/// Flags that `service create` and `service update` share.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct EngineFlags {
    /// Give the process a terminal
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub tty: Option<bool>,
    /// Log driver of the containers (default: the one that each engine is configured with)
    ///
    /// `muster service logs` reads the logs of json-file, local and journald, and of other drivers if
    /// the engine keeps a copy. An empty name returns to the default. Options of an earlier driver are
    /// removed.
    #[arg(long, value_name = "DRIVER")]
    pub log_driver: Option<String>,
    /// Option of the log driver, like max-size=10m
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::log_option)]
    pub log_opt: Vec<(String, String)>,
    /// OOM score adjustment, from -1000 (never killed) to 1000 (default 0)
    #[arg(long, value_name = "SCORE", value_parser = oom_score, allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,

    /// Give the containers all capabilities and devices of their host
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub privileged: Option<bool>,

    /// PID namespace: host or private
    #[arg(long, value_name = "MODE", value_parser = privileges::is_host)]
    pub pid: Option<bool>,

    /// IPC namespace: host or private
    #[arg(long, value_name = "MODE", value_parser = privileges::is_host)]
    pub ipc: Option<bool>,

    /// Number of GPUs that each task has to itself, or all
    #[arg(long, value_name = "N", value_parser = privileges::count)]
    pub gpus: Option<u32>,
}

/// Flags of `service create`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct EngineLists {
    /// Add the container's user to another group, by name or number
    #[arg(long, value_name = "GROUP")]
    pub group: Vec<String>,
    /// Set a kernel setting of the container, like net.core.somaxconn=1024
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::sysctl)]
    pub sysctl: Vec<(String, String)>,

    /// Device of the host, as PATH[:TARGET][:rwm] or as a CDI name
    #[arg(long, value_name = "DEVICE", value_parser = Device::parse)]
    pub device: Vec<Device>,

    /// CDI devices that each task has to itself
    #[arg(long, value_name = "KIND=N", value_parser = privileges::resource)]
    pub generic_resource: Vec<(String, u32)>,
}

/// Flags of `service update`.
#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Container")]
pub struct EngineChanges {
    /// Add the container's user to another group
    #[arg(long, value_name = "GROUP")]
    pub group_add: Vec<String>,
    /// Remove the container's user from a group that was added
    #[arg(long, value_name = "GROUP")]
    pub group_rm: Vec<String>,
    /// Set a kernel setting of the container
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::sysctl)]
    pub sysctl_add: Vec<(String, String)>,
    /// Remove a kernel setting of the container
    #[arg(long, value_name = "KEY")]
    pub sysctl_rm: Vec<String>,

    /// Add a device of the host
    #[arg(long, value_name = "DEVICE", value_parser = Device::parse)]
    pub device_add: Vec<Device>,

    /// Remove a device
    #[arg(long, value_name = "DEVICE", value_parser = Device::parse)]
    pub device_rm: Vec<Device>,

    /// Add or change a generic resource
    #[arg(long, value_name = "KIND=N", value_parser = privileges::resource)]
    pub generic_resource_add: Vec<(String, u32)>,

    /// Remove a generic resource
    #[arg(long, value_name = "KIND")]
    pub generic_resource_rm: Vec<String>,
}

impl EngineFlags {
    pub fn apply(&self, options: &mut EngineOptions) {
        let EngineOptions {
            log,
            tty,
            oom_score_adj,
            privileges,
            // `EngineLists` and `EngineChanges` set these.
            sysctls: _,
            groups: _,
            // `--network` sets these.
            host_network: _,
            no_network: _,
            // These have no flag.
            network_of: _,
            stdin_open: _,
        } = options;
        if let Some(is_on) = self.tty {
            *tty = is_on;
        }
        if let Some(name) = &self.log_driver {
            *log = LogDriver {
                name: name.clone(),
                options: BTreeMap::new(),
            };
        }
        log.options.extend(self.log_opt.iter().cloned());
        if let Some(score) = self.oom_score_adj {
            *oom_score_adj = score;
        }
        for (setting, flag) in [
            (&mut privileges.is_privileged, self.privileged),
            (&mut privileges.host_pid, self.pid),
            (&mut privileges.host_ipc, self.ipc),
        ] {
            *setting = flag.unwrap_or(*setting);
        }
        privileges
            .resources
            .extend(self.gpus.map(|count| (privileges::GPU.to_owned(), count)));
        privileges.resources.retain(|_, count| *count > 0);
    }
}

impl EngineLists {
    pub fn apply(&self, options: &mut EngineOptions) {
        options.groups.clone_from(&self.group);
        options.privileges.devices.clone_from(&self.device);
        options
            .privileges
            .resources
            .extend(self.generic_resource.iter().cloned());
        options.sysctls = self.sysctl.iter().cloned().collect();
    }
}

impl EngineChanges {
    pub fn apply(
        &self,
        options: &mut EngineOptions,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        let all = &mut options.privileges;
        for device in &self.device_rm {
            if all
                .devices
                .extract_if(.., |own| own.source == device.source)
                .count()
                == 0
            {
                warnings.push(format!("the service has no device {}", device.source));
            }
        }
        for kind in &self.generic_resource_rm {
            if all.resources.remove(&privileges::class(kind)).is_none() {
                warnings.push(format!("the service has no generic resource {kind}"));
            }
        }
        all.devices
            .retain(|own| self.device_add.iter().all(|new| new.target != own.target));
        all.devices.extend_from_slice(&self.device_add);
        all.resources
            .extend(self.generic_resource_add.iter().cloned());
        let add = &self.group_add;
        let remove = &self.group_rm;
        keyed::items("group", &mut options.groups, add, remove, warnings)?;
        let add = &self.sysctl_add;
        let remove = &self.sysctl_rm;
        keyed::labels("sysctl", &mut options.sysctls, add, remove, warnings)
    }
}
