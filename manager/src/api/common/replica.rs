//! The way from a call to the replicated state and back.

use muster_core::{apply, command::Command, volumes::backup_settings};
use muster_types::{id::RequestId, version::Version};
use tonic::Status;

use crate::{api::control::Control, status};

impl Control {
    /// Waits for a read index. Reads after it see every change that was acknowledged before the
    /// call.
    pub(in crate::api) async fn up_to_date(&self) -> Result<(), Status> {
        self.handle
            .replica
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
        self.handle
            .replica
            .read(|state| apply::check_first(state, &command))
            .map_err(|rejection| status::rejected(&rejection))?;
        self.store_backup_settings(&command).await?;
        let outcome = self.handle.replica.propose_as(request, command).await;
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
        let replica = &self.handle.replica;
        if !is_concerned || replica.read(|state| state.volumes().pinned().next().is_none()) {
            return Ok(());
        }
        for change in replica.read(backup_settings::changes) {
            let stored = replica.propose(change.into()).await;
            stored.map_err(|error| status::unproposed(&error))?;
        }
        Ok(())
    }
}
