//! Decides who may speak in the managers' Raft group, and what happens to a manager that may not.
//!
//! A Raft id is assigned only once. It is retired when its manager is demoted, removed, or loses
//! its store. Managers that know of this reject a retired id as soon as the group has removed it.
//! Until then, its vote may be needed for the removal. Managers also reject a manager of an earlier
//! incarnation of the cluster, which was recovered without it. A manager that is rejected for one of
//! these reasons has nothing left to do and stops.

use std::{fmt, sync::Arc};

use muster_ca::PeerIdentity;
use muster_proto::rejection::RejectionReason;
use muster_types::{id::ClusterId, version::RaftId};
use tokio::sync::watch;

use crate::consensus::{
    Metrics,
    shared::SharedState,
    wire::{Envelope, MessageError},
};
use muster_core::migrate;

/// Reasons for which this manager is no longer one. Its node may continue as a worker, or has to
/// join again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Dismissal {
    #[error(
        "this node was demoted or removed, and the other managers no longer count on it as a \
         manager"
    )]
    Retired,
    #[error(
        "the cluster was recovered or restored without this manager (it is in incarnation {now} \
         now); its node goes on as a worker once it reaches the new manager, and \
         `muster node promote` there makes it a manager again; where it does not, run \
         `muster leave --force` here and join it again"
    )]
    Superseded { now: u64 },
}

impl Dismissal {
    /// Returns the reason as clients read it in a rejection.
    #[must_use]
    pub fn reason(self) -> Option<RejectionReason> {
        match self {
            Dismissal::Retired => Some(RejectionReason::ManagerRetired),
            Dismissal::Superseded { .. } => None,
        }
    }
}

/// A manager whose version would stop at the first entry of this one. This manager does not lead with its vote, so the
/// cluster keeps working under the old version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the manager at {address} runs a version of muster before 0.3, which this version cannot lead; upgrade it to \
     version 0.3 or newer, or to this version if it has got 0.3 since the cluster last had a leader"
)]
pub struct OutdatedManager {
    address: String,
}

#[derive(Clone)]
pub struct PeerAuthorization {
    pub(crate) cluster: ClusterId,
    pub(crate) raft_id: u64,
    shared: Arc<SharedState>,
    dismissed: Arc<watch::Sender<Option<Dismissal>>>,
}

impl fmt::Debug for PeerAuthorization {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("PeerAuthorization")
            .field("raft_id", &self.raft_id)
            .finish_non_exhaustive()
    }
}

impl PeerAuthorization {
    pub(crate) fn new(cluster: ClusterId, raft_id: u64, shared: Arc<SharedState>) -> Self {
        Self {
            cluster,
            raft_id,
            shared,
            dismissed: Arc::new(watch::Sender::new(None)),
        }
    }

    pub fn dismissed(&self) -> watch::Receiver<Option<Dismissal>> {
        self.dismissed.subscribe()
    }

    pub fn seal<T>(&self, to: u64, body: T) -> Envelope<T> {
        Envelope {
            cluster: self.cluster,
            incarnation: self.incarnation(),
            from: self.raft_id,
            to,
            body,
        }
    }

    /// Checks whether this manager accepts messages from the sender. `sender` is the identity that
    /// the connection has proved. It is None if the transport vouches for the sender.
    pub(crate) fn check<T>(
        &self,
        envelope: &Envelope<T>,
        sender: Option<PeerIdentity>,
        group: &Metrics,
    ) -> Result<(), MessageError> {
        let &Envelope {
            cluster,
            incarnation: theirs,
            from,
            to,
            ..
        } = envelope;
        if cluster != self.cluster {
            return Err(MessageError::OtherCluster {
                expected: self.cluster,
                found: cluster,
            });
        }
        if sender.is_some_and(|sender| sender.raft_id != Some(RaftId(from))) {
            return Err(MessageError::NotItself { said: from });
        }
        let peer = group.membership_config.membership().get_node(&from);
        let is_another =
            sender.is_some_and(|sender| peer.is_some_and(|peer| peer.node_id != sender.node_id));
        // The certificate of a demoted or removed manager stays valid until it expires, but its
        // Raft id does not. A manager that is still unknown here is trusted, because it may be the
        // one to bring the news.
        let is_retired = peer.is_none() && self.shared.read(|state| state.is_retired(RaftId(from)));
        let ours = self.incarnation();
        // A manager without a state cannot be outdated. Two managers that were recovered from
        // identical copies have the same Raft id, so the group's entry for that id does not matter
        // here.
        if theirs != 0 && ours != 0 && theirs != ours {
            if theirs > ours && !is_retired {
                self.dismiss(Dismissal::Superseded { now: theirs });
            }
            return Err(MessageError::Superseded {
                old: theirs.min(ours),
                now: theirs.max(ours),
            });
        }
        if is_another {
            // Two managers that were recovered in the same millisecond even have the same
            // incarnation. The one with the lower node id gives way.
            let gives_way =
                sender.is_some_and(|sender| peer.is_some_and(|own| own.node_id < sender.node_id));
            if from == self.raft_id && theirs != 0 && theirs == ours && gives_way {
                self.dismiss(Dismissal::Superseded { now: theirs });
            }
            return Err(MessageError::NotItself { said: from });
        }
        // Checked after the incarnation: a recovered manager has another id than the one that
        // former managers know, and has to notify them of the recovery.
        if to != self.raft_id {
            return Err(MessageError::NotMe {
                meant: to,
                me: self.raft_id,
            });
        }
        if is_retired {
            return Err(MessageError::Retired(from));
        }
        Ok(())
    }

    /// Returns an error for a manager that, according to the state, runs a version before the previous release.
    pub(crate) fn outdated_manager(&self, raft_id: u64) -> Option<OutdatedManager> {
        self.shared.read(|state| {
            let manager = state
                .managers()
                .find(|node| node.raft_id == Some(RaftId(raft_id)))?;
            migrate::predates_previous_release(manager).then(|| OutdatedManager {
                address: manager.address.clone(),
            })
        })
    }

    /// Handles the rejection of a message that this manager has sent.
    pub(crate) fn rejected(&self, why: MessageError) {
        match why {
            MessageError::Retired(_) => self.dismiss(Dismissal::Retired),
            MessageError::Superseded { now, .. } if now > self.incarnation() => {
                self.dismiss(Dismissal::Superseded { now })
            }
            // Another process responds at that address, or the other manager is the one that has to
            // stop.
            MessageError::Superseded { .. }
            | MessageError::OtherCluster { .. }
            | MessageError::NotMe { .. }
            | MessageError::NotItself { .. } => {}
        }
    }

    fn incarnation(&self) -> u64 {
        self.shared
            .read(|state| state.cluster().map_or(0, |cluster| cluster.incarnation))
    }

    fn dismiss(&self, why: Dismissal) {
        self.dismissed.send_if_modified(|held| {
            let first = held.is_none();
            held.get_or_insert(why);
            first
        });
    }
}

#[cfg(test)]
mod tests;
