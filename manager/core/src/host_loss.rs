//! Predicts what the loss of each host would do, for `cluster check` and for the warnings of plans.
//!
//! The real planner runs on a copy of the state in which the host is down. This module adds only what the planner does
//! not know: the quorum, images and paths on the nodes, measured memory, and backups. What it cannot know is
//! [`Outcome::Unknown`].

mod effect;
mod services;

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    backup::StoreLocation,
    id::{NodeId, ServiceId},
    node::NodeState,
    placement::NodeField,
    show,
    stack::owner,
};

pub use self::effect::{LossCause, LossEffect, LossSubject, Outcome};
use crate::{
    constraints::field,
    liveness::ClusterView,
    state::{BackupSubject, State},
    volumes,
};

/// Maximum work of a check, in planned slots, and of one that nobody has asked for.
const WORK_MAX: usize = 3_000_000;
const QUICK_WORK_MAX: usize = 150_000;
/// Maximum number of names in a warning.
const NAMES_MAX: usize = 4;

#[derive(Clone, Debug, Default)]
pub struct LossQuery {
    /// Nodes with the same value are lost together. A node without one is lost alone.
    pub by: Option<NodeField>,
    pub is_quick: bool,
    /// The managers with a vote, and whether each of them works.
    pub voters: BTreeMap<NodeId, bool>,
    /// Whether a node's engine has the image of a service, as far as it was queried.
    pub images: BTreeMap<(ServiceId, NodeId), bool>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostLoss {
    pub name: String,
    pub nodes: BTreeSet<NodeId>,
    /// The worst first.
    pub effects: Vec<LossEffect>,
}

/// Returns whether any node has the property.
#[must_use]
pub fn can_group(state: &State, by: &NodeField) -> bool {
    state.nodes().any(|node| field::value(by, node).is_some())
}

/// Returns the losses in order of their names. Nodes that are down stay down in each of them.
#[must_use]
pub fn check(view: ClusterView<'_>, query: &LossQuery) -> Vec<HostLoss> {
    let state = view.state;
    let mut groups = BTreeMap::<_, BTreeSet<NodeId>>::new();
    for node in state
        .nodes()
        .filter(|node| view.liveness.of(node.id) != NodeState::Down)
    {
        let value = query
            .by
            .as_ref()
            .and_then(|by| Some(format!("{by}={}", field::value(by, node)?)));
        let name = value.unwrap_or_else(|| volumes::node_name(state, node.id));
        groups.entry(name).or_default().insert(node.id);
    }
    let mut budget = if query.is_quick {
        QUICK_WORK_MAX
    } else {
        WORK_MAX
    };
    let unseen = state
        .nodes()
        .find(|node| view.liveness.of(node.id) == NodeState::Unknown);
    let losses = groups.into_iter().map(|(name, nodes)| {
        let effects = match unseen {
            Some(node) => Err(LossCause::NodeUnseen(volumes::node_name(state, node.id))),
            None => effects(view, query, &nodes, &mut budget).ok_or(LossCause::TooLarge),
        };
        let effects =
            effects.unwrap_or_else(|cause| vec![LossEffect::of_cluster(Outcome::Unknown, cause)]);
        HostLoss {
            name,
            nodes,
            effects,
        }
    });
    losses.collect()
}

/// Returns `None` if the budget does not suffice.
fn effects(
    view: ClusterView<'_>,
    query: &LossQuery,
    lost: &BTreeSet<NodeId>,
    budget: &mut usize,
) -> Option<Vec<LossEffect>> {
    let state = view.state;
    // The copies of the state, and the passes over it.
    *budget = budget.checked_sub(state.nodes.len() + state.services.len())?;
    let voters = query.voters.len();
    let left = query
        .voters
        .iter()
        .filter(|(node, works)| **works && !lost.contains(node))
        .count();
    let has_quorum = 2 * left > voters;
    let mut effects = services::effects(view, query, lost, has_quorum, budget)?;
    if !has_quorum {
        let cause = LossCause::Quorum {
            left,
            voters,
            nodes: state.nodes.len(),
        };
        effects.push(LossEffect::of_cluster(Outcome::Stops, cause));
    }
    effects.extend(of_data(state, lost));
    effects.sort_by(|one, other| (other.outcome, &one.subject).cmp(&(one.outcome, &other.subject)));
    Some(effects)
}

fn of_data(state: &State, lost: &BTreeSet<NodeId>) -> impl Iterator<Item = LossEffect> {
    let operations = state.operations();
    let there = state.volumes().pinned().filter(|volume| {
        volume.content.has_data() && volume.node.is_some_and(|node| lost.contains(&node))
    });
    there.map(|volume| {
        let record = operations.record(&BackupSubject::Volume(volume.name.clone()));
        let cause =
            match record.and_then(|record| Some((record.success.as_ref()?, record.is_damaged))) {
                Some((_, true)) => LossCause::BackupDamaged,
                Some(((at, store), false)) => {
                    let location = operations
                        .stores
                        .get(store)
                        .map(|store| StoreLocation::parse(&store.url));
                    let is_directory = matches!(location, Some(Ok(StoreLocation::Directory(_))));
                    LossCause::Backup {
                        at: *at,
                        is_directory,
                    }
                }
                None => LossCause::NoBackup {
                    has_store: operations.has_writable_store(),
                },
            };
        LossEffect {
            subject: LossSubject::Volume(volume.name.clone()),
            stack: owner(&volume.labels).map(str::to_owned),
            ..LossEffect::of_cluster(Outcome::DataUnavailable, cause)
        }
    })
}

/// Returns a sentence for each way in which services survive a loss less well in the state `after`. Losses that take
/// the quorum are left out, because no change of a service causes or cures them.
#[must_use]
pub fn warnings(
    before: ClusterView<'_>,
    after: &State,
    voters: BTreeMap<NodeId, bool>,
) -> Vec<String> {
    let query = LossQuery {
        is_quick: true,
        voters,
        ..LossQuery::default()
    };
    let worst = |view| {
        let mut worst = BTreeMap::<String, Outcome>::new();
        for loss in check(view, &query) {
            match loss
                .effects
                .iter()
                .find(|one| one.subject == LossSubject::Cluster)
            {
                Some(effect) if effect.outcome == Outcome::Unknown => return None,
                Some(_) => continue,
                None => {}
            }
            for effect in loss.effects {
                if let (Some(gap), LossSubject::Service(name)) =
                    (effect.certain_gap(), effect.subject)
                {
                    let known = worst.entry(name).or_insert(gap);
                    *known = gap.max(*known);
                }
            }
        }
        Some(worst)
    };
    let new = worst(ClusterView {
        state: after,
        ..before
    })
    .filter(|new| !new.is_empty());
    let Some((old, new)) = new.and_then(|new| Some((worst(before)?, new))) else {
        return Vec::new();
    };
    let ways = [
        (Outcome::Stops, "stop"),
        (Outcome::Overloads, "leave too little memory for"),
        (Outcome::Fewer, "leave no room for some replicas of"),
    ];
    let sentences = ways.into_iter().filter_map(|(outcome, verb)| {
        let worse = new
            .iter()
            .filter(|(name, new)| **new == outcome && old.get(*name) < Some(new));
        let names = Vec::from_iter(worse.map(|(name, _)| format!("service {name}")));
        (!names.is_empty()).then(|| {
            let names = show::listed(&names, NAMES_MAX);
            format!(
                "the loss of one node would then {verb} {names}; `muster cluster check` shows why"
            )
        })
    });
    sentences.collect()
}
