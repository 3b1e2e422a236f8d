//! Runs one job, from the preparation of its directories to its last status.
//!
//! The copying itself happens in a [volume process](crate::volumes::process). This module checks for other writers,
//! claims the volumes, starts that process, and passes the leader's steps on to it. A job that writes does so only in a
//! staging directory, which becomes the job's upload after all checks have passed. The staging directories of this
//! attempt are removed however the job ends.

use std::{
    future::pending,
    path::{Path, PathBuf},
    time::SystemTime,
};

use futures_util::FutureExt;
use muster_files::trial_write;
use muster_proto::v1::{
    self, volume_job::Action, volume_job_status::State, volume_operation::Step,
};
use muster_types::{
    assignment::Assignment,
    id::UploadId,
    mount::{MountSource, VolumeOptions},
    volume::Claim,
};
use tokio::sync::watch;

use super::{JobHost, command, peer, restored_path};
use crate::{
    dial::Stream,
    executor::{ContainerId, volumes::VolumeStore},
    volumes::{
        Volumes, blocking,
        directory::VolumeDirectory,
        disk_error,
        freeze::Freeze,
        options_of,
        process::{VolumeProcess, failed, is_final},
        writers::Purpose,
    },
};

struct Job {
    host: JobHost,
    id: UploadId,
    /// Distinguishes the staging directories from those of an earlier run of the same job.
    attempt: u32,
    orders: watch::Receiver<v1::VolumeJob>,
    status: watch::Sender<v1::VolumeJobStatus>,
    /// The connection to the other node of a move. It stays open after a failure, so that node does not report a lost
    /// connection in place of the cause.
    connection: Option<Stream>,
    process: Option<VolumeProcess>,
}

/// Runs the job until it has finished or is cancelled. Returns only after the sender of `orders` has been dropped.
pub(super) async fn run(
    host: JobHost,
    id: UploadId,
    mut orders: watch::Receiver<v1::VolumeJob>,
    status: watch::Sender<v1::VolumeJobStatus>,
) {
    let spec = orders.borrow().clone();
    let attempt = rand::random();
    let mut job = Job {
        host,
        id,
        attempt,
        orders: orders.clone(),
        status,
        connection: None,
        process: None,
    };
    let mut cancelled = async || while orders.changed().await.is_ok() {};
    let final_status = tokio::select! {
        result = job.work(spec.clone()) => result.unwrap_or_else(failed),
        () = cancelled() => failed("it was cancelled"),
    };
    // The process is stopped before the result is reported, so by then its lock in the repository is gone.
    if let Some(process) = job.process.take() {
        process.stop().await;
    }
    job.status.send_replace(final_status);
    job.host
        .discard(&spec.volumes, move |directory| {
            vec![
                directory.staging(id, attempt),
                directory.scratch(id, attempt),
            ]
        })
        .await;
    cancelled().await;
}

fn with_state(state: State) -> v1::VolumeJobStatus {
    v1::VolumeJobStatus {
        state: state.into(),
        ..v1::VolumeJobStatus::default()
    }
}

impl Job {
    /// Carries out the job, and returns its final status.
    async fn work(&mut self, mut spec: v1::VolumeJob) -> Result<v1::VolumeJobStatus, String> {
        let action = spec.action();
        let executor = self.host.volumes.executor.clone();
        let first_step = match action {
            Action::Receive => Some(Step::Prepare),
            Action::Verify if spec.step() == Step::Clean => {
                return self
                    .host
                    .remove_scratch(&spec.volumes)
                    .await
                    .map(|()| with_state(State::Done));
            }
            Action::Send | Action::BackUpStopped | Action::Verify => Some(Step::Copy),
            Action::RestoreDumps if spec.step() != Step::Stop => Some(Step::Copy),
            // These can begin again at any step.
            Action::BackUpFrozen
            | Action::BackUpLive
            | Action::BackUpInput
            | Action::Restore
            | Action::RestoreDumps
            | Action::RestorePath
            | Action::RestorePathInPlace => None,
            Action::Unspecified
            | Action::Prepare
            | Action::List
            | Action::Dump
            | Action::SendRounds
            | Action::ReceiveRounds
            | Action::ReplayRound
            | Action::RestoreImages => {
                return Err("its muster is too old for this; upgrade it".to_owned());
            }
        };
        // A job that arrives at a later step has lost the work of its earlier steps.
        if first_step.is_some_and(|step| step != spec.step()) {
            return Err("the daemon has restarted; try again".to_owned());
        }
        let Some(store) = executor.volumes() else {
            // Simulated containers have no data to move.
            if matches!(action, Action::Send | Action::Receive) {
                return Ok(with_state(State::Done));
            }
            return Err(
                "containers are simulated and have no data; choose another node".to_owned(),
            );
        };
        if matches!(action, Action::BackUpFrozen | Action::BackUpStopped) {
            let action = backup_action(&self.host, store, &spec).await?;
            spec.set_action(action);
        }
        let action = spec.action();
        let replaces_data = matches!(
            action,
            Action::Receive | Action::Restore | Action::RestoreDumps | Action::RestorePath
        );
        let writes = replaces_data || matches!(action, Action::Verify | Action::RestorePathInPlace);
        // Stopping or freezing the tasks does not affect other writers.
        if !matches!(
            action,
            Action::BackUpLive | Action::BackUpInput | Action::RestorePathInPlace
        ) {
            check_writers(&self.host.volumes, &spec).await?;
        }
        let directories = self.prepare(store, &mut spec, writes).await?;
        // An earlier run of this job may already have completed the copy.
        if replaces_data
            && directories
                .iter()
                .all(|directory| directory.upload(self.id).is_dir())
        {
            return Ok(with_state(State::Done));
        }
        if action == Action::RestoreDumps && spec.step() == Step::Stop {
            return Err("the loaded data is gone; try again".to_owned());
        }
        if action == Action::Receive {
            let connection = self.host.volumes.expected.expect(self.id, &spec.peer_id);
            self.status.send_replace(with_state(State::Ready));
            self.connection = Some(connection.await?);
        } else if action == Action::Send {
            self.connection = Some(peer::connect(&*self.host.dial, self.id, &spec).await?);
        }
        let final_status = self.supervise(&spec, &directories).await?;
        if final_status.state() != State::Done {
            return Ok(final_status);
        }
        if action == Action::RestorePathInPlace {
            return Ok(v1::VolumeJobStatus {
                file_paths: restored_path::put_in_place(&spec, self.attempt).await?,
                ..final_status
            });
        }
        if action == Action::RestoreDumps {
            self.host
                .load_dumps(store, &spec, &mut self.orders, &self.status)
                .await?;
        }
        if replaces_data || action == Action::Send {
            check_writers(&self.host.volumes, &spec).await?;
        }
        if writes {
            complete_copies(
                &self.host.volumes,
                &spec.volumes,
                directories,
                self.id,
                self.attempt,
            )
            .await?;
            if action == Action::Verify {
                self.host
                    .verify(self.id, &mut self.orders, &self.status)
                    .await?;
            }
        }
        Ok(final_status)
    }

    /// Prepares this node for the job, and returns the directories of its volumes. `writes` is true if the job writes
    /// new data for them.
    ///
    /// It fetches the images of the tasks that are moving here, carries out the claims, and creates the staging
    /// directories. The paths of the data and of those directories are added to `spec`.
    async fn prepare(
        &mut self,
        store: &dyn VolumeStore,
        spec: &mut v1::VolumeJob,
        writes: bool,
    ) -> Result<Vec<VolumeDirectory>, String> {
        let volumes = &self.host.volumes;
        let tasks: Result<Vec<Assignment>, _> =
            spec.moving_tasks.drain(..).map(TryInto::try_into).collect();
        let tasks = tasks.map_err(|error| error.to_string())?;
        for task in &tasks {
            let storages = spec.storages.values();
            let moved_paths: Vec<&str> = storages.map(|storage| storage.path.as_str()).collect();
            check_bind_sources(store, task, &moved_paths)?;
            self.host
                .images
                .fetch(task, &|_| {})
                .await
                .map_err(|error| error.to_string())?;
        }
        if !writes && spec.claims.len() != spec.volumes.len() {
            return Err("the volume has changed meanwhile; try again".to_owned());
        }
        for claim in spec.claims.drain(..) {
            let claim = Claim::try_from(claim).map_err(|error| error.to_string())?;
            volumes
                .claim(&claim, &VolumeOptions::default())
                .await
                .map_err(|error| error.to_string())?;
        }
        let needs_staging =
            writes || matches!(spec.action(), Action::BackUpFrozen | Action::BackUpStopped);
        let mut directories = Vec::new();
        let id = self.id;
        let attempt = self.attempt;
        let to_string = |path: PathBuf| path.to_string_lossy().into_owned();
        for name in &spec.volumes {
            let claiming = volumes.claiming.lock().await;
            let options = tasks
                .iter()
                .find_map(|task| options_of(task, name))
                .unwrap_or_default();
            let directory = if writes {
                volumes.open_to_replace(store, name, &options).await
            } else {
                volumes.open(store, name).await
            };
            let directory = directory
                .map_err(|error| error.to_string())?
                .ok_or_else(|| {
                    format!(
                        "volume {name} is missing or has a driver; check it with \
                         `muster volume inspect --pretty {name}`"
                    )
                })?;
            spec.data_paths.push(to_string(directory.data().to_owned()));
            if needs_staging {
                let staging = if writes {
                    directory.staging(id, attempt)
                } else {
                    directory.scratch(id, attempt)
                };
                let directory = directory.clone();
                spec.staging_paths.push(to_string(staging.clone()));
                let created = on_disk(move || {
                    std::fs::create_dir(&staging).map_err(muster_files::at(&staging))
                });
                match created.await {
                    Err(error) if !writes => {
                        return Err(format!("{error}, or {}", live_backup(name)));
                    }
                    result => result?,
                }
                drop(claiming);
                on_disk(move || directory.remove_other_attempts(id, attempt)).await?;
            }
            directories.push(directory);
        }
        Ok(directories)
    }

    /// Runs the volume process until it reports a final status, which is returned.
    ///
    /// Meanwhile it passes on the bulk data of a move or a dump. It also releases the process, which allows its last
    /// pass: when the leader orders the final copy, when the containers can be frozen, or when the input is complete.
    async fn supervise(
        &mut self,
        spec: &v1::VolumeJob,
        directories: &[VolumeDirectory],
    ) -> Result<v1::VolumeJobStatus, String> {
        let host = &self.host;
        let action = spec.action();
        let mut orders = self.orders.clone();
        let (process, data) = VolumeProcess::start(spec).await?;
        let process = self.process.insert(process);
        let executor = &*host.volumes.executor;
        let mut feed = match &mut self.connection {
            Some(connection) => peer::carry(connection, data).boxed(),
            None if action == Action::BackUpInput => command::feed(
                executor,
                task_containers(host, &self.orders).into_iter().next(),
                &spec.command,
                data,
            )
            .boxed(),
            None => pending().boxed(),
        };
        let mut freeze = None;
        let mut is_released = false;
        let mut is_fed = false;
        let mut permissions = self.orders.clone();
        let mut is_permitted = false;
        loop {
            tokio::select! {
                biased;
                status = process.status() => {
                    // The sender waits for the receiver's last response.
                    if action == Action::Receive && status.state() == State::Done && !is_fed {
                        feed.as_mut().await?;
                    }
                    if is_final(&status) {
                        return Ok(status);
                    }
                    if status.state() == State::Ready && action == Action::BackUpFrozen && !is_released {
                        let prepared = prepare_freeze(host, spec, &self.orders).await?;
                        let freezers = prepared.freezers.clone();
                        freeze = Some(prepared);
                        process.release(freezers).await;
                        is_released = true;
                    }
                    if status.state() == State::Copied {
                        drop(freeze.take());
                    }
                    self.status.send_replace(status);
                }
                fed = &mut feed, if !is_fed => {
                    fed?;
                    is_fed = true;
                    process.release(Vec::new()).await;
                }
                true = orders
                    .wait_for(|order| order.step() == Step::FinalCopy)
                    .map(|order| order.is_ok()), if !is_released => {
                    if action == Action::BackUpStopped {
                        check_writers(&host.volumes, spec).await?;
                    } else if action == Action::Send {
                        record_last_pass(&host.volumes, directories.to_vec(), SystemTime::now()).await;
                    }
                    process.release(Vec::new()).await;
                    is_released = true;
                }
                true = permissions
                    .wait_for(|order| order.may_remove)
                    .map(|order| order.is_ok()), if !is_permitted => {
                    process.permit_removal().await;
                    is_permitted = true;
                }
            }
        }
    }
}

/// Returns how a backup that freezes or stops its tasks is carried out on this node's disks.
///
/// A disk that takes no writes has no room for a staging copy. It needs none, because its files cannot change, so a
/// live backup shows one moment. While the daemon's own disk takes no writes, a stopped task would not start again.
async fn backup_action(
    host: &JobHost,
    store: &dyn VolumeStore,
    spec: &v1::VolumeJob,
) -> Result<Action, String> {
    let mut is_unchangeable = true;
    for name in &spec.volumes {
        // A later step reports why a volume cannot be opened.
        let Ok(Some(directory)) = host.volumes.open(store, name).await else {
            return Ok(spec.action());
        };
        is_unchangeable &= is_unwritable(directory.data()).await;
    }
    if let Some(name) = volume_in_use(host, spec)
        && spec.action() == Action::BackUpStopped
        && is_unwritable(&host.agent_dir).await
    {
        return Err(format!(
            "{} cannot be written, so a task that the backup stops would not start again; {}",
            host.agent_dir.display(),
            live_backup(name)
        ));
    }
    Ok(if is_unchangeable {
        Action::BackUpLive
    } else {
        spec.action()
    })
}

/// Returns a volume of the job that a running task has.
fn volume_in_use<'a>(host: &JobHost, spec: &'a v1::VolumeJob) -> Option<&'a String> {
    let running = host.volumes.containers.running();
    spec.volumes.iter().find(|name| {
        let mut claims = running.iter().flat_map(|(task, _)| &task.volumes);
        claims.any(|claim| claim.name == **name)
    })
}

async fn is_unwritable(directory: &Path) -> bool {
    let directory = directory.to_owned();
    let trial = blocking(move || trial_write(&directory)).await;
    trial.is_ok_and(muster_files::TrialWrite::is_unwritable)
}

fn live_backup(volume: &str) -> String {
    format!("run `muster volume backup --method live {volume}`, which writes nothing on the node")
}

/// Returns the containers of the tasks that the leader's latest order names.
fn task_containers(host: &JobHost, orders: &watch::Receiver<v1::VolumeJob>) -> Vec<ContainerId> {
    let order = orders.borrow();
    let tasks = order.task_ids.iter().filter_map(|task| task.parse().ok());
    tasks
        .filter_map(|task| host.volumes.containers.get(task))
        .collect()
}

/// Checks for other writers again, and prepares to freeze the job's tasks for the last pass of a backup.
async fn prepare_freeze(
    host: &JobHost,
    spec: &v1::VolumeJob,
    orders: &watch::Receiver<v1::VolumeJob>,
) -> Result<Freeze, String> {
    check_writers(&host.volumes, spec).await?;
    let executor = &*host.volumes.executor;
    let containers = task_containers(host, orders);
    let freeze = host
        .volumes
        .freezes
        .prepare(executor, containers, &host.agent_dir)
        .await;
    freeze.map_err(|error| {
        format!("a container cannot be frozen ({error}); use the method stop or command")
    })
}

/// Checks that the staged copies can replace the data of all volumes, and then turns them into the job's uploads.
async fn complete_copies(
    volumes: &Volumes,
    names: &[String],
    directories: Vec<VolumeDirectory>,
    id: UploadId,
    attempt: u32,
) -> Result<(), String> {
    for (name, directory) in names.iter().zip(&directories) {
        let copy = directory.staging(id, attempt);
        let checked = volumes.check_swap(name, directory, Some(copy)).await;
        checked.map_err(|error| error.to_string())?;
    }
    on_disk(move || {
        directories
            .iter()
            .try_for_each(|directory| directory.complete(id, attempt))
    })
    .await
}

/// Records in the markers when the last pass of a move began. A failure is only logged, because a volume must be able
/// to leave a disk that is full or read-only.
pub(in crate::volumes) async fn record_last_pass(
    volumes: &Volumes,
    sources: Vec<VolumeDirectory>,
    began: SystemTime,
) {
    let _claiming = volumes.claiming.lock().await;
    for source in sources {
        if let Err(error) = on_disk(move || source.record_last_pass(began)).await {
            tracing::warn!(error, "cannot record the last pass of a move");
        }
    }
}

/// Fails if something other than a task of this node writes to a volume of the job.
async fn check_writers(volumes: &Volumes, spec: &v1::VolumeJob) -> Result<(), String> {
    let with_storage = |name: &String| {
        let storage = spec.storages.get(name).cloned().map(Into::into);
        (name.clone(), storage)
    };
    let job_volumes: Vec<_> = spec.volumes.iter().map(with_storage).collect();
    let purpose = match spec.action() {
        Action::BackUpFrozen | Action::BackUpStopped => Purpose::Backup,
        _ => Purpose::Replacement,
    };
    let checked = volumes.check_writers(&job_volumes, purpose).await;
    checked.map_err(|error| error.to_string())
}

/// Fails if this host lacks a path that a moving task mounts. Paths that move here with it, that the engine creates,
/// or that the daemon cannot check are skipped.
pub(in crate::volumes) fn check_bind_sources(
    store: &dyn VolumeStore,
    task: &Assignment,
    moved_paths: &[&str],
) -> Result<(), String> {
    let is_moved = |path: &str| {
        moved_paths
            .iter()
            .any(|moved| Path::new(path).starts_with(moved) && !moved.is_empty())
    };
    for mount in &task.template.spec.container.mounts {
        if let MountSource::Bind { path, options } = &mount.source
            && !options.create_source
            && !is_moved(path)
            && mount.source.api_socket().is_none()
            && !path.contains("{{")
            && store.shares_path(Path::new(path))
            && matches!(Path::new(path).try_exists(), Ok(false))
        {
            return Err(format!(
                "service {} mounts {path}, which this host lacks; copy it here, or choose another \
                 node",
                task.service_name
            ));
        }
    }
    Ok(())
}

/// Runs blocking work on files, and adds the next step to its error.
pub(super) async fn on_disk(
    work: impl FnOnce() -> std::io::Result<()> + Send + 'static,
) -> Result<(), String> {
    blocking(work)
        .await
        .and_then(|result| result.map_err(|error| disk_error(&error)))
        .map_err(|error| error.to_string())
}
