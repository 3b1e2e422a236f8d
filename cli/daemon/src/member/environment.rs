//! The parts of a host that outlive a membership.

use std::sync::Arc;

use muster_agent::executor::Executor;
use tokio::sync::mpsc;

use crate::{settings::Settings, storage::data_dir::DataDir, transport::proxy::ManagerProxy};

/// Everything that a member needs to start.
#[derive(Clone, Debug)]
pub(crate) struct MemberEnvironment {
    pub(crate) settings: Settings,
    pub(crate) listen_addr: std::net::SocketAddr,
    /// The daemon's Unix sockets.
    pub(crate) sockets: muster_agent::ingress::Sockets,
    pub(crate) executor: Arc<dyn Executor>,
    pub(crate) data_dir: Arc<DataDir>,
    pub(crate) proxy: ManagerProxy,
    /// Receives the error of a part that exited by itself.
    pub(crate) failures: mpsc::Sender<anyhow::Error>,
}

pub(crate) fn hostname() -> String {
    nix::unistd::gethostname()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_else(|_| "localhost".to_owned())
}
