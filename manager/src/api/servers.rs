//! Puts all gRPC services of a manager together. The servers of Control, Stacks, Routes and Volumes are here too,
//! with the limits of their messages.

use std::sync::Arc;

use muster_proto::v1::{
    control_server::ControlServer, routes_server::RoutesServer, stacks_server::StacksServer,
    volumes_server::VolumesServer,
};
use muster_raft::platform::connect::Connect;
use muster_types::stack;
use tonic::service::Routes;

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
    /// Returns all services of this manager. The authorization table must limit the callers of each service.
    /// Requests that only the leader can carry out are forwarded to it through `connect`.
    #[must_use]
    pub fn services(&self, connect: Arc<dyn Connect>) -> Routes {
        let auditor = self.auditor(Arc::clone(&connect));
        let (images, blobs) = self.images(Arc::clone(&connect)).servers();
        Routes::new(self.forward(Arc::clone(&connect), auditor.check_access(self.control())))
            .add_service(self.forward(Arc::clone(&connect), self.membership()))
            .add_service(self.forward(Arc::clone(&connect), auditor.check_access(self.volumes())))
            .add_service(self.forward(Arc::clone(&connect), auditor.check_access(self.stacks())))
            .add_service(self.forward(Arc::clone(&connect), auditor.check_access(self.routes())))
            .add_service(auditor.check_access(self.containers(Arc::clone(&connect))))
            .add_service(auditor.check_access(self.volume_data(Arc::clone(&connect))))
            .add_service(self.forward(Arc::clone(&connect), auditor.check_access(self.access())))
            .add_service(self.forward(
                Arc::clone(&connect),
                auditor.check_access(self.overview(Arc::clone(&connect))),
            ))
            .add_service(auditor.check_access(auditor.server()))
            .add_service(auditor.check_access(self.events(Arc::clone(&connect))))
            .add_service(self.forward(Arc::clone(&connect), auditor.check_access(self.jobs())))
            .add_service(self.forward(connect, auditor.check_access(images)))
            .add_service(auditor.check_access(blobs))
            .add_service(self.dispatcher())
            .add_service(self.raft())
    }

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
