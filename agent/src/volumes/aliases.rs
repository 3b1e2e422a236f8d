//! Holds back a task whose mount resolves to the directory of another stack's writer on this node.
//!
//! The managers compare names. Only a node sees that two different names lead to the same files, through a link, a
//! second mount of a disk, or the path of a volume's directory. It does not judge names that the managers have
//! compared, so writers that they have admitted together keep starting.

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

/// Time for which a service keeps its files while its task is due to start again. Otherwise a task that waits would
/// take them over at each update, crash or reboot.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// The files of a writable mount.
#[derive(Debug)]
struct ResolvedMount {
    source: String,
    names: Vec<DataName>,
    location: Location,
    /// The directory belongs to the engine.
    is_plain_volume: bool,
}

impl ResolvedMount {
    fn is_alias_of(&self, other: &Self) -> bool {
        let overlaps = |name: &DataName| other.names.iter().any(|theirs| name.overlaps(theirs));
        !self.names.iter().any(overlaps) && (self.holds(other) || other.holds(self))
    }

    /// A mount above the engine's directories is there to reach the files of others, as that of a backup tool is.
    fn holds(&self, inner: &Self) -> bool {
        self.location.contains(&inner.location)
            && (!inner.is_plain_volume || self.location == inner.location)
    }
}

fn written_mounts(task: &Assignment) -> impl Iterator<Item = &Mount> {
    let mounts = task.template.spec.container.mounts.iter();
    mounts.filter(|mount| mount.is_exclusive())
}

/// Needs no request to the engine. Two plain volumes with different names are never the same.
fn may_be_aliases(task: &Assignment, other: &Assignment) -> bool {
    let is_undeclared_writer = |task: &Assignment| task.awaits_writers && task.data_owner.is_some();
    let has_path =
        |task| written_mounts(task).any(|mount| HostStorage::of(&mount.source).is_some());
    is_undeclared_writer(task)
        && is_undeclared_writer(other)
        && task.data_owner != other.data_owner
        && (has_path(task) || has_path(other))
}

impl Volumes {
    /// Fails while another stack writes to the task's files. Otherwise the task counts as running for the next call.
    pub(crate) async fn admit_start(&self, task: Arc<Assignment>) -> Result<()> {
        let mut checked = BTreeSet::new();
        loop {
            let others = {
                // Of two tasks that start at once, the later one sees the earlier one.
                let _admitting = self.admitting.locked();
                let mut others = self.containers.may_run();
                others.extend(self.containers.interrupted(&task, KEPT_FOR));
                others.retain(|(other, _)| {
                    may_be_aliases(&task, other) && checked.insert(other.task_id)
                });
                if others.is_empty() {
                    self.containers.note_start(task.task_id);
                    return Ok(());
                }
                others
            };
            let mounts = self.resolve_mounts(&task).await?;
            for (other, _) in others {
                let held = self.resolve_mounts(&other).await?;
                check_apart(&mounts, &held, &other.service_name)?;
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

fn check_apart(mounts: &[ResolvedMount], held: &[ResolvedMount], holder: &str) -> Result<()> {
    for mount in mounts {
        if let Some(other) = held.iter().find(|other| mount.is_alias_of(other)) {
            return Err(ExecutorError::Rejected(format!(
                "{} leads to the files of {}, which service {holder} writes to; mount other data, or remove that \
                 service; {SHARING_ADVICE}",
                mount.source, other.source
            )));
        }
    }
    Ok(())
}
