//! Decides how long new connections wait for the successor of a service's task.
//!
//! The managers say that a service awaits a successor. This process counts the time itself, so the wait also ends
//! without the managers and without the daemon. A hold continues after the successor has become ready, because a task
//! without a health check is ready before it listens. It also continues while a successor with a primary check runs,
//! and no task is the primary yet.

use std::{collections::BTreeMap, future::pending, time::Duration};

use muster_types::{
    id::{NetworkId, ServiceId},
    members::MemberRole,
    network::NetworkService,
};
use tokio::time::{Instant, sleep_until};

use crate::View;

/// Maximum duration of a hold. Routes and published ports wait as long.
const HOLD_MAX: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(crate) struct Holds {
    services: BTreeMap<(NetworkId, ServiceId), Hold>,
    /// The earliest expiry among the holds that are in the rules.
    next_expiry: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    expires_at: Instant,
    stage: HoldStage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HoldStage {
    /// The managers await the successor. Such a hold is kept after its expiry, so it does not begin again.
    Requested,
    /// The successor runs, but no task has passed the primary check since the request.
    AwaitsPrimary,
    /// A task gets the connections. Its loss ends the hold.
    Serving,
    /// The request has ended before a task was ready, so connections are refused. Another request gets no new time.
    Withdrawn,
}

impl Hold {
    /// Returns the service's hold at this time. `known` is its hold in the previous view.
    fn next(known: Option<Self>, service: &NetworkService, now: Instant) -> Option<Self> {
        use HoldStage::{AwaitsPrimary, Requested, Serving, Withdrawn};
        if service.awaits_successor {
            let continued = known.filter(|hold| matches!(hold.stage, Requested | Withdrawn));
            return Some(Self {
                expires_at: continued.map_or(now + HOLD_MAX, |hold| hold.expires_at),
                stage: Requested,
            });
        }
        let hold = known?;
        let is_served = service.tasks.iter().any(|task| task.is_ready);
        let mut roles = service.tasks.iter().filter_map(|task| task.role);
        let has_standby = roles.any(|role| role == MemberRole::Standby);
        let stage = match hold.stage {
            Requested | AwaitsPrimary | Serving if is_served => Serving,
            Requested | AwaitsPrimary if has_standby => AwaitsPrimary,
            Requested | Withdrawn if !is_served => Withdrawn,
            Requested | AwaitsPrimary | Serving | Withdrawn => return None,
        };
        Some(Self { stage, ..hold })
    }

    fn is_in_force(&self, now: Instant) -> bool {
        self.stage != HoldStage::Withdrawn && self.expires_at > now
    }
}

impl Holds {
    /// Sets `awaits_successor` for exactly the services whose connections wait at this time.
    pub(crate) fn apply(&mut self, view: &mut View, now: Instant) {
        let before = std::mem::take(&mut self.services);
        for service in &mut view.services {
            let key = (service.network_id, service.service_id);
            let hold = Hold::next(before.get(&key).copied(), service, now);
            service.awaits_successor = hold.is_some_and(|hold| hold.is_in_force(now));
            self.services.extend(hold.map(|hold| (key, hold)));
        }
        let in_force = self.services.values().filter(|hold| hold.is_in_force(now));
        self.next_expiry = in_force.map(|hold| hold.expires_at).min();
    }

    /// Returns when [`Holds::apply`] has to be called again, although the view is the same.
    pub(crate) async fn next_expiry(&self) {
        match self.next_expiry {
            Some(at) => sleep_until(at).await,
            None => pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use muster_types::id::NodeId;

    use super::*;
    use crate::names::fixture;

    #[derive(Clone, Copy, PartialEq, Eq)]
    enum Phase {
        Replacing,
        Standby,
        Ready,
        Lost,
    }

    /// Applies one view for each pair of a second and a phase. Returns whether connections wait after each.
    fn waits(views: &[(u64, Phase)]) -> Vec<bool> {
        let start = Instant::now();
        let mut holds = Holds::default();
        let mut results = Vec::new();
        for &(second, phase) in views {
            let mut service = fixture::service(1, &["db"], Some("10.1.0.2"), &["10.1.0.3"]);
            service.awaits_successor = phase == Phase::Replacing;
            service.tasks[0].is_ready = phase == Phase::Ready;
            service.tasks[0].role = (phase == Phase::Standby).then_some(MemberRole::Standby);
            let mut view = View::empty(NodeId::from_bits(1));
            view.services.push(service);
            holds.apply(&mut view, start + Duration::from_secs(second));
            let is_held = view.services[0].awaits_successor;
            assert_eq!(holds.next_expiry.is_some(), is_held);
            results.push(is_held);
        }
        results
    }

    #[test]
    fn a_hold_expires_although_the_view_stays_the_same() {
        let views = [0, 14, 15, 16, 60].map(|second| (second, Phase::Replacing));
        assert_eq!(waits(&views), [true, true, false, false, false]);
    }

    #[test]
    fn a_hold_covers_a_ready_successor_that_may_not_listen_yet() {
        let views = [
            (0, Phase::Ready),
            (1, Phase::Replacing),
            (2, Phase::Ready),
            (16, Phase::Ready),
        ];
        assert_eq!(waits(&views), [false, true, true, false]);
    }

    #[test]
    fn a_loss_ends_a_hold() {
        let views = [
            (0, Phase::Replacing),
            (1, Phase::Ready),
            (2, Phase::Lost),
            (3, Phase::Ready),
        ];
        assert_eq!(waits(&views), [true, true, false, false]);
    }

    #[test]
    fn a_hold_lasts_until_there_is_a_primary_but_not_through_its_loss() {
        let views = [
            (0, Phase::Replacing),
            (1, Phase::Standby),
            (2, Phase::Standby),
            (3, Phase::Ready),
            (4, Phase::Standby),
        ];
        assert_eq!(waits(&views), [true, true, true, true, false]);
    }

    #[test]
    fn a_hold_that_a_loss_has_interrupted_gets_no_new_time() {
        let views = [
            (0, Phase::Replacing),
            (5, Phase::Lost),
            (6, Phase::Replacing),
            (15, Phase::Replacing),
            (16, Phase::Lost),
            (60, Phase::Replacing),
            (61, Phase::Ready),
            (62, Phase::Replacing),
        ];
        let expected = [true, false, true, false, false, false, false, true];
        assert_eq!(waits(&views), expected);
    }

    #[test]
    fn each_replacement_gets_the_whole_time() {
        let views = [
            (0, Phase::Replacing),
            (1, Phase::Ready),
            (10, Phase::Replacing),
            (24, Phase::Replacing),
            (25, Phase::Replacing),
        ];
        assert_eq!(waits(&views), [true, true, true, true, false]);
    }
}
