//! Receives the Raft messages of other managers from any transport: decodes and checks them, passes
//! them to openraft, and returns the answers. Called by the gRPC service and by the simulation.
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

use openraft::{ServerState, Snapshot, error::RaftError};
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::Mutex;
use tokio_util::task::TaskTracker;

use crate::{
    ca::PeerIdentity,
    platform::tasks,
    raft::{
        LEASE, Raft, SnapshotMeta,
        last_contact::LastContact,
        leadership::QuorumContact,
        peer_authorization::PeerAuthorization,
        transport::Call,
        wire::{
            self, Append, Appended, Ballot, Candidacy, Envelope, HandOver, MessageError, Offer,
            PreVoteAnswer, Reply, VoteGiven, WireError,
        },
    },
    storage::{
        disk_space::DiskSpace,
        snapshots::{Incoming, Snapshots},
    },
};

/// The term whose leader has asked this manager to take over. Zero if none has.
pub(crate) type Invited = Arc<AtomicU64>;

#[derive(Clone)]
pub struct Inbox {
    pub(crate) peers: PeerAuthorization,
    pub(crate) raft: Raft,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) contact: LastContact,
    pub(crate) quorum_contact: QuorumContact,
    pub(crate) invited: Invited,
    pub(crate) disk_space: DiskSpace,
    pub(crate) installing: Installing,
}

impl std::fmt::Debug for Inbox {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Inbox")
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

/// Reasons for not answering a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InboxError {
    #[error(transparent)]
    Unreadable(#[from] WireError),
    #[error(transparent)]
    Refused(#[from] MessageError),
    #[error("the manager that asks this one to take over is not its leader")]
    NotLeader,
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
    /// Answers one message. `sender` is the sender's identity if the connection has proved it.
    pub async fn take(
        &self,
        call: Call,
        message: &[u8],
        sender: Option<PeerIdentity>,
    ) -> Result<Vec<u8>, InboxError> {
        match call {
            Call::Append => match self.judge(wire::decode_append(message)?, sender) {
                Ok(Envelope { body, .. }) => self.append(body).await,
                Err(refusal) => refused(refusal),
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
                Err(refusal) => refused(refusal),
            },
            Call::Elect => match self.open::<HandOver>(message, sender)? {
                Ok(Envelope { from, body, .. }) => given(self.take_over(from, body).await?),
                Err(refusal) => refused(refusal),
            },
        }
    }

    /// Accepts an offered snapshot. Its chunks go into the returned [`Receiving`].
    pub fn receive_snapshot(
        &self,
        offer: &[u8],
        sender: Option<PeerIdentity>,
    ) -> Result<Receiving, InboxError> {
        let Envelope { body, .. } = self.open::<Offer>(offer, sender)??;
        self.contact.led(*body.vote.leader_id());
        if self.disk_space.is_full() || self.snapshots.require_space(body.bytes).is_err() {
            return Err(InboxError::DiskFull);
        }
        Ok(Receiving {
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

    /// Appends entries. Without disk space, this manager still follows the leader but writes
    /// nothing, and answers [`Reply::DiskFull`]. Openraft's own answer would be a success, because it
    /// cannot tell an append whose entries were removed from one that had none.
    async fn append(&self, mut append: Append) -> Result<Vec<u8>, InboxError> {
        // Recorded here and not by openraft, which may be waiting for the disk.
        self.contact.led(*append.vote.leader_id());
        let term = self.raft.metrics().borrow().current_term;
        if append.vote.leader_id().term >= term {
            self.contact.heard_leader();
        }
        let drops_entries = !append.entries.is_empty() && self.disk_space.is_full();
        if drops_entries {
            append.entries.clear();
        }
        match answer(self.raft.append_entries(append).await)? {
            Appended::Success | Appended::PartialSuccess(_) if drops_entries => {
                Ok(wire::encode(&Reply::<()>::DiskFull)?)
            }
            answer => given(answer),
        }
    }

    /// Answers a pre-vote. A leader that others follow does not miss a leader, and neither does a
    /// member that has heard from one within [`LEASE`].
    fn pre_vote(&self) -> PreVoteAnswer {
        let misses_leader =
            !self.quorum_contact.is_fresh(LEASE) && self.contact.leader().elapsed() > LEASE;
        PreVoteAnswer { misses_leader }
    }

    /// Answers a vote request. Openraft refuses every candidate during the leader lease. If the
    /// leader itself has handed over, openraft first learns the candidate's term from an empty
    /// snapshot, as it would from an earlier message of the candidate.
    async fn vote(&self, ballot: Ballot) -> Result<VoteGiven, InboxError> {
        let Ballot { asked, why } = ballot;
        let (term, stands) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            (now.current_term, now.vote.committed)
        };
        match why {
            Candidacy::HandedOver { term: handed }
                if stands && handed == term && asked.vote.leader_id().term > term =>
            {
                let nothing = Snapshot {
                    meta: SnapshotMeta::default(),
                    snapshot: Box::new(self.snapshots.begin_receiving()),
                };
                let told = self.raft.install_full_snapshot(asked.vote, nothing).await;
                told.map_err(|_fatal| InboxError::Stopped)?;
            }
            Candidacy::HandedOver { .. } | Candidacy::Silence | Candidacy::PreVote => {}
        }
        let given = answer(self.raft.vote(asked).await)?;
        if given.vote_granted {
            // Gives the candidate time to begin its leadership.
            self.contact.heard_leader();
        }
        Ok(given)
    }

    /// Stands for election at the leader's request. Only the leader of this manager's own term may
    /// ask, because an election briefly interrupts every manager.
    async fn take_over(&self, from: u64, asked: HandOver) -> Result<(), InboxError> {
        let led = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            now.current_term == asked.term
                && now.current_leader == Some(from)
                && now.state == ServerState::Follower
        };
        if !led {
            return Err(InboxError::NotLeader);
        }
        if self.disk_space.is_full() {
            return Err(InboxError::DiskFull);
        }
        self.invited.store(asked.term, Ordering::Relaxed);
        self.contact.heard_leader();
        self.raft
            .trigger()
            .elect()
            .await
            .map_err(|_fatal| InboxError::Stopped)
    }
}

fn given<A: Serialize>(answer: A) -> Result<Vec<u8>, InboxError> {
    Ok(wire::encode(&Reply::Given(answer))?)
}

fn refused(refusal: MessageError) -> Result<Vec<u8>, InboxError> {
    tracing::debug!(%refusal, "a message from another manager was refused");
    Ok(wire::encode(&Reply::<()>::Refused(refusal))?)
}

fn answer<A>(given: Result<A, RaftError<u64>>) -> Result<A, InboxError> {
    match given {
        Ok(given) => Ok(given),
        Err(RaftError::Fatal(_)) => Err(InboxError::Stopped),
        Err(RaftError::APIError(never)) => match never {},
    }
}

/// An incoming snapshot. Leaves nothing behind if it is dropped before [`Receiving::finish`].
#[derive(Debug)]
pub struct Receiving {
    inbox: Inbox,
    offer: Offer,
    file: Incoming,
}

impl Receiving {
    pub async fn write(&mut self, chunk: Vec<u8>) -> Result<(), InboxError> {
        self.file
            .write(chunk)
            .await
            .map_err(|why| InboxError::Disk(why.to_string()))
    }

    /// Installs the snapshot if it is newer than what this manager has. Must be called after all
    /// chunks are written. An installation that has begun runs to its end even if no caller waits
    /// for the answer any longer, because a sender gives up whenever the leader changes.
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
        let (file, offered) = (self.file.file(), self.offer.meta.clone());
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
pub(crate) struct Installing {
    one: Arc<Mutex<()>>,
    tasks: TaskTracker,
}

impl Installing {
    /// Waits for the installations that have begun. Must be called after Raft has ended.
    pub(crate) async fn close(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }
}
