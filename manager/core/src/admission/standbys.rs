//! Checks the standby settings that a change of services or of the cluster leads to.
//!
//! The settings of a stack come from the labels of all its services and from the cluster, so only the result can be
//! judged. Settings that the change leaves as they are reject nothing.

use std::collections::BTreeMap;

use muster_types::{
    cluster::ClusterSpec,
    stack::owner,
    standby::{LABEL, StandbyChoice},
};

use super::Denial;
use crate::{
    admission::change::Change,
    state::State,
    volumes::standbys::{self, cluster_max_loss},
};

pub(super) fn denials(state: &State, change: &Change) -> Vec<Denial> {
    let mut denials = Vec::new();
    // The first changed service of each stack.
    let mut changed = BTreeMap::new();
    for (before, after) in change.services().filter(|_| !change.is_rollback) {
        let choice = StandbyChoice::from_labels(&after.labels);
        let earlier = before.map_or(Ok(StandbyChoice::default()), |before| {
            StandbyChoice::from_labels(&before.labels)
        });
        if choice == earlier {
            continue;
        }
        let service = after.name.clone();
        match (choice, owner(&after.labels)) {
            (Err(reason), _) => denials.push(Denial::Standby { service, reason }),
            (Ok(_), Some(stack)) => _ = changed.entry(stack).or_insert(service),
            (Ok(choice), None) if choice == StandbyChoice::default() => {}
            (Ok(_), None) => {
                let reason = format!(
                    "only a stack can have a standby; remove the labels {LABEL}, or deploy the service with \
                     `muster up`"
                );
                denials.push(Denial::Standby { service, reason });
            }
        }
    }
    if changed.is_empty() {
        return denials;
    }
    let choices = standbys::choices(change.resulting_specs(state));
    for (stack, service) in changed {
        let choice = choices.get(stack).copied().unwrap_or_default();
        if let Some(settings) = choice.resolve(cluster_max_loss(state))
            && let Err(reason) = settings.check()
        {
            denials.push(Denial::Standby { service, reason });
        }
    }
    denials
}

/// Checks that each stack can meet the cluster's new `max_loss`. Returns the sentence of the first that cannot.
pub fn check_cluster(state: &State, spec: &ClusterSpec) -> Result<(), String> {
    let max_loss = spec.standby_max_loss;
    if max_loss.is_none() || max_loss == cluster_max_loss(state) {
        return Ok(());
    }
    if let Some(defaults) = StandbyChoice::default().resolve(max_loss) {
        defaults.check()?;
    }
    for (stack, choice) in standbys::choices(state.services().map(|service| &service.spec)) {
        if let Some(settings) = choice.resolve(max_loss) {
            settings
                .check()
                .map_err(|reason| format!("stack {stack}: {reason}"))?;
        }
    }
    Ok(())
}
