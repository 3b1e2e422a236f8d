//! Begins a verification that a user requests. A verification restores the latest backup into a scratch volume and
//! runs a task on it.

use muster_core::{
    rejection::OperationError,
    state::{BackupSubject, OperationSpec},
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
