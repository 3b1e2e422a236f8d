//! Converts an operation to the job of each of its hosts, and the status of a job to a report for the core.
//!
//! A node never receives the password of a store, only the key of the repository that it works on. Error messages
//! from nodes are cut short and cleared of control characters before they enter the log.

use muster_ca::{ClusterKey, backup_stores};
use muster_core::{
    assign,
    rejection::OperationError,
    state::{
        BackupPart, BackupReason, BackupSubject, Maintenance, OperationFailure, OperationKind,
        OperationStep, RepositoryAccess, State, StepOutput, StoredBackup, VolumeOperation,
    },
    volumes,
    volumes::operations::{
        backups,
        driver::{JobReport, JobState},
        last_round,
        moves::VolumeGroup,
        origins, verification,
    },
};
use muster_proto::v1::{
    self, stored_backup::Reason, volume_job::Action, volume_job_status::State as WireState,
    volume_operation::Step,
};
use muster_types::{
    backup::{BackupMethod, BackupPolicy, SettingsSource},
    endpoint::Protocol,
    schedule::TIME_ZONE_DEFAULT,
    task::Task,
    task_state::TaskState,
};

use super::{JobHost, choice};

/// Maximum number of characters of a node's message in the log.
const MESSAGE_CHARS_MAX: usize = 1_000;
/// Maximum number of characters of a command's output in the log.
const OUTPUT_CHARS_MAX: usize = 4_096;

pub(crate) fn wire_step(step: OperationStep) -> Step {
    match step {
        OperationStep::Prepare => Step::Prepare,
        OperationStep::Copy => Step::Copy,
        OperationStep::Stop => Step::Stop,
        OperationStep::FinalCopy => Step::FinalCopy,
        OperationStep::Upload => Step::Upload,
        OperationStep::Start => Step::Start,
        OperationStep::Check => Step::Check,
        OperationStep::Clean => Step::Clean,
        OperationStep::Done => Step::Done,
        OperationStep::Failed => Step::Failed,
    }
}

/// Returns what all jobs of the operation have in common.
pub(super) fn common_fields(state: &State, operation: &VolumeOperation) -> v1::VolumeJob {
    let mut job = v1::VolumeJob {
        id: operation.spec.id.to_string(),
        step: wire_step(operation.step).into(),
        volumes: operation.spec.volumes.clone(),
        bytes_per_second: operation.spec.bytes_per_second,
        ..v1::VolumeJob::default()
    };
    if operation.spec.is_verification() {
        job.set_action(Action::Verify);
        job.volumes = verification::scratch_names(&operation.spec);
    }
    for ((index, load), run) in operation
        .spec
        .loads()
        .iter()
        .enumerate()
        .zip(operation.run_ids())
    {
        let service = state.service(load.service);
        let ports = service.map_or_else(Vec::new, |service| service.spec.exposed_ports());
        job.loads.push(v1::DumpLoad {
            exposes_port: ports.iter().any(|range| range.protocol == Protocol::Tcp),
            volume: load.volume.clone(),
            scratch_volume: verification::scratch_name(operation.spec.id, index),
            command: load.command.clone(),
            task_id: verification::task(state, run)
                .map(|task| task.id.to_string())
                .unwrap_or_default(),
        });
    }
    let storage = |name: &String| {
        Some((
            name.clone(),
            (&volumes::host_storage::of(state, name)?).into(),
        ))
    };
    job.storages = job.volumes.iter().filter_map(storage).collect();
    job
}

/// Returns the job that the host has in the current step of the operation, or `None` if it has nothing to do yet.
pub(super) fn for_host(
    state: &State,
    cluster_key: &ClusterKey,
    operation: &VolumeOperation,
    host: JobHost,
) -> Result<Option<v1::VolumeJob>, String> {
    let mut job = common_fields(state, operation);
    let name = operation.spec.volumes.first().map(String::as_str);
    // Only the target of a move has a part in the first step.
    if operation.step == OperationStep::Prepare && host.is_some() && host != operation.spec.target()
    {
        return Ok(None);
    }
    if let Some(standby) = volumes::standbys::of_move(state, operation) {
        job.volumes = last_round::other_volumes(operation, standby);
        if job.volumes.is_empty() {
            return Ok(None);
        }
    }
    let is_reader = host.is_some() && host == operation.reader();
    if is_reader {
        let stored_volumes = job
            .volumes
            .iter()
            .filter_map(|name| state.volumes().get(name));
        job.claims = stored_volumes
            .filter(|volume| volume.node == host)
            .map(|volume| (&volume.claim()).into())
            .collect();
    }
    add_parts(&mut job, state, cluster_key, operation, host)?;
    match &operation.spec.kind {
        OperationKind::Move { to, .. } => {
            let (action, peer) = if is_reader {
                (Action::Send, Some(*to))
            } else {
                (Action::Receive, operation.source)
            };
            job.set_action(action);
            if let Some(peer) = peer.and_then(|peer| state.node(peer)) {
                job.peer_id = peer.id.to_string();
                job.peer_address = peer.address.clone();
            }
            if operation.step == OperationStep::Prepare
                && let Some(cluster) = state.cluster()
                && let Some(name) = name
            {
                let mut tasks = VolumeGroup::of(state, name).tasks(state);
                tasks.dedup_by_key(|task| task.service_id);
                job.moving_tasks = tasks
                    .iter()
                    .map(|task| (&assign::assignment(state, &cluster.spec, task)).into())
                    .collect();
            }
        }
        OperationKind::Restore { .. } => {
            let path = operation.spec.restored_path();
            job.path.extend(path.map(|restored| restored.path.as_str()));
            let action = match path {
                Some(restored) if restored.is_in_place => Action::RestorePathInPlace,
                Some(_) => Action::RestorePath,
                None if job.loads.is_empty() => Action::Restore,
                None => Action::RestoreDumps,
            };
            job.set_action(action);
        }
        OperationKind::Verification { .. } if host.is_none() => job.set_action(Action::List),
        OperationKind::Verification { command, .. } => {
            job.command.clone_from(command);
            let runs = operation.run_ids().into_iter();
            let tasks = runs.filter_map(|run| verification::task(state, run));
            job.task_ids.extend(tasks.map(|task| task.id.to_string()));
        }
        OperationKind::Backup { policy, reason, .. } => {
            let mut service = None;
            match reason {
                None => {}
                Some(BackupReason::Schedule) if policy.is_default => {
                    job.set_reason(Reason::Default)
                }
                Some(BackupReason::Schedule) => job.set_reason(Reason::Schedule),
                Some(BackupReason::Demand(demand)) => {
                    job.set_reason(Reason::Demand);
                    job.accepts_size = demand.accepts_size;
                    service = demand.service.as_deref();
                }
            }
            job.needs_permission = is_reader;
            add_policy(&mut job, state, operation, policy, service);
        }
    }
    Ok(Some(job))
}

/// Adds the repository and the other values that differ between the volumes of an operation with a store. The job
/// itself holds those of the first volume, and `job.parts[i]` those of volume `i + 1`.
fn add_parts(
    job: &mut v1::VolumeJob,
    state: &State,
    cluster_key: &ClusterKey,
    operation: &VolumeOperation,
    host: JobHost,
) -> Result<(), String> {
    let Some(store) = operation.spec.store() else {
        return Ok(());
    };
    let stored = state.operations().stores.get(store);
    let store = stored.ok_or_else(|| OperationError::NoStore(store.to_owned()).to_string())?;
    let cluster = state
        .cluster()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    let repositories = operation.repositories();
    let backup_parts = operation.spec.backup_parts();
    let mut parts = vec![v1::VolumeJob::default(); operation.spec.volumes.len().saturating_sub(1)];
    for (index, part) in [&mut *job].into_iter().chain(&mut parts).enumerate() {
        let name = operation.spec.repository_of(index);
        let key = repositories
            .get(index)
            .and_then(|access| access.key.as_ref());
        // Without a key, the job would get the password.
        if host.is_some() && key.is_none() {
            return Err("the repository has no key; try again".to_owned());
        }
        part.repository = Some(backup_stores::repository(
            state,
            cluster_key,
            store,
            name.map(String::as_str),
            key,
        )?);
        let Some(BackupPart {
            policy,
            maintenance,
            ..
        }) = backup_parts.get(index)
        else {
            part.backup_id.extend(
                repositories
                    .get(index)
                    .and_then(|access| Some(access.backup.as_ref()?.id.as_str())),
            );
            continue;
        };
        part.maintenance = match *maintenance {
            Maintenance::None => None,
            Maintenance::Part(index) => Some(v1::RepositoryPart {
                index,
                count: backups::CHECK_PARTS,
            }),
            Maintenance::All => Some(v1::RepositoryPart { index: 0, count: 1 }),
        };
        let id = operation
            .markers
            .get(index)
            .copied()
            .flatten()
            .map(|marker| marker.id.to_string());
        part.owner = origins::owner(state, &store.name, id.as_ref().unwrap_or(&cluster));
        part.expected_bytes = operation
            .output
            .expected_bytes
            .get(index)
            .copied()
            .unwrap_or_default();
        part.keep.clone_from(&policy.keep.0);
        let schedule = policy.schedule.as_ref();
        schedule
            .map_or(TIME_ZONE_DEFAULT, |schedule| &schedule.time_zone)
            .clone_into(&mut part.time_zone);
        part.keeps_scheduled = (schedule.is_some() || policy.is_default)
            && matches!(
                &operation.spec.kind,
                OperationKind::Backup { reason: Some(BackupReason::Demand(demand)), .. }
                    if !demand.names_retention
            );
        let record = name.and_then(|name| {
            state
                .operations()
                .record(&BackupSubject::Verification(name.clone()))
        });
        part.verified_backup_id
            .extend(record.and_then(|record| Some(record.verified.get(&store.name)?.id.as_str())));
    }
    job.parts = parts;
    job.cluster = cluster;
    Ok(())
}

/// Sets the action of a backup's job, and the tasks that it concerns. `service` is the service that the request has
/// chosen to run the command.
fn add_policy(
    job: &mut v1::VolumeJob,
    state: &State,
    operation: &VolumeOperation,
    policy: &BackupPolicy,
    service: Option<&str>,
) {
    let (Some(node), Some(name)) = (operation.source, operation.spec.volumes.first()) else {
        return job.set_action(Action::BackUpInput);
    };
    let mounts = |task: &Task, wants_writer: bool| {
        volumes::of_task(state, task).any(|mounted| {
            operation.spec.has_volume(&mounted.name) && !(wants_writer && mounted.mount.read_only)
        })
    };
    let tasks = state
        .tasks_of_node(node)
        .filter(|task| task.holds_resources() && mounts(task, false));
    let mut tasks: Vec<_> = tasks.into_iter().collect();
    let writes = |task: &Task| mounts(task, true);
    let action = match &policy.method {
        _ if operation.step == OperationStep::Prepare => Action::Prepare,
        BackupMethod::Stop => Action::BackUpStopped,
        BackupMethod::Live => Action::BackUpLive,
        BackupMethod::Snapshot => {
            tasks.retain(|task| writes(task));
            Action::BackUpFrozen
        }
        BackupMethod::Command(command) => {
            // Any service with the volume may carry settings without a command.
            let settings_source = backups::policies(state)
                .remove(&BackupSubject::Volume(name.clone()))
                .filter(|(configured, _)| matches!(configured.method, BackupMethod::Command(_)))
                .map(|(_, source)| source);
            let service = service.or(settings_source.as_ref().and_then(SettingsSource::service));
            tasks.retain(|task| {
                task.status.state == TaskState::Running
                    && service.is_none_or(|service| service == task.service_name)
            });
            let is_job = |task: &Task| {
                state
                    .service(task.service_id)
                    .is_some_and(|service| service.spec.mode.is_job())
            };
            tasks.sort_by_key(|task| (!task.is_active(), is_job(task), !writes(task)));
            job.command.clone_from(command);
            Action::BackUpInput
        }
    };
    job.set_action(action);
    job.task_ids = tasks.iter().map(|task| task.id.to_string()).collect();
}

pub(super) fn failed(id: &str, error: &str) -> v1::VolumeJobStatus {
    v1::VolumeJobStatus {
        id: id.to_owned(),
        state: WireState::Failed.into(),
        error: error.to_owned(),
        ..v1::VolumeJobStatus::default()
    }
}

/// Shortens a message and replaces its control characters. Errors can contain file names and the output of commands.
pub(crate) fn printable(message: &str) -> String {
    message
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
}

/// Like [`printable`] for the output of a command, whose lines and tabs stay.
fn printable_output(output: &str) -> Box<str> {
    let characters = output.chars().take(OUTPUT_CHARS_MAX);
    let kept: String = characters
        .filter(|c| !c.is_control() || matches!(c, '\n' | '\t'))
        .collect();
    kept.into()
}

pub(crate) fn stored(backup: &v1::StoredBackup) -> StoredBackup {
    StoredBackup {
        id: printable(&backup.id),
        created_at: backup.created_at,
        size_bytes: backup.size_bytes,
        added_bytes: backup.added_bytes,
        ..StoredBackup::default()
    }
}

/// Converts the status of a job to a report. Keys and expected sizes are accepted only from the leader's own jobs.
pub(super) fn report(
    state: &State,
    cluster_key: &ClusterKey,
    host: JobHost,
    mut status: v1::VolumeJobStatus,
) -> JobReport {
    let operation = status
        .id
        .parse()
        .ok()
        .and_then(|id| state.operations().get(id));
    let verified = operation
        .map(|operation| &operation.spec)
        .filter(|spec| spec.is_verification());
    if let Some(spec) = verified.filter(|_| host.is_none() && status.state() == WireState::Done)
        && let Err(why) = choice::for_verification(state, spec, &mut status)
    {
        status = failed(&status.id, why.message());
    }
    let has_paths = verified.is_some()
        || operation.is_some_and(|operation| operation.spec.restores_path_in_place());
    // Nobody reads the output of a scheduled verification, and a manager of version 0.3 cannot store any.
    let is_requested = verified
        .is_some_and(|spec| matches!(spec.kind, OperationKind::Verification { run: None, .. }));
    let keeps_output = is_requested && state.is_upgraded() && !status.command_output.is_empty();
    let place = host.map(|node| format!("on node {}, ", volumes::node_name(state, node)));
    let error = format!("{}{}", place.unwrap_or_default(), printable(&status.error));
    let (state, failure) = match status.state() {
        WireState::Working => (JobState::Working, None),
        WireState::Ready => (JobState::Ready, None),
        WireState::Copied => (JobState::Copied, None),
        WireState::Done => (JobState::Done, None),
        WireState::Failed if status.is_damaged => (
            JobState::Working,
            Some(OperationFailure::Damaged(error.clone())),
        ),
        WireState::Failed => (
            JobState::Working,
            Some(OperationFailure::Job(error.clone())),
        ),
    };
    let access = |part: &v1::VolumeJobStatus| RepositoryAccess {
        key: (part.secrets.as_ref().filter(|_| host.is_none()))
            .and_then(|secrets| backup_stores::seal(cluster_key, &secrets.key).ok()),
        backup: part.backups.last().map(|backup| StoredBackup {
            is_dump: verified.is_some() && backup.is_dump,
            ..stored(backup)
        }),
    };
    let RepositoryAccess { key, backup } = access(&status);
    let output = StepOutput {
        key,
        backup,
        file_paths: status
            .file_paths
            .iter()
            .filter(|_| has_paths)
            .cloned()
            .collect(),
        others: status.parts.iter().map(access).collect(),
        expected_bytes: status
            .expected_bytes
            .iter()
            .copied()
            .filter(|_| host.is_none())
            .collect(),
        is_store_local: status.is_local,
        frozen_ms: status.frozen_ms,
        retention_error: (!status.error.is_empty()).then_some(error),
        is_direct: status.is_direct,
        killed_tasks: Vec::new(),
        command_output: keeps_output.then(|| printable_output(&status.command_output)),
    };
    JobReport {
        state,
        failure,
        done_bytes: status.done_bytes,
        total_bytes: status.total_bytes,
        output,
        awaits_permission: status.awaits_permission,
    }
}
