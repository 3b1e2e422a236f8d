//! Answers the manager's questions about its own host before it accepts a spec. The parts of the
//! agent provide the answers.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use muster_agent::executor::Executor;
use muster_manager::platform::preflight::Preflight;
use muster_types::{
    endpoint::Protocol,
    pin::{Resolution, Unresolved},
    registry::{Login, Unconfirmed},
};

#[derive(Debug)]
pub(super) struct LocalHost {
    executor: Arc<dyn Executor>,
    /// Set once the agent is open. Before that, the manager has not published any port here.
    ingress: OnceLock<muster_agent::ingress::Handle>,
}

impl LocalHost {
    pub(super) fn new(executor: Arc<dyn Executor>) -> Self {
        Self {
            executor,
            ingress: OnceLock::new(),
        }
    }

    pub(super) fn attach(&self, ingress: muster_agent::ingress::Handle) {
        // Set once for each agent, and each agent has its own LocalHost.
        drop(self.ingress.set(ingress));
    }
}

#[async_trait]
impl Preflight for LocalHost {
    async fn resolve_image(
        &self,
        image: &str,
        login: Option<&Login>,
    ) -> Result<Resolution, Unresolved> {
        self.executor.resolve(image, login).await
    }

    async fn check_login(&self, login: &Login) -> Result<Option<String>, Unconfirmed> {
        self.executor.check_login(login).await
    }

    async fn check_ingress_port(&self, protocol: Protocol, port: u16) -> Result<(), String> {
        match self.ingress.get() {
            Some(ingress) => ingress.check_port(protocol, port).await,
            None => Ok(()),
        }
    }
}
