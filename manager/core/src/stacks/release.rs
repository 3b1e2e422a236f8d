//! Builds and compares releases. A release is everything that a stack consists of in one revision.
//!
//! `current` is the release that the cluster runs, `requested` the one that a request describes, and `undoing`
//! the one that a failed deployment returns to. The planning of a deployment and `apply` both take a service's spec
//! from `resolved`, so they agree on it. The files of a release are always sorted by kind and name.

pub(crate) mod rotation;
pub mod selection;

use std::{collections::BTreeSet, sync::Arc};

use muster_types::{
    file::{FileKind, FilePin, FileSpec, SealedContent},
    id::FileId,
    network::NetworkSpec,
    project::SOURCE_LABEL,
    service::{Mode, Service, ServiceSpec},
    stack::{
        DeploymentStep, OnFailure, Release, ReleaseFile, ReleaseService, Stack, StepState, owner,
    },
    version::{Revision, Version},
};

use self::selection::DeploySelection;
use crate::{
    command::KnownServices,
    services::{progress, progress::Down, task_steps},
    state::State,
};

/// A stack as its Compose files describe it, after admission.
#[derive(Clone, Debug, Default)]
pub struct DeployRequest {
    pub stack: String,
    pub services: Vec<ReleaseService>,
    pub networks: Vec<NetworkSpec>,
    /// Unchanged content keeps its pin. New content has one from [`next_pin`].
    pub files: Vec<ReleaseFile>,
    pub new_contents: Vec<(FilePin, SealedContent)>,
    pub external_files: Vec<(FileKind, String)>,
    pub on_failure: OnFailure,
    pub prunes: bool,
    pub selection: DeploySelection,
}

/// Returns the stack's objects as they are. Dependencies come from its last deployment.
pub(crate) fn current(state: &State, stack: &str) -> Release {
    let last_release = state.stack(stack).and_then(|row| row.last_deployed());
    let last_release = last_release.map(|revision| &*revision.release);
    let mut files: Vec<ReleaseFile> = state
        .files
        .rows()
        .filter(|file| owner(&file.spec.labels) == Some(stack))
        .map(|file| ReleaseFile {
            spec: file.spec.clone(),
            pin: file.newest_pin(),
        })
        .collect();
    files.sort_by(|left, right| left.key().cmp(&right.key()));
    Release {
        services: state
            .services()
            .filter(|service| owner(&service.spec.labels) == Some(stack))
            .filter(|service| service.spec.role.run_kind().is_none())
            .map(|service| {
                (
                    service.spec.name.clone(),
                    Arc::new(recorded_service(state, service, last_release)),
                )
            })
            .collect(),
        networks: state
            .networks()
            .filter(|network| owner(&network.spec.labels) == Some(stack))
            .map(|network| (network.spec.name.clone(), network.spec.clone()))
            .collect(),
        files,
        on_failure: last_release
            .map(|last_release| last_release.on_failure)
            .unwrap_or_default(),
    }
}

/// Returns an existing service as a release records it. Its dependencies are those that it has in `last_release`.
fn recorded_service(
    state: &State,
    service: &Service,
    last_release: Option<&Release>,
) -> ReleaseService {
    let earlier = last_release.and_then(|release| release.services.get(&service.spec.name));
    ReleaseService {
        spec: service.spec.clone(),
        depends_on: earlier.map_or_else(Vec::new, |earlier| earlier.depends_on.clone()),
        only_started: earlier.map_or_else(Vec::new, |earlier| earlier.only_started.clone()),
        keeps_scale: false,
        is_unfinished: service.run.is_some()
            && service.schedule().is_none()
            && !progress::summary(state, service, &Down::new()).is_ready(),
    }
}

/// Returns the release that undoes the deployment in progress. Objects that the deployment has not changed stay as
/// they are now, because others may have changed them meanwhile.
pub(crate) fn undoing(state: &State, stack: &Stack) -> Option<Release> {
    let baseline = stack.deployment.baseline.as_deref()?;
    let failed = &stack.latest()?.release;
    let mut release = current(state, &stack.name);
    for step in &stack.deployment.steps {
        if !has_changed_service(state, step, baseline, failed) {
            continue;
        }
        let name = &step.name;
        let Some(before) = baseline.services.get(name) else {
            release.services.remove(name);
            continue;
        };
        let keeps_scale = failed
            .services
            .get(name)
            .is_some_and(|service| service.keeps_scale || service.spec.mode == before.spec.mode);
        let restored = ReleaseService {
            keeps_scale,
            ..ReleaseService::clone(before)
        };
        release.services.insert(name.clone(), Arc::new(restored));
    }
    let is_changed =
        |(kind, name): (FileKind, &str)| baseline.file(kind, name) != failed.file(kind, name);
    release.files.retain(|file| !is_changed(file.key()));
    release.files.extend(
        baseline
            .files
            .iter()
            .filter(|file| is_changed(file.key()))
            .cloned(),
    );
    release
        .files
        .sort_by(|left, right| left.key().cmp(&right.key()));
    release.networks.retain(|name, _| {
        baseline.networks.contains_key(name) || !failed.networks.contains_key(name)
    });
    Some(release)
}

/// Returns whether the deployment from `baseline` to `failed` has changed the service of this step so far.
fn has_changed_service(
    state: &State,
    step: &DeploymentStep,
    baseline: &Release,
    failed: &Release,
) -> bool {
    if !step.action.changes_own_service() {
        return false;
    }
    if step.state != StepState::Pending {
        return true;
    }
    // A service that is yet to be pruned may have lost its routes to another step already.
    if failed.services.contains_key(&step.name) {
        return false;
    }
    let Some(present) = state.service_named(&step.name) else {
        return false;
    };
    let before = baseline.services.get(&step.name);
    before.is_some_and(|before| present.spec.endpoint.routes != before.spec.endpoint.routes)
}

/// Returns the release that the request describes. Without `prunes`, it includes the objects of the
/// stack that the request lacks. It always includes the services that the selection keeps, and what they use.
pub(crate) fn requested(state: &State, request: &DeployRequest, current: &Release) -> Release {
    let mut release = Release {
        on_failure: request.on_failure,
        ..Release::default()
    };
    let selection = &request.selection;
    let prunes_all = request.prunes && !selection.is_partial;
    let kept_services = selection
        .kept
        .iter()
        .filter_map(|name| current.services.get(name));
    let declared_specs: Vec<&ServiceSpec> = request
        .services
        .iter()
        .map(|service| &service.spec)
        .chain(kept_services.map(|service| &service.spec))
        .collect();
    let mut files = request.files.clone();
    let requested_files: BTreeSet<_> = request.files.iter().map(ReleaseFile::key).collect();
    let used: BTreeSet<_> = declared_specs
        .iter()
        .flat_map(|spec| &spec.task.container.files)
        .map(|mount| (mount.kind, mount.name.as_str()))
        .chain(
            request
                .external_files
                .iter()
                .map(|(kind, name)| (*kind, name.as_str())),
        )
        .collect();
    let requested: BTreeSet<&String> = request
        .services
        .iter()
        .map(|service| &service.spec.name)
        .collect();
    let leftovers = current
        .services
        .values()
        .filter(|service| !requested.contains(&service.spec.name));
    let mounted_by_leftovers: BTreeSet<_> = leftovers
        .flat_map(|service| &service.spec.task.container.files)
        .map(|mount| (mount.kind, mount.name.as_str()))
        .collect();
    let is_kept = |file: &&ReleaseFile| {
        // An archive of the project's files is removed with its last mount, even without pruning.
        let is_needed = !file.spec.labels.contains_key(SOURCE_LABEL)
            || mounted_by_leftovers.contains(&file.key());
        !requested_files.contains(&file.key())
            && (!prunes_all && is_needed || used.contains(&file.key()))
    };
    files.extend(current.files.iter().filter(is_kept).cloned());
    files.sort_by(|left, right| left.key().cmp(&right.key()));
    release.files = files;

    let used: BTreeSet<&str> = declared_specs
        .iter()
        .flat_map(|spec| spec.task.network_names())
        .collect();
    let kept = current.networks.values();
    let kept = kept.filter(|network| !prunes_all || used.contains(network.name.as_str()));
    for network in kept.chain(&request.networks) {
        release
            .networks
            .insert(network.name.clone(), network.clone());
    }

    let last_deployed = state.stack(&request.stack).and_then(Stack::last_deployed);
    for (name, service) in &current.services {
        let is_in_files = selection.kept.contains(name);
        if request.prunes && !is_in_files {
            continue;
        }
        let recorded = last_deployed.and_then(|revision| revision.release.services.get(name));
        let mut service = ReleaseService::clone(service);
        service.keeps_scale = !is_in_files || recorded.is_none_or(|recorded| recorded.keeps_scale);
        if !service.spec.mode.is_job() && !selection.is_partial {
            service.spec = repinned(&service.spec, &release);
        }
        release.services.insert(name.clone(), Arc::new(service));
    }
    for service in &request.services {
        let mut service = with_pins(state, service, &release);
        if selection.never_recreated.contains(&service.spec.name)
            && let Some(present) = current.services.get(&service.spec.name)
        {
            service.spec.task.clone_from(&present.spec.task);
        }
        release
            .services
            .insert(service.spec.name.clone(), Arc::new(service));
    }
    release
}

/// Pins the service's mounts of the release's files. New content of secrets and configs alone does not run a job
/// again, but new files of the project do.
fn with_pins(state: &State, service: &ReleaseService, release: &Release) -> ReleaseService {
    let mut service = service.clone();
    let existing = state.service_named(&service.spec.name);
    if let Some(existing) = existing {
        service
            .spec
            .as_written
            .clone_from(&existing.spec.as_written);
    }
    if let Some(job) = existing.filter(|existing| existing.run.is_some()) {
        let with_old_pins = resolved(state, &service, &Release::default(), false);
        let has_new_files = with_old_pins.task.container.files.iter().any(|mount| {
            let now = release.file(mount.kind, &mount.name).map(|file| file.pin);
            !mount.layout.is_file() && now != mount.pin
        });
        if !has_new_files && with_old_pins.template().has_container_of(&job.template) {
            service.spec.task.container.files = with_old_pins.task.container.files;
            return service;
        }
    }
    for mount in &mut service.spec.task.container.files {
        let file = release.file(mount.kind, &mount.name);
        mount.pin = file.map(|file| file.pin);
        mount.has_placeholders = file.is_some_and(|file| file.spec.has_placeholders);
    }
    service
}

/// Returns the spec with the release's revision of each of its files.
pub(crate) fn repinned(spec: &ServiceSpec, release: &Release) -> ServiceSpec {
    let mut spec = spec.clone();
    for mount in &mut spec.task.container.files {
        if let Some(file) = release.file(mount.kind, &mount.name) {
            mount.pin = Some(file.pin);
        }
    }
    spec
}

/// Returns the spec that the service gets from the release now.
///
/// An existing service keeps what a release does not decide: its count of forced restarts, its revisions of external
/// files, and with `keeps_scale` its number of replicas.
pub(crate) fn resolved(
    state: &State,
    service: &ReleaseService,
    release: &Release,
    is_rollback: bool,
) -> ServiceSpec {
    let mut spec = service.spec.clone();
    let existing = state.service_named(&spec.name).map(|service| &service.spec);
    let is_job = spec.mode.is_job();
    for mount in &mut spec.task.container.files {
        let release_file = release.file(mount.kind, &mount.name);
        if release_file
            .is_some_and(|file| mount.pin.is_some_and(|pin| pin.file_id == file.pin.file_id))
        {
            continue;
        }
        let mut present_mounts = existing.iter().flat_map(|spec| &spec.task.container.files);
        let present =
            present_mounts.find(|present| present.kind == mount.kind && present.name == mount.name);
        let inherited = present.filter(|_| is_job || release_file.is_none());
        mount.pin = inherited.and_then(|present| present.pin);
        mount.has_placeholders = inherited.is_some_and(|present| present.has_placeholders);
    }
    if is_rollback {
        keep_stop(state, &mut spec, existing);
    }
    let Some(existing) = existing else {
        return spec;
    };
    spec.task.force_update = existing.task.force_update;
    let has_completed_in_swarm = spec.runs.origin().is_some_and(|origin| origin.is_complete);
    if let (Mode::Replicated { .. }, Mode::Replicated { .. }) = (spec.mode, existing.mode)
        && service.keeps_scale
        && !(is_rollback && has_completed_in_swarm)
    {
        spec.mode = existing.mode;
    }
    if is_rollback {
        task_steps::keep_newer_credentials(&mut spec, existing);
    }
    spec
}

/// Keeps a rollback from stopping or starting the service. The exception is a service that the failed deployment has
/// started: it is stopped again.
fn keep_stop(state: &State, spec: &mut ServiceSpec, existing: Option<&ServiceSpec>) {
    let stack = owner(&spec.labels).and_then(|name| state.stack(name));
    let baseline = stack.and_then(|stack| stack.deployment.baseline.as_deref());
    let was_stopped = baseline
        .and_then(|baseline| baseline.services.get(&spec.name))
        .is_some_and(|before| before.spec.is_stopped());
    if existing.is_some_and(ServiceSpec::is_stopped) {
        spec.stop();
    } else if !was_stopped {
        spec.start();
    }
}

/// Returns whether the cluster runs the release, apart from scale, stops and credentials.
pub(crate) fn is_running(state: &State, release: &Release, current: &Release) -> bool {
    release.files == current.files
        && release.services.len() == current.services.len()
        && release
            .services
            .values()
            .all(|service| is_service_running(state, service, release, current))
}

/// Returns whether `current` has this service of `release`, apart from scale, stops and credentials.
fn is_service_running(
    state: &State,
    service: &ReleaseService,
    release: &Release,
    current: &Release,
) -> bool {
    let Some(present) = current.services.get(&service.spec.name) else {
        return false;
    };
    let mut spec = ServiceSpec {
        mode: present.spec.mode,
        credentials: present.spec.credentials.clone(),
        ..resolved(state, service, release, false)
    };
    spec.copy_stop_from(&present.spec);
    // A job gets the newest content whenever it runs again.
    spec == present.spec
        || spec.mode.is_job() && repinned(&spec, release) == repinned(&present.spec, release)
}

/// Returns whether nobody has changed the stack since its latest revision.
#[must_use]
pub fn runs_latest(state: &State, stack: &Stack) -> bool {
    stack
        .latest()
        .is_some_and(|latest| is_running(state, &latest.release, &current(state, &stack.name)))
}

/// Returns the release as a rollback to it leaves the services. A rollback keeps a smaller disruption budget.
pub(crate) fn with_smaller_budgets(state: &State, release: &Release) -> Release {
    let mut release = release.clone();
    for (name, service) in &mut release.services {
        if let Some(present) = state.service_named(name) {
            let spec = task_steps::with_smaller_budget(state, service.spec.clone(), present);
            Arc::make_mut(service).spec = spec;
        }
    }
    release
}

/// Returns whether the releases differ in the replicas that their files name.
pub(crate) fn has_other_scale(first: &Release, second: &Release) -> bool {
    let scale = |service: &ReleaseService| (!service.keeps_scale).then_some(service.spec.mode);
    first.services.iter().any(|(name, service)| {
        second
            .services
            .get(name)
            .is_some_and(|second| scale(second) != scale(service))
    })
}

/// Returns the pin for new content of a stack's secret or config.
///
/// A file that an earlier revision had gets its id again, so a rollback can restore the earlier content. Any other new
/// file gets the id `fresh`.
#[must_use]
pub fn next_pin(state: &State, stack: &str, spec: &FileSpec, fresh: FileId) -> FilePin {
    if let Some(file) = state.file_named(spec.kind, &spec.name) {
        return FilePin {
            file_id: file.id,
            revision: file.next,
        };
    }
    let earlier = state
        .stack(stack)
        .and_then(|row| next_pin_of_removed(row, spec));
    earlier.unwrap_or(FilePin {
        file_id: fresh,
        revision: Revision::FIRST,
    })
}

/// Returns the next pin of a file that no longer exists, if a revision of the stack still has it.
fn next_pin_of_removed(stack: &Stack, spec: &FileSpec) -> Option<FilePin> {
    let mut newest_first = stack.revisions.iter().rev();
    let file = newest_first.find_map(|revision| revision.release.file(spec.kind, &spec.name))?;
    let (last, _) = stack.contents.get(&file.pin.file_id)?.last_key_value()?;
    Some(FilePin {
        file_id: file.pin.file_id,
        revision: Revision(last.0.saturating_add(1)),
    })
}

/// Returns whether a pin that [`next_pin`] chose at `basis` may now stand for other content.
#[must_use]
pub fn has_newer_file(state: &State, stack: &str, basis: Version) -> bool {
    let mut files = state.files.rows();
    files.any(|file| file.version > basis && owner(&file.spec.labels) == Some(stack))
}

/// Summarizes the stack's services. A plan stores the summary, and `apply` rejects the plan if it has changed.
#[must_use]
pub fn known_services(state: &State, stack: &str) -> KnownServices {
    let services = state.services().filter(|service| {
        owner(&service.spec.labels) == Some(stack) && service.spec.role.run_kind().is_none()
    });
    services.fold(KnownServices::default(), |summary, service| KnownServices {
        count: summary.count + 1,
        updated_at: summary.updated_at.max(service.updated_at),
    })
}
