//! Devices and privileges need the consent of the cluster. A service keeps those that it has.

use std::{collections::BTreeSet, fmt};

use muster_types::{privileges::Privilege, service::ServiceSpec};

use crate::state::State;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForbiddenPrivileges {
    kinds: BTreeSet<Privilege>,
    allowed: BTreeSet<Privilege>,
}

impl fmt::Display for ForbiddenPrivileges {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let joined = |kinds: &BTreeSet<Privilege>| {
            kinds
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(",")
        };
        write!(
            out,
            "the cluster does not allow {}; an admin can run \
             `muster cluster update --allow-privileges {}`",
            joined(&self.kinds),
            joined(&(&self.kinds | &self.allowed))
        )
    }
}

pub(super) fn forbidden(
    state: &State,
    before: Option<&ServiceSpec>,
    after: &ServiceSpec,
) -> Option<ForbiddenPrivileges> {
    let list = |spec: &ServiceSpec| spec.task.container.options.privileges.list();
    let allowed = &state.access().settings.privileges;
    let held = before.map(list).unwrap_or_default();
    let kinds: BTreeSet<_> = list(after)
        .into_iter()
        .filter(|one| !allowed.contains(&one.0) && !held.contains(one))
        .map(|(kind, _)| kind)
        .collect();
    (!kinds.is_empty()).then(|| ForbiddenPrivileges {
        kinds,
        allowed: allowed.clone(),
    })
}

/// Takes from a service of `stack deploy` what the cluster does not allow, because Swarm ignores these keys.
pub fn drop_forbidden(
    state: &State,
    before: Option<&ServiceSpec>,
    spec: &mut ServiceSpec,
) -> Option<ForbiddenPrivileges> {
    let forbidden = forbidden(state, before, spec)?;
    // A service that has privileges relies on them, so its deployment is denied instead.
    let mut held = before
        .into_iter()
        .flat_map(|before| before.task.container.options.privileges.list());
    if held.any(|(kind, _)| forbidden.kinds.contains(&kind)) {
        return None;
    }
    // So is that of a service that would run without its AppArmor profile or SELinux label.
    let privileges = &mut spec.task.container.options.privileges;
    if forbidden.kinds.contains(&Privilege::SecurityOptions)
        && privileges.confinements().next().is_some()
    {
        return None;
    }
    for kind in &forbidden.kinds {
        privileges.remove(*kind);
    }
    Some(forbidden)
}
