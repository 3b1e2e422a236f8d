//! Services and slots to check next, and the time of the next pass. Pure: the loop feeds and
//! queries it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::plan::DirtySet;
use muster_types::{
    id::{NodeId, ServiceId},
    node::Node,
    time::Timestamp,
    version::Version,
};

/// Minimum interval between two passes over a service without changes. Without it, a plan that requests
/// a time in the past would make the loop spin.
const INTERVAL_MIN: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
pub(super) struct Agenda {
    dirty: DirtySet,
    wakes: BTreeMap<ServiceId, Timestamp>,
    /// Version of each node at the last pass.
    nodes: BTreeMap<NodeId, Version>,
}

impl Agenda {
    pub(super) fn add(&mut self, dirty: DirtySet) {
        self.dirty.add(dirty);
    }

    /// Returns the places to plan for, or None if there are none.
    pub(super) fn take(&mut self) -> Option<DirtySet> {
        Some(std::mem::take(&mut self.dirty)).filter(|dirty| !dirty.is_nothing())
    }

    /// Records that a plan has checked these places. The wake-up times of the plan replace those
    /// of whole services. For single slots, the earliest time counts.
    pub(super) fn planned(
        &mut self,
        now: Timestamp,
        dirty: &DirtySet,
        wake: BTreeMap<ServiceId, Timestamp>,
    ) {
        self.wakes.retain(|service, _| !dirty.has_whole(*service));
        let soonest = now + INTERVAL_MIN;
        for (service, at) in wake {
            let at = at.max(soonest);
            let wake = self.wakes.entry(service).or_insert(at);
            *wake = at.min(*wake);
        }
    }

    /// Adds the services whose wake-up time has come.
    pub(super) fn take_due(&mut self, now: Timestamp) {
        let due: Vec<_> = self
            .wakes
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(service, _)| *service)
            .collect();
        for service in &due {
            self.wakes.remove(service);
        }
        self.add(due.into_iter().collect());
    }

    /// Returns the time until the next wake-up time, at most `max`, or None if there is none.
    pub(super) fn sleep(&self, now: Timestamp, max: Duration) -> Option<Duration> {
        self.wakes.values().min().map(|at| at.since(now).min(max))
    }

    /// Returns the nodes that were added, changed or removed since the last call.
    pub(super) fn note_nodes<'a>(
        &mut self,
        nodes: impl Iterator<Item = &'a Node>,
    ) -> BTreeSet<NodeId> {
        let now: BTreeMap<_, _> = nodes.map(|node| (node.id, node.version)).collect();
        let changed = now
            .iter()
            .filter(|(id, version)| self.nodes.get(*id) != Some(*version));
        let changed = changed.map(|(id, _)| *id).chain(
            self.nodes
                .keys()
                .filter(|id| !now.contains_key(id))
                .copied(),
        );
        let changed = changed.collect();
        self.nodes = now;
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ServiceId = ServiceId::from_bits(1);
    const B: ServiceId = ServiceId::from_bits(2);
    const MAX: Duration = Duration::from_secs(30);

    fn at(millis: u64) -> Timestamp {
        Timestamp::from_millis(millis)
    }

    #[test]
    fn a_mark_for_everything_covers_single_services_and_is_taken_once() {
        let mut agenda = Agenda::default();
        assert_eq!(agenda.take(), None);
        agenda.add([A].into_iter().collect());
        agenda.add(DirtySet::Everything);
        agenda.add([B].into_iter().collect());
        assert_eq!(agenda.take(), Some(DirtySet::Everything));
        assert_eq!(agenda.take(), None);
    }

    #[test]
    fn a_wake_up_time_makes_its_service_dirty_when_it_comes() {
        let mut agenda = Agenda::default();
        agenda.planned(
            at(0),
            &DirtySet::Everything,
            [(A, at(1_000)), (B, at(2_000))].into(),
        );
        assert_eq!(agenda.sleep(at(400), MAX), Some(Duration::from_millis(600)));
        agenda.take_due(at(999));
        assert_eq!(agenda.take(), None);
        agenda.take_due(at(1_000));
        assert_eq!(agenda.take(), Some([A].into_iter().collect()));
        assert_eq!(agenda.sleep(at(1_000), MAX), Some(Duration::from_secs(1)));
    }

    #[test]
    fn a_new_plan_replaces_the_times_of_what_it_checked() {
        let mut agenda = Agenda::default();
        agenda.planned(
            at(0),
            &DirtySet::Everything,
            [(A, at(1_000)), (B, at(2_000))].into(),
        );
        agenda.planned(at(0), &[A].into_iter().collect(), BTreeMap::new());
        assert_eq!(agenda.sleep(at(0), MAX), Some(Duration::from_secs(2)));
        agenda.planned(at(0), &DirtySet::Everything, BTreeMap::new());
        assert_eq!(agenda.sleep(at(0), MAX), None);
    }

    #[test]
    fn a_time_gone_by_does_not_make_the_loop_spin() {
        let mut agenda = Agenda::default();
        agenda.planned(at(5_000), &DirtySet::Everything, [(A, at(1_000))].into());
        assert_eq!(agenda.sleep(at(5_000), MAX), Some(INTERVAL_MIN));
    }

    #[test]
    fn a_far_wake_up_time_is_slept_to_in_steps() {
        let mut agenda = Agenda::default();
        agenda.planned(at(0), &DirtySet::Everything, [(A, at(3_600_000))].into());
        assert_eq!(agenda.sleep(at(0), MAX), Some(MAX));
    }
}
