//! Settings that only the engine acts on.

use std::collections::BTreeMap;

use super::super::{LIST_MAX, Result, ValidationError, count, no_zero_byte};
use crate::privileges::{self, Device, Privilege, Privileges};
use crate::{
    engine_options::{EngineOptions, LogDriver, OOM_SCORE_MAX},
    parse::QuotedInput,
};

/// Kernel settings that a container has for itself. All others belong to the whole node.
const SYSCTLS: [&str; 9] = [
    "kernel.domainname",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
];
const SYSCTL_PREFIXES: [&str; 2] = ["net.", "fs.mqueue."];

pub(super) fn check(options: &EngineOptions) -> Result {
    let EngineOptions {
        sysctls,
        log,
        groups,
        oom_score_adj,
        privileges,
        // Every value is valid.
        tty: _,
        stdin_open: _,
        // The module `networks` checks these.
        network_of: _,
        host_network: _,
        no_network: _,
    } = options;
    check_sysctls(sysctls)?;
    check_log(log)?;
    check_groups(groups)?;
    check_privileges(privileges, sysctls)?;
    let score = *oom_score_adj;
    if !(-OOM_SCORE_MAX..=OOM_SCORE_MAX).contains(&score) {
        return Err(ValidationError::new(
            "task.container.options.oom_score_adj",
            format!("an OOM score adjustment of {score} cannot be set"),
            format!("use -{OOM_SCORE_MAX} to {OOM_SCORE_MAX}"),
        ));
    }
    Ok(())
}

fn check_sysctls(sysctls: &BTreeMap<String, String>) -> Result {
    let field = "task.container.options.sysctls";
    count(field, "sysctls", sysctls.len(), LIST_MAX)?;
    for (name, value) in sysctls {
        no_zero_byte(field, "sysctl", [name.as_str(), value])?;
        let is_own = SYSCTLS.contains(&name.as_str())
            || SYSCTL_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix));
        if !is_own {
            return Err(ValidationError::new(
                field,
                format!(
                    "containers cannot set the sysctl {}, which belongs to the whole node",
                    QuotedInput(name)
                ),
                "set it on the nodes with `sysctl -w`, and remove it from the service",
            ));
        }
    }
    Ok(())
}

fn check_log(log: &LogDriver) -> Result {
    let field = "task.container.options.log";
    if log
        .name
        .contains(|c: char| c.is_whitespace() || c.is_control())
    {
        return Err(ValidationError::new(
            field,
            format!("{} is not a log driver", QuotedInput(&log.name)),
            "use a driver of the engine, like json-file, local or journald",
        ));
    }
    count(field, "log options", log.options.len(), LIST_MAX)?;
    log.options
        .iter()
        .try_for_each(|(key, value)| no_zero_byte(field, "log option", [key.as_str(), value]))
}

fn check_groups(groups: &[String]) -> Result {
    let field = "task.container.options.groups";
    count(field, "groups", groups.len(), LIST_MAX)?;
    let is_strange = |c: char| c.is_whitespace() || c.is_control() || c == ':';
    let strange = |group: &&String| group.is_empty() || group.contains(is_strange);
    match groups.iter().find(strange) {
        None => Ok(()),
        Some(group) => Err(ValidationError::new(
            field,
            format!("{} is not a group", QuotedInput(group)),
            "write a name or a number, like video or 998",
        )),
    }
}

fn check_privileges(all: &Privileges, sysctls: &BTreeMap<String, String>) -> Result {
    let field = "task.container.options.privileges";
    let list = all.list();
    count(field, "devices and privileges", list.len(), LIST_MAX)?;
    for (kind, text) in list {
        let is_normal = match kind {
            Privilege::Devices => Device::parse(&text).map(|device| all.devices.contains(&device)),
            Privilege::Resources => privileges::resource(&text)
                .map(|(class, count)| count > 0 && all.resources.contains_key(&class)),
            Privilege::SecurityOptions => {
                privileges::security_option(&text).map(|option| option == text)
            }
            Privilege::Privileged | Privilege::HostPid | Privilege::HostIpc => Ok(true),
        };
        if is_normal != Ok(true) {
            return Err(ValidationError::new(
                field,
                format!("{} is not valid for {kind}", QuotedInput(&text)),
                "see `muster service create --help`",
            ));
        }
    }
    match sysctls
        .keys()
        .find(|name| all.host_ipc && crate::engine_options::is_ipc_sysctl(name))
    {
        Some(name) => Err(ValidationError::new(
            field,
            format!("the sysctl {name} would change the host's IPC namespace"),
            "set it on the host",
        )),
        None => Ok(()),
    }
}
