//! The service with which hosts join the cluster, and with which nodes renew their certificates,
//! leave, and get addresses for containers that were started without Muster. Its callers are nodes,
//! and hosts with a token.
//!
//! Served on the port for nodes. Only the leader serves it so that each grant matches the present
//! state. Each call checks in advance what it can, proposes a command, and responds from the
//! resulting state; [`muster_core::apply`] has the final word. All calls can be repeated
//! after a lost response. This module does not change the managers' Raft group, which follows the
//! state by itself.

mod admit;
mod containers;
mod depart;
mod grant;
mod renew;

use muster_core::{command::Command, state::CommandOutcome};
use muster_proto::v1::{
    self,
    membership_server::{self, MembershipServer},
};
use muster_types::version::Version;
use tonic::{Request, Response, Status};

use crate::{api::forward::PassedOn, handle::Handle, status};

/// Maximum size of a request, which consists of a key and a few short strings.
const REQUEST_BYTES_MAX: usize = 16 << 10;

impl Handle {
    /// Returns the service for nodes and for hosts that want to join, to be served under TLS.
    #[must_use]
    pub fn membership(&self) -> MembershipServer<Membership> {
        MembershipServer::new(Membership {
            handle: self.clone(),
        })
        .max_decoding_message_size(REQUEST_BYTES_MAX)
    }
}

impl PassedOn for MembershipServer<Membership> {
    const REQUEST_BYTES_MAX: usize = REQUEST_BYTES_MAX;
}

#[derive(Clone, Debug)]
pub struct Membership {
    handle: Handle,
}

impl Membership {
    /// Waits for a read index. Reads after it see every change that was acknowledged before the
    /// call. Fails unless this manager leads.
    async fn up_to_date(&self) -> Result<(), Status> {
        self.handle
            .replica
            .barrier()
            .await
            .map_err(|error| status::unproposed(&error))
    }

    async fn propose(&self, command: Command) -> Result<Version, Status> {
        self.outcome(command).await.and_then(status::accepted)
    }

    async fn outcome(&self, command: Command) -> Result<CommandOutcome, Status> {
        self.handle
            .replica
            .propose(command)
            .await
            .map_err(|error| status::unproposed(&error))
    }
}

#[tonic::async_trait]
impl membership_server::Membership for Membership {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::Grant>, Status> {
        let from = request.remote_addr().map(|address| address.ip());
        self.admit(request.into_inner(), from)
            .await
            .map(Response::new)
    }

    async fn renew(
        &self,
        request: Request<v1::RenewRequest>,
    ) -> Result<Response<v1::Grant>, Status> {
        let caller = muster_ca::peer(&request)?;
        self.certify(&caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn depart(
        &self,
        request: Request<v1::DepartRequest>,
    ) -> Result<Response<v1::DepartResponse>, Status> {
        let caller = muster_ca::peer(&request)?;
        self.let_go(&caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn note_clone(
        &self,
        request: Request<v1::NoteCloneRequest>,
    ) -> Result<Response<v1::NoteCloneResponse>, Status> {
        let node = muster_ca::peer(&request)?.node_id;
        let v1::NoteCloneRequest { is_leaving, ip } = request.into_inner();
        let ip = ip.parse().map_err(|_invalid| {
            Status::invalid_argument("the address of a clone must be an IP address")
        })?;
        self.up_to_date().await?;
        if is_leaving {
            self.handle.clones.forget(node, ip);
        } else {
            self.handle.clones.note(node, ip);
        }
        Ok(Response::new(v1::NoteCloneResponse {}))
    }

    async fn attach_container(
        &self,
        request: Request<v1::AttachContainerRequest>,
    ) -> Result<Response<v1::AttachContainerResponse>, Status> {
        let caller = muster_ca::peer(&request)?;
        self.attach(&caller, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn detach_container(
        &self,
        request: Request<v1::DetachContainerRequest>,
    ) -> Result<Response<v1::DetachContainerResponse>, Status> {
        let caller = muster_ca::peer(&request)?;
        self.detach(&caller, request.into_inner())
            .await
            .map(Response::new)
    }
}
