//! The steps of a restore that turn its dumps into data.
//!
//! The volume process has written each dump to the staging directory of its volume. This module creates an empty
//! scratch volume, on which the managers start a task. It passes the dump to the user's command in that task. Once the
//! task has exited, the data of the scratch volume becomes the staging directory. It never changes the present data.

use std::{
    fs::{self, File},
    io::{self, BufReader, BufWriter, ErrorKind},
    os::unix::fs::{MetadataExt, chown},
    path::{Path, PathBuf},
    thread,
};

use muster_images::directory;
use muster_proto::{
    v1::{self, volume_job_status::State, volume_operation::Step},
    volume_process::SET_ASIDE,
};
use muster_types::mount::VolumeOptions;
use tokio::{sync::watch, time::sleep};

use super::{
    JobHost, command, listener,
    run::on_disk,
    verification::{STABLE_AFTER, wait_for_step},
};
use crate::{executor::volumes::VolumeStore, volumes::directory::create_directory};

/// Name of the file to which the volume process restores a dump.
const DUMP_FILE: &str = "dump";

/// The directories of one dump.
struct LoadPaths {
    staging: PathBuf,
    /// The data of the scratch volume.
    scratch: PathBuf,
}

pub(super) fn scratch_names(job: &v1::VolumeJob) -> Vec<String> {
    job.loads
        .iter()
        .map(|load| load.scratch_volume.clone())
        .collect()
}

impl JobHost {
    /// Follows the leader through the loading of all dumps. `job` has the paths of the staging directories.
    pub(super) async fn load_dumps(
        &self,
        store: &dyn VolumeStore,
        job: &v1::VolumeJob,
        orders: &mut watch::Receiver<v1::VolumeJob>,
        status: &watch::Sender<v1::VolumeJobStatus>,
    ) -> Result<(), String> {
        let mut all_paths = Vec::new();
        for load in &job.loads {
            all_paths.push(create_scratch(store, job, load).await?);
        }
        status.send_modify(|status| status.set_state(State::Ready));

        let order = wait_for_step(orders, Step::Check).await?;
        for (load, paths) in order.loads.iter().zip(&all_paths) {
            let task = load.task_id.parse().ok();
            let container = task.and_then(|task| self.volumes.containers.get(task));
            let container =
                container.ok_or("the task that loads the dump has stopped; try again")?;
            // The managers fail the restore if the task exits meanwhile.
            if load.exposes_port {
                listener::wait(&*self.volumes.executor, &container).await;
            }
            sleep(STABLE_AFTER).await;
            let dump = paths.staging.join(DUMP_FILE);
            command::load(&*self.volumes.executor, &container, &load.command, &dump)
                .await
                .map_err(|error| format!("for volume {}, {error}", load.volume))?;
        }
        status.send_modify(|status| status.set_state(State::Copied));

        wait_for_step(orders, Step::Upload).await?;
        for (load, paths) in job.loads.iter().zip(all_paths) {
            if fs::read_dir(&paths.scratch).is_ok_and(|mut entries| entries.next().is_none()) {
                return Err(format!(
                    "the restore command has left volume {} empty; let it write to that volume",
                    load.volume
                ));
            }
            on_disk(move || stage(&paths)).await?;
        }
        self.remove_scratch(&scratch_names(job)).await
    }
}

/// Creates the empty volume for a dump. It gets the owner and the mode of the present data, because the service may run
/// as that user.
async fn create_scratch(
    store: &dyn VolumeStore,
    job: &v1::VolumeJob,
    load: &v1::DumpLoad,
) -> Result<LoadPaths, String> {
    let mut volumes = job
        .volumes
        .iter()
        .zip(job.data_paths.iter().zip(&job.staging_paths));
    let (_, (data, staging)) = volumes
        .find(|(name, _)| **name == load.volume)
        .ok_or("the volume has changed meanwhile; try again")?;
    let options = VolumeOptions::default();
    let volume = store
        .create(&load.scratch_volume, &options)
        .await
        .map_err(|error| error.to_string())?;
    let scratch = volume
        .data
        .ok_or("the daemon cannot reach the engine's volumes; choose another node")?;
    let present = PathBuf::from(data);
    let created = scratch.clone();
    on_disk(move || create_like(&present, &created)).await?;
    Ok(LoadPaths {
        staging: staging.into(),
        scratch,
    })
}

/// Creates the directory `to` if it is missing. If `from` is a directory, `to` gets its owner and its mode. Blocks.
fn create_like(from: &Path, to: &Path) -> io::Result<()> {
    create_directory(to)?;
    let Some(stat) = fs::metadata(from).ok().filter(fs::Metadata::is_dir) else {
        return Ok(());
    };
    chown(to, Some(stat.uid()), Some(stat.gid()))?;
    fs::set_permissions(to, stat.permissions())
}

/// Replaces the staging directory with the data of the scratch volume, and syncs it. Blocks.
fn stage(paths: &LoadPaths) -> io::Result<()> {
    fs::remove_dir_all(&paths.staging)?;
    match fs::rename(&paths.scratch, &paths.staging) {
        // The engine expects the directory when it removes the volume.
        Ok(()) => fs::create_dir(&paths.scratch)?,
        // A path of the host may be on another file system.
        Err(error) if error.kind() == ErrorKind::CrossesDevices => {
            copy(&paths.scratch, &paths.staging)?
        }
        Err(error) => return Err(error),
    }
    Ok(rustix::fs::syncfs(File::open(&paths.staging)?)?)
}

/// Creates `to` as an import of an export of `from` would. Blocks.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (reader, writer) = io::pipe()?;
    thread::scope(|scope| {
        let exporting =
            scope.spawn(move || directory::export(from, &SET_ASIDE, BufWriter::new(writer)));
        let imported = directory::import(BufReader::new(reader), to);
        let exported = exporting
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        imported.and(exported)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_loaded_data_replaces_the_dump_and_can_be_copied() {
        let root = tempfile::tempdir().expect("a directory");
        let paths = LoadPaths {
            staging: root.path().join("staging"),
            scratch: root.path().join("scratch"),
        };
        for (directory, file) in [(&paths.staging, DUMP_FILE), (&paths.scratch, "table")] {
            fs::create_dir(directory).expect("a directory");
            fs::write(directory.join(file), file).expect("a file");
        }
        stage(&paths).expect("staged");
        let copied = root.path().join("copied");
        copy(&paths.staging, &copied).expect("copied");
        assert_eq!(
            fs::read_to_string(copied.join("table")).expect("a file"),
            "table"
        );
        assert!(!copied.join(DUMP_FILE).exists());
    }
}
