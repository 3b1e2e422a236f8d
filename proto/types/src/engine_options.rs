//! Settings of a container that only its engine acts on. The defaults are the engine's own.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{changed_keys, parse::ParseError, privileges::Privileges};

/// The kernel accepts adjustments from minus this number to this number.
pub const OOM_SCORE_MAX: i32 = 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct EngineOptions {
    /// Kernel settings of the container's own namespaces.
    pub sysctls: BTreeMap<String, String>,
    pub log: LogDriver,
    /// Gives the process a terminal.
    pub tty: bool,
    /// Keeps the process's standard input open.
    pub stdin_open: bool,
    /// Additional groups of the container's user, as names or numbers.
    pub groups: Vec<String>,
    /// Preference of the kernel for the container's processes when memory is short.
    pub oom_score_adj: i32,
    /// The container has the network of its node instead of one of its own.
    pub host_network: bool,
    /// The container has no interface but the loopback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_network: bool,
    /// Name of the service whose first task shares its network namespace with this sidecar. An agent replaces it with
    /// that task's container before its executor sees it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_of: Option<String>,
    #[serde(skip_serializing_if = "Privileges::is_empty")]
    pub privileges: Privileges,
}

impl EngineOptions {
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the keys of the settings that differ in `after`.
    pub(crate) fn changed_keys(&self, after: &Self) -> Vec<&'static str> {
        let Self {
            sysctls,
            log,
            tty,
            stdin_open,
            groups,
            oom_score_adj,
            host_network,
            no_network,
            network_of,
            privileges,
        } = self;
        let is_network_changed = *host_network != after.host_network
            || *no_network != after.no_network
            || *network_of != after.network_of;
        changed_keys::select(&[
            ("privileges", *privileges != after.privileges),
            ("sysctls", *sysctls != after.sysctls),
            ("logging", *log != after.log),
            ("oom_score_adj", *oom_score_adj != after.oom_score_adj),
            ("network_mode", is_network_changed),
            ("tty", *tty != after.tty || *stdin_open != after.stdin_open),
            ("group_add", *groups != after.groups),
        ])
    }
}

/// Destination of a container's output.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct LogDriver {
    /// Empty stands for the driver in the configuration of each engine.
    pub name: String,
    pub options: BTreeMap<String, String>,
}

/// Parses an OOM score adjustment, such as `-500`.
pub fn oom_score(text: &str) -> Result<i32, ParseError> {
    let score = text.parse().ok().filter(|_| !text.starts_with('+'));
    let score = score.filter(|score| (-OOM_SCORE_MAX..=OOM_SCORE_MAX).contains(score));
    score.ok_or_else(|| {
        ParseError::new(
            "OOM score adjustment",
            text,
            "it is not a number in the kernel's range",
            format!("write a whole number from -{OOM_SCORE_MAX} to {OOM_SCORE_MAX}"),
        )
    })
}

/// Returns whether a sysctl that a container may set belongs to its IPC namespace.
pub(crate) fn is_ipc_sysctl(name: &str) -> bool {
    !name.starts_with("net.") && name != "kernel.domainname"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::check;

    #[test]
    fn scores_can_be_negative() {
        assert_eq!(oom_score("-1000"), Ok(-1000));
        assert_eq!(oom_score("0"), Ok(0));
        check::rejected(oom_score, &["", "1001", "-1001", "+1", "1.5", "high"]);
    }
}
