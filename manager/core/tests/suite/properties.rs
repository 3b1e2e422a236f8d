//! Properties of random histories: services, updates, crashes, lost and drained nodes, new leaders
//! and time.
//!
//! `World` itself checks every entry and every plan:
//! - Task states only move forward, and no task is forgotten early.
//! - Every change is reported as touched.
//! - Planning comes to rest immediately.
//! - A plan of the dirty services equals a plan of everything.
//! - Every service is woken when a time that matters to it has come.
//! - A stored state can be read back.
//!
//! [`crate::promises`] checks properties that span a whole history.
//!
//! Planted bugs for the dirty services: the end of an outage that marks no service, and waiting
//! tasks that no change of a node marks. Planted bugs for the wake-up times: none at all, and none
//! for the end of an outage's settling time.
//!
//! `MUSTER_CASES=2000 cargo test -p muster-core` runs more histories. Each failure prints the
//! history that led to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use muster_core::{
    command::{Command, Departure, RolloutControl},
    state::State,
};
use muster_types::{
    cluster::ClusterSpec,
    isolation::OnIsolation,
    node::{Availability, EngineHealth, NodeState},
    service::{Mode, Service},
    task::{Slot, Task},
    task_state::{DesiredState, TaskState},
};
use proptest::prelude::*;

use crate::{
    agents::ImageBehavior,
    promises,
    scenario::update_node,
    spec, trace,
    world::{World, node_id},
};

/// A small cluster, and one that is large enough for outages.
const SIZES: [u32; 2] = [4, 11];
/// Highest number of a node that exists or may join.
const NODES_MAX: u32 = 12;
const HISTORY_LIMIT: u32 = 2;
/// Images whose tasks become ready and stay up.
const WORKING: [&str; 3] = ["v1", "v2", "slow"];

#[derive(Clone, Debug)]
enum Op {
    Create(Vec<&'static str>),
    Update(usize, Vec<&'static str>),
    Rollback(usize),
    Steer(usize, RolloutControl),
    Remove(usize),
    Node(u32, NodeOp),
    /// Moves at most this many tasks.
    Rebalance(usize),
    /// Stops the running container with this index.
    Crash(usize, i32),
    /// Delivers a report again. The index counts from the newest report.
    ResendReport(usize),
    Run(u64),
    /// Sets the leader's clock forward by this many milliseconds.
    Step(u64),
    /// Heartbeat and lease in milliseconds.
    LeaseTiming(u64, u64),
    NewLeader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeOp {
    Cut,
    Down,
    Join,
    Remove,
    Leave,
    EngineOff,
    EngineOn,
    Up,
    Reboot,
    Drain,
    Pause,
    Active,
    Label,
}

/// Runs a quarter of `cases` histories. `MUSTER_CASES` is another number, or `all` in the full tier.
pub(crate) fn config(cases: u32) -> ProptestConfig {
    // The tester chooses the number of cases. No decision of a manager depends on it.
    #[expect(clippy::disallowed_methods)]
    let requested = std::env::var("MUSTER_CASES");
    ProptestConfig {
        cases: match requested.as_deref() {
            Ok("all") => cases,
            Ok(number) => number.parse().expect("a number of cases"),
            Err(_) => cases.div_ceil(4),
        },
        ..ProptestConfig::default()
    }
}

fn word() -> impl Strategy<Value = &'static str> {
    prop_oneof![
        Just("replicas=0"),
        Just("replicas=1"),
        Just("replicas=3"),
        Just("replicas=6"),
        Just("image=v1"),
        Just("image=crashes"),
        Just("image=rejected"),
        Just("image=slow"),
        Just("image=never"),
        Just("image=once"),
        Just("image=v2"),
        Just("force"),
        Just("parallelism=1"),
        Just("parallelism=2"),
        Just("parallelism=0"),
        Just("delay=2s"),
        Just("order=start-first"),
        Just("order=stop-first"),
        Just("action=pause"),
        Just("action=continue"),
        Just("action=rollback"),
        Just("rollback-action=continue"),
        Just("ratio=0.4"),
        Just("monitor=1s"),
        Just("canary=1"),
        Just("isolation=stop"),
        Just("deadline=8s"),
        Just("volume=data"),
        Just("pinned=shared"),
        Just("pinned=own-#"),
        Just("host-port=443"),
        Just("port=80:80"),
        Just("port=0:80"),
        Just("restart=none"),
        Just("restart=on-failure"),
        Just("attempts=2"),
        Just("window=10s"),
        Just("restart-delay=0s"),
        Just("reserve-cpu=2"),
        Just("constraint=zone:a"),
        Just("max-per-node=1"),
        Just("max-per-node=2"),
        Just("grace=5s"),
        Just("label=x"),
    ]
}

fn words(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<&'static str>> {
    prop::collection::vec(word(), count)
}

fn service_op() -> impl Strategy<Value = Op> {
    prop_oneof![
        2 => words(0..6).prop_map(Op::Create),
        1 => words(0..4).prop_map(|mut words| { words.push("global"); Op::Create(words) }),
        1 => (words(0..2), prop::sample::select(vec!["global-job", "job=3", "job=6"])).prop_map(|(words, mode)| {
            Op::Create([&words[..], &[mode, "at-once=2", "image=once"]].concat())
        }),
        6 => (0..3usize, words(0..3)).prop_map(|(which, words)| Op::Update(which, words)),
        1 => (0..3usize).prop_map(Op::Rollback),
        2 => (
            0..3usize,
            prop::sample::select(
                vec![RolloutControl::Pause, RolloutControl::Resume, RolloutControl::Promote]
            )
        )
            .prop_map(|(which, steer)| Op::Steer(which, steer)),
        1 => (0..3usize).prop_map(Op::Remove),
    ]
}

fn node_op() -> impl Strategy<Value = Op> {
    let verb = prop_oneof![
        3 => Just(NodeOp::Cut),
        1 => Just(NodeOp::Down),
        4 => Just(NodeOp::Up),
        1 => Just(NodeOp::Join),
        1 => Just(NodeOp::Remove),
        1 => Just(NodeOp::Leave),
        1 => Just(NodeOp::EngineOff),
        1 => Just(NodeOp::EngineOn),
        1 => Just(NodeOp::Reboot),
        1 => Just(NodeOp::Drain),
        1 => Just(NodeOp::Pause),
        2 => Just(NodeOp::Active),
        1 => Just(NodeOp::Label),
    ];
    (1..=NODES_MAX, verb).prop_map(|(node, verb)| Op::Node(node, verb))
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        4 => service_op(),
        3 => node_op(),
        1 => (0..8usize, 0..2).prop_map(|(which, code)| Op::Crash(which, code)),
        6 => prop_oneof![Just(0), Just(100), Just(400), Just(1_500), Just(9_000), Just(70_000)].prop_map(Op::Run),
        1 => prop::sample::select(vec![150, 3_000, 60_000]).prop_map(Op::Step),
        1 => prop::sample::select(vec![(1_000, 3_000), (500, 1_000), (2_000, 20_000)])
            .prop_map(|(heartbeat, lease)| Op::LeaseTiming(heartbeat, lease)),
        1 => (1..5usize).prop_map(Op::Rebalance),
        1 => (0..12usize).prop_map(Op::ResendReport),
        1 => Just(Op::NewLeader),
    ]
}

fn steady_op() -> impl Strategy<Value = Op> {
    // Scale down and up again while the first tasks are still stopping.
    let replicas = prop::sample::select(vec!["replicas=0", "replicas=1", "replicas=3"]);
    prop_oneof![
        4 => service_op(),
        2 => (0..3usize, replicas).prop_map(|(which, replicas)| Op::Update(which, vec![replicas])),
        1 => (0..8usize, 0..2).prop_map(|(which, code)| Op::Crash(which, code)),
        1 => (1..=NODES_MAX, prop_oneof![Just(NodeOp::Drain), Just(NodeOp::Pause), Just(NodeOp::Active)])
            .prop_map(|(node, verb)| Op::Node(node, verb)),
        5 => prop_oneof![Just(0), Just(100), Just(400), Just(1_500), Just(9_000)].prop_map(Op::Run),
        1 => (1..5usize).prop_map(Op::Rebalance),
        1 => (0..12usize).prop_map(Op::ResendReport),
        1 => Just(Op::NewLeader),
    ]
}

/// Operations that begin a migration or a rollout, and operations that interrupt it.
fn begun_op() -> impl Strategy<Value = Op> {
    let words = prop::sample::select(vec![
        "image=v1",
        "image=v2",
        "image=slow",
        "image=slow",
        "image=never",
        "image=crashes",
        "order=start-first",
        "action=pause",
        "canary=1",
        "delay=2s",
        "parallelism=2",
        "replicas=4",
        "isolation=stop",
        "force",
    ]);
    let verb = prop_oneof![
        3 => Just(NodeOp::Drain),
        3 => Just(NodeOp::Active),
        1 => Just(NodeOp::Cut),
        1 => Just(NodeOp::Up),
        1 => Just(NodeOp::Reboot),
    ];
    let steer = prop::sample::select(vec![
        RolloutControl::Pause,
        RolloutControl::Resume,
        RolloutControl::Promote,
    ]);
    prop_oneof![
        3 => (0..2usize, prop::collection::vec(words, 1..3)).prop_map(|(which, words)| Op::Update(which, words)),
        1 => (0..2usize).prop_map(Op::Rollback),
        2 => (0..2usize, steer).prop_map(|(which, steer)| Op::Steer(which, steer)),
        4 => (1..=SIZES[0], verb).prop_map(|(node, verb)| Op::Node(node, verb)),
        1 => (1..5usize).prop_map(Op::Rebalance),
        5 => prop::sample::select(vec![0, 400, 1_500, 4_000, 9_000]).prop_map(Op::Run),
        1 => (0..12usize).prop_map(Op::ResendReport),
        1 => Just(Op::NewLeader),
    ]
}

/// Rollouts and drains of services that nearly fill their nodes so that a successor finds room
/// only when another task leaves.
fn crowded_op() -> impl Strategy<Value = Op> {
    let words = prop::sample::select(vec![
        "image=v1",
        "image=v2",
        "image=slow",
        "image=never",
        "image=crashes",
        "image=rejected",
        "order=start-first",
        "order=stop-first",
        "order=auto",
        "parallelism=1",
        "parallelism=2",
        "action=pause",
        "delay=2s",
        "reserve-cpu=1",
        "reserve-cpu=2",
        "max-per-node=1",
        "max-per-node=2",
        "restart-delay=1s",
        "host-port=443",
        "network=app",
        "alone",
        "volume=data",
        "force",
    ]);
    let verb =
        prop_oneof![3 => Just(NodeOp::Drain), 3 => Just(NodeOp::Active), 1 => Just(NodeOp::Pause)];
    prop_oneof![
        4 => (0..2usize, prop::collection::vec(words, 1..3)).prop_map(|(which, words)| Op::Update(which, words)),
        1 => (0..2usize).prop_map(Op::Rollback),
        1 => (0..2usize, prop::sample::select(vec![RolloutControl::Pause, RolloutControl::Resume]))
            .prop_map(|(which, steer)| Op::Steer(which, steer)),
        4 => (1..=SIZES[0], verb).prop_map(|(node, verb)| Op::Node(node, verb)),
        1 => (0..8usize).prop_map(|which| Op::Crash(which, 1)),
        1 => (1..5usize).prop_map(Op::Rebalance),
        6 => prop::sample::select(vec![0, 200, 400, 1_500, 4_000]).prop_map(Op::Run),
        1 => (0..12usize).prop_map(Op::ResendReport),
        1 => Just(Op::NewLeader),
    ]
}

/// Operations that can coincide with a lease, its expiry and the grace period after it.
fn cut_op() -> impl Strategy<Value = Op> {
    let verb = prop_oneof![
        4 => Just(NodeOp::Cut),
        4 => Just(NodeOp::Up),
        1 => Just(NodeOp::Down),
        1 => Just(NodeOp::Reboot),
        1 => Just(NodeOp::Remove),
        1 => Just(NodeOp::Leave),
        1 => Just(NodeOp::Join),
        1 => Just(NodeOp::Drain),
        1 => Just(NodeOp::Active),
    ];
    let words = prop::sample::select(vec![
        "image=v1",
        "image=v2",
        "image=slow",
        "replicas=1",
        "replicas=3",
        "force",
    ]);
    prop_oneof![
        6 => (1..=SIZES[0] + 1, verb).prop_map(|(node, verb)| Op::Node(node, verb)),
        2 => (0..2usize, prop::collection::vec(words, 1..3)).prop_map(|(which, words)| Op::Update(which, words)),
        // A lease of 3 s, its expiry, and the grace period.
        8 => prop::sample::select(vec![100, 500, 1_000, 2_900, 3_000, 9_000, 12_000]).prop_map(Op::Run),
        1 => prop::sample::select(vec![150, 3_000, 60_000]).prop_map(Op::Step),
        1 => prop::sample::select(vec![(1_000, 3_000), (500, 1_000), (2_000, 20_000)])
            .prop_map(|(heartbeat, lease)| Op::LeaseTiming(heartbeat, lease)),
        1 => (0..12usize).prop_map(Op::ResendReport),
        1 => Just(Op::NewLeader),
    ]
}

pub(crate) fn world(nodes: u32) -> World {
    let spec = ClusterSpec {
        task_history_limit: HISTORY_LIMIT,
        ..ClusterSpec::default()
    };
    let mut world = World::new(spec, nodes);
    // So small that services run out of addresses.
    world.create_network("app", Some("10.9.0.0/29"));
    let seconds = Duration::from_secs;
    let image = ImageBehavior::default;
    for (name, image) in [
        (
            "crashes",
            ImageBehavior {
                exit: Some((seconds(0), 1)),
                ..image()
            },
        ),
        (
            "rejected",
            ImageBehavior {
                rejected: true,
                ..image()
            },
        ),
        (
            "slow",
            ImageBehavior {
                start: Some(seconds(3)),
                stop: seconds(2),
                ..image()
            },
        ),
        (
            "never",
            ImageBehavior {
                start: None,
                stop: seconds(3),
                ..image()
            },
        ),
        (
            "once",
            ImageBehavior {
                exit: Some((seconds(4), 0)),
                ..image()
            },
        ),
    ] {
        world.agents.images.insert(name.to_owned(), image);
    }
    world.settle();
    world
}

fn nth_service(world: &World, which: usize) -> Option<Service> {
    let services: Vec<&Service> = world.state.services().collect();
    services
        .get(which % services.len().max(1))
        .copied()
        .cloned()
}

fn perform(world: &mut World, op: &Op) {
    match op {
        Op::Create(words) => {
            let id = world.next_service_id();
            let mut spec = spec::base(&format!("s{}", id.bits()));
            words.iter().for_each(|word| spec::set(&mut spec, word));
            world.commit(Command::CreateService {
                id,
                spec: Box::new(spec),
            });
        }
        Op::Update(which, words) => {
            if let Some(service) = nth_service(world, *which) {
                let mut spec = service.spec;
                words.iter().for_each(|word| spec::set(&mut spec, word));
                let spec = Box::new(spec);
                world.commit(Command::UpdateService {
                    id: service.id,
                    version: service.version,
                    spec,
                });
            }
        }
        Op::Rollback(which) => {
            if let Some(service) = nth_service(world, *which) {
                world.commit(Command::RollbackService {
                    id: service.id,
                    version: service.version,
                });
            }
        }
        Op::Steer(which, steer) => {
            if let Some(service) = nth_service(world, *which) {
                world.commit(Command::SteerRollout {
                    id: service.id,
                    version: service.version,
                    steer: *steer,
                });
            }
        }
        Op::Remove(which) => {
            if let Some(service) = nth_service(world, *which) {
                world.commit(Command::RemoveService { id: service.id });
            }
        }
        Op::Node(number, verb) => perform_on_node(world, *number, *verb),
        Op::Crash(which, code) => {
            let running: Vec<_> = world.agents.running().collect();
            if let Some((node, task, _)) = running.get(which % running.len().max(1)) {
                let now = world.now;
                world.agents.crash(*node, *task, *code, now);
            }
        }
        Op::ResendReport(which) => world.resend_report(*which),
        Op::Run(millis) => {
            let end = world.now + Duration::from_millis(*millis);
            world.run_until(end);
        }
        Op::Step(millis) => world.step_clock(Duration::from_millis(*millis)),
        Op::LeaseTiming(heartbeat, lease) => {
            let cluster = world.state.cluster().expect("a cluster").clone();
            let heartbeat = Duration::from_millis(*heartbeat);
            let lease = Duration::from_millis(*lease);
            let spec = Box::new(ClusterSpec {
                heartbeat,
                lease,
                ..cluster.spec
            });
            world.commit(Command::UpdateCluster {
                version: cluster.version,
                spec,
            });
        }
        Op::Rebalance(most) => {
            let plan = world.rebalance(*most);
            assert!(plan.moves.len() <= *most, "{plan:?}");
            world.move_tasks(&plan);
        }
        Op::NewLeader => world.new_leader(),
    }
    world.settle();
}

fn perform_on_node(world: &mut World, number: u32, verb: NodeOp) {
    let id = node_id(number);
    if world.state.node(id).is_none() {
        if verb == NodeOp::Join && !world.state.was_removed(id) {
            world.join(number);
            world.introduce(number, 4);
        }
        return;
    }
    match verb {
        NodeOp::Join => {}
        NodeOp::Cut => world.cut(id),
        NodeOp::Remove => {
            world.remove_node(id, Departure::TakenOut);
        }
        NodeOp::Leave => {
            world.remove_node(id, Departure::Left);
        }
        NodeOp::EngineOff => world.describe(id, |node| {
            node.engine_health = EngineHealth::Unavailable("it does not respond".to_owned())
        }),
        NodeOp::EngineOn => world.describe(id, |node| node.engine_health = EngineHealth::Ok),
        NodeOp::Down => world.set_liveness(id, NodeState::Down),
        NodeOp::Up => world.reconnect(id),
        NodeOp::Reboot => {
            let now = world.now;
            world.agents.reboot(id, now);
            world.reconnect(id);
        }
        NodeOp::Drain => availability(world, number, Availability::Drain),
        NodeOp::Pause => availability(world, number, Availability::Pause),
        NodeOp::Active => availability(world, number, Availability::Active),
        NodeOp::Label => {
            update_node(world, id, |spec| {
                spec.labels.insert("zone".to_owned(), "a".to_owned());
            });
        }
    }
}

fn availability(world: &mut World, number: u32, availability: Availability) {
    let rejected = update_node(world, node_id(number), |spec| {
        spec.availability = availability
    });
    assert_eq!(rejected, None);
}

fn with_short_deadline(op: &Op) -> Op {
    let extended = |words: &[&'static str]| {
        words
            .iter()
            .copied()
            .chain(["deadline=8s", "rollback-deadline=8s"])
            .collect()
    };
    match op {
        Op::Create(words) => Op::Create(extended(words)),
        Op::Update(which, words) => Op::Update(*which, extended(words)),
        other => other.clone(),
    }
}

pub(crate) fn serves(world: &World, task: &Task) -> bool {
    let up = task.node_id.is_some_and(|node| !world.is_silent(node));
    task.status.state == TaskState::Running && task.desired == DesiredState::Running && up
}

/// Checks that every replicated service at rest has no more serving tasks than requested. If a slot
/// has two tasks, the planner decides immediately which one stays, unless a node has just returned.
fn no_more_serve_than_wanted(world: &World) {
    for service in world.state.services() {
        let (Mode::Replicated { replicas }, Some(most)) =
            (service.spec.mode, promises::replicas_max(service))
        else {
            continue;
        };
        let tasks = || world.state.tasks_of_service(service.id);
        let count = tasks()
            .filter(|task| serves(world, task) && !crate::absences::is_undecided(world, task))
            .count();
        assert!(
            count <= most,
            "{count} of {} serve, {most} may",
            service.spec.name
        );
        let slots: BTreeSet<Slot> = tasks()
            .filter(|task| task.desired <= DesiredState::Running)
            .map(|task| task.slot)
            .collect();
        let is_right = (replicas as usize..=most).contains(&slots.len());
        assert!(
            is_right,
            "{} of {} slots of {}",
            slots.len(),
            replicas,
            service.spec.name
        );
    }
}

/// Checks the number of terminated tasks in each slot.
///
/// Planted bug: the task that ran last is kept in addition to the limit (caught after 28
/// histories).
fn history_is_bounded(world: &World) {
    let mut terminated: BTreeMap<_, u32> = BTreeMap::new();
    for task in world.state.tasks() {
        // The tasks of a removed node may continue to run there for a while, and their rows stay
        // for as long.
        let counts = task.status.state.is_final() && task.status.state != TaskState::Orphaned;
        if task.desired == DesiredState::Shutdown && counts {
            *terminated.entry((task.service_id, task.slot)).or_default() += 1;
        }
    }
    assert!(
        terminated.values().all(|count| *count <= HISTORY_LIMIT),
        "{terminated:?}"
    );
}

/// Checks that a task without a node has a reason, and that a task that is held back has one, too.
///
/// Planted bug: a task that waits for its predecessor without saying so (caught after 30
/// histories).
fn nothing_waits_silently(state: &State) {
    for task in state.tasks().filter(|task| task.is_active()) {
        assert!(
            task.node_id.is_some() || task.waiting.is_some(),
            "{} waits silently",
            task.name()
        );
        let held = task.desired == DesiredState::Ready && task.waiting.is_none();
        assert!(!held, "{} is held back silently", task.name());
    }
}

/// Checks that a slot that cannot run twice is at work on one host at most, as long as no node is
/// lost.
fn exclusive_slots_never_overlap(world: &World) {
    let mut running = BTreeMap::new();
    for work in world
        .agents
        .at_work()
        .filter(|work| work.has_volume || work.on_isolation == OnIsolation::Stop)
    {
        if let Some(other) = running.insert((work.service, work.slot), work.task) {
            panic!("{} runs beside {other} in slot {}", work.task, work.slot);
        }
    }
}

proptest! {
    #![proptest_config(config(48))]

    #[test]
    fn any_history_keeps_its_promises(
        nodes in prop::sample::select(SIZES.to_vec()),
        ops in prop::collection::vec(op(), 1..40),
    ) {
        let mut world = world(nodes);
        world.listener = trace::listen;
        for op in &ops {
            perform(&mut world, op);
            no_more_serve_than_wanted(&world);
            history_is_bounded(&world);
            world.state.services().for_each(promises::every_finished_rollout_has_a_reason);
            nothing_waits_silently(&world.state);
            world.check();
        }
    }

    /// Checks the containers on the hosts, as long as no node is lost.
    ///
    /// Planted bugs: a starting container that does not count as at work (caught after 16
    /// histories), and an exclusive task that does not wait for one that is stopping (caught after
    /// 32 histories, because services are scaled down and up again).
    #[test]
    fn exclusive_tasks_never_run_twice(ops in prop::collection::vec(steady_op(), 1..30)) {
        let mut world = world(SIZES[0]);
        let exclusive = |op: &Op| match op {
            Op::Create(words) => Op::Create(words.iter().copied().chain(["volume=data"]).collect()),
            // A user who explicitly requests an order accepts its risk.
            Op::Update(which, words) => {
                Op::Update(*which, words.iter().copied().chain(["order=auto"]).collect())
            }
            other => other.clone(),
        };
        for op in ops.iter().map(exclusive) {
            match op {
                // Run in small steps and check after each.
                Op::Run(millis) => for _ in 0..millis / 100 {
                    perform(&mut world, &Op::Run(100));
                    exclusive_slots_never_overlap(&world);
                },
                op => perform(&mut world, &op),
            }
            exclusive_slots_never_overlap(&world);
        }
    }

    /// Checks the containers on the hosts, whatever happens to nodes and leaders.
    #[test]
    fn a_pinned_volume_has_one_node_and_one_writer(ops in prop::collection::vec(op(), 1..30)) {
        let mut world = world(SIZES[0]);
        let mut spec = spec::base("db");
        spec::set(&mut spec, "pinned=rows");
        let id = world.next_service_id();
        world.commit(Command::CreateService { id, spec: Box::new(spec) });
        let mut home = None;
        for (number, op) in ops.iter().enumerate() {
            // The other operations may change anything else about services.
            if matches!(op, Op::Update(..)) && let Some(service) = world.state.service(id) {
                let mut spec = Box::new(service.spec.clone());
                spec::set(&mut spec, "force");
                world.commit(Command::UpdateService { id, version: service.version, spec });
            } else {
                perform(&mut world, op);
            }
            for _ in 0..5 {
                perform(&mut world, &Op::Run(100));
                let writers: Vec<_> = world.agents.at_work().filter(
                    |work| work.service == id && work.slot == Slot::Number(1)
                ).collect();
                prop_assert!(writers.len() <= 1, "two writers after operation {number}");
                for node in writers.iter().filter_map(|work| world.state.task(work.task)?.node_id) {
                    prop_assert_eq!(*home.get_or_insert(node), node);
                }
            }
        }
    }

    /// Checks exclusive tasks whatever happens to nodes and leaders. If the network breaks, the
    /// agent stops tasks with `isolation=stop` within their grace period.
    ///
    /// Planted bug: a lost task that is replaced before its grace period is over (caught by the
    /// first history). Other bugs are caught by tests of their own: the tasks of a removed node are
    /// not waited for (`node_removed_isolation`), a clock jump counts as time (the tests of the
    /// lease ledger), and a new leader forgets that a lease was shortened (the tests of `apply`).
    #[test]
    fn tasks_that_stop_in_isolation_never_run_twice(ops in prop::collection::vec(cut_op(), 1..30)) {
        let mut world = world(SIZES[0]);
        world.listener = trace::listen;
        for replicas in ["replicas=1", "replicas=3"] {
            perform(&mut world, &Op::Create(vec!["isolation=stop", replicas, "image=slow"]));
        }
        perform(&mut world, &Op::Run(9_000));
        for op in &ops {
            perform(&mut world, op);
        }
    }

    /// Rollouts and drains of services that nearly fill their nodes.
    #[test]
    fn in_a_crowd_rollouts_and_drains_keep_their_promises(ops in prop::collection::vec(crowded_op(), 1..25)) {
        let mut world = world(SIZES[0]);
        world.listener = trace::listen;
        perform(&mut world, &Op::Create(vec!["replicas=3", "reserve-cpu=2", "deadline=8s", "rollback-deadline=8s"]));
        perform(&mut world, &Op::Create(vec!["replicas=6", "reserve-cpu=1", "deadline=8s", "rollback-deadline=8s"]));
        perform(&mut world, &Op::Run(2_000));
        for op in ops.iter().map(with_short_deadline) {
            perform(&mut world, &op);
            nothing_waits_silently(&world.state);
            world.check();
        }
    }

    /// Once the faults are over, every rollout finishes and every service is as requested, as far as
    /// its image allows.
    ///
    /// Planted bugs: a rollback without a deadline (caught after 78 histories), and rows that
    /// remain although no host has anything left of them (caught after 2 histories).
    #[test]
    fn a_quiet_cluster_converges(
        nodes in prop::sample::select(SIZES.to_vec()),
        ops in prop::collection::vec(op(), 1..25),
    ) {
        let mut world = world(nodes);
        // With the default deadline, the fake clusters would run for hours.
        for op in ops.iter().map(with_short_deadline) {
            perform(&mut world, &op);
        }
        for number in 1..=NODES_MAX {
            perform_on_node(&mut world, number, NodeOp::Up);
            perform_on_node(&mut world, number, NodeOp::Active);
            perform_on_node(&mut world, number, NodeOp::EngineOn);
        }
        // Enough for six slots, each with a deadline and a delay of its own, and the same again for
        // a rollback.
        perform(&mut world, &Op::Run(600_000));
        for service in world.state.services() {
            let rollout = service.rollout.as_ref();
            prop_assert!(rollout.is_none_or(|r| !r.state.is_moving()), "{:?}", rollout);
            prop_assert!(!rollout.is_some_and(|r| r.message.is_empty()));
            for task in world.state.tasks_of_service(service.id).filter(|task| task.is_active()) {
                let image = task.template.spec.container.image.as_str();
                let works = WORKING.contains(&image);
                let unplaced = task.node_id.is_none() && task.waiting.is_some();
                prop_assert!(!works || unplaced || serves(&world, task), "{} {:?}", task.name(), task);
            }
        }
        for task in world.state.tasks().filter(|task| world.state.service(task.service_id).is_none()) {
            prop_assert!(false, "{} of a removed service is left", task.name());
        }
    }

    /// Checks that nothing hangs, whatever happened before, even before the last drain.
    ///
    /// Planted bug: a rollback without a deadline (caught after 505 histories). Other promises
    /// catch the bugs listed at `started_operations_finish` earlier, after 84 and 106 histories.
    #[test]
    fn drains_moves_and_rollouts_finish(
        ops in prop::collection::vec(begun_op(), 1..25),
        drained in prop::collection::btree_set(2..=SIZES[0], 1..3),
    ) {
        let mut world = world(SIZES[0]);
        world.listener = trace::listen;
        perform(&mut world, &Op::Create(vec!["replicas=3", "image=slow", "deadline=8s", "rollback-deadline=8s"]));
        perform(&mut world, &Op::Create(vec!["replicas=6", "deadline=8s", "rollback-deadline=8s"]));
        perform(&mut world, &Op::Run(9_000));
        for op in ops.iter().map(with_short_deadline) {
            perform(&mut world, &op);
        }
        for number in 1..=NODES_MAX {
            perform_on_node(&mut world, number, NodeOp::Up);
            perform_on_node(&mut world, number, NodeOp::EngineOn);
            if drained.contains(&number) {
                perform_on_node(&mut world, number, NodeOp::Drain);
            } else if number <= SIZES[0] {
                perform_on_node(&mut world, number, NodeOp::Active);
            }
        }
        perform(&mut world, &Op::Run(900_000));
        promises::started_operations_finish(&world, |image| WORKING.contains(&image));
    }
}

/// The slot whose task is still stopping takes one of the two places, and not also the other.
#[test]
fn a_job_that_is_scaled_up_while_a_task_stops_keeps_its_limit() {
    let mut world = world(SIZES[0]);
    for op in [
        Op::Create(vec!["job=3", "at-once=2", "image=once", "volume=data"]),
        Op::Run(1_500),
        Op::Update(0, vec!["replicas=0"]),
        Op::Crash(0, 0),
        Op::NewLeader,
        Op::Update(0, vec!["replicas=3"]),
    ] {
        perform(&mut world, &op);
    }
    for _ in 0..300 {
        perform(&mut world, &Op::Run(100));
        assert!(world.agents.at_work().count() <= 2);
    }
    let run = nth_service(&world, 0).and_then(|job| job.run).unwrap();
    assert_eq!(run.completed, (1..=3).map(Slot::Number).collect());
}

/// The first slot is free again, but the task of the second has not received the order to stop.
#[test]
fn a_job_counts_a_stopping_task_in_a_higher_slot() {
    let mut world = world(SIZES[0]);
    perform(
        &mut world,
        &Op::Create(vec!["job=3", "at-once=2", "image=v1"]),
    );
    perform(&mut world, &Op::Run(1_500));
    let second = world
        .state
        .tasks()
        .find(|task| task.slot == Slot::Number(2));
    let node = second.and_then(|task| task.node_id).unwrap();
    world.cut(node);
    for op in [
        Op::Update(0, vec!["replicas=0"]),
        Op::Run(1_500),
        Op::Update(0, vec!["replicas=3", "at-once=1"]),
        Op::Run(700),
    ] {
        perform(&mut world, &op);
    }
    assert_eq!(world.agents.at_work().count(), 1);
}

/// One log entry holds a limited number of actions. The rest comes with the next plans, and no task
/// is created twice.
#[test]
fn a_large_service_comes_in_several_plans() {
    let mut world = world(SIZES[0]);
    let mut spec = spec::base("large");
    spec::set(&mut spec, "replicas=4500");
    let id = world.next_service_id();
    let before = world.entries();
    world.commit(Command::CreateService {
        id,
        spec: Box::new(spec.clone()),
    });
    world.settle();
    no_more_serve_than_wanted(&world);
    assert_eq!(world.state.tasks_of_service(id).count(), 4_500);
    assert_eq!(world.entries() - before, 1 + 3, "the spec, and three plans");
    spec::set(&mut spec, "replicas=1");
    let version = world.state.service(id).expect("the service").version;
    world.commit(Command::UpdateService {
        id,
        version,
        spec: Box::new(spec),
    });
    world.settle();
    no_more_serve_than_wanted(&world);
}
