//! Pins the secrets and configs of a spec to revisions. A spec is rejected if it names a file or a revision that
//! the state does not have.

use std::borrow::Cow;

use muster_types::{
    file::{FileMount, FilePin},
    service::ServiceSpec,
};

use crate::{rejection::Rejection, state::State};

/// Returns the spec with a revision for each of its files. A file without one gets the newest.
pub(super) fn pinned<'a>(
    state: &State,
    spec: &'a ServiceSpec,
) -> Result<Cow<'a, ServiceSpec>, Rejection> {
    let mut pinned = Cow::Borrowed(spec);
    for (place, mount) in spec.task.container.files.iter().enumerate() {
        let pin = Some(pin(state, mount)?);
        let file = pin.and_then(|pin| state.file(pin.file_id));
        let has_placeholders = file.is_some_and(|file| file.spec.has_placeholders);
        if (mount.pin, mount.has_placeholders) != (pin, has_placeholders) {
            let mount = &mut pinned.to_mut().task.container.files[place];
            mount.pin = pin;
            mount.has_placeholders = has_placeholders;
        }
    }
    Ok(pinned)
}

fn pin(state: &State, mount: &FileMount) -> Result<FilePin, Rejection> {
    let kind = mount.kind;
    let name = || mount.name.clone();
    let Some(pin) = mount.pin else {
        let file = state.file_named(kind, &mount.name);
        let file = file.ok_or_else(|| Rejection::NoFileNamed { kind, name: name() })?;
        return Ok(file.newest_pin());
    };
    let is_there = state.file(pin.file_id).is_some_and(|file| {
        file.spec.kind == kind
            && file.spec.name == mount.name
            && file.revisions.contains_key(&pin.revision)
    });
    if is_there {
        Ok(pin)
    } else if state.file_named(kind, &mount.name).is_none() {
        Err(Rejection::NoFileNamed { kind, name: name() })
    } else {
        Err(Rejection::RevisionGone {
            kind,
            name: name(),
            revision: pin.revision,
        })
    }
}
