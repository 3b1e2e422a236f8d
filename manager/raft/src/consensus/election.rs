//! Election timer: a voter stands for election when it has had no contact with a leader for a while. The
//! timeout is drawn anew each time.
//!
//! It replaces openraft's own timer, which has two weaknesses. Openraft draws its timeout once per
//! process, so two candidates can split the votes again and again. It also counts from the time at
//! which a message was processed, so a slow local disk would look like a silent leader.
//!
//! The timeouts grow with the size of the cluster, or with the [slowdown](crate::platform::Slowdown) of its hosts.

use std::{ops::Range, sync::Arc, time::Duration};

use muster_types::election_timeout::ElectionTimeout;
use openraft::ServerState;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{
        LEASE, Metrics, Raft, last_contact::LastContact, leadership::election_range,
        members::Members, shared::SharedState,
    },
    platform::{Random, Slowdown},
    storage::disk_space::DiskSpace,
};

/// Timeout after an election without a winner. Long enough to write votes to a slow disk.
const RETRY_TIMEOUT: Range<Duration> = Duration::from_millis(200)..Duration::from_millis(700);
const _: () = assert!(LEASE.as_millis() < ElectionTimeout::DEFAULT.duration().as_millis());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ElectionRole {
    /// Leads already, or may not lead. Waits until that changes.
    None,
    /// The only voter: no other manager can lead.
    Alone,
    Voter,
}

/// Returns the factor for the timeouts. The leader of a large cluster stalls for longer, and a needless election
/// makes all its nodes connect again.
pub fn stretch(nodes: usize) -> u32 {
    match nodes {
        ..=300 => 1,
        301..=600 => 2,
        _ => 3,
    }
}

fn election_role(now: &Metrics) -> ElectionRole {
    let group = now.membership_config.membership();
    let voter = group.voter_ids().any(|id| id == now.id);
    match (voter, now.state) {
        (true, ServerState::Follower | ServerState::Candidate | ServerState::Learner) => {
            if group.voter_ids().count() == 1 {
                ElectionRole::Alone
            } else {
                ElectionRole::Voter
            }
        }
        (true, ServerState::Leader | ServerState::Shutdown) | (false, _) => ElectionRole::None,
    }
}

pub(crate) struct Service {
    pub(crate) raft: Raft,
    pub(crate) members: Members,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) contact: LastContact,
    pub(crate) disk_space: DiskSpace,
    pub(crate) timeout: ElectionTimeout,
    pub(crate) random: Arc<dyn Random>,
}

impl Service {
    pub(crate) async fn run(self, stop: CancellationToken) {
        self.raft.runtime_config().elect(false);
        tokio::select! {
            () = stop.cancelled() => {}
            // The code that runs the manager notices the exit of the Raft task.
            _stopped = self.watch() => {}
        }
    }

    async fn watch(&self) -> Option<()> {
        let mut metrics = self.raft.metrics();
        let mut since = Instant::now();
        let mut has_stood = false;
        loop {
            let role = election_role(&metrics.borrow_and_update());
            match role {
                ElectionRole::None => {
                    metrics
                        .wait_for(|now| election_role(now) != ElectionRole::None)
                        .await
                        .ok()?;
                    since = Instant::now();
                    has_stood = false;
                }
                ElectionRole::Alone => {
                    self.raft.trigger().elect().await.ok()?;
                    metrics
                        .wait_for(|now| election_role(now) != ElectionRole::Alone)
                        .await
                        .ok()?;
                }
                ElectionRole::Voter => {
                    let last_seen = self.contact.leader();
                    if last_seen > since {
                        since = last_seen;
                        has_stood = false;
                    }
                    sleep_until(since + self.random.duration(self.range(has_stood))).await;
                    // The slowdown may have grown meanwhile.
                    let has_waited = since.elapsed() >= self.range(has_stood).start;
                    if !self.disk_space.can_lead() {
                        // Without disk space this manager could not even begin to lead, but others
                        // may.
                        since = Instant::now();
                    } else if self.is_silent(since)
                        && has_waited
                        && election_role(&metrics.borrow_and_update()) == ElectionRole::Voter
                    {
                        self.stand(since).await?;
                        since = Instant::now();
                        has_stood = true;
                    }
                }
            }
        }
    }

    /// Returns the range of the next timeout.
    fn range(&self, has_stood: bool) -> Range<Duration> {
        let range = |slowdown: &Slowdown| {
            if has_stood {
                slowdown.stretch(RETRY_TIMEOUT.start)..slowdown.stretch(RETRY_TIMEOUT.end)
            } else {
                election_range(self.timeout, slowdown)
            }
        };
        let plain = range(&Slowdown::default());
        let slow = range(self.contact.slowdown());
        let size = stretch(self.shared.read(|state| state.nodes().len()));
        let range = slow.start.max(plain.start * size)..slow.end.max(plain.end * size);
        // A leader with a full disk takes only removals, so managers with room go first.
        let delay = if self.disk_space.is_full() {
            2 * range.end
        } else {
            Duration::ZERO
        };
        range.start + delay..range.end + delay
    }

    fn is_silent(&self, since: Instant) -> bool {
        self.contact.leader() <= since
    }

    /// Stands for election, unless the others have a leader: see [`Members::would_elect`].
    async fn stand(&self, since: Instant) -> Option<()> {
        if self.members.would_elect().await && self.is_silent(since) {
            tracing::info!("no contact with a leader; standing for election");
            self.raft.trigger().elect().await.ok()?;
        }
        Some(())
    }
}
