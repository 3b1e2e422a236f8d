//! Keeps `volume prune` from deleting data that something else has changed since its last task.

use std::time::Duration;

use muster_types::{assignment::Assignment, mount::MountSource};
use tokio::time::timeout;

use super::{Volumes, blocking, directory::VolumeDirectory};
use crate::executor::{ExecutorError, Result};

/// An engine that hangs must not hold up the report that a task has finished.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

impl Volumes {
    /// Records that a task has finished with its named volumes. If that fails, `prune` keeps them.
    pub(crate) async fn release(&self, assignment: &Assignment) {
        let Some(store) = self.executor.volumes() else {
            return;
        };
        let release_all = async {
            for mount in &assignment.template.spec.container.mounts {
                if let MountSource::Volume { name, options } = &mount.source
                    && options.is_local()
                    && let Ok(Some(volume)) = store.find(name).await
                    && let Some(data) = volume.data
                {
                    let _ = blocking(move || VolumeDirectory::new(data).renew_use()).await;
                }
            }
        };
        let _late = timeout(RELEASE_TIMEOUT, release_all).await;
    }
}

pub(super) async fn check_unchanged(
    name: &str,
    directory: Option<VolumeDirectory>,
    only_former: bool,
) -> Result<()> {
    let Some(directory) = directory else {
        return Ok(());
    };
    let data = directory.data().to_owned();
    let check = move || {
        Some((
            directory.changed_by_others(only_former)?,
            directory.lacks_last_use(),
        ))
    };
    let Some((changed, lacks_last_use)) = blocking(check).await? else {
        return Ok(());
    };
    let (why, or) = if changed == data {
        let or = format!(
            "; `muster volume rm {name}` removes only this volume, and with --node only an \
             outdated copy"
        );
        let why = if lacks_last_use {
            "has no record of its last task"
        } else {
            "has changed since its last task"
        };
        (why, or)
    } else {
        ("has changed since it was the volume's data", String::new())
    };
    Err(ExecutorError::Rejected(format!(
        "{} {why}, so another program may use it; if you do not need those files, delete them on \
         the node, or run `muster volume prune --all`, which also removes other data{or}",
        changed.display()
    )))
}
