//! The data that a service writes to, as far as its spec shows it.
//!
//! A writer is a service with a writable mount of a volume, a path or an export. Managers, nodes and `stack check`
//! compare writers with these types. Nothing here reads the name of an image or a command.

use std::{fmt, path::Path};

use serde::{Deserialize, Serialize};

use crate::{
    host_storage::{self, HostStorage},
    mount::{Mount, MountSource, VolumeOptions, plain_path},
    rollout::UpdateOrder,
    service::{Mode, ServiceSpec},
    stack::owner,
    volume::{SCOPE_LABEL, SCOPE_NODE, SCOPE_SHARED, SHARES_DATA_LABEL, scope_label},
};

/// Label of a service whose tasks do not join the IPC namespace of their stack. `ipc: private` sets it.
pub const PRIVATE_IPC_LABEL: &str = "muster.private_ipc";

/// Label with the value `keep`, for a writer of shared storage that is not to stop when its node loses the managers.
pub const ON_ISOLATION_LABEL: &str = "muster.on_isolation";

/// The name under which a mount reaches data.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DataName {
    Volume(String),
    /// A directory, a file or a device of a host.
    Path(String),
    /// The address and the directory of a file server, such as `nas:/db`.
    Export(String),
}

impl DataName {
    /// Returns the names of the data that the mount can change. A volume with options has its own name, and that of its
    /// storage.
    #[must_use]
    pub fn written_by(mount: &Mount) -> Vec<Self> {
        if !mount.is_exclusive() {
            return Vec::new();
        }
        let path = HostStorage::of(&mount.source).map(|found| Self::Path(plain_path(found.path())));
        let MountSource::Volume { name, options } = &mount.source else {
            return path.into_iter().collect();
        };
        let volume = Self::Volume(name.clone());
        if let Some(path) = path {
            return vec![volume, path];
        }
        if options.is_local() {
            return vec![volume];
        }
        let option = |key: &str| options.driver_options.get(key).map_or("", String::as_str);
        // Memory and the paths of the host's system have no data that outlives the tasks.
        let has_no_data =
            option("type") == "tmpfs" || host_storage::is_bind(&options.driver_options);
        if has_no_data && matches!(options.driver.as_str(), "" | VolumeOptions::LOCAL) {
            return Vec::new();
        }
        if !option("device").contains('/') {
            return vec![volume];
        }
        let mut flags = option("o").split(',');
        let server = flags.find_map(|flag| flag.trim().strip_prefix("addr="));
        // The device of NFS is `:/db` or `nas:/db`, and `addr` wins over its host.
        let export = match (server, option("device").split_once(":/")) {
            (Some(server), Some((_, directory))) => format!("{server}:/{directory}"),
            (Some(_) | None, _) => option("device").to_owned(),
        };
        vec![volume, Self::Export(export)]
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Volume(name) | Self::Path(name) | Self::Export(name) => name,
        }
    }

    /// Returns the same kind of name with other text.
    #[must_use]
    pub fn with_text(&self, text: String) -> Self {
        match self {
            Self::Volume(_) => Self::Volume(text),
            Self::Path(_) => Self::Path(text),
            Self::Export(_) => Self::Export(text),
        }
    }

    /// Returns whether the two are the same data: equal names, or nested directories.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Volume(left), Self::Volume(right)) => left == right,
            (Self::Path(left), Self::Path(right)) | (Self::Export(left), Self::Export(right)) => {
                Path::new(left).starts_with(right) || Path::new(right).starts_with(left)
            }
            (Self::Volume(_) | Self::Path(_) | Self::Export(_), _) => false,
        }
    }

    fn has_placeholder(&self, field: &str) -> bool {
        self.as_str().contains("{{") && self.as_str().contains(field)
    }

    /// Returns whether no two tasks ever get the same data under this name.
    fn differs_by_task(&self) -> bool {
        self.has_placeholder(".Task.ID") || self.has_placeholder(".Task.Name")
    }
}

impl fmt::Display for DataName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.as_str())
    }
}

/// Data that a service writes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WrittenData {
    /// It may have placeholders.
    pub name: DataName,
    /// All nodes reach the same files under this name. Otherwise each node has its own.
    pub is_shared_storage: bool,
}

/// The stack or the single service that may write to some data. Its tasks on one node share an IPC namespace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DataOwner(pub String);

impl DataOwner {
    #[must_use]
    pub fn new(stack: Option<&str>, service: &str) -> Self {
        Self(match stack {
            Some(stack) => format!("stack {stack}"),
            None => format!("service {service}"),
        })
    }
}

/// A spec that gives its own data more than one task at a time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SecondTask {
    #[error(
        "several of its tasks would write to {0}; keep one replica, mount it read-only, or give each its own \
         data with {{{{.Task.Slot}}}} in the mount's source, or with the scope node and \
         --replicas-max-per-node 1 (deploy.placement.max_replicas_per_node in the Compose file); \
         {SHARING_ADVICE}"
    )]
    Replicas(DataName),
    #[error(
        "with start-first, its old and its new task would both write to {0}; remove that order, or mount it \
         read-only; {SHARING_ADVICE}"
    )]
    StartFirst(DataName),
}

/// The end of each message about a second writer.
pub const SHARING_ADVICE: SharingAdvice = SharingAdvice;

#[derive(Clone, Copy, Debug)]
pub struct SharingAdvice;

impl fmt::Display for SharingAdvice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "if the program can share its data, give the service the label {SHARES_DATA_LABEL}=true, in a Compose \
             file under deploy.labels"
        )
    }
}

impl ServiceSpec {
    #[must_use]
    pub fn data_owner(&self) -> DataOwner {
        DataOwner::new(owner(&self.labels), &self.name)
    }

    #[must_use]
    pub fn has_private_ipc(&self) -> bool {
        let value = self.labels.get(PRIVATE_IPC_LABEL);
        value.is_some_and(|value| value == "true")
    }

    /// Returns the data that the service's tasks write to, and that another task can reach. The label
    /// [`SHARES_DATA_LABEL`] makes no difference.
    #[must_use]
    pub fn written_data(&self) -> Vec<WrittenData> {
        let mut written = Vec::new();
        for mount in &self.task.container.mounts {
            let scope = match &mount.source {
                MountSource::Volume { options, .. } => options.labels.get(SCOPE_LABEL),
                MountSource::Bind { path, .. } => self.labels.get(&scope_label(path)),
                MountSource::Tmpfs { .. } => None,
            };
            let names = DataName::written_by(mount);
            let is_export = names.iter().any(|name| matches!(name, DataName::Export(_)));
            for name in names.into_iter().filter(|name| !name.differs_by_task()) {
                let is_shared_storage = match (&name, scope.map(String::as_str)) {
                    (DataName::Export(_), _) | (_, Some(SCOPE_SHARED)) => true,
                    (_, Some(SCOPE_NODE)) => false,
                    // Only the driver knows where its volumes are.
                    (DataName::Volume(_), _) => !is_export && self.pinning(mount).is_none(),
                    (DataName::Path(_), _) => false,
                };
                written.push(WrittenData {
                    name,
                    is_shared_storage,
                });
            }
        }
        written
    }

    /// Returns whether the label [`ON_ISOLATION_LABEL`] overrules the setting for isolation.
    #[must_use]
    pub fn keeps_in_isolation(&self) -> bool {
        let label = self.labels.get(ON_ISOLATION_LABEL);
        label.is_some_and(|value| value == "keep")
    }

    /// Returns how many of the service's tasks can write to the data at once, outside of a rollout.
    #[must_use]
    pub fn tasks_on(&self, data: &WrittenData) -> u32 {
        let (in_cluster, on_node) = match self.mode {
            Mode::Replicated { replicas } => (replicas, self.task.placement.max_replicas_per_node),
            Mode::ReplicatedJob {
                completions,
                max_concurrent,
            } => (
                completions.min(max_concurrent.unwrap_or(completions)),
                self.task.placement.max_replicas_per_node,
            ),
            Mode::Global | Mode::GlobalJob => (u32::MAX, Some(1)),
        };
        if data.name.has_placeholder(".Task.Slot") {
            return in_cluster.min(1);
        }
        if data.is_shared_storage && !data.name.has_placeholder(".Node.") {
            return in_cluster;
        }
        in_cluster.min(on_node.unwrap_or(u32::MAX))
    }

    /// Returns the data on which an update or a rollback would start a task beside its predecessor.
    #[must_use]
    pub fn data_of_start_first(&self) -> Option<DataName> {
        // The tasks of a job never overlap.
        let orders = [self.update.order, self.rollback.order];
        if self.mode.is_job() || !orders.contains(&UpdateOrder::StartFirst) {
            return None;
        }
        self.written_data().into_iter().next().map(|data| data.name)
    }

    /// Returns each way in which the spec alone gives some data a second task that it does not declare.
    #[must_use]
    pub fn second_tasks(&self) -> Vec<SecondTask> {
        if self.shares_data() {
            return Vec::new();
        }
        let mut written = self.written_data().into_iter();
        let crowded = written.find(|data| self.tasks_on(data) > 1);
        let replicas = crowded.map(|data| SecondTask::Replicas(data.name));
        let order = self.data_of_start_first().map(SecondTask::StartFirst);
        replicas.into_iter().chain(order).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse;

    fn names(mount: &str) -> Vec<DataName> {
        DataName::written_by(&parse::mount(&format!("target=/d,{mount}")).expect("a mount"))
    }

    #[test]
    fn the_same_data_has_the_same_name_or_a_nested_directory() {
        let nfs = |name: &str, device: &str| {
            format!(
                "source={name},volume-opt=type=nfs,volume-opt=o=addr=nas,volume-opt=device={device}"
            )
        };
        let on_path =
            "source=alias,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/srv/db";
        let memory = "source=ram,volume-opt=type=tmpfs,volume-opt=device=tmpfs";
        for (left, right, is_same) in [
            ("source=db", "source=db", true),
            ("source=db", "source=db2", false),
            ("source=db", "source=db,readonly", false),
            (
                "type=bind,source=/srv/db/",
                "type=bind,source=/srv//db",
                true,
            ),
            ("type=bind,source=/srv", "type=bind,source=/srv/db", true),
            (
                "type=bind,source=/srv/db",
                "type=bind,source=/srv/db2",
                false,
            ),
            ("type=bind,source=/srv/db/base", on_path, true),
            (
                "type=bind,source=/run/app",
                "type=bind,source=/run/app",
                false,
            ),
            (memory, memory, false),
            (&nfs("a", ":/db"), &nfs("b", "nas:/db/base"), true),
            (&nfs("a", ":/db"), &nfs("b", ":/db2"), false),
            (&nfs("a", ":/db"), "type=bind,source=/db", false),
        ] {
            let others = names(right);
            let overlaps = |name: &DataName| others.iter().any(|other| name.overlaps(other));
            assert_eq!(
                names(left).iter().any(overlaps),
                is_same,
                "{left} and {right}"
            );
        }
    }
}
