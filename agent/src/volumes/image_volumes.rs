//! Keeps what running tasks have written to a `VOLUME` of their image, when the managers request that.

use muster_proto::v1;

use super::Volumes;

impl Volumes {
    /// Leaves out the tasks that fail, and those whose containers a new daemon has not found yet.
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
            match store.keep_image_volumes(&assignment, &container).await {
                Ok(names) => kept.push(v1::KeptVolumes { task_id, names }),
                Err(error) => {
                    tracing::debug!(task_id, %error, "cannot keep the volumes of an image")
                }
            }
        }
        kept
    }
}
