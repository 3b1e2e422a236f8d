//! The grants that a request lacks, as a message: the services and keys that need them, and the command for an admin.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use muster_types::{
    access::{Grant, GrantKind},
    show::shell_word,
};

use super::key_of_setting;

/// Maximum number of grants in one message.
const SHOWN_MAX: usize = 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MissingGrants {
    pub stack: String,
    /// Each with a service that needs it.
    pub grants: BTreeMap<Grant, Option<String>>,
    /// The services no longer need them after the change.
    pub are_given_up: bool,
}

impl fmt::Display for MissingGrants {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = || self.grants.iter().take(SHOWN_MAX);
        let mut keys: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for (grant, service) in shown() {
            if let Some(service) = service {
                keys.entry(service).or_default().insert(key(grant));
            }
        }
        out.write_str("may not reach the host or another stack without a grant")?;
        for (place, (service, keys)) in keys.into_iter().enumerate() {
            let lead = if place == 0 { ":" } else { "," };
            let keys = keys.into_iter().collect::<Vec<_>>().join(" and ");
            write!(out, "{lead} service {} for {keys}", service.escape_debug())?;
        }
        if self.are_given_up {
            return out.write_str(
                "; this change takes that away, but a failure would bring it back with the token's \
                 data, so let an admin make this one change",
            );
        }
        write!(
            out,
            "; an admin can run `muster stack allow {} {}`",
            shell_word(&self.stack),
            shown()
                .map(|(grant, _)| grant.to_string())
                .collect::<Vec<_>>()
                .join(" ")
        )
    }
}

/// Returns the key of a Compose file that needs the grant.
fn key(grant: &Grant) -> &'static str {
    match grant.kind {
        GrantKind::Route => "x-muster.routes",
        GrantKind::Port => "ports",
        GrantKind::Bind | GrantKind::Volume => "volumes",
        GrantKind::Network => "networks",
        GrantKind::Secret => "secrets",
        GrantKind::Config => "configs",
        GrantKind::Capability => "cap_add",
        GrantKind::BackupStore => "x-muster.backup",
        GrantKind::Device => "devices",
        GrantKind::Image => "image",
        GrantKind::Setting => grant.value.parse().map_or("a setting", key_of_setting),
    }
}
