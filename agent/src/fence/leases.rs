//! The fences of this node, and the expiry of their leases. Pure: times are since boot, and are arguments.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::{NodeId, StandbyId},
    standby::{StandbyOrder, lease_span},
};
use serde::{Deserialize, Serialize};

/// The part of a standby's order that the fence needs. It outlasts the order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FenceTerms {
    pub(super) fence: Duration,
    pub(super) standby: NodeId,
    pub(super) standby_address: String,
    /// The fence applies to the tasks that mount a volume with one of these names.
    pub(super) volumes: BTreeSet<String>,
}

impl FenceTerms {
    /// Returns `None` if the standby has no fence.
    pub(super) fn of(order: &StandbyOrder) -> Option<Self> {
        let names = order.claims.iter().map(|claim| claim.name.clone());
        Some(Self {
            fence: order.fence?,
            standby: order.peer,
            standby_address: order.peer_address.clone(),
            volumes: names.collect(),
        })
    }
}

#[derive(Debug)]
struct StandbyLease {
    terms: FenceTerms,
    /// `None` until the first grant, which arms the fence. Nothing is frozen before.
    until: Option<Duration>,
    /// A round may have been committed.
    is_confirmed: bool,
}

#[derive(Debug, Default)]
pub(super) struct Leases(BTreeMap<StandbyId, StandbyLease>);

impl Leases {
    /// Takes over the fences of an earlier daemon. A lease whose expiry is unknown has expired.
    pub(super) fn restore(
        stored: &BTreeMap<StandbyId, FenceTerms>,
        expiries: &BTreeMap<StandbyId, Duration>,
    ) -> Self {
        let leases = stored.iter().map(|(id, terms)| {
            let lease = StandbyLease {
                terms: terms.clone(),
                until: Some(expiries.get(id).copied().unwrap_or_default()),
                is_confirmed: true,
            };
            (*id, lease)
        });
        Self(leases.collect())
    }

    /// Adds a fence, or updates the address of its standby's node.
    pub(super) fn request(&mut self, id: StandbyId, terms: FenceTerms) {
        let address = terms.standby_address.clone();
        let lease = self.0.entry(id).or_insert(StandbyLease {
            terms,
            until: None,
            is_confirmed: false,
        });
        lease.terms.standby_address = address;
    }

    /// Records a grant. A late response of one grantor does not shorten the lease of the other.
    pub(super) fn renew(&mut self, id: StandbyId, sent_at: Duration) {
        if let Some(lease) = self.0.get_mut(&id) {
            let until = sent_at.saturating_add(lease_span(lease.terms.fence));
            lease.until = lease.until.max(Some(until));
        }
    }

    /// Records that a round may be committed from now on. Returns true if that is new.
    pub(super) fn confirm(&mut self, id: StandbyId) -> bool {
        let lease = self.0.get_mut(&id);
        lease.is_some_and(|lease| !std::mem::replace(&mut lease.is_confirmed, true))
    }

    /// Removes a fence, unless a round may have been committed.
    pub(super) fn cancel(&mut self, id: StandbyId) {
        if self.0.get(&id).is_some_and(|lease| !lease.is_confirmed) {
            self.release(id);
        }
    }

    pub(super) fn release(&mut self, id: StandbyId) {
        self.0.remove(&id);
    }

    /// Removes a fence, unless it applies to one of these volumes.
    pub(super) fn release_unless_used(&mut self, id: StandbyId, volumes: &BTreeSet<String>) {
        let lease = self.0.get(&id);
        if lease.is_some_and(|lease| lease.terms.volumes.is_disjoint(volumes)) {
            self.release(id);
        }
    }

    /// Returns until when a task with these volumes may run. `None` if no armed fence applies to it.
    pub(super) fn expiry(&self, volumes: &BTreeSet<String>) -> Option<Duration> {
        self.0
            .values()
            .filter(|lease| !lease.terms.volumes.is_disjoint(volumes))
            .filter_map(|lease| lease.until)
            .min()
    }

    /// Returns the expiry of the lease of each armed fence.
    pub(super) fn expiries(&self) -> BTreeMap<StandbyId, Duration> {
        self.0
            .iter()
            .filter_map(|(id, lease)| Some((*id, lease.until?)))
            .collect()
    }

    /// Includes the fences that wait for their first grant.
    pub(super) fn terms(&self) -> impl Iterator<Item = (StandbyId, &FenceTerms)> {
        self.0.iter().map(|(id, lease)| (*id, &lease.terms))
    }

    pub(super) fn armed(&self) -> BTreeMap<StandbyId, FenceTerms> {
        self.terms()
            .filter(|(id, _)| self.is_armed(*id))
            .map(|(id, terms)| (id, terms.clone()))
            .collect()
    }

    pub(super) fn is_armed(&self, id: StandbyId) -> bool {
        self.0.get(&id).is_some_and(|lease| lease.until.is_some())
    }

    pub(super) fn contains(&self, id: StandbyId) -> bool {
        self.0.contains_key(&id)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ID: StandbyId = StandbyId::from_bits(1);

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn names(name: &str) -> BTreeSet<String> {
        BTreeSet::from([name.to_owned()])
    }

    fn terms() -> FenceTerms {
        FenceTerms {
            fence: s(60),
            standby: NodeId::from_bits(2),
            standby_address: "standby:7377".to_owned(),
            volumes: names("db"),
        }
    }

    fn requested() -> Leases {
        let mut leases = Leases::default();
        leases.request(ID, terms());
        leases
    }

    #[test]
    fn a_fence_applies_to_its_volumes_from_its_first_grant() {
        let mut leases = requested();
        assert_eq!(leases.expiry(&names("db")), None);
        leases.renew(ID, s(10));
        assert_eq!(leases.expiry(&names("db")), Some(s(65)));
        assert_eq!(leases.expiry(&names("cache")), None);
        leases.request(ID, terms());
        assert_eq!(leases.expiry(&names("db")), Some(s(65)));
    }

    #[test]
    fn a_task_needs_the_leases_of_all_its_fences() {
        let mut leases = requested();
        let other = StandbyId::from_bits(2);
        leases.request(other, terms());
        leases.renew(ID, s(10));
        leases.renew(other, s(100));
        assert_eq!(leases.expiry(&names("db")), Some(s(65)));
    }

    #[test]
    fn a_lease_has_expired_after_a_reboot() {
        let leases = Leases::restore(&BTreeMap::from([(ID, terms())]), &BTreeMap::new());
        assert_eq!(leases.expiry(&names("db")), Some(Duration::ZERO));
    }

    #[test]
    fn a_fence_under_which_a_round_may_be_committed_is_not_cancelled() {
        let mut leases = requested();
        leases.cancel(ID);
        assert!(leases.is_empty());
        let mut leases = requested();
        assert!(leases.confirm(ID));
        assert!(!leases.confirm(ID));
        leases.cancel(ID);
        assert!(leases.contains(ID));
    }

    proptest! {
        #[test]
        fn the_lease_counts_from_the_latest_request_in_any_order_of_responses(
            sent in proptest::collection::vec(0..1_000_u64, 1..20),
        ) {
            let mut leases = requested();
            for sent_at in &sent {
                leases.renew(ID, s(*sent_at));
            }
            let expected = sent.iter().max().map(|latest| s(latest + 55));
            prop_assert_eq!(leases.expiry(&names("db")), expected);
        }
    }
}
