//! Plans of deployments and rollbacks. A plan is tried on a copy of the state, with the real `apply` and the
//! real planner. That finds its rejections, and the tasks that it replaces.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use muster_types::{
    preview::Preview,
    runs::ServiceRole,
    stack::{
        DeploymentStage, DeploymentStep, Release, ReleaseFile, RevisionCause, RevisionStatus,
        Stack, StackRevision,
    },
    version::Version,
};

use super::{
    Conflict, PlanNote, conflict,
    schedule::{Comparison, Difference},
};
use crate::{
    admission::change::{Change, PlannedChange},
    cluster::liveness::{ClusterView, Liveness},
    command::{BeginDeployment, Command, ReleaseSource, StackCommand},
    plan::IdSource,
    preview::{Simulation, pending::start_step},
    services::progress::Down,
    stacks::release::{self, DeployRequest, rotation},
    state::{ReleasePart, State},
    volumes::{effects, effects::DataEffect},
};

#[derive(Clone, Debug, Default)]
pub struct RollbackRequest {
    pub stack: String,
    /// After a failed deployment, the default is the last one that worked. Otherwise it is the last one that differs
    /// from what runs now.
    pub revision: Option<u64>,
    /// Content that `secret update` has replaced returns too.
    pub restores_secrets: bool,
}

#[derive(Clone, Debug)]
pub struct StackPlan {
    pub change: Change,
    pub tasks: Preview,
    /// The simulated state after the deployment.
    pub result: Option<Box<State>>,
    pub notes: Vec<PlanNote>,
    pub data_effects: Vec<DataEffect>,
    /// Completed jobs that a rollback does not run again.
    pub skipped_jobs: Vec<String>,
    /// The revision that a rollback returns to.
    pub returns_to: Option<u64>,
    /// `None` if the latest revision is deployed and equals the request.
    pub begin: Option<BeginDeployment>,
}

pub fn plan_deploy(
    input: ClusterView<'_>,
    request: &DeployRequest,
    ids: &mut dyn IdSource,
) -> Result<StackPlan, Vec<Conflict>> {
    let state = input.state;
    let stack = request.stack.as_str();
    let current = release::current(state, stack);
    let target = release::requested(state, request, &current);
    let named: BTreeSet<&str> = request
        .services
        .iter()
        .map(|one| one.spec.name.as_str())
        .collect();
    let all = target.services.keys().map(String::as_str);
    let comparison = Comparison {
        state,
        down: &down(input.liveness),
        stack,
        current: &current,
        target: &target,
        leftovers: all.filter(|name| !named.contains(name)).collect(),
        is_rollback: false,
    };
    let mut conflicts = conflict::of_request(state, request);
    let mut difference = match comparison.difference(ids) {
        Ok(difference) if conflicts.is_empty() => difference,
        other => {
            conflicts.extend(other.err().unwrap_or_default());
            return Err(conflicts);
        }
    };
    difference.notes.extend(leftovers(&comparison, request));
    let is_recorded = |latest: &StackRevision| {
        let order = |release: &Release| -> Vec<_> {
            let services = release.services.values();
            services
                .map(|one| {
                    (
                        one.depends_on.clone(),
                        one.only_started.clone(),
                        one.keeps_scale,
                    )
                })
                .collect()
        };
        latest.status == RevisionStatus::Deployed
            && latest.release.on_failure == target.on_failure
            && order(&latest.release) == order(&target)
            && release::is_running(state, &latest.release, &current)
    };
    let is_noop = difference.changes.iter().all(PlannedChange::is_kept)
        && state
            .stack(stack)
            .and_then(Stack::latest)
            .is_some_and(is_recorded);
    let source = (!is_noop).then(|| ReleaseSource::New {
        upload: None,
        parts: parts(&target, request),
        on_failure: target.on_failure,
    });
    complete(input, &comparison, difference, source)
}

pub fn plan_rollback(
    input: ClusterView<'_>,
    request: &RollbackRequest,
    ids: &mut dyn IdSource,
) -> Result<StackPlan, Vec<Conflict>> {
    let state = input.state;
    let stack = request.stack.as_str();
    let current = release::current(state, stack);
    let revision = chosen(state, request, &current).map_err(|conflict| vec![conflict])?;
    let (target, kept) = restored(state, request, revision);
    if !request.restores_secrets
        && let Some(secret) = rotation::removed_secret(state, stack, &target)
    {
        return Err(vec![Conflict::ReplacedSecret(secret.spec.name.clone())]);
    }
    let comparison = Comparison {
        state,
        down: &down(input.liveness),
        stack,
        current: &current,
        target: &target,
        leftovers: BTreeSet::new(),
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
        ..complete(input, &comparison, difference, Some(source))?
    })
}

/// Returns the release that a rollback to the revision leads to, and the secrets that it keeps.
fn restored(
    state: &State,
    request: &RollbackRequest,
    revision: &StackRevision,
) -> (Arc<Release>, Vec<ReleaseFile>) {
    let mut kept = rotation::kept_secrets(state, &revision.release);
    kept.retain(|_| !request.restores_secrets);
    (rotation::with_secrets(&revision.release, &kept), kept)
}

pub(super) fn down(liveness: &Liveness) -> Down {
    liveness.all_down().map(|(node, _)| node).collect()
}

fn chosen<'a>(
    state: &'a State,
    request: &RollbackRequest,
    current: &Release,
) -> Result<&'a StackRevision, Conflict> {
    let name = request.stack.clone();
    let row = state
        .stack(&name)
        .ok_or_else(|| Conflict::NoRevisions(name.clone()))?;
    let is_deployed = |revision: &&StackRevision| revision.status == RevisionStatus::Deployed;
    let Some(number) = request.revision else {
        // Earlier versions have recorded held services.
        let has_no_held = |revision: &&StackRevision| {
            let mut services = revision.release.services.values();
            services.all(|service| service.spec.role != ServiceRole::Held)
        };
        let newest_first = row.revisions.iter().rev();
        let mut candidates: Vec<_> = newest_first
            .filter(is_deployed)
            .filter(has_no_held)
            .collect();
        let working = candidates
            .iter()
            .find(|one| one.failure.is_none())
            .map(|one| one.number);
        // A revision with a failed route is the last resort, unless that route fails now too.
        let present = row.last_deployed().and_then(|one| one.failure.as_ref());
        candidates.sort_by_key(|one| one.failure.is_some() && one.failure.as_ref() != present);
        let has_failed = row.latest().is_some_and(|latest| !is_deployed(&latest));
        let found = candidates.iter().copied().find(|one| {
            let mut target = restored(state, request, one).0;
            if matches!(one.cause, RevisionCause::Rollback { .. })
                && row
                    .latest()
                    .is_some_and(|latest| latest.number == one.number)
            {
                target = release::with_smaller_budgets(state, &target).into();
            }
            has_failed
                || !release::is_running(state, &target, current)
                || row
                    .latest()
                    .is_some_and(|latest| release::has_other_scale(&one.release, &latest.release))
        });
        // Only the user knows whether that route matters more than the changes since.
        let last = row.last_deployed().map(|one| one.number);
        let failed: Vec<_> = candidates
            .iter()
            .filter(|one| one.failure.is_some())
            .map(|one| one.number)
            .filter(|number| {
                Some(*number) != last && found.is_some_and(|found| found.number <= *number)
            })
            .collect();
        if let Some((previous, working)) = failed
            .iter()
            .copied()
            .max()
            .filter(|_| failed.len() > 1 || found.is_some_and(|one| one.failure.is_some()))
            .zip(working)
            && working < previous
        {
            return Err(Conflict::RouteFailedBefore {
                stack: name,
                previous,
                working,
            });
        }
        return found.ok_or(Conflict::NoEarlierRevision(name));
    };
    match row.revision(number) {
        None => Err(Conflict::NoSuchRevision {
            stack: name,
            number,
        }),
        Some(revision) if is_deployed(&revision) => Ok(revision),
        Some(_) => Err(Conflict::NeverDeployed {
            stack: name,
            number,
        }),
    }
}

/// Names the objects that stay although the request lacks them.
fn leftovers(comparison: &Comparison<'_>, request: &DeployRequest) -> Option<PlanNote> {
    let target = comparison.target;
    let is_complete = comparison.leftovers.is_empty()
        && (target.files.len(), target.networks.len())
            == (request.files.len(), request.networks.len());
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
        .chain(files.map(|(_, name)| name))
        .chain(networks.map(String::as_str))
        .map(str::to_owned)
        .collect();
    (!names.is_empty()).then_some(PlanNote::Leftovers(names))
}

fn parts(target: &Release, request: &DeployRequest) -> Vec<ReleasePart> {
    let contents = request.new_contents.iter().cloned();
    let networks = target.networks.values().cloned().map(Box::new);
    contents
        .map(|(pin, content)| ReleasePart::Content(pin, content))
        .chain(target.files.iter().cloned().map(ReleasePart::File))
        .chain(networks.map(ReleasePart::Network))
        .chain(target.services.values().cloned().map(ReleasePart::Service))
        .collect()
}

/// Adds the command and its effect on the tasks.
fn complete(
    input: ClusterView<'_>,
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
            .filter(|one| one.status.is_active())
            .map(|one| PlanNote::InProgress(one.number)),
    );
    // After a failure, the objects are a mixture that nobody wants to return to.
    let is_unrecorded = !current.services.is_empty()
        && latest.is_none_or(|latest| {
            let worked = state.stack(stack).and_then(Stack::last_deployed);
            matches!(
                latest.status,
                RevisionStatus::Deployed | RevisionStatus::RolledBack
            ) && worked.is_some_and(|worked| !release::is_running(state, &worked.release, current))
        });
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
        .map(|begin| simulate(input, begin))
        .transpose()?;
    let result = simulation.as_ref().map(|one| Box::new(one.state().clone()));
    let tasks = simulation.map(Simulation::finish).unwrap_or_default();
    let [before, after] = [current, comparison.target].map(|release| {
        release
            .services
            .values()
            .map(|one| &one.spec)
            .collect::<Vec<_>>()
    });
    Ok(StackPlan {
        change: Change {
            stack: Some(stack.to_owned()),
            is_rollback: comparison.is_rollback,
            objects: changes,
            new_networks,
        },
        tasks,
        result,
        notes,
        data_effects: effects::of_change(state, &before, &after, comparison.is_rollback),
        skipped_jobs,
        returns_to: None,
        begin,
    })
}

fn simulate(input: ClusterView<'_>, begin: &BeginDeployment) -> Result<Simulation, Vec<Conflict>> {
    let stack = &begin.stack;
    let mut simulation = Simulation::new(input.state.clone(), input.liveness, input.now);
    let apply = |simulation: &mut Simulation, command| {
        simulation.apply(command).map_err(|rejection| {
            let name = format!("stack {stack}");
            let rejection = rejection.to_string();
            vec![Conflict::Rejected { name, rejection }]
        })
    };
    if let Some(active) = input.state.stack(stack).filter(|row| row.is_active()) {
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
