//! Keeps the data that running tasks have written to a `VOLUME` of their image, at the request of the managers.
//!
//! Such a volume has no name in the spec, so it would be removed together with its container. The engine's
//! [store](crate::executor::volumes::VolumeStore::keep_image_volumes) makes it outlive the container, and this module
//! reports its name. The containers keep running.

use muster_proto::v1;

use super::Volumes;

impl Volumes {
    /// Returns for each task the names of the kept volumes, and the errors of the others. A task is missing from the
    /// result if the engine cannot inspect its container, or if a new daemon has not found that container yet.
    pub(super) async fn keep_image_volumes(&self, task_ids: &[String]) -> Vec<v1::KeptVolumes> {
        let Some(store) = self.executor.volumes() else {
            return Vec::new();
        };
        let mut kept = Vec::new();
        for (assignment, container) in self.containers.running() {
            let task_id = assignment.task_id.to_string();
            if !task_ids.contains(&task_id) {
                continue;
            }
            let volumes = match store.keep_image_volumes(&assignment, &container).await {
                Ok(volumes) => volumes,
                Err(error) => {
                    tracing::debug!(task_id, %error, "cannot list the volumes of a container");
                    continue;
                }
            };
            let mut report = v1::KeptVolumes {
                task_id,
                ..v1::KeptVolumes::default()
            };
            for (target, name) in volumes {
                match name {
                    Ok(name) => report.names.insert(target, name),
                    Err(error) => report.errors.insert(target, error.to_string()),
                };
            }
            kept.push(report);
        }
        kept
    }
}
