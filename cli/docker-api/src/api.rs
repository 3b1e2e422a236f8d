//! The state that all requests on one socket share, and the clients of the daemon's services.

use std::sync::Arc;

use muster_proto::v1::{
    containers_client::ContainersClient, control_client::ControlClient,
    host_engine_client::HostEngineClient, images_client::ImagesClient, local_client::LocalClient,
};
use tonic::transport::Channel;

use crate::{
    cache::ResponseCache,
    daemon::Daemon,
    engine::shared::EngineState,
    services::{spec_versions::SpecVersions, templates::Templates},
};

/// Rights of everybody who can open the socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Full,
    /// Clients can read everything that is no secret, and change nothing.
    ReadOnly,
}

#[derive(Debug)]
pub(crate) struct Api {
    pub(crate) daemon: Arc<dyn Daemon>,
    pub(crate) access: Access,
    pub(crate) seen: SpecVersions,
    pub(crate) templates: Templates,
    pub(crate) engine: EngineState,
    pub(crate) kept: ResponseCache,
}

impl Api {
    pub(crate) fn control(&self) -> ControlClient<Channel> {
        ControlClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn local(&self) -> LocalClient<Channel> {
        LocalClient::new(self.daemon.channel())
    }

    pub(crate) fn images(&self) -> ImagesClient<Channel> {
        ImagesClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn containers(&self) -> ContainersClient<Channel> {
        ContainersClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }

    pub(crate) fn host_engine(&self) -> HostEngineClient<Channel> {
        HostEngineClient::new(self.daemon.channel()).max_decoding_message_size(usize::MAX)
    }
}
