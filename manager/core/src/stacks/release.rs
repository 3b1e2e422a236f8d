//! Releases: the one that the cluster runs, the one that a request describes, and the spec that a service
//! gets from one.

pub(crate) mod rotation;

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
}

/// Returns the stack's objects as they are. Dependencies come from its last deployment.
pub(crate) fn current(state: &State, stack: &str) -> Release {
    let known = state.stack(stack).and_then(|row| row.last_deployed());
    let known = known.map(|revision| &*revision.release);
    let of_service = |service: &Service| {
        let name = &service.spec.name;
        let earlier = known.and_then(|known| known.services.get(name));
        let recorded = ReleaseService {
            spec: service.spec.clone(),
            depends_on: earlier.map_or_else(Vec::new, |one| one.depends_on.clone()),
            only_started: earlier.map_or_else(Vec::new, |one| one.only_started.clone()),
            keeps_scale: false,
            is_unfinished: service.run.is_some()
                && service.schedule().is_none()
                && !progress::summary(state, service, &Down::new()).is_ready(),
        };
        (name.clone(), Arc::new(recorded))
    };
    let mut files: Vec<ReleaseFile> = state
        .files
        .rows()
        .filter(|file| owner(&file.spec.labels) == Some(stack))
        .map(|file| ReleaseFile {
            spec: file.spec.clone(),
            pin: file.newest_pin(),
        })
        .collect();
    files.sort_by(|one, other| one.key().cmp(&other.key()));
    Release {
        services: state
            .services()
            .filter(|service| owner(&service.spec.labels) == Some(stack))
            .filter(|service| service.spec.role.run_kind().is_none())
            .map(of_service)
            .collect(),
        networks: state
            .networks()
            .filter(|network| owner(&network.spec.labels) == Some(stack))
            .map(|network| (network.spec.name.clone(), network.spec.clone()))
            .collect(),
        files,
        on_failure: known.map(|known| known.on_failure).unwrap_or_default(),
    }
}

/// Returns the release that undoes the deployment in progress. Objects that the deployment has not changed stay as
/// they are now, because others may have changed them meanwhile.
pub(crate) fn undoing(state: &State, stack: &Stack) -> Option<Release> {
    let baseline = stack.deployment.baseline.as_deref()?;
    let failed = &stack.latest()?.release;
    let mut release = current(state, &stack.name);
    let has_changed_service = |step: &&DeploymentStep| {
        let both = state
            .service_named(&step.name)
            .zip(baseline.services.get(&step.name));
        let has_lost_routes = !failed.services.contains_key(&step.name)
            && both.is_some_and(|(now, before)| {
                now.spec.endpoint.routes != before.spec.endpoint.routes
            });
        (step.state != StepState::Pending || has_lost_routes) && step.action.changes_own_service()
    };
    for DeploymentStep { name, .. } in stack.deployment.steps.iter().filter(has_changed_service) {
        let Some(before) = baseline.services.get(name) else {
            release.services.remove(name);
            continue;
        };
        let keeps_scale = failed
            .services
            .get(name)
            .is_some_and(|one| one.keeps_scale || one.spec.mode == before.spec.mode);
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
        .sort_by(|one, other| one.key().cmp(&other.key()));
    release.networks.retain(|name, _| {
        baseline.networks.contains_key(name) || !failed.networks.contains_key(name)
    });
    Some(release)
}

/// Returns the release that the request describes. Without `prunes`, it includes the objects of the
/// stack that the request lacks.
pub(crate) fn requested(state: &State, request: &DeployRequest, current: &Release) -> Release {
    let mut release = Release {
        on_failure: request.on_failure,
        ..Release::default()
    };
    let mut files = request.files.clone();
    let named: BTreeSet<_> = request.files.iter().map(ReleaseFile::key).collect();
    let used: BTreeSet<_> = request
        .services
        .iter()
        .flat_map(|service| &service.spec.task.container.files)
        .map(|mount| (mount.kind, mount.name.as_str()))
        .chain(
            request
                .external_files
                .iter()
                .map(|(kind, name)| (*kind, name.as_str())),
        )
        .collect();
    let requested: BTreeSet<&String> = request.services.iter().map(|one| &one.spec.name).collect();
    let leftovers = current
        .services
        .values()
        .filter(|one| !requested.contains(&one.spec.name));
    let of_leftovers: BTreeSet<_> = leftovers
        .flat_map(|service| &service.spec.task.container.files)
        .map(|mount| (mount.kind, mount.name.as_str()))
        .collect();
    let is_kept = |file: &&ReleaseFile| {
        // An archive of the project's files goes with its last mount.
        let is_needed =
            !file.spec.labels.contains_key(SOURCE_LABEL) || of_leftovers.contains(&file.key());
        !named.contains(&file.key()) && (!request.prunes && is_needed || used.contains(&file.key()))
    };
    files.extend(current.files.iter().filter(is_kept).cloned());
    files.sort_by(|one, other| one.key().cmp(&other.key()));
    release.files = files;

    let used: BTreeSet<&str> = request
        .services
        .iter()
        .flat_map(|service| service.spec.task.network_names())
        .collect();
    let kept = current.networks.values();
    let kept = kept.filter(|network| !request.prunes || used.contains(network.name.as_str()));
    for network in kept.chain(&request.networks) {
        release
            .networks
            .insert(network.name.clone(), network.clone());
    }

    if !request.prunes {
        for (name, service) in &current.services {
            let mut service = ReleaseService::clone(service);
            service.keeps_scale = true;
            if !service.spec.mode.is_job() {
                service.spec = repinned(&service.spec, &release);
            }
            release.services.insert(name.clone(), Arc::new(service));
        }
    }
    for service in &request.services {
        let service = with_pins(state, service, &release);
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

/// Returns the spec that the service gets from the release now. An existing service keeps what a release
/// does not decide: its forced restarts, its revisions of external files, and perhaps its scale.
pub(crate) fn resolved(
    state: &State,
    service: &ReleaseService,
    release: &Release,
    is_rollback: bool,
) -> ServiceSpec {
    let mut spec = service.spec.clone();
    let existing = state.service_named(&spec.name).map(|found| &found.spec);
    let is_job = spec.mode.is_job();
    for mount in &mut spec.task.container.files {
        let own = release.file(mount.kind, &mount.name);
        if own.is_some_and(|own| mount.pin.is_some_and(|pin| pin.file_id == own.pin.file_id)) {
            continue;
        }
        let mut known = existing.iter().flat_map(|spec| &spec.task.container.files);
        let known = known.find(|known| (known.kind, &known.name) == (mount.kind, &mount.name));
        let known = known.filter(|_| is_job || own.is_none());
        mount.pin = known.and_then(|known| known.pin);
        mount.has_placeholders = known.is_some_and(|known| known.has_placeholders);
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

/// Returns whether the cluster runs the release, apart from scale and credentials.
pub(crate) fn is_running(state: &State, release: &Release, current: &Release) -> bool {
    let is_same = |service: &Arc<ReleaseService>| {
        current.services.get(&service.spec.name).is_some_and(|now| {
            let spec = ServiceSpec {
                mode: now.spec.mode,
                credentials: now.spec.credentials.clone(),
                ..resolved(state, service, release, false)
            };
            // A job gets the newest content whenever it runs again.
            spec == now.spec
                || spec.mode.is_job() && repinned(&spec, release) == repinned(&now.spec, release)
        })
    };
    release.files == current.files
        && release.services.len() == current.services.len()
        && release.services.values().all(is_same)
}

/// Returns whether nobody has changed the stack since its latest revision.
#[must_use]
pub fn runs_latest(state: &State, stack: &Stack) -> bool {
    stack
        .latest()
        .is_some_and(|latest| is_running(state, &latest.release, &current(state, &stack.name)))
}

/// Returns the release with the budgets that a rollback to it has kept.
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
pub(crate) fn has_other_scale(one: &Release, other: &Release) -> bool {
    let scale = |service: &ReleaseService| (!service.keeps_scale).then_some(service.spec.mode);
    one.services.iter().any(|(name, service)| {
        other
            .services
            .get(name)
            .is_some_and(|other| scale(other) != scale(service))
    })
}

/// Returns the place of new content of a stack's secret or config. A file that an earlier revision had gets
/// its id again so that a rollback can restore the earlier content. `fresh` is for any other new file.
#[must_use]
pub fn next_pin(state: &State, stack: &str, spec: &FileSpec, fresh: FileId) -> FilePin {
    if let Some(file) = state.file_named(spec.kind, &spec.name) {
        return FilePin {
            file_id: file.id,
            revision: file.next,
        };
    }
    let earlier = state.stack(stack).and_then(|row| {
        let mut newest_first = row.revisions.iter().rev();
        let file = newest_first.find_map(|one| one.release.file(spec.kind, &spec.name))?;
        let (last, _) = row.contents.get(&file.pin.file_id)?.last_key_value()?;
        Some(FilePin {
            file_id: file.pin.file_id,
            revision: Revision(last.0.saturating_add(1)),
        })
    });
    earlier.unwrap_or(FilePin {
        file_id: fresh,
        revision: Revision::FIRST,
    })
}

/// Returns whether a pin that [`next_pin`] chose at `basis` may now stand for other content.
#[must_use]
pub fn has_newer_file(state: &State, stack: &str, basis: Version) -> bool {
    let mut files = state.files.rows();
    files.any(|file| file.version > basis && owner(&file.spec.labels) == Some(stack))
}

#[must_use]
pub fn known_services(state: &State, stack: &str) -> KnownServices {
    let services = state.services().filter(|service| {
        owner(&service.spec.labels) == Some(stack) && service.spec.role.run_kind().is_none()
    });
    services.fold(KnownServices::default(), |known, service| KnownServices {
        count: known.count + 1,
        updated_at: known.updated_at.max(service.updated_at),
    })
}
