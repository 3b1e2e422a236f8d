//! Chooses the first node of a plain named volume.
//!
//! A name without a pinned volume may still have data on the nodes, and the first binding follows that data. The node
//! of the slot's last task comes first. Otherwise, if several nodes have data, the one on which Docker Compose has run
//! the project wins, or else the task waits for `volume adopt`.

use muster_types::{
    home::FIRST_NODE_LABEL,
    host_storage::HostStorage,
    id::NodeId,
    service::Service,
    task::Slot,
    volume::{Pinning, VolumeCopy},
    waiting::VolumeObstacle,
};

use super::{Pins, VolumeLocation};
use crate::{
    services::{constraints, predicates::has_started},
    volumes::{self, MountedVolume, NAMED_MAX, node_name},
};

impl Pins<'_> {
    pub(super) fn first_site(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let name = &*mounted.name;
        let with_data_on = |node| VolumeLocation::Unbound {
            data: Some(node),
            is_provisional: self.may_be_elsewhere(mounted, node),
        };
        if let Some(node) = self.last_used(service, slot, name) {
            return Ok(with_data_on(node));
        }
        // A restored state does not know the volume, and the node that it was moved to has not reported.
        let copies = || self.state.volumes().copies(name);
        if copies().all(|(_, copy)| matches!(copy, VolumeCopy::Superseded(_)))
            && let Some((node, _)) = copies().next()
        {
            let node = node_name(self.state, node);
            return Err(VolumeObstacle::Superseded { node });
        }
        let holders: Vec<NodeId> = self
            .state
            .volumes()
            .copies(name)
            .filter(|(_, copy)| !copy.is_finding())
            .map(|(node, _)| node)
            .collect();
        match holders.as_slice() {
            [] => Ok(VolumeLocation::Unbound {
                data: None,
                is_provisional: self.has_silent_node(),
            }),
            [only] if self.suits(service, *only) => Ok(with_data_on(*only)),
            // A global service, for example, makes copies everywhere.
            _ if self.is_used_per_node(name) => Ok(VolumeLocation::Unbound {
                data: None,
                is_provisional: true,
            }),
            [only] => Ok(with_data_on(*only)),
            several => match self.labelled_node(service, FIRST_NODE_LABEL) {
                Some(node) if several.contains(&node) => Ok(with_data_on(node)),
                Some(_) | None => Err(self.choice_between(several)),
            },
        }
    }

    /// Returns the node that this label of the service names, if it satisfies the service's constraints.
    pub(in crate::plan) fn labelled_node(&self, service: &Service, key: &str) -> Option<NodeId> {
        let name = service.spec.labels.get(key)?;
        // `node_name` examines all nodes, so it only confirms the one candidate.
        let id = name.parse::<NodeId>().ok();
        let node = self.state.nodes().find(|node| {
            let description = node.description.as_ref();
            Some(node.id) == id
                || description.is_some_and(|known| known.hostname.as_str() == name.as_str())
        })?;
        (node_name(self.state, node.id) == *name && self.suits(service, node.id)).then_some(node.id)
    }

    /// Returns whether the node satisfies the service's constraints.
    pub(super) fn suits(&self, service: &Service, node: NodeId) -> bool {
        self.state
            .node(node)
            .is_some_and(|node| constraints::check(&service.template, node).is_ok())
    }

    /// Returns the obstacle that asks a user to choose between the copies on these nodes.
    pub(super) fn choice_between(&self, nodes: &[NodeId]) -> VolumeObstacle {
        let named = nodes.iter().take(NAMED_MAX);
        let mut nodes: Vec<_> = named.map(|node| node_name(self.state, *node)).collect();
        nodes.sort();
        VolumeObstacle::Copies { nodes }
    }

    /// Returns the node on which the slot last ran with this volume, if it may still have it.
    pub(super) fn last_used(&self, service: &Service, slot: Slot, name: &str) -> Option<NodeId> {
        let volume_state = self.state.volumes();
        self.last_node(service, slot, name).filter(|node| {
            !volume_state.is_surveyed(*node) || volume_state.copy(name, *node).is_some()
        })
    }

    /// Returns the node on which the slot last ran with this volume, in this cluster or before that in Swarm.
    pub(super) fn last_node(&self, service: &Service, slot: Slot, name: &str) -> Option<NodeId> {
        let state = self.state;
        let started = state.tasks_of_slot(service.id, slot).filter(|task| {
            has_started(task) && volumes::of_task(state, task).any(|mounted| mounted.name == name)
        });
        let Some(last) = started.max_by_key(|task| (task.created_at, task.id)) else {
            return self.node_in_swarm(service, slot);
        };
        last.node_id.filter(|node| state.node(*node).is_some())
    }

    /// Returns the node on whose host Swarm ran the slot, until a task of the slot has started.
    pub(in crate::plan) fn node_in_swarm(&self, service: &Service, slot: Slot) -> Option<NodeId> {
        let node = service.node_in_swarm(slot)?;
        let has_run = self.state.tasks_of_slot(service.id, slot).any(has_started);
        (!has_run && self.state.node(node).is_some()).then_some(node)
    }

    /// Returns whether another node than `node` may have data of the volume. Its binding is then provisional.
    pub(super) fn may_be_elsewhere(&self, mounted: &MountedVolume<'_>, node: NodeId) -> bool {
        let state = self.state;
        let name = &*mounted.name;
        match mounted.storage {
            None => {
                state.volumes().copies(name).any(|(other, _)| other != node)
                    || self.has_silent_node()
            }
            // Each node's data gets a volume of its own.
            Some(HostStorage::Bind(_)) => false,
            Some(HostStorage::Volume(_)) => state.tasks().any(|task| {
                task.is_active()
                    && task.node_id.is_some_and(|other| other != node)
                    && volumes::of_task(state, task).any(|other_mount| other_mount.name == name)
            }),
        }
    }

    fn has_silent_node(&self) -> bool {
        *self
            .has_silent_node
            .get_or_init(|| volumes::silent_nodes(self.state).next().is_some())
    }

    /// Returns whether some service mounts the volume without pinning it, and so may leave a copy on any node.
    fn is_used_per_node(&self, name: &str) -> bool {
        let mut mounted = self.state.services().flat_map(|service| {
            volumes::of_slot(self.state, service, &service.template, Slot::Number(1))
        });
        mounted.any(|mounted| mounted.pinning != Pinning::Always && mounted.name == name)
    }
}
