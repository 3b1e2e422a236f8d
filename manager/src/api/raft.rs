//! The gRPC service that other managers call. Passes their messages to [`Inbox`] and returns its
//! responses.
//!
//! Deliberately absent: who may call. The server of this service must admit only managers of this
//! cluster.

use std::time::Duration;

use muster_ca::PeerIdentity;
use muster_proto::v1::{
    self,
    raft_server::{self, RaftServer},
    snapshot_piece::Piece,
};
use muster_raft::{
    consensus::{
        grpc::OVERHEAD_BYTES,
        inbox::{Inbox, InboxError},
    },
    platform::transport::{Call, MESSAGE_BYTES_MAX},
};
use tokio::time::timeout;
use tonic::{Request, Response, Status, Streaming};

use crate::handle::Handle;

/// Maximum time between two pieces of a snapshot.
const PIECE_MAX: Duration = Duration::from_secs(10);

impl Handle {
    /// Returns the Raft service. It must be served under mutual TLS, and to managers only.
    #[must_use]
    pub fn raft(&self) -> RaftServer<Service> {
        RaftServer::new(Service {
            inbox: self.inbox.clone(),
        })
        .max_decoding_message_size(MESSAGE_BYTES_MAX + OVERHEAD_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES_MAX + OVERHEAD_BYTES)
    }
}

#[derive(Debug)]
pub struct Service {
    inbox: Inbox,
}

type RpcResult = Result<Response<v1::RaftResponse>, Status>;

impl Service {
    async fn take(&self, call: Call, request: Request<v1::RaftRequest>) -> RpcResult {
        let sender = sender(&request);
        respond(
            self.inbox
                .take(call, &request.into_inner().body, sender)
                .await,
        )
    }
}

#[tonic::async_trait]
impl raft_server::Raft for Service {
    async fn append(&self, request: Request<v1::RaftRequest>) -> RpcResult {
        self.take(Call::Append, request).await
    }

    async fn vote(&self, request: Request<v1::RaftRequest>) -> RpcResult {
        self.take(Call::Vote, request).await
    }

    async fn elect(&self, request: Request<v1::RaftRequest>) -> RpcResult {
        self.take(Call::Elect, request).await
    }

    async fn install_snapshot(&self, request: Request<Streaming<v1::SnapshotPiece>>) -> RpcResult {
        let sender = sender(&request);
        let mut pieces = request.into_inner();
        let Some(Piece::Offer(offer)) = next(&mut pieces).await? else {
            return Err(Status::invalid_argument("a snapshot begins with its offer"));
        };
        let mut receiving = self
            .inbox
            .receive_snapshot(&offer, sender)
            .map_err(|why| rejected(&why))?;
        while let Some(piece) = next(&mut pieces).await? {
            match piece {
                Piece::Chunk(chunk) => {
                    receiving.write(chunk).await.map_err(|why| rejected(&why))?
                }
                Piece::Offer(_) => {
                    return Err(Status::invalid_argument("a snapshot has one offer"));
                }
            }
        }
        respond(receiving.finish().await)
    }
}

/// Returns the proved identity of the caller. None in tests whose server requests no certificates.
fn sender<T>(request: &Request<T>) -> Option<PeerIdentity> {
    muster_ca::peer(request).ok()
}

async fn next(pieces: &mut Streaming<v1::SnapshotPiece>) -> Result<Option<Piece>, Status> {
    let next = timeout(PIECE_MAX, pieces.message()).await;
    let next = next
        .map_err(|_elapsed| Status::deadline_exceeded("no piece of the snapshot came in time"))??;
    match next {
        None => Ok(None),
        Some(v1::SnapshotPiece { piece: Some(piece) }) => Ok(Some(piece)),
        Some(v1::SnapshotPiece { piece: None }) => Err(Status::invalid_argument(
            "a piece of a snapshot has nothing in it",
        )),
    }
}

fn respond(given: Result<Vec<u8>, InboxError>) -> RpcResult {
    given
        .map(|body| Response::new(v1::RaftResponse { body }))
        .map_err(|why| rejected(&why))
}

/// Converts an error into a status. The message only appears in the log of the calling manager.
fn rejected(why: &InboxError) -> Status {
    let text = why.to_string();
    match why {
        InboxError::Unreadable(_)
        | InboxError::Rejected(_)
        | InboxError::NotLeader
        | InboxError::OutdatedManager(_) => Status::failed_precondition(text),
        InboxError::DiskFull => Status::resource_exhausted(text),
        InboxError::Stopped => Status::unavailable(text),
        InboxError::Damaged(_) => Status::data_loss(text),
        InboxError::Disk(_) => Status::internal(text),
    }
}
