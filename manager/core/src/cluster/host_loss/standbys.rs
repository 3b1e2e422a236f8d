//! Predicts what the standby copies do in one loss: which take over, which wait for a user, and which primaries freeze.
//!
//! The rule is the one on which the leader acts. The promotions then run on the copy of the state, so the planner shows
//! whether the tasks start.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_types::{
    id::{NodeId, StandbyId},
    node::NodeState,
    problem::StandbyObstacle,
    stack::owner,
    standby::{LostPeriod, PromotionCause, Standby, lease_span},
    time::Timestamp,
};

use super::{FailoverForecast, LossCause, LossEffect, LossQuery, LossSubject, Outcome, SiteLoss};
use crate::{
    cluster::{
        lease_timing::LeaseTiming,
        liveness::ClusterView,
        problems::standbys::{
            failover_obstacle, gap, gap_of_group, lacking_copy, lacking_node, peak_age,
        },
    },
    command::StandbyCommand,
    preview::Simulation,
    state::State,
    volumes::{
        node_name,
        operations::standbys::{FailoverObstacle, check_failover, choose, copy},
        standbys::{self, StandbyGroup},
    },
};

/// Typical time from the end of `after` until the tasks serve. It covers the promotion and their start.
const START_TIME: Duration = Duration::from_secs(12);
/// Times are rounded up to this many seconds, because no two rounds take the same time.
const STEP_SECONDS: u64 = 5;

/// The part of the standbys in one loss.
#[derive(Default)]
pub(super) struct StandbyLoss<'a> {
    promoted: Vec<&'a Standby>,
    /// The effects on the stacks that do not fail over.
    waiting: Vec<LossEffect>,
    /// The volumes that go to the node of a standby.
    pub(super) promoted_volumes: BTreeSet<String>,
    /// The volumes of the stacks that do not fail over.
    pub(super) waiting_volumes: BTreeSet<String>,
    /// Those of the waiting volumes that have a copy on a remaining node.
    copied_volumes: BTreeSet<String>,
    /// The volumes whose tasks freeze on a remaining node, each with the name of its standby's node.
    pub(super) frozen_volumes: BTreeMap<String, String>,
}

impl<'a> StandbyLoss<'a> {
    pub(super) fn of(
        view: ClusterView<'a>,
        query: &LossQuery,
        groups: &[StandbyGroup],
        lost: &BTreeSet<NodeId>,
        has_quorum: bool,
    ) -> Self {
        let mut loss = Self::default();
        for group in groups.iter().filter(|group| lost.contains(&group.primary)) {
            let row = group.standby(view.state);
            let cause = match row {
                Some(row) => obstacle(view, query, row, lost, has_quorum),
                None => Some(LossCause::NoStandby(
                    lacking_node(view, group).map(|why| Box::new(gap_of_group(view, group, why))),
                )),
            };
            let Some(cause) = cause else {
                loss.promoted.extend(row);
                continue;
            };
            loss.waiting_volumes.extend(group.volumes.keys().cloned());
            if let Some(row) = row
                && !lost.contains(&row.node)
                && lacking_copy(view, row).is_none()
            {
                loss.copied_volumes.extend(row.volumes.keys().cloned());
            }
            loss.waiting
                .push(effect(&group.stack, Outcome::DataUnavailable, cause));
        }
        for row in &loss.promoted {
            let disposable = standbys::uncopied(view.state, row).disposable;
            loss.promoted_volumes.extend(row.volumes.keys().cloned());
            loss.promoted_volumes.extend(disposable);
        }
        if !has_quorum {
            loss.frozen_volumes = frozen_volumes(view, lost);
        }
        loss
    }

    /// Returns whether the volume outlives the disk of its node.
    pub(super) fn keeps(&self, volume: &str) -> bool {
        self.promoted_volumes.contains(volume) || self.copied_volumes.contains(volume)
    }

    /// Applies the commands of the failovers. If one is rejected, the tasks keep waiting for their volumes.
    pub(super) fn promote(&self, simulation: &mut Simulation, now: Timestamp) {
        for row in &self.promoted {
            let id = row.id;
            let cause = PromotionCause::Failover;
            let begin = StandbyCommand::BeginPromotion { id, cause };
            if let Ok(version) = simulation.apply(begin.into()) {
                let lost = LostPeriod {
                    node: row.primary,
                    from: now,
                    until: now,
                };
                let _ = simulation.apply(StandbyCommand::Promote { id, version, lost }.into());
            }
        }
    }

    /// Returns the effects on the stacks. `of_services` and `sites` show whether a promotion brings a stack back.
    pub(super) fn into_effects(
        self,
        view: ClusterView<'_>,
        query: &LossQuery,
        of_services: &[LossEffect],
        sites: &[SiteLoss],
    ) -> Vec<LossEffect> {
        let mut effects = self.waiting;
        for row in self.promoted {
            let outcomes: Vec<Outcome> = of_services
                .iter()
                .filter(|effect| effect.stack.as_ref() == Some(&row.stack) && !effect.may_stop)
                .map(|effect| effect.outcome)
                .collect();
            let has_offline_site = sites.iter().any(|site| {
                site.stack.as_ref() == Some(&row.stack) && site.state.outcome() == Outcome::Stops
            });
            let is_back =
                !outcomes.is_empty() && !outcomes.contains(&Outcome::Stops) && !has_offline_site;
            let names = if is_back {
                public_names(view.state, query, &row.stack)
            } else {
                vec![format!("the data of stack {}", row.stack)]
            };
            let cause = LossCause::Failover(Box::new(forecast(view, row, names)));
            effects.push(effect(&row.stack, Outcome::Restarts, cause));
        }
        effects
    }
}

fn effect(stack: &str, outcome: Outcome, cause: LossCause) -> LossEffect {
    LossEffect {
        subject: LossSubject::Stack(stack.to_owned()),
        stack: Some(stack.to_owned()),
        ..LossEffect::of_cluster(outcome, cause)
    }
}

/// Returns why the row's copy does not take the place of its lost primary.
fn obstacle(
    view: ClusterView<'_>,
    query: &LossQuery,
    row: &Standby,
    lost: &BTreeSet<NodeId>,
    has_quorum: bool,
) -> Option<LossCause> {
    if lost.contains(&row.node) {
        return Some(LossCause::StandbyLost(node_name(view.state, row.node)));
    }
    if query.assumes_copies && has_quorum && row.settings.max_loss.is_some() {
        return None;
    }
    let checked = check_failover(view, row).and_then(|()| check_peak_age(view, row));
    let obstacle = checked
        .err()
        .map(|obstacle| failover_obstacle(view, row, obstacle));
    if !has_quorum && lacking_copy(view, row).is_none() {
        let standby = gap(view, row, StandbyObstacle::NoFence);
        return Some(LossCause::StandbyWithoutQuorum {
            copy: standby.describe_copy(),
            nodes: view.state.nodes.len(),
        });
    }
    obstacle.map(|obstacle| LossCause::NoFailover(Box::new(gap(view, row, obstacle))))
}

/// The host may fail at any moment between two rounds, so the copy must be young enough at the worst one.
fn check_peak_age(view: ClusterView<'_>, row: &Standby) -> Result<(), FailoverObstacle> {
    let age = peak_age(view, row).unwrap_or_default();
    let loss = age.saturating_add(serving_time(row));
    if Some(loss) > row.settings.max_loss {
        return Err(FailoverObstacle::TooOld(loss));
    }
    Ok(())
}

/// Returns for how long the row's primary takes writes after it was cut off.
fn serving_time(row: &Standby) -> Duration {
    lease_span(row.fence.unwrap_or_default())
}

fn forecast(view: ClusterView<'_>, row: &Standby, names: Vec<String>) -> FailoverForecast {
    let sender = view.liveness.sender_report(row);
    let pause = sender.map(|(report, _)| report.pause).unwrap_or_default();
    let interval = row.settings.delay_after(pause);
    let age = peak_age(view, row).unwrap_or_default().max(interval);
    // The leader counts `after` from the expiry of the node's lease, and promotes no copy that loses more.
    let after = row.settings.after.max(row.fence.unwrap_or_default());
    let outage = LeaseTiming::of(view.state).lease + after + START_TIME;
    let max_loss = row.settings.max_loss.unwrap_or_default();
    let loss = next_step_above(age).min(max_loss);
    FailoverForecast {
        names,
        primary: node_name(view.state, row.primary),
        node: node_name(view.state, row.node),
        age: copy(view, row).map(|copy| copy.age).unwrap_or_default(),
        outage: Duration::from_secs(outage.as_secs().next_multiple_of(STEP_SECONDS)),
        loss,
        loss_if_cut_off: (loss + serving_time(row)).min(max_loss),
    }
}

fn next_step_above(duration: Duration) -> Duration {
    Duration::from_secs((duration.as_secs() + 1).next_multiple_of(STEP_SECONDS))
}

/// Returns the routes of the stack, or else its name.
fn public_names(state: &State, query: &LossQuery, stack: &str) -> Vec<String> {
    let routes: BTreeSet<String> = state
        .services()
        .filter(|service| owner(&service.spec.labels) == Some(stack))
        .filter_map(|service| query.routes.services.get(&service.id))
        .flat_map(|routed| &routed.rules)
        .filter(|rule| rule.port != 0)
        .map(|rule| rule.name())
        .collect();
    if routes.is_empty() {
        return vec![format!("stack {stack}")];
    }
    routes.into_iter().collect()
}

/// Without a leader, a primary has its lease only from the node of its standby.
fn frozen_volumes(view: ClusterView<'_>, lost: &BTreeSet<NodeId>) -> BTreeMap<String, String> {
    let is_away = |node: NodeId| lost.contains(&node) || view.liveness.of(node) == NodeState::Down;
    let mut frozen = BTreeMap::new();
    for row in view.state.standbys().iter() {
        let sender = view.liveness.sender_report(row);
        let has_copy =
            copy(view, row).is_some() || sender.is_some_and(|(report, _)| report.age.is_some());
        if row.fence.is_some() && has_copy && is_away(row.node) && !is_away(row.primary) {
            for name in row.volumes.keys() {
                frozen.insert(name.clone(), node_name(view.state, row.node));
            }
        }
    }
    frozen
}

/// Returns the state in which each stack with `max_loss` has the standby that the leader is going to give it, or `None`
/// if no stack has that setting. A first deployment is judged by this state, because it cannot have a copy yet.
pub(super) fn with_future_standbys(view: ClusterView<'_>) -> Option<State> {
    let settings = standbys::settings(view.state);
    if settings.values().all(|one| one.max_loss.is_none()) {
        return None;
    }
    let mut simulation = Simulation::new(view.state.clone(), view.liveness, view.now);
    for (number, group) in (1..).zip(standbys::groups(view.state)) {
        let state = simulation.state();
        let Ok(node) = choose(ClusterView { state, ..view }, &group) else {
            continue;
        };
        let row = Standby {
            id: StandbyId::from_bits(number),
            stack: group.stack,
            primary: group.primary,
            node,
            volumes: group.volumes,
            settings: group.settings,
            fence: group.settings.fence(),
            since: view.now,
            promotion: None,
            is_recovered: false,
        };
        // A move or a promotion keeps the present row.
        let _ = simulation.apply(StandbyCommand::Put(Box::new(row)).into());
    }
    Some(simulation.state().clone())
}
