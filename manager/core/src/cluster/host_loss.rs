//! Predicts what the loss of each host would do, for `cluster check`, for plans and for `survives-host-loss`.
//!
//! The real planner runs on a copy of the state in which the host is down. This module adds only what the planner does
//! not know: the quorum, images and paths on the nodes, measured memory, backups and standby copies. What it cannot
//! know is [`Outcome::Unknown`].

mod advice;
mod change;
mod effect;
mod services;
mod sites;
mod standbys;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    backup::StoreLocation,
    id::{NodeId, ServiceId},
    node::NodeState,
    placement::NodeField,
    problem::{Problem, ProblemCause, SubjectKind},
    route::table::RouteTable,
    stack::owner,
    time::Timestamp,
};

pub use self::{
    change::{LossError, admit, warnings},
    effect::{FailoverForecast, LossCause, LossEffect, LossSubject, Outcome},
    sites::{SiteBackup, SiteLoss, SiteOutcome},
};
use self::{sites::Sites, standbys::StandbyLoss};
use crate::{
    cluster::liveness::ClusterView,
    services::constraints::field,
    state::{BackupSubject, State},
    volumes::{self, standbys::StandbyGroup},
};

/// Maximum work of a check, in planned slots, and of one that nobody has asked for.
const WORK_MAX: usize = 3_000_000;
const QUICK_WORK_MAX: usize = 150_000;

#[derive(Clone, Debug, Default)]
pub struct LossQuery {
    /// Nodes with the same value are lost together. A node without one is lost alone.
    pub by: Option<NodeField>,
    pub is_quick: bool,
    /// The managers with a vote, and whether each of them works.
    pub voters: BTreeMap<NodeId, bool>,
    /// See [`crate::cluster::problems::unprobed`].
    pub unprobed: BTreeSet<NodeId>,
    /// Whether a node's engine has the image of a service, as far as it was queried.
    pub images: BTreeMap<(ServiceId, NodeId), bool>,
    /// Has the names of the sites.
    pub routes: Arc<RouteTable>,
    /// Each stack with `max_loss` counts as having a current copy, if a node can keep one.
    pub assumes_copies: bool,
    /// The present problems. They show the sites that fail although their tasks are ready.
    pub problems: Vec<Problem>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostLoss {
    pub name: String,
    pub nodes: BTreeSet<NodeId>,
    /// The worst first.
    pub effects: Vec<LossEffect>,
    /// The sites that suffer from the effects, the worst first.
    pub sites: Vec<SiteLoss>,
}

/// Returns whether any node has the property.
#[must_use]
pub fn can_group(state: &State, by: &NodeField) -> bool {
    state.nodes().any(|node| field::value(by, node).is_some())
}

/// Returns the losses in order of their names. Nodes that are down stay down in each of them.
#[must_use]
pub fn check(view: ClusterView<'_>, query: &LossQuery) -> Vec<HostLoss> {
    let future = if query.assumes_copies {
        standbys::with_future_standbys(view)
    } else {
        None
    };
    let state = future.as_ref().unwrap_or(view.state);
    let view = ClusterView { state, ..view };
    let standby_groups = volumes::standbys::groups(state);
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
    let sites = Sites::of(state, |id| query.routes.services.get(&id).map(Arc::as_ref));
    let mut offline_sites = sites.offline_already(view);
    offline_sites.extend(sites::failing_already(&query.problems));
    let shared = SharedFacts {
        standby_groups,
        offline_sites,
        sites,
    };
    let losses = groups.into_iter().map(|(name, nodes)| {
        let predicted = match unseen {
            Some(node) => Err(LossCause::NodeUnseen(volumes::node_name(state, node.id))),
            None => predict(view, query, &shared, &nodes, &mut budget).ok_or(LossCause::TooLarge),
        };
        let (effects, sites) = predicted.unwrap_or_else(|cause| {
            let unknown = LossEffect::of_cluster(Outcome::Unknown, cause);
            (vec![unknown], Vec::new())
        });
        HostLoss {
            name,
            nodes,
            effects,
            sites,
        }
    });
    losses.collect()
}

/// What all losses of one check have in common.
struct SharedFacts<'a> {
    standby_groups: Vec<StandbyGroup>,
    sites: Sites<'a>,
    offline_sites: Vec<SiteLoss>,
}

/// Returns `None` if the budget does not suffice.
fn predict(
    view: ClusterView<'_>,
    query: &LossQuery,
    shared: &SharedFacts<'_>,
    lost: &BTreeSet<NodeId>,
    budget: &mut usize,
) -> Option<(Vec<LossEffect>, Vec<SiteLoss>)> {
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
    let standbys = StandbyLoss::of(view, query, &shared.standby_groups, lost, has_quorum);
    let mut effects = services::effects(view, query, lost, &standbys, has_quorum, budget)?;
    if !has_quorum {
        let cause = LossCause::Quorum {
            left,
            voters,
            nodes: state.nodes.len(),
            workers_to_promote: workers_to_promote(view, query),
        };
        effects.push(LossEffect::of_cluster(Outcome::Stops, cause));
    }
    effects.extend(of_data(state, lost, &standbys));
    let sites = shared.sites.losses(
        state,
        &effects,
        &standbys,
        &shared.offline_sites,
        has_quorum,
    );
    let of_stacks = standbys.into_effects(view, query, &effects, &sites);
    effects.extend(of_stacks);
    effects.sort_by(|one, other| (other.outcome, &one.subject).cmp(&(one.outcome, &other.subject)));
    Some((effects, sites))
}

/// Returns the names of the workers that are up, if three managers need all of them. Otherwise the user chooses.
fn workers_to_promote(view: ClusterView<'_>, query: &LossQuery) -> Vec<String> {
    let workers: Vec<String> = view
        .state
        .nodes()
        .filter(|node| !query.voters.contains_key(&node.id))
        .filter(|node| view.liveness.of(node.id) != NodeState::Down)
        .map(|node| volumes::node_name(view.state, node.id))
        .collect();
    if query.voters.len() + workers.len() == 3 {
        workers
    } else {
        Vec::new()
    }
}

fn of_data(
    state: &State,
    lost: &BTreeSet<NodeId>,
    standbys: &StandbyLoss<'_>,
) -> impl Iterator<Item = LossEffect> {
    let operations = state.operations();
    let there = state.volumes().pinned().filter(|volume| {
        volume.content.has_data()
            && volume.node.is_some_and(|node| lost.contains(&node))
            && !standbys.keeps(&volume.name)
    });
    there.map(|volume| {
        let record = operations.record(&BackupSubject::Volume(volume.name.clone()));
        let holder = record.and_then(|record| record.on_disk_of);
        let is_lost_too = holder.is_some_and(|node| lost.contains(&node));
        let cause = match record
            .and_then(|record| Some((record.success.as_ref()?, record.is_damaged)))
        {
            Some((_, true)) => LossCause::BackupDamaged,
            Some(((_, store), false)) if is_lost_too => LossCause::BackupOnSameHost(store.clone()),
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
            None => {
                let own = volume.backup.as_ref().map(|backup| &backup.policy.store);
                let writable = operations
                    .stores
                    .values()
                    .filter(|store| !store.is_read_only);
                let store = writable.min_by_key(|store| Some(&store.name) != own);
                LossCause::NoBackup {
                    store: store.map(|store| store.name.clone()),
                }
            }
        };
        LossEffect {
            subject: LossSubject::Volume(volume.name.clone()),
            stack: owner(&volume.labels).map(str::to_owned),
            ..LossEffect::of_cluster(Outcome::DataUnavailable, cause)
        }
    })
}

#[must_use]
pub fn is_required(state: &State) -> bool {
    state
        .cluster()
        .is_some_and(|cluster| cluster.spec.must_survive_host_loss)
}

/// Returns one problem for each subject that keeps the check from passing.
#[must_use]
pub fn problems(losses: &[HostLoss], now: Timestamp) -> Vec<Problem> {
    let mut gaps = BTreeMap::<_, (&LossEffect, Vec<String>)>::new();
    for loss in losses {
        // The problem of the quorum stands for the services that stop with it. An unseen node has its own.
        let failing = loss.effects.iter().filter(|one| {
            one.outcome >= Outcome::Unknown
                && !one.may_stop
                && !matches!(
                    one.cause,
                    Some(LossCause::NoLeader | LossCause::NodeUnseen(_))
                )
        });
        for effect in failing {
            let (worst, nodes) = gaps.entry(&effect.subject).or_insert((effect, Vec::new()));
            if effect.outcome > worst.outcome {
                *worst = effect;
            }
            nodes.push(loss.name.clone());
        }
    }
    let problems = gaps.into_values().map(|(effect, nodes)| {
        let (kind, name) = match &effect.subject {
            LossSubject::Cluster => (SubjectKind::Cluster, ""),
            LossSubject::Stack(name) => (SubjectKind::Stack, name.as_str()),
            LossSubject::Service(name) => (SubjectKind::Service, name.as_str()),
            LossSubject::Volume(name) => (SubjectKind::Volume, name.as_str()),
        };
        let (detail, _) = effect.describe(now);
        Problem {
            stack: effect.stack.clone(),
            ..Problem::new(kind, name, ProblemCause::HostLossRisk { nodes, detail })
        }
    });
    problems.collect()
}
