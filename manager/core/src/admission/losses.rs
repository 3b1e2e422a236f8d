//! Decides which effects of a change need [consent](muster_types::consent).
//!
//! An effect is a loss if a task starts without data that its service has now, or if data or a route is protected less
//! than before. Data that only stays behind is no loss. Neither is unused data under a similar name, because that is a
//! guess from the name.

use muster_types::{
    consent::{Loss, LossKind},
    service::{Service, ServiceSpec},
};

use super::replaced_secret;
use crate::{
    change::Change,
    routing::review::RouteReview,
    state::State,
    volumes::{drafted, effects::DataEffect, of_service},
};

/// Returns the losses that no label accepts.
#[must_use]
pub fn of_change(
    state: &State,
    change: &Change,
    effects: &[DataEffect],
    routes: &RouteReview,
) -> Vec<Loss> {
    let mut losses = Vec::new();
    for effect in effects {
        let Some((kind, volume)) = kind_of(state, effect) else {
            continue;
        };
        let concerned = change.services().filter(|(before, after)| {
            let mut specs = before.iter().chain([after]);
            specs.any(|spec| mounts(state, &drafted(state, spec), volume))
        });
        losses.extend(unless_accepted(change, kind, concerned, effect.to_string()));
    }
    for (service, description) in &routes.opened {
        let concerned = change
            .services()
            .filter(|(_, after)| after.name == *service);
        let kind = LossKind::OpenRoute;
        losses.extend(unless_accepted(
            change,
            kind,
            concerned,
            description.clone(),
        ));
    }
    // The rollback of a stack keeps the newer content, and a deployment decides for each secret.
    for (before, after) in change.services().filter(|_| change.stack.is_none()) {
        if let Some(secret) = replaced_secret(state, before, after) {
            let description = format!(
                "service {} gets back content of secret {secret} that `muster secret update` has replaced",
                after.name
            );
            let concerned = [(before, after)].into_iter();
            losses.extend(unless_accepted(
                change,
                LossKind::OldSecret,
                concerned,
                description,
            ));
        }
    }
    losses
}

/// Returns the kind of the loss, and the volume that has it.
fn kind_of<'a>(state: &State, effect: &'a DataEffect) -> Option<(LossKind, &'a str)> {
    match effect {
        DataEffect::StartsEmptyBeside { volume, former }
        | DataEffect::PathStartsEmpty {
            path: volume,
            former,
            ..
        } => {
            let is_in_use = state
                .services()
                .any(|service| mounts(state, service, former));
            is_in_use.then_some((LossKind::EmptyVolume, volume))
        }
        DataEffect::StartsEmptyAgain(volume)
        | DataEffect::LeavesTarget { volume, .. }
        | DataEffect::Unpinned(volume)
        | DataEffect::KeepsOneNode(volume)
        | DataEffect::Scattered(volume) => Some((LossKind::EmptyVolume, volume)),
        DataEffect::LosesBackups(volume)
        | DataEffect::LacksBackupsOf { volume, .. }
        | DataEffect::KeepsFewerBackups { volume, .. } => Some((LossKind::FewerBackups, volume)),
        // An admin has made the store read-only, and the change does not alter that.
        DataEffect::ReadOnlyStore { .. }
        | DataEffect::ProjectStartsEmpty { .. }
        | DataEffect::LeavesData(_)
        | DataEffect::PathLeavesData { .. } => None,
    }
}

fn mounts(state: &State, service: &Service, volume: &str) -> bool {
    of_service(state, service).any(|mounted| mounted.name == volume)
}

/// A rollback cannot add a label to the spec that it returns to, so the label of the present spec counts for it.
fn unless_accepted<'a>(
    change: &Change,
    kind: LossKind,
    concerned: impl Iterator<Item = (Option<&'a ServiceSpec>, &'a ServiceSpec)>,
    description: String,
) -> Option<Loss> {
    let mut owner = None;
    for (before, after) in concerned {
        let mut specs = before
            .filter(|_| change.is_rollback)
            .into_iter()
            .chain([after]);
        if specs.any(|spec| kind.is_accepted_by(&spec.labels)) {
            return None;
        }
        owner.get_or_insert_with(|| format!("service {}", after.name));
    }
    Some(Loss {
        kind,
        description,
        // Setting the label would be an update, and the next rollback would only undo that.
        owner: owner.filter(|_| !change.is_rollback),
    })
}
