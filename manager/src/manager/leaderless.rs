//! Finds out which managers do not answer while none leads.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    api::{leaderless::Leaderless, names::Names},
    manager::Handle,
    raft::leadership::Leadership,
};

/// Longer than an election takes if a majority is up.
const ELECTION_MAX: Duration = Duration::from_secs(2);

/// Callers within this time share one answer. Otherwise each of them would cost every manager a
/// message.
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl Handle {
    /// Returns None at once if a manager leads, and after the election if one is elected.
    pub async fn leaderless(&self) -> Option<Leaderless> {
        let mut leadership = self.replica.leadership();
        // The channel ends when this manager stops, which says nothing about the others.
        let led = async { drop(leadership.wait_for(Leadership::is_known).await) };
        let missed = async { tokio::join!(sleep(ELECTION_MAX), self.look_for_managers()).1 };
        tokio::select! {
            biased;
            () = led => None,
            look = missed => Some(look),
        }
    }

    /// Asks the other managers for an answer.
    pub(crate) async fn look_for_managers(&self) -> Leaderless {
        let mut last = self.last_look.0.lock().await;
        if let Some((at, look)) = &*last
            && at.elapsed() < LOOK_EVERY
        {
            return look.clone();
        }
        let (managers, peers) = self.members.silent().await;
        let silent = self.replica.read(|state| {
            let names = Names::new(state);
            let shown = peers.iter().map(|peer| match state.node(peer.node_id) {
                Some(node) => format!("{} at {}", names.of(node), peer.address),
                None => peer.address.clone(),
            });
            shown.collect()
        });
        let look = Leaderless { managers, silent };
        *last = Some((Instant::now(), look.clone()));
        look
    }
}
