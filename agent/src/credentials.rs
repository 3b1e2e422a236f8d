//! Credentials for pulls. The agent fetches them from the manager of the current session for each pull,
//! and keeps none.

use std::time::Duration;

use async_trait::async_trait;
use muster_proto::v1::{self, dispatcher_client::DispatcherClient};
use muster_types::{id::TaskId, registry::RegistryCredentials};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::executor::CredentialSource;

/// Maximum time to wait for a manager. The image may need no credentials.
const FETCH_MAX: Duration = Duration::from_secs(10);

/// Fetches the credentials for the image of one task.
#[derive(Debug)]
pub(crate) struct CredentialFetcher {
    pub(crate) task: TaskId,
    /// `None` while there is no session.
    pub(crate) manager: Option<DispatcherClient<Channel>>,
}

#[async_trait]
impl CredentialSource for CredentialFetcher {
    async fn load(&self) -> Result<Vec<RegistryCredentials>, String> {
        let mut manager = self.manager.clone().ok_or("no manager can be reached")?;
        let request = v1::FetchLoginRequest {
            task_id: self.task.to_string(),
        };
        let response = timeout(FETCH_MAX, manager.fetch_login(request)).await;
        match response.map_err(|_elapsed| "the manager does not respond")? {
            Ok(response) => {
                let v1::FetchLoginResponse { login, fallbacks } = response.into_inner();
                let credentials: Result<_, _> = login
                    .into_iter()
                    .chain(fallbacks)
                    .map(RegistryCredentials::try_from)
                    .collect();
                credentials.map_err(|error| format!("the manager sent credentials whose {error}"))
            }
            Err(status) => Err(format!("the manager responded: {}", status.message())),
        }
    }
}
