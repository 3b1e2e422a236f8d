//! Begins a verification that a user requests, and converts the results of verifications for display. A verification
//! restores the latest backup into a scratch volume and runs a task on it.

use muster_core::{
    rejection::OperationError,
    state::{BackupRecord, BackupSubject, OperationSpec, State, VerifiedBackup, VolumeOperation},
    volumes::operations::{backups, verification, verification::VerificationRequest},
};
use muster_proto::v1;
use muster_types::backup::VerificationPolicy;
use tonic::Status;

use super::{
    VolumesApi, backup::check_command, check_exists, chosen_node, rejected, stores, volume_name,
};
use crate::api::handling::request::RequestContext;

impl VolumesApi {
    pub(super) async fn begin_verification(
        &self,
        context: RequestContext,
        request: v1::VerifyVolumeRequest,
    ) -> Result<v1::VolumeOperation, Status> {
        check_command(request.command.as_deref())?;
        let command = request
            .command
            .as_deref()
            .map(VerificationPolicy::parse_command);
        let command = command.transpose().map_err(Status::invalid_argument)?;
        self.begin_operation(context, |view| {
            let state = view.state;
            let name = volume_name(view.state, request.name);
            check_exists(state, &name)?;
            if state.volumes().get(&name).is_none() {
                return Err(rejected(OperationError::NotPinned(name)));
            }
            let verification_request = VerificationRequest {
                store: stores::chosen(state, &BackupSubject::Volume(name.clone()), &request.store)?
                    .name
                    .clone(),
                node: chosen_node(state, &request.node)?,
                service: request.service,
                command,
                run: None,
            };
            let spec = verification::spec(
                view,
                &backups::policies(state),
                context.operation(),
                &name,
                verification_request,
            );
            Ok(OperationSpec {
                bytes_per_second: request.bytes_per_second,
                ..spec.map_err(rejected)?
            })
        })
        .await
    }
}

pub(super) fn status(record: &BackupRecord) -> v1::Verification {
    let latest = record
        .success
        .as_ref()
        .and_then(|(_, store)| record.verified.get(store));
    let VerifiedBackup {
        id: backup_id,
        duration,
    } = latest.cloned().unwrap_or_default();
    let cursor = record.cursor.as_ref();
    v1::Verification {
        schedule: cursor
            .map(|cursor| cursor.schedule.to_string())
            .unwrap_or_default(),
        next_at: cursor.map(|cursor| cursor.next.millis()),
        succeeded_at: record.success.as_ref().map(|(at, _)| at.millis()),
        duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX),
        backup_id,
        error: record
            .failure
            .as_ref()
            .map(ToString::to_string)
            .unwrap_or_default(),
        is_overdue: record.is_overdue,
    }
}

/// Returns how long the operation took if it is the volume's last successful verification, and zero otherwise.
pub(super) fn duration_ms(state: &State, operation: &VolumeOperation) -> u64 {
    let subjects = backups::subjects(&operation.spec);
    let record = subjects
        .first()
        .and_then(|subject| state.operations().record(subject));
    let matching_record = record.filter(|record| {
        record
            .success
            .as_ref()
            .is_some_and(|(at, _)| *at == operation.started_at)
    });
    matching_record.map_or(0, |record| status(record).duration_ms)
}
