//! A cluster with the real `apply`, planner and driver of operations, and hosts with modelled disks. Data is a set of
//! numbered writes. The disks know nothing of the replicated state but what the leader sends to agents.

mod standby;

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use muster_core::{
    apply::apply,
    assign,
    cluster::{
        liveness::{ClusterView, Liveness},
        recovery,
        recovery::Survivor,
    },
    command::{Command, CommandEntry, Departure, OperationCommand, OtherTokens, VolumeCommand},
    plan::{DirtySet, IdSource, PlanInput, plan},
    state::{CommandOutcome, LogPosition, OperationFailure, OperationStep, State},
    volumes::{
        operations::{
            driver,
            driver::{JobReport, JobState},
            last_round, moves,
        },
        standbys::of_move,
        unreported,
    },
};
use muster_types::{
    assignment::{Assignment, TaskReport},
    cluster::ClusterSpec,
    host_storage::is_path,
    id::{NodeId, TaskId, UploadId},
    node::{NodeSpec, NodeState, Role},
    task::TaskStatus,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::Term,
    volume::{Claim, ExpectedContent, Marker, VolumeCopy},
};

use self::standby::StandbyHosts;
use super::Rules;
use crate::world::{World, node_id};

pub(super) const HOSTS: u32 = 3;
/// Time between two rounds of the leader, and their number after each step of the operator.
const ROUND: Duration = Duration::from_secs(5);
const ROUNDS: usize = 12;

pub(super) type Writes = BTreeSet<u32>;
/// A task with one of its volumes, and its node.
pub(super) type Container = ((TaskId, String), NodeId);

#[derive(Clone, Debug)]
pub(super) struct Disk {
    pub(super) writes: Writes,
    /// `None` for the files that stay at a path after the removal of their volume.
    pub(super) marker: Option<Marker>,
    is_superseded: bool,
    /// The host was up while the managers knew of a later generation.
    could_know: bool,
}

impl Disk {
    fn new(writes: Writes, marker: Option<Marker>) -> Self {
        Self {
            writes,
            marker,
            is_superseded: false,
            could_know: false,
        }
    }

    fn copy(&self) -> VolumeCopy {
        match self.marker {
            Some(marker) if self.is_superseded => VolumeCopy::Superseded(marker),
            Some(marker) => VolumeCopy::Marked(marker),
            None if self.writes.is_empty() => VolumeCopy::Empty,
            None => VolumeCopy::Found(Some(
                BuildHasherDefault::<DefaultHasher>::default().hash_one(&self.writes),
            )),
        }
    }
}

#[derive(Debug)]
pub(super) struct Ids(u128);

impl IdSource for Ids {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        TaskId::from_bits(self.0.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }
}

#[derive(Debug)]
pub(super) struct Site {
    pub(super) state: State,
    pub(super) now: Timestamp,
    pub(super) ids: Ids,
    /// The node that each host is, or was last.
    pub(super) hosts: BTreeMap<u32, NodeId>,
    /// The nodes that no other one reaches. Includes those that are only cut off, and all whose hosts have left.
    pub(super) off: BTreeSet<NodeId>,
    pub(super) disks: BTreeMap<(NodeId, String), Disk>,
    /// What moves and restores have written at their targets.
    pub(super) uploads: BTreeMap<(UploadId, String), Writes>,
    /// The writes to each volume that no command has given up.
    pub(super) owed: BTreeMap<String, Writes>,
    /// The node of each container, for each of its volumes.
    pub(super) containers: BTreeMap<(TaskId, String), NodeId>,
    pub(super) violation: Option<String>,
    pub(super) standby: StandbyHosts,
    written_at: BTreeMap<u32, Timestamp>,
    /// Nodes that have been off since a restore of the state.
    unheard: BTreeSet<NodeId>,
    /// Writes that a task has lacked without a violation.
    excused: Writes,
    liveness: Liveness,
    rules: Rules,
    names: [&'static str; 3],
    nodes_made: u32,
}

impl Site {
    pub(super) fn new(rules: Rules, names: [&'static str; 3]) -> Self {
        let world = World::new(ClusterSpec::default(), HOSTS);
        let mut site = Self {
            liveness: world.liveness().clone(),
            state: world.state,
            now: Timestamp::from_millis(1_700_000_000_000),
            ids: Ids(0),
            hosts: (1..=HOSTS).map(|host| (host, node_id(host))).collect(),
            off: BTreeSet::new(),
            disks: BTreeMap::new(),
            uploads: BTreeMap::new(),
            owed: BTreeMap::new(),
            containers: BTreeMap::new(),
            violation: None,
            standby: StandbyHosts::default(),
            written_at: BTreeMap::new(),
            unheard: BTreeSet::new(),
            excused: Writes::new(),
            rules,
            names,
            nodes_made: HOSTS,
        };
        site.commit(Command::Volumes(VolumeCommand::Confirm));
        site.settle();
        site
    }

    pub(super) fn view(&self) -> ClusterView<'_> {
        ClusterView {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
        }
    }

    pub(super) fn down(&self) -> BTreeSet<NodeId> {
        self.liveness.all_down().map(|(node, _)| node).collect()
    }

    pub(super) fn commit(&mut self, command: impl Into<Command>) -> bool {
        let position = LogPosition {
            index: self.state.applied().index + 1,
            ..self.state.applied()
        };
        self.now = self.now + Duration::from_millis(1);
        let entry = CommandEntry::new(self.now, None, command.into());
        !matches!(
            apply(&mut self.state, position, &entry).0,
            CommandOutcome::Rejected(_)
        )
    }

    pub(super) fn violate(&mut self, what: String) {
        self.violation.get_or_insert(what);
    }

    /// The managers notice it in the next round.
    pub(super) fn power_off(&mut self, node: NodeId) {
        self.off.insert(node);
        self.containers.retain(|_, own| *own != node);
    }

    pub(super) fn power_off_unreachable_hosts(&mut self) {
        self.containers.retain(|_, node| !self.off.contains(node));
    }

    /// Returns the containers that are not frozen.
    pub(super) fn running_containers(&self) -> Vec<Container> {
        let mut containers: Vec<Container> = self.containers.clone().into_iter().collect();
        containers.retain(|((_, name), node)| !self.is_frozen(*node, name));
        containers
    }

    /// Lets each of the containers take one write.
    pub(super) fn write(&mut self, containers: Vec<Container>) {
        for container in containers {
            let ((_, name), node) = &container;
            let Some(disk) = self.disks.get_mut(&(*node, name.clone())) else {
                continue;
            };
            let latest = self.written_at.keys().next_back();
            let write = latest.unwrap_or(&super::FOREIGN_WRITE) + 1;
            disk.writes.insert(write);
            self.written_at.insert(write, self.now);
            self.owed.entry(name.clone()).or_default().insert(write);
            self.check_single_primary(&container);
        }
    }

    /// Returns what `muster restore` on the first host makes of a saved state.
    pub(super) fn restored(&self, mut saved: State) -> State {
        let survivor = Survivor {
            id: node_id(1),
            address: "10.0.0.1:7377".to_owned(),
            certificate: None,
        };
        recovery::inherit(&mut saved);
        let term = Term(saved.applied().term.0 + 1);
        recovery::recovered(saved, &survivor, self.now, term)
            .expect("a cluster")
            .0
    }

    /// A host that has joined since cannot reach the restored cluster.
    pub(super) fn restore(&mut self, saved: State) {
        self.state = self.restored(saved);
        // The restore has revoked the join tokens.
        self.commit(Command::CreateToken {
            token: muster_fixtures::token(Role::Worker),
            others: OtherTokens::Voided,
        });
        for node in self.hosts.clone().into_values() {
            if self.state.node(node).is_none() {
                self.power_off(node);
            }
        }
        self.unheard = self.state.nodes().map(|node| node.id).collect();
        if matches!(
            self.rules,
            Rules::NoNodeIsAwaited | Rules::DisksKnowNoSuccessor
        ) {
            for node in self.unheard.clone() {
                self.commit(Command::Volumes(VolumeCommand::NoteReturn { node }));
            }
        }
    }

    /// The first host is the manager.
    pub(super) fn remove_node(&mut self, id: NodeId) {
        let departure = Departure::TakenOut;
        if id != node_id(1) && self.commit(Command::RemoveNode { id, departure }) {
            self.power_off(id);
        }
    }

    pub(super) fn start_hosts(&mut self) {
        for (host, former) in self.hosts.clone() {
            if self.state.node(former).is_some() {
                self.off.remove(&former);
                continue;
            }
            self.nodes_made += 1;
            let id = node_id(self.nodes_made);
            let address = format!("10.0.0.{}:7377", self.nodes_made);
            let description = self.state.nodes().find_map(|node| node.description.clone());
            assert!(self.commit(muster_fixtures::admission(
                &self.state,
                id,
                NodeSpec::default(),
                &address
            )));
            self.commit(Command::DescribeNode {
                id,
                description: Box::new(description.expect("described")),
                address,
            });
            self.hosts.insert(host, id);
            for name in self.names.map(str::to_owned) {
                let disk = self.disks.remove(&(former, name.clone()));
                self.disks.extend(disk.map(|disk| ((id, name), disk)));
            }
        }
    }

    pub(super) fn remove_volume(&mut self, node: NodeId, name: &str) {
        let place = (node, name.to_owned());
        let files = self.disks.remove(&place).filter(|_| is_path(name));
        self.disks
            .extend(files.map(|disk| (place, Disk::new(disk.writes, None))));
    }

    fn hosts_that_are_on(&self) -> Vec<NodeId> {
        let nodes = self.hosts.values().copied();
        nodes.filter(|node| !self.off.contains(node)).collect()
    }

    /// Returns the writes to the volume that hosts have which are on.
    pub(super) fn reachable(&self, name: &str) -> Writes {
        let disks = self
            .disks
            .iter()
            .filter(|((node, own), _)| own == name && !self.off.contains(node));
        disks.flat_map(|(_, disk)| disk.writes.clone()).collect()
    }

    pub(super) fn settle(&mut self) {
        for node in (1..=self.nodes_made).map(node_id) {
            if !self.off.contains(&node) {
                self.liveness.ready(node, self.now);
            } else if self.liveness.of(node) != NodeState::Down {
                self.liveness.down(node, self.now);
            }
        }
        for _ in 0..ROUNDS {
            self.now = self.now + ROUND;
            self.hosts_that_are_on()
                .into_iter()
                .for_each(|node| self.survey(node));
            if self.state.volumes().is_unconfirmed() {
                self.commit(Command::Volumes(VolumeCommand::Confirm));
            }
            self.run_standbys();
            self.run_operations();
            let input = PlanInput {
                state: &self.state,
                liveness: &self.liveness,
                now: self.now,
                dirty: &DirtySet::Everything,
            };
            for actions in plan(input, &mut self.ids).into_entries() {
                let term = self.state.applied().term;
                self.commit(Command::Execute { term, actions });
            }
            self.hosts_that_are_on()
                .into_iter()
                .for_each(|node| self.run_agent(node));
        }
        for ((node, name), disk) in &mut self.disks {
            disk.could_know |= !self.off.contains(node)
                && self.state.volumes().get(name).zip(disk.marker).is_some_and(
                    |(volume, marker)| {
                        volume.id == marker.id
                            && volume.generation > marker.generation
                            && !volume.is_unknown(marker.generation)
                    },
                );
        }
    }

    pub(super) fn survey(&mut self, node: NodeId) {
        self.unheard.remove(&node);
        let running = self.running_containers().into_iter();
        let here = running.filter(|(_, own)| *own == node);
        let names: Vec<_> = unreported::in_use(&self.state, here.map(|((task, _), _)| task))
            .into_iter()
            .collect();
        if !names.is_empty() {
            self.commit(Command::Volumes(VolumeCommand::Accept { names }));
        }
        let known = self.state.volumes().clone();
        for volume in known.unmarked_on(node) {
            self.claim(node, &volume.claim());
        }
        for (volume, marker) in known
            .to_supersede_on(node)
            .filter(|_| self.rules != Rules::DisksKnowNoSuccessor)
        {
            if let Some(disk) = self.disks.get_mut(&(node, volume.name.clone())) {
                disk.is_superseded |= disk.marker == Some(marker);
            }
        }
        let found = self.names.map(|name| {
            let copy = self.disks.get(&(node, name.to_owned())).map(Disk::copy);
            (name.to_owned(), copy)
        });
        let changes: Vec<_> = found
            .into_iter()
            .filter(|(name, copy)| known.copy(name, node) != *copy)
            .collect();
        if !changes.is_empty() || !known.is_surveyed(node) {
            self.commit(Command::Volumes(VolumeCommand::Report { node, changes }));
        }
        if known.unreported().contains(&node) {
            self.commit(Command::Volumes(VolumeCommand::NoteReturn { node }));
        }
    }

    /// The rules of the agent's `VolumeDirectory`.
    fn claim(&mut self, node: NodeId, claim: &Claim) -> bool {
        let place = (node, claim.name.clone());
        let found = self.disks.get(&place);
        if let Some(disk) = found.filter(|disk| {
            disk.marker.is_some_and(|own| {
                own.id == claim.marker.id && own.generation >= claim.marker.generation
            })
        }) {
            return disk.marker == Some(claim.marker) && !disk.is_superseded;
        }
        let present = found.map(|disk| disk.writes.clone());
        let writes = match claim.content {
            ExpectedContent::New => Some(present.unwrap_or_default()),
            ExpectedContent::Reset => Some(Writes::new()),
            ExpectedContent::Existing => present,
            ExpectedContent::Imported(upload) => self.uploads.remove(&(upload, claim.name.clone())),
            ExpectedContent::Marked => None,
        };
        let disk = writes.map(|writes| Disk::new(writes, Some(claim.marker)));
        disk.map(|disk| self.disks.insert(place, disk)).is_some()
    }

    fn run_operations(&mut self) {
        let view = ClusterView {
            state: &self.state,
            liveness: &self.liveness,
            now: self.now,
        };
        if let Some(spec) = moves::next_of_drains(view, &mut self.ids) {
            self.commit(OperationCommand::Begin(spec));
        }
        for row in self.state.operations().active.clone() {
            let mut report = JobReport {
                state: JobState::Done,
                ..JobReport::default()
            };
            if matches!(row.step, OperationStep::FinalCopy)
                && let Some(source) = row.source
            {
                for name in &row.spec.volumes {
                    let claim = self.state.volumes().get(name).map(|volume| volume.claim());
                    if claim.is_some_and(|claim| self.claim(source, &claim)) {
                        let writes = self.disks[&(source, name.clone())].writes.clone();
                        self.uploads.insert(
                            (UploadId::from_bits(row.spec.id.bits()), name.clone()),
                            writes,
                        );
                    } else {
                        report.failure = Some(OperationFailure::Changed);
                    }
                }
            }
            let (reader, writer) = match of_move(&self.state, &row) {
                Some(standby) => last_round::reports(self.view(), &row, standby, &report, &report),
                None => (report.clone(), report),
            };
            if let Some(command) = driver::next(self.view(), &row, &reader, &writer) {
                self.commit(command);
            }
        }
    }

    fn run_agent(&mut self, node: NodeId) {
        let assignments = assign::assignments(&self.state, node);
        self.containers.retain(|(task, _), own| {
            *own != node
                || assignments
                    .get(task)
                    .is_some_and(|one| one.desired == DesiredState::Running)
        });
        for (task_id, assignment) in assignments {
            let present = self
                .state
                .task(task_id)
                .expect("an assigned task has a row")
                .status
                .state;
            let next = match assignment.desired {
                _ if present.is_final() => present,
                DesiredState::Ready => TaskState::Ready,
                DesiredState::Running
                    if self.containers.keys().any(|(task, _)| *task == task_id) =>
                {
                    TaskState::Running
                }
                DesiredState::Running if present == TaskState::Running => TaskState::Failed,
                DesiredState::Running if assignment.awaits_volumes => present,
                DesiredState::Running if self.start(node, &assignment) => TaskState::Running,
                DesiredState::Running => TaskState::Rejected,
                _ => TaskState::Shutdown,
            };
            let status = TaskStatus {
                running_at: (next == TaskState::Running).then_some(self.now),
                removed: assignment.desired > DesiredState::Shutdown,
                ..TaskStatus::new(next, self.now, "")
            };
            if next != present || status.removed {
                let report = TaskReport {
                    task_id,
                    fence: assignment.fence,
                    status,
                };
                self.commit(Command::ReportTasks {
                    reports: vec![(node, report)],
                });
            }
        }
    }

    /// Returns false if the node rejects the task.
    fn start(&mut self, node: NodeId, assignment: &Assignment) -> bool {
        let claims = &assignment.volumes;
        if claims.len() < assignment.template.spec.container.mounts.len() {
            self.violate("a task starts on a volume that is not pinned".to_owned());
        }
        if !claims.iter().all(|claim| self.claim(node, claim)) {
            return false;
        }
        for Claim { name, .. } in claims {
            self.check_data(node, name);
            self.containers
                .insert((assignment.task_id, name.clone()), node);
        }
        true
    }

    /// A task may lack writes only if no node that is on or that a restored state lists has them, or beside a
    /// conflict that `status` shows.
    fn check_data(&mut self, node: NodeId, name: &String) {
        let known = self.state.volumes();
        let disk = &self.disks[&(node, name.clone())];
        let owed = &self.owed.get(name).cloned().unwrap_or_default() - &self.standby.given_up;
        let lacking = &owed - &disk.writes;
        let is_provisional = known.get(name).is_some_and(|volume| {
            (volume.provisional_for.is_some() || volume.unsearched.is_some())
                && known.is_contested(volume)
        });
        let is_with_unheard = self.disks.iter().any(|((holder, own), other)| {
            own == name
                && self.unheard.contains(holder)
                && self.state.node(*holder).is_some()
                && !(&lacking - &self.excused).is_disjoint(&other.writes)
        });
        if disk.writes.contains(&super::FOREIGN_WRITE) {
            self.violate(format!("a task starts on another cluster's data in {name}"));
        } else if !lacking.is_empty()
            && (disk.could_know
                || is_with_unheard
                || !is_provisional && !lacking.is_disjoint(&self.reachable(name)))
        {
            self.violate(format!(
                "a task starts on older data: {name} on {node} lacks the writes {lacking:?}"
            ));
        }
        self.excused.extend(lacking);
    }
}
