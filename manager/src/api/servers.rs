//! The servers of the services Control, Stacks, Routes and Volumes, with the limits of their messages.

use std::sync::Arc;

use muster_proto::v1::{
    control_server::ControlServer, routes_server::RoutesServer, stacks_server::StacksServer,
    volumes_server::VolumesServer,
};
use muster_types::stack;

use crate::{
    api::{
        control::Control, forward::PassedOn, routes::RoutesApi, stacks::StacksApi,
        volumes::VolumesApi,
    },
    handle::Handle,
};

/// Maximum size of a request. A spec is far smaller; see
/// [`muster_types::validate::SPEC_BYTES_MAX`].
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Maximum size of a response. All tasks of a large cluster fit in it.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

impl Handle {
    /// Returns the service for the users of this host, to be served on the local socket.
    #[must_use]
    pub fn control(&self) -> ControlServer<Control> {
        ControlServer::new(Control::new(&Arc::new(self.clone())))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service for stacks.
    #[must_use]
    pub fn stacks(&self) -> StacksServer<StacksApi> {
        StacksServer::new(StacksApi::new(&Arc::new(self.clone())))
            .max_decoding_message_size(stack::REQUEST_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service for routes and certificates.
    #[must_use]
    pub fn routes(&self) -> RoutesServer<RoutesApi> {
        RoutesServer::new(RoutesApi::new(&Arc::new(self.clone())))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    }

    /// Returns the service for volumes.
    #[must_use]
    pub fn volumes(&self) -> VolumesServer<VolumesApi> {
        VolumesServer::new(VolumesApi::new(&Arc::new(self.clone())))
            .max_decoding_message_size(REQUEST_BYTES_MAX)
            .max_encoding_message_size(RESPONSE_BYTES_MAX)
    }
}

impl PassedOn for StacksServer<StacksApi> {
    const REQUEST_BYTES_MAX: usize = stack::REQUEST_BYTES_MAX;
}

impl PassedOn for VolumesServer<VolumesApi> {
    const REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX;
}

impl PassedOn for ControlServer<Control> {
    const REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX;
}

impl PassedOn for RoutesServer<RoutesApi> {
    const REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX;
}
