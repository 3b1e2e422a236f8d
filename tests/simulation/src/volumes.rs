//! Users of two volumes, and the disks of the nodes that hold them. The users update their services, drain nodes,
//! deploy again, and move, restore and reset the volumes. The disks know nothing of the replicated state but their
//! assignments and jobs.

mod jobs;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use clap::ValueEnum;
use muster_core::{
    command::{Command, OperationCommand, VolumeCommand},
    state::{CommandOutcome, State},
};
use muster_manager::Handle;
use muster_types::{
    assignment::Assignment,
    id::{NodeId, ServiceId, TaskId, UploadId, VolumeId},
    lock::MutexExt,
    mount::{Mount, MountSource, VolumeOptions},
    node::{Availability, NodeSpec},
    service::ServiceSpec,
    version::Fence,
    volume::{ExpectedContent, Marker, SCOPE_LABEL, SCOPE_NODE},
};

use crate::{
    chance::SeededRng,
    cluster::WORKERS,
    invariants::{
        Invariants,
        volumes::{VolumeData, VolumeHistory},
    },
};

const NAMES: [&str; 2] = ["orders", "users"];

/// A defect that a run can be given, to show that the invariants find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PlantedBug {
    /// The planner does not keep tasks with their volumes.
    Unpinned,
    /// A node mounts the data that it has, although the volume was reset.
    KeepsFormerData,
    /// A move leaves out the changes since its first copy.
    SkipsFinalCopy,
}

#[derive(Clone, Debug)]
pub struct Volumes {
    inner: Arc<Mutex<Inner>>,
    bug: Option<PlantedBug>,
}

#[derive(Debug, Default)]
struct Inner {
    disks: BTreeMap<(NodeId, String), (VolumeData, Option<Marker>)>,
    /// What moves and restores have written at their targets.
    uploads: BTreeMap<UploadId, jobs::StagedCopy>,
    /// The tasks that write, with their volumes.
    writers: BTreeMap<TaskId, ((NodeId, String), Fence)>,
    histories: BTreeMap<String, VolumeHistory>,
    /// Whether the node has accepted each task.
    started: BTreeMap<TaskId, bool>,
}

impl Volumes {
    #[must_use]
    pub fn new(bug: Option<PlantedBug>) -> Self {
        Self {
            inner: Arc::default(),
            bug,
        }
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.locked()
    }

    /// Sends one request of a user through this manager.
    pub async fn act(&self, manager: &Handle, chance: &SeededRng) {
        let name = *chance.pick(&NAMES).expect("there are names");
        let Some(command) = manager
            .replica()
            .read(|state| self.command(state, name, chance))
        else {
            return;
        };
        let is_reset = matches!(command, Command::Volumes(VolumeCommand::Replace { .. }));
        if is_reset {
            self.inner()
                .histories
                .entry(name.to_owned())
                .or_default()
                .reset_requested();
        }
        if let Ok(CommandOutcome::Done { version }) = manager.replica().propose(command).await
            && is_reset
        {
            self.inner()
                .histories
                .entry(name.to_owned())
                .or_default()
                .reset_acknowledged(version);
        }
    }

    fn command(&self, state: &State, name: &str, chance: &SeededRng) -> Option<Command> {
        let Some(service) = state.service_named(name) else {
            let id = ServiceId::from_bits(u128::from(chance.draw()));
            return Some(Command::CreateService {
                id,
                spec: Box::new(self.spec(name)),
            });
        };
        Some(match chance.below(16) {
            10.. => jobs::request(state, name, chance)?.into(),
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
                let spec = NodeSpec {
                    availability,
                    ..node.spec.clone()
                };
                OperationCommand::Drain {
                    id: node.id,
                    version: node.version,
                    spec,
                    keeps_volumes: chance.permille(300),
                }
                .into()
            }
            7..9 => Command::RemoveService { id: service.id },
            9 => {
                let id = VolumeId::from_bits(u128::from(chance.draw()));
                Command::Volumes(VolumeCommand::Replace {
                    id,
                    name: name.to_owned(),
                    node: None,
                    content: ExpectedContent::Reset,
                })
            }
        })
    }

    fn spec(&self, name: &str) -> ServiceSpec {
        let mut options = VolumeOptions::default();
        if self.bug == Some(PlantedBug::Unpinned) {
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

    /// A task writes for the last time when it stops.
    pub fn stop(&self, task: TaskId, invariants: &Invariants) {
        let inner = &mut *self.inner();
        inner.started.entry(task).or_insert(false);
        if let Some((place, created_by)) = inner.writers.remove(&task)
            && let Some((data, _)) = inner
                .disks
                .get_mut(&place)
                .filter(|(data, _)| data.created_by == created_by)
        {
            invariants.check(inner.histories.entry(place.1).or_default().write(data));
        }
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
        let place = (node, name.clone());
        let claim = assignment.volumes.first();
        let staged = claim.and_then(|claim| inner.staged(&place, claim));
        let history = inner.histories.entry(name.clone()).or_default();
        // The rules of the agent's `VolumeDirectory`. `None` rejects the task, and `Some(None)` starts it empty.
        let found = match (inner.disks.get(&place).copied(), claim) {
            (_, _) if staged.is_some() => staged.map(|staged| match staged {
                jobs::StagedCopy::Empty => None,
                jobs::StagedCopy::Restored => Some(history.starts_restored(assignment)),
                jobs::StagedCopy::Of(data) => Some(data),
            }),
            (there, None) => Some(there.map(|(data, _)| data)),
            (None, Some(claim)) => (!claim.content.has_data()).then_some(None),
            (Some((data, Some(marker))), Some(claim))
                if marker.generation >= claim.marker.generation =>
            {
                (marker == claim.marker).then_some(Some(data))
            }
            (Some((data, _)), Some(claim)) => match claim.content {
                ExpectedContent::Reset if self.bug != Some(PlantedBug::KeepsFormerData) => {
                    Some(None)
                }
                ExpectedContent::New | ExpectedContent::Reset | ExpectedContent::Existing => {
                    Some(Some(data))
                }
                ExpectedContent::Imported(_) | ExpectedContent::Marked => None,
            },
        };
        inner.started.insert(assignment.task_id, found.is_some());
        let Some(found) = found else { return false };
        invariants.check(match found {
            Some(data) => history.starts_on(assignment, data),
            None => history.starts_empty(assignment),
        });
        let data = found.unwrap_or(VolumeData {
            created_by: assignment.fence,
            writes: 0,
        });
        inner
            .writers
            .insert(assignment.task_id, (place.clone(), data.created_by));
        inner
            .disks
            .insert(place, (data, claim.map(|claim| claim.marker)));
        true
    }
}
