//! Checks the labels with which a service sets the backups of its volumes.
//!
//! A spec is rejected if its labels would lead to no backup, or conflict with the settings of another service or stack.
//! An update is accepted if it leaves both the backup labels and their error unchanged.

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
    let Some(error) = label_error(state, spec) else {
        return Ok(());
    };
    if let Some(current) = current
        && backup_labels(&current.spec) == backup_labels(spec)
        && label_error(state, &current.spec).as_ref() == Some(&error)
    {
        return Ok(());
    }
    Err(Status::failed_precondition(error))
}

fn backup_labels(spec: &ServiceSpec) -> Vec<(&String, &String)> {
    spec.labels
        .iter()
        .filter(|(key, _)| key.starts_with(backup::LABEL_PREFIX))
        .collect()
}

/// Describes the first thing that is wrong with the backup labels of the spec.
fn label_error(state: &State, spec: &ServiceSpec) -> Option<String> {
    let mut valid_keys = Vec::new();
    for mount in &spec.task.container.mounts {
        let Some(name) = mount.data_source() else {
            continue;
        };
        valid_keys.extend(backup::LABEL_KEYS.map(|key| backup::label(name, key)));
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
    let unknown_key = spec
        .labels
        .keys()
        .find(|key| key.starts_with(backup::LABEL_PREFIX) && !valid_keys.contains(key))?;
    Some(format!(
        "the label {} names no volume of the service, or no setting; write muster.backup.VOLUME.KEY with one of {}",
        QuotedInput(unknown_key),
        backup::LABEL_KEYS.join(", ")
    ))
}

/// Returns why the service may not set the volume's backups. The services of one stack get their
/// settings from one file, and differ only during a deployment.
fn conflict(state: &State, setting: &LabelledPolicy<'_>) -> Option<String> {
    let name = &setting.volume;
    let spec = &setting.service.spec;
    let stack = owner(&spec.labels);
    let volume_stack = state
        .volumes()
        .get(name)
        .and_then(|volume| owner(&volume.labels));
    if let Some(other) = volume_stack.filter(|other| Some(*other) != stack)
        && state
            .services()
            .any(|service| owner(&service.spec.labels) == Some(other))
    {
        return Some(format!(
            "volume {name} belongs to stack {other}, which alone sets its backups; remove the backup settings here"
        ));
    }
    if stack.is_some() && stack == volume_stack {
        return None;
    }
    let other_services = state.services().filter(|other| {
        other.spec.name != spec.name && (stack.is_none() || owner(&other.spec.labels) != stack)
    });
    let has_command = matches!(setting.policy.method, BackupMethod::Command(_));
    let other = other_services
        .flat_map(|other| in_labels(state, other))
        .find(|other| other.volume == *name && (other.policy != setting.policy || has_command))?;
    Some(format!(
        "service {} has backup settings for volume {name} already; keep them on one service only",
        other.service.spec.name
    ))
}
