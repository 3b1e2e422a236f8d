//! Receives the Raft messages of other managers from any transport: decodes and checks them, passes
//! them to openraft, and returns the responses. Called by the gRPC service and by the simulation.
//!
//! Deliberately absent: who may send at all. The certificate of the connection decides that before
//! a message gets here.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use muster_ca::PeerIdentity;
use openraft::{ServerState, Snapshot, error::RaftError};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;

use crate::consensus::peer_authorization::OutdatedManager;
use crate::{
    consensus::{
        LEASE, Raft, SnapshotMeta,
        last_contact::LastContact,
        leadership::QuorumContact,
        peer_authorization::PeerAuthorization,
        wire::{
            self, Append, Appended, Ballot, Candidacy, Envelope, HandOver, MessageError, Offer,
            PreVoteResponse, Reply, VoteGiven, WireError,
        },
    },
    platform::{tasks, transport::Call},
    storage::{
        disk_space::DiskSpace,
        snapshots::{IncomingSnapshot, Snapshots},
    },
};
use muster_core::formats::LOG_FORMAT;

/// The term whose leader has requested that this manager take over. Zero if none has.
pub(crate) type Invited = Arc<AtomicU64>;

#[derive(Clone)]
pub struct Inbox {
    pub peers: PeerAuthorization,
    pub(crate) raft: Raft,
    pub snapshots: Arc<Snapshots>,
    pub(crate) contact: LastContact,
    pub(crate) quorum_contact: QuorumContact,
    pub(crate) invited: Invited,
    pub(crate) disk_space: DiskSpace,
    pub(crate) installing: SnapshotInstalls,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Inbox")
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// Reasons for not responding to a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InboxError {
    #[error(transparent)]
    Unreadable(#[from] WireError),
    #[error(transparent)]
    Rejected(#[from] MessageError),
    #[error("the manager that requests this one to take over is not its leader")]
    NotLeader,
    #[error(transparent)]
    OutdatedManager(OutdatedManager),
    #[error("this manager has stopped")]
    Stopped,
    #[error("the disk of this manager is nearly full")]
    DiskFull,
    #[error("the snapshot did not arrive whole: {0}")]
    Damaged(String),
    #[error("the snapshot could not be written: {0}")]
    Disk(String),
}

impl Inbox {
    /// Handles one message. `sender` is the sender's identity if the connection has proved it.
    pub async fn take(
        &self,
        call: Call,
        message: &[u8],
        sender: Option<PeerIdentity>,
    ) -> Result<Vec<u8>, InboxError> {
        match call {
            Call::Append => match self.judge(wire::decode_append(message)?, sender) {
                Ok(Envelope { body, .. }) => self.append(body).await,
                Err(rejection) => rejected(rejection),
            },
            Call::Vote => match self.open::<Ballot>(message, sender)? {
                Ok(Envelope {
                    body:
                        Ballot {
                            why: Candidacy::PreVote,
                            ..
                        },
                    ..
                }) => given(self.pre_vote()),
                Ok(Envelope { body, .. }) => given(self.vote(body).await?),
                Err(rejection) => rejected(rejection),
            },
            Call::Elect => match self.open::<HandOver>(message, sender)? {
                Ok(Envelope { from, body, .. }) => given(self.take_over(from, body).await?),
                Err(rejection) => rejected(rejection),
            },
        }
    }

    /// Accepts an offered snapshot. Its chunks go into the returned [`SnapshotReceiver`].
    pub fn receive_snapshot(
        &self,
        offer: &[u8],
        sender: Option<PeerIdentity>,
    ) -> Result<SnapshotReceiver, InboxError> {
        let Envelope { body, .. } = self.open::<Offer>(offer, sender)??;
        self.contact.led(*body.vote.leader_id());
        if self.disk_space.is_full() || self.snapshots.require_space(body.bytes).is_err() {
            return Err(InboxError::DiskFull);
        }
        Ok(SnapshotReceiver {
            inbox: self.clone(),
            offer: body,
            file: self.snapshots.receive(),
        })
    }

    fn open<T: DeserializeOwned>(
        &self,
        message: &[u8],
        sender: Option<PeerIdentity>,
    ) -> Result<Result<Envelope<T>, MessageError>, WireError> {
        Ok(self.judge(wire::decode(message)?, sender))
    }

    fn judge<T>(
        &self,
        envelope: Envelope<T>,
        sender: Option<PeerIdentity>,
    ) -> Result<Envelope<T>, MessageError> {
        self.peers
            .check(&envelope, sender, &self.raft.metrics().borrow())?;
        Ok(envelope)
    }

    /// Appends entries. Without disk space, this manager still follows the leader but writes only
    /// removals, and returns [`Reply::DiskFull`]. Openraft's own response would be a success, because it
    /// cannot distinguish an append whose entries were removed from one that had none.
    async fn append(&self, mut append: Append) -> Result<Vec<u8>, InboxError> {
        // Recorded here and not by openraft, which may be waiting for the disk.
        self.contact.led(*append.vote.leader_id());
        self.contact.record_append(*append.vote.leader_id());
        let term = self.raft.metrics().borrow().current_term;
        if append.vote.leader_id().term >= term {
            self.contact.record_leader();
        }
        let drops_entries =
            !append.entries.is_empty() && !self.disk_space.admits_entries(&append.entries);
        if drops_entries {
            append.entries.clear();
        }
        match from_raft(self.raft.append_entries(append).await)? {
            Appended::Success | Appended::PartialSuccess(_) if drops_entries => {
                Ok(wire::encode(&Reply::<()>::DiskFull)?)
            }
            response => given(response),
        }
    }

    /// Handles a pre-vote. A leader that others follow does not miss a leader, and neither does a
    /// member that has had contact with one within [`LEASE`], or longer during a slowdown.
    fn pre_vote(&self) -> PreVoteResponse {
        let lease = self.contact.slowdown().stretch(LEASE);
        let misses_leader =
            !self.quorum_contact.is_fresh(lease) && self.contact.leader().elapsed() > lease;
        PreVoteResponse {
            misses_leader,
            log_format: Some(LOG_FORMAT),
        }
    }

    /// Handles a vote request. Openraft rejects every candidate during the leader lease. If the
    /// leader itself has handed over, openraft first learns the candidate's term from an empty
    /// snapshot, as it would from an earlier message of the candidate.
    async fn vote(&self, ballot: Ballot) -> Result<VoteGiven, InboxError> {
        let Ballot { vote_request, why } = ballot;
        let (term, stands) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            (now.current_term, now.vote.committed)
        };
        match why {
            Candidacy::HandedOver { term: handed }
                if stands && handed == term && vote_request.vote.leader_id().term > term =>
            {
                let nothing = Snapshot {
                    meta: SnapshotMeta::default(),
                    snapshot: Box::new(self.snapshots.begin_receiving()),
                };
                let result = self
                    .raft
                    .install_full_snapshot(vote_request.vote, nothing)
                    .await;
                result.map_err(|_fatal| InboxError::Stopped)?;
            }
            Candidacy::HandedOver { .. } | Candidacy::Silence | Candidacy::PreVote => {}
        }
        let given = from_raft(self.raft.vote(vote_request).await)?;
        if given.vote_granted {
            // Gives the candidate time to begin its leadership.
            self.contact.record_leader();
        }
        Ok(given)
    }

    /// Stands for election at the leader's request. Only the leader of this manager's own term may
    /// request it, because an election briefly interrupts every manager.
    async fn take_over(&self, from: u64, request: HandOver) -> Result<(), InboxError> {
        let led = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            now.current_term == request.term
                && now.current_leader == Some(from)
                && now.state == ServerState::Follower
        };
        if !led {
            return Err(InboxError::NotLeader);
        }
        if let Some(manager) = self.peers.outdated_manager(from) {
            return Err(InboxError::OutdatedManager(manager));
        }
        if self.disk_space.is_full() {
            return Err(InboxError::DiskFull);
        }
        self.invited.store(request.term, Ordering::Relaxed);
        self.contact.record_leader();
        self.raft
            .trigger()
            .elect()
            .await
            .map_err(|_fatal| InboxError::Stopped)
    }
}

fn given<A: Serialize>(response: A) -> Result<Vec<u8>, InboxError> {
    Ok(wire::encode(&Reply::Given(response))?)
}

fn rejected(rejection: MessageError) -> Result<Vec<u8>, InboxError> {
    tracing::debug!(%rejection, "a message from another manager was rejected");
    Ok(wire::encode(&Reply::<()>::Rejected(rejection))?)
}

fn from_raft<A>(given: Result<A, RaftError<u64>>) -> Result<A, InboxError> {
    match given {
        Ok(given) => Ok(given),
        Err(RaftError::Fatal(_)) => Err(InboxError::Stopped),
        Err(RaftError::APIError(never)) => match never {},
    }
}

/// An incoming snapshot. Leaves nothing behind if it is dropped before [`SnapshotReceiver::finish`].
#[derive(Debug)]
pub struct SnapshotReceiver {
    inbox: Inbox,
    offer: Offer,
    file: IncomingSnapshot,
}

impl SnapshotReceiver {
    pub async fn write(&mut self, chunk: Vec<u8>) -> Result<(), InboxError> {
        self.file
            .write(chunk)
            .await
            .map_err(|why| InboxError::Disk(why.to_string()))
    }

    /// Installs the snapshot if it is newer than what this manager has. Must be called after all
    /// chunks are written. An installation that has begun runs to completion even if no caller waits
    /// for the response any longer, because a sender gives up whenever the leader changes.
    pub async fn finish(self) -> Result<Vec<u8>, InboxError> {
        let installing = self.inbox.installing.tasks.clone();
        let installed = installing.spawn(tasks::inherit(self.install()));
        installed.await.unwrap_or(Err(InboxError::Stopped))
    }

    async fn install(mut self) -> Result<Vec<u8>, InboxError> {
        let Inbox {
            snapshots,
            raft,
            installing,
            ..
        } = &self.inbox;
        // Only the newest two of the kept snapshots stay, and the one being installed must be among
        // them. So there is one installation at a time.
        let _alone = installing.one.lock().await;
        let file = self.file.file();
        let offered = self.offer.meta.clone();
        let kept = snapshots
            .run(move |snapshots| snapshots.keep(&file, &offered))
            .await;
        let file = kept.map_err(|why| match why.kind() {
            io::ErrorKind::InvalidData => InboxError::Damaged(why.to_string()),
            io::ErrorKind::StorageFull => InboxError::DiskFull,
            _ => InboxError::Disk(why.to_string()),
        })?;
        let Offer { vote, meta, .. } = self.offer.clone();
        let installed = raft
            .install_full_snapshot(
                vote,
                Snapshot {
                    meta,
                    snapshot: Box::new(file),
                },
            )
            .await;
        let forgotten = snapshots.run(|snapshots| {
            snapshots.forget_kept();
            Ok(())
        });
        forgotten
            .await
            .map_err(|why| InboxError::Disk(why.to_string()))?;
        given(installed.map_err(|_fatal| InboxError::Stopped)?)
    }
}

/// Installations in progress, one at a time.
#[derive(Clone, Debug, Default)]
pub(crate) struct SnapshotInstalls {
    one: Arc<Mutex<()>>,
    tasks: TaskTracker,
}

impl SnapshotInstalls {
    /// Waits for the installations that have begun. Must be called after Raft has stopped.
    pub(crate) async fn close(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}
