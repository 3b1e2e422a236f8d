//! Converts operations to the jobs of their hosts, and the statuses of jobs to reports.

use muster_core::{
    assign,
    operations::{
        BackupReason, Maintenance, OperationError, OperationFailure, OperationKind, OperationStep,
        StepOutput, StoredBackup, VolumeOperation, backups,
        driver::{JobReport, JobState},
        moves::VolumeGroup,
        origins,
    },
    state::{LeftCopy, State},
    volumes,
};
use muster_proto::v1::{
    self,
    stored_backup::Reason,
    volume_job::Action,
    volume_job_status::State as WireState,
    volume_operation::Step,
    volume_request::{Expire, Remove, Request},
};
use muster_types::{
    backup::{BackupMethod, BackupPolicy},
    file::SealedContent,
    id::NodeId,
    schedule::TIME_ZONE_DEFAULT,
    task::Task,
    task_state::TaskState,
};

use super::JobHost;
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
        OperationStep::Done => Step::Done,
        OperationStep::Failed => Step::Failed,
    }
}

/// Returns what all jobs of the operation have in common.
pub(super) fn bare(state: &State, row: &VolumeOperation) -> v1::VolumeJob {
    let storage = |name: &String| {
        Some((
            name.clone(),
            (&volumes::host_storage::of(state, name)?).into(),
        ))
    };
    v1::VolumeJob {
        storages: row.spec.volumes.iter().filter_map(storage).collect(),
        id: row.spec.id.to_string(),
        step: wire_step(row.step).into(),
        volumes: row.spec.volumes.clone(),
        bytes_per_second: row.spec.bytes_per_second,
        ..v1::VolumeJob::default()
    }
}

/// Hides a job from earlier agents if they would misread it.
pub(super) fn for_any_agent(job: v1::VolumeJob) -> v1::VolumeJob {
    if job.storages.is_empty() {
        return job;
    }
    v1::VolumeJob {
        id: job.id.clone(),
        newer: Some(Box::new(job)),
        ..v1::VolumeJob::default()
    }
}

/// Returns `None` if the host has nothing to do yet.
pub(super) fn of(
    state: &State,
    cluster_key: &ClusterKey,
    row: &VolumeOperation,
    host: JobHost,
) -> Result<Option<v1::VolumeJob>, String> {
    let (mut job, name) = (
        bare(state, row),
        row.spec.volumes.first().map(String::as_str),
    );
    let is_reader = host.is_some() && host == row.reader();
    if is_reader {
        if row.step == OperationStep::Prepare {
            return Ok(None);
        }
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
    let repository = |store: &String, volume: Option<&str>, key: Option<&SealedContent>| {
        let found = state.operations().stores.get(store);
        let store = found.ok_or_else(|| OperationError::NoStore(store.clone()).to_string())?;
        backup_stores::repository(state, cluster_key, store, volume, key).map(Some)
    };
    match &row.spec.kind {
        OperationKind::Move { to, .. } => {
            let (action, peer) = if is_reader {
                (Action::Send, Some(*to))
            } else {
                (Action::Receive, row.source)
            };
            job.set_action(action);
            if let Some(peer) = peer.and_then(|peer| state.node(peer)) {
                (job.peer_id, job.peer_address) = (peer.id.to_string(), peer.address.clone());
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
        OperationKind::Restore {
            store,
            of,
            backup,
            key,
            ..
        } => {
            job.set_action(Action::Restore);
            (job.repository, job.backup_id) =
                (repository(store, Some(of), Some(key))?, backup.id.clone());
        }
        OperationKind::Backup {
            policy,
            maintenance,
            reason,
            ..
        } => {
            let key = row.output.key.as_ref();
            if is_reader && key.is_none() {
                return Err("the repository has no key; try again".to_owned());
            }
            job.repository = repository(&policy.store, name, key)?;
            job.maintenance = match *maintenance {
                Maintenance::None => None,
                Maintenance::Part(index) => Some(v1::RepositoryPart {
                    index,
                    count: backups::CHECK_PARTS,
                }),
                Maintenance::All => Some(v1::RepositoryPart { index: 0, count: 1 }),
            };
            let mut service = None;
            match reason {
                None => {}
                Some(BackupReason::Schedule) => job.set_reason(Reason::Schedule),
                Some(BackupReason::Demand(demand)) => {
                    job.set_reason(Reason::Demand);
                    job.keeps_scheduled = policy.schedule.is_some() && !demand.names_retention;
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

/// `service` is the one that the request has chosen for the command.
fn add_policy(
    job: &mut v1::VolumeJob,
    state: &State,
    row: &VolumeOperation,
    policy: &BackupPolicy,
    service: Option<&str>,
) {
    job.cluster = state
        .cluster()
        .map(|cluster| cluster.id.to_string())
        .unwrap_or_default();
    job.keep.clone_from(&policy.keep.0);
    job.time_zone = policy
        .schedule
        .as_ref()
        .map_or(TIME_ZONE_DEFAULT, |schedule| &schedule.time_zone)
        .to_owned();
    let (Some(node), Some(Some(marker)), Some(name)) =
        (row.source, row.markers.first(), row.spec.volumes.first())
    else {
        job.owner = origins::owner(state, &policy.store, &job.cluster);
        return job.set_action(Action::BackUpInput);
    };
    job.owner = origins::owner(state, &policy.store, marker.id);
    let mut tasks: Vec<&Task> = tasks_on(state, node, name)
        .filter(|task| task.holds_resources())
        .collect();
    let writes = |task: &Task| {
        volumes::of_task(state, task).any(|one| one.name == *name && !one.mount.read_only)
    };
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
            let of_policy = backups::subject(&row.spec)
                .and_then(|subject| backups::policies(state).remove(&subject))
                .filter(|(own, _)| matches!(own.method, BackupMethod::Command(_)))
                .and_then(|(_, service)| service);
            let service = service.or(of_policy.map(|service| service.spec.name.as_str()));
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

fn tasks_on<'a>(state: &'a State, node: NodeId, name: &'a str) -> impl Iterator<Item = &'a Task> {
    state
        .tasks_of_node(node)
        .filter(move |task| volumes::of_task(state, task).any(|one| one.name == name))
}

pub(super) fn expiry(state: &State, copy: &LeftCopy) -> Request {
    let finished = tasks_on(state, copy.node, &copy.name).filter(|task| !task.holds_resources());
    let remove = Remove {
        name: copy.name.clone(),
        only_former: false,
        task_ids: finished.map(|task| task.id.to_string()).collect(),
    };
    Request::Expire(Expire {
        remove: Some(remove),
        marker: Some(copy.marker.into()),
    })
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
    }
}

pub(super) fn report(
    state: &State,
    cluster_key: &ClusterKey,
    host: JobHost,
    status: v1::VolumeJobStatus,
) -> JobReport {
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
    let key = status.secrets.filter(|_| host.is_none());
    let output = StepOutput {
        key: key.and_then(|secrets| backup_stores::seal(cluster_key, &secrets.key).ok()),
        backup: status.backups.last().map(stored),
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
