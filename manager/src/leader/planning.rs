//! Makes plans and proposes them, entry by entry.
//!
//! A short plan is made at once, under the state's read lock. A long one, such as a new leader's
//! first, is made from a copy of the state and on a thread of its own so that entries are applied
//! in the meantime.
//!
//! The state may change before and between the entries of a plan. Steps whose slot, service or node
//! has changed are therefore left out and planned again, and so is the rest of a plan when a node
//! goes down. Actions also name the versions that they were made for. After a change of the leader,
//! the remaining entries are void because of their term, and the new leader plans everything.

use std::{collections::BTreeSet, sync::Arc};

use muster_core::{
    action::Action,
    cluster::liveness::Liveness,
    command::Command,
    plan::{DirtySet, Plan, PlanInput, Step, plan},
    rejection::Rejection,
    state::{CommandOutcome, State},
};
use muster_raft::{
    consensus::proposer,
    replica::{ProposeError, Replica},
};
use muster_types::{
    id::NodeId,
    node::NodeState,
    time::Timestamp,
    version::{Term, Version},
};

use crate::{leader::ids::RandomIds, leases::Leases};

/// Maximum number of slots that are planned under the state's lock. This takes some ten
/// milliseconds.
const LOCKED_SLOTS_MAX: usize = 5_000;

/// PlanInput of one plan, except for the state.
#[derive(Debug)]
pub(super) struct PlanJob {
    pub(super) term: Term,
    pub(super) now: Timestamp,
    pub(super) liveness: Liveness,
    pub(super) dirty: DirtySet,
    pub(super) ids: RandomIds,
    pub(super) basis: PlanBasis,
}

/// The state that a plan was made from.
#[derive(Clone, Debug, Default)]
pub(super) struct PlanBasis {
    /// Last command in the state.
    pub(super) version: Version,
    pub(super) down: Arc<BTreeSet<NodeId>>,
}

impl PlanJob {
    pub(super) fn is_short(&self, state: &State) -> bool {
        self.dirty.slot_count(state) <= LOCKED_SLOTS_MAX
    }

    pub(super) fn plan(&mut self, state: &State) -> Plan {
        self.basis.version = Version(state.applied().index);
        let input = PlanInput {
            state,
            liveness: &self.liveness,
            now: self.now,
            dirty: &self.dirty,
        };
        plan(input, &mut self.ids)
    }

    /// Plans on another thread.
    pub(super) async fn plan_apart(mut self, state: State) -> (Self, Plan) {
        let planning = tokio::task::spawn_blocking(move || {
            let plan = self.plan(&state);
            (self, plan)
        });
        match planning.await {
            Ok(planned) => planned,
            Err(failed) => match failed.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The runtime is shutting down.
                Err(_cancelled) => std::future::pending().await,
            },
        }
    }
}

/// Result of proposing the entries of a plan.
#[derive(Debug, Default)]
pub(super) struct ExecutionResult {
    pub(super) actions: usize,
    pub(super) stale: usize,
    /// Steps that were left out or stale, and have to be planned again.
    pub(super) void: DirtySet,
    /// Entries were left out, or some actions of an entry that was too large.
    pub(super) is_cut: bool,
    pub(super) rejection: Option<Rejection>,
}

/// Proposes the entries one after the other. Stops at the first one that fails or is rejected, and
/// when a node goes down so that its tasks do not wait for the rest of a long plan.
pub(super) async fn execute(
    replica: &Replica,
    leases: &Leases,
    term: Term,
    basis: &PlanBasis,
    entries: Vec<Vec<(Step, Action)>>,
) -> Result<ExecutionResult, ProposeError> {
    let mut executed = ExecutionResult::default();
    // Versions of this plan's own entries. Their changes were planned.
    let mut own = BTreeSet::new();
    for entry in entries {
        if executed.actions > 0 && leases.down_now() != basis.down {
            executed.is_cut = true;
            break;
        }
        let void = replica.read(|state| changed(state, leases, basis, &own, &entry));
        let (steps, actions): (Vec<Step>, Vec<Action>) = entry
            .into_iter()
            .filter(|(step, _)| !void.contains(step))
            .unzip();
        void.into_iter().for_each(|step| note(&mut executed, step));
        if actions.is_empty() {
            continue;
        }
        let (actions, is_cut) = bounded(actions);
        executed.actions += actions.len();
        executed.is_cut |= is_cut;
        match replica.propose(Command::Execute { term, actions }).await? {
            CommandOutcome::Done { version } => _ = own.insert(version),
            CommandOutcome::Partly { version, stale } => {
                own.insert(version);
                executed.stale += stale.len();
                for (at, _) in stale {
                    let step = usize::try_from(at).ok().and_then(|at| steps.get(at));
                    step.into_iter().for_each(|step| note(&mut executed, *step));
                }
            }
            CommandOutcome::Rejected(why) => {
                executed.rejection = Some(why);
                break;
            }
        }
    }
    Ok(executed)
}

fn note(executed: &mut ExecutionResult, step: Step) {
    let (service, slot) = step;
    match slot {
        Some(slot) => executed.void.add_slot(service, slot),
        None => executed.void.add_service(service),
    }
}

/// Returns the steps whose slot, service or node somebody else has changed since the plan was made.
fn changed(
    state: &State,
    leases: &Leases,
    basis: &PlanBasis,
    own: &BTreeSet<Version>,
    entry: &[(Step, Action)],
) -> BTreeSet<Step> {
    let is_known = |version: Version| version <= basis.version || own.contains(&version);
    let is_right = |(service, slot): Step, action: &Action| {
        let is_node_right = placed_on(action).is_none_or(|id| {
            let node = state.node(id).filter(|node| is_known(node.version));
            node.is_some() && leases.state(id) == NodeState::Ready
        });
        let service_version = state.service(service).map(|service| service.version);
        is_node_right
            && service_version.is_none_or(is_known)
            && slot.is_none_or(|slot| is_known(state.slot_version(service, slot)))
    };
    let void = entry
        .iter()
        .filter(|(step, action)| !is_right(*step, action));
    void.map(|(step, _)| *step).collect()
}

/// Returns the node that the action gives a task to.
fn placed_on(action: &Action) -> Option<NodeId> {
    match action {
        Action::CreateTask { placement, .. } => placement.as_ref().ok().copied(),
        Action::AssignTask { node_id, .. } => Some(*node_id),
        Action::SetDesired { .. }
        | Action::SetWaiting { .. }
        | Action::OrphanTask { .. }
        | Action::KeepTask { .. }
        | Action::SetClaim { .. }
        | Action::BindVolumes { .. }
        | Action::ChangeTemplate { .. }
        | Action::ForgetTask { .. }
        | Action::SetRollout { .. }
        | Action::StartRollback { .. } => None,
    }
}

/// Returns as many actions as one command may hold, and whether some were left out. Later actions
/// may build on earlier ones, but never the other way round.
fn bounded(mut actions: Vec<Action>) -> (Vec<Action>, bool) {
    let mut bytes = 0;
    // A single action is far smaller than the limit of a command.
    let fitting = actions.iter().take_while(|action| {
        bytes += muster_codec::action_len(action);
        bytes < proposer::COMMAND_BYTES_MAX - COMMAND_OVERHEAD_BYTES
    });
    let fitting = fitting.count();
    let is_cut = fitting < actions.len();
    actions.truncate(fitting);
    (actions, is_cut)
}

/// Maximum size of a command apart from its actions.
const COMMAND_OVERHEAD_BYTES: usize = 1 << 10;
