//! Members of the managers' Raft group, and the steps that change them. Each step is safe by
//! itself, because openraft goes through a joint membership. The caller decides which step to take
//! when.
//!
//! Only the leader can take these steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use futures_util::{StreamExt, stream::FuturesUnordered};
use muster_proto::v1;
use muster_types::{election_timeout::ElectionTimeout, id::NodeId};
use openraft::{
    ChangeMembers, ServerState,
    error::{ClientWriteError, RaftError},
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    consensus::{
        Metrics, Peer, Raft, VOTE_MAX,
        network::Network,
        wire::{Ballot, Candidacy, HandOver, PreVoteResponse, RaftVoteRequest},
    },
    platform::transport::{Call, Target, TransportError},
};

/// A member that has responded within this time is reachable. Equals several heartbeats. A longer election
/// timeout adds [`Group::grace`].
pub const REACHABLE: Duration = Duration::from_millis(1_500);

/// A manager that has not responded within this time is away. A connection attempt takes at most
/// half of it.
const SILENT_AFTER: Duration = Duration::from_secs(1);

/// Interval between checks for new responses. A fraction of a heartbeat.
const RESPONSE_POLL: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub struct Members {
    raft: Raft,
    network: Network,
    /// [`REACHABLE`], scaled like the configured election timeout.
    reachable: Duration,
}

impl fmt::Debug for Members {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Members")
            .field("now", &self.now())
            .finish_non_exhaustive()
    }
}

/// The group as this manager knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    pub peers: BTreeMap<u64, Peer>,
    /// A change is not complete. No other change begins before it is.
    pub changing: bool,
    /// The last change is not known to be committed.
    pub uncommitted: bool,
    /// The future voters while two sets of voters decide together (joint consensus).
    pub joint: Option<BTreeSet<u64>>,
    /// Index up to which each member's log is known to match the leader's. Empty on a manager that
    /// does not lead.
    pub matched: BTreeMap<u64, u64>,
    /// Time since the last response of each member. Meaningful only on the leader.
    pub silence: BTreeMap<u64, Duration>,
    /// Time beyond [`REACHABLE`] for which a silent member is reachable. Zero with the default election timeout,
    /// unless managers are starved.
    pub grace: Duration,
    /// Index of the last entry in this manager's own log.
    pub last: u64,
    /// Index of the last entry that this manager has purged. A member that lacks it gets a snapshot.
    pub purged: Option<u64>,
}

impl Group {
    #[must_use]
    pub fn is_reachable(&self, raft_id: u64, leader: u64) -> bool {
        raft_id == leader
            || self
                .silence
                .get(&raft_id)
                .is_some_and(|silence| *silence < REACHABLE + self.grace)
    }

    /// Returns whether a member is reachable and lacks at most `lag_max` entries.
    #[must_use]
    pub fn is_current(&self, raft_id: u64, leader: u64, lag_max: u64) -> bool {
        self.is_reachable(raft_id, leader)
            && self
                .matched
                .get(&raft_id)
                .is_some_and(|matched| matched.saturating_add(lag_max) >= self.last)
    }
}

#[derive(Clone, Debug, thiserror::Error)]
pub enum MembersError {
    #[error("this manager does not lead")]
    NotLeader,
    #[error("another change of the managers is under way")]
    Changing,
    #[error("this manager has stopped")]
    Stopped,
    #[error("the chosen successor did not take over: {0}")]
    NotTaken(TransportError),
    #[error("the change of the managers was rejected: {0}")]
    Rejected(String),
}

#[derive(Debug)]
pub struct SilentVoters {
    /// The number of all voters, with this manager.
    pub voter_count: usize,
    pub peers: Vec<Peer>,
    /// The addresses among them that show a certificate of an unknown CA.
    pub foreign: Vec<String>,
    /// Those whose certificate has expired or is not valid yet by this host's clock.
    pub out_of_date: Vec<String>,
}

impl Members {
    pub(crate) fn new(raft: Raft, network: Network, election: ElectionTimeout) -> Self {
        let factor = election
            .duration()
            .div_duration_f64(ElectionTimeout::DEFAULT.duration());
        Self {
            raft,
            network,
            reachable: REACHABLE.mul_f64(factor),
        }
    }

    /// Returns this manager's own Raft id.
    #[must_use]
    pub fn me(&self) -> u64 {
        self.network.peers.raft_id
    }

    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.raft.metrics().borrow().state == ServerState::Leader
    }

    #[must_use]
    pub fn now(&self) -> Group {
        self.group(&self.raft.metrics().borrow())
    }

    /// Returns the members that rejected this leader's last entries for lack of disk space.
    #[must_use]
    pub fn full_disks(&self) -> BTreeSet<u64> {
        self.network.contact.full_disks()
    }

    /// Returns once `holds` accepts the group. Waits for ever if it never does.
    pub async fn until(&self, holds: impl Fn(&Group) -> bool) {
        let mut metrics = self.raft.metrics();
        while !holds(&self.group(&metrics.borrow_and_update())) {
            if metrics.changed().await.is_err() {
                // Raft has stopped, and the group with it.
                return std::future::pending().await;
            }
        }
    }

    /// Returns the group, in which only members that have responded since the call count as
    /// reachable. Heartbeats are sent all the time, so the call takes at most as long as it takes
    /// to miss a member ([`REACHABLE`]).
    pub async fn probe_group(&self) -> Group {
        let started = Instant::now();
        loop {
            let mut group = self.now();
            let waited = started.elapsed();
            let missed = |id: &u64| {
                group
                    .silence
                    .get(id)
                    .is_none_or(|silence| *silence > waited)
            };
            let due = group
                .voters
                .iter()
                .any(|id| group.is_reachable(*id, self.me()) && *id != self.me() && missed(id));
            if !due || waited >= REACHABLE + group.grace {
                group.silence.retain(|_, silence| *silence <= waited);
                return group;
            }
            sleep(RESPONSE_POLL).await;
        }
    }

    pub(crate) async fn led_by_another(&self) {
        let mut metrics = self.raft.metrics();
        // When Raft stops, this leader stops, too.
        let _ = metrics
            .wait_for(|now| now.current_leader.is_some_and(|leader| leader != now.id))
            .await;
    }

    fn group(&self, now: &Metrics) -> Group {
        let membership = now.membership_config.membership();
        let sets = membership.get_joint_config();
        let committed = now.last_applied >= *now.membership_config.log_id();
        let replication = now.replication.as_ref();
        Group {
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            peers: membership
                .nodes()
                .map(|(id, peer)| (*id, peer.clone()))
                .collect(),
            changing: sets.len() > 1 || !committed,
            uncommitted: !committed,
            joint: sets.last().filter(|_| sets.len() > 1).cloned(),
            silence: self.network.contact.responses(),
            grace: self
                .network
                .contact
                .slowdown()
                .stretch(REACHABLE)
                .max(self.reachable)
                - REACHABLE,
            matched: replication
                .map(|all| {
                    all.iter()
                        .map(|(id, matched)| (*id, matched.map_or(0, |last| last.index)))
                        .collect()
                })
                .unwrap_or_default(),
            last: now.last_log_index.unwrap_or(0),
            purged: now.purged.map(|last| last.index),
        }
    }

    /// Adds a learner, which receives all entries but does not vote. Returns once the change is
    /// committed.
    pub async fn add_learner(&self, raft_id: u64, peer: Peer) -> Result<(), MembersError> {
        self.change(ChangeMembers::AddNodes(BTreeMap::from([(raft_id, peer)])))
            .await
    }

    /// Changes the addresses of members.
    pub async fn readdress(&self, peers: BTreeMap<u64, Peer>) -> Result<(), MembersError> {
        self.change(ChangeMembers::SetNodes(peers)).await
    }

    /// Replaces the voters. A former voter outside the new set is no longer a member.
    pub async fn set_voters(&self, voters: BTreeSet<u64>) -> Result<(), MembersError> {
        self.change(ChangeMembers::ReplaceAllVoters(voters)).await
    }

    /// Removes a learner.
    pub async fn remove_learner(&self, raft_id: u64) -> Result<(), MembersError> {
        self.change(ChangeMembers::RemoveNodes(BTreeSet::from([raft_id])))
            .await
    }

    /// Requests that a voter stand for election immediately. The voter accepts if it knows of no newer
    /// leader, as is the case for a voter that is up to date. Returns when the voter has accepted,
    /// not when it leads.
    pub async fn hand_over(&self, raft_id: u64) -> Result<(), MembersError> {
        let (term, target) = {
            let metrics = self.raft.metrics();
            let now = metrics.borrow();
            let peer = now
                .membership_config
                .membership()
                .get_node(&raft_id)
                .cloned();
            if now.current_leader != Some(now.id) {
                return Err(MembersError::NotLeader);
            }
            let Some(peer) = peer else {
                return Err(MembersError::Rejected(format!(
                    "there is no manager {raft_id}"
                )));
            };
            (now.current_term, Target { raft_id, peer })
        };
        let word = self
            .network
            .call::<_, ()>(&target, Call::Elect, HandOver { term });
        word.await.map_err(MembersError::NotTaken)
    }

    /// Pre-vote: returns whether enough other voters to elect this manager have lost contact with a
    /// leader lately either. Without this question, a manager that was cut off alone would come
    /// back with a higher term and cut short the term of a leader that all others follow. A voter that
    /// rejects the question would also reject its vote, for example because this manager's
    /// certificate has expired.
    pub(crate) async fn would_elect(&self) -> bool {
        let sets = self
            .raft
            .metrics()
            .borrow()
            .membership_config
            .membership()
            .get_joint_config()
            .clone();
        let mut responses = self.pre_vote();
        let mut willing = BTreeSet::from([self.me()]);
        let is_enough = |willing: &BTreeSet<u64>| {
            sets.iter()
                .all(|set| set.intersection(willing).count() > set.len() / 2)
        };
        let counted = async {
            while !is_enough(&willing) {
                let Some((target, response)) = responses.next().await else {
                    return false;
                };
                if response.is_ok_and(|response| {
                    response.misses_leader && self.can_lead(&target, response)
                }) {
                    willing.insert(target.raft_id);
                }
            }
            true
        };
        let limit = self.network.contact.slowdown().stretch(VOTE_MAX);
        timeout(limit, counted).await.unwrap_or(false)
    }

    /// Returns whether the member that has sent this response reads the entries of this version.
    fn can_lead(&self, member: &Target, response: PreVoteResponse) -> bool {
        // The state still has the former version of a member that was upgraded while the cluster had no leader.
        if response.log_format.is_some() {
            return true;
        }
        let Some(outdated) = self.network.peers.outdated_manager(member.raft_id) else {
            return true;
        };
        tracing::warn!("{outdated}");
        false
    }

    /// Returns the other voters that do not respond to this manager.
    pub async fn silent(&self) -> SilentVoters {
        let mut out_of_date = Vec::new();
        let mut foreign = Vec::new();
        let group = self.now();
        let others = group.voters.iter().filter(|id| **id != self.me());
        let mut silent: BTreeMap<u64, Peer> = others
            .filter_map(|id| Some((*id, group.peers.get(id)?.clone())))
            .collect();
        let mut responses = self.pre_vote();
        let collecting = async {
            while let Some((target, response)) = responses.next().await {
                match response {
                    Ok(PreVoteResponse { .. })
                    | Err(TransportError::Rejected(_) | TransportError::DiskFull) => {
                        silent.remove(&target.raft_id);
                    }
                    Err(TransportError::OtherAuthority(_)) => foreign.push(target.peer.address),
                    Err(TransportError::OutOfDate(_)) => out_of_date.push(target.peer.address),
                    Err(TransportError::Unreachable(_) | TransportError::Broken(_)) => {}
                }
            }
        };
        // Managers that have not responded in time stay in the list.
        let limit = self.network.contact.slowdown().stretch(SILENT_AFTER);
        let _ = timeout(limit, collecting).await;
        SilentVoters {
            voter_count: group.voters.len(),
            peers: silent.into_values().collect(),
            foreign,
            out_of_date,
        }
    }

    /// Sends a pre-vote to each other voter: does it miss the leader, too?
    fn pre_vote(
        &self,
    ) -> FuturesUnordered<impl Future<Output = (Target, Result<PreVoteResponse, TransportError>)>>
    {
        let metrics = self.raft.metrics();
        let now = metrics.borrow();
        let membership = now.membership_config.membership();
        let vote_request = RaftVoteRequest {
            vote: now.vote,
            last_log_id: None,
        };
        let others = membership.voter_ids().filter(|id| *id != now.id);
        let targets = others.filter_map(|id| {
            Some(Target {
                raft_id: id,
                peer: membership.get_node(&id)?.clone(),
            })
        });
        let calls = targets.map(|target| {
            let network = self.network.clone();
            let ballot = Ballot {
                vote_request: vote_request.clone(),
                why: Candidacy::PreVote,
            };
            async move {
                let sent = Instant::now();
                let response = network.call(&target, Call::Vote, ballot).await;
                if response.is_ok() {
                    network.contact.slowdown().record_round_trip(sent.elapsed());
                }
                (target, response)
            }
        });
        calls.collect()
    }

    /// Allows connections to nodes that are neither members nor in `others` to close.
    pub fn keep_connections(&self, others: impl Iterator<Item = NodeId>) {
        let mut nodes: BTreeSet<_> = others.collect();
        let metrics = self.raft.metrics();
        nodes.extend(
            metrics
                .borrow()
                .membership_config
                .nodes()
                .map(|(_, peer)| peer.node_id),
        );
        self.network.transport.keep(&nodes);
    }

    /// See [`Network::announce_incarnation`].
    pub async fn announce_incarnation(&self, peer: Peer) {
        self.network.announce_incarnation(peer).await;
    }

    /// Sends a node the addresses of the managers.
    pub async fn send_manager_addresses(&self, peer: &Peer, addresses: v1::TellRequest) {
        if let Err(why) = self
            .network
            .transport
            .send_manager_addresses(peer, addresses)
            .await
        {
            tracing::trace!(%peer, %why, "could not send the managers' addresses to a node");
        }
    }

    /// Returns whether the daemon at the node's address has issued the challenge. `None` if no daemon of that node
    /// responds there, or one of version 0.3.
    pub async fn knows_challenge(&self, peer: &Peer, challenge: u64) -> Option<bool> {
        let request = v1::ProbeRequest {
            challenge,
            ..v1::ProbeRequest::default()
        };
        let response = self.network.transport.probe_daemon(peer, request).await;
        response.ok()?.knows_challenge
    }

    async fn change(&self, change: ChangeMembers<u64, Peer>) -> Result<(), MembersError> {
        match self.raft.change_membership(change, false).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(_)) => Err(MembersError::Stopped),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(MembersError::NotLeader)
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(why))) => {
                Err(match why {
                    openraft::error::ChangeMembershipError::InProgress(_) => MembersError::Changing,
                    why => MembersError::Rejected(why.to_string()),
                })
            }
        }
    }
}
