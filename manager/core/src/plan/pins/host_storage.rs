//! Chooses the first node of host storage, which is a bind mount or a volume on a path or a device.
//!
//! Unlike a plain volume, it may exist on any number of hosts before Muster has used it, as after `git clone` on each.
//! Copies with equal digests are interchangeable. Between different ones, a user has to choose, unless
//! `muster up` has recorded the node that it means.

use std::collections::BTreeSet;

use muster_types::{
    home::first_node_label,
    id::NodeId,
    node::Availability,
    service::Service,
    task::{Slot, Template},
    volume::{ExpectedContent, UnsearchedNodes, VolumeCopy},
    waiting::VolumeObstacle,
};

use super::{Pins, VolumeLocation};
use crate::{
    services::predicates::has_started,
    volumes::{self, MountedVolume, is_remote},
};

/// The nodes that have the paths which a task will bind.
#[derive(Debug)]
pub(in crate::plan) struct Candidates {
    pub(in crate::plan) nodes: BTreeSet<NodeId>,
    /// On any other node, the task would start without these files.
    pub(in crate::plan) have_files: bool,
}

impl Candidates {
    /// Returns the nodes that suit both. If there are none, the earlier candidates win only if they have files.
    fn combined_with(self, later: Self) -> Self {
        let nodes = &self.nodes & &later.nodes;
        if !nodes.is_empty() {
            let have_files = self.have_files || later.have_files;
            return Self { nodes, have_files };
        }
        if self.have_files { self } else { later }
    }
}

impl Pins<'_> {
    /// Returns the node of the slot's last task, or else the one that the spec records, or else the one that has the
    /// files. Fails if suitable nodes have different files.
    pub(super) fn first_site_of_storage(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let unbound = |data: Option<NodeId>| VolumeLocation::Unbound {
            data,
            is_provisional: data.is_some_and(|node| self.may_be_elsewhere(mounted, node)),
        };
        let is_current = |node: &NodeId| {
            !matches!(
                self.state.volumes().copy(&mounted.name, *node),
                Some(VolumeCopy::Superseded(_))
            )
        };
        if let Some(node) = self
            .last_node(service, slot, &mounted.name)
            .filter(is_current)
        {
            return Ok(unbound(Some(node)));
        }
        if let Some(node) = self.recorded_node(service, mounted).filter(is_current) {
            return Ok(unbound(Some(node)));
        }
        let holders = self.holders(service, &mounted.name);
        match holders.as_slice() {
            [] => Ok(unbound(None)),
            [(node, VolumeCopy::Superseded(_)), ..] => Err(VolumeObstacle::Superseded {
                node: volumes::node_name(self.state, *node),
            }),
            [(only, _)] => Ok(unbound(Some(*only))),
            [(_, first @ VolumeCopy::Found(Some(_))), others @ ..]
                if others.iter().all(|(_, other)| other == first) =>
            {
                Ok(unbound(None))
            }
            several => {
                Err(self.choice_between(&several.iter().map(|(node, _)| *node).collect::<Vec<_>>()))
            }
        }
    }

    /// Returns the node on which `muster up` has found the path. One that takes no new tasks counts only if it has
    /// files there.
    fn recorded_node(&self, service: &Service, mounted: &MountedVolume<'_>) -> Option<NodeId> {
        let label = first_node_label(mounted.mount.bind_source()?);
        let node = self.labelled_node(service, &label)?;
        let is_active = self.state.node(node)?.spec.availability == Availability::Active;
        let copy = self.state.volumes().copy(&mounted.name, node);
        (is_active || copy.and_then(rank).is_some()).then_some(node)
    }

    /// Returns whether the volume is host storage that is not pinned yet. The slot's other data may then decide between
    /// the nodes that have files.
    pub(super) fn is_new_storage(&self, mounted: &MountedVolume<'_>) -> bool {
        mounted.storage.is_some() && self.state.volumes().get(&mounted.name).is_none()
    }

    /// Returns the nodes that are down, and whose files could have changed the choice. `chosen_copy` is what the chosen
    /// node has.
    pub(super) fn unsearched(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
        chosen_copy: Option<VolumeCopy>,
    ) -> Option<UnsearchedNodes> {
        mounted.storage.as_ref()?;
        let volume_state = self.state.volumes();
        let name = &*mounted.name;
        let is_reset = volume_state
            .get(name)
            .is_some_and(|volume| volume.content == ExpectedContent::Reset);
        let down = self.down.iter().copied();
        let nodes: BTreeSet<_> = down.filter(|node| self.suits(service, *node)).collect();
        let digest = if let Some(VolumeCopy::Found(digest)) = chosen_copy {
            digest
        } else {
            None
        };
        if nodes.is_empty() || is_reset || self.last_node(service, slot, name).is_some() {
            return None;
        }
        Some(UnsearchedNodes { nodes, digest })
    }

    /// Returns whether the mount pins nothing, because it is on shared storage. A slot that has
    /// files on the disk of its own node stays with them.
    pub(super) fn is_shared(
        &self,
        mounted: &MountedVolume<'_>,
        slot_node: impl FnOnce() -> Option<NodeId>,
    ) -> bool {
        let has_files = |node| {
            matches!(
                self.state.volumes().copy(&mounted.name, node),
                Some(VolumeCopy::Found(_))
            )
        };
        is_remote(self.state, mounted) && !slot_node().is_some_and(has_files)
    }

    /// Returns the suitable nodes with the best kind of files. A marked copy ranks above a superseded one, and that
    /// above files that no task has used.
    fn holders(&self, service: &Service, name: &str) -> Vec<(NodeId, VolumeCopy)> {
        let copies = self.state.volumes().copies(name);
        let mut holders: Vec<_> = copies
            .filter(|(node, _)| self.suits(service, *node))
            .collect();
        let best = holders.iter().filter_map(|(_, copy)| rank(*copy)).max();
        holders.retain(|(_, copy)| best.is_some() && rank(*copy) == best);
        holders
    }

    /// Returns the nodes that have the host storage of the slot, or `None` if the nodes' reports leave the choice open.
    pub(in crate::plan) fn candidates(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> Option<Candidates> {
        self.mounted(service, template, slot)
            .filter(|mounted| mounted.storage.is_some())
            .filter_map(|mounted| self.candidates_for(service, slot, &mounted))
            .filter(|candidates| !candidates.nodes.is_empty())
            .reduce(Candidates::combined_with)
    }

    /// Returns the nodes that have one volume's storage, or `None` if that volume leaves no choice.
    fn candidates_for(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Option<Candidates> {
        match self.site(service, slot, mounted).ok()? {
            VolumeLocation::Unbound { .. } => {}
            VolumeLocation::OwnCopy(_) | VolumeLocation::Bound(_) => return None,
            // The other nodes have not mounted the storage.
            VolumeLocation::Free => {
                return Some(Candidates {
                    nodes: self.nodes_with(&mounted.name, VolumeCopy::Shared),
                    have_files: true,
                });
            }
        }
        let holders = self.holders(service, &mounted.name);
        let have_files = !holders.is_empty();
        let nodes = if have_files {
            holders.into_iter().map(|(node, _)| node).collect()
        } else {
            self.nodes_with(&mounted.name, VolumeCopy::Empty)
        };
        Some(Candidates { nodes, have_files })
    }

    /// Returns the nodes that have reported this kind of copy.
    fn nodes_with(&self, name: &str, kind: VolumeCopy) -> BTreeSet<NodeId> {
        let copies = self.state.volumes().copies(name);
        copies
            .filter(|(_, copy)| *copy == kind)
            .map(|(node, _)| node)
            .collect()
    }

    /// Returns whether a new service that does not pin the path has to bind it all the same. It has to if the service
    /// that will write to the path has not started yet.
    pub(super) fn precedes_writer(&self, service: &Service, mounted: &MountedVolume<'_>) -> bool {
        mounted.storage.is_some()
            && self.group(&mounted.name).is_some()
            && !self.state.tasks_of_service(service.id).any(has_started)
    }
}

/// Ranks a copy of host storage by how likely it has the right files. A copy without files has no rank.
fn rank(copy: VolumeCopy) -> Option<u8> {
    match copy {
        VolumeCopy::Marked(_) => Some(2),
        VolumeCopy::Superseded(_) => Some(1),
        VolumeCopy::Found(_) => Some(0),
        VolumeCopy::Unmarked
        | VolumeCopy::Unreadable
        | VolumeCopy::Remote
        | VolumeCopy::OnDevice
        | VolumeCopy::Shared
        | VolumeCopy::Empty => None,
    }
}
