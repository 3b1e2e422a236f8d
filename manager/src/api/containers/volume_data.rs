//! Relays archives of volumes between a user and the node that the request names.
//!
//! The manager streams an archive and stores none of it. Each transfer counts against the manager's limit on streams
//! until its response ends.

use std::{future::ready, sync::Arc};

use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use muster_proto::v1::{
    self,
    node_volume_data_client::NodeVolumeDataClient,
    volume_data_server::{VolumeData, VolumeDataServer},
};
use muster_raft::{
    consensus::Peer,
    platform::connect::{self, Connect, LONG_PING_MAX},
};
use tokio::sync::OwnedSemaphorePermit;
use tonic::{Request, Response, Status, Streaming, transport::Channel};

use super::{Relay, explained};
use crate::{api::handling::lookup, handle::Handle};

impl Handle {
    /// Returns the service for the data of volumes.
    #[must_use]
    pub fn volume_data(&self, connect: Arc<dyn Connect>) -> VolumeDataServer<Relay> {
        let connect = self.platform.slowdown.adapt(connect);
        VolumeDataServer::new(Relay {
            handle: self.clone(),
            connect,
        })
    }
}

#[tonic::async_trait]
impl VolumeData for Relay {
    type ExportStream = BoxStream<'static, Result<v1::VolumeChunk, Status>>;
    type UploadStream = BoxStream<'static, Result<v1::UploadVolumeResponse, Status>>;

    async fn export(
        &self,
        request: Request<v1::ExportVolumeRequest>,
    ) -> Result<Response<Self::ExportStream>, Status> {
        let place = self.handle.streams.admit()?;
        let request = request.into_inner();
        let (mut client, node) = self.volume_client(&request.node_id)?;
        self.relayed(client.export(request).await, node, place)
    }

    async fn upload(
        &self,
        request: Request<Streaming<v1::UploadVolumeRequest>>,
    ) -> Result<Response<Self::UploadStream>, Status> {
        let place = self.handle.streams.admit()?;
        let mut messages = request.into_inner();
        let first = messages.message().await?.unwrap_or_default();
        let (mut client, node) = self.volume_client(&first.node_id)?;
        // A broken connection to the caller truncates the archive, and the node discards it.
        let rest = messages
            .take_while(|message| ready(message.is_ok()))
            .filter_map(|message| ready(message.ok()));
        self.relayed(
            client.upload(stream::iter([first]).chain(rest)).await,
            node,
            place,
        )
    }
}

impl Relay {
    /// Also returns the name of the node.
    fn volume_client(
        &self,
        wanted: &str,
    ) -> Result<(NodeVolumeDataClient<Channel>, String), Status> {
        let (peer, name) = self.handle.replica.read(|state| {
            let node = lookup::node(state, wanted)?;
            Ok::<_, Status>((
                Peer {
                    node_id: node.id,
                    address: node.address.clone(),
                },
                lookup::name(state, node),
            ))
        })?;
        Ok((
            NodeVolumeDataClient::new(connect::channel(&self.connect, &peer, LONG_PING_MAX)),
            name,
        ))
    }

    fn relayed<T: Send + 'static>(
        &self,
        response: Result<Response<Streaming<T>>, Status>,
        node: String,
        place: OwnedSemaphorePermit,
    ) -> Result<Response<BoxStream<'static, Result<T, Status>>>, Status> {
        let messages = response
            .map_err(|error| explained(&node, &error))?
            .into_inner();
        let messages = messages.map(move |message| {
            let _place = &place;
            message.map_err(|error| explained(&node, &error))
        });
        Ok(Response::new(
            self.handle.streams.until_stopped(messages).boxed(),
        ))
    }
}
