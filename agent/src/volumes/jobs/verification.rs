//! The steps of a verification that follow its restore.
//!
//! A verification restores a backup into scratch volumes, and the managers start a task with them. This module claims
//! the restored data, runs the user's command in that task, and removes the scratch volumes afterwards. It never
//! touches the volumes that the backup was made of.

use std::time::Duration;

use muster_proto::v1::{self, volume_job_status::State, volume_operation::Step};
use muster_types::{
    id::{UploadId, VolumeId},
    lock::MutexExt,
    mount::VolumeOptions,
    volume::{Claim, ExpectedContent, Marker},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

use super::{JobHost, VolumeJobs, command::check};

/// Time for which the task has to run. Without a health check, only that shows a failed start.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum wait until the task's container is gone, and the interval between two attempts.
const REMOVAL_MAX: Duration = Duration::from_mins(10);
const REMOVAL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the id of the job that a scratch volume belongs to, or `None` for any other volume.
fn job_of_scratch_volume(name: &str) -> Option<UploadId> {
    let (id, _) = name.strip_prefix("muster-verify-")?.split_once('-')?;
    id.parse().ok()
}

impl VolumeJobs {
    /// Removes the scratch volumes whose job does not run. Such volumes are left after a restore of the cluster's
    /// state, for example.
    pub(in crate::volumes) fn remove_stale_scratch(&self, volumes: &[v1::NodeVolume]) {
        let running = self.running.locked();
        for v1::NodeVolume { name, .. } in volumes {
            if job_of_scratch_volume(name).is_none_or(|id| running.contains_key(&id)) {
                continue;
            }
            let executor = self.host.volumes.executor.clone();
            let name = name.clone();
            // After a failure, the next survey tries again.
            tokio::spawn(async move { executor.volumes()?.remove(&name).await.ok() });
        }
    }
}

impl JobHost {
    /// Puts the restored data in place, follows the leader through the check, and removes the scratch volumes.
    pub(super) async fn verify(
        &self,
        id: UploadId,
        orders: &mut watch::Receiver<v1::VolumeJob>,
        status: &watch::Sender<v1::VolumeJobStatus>,
    ) -> Result<(), String> {
        let names = orders.borrow().volumes.clone();
        for name in &names {
            let claim = Claim {
                name: name.clone(),
                marker: Marker {
                    id: VolumeId::from_bits(id.bits()),
                    generation: 1,
                },
                content: ExpectedContent::Imported(id),
                storage: None,
            };
            self.volumes
                .claim(&claim, &VolumeOptions::default())
                .await
                .map_err(|error| error.to_string())?;
        }
        let store = self
            .volumes
            .executor
            .volumes()
            .ok_or("containers are simulated")?;
        for name in &names {
            let directory = self
                .volumes
                .open(store, name)
                .await
                .map_err(|error| error.to_string())?;
            let file = directory
                .and_then(|directory| directory.only_file())
                .unwrap_or_default();
            status
                .send_modify(|status| status.file_paths.push(file.to_string_lossy().into_owned()));
        }
        status.send_modify(|status| status.set_state(State::Ready));
        let order = wait_for_step(orders, Step::Check).await?;
        // The managers fail the verification if the task exits meanwhile.
        sleep(STABLE_AFTER).await;
        if !order.command.is_empty() {
            let mut tasks = order.task_ids.iter();
            let container = tasks.find_map(|task| self.volumes.containers.get(task.parse().ok()?));
            let container = container.ok_or("its task has stopped; try again")?;
            let output = check(&*self.volumes.executor, &container, &order.command).await?;
            status.send_modify(|status| status.command_output = output);
        }
        status.send_modify(|status| status.set_state(State::Copied));
        wait_for_step(orders, Step::Clean).await?;
        self.remove_scratch(&names).await
    }

    /// Removes the scratch volumes. It retries, because the engine keeps a volume until its container is removed.
    pub(super) async fn remove_scratch(&self, names: &[String]) -> Result<(), String> {
        let deadline = Instant::now() + REMOVAL_MAX;
        let Some(store) = self.volumes.executor.volumes() else {
            return Ok(());
        };
        for name in names {
            while let Err(error) = store.remove(name).await {
                if Instant::now() >= deadline {
                    return Err(format!(
                        "volume {name} was not removed ({error}); remove it with `muster volume rm {name}`"
                    ));
                }
                sleep(REMOVAL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

/// Waits until the leader orders this step, and returns that order.
pub(super) async fn wait_for_step(
    orders: &mut watch::Receiver<v1::VolumeJob>,
    step: Step,
) -> Result<v1::VolumeJob, String> {
    match orders.wait_for(|order| order.step() == step).await {
        Ok(order) => Ok(order.clone()),
        Err(_closed) => Err("it was cancelled".to_owned()),
    }
}
