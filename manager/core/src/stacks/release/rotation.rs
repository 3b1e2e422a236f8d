//! Keeps a rollback from restoring a secret's content that `secret update` has replaced.
//!
//! The earlier content may have leaked, so it returns only if the user asks for it with `--restore-secrets`.

use std::sync::Arc;

use muster_types::{
    file::FilePin,
    stack::{Release, ReleaseFile},
};

use crate::state::State;

/// Returns whether `secret update` has replaced this content, and no rollback has brought it back.
pub(crate) fn is_replaced(state: &State, pin: FilePin) -> bool {
    state.file(pin.file_id).is_some_and(|file| {
        file.rotated.is_some_and(|since| pin.revision < since) && file.newest() != pin.revision
    })
}

/// Returns the secrets of the release whose content was replaced, with their present content.
pub(crate) fn kept_secrets(state: &State, release: &Release) -> Vec<ReleaseFile> {
    let files = release.files.iter();
    let kept = files
        .filter(|file| is_replaced(state, file.pin))
        .filter_map(|file| {
            Some(ReleaseFile {
                spec: file.spec.clone(),
                pin: state.file(file.pin.file_id)?.newest_pin(),
            })
        });
    kept.collect()
}

/// Returns a secret of the release whose content was replaced, and that has been removed since.
pub(crate) fn removed_secret<'a>(
    state: &State,
    stack: &str,
    release: &'a Release,
) -> Option<&'a ReleaseFile> {
    let rotated = &state.stack(stack)?.rotated;
    release.files.iter().find(|ReleaseFile { pin, .. }| {
        state.file(pin.file_id).is_none()
            && rotated
                .get(&pin.file_id)
                .is_some_and(|since| pin.revision < *since)
    })
}

/// Returns the release with these secrets in place of its own. A job that does not run again stays as it is.
pub(crate) fn with_secrets(release: &Arc<Release>, kept: &[ReleaseFile]) -> Arc<Release> {
    let mut release = Arc::clone(release);
    for secret in kept {
        let release = Arc::make_mut(&mut release);
        let id = secret.pin.file_id;
        for file in &mut release.files {
            if file.pin.file_id == id {
                file.pin = secret.pin;
            }
        }
        for service in release.services.values_mut() {
            if service.spec.mode.is_job() && service.spec.runs.schedule().is_none() {
                continue;
            }
            for mount in &mut Arc::make_mut(service).spec.task.container.files {
                if mount.pin.is_some_and(|pin| pin.file_id == id) {
                    mount.pin = Some(secret.pin);
                }
            }
        }
    }
    release
}
