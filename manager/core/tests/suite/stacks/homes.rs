//! The home of a project: its first choice, the loss of its node, moves and drains.

use std::{collections::BTreeSet, time::Duration};

use muster_core::{
    command::{Command, OperationCommand, StackCommand, VolumeCommand},
    stacks::{self, DeploymentDriver, StackPlan, release::DeployRequest},
    state::{CommandOutcome, OperationFailure},
    volumes::{
        homes::Application,
        operations::{
            driver::{self, JobReport, JobState},
            lost_homes, moves, stack_moves,
        },
    },
};
use muster_types::{
    cluster::ClusterSpec,
    home::{MoveStep, SPREAD_LABEL},
    id::NodeId,
    mount::{Mount, MountSource, VolumeOptions},
    node::{Availability, NodeSpec, NodeState},
    service::{STACK_LABEL, ServiceSpec},
    stack::{ReleaseService, RevisionStatus, Stack},
    task::{Slot, Task},
    task_state::TaskState,
};

use super::harness;
use crate::{
    operations::{OperationIds, view},
    stopped::edit,
    world::{START, World, node_id},
};

const TICK: Duration = Duration::from_millis(250);
/// Long enough for any deployment, move or failover of these tests.
const SETTLE_TICKS: usize = 240;

const SHOP: &[&str] = &[
    "db pinned=data",
    "files pinned=uploads",
    "cache",
    "web after=db",
];

/// Three nodes with 8 GiB each, and a leader that carries out deployments and operations.
struct Cluster {
    world: World,
    driver: DeploymentDriver,
    ids: OperationIds,
    /// Whether the stacks come from `muster up`.
    has_projects: bool,
    do_copies_fail: bool,
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::new(ClusterSpec::default(), 3);
        world.commit(Command::Volumes(VolumeCommand::Confirm));
        let job = world.agents.images.entry("job".to_owned()).or_default();
        job.exit = Some((Duration::from_millis(600), 0));
        Self {
            world,
            driver: DeploymentDriver::default(),
            ids: OperationIds(1_000),
            has_projects: true,
            do_copies_fail: false,
        }
    }

    fn with_shop() -> Self {
        let mut cluster = Self::new();
        cluster.up("shop", SHOP);
        assert_eq!(cluster.nodes_of(&["db", "files", "cache", "web"]), [1]);
        cluster
    }

    /// Knows the words of [`harness::service`], and `+spread` and `+tmpfs`.
    fn service(&self, stack: &str, line: &str) -> ReleaseService {
        let common = line.replace("+spread", "").replace("+tmpfs", "");
        let mut service = harness::service(&common);
        let spec = &mut service.spec;
        spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
        spec.task.has_compose_semantics = self.has_projects && !spec.mode.is_job();
        if line.contains("+spread") {
            spec.labels
                .insert(SPREAD_LABEL.to_owned(), "true".to_owned());
        }
        if line.contains("+tmpfs") {
            let driver_options = ["type", "device"].map(|key| (key.to_owned(), "tmpfs".to_owned()));
            spec.task.container.mounts.push(Mount {
                source: MountSource::Volume {
                    name: "run".to_owned(),
                    options: VolumeOptions {
                        driver_options: driver_options.into(),
                        ..VolumeOptions::default()
                    },
                },
                target: "/run".to_owned(),
                read_only: true,
            });
        }
        service
    }

    fn plan(&mut self, stack: &str, lines: &[&str]) -> StackPlan {
        let request = DeployRequest {
            stack: stack.to_owned(),
            services: lines.iter().map(|line| self.service(stack, line)).collect(),
            ..DeployRequest::default()
        };
        stacks::plan_deploy(view(&self.world), &request, &mut self.ids).expect("a plan")
    }

    /// Begins a deployment, and returns the notes of its plan.
    fn begin(&mut self, stack: &str, lines: &[&str]) -> String {
        let plan = self.plan(stack, lines);
        if let Some(begin) = plan.begin {
            self.commit(Command::Stack(StackCommand::Begin(Box::new(begin))));
        }
        let notes: Vec<_> = plan.notes.iter().map(ToString::to_string).collect();
        notes.join("\n")
    }

    fn up(&mut self, stack: &str, lines: &[&str]) -> String {
        let notes = self.begin(stack, lines);
        self.settle();
        let latest = self.stack(stack).latest().expect("a revision");
        assert_eq!(latest.status, RevisionStatus::Deployed);
        notes
    }

    fn move_shop(&mut self, to: u32) -> Result<(), String> {
        let command = stack_moves::begin(view(&self.world), self.stack("shop"), node_id(to))
            .map_err(|error| error.to_string())?;
        self.commit(Command::Stack(command));
        Ok(())
    }

    fn drain_first_node(&mut self) {
        let node = self.world.state.node(node_id(1)).expect("a node");
        let drain = OperationCommand::Drain {
            id: node.id,
            version: node.version,
            spec: NodeSpec {
                availability: Availability::Drain,
                ..node.spec.clone()
            },
            keeps_volumes: false,
        };
        self.commit(drain.into());
    }

    fn commit(&mut self, command: Command) {
        let outcome = self.world.commit(command);
        assert!(
            matches!(outcome, CommandOutcome::Done { .. }),
            "{outcome:?}"
        );
    }

    fn tick(&mut self) {
        let cluster = view(&self.world);
        let report = JobReport {
            state: JobState::Done,
            failure: self
                .do_copies_fail
                .then(|| OperationFailure::Job("the disk is full".to_owned())),
            ..JobReport::default()
        };
        let operations = cluster.state.operations().active.iter();
        let mut commands: Vec<Command> = operations
            .filter_map(|row| driver::next(cluster, row, &report, &report))
            .chain(moves::next_of_drains(cluster, &mut self.ids).map(OperationCommand::Begin))
            .map(Command::from)
            .collect();
        let elapsed = self.world.now.since(START);
        let of_stacks = self.driver.advance(cluster, elapsed, &mut self.ids);
        commands.extend(of_stacks.into_iter().map(Command::Stack));
        for command in commands {
            self.world.commit(command);
        }
        self.world.run_until(self.world.now + TICK);
    }

    fn settle(&mut self) {
        for _ in 0..SETTLE_TICKS {
            self.tick();
        }
        self.world.check();
    }

    fn stack(&self, name: &str) -> &Stack {
        self.world.state.stack(name).expect("the stack")
    }

    fn move_step(&self) -> &MoveStep {
        let latest_move = self.stack("shop").latest_move.as_ref();
        &latest_move.expect("a move").step
    }

    /// Returns the numbers of the nodes on which these services run or have completed. Each must have such a task.
    fn nodes_of(&self, services: &[&str]) -> Vec<u128> {
        let state = &self.world.state;
        let mut nodes = BTreeSet::new();
        for name in services {
            let service = state.service_named(name).expect("the service");
            let own: Vec<u128> = state
                .tasks_of_service(service.id)
                .filter(|task| {
                    task.is_active() && task.status.state == TaskState::Running
                        || task.status.state == TaskState::Complete
                })
                .filter_map(|task| task.node_id.map(NodeId::bits))
                .collect();
            assert!(!own.is_empty(), "{name} does not run");
            nodes.extend(own);
        }
        nodes.into_iter().collect()
    }

    fn volume_nodes(&self) -> Vec<u128> {
        let volumes = self.world.state.volumes().pinned();
        let nodes: BTreeSet<_> = volumes
            .filter_map(|volume| volume.node.map(NodeId::bits))
            .collect();
        nodes.into_iter().collect()
    }
}

#[test]
fn only_what_the_file_asks_for_leaves_the_home() {
    let mut cluster = Cluster::new();
    let notes = cluster.up(
        "shop",
        &[
            "migrate image=job job=1 restart=none",
            "db pinned=data after=migrate",
            "php replicas=3 +tmpfs",
            "proxy",
            "web replicas=3",
            "edge avoid=n1",
            "worker after=db +spread",
        ],
    );
    let home = cluster.nodes_of(&["migrate", "db", "php", "proxy", "edge"]);
    assert_eq!(home, [2], "the first node that takes all services");
    assert!(notes.contains("home is node n2"), "{notes}");
    assert_eq!(cluster.nodes_of(&["web"]), [1, 2, 3]);
    assert_ne!(cluster.nodes_of(&["worker"]), home);
    let rebalance = cluster.world.rebalance(100);
    assert!(
        rebalance.moves.iter().all(|one| one.from != node_id(2)),
        "{rebalance:?}"
    );
}

#[test]
fn scaling_down_keeps_the_replica_at_the_home() {
    let mut cluster = Cluster::new();
    cluster.up("shop", &["db pinned=data", "web replicas=4"]);
    cluster.up("shop", &["db pinned=data", "web replicas=1"]);
    assert_eq!(cluster.nodes_of(&["db", "web"]), [1]);
    let state = &cluster.world.state;
    let web = state.service_named("web").expect("the service");
    let mut first_slot = state.tasks_of_slot(web.id, Slot::Number(1));
    assert!(first_slot.any(Task::is_active));
}

#[test]
fn projects_that_are_deployed_at_once_get_different_homes() {
    let mut cluster = Cluster::new();
    let names = ["a", "b", "c"];
    for name in names {
        let db = format!("{name}-db pinned={name}");
        let web = format!("{name}-web after={name}-db");
        cluster.begin(name, &[&db, &web]);
    }
    cluster.settle();
    let mut homes: Vec<_> = names
        .iter()
        .flat_map(|name| cluster.nodes_of(&[&format!("{name}-db"), &format!("{name}-web")]))
        .collect();
    homes.sort_unstable();
    assert_eq!(homes, [1, 2, 3]);
}

#[test]
fn the_first_home_suits_the_volumes_that_start_last() {
    let mut cluster = Cluster::new();
    cluster.up(
        "shop",
        &["web", "db pinned=data avoid=n1 avoid=n2 after=web"],
    );
    assert_eq!(cluster.nodes_of(&["web", "db"]), [3]);
}

#[test]
fn services_without_volumes_overflow_and_leave_room_for_the_others() {
    let mut cluster = Cluster::new();
    let file = [
        "cache reserve-gib=1",
        "web reserve-gib=4 after=cache",
        "db pinned=data reserve-gib=4 after=web",
    ];
    let notes = cluster.up("shop", &file);
    assert_eq!(cluster.nodes_of(&["cache", "db"]), [1]);
    assert_ne!(cluster.nodes_of(&["web"]), [1]);
    assert!(notes.contains("other nodes run web.1"), "{notes}");
    assert!(cluster.plan("shop", &file).begin.is_none());
}

#[test]
fn an_update_without_room_for_two_tasks_stays_at_the_home() {
    let mut cluster = Cluster::new();
    cluster.up("shop", &["db pinned=data", "web reserve-gib=5"]);
    let smaller = cluster.plan("shop", &["db pinned=data", "web reserve-gib=1"]);
    assert!(smaller.stopped_first.is_empty());
    let update = ["db pinned=data", "web reserve-gib=5 image=v2"];
    assert!(cluster.plan("shop", &update).stopped_first.contains("web"));
    cluster.up("shop", &update);
    assert_eq!(cluster.nodes_of(&["db", "web"]), [1]);
    assert_eq!(cluster.stack("shop").latest_move, None);
}

#[test]
fn services_without_data_outlive_the_home_together_and_rejoin_it_at_the_next_up() {
    let mut cluster = Cluster::with_shop();
    cluster.world.set_liveness(node_id(1), NodeState::Down);
    cluster.settle();
    let refuge = cluster.nodes_of(&["cache", "web"]);
    assert_eq!(refuge, [2]);
    cluster.world.reconnect(node_id(1));
    cluster.settle();
    assert_eq!(cluster.nodes_of(&["cache", "web"]), refuge);

    let notes = cluster.up("shop", SHOP);
    assert!(notes.contains("node n1: cache.1 and web.1"), "{notes}");
    assert_eq!(cluster.nodes_of(&["db", "files", "cache", "web"]), [1]);
    assert!(cluster.plan("shop", SHOP).begin.is_none());
}

#[test]
fn the_volumes_of_a_lost_home_are_restored_where_its_other_tasks_run() {
    let mut cluster = Cluster::with_shop();
    cluster.world.set_liveness(node_id(1), NodeState::Down);
    cluster.settle();
    assert_eq!(cluster.nodes_of(&["cache", "web"]), [2]);
    let volumes = cluster.world.state.volumes().pinned();
    let targets: Vec<_> = volumes
        .map(|volume| lost_homes::successor(view(&cluster.world), &volume.name))
        .collect();
    assert_eq!(targets, [Some(node_id(2)); 2]);
}

#[test]
fn any_leader_continues_the_move_of_a_project() {
    for ticks in 0..12 {
        let mut cluster = Cluster::with_shop();
        cluster.move_shop(3).expect("a move");
        for _ in 0..ticks {
            cluster.tick();
        }
        cluster.world.new_leader();
        cluster.driver = DeploymentDriver::default();
        cluster.settle();
        assert_eq!(*cluster.move_step(), MoveStep::Done, "after {ticks}");
        assert_eq!(cluster.nodes_of(&["db", "files", "cache", "web"]), [3]);
        assert_eq!(cluster.volume_nodes(), [3]);
    }
}

#[test]
fn a_move_that_cannot_take_the_data_along_leaves_the_project_whole() {
    let mut cluster = Cluster::new();
    cluster.up("shop", &["db pinned=data avoid=n2", "web"]);
    let error = cluster.move_shop(2).expect_err("a rejection");
    assert!(error.contains("volume data cannot go there"), "{error}");

    cluster.do_copies_fail = true;
    cluster.move_shop(3).expect("a move");
    cluster.settle();
    assert!(matches!(cluster.move_step(), MoveStep::Failed(why) if why.contains("disk is full")));
    assert_eq!(cluster.nodes_of(&["db", "web"]), [1]);
}

#[test]
fn a_drain_moves_a_project_to_one_node() {
    let mut cluster = Cluster::with_shop();
    cluster.drain_first_node();
    cluster.settle();
    assert_eq!(cluster.nodes_of(&["db", "files", "cache", "web"]), [2]);
    assert_eq!(cluster.volume_nodes(), [2]);
    assert_eq!(cluster.world.state.operations().finished.len(), 1);
}

#[test]
fn a_project_that_an_earlier_version_has_scattered_moves_only_on_request() {
    let mut cluster = Cluster::new();
    for line in SHOP {
        let spec = Box::new(cluster.service("shop", line).spec);
        let id = cluster.world.next_service_id();
        cluster.commit(Command::CreateService { id, spec });
    }
    cluster.settle();
    let tasks_before = cluster.world.state.tasks().count();
    cluster.up("shop", SHOP);
    assert_eq!(cluster.world.state.tasks().count(), tasks_before);
    assert_eq!(cluster.volume_nodes().len(), 2);
    let application = Application::of(&cluster.world.state, cluster.stack("shop"));
    assert!(!stack_moves::apart_from(view(&cluster.world), &application, node_id(3)).is_empty());

    cluster.move_shop(3).expect("a move");
    cluster.settle();
    assert_eq!(cluster.nodes_of(&["db", "files", "cache", "web"]), [3]);
}

#[test]
fn stack_deploy_keeps_only_the_volumes_of_single_replicas_together() {
    let mut cluster = Cluster::new();
    cluster.has_projects = false;
    cluster.up(
        "shop",
        &[
            "db pinned=data",
            "files pinned=uploads after=db",
            "web after=files",
            "members pinned=member-# replicas=3 after=web",
        ],
    );
    assert_eq!(cluster.nodes_of(&["db", "files"]), [1]);
    assert_ne!(cluster.nodes_of(&["web"]), [1]);
    assert_eq!(cluster.nodes_of(&["members"]), [1, 2, 3]);
}

#[test]
fn services_without_volumes_make_room_when_those_with_volumes_need_more() {
    for file in [
        &["db pinned=data reserve-gib=5", "web reserve-gib=4"][..],
        &[
            "db pinned=data reserve-gib=2",
            "files pinned=uploads reserve-gib=4",
            "web reserve-gib=4",
        ],
    ] {
        let mut cluster = Cluster::new();
        cluster.up(
            "shop",
            &["db pinned=data reserve-gib=2", "web reserve-gib=4"],
        );
        assert_eq!(cluster.nodes_of(&["db", "web"]), [1]);
        let notes = cluster.up("shop", file);
        assert!(
            notes.contains("other nodes run web.1") && !notes.contains("rejoin"),
            "{notes}"
        );
        assert_eq!(cluster.volume_nodes(), [1]);
        assert_ne!(cluster.nodes_of(&["web"]), [1]);
        assert!(cluster.plan("shop", file).begin.is_none());
    }
}

#[test]
fn a_deployment_reports_that_its_tasks_have_not_rejoined() {
    let mut cluster = Cluster::with_shop();
    cluster.world.set_liveness(node_id(1), NodeState::Down);
    cluster.settle();
    cluster.world.reconnect(node_id(1));
    cluster.settle();
    cluster.begin("shop", SHOP);
    cluster.tick();
    cluster.world.set_liveness(node_id(1), NodeState::Down);
    cluster.settle();
    let failure = stack_moves::rejoin_failure(&cluster.world.state, cluster.stack("shop"));
    assert!(
        failure.is_some_and(|reason| reason.contains("node n1")),
        "{failure:?}"
    );

    cluster.world.reconnect(node_id(1));
    cluster.settle();
    cluster.up("shop", SHOP);
    let failure = stack_moves::rejoin_failure(&cluster.world.state, cluster.stack("shop"));
    assert_eq!(failure, None);
}

#[test]
fn a_drain_leaves_a_project_whole_if_no_node_takes_all_its_volumes() {
    let mut cluster = Cluster::new();
    cluster.up(
        "shop",
        &[
            "db pinned=data avoid=n2",
            "files pinned=uploads avoid=n3",
            "web",
        ],
    );
    cluster.drain_first_node();
    cluster.settle();
    assert_eq!(cluster.nodes_of(&["db", "files", "web"]), [1]);
    let reasons = moves::stuck(view(&cluster.world), node_id(1)).join("\n");
    assert!(
        reasons.contains("volumes of a project together"),
        "{reasons}"
    );
}

#[test]
fn a_move_is_rejected_if_a_host_port_would_keep_a_service_behind() {
    let mut cluster = Cluster::new();
    cluster.up("shop", &["db pinned=data", "proxy host-port=80"]);
    cluster.up("blog", &["front host-port=80"]);
    assert_eq!(cluster.nodes_of(&["front"]), [2]);
    let error = cluster.move_shop(2).expect_err("a rejection");
    assert!(error.contains("service proxy would stay behind"), "{error}");
    cluster.move_shop(3).expect("a move");
}

#[test]
fn stopped_services_start_where_their_project_has_moved() {
    for line in ["app pinned=data", "app"] {
        let mut cluster = Cluster::new();
        cluster.up("shop", &[line]);
        edit(&mut cluster.world, "app", ServiceSpec::stop);
        cluster.settle();
        cluster.move_shop(3).expect("a move");
        cluster.settle();
        assert_eq!(*cluster.move_step(), MoveStep::Done);
        edit(&mut cluster.world, "app", ServiceSpec::start);
        cluster.settle();
        assert_eq!(cluster.nodes_of(&["app"]), [3], "{line}");
    }
}

#[test]
fn a_project_without_data_starts_again_at_its_home() {
    let mut cluster = Cluster::new();
    cluster.up("shop", &["proxy host-port=80"]);
    edit(&mut cluster.world, "proxy", ServiceSpec::stop);
    cluster.settle();
    cluster.up("blog", &["front"]);
    assert_eq!(cluster.nodes_of(&["front"]), [1]);
    cluster.up("shop", &["proxy host-port=80"]);
    cluster.up("shop", &["proxy host-port=80 image=v2"]);
    assert_eq!(cluster.nodes_of(&["proxy"]), [1]);
}
