//! The replicated rows of the standby copies, and the periods whose writes promotions have lost.
//!
//! Only `apply` changes them. The age of a copy is not here, because rounds stay out of the log.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::{NodeId, StandbyId},
    standby::{LostPeriod, Standby},
};
use serde::{Deserialize, Serialize};

/// Maximum number of lost periods of one volume. Each belongs to another former primary.
const LOST_PERIODS_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Standbys {
    pub(super) rows: BTreeMap<StandbyId, Standby>,
    /// The nodes that have kept the same copy before each row.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    former_nodes: BTreeMap<StandbyId, BTreeSet<NodeId>>,
    /// The latest lost period of each former primary, oldest first, by the name of the volume.
    pub(super) lost_periods: BTreeMap<String, Vec<LostPeriod>>,
}

impl Standbys {
    /// Returns the rows in order of id.
    pub fn iter(&self) -> impl Iterator<Item = &Standby> {
        self.rows.values()
    }

    #[must_use]
    pub fn get(&self, id: StandbyId) -> Option<&Standby> {
        self.rows.get(&id)
    }

    /// Returns the standby that has a copy of the volume.
    #[must_use]
    pub fn of_volume(&self, name: &str) -> Option<&Standby> {
        self.iter().find(|row| row.volumes.contains_key(name))
    }

    /// Returns the standby of the volumes that the stack has on `primary`.
    #[must_use]
    pub fn of_stack(&self, stack: &str, primary: NodeId) -> Option<&Standby> {
        self.iter()
            .find(|row| row.stack == stack && row.primary == primary)
    }

    /// Returns whether there is no standby. Lost periods do not count.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns what the volume's latest promotion has lost.
    #[must_use]
    pub fn lost_period(&self, name: &str) -> Option<&LostPeriod> {
        self.lost_periods.get(name)?.last()
    }

    /// Returns the period whose writes have stayed on this former primary of the volume.
    #[must_use]
    pub fn lost_period_on(&self, name: &str, node: NodeId) -> Option<&LostPeriod> {
        let mut periods = self.lost_periods.get(name)?.iter();
        periods.find(|lost| lost.node == node)
    }

    pub(crate) fn is_default(&self) -> bool {
        self.rows.is_empty() && self.lost_periods.is_empty()
    }

    pub(crate) fn put(&mut self, row: Standby) {
        self.rows.insert(row.id, row);
    }

    pub(crate) fn remove(&mut self, id: StandbyId) -> Option<Standby> {
        self.former_nodes.remove(&id);
        self.rows.remove(&id)
    }

    /// Returns the row's node, and those that have kept the same copy before it.
    pub(crate) fn tried_nodes(&self, row: &Standby) -> BTreeSet<NodeId> {
        let mut nodes = self.former_nodes.get(&row.id).cloned().unwrap_or_default();
        nodes.insert(row.node);
        nodes
    }

    pub(crate) fn set_former_nodes(&mut self, id: StandbyId, nodes: BTreeSet<NodeId>) {
        self.former_nodes.insert(id, nodes);
    }

    pub(crate) fn note_loss(&mut self, name: &str, lost: LostPeriod) {
        let periods = self.lost_periods.entry(name.to_owned()).or_default();
        periods.retain(|earlier| earlier.node != lost.node);
        if periods.len() >= LOST_PERIODS_MAX {
            periods.remove(0);
        }
        periods.push(lost);
    }

    pub(crate) fn forget_loss(&mut self, name: &str) {
        self.lost_periods.remove(name);
    }

    /// Prepares the rows of a recovered state. They stay, because a copy may be all that is left of a lost host.
    pub(crate) fn recover(&mut self) {
        for row in self.rows.values_mut() {
            row.promotion = None;
            row.is_recovered = true;
        }
    }
}
