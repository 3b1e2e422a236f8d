//! Finds the node on which a slot's pinned volumes keep its next task, and the volumes that its placement binds.
//!
//! To *bind* a volume is to give it its node. The planner makes one [`Pins`] for each plan, which remembers the
//! bindings of that plan, so two slots never bind one volume to different nodes. If the volumes of a slot lead to
//! different nodes, or the node of one is in doubt, the task waits.
//!
//! An empty volume begins where the others of its [group](groups) are, if that node takes its task.

mod first_site;
mod groups;
mod host_storage;

use std::{borrow::Cow, cell::OnceCell, collections::BTreeMap};

use muster_types::{
    host_storage::{HostStorage, is_path},
    id::{NodeId, TaskId, VolumeId},
    mount::MountSource,
    project,
    service::{STACK_LABEL, Service},
    task::{Slot, Task, Template},
    task_state::TaskState,
    volume::{ExpectedContent, Pinning, Volume, VolumeCopy},
    waiting::{VolumeObstacle, WaitingOn},
};

use self::groups::{Group, Groups};
use crate::{
    action::VolumeBinding,
    state::State,
    volumes::{self, MountedVolume, node_name},
};

/// The volumes as a plan sees them, with those that it has bound so far.
#[derive(Debug)]
pub struct Pins<'a> {
    state: &'a State,
    bound: BTreeMap<String, NodeId>,
    /// Tasks that may still write although their services have given up the volume.
    leaving: OnceCell<volumes::writers::LeavingWriters<'a>>,
    has_silent_node: OnceCell<bool>,
    groups: OnceCell<Groups>,
    sidecars: OnceCell<BTreeMap<String, Vec<Cow<'a, Service>>>>,
    /// Whether this plan has bound a path. That may change which volume the path stands for in other services.
    pub(super) has_bound_path: bool,
    /// The nodes that are down. They have not searched for the files of a new path.
    pub(super) down: Vec<NodeId>,
}

/// What one volume means for the node of a task.
#[derive(Clone, Copy, Debug)]
enum VolumeLocation {
    /// The task uses whatever its node has under the name.
    Free,
    /// Like `Free`, but the task stays with the copy that its slot has used on this node.
    OwnCopy(NodeId),
    /// The volume is bound to this node.
    Bound(NodeId),
    /// The task binds the volume: at the node that has its data, or else anywhere.
    Unbound {
        data: Option<NodeId>,
        is_provisional: bool,
    },
}

impl<'a> Pins<'a> {
    #[must_use]
    pub fn new(state: &'a State) -> Self {
        Self {
            state,
            bound: BTreeMap::new(),
            leaving: OnceCell::new(),
            has_silent_node: OnceCell::new(),
            groups: OnceCell::new(),
            sidecars: OnceCell::new(),
            has_bound_path: false,
            down: Vec::new(),
        }
    }

    /// Returns the only node for the slot's next task, with the name of a volume that is there. Returns `None` if any
    /// node will do, and an error if the task has to wait.
    pub fn locate<'s>(
        &self,
        service: &'s Service,
        template: &'s Template,
        slot: Slot,
    ) -> Result<Option<(Cow<'s, str>, NodeId)>, WaitingOn>
    where
        'a: 's,
    {
        let mut located: Option<(Cow<'s, str>, NodeId)> = None;
        let mut undecided = Vec::new();
        for mounted in self.mounted(service, template, slot) {
            let site = match self.site(service, slot, &mounted) {
                Ok(site) => site,
                Err(obstacle @ VolumeObstacle::Copies { .. }) if self.is_new_storage(&mounted) => {
                    undecided.push((mounted.name, obstacle));
                    continue;
                }
                Err(obstacle) => return Err(waiting(&mounted.name, obstacle)),
            };
            let node = match site {
                VolumeLocation::Free | VolumeLocation::Unbound { data: None, .. } => continue,
                VolumeLocation::OwnCopy(node)
                | VolumeLocation::Bound(node)
                | VolumeLocation::Unbound {
                    data: Some(node), ..
                } => node,
            };
            match &located {
                None => located = Some((mounted.name, node)),
                Some((_, located_node)) if *located_node == node => {}
                Some((first, first_node)) => {
                    let other_node = node_name(self.state, node);
                    let node = node_name(self.state, *first_node);
                    let other = mounted.name.into_owned();
                    return Err(waiting(
                        first,
                        VolumeObstacle::Split {
                            node,
                            other,
                            other_node,
                        },
                    ));
                }
            }
        }
        // The slot's other data decides between nodes that have files at a path.
        let is_decided = |name: &str| {
            let copy = located
                .as_ref()
                .and_then(|(_, node)| self.state.volumes().copy(name, *node));
            copy.is_some_and(VolumeCopy::is_data)
        };
        match undecided.into_iter().find(|(name, _)| !is_decided(name)) {
            Some((name, obstacle)) => Err(waiting(&name, obstacle)),
            None => Ok(located),
        }
    }

    /// Returns a volume of a sidecar that shares the network of the slot's task, and its node.
    pub(super) fn locate_sidecars(
        &self,
        service: &Service,
        slot: Slot,
    ) -> Option<(String, NodeId)> {
        if slot != Slot::Number(1) {
            return None;
        }
        let by_owner = self
            .sidecars
            .get_or_init(|| volumes::sidecars::by_owner(self.state));
        let sidecars = by_owner.get(&service.spec.name)?;
        sidecars.iter().find_map(|sidecar| {
            let (name, node) = self.locate(sidecar, &sidecar.template, slot).ok()??;
            Some((name.into_owned(), node))
        })
    }

    /// Returns a volume that some service will need together with those that the slot's task binds, and its node.
    pub(super) fn companion(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> Option<(&str, NodeId)> {
        let mut names = self
            .groups_to_bind(service, template, slot)
            .flat_map(|group| &group.names);
        names.find_map(|name| Some((name.as_str(), self.home_of(name)?)))
    }

    /// Returns the template plus the constraints of the other services that will need the volumes that its task binds.
    /// Returns `None` if they add no constraint.
    pub(super) fn with_joint_constraints(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> Option<Template> {
        let of_groups = self
            .groups_to_bind(service, template, slot)
            .flat_map(|group| &group.constraints);
        let present = &template.spec.placement.constraints;
        let added: Vec<_> = of_groups
            .filter(|constraint| !present.contains(constraint))
            .cloned()
            .collect();
        if added.is_empty() {
            return None;
        }
        let mut joint = template.clone();
        joint.spec.placement.constraints.extend(added);
        Some(joint)
    }

    /// Returns the groups of the volumes that the slot's next task binds.
    fn groups_to_bind(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
    ) -> impl Iterator<Item = &Group> {
        let unbound = self.mounted(service, template, slot).filter(|mounted| {
            matches!(
                self.site(service, slot, mounted),
                Ok(VolumeLocation::Unbound { .. })
            )
        });
        unbound
            .filter_map(|mounted| self.group(&mounted.name))
            .collect::<Vec<_>>()
            .into_iter()
    }

    fn group(&self, name: &str) -> Option<&Group> {
        self.groups.get_or_init(|| Groups::of(self.state)).get(name)
    }

    /// Returns the node that the volume is bound to, or else the only one that has its data. A node that has left the
    /// cluster does not count.
    fn home_of(&self, name: &str) -> Option<NodeId> {
        let volume_state = self.state.volumes();
        let mut holders = volume_state.copies(name).filter(|(_, copy)| copy.is_data());
        let node = match (self.bound.get(name), volume_state.get(name)) {
            (Some(node), _) => Some(*node),
            (None, Some(volume)) => volume.node,
            (None, None) => {
                let (node, _) = holders.next()?;
                holders.next().is_none().then_some(node)
            }
        };
        node.filter(|node| self.state.node(*node).is_some())
    }

    /// Fails while another service has given up one of the volumes, but one of its tasks may still write to it. A stack
    /// that is deployed again must not start its database beside the one that is still shutting down.
    pub(super) fn check_writers(
        &self,
        service: &Service,
        template: &Template,
        slot: Slot,
        node: NodeId,
    ) -> Result<(), WaitingOn> {
        for mounted in self
            .mounted(service, template, slot)
            .filter(|mounted| mounted.mount.is_exclusive())
        {
            let leaving = self
                .leaving
                .get_or_init(|| volumes::writers::leaving(self.state));
            let tasks = leaving.get(&(mounted.name.to_string(), node));
            if let Some(task) = tasks
                .into_iter()
                .flatten()
                .find(|task| task.service_id != service.id)
            {
                let obstacle = VolumeObstacle::Writer {
                    node: node_name(self.state, node),
                    task: task.name(),
                };
                return Err(waiting(&mounted.name, obstacle));
            }
        }
        Ok(())
    }

    /// Returns the bindings for the placement of `task` on `node`, which [`Pins::locate`] has allowed.
    pub(super) fn bind(
        &mut self,
        service: &Service,
        task: &Task,
        node: NodeId,
    ) -> Vec<VolumeBinding> {
        let mut bindings = Vec::new();
        for (index, mounted) in self.mounted(service, &task.template, task.slot).enumerate() {
            let site = match self.site(service, task.slot, &mounted) {
                Err(VolumeObstacle::Copies { .. }) if self.is_new_storage(&mounted) => {
                    Ok(VolumeLocation::Unbound {
                        data: Some(node),
                        is_provisional: false,
                    })
                }
                site => site,
            };
            match site {
                Ok(VolumeLocation::Free | VolumeLocation::OwnCopy(_)) | Err(_) => {}
                Ok(VolumeLocation::Bound(_)) => bindings.push(VolumeBinding {
                    labels: BTreeMap::new(),
                    ..self.binding(service, task.id, index, &mounted)
                }),
                Ok(VolumeLocation::Unbound {
                    data,
                    is_provisional,
                }) => {
                    self.bound.insert(mounted.name.to_string(), node);
                    let first = self.binding(service, task.id, index, &mounted);
                    self.has_bound_path |= first.service.is_some();
                    let copy = self.state.volumes().copy(&mounted.name, node);
                    bindings.push(VolumeBinding {
                        is_existing: data == Some(node)
                            || matches!(copy, Some(VolumeCopy::Found(_))),
                        is_provisional,
                        unsearched: self.unsearched(service, task.slot, &mounted, copy),
                        ..first
                    });
                }
            }
        }
        bindings
    }

    /// Returns the bindings for the volumes that a running task uses although they are not pinned yet.
    pub(super) fn bind_late(&mut self, service: &Service, task: &Task) -> Vec<VolumeBinding> {
        let Some(node) = task.node_id else {
            return Vec::new();
        };
        if task.status.state != TaskState::Running || self.state.volumes().is_unconfirmed() {
            return Vec::new();
        }
        let mounted = self.mounted(service, &task.template, task.slot).enumerate();
        let unpinned = mounted.filter(|(_, mounted)| self.lacks_binding(service, mounted, node));
        let late = |(index, mounted): (usize, MountedVolume<'_>)| VolumeBinding {
            is_existing: true,
            is_provisional: self.may_be_elsewhere(&mounted, node),
            ..self.binding(service, task.id, index, &mounted)
        };
        let bindings: Vec<VolumeBinding> = unpinned.map(late).collect();
        self.has_bound_path |= bindings.iter().any(|binding| binding.service.is_some());
        self.bound
            .extend(bindings.iter().map(|binding| (binding.name.clone(), node)));
        bindings
    }

    /// Returns whether a volume that a running task uses on `node` is yet to be pinned, or to record the service.
    fn lacks_binding(&self, service: &Service, mounted: &MountedVolume<'_>, node: NodeId) -> bool {
        if mounted.pinning != Pinning::Always {
            return false;
        }
        match self.state.volumes().get(&mounted.name) {
            Some(volume) => {
                volume.node == Some(node)
                    && self
                        .recorded_user(service, mounted)
                        .is_some_and(|user| !volume.services.contains(user))
            }
            None => {
                !self.bound.contains_key(&*mounted.name) && !self.is_shared(mounted, || Some(node))
            }
        }
    }

    /// Returns whether the task writes to a volume that keeps the slot's next task on the same node.
    pub(super) fn is_followed_in_place(&self, service: &Service, task: &Task) -> bool {
        let is_written = |name: &str| {
            self.mounted(service, &task.template, task.slot)
                .any(|old| old.name == name && old.mount.is_exclusive())
        };
        let is_here = |next: &MountedVolume<'_>| {
            let node = self
                .bound
                .get(&*next.name)
                .copied()
                .or_else(|| self.state.volumes().get(&next.name)?.node);
            node.is_some() && node == task.node_id
        };
        self.mounted(service, &service.template, task.slot)
            .any(|next| is_here(&next) && is_written(&next.name))
    }

    /// Returns the volumes of the slot that may pin its task.
    fn mounted<'s>(
        &self,
        service: &'s Service,
        template: &'s Template,
        slot: Slot,
    ) -> impl Iterator<Item = MountedVolume<'s>> + use<'s>
    where
        'a: 's,
    {
        let state: &'s State = self.state;
        volumes::of_slot(state, service, template, slot)
            .filter(|mounted| mounted.pinning != Pinning::Never)
    }

    /// Returns the name under which the volume of a bind mount records the service.
    fn recorded_user<'s>(
        &'s self,
        service: &'s Service,
        mounted: &MountedVolume<'_>,
    ) -> Option<&'s String> {
        matches!(mounted.storage, Some(HostStorage::Bind(_))).then(|| {
            &volumes::host_storage::principal(self.state, service)
                .spec
                .name
        })
    }

    /// Returns a binding of the volume as a new one. `index` is its position among the task's volumes, and makes its
    /// id unique.
    fn binding(
        &self,
        service: &Service,
        task: TaskId,
        index: usize,
        mounted: &MountedVolume<'_>,
    ) -> VolumeBinding {
        VolumeBinding {
            name: mounted.name.to_string(),
            id: VolumeId::from_bits(task.bits().reverse_bits() ^ index as u128),
            labels: labels(service, mounted),
            is_existing: false,
            is_provisional: false,
            storage: mounted.storage.clone(),
            service: self.recorded_user(service, mounted).cloned(),
            unsearched: None,
        }
    }

    /// Returns what the volume means for the node of the slot's next task, or why that task has to wait.
    fn site(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let site = self.reported_site(service, slot, mounted)?;
        // The scheduler has the better reason for a volume whose own node is down.
        let skips_wait = match &site {
            VolumeLocation::Free => true,
            VolumeLocation::Bound(node) => self.down.contains(node),
            VolumeLocation::OwnCopy(_) | VolumeLocation::Unbound { .. } => false,
        };
        match volumes::unreported::obstacle(self.state, &mounted.name) {
            Some(obstacle) if !skips_wait => Err(obstacle),
            Some(_) | None => Ok(site),
        }
    }

    /// Like [`Pins::site`], but does not wait for the nodes that have not reported since a recovery.
    fn reported_site(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let volume_state = self.state.volumes();
        let name = &*mounted.name;
        let pinned = volume_state.get(name);
        if volume_state.is_unconfirmed() && (pinned.is_some() || mounted.pinning == Pinning::Always)
        {
            return Err(VolumeObstacle::Unconfirmed);
        }
        if let Some(obstacle) =
            pinned.and_then(|volume| volumes::unknown_generation(self.state, volume))
        {
            return Err(obstacle);
        }
        if let Some(volume) = pinned
            && let Some(node) = volumes::node_of(self.state, volume)
        {
            return self.bound_site(service, slot, mounted, volume, node);
        }
        if let Some(node) = self.bound.get(name) {
            // The next plan gives this service a volume of its own.
            if is_path(name)
                && self
                    .last_node(service, slot, name)
                    .is_some_and(|last_node| last_node != *node)
            {
                return Err(VolumeObstacle::Unconfirmed);
            }
            return Ok(VolumeLocation::Bound(*node));
        }
        match pinned {
            Some(volume) if volume.content == ExpectedContent::Reset => {
                Ok(VolumeLocation::Unbound {
                    data: None,
                    is_provisional: false,
                })
            }
            None if self.is_shared(mounted, || self.last_node(service, slot, name)) => {
                Ok(VolumeLocation::Free)
            }
            None if mounted.pinning == Pinning::IfPinned
                && !self.precedes_writer(service, mounted) =>
            {
                Ok(VolumeLocation::Free)
            }
            Some(_) | None if mounted.storage.is_some() => {
                self.first_site_of_storage(service, slot, mounted)
            }
            Some(_) | None => self.first_site(service, slot, mounted),
        }
    }

    /// Returns the location of a volume that the state has bound to `node`.
    fn bound_site(
        &self,
        service: &Service,
        slot: Slot,
        mounted: &MountedVolume<'_>,
        volume: &Volume,
        node: NodeId,
    ) -> Result<VolumeLocation, VolumeObstacle> {
        let volume_state = self.state.volumes();
        // Other services may have used the name for data of their own. They go on as before until somebody chooses.
        if volume
            .provisional_for
            .as_ref()
            .is_some_and(|name| *name != service.spec.name)
            && volume_state.is_contested(volume)
        {
            if mounted.pinning == Pinning::IfPinned {
                return Ok(VolumeLocation::Free);
            }
            if let Some(last_node) = self
                .last_used(service, slot, &volume.name)
                .filter(|last_node| *last_node != node)
            {
                return Ok(VolumeLocation::OwnCopy(last_node));
            }
        }
        let mut tasks = self.state.tasks_of_slot(service.id, slot);
        if let Some(obstacle) = tasks.find_map(|task| volumes::diverged(self.state, volume, task)) {
            return Err(obstacle);
        }
        if self.state.node(node).is_none() {
            let node = volume
                .node_hostname
                .clone()
                .unwrap_or_else(|| node.to_string());
            return Err(VolumeObstacle::NodeRemoved { node });
        }
        if volume_state.is_missing(volume) {
            return Err(VolumeObstacle::Missing {
                node: node_name(self.state, node),
            });
        }
        Ok(VolumeLocation::Bound(node))
    }
}

/// Returns whether the task may have got its node before its volumes counted as pinned. It is false for most tasks.
pub(super) fn may_lack_bindings(state: &State, service: &Service, task: &Task) -> bool {
    if !volumes::pins_volumes(&task.template, &service.spec) {
        return false;
    }
    volumes::pins_host_storage(&task.template, &service.spec)
        || task.created_at <= service.updated_at
        || task.fence.0 < state.volumes().confirmed.0
        || volumes::of_task(state, task).any(|mounted| state.volumes().get(&mounted.name).is_none())
}

pub(super) fn waiting(name: &str, obstacle: VolumeObstacle) -> WaitingOn {
    WaitingOn::Volume {
        name: name.to_owned(),
        obstacle: Box::new(obstacle),
    }
}

/// Returns the labels with which the mount creates its volume.
fn labels(service: &Service, mounted: &MountedVolume<'_>) -> BTreeMap<String, String> {
    let mut labels = match &mounted.mount.source {
        MountSource::Volume { options, .. } => options.labels.clone(),
        MountSource::Bind { path, .. } => {
            let source = service.spec.labels.get(&project::source_label(path));
            source
                .map(|source| (project::SOURCE_LABEL.to_owned(), source.clone()))
                .into_iter()
                .collect::<BTreeMap<_, _>>()
        }
        MountSource::Tmpfs { .. } => BTreeMap::new(),
    };
    if let Some(stack) = service.spec.labels.get(STACK_LABEL) {
        labels.insert(STACK_LABEL.to_owned(), stack.clone());
    }
    labels
}
