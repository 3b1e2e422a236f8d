//! Finds the variables of containers that a deployment empties, because the deploying machine lacks a variable.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    consent::{Loss, LossKind},
    service::ServiceSpec,
    show,
};

use crate::admission::change::Change;

/// Maximum number of variables in a message. The others are counted.
const NAMES_MAX: usize = 8;

/// Returns a loss for each service in which a variable loses text. The files use the `unset` variables.
#[must_use]
pub fn losses(change: &Change, unset: &BTreeSet<String>) -> Vec<Loss> {
    if unset.is_empty() {
        return Vec::new();
    }
    let unset_names = show::listed(&unset.iter().cloned().collect::<Vec<_>>(), NAMES_MAX);
    let mut losses = Vec::new();
    for (before, after) in change.services() {
        let next_values = variables(after);
        let mut emptied = Vec::new();
        for (name, value) in before.map(variables).unwrap_or_default() {
            let next = next_values.get(name).copied();
            let next = next.or(unset.contains(name).then_some(""));
            if next.is_some_and(|next| lacks_parts_of(next, value)) {
                emptied.push(name.to_owned());
            }
        }
        if !emptied.is_empty() {
            let description = format!(
                "service {} loses the value of {}, or a part of it; set {unset_names} in your environment or \
                 in an env file",
                after.name,
                show::listed(&emptied, NAMES_MAX)
            );
            losses.extend(Loss::of_service(
                LossKind::EmptyVariable,
                after,
                description,
            ));
        }
    }
    losses
}

/// An unset variable becomes an empty string, also inside a longer value such as a URL.
fn lacks_parts_of(next: &str, deployed: &str) -> bool {
    let mut rest = deployed.chars();
    next.len() < deployed.len() && next.chars().all(|letter| rest.any(|other| other == letter))
}

fn variables(spec: &ServiceSpec) -> BTreeMap<&str, &str> {
    let all = spec.task.container.env.iter();
    all.filter_map(|variable| variable.split_once('='))
        .collect()
}
