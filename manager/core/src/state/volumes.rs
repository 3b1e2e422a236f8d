//! The pinned volumes, and the copies that the nodes have reported.
//!
//! A pinned volume says where its data should be, and a copy says what a node has. The queries here compare the two.
//! Only `put` and `remove` may change a volume's node or content, because they keep the index `unmarked` in step.

use muster_types::version::Version;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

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
    pub(super) rows: BTreeMap<String, Volume>,
    copies: BTreeMap<String, Copies>,
    /// Nodes that have reported since the last recovery.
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
        // Further volumes are named `PATH@SERVICE`, and `A` is the character after `@`.
        let suffixed = self.rows.range(format!("{path}@")..format!("{path}A"));
        let rows = self
            .get(path)
            .into_iter()
            .chain(suffixed.map(|(_, row)| row));
        rows.filter(
            move |row| matches!(&row.storage, Some(HostStorage::Bind(source)) if source == path),
        )
    }

    /// Returns the names under which any node has a volume, in order.
    pub fn reported_names(&self) -> impl Iterator<Item = &str> {
        self.copies.keys().map(String::as_str)
    }

    /// Returns those of the [reported names](Self::reported_names) that begin with `prefix`.
    pub(crate) fn reported_names_with_prefix<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let from_prefix = (Bound::Included(prefix), Bound::Unbounded);
        let copies = self.copies.range::<str, _>(from_prefix);
        copies
            .map(|(name, _)| name.as_str())
            .take_while(move |name| name.starts_with(prefix))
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
        let on_node = self
            .copies
            .iter()
            .filter(move |(_, copies)| copies.contains_key(&node));
        on_node.map(|(name, _)| name.as_str())
    }

    /// Returns whether the node has reported its volumes since the last recovery.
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
        let on_node = self
            .unmarked
            .range((node, String::new())..)
            .take_while(move |(unmarked_node, _)| *unmarked_node == node);
        on_node.filter_map(|(_, name)| self.get(name))
    }

    /// Returns whether the volume's node has reported that its data is gone.
    #[must_use]
    pub fn is_missing(&self, volume: &Volume) -> bool {
        if volume.content != ExpectedContent::Marked {
            return false;
        }
        let Some(node) = volume.node else {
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
        let copy = volume.node.and_then(|node| self.copy(&volume.name, node));
        copy == Some(VolumeCopy::Marked(volume.marker())) || copy == Some(VolumeCopy::Unreadable)
    }

    /// Returns a node whose disk records a generation after the volume's.
    #[must_use]
    pub fn superseded_on(&self, volume: &Volume) -> Option<NodeId> {
        let mut copies = self.copies(&volume.name);
        let superseded = copies.find(|(_, copy)| {
            matches!(copy, VolumeCopy::Superseded(_))
                && copy.generation_of(volume) >= Some(volume.generation)
        });
        superseded.map(|(node, _)| node)
    }

    /// Returns whether a node has a generation that a restored state does not know, and that is not marked as
    /// superseded on its disk.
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

    /// Returns the volumes of which the node has an earlier generation that is not marked as superseded on its disk.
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
        self.copies(&volume.name)
            .any(|(node, copy)| self.is_competing_copy(volume, node, copy))
            || self.has_rival(volume)
    }

    /// Returns whether the node's copy might have been the right data when the volume was bound to another node.
    fn is_competing_copy(&self, volume: &Volume, node: NodeId, copy: VolumeCopy) -> bool {
        if Some(node) == volume.node || copy == VolumeCopy::Marked(volume.marker()) {
            return false;
        }
        let was_unsearched = volume
            .unsearched
            .as_ref()
            .is_some_and(|unsearched| unsearched.has_other_files(node, copy));
        if volume.provisional_for.is_none() && !was_unsearched {
            return false;
        }
        let Some(storage) = &volume.storage else {
            return true;
        };
        // Files that belong to another volume at the same path do not compete.
        copy.is_data()
            && self
                .at_path(storage.path())
                .all(|neighbor| neighbor.node != Some(node))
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

    /// Records a node's report. A change without a copy means that the node has nothing under that name.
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

    /// Makes all volumes wait until these nodes have reported.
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

    /// Exempts the volume from the wait for unreported nodes.
    pub(crate) fn accept(&mut self, name: &str) {
        if self.lacks_reports(name) {
            self.accepted.insert(name.to_owned());
        }
    }

    /// Forgets the reports of a node that has left the cluster. Its volumes stay bound to it, and get its hostname.
    pub(crate) fn forget_node(&mut self, node: NodeId, hostname: Option<&str>) {
        self.surveyed.remove(&node);
        self.earlier_agents.remove(&node);
        for volume in self.rows.values_mut() {
            volume.note_search(node, None);
        }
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

    /// Prepares a recovered state for disks that are ahead of it. Each volume skips the generations that may have been
    /// issued since. The next one is at least the time in milliseconds, because the same state may have been recovered
    /// before.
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
