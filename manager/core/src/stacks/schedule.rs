//! Compares a release with the cluster, and finds what happens to each object and the steps that do it.
//!
//! Plans use it, and so does the driver for the rollback of a failed deployment. A step refers only to steps before it.
//! Secrets, configs and networks need no step unless they are removed, because the command that begins the deployment
//! creates and changes them.

use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    id::NetworkId,
    rollout::PauseReason,
    service::{Service, ServiceSpec},
    stack::{
        DeploymentStep, Release, ReleaseService, RevisionStatus, StepAction, StepState, owner,
    },
    task_state::TaskState,
};

use super::{
    Conflict, PlanNote, conflict,
    order::{self, ServiceOrder},
    peers,
};
use crate::{
    admission::change::{ObjectKind, Operation, PlannedChange},
    command::Schedule,
    plan::IdSource,
    services::progress::{self, Down},
    stacks::release,
    state::State,
};

/// What a deployment changes, and its steps.
#[derive(Debug, Default)]
pub(super) struct Difference {
    pub(super) changes: Vec<PlannedChange>,
    pub(super) notes: Vec<PlanNote>,
    pub(super) schedule: Schedule,
}

/// The release that a stack runs, and the one that it is to get.
#[derive(Debug)]
pub(super) struct Comparison<'a> {
    pub(super) state: &'a State,
    pub(super) down: &'a Down,
    pub(super) stack: &'a str,
    pub(super) current: &'a Release,
    pub(super) target: &'a Release,
    /// Services that stay only because the request does not prune.
    pub(super) leftovers: BTreeSet<&'a str>,
    pub(super) selection: &'a release::selection::DeploySelection,
    pub(super) is_rollback: bool,
}

impl Comparison<'_> {
    pub(super) fn difference(&self, ids: &mut dyn IdSource) -> Result<Difference, Vec<Conflict>> {
        let mut conflicts = conflict::of_release(self.state, self.stack, self.target);
        let mut order = order::order(
            self.state,
            self.stack,
            self.target,
            &self.leftovers,
            &self.selection.kept,
            self.is_rollback,
        );
        conflicts.append(&mut order.conflicts);
        if !self.is_rollback {
            conflicts.extend(conflict::of_open_networks(self.state, self.target));
        }
        if !conflicts.is_empty() {
            return Err(conflicts);
        }
        let mut difference = Difference::default();
        difference.notes.append(&mut order.notes);
        self.compare_files(&mut difference);
        self.compare_networks(&mut difference, ids);
        for name in &order.vacated {
            let change = PlannedChange::new(ObjectKind::Service, name, Operation::Vacate);
            difference.add(change, StepAction::VacateService);
        }
        self.schedule_services(&mut difference, &order);
        self.schedule_outside_services(&mut difference);
        self.schedule_removals(&mut difference, &order.vacated);
        Ok(difference)
    }

    fn compare_files(&self, difference: &mut Difference) {
        for file in &self.target.files {
            let (kind, name) = file.key();
            let operation = match self.current.file(kind, name) {
                None => Operation::Create,
                Some(present) if present.pin != file.pin => Operation::NewContent,
                Some(present) if present != file => Operation::Update,
                Some(_) => Operation::Keep,
            };
            let change = PlannedChange::new(ObjectKind::File(kind), name, operation);
            difference.changes.push(change);
        }
    }

    fn compare_networks(&self, difference: &mut Difference, ids: &mut dyn IdSource) {
        for (name, spec) in &self.target.networks {
            if let Some(existing) = self.state.network_named(name) {
                difference
                    .notes
                    .extend(conflict::of_network(&existing.spec, spec));
            } else {
                let id = NetworkId::from_bits(ids.task_id().bits());
                difference.schedule.networks.push((id, name.clone()));
                let change = PlannedChange::new(ObjectKind::Network, name, Operation::Create);
                difference.changes.push(change);
            }
        }
    }

    /// Adds the changes and the steps of the release's services.
    ///
    /// An unchanged service gets a step only if a changed one has to wait for it, if it has yet to work, or if it is
    /// the sidecar of a changed one.
    fn schedule_services(&self, difference: &mut Difference, order: &ServiceOrder<'_>) {
        let mut changes = Vec::new();
        for (name, _) in &order.services {
            changes.extend(
                self.target
                    .services
                    .get(*name)
                    .map(|service| self.service_change(service, difference)),
            );
        }
        if !self.is_rollback && peers::is_project(self.target) {
            self.keep_restarting_services(&mut changes);
            self.rerun_awaited_jobs(&mut changes, &mut difference.notes);
        }
        let mut needed = BTreeSet::new();
        for ((name, _), change) in order.services.iter().zip(&changes) {
            let service = self
                .target
                .services
                .get(*name)
                .filter(|_| !self.leftovers.contains(name));
            let owner = service.and_then(|service| service.spec.task.network_owner());
            if !change.is_kept() || owner.is_some_and(|owner| needed.contains(owner)) {
                needed.insert(*name);
            }
        }
        needed.extend(self.unproven_services());
        // Going backwards, each service that is needed makes those before it needed.
        for (name, before) in order.services.iter().rev() {
            if needed.contains(name) {
                needed.extend(before);
            }
        }
        let mut positions: BTreeMap<&str, u32> = BTreeMap::new();
        for ((name, before), change) in order.services.iter().zip(changes) {
            let after: Vec<u32> = before
                .iter()
                .filter_map(|earlier| positions.get(earlier))
                .copied()
                .collect();
            let is_ready = change.operation == Operation::Keep && after.is_empty();
            if needed.contains(name) && !is_ready {
                let steps = &mut difference.schedule.steps;
                positions.extend(u32::try_from(steps.len()).map(|position| (*name, position)));
                let action = match change.operation {
                    Operation::Restart => StepAction::RestartService,
                    Operation::Restore => StepAction::RestoreJob,
                    Operation::Keep | Operation::KeepUnsettled => StepAction::AwaitService,
                    Operation::Create
                    | Operation::Update
                    | Operation::NewContent
                    | Operation::Vacate
                    | Operation::Remove => StepAction::PutService,
                };
                steps.push(step(name, action, after));
            }
            if !(change.is_kept() && self.leftovers.contains(name)) {
                difference.changes.push(change);
            }
        }
    }

    /// Lets an unchanged new service go on restarting if one of its peers changes. That change may be the repair that
    /// it waits for, and a rollout would fail it at its first exit.
    fn keep_restarting_services(&self, changes: &mut [PlannedChange]) {
        let Some(stack) = self.state.stack(self.stack) else {
            return;
        };
        let has_changed_peer = changes
            .iter()
            .any(|change| !change.is_kept() && change.operation != Operation::Restart);
        if !has_changed_peer {
            return;
        }
        for change in changes {
            let Some(service) = self.state.service_named(&change.name) else {
                continue;
            };
            let is_restarting = change.operation == Operation::Restart
                && change.before == change.after
                && service.rollout.is_none()
                && peers::is_restarting(self.state, service);
            if is_restarting && peers::may_wait_for_peers(self.state, stack, self.target, service) {
                *change =
                    PlannedChange::new(ObjectKind::Service, &change.name, Operation::KeepUnsettled);
            }
        }
    }

    /// Runs a completed job again if a service changes that waits for it to complete.
    ///
    /// Such a job prepares what the service needs, as a migration does. Its spec does not show all of its input: a
    /// directory of the host may have new scripts, or the database may have been restored. `changes` is in the order
    /// of the deployment, so going backwards also finds the jobs that another job waits for.
    fn rerun_awaited_jobs(&self, changes: &mut [PlannedChange], notes: &mut Vec<PlanNote>) {
        let mut awaited: BTreeSet<&String> = BTreeSet::new();
        for change in changes.iter_mut().rev() {
            let Some(service) = self.target.services.get(&change.name) else {
                continue;
            };
            if self.leftovers.contains(change.name.as_str()) {
                continue;
            }
            if awaited.contains(&change.name)
                && let Some(job) = self.state.service_named(&change.name)
                && job.run.is_some()
                && job.schedule().is_none()
                && !job.spec.is_stopped()
                && progress::summary(self.state, job, self.down).is_ready()
            {
                let spec = release::resolved(self.state, service, self.target, false);
                if spec.runs.schedule().is_none() && spec.template().has_container_of(&job.template)
                {
                    notes.retain(
                        |note| !matches!(note, PlanNote::JobKeepsContent(name) if *name == spec.name),
                    );
                    change.operation = Operation::Restart;
                    change.before = Some(Box::new(job.spec.clone()));
                    change.after = Some(Box::new(spec));
                }
            }
            if !change.is_kept() && !service.spec.is_stopped() {
                let dependencies = service.depends_on.iter();
                awaited.extend(dependencies.filter(|name| !service.only_started.contains(name)));
            }
        }
    }

    /// Returns the services that unfinished deployments have changed since the last one that worked.
    fn unproven_services(&self) -> BTreeSet<&str> {
        if self.is_rollback {
            return BTreeSet::new();
        }
        let row = self.state.stack(self.stack);
        let since = row.into_iter().flat_map(|row| row.revisions.iter().rev());
        since
            .take_while(|revision| revision.status != RevisionStatus::Deployed)
            .filter(|revision| revision.status != RevisionStatus::RolledBack)
            .flat_map(|revision| {
                revision
                    .changed
                    .iter()
                    .chain(revision.failure.iter().map(|failure| &failure.name))
            })
            .map(String::as_str)
            .filter(|name| !self.leftovers.contains(name))
            .collect()
    }

    /// Returns what happens to one service of the release, and adds the notes on it.
    fn service_change(
        &self,
        service: &ReleaseService,
        difference: &mut Difference,
    ) -> PlannedChange {
        let mut spec = release::resolved(self.state, service, self.target, self.is_rollback);
        let existing = self.state.service_named(&spec.name);
        if self.is_rollback
            && let Some(replaced) = existing
            && (replaced.spec.task != spec.task
                || replaced
                    .rollout
                    .iter()
                    .any(|rollout| !rollout.state.is_over()))
        {
            spec = crate::services::task_steps::with_smaller_budget(self.state, spec, replaced);
        }
        let is_skipped = self.is_rollback && spec.mode.is_job() && spec.runs.schedule().is_none();
        let operation = match existing {
            _ if is_skipped && service.is_unfinished => Operation::Keep,
            Some(existing) if is_skipped && existing.spec == spec => Operation::Keep,
            _ if is_skipped => Operation::Restore,
            None => Operation::Create,
            Some(_) if self.selection.recreates(&spec) => Operation::Restart,
            Some(existing) => self.operation_on_existing(existing, &spec, &mut difference.notes),
        };
        if is_skipped && !service.is_unfinished {
            difference.schedule.skipped_jobs.push(spec.name.clone());
        }
        if self.is_rollback && existing.is_some_and(|existing| self.runs_again(existing, &spec)) {
            difference
                .notes
                .push(PlanNote::RunsAgain(spec.name.clone()));
        }
        let mut change = PlannedChange::new(ObjectKind::Service, &spec.name, operation);
        if !change.is_kept() {
            change.before = existing.map(|existing| Box::new(existing.spec.clone()));
            change.after = Some(Box::new(spec));
        } else if spec.mode.is_job()
            && spec.runs.schedule().is_none()
            && release::repinned(&spec, self.target) != release::repinned(&spec, self.current)
        {
            difference.notes.push(PlanNote::JobKeepsContent(spec.name));
        }
        change
    }

    /// Returns whether a service that is no job gets new tasks, although its tasks have exited for good.
    fn runs_again(&self, existing: &Service, spec: &ServiceSpec) -> bool {
        let tasks = || self.state.tasks_of_service(existing.id);
        !spec.mode.is_job()
            && spec.mode.replicas() != Some(0)
            && !spec.is_stopped()
            && !spec.template().has_container_of(&existing.template)
            && tasks().any(|task| task.status.state == TaskState::Complete)
            && tasks().all(|task| task.status.state.is_final())
    }

    /// Returns what it takes to give an existing service this spec.
    fn operation_on_existing(
        &self,
        existing: &Service,
        spec: &ServiceSpec,
        notes: &mut Vec<PlanNote>,
    ) -> Operation {
        let may_restart = !self.is_rollback && !self.leftovers.contains(spec.name.as_str());
        let summary = progress::summary(self.state, existing, self.down);
        // Docker Compose starts a failed container again with each `up`.
        let is_retried = may_restart && summary.has_given_up && spec.task.has_compose_semantics;
        let is_held = existing.rollout.as_ref().is_some_and(|rollout| {
            rollout.state.is_held() && !(is_retried && rollout.hold == Some(PauseReason::Failure))
        });
        // Any update that changes nothing else would resume the rollout, also one with new credentials.
        let without_credentials = || ServiceSpec {
            credentials: existing.spec.credentials.clone(),
            ..spec.clone()
        };
        if is_held && without_credentials() == existing.spec {
            if self.is_rollback
                && existing
                    .rollout
                    .as_ref()
                    .is_some_and(|rollout| rollout.state.is_rollback())
            {
                return Operation::Update;
            }
            let hold = existing.rollout.as_ref().and_then(|rollout| rollout.hold);
            let note = if hold == Some(muster_types::rollout::PauseReason::Canary) {
                PlanNote::CanariesWait
            } else {
                PlanNote::RolloutPaused
            };
            notes.push(note(spec.name.clone()));
            return Operation::KeepUnsettled;
        }
        let is_rolling = existing
            .rollout
            .as_ref()
            .is_some_and(|rollout| rollout.state.is_moving());
        if may_restart
            && !is_rolling
            && summary.has_given_up
            && spec.template().has_container_of(&existing.template)
        {
            Operation::Restart
        } else if existing.spec != *spec {
            Operation::Update
        } else if summary.is_ready() && !is_rolling {
            Operation::Keep
        } else {
            Operation::KeepUnsettled
        }
    }

    /// Adds steps for the services outside the stack that mount its secrets or configs. They follow new content, as
    /// they do after `secret update`.
    fn schedule_outside_services(&self, difference: &mut Difference) {
        let is_outside_stack = |service: &&Service| {
            service.run.is_none()
                && !service.spec.task.container.files.is_empty()
                && owner(&service.spec.labels) != Some(self.stack)
        };
        let latest = self.state.stack(self.stack).and_then(|row| row.latest());
        let follows_failure = !self.is_rollback
            && latest.is_some_and(|revision| revision.status == RevisionStatus::Failed);
        for service in self.state.services().filter(is_outside_stack) {
            let spec = release::repinned(&service.spec, self.target);
            // A service that has rolled back from the present content would fail with it again.
            let is_new = follows_failure || spec != release::repinned(&service.spec, self.current);
            if is_new && spec != service.spec {
                let change = PlannedChange::of_service(Some(&service.spec), spec);
                difference.add(change, StepAction::RepinService);
            }
        }
    }

    fn schedule_removals(&self, difference: &mut Difference, vacated: &BTreeSet<&str>) {
        let mut remove = |kind, name: &str, action| {
            difference.add(PlannedChange::new(kind, name, Operation::Remove), action);
        };
        for name in self.current.services.keys() {
            if !self.target.services.contains_key(name) && !vacated.contains(name.as_str()) {
                remove(ObjectKind::Service, name, StepAction::RemoveService);
            }
        }
        for (kind, name) in self.current.files.iter().map(|file| file.key()) {
            if self.target.file(kind, name).is_none() {
                remove(ObjectKind::File(kind), name, StepAction::RemoveFile(kind));
            }
        }
        for name in self.current.networks.keys() {
            if !self.target.networks.contains_key(name) {
                remove(ObjectKind::Network, name, StepAction::RemoveNetwork);
            }
        }
    }
}

impl Difference {
    fn add(&mut self, change: PlannedChange, action: StepAction) {
        self.schedule
            .steps
            .push(step(&change.name, action, Vec::new()));
        self.changes.push(change);
    }
}

fn step(name: &str, action: StepAction, after: Vec<u32>) -> DeploymentStep {
    DeploymentStep {
        name: name.to_owned(),
        action,
        after,
        state: StepState::Pending,
    }
}
