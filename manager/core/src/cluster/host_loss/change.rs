//! Compares the losses before and after a change, to warn of it or to reject it.
//!
//! Losses that take the quorum are left out, because no change of a service causes or cures them.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use muster_types::{id::NodeId, service::Service, show, stack::owner, waiting::WaitingOn};

use super::{
    LossCause, LossEffect, LossQuery, LossSubject, Outcome, Sites, advice, check, is_required,
};
use crate::{
    cluster::liveness::ClusterView,
    preview::pending,
    routing,
    services::progress::{Down, task::is_serving},
    state::State,
};

/// Maximum number of names in a warning.
const NAMES_MAX: usize = 4;
const MAKE_ROOM: &str = "run fewer or smaller replicas, or add a node";

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChangeKind {
    /// The service has lost all of its ready tasks, or lacks some while a node is down.
    Repair,
    /// It keeps the settings of its tasks, and gets fewer of them.
    Reduction,
    Other,
}

/// The loss that is worst for a service.
struct LossGap {
    outcome: Outcome,
    node: String,
    effect: LossEffect,
    /// The replicas in its spec.
    wanted: Option<u32>,
}

impl LossGap {
    fn is_wider_than(&self, old: &Self) -> bool {
        let has_grown = old.wanted < self.wanted;
        old.outcome < self.outcome
            || has_grown && [old.outcome, self.outcome] == [Outcome::Overloads; 2]
    }
}

/// A reason for which `survives-host-loss` rejects a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossError {
    reason: String,
    next_step: String,
}

impl fmt::Display for LossError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { reason, next_step } = self;
        write!(
            out,
            "the cluster requires survives-host-loss, and {reason}; {next_step}"
        )
    }
}

/// Returns the gaps by service, or the reason why they are unknown.
fn gaps(
    view: ClusterView<'_>,
    query: &LossQuery,
) -> Result<BTreeMap<String, LossGap>, Box<LossEffect>> {
    let mut worst = BTreeMap::<String, LossGap>::new();
    for loss in check(view, query) {
        match loss
            .effects
            .iter()
            .find(|one| one.subject == LossSubject::Cluster)
        {
            Some(effect) if effect.outcome == Outcome::Unknown => {
                return Err(Box::new(effect.clone()));
            }
            Some(_) => continue,
            None => {}
        }
        for effect in loss.effects {
            if let Some(outcome) = effect.certain_gap()
                && let LossSubject::Service(name) = effect.subject.clone()
                && worst.get(&name).is_none_or(|known| known.outcome < outcome)
            {
                let node = loss.name.clone();
                let wanted = view
                    .state
                    .service_named(&name)
                    .and_then(|service| service.spec.mode.replicas());
                worst.insert(
                    name,
                    LossGap {
                        outcome,
                        node,
                        effect,
                        wanted,
                    },
                );
            }
        }
    }
    Ok(worst)
}

fn wider_gaps(
    before: ClusterView<'_>,
    after: &State,
    query: &LossQuery,
) -> Result<BTreeMap<String, LossGap>, Box<LossEffect>> {
    let mut new = gaps(
        ClusterView {
            state: after,
            ..before
        },
        query,
    )?;
    if !new.is_empty() {
        let old = gaps(before, query)?;
        new.retain(|name, new| old.get(name).is_none_or(|old| new.is_wider_than(old)));
    }
    Ok(new)
}

/// Each of two changes may fit alone, and a canary where all tasks do not. But a paused rollout may never complete.
fn wider_gaps_now_or_later(
    before: ClusterView<'_>,
    after: &State,
    query: &LossQuery,
) -> Result<BTreeMap<String, LossGap>, Box<LossEffect>> {
    let mut gaps = wider_gaps(before, after, query)?;
    let of_others = after.services().filter(|new| {
        new.rollout.iter().any(|one| !one.state.is_over())
            && before
                .state
                .service(new.id)
                .is_some_and(|old| old.spec == new.spec)
    });
    for held in BTreeSet::from([BTreeSet::new(), of_others.map(|one| one.id).collect()]) {
        let completed = |state| {
            pending::completed(ClusterView { state, ..before }, &held).ok_or_else(too_large)
        };
        let new = completed(after)?;
        if new.applied().index != after.applied().index {
            let state = &completed(before.state)?;
            let mut later = wider_gaps(ClusterView { state, ..before }, &new, query)?;
            later.extend(displaced(state, &new));
            later.retain(|name, gap| gaps.get(name).is_none_or(|now| now.outcome < gap.outcome));
            gaps.append(&mut later);
        }
    }
    Ok(gaps)
}

/// Returns the accepted services whose room the change takes before they have started. No loss shows them.
fn displaced(before: &State, after: &State) -> impl Iterator<Item = (String, LossGap)> {
    let node_of = |state: &State, service| {
        let mut active = state
            .tasks_of_service(service)
            .filter(|task| task.is_active());
        active.find_map(|task| task.node_id)
    };
    before.services().filter_map(move |old| {
        after.service(old.id).filter(|new| {
            !new.spec.mode.is_job() && node_of(after, new.id).is_none() && new.spec == old.spec
        })?;
        let effect = super::services::effect(old, Outcome::Stops, None, [1, 0]);
        let gap = LossGap {
            outcome: effect.certain_gap()?,
            node: crate::volumes::node_name(before, node_of(before, old.id)?),
            effect,
            wanted: old.spec.mode.replicas(),
        };
        Some((old.spec.name.clone(), gap))
    })
}

fn too_large() -> Box<LossEffect> {
    Box::new(LossEffect::of_cluster(
        Outcome::Unknown,
        LossCause::TooLarge,
    ))
}

/// Returns a sentence for each way in which services survive a loss less well in the state `after`.
#[must_use]
pub fn warnings(
    before: ClusterView<'_>,
    after: &State,
    voters: BTreeMap<NodeId, bool>,
) -> Vec<String> {
    let query = LossQuery {
        is_quick: true,
        voters,
        assumes_copies: true,
        ..LossQuery::default()
    };
    sentences(
        before.state,
        after,
        &wider_gaps(before, after, &query).unwrap_or_default(),
    )
}

/// Like [`warnings`], but rejects a change that makes the check fail if the cluster requires it to pass.
///
/// `is_partial` is true if the simulation that led to `after` has given up.
pub fn admit(
    before: ClusterView<'_>,
    after: &State,
    is_partial: bool,
    voters: BTreeMap<NodeId, bool>,
) -> Result<Vec<String>, Vec<LossError>> {
    if !is_required(before.state) {
        return Ok(warnings(before, after, voters));
    }
    let query = LossQuery {
        voters,
        assumes_copies: true,
        ..LossQuery::default()
    };
    let changes = changes(before, after);
    let gaps = if is_partial {
        Err(too_large())
    } else {
        wider_gaps_now_or_later(before, after, &query)
    };
    let gaps = match gaps {
        Ok(gaps) => gaps,
        Err(_) if changes.values().all(|kind| *kind != ChangeKind::Other) => BTreeMap::new(),
        Err(unknown) => {
            let (reason, next_step) = unknown.describe(before.now);
            let next_step = next_step.filter(|_| unknown.cause != Some(LossCause::TooLarge));
            let next_step = next_step
                .unwrap_or_else(|| "remove it from `muster cluster update --require`".to_owned());
            return Err(vec![LossError { reason, next_step }]);
        }
    };
    let has_repair = changes.values().any(|kind| *kind == ChangeKind::Repair);
    let failing = gaps
        .iter()
        .filter(|(_, gap)| gap.outcome >= Outcome::Overloads);
    let errors: Vec<_> = failing
        .filter_map(|(name, gap)| {
            let (effect, next_step) = match changes.get(name.as_str()) {
                Some(ChangeKind::Repair) => return None,
                Some(ChangeKind::Reduction | ChangeKind::Other) => {
                    (gap.effect.describe(before.now).0, next_step(gap))
                }
                None if has_repair => return None,
                // The cause could show the caller details of another stack.
                None => (
                    format!("no room is left for service {name}"),
                    MAKE_ROOM.to_owned(),
                ),
            };
            Some(LossError {
                reason: format!("without node {}, {effect}", gap.node),
                next_step,
            })
        })
        .collect();
    if errors.is_empty() {
        Ok(sentences(before.state, after, &gaps))
    } else {
        Err(errors)
    }
}

/// The commands of `cluster check` do not fit, because they update a service that has the change already.
fn next_step(gap: &LossGap) -> String {
    let effect = &gap.effect;
    if gap.outcome == Outcome::Overloads {
        return MAKE_ROOM.to_owned();
    }
    if let Some(LossCause::AwaitsPromotion(_)) = &effect.cause {
        return "give its stack an `x-muster.standby.max_loss` and a second node that can run it"
            .to_owned();
    }
    if let Some(LossCause::Unplaced(WaitingOn::Volume { name, .. })) = &effect.cause {
        return advice::for_volume(name, effect.gap_subject()).to_string();
    }
    match effect.next_step() {
        Some(step) if effect.stack.is_some() => step.to_string(),
        Some(_) | None => "let a second node serve it".to_owned(),
    }
}

/// Returns the new and changed services by name, without jobs.
fn changes<'a>(before: ClusterView<'_>, after: &'a State) -> BTreeMap<&'a str, ChangeKind> {
    let down: Down = before.liveness.all_down().map(|(node, _)| node).collect();
    let is_broken = |old: &Service| {
        let tasks = || before.state.tasks_of_service(old.id);
        // A crash loop pushes the tasks that were ready out of the history.
        let has_run = tasks().any(|task| task.node_id.is_some());
        let serving = tasks().filter(|task| is_serving(task, &down)).count();
        let wanted = old.spec.mode.replicas().unwrap_or(1) as usize;
        !old.is_dormant() && serving < wanted && has_run && (serving == 0 || !down.is_empty())
    };
    let services = after.services().filter(|new| !new.spec.mode.is_job());
    let changes = services.filter_map(|new| {
        let kind = match before.state.service(new.id) {
            Some(old) if old.spec == new.spec => return None,
            Some(old) if is_broken(old) => ChangeKind::Repair,
            Some(_) if new.spec.is_stopped() => ChangeKind::Reduction,
            Some(old)
                if old.spec.task == new.spec.task
                    && new.spec.mode.replicas() < old.spec.mode.replicas() =>
            {
                ChangeKind::Reduction
            }
            Some(_) | None => ChangeKind::Other,
        };
        Some((new.spec.name.as_str(), kind))
    });
    changes.collect()
}

/// Returns the words for the sites that go offline with the services that stop. They are empty if there is none.
///
/// A change of services names only the sites of their stacks, because its caller may not see the others.
fn offline_sites(before: &State, state: &State, gaps: &BTreeMap<String, LossGap>) -> String {
    let changed_stacks: BTreeSet<Option<&str>> = state
        .services()
        .filter(|new| {
            before
                .service(new.id)
                .is_none_or(|old| old.spec != new.spec)
        })
        .map(|service| owner(&service.spec.labels))
        .collect();
    let routed = routing::services(state);
    let sites = Sites::of(state, |id| routed.get(&id));
    let stopped = gaps.iter().filter(|(_, gap)| gap.outcome == Outcome::Stops);
    let names: BTreeSet<String> = stopped
        .flat_map(|(service, _)| sites.needing(service))
        .filter(|(_, stack)| changed_stacks.is_empty() || changed_stacks.contains(stack))
        .map(|(name, _)| name.to_owned())
        // A service that only publishes ports is named already.
        .filter(|name| !gaps.contains_key(name))
        .collect();
    if names.is_empty() {
        return String::new();
    }
    let names: Vec<String> = names.into_iter().collect();
    format!(", and take {} offline", show::listed(&names, NAMES_MAX))
}

fn sentences(before: &State, after: &State, gaps: &BTreeMap<String, LossGap>) -> Vec<String> {
    let ways = [
        (Outcome::Stops, "stop"),
        (Outcome::Overloads, "leave too little memory for"),
        (Outcome::Unknown, "leave no majority of the members of"),
        (Outcome::Fewer, "leave no room for some replicas of"),
    ];
    let sentences = ways.into_iter().filter_map(|(outcome, verb)| {
        let worse = gaps.iter().filter(|(_, gap)| gap.outcome == outcome);
        let names: Vec<_> = worse.map(|(name, _)| format!("service {name}")).collect();
        (!names.is_empty()).then(|| {
            let names = show::listed(&names, NAMES_MAX);
            let sites = if outcome == Outcome::Stops {
                offline_sites(before, after, gaps)
            } else {
                String::new()
            };
            format!(
                "the loss of one node would then {verb} {names}{sites}; `muster cluster check` shows why"
            )
        })
    });
    sentences.collect()
}
