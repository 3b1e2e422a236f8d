//! The standby orders on this node's disk, and the rules that follow from a set of orders.
//!
//! The file is written only when a standby begins, ends, is sealed or gets other settings. A node without standbys has
//! no file. A damaged file counts as none, because the next orders replace it and no copy is deleted until then.

use std::{
    fs,
    io::{self, ErrorKind, Write},
    path::{Path, PathBuf},
};

use muster_files::{Durability, write_atomically};
use muster_types::{
    id::{NodeId, StandbyId},
    standby::{StandbyOrders, StandbyStep},
    version::Version,
};

const ORDERS_FILE: &str = "standby.json";

#[derive(Debug)]
pub(super) struct OrderStore {
    path: PathBuf,
    stored: StandbyOrders,
    /// The incarnation and the version of the latest orders that this daemon has accepted.
    latest: Option<(u64, Version)>,
}

impl OrderStore {
    /// Blocks.
    pub(super) fn open(agent_dir: &Path) -> Self {
        let path = agent_dir.join(ORDERS_FILE);
        let text = fs::read(&path).unwrap_or_default();
        Self {
            path,
            stored: serde_json::from_slice(&text).unwrap_or_default(),
            latest: None,
        }
    }

    pub(super) fn stored(&self) -> &StandbyOrders {
        &self.stored
    }

    pub(super) fn is_empty(&self) -> bool {
        self.stored.sends.is_empty() && self.stored.receives.is_empty()
    }

    /// Returns whether a leader has sent orders to this daemon.
    pub(super) fn has_received(&self) -> bool {
        self.latest.is_some()
    }

    /// Returns the cluster's incarnation in the latest orders. It is zero if this membership has had none.
    pub(super) fn incarnation(&self) -> u64 {
        self.latest
            .map_or(self.stored.incarnation, |(incarnation, _)| incarnation)
    }

    /// Returns whether the orders are from an earlier state than the node has seen.
    pub(super) fn is_ahead_of(&self, orders: &StandbyOrders) -> bool {
        let stored_position = (self.stored.incarnation, self.stored.version);
        self.latest.unwrap_or(stored_position) > (orders.incarnation, orders.version)
    }

    /// Records these orders as the latest ones.
    pub(super) fn accept(&mut self, orders: &StandbyOrders) {
        self.latest = Some((orders.incarnation, orders.version));
    }

    /// Writes the lasting part of the orders to the disk, unless it is there already.
    pub(super) async fn save(&mut self, orders: &StandbyOrders) -> io::Result<()> {
        let lasting = lasting_part(orders);
        if lasting.sends == self.stored.sends && lasting.receives == self.stored.receives {
            return Ok(());
        }
        let path = self.path.clone();
        let written = tokio::task::spawn_blocking(move || write(&path, &lasting).map(|()| lasting));
        self.stored = written.await??;
        Ok(())
    }
}

/// Returns what a restarted daemon continues with. Only a leader knows whether a move still waits for its last round,
/// and no image is fetched without one.
fn lasting_part(orders: &StandbyOrders) -> StandbyOrders {
    let mut lasting = orders.clone();
    lasting.kept.clear();
    lasting.replaced.clear();
    for order in lasting.sends.iter_mut().chain(&mut lasting.receives) {
        order.tasks.clear();
        if matches!(order.step, StandbyStep::LastRound(_)) {
            order.step = StandbyStep::Rounds;
        }
    }
    lasting
}

/// Blocks.
fn write(path: &Path, orders: &StandbyOrders) -> io::Result<()> {
    if orders.sends.is_empty() && orders.receives.is_empty() {
        return match fs::remove_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
    }
    let text = serde_json::to_vec(orders)?;
    write_atomically(path, "new", 0o600, Durability::Full, |file| {
        file.write_all(&text)
    })
}

/// Returns whether the node has to keep this copy.
pub(super) fn needs_copy(orders: &StandbyOrders, id: StandbyId) -> bool {
    orders.kept.contains(&id.upload()) || orders.receives.iter().any(|order| order.id == id)
}

/// Returns whether the order for this copy has this step.
pub(super) fn has_step(orders: &StandbyOrders, id: StandbyId, step: StandbyStep) -> bool {
    let mut receives = orders.receives.iter();
    receives.any(|order| order.id == id && order.step == step)
}

/// Returns the primaries that get a lease from this node, each with its standby.
pub(super) fn grants(orders: &StandbyOrders) -> Vec<(NodeId, StandbyId)> {
    orders
        .receives
        .iter()
        .filter(|order| order.fence.is_some() && !matches!(order.step, StandbyStep::Seal(_)))
        .map(|order| (order.peer, order.id))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_types::standby::{StandbyOrder, StandbySettings};

    use super::*;

    const ID: StandbyId = StandbyId::from_bits(7);
    const PRIMARY: NodeId = NodeId::from_bits(1);

    fn orders(version: u64, step: StandbyStep) -> StandbyOrders {
        let order = StandbyOrder {
            id: ID,
            stack: "shop".to_owned(),
            peer: PRIMARY,
            peer_address: String::new(),
            claims: Vec::new(),
            settings: StandbySettings::default(),
            fence: Some(Duration::from_mins(1)),
            step,
            tasks: Vec::new(),
        };
        StandbyOrders {
            incarnation: 1,
            version: Version(version),
            receives: vec![order],
            ..StandbyOrders::default()
        }
    }

    #[tokio::test]
    async fn a_seal_outlasts_a_restart_and_earlier_orders_are_recognized() {
        let dir = tempfile::tempdir().unwrap();
        let seal = StandbyStep::Seal(Version(5));
        let unsealed = orders(4, StandbyStep::Rounds);
        assert_eq!(grants(&unsealed), [(PRIMARY, ID)]);
        let mut store = OrderStore::open(dir.path());
        store.save(&orders(5, seal)).await.unwrap();

        let mut store = OrderStore::open(dir.path());
        assert!(has_step(store.stored(), ID, seal));
        assert!(grants(store.stored()).is_empty());
        assert!(store.is_ahead_of(&unsealed));
        // The first orders of a session count even so, and later ones follow them.
        store.accept(&orders(3, StandbyStep::Rounds));
        assert!(!store.is_ahead_of(&unsealed));
        let restored = StandbyOrders {
            incarnation: 2,
            ..unsealed
        };
        assert!(!store.is_ahead_of(&restored));
        store.accept(&restored);
        assert!(store.is_ahead_of(&orders(9, seal)));
    }

    #[tokio::test]
    async fn a_restarted_daemon_makes_no_last_round_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let moving = orders(5, StandbyStep::LastRound(Version(5)));
        OrderStore::open(dir.path()).save(&moving).await.unwrap();
        let store = OrderStore::open(dir.path());
        assert!(has_step(store.stored(), ID, StandbyStep::Rounds));
    }

    #[tokio::test]
    async fn a_node_without_standbys_has_no_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = OrderStore::open(dir.path());
        store.save(&orders(5, StandbyStep::Rounds)).await.unwrap();
        assert!(!store.is_empty());
        store.save(&StandbyOrders::default()).await.unwrap();
        assert!(store.is_empty());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_promoted_copy_stays_until_it_is_claimed() {
        assert!(needs_copy(&orders(5, StandbyStep::Rounds), ID));
        let mut promoted = StandbyOrders::default();
        assert!(!needs_copy(&promoted, ID));
        promoted.kept.insert(ID.upload());
        assert!(needs_copy(&promoted, ID));
    }
}
