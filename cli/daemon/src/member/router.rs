//! Services that other nodes reach at this node's port: those of its manager while it has one, and
//! those that every node offers.

use muster_agent::VolumeData;
use muster_proto::v1::node_volume_data_server::NodeVolumeDataServer;
use std::{
    convert::Infallible,
    task::{Context, Poll},
};

use futures_util::future::{BoxFuture, FutureExt};
use muster_agent::{Caller, Containers, NodeImageStore};
use muster_ca::{IdentityKeeper, PeerIdentity};
use muster_proto::v1::{
    self,
    node_containers_server::NodeContainersServer,
    node_doctor_server::NodeDoctorServer,
    node_images_server::NodeImagesServer,
    node_usage_server::NodeUsageServer,
    whereabouts_server::{Whereabouts, WhereaboutsServer},
};
use tonic::{Request, Response, Status, body::Body, server::NamedService};
use tower::Service;

use crate::{member::probe::Responder, transport::proxy::ManagerProxy};

/// Maximum number of managers in one call, and maximum length of each address. Muster's own calls
/// stay within both limits.
const MANAGERS_MAX: usize = 64;
const ADDRESS_BYTES_MAX: usize = 300;

#[derive(Clone, Debug)]
pub(crate) struct Router {
    proxy: ManagerProxy,
    everywhere: WhereaboutsServer<WhereaboutsService>,
    containers: NodeContainersServer<Containers>,
    volumes: NodeVolumeDataServer<VolumeData>,
    doctor: NodeDoctorServer<Responder>,
    images: NodeImagesServer<NodeImageStore>,
    usage: NodeUsageServer<muster_agent::UsageRecorder>,
}

/// Receives the managers' addresses from a manager and passes them on to the agent.
#[derive(Debug)]
struct WhereaboutsService {
    agent: muster_agent::Handle,
}

impl Router {
    pub(crate) fn new(
        proxy: ManagerProxy,
        agent: muster_agent::Handle,
        keeper: IdentityKeeper,
        usage: std::sync::Arc<muster_agent::UsageRecorder>,
        images: NodeImageStore,
    ) -> Self {
        Self {
            doctor: NodeDoctorServer::new(Responder {
                keeper,
                proxy: proxy.clone(),
            }),
            proxy,
            usage: NodeUsageServer::from_arc(usage),
            images: NodeImagesServer::new(images),
            containers: NodeContainersServer::new(agent.containers()),
            volumes: NodeVolumeDataServer::new(agent.containers().volume_data()),
            everywhere: WhereaboutsServer::new(WhereaboutsService { agent }),
        }
    }
}

impl Service<http::Request<Body>> for Router {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        if let Some(peer) = request.extensions().get::<PeerIdentity>().copied() {
            request.extensions_mut().insert(Caller(peer.node_id));
        }
        let service = request.uri().path().split('/').nth(1);
        if service == Some(WhereaboutsServer::<WhereaboutsService>::NAME) {
            self.everywhere.call(request).boxed()
        } else if service == Some(NodeContainersServer::<Containers>::NAME) {
            self.containers.call(request).boxed()
        } else if service == Some(NodeVolumeDataServer::<VolumeData>::NAME) {
            self.volumes.call(request).boxed()
        } else if service == Some(NodeDoctorServer::<Responder>::NAME) {
            self.doctor.call(request).boxed()
        } else if service == Some(NodeUsageServer::<()>::NAME) {
            self.usage.call(request).boxed()
        } else if service == Some(NodeImagesServer::<()>::NAME) {
            self.images.call(request).boxed()
        } else {
            self.proxy.call(request)
        }
    }
}

impl WhereaboutsService {
    fn update_manager_addresses(&self, request: v1::TellRequest) -> Result<(), Status> {
        let v1::TellRequest {
            managers,
            incarnation,
        } = request;
        if managers.len() > MANAGERS_MAX
            || managers
                .iter()
                .any(|address| address.len() > ADDRESS_BYTES_MAX)
        {
            return Err(Status::invalid_argument(format!(
                "a call names at most {MANAGERS_MAX} managers, with at most {ADDRESS_BYTES_MAX} bytes each"
            )));
        }
        self.agent
            .called(incarnation, managers)
            .map_err(|why| Status::failed_precondition(why.to_string()))
    }
}

#[tonic::async_trait]
impl Whereabouts for WhereaboutsService {
    // tonic derives this name from the name of the RPC, which released managers call.
    async fn tell(
        &self,
        request: Request<v1::TellRequest>,
    ) -> Result<Response<v1::TellResponse>, Status> {
        self.update_manager_addresses(request.into_inner())?;
        Ok(Response::new(v1::TellResponse {}))
    }
}
