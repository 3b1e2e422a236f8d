//! The state that requests for the engine share.

use std::path::Path;

use crate::{
    engine::{command_table::Commands, docker},
    error::ApiError,
    version::ApiVersion,
};

/// State that requests for the engine share.
#[derive(Debug, Default)]
pub(crate) struct EngineState {
    pub(super) docker: docker::VersionCache,
    pub(super) commands: Commands,
}

impl EngineState {
    /// Returns the version for requests to Docker Engine on behalf of a client that uses `version`.
    pub(crate) async fn docker_version(
        &self,
        socket: &Path,
        version: ApiVersion,
    ) -> Result<ApiVersion, ApiError> {
        self.docker.fitting(socket, version).await
    }
}
