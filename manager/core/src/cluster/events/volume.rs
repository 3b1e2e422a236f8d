//! Derives the events of pinned volumes and of the operations on them.
//!
//! A volume has an update event only if its generation or its node changes. A new id under the same name counts as a
//! removal and a creation. An operation has one event for each of its volumes.

use muster_types::{
    event::{Action, Event, EventSubject, RelatedObject},
    volume::Volume,
};

use super::{changed, hostname};
use crate::{
    state::{BackupSubject, State, VolumeOperation},
    volumes::node_name,
};

const GENERATION: [&str; 2] = ["generation.old", "generation.new"];

/// Adds the events of a change to a volume. `before` is `None` for a new volume, and `after` for a removed one.
pub(crate) fn of_volume(
    state: &State,
    before: Option<&Volume>,
    after: Option<&Volume>,
    events: &mut Vec<Event>,
) {
    // A snapshot can hide a removal and a creation under the same name.
    if before.zip(after).is_some_and(|(old, new)| old.id != new.id) {
        of_volume(state, before, None, events);
        return of_volume(state, None, after, events);
    }
    events.extend(match (before, after) {
        (None, Some(new)) => {
            let mut created = volume_event(state, new, Action::Create);
            if state.volumes().is_contested(new) {
                created.details = format!(
                    "other nodes have copies; choose one with `muster volume adopt {}`",
                    new.name
                );
            }
            Some(created)
        }
        (Some(old), None) => Some(volume_event(state, old, Action::Remove)),
        (Some(old), Some(new)) if (old.generation, old.node) != (new.generation, new.node) => {
            Some(changed(
                volume_event(state, new, Action::Update),
                GENERATION,
                &old.generation,
                &new.generation,
            ))
        }
        (Some(_), Some(_)) | (None, None) => None,
    });
}

fn volume_event(state: &State, volume: &Volume, action: Action) -> Event {
    let mut event =
        Event::new(EventSubject::Volume(volume.id), action, &volume.name).labelled(&volume.labels);
    if let Some(id) = volume.node {
        let name = state
            .node(id)
            .map(hostname)
            .or(volume.node_hostname.as_deref());
        event.node = Some(RelatedObject {
            id,
            name: name.unwrap_or_default().to_owned(),
        });
    }
    event
}

/// Adds an event for each volume of the operation. Backups of the cluster's state have an event only if they fail.
pub(crate) fn of_operation(
    state: &State,
    operation: &VolumeOperation,
    action: Action,
    events: &mut Vec<Event>,
) {
    let store = operation.spec.store().unwrap_or_default();
    let place = operation.spec.target().map_or_else(
        || format!("store {store}"),
        |node| format!("node {}", node_name(state, node)),
    );
    let failure = operation
        .failure
        .as_ref()
        .map(|failure| format!(": {failure}"));
    let killed = operation
        .output
        .killed_tasks
        .first()
        .map(|task| format!(", task {task} was killed"));
    let details = format!(
        "{} {} {place}{}",
        operation.spec.noun(),
        if operation.spec.is_verification() {
            "from"
        } else {
            "to"
        },
        failure.or(killed).unwrap_or_default()
    );
    let state_subject = (operation.spec.volumes.is_empty() && action == Action::Fail)
        .then(|| BackupSubject::State(store.to_owned()));
    let subjects = operation
        .spec
        .volumes
        .iter()
        .cloned()
        .map(BackupSubject::Volume)
        .chain(state_subject);
    events.extend(
        subjects.filter_map(|subject| of_subject(state, &subject, action, details.clone())),
    );
}

pub(crate) fn of_overdue(state: &State, subject: &BackupSubject) -> Option<Event> {
    let noun = if matches!(subject, BackupSubject::Verification(_)) {
        "verification"
    } else {
        "backup"
    };
    of_subject(
        state,
        subject,
        Action::Overdue,
        format!("a scheduled {noun} is missing"),
    )
}

fn of_subject(
    state: &State,
    subject: &BackupSubject,
    action: Action,
    details: String,
) -> Option<Event> {
    let event = match subject {
        BackupSubject::State(_) => {
            Event::new(EventSubject::Cluster(state.cluster()?.id), action, "")
        }
        BackupSubject::Volume(name) | BackupSubject::Verification(name) => {
            let volume = state.volumes().get(name)?;
            Event::new(EventSubject::Volume(volume.id), action, name).labelled(&volume.labels)
        }
    };
    Some(Event { details, ..event })
}
