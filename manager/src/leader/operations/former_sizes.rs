//! Reads the size of a volume's last backup from before a rotation of the keys.
//!
//! A backup is compared with the one before it to detect that the volume has shrunk. The first backup in a new
//! repository has no such predecessor, so the leader supplies the size from the former repository.

use std::sync::Arc;

use muster_ca::{ClusterKey, backup_stores};
use muster_core::state::{BackupSubject, State, VolumeOperation};
use muster_proto::v1::{self, volume_job::Action};
use muster_types::backup::BackupMethod;

use crate::preflight::Preflight;

/// Returns the sizes in the order of the volumes. An unknown size is zero, or is left out at the end of the list. A
/// former repository that cannot be read does not fail the backup.
pub(super) fn read(
    state: &State,
    cluster_key: &ClusterKey,
    operation: &VolumeOperation,
    host: Arc<dyn Preflight>,
) -> impl Future<Output = Vec<u64>> + use<> {
    let operations = state.operations();
    let parts = operation
        .spec
        .volumes
        .iter()
        .zip(&operation.markers)
        .zip(operation.spec.backup_parts());
    let queries: Vec<_> = parts
        .map(|((name, marker), part)| {
            let (_, last) = operations
                .record(&BackupSubject::Volume(name.clone()))?
                .success
                .as_ref()?;
            let former = operations
                .stores
                .get(last)
                .filter(|store| store.successor.as_ref() == Some(&part.policy.store))?;
            let job = v1::VolumeJob {
                action: Action::List.into(),
                repository: Some(
                    backup_stores::repository(state, cluster_key, former, Some(name), None).ok()?,
                ),
                ..v1::VolumeJob::default()
            };
            Some((
                job,
                marker.as_ref()?.id.to_string(),
                matches!(part.policy.method, BackupMethod::Command(_)),
            ))
        })
        .collect();
    async move {
        let mut sizes = Vec::new();
        for (index, query) in queries.into_iter().enumerate() {
            let Some((job, owner, is_dump)) = query else {
                continue;
            };
            let listed = host.access_store(job, Vec::new()).await.backups;
            let last = listed
                .iter()
                .rfind(|backup| backup.owner == owner && backup.is_dump == is_dump);
            sizes.resize(index, 0);
            sizes.extend(last.map(|last| last.shrunk_from_bytes.unwrap_or(last.size_bytes)));
        }
        sizes
    }
}
