//! Faults of one of several managers, and their duration.

use std::{ops::Range, time::Duration};

use rand::{Rng, rngs::StdRng};
use serde::{Deserialize, Serialize};

/// Duration of a fault in milliseconds. The shortest are over before anyone notices, the longest
/// outlast an election and a lease.
const LASTS_MS: Range<u64> = 100..4000;
/// One in this many kills also kills a second manager. The cluster then has no quorum, and nobody
/// can write for a while.
const SECOND_ONE_IN: u32 = 4;

/// Kind of the faults in one run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    Kill,
    Pause,
    Partition,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// SIGKILL, then a restart.
    Kill,
    /// SIGSTOP, then SIGCONT.
    Pause,
    /// Disconnected from the network, then connected again.
    Cut,
    /// Receives nothing from the other managers, which still receive its messages.
    Deaf,
    /// The other managers receive nothing from it, but it still receives their messages.
    Mute,
}

/// A fault on one manager, which is given by its index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InjectedFault {
    pub manager: usize,
    pub fault: Fault,
}

/// Faults of one round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub strikes: Vec<InjectedFault>,
    pub lasts: Duration,
}

impl FaultKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            FaultKind::Kill => "kill-manager",
            FaultKind::Pause => "pause-manager",
            FaultKind::Partition => "partition",
        }
    }

    pub(crate) fn plan(self, rng: &mut StdRng, managers: usize) -> Plan {
        let manager = rng.random_range(0..managers);
        let lasts = Duration::from_millis(rng.random_range(LASTS_MS));
        let second = rng.random_ratio(1, SECOND_ONE_IN);
        let fault = match self {
            FaultKind::Kill => Fault::Kill,
            FaultKind::Pause => Fault::Pause,
            FaultKind::Partition => [Fault::Cut, Fault::Deaf, Fault::Mute][rng.random_range(0..3)],
        };
        let mut strikes = vec![InjectedFault { manager, fault }];
        if second && self == FaultKind::Kill {
            strikes.push(InjectedFault {
                manager: (manager + 1) % managers,
                fault,
            });
        }
        Plan { strikes, lasts }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_manager_is_killed_and_sometimes_two_at_once() {
        let mut rng = StdRng::seed_from_u64(7);
        let plans: Vec<Plan> = (0..100)
            .map(|_| FaultKind::Kill.plan(&mut rng, 3))
            .collect();
        let struck: BTreeSet<usize> = plans.iter().map(|plan| plan.strikes[0].manager).collect();
        assert_eq!(struck.len(), 3);
        assert!(plans.iter().any(|plan| plan.strikes.len() == 2));
        assert!(plans.iter().all(
            |plan| plan.strikes.len() < 2 || plan.strikes[0].manager != plan.strikes[1].manager
        ));
    }

    #[test]
    fn partitions_cut_one_direction_or_both() {
        let mut rng = StdRng::seed_from_u64(7);
        let faults = (0..100).map(|_| FaultKind::Partition.plan(&mut rng, 3).strikes[0].fault);
        let faults: Vec<Fault> = faults.collect();
        assert!(
            [Fault::Cut, Fault::Deaf, Fault::Mute]
                .iter()
                .all(|fault| faults.contains(fault))
        );
    }
}
