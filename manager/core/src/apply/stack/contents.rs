//! Keeps the content of a stack's secrets and configs for as long as one of its revisions uses it.
//!
//! The table of files drops content with its last user, so a rollback takes it from the stack's row.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    file::{FilePin, SealedContent, StoredFile},
    id::FileId,
    service::ServiceSpec,
    stack::{Release, ReleaseFile, Stack},
    version::Revision,
};

use super::super::{EntryStamp, TouchedObjects, file};
use crate::{
    cluster::events,
    rejection::Rejection,
    state::{ReleasePart, State},
};

/// Size of a stack's contents above which its oldest revisions are dropped. Every manager has them in memory.
const BYTES_MAX: usize = 64 << 20;

/// Makes the stack hold exactly the contents that its revisions use. `parts` has the new ones.
pub(super) fn update(state: &State, row: &mut Stack, parts: &[ReleasePart]) {
    for part in parts {
        if let ReleasePart::Content(pin, content) = part {
            let revisions = row.contents.entry(pin.file_id).or_default();
            revisions.insert(pin.revision, content.clone());
        }
    }
    loop {
        let releases = row.revisions.iter().map(|revision| &revision.release);
        let used = releases
            .chain(&row.deployment.baseline)
            .flat_map(|release| pins(release));
        let mut contents: BTreeMap<FileId, BTreeMap<Revision, SealedContent>> = BTreeMap::new();
        for pin in used {
            let stored = || state.file(pin.file_id)?.revisions.get(&pin.revision);
            if let Some(content) = row.content(pin).or_else(stored) {
                contents
                    .entry(pin.file_id)
                    .or_default()
                    .insert(pin.revision, content.clone());
            }
        }
        let all_contents = contents.values().flat_map(BTreeMap::values);
        let bytes: usize = all_contents.map(|content| content.bytes().len()).sum();
        let rotated = contents.keys().filter_map(|id| {
            let since = state.file(*id).and_then(|file| file.rotated);
            Some((*id, since.or_else(|| row.rotated.get(id).copied())?))
        });
        row.rotated = rotated.collect();
        row.contents = contents;
        if bytes <= BYTES_MAX || !super::drop_oldest(row) {
            return;
        }
    }
}

/// Returns the revisions of the release's own files that it uses.
fn pins(release: &Release) -> BTreeSet<FilePin> {
    let file_ids: BTreeSet<FileId> = release.files.iter().map(|file| file.pin.file_id).collect();
    let services = release.services.values();
    let mounts = services.flat_map(|service| &service.spec.task.container.files);
    let mounted = mounts
        .filter_map(|mount| mount.pin)
        .filter(|pin| file_ids.contains(&pin.file_id));
    release
        .files
        .iter()
        .map(|file| file.pin)
        .chain(mounted)
        .collect()
}

/// Creates or changes a secret or config so that the release's content is its newest. No service changes.
pub(super) fn put_file(
    state: &mut State,
    stamp: EntryStamp,
    row: &Stack,
    wanted: &ReleaseFile,
    touched: &mut TouchedObjects,
) -> Result<(), Rejection> {
    let ReleaseFile { spec, pin } = wanted;
    let changed = || Rejection::StackChanged(row.name.clone());
    let before = state.file(pin.file_id).cloned();
    if state.file_named(spec.kind, &spec.name).map(|file| file.id)
        != before.as_ref().map(|file| file.id)
    {
        return Err(changed());
    }
    if before
        .as_ref()
        .is_some_and(|file| file.spec == *spec && file.newest_pin() == *pin)
    {
        return Ok(());
    }
    let content = row.content(*pin).ok_or_else(changed)?;
    let mut after = before.clone().unwrap_or_else(|| StoredFile {
        id: pin.file_id,
        version: stamp.version(),
        created_at: stamp.at,
        updated_at: stamp.at,
        spec: spec.clone(),
        revisions: BTreeMap::new(),
        next: Revision::FIRST,
        restored: None,
        rotated: row.rotated.get(&pin.file_id).copied(),
    });
    if after
        .revisions
        .insert(pin.revision, content.clone())
        .is_none()
    {
        file::check_room(state, content)?;
    }
    let last = row
        .contents
        .get(&pin.file_id)
        .and_then(BTreeMap::last_key_value);
    let last = last.map_or(pin.revision, |(last, _)| *last);
    after.next = after.next.max(Revision(last.0.saturating_add(1)));
    let is_highest = pin.revision.0.saturating_add(1) == after.next.0;
    after.restored = if is_highest { None } else { Some(pin.revision) };
    after.spec = spec.clone();
    after.version = stamp.version();
    after.updated_at = stamp.at;
    events::of_file(before.as_ref(), Some(&after), &mut touched.events);
    state.files.put(after);
    Ok(())
}

/// Puts back the revisions that the spec uses and that the table of files has dropped.
pub(super) fn restore_revisions(state: &mut State, stack: &str, spec: &ServiceSpec) {
    for pin in spec
        .task
        .container
        .files
        .iter()
        .filter_map(|mount| mount.pin)
    {
        let content = state.stack(stack).and_then(|row| row.content(pin));
        let file = state
            .file(pin.file_id)
            .filter(|file| !file.revisions.contains_key(&pin.revision));
        if let Some((file, content)) = file.zip(content) {
            let mut after = file.clone();
            after.revisions.insert(pin.revision, content.clone());
            let newest = file.newest();
            let has_higher = after.revisions.keys().any(|revision| *revision > newest);
            after.restored = has_higher.then_some(newest);
            state.files.put(after);
        }
    }
}
