//! The replicated rows of the standby copies, and the periods whose writes promotions have lost.
//!
//! Only `apply` changes them. The age of a copy is not here, because rounds stay out of the log.

use std::collections::BTreeMap;

use muster_types::{
    id::{NodeId, StandbyId},
    standby::{LostPeriod, Standby},
};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Standbys {
    rows: BTreeMap<StandbyId, Standby>,
    /// The result of each volume's latest promotion, by the name of the volume.
    lost_periods: BTreeMap<String, LostPeriod>,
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

    #[must_use]
    pub fn lost_period(&self, name: &str) -> Option<&LostPeriod> {
        self.lost_periods.get(name)
    }

    pub(crate) fn is_default(&self) -> bool {
        self.rows.is_empty() && self.lost_periods.is_empty()
    }

    pub(crate) fn put(&mut self, row: Standby) {
        self.rows.insert(row.id, row);
    }

    pub(crate) fn remove(&mut self, id: StandbyId) -> Option<Standby> {
        self.rows.remove(&id)
    }

    pub(crate) fn note_loss(&mut self, name: &str, lost: LostPeriod) {
        self.lost_periods.insert(name.to_owned(), lost);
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
