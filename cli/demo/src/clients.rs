//! The demo's clients. Each node's published port has some, and their results are counted together.

use super::{
    cluster::Cluster,
    load::{Load, Tally},
};

/// Number of clients per node. Half of them keep their connections open.
pub(super) const AT_EACH: usize = 2;

#[derive(Debug)]
pub(super) struct Clients {
    /// Clients by node. `None` after the clients of a node have stopped.
    at: Vec<Option<Load>>,
    /// Results of the clients that have stopped.
    finished: Tally,
}

impl Clients {
    pub(super) fn start(cluster: &Cluster) -> Self {
        let at = (0..cluster.nodes.len())
            .map(|number| Some(Load::start(cluster.target(number), AT_EACH)));
        Self {
            at: at.collect(),
            finished: Tally::default(),
        }
    }

    /// Returns the results so far.
    pub(super) fn tally(&self) -> Tally {
        let mut tally = self.finished.clone();
        for load in self.at.iter().flatten() {
            tally.add(load.tally());
        }
        tally
    }

    /// Stops the clients of one node after their current requests.
    pub(super) async fn stop(&mut self, number: usize) {
        if let Some(load) = self.at[number].take() {
            self.finished.add(load.finish().await);
        }
    }

    pub(super) fn begin(&mut self, cluster: &Cluster, number: usize) {
        self.at[number] = Some(Load::start(cluster.target(number), AT_EACH));
    }

    pub(super) async fn finish(mut self) -> Tally {
        for number in 0..self.at.len() {
            self.stop(number).await;
        }
        self.finished
    }
}
