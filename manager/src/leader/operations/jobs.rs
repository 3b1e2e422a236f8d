//! Converts operations to the jobs of their hosts, and the statuses of jobs to reports.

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
    schedule::TIME_ZONE_DEFAULT,
    task::Task,
    task_state::TaskState,
};

use super::{JobHost, choice};
use crate::ca::{ClusterKey, backup_stores};

/// Maximum number of characters of a node's message in the log.
const MESSAGE_CHARS_MAX: usize = 1_000;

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
pub(super) fn bare(state: &State, row: &VolumeOperation) -> v1::VolumeJob {
    let mut job = v1::VolumeJob {
        id: row.spec.id.to_string(),
        step: wire_step(row.step).into(),
        volumes: row.spec.volumes.clone(),
        bytes_per_second: row.spec.bytes_per_second,
        ..v1::VolumeJob::default()
    };
    if row.spec.is_verification() {
        job.set_action(Action::Verify);
        job.volumes = verification::scratch_names(&row.spec);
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

/// Returns `None` if the host has nothing to do yet.
pub(super) fn of(
    state: &State,
    cluster_key: &ClusterKey,
    row: &VolumeOperation,
    host: JobHost,
) -> Result<Option<v1::VolumeJob>, String> {
    let mut job = bare(state, row);
    let name = row.spec.volumes.first().map(String::as_str);
    // Only the target of a move has a part in the first step.
    if row.step == OperationStep::Prepare && host.is_some() && host != row.spec.target() {
        return Ok(None);
    }
    let is_reader = host.is_some() && host == row.reader();
    if is_reader {
        let rows = row
            .spec
            .volumes
            .iter()
            .filter_map(|name| state.volumes().get(name));
        job.claims = rows
            .filter(|volume| volume.node == host)
            .map(|volume| (&volume.claim()).into())
            .collect();
    }
    add_parts(&mut job, state, cluster_key, row, host)?;
    match &row.spec.kind {
        OperationKind::Move { to, .. } => {
            let (action, peer) = if is_reader {
                (Action::Send, Some(*to))
            } else {
                (Action::Receive, row.source)
            };
            job.set_action(action);
            if let Some(peer) = peer.and_then(|peer| state.node(peer)) {
                job.peer_id = peer.id.to_string();
                job.peer_address = peer.address.clone();
            }
            if let (OperationStep::Prepare, Some(cluster), Some(name)) =
                (row.step, state.cluster(), name)
            {
                let mut tasks = VolumeGroup::of(state, name).tasks(state);
                tasks.dedup_by_key(|task| task.service_id);
                job.moving_tasks = tasks
                    .iter()
                    .map(|task| (&assign::assignment(state, &cluster.spec, task)).into())
                    .collect();
            }
        }
        OperationKind::Restore { .. } => job.set_action(Action::Restore),
        OperationKind::Verification { .. } if host.is_none() => job.set_action(Action::List),
        OperationKind::Verification { command, .. } => {
            job.command.clone_from(command);
            job.task_ids
                .extend(verification::task(state, row).map(|task| task.id.to_string()));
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
            add_policy(&mut job, state, row, policy, service);
        }
    }
    Ok(Some(job))
}

/// Adds what differs between the volumes of an operation with a store. The first one's part is the job itself.
fn add_parts(
    job: &mut v1::VolumeJob,
    state: &State,
    cluster_key: &ClusterKey,
    row: &VolumeOperation,
    host: JobHost,
) -> Result<(), String> {
    let Some(store) = row.spec.store() else {
        return Ok(());
    };
    let found = state.operations().stores.get(store);
    let store = found.ok_or_else(|| OperationError::NoStore(store.to_owned()).to_string())?;
    let cluster = state
        .cluster()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    let repositories = row.repositories();
    let backup_parts = row.spec.backup_parts();
    let mut parts = vec![v1::VolumeJob::default(); row.spec.volumes.len().saturating_sub(1)];
    for (at, part) in [&mut *job].into_iter().chain(&mut parts).enumerate() {
        let name = match &row.spec.kind {
            OperationKind::Restore { of, .. } if at == 0 => Some(of),
            _ => row.spec.volumes.get(at),
        };
        let key = repositories.get(at).and_then(|access| access.key.as_ref());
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
        }) = backup_parts.get(at)
        else {
            part.backup_id.extend(
                repositories
                    .get(at)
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
        let id = row
            .markers
            .get(at)
            .copied()
            .flatten()
            .map(|marker| marker.id.to_string());
        part.owner = origins::owner(state, &store.name, id.as_ref().unwrap_or(&cluster));
        part.expected_bytes = row
            .output
            .expected_bytes
            .get(at)
            .copied()
            .unwrap_or_default();
        part.keep.clone_from(&policy.keep.0);
        let schedule = policy.schedule.as_ref();
        schedule
            .map_or(TIME_ZONE_DEFAULT, |schedule| &schedule.time_zone)
            .clone_into(&mut part.time_zone);
        part.keeps_scheduled = (schedule.is_some() || policy.is_default)
            && matches!(
                &row.spec.kind,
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

/// `service` is the one that the request has chosen for the command.
fn add_policy(
    job: &mut v1::VolumeJob,
    state: &State,
    row: &VolumeOperation,
    policy: &BackupPolicy,
    service: Option<&str>,
) {
    let (Some(node), Some(name)) = (row.source, row.spec.volumes.first()) else {
        return job.set_action(Action::BackUpInput);
    };
    let mounts = |task: &Task, wants_writer: bool| {
        volumes::of_task(state, task)
            .any(|one| row.spec.has_volume(&one.name) && !(wants_writer && one.mount.read_only))
    };
    let tasks = state
        .tasks_of_node(node)
        .filter(|task| task.holds_resources() && mounts(task, false));
    let mut tasks: Vec<_> = tasks.into_iter().collect();
    let writes = |task: &Task| mounts(task, true);
    let action = match &policy.method {
        _ if row.step == OperationStep::Prepare => Action::Prepare,
        BackupMethod::Stop => Action::BackUpStopped,
        BackupMethod::Live => Action::BackUpLive,
        BackupMethod::Snapshot => {
            tasks.retain(|task| writes(task));
            Action::BackUpFrozen
        }
        BackupMethod::Command(command) => {
            // Any service with the volume may carry settings without a command.
            let of_policy = backups::policies(state)
                .remove(&BackupSubject::Volume(name.clone()))
                .filter(|(own, _)| matches!(own.method, BackupMethod::Command(_)))
                .map(|(_, source)| source);
            let service = service.or(of_policy.as_ref().and_then(SettingsSource::service));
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

/// Names of files and the output of commands are part of errors.
fn printable(message: &str) -> String {
    message
        .chars()
        .take(MESSAGE_CHARS_MAX)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect()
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

pub(super) fn report(
    state: &State,
    cluster_key: &ClusterKey,
    host: JobHost,
    mut status: v1::VolumeJobStatus,
) -> JobReport {
    let row = status
        .id
        .parse()
        .ok()
        .and_then(|id| state.operations().get(id));
    let verified = row
        .map(|row| &row.spec)
        .filter(|spec| spec.is_verification());
    if let Some(spec) = verified.filter(|_| host.is_none() && status.state() == WireState::Done)
        && let Err(why) = choice::for_verification(state, spec, &mut status)
    {
        status = failed(&status.id, why.message());
    }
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
            .filter(|_| verified.is_some())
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
