//! Logins for pulls. The agent fetches them from the manager of the present session for each pull,
//! and keeps none.

use std::time::Duration;

use async_trait::async_trait;
use muster_proto::v1::{self, dispatcher_client::DispatcherClient};
use muster_types::{id::TaskId, registry::Login};
use tokio::time::timeout;
use tonic::{Code, transport::Channel};

use crate::executor::Logins;

/// Maximum time to wait for a manager. The image may need no login.
const FETCH_MAX: Duration = Duration::from_secs(10);

/// Fetches the login for the image of one task.
#[derive(Debug)]
pub(crate) struct OfTask {
    pub(crate) task: TaskId,
    /// `None` while there is no session.
    pub(crate) manager: Option<DispatcherClient<Channel>>,
}

#[async_trait]
impl Logins for OfTask {
    async fn logins(&self) -> Result<Vec<Login>, String> {
        let mut manager = self.manager.clone().ok_or("no manager can be reached")?;
        let request = v1::FetchLoginRequest {
            task_id: self.task.to_string(),
        };
        let answer = timeout(FETCH_MAX, manager.fetch_login(request)).await;
        match answer.map_err(|_elapsed| "the manager does not answer")? {
            Ok(answer) => {
                let v1::FetchLoginResponse { login, fallbacks } = answer.into_inner();
                let logins: Result<_, _> = login
                    .into_iter()
                    .chain(fallbacks)
                    .map(Login::try_from)
                    .collect();
                logins.map_err(|error| format!("the manager sent a login whose {error}"))
            }
            // A manager of an earlier version has no logins.
            Err(status) if status.code() == Code::Unimplemented => Ok(Vec::new()),
            Err(status) => Err(format!("the manager answers: {}", status.message())),
        }
    }
}
