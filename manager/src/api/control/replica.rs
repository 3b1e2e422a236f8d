//! The way from a call to the replicated state and back.

use muster_core::{command::Command, formats::PROVENANCE, state::State};
use muster_types::{id::RequestId, version::Version};
use tonic::Status;

use super::Control;
use crate::status;

impl Control {
    /// Waits for a read index. Reads after it see every change that was acknowledged before the
    /// call.
    pub(super) async fn up_to_date(&self) -> Result<(), Status> {
        self.handle
            .replica
            .barrier()
            .await
            .map_err(|error| status::unproposed(&error))
    }

    /// Returns once the command is applied, with the new version of the changed object.
    pub(super) async fn propose(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<Version, Status> {
        // The first entry of a format also begins all earlier formats, and some of those need preparation.
        if command.format() >= PROVENANCE && !self.handle.replica.read(State::uses_provenance) {
            self.check_first(&command)?;
            Box::pin(self.try_provenance()).await?;
        }
        let outcome = self.handle.replica.propose_as(request, command).await;
        outcome
            .map_err(|error| status::unproposed(&error))
            .and_then(status::accepted)
    }
}
