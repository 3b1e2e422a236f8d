//! Commands about secrets and configs, and the revisions that services use. A new revision updates
//! the services in the same command so that none is left behind.

use std::{collections::BTreeMap, sync::Arc};

use muster_types::{
    file::{ContentChange, FileKind, FileMount, FilePin, FileSpec, SealedContent, StoredFile},
    id::FileId,
    rollout::{PauseReason, RolloutState},
    service::{Service, ServiceSpec},
    task::Task,
    version::{Revision, Version},
};

use super::{EntryStamp, TouchedObjects, deployment_guard, service, steer};
use crate::{
    admission::change,
    migrate::replay,
    rejection::{OperationError, Rejection},
    state::State,
};

/// Maximum size of all secrets and configs together. Every manager has them in memory, and every
/// snapshot contains them.
const ALL_MIB_MAX: usize = 128;

pub(super) fn create(
    state: &mut State,
    stamp: EntryStamp,
    id: FileId,
    spec: &FileSpec,
    content: &SealedContent,
) -> Result<Version, Rejection> {
    if let Some(other) = state
        .file_named(spec.kind, &spec.name)
        .or_else(|| state.file(id))
    {
        return Err(Rejection::FileNameTaken {
            kind: other.spec.kind,
            name: other.spec.name.clone(),
            id: other.id,
        });
    }
    check_room(state, content)?;
    state.files.put(StoredFile {
        id,
        version: stamp.version(),
        created_at: stamp.at,
        updated_at: stamp.at,
        spec: spec.clone(),
        revisions: [(Revision::FIRST, content.clone())].into(),
        next: Revision(Revision::FIRST.0 + 1),
        restored: None,
        rotated: None,
    });
    Ok(stamp.version())
}

pub(super) fn update(
    state: &mut State,
    stamp: EntryStamp,
    id: FileId,
    read: Version,
    labels: &BTreeMap<String, String>,
    content: &ContentChange,
    touched: &mut TouchedObjects,
) -> Result<Version, Rejection> {
    let before = state.file(id).ok_or(Rejection::NoSuchFile(id))?;
    if before.version != read {
        return Err(Rejection::FileChanged {
            kind: before.spec.kind,
            name: before.spec.name.clone(),
            read,
            now: before.version,
        });
    }
    deployment_guard::check_unscheduled(state, &before.spec.labels, |_| true)?;
    let mut after = before.clone();
    after.spec.labels.clone_from(labels);
    if let ContentChange::New(content) = content {
        check_room(state, content)?;
        after.revisions.insert(before.next, content.clone());
        after.restored = None;
        if before.spec.kind == FileKind::Secret && replay::marks_rotated_secrets(state) {
            after.rotated = Some(before.next);
        }
        after.next = Revision(before.next.0.saturating_add(1));
    }
    let services = match content {
        ContentChange::Kept => Vec::new(),
        ContentChange::RolledOut | ContentChange::New(_) => {
            behind(state, stamp, after.newest_pin())?
        }
    };
    if after == *before && services.is_empty() {
        return Ok(read);
    }
    after.version = stamp.version();
    after.updated_at = stamp.at;
    state.files.put(after);
    for service in services {
        touched.service(state.service(service.id), Some(&service));
        state.put_service(service);
    }
    Ok(stamp.version())
}

/// Returns the services that use another revision of the file, updated to `newest`.
fn behind(state: &State, stamp: EntryStamp, newest: FilePin) -> Result<Vec<Service>, Rejection> {
    let mut updated = Vec::new();
    for (service, spec) in change::following(state, newest) {
        let after = service::updated(state, stamp, service, &spec)?;
        updated.extend(after.map(|after| still_paused(service, after)));
    }
    Ok(updated)
}

pub(super) fn is_paused_by_hand(service: &Service) -> bool {
    service.rollout.as_ref().and_then(|rollout| rollout.hold) == Some(PauseReason::ByHand)
}

/// Keeps a pause that a user has ordered. The rollout may contain other changes, which new content
/// must not release.
pub(super) fn still_paused(before: &Service, mut after: Service) -> Service {
    if is_paused_by_hand(before)
        && let Some(rollout) = after.rollout.take()
    {
        let name = &after.spec.name;
        let paused = steer::held_by_hand(*rollout, RolloutState::Paused, name);
        after.rollout = Some(Box::new(paused));
    }
    after
}

pub(super) fn remove(
    state: &mut State,
    stamp: EntryStamp,
    id: FileId,
) -> Result<Version, Rejection> {
    let file = state.file(id).ok_or(Rejection::NoSuchFile(id))?;
    check_unused(state, file)?;
    if let Some(since) = file.rotated {
        let rows = state.stacks.rows.values_mut();
        for row in rows.filter(|row| row.contents.contains_key(&id)) {
            Arc::make_mut(row).rotated.insert(id, since);
        }
    }
    state.files.remove(id);
    Ok(stamp.version())
}

pub(super) fn check_unused(state: &State, file: &StoredFile) -> Result<(), Rejection> {
    let kind = file.spec.kind;
    let name = file.spec.name.clone();
    let mut stores = state.operations().stores.values();
    if let Some(store) =
        stores.find(|store| kind == FileKind::Secret && store.credentials.as_ref() == Some(&name))
    {
        let store = store.name.clone();
        return Err(OperationError::CredentialsInUse {
            secret: name,
            store,
        }
        .into());
    }
    if kind == FileKind::Secret && state.access().is_sink_secret(&name) {
        return Err(crate::rejection::AccessError::SinkSecretInUse(name).into());
    }
    if kind == FileKind::Secret
        && let Some(webhook) = state.access().webhook_with(&name)
    {
        return Err(crate::rejection::AccessError::SecretInUse {
            secret: name,
            webhook: webhook.clone(),
        }
        .into());
    }
    if kind == FileKind::Secret
        && let Some(zone) = state.routing().dns.zone_with(&name)
    {
        return Err(crate::rejection::RoutingError::ZoneSecretInUse {
            secret: name,
            zone: zone.name.clone(),
        }
        .into());
    }
    let protects = |spec: &ServiceSpec| {
        let mut files = spec.endpoint.routes.iter().flat_map(|route| route.files());
        files.any(|file| file == (kind, &*name))
    };
    if let Some(spec) = state
        .services()
        .flat_map(Service::specs_in_use)
        .find(|spec| protects(spec))
    {
        let service = spec.name.clone();
        return Err(match kind {
            FileKind::Secret => crate::rejection::RoutingError::SecretInUse {
                secret: name,
                service,
            },
            FileKind::Config => crate::rejection::RoutingError::PageInUse {
                config: name,
                service,
            },
        }
        .into());
    }
    let has_it = |files: &[FileMount]| {
        let mut pins = files.iter().filter_map(|file| file.pin);
        pins.any(|pin| pin.file_id == file.id)
    };
    let needs = |service: &&Service| {
        service
            .specs_in_use()
            .any(|spec| has_it(&spec.task.container.files))
    };
    if let Some(service) = state.services().find(needs) {
        let service = service.spec.name.clone();
        return Err(Rejection::FileInUse {
            kind,
            name,
            service,
        });
    }
    let uses_it = |task: &&Task| task.is_active() && has_it(&task.template.spec.container.files);
    if let Some(task) = state.tasks().find(uses_it).map(Task::name) {
        return Err(Rejection::FileHasTask { kind, name, task });
    }
    Ok(())
}

pub(super) fn check_room(state: &State, content: &SealedContent) -> Result<(), Rejection> {
    let bytes = state.files.bytes();
    if bytes.saturating_add(content.bytes().len()) > ALL_MIB_MAX << 20 {
        return Err(Rejection::NoRoomForFiles {
            max_mib: ALL_MIB_MAX,
        });
    }
    Ok(())
}
