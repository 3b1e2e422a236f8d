//! Verifications on demand, and their results.

use muster_core::{
    operations::{
        OperationError, OperationSpec, backups,
        verification::{self, VerificationRequest},
    },
    state::{BackupRecord, BackupSubject, VerifiedBackup},
};
use muster_proto::v1;
use muster_types::backup::VerificationPolicy;
use tonic::Status;

use super::{
    Control, backup::check_command, check_exists, chosen_node, rejected, stores, volume_name,
};
use crate::api::control::request::RequestContext;

impl Control {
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
            let (state, name) = (view.state, volume_name(view.state, request.name));
            check_exists(state, &name)?;
            if state.volumes().get(&name).is_none() {
                return Err(rejected(OperationError::NotPinned(name)));
            }
            let wanted = VerificationRequest {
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
                wanted,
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
