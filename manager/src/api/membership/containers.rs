//! Addresses for containers that were started without Muster. The node that runs them requests them.

use muster_ca::PeerIdentity;
use muster_core::{assign::projects, command::Command, rejection::Rejection};
use muster_proto::v1;
use muster_types::{
    id::{NetworkId, TaskId},
    network::ForeignContainer,
    validate,
};
use tonic::Status;

use super::Membership;
use crate::{api::handling::lookup, status};

impl Membership {
    pub(super) async fn attach(
        &self,
        caller: &PeerIdentity,
        request: v1::AttachContainerRequest,
    ) -> Result<v1::AttachContainerResponse, Status> {
        let nothing = || Status::invalid_argument("the request names no container; name one");
        let container = ForeignContainer::try_from(request.container.ok_or_else(nothing)?)
            .map_err(|error| status::malformed(&error))?;
        validate::foreign_container(&container).map_err(|error| status::malformed(&error))?;
        self.up_to_date().await?;
        let node = caller.node_id;
        let network = self
            .handle
            .replica
            .read(|state| lookup::network(state, &request.network).map(|network| network.id))?;
        let id = container.id.clone();
        let joins_project = self
            .handle
            .replica
            .read(|state| projects::opens_network(state, network, node));
        let command = Command::AttachContainer {
            network,
            node,
            task_id: TaskId::from_bits(self.handle.platform.random.wide_bits()),
            container: Box::new(container),
            joins_project,
        };
        self.propose(command).await?;
        let address = self.handle.replica.read(|state| {
            let mut all = state.network(network)?.containers.iter();
            all.find(|other| other.is(node, &id))
                .map(|other| other.address)
        });
        // Somebody may have removed the network or the node since.
        let address =
            address.ok_or_else(|| status::rejected(&Rejection::NoSuchNetwork(network)))?;
        Ok(v1::AttachContainerResponse {
            network_id: network.to_string(),
            address: address.to_string(),
        })
    }

    pub(super) async fn detach(
        &self,
        caller: &PeerIdentity,
        request: v1::DetachContainerRequest,
    ) -> Result<v1::DetachContainerResponse, Status> {
        let wrong =
            |_| Status::invalid_argument("the request names no network; name one by its id");
        let network: NetworkId = request.network_id.parse().map_err(wrong)?;
        self.up_to_date().await?;
        let command = Command::DetachContainer {
            network,
            node: caller.node_id,
            container: request.container,
        };
        self.propose(command).await?;
        Ok(v1::DetachContainerResponse {})
    }
}
