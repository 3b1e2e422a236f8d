//! Flags of services that only the engines act on: terminal, groups, kernel settings and the driver
//! for logs.

use std::collections::BTreeMap;

use muster_types::{
    engine_options::{EngineOptions, LogDriver},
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
    /// Adjustment of the kernel's choice when memory is short, from -1000 (last) to 1000 (default 0)
    #[arg(long, value_name = "SCORE", value_parser = parse::oom_score, allow_negative_numbers = true)]
    pub oom_score_adj: Option<i32>,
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
}

impl EngineFlags {
    pub fn apply(&self, options: &mut EngineOptions) {
        let EngineOptions {
            log,
            tty,
            oom_score_adj,
            // `EngineLists` and `EngineChanges` set these.
            sysctls: _,
            groups: _,
            // `--network host` sets it.
            host_network: _,
            // It has no flag.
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
    }
}

impl EngineLists {
    pub fn apply(&self, options: &mut EngineOptions) {
        options.groups.clone_from(&self.group);
        options.sysctls = self.sysctl.iter().cloned().collect();
    }
}

impl EngineChanges {
    pub fn apply(
        &self,
        options: &mut EngineOptions,
        warnings: &mut Vec<String>,
    ) -> Result<(), Error> {
        let (add, remove) = (&self.group_add, &self.group_rm);
        keyed::items("group", &mut options.groups, add, remove, warnings)?;
        let (add, remove) = (&self.sysctl_add, &self.sysctl_rm);
        keyed::labels("sysctl", &mut options.sysctls, add, remove, warnings)
    }
}
