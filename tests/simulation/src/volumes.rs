//! Users of two volumes, and the disks of the nodes that hold them. The users update their services, drain nodes,
//! deploy again and reset the volumes. The disks know nothing of the replicated state but their assignments.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use clap::ValueEnum;
use muster_core::{
    command::{Command, Outcome, VolumeCommand},
    state::State,
};
use muster_manager::Handle;
use muster_types::{
    assignment::Assignment,
    id::{NodeId, ServiceId, TaskId, VolumeId},
    mount::{Mount, MountSource, VolumeOptions},
    node::{Availability, NodeSpec},
    service::ServiceSpec,
    volume::{Content, Marker, SCOPE_LABEL, SCOPE_NODE},
};

use crate::{
    chance::Chance,
    cluster::WORKERS,
    invariants::{
        Invariants,
        volumes::{Data, History},
    },
};

const NAMES: [&str; 2] = ["orders", "users"];

/// A defect that a run can be given, to show that the invariants find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Bug {
    /// The planner does not keep tasks with their volumes.
    Unpinned,
    /// A node mounts the data that it has, although the volume was reset.
    KeepsFormerData,
}

#[derive(Clone, Debug)]
pub struct Volumes {
    inner: Arc<Mutex<Inner>>,
    bug: Option<Bug>,
}

#[derive(Debug, Default)]
struct Inner {
    disks: BTreeMap<(NodeId, String), (Data, Option<Marker>)>,
    histories: BTreeMap<String, History>,
    /// Whether the node has accepted each task.
    started: BTreeMap<TaskId, bool>,
}

impl Volumes {
    #[must_use]
    pub fn new(bug: Option<Bug>) -> Self {
        Self {
            inner: Arc::default(),
            bug,
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends one request of a user through this manager.
    pub async fn act(&self, manager: &Handle, chance: &Chance) {
        let name = *chance.pick(&NAMES).expect("there are names");
        let Some(command) = manager
            .replica()
            .read(|state| self.command(state, name, chance))
        else {
            return;
        };
        let is_reset = matches!(command, Command::Volumes(_));
        if is_reset {
            self.inner()
                .histories
                .entry(name.to_owned())
                .or_default()
                .reset_requested();
        }
        if let Ok(Outcome::Done { version }) = manager.replica().propose(command).await
            && is_reset
        {
            self.inner()
                .histories
                .entry(name.to_owned())
                .or_default()
                .reset_acknowledged(version);
        }
    }

    fn command(&self, state: &State, name: &str, chance: &Chance) -> Option<Command> {
        let Some(service) = state.service_named(name) else {
            let id = ServiceId::from_bits(u128::from(chance.draw()));
            return Some(Command::CreateService {
                id,
                spec: Box::new(self.spec(name)),
            });
        };
        Some(match chance.below(10) {
            0..4 => {
                let mut spec = Box::new(service.spec.clone());
                spec.task.force_update += 1;
                Command::UpdateService {
                    id: service.id,
                    version: service.version,
                    spec,
                }
            }
            4..7 => {
                let node = state.node(*chance.pick(&WORKERS)?)?;
                let is_drained =
                    node.spec.availability == Availability::Active && chance.permille(500);
                let availability = if is_drained {
                    Availability::Drain
                } else {
                    Availability::Active
                };
                Command::UpdateNode {
                    id: node.id,
                    version: node.version,
                    spec: NodeSpec {
                        availability,
                        ..node.spec.clone()
                    },
                }
            }
            7..9 => Command::RemoveService { id: service.id },
            _ => {
                let id = VolumeId::from_bits(u128::from(chance.draw()));
                Command::Volumes(VolumeCommand::Replace {
                    id,
                    name: name.to_owned(),
                    node: None,
                    content: Content::Reset,
                })
            }
        })
    }

    fn spec(&self, name: &str) -> ServiceSpec {
        let mut options = VolumeOptions::default();
        if self.bug == Some(Bug::Unpinned) {
            options
                .labels
                .insert(SCOPE_LABEL.to_owned(), SCOPE_NODE.to_owned());
        }
        let mut spec = ServiceSpec::new(name, "database:1");
        let source = MountSource::Volume {
            name: name.to_owned(),
            options,
        };
        spec.task.container.mounts.push(Mount {
            source,
            target: "/data".to_owned(),
            read_only: false,
        });
        spec
    }

    /// Starts a task on its node's disk, once. Returns false if the node rejects it.
    pub fn start(&self, node: NodeId, assignment: &Assignment, invariants: &Invariants) -> bool {
        let name = &assignment.service_name;
        if !NAMES.contains(&name.as_str()) {
            return true;
        }
        let inner = &mut *self.inner();
        if let Some(is_accepted) = inner.started.get(&assignment.task_id) {
            return *is_accepted;
        }
        let (place, claim) = ((node, name.clone()), assignment.volumes.first());
        // The rules of the agent's `VolumeDirectory`. `None` rejects the task, and `Some(None)` starts it empty.
        let found = match (inner.disks.get(&place).copied(), claim) {
            (there, None) => Some(there.map(|(data, _)| data)),
            (None, Some(claim)) => (!claim.content.has_data()).then_some(None),
            (Some((data, Some(marker))), Some(claim))
                if marker.generation >= claim.marker.generation =>
            {
                (marker == claim.marker).then_some(Some(data))
            }
            (Some((data, _)), Some(claim)) => match claim.content {
                Content::Reset if self.bug != Some(Bug::KeepsFormerData) => Some(None),
                Content::New | Content::Reset | Content::Existing => Some(Some(data)),
                Content::Imported(_) | Content::Marked => None,
            },
        };
        inner.started.insert(assignment.task_id, found.is_some());
        let Some(found) = found else { return false };
        let history = inner.histories.entry(name.clone()).or_default();
        invariants.check(match found {
            Some(data) => history.starts_on(assignment, data),
            None => history.starts_empty(assignment),
        });
        let data = found.unwrap_or(Data {
            created_by: assignment.fence,
        });
        inner
            .disks
            .insert(place, (data, claim.map(|claim| claim.marker)));
        true
    }
}
