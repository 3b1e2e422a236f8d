//! Requests that this node sends to its cluster's managers in its own name: for the next
//! certificate, for the addresses of containers, for events, and to leave.
//!
//! Any manager can respond, and the first response counts. A manager that is unreachable or has no
//! leader is skipped.

use std::{
    collections::{BTreeSet, VecDeque},
    time::Duration,
};

use muster_ca::{DialError, ExpectedPeer, IdentityKeeper};
use muster_proto::{
    metadata::{LEADER_METADATA, NO_MANAGER_METADATA},
    rejection::RejectionReason,
    v1::{self, events_client::EventsClient, membership_client::MembershipClient},
};
use muster_types::id::NodeId;
use tonic::{Code, Status, transport::Channel};

/// Timeout for one manager's response. The manager may have to wait for an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of calls that are repeated because their connection broke. They go to the same
/// manager.
const REPEATS_MAX: u32 = 3;

#[derive(Clone, Debug)]
pub(crate) struct Managers {
    pub(crate) keeper: IdentityKeeper,
    /// `host:port` each.
    pub(crate) addresses: Vec<String>,
}

/// Reasons why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ManagerCallError {
    /// The rejection of a manager that could have carried out the request.
    #[error("{said}")]
    Rejected {
        said: String,
        reason: Option<RejectionReason>,
    },
    #[error("no manager could respond; the last error: {0}")]
    NoResponse(String),
    #[error("no manager's address is known; run `muster leave --force` and join again")]
    Nobody,
}

impl ManagerCallError {
    /// Returns the error without the advice on what to do.
    pub(crate) fn happened(&self) -> &str {
        match self {
            ManagerCallError::Rejected { said, .. } | ManagerCallError::NoResponse(said) => {
                said.split("; ").next().unwrap_or_default()
            }
            ManagerCallError::Nobody => "no manager's address is known",
        }
    }
}

impl Managers {
    pub(crate) async fn renew(
        &self,
        request: v1::RenewRequest,
    ) -> Result<v1::Grant, ManagerCallError> {
        self.call_any(|channel| {
            let mut client = MembershipClient::new(channel);
            let request = request.clone();
            async move { client.renew(request).await.map(tonic::Response::into_inner) }
        })
        .await
    }

    /// Requests the removal of node `own`. Managers reject every call of a removed node, so if
    /// the first response was lost, that rejection confirms the removal.
    pub(crate) async fn depart(
        &self,
        own: NodeId,
        request: v1::DepartRequest,
    ) -> Result<(), ManagerCallError> {
        self.call_any(|channel| async move {
            let mut client = MembershipClient::new(channel);
            match client.depart(request).await {
                Ok(_departed) => Ok(()),
                Err(status)
                    if RejectionReason::of(&status) == Some(RejectionReason::NodeRemoved(own)) =>
                {
                    Ok(())
                }
                Err(status) => Err(status),
            }
        })
        .await
    }

    /// Reports that this host is a clone of the node whose certificate it has.
    pub(crate) async fn note_clone(
        &self,
        request: v1::NoteCloneRequest,
    ) -> Result<(), ManagerCallError> {
        self.call_any(|channel| {
            let mut client = MembershipClient::new(channel);
            let request = request.clone();
            async move { client.note_clone(request).await.map(drop) }
        })
        .await
    }

    /// Requests an address for a container that was started without Muster.
    pub(crate) async fn attach(
        &self,
        request: v1::AttachContainerRequest,
    ) -> Result<v1::AttachContainerResponse, ManagerCallError> {
        self.call_any(|channel| {
            let mut client = MembershipClient::new(channel);
            let request = request.clone();
            async move {
                let response = client.attach_container(request).await;
                response.map(tonic::Response::into_inner)
            }
        })
        .await
    }

    pub(crate) async fn detach(
        &self,
        request: v1::DetachContainerRequest,
    ) -> Result<(), ManagerCallError> {
        self.call_any(|channel| {
            let mut client = MembershipClient::new(channel);
            let request = request.clone();
            async move { client.detach_container(request).await.map(drop) }
        })
        .await
    }

    /// Has the cluster record that a command was started in a container of this node.
    pub(crate) async fn note_exec(
        &self,
        request: v1::NoteExecRequest,
    ) -> Result<(), ManagerCallError> {
        self.call_any(|channel| {
            let mut client = EventsClient::new(channel);
            let request = request.clone();
            async move { client.note_exec(request).await.map(drop) }
        })
        .await
    }

    pub(crate) async fn find_image(
        &self,
        digest: &str,
    ) -> Result<v1::ClusterImage, ManagerCallError> {
        self.call_any(|channel| {
            let request = v1::BlobRequest {
                digest: digest.to_owned(),
                verify: false,
            };
            async move {
                v1::image_data_client::ImageDataClient::new(channel)
                    .find_image(request)
                    .await
                    .map(tonic::Response::into_inner)
            }
        })
        .await
    }

    pub(crate) async fn note_call(&self, record: v1::AuditRecord) -> Result<(), ManagerCallError> {
        self.call_any(|channel| {
            let mut client = v1::audit_client::AuditClient::new(channel);
            let record = record.clone();
            async move { client.note_call(record).await.map(drop) }
        })
        .await
    }

    /// Calls one manager after another. A manager that does not lead names the leader, which is
    /// called next.
    async fn call_any<T, F>(&self, call: impl Fn(Channel) -> F) -> Result<T, ManagerCallError>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut candidates: VecDeque<String> = self.addresses.iter().cloned().collect();
        let mut tried = BTreeSet::new();
        let mut repeats_left = REPEATS_MAX;
        let mut last = None;
        while let Some(address) = candidates.pop_front() {
            if !tried.insert(address.clone()) {
                continue;
            }
            let channel = match self.keeper.channel(&address, ExpectedPeer::AnyManager) {
                Ok(channel) => channel,
                Err(error) => {
                    last = Some(error.to_string());
                    continue;
                }
            };
            match tokio::time::timeout(RESPONSE_TIMEOUT, call(channel)).await {
                Ok(Ok(response)) => return Ok(response),
                // A manager that leaves is demoted first, which cuts its connection in the middle
                // of the call. It may repeat the call in its new role.
                Ok(Err(status)) if is_broken(&status) && repeats_left > 0 => {
                    repeats_left -= 1;
                    tried.remove(&address);
                    candidates.push_front(address);
                }
                Ok(Err(status)) if passes_over(&status) => {
                    let leader = status
                        .metadata()
                        .get(LEADER_METADATA)
                        .and_then(|leader| leader.to_str().ok());
                    leader
                        .into_iter()
                        .for_each(|leader| candidates.push_front(leader.to_owned()));
                    last = Some(said(&status));
                }
                Ok(Err(status)) => {
                    return Err(ManagerCallError::Rejected {
                        said: said(&status),
                        reason: RejectionReason::of(&status),
                    });
                }
                Err(_elapsed) => last = Some(format!("{address} did not respond in time")),
            }
        }
        Err(last.map_or(ManagerCallError::Nobody, ManagerCallError::NoResponse))
    }
}

/// Returns true if an established connection broke.
fn is_broken(status: &Status) -> bool {
    std::error::Error::source(status).is_some() && DialError::behind(status).is_none()
}

/// Returns true if another manager may be able to respond.
fn passes_over(status: &Status) -> bool {
    // The list may contain a node that runs no manager, because it is only being promoted or was
    // demoted.
    matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown
    ) || status.metadata().contains_key(NO_MANAGER_METADATA)
}

/// Returns the message for the user, including the cause of a failed connection.
pub(crate) fn said(status: &Status) -> String {
    match DialError::behind(status) {
        Some(error) => match std::error::Error::source(error) {
            Some(cause) => format!("{error} ({cause})"),
            None => error.to_string(),
        },
        None => status.message().to_owned(),
    }
}
