//! Events of pinned volumes.

use muster_types::{
    event::{Action, Event, Related, Subject},
    volume::Volume,
};

use super::{changed, hostname};
use crate::state::State;

const GENERATION: [&str; 2] = ["generation.old", "generation.new"];

/// `before` is None for a new row, and `after` is None for a removed one.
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
    let event = |volume: &Volume, action| {
        let mut event =
            Event::new(Subject::Volume(volume.id), action, &volume.name).labelled(&volume.labels);
        event.node = volume.node.map(|id| Related {
            id,
            name: state
                .node(id)
                .map(hostname)
                .or(volume.node_hostname.as_deref())
                .unwrap_or_default()
                .to_owned(),
        });
        event
    };
    events.extend(match (before, after) {
        (None, Some(new)) => {
            let mut created = event(new, Action::Create);
            if state.volumes().is_contested(new) {
                created.details = format!(
                    "other nodes have copies; choose one with `muster volume adopt {}`",
                    new.name
                );
            }
            Some(created)
        }
        (Some(old), None) => Some(event(old, Action::Remove)),
        (Some(old), Some(new)) if (old.generation, old.node) != (new.generation, new.node) => {
            Some(changed(
                event(new, Action::Update),
                GENERATION,
                &old.generation,
                &new.generation,
            ))
        }
        (Some(_), Some(_)) | (None, None) => None,
    });
}
