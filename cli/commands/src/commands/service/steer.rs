//! Pauses, resumes and promotes rollouts. The three commands differ only in the call that they
//! make.

use muster_proto::v1;
use tonic::{Response, Status};

use crate::{
    connect::{Daemon, retry},
    context::Context,
    error::Error,
    view::ServiceView,
};

/// Request to a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RolloutAction {
    Pause,
    Resume,
    Promote,
}

/// Returns the service as it was before, and its new version. A rollout changes the service's
/// version with every slot, so a request for an outdated version is repeated.
pub(super) async fn steer(
    service: &str,
    steer: RolloutAction,
    context: &mut Context<'_>,
) -> Result<(ServiceView, u64), Error> {
    let daemon = context.connect().await?;
    let changed = retry::when_overtaken(async || {
        let before = daemon.service(service).await?;
        let request = v1::SteerRolloutRequest {
            id: before.id.clone(),
            version: before.version,
        };
        let response = send_request(&daemon, steer, request).await?;
        Ok((before, response.into_inner().version))
    })
    .await?;
    context.out.line(service)?;
    Ok(changed)
}

async fn send_request(
    daemon: &Daemon,
    steer: RolloutAction,
    request: v1::SteerRolloutRequest,
) -> Result<Response<v1::UpdateServiceResponse>, Status> {
    let mut control = daemon.control();
    match steer {
        RolloutAction::Pause => control.pause_rollout(request).await,
        RolloutAction::Resume => control.resume_rollout(request).await,
        RolloutAction::Promote => control.promote_service(request).await,
    }
}
