//! Delays the start of a task whose mount leads to files that another stack writes to on this node.
//!
//! The managers compare the names of volumes and paths. Only a node can see that two different names are aliases, which
//! lead to the same files through a symbolic link, a second mount of a disk, or the path of a volume's directory. A
//! task's actor calls [`Volumes::admit_start`] for this check.
//!
//! Mounts whose names overlap are never reported here. The managers have already compared those, so writers that they
//! have admitted together can always start.

use std::{collections::BTreeSet, path::PathBuf, sync::Arc, time::Duration};

use muster_types::{
    assignment::Assignment,
    host_storage::HostStorage,
    lock::MutexExt,
    mount::{Mount, MountSource},
    writer::{DataName, SHARING_ADVICE},
};

use super::{
    Volumes, blocking,
    mounts::{Location, Mounts},
};
use crate::executor::{ExecutorError, Result};

/// Time for which files stay reserved for a service whose task is due to start again. Without it, a waiting task of
/// another stack would take the files over at each update, crash or reboot.
const RESTART_RESERVATION: Duration = Duration::from_secs(60);

/// A writable mount, with the place that its files have on this host.
#[derive(Debug)]
struct ResolvedMount {
    source: String,
    names: Vec<DataName>,
    location: Location,
    /// The directory belongs to the engine.
    is_plain_volume: bool,
}

impl ResolvedMount {
    /// Returns whether both mounts reach the same files although their names do not show it.
    fn is_alias_of(&self, other: &Self) -> bool {
        let names_overlap = self.names.iter().any(|name| {
            other
                .names
                .iter()
                .any(|other_name| name.overlaps(other_name))
        });
        !names_overlap && (self.holds(other) || other.holds(self))
    }

    /// Returns whether the files of `inner` are among the files of this mount.
    ///
    /// A mount of a directory above a plain volume does not count. Its purpose is to reach the files of other
    /// containers, as with a backup tool.
    fn holds(&self, inner: &Self) -> bool {
        self.location.contains(&inner.location)
            && (!inner.is_plain_volume || self.location == inner.location)
    }
}

fn written_mounts(task: &Assignment) -> impl Iterator<Item = &Mount> {
    let mounts = task.template.spec.container.mounts.iter();
    mounts.filter(|mount| mount.is_exclusive())
}

/// Returns whether the mounts of two tasks have to be resolved and compared. It needs no request to the engine.
///
/// One of the tasks must mount storage of the host, because plain volumes with different names never share files.
fn may_be_aliases(task: &Assignment, other_task: &Assignment) -> bool {
    let is_undeclared_writer = |task: &Assignment| task.awaits_writers && task.data_owner.is_some();
    let has_path =
        |task| written_mounts(task).any(|mount| HostStorage::of(&mount.source).is_some());
    is_undeclared_writer(task)
        && is_undeclared_writer(other_task)
        && task.data_owner != other_task.data_owner
        && (has_path(task) || has_path(other_task))
}

impl Volumes {
    /// Fails while another stack writes to the task's files. After a success, later calls treat the task as running.
    ///
    /// Other tasks can be admitted while the mounts are resolved, so it repeats until no unchecked task is left.
    pub(crate) async fn admit_start(&self, task: Arc<Assignment>) -> Result<()> {
        let mut checked_tasks = BTreeSet::new();
        loop {
            let unchecked_tasks = {
                // Of two tasks that start at once, the later one sees the earlier one.
                let _admitting = self.admitting.locked();
                let mut unchecked_tasks = self.containers.may_run();
                unchecked_tasks.extend(self.containers.interrupted(&task, RESTART_RESERVATION));
                unchecked_tasks.retain(|(other_task, _)| {
                    may_be_aliases(&task, other_task) && checked_tasks.insert(other_task.task_id)
                });
                if unchecked_tasks.is_empty() {
                    self.containers.note_start(task.task_id);
                    return Ok(());
                }
                unchecked_tasks
            };
            let mounts = self.resolve_mounts(&task).await?;
            for (other_task, _) in unchecked_tasks {
                let other_mounts = self.resolve_mounts(&other_task).await?;
                check_no_alias(&mounts, &other_mounts, &other_task.service_name)?;
            }
        }
    }

    async fn resolve_mounts(&self, task: &Assignment) -> Result<Vec<ResolvedMount>> {
        let Some(store) = self.executor.volumes() else {
            return Ok(Vec::new());
        };
        let mut paths = Vec::new();
        for mount in written_mounts(task) {
            let storage = HostStorage::of(&mount.source);
            let path = match (&storage, &mount.source) {
                (Some(storage), _) => Some(PathBuf::from(storage.path())),
                // A plugin may hang, so its volumes get no request.
                (None, MountSource::Volume { name, options }) if options.is_local() => {
                    store.find(name).await?.and_then(|volume| volume.data)
                }
                (None, _) => None,
            };
            paths.extend(path.map(|path| (mount.clone(), path, storage.is_none())));
        }
        blocking(move || {
            let host_mounts = Mounts::of_host();
            let resolved = paths
                .into_iter()
                .map(|(mount, path, is_plain_volume)| ResolvedMount {
                    source: mount.data_source().unwrap_or_default().to_owned(),
                    names: DataName::written_by(&mount),
                    location: host_mounts.locate(&host_mounts.resolve(&path)),
                    is_plain_volume,
                });
            resolved.collect()
        })
        .await
    }
}

fn check_no_alias(
    mounts: &[ResolvedMount],
    other_mounts: &[ResolvedMount],
    other_service: &str,
) -> Result<()> {
    for mount in mounts {
        if let Some(alias) = other_mounts.iter().find(|alias| mount.is_alias_of(alias)) {
            return Err(ExecutorError::Rejected(format!(
                "{} leads to the files of {}, which service {other_service} writes to; mount other data, or \
                 remove that service; {SHARING_ADVICE}",
                mount.source, alias.source
            )));
        }
    }
    Ok(())
}
