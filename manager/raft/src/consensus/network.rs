//! Openraft's side of the [`Transport`]: encodes openraft's requests, has openraft split those that
//! are too large, and translates errors into openraft's terms. There is one [`Link`] for each other
//! member.

use std::{
    future::Future,
    iter,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use openraft::{
    error::{
        Fatal, NetworkError, PayloadTooLarge, RPCError, RaftError, ReplicationClosed,
        StreamingError, Unreachable,
    },
    network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory},
};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::{
    consensus::{
        HEARTBEAT, LogId, Peer, TypeConfig, Vote,
        inbox::Invited,
        last_contact::LastContact,
        peer_authorization::PeerAuthorization,
        wire::{
            self, Append, Appended, Ballot, Candidacy, Offer, RaftVoteRequest, Reply,
            SnapshotTaken, VoteGiven, WireError,
        },
    },
    platform::{
        slowdown::FACTOR_MAX,
        tasks,
        transport::{Call, Target, Transport, TransportError},
    },
    storage::snapshots::Snapshots,
};

/// Raft id of a node that is not a member. No member ever has it.
pub(crate) const NOBODY: u64 = 0;

type RpcError = RPCError<u64, Peer, RaftError<u64>>;

/// Delay between two attempts to reach an unreachable member. As long as a heartbeat interval so
/// that a member that is back is reached by its leader before it calls an election.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum time to wait for the response to a heartbeat that is sent alongside a longer message. The
/// next heartbeat may get through sooner.
const BEAT_MAX: Duration = Duration::from_millis(500);
/// A member that acknowledges heartbeats again after a silence of this length was cut off. Longer than
/// the loss of two heartbeats in a row.
const CUT_AFTER: Duration = Duration::from_millis(1_200);

/// Maximum time for the response to a heartbeat that measures the round trip. No timeout is lengthened further.
const PROBE_MAX: Duration = HEARTBEAT.saturating_mul(2 * FACTOR_MAX);

/// Reasons for stopping the heartbeats alongside a longer message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HeartbeatOutcome {
    /// The member follows another leader.
    Outvoted(Vote),
    /// The member was cut off for a while and is back.
    Back,
}

#[derive(Clone, Debug)]
pub(crate) struct Network {
    pub(crate) peers: PeerAuthorization,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) contact: LastContact,
    pub(crate) invited: Invited,
}

#[derive(Debug)]
pub(crate) struct Link {
    network: Network,
    target: Target,
    load: Option<InFlightAppend>,
    /// Start of the last load that failed. The next load from there may take as long as it needs.
    failed_at: Option<(Vote, Option<LogId>)>,
    /// Openraft has given up on the last heartbeat.
    is_overdue: bool,
    probe: Option<AbortOnDropHandle<()>>,
}

/// Entries in transit. Openraft waits one heartbeat interval for a response, gives up, and sends the
/// same entries again. With a slow connection or a slow disk at the other end, that would go on for
/// ever. So a load continues once it has begun, and its response serves a later attempt of openraft.
#[derive(Debug)]
struct InFlightAppend {
    vote: Vote,
    prev: Option<LogId>,
    last: LogId,
    state: AppendState,
}

#[derive(Debug)]
enum AppendState {
    InFlight(AbortOnDropHandle<Result<Appended, TransportError>>),
    /// The member has the entries, but openraft does not know yet.
    Delivered,
}

impl InFlightAppend {
    /// Returns whether this load carries the entries of the request, or the first of them.
    fn begins(&self, request: &Append) -> bool {
        let last = request.entries.last().map(|entry| entry.log_id);
        self.vote == request.vote && self.prev == request.prev_log_id && Some(self.last) <= last
    }
}

impl Link {
    /// Sends an append without entries. If openraft has given up on the previous one, a copy continues in the
    /// background. Otherwise a member that is always too slow would look dead, and no timeout would grow.
    async fn heartbeat(&mut self, request: Append) -> Result<Appended, TransportError> {
        let was_overdue = std::mem::replace(&mut self.is_overdue, true);
        if was_overdue && (self.probe.as_ref()).is_none_or(AbortOnDropHandle::is_finished) {
            let network = self.network.clone();
            let target = self.target.clone();
            let vote = request.vote;
            let probe = async move {
                // `append` records the response.
                let _ = timeout(PROBE_MAX, network.append(&target, empty_append(vote))).await;
            };
            self.probe = Some(AbortOnDropHandle::new(tokio::spawn(tasks::inherit(probe))));
        }
        let response = self.network.append(&self.target, request).await;
        self.is_overdue = false;
        response
    }

    async fn carry(&mut self, request: Append, last: LogId) -> Result<Appended, TransportError> {
        let vote = request.vote;
        let prev = request.prev_log_id;
        let leader_commit = request.leader_commit;
        self.load.take_if(|load| !load.begins(&request));
        let is_of_before = self.load.is_some();
        let outlasts_cut = self.failed_at == Some((vote, prev));
        let network = self.network.clone();
        let target = self.target.clone();
        let load = self.load.get_or_insert_with(|| {
            let sending =
                async move { network.append_beating(&target, request, outlasts_cut).await };
            let sending = tokio::spawn(tasks::inherit(sending));
            InFlightAppend {
                vote,
                prev,
                last,
                state: AppendState::InFlight(AbortOnDropHandle::new(sending)),
            }
        });
        let carried = load.last;
        if let AppendState::InFlight(sending) = &mut load.state {
            match sending
                .await
                .unwrap_or_else(|why| Err(TransportError::Broken(why.to_string())))
            {
                Ok(Appended::Success) => load.state = AppendState::Delivered,
                other => {
                    self.load = None;
                    self.failed_at = other.is_err().then_some((vote, prev));
                    return other;
                }
            }
        }
        if is_of_before {
            // Openraft takes the response for one to its latest message and counts time from there.
            // So the member has to confirm again that it follows.
            let again = Append {
                vote,
                prev_log_id: Some(carried),
                entries: Vec::new(),
                leader_commit,
            };
            let response = self.heartbeat(again).await?;
            if response != Appended::Success {
                self.load = None;
                return Ok(response);
            }
        }
        self.load = None;
        Ok(so_far(carried, last))
    }
}

fn empty_append(vote: Vote) -> Append {
    Append {
        vote,
        prev_log_id: None,
        entries: Vec::new(),
        leader_commit: None,
    }
}

/// Responds to a request with entries up to `last`, of which the member has those up to `carried`.
fn so_far(carried: LogId, last: LogId) -> Appended {
    if carried == last {
        Appended::Success
    } else {
        Appended::PartialSuccess(Some(carried))
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Link;

    async fn new_client(&mut self, target: u64, peer: &Peer) -> Link {
        Link {
            network: self.clone(),
            target: Target {
                raft_id: target,
                peer: peer.clone(),
            },
            load: None,
            failed_at: None,
            is_overdue: false,
            probe: None,
        }
    }
}

impl Network {
    /// Sends an append, and records the member as a follower if its response shows that it follows.
    async fn append(&self, target: &Target, request: Append) -> Result<Appended, TransportError> {
        let leader_id = *request.vote.leader_id();
        let sent = Instant::now();
        let has_entries = !request.entries.is_empty();
        let message = wire::encode_append(&self.peers.seal(target.raft_id, request))?;
        let response = self.deliver(target, Call::Append, message).await;
        match &response {
            Ok(Appended::Success | Appended::PartialSuccess(_) | Appended::Conflict)
            | Err(TransportError::DiskFull) => {
                self.contact.follows(target.raft_id, leader_id, sent);
                // A member with a full disk still accepts heartbeats.
                if has_entries {
                    self.contact
                        .set_disk_full(target.raft_id, response.is_err());
                } else {
                    self.contact.slowdown().record_round_trip(sent.elapsed());
                }
            }
            Ok(Appended::HigherVote(_))
            | Err(
                TransportError::Unreachable(_)
                | TransportError::OtherAuthority(_)
                | TransportError::OutOfDate(_)
                | TransportError::Broken(_)
                | TransportError::Rejected(_),
            ) => {}
        }
        response
    }

    /// Like [`Network::append`], with heartbeats alongside. On a connection that the entries fill,
    /// the heartbeats may be so late that the connection looks cut. With `outlasts_cut`, the append
    /// continues nevertheless.
    async fn append_beating(
        &self,
        target: &Target,
        request: Append,
        outlasts_cut: bool,
    ) -> Result<Appended, TransportError> {
        let vote = request.vote;
        tokio::select! {
            biased;
            response = self.append(target, request) => response,
            higher = self.until_outvoted(target, vote), if outlasts_cut => Ok(Appended::HigherVote(higher)),
            beaten = self.beat(target, vote), if !outlasts_cut => match beaten {
                HeartbeatOutcome::Outvoted(higher) => Ok(Appended::HigherVote(higher)),
                // TCP would wait for seconds before it continues.
                HeartbeatOutcome::Back => Err(TransportError::Broken("the connection was cut meanwhile".to_owned())),
            },
        }
    }

    /// Sends heartbeats until the member follows another leader. A cut does not stop them.
    async fn until_outvoted(&self, target: &Target, vote: Vote) -> Vote {
        loop {
            match self.beat(target, vote).await {
                HeartbeatOutcome::Outvoted(higher) => return higher,
                HeartbeatOutcome::Back => {}
            }
        }
    }

    /// Sends heartbeats alongside a snapshot or entries. Openraft sends nothing else to a member
    /// while these are in transit, not even heartbeats. The member would then miss its leader and
    /// stand for election. The more it lags behind, the longer the transfer and the sooner this
    /// would happen.
    async fn beat(&self, target: &Target, vote: Vote) -> HeartbeatOutcome {
        let mut responded = Instant::now();
        let mut beats = interval_at(responded + HEARTBEAT, HEARTBEAT);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            beats.tick().await;
            let slowdown = self.contact.slowdown();
            let beat = self.append(target, empty_append(vote));
            match timeout(slowdown.stretch(BEAT_MAX), beat).await {
                Ok(Ok(Appended::HigherVote(higher))) => return HeartbeatOutcome::Outvoted(higher),
                Ok(Ok(Appended::Success | Appended::PartialSuccess(_) | Appended::Conflict)) => {
                    if responded.elapsed() > slowdown.stretch(CUT_AFTER) {
                        return HeartbeatOutcome::Back;
                    }
                    responded = Instant::now();
                }
                // The message in transit will show whether the member is reachable.
                Ok(Err(_)) | Err(_) => {}
            }
        }
    }

    pub(crate) async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        target: &Target,
        call: Call,
        body: Q,
    ) -> Result<A, TransportError> {
        let message = wire::encode(&self.peers.seal(target.raft_id, body))?;
        self.deliver(target, call, message).await
    }

    /// Sends the cluster's incarnation to a node that is not a member. A manager of an
    /// earlier incarnation stops. Any other node does not know this call. The response is ignored,
    /// because it may come from a worker, and a worker cannot dismiss a manager.
    pub(crate) async fn announce_incarnation(&self, peer: Peer) {
        let vote_request = RaftVoteRequest {
            vote: Vote::default(),
            last_log_id: None,
        };
        let ballot = Ballot {
            vote_request,
            why: Candidacy::PreVote,
        };
        let target = Target {
            raft_id: NOBODY,
            peer,
        };
        let sending = async {
            let message = wire::encode(&self.peers.seal(NOBODY, ballot))?;
            self.transport.call(&target, Call::Vote, message).await
        };
        if let Err(why) = sending.await {
            tracing::trace!(%target, %why, "could not notify a node of this incarnation");
        }
    }

    async fn deliver<A: DeserializeOwned>(
        &self,
        target: &Target,
        call: Call,
        message: Vec<u8>,
    ) -> Result<A, TransportError> {
        let response = self.transport.call(target, call, message).await?;
        self.open(target, &response)
    }

    fn open<A: DeserializeOwned>(
        &self,
        target: &Target,
        response: &[u8],
    ) -> Result<A, TransportError> {
        match wire::decode(response)? {
            Reply::Given(response) => {
                self.contact.responded(target.raft_id);
                Ok(response)
            }
            Reply::DiskFull => {
                self.contact.responded(target.raft_id);
                Err(TransportError::DiskFull)
            }
            Reply::Rejected(why) => {
                self.peers.rejected(why);
                Err(TransportError::Rejected(why.to_string()))
            }
        }
    }

    /// Returns the reason for which this manager stands for election in the term of the request.
    fn candidacy(&self, vote_request: &RaftVoteRequest) -> Candidacy {
        let handed = self.invited.load(Ordering::Relaxed);
        if handed != 0 && vote_request.vote.leader_id().term == handed + 1 {
            Candidacy::HandedOver { term: handed }
        } else {
            Candidacy::Silence
        }
    }
}

impl From<WireError> for TransportError {
    fn from(why: WireError) -> Self {
        TransportError::Rejected(why.to_string())
    }
}

/// Converts an error into openraft's `Unreachable`, which makes openraft back off before it tries
/// again. Other errors do not.
fn unreachable(why: &TransportError) -> Unreachable {
    Unreachable::new(why)
}

fn rpc_error(why: &TransportError) -> RpcError {
    match why {
        TransportError::Unreachable(_)
        | TransportError::OtherAuthority(_)
        | TransportError::OutOfDate(_)
        | TransportError::Rejected(_)
        | TransportError::DiskFull => unreachable(why).into(),
        TransportError::Broken(_) => NetworkError::new(why).into(),
    }
}

impl RaftNetwork<TypeConfig> for Link {
    async fn append_entries(
        &mut self,
        request: Append,
        _option: RPCOption,
    ) -> Result<Appended, RpcError> {
        let fitting = wire::fitting(&request);
        if fitting < request.entries.len() {
            return Err(PayloadTooLarge::new_entries_hint(fitting as u64).into());
        }
        let last = request.entries.last().map(|entry| entry.log_id);
        let response = match last {
            Some(last) => self.carry(request, last).await,
            None => self.heartbeat(request).await,
        };
        response.map_err(|why| rpc_error(&why))
    }

    async fn vote(
        &mut self,
        request: RaftVoteRequest,
        _option: RPCOption,
    ) -> Result<VoteGiven, RpcError> {
        let ballot = Ballot {
            why: self.network.candidacy(&request),
            vote_request: request,
        };
        self.network
            .call(&self.target, Call::Vote, ballot)
            .await
            .map_err(|why| rpc_error(&why))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: openraft::Snapshot<TypeConfig>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotTaken, StreamingError<TypeConfig, Fatal<u64>>> {
        let send = async {
            let snapshots = &self.network.snapshots;
            let file = snapshot.snapshot.clone();
            // An unreadable snapshot reports its error when its chunks are read.
            let bytes = snapshots
                .run(move |snapshots| snapshots.bytes(&file))
                .await
                .unwrap_or(0);
            let offer = Offer {
                vote,
                meta: snapshot.meta,
                bytes,
            };
            let offer = wire::encode(&self.network.peers.seal(self.target.raft_id, offer))?;
            let chunks = self.network.snapshots.chunks(&snapshot.snapshot);
            let response = self
                .network
                .transport
                .snapshot(&self.target, offer, chunks)
                .await?;
            self.network.open(&self.target, &response)
        };
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            // The response to a snapshot would contain this vote, too.
            higher = self.network.until_outvoted(&self.target, vote) => Ok(SnapshotTaken { vote: higher }),
            sent = send => sent.map_err(|why| StreamingError::Unreachable(unreachable(&why))),
        }
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(iter::repeat(RETRY_DELAY))
    }
}

#[cfg(test)]
mod tests;
