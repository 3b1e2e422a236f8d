//! Pinned volumes, and the named volumes that the nodes have reported.

use muster_types::version::Version;
use std::collections::{BTreeMap, BTreeSet};

use muster_types::{
    backup::BackupSettings,
    host_storage::HostStorage,
    id::NodeId,
    time::Timestamp,
    volume::{ExpectedContent, Marker, Volume, VolumeCopy},
};
use serde::{Deserialize, Serialize};

/// Minimum number of generations that a recovered cluster skips. Nodes may have those that were
/// issued after its copy of the state.
const GENERATIONS_SKIPPED: u64 = 1_000;

type Copies = BTreeMap<NodeId, VolumeCopy>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Volumes {
    rows: BTreeMap<String, Volume>,
    copies: BTreeMap<String, Copies>,
    /// Nodes that have reported since the last recovery. Agents of earlier versions never do.
    surveyed: BTreeSet<NodeId>,
    /// Nodes whose agents back up one volume at a time.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) earlier_agents: BTreeSet<NodeId>,
    /// The stacks of volumes without a row, by the names that their services mount.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) owners: BTreeMap<String, String>,
    /// A node may have a newer generation than `rows` knows, or data that no row has.
    pub(crate) is_unconfirmed: bool,
    /// Nodes of a recovered state that have not reported since. Each may have newer data of any volume.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unreported: BTreeSet<NodeId>,
    /// Volumes that do not wait for those nodes, because a user has chosen their data or a task has kept running.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    accepted: BTreeSet<String>,
    /// The latest confirmation. Tasks that got their node before it may have bound no volumes.
    pub(crate) confirmed: Version,
    /// Index of the volumes whose node has data or has to empty a path, but has not reported the marker yet.
    unmarked: BTreeSet<(NodeId, String)>,
}

impl Volumes {
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Volume> {
        self.rows.get(name)
    }

    /// Returns the pinned volumes in order of name.
    pub fn pinned(&self) -> impl Iterator<Item = &Volume> {
        self.rows.values()
    }

    /// Returns the volumes of bind mounts with this source.
    pub fn at_path<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Volume> {
        let further = self.rows.range(format!("{path}@")..format!("{path}A"));
        let rows = self
            .get(path)
            .into_iter()
            .chain(further.map(|(_, row)| row));
        rows.filter(move |row| matches!(&row.storage, Some(HostStorage::Bind(own)) if own == path))
    }

    /// Returns the names under which any node has a volume, in order.
    pub fn reported_names(&self) -> impl Iterator<Item = &str> {
        self.copies.keys().map(String::as_str)
    }

    pub fn copies(&self, name: &str) -> impl Iterator<Item = (NodeId, VolumeCopy)> + use<'_> {
        self.copies
            .get(name)
            .into_iter()
            .flatten()
            .map(|(node, copy)| (*node, *copy))
    }

    #[must_use]
    pub fn copy(&self, name: &str, node: NodeId) -> Option<VolumeCopy> {
        self.copies.get(name)?.get(&node).copied()
    }

    /// Returns the names of the volumes that a node has.
    pub fn names_on(&self, node: NodeId) -> impl Iterator<Item = &str> {
        let there = self
            .copies
            .iter()
            .filter(move |(_, copies)| copies.contains_key(&node));
        there.map(|(name, _)| name.as_str())
    }

    #[must_use]
    pub fn is_surveyed(&self, node: NodeId) -> bool {
        self.surveyed.contains(&node)
    }

    #[must_use]
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed
    }

    /// Returns the nodes that have not reported since the last recovery.
    #[must_use]
    pub fn unreported(&self) -> &BTreeSet<NodeId> {
        &self.unreported
    }

    /// Returns whether a task with the volume has to wait for the [unreported](Self::unreported) nodes.
    #[must_use]
    pub fn lacks_reports(&self, name: &str) -> bool {
        !self.unreported.is_empty() && !self.accepted.contains(name)
    }

    /// Returns the volumes for which the node has to write a marker.
    pub fn unmarked_on(&self, node: NodeId) -> impl Iterator<Item = &Volume> {
        let there = self
            .unmarked
            .range((node, String::new())..)
            .take_while(move |(own, _)| *own == node);
        there.filter_map(|(_, name)| self.get(name))
    }

    /// Returns whether the volume's node has reported that its data is gone.
    #[must_use]
    pub fn is_missing(&self, volume: &Volume) -> bool {
        let Some(node) = volume
            .node
            .filter(|_| volume.content == ExpectedContent::Marked)
        else {
            return false;
        };
        match self.copy(&volume.name, node) {
            Some(VolumeCopy::Marked(marker)) => marker != volume.marker(),
            Some(VolumeCopy::Unreadable) => false,
            Some(_) | None => true,
        }
    }

    /// Returns whether the latest report of the volume's node shows the present generation.
    #[must_use]
    pub fn is_present(&self, volume: &Volume) -> bool {
        let own = volume.node.and_then(|node| self.copy(&volume.name, node));
        own == Some(VolumeCopy::Marked(volume.marker())) || own == Some(VolumeCopy::Unreadable)
    }

    /// Returns a node whose disk records a generation after the volume's.
    #[must_use]
    pub fn superseded_on(&self, volume: &Volume) -> Option<NodeId> {
        let mut copies = self.copies(&volume.name);
        let found = copies.find(|(_, copy)| {
            matches!(copy, VolumeCopy::Superseded(_))
                && copy.generation_of(volume) >= Some(volume.generation)
        });
        found.map(|(node, _)| node)
    }

    /// Returns whether a node has a generation that a restored state does not know, and that its
    /// disk takes for the current one.
    #[must_use]
    pub fn has_rival(&self, volume: &Volume) -> bool {
        self.copies(&volume.name).any(|(node, copy)| {
            self.is_surveyed(node)
                && matches!(
                    copy,
                    VolumeCopy::Marked(marker)
                        if marker.id == volume.id
                        && volume.is_unknown(marker.generation)
                )
        })
    }

    /// Returns the volumes of which the node has an earlier generation that its disk takes for the current one.
    pub fn to_supersede_on(&self, node: NodeId) -> impl Iterator<Item = (&Volume, Marker)> {
        let replaced = self.pinned().filter(|volume| volume.generation > 1);
        replaced.filter_map(move |volume| {
            let VolumeCopy::Marked(marker) = self.copy(&volume.name, node)? else {
                return None;
            };
            (marker.id == volume.id
                && marker.generation != volume.generation
                && !volume.is_unknown(marker.generation))
            .then_some((volume, marker))
        })
    }

    /// Returns whether other nodes have data under the volume's name, and nobody has chosen yet.
    #[must_use]
    pub fn is_contested(&self, volume: &Volume) -> bool {
        let is_other = |(node, copy): (_, VolumeCopy)| {
            let mut unsearched = volume.unsearched.iter();
            (volume.provisional_for.is_some()
                || unsearched.any(|all| all.has_other_files(node, copy)))
                && Some(node) != volume.node
                && copy != VolumeCopy::Marked(volume.marker())
                && volume.storage.as_ref().is_none_or(|storage| {
                    copy.is_data()
                        && self
                            .at_path(storage.path())
                            .all(|other| other.node != Some(node))
                })
        };
        self.copies(&volume.name).any(is_other) || self.has_rival(volume)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn put(&mut self, volume: Volume) {
        self.remove(&volume.name);
        if matches!(
            volume.content,
            ExpectedContent::Existing | ExpectedContent::Imported(_)
        ) || volume.content == ExpectedContent::Reset && volume.storage.is_some()
        {
            self.unmarked
                .extend(volume.node.map(|node| (node, volume.name.clone())));
        }
        self.rows.insert(volume.name.clone(), volume);
    }

    pub(crate) fn set_backup(&mut self, name: &str, backup: Option<BackupSettings>) {
        if let Some(volume) = self.rows.get_mut(name) {
            volume.backup = backup;
        }
    }

    pub(crate) fn remove(&mut self, name: &str) -> Option<Volume> {
        let volume = self.rows.remove(name)?;
        if let Some(node) = volume.node {
            self.unmarked.remove(&(node, volume.name.clone()));
        }
        Some(volume)
    }

    pub(crate) fn note(&mut self, node: NodeId, changes: &[(String, Option<VolumeCopy>)]) {
        self.surveyed.insert(node);
        for (name, copy) in changes {
            if let Some(volume) = self.rows.get_mut(name) {
                volume.note_search(node, *copy);
            }
            let copies = self.copies.entry(name.clone()).or_default();
            match copy {
                Some(copy) => copies.insert(node, *copy),
                None => copies.remove(&node),
            };
            if copies.is_empty() {
                self.copies.remove(name);
            }
        }
    }

    pub(crate) fn expect_reports(&mut self, nodes: BTreeSet<NodeId>) {
        self.unreported = nodes;
        self.accepted.clear();
    }

    pub(crate) fn stop_awaiting(&mut self, node: NodeId) {
        self.unreported.remove(&node);
        if self.unreported.is_empty() {
            self.accepted.clear();
        }
    }

    pub(crate) fn accept(&mut self, name: &str) {
        if self.lacks_reports(name) {
            self.accepted.insert(name.to_owned());
        }
    }

    /// Its volumes stay bound to the node.
    pub(crate) fn forget_node(&mut self, node: NodeId, hostname: Option<&str>) {
        self.surveyed.remove(&node);
        self.earlier_agents.remove(&node);
        self.rows
            .values_mut()
            .for_each(|volume| volume.note_search(node, None));
        self.copies.retain(|_, copies| {
            copies.remove(&node);
            !copies.is_empty()
        });
        for volume in self
            .rows
            .values_mut()
            .filter(|volume| volume.node == Some(node))
        {
            volume.node_hostname = hostname.map(str::to_owned);
        }
    }

    /// Prepares a recovered state for disks that are ahead of it. The next generations count
    /// milliseconds, because the same state may have been recovered before.
    pub(crate) fn recover(&mut self, at: Timestamp) {
        self.surveyed.clear();
        for volume in self.rows.values_mut() {
            volume.next_generation = volume
                .next_generation
                .max(volume.generation)
                .saturating_add(GENERATIONS_SKIPPED)
                .max(at.millis());
            let first = volume.generation.saturating_add(1);
            volume
                .unknown_generations
                .retain(|range| range.start < first);
            volume
                .unknown_generations
                .push(first..volume.next_generation);
        }
    }
}
