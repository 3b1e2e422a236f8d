//! Finds out which managers do not respond while none leads.

use std::time::Duration;

use muster_raft::{
    consensus::{election, leadership::Leadership},
    names::NodeNames,
};
use tokio::time::{Instant, sleep};

use crate::{handle::Handle, membership::leaderless::LeaderlessReport};

/// Longer than an election takes after its timeout, if a majority is up.
const ELECTION_MAX: Duration = Duration::from_millis(1_500);

/// Callers within this time share one response. Otherwise each of them would cost every manager a
/// message.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Handle {
    /// Returns None at once if a manager leads, and after the election if one is elected.
    pub async fn leaderless(&self) -> Option<LeaderlessReport> {
        let mut leadership = self.replica.leadership();
        // The channel closes when this manager stops, which says nothing about the others.
        let led = async { drop(leadership.wait_for(Leadership::is_known).await) };
        let factor = election::stretch(self.replica.read(|state| state.nodes().len()));
        let election = self.config.election_timeout.duration() + ELECTION_MAX;
        let factor = factor.max(self.platform.slowdown.factor());
        let missed = async { tokio::join!(sleep(election * factor), self.probe_managers()).1 };
        tokio::select! {
            biased;
            () = led => None,
            report = missed => Some(report),
        }
    }

    /// Probes the other managers.
    pub(crate) async fn probe_managers(&self) -> LeaderlessReport {
        let mut last = self.last_check.0.lock().await;
        if let Some((at, report)) = &*last
            && at.elapsed() < CHECK_INTERVAL
        {
            return report.clone();
        }
        let voters = self.members.silent().await;
        let silent = self.replica.read(|state| {
            let names = NodeNames::new(state);
            let shown = voters
                .peers
                .iter()
                .map(|peer| match state.node(peer.node_id) {
                    Some(node) => format!("{} at {}", names.of(node), peer.address),
                    None => peer.address.clone(),
                });
            shown.collect()
        });
        let report = LeaderlessReport {
            managers: voters.voter_count,
            silent,
            foreign: voters.foreign.into_iter().min(),
            out_of_date: voters.out_of_date.into_iter().min(),
        };
        *last = Some((Instant::now(), report.clone()));
        report
    }
}
