//! Manager side of the agents' sessions.
//!
//! Each node has one session. The session sends the node's assignments and ingress, first as a
//! whole and then as differences. Heartbeats renew the node's lease, and the node's reports go to
//! the log. Agents call the dispatcher over gRPC; the dispatcher calls the replica, the leases and
//! the report batcher. Only the leader accepts sessions. This module decides neither what a node
//! should know ([`muster_core::assign`]) nor what follows from its reports.

mod cleanup;
pub(crate) mod clones;
mod diff;
mod files;
mod filled;
mod hello;
pub(crate) mod log_streams;
mod outbox;
pub(crate) mod placeholders;
mod projects;
mod registry_credentials;
pub mod reports;
pub(crate) mod route_table;
mod session;
pub(crate) mod sessions;
mod views;
pub(crate) mod volume_requests;

use std::{pin::Pin, sync::Arc, time::Duration};

use futures_util::Stream;
use muster_ca::ClusterKey;
use muster_core::cluster::liveness::NodeRejection;
use muster_proto::v1::{
    self, agent_message,
    dispatcher_server::{self, DispatcherServer},
};
use muster_raft::{
    consensus::{leadership::QuorumContact, members::Members},
    platform::clock::Clock,
    replica::Replica,
};
use muster_types::assignment::{AGENT_MESSAGE_BYTES_MAX, MANAGER_MESSAGE_BYTES_MAX};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout_at},
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use self::{reports::ReportBatcher, sessions::Sessions};
use crate::{leases::Leases, status, streams::Streams};

/// Maximum time from the call to the agent's first message. A silent call is held no longer than
/// this.
const HELLO_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum messages between a session and its connection. Further messages wait in the outbox,
/// where newer ones replace them.
const OUT_MAX: usize = 4;

/// The service for the nodes, with the parts of the manager that it calls.
#[derive(Debug)]
pub struct Dispatcher {
    pub(crate) advertise_addr: String,
    pub(crate) cluster_key: ClusterKey,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) replica: Replica,
    pub(crate) members: Members,
    pub(crate) quorum_contact: QuorumContact,
    pub(crate) leases: Leases,
    pub(crate) reports: ReportBatcher,
    pub(crate) sessions: Sessions,
    pub(crate) route_tables: Arc<route_table::RouteTables>,
    pub(crate) streams: Streams,
    pub(crate) views: Arc<views::SharedViews>,
}

impl Dispatcher {
    pub(crate) fn into_server(self) -> DispatcherServer<Self> {
        DispatcherServer::new(self)
            .max_decoding_message_size(AGENT_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MANAGER_MESSAGE_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl dispatcher_server::Dispatcher for Dispatcher {
    type SessionStream = Pin<Box<dyn Stream<Item = Result<v1::ManagerMessage, Status>> + Send>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentMessage>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let peer = muster_ca::peer(&request)?;
        let source = request.remote_addr().map(|address| address.ip());
        let mut inbound = request.into_inner();
        let hello = first_message(&mut inbound).await?;
        // Fails unless this manager leads. After it, a node that was just admitted is known here.
        self.replica
            .barrier()
            .await
            .map_err(|error| status::unproposed(&error))?;
        let node = self
            .replica
            .read(|state| hello::check(&hello, &peer, state))
            .inspect_err(|status| {
                let rejection = NodeRejection::Session(status.message().to_owned());
                self.leases.note_rejection(peer.node_id, rejection);
            })?;
        let applicant = clones::Applicant {
            node,
            advertised: &hello.advertise_addr,
            source,
            challenge: hello.challenge,
        };
        clones::check(self, applicant).await?;
        let down = self.leases.down_now();
        if let Some(command) = self
            .replica
            .read(|state| hello::release_address(&hello, node, state, &down))
        {
            // The node is rejected either way, and tries again.
            drop(self.replica.propose(command).await);
        }
        let address = self
            .replica
            .read(|state| hello::address(&hello, node, state, &self.advertise_addr))?;
        // The place is taken only after the first message. Otherwise silent calls of one node could
        // take the places of all others.
        let place = self.streams.admit()?;
        let (out, outbound) = mpsc::channel(OUT_MAX);
        let session = session::Session::begin(self, node, address, hello)?;
        self.streams.spawn(async move {
            session.run(inbound, out).await;
            drop(place);
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outbound))))
    }

    async fn fetch_file(
        &self,
        request: Request<v1::FetchFileRequest>,
    ) -> Result<Response<v1::FetchFileResponse>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        files::fetch(self, node, request.into_inner()).map(Response::new)
    }

    async fn fetch_login(
        &self,
        request: Request<v1::FetchLoginRequest>,
    ) -> Result<Response<v1::FetchLoginResponse>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        registry_credentials::fetch(self, node, request.get_ref()).map(Response::new)
    }

    async fn fetch_cleanup(
        &self,
        request: Request<v1::FetchCleanupRequest>,
    ) -> Result<Response<v1::FetchCleanupResponse>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        let fetched = cleanup::fetch(self, node, request.into_inner());
        fetched.await.map(Response::new)
    }

    async fn fetch_projects(
        &self,
        request: Request<v1::FetchProjectsRequest>,
    ) -> Result<Response<v1::FetchProjectsResponse>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        let fetched = projects::fetch(self, node, request.into_inner());
        fetched.await.map(Response::new)
    }
}

async fn first_message(
    inbound: &mut Streaming<v1::AgentMessage>,
) -> Result<agent_message::Hello, Status> {
    let first = timeout_at(Instant::now() + HELLO_DEADLINE, inbound.message())
        .await
        .map_err(|_elapsed| Status::deadline_exceeded("the agent did not send Hello in time"))??;
    match first.and_then(|message| message.message) {
        Some(agent_message::Message::Hello(hello)) => Ok(hello),
        Some(
            agent_message::Message::Heartbeat(_)
            | agent_message::Message::Reports(_)
            | agent_message::Message::Log(_)
            | agent_message::Message::Routes(_)
            | agent_message::Message::Observation(_)
            | agent_message::Message::Volumes(_),
        )
        | None => Err(Status::invalid_argument("a session begins with Hello")),
    }
}
