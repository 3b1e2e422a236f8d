//! Plans deployments and rollbacks of stacks.
//!
//! The manager's API calls [`plan_deploy`] or [`plan_rollback`], and proposes the plan's command. Planning changes
//! nothing. Each plan is simulated on a copy of the state, with the real `apply` and the real planner. That finds its
//! rejections, and the tasks that it replaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    preview::Preview,
    service::ServiceSpec,
    stack::{
        DeploymentStage, DeploymentStep, Release, ReleaseFile, RevisionCause, RevisionStatus,
        Stack, StackRevision,
    },
    version::Version,
};

use super::{
    Conflict, PlanNote, conflict, home_notes,
    schedule::{Comparison, Difference},
};
use crate::{
    admission::change::{Change, Operation, PlannedChange},
    cluster::liveness::{ClusterView, Liveness},
    command::{BeginDeployment, Command, ReleaseSource, StackCommand},
    plan::IdSource,
    preview::{Simulation, pending::start_step},
    services::progress::Down,
    stacks::release::{
        self, DeployRequest, rotation,
        selection::{DeploySelection, with_dependencies_among},
    },
    state::{ReleasePart, State},
    volumes::{effects, effects::DataEffect, operations::stack_moves},
};

#[derive(Clone, Debug, Default)]
pub struct RollbackRequest {
    pub stack: String,
    /// The revision to return to. After a failed deployment, the default is the last one that worked. Otherwise it is
    /// the last one that differs from what runs now.
    pub revision: Option<u64>,
    /// Whether content that `secret update` has replaced is restored too.
    pub restores_secrets: bool,
}

#[derive(Clone, Debug)]
pub struct StackPlan {
    pub change: Change,
    pub tasks: Preview,
    /// The services in which an old task stops before its successor runs. A full node can cause that, too.
    pub stopped_first: BTreeSet<String>,
    /// The simulated state after the deployment.
    pub result: Option<Box<State>>,
    pub notes: Vec<PlanNote>,
    pub data_effects: Vec<DataEffect>,
    /// Completed jobs that a rollback does not run again.
    pub skipped_jobs: Vec<String>,
    /// The revision that a rollback returns to.
    pub returns_to: Option<u64>,
    /// The command to propose. It is `None` if the latest revision is deployed and equals the request.
    pub begin: Option<BeginDeployment>,
}

/// Plans the deployment of a request. The error has all conflicts that prevent it.
pub fn plan_deploy(
    view: ClusterView<'_>,
    request: &DeployRequest,
    ids: &mut dyn IdSource,
) -> Result<StackPlan, Vec<Conflict>> {
    let state = view.state;
    let stack = request.stack.as_str();
    let current = release::current(state, stack);
    let target = release::requested(state, request, &current);
    let named: BTreeSet<&str> = request
        .services
        .iter()
        .map(|service| service.spec.name.as_str())
        .collect();
    let target_names = target.services.keys().map(String::as_str);
    let selection = &request.selection;
    let partial_target = selection
        .is_partial
        .then(|| with_dependencies_among(&target, &named));
    let comparison = Comparison {
        state,
        down: &down(view.liveness),
        stack,
        current: &current,
        target: partial_target.as_ref().unwrap_or(&target),
        leftovers: target_names.filter(|name| !named.contains(name)).collect(),
        selection,
        is_rollback: false,
    };
    let mut conflicts = conflict::of_request(state, request);
    let mut difference = match comparison.difference(ids) {
        Ok(difference) if conflicts.is_empty() => difference,
        Ok(_) => return Err(conflicts),
        Err(release_conflicts) => {
            for conflict in release_conflicts {
                conflicts.push(conflict.given_kept(&selection.kept));
            }
            return Err(conflicts);
        }
    };
    show_recreation(&mut difference.changes, selection);
    difference
        .notes
        .extend(leftovers_note(&comparison, request));
    let is_recorded = |latest: &StackRevision| {
        latest.status == RevisionStatus::Deployed
            && latest.release.on_failure == target.on_failure
            && deployment_settings(&latest.release) == deployment_settings(&target)
            && release::is_running(state, &latest.release, &current)
    };
    let is_noop = difference.changes.iter().all(PlannedChange::is_kept)
        && state
            .stack(stack)
            .and_then(Stack::latest)
            .is_some_and(is_recorded)
        && !home_notes::has_rejoining_tasks(view, stack);
    let source = (!is_noop).then(|| ReleaseSource::New {
        upload: None,
        parts: release_parts(&target, request),
        on_failure: target.on_failure,
    });
    build_plan(view, &comparison, difference, source)
}

/// Gives the change of each recreated service the spec that its step leads to. It is an update, and no retry.
fn show_recreation(changes: &mut [PlannedChange], selection: &DeploySelection) {
    for change in changes {
        if change.operation == Operation::Restart
            && let Some(after) = &mut change.after
            && selection.recreates(after)
        {
            after.task.force_update = after.task.force_update.wrapping_add(1);
            change.operation = Operation::Update;
        }
    }
}

/// Returns what a release records about each service apart from its spec.
fn deployment_settings(release: &Release) -> Vec<(&Vec<String>, &Vec<String>, bool)> {
    release
        .services
        .values()
        .map(|service| {
            (
                &service.depends_on,
                &service.only_started,
                service.keeps_scale,
            )
        })
        .collect()
}

/// Plans the return of a stack to an earlier revision.
pub fn plan_rollback(
    view: ClusterView<'_>,
    request: &RollbackRequest,
    ids: &mut dyn IdSource,
) -> Result<StackPlan, Vec<Conflict>> {
    let state = view.state;
    let stack = request.stack.as_str();
    let current = release::current(state, stack);
    let revision =
        rollback_revision(state, request, &current).map_err(|conflict| vec![conflict])?;
    let (target, kept) = rollback_release(state, request, revision);
    if !request.restores_secrets
        && let Some(secret) = rotation::removed_secret(state, stack, &target)
    {
        return Err(vec![Conflict::ReplacedSecret(secret.spec.name.clone())]);
    }
    let comparison = Comparison {
        state,
        down: &down(view.liveness),
        stack,
        current: &current,
        target: &target,
        leftovers: BTreeSet::new(),
        selection: &DeploySelection::default(),
        is_rollback: true,
    };
    let mut difference = comparison.difference(ids)?;
    if difference.changes.iter().all(PlannedChange::is_kept) {
        difference
            .notes
            .push(PlanNote::AlreadyRunning(revision.number));
    }
    let names = kept.iter().map(|secret| secret.spec.name.clone());
    difference.notes.extend(names.map(PlanNote::SecretKept));
    let source = if kept.is_empty() {
        ReleaseSource::Revision(revision.number)
    } else {
        ReleaseSource::RevisionWithSecrets(revision.number, kept)
    };
    Ok(StackPlan {
        returns_to: Some(revision.number),
        ..build_plan(view, &comparison, difference, Some(source))?
    })
}

/// Returns the release that a rollback to the revision leads to, and the secrets that it keeps.
fn rollback_release(
    state: &State,
    request: &RollbackRequest,
    revision: &StackRevision,
) -> (Arc<Release>, Vec<ReleaseFile>) {
    let kept = if request.restores_secrets {
        Vec::new()
    } else {
        rotation::kept_secrets(state, &revision.release)
    };
    (rotation::with_secrets(&revision.release, &kept), kept)
}

pub(super) fn down(liveness: &Liveness) -> Down {
    liveness.all_down().map(|(node, _)| node).collect()
}

/// Returns the revision that the rollback returns to.
fn rollback_revision<'a>(
    state: &'a State,
    request: &RollbackRequest,
    current: &Release,
) -> Result<&'a StackRevision, Conflict> {
    let name = request.stack.clone();
    let Some(stack) = state.stack(&name) else {
        return Err(Conflict::NoRevisions(name));
    };
    let Some(number) = request.revision else {
        return default_revision(state, request, stack, current);
    };
    match stack.revision(number) {
        None => Err(Conflict::NoSuchRevision {
            stack: name,
            number,
        }),
        Some(revision) if revision.status == RevisionStatus::Deployed => Ok(revision),
        Some(_) => Err(Conflict::NeverDeployed {
            stack: name,
            number,
        }),
    }
}

/// Returns the revision for a rollback that names none.
///
/// Only deployed revisions are candidates. If one of them has a `failure`, that is the failure of a route.
fn default_revision<'a>(
    state: &State,
    request: &RollbackRequest,
    stack: &'a Stack,
    current: &Release,
) -> Result<&'a StackRevision, Conflict> {
    let newest_first = stack.revisions.iter().rev();
    let mut candidates: Vec<&StackRevision> = newest_first
        .filter(|revision| revision.status == RevisionStatus::Deployed)
        .filter(|revision| !crate::migrate::has_held_service(&revision.release))
        .collect();
    let last_working = candidates
        .iter()
        .find(|revision| revision.failure.is_none())
        .map(|revision| revision.number);

    // A revision with a failed route is the last resort, unless that route fails now too.
    let present_failure = stack
        .last_deployed()
        .and_then(|revision| revision.failure.as_ref());
    candidates.sort_by_key(|revision| {
        revision.failure.is_some() && revision.failure.as_ref() != present_failure
    });
    let has_failed = stack
        .latest()
        .is_some_and(|latest| latest.status != RevisionStatus::Deployed);
    let chosen = candidates.iter().copied().find(|revision| {
        has_failed || rollback_changes_stack(state, request, stack, revision, current)
    });
    let Some(chosen) = chosen else {
        return Err(Conflict::NoEarlierRevision(request.stack.clone()));
    };

    // The rollback may end at a revision with a failed route, or skip several of them. Only the user knows whether
    // that route matters more than the changes since.
    let last_deployed = stack.last_deployed().map(|revision| revision.number);
    let with_failed_route: Vec<u64> = candidates
        .iter()
        .filter(|revision| revision.failure.is_some())
        .map(|revision| revision.number)
        .filter(|number| Some(*number) != last_deployed && chosen.number <= *number)
        .collect();
    let needs_choice = with_failed_route.len() > 1 || chosen.failure.is_some();
    if needs_choice
        && let Some(previous) = with_failed_route.iter().copied().max()
        && let Some(working) = last_working
        && working < previous
    {
        return Err(Conflict::RouteFailedBefore {
            stack: request.stack.clone(),
            previous,
            working,
        });
    }
    Ok(chosen)
}

/// Returns whether a rollback to the revision would change what runs now.
fn rollback_changes_stack(
    state: &State,
    request: &RollbackRequest,
    stack: &Stack,
    revision: &StackRevision,
    current: &Release,
) -> bool {
    let (mut target, _) = rollback_release(state, request, revision);
    let is_latest = stack
        .latest()
        .is_some_and(|latest| latest.number == revision.number);
    if is_latest && matches!(revision.cause, RevisionCause::Rollback { .. }) {
        target = Arc::new(release::with_smaller_budgets(state, &target));
    }
    !release::is_running(state, &target, current)
        || stack
            .latest()
            .is_some_and(|latest| release::has_other_scale(&revision.release, &latest.release))
}

/// Names the objects that stay although the request lacks them.
fn leftovers_note(comparison: &Comparison<'_>, request: &DeployRequest) -> Option<PlanNote> {
    let target = comparison.target;
    let is_complete = comparison.leftovers.is_empty()
        && target.files.len() == request.files.len()
        && target.networks.len() == request.networks.len();
    if is_complete {
        return None;
    }
    let pruned = DeployRequest {
        prunes: true,
        ..request.clone()
    };
    let pruned = release::requested(comparison.state, &pruned, comparison.current);
    let files = target.files.iter().map(ReleaseFile::key);
    let files = files.filter(|(kind, name)| pruned.file(*kind, name).is_none());
    let networks = target
        .networks
        .keys()
        .filter(|name| !pruned.networks.contains_key(*name));
    let names: Vec<String> = (comparison.leftovers.iter().copied())
        .filter(|name| !request.selection.kept.contains(*name))
        .chain(files.map(|(_, name)| name))
        .chain(networks.map(String::as_str))
        .map(str::to_owned)
        .collect();
    (!names.is_empty()).then_some(PlanNote::Leftovers(names))
}

/// Splits the release and its new contents into parts, which can be uploaded in several log entries.
fn release_parts(target: &Release, request: &DeployRequest) -> Vec<ReleasePart> {
    let contents = request.new_contents.iter().cloned();
    let networks = target.networks.values().cloned().map(Box::new);
    contents
        .map(|(pin, content)| ReleasePart::Content(pin, content))
        .chain(target.files.iter().cloned().map(ReleasePart::File))
        .chain(networks.map(ReleasePart::Network))
        .chain(target.services.values().cloned().map(ReleasePart::Service))
        .collect()
}

/// Completes a difference to a plan: it adds the command, and simulates its effect on the tasks.
fn build_plan(
    view: ClusterView<'_>,
    comparison: &Comparison<'_>,
    difference: Difference,
    source: Option<ReleaseSource>,
) -> Result<StackPlan, Vec<Conflict>> {
    let Comparison {
        state,
        stack,
        current,
        ..
    } = *comparison;
    let Difference {
        changes,
        mut notes,
        schedule,
    } = difference;
    notes.extend(super::limits::notes(state, &changes));
    let latest = state.stack(stack).and_then(Stack::latest);
    notes.extend(
        latest
            .filter(|revision| revision.status.is_active())
            .map(|revision| PlanNote::InProgress(revision.number)),
    );
    let is_unrecorded = has_unrecorded_changes(state, stack, current);
    let skipped_jobs = schedule.skipped_jobs.clone();
    let networks = schedule.networks.iter();
    let new_networks = networks
        .filter_map(|(_, name)| comparison.target.networks.get(name).cloned())
        .collect();
    let begin = source.map(|source| BeginDeployment {
        author: String::new(),
        stack: stack.to_owned(),
        basis: Version(state.applied().index),
        known_services: Some(release::known_services(state, stack)),
        source,
        takes_over: is_unrecorded && !changes.iter().all(PlannedChange::is_kept),
        schedule,
    });
    let simulation = begin
        .as_ref()
        .map(|begin| simulate(view, begin))
        .transpose()?;
    let result = simulation
        .as_ref()
        .map(|simulation| Box::new(simulation.state().clone()));
    if let Some(after) = &result {
        let about_home = home_notes::of(view, after, stack);
        notes.extend(about_home.into_iter().map(PlanNote::Home));
    }
    let stopped_first = simulation
        .as_ref()
        .map(Simulation::stopped_first)
        .cloned()
        .unwrap_or_default();
    let tasks = simulation.map(Simulation::finish).unwrap_or_default();
    let before = service_specs(current);
    let after = service_specs(comparison.target);
    let change = Change {
        stack: Some(stack.to_owned()),
        is_rollback: comparison.is_rollback,
        objects: changes,
        new_networks,
    };
    let mut data_effects = effects::of_change(state, &before, &after, comparison.is_rollback);
    data_effects.extend(change.lost_standbys(state));
    Ok(StackPlan {
        change,
        tasks,
        stopped_first,
        result,
        notes,
        data_effects,
        skipped_jobs,
        returns_to: None,
        begin,
    })
}

fn service_specs(release: &Release) -> Vec<&ServiceSpec> {
    release
        .services
        .values()
        .map(|service| &service.spec)
        .collect()
}

/// Returns whether the stack's objects are in a state that no revision has, and that a takeover should record.
fn has_unrecorded_changes(state: &State, stack: &str, current: &Release) -> bool {
    if current.services.is_empty() {
        return false;
    }
    let Some(latest) = state.stack(stack).and_then(Stack::latest) else {
        return true;
    };
    // After a failure, the objects are a mixture that nobody wants to return to.
    if !matches!(
        latest.status,
        RevisionStatus::Deployed | RevisionStatus::RolledBack
    ) {
        return false;
    }
    let last_deployed = state.stack(stack).and_then(Stack::last_deployed);
    last_deployed.is_some_and(|revision| !release::is_running(state, &revision.release, current))
}

/// Runs the deployment on a copy of the state. A deployment in progress is first treated as finished.
fn simulate(view: ClusterView<'_>, begin: &BeginDeployment) -> Result<Simulation, Vec<Conflict>> {
    let stack = &begin.stack;
    let mut simulation = Simulation::new(view.state.clone(), view.liveness, view.now);
    let apply = |simulation: &mut Simulation, command| {
        simulation.apply(command).map_err(|rejection| {
            let name = format!("stack {stack}");
            let rejection = rejection.to_string();
            vec![Conflict::Rejected { name, rejection }]
        })
    };
    if let Some(active) = view.state.stack(stack).filter(|row| row.is_active()) {
        let finish = StackCommand::Finish {
            stack: stack.clone(),
            deployment: active.deployment.id,
            failure: None,
            rollback: None,
        };
        apply(&mut simulation, Command::Stack(finish))?;
    }
    let deployment = apply(
        &mut simulation,
        Command::Stack(StackCommand::Begin(Box::new(begin.clone()))),
    )?;
    simulation.stop_removed_services();
    let begun = ClusterView {
        state: simulation.state(),
        ..view
    };
    let row = begun.state.stack(stack);
    if let Some(command) = row.and_then(|row| stack_moves::of_deployment(begun, row)) {
        apply(&mut simulation, Command::Stack(command))?;
        simulation.settle();
    }
    for wave in waves(&begin.schedule.steps) {
        for step in wave {
            apply(&mut simulation, start_step(stack, deployment, step))?;
        }
        simulation.settle();
    }
    let row = simulation.state().stack(stack);
    let steps = row.iter().flat_map(|row| &row.deployment.steps);
    let conflicts: Vec<Conflict> = steps
        .filter_map(|step| step.state.failure())
        .map(|failure| Conflict::Rejected {
            name: format!("service {}", failure.name),
            rejection: failure.detail.clone(),
        })
        .collect();
    if conflicts.is_empty() {
        Ok(simulation)
    } else {
        Err(conflicts)
    }
}

/// Groups the steps about services that can run at the same time.
fn waves(steps: &[DeploymentStep]) -> Vec<Vec<u32>> {
    let mut depths: BTreeMap<u32, usize> = BTreeMap::new();
    let mut waves: BTreeMap<(DeploymentStage, usize), Vec<u32>> = BTreeMap::new();
    for (position, step) in (0..).zip(steps) {
        let earlier = step.after.iter().filter_map(|after| depths.get(after));
        let depth = earlier.max().map_or(0, |depth| depth + 1);
        depths.insert(position, depth);
        if step.action.stage() < DeploymentStage::PruneRest {
            waves
                .entry((step.action.stage(), depth))
                .or_default()
                .push(position);
        }
    }
    waves.into_values().collect()
}
