//! The primary and the disruption budget, with the real planner and operations whose jobs finish at once.

mod budget;

use std::{collections::BTreeSet, time::Duration};

use muster_core::{
    assign,
    cluster::drain::DrainJudge,
    command::{Command, OperationCommand, VolumeCommand},
    state::{OperationKind, OperationSpec},
    volumes::operations::{
        driver,
        driver::{JobReport, JobState},
        moves,
    },
};
use muster_types::{
    cluster::ClusterSpec,
    id::{NodeId, OperationId, TaskId},
    members::MemberRole,
    node::{Availability, NodeSpec, NodeState},
    progress::ProgressState,
    rollout::RolloutState,
    service::Service,
    task::{Slot, Task},
    task_state::TaskState,
};
use proptest::prelude::*;

use crate::{
    operations::{OperationIds, view},
    spec,
    world::{World, node_id},
};

const TICK: Duration = Duration::from_millis(250);
/// Ways in which a slot's task has to stop before the next one starts.
const KINDS: [&str; 3] = [
    "pinned=data-#",
    "order=stop-first max-unavailable=1",
    "reserve-cpu=3 avoid=n4 max-unavailable=1",
];

/// The service `db` has slot N on node N, and the fourth node is empty.
struct Members {
    world: World,
    ids: OperationIds,
    /// The slots whose ready tasks were stopped, in order.
    stopped: Vec<u32>,
    last_ready: Vec<TaskId>,
}

impl Members {
    fn new(words: &str) -> Self {
        let mut world = World::new(ClusterSpec::default(), 4);
        world.commit(Command::Volumes(VolumeCommand::Confirm));
        world.create_network("net", None);
        let mut spec = Box::new(spec::base("db"));
        let words =
            format!("replicas=3 checks=ready port=80 network=net monitor=1s deadline=60s {words}");
        words
            .split_whitespace()
            .for_each(|word| spec::set(&mut spec, word));
        let id = world.next_service_id();
        world.commit(Command::CreateService { id, spec });
        let mut members = Self {
            world,
            ids: OperationIds(0),
            stopped: Vec::new(),
            last_ready: Vec::new(),
        };
        members.run(3);
        assert!(
            members
                .ready()
                .all(|task| task.node_id == Some(node_id(slot(task))))
        );
        members
    }

    fn service(&self) -> &Service {
        self.world.state.service_named("db").expect("the service")
    }

    fn rollout(&self) -> RolloutState {
        self.service().rollout.as_ref().expect("a rollout").state
    }

    fn down(&self) -> BTreeSet<NodeId> {
        self.world
            .liveness()
            .all_down()
            .map(|(node, _)| node)
            .collect()
    }

    fn is_up(&self, task: &Task) -> bool {
        task.status.is_ready() && task.node_id.is_some_and(|node| !self.world.is_down(node))
    }

    fn ready(&self) -> impl Iterator<Item = &Task> {
        self.world
            .state
            .tasks()
            .filter(|task| task.is_active() && self.is_up(task))
    }

    /// Checks that no stop of a ready task exceeds the budget.
    fn run(&mut self, seconds: u32) {
        let done = JobReport {
            state: JobState::Done,
            ..JobReport::default()
        };
        for _ in 0..seconds * 4 {
            let view = view(&self.world);
            let active = view.state.operations().active.iter();
            let mut commands: Vec<_> = active
                .filter_map(|row| driver::next(view, row, &done, &done))
                .collect();
            commands
                .extend(moves::next_of_drains(view, &mut self.ids).map(OperationCommand::Begin));
            commands
                .into_iter()
                .for_each(|command| _ = self.world.commit(command.into()));
            self.world.run_until(self.world.now + TICK);
            let now = self.ready().map(|task| task.id).collect();
            let before = std::mem::replace(&mut self.last_ready, now);
            let spec = &self.service().spec;
            let ready: BTreeSet<_> = self.ready().map(slot).collect();
            let least =
                spec.mode.replicas().unwrap_or(0) - spec.update.max_unavailable.unwrap_or(1);
            let stopped = before
                .into_iter()
                .filter_map(|id| self.world.state.task(id));
            let stopped: Vec<_> = stopped
                .filter(|task| !task.is_active() && self.is_up(task))
                .map(slot)
                .collect();
            let is_within =
                ready.len() >= least as usize || stopped.iter().all(|slot| ready.contains(slot));
            assert!(is_within, "{stopped:?} stopped beside {ready:?}");
            self.stopped.extend(stopped);
        }
    }

    fn update(&mut self, words: &str) {
        let Service {
            id, version, spec, ..
        } = self.service().clone();
        let mut spec = Box::new(spec);
        words
            .split_whitespace()
            .for_each(|word| spec::set(&mut spec, word));
        self.world
            .commit(Command::UpdateService { id, version, spec });
    }

    fn claim(&mut self, slot: u32, claims: bool) {
        let now = self.world.now;
        self.world.agents.set_checks(slot, now, |checks| {
            checks.primary_since = claims.then_some(now)
        });
        self.run(1);
    }

    fn set_ready(&mut self, slot: u32, is_ready: bool) {
        self.world
            .agents
            .set_checks(slot, self.world.now, |checks| checks.is_unready = !is_ready);
        self.world.run_until(self.world.now);
    }

    fn lose(&mut self, node: u32) {
        self.world.set_liveness(node_id(node), NodeState::Down);
    }

    fn set(&mut self, node: u32, availability: Availability, keeps_volumes: bool) {
        let node = self.world.state.node(node_id(node)).expect("a node");
        let id = node.id;
        let version = node.version;
        let spec = NodeSpec {
            availability,
            ..node.spec.clone()
        };
        self.world.commit(
            OperationCommand::Drain {
                id,
                version,
                spec,
                keeps_volumes,
            }
            .into(),
        );
    }

    fn begin_move(&mut self, volume: &str) {
        self.ids.0 += 1;
        let spec = OperationSpec {
            id: OperationId::from_bits(self.ids.0),
            volumes: vec![volume.to_owned()],
            kind: OperationKind::Move {
                to: node_id(4),
                is_drain: false,
            },
            bytes_per_second: 0,
        };
        self.world.commit(OperationCommand::Begin(spec).into());
    }

    /// Returns the slots that both the port and the name lead to.
    fn traffic(&self) -> Vec<u32> {
        let state = &self.world.state;
        let down = self.down();
        let at_port = assign::ingress(state, &down).remove(0);
        let network = state.network_named("net").expect("the network").id;
        let mut at_name = assign::networks::services(state, network, &down)
            .remove(0)
            .tasks;
        at_name.retain(|task| task.is_ready);
        assert!(
            at_port
                .backends
                .iter()
                .map(|one| one.task_id)
                .eq(at_name.iter().map(|one| one.task_id))
        );
        assert_eq!(
            at_port.is_primary,
            at_name
                .iter()
                .any(|task| task.role == Some(MemberRole::Primary))
        );
        at_name
            .iter()
            .filter_map(|one| state.task(one.task_id))
            .map(slot)
            .collect()
    }

    fn reasons(&self) -> String {
        let reasons = self
            .world
            .state
            .tasks()
            .filter_map(|task| task.waiting.as_ref());
        reasons.map(ToString::to_string).collect()
    }
}

fn slot(task: &Task) -> u32 {
    let Slot::Number(number) = task.slot else {
        panic!("a global task")
    };
    number
}

#[test]
fn a_task_that_is_not_ready_gets_no_traffic_and_keeps_running() {
    let mut db = Members::new("");
    db.set_ready(2, false);
    db.run(300);
    assert_eq!(db.traffic(), [1, 3]);
    db.set_ready(2, true);
    assert_eq!(
        (db.traffic(), db.world.state.tasks().count()),
        (vec![1, 2, 3], 3)
    );
}

#[test]
fn the_oldest_claim_gets_the_traffic() {
    let mut db = Members::new("checks=primary");
    for (slot, claims, expected) in [
        (1, false, &[][..]),
        (2, true, &[2]),
        (1, true, &[2]),
        (2, false, &[1]),
        (2, true, &[1]),
    ] {
        db.claim(slot, claims);
        assert_eq!(db.traffic(), expected, "{slot} {claims}");
    }
    db.set_ready(1, false);
    assert!(db.traffic().is_empty());
}

#[test]
fn a_lost_primary_keeps_the_traffic_until_another_claims_and_does_not_take_it_back() {
    let mut db = Members::new("checks=primary pinned=data-#");
    db.claim(1, true);
    db.lose(1);
    db.run(10);
    assert_eq!(db.traffic(), [1]);
    db.claim(2, true);
    assert_eq!(db.traffic(), [2]);
    db.claim(2, false);
    assert!(db.traffic().is_empty());
    db.claim(2, true);
    db.world.new_leader();
    assert_eq!(db.traffic(), [2]);
    (1..=4).for_each(|node| db.world.reconnect(node_id(node)));
    db.run(5);
    assert_eq!(db.traffic(), [2]);
    db.claim(2, false);
    assert_eq!(db.traffic(), [1]);
}

#[test]
fn an_update_takes_the_unready_task_first_and_the_primary_last() {
    for kind in KINDS.into_iter().chain([""]) {
        for parallelism in [0, 1, 2] {
            let mut db = Members::new(&format!("checks=primary parallelism={parallelism} {kind}"));
            db.claim(1, true);
            db.set_ready(3, false);
            db.update("image=v2");
            db.run(20);
            assert_eq!(
                (&db.stopped[..], db.rollout()),
                (&[2, 1][..], RolloutState::Updating),
                "{kind} {parallelism}"
            );
            db.claim(2, true);
            assert_eq!(db.rollout(), RolloutState::Completed);
        }
    }
}

#[test]
fn an_update_that_leaves_no_primary_or_does_not_stay_ready_is_rolled_back() {
    let mut db = Members::new(KINDS[0]);
    db.update("checks=primary");
    db.run(100);
    assert_eq!(
        (db.rollout(), db.traffic().len()),
        (RolloutState::RollbackCompleted, 3)
    );
    for kind in KINDS.into_iter().chain([""]) {
        let mut db = Members::new(kind);
        db.update("image=v2 monitor=5s");
        db.run(3);
        db.set_ready(1, false);
        db.run(100);
        assert_eq!(
            (db.rollout(), &db.stopped[..]),
            (RolloutState::RollbackCompleted, &[1][..]),
            "{kind}"
        );
    }
}

#[test]
fn an_update_waits_for_a_lost_member_and_is_not_rolled_back() {
    for (kind, is_drained) in [(KINDS[0], false), (KINDS[0], true), (KINDS[2], false)] {
        for way_out in ["return", "override", "deadline"] {
            let mut db = Members::new(kind);
            if is_drained {
                db.set(3, Availability::Drain, true)
            } else {
                db.lose(3)
            }
            db.run(2);
            db.stopped.clear();
            db.update("image=v2");
            db.run(59);
            assert!(
                db.stopped.is_empty() && db.reasons().contains("db.3 is not ready"),
                "{kind}: {}",
                db.reasons()
            );
            match way_out {
                "return" if is_drained => db.set(3, Availability::Active, false),
                "return" => db.world.reconnect(node_id(3)),
                "override" => db.update("max-unavailable=2"),
                _ => {
                    db.run(100);
                    assert_eq!(
                        (db.rollout(), db.stopped.len()),
                        (RolloutState::Paused, 0),
                        "{kind}"
                    );
                    db.update("max-unavailable=2");
                }
            }
            db.run(30);
            assert_eq!(db.rollout(), RolloutState::Completed, "{kind} {way_out}");
        }
    }
}

#[test]
fn a_member_that_fails_during_a_wait_is_replaced_out_of_turn() {
    let mut db = Members::new(KINDS[0]);
    db.update("image=v2");
    db.world.settle();
    db.set_ready(3, false);
    db.run(30);
    assert_eq!(db.rollout(), RolloutState::Completed);
}

#[test]
fn members_that_are_all_unready_are_replaced_together() {
    let mut db = Members::new(KINDS[0]);
    db.world
        .agents
        .images
        .entry("v2".to_owned())
        .or_default()
        .start = None;
    (1..=3).for_each(|slot| db.set_ready(slot, false));
    db.update("image=v2");
    db.run(5);
    assert_eq!(
        db.world
            .state
            .tasks()
            .filter(|task| task.status.state == TaskState::Starting)
            .count(),
        3
    );
}

#[test]
fn a_larger_budget_resumes_no_failed_update() {
    let mut db = Members::new(KINDS[0]);
    db.world
        .agents
        .images
        .entry("v2".to_owned())
        .or_default()
        .start = None;
    db.update("image=v2 action=pause");
    db.run(70);
    db.update("max-unavailable=2");
    assert_eq!(db.rollout(), RolloutState::Paused);
}

#[test]
fn a_drain_waits_for_a_lost_member_and_says_so() {
    for keeps_volumes in [false, true] {
        let mut db = Members::new(KINDS[0]);
        db.lose(3);
        db.set(1, Availability::Drain, keeps_volumes);
        db.run(30);
        let left = |db: &Members| {
            DrainJudge::new(node_id(1))
                .progress(&db.world.state, &db.down(), Duration::ZERO)
                .1
        };
        let first = left(&db).remove(0);
        assert!(
            first.state == ProgressState::Stuck && first.reason.contains("--max-unavailable 2 db"),
            "{first:?}"
        );
        db.world.reconnect(node_id(3));
        db.run(10);
        assert_eq!((left(&db).len(), &db.stopped[..]), (0, &[1][..]));
    }
}

#[test]
fn operations_take_turns_and_one_that_can_never_fit_fails() {
    let mut db = Members::new(KINDS[0]);
    ["data-1", "data-2", "data-3"]
        .into_iter()
        .for_each(|volume| db.begin_move(volume));
    db.run(20);
    assert!(
        db.ready()
            .map(|task| task.node_id)
            .eq([Some(node_id(4)); 3])
    );

    db.set(4, Availability::Drain, true);
    db.run(5);
    assert!(db.ready().count() == 3 && db.reasons().contains("3 tasks of db would stop together"));

    let mut db = Members::new("pinned=data replicas=1");
    db.update("replicas=3 max-unavailable=1");
    db.run(3);
    db.begin_move("data");
    db.run(5);
    let failure = db.world.state.operations().finished[0]
        .failure
        .as_ref()
        .expect("a failure");
    assert!(
        failure
            .to_string()
            .starts_with("3 tasks of db would stop together")
            && db.stopped.is_empty()
    );
}

#[test]
fn the_primary_is_the_last_to_be_scaled_away() {
    let mut db = Members::new("checks=primary");
    db.claim(3, true);
    db.update("replicas=1");
    db.run(3);
    assert_eq!(db.traffic(), [3]);
}

proptest! {
    #![proptest_config(crate::properties::config(32))]

    /// `Members::run` checks the budget, and the world the invariants of each plan.
    #[test]
    fn no_mix_of_changes_and_faults_exceeds_the_budget(
        kind in 0..KINDS.len(),
        steps in prop::collection::vec((0..9, 1..=3_u32, 1..4_u32), 1..12),
    ) {
        play(KINDS[kind], &steps);
    }
}

fn play(kind: &str, steps: &[(i32, u32, u32)]) {
    let mut db = Members::new(&format!("checks=primary {kind}"));
    for &(step, which, seconds) in steps {
        match step {
            0 => db.update(&format!("image=v{which} parallelism={seconds}")),
            1 => db.lose(which),
            2 => db.world.reconnect(node_id(which)),
            3 => db.set_ready(which, seconds == 1),
            4 => db.claim(which, seconds > 1),
            5 => db.set(which, Availability::Drain, seconds == 1),
            6 => db.set(which, Availability::Active, false),
            7 => db.begin_move(&format!("data-{which}")),
            _ => db.world.new_leader(),
        }
        db.run(seconds);
        assert!(db.traffic().len() <= 1);
    }
    for node in 1..=4 {
        db.world.reconnect(node_id(node));
        db.set(node, Availability::Active, false);
        db.set_ready(node, true);
    }
    db.run(40);
    assert_eq!((db.ready().count(), db.reasons().as_str()), (3, ""));
    assert!(
        db.world
            .state
            .tasks()
            .all(|task| !task.is_active() || task.status.state == TaskState::Running)
    );
    db.world.check();
}
