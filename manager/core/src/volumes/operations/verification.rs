//! Proves that a backup works: it is restored to scratch volumes, and a single run of its service starts on them.
//!
//! The run has no network, and can write to no data of the cluster. The node's job owns the scratch
//! volumes, so they are never pinned.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use muster_types::{
    backup::{SettingsSource, VERIFICATION_LABEL},
    file::FileLayout,
    id::{NodeId, OperationId, ServiceId},
    mount::{Mount, MountSource, VolumeOptions, VolumePart},
    node::{Availability, NodeState},
    parse,
    runs::RunKind,
    schedule::DueRun,
    service::{Service, ServiceSpec},
    stack::owner,
    task::Task,
    task_state::TaskState,
    volume::{SCOPE_LABEL, SCOPE_NODE, scope_label},
};

use super::{backups::Policies, groups};
use crate::{
    cluster::liveness::ClusterView,
    plan::words,
    rejection::OperationError,
    services::{constraints, runs::single},
    state::{
        BackupSubject, OperationFailure, OperationKind, OperationSpec, OperationStep, State,
        VolumeOperation,
    },
    volumes,
    volumes::{MountedVolume, node_name},
};

/// Where the run finds a dump.
const DUMP_TARGET: &str = "/verify";
/// Maximum time for which the task may lack a node.
const UNPLACED_MAX: Duration = Duration::from_mins(1);

/// What a user may choose. The volume's settings decide the rest.
#[derive(Clone, Debug, Default)]
pub struct VerificationRequest {
    pub store: String,
    pub node: Option<NodeId>,
    pub service: Option<String>,
    pub command: Option<Vec<String>>,
    pub run: Option<DueRun>,
}

/// Returns the spec of a verification of the volume `name`, and of the volumes that are backed up with it.
pub fn spec(
    view: ClusterView<'_>,
    policies: &Policies,
    id: OperationId,
    name: &str,
    request: VerificationRequest,
) -> Result<OperationSpec, OperationError> {
    let state = view.state;
    let volume_policy = policies.get(&BackupSubject::Volume(name.to_owned()));
    let has_dumps = volume_policy.is_some_and(|(policy, _)| {
        matches!(
            policy.method,
            muster_types::backup::BackupMethod::Command(_)
        )
    });
    let volumes = if has_dumps {
        vec![name.to_owned()]
    } else {
        groups::backed_up_with(state, policies, name)
    };
    let service = choose_service(
        state,
        name,
        request.service.as_deref(),
        volume_policy.map(|(_, source)| source),
    )?;
    let command = request
        .command
        .or_else(|| volume_policy.map(|(policy, _)| policy.verification.command.clone()))
        .unwrap_or_default();
    // After a rotation of the keys, the latest backup may be in the former repository.
    let record = state
        .operations()
        .record(&BackupSubject::Volume(name.to_owned()));
    let latest_store =
        record.and_then(|record| state.operations().stores.get(&record.success.as_ref()?.1));
    let former_store =
        latest_store.filter(|store| store.successor.as_ref() == Some(&request.store));
    let kind = OperationKind::Verification {
        node: choose_node(view, name, service, request.node)?,
        store: former_store.map_or(request.store, |store| store.name.clone()),
        service: service.id,
        run: request.run,
        command,
    };
    Ok(OperationSpec {
        id,
        volumes,
        kind,
        bytes_per_second: 0,
    })
}

/// Returns the service to run on the restored data.
///
/// The service that the user has `named` comes first, and then the one from the volume's backup settings. Otherwise
/// the volume must have a single writer in its stack, or else a single reader.
pub fn choose_service<'a>(
    state: &'a State,
    name: &str,
    named: Option<&str>,
    source: Option<&SettingsSource>,
) -> Result<&'a Service, OperationError> {
    let of_settings = source.and_then(SettingsSource::service);
    // A stack that chooses the command must not get the secrets of another.
    let (stack, named) = match source {
        Some(SettingsSource::Labels { stack, .. }) => (Some(stack.as_deref()), named),
        Some(SettingsSource::Request { .. } | SettingsSource::Default) | None => {
            let volume = state.volumes().get(name);
            (
                volume.map(|volume| owner(&volume.labels)),
                named.or(of_settings),
            )
        }
    };
    let running = state.services().filter(|service| {
        !service.spec.mode.is_job()
            && (named.is_some() || stack == Some(owner(&service.spec.labels)))
    });
    // Each service that mounts the volume, and whether it writes to it.
    let mut users: Vec<(&Service, bool)> = Vec::new();
    for service in running {
        let mounts: Vec<_> = volumes::of_service(state, service)
            .filter(|mounted| mounted.name == name)
            .collect();
        if !mounts.is_empty() {
            users.push((
                service,
                mounts.iter().any(|mounted| mounted.mount.is_exclusive()),
            ));
        }
    }
    if let Some(named) = named {
        users.retain(|(service, _)| service.spec.name == named);
    } else if let Some(index) = users
        .iter()
        .position(|(service, _)| of_settings == Some(&service.spec.name))
    {
        return Ok(users[index].0);
    } else if users.iter().any(|(_, writes)| *writes) {
        users.retain(|(_, writes)| *writes);
    }
    let mut names: Vec<_> = users
        .iter()
        .map(|(service, _)| service.spec.name.as_str())
        .collect();
    names.sort_unstable();
    match (users.as_slice(), named) {
        ([(only, _)], _) => Ok(*only),
        ([], Some(named)) => Err(format!(
            "no service {named} mounts volume {name}; `muster volume ls` shows its services"
        )),
        ([], None) => Err(format!(
            "no service of its stack runs with volume {name}; create one, which needs no \
             replicas, or name another with --service"
        )),
        (_, _) => Err(format!(
            "several services use volume {name} ({}); choose one with --service",
            names.join(", ")
        )),
    }
    .map_err(OperationError::Obstructed)
}

/// Returns the node for the run. The volume's own node is preferred, because it has the image and the service's other
/// files.
fn choose_node(
    view: ClusterView<'_>,
    name: &str,
    service: &Service,
    named: Option<NodeId>,
) -> Result<NodeId, OperationError> {
    let state = view.state;
    let volume_node = state.volumes().get(name).and_then(|volume| volume.node);
    let fitting = state.nodes().filter(|node| {
        view.liveness.of(node.id) == NodeState::Ready
            && node.spec.availability == Availability::Active
            && named.map_or_else(
                || constraints::check(&service.template, node).is_ok(),
                |named| named == node.id,
            )
    });
    let best = fitting
        .map(|node| node.id)
        .min_by_key(|node| Some(*node) != volume_node);
    best.ok_or_else(|| {
        OperationError::Obstructed(match named {
            Some(node) => format!(
                "node {} is not up and active; choose another",
                node_name(state, node)
            ),
            None => format!(
                "no active node suits service {}; choose one with --node",
                service.spec.name
            ),
        })
    })
}

/// Returns the names of the scratch volumes, one for each volume.
#[must_use]
pub fn scratch_names(spec: &OperationSpec) -> Vec<String> {
    (0..spec.volumes.len())
        .map(|index| scratch_name(spec.id, index))
        .collect()
}

/// Returns the name of a scratch volume. Its node removes it once the operation has no job there.
#[must_use]
pub fn scratch_name(operation: OperationId, index: usize) -> String {
    format!("muster-verify-{operation}-{index}")
}

/// Returns the task of an operation's run, once the planner has created it.
#[must_use]
pub fn task(state: &State, run: ServiceId) -> Option<&Task> {
    state
        .tasks_of_service(run)
        .min_by_key(|task| (task.created_at, task.id))
}

/// Returns the volumes of the service's first slot that mounts the volume `name`.
pub(super) fn slot_with<'a>(
    state: &'a State,
    service: &'a Service,
    name: &str,
) -> Option<Vec<MountedVolume<'a>>> {
    volumes::distinct_slots(service)
        .map(|slot| volumes::of_slot(state, service, &service.template, slot).collect::<Vec<_>>())
        .find(|slot_volumes| slot_volumes.iter().any(|volume| volume.name == name))
}

/// Returns a run of the service on `node`, without networks and without access to the host. It still has the mounts of
/// the service. The caller replaces them, and then calls [`finish_mounts`].
pub(super) fn isolated_run(
    state: &State,
    service: &Service,
    operation: OperationId,
    run: ServiceId,
    node: NodeId,
) -> ServiceSpec {
    let mut spec = single::spec(state, service, run, RunKind::Verification);
    let task = &mut spec.task;
    let original = &service.spec.task.container;
    task.networks.clear();
    task.placement.constraints = parse::constraint(&format!("node.id=={node}"))
        .into_iter()
        .collect::<Vec<_>>();
    let container = &mut task.container;
    container
        .labels
        .insert(VERIFICATION_LABEL.to_owned(), operation.to_string());
    container.health = original.health.clone();
    container.health_timing = original.health_timing;
    container.hostname = original.hostname.clone();
    let options = &mut container.options;
    options.host_network = false;
    options.privileges.host_pid = false;
    options.privileges.host_ipc = false;
    options.privileges.is_privileged = false;
    options.network_of = None;
    options.privileges.resources.clear();
    options.privileges.devices.clear();
    // The backup has the files of its time.
    container
        .files
        .retain(|file| file.layout != FileLayout::Seed);
    spec
}

/// Covers the written paths inside the run's bind mounts, and removes the scopes that it has from its service.
pub(super) fn finish_mounts(state: &State, spec: &mut ServiceSpec) {
    let mounts = &mut spec.task.container.mounts;
    let covers = covering_mounts(mounts, &written_paths(state));
    mounts.extend(covers);
    spec.labels.retain(|key, _| !key.starts_with(SCOPE_LABEL));
}

/// Returns the spec of the run: the verified service on scratch volumes. It returns `None` if the service is gone, or
/// no longer mounts the volume.
pub(crate) fn run_spec(
    state: &State,
    operation: &VolumeOperation,
    run: ServiceId,
) -> Option<ServiceSpec> {
    let OperationKind::Verification { node, service, .. } = operation.spec.kind else {
        return None;
    };
    let verified = state.service(service)?;
    let mounted = slot_with(state, verified, operation.spec.volumes.first()?)?;
    let mut spec = isolated_run(state, verified, operation.spec.id, run, node);
    let container = &mut spec.task.container;
    container.stop_signal = Some("SIGKILL".to_owned());
    let scratch = scratch_names(&operation.spec);
    let repositories = operation.repositories();
    let mut scopes = Vec::new();
    for mount in std::mem::take(&mut container.mounts) {
        let name = mounted
            .iter()
            .find(|volume| volume.mount.target == mount.target)
            .map(|volume| &volume.name);
        let index = operation
            .spec
            .volumes
            .iter()
            .position(|restored| name.is_some_and(|name| name == restored));
        let Some(index) = index else {
            container.mounts.extend(harmless(state, mount));
            continue;
        };
        let is_dump = repositories
            .get(index)
            .and_then(|repository| repository.backup.as_ref())
            .is_some_and(|backup| backup.is_dump);
        let source = match operation
            .output
            .file_paths
            .get(index)
            .filter(|path| !path.is_empty())
        {
            Some(path) => {
                scopes.push((scope_label(path), SCOPE_NODE.to_owned()));
                MountSource::bind(path)
            }
            None if is_dump => {
                let target = DUMP_TARGET.to_owned();
                container.mounts.retain(|other| other.target != target);
                container.mounts.push(Mount {
                    source: scratch_volume(&scratch[index], None, true),
                    target,
                    read_only: false,
                });
                MountSource::volume("")
            }
            None => scratch_volume(&scratch[index], mount.volume_part(), true),
        };
        container.mounts.push(Mount { source, ..mount });
    }
    finish_mounts(state, &mut spec);
    spec.labels.extend(scopes);
    Some(spec)
}

pub(super) fn scratch_volume(name: &str, part: Option<&VolumePart>, no_copy: bool) -> MountSource {
    let options = VolumeOptions {
        part: part.cloned(),
        labels: [(SCOPE_LABEL.to_owned(), SCOPE_NODE.to_owned())].into(),
        no_copy,
        ..VolumeOptions::default()
    };
    MountSource::Volume {
        name: name.to_owned(),
        options,
    }
}

fn is_socket(path: &Path) -> bool {
    path.extension()
        .is_some_and(|ending| ending == "sock" || ending == "socket")
}

/// Returns whether some service writes to this volume or path, or to a directory above it.
fn is_written_by_any_service(state: &State, source: &str) -> bool {
    state
        .services()
        .flat_map(|service| &service.spec.task.container.mounts)
        .filter(|mount| mount.is_exclusive())
        .filter_map(|mount| mount.data_source())
        .any(|written| Path::new(source).starts_with(written))
}

/// Returns what takes the place of a mount whose data is not restored, or `None` to drop the mount.
///
/// A socket would let the run reach the outside, even through a read-only mount. Any data that a service writes to may
/// contain a socket, so an empty volume replaces it.
pub(super) fn harmless(state: &State, mount: Mount) -> Option<Mount> {
    let is_bind = matches!(mount.source, MountSource::Bind { .. });
    let is_file = match mount.volume_part() {
        Some(VolumePart::File) => true,
        Some(VolumePart::Below(_)) => mount.looks_like_file(),
        None => is_bind && mount.looks_like_file(),
    };
    match (&mount.source, mount.data_source()) {
        (MountSource::Bind { path, .. }, None) => {
            let is_system_path = ["/etc", "/lib", "/usr"]
                .iter()
                .any(|directory| Path::new(path).starts_with(directory));
            (is_system_path && !is_socket(path.as_ref())).then_some(Mount {
                read_only: true,
                ..mount
            })
        }
        (_, Some(_)) if is_bind && is_socket(mount.target.as_ref()) => None,
        (_, Some(_)) if is_file => Some(Mount {
            read_only: true,
            ..mount
        }),
        (_, Some(source)) if mount.is_exclusive() || is_written_by_any_service(state, source) => {
            Some(Mount {
                source: MountSource::volume(""),
                ..mount
            })
        }
        (_, _) => Some(mount),
    }
}

/// Returns the paths that a service writes to on any host.
fn written_paths(state: &State) -> BTreeSet<PathBuf> {
    let mounted = state
        .services()
        .flat_map(|service| volumes::of_service(state, service));
    mounted
        .filter(|volume| volume.mount.is_exclusive())
        .filter_map(|volume| Some(PathBuf::from(volume.storage?.path())))
        .collect()
}

/// Returns empty volumes for the written paths that the run would see inside a bind mount, such as
/// `./data` in `.`. The node leaves out those for which it has no directory.
fn covering_mounts(mounts: &[Mount], written: &BTreeSet<PathBuf>) -> Vec<Mount> {
    let mut covers = Vec::new();
    for outer in mounts {
        let MountSource::Bind { path, .. } = &outer.source else {
            continue;
        };
        // A directory comes before those inside it.
        for inner in written
            .iter()
            .filter_map(|written_path| written_path.strip_prefix(path).ok())
        {
            let target = Path::new(&outer.target).join(inner);
            let is_covered = mounts.iter().chain(&covers).any(|other: &Mount| {
                other != outer
                    && target.starts_with(&other.target)
                    && Path::new(&other.target).starts_with(&outer.target)
            });
            if !is_covered && !inner.as_os_str().is_empty() {
                covers.push(Mount {
                    source: MountSource::volume(""),
                    target: target.display().to_string(),
                    read_only: false,
                });
            }
        }
    }
    covers
}

pub(super) fn has_started(view: ClusterView<'_>, operation: &VolumeOperation) -> bool {
    let mut runs = operation.run_ids().into_iter();
    runs.all(|run| {
        task(view.state, run).is_some_and(|task| task.status.state == TaskState::Running)
    })
}

/// Returns why a run cannot check the data, or cannot load its dump.
pub(super) fn failure(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
) -> Option<OperationFailure> {
    if !matches!(operation.step, OperationStep::Start | OperationStep::Check) {
        return None;
    }
    let mut runs = operation.run_ids().into_iter();
    runs.find_map(|run| failure_of_run(view, operation, run))
}

fn failure_of_run(
    view: ClusterView<'_>,
    operation: &VolumeOperation,
    run: ServiceId,
) -> Option<OperationFailure> {
    if view.state.service(run).is_none() {
        return Some(OperationFailure::Changed);
    }
    let task = task(view.state, run)?;
    let reason = match &task.waiting {
        _ if task.status.state == TaskState::Complete => "it has exited".to_owned(),
        _ if task.status.state.is_final() => {
            let lines = task
                .status
                .evidence
                .iter()
                .flat_map(|evidence| evidence.log_tail.last());
            lines.fold(words::cause(task), |cause, line| {
                format!("{cause} ({line})")
            })
        }
        Some(waiting) if task.node_id.is_none() && operation.step_at + UNPLACED_MAX <= view.now => {
            waiting.to_string()
        }
        Some(_) | None => return None,
    };
    if operation.spec.is_restore() {
        return Some(OperationFailure::Job(format!(
            "task {}, which loads the dump, does not run: {reason}; its service has to start on an \
             empty volume and without a network",
            task.name()
        )));
    }
    Some(OperationFailure::Job(format!(
        "the service does not run on the restored data: {reason}; look at the data with \
         `muster volume restore {} --as COPY`",
        operation.spec.volumes.first()?
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::schedule::fixture;

    #[test]
    fn a_run_keeps_only_mounts_that_lead_to_no_other_task() {
        let bind = |text: &str| parse::mount(&format!("type=bind,source={text}")).expect("valid");
        let mut state = State::default();
        let mut service = fixture::service(1);
        service.spec.task.container.mounts = vec![bind("/srv/db,target=/data")];
        state.put_service(service);
        for (mount, expected) in [
            ("/etc/localtime,target=/etc/localtime", "read-only"),
            ("/srv/db.cnf,target=/etc/db.cnf", "read-only"),
            ("/srv/Caddyfile,target=/etc/Caddyfile", "read-only"),
            ("/srv/site,target=/site,ro", "read-only"),
            ("/srv/db/run,target=/sockets,ro", "empty"),
            ("/srv/php,target=/sockets/php8.2", "empty"),
            ("/srv/php,target=/run/php.d", "empty"),
            ("/usr/local/var/db.sock,target=/db", "none"),
            ("/srv/socket,target=/db.sock,ro", "none"),
            ("/run/docker.sock,target=/docker", "none"),
        ] {
            let found = match harmless(&state, bind(mount)) {
                None => "none",
                Some(kept) if kept.source == MountSource::volume("") => "empty",
                Some(kept) => {
                    if kept.read_only {
                        "read-only"
                    } else {
                        "writable"
                    }
                }
            };
            assert_eq!(found, expected, "{mount}");
        }
    }

    #[test]
    fn written_directories_inside_a_bind_mount_are_covered() {
        let written = ["/srv/app/data", "/srv/app/data/run", "/srv/other"].map(PathBuf::from);
        for (binds, expected) in [
            ("/srv/app:/app", "/app/data"),
            ("/srv:/host", "/host/app/data /host/other"),
            ("/srv/app:/app /scratch:/app/data", ""),
            ("/srv/app:/opt/app /scratch:/opt", "/opt/app/data"),
            ("/srv/application:/app", ""),
        ] {
            let mounts: Vec<_> = binds
                .split(' ')
                .map(|bind| {
                    let text = format!("type=bind,source={},ro", bind.replace(':', ",target="));
                    parse::mount(&text).expect("valid")
                })
                .collect();
            let found = covering_mounts(&mounts, &written.clone().into());
            let targets: Vec<_> = found.iter().map(|one| one.target.as_str()).collect();
            assert_eq!(targets.join(" "), expected, "{binds}");
        }
    }
}
