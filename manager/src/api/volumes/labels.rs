//! Checks the labels with which a service sets the backups of its volumes.

use muster_core::{
    rejection::OperationError,
    state::State,
    volumes::{
        self,
        backup_settings::{LabelledPolicy, in_labels},
    },
};
use muster_types::{
    backup::{self, BackupMethod, BackupPolicy},
    mount::plain_path,
    parse::QuotedInput,
    service::{Service, ServiceSpec},
    stack::owner,
    volume::Pinning,
};
use tonic::Status;

/// Rejects labels that would lead to no backup. An update is not rejected for what is wrong already.
pub(super) fn check(
    state: &State,
    spec: &ServiceSpec,
    current: Option<&Service>,
) -> Result<(), Status> {
    let settings = |spec: &ServiceSpec| {
        let labels = spec.labels.clone().into_iter();
        labels
            .filter(|(key, _)| key.starts_with(backup::LABEL_PREFIX))
            .collect::<Vec<_>>()
    };
    let is_known = |error: &String| {
        current.is_some_and(|current| {
            settings(&current.spec) == settings(spec)
                && label_error(state, &current.spec).as_ref() == Some(error)
        })
    };
    match label_error(state, spec).filter(|error| !is_known(error)) {
        Some(error) => Err(Status::failed_precondition(error)),
        None => Ok(()),
    }
}

fn label_error(state: &State, spec: &ServiceSpec) -> Option<String> {
    let mut known = Vec::new();
    for mount in &spec.task.container.mounts {
        let Some(name) = mount.data_source() else {
            continue;
        };
        known.extend(backup::LABEL_KEYS.map(|key| backup::label(name, key)));
        let is_pinned = match spec.pinning(mount) {
            Some(Pinning::Always) => true,
            Some(Pinning::IfPinned) => state.volumes().get(&plain_path(name)).is_some(),
            Some(Pinning::Never) | None => false,
        };
        let error = match BackupPolicy::from_labels(&spec.labels, name) {
            Err(error) => error,
            Ok(Some(policy)) if policy.store.is_empty() => continue,
            Ok(Some(_)) if !is_pinned => {
                "it is not pinned; give it the scope cluster and no driver, or remove its backup"
                    .to_owned()
            }
            Ok(Some(policy)) if !state.operations().stores.contains_key(&policy.store) => {
                OperationError::NoStore(policy.store).to_string()
            }
            Ok(Some(_) | None) => continue,
        };
        return Some(format!("volume {name} cannot be backed up: {error}"));
    }
    let service = volumes::drafted(state, spec);
    let mut settings = in_labels(state, &service).into_iter();
    if let Some(error) = settings.find_map(|setting| conflict(state, &setting)) {
        return Some(error);
    }
    let unknown = spec
        .labels
        .keys()
        .find(|key| key.starts_with(backup::LABEL_PREFIX) && !known.contains(key))?;
    Some(format!(
        "the label {} names no volume of the service, or no setting; write muster.backup.VOLUME.KEY with one of {}",
        QuotedInput(unknown),
        backup::LABEL_KEYS.join(", ")
    ))
}

/// Returns why the service may not set the volume's backups. The services of one stack get their
/// settings from one file, and differ only during a deployment.
fn conflict(state: &State, setting: &LabelledPolicy<'_>) -> Option<String> {
    let name = &setting.volume;
    let spec = &setting.service.spec;
    let stack = owner(&spec.labels);
    let of_volume = state
        .volumes()
        .get(name)
        .and_then(|volume| owner(&volume.labels));
    if let Some(other) = of_volume.filter(|other| Some(*other) != stack)
        && state
            .services()
            .any(|service| owner(&service.spec.labels) == Some(other))
    {
        return Some(format!(
            "volume {name} belongs to stack {other}, which alone sets its backups; remove the backup settings here"
        ));
    }
    if stack.is_some() && stack == of_volume {
        return None;
    }
    let others = state.services().filter(|other| {
        other.spec.name != spec.name && (stack.is_none() || owner(&other.spec.labels) != stack)
    });
    let has_command = matches!(setting.policy.method, BackupMethod::Command(_));
    let other = others
        .flat_map(|other| in_labels(state, other))
        .find(|other| other.volume == *name && (other.policy != setting.policy || has_command))?;
    Some(format!(
        "service {} has backup settings for volume {name} already; keep them on one service only",
        other.service.spec.name
    ))
}
