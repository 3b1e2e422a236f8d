//! Connects the agent's image store to the managers and to other nodes, with this node's certificate.
//!
//! A connection to a node requires the peer to have that node's identity. Each search for an image uses the current
//! addresses of the managers.

use std::io;

use async_trait::async_trait;
use muster_agent::ImagePeers;
use muster_ca::{ExpectedPeer, IdentityKeeper};
use muster_proto::v1;
use muster_types::id::NodeId;
use tonic::transport::Channel;

use crate::transport::{manager_addresses::ManagerAddresses, managers::Managers};

#[derive(Debug)]
pub(super) struct TlsImagePeers {
    pub(super) keeper: IdentityKeeper,
    pub(super) managers: ManagerAddresses,
}

#[async_trait]
impl ImagePeers for TlsImagePeers {
    fn channel(&self, node: NodeId, address: &str) -> io::Result<Channel> {
        let channel = self.keeper.channel(address, ExpectedPeer::Node(node));
        channel.map_err(io::Error::other)
    }

    async fn find_image(&self, digest: &str) -> io::Result<v1::ClusterImage> {
        let managers = Managers {
            keeper: self.keeper.clone(),
            addresses: self.managers.all(),
        };
        managers.find_image(digest).await.map_err(io::Error::other)
    }
}
