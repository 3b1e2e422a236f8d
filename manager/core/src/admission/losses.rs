//! Decides which effects of a change need [consent](muster_types::consent).
//!
//! An effect is a loss if a task starts without data that its service has now, or if data or a route is protected less
//! than before. Data that only stays behind is no loss. Neither is unused data under a similar name, because that is a
//! guess from the name.

use muster_types::{
    consent::{Loss, LossKind},
    file::FileKind,
    mount::Mount,
    service::{Service, ServiceSpec},
    writer::DataName,
};

use super::replaced_secret;
use crate::{
    admission::change::{Change, ObjectKind, Operation, is_of_import},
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
        let Some((kind, volume)) = kind_of(state, change, effect) else {
            continue;
        };
        let concerned = change.services().filter(|(before, after)| {
            let mut specs = before.iter().chain([after]);
            specs.any(|spec| mounts(state, &drafted(state, spec), volume))
        });
        losses.extend(unless_accepted(change, kind, concerned, effect.to_string()));
    }
    for (service, description) in &routes.opened {
        // Swarm has served the routes of an imported service.
        let is_imported = change
            .services()
            .any(|(before, after)| before.is_none() && is_of_import(after));
        if is_imported && !change.is_rollback {
            continue;
        }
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
    losses.extend(removed_secrets(state, change));
    losses
}

/// Finds the secrets that a deployment prunes, although their content comes from `secret update`.
fn removed_secrets(state: &State, change: &Change) -> Vec<Loss> {
    let mut losses = Vec::new();
    for object in &change.objects {
        if object.kind == ObjectKind::File(FileKind::Secret)
            && object.operation == Operation::Remove
            && let Some(secret) = state.file_named(FileKind::Secret, &object.name)
            && secret.is_rotated()
            && !LossKind::OldSecret.is_accepted_by(&secret.spec.labels)
        {
            let description = format!(
                "secret {} is removed, and no file may have its content from `muster secret update`",
                object.name
            );
            losses.push(Loss::new(LossKind::OldSecret, description));
        }
    }
    losses
}

/// Returns the kind of the loss, and the volume that has it.
fn kind_of<'a>(
    state: &State,
    change: &Change,
    effect: &'a DataEffect,
) -> Option<(LossKind, &'a str)> {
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
        DataEffect::LeavesData(volume) | DataEffect::PathLeavesData { path: volume, .. } => {
            let is_needed = change.services().any(|(before, after)| {
                !after.has_scratch_volumes()
                    && before.is_some_and(|before| still_needs(state, before, after, volume))
            });
            is_needed.then_some((LossKind::EmptyVolume, volume))
        }
        DataEffect::LosesBackups(volume)
        | DataEffect::LacksBackupsOf { volume, .. }
        | DataEffect::KeepsFewerBackups { volume, .. } => Some((LossKind::FewerBackups, volume)),
        DataEffect::LosesStandby(volume) => Some((LossKind::NoStandby, volume)),
        // An admin has made the store read-only, and the change does not alter that.
        DataEffect::ReadOnlyStore { .. } | DataEffect::ProjectStartsEmpty { .. } => None,
    }
}

/// Returns whether the service goes on using the path of the volume. It does if it mounts other data there, or if the
/// volume has no name in its spec, because then no user has removed it on purpose.
fn still_needs(state: &State, before: &ServiceSpec, after: &ServiceSpec, volume: &str) -> bool {
    let service = drafted(state, before);
    of_service(state, &service).any(|mounted| {
        mounted.name == volume
            && !has_same_storage(after, mounted.mount)
            && (before.keeps(mounted.mount)
                || after.task.container.has_target(&mounted.mount.target))
    })
}

/// Returns whether the service has the mount's directory of a host at the same target, under any volume name.
fn has_same_storage(spec: &ServiceSpec, mount: &Mount) -> bool {
    let mut storage = DataName::written_by(mount);
    // With a placeholder, equal text can stand for other data.
    storage.retain(|name| matches!(name, DataName::Path(path) if !path.contains("{{")));
    let mounts = spec.task.container.mounts.iter();
    let at_target = mounts.filter(|next| next.is_at(&mount.target));
    at_target
        .filter(|next| next.data_source() != mount.data_source())
        .flat_map(DataName::written_by)
        .any(|name| storage.contains(&name))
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
