//! Checks that the volumes which one service writes to are backed up together, because their data may belong together.

use super::BackupPolicy;
use crate::{mount::Mount, service::ServiceSpec, volume::Pinning};

/// Maximum number of volumes that are backed up at one moment. A process has the repositories of all open.
pub const VOLUMES_MAX: usize = 16;

/// Warns if a backup of files leaves out another volume that the service writes to.
#[must_use]
pub fn warning(spec: &ServiceSpec) -> Option<String> {
    let mounts = spec.task.container.mounts.iter();
    let written = mounts.filter(|mount| {
        !spec.mode.is_job() && mount.is_exclusive() && spec.pinning(mount) == Some(Pinning::Always)
    });
    let policy = |name| BackupPolicy::from_labels(&spec.labels, name).ok().flatten();
    let volumes: Vec<_> = written
        .filter_map(Mount::data_source)
        .map(|name| (name, policy(name)))
        .filter(|(_, policy)| {
            policy
                .as_ref()
                .is_none_or(|policy| !policy.store.is_empty())
        })
        .collect();
    // The first volume whose backups have the files of one moment is the reference for the others.
    let (name, reference) = volumes.iter().find_map(|(name, policy)| {
        let policy = policy.as_ref()?;
        policy.method.has_moment().then_some((name, policy))
    })?;
    let apart = volumes.iter().find(|(_, policy)| {
        policy.as_ref().is_none_or(|policy| {
            !policy.is_in_step_with(reference) || policy.keep != reference.keep
        })
    });
    match apart {
        Some((other, _)) => Some(format!(
            "volume {other} does not get the same backups as {name}; if their data belongs \
             together, give both the same store, schedule, method and keep"
        )),
        None => (volumes.len() > VOLUMES_MAX).then(|| {
            format!(
                "only {VOLUMES_MAX} of its volumes are backed up at one moment; if the data of \
                 all belongs together, use fewer volumes"
            )
        }),
    }
}
