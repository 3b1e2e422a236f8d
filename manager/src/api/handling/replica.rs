//! The way from a call to the replicated state and back.

use muster_core::{
    apply,
    command::{Command, OperationCommand},
    state::State,
    volumes::backup_settings,
};
use muster_types::{id::RequestId, version::Version};
use tonic::{Response, Status};

use super::request::RequestContext;
use crate::{api::RpcResult, handle::Handle, status};

impl Handle {
    /// Waits for a read index. Reads after it see every change that was acknowledged before the
    /// call.
    pub(in crate::api) async fn up_to_date(&self) -> Result<(), Status> {
        self.replica
            .barrier()
            .await
            .map_err(|error| status::unproposed(&error))
    }

    /// Returns once the command is applied, with the new version of the changed object.
    pub(in crate::api) async fn propose(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<Version, Status> {
        self.replica
            .read(|state| apply::check_first(state, &command))
            .map_err(|rejection| status::rejected(&rejection))?;
        self.store_backup_settings(&command).await?;
        let outcome = self.replica.propose_as(request, command).await;
        outcome
            .map_err(|error| status::unproposed(&error))
            .and_then(status::accepted)
    }

    /// The leader's loop stores the settings of labels within a second. A command that can take those labels away, or
    /// that depends on the stored settings, must not overtake it.
    async fn store_backup_settings(&self, command: &Command) -> Result<(), Status> {
        let is_concerned = matches!(
            command,
            Command::UpdateService { .. }
                | Command::RollbackService { .. }
                | Command::RemoveService { .. }
                | Command::Stack(_)
                | Command::Volumes(_)
        );
        let replica = &self.replica;
        if !is_concerned || replica.read(|state| state.volumes().pinned().next().is_none()) {
            return Ok(());
        }
        for change in replica.read(backup_settings::changes) {
            let stored = replica.propose(change.into()).await;
            stored.map_err(|error| status::unproposed(&error))?;
        }
        Ok(())
    }

    /// Waits for a read index, and responds with the result of `read`.
    pub(in crate::api) async fn read<T>(&self, read: impl FnOnce(&State) -> T) -> RpcResult<T> {
        self.up_to_date().await?;
        Ok(Response::new(self.replica.read(read)))
    }

    /// Proposes a command about operations on volumes, and wakes the loop that carries them out.
    pub(in crate::api) async fn propose_operation(
        &self,
        context: RequestContext,
        command: OperationCommand,
    ) -> Result<(), Status> {
        let command = Command::from(command);
        self.propose(context.first(), command).await?;
        self.operations.notify_one();
        Ok(())
    }
}
