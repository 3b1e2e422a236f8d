//! The first node of a bind mount, or of a volume on a path or a device. Unlike a plain volume, it
//! may exist on any number of hosts before Muster has used it, as after `git clone` on each.

use std::collections::BTreeSet;

use muster_types::{
    id::NodeId,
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

impl Pins<'_> {
    /// Follows the slot's last task, or else the files. It waits if suitable nodes have different ones.
    pub(super) fn first_site_of_storage(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let at = |data: Option<NodeId>| VolumeLocation::Unbound {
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
            return Ok(at(Some(node)));
        }
        let holders = self.holders(service, &mounted.name);
        match holders.as_slice() {
            [] => Ok(at(None)),
            [(node, VolumeCopy::Superseded(_)), ..] => Err(VolumeObstacle::Superseded {
                node: volumes::node_name(self.state, *node),
            }),
            [(only, _)] => Ok(at(Some(*only))),
            [(_, first @ VolumeCopy::Found(Some(_))), others @ ..]
                if others.iter().all(|(_, other)| other == first) =>
            {
                Ok(at(None))
            }
            several => {
                Err(self.choice_between(&several.iter().map(|(node, _)| *node).collect::<Vec<_>>()))
            }
        }
    }

    /// Returns whether the slot's other data may decide between nodes that have files here.
    pub(super) fn is_new_storage(&self, mounted: &MountedVolume<'_>) -> bool {
        mounted.storage.is_some() && self.state.volumes().get(&mounted.name).is_none()
    }

    /// Returns the nodes whose files could have changed the choice. `found` is what the chosen node has.
    pub(super) fn unsearched(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
        found: Option<VolumeCopy>,
    ) -> Option<UnsearchedNodes> {
        mounted.storage.as_ref()?;
        let known = self.state.volumes();
        let name = &*mounted.name;
        let is_reset = known
            .get(name)
            .is_some_and(|volume| volume.content == ExpectedContent::Reset);
        let absent = self.down.iter().copied();
        let nodes: BTreeSet<_> = absent.filter(|node| self.suits(service, *node)).collect();
        let digest = if let Some(VolumeCopy::Found(digest)) = found {
            digest
        } else {
            None
        };
        (!nodes.is_empty() && !is_reset && self.last_node(service, slot, name).is_none())
            .then_some(UnsearchedNodes { nodes, digest })
    }

    /// Returns whether the mount pins nothing, because it is on shared storage. A slot that has
    /// files on the disk of its own node stays with them.
    pub(super) fn is_shared(
        &self,
        mounted: &MountedVolume<'_>,
        own: impl FnOnce() -> Option<NodeId>,
    ) -> bool {
        let has_files = |node| {
            matches!(
                self.state.volumes().copy(&mounted.name, node),
                Some(VolumeCopy::Found(_))
            )
        };
        is_remote(self.state, mounted) && !own().is_some_and(has_files)
    }

    /// Returns the suitable nodes with files. Those that a task has used before count for more than others.
    fn holders(&self, service: &Service, name: &str) -> Vec<(NodeId, VolumeCopy)> {
        let rank = |copy: VolumeCopy| match copy {
            VolumeCopy::Marked(_) => Some(2),
            VolumeCopy::Superseded(_) => Some(1),
            VolumeCopy::Found(_) => Some(0),
            VolumeCopy::Unmarked
            | VolumeCopy::Unreadable
            | VolumeCopy::Remote
            | VolumeCopy::OnDevice
            | VolumeCopy::Shared
            | VolumeCopy::Empty => None,
        };
        let copies = self.state.volumes().copies(name);
        let mut holders: Vec<_> = copies
            .filter(|(node, _)| self.suits(service, *node))
            .collect();
        let best = holders.iter().filter_map(|(_, copy)| rank(*copy)).max();
        holders.retain(|(_, copy)| best.is_some() && rank(*copy) == best);
        holders
    }

    /// Returns `None` if the nodes' reports leave the choice open.
    pub(in crate::plan) fn candidates(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> Option<Candidates> {
        let on_hosts = self
            .mounted(service, template, slot)
            .filter(|mounted| mounted.storage.is_some());
        let each = on_hosts.filter_map(|mounted| {
            match self.site(service, slot, &mounted).ok()? {
                VolumeLocation::Unbound { .. } => {}
                VolumeLocation::OwnCopy(_) | VolumeLocation::Bound(_) => return None,
                // The other nodes have not mounted the storage.
                VolumeLocation::Free => {
                    let copies = self.state.volumes().copies(&mounted.name);
                    let shared = copies.filter(|(_, copy)| *copy == VolumeCopy::Shared);
                    return Some(Candidates {
                        nodes: shared.map(|(node, _)| node).collect(),
                        have_files: true,
                    });
                }
            }
            let holders = self.holders(service, &mounted.name);
            let have_files = !holders.is_empty();
            let copies = self.state.volumes().copies(&mounted.name);
            let empty = copies.filter(|(_, copy)| *copy == VolumeCopy::Empty && !have_files);
            let nodes = holders
                .into_iter()
                .chain(empty)
                .map(|(node, _)| node)
                .collect();
            Some(Candidates { nodes, have_files })
        });
        each.filter(|one| !one.nodes.is_empty()).reduce(|all, one| {
            let nodes = &all.nodes & &one.nodes;
            match (nodes.is_empty(), all.have_files) {
                (false, have_files) => Candidates {
                    nodes,
                    have_files: have_files || one.have_files,
                },
                (true, true) => all,
                (true, false) => one,
            }
        })
    }

    /// Returns whether a new service that only follows the path has to bind it, because its writer has not started yet.
    pub(super) fn precedes_writer(&self, service: &Service, mounted: &MountedVolume<'_>) -> bool {
        mounted.storage.is_some()
            && self.group(&mounted.name).is_some()
            && !self.state.tasks_of_service(service.id).any(has_started)
    }
}
