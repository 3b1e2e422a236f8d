//! The steps of a verification after its restore. The managers start its task, and this job owns its scratch volumes.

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
const STABLE_AFTER: Duration = Duration::from_secs(3);
/// Maximum wait until the task's container is gone, and the interval between two attempts.
const REMOVAL_MAX: Duration = Duration::from_mins(10);
const REMOVAL_INTERVAL: Duration = Duration::from_millis(250);

impl VolumeJobs {
    /// Removes the scratch volumes that no job has, as after a restore of the cluster's state.
    pub(in crate::volumes) fn remove_stale_scratch(&self, found: &[v1::NodeVolume]) {
        let running = self.running.locked();
        let is_stale = |name: &&String| {
            let id = name
                .strip_prefix("muster-verify-")
                .and_then(|rest| rest.split_once('-')?.0.parse().ok());
            id.is_some_and(|id: UploadId| !running.contains_key(&id))
        };
        for name in found.iter().map(|volume| &volume.name).filter(is_stale) {
            let executor = self.host.volumes.executor.clone();
            let name = name.clone();
            // The next survey tries again.
            tokio::spawn(async move { executor.volumes()?.remove(&name).await.ok() });
        }
    }
}

impl JobHost {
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
        let mut proceed = async |state: State, step: Step| {
            status.send_modify(|status| status.set_state(state));
            let order = orders.wait_for(|order| order.step() == step).await;
            order
                .map(|order| order.clone())
                .map_err(|_closed| "it was cancelled".to_owned())
        };
        let order = proceed(State::Ready, Step::Check).await?;
        // The managers fail the verification if the task exits meanwhile.
        sleep(STABLE_AFTER).await;
        if !order.command.is_empty() {
            let mut tasks = order.task_ids.iter();
            let container = tasks.find_map(|task| self.volumes.containers.get(task.parse().ok()?));
            let container = container.ok_or("its task has stopped; try again")?;
            check(&*self.volumes.executor, &container, &order.command).await?;
        }
        proceed(State::Copied, Step::Clean).await?;
        self.remove_scratch(&names).await
    }

    /// The engine keeps a volume until the task's container is removed.
    pub(super) async fn remove_scratch(&self, names: &[String]) -> Result<(), String> {
        let (deadline, Some(store)) = (
            Instant::now() + REMOVAL_MAX,
            self.volumes.executor.volumes(),
        ) else {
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
