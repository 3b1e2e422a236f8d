//! Names of capabilities.

use super::super::{LIST_MAX, Result, ValidationError, count};
use crate::parse::QuotedInput;

/// Linux's capabilities, in the order of their numbers.
const NAMES: [&str; 41] = [
    "CHOWN",
    "DAC_OVERRIDE",
    "DAC_READ_SEARCH",
    "FOWNER",
    "FSETID",
    "KILL",
    "SETGID",
    "SETUID",
    "SETPCAP",
    "LINUX_IMMUTABLE",
    "NET_BIND_SERVICE",
    "NET_BROADCAST",
    "NET_ADMIN",
    "NET_RAW",
    "IPC_LOCK",
    "IPC_OWNER",
    "SYS_MODULE",
    "SYS_RAWIO",
    "SYS_CHROOT",
    "SYS_PTRACE",
    "SYS_PACCT",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_NICE",
    "SYS_RESOURCE",
    "SYS_TIME",
    "SYS_TTY_CONFIG",
    "MKNOD",
    "LEASE",
    "AUDIT_WRITE",
    "AUDIT_CONTROL",
    "SETFCAP",
    "MAC_OVERRIDE",
    "MAC_ADMIN",
    "SYSLOG",
    "WAKE_ALARM",
    "BLOCK_SUSPEND",
    "AUDIT_READ",
    "PERFMON",
    "BPF",
    "CHECKPOINT_RESTORE",
];

/// Accepts names with or without `CAP_` in any case, and `ALL`.
pub(super) fn check(field: &str, names: &[String]) -> Result {
    count(field, "capabilities", names.len(), LIST_MAX)?;
    for name in names {
        let upper = name.to_ascii_uppercase();
        let short = upper.strip_prefix("CAP_").unwrap_or(&upper);
        if short != "ALL" && !NAMES.contains(&short) {
            return Err(ValidationError::new(
                field,
                format!("there is no capability {}", QuotedInput(name)),
                "use a name like NET_ADMIN or CAP_SYS_TIME, or ALL",
            ));
        }
    }
    Ok(())
}
