//! Volumes of the cluster. A pinned volume has its data on one node, and its tasks run there.
//!
//! Managers store a [`Volume`], and send its node a [`Claim`]. The node keeps a [`Marker`] beside the data, and reports
//! what it has as a [`VolumeCopy`]. The marker has the volume's id and *generation*, which grows whenever other data
//! takes the volume's place. So the current data can be told from a former copy with the same name.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::Range,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    backup::BackupSettings,
    host_storage::HostStorage,
    id::{NodeId, UploadId, VolumeId},
    mount::{Mount, MountSource, VolumeOptions, plain_path},
    service::{Mode, ServiceSpec},
    time::Timestamp,
    version::Version,
};

/// Label of a mount's volume that chooses its scope. As a label, it passes through Docker's API and through
/// clients of any version.
pub const SCOPE_LABEL: &str = "muster.scope";

/// Values of [`SCOPE_LABEL`]: one volume in the cluster, one on each node, or storage that all nodes share.
pub const SCOPE_CLUSTER: &str = "cluster";
pub const SCOPE_NODE: &str = "node";
pub const SCOPE_SHARED: &str = "shared";
pub const SCOPES: [&str; 3] = [SCOPE_CLUSTER, SCOPE_NODE, SCOPE_SHARED];

/// Label of a service that is exempt from the [rule for writers](crate::writer), and does not wait for a
/// [`ForeignWriter`]. As a label, it also passes through `docker stack deploy`.
pub const SHARES_DATA_LABEL: &str = "muster.shares_data";

/// Returns the label of a service that chooses the scope of a bind mount, which has no labels of its own.
#[must_use]
pub fn scope_label(path: &str) -> String {
    format!("{SCOPE_LABEL}.{}", plain_path(path).replace(' ', ""))
}

/// Whether a mount keeps its task on the node of its volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pinning {
    /// The first task pins the volume.
    Always,
    /// The mount does not pin the volume, but follows it if something else has. Either several replicas use one name,
    /// or the mount only reads a path.
    IfPinned,
    /// Each node has a volume of its own.
    Never,
}

impl Pinning {
    /// Returns `None` unless the mount has data on the node's own disks. `labels` are those of the service.
    #[must_use]
    pub fn of(mount: &Mount, mode: Mode, labels: &BTreeMap<String, String>) -> Option<Self> {
        let name = mount.data_source()?;
        let (scope, device, only_follows) = match &mount.source {
            MountSource::Volume { options, .. } => {
                if !options.is_local() {
                    HostStorage::of(&mount.source)?;
                }
                let device = options.driver_options.get("device");
                (options.labels.get(SCOPE_LABEL), device, false)
            }
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } => {
                (labels.get(&scope_label(name)), None, mount.read_only)
            }
        };
        let has_placeholder = |text: &str, field: &str| text.contains("{{") && text.contains(field);
        let uses_placeholder = |field: &str| {
            has_placeholder(name, field) || device.is_some_and(|path| has_placeholder(path, field))
        };
        let Some(replicas) = mode.replicas() else {
            return Some(Self::Never);
        };
        Some(match scope.map(String::as_str) {
            Some(SCOPE_NODE | SCOPE_SHARED) => Self::Never,
            _ if [".Node.", ".Task.ID", ".Task.Name"]
                .into_iter()
                .any(uses_placeholder) =>
            {
                Self::Never
            }
            Some(SCOPE_CLUSTER) => Self::Always,
            _ if only_follows => Self::IfPinned,
            _ if replicas <= 1 || has_placeholder(name, ".Task.Slot") => Self::Always,
            _ => Self::IfPinned,
        })
    }
}

impl ServiceSpec {
    #[must_use]
    pub fn pinning(&self, mount: &Mount) -> Option<Pinning> {
        Pinning::of(mount, self.mode, &self.labels)
    }

    #[must_use]
    pub fn shares_data(&self) -> bool {
        let value = self.labels.get(SHARES_DATA_LABEL);
        value.is_some_and(|value| value == "true")
    }
}

/// Running time of a node for which it keeps the data that a command has removed.
pub const REMOVED_DATA_KEPT: Duration = Duration::from_hours(7 * 24);

/// Docker Engine's volume with the removed data of all others. No spec or command may name it.
pub const FORMER_DATA_VOLUME: &str = "muster.former-data";

/// How data has become former data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FormerOrigin {
    /// It was the current data when its volume was removed.
    Current,
    /// Other data has taken its place on the same node.
    Replaced,
    /// Another node has got the current data.
    OtherNode,
    /// An import, a move or a restore has not finished it.
    Upload,
    /// A deployment has replaced or removed these files of a project.
    ProjectFiles,
}

/// Something that writes to a volume, and is no task of its node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForeignWriter {
    Container(String),
    Process(String, u32),
    /// The node has found none, but could not inspect all processes.
    Unknown,
}

impl ForeignWriter {
    const KERNEL: u32 = 0;

    /// Builds a writer from the values of [`Self::name`] and [`Self::process_id`]. A process chooses its own name, so
    /// characters that are not safe in a terminal or a command are replaced.
    #[must_use]
    pub fn new(name: &str, process_id: Option<u32>) -> Self {
        let is_plain = |letter: char| letter.is_alphanumeric() || "._-:".contains(letter);
        let letters = name.chars().take(255);
        let plain = letters.map(|letter| if is_plain(letter) { letter } else { '_' });
        match (name, process_id) {
            (_, None) => Self::Container(plain.collect()),
            ("", Some(Self::KERNEL)) => Self::Unknown,
            (_, Some(id)) => Self::Process(plain.collect(), id),
        }
    }

    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Container(name) | Self::Process(name, _) => name,
            Self::Unknown => "",
        }
    }

    #[must_use]
    pub fn process_id(&self) -> Option<u32> {
        match self {
            Self::Container(_) => None,
            Self::Process(_, id) => Some(*id),
            Self::Unknown => Some(Self::KERNEL),
        }
    }

    /// Returns the next step for somebody who is not on its node.
    #[must_use]
    pub fn how_to_stop(&self) -> String {
        match self {
            Self::Container(name) => format!(
                "stop it there with `docker stop {name}`, or without Docker Engine restart that host"
            ),
            Self::Process(..) | Self::Unknown => "stop that program there".to_owned(),
        }
    }
}

impl fmt::Display for ForeignWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(name) => write!(f, "container {name}"),
            Self::Process(name, id) => write!(f, "process {id} ({name})"),
            Self::Unknown => f.write_str("an unknown program"),
        }
    }
}

impl VolumeOptions {
    /// Returns whether the volume is a plain directory of its node.
    #[must_use]
    pub fn is_local(&self) -> bool {
        matches!(self.driver.as_str(), "" | Self::LOCAL) && self.driver_options.is_empty()
    }
}

/// A pinned volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub id: VolumeId,
    pub name: String,
    pub created_at: Timestamp,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Grows whenever other data takes the place of the volume's data.
    pub generation: u64,
    /// The next generation is at least this. A restored cluster does not know the latest ones.
    pub next_generation: u64,
    /// Generations that may have been issued in the part of the history that a restored state lacks. A user's choice of
    /// other data clears them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_generations: Vec<Range<u64>>,
    /// The command with which the generation got its node.
    pub since: Version,
    /// `None` until the first task is placed.
    pub node: Option<NodeId>,
    /// Set when the node has left the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_hostname: Option<String>,
    pub content: ExpectedContent,
    /// The service at whose node the volume was bound, although other nodes may have data under its name.
    /// `volume adopt` clears it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisional_for: Option<String>,
    /// `None` for a plain volume of the engine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<HostStorage>,
    /// The services that have run with this data of a bind mount. Others may have data of their own at the same path of
    /// another node.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unsearched: Option<UnsearchedNodes>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupSettings>,
}

/// Nodes that could not inspect a path when its first task was placed. They may have the right files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnsearchedNodes {
    pub nodes: BTreeSet<NodeId>,
    /// The digest of the files with which the task began.
    pub digest: Option<u64>,
}

impl UnsearchedNodes {
    /// Returns whether the node is one of these, and its copy may differ from the files with which the task began.
    #[must_use]
    pub fn has_other_files(&self, node: NodeId, copy: VolumeCopy) -> bool {
        self.nodes.contains(&node)
            && copy.is_data()
            && (self.digest.is_none() || copy != VolumeCopy::Found(self.digest))
    }
}

impl Volume {
    #[must_use]
    pub fn marker(&self) -> Marker {
        Marker {
            id: self.id,
            generation: self.generation,
        }
    }

    /// Returns whether data of this generation may have writes that the present one lacks.
    #[must_use]
    pub fn is_unknown(&self, generation: u64) -> bool {
        generation > self.generation
            || self
                .unknown_generations
                .iter()
                .any(|range| range.contains(&generation))
    }

    /// Records what a node has at the path. The node stays unsearched only if its files conflict with the volume's.
    /// Otherwise the files that it gets later do not matter.
    pub fn note_search(&mut self, node: NodeId, copy: Option<VolumeCopy>) {
        let Some(unsearched) = &mut self.unsearched else {
            return;
        };
        if copy.is_none_or(|copy| !unsearched.has_other_files(node, copy)) {
            unsearched.nodes.remove(&node);
        }
        if unsearched.nodes.is_empty() {
            self.unsearched = None;
        }
    }

    /// Continues with a later generation that a node has. That generation is no longer unknown.
    pub fn catch_up(&mut self, generation: u64) {
        self.generation = generation;
        let parts = self.unknown_generations.iter().flat_map(|range| {
            [
                range.start..range.end.min(generation),
                range.start.max(generation.saturating_add(1))..range.end,
            ]
        });
        self.unknown_generations = parts.filter(|range| !range.is_empty()).collect();
    }

    #[must_use]
    pub fn claim(&self) -> Claim {
        Claim {
            name: self.name.clone(),
            marker: self.marker(),
            content: self.content,
            storage: self.storage.clone(),
        }
    }
}

/// What the node of a volume must find for its present generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpectedContent {
    /// No task has started yet. The node creates the volume.
    New,
    /// Like `New`, and the node sets data of earlier generations aside.
    Reset,
    /// The node has data under the name, and writes the marker beside it.
    Existing,
    /// The node has unpacked an archive, which takes the place of earlier data.
    Imported(UploadId),
    /// The node has data with the marker.
    Marked,
}

impl ExpectedContent {
    /// Returns whether the node sets its present data aside.
    #[must_use]
    pub fn replaces_data(self) -> bool {
        matches!(self, Self::Reset | Self::Imported(_))
    }

    /// Returns whether the loss of the node would be a loss of data.
    #[must_use]
    pub fn has_data(self) -> bool {
        match self {
            Self::New | Self::Reset => false,
            Self::Existing | Self::Imported(_) | Self::Marked => true,
        }
    }
}

/// Identifies the data of a volume. Its node keeps it beside the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub id: VolumeId,
    pub generation: u64,
}

/// What a node has under the name of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeCopy {
    /// A plain volume without a marker.
    Unmarked,
    /// Data with a marker, which may be that of another volume or generation.
    Marked(Marker),
    /// The daemon has no access to the engine's directory.
    Unreadable,
    /// A volume with a driver or with options, such as an NFS export. It is never pinned.
    Remote,
    /// The disk records that a later generation has taken the place of this one.
    Superseded(Marker),
    /// A volume on a path or a device, for which no service names the options.
    OnDevice,
    /// [`HostStorage`] that is on a network file system, or that is a socket or a device.
    Shared,
    /// [`HostStorage`] without a marker and without files.
    Empty,
    /// [`HostStorage`] with files but no marker. Equal digests stand for equal files. There is no digest if the files
    /// are too many.
    Found(Option<u64>),
}

impl VolumeCopy {
    /// Returns `None` unless the copy has a marker of this volume.
    #[must_use]
    pub fn generation_of(self, volume: &Volume) -> Option<u64> {
        match self {
            Self::Marked(marker) | Self::Superseded(marker) => {
                (marker.id == volume.id).then_some(marker.generation)
            }
            _ => None,
        }
    }

    /// Returns whether the node has, or may have, files that no other node sees.
    #[must_use]
    pub fn is_data(self) -> bool {
        !matches!(self, Self::Remote | Self::Shared | Self::Empty)
    }

    /// Returns whether this is the result of a search for the data of [`HostStorage`]. A node reports such a copy only
    /// while the search lasts.
    #[must_use]
    pub fn is_finding(self) -> bool {
        matches!(self, Self::Shared | Self::Empty | Self::Found(_))
    }
}

/// A pinned volume as it is sent to its node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    pub name: String,
    pub marker: Marker,
    pub content: ExpectedContent,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage: Option<HostStorage>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_the_mode_and_the_scope_decide_what_is_pinned() {
        let pinning = |mount: &str, mode| {
            let mount = crate::parse::mount(&format!("{mount},target=/data")).expect("valid");
            Pinning::of(
                &mount,
                mode,
                &BTreeMap::from([(scope_label("/nfs/"), SCOPE_SHARED.to_owned())]),
            )
        };
        let [one, three] = [1, 3].map(|replicas| Mode::Replicated { replicas });
        for (mount, mode, expected) in [
            ("source=db", one, Some(Pinning::Always)),
            ("source=db,volume-driver=local", one, Some(Pinning::Always)),
            ("source=db-{{.Task.Slot}}", three, Some(Pinning::Always)),
            (
                "source=db,volume-scope=cluster",
                three,
                Some(Pinning::Always),
            ),
            ("source=db", three, Some(Pinning::IfPinned)),
            ("type=bind,source=/db", one, Some(Pinning::Always)),
            ("type=bind,source=/db", three, Some(Pinning::IfPinned)),
            ("type=bind,source=/db,ro", one, Some(Pinning::IfPinned)),
            (
                "type=bind,source=/db/{{.Task.Slot}}",
                three,
                Some(Pinning::Always),
            ),
            ("type=bind,source=/nfs", one, Some(Pinning::Never)),
            ("type=bind,source=/run/docker.sock", one, None),
            (
                "source=db,volume-opt=o=bind,volume-opt=device=/db",
                one,
                Some(Pinning::Always),
            ),
            (
                "source=db,volume-opt=o=bind,volume-opt=device=/db,volume-scope=shared",
                one,
                Some(Pinning::Never),
            ),
            ("source=db", Mode::Global, Some(Pinning::Never)),
            ("source=db,volume-scope=node", one, Some(Pinning::Never)),
            ("source=db-{{.Node.Hostname}}", one, Some(Pinning::Never)),
            ("source=db-{{.Task.ID}}", one, Some(Pinning::Never)),
            ("source=db,volume-driver=rclone", one, None),
            ("source=db,volume-opt=type=nfs", one, None),
            ("type=volume", one, None),
        ] {
            assert_eq!(pinning(mount, mode), expected, "{mount}");
        }
    }
}
