//! A [`World`] with the project `shop`, whose leader keeps standbys. The nodes commit a round in every tick.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::{
    command::{Command, OperationCommand, StackCommand, VolumeCommand},
    stacks::{self, DeploymentDriver, StackPlan, release::DeployRequest},
    state::CommandOutcome,
    volumes::{
        operations::{
            driver::{self, JobReport, JobState},
            last_round, moves, standby_orders, standbys,
        },
        standbys::of_move,
    },
};
use muster_types::{
    cluster::ClusterSpec,
    id::{NodeId, StandbyId, UploadId},
    node::{Availability, NodeSpec},
    stack::{ReleaseService, RevisionStatus},
    standby::{
        CopyReport, LABEL, SenderReport, Standby, StandbyFailure, StandbyReport, StandbyStep,
    },
    task::Task,
    task_state::TaskState,
    time::Timestamp,
    volume::{ExpectedContent, Volume, VolumeCopy},
};

use crate::{
    operations::{OperationIds, view},
    stacks::harness,
    world::{START, World},
};

const TICK: Duration = Duration::from_millis(500);

/// What the node of a standby knows.
#[derive(Debug)]
struct StoredCopy {
    moment: Option<Timestamp>,
    granted_at: Timestamp,
}

pub(super) struct Cluster {
    pub(super) world: World,
    /// Nodes that no other node reaches. One that only the managers have lost is not among them.
    pub(super) isolated: BTreeSet<NodeId>,
    /// Nodes that report the lack of a path that the tasks mount.
    pub(super) unprepared: BTreeSet<NodeId>,
    pub(super) do_rounds_fail: bool,
    pub(super) do_seals_hang: bool,
    pub(super) does_last_round_fail: bool,
    /// The latest upload that each volume's node has put in place.
    pub(super) imports: BTreeMap<String, UploadId>,
    copies: BTreeMap<StandbyId, StoredCopy>,
    driver: DeploymentDriver,
    pub(super) ids: OperationIds,
}

/// Knows the words of [`harness::service`], and standby labels without their prefix, such as `+.after=15s`.
pub(super) fn service(line: &str) -> ReleaseService {
    let (labels, words): (Vec<&str>, Vec<&str>) = line
        .split_whitespace()
        .partition(|word| word.starts_with('+'));
    let mut service = harness::service(&words.join(" "));
    service.spec.task.has_compose_semantics = true;
    for label in labels {
        let (key, value) = label[1..].split_once('=').expect("a label");
        let name = format!("{LABEL}{key}");
        service.spec.labels.insert(name, value.to_owned());
    }
    service
}

impl Cluster {
    pub(super) fn new(nodes: u32) -> Self {
        let mut world = World::new(ClusterSpec::default(), nodes);
        world.commit(Command::Volumes(VolumeCommand::Confirm));
        Self {
            world,
            isolated: BTreeSet::new(),
            unprepared: BTreeSet::new(),
            do_rounds_fail: false,
            do_seals_hang: false,
            does_last_round_fail: false,
            imports: BTreeMap::new(),
            copies: BTreeMap::new(),
            driver: DeploymentDriver::default(),
            ids: OperationIds(1_000),
        }
    }

    /// Plans a deployment in which every service has the words `common`.
    pub(super) fn plan(&mut self, lines: &[&str], common: &str) -> StackPlan {
        let services = lines
            .iter()
            .map(|line| service(&format!("{line} {common}")));
        let request = DeployRequest {
            stack: "shop".to_owned(),
            services: services.collect(),
            ..DeployRequest::default()
        };
        stacks::plan_deploy(view(&self.world), &request, &mut self.ids).expect("a plan")
    }

    pub(super) fn up(&mut self, lines: &[&str], common: &str) {
        let begin = self.plan(lines, common).begin.expect("a change");
        self.commit(Command::Stack(StackCommand::Begin(Box::new(begin))));
        self.run(40);
        let stack = self.world.state.stack("shop").expect("the stack");
        let status = stack.latest().expect("a revision").status;
        assert_eq!(status, RevisionStatus::Deployed);
    }

    pub(super) fn commit(&mut self, command: Command) {
        let outcome = self.world.commit(command);
        assert!(
            matches!(outcome, CommandOutcome::Done { .. }),
            "{outcome:?}"
        );
    }

    pub(super) fn set_max_loss(&mut self, max_loss: Option<Duration>) {
        let cluster = self.world.state.cluster().expect("a cluster");
        let spec = ClusterSpec {
            standby_max_loss: max_loss,
            ..cluster.spec.clone()
        };
        self.commit(Command::UpdateCluster {
            version: cluster.version,
            spec: Box::new(spec),
        });
    }

    pub(super) fn drain(&mut self, id: NodeId, keeps_volumes: bool) {
        let node = self.world.state.node(id).expect("a node");
        let drain = OperationCommand::Drain {
            id,
            version: node.version,
            spec: NodeSpec {
                availability: Availability::Drain,
                ..node.spec.clone()
            },
            keeps_volumes,
        };
        self.commit(drain.into());
    }

    pub(super) fn cut_cable(&mut self, node: NodeId) {
        self.isolated.insert(node);
        self.world.cut(node);
    }

    pub(super) fn cut_power(&mut self, node: NodeId) {
        self.cut_cable(node);
        self.world.agents.reboot(node, self.world.now);
    }

    pub(super) fn reconnect(&mut self, node: NodeId) {
        self.isolated.remove(&node);
        self.world.reconnect(node);
    }

    pub(super) fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 2 {
            self.tick();
        }
        self.world.check();
    }

    pub(super) fn tick(&mut self) {
        self.report_markers();
        self.report_copies();
        let cluster = view(&self.world);
        let mut commands = Vec::new();
        for operation in &cluster.state.operations().active {
            let done = JobReport {
                state: JobState::Done,
                ..JobReport::default()
            };
            let (reader, writer) = match of_move(cluster.state, operation) {
                Some(standby) => last_round::reports(cluster, operation, standby, &done, &done),
                None => (done.clone(), done),
            };
            let step = driver::next(cluster, operation, &reader, &writer);
            commands.extend(step.map(Command::from));
        }
        let drain = moves::next_of_drains(cluster, &mut self.ids);
        commands.extend(drain.map(|spec| Command::from(OperationCommand::Begin(spec))));
        commands.extend(standbys::next(cluster, &mut self.ids));
        let elapsed = self.world.now.since(START);
        let of_stacks = self.driver.advance(cluster, elapsed, &mut self.ids);
        commands.extend(of_stacks.into_iter().map(Command::Stack));
        for command in commands {
            self.world.commit(command);
        }
        self.world.run_until(self.world.now + TICK);
    }

    /// Lets the nodes write the markers of their volumes.
    fn report_markers(&mut self) {
        let volumes: Vec<Volume> = self.world.state.volumes().pinned().cloned().collect();
        for volume in volumes {
            let node = volume.node.filter(|node| !self.world.is_silent(*node));
            let Some(node) = node else {
                continue;
            };
            if let ExpectedContent::Imported(upload) = volume.content {
                self.imports.insert(volume.name.clone(), upload);
            }
            if volume.content.has_data() && volume.content != ExpectedContent::Marked {
                let copy = VolumeCopy::Marked(volume.marker());
                let changes = vec![(volume.name, Some(copy))];
                self.commit(Command::Volumes(VolumeCommand::Report { node, changes }));
            }
        }
    }

    fn report_copies(&mut self) {
        let now = self.world.now;
        let mut reports: BTreeMap<NodeId, StandbyReport> = BTreeMap::new();
        for row in self.world.state.standbys().iter() {
            let copy = self.copies.entry(row.id).or_insert(StoredCopy {
                moment: None,
                granted_at: now,
            });
            let is_connected =
                !self.isolated.contains(&row.primary) && !self.isolated.contains(&row.node);
            if is_connected && row.promotion.is_none() {
                copy.granted_at = now;
                if !self.do_rounds_fail {
                    copy.moment = Some(now);
                }
            }
            let orders = standby_orders::of_node(&self.world.state, row.node).unwrap_or_default();
            let order = orders.receives.iter().find(|order| order.id == row.id);
            let mut report = CopyReport {
                age: copy.moment.map(|moment| now.since(moment)),
                silence: now.since(copy.granted_at),
                is_ready: true,
                ..CopyReport::default()
            };
            if self.unprepared.contains(&row.node) {
                report.is_ready = false;
                report.failure = Some(StandbyFailure::Other("a path is missing".to_owned()));
            }
            match order.map(|order| order.step) {
                Some(StandbyStep::Seal(version)) if !self.do_seals_hang => {
                    report.sealed = Some(version);
                }
                Some(StandbyStep::LastRound(_)) if self.does_last_round_fail => {
                    report.failure = Some(StandbyFailure::DiskFull);
                }
                Some(StandbyStep::LastRound(version)) => {
                    let mut tasks = self.world.state.tasks_of_node(row.primary);
                    let writes = |task: &Task| !task.template.spec.container.mounts.is_empty();
                    assert!(!tasks.any(|task| writes(task) && task.holds_resources()));
                    report.last_round = Some(version);
                }
                Some(StandbyStep::Seal(_) | StandbyStep::Rounds) | None => {}
            }
            let sender = SenderReport {
                is_caught_up: is_connected,
                last_round: report.last_round,
                ..SenderReport::default()
            };
            let of_primary = reports.entry(row.primary).or_default();
            of_primary.sends.insert(row.id, sender);
            let of_node = reports.entry(row.node).or_default();
            of_node.copies.insert(row.id, report);
        }
        for (node, report) in reports {
            if !self.world.is_silent(node) {
                self.world.report_standbys(node, report);
            }
        }
    }

    pub(super) fn standby(&self) -> Standby {
        let row = self.world.state.standbys().of_volume("data");
        row.expect("a standby").clone()
    }

    pub(super) fn volume(&self, name: &str) -> &Volume {
        self.world.state.volumes().get(name).expect("the volume")
    }

    /// Returns the task of the service that should run and does.
    pub(super) fn task(&self, name: &str) -> Option<&Task> {
        let service = self.world.state.service_named(name).expect("the service");
        let mut tasks = self.world.state.tasks_of_service(service.id);
        tasks.find(|task| {
            task.is_active()
                && task.status.state == TaskState::Running
                && task.node_id.is_some_and(|node| !self.world.is_down(node))
        })
    }

    /// Asserts that the volumes and the tasks of the project are on this node.
    pub(super) fn assert_home(&self, node: NodeId) {
        for name in ["data", "uploads"] {
            assert_eq!(self.volume(name).node, Some(node), "{name}");
        }
        for name in ["db", "files", "web"] {
            let task = self.task(name);
            assert_eq!(task.and_then(|task| task.node_id), Some(node), "{name}");
        }
    }
}
