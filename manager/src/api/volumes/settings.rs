//! Sets or removes the backup settings of volumes on an admin's request, as opposed to the labels of a service. One
//! command changes all named volumes, so either all of them change or none.

use std::collections::BTreeMap;

use muster_core::{
    command::OperationCommand,
    rejection::OperationError,
    state::State,
    volumes::{backup_settings, operations::groups},
};
use muster_proto::v1;
use muster_types::backup::{
    BackupMethod, BackupSettings, NO_SCHEDULE, SettingsSource, VerificationPolicy,
};
use tonic::Status;

use super::{
    VolumesApi,
    backup::{check_command, command_service},
    check_exists, check_local, rejected, volume_name,
};
use crate::api::handling::request::RequestContext;

/// Maximum number of volumes in one request. Each gets a copy of the commands.
const VOLUMES_MAX: usize = 16;

impl VolumesApi {
    /// Applies the change to each named volume, or removes its settings if the request has no change. Returns
    /// warnings.
    pub(super) async fn set_backups(
        &self,
        context: RequestContext,
        v1::UpdateVolumesRequest { names, backup }: v1::UpdateVolumesRequest,
    ) -> Result<Vec<String>, Status> {
        if !(1..=VOLUMES_MAX).contains(&names.len()) {
            return Err(Status::invalid_argument(format!(
                "name 1 to {VOLUMES_MAX} volumes"
            )));
        }
        let replica = &self.handle.replica;
        let names = replica.read(|state| {
            names
                .into_iter()
                .map(|name| volume_name(state, name))
                .collect::<Vec<_>>()
        });
        let changes = replica.read(|state| {
            let present = backup_settings::all(state);
            let change = |name: &String| {
                let settings = next_settings(state, name, present.get(name), backup.as_ref())?;
                Ok((name.clone(), settings))
            };
            names.iter().map(change).collect::<Result<_, Status>>()
        })?;
        self.handle
            .propose_operation(context, OperationCommand::SetBackups(changes))
            .await?;
        Ok(replica.read(|state| warnings(state, &names)))
    }
}

/// Checks that the volume can be backed up, and returns its settings after the change.
fn next_settings(
    state: &State,
    name: &str,
    present: Option<&BackupSettings>,
    change: Option<&v1::BackupSettingsChange>,
) -> Result<Option<BackupSettings>, Status> {
    check_exists(state, name)?;
    check_local(state, name)?;
    if state.volumes().get(name).is_none() {
        return Err(rejected(OperationError::NotPinned(name.to_owned())));
    }
    change
        .map(|change| apply_change(state, name, present, change))
        .transpose()
}

/// Returns the present settings with the fields that the change sets.
fn apply_change(
    state: &State,
    name: &str,
    present: Option<&BackupSettings>,
    change: &v1::BackupSettingsChange,
) -> Result<BackupSettings, Status> {
    let v1::BackupSettingsChange {
        store,
        schedule,
        time_zone,
        method,
        command,
        keep,
        verify_schedule,
        verify_command,
        restore_command,
        service,
    } = change;
    let values = [
        store,
        schedule,
        time_zone,
        method,
        command,
        keep,
        verify_schedule,
        verify_command,
        restore_command,
    ]
    .map(Option::as_deref);
    values.into_iter().try_for_each(check_command)?;
    let mut policy = present
        .map(|settings| settings.policy.clone())
        .unwrap_or_default();
    let declines_default = schedule
        .as_deref()
        .map_or(policy.declines_default, |cron| cron == NO_SCHEDULE);
    if policy.store.is_empty() && (!declines_default || verify_schedule.is_some()) {
        policy.store.extend(
            state
                .operations()
                .only_store()
                .map(|only| only.name.as_str()),
        );
    }
    let policy = policy.changed(values).map_err(|error| {
        Status::invalid_argument(format!("volume {name} cannot be backed up: {error}"))
    })?;
    let has_dumps = matches!(policy.method, BackupMethod::Command(_));
    let needs_service = has_dumps
        || !policy.restore_command.is_empty()
        || policy.verification != VerificationPolicy::default();
    let present_service = match present {
        Some(settings) if needs_service => settings.source.service(),
        Some(_) | None => None,
    };
    let named = service
        .as_deref()
        .or(present_service)
        .filter(|service| !service.is_empty());
    let service = if needs_service || named.is_some() {
        command_service(state, name, named, "--backup-service")?
    } else {
        None
    };
    // The command would otherwise run in any reader.
    if has_dumps && service.is_none() {
        return Err(Status::failed_precondition(format!(
            "no service writes to volume {name}; name the one that runs the command with \
             --backup-service"
        )));
    }
    Ok(BackupSettings {
        policy,
        source: SettingsSource::Request { service },
        is_paused: false,
        replaced: None,
    })
}

fn warnings(state: &State, names: &[String]) -> Vec<String> {
    let settings = backup_settings::all(state);
    names
        .iter()
        .filter_map(|name| volume_warning(state, &settings, name))
        .collect()
}

/// Warns if the volume's store is read-only, or if a volume that is written together with it has other settings.
fn volume_warning(
    state: &State,
    settings: &BTreeMap<String, BackupSettings>,
    name: &str,
) -> Option<String> {
    let policy = &settings.get(name)?.policy;
    if policy.store.is_empty() {
        return None;
    }
    if state.operations().is_read_only(&policy.store) {
        return Some(format!(
            "volume {name} is not backed up, because store {} is read-only",
            policy.store
        ));
    }
    let is_out_of_step = |other: &String| {
        settings
            .get(other)
            .is_none_or(|other| !other.policy.is_in_step_with(policy))
    };
    let other = groups::written_with(state, name)
        .into_iter()
        .find(is_out_of_step)?;
    policy.method.has_moment().then(|| {
        format!(
            "volume {other}, which a task writes together with {name}, is not backed up at \
                 the same moments; give it the same settings"
        )
    })
}
