//! Moves, drains and schedules, with the real planner and jobs that the test controls.

mod defaults;

use std::time::Duration;

use muster_core::{
    cluster::{drain::DrainJudge, liveness::ClusterView},
    command::{Command, OperationCommand, VolumeCommand},
    plan::IdSource,
    preview::Simulation,
    state::{
        BackupStore, BackupSubject, CommandOutcome, OperationFailure, OperationKind, OperationSpec,
        OperationStep,
    },
    volumes::{
        operations::{
            backups, driver,
            driver::{JobReport, JobState},
            moves, returns,
        },
        removal,
    },
};
use muster_types::{
    backup::{self, Retention},
    cluster::ClusterSpec,
    file::SealedContent,
    id::{NodeId, OperationId, TaskId, VolumeId},
    node::{Availability, NodeSpec, NodeState},
    progress::ProgressState,
    schedule::Schedule,
    task_state::TaskState,
    volume::{Volume, VolumeCopy},
};

use crate::{
    agents::ImageBehavior,
    spec,
    world::{World, node_id},
};

const TICK: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct OperationIds(pub(crate) u128);

impl IdSource for OperationIds {
    fn task_id(&mut self) -> TaskId {
        self.0 += 1;
        TaskId::from_bits(self.0)
    }
}

/// The service `db` with the volume `data` begins on the first of three nodes.
struct Lab {
    world: World,
    ids: OperationIds,
    /// Every job fails in this step.
    fails_at: Option<OperationStep>,
}

pub(crate) fn view(world: &World) -> ClusterView<'_> {
    ClusterView {
        state: &world.state,
        liveness: world.liveness(),
        now: world.now,
    }
}

pub(crate) fn add_store(world: &mut World) {
    let store = BackupStore {
        name: "nas".to_owned(),
        url: "/mnt".to_owned(),
        credentials: None,
        password: SealedContent::new(Vec::new()),
        schedule: Schedule::new("@yearly", "UTC").expect("valid"),
        keep: Retention::default(),
        is_read_only: false,
        is_inherited: false,
        key_directory: String::new(),
        successor: None,
    };
    world.commit(
        OperationCommand::PutStore {
            store,
            is_update: false,
        }
        .into(),
    );
}

impl Lab {
    fn new(words: &[&str], labels: &[(&str, &str)]) -> Self {
        let mut world = World::new(ClusterSpec::default(), 3);
        world.commit(Command::Volumes(VolumeCommand::Confirm));
        let mut spec = Box::new(spec::base("db"));
        ["pinned=data"]
            .iter()
            .chain(words)
            .for_each(|word| spec::set(&mut spec, word));
        spec.labels.extend(
            labels
                .iter()
                .map(|(key, value)| (backup::label("data", key), (*value).to_owned())),
        );
        let id = world.next_service_id();
        world.commit(Command::CreateService { id, spec });
        let mut lab = Self {
            world,
            ids: OperationIds(0),
            fails_at: None,
        };
        lab.run(4);
        assert_eq!(lab.running(), [node_id(1)]);
        lab
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..seconds * 2 {
            let view = view(&self.world);
            let steps = view.state.operations().active.iter().filter_map(|row| {
                let failure = (self.fails_at == Some(row.step))
                    .then(|| OperationFailure::Job("broken".to_owned()));
                let report = JobReport {
                    state: JobState::Done,
                    failure,
                    ..JobReport::default()
                };
                driver::next(view, row, &report, &report)
            });
            let mut commands: Vec<_> = steps.collect();
            // A deposed leader proposes the same runs under other ids.
            commands.extend(
                [
                    backups::due(view, &mut self.ids),
                    backups::due(view, &mut self.ids),
                ]
                .concat(),
            );
            commands.extend(returns::due(view).map(OperationCommand::Return));
            commands
                .extend(moves::next_of_drains(view, &mut self.ids).map(OperationCommand::Begin));
            commands
                .into_iter()
                .for_each(|command| _ = self.world.commit(command.into()));
            self.world.run_until(self.world.now + TICK);
            let mut active = self.world.state.operations().active.iter();
            let is_copying = active.any(|row| row.step == OperationStep::FinalCopy);
            assert!(self.running().len() <= usize::from(!is_copying));
        }
    }

    fn running(&self) -> Vec<NodeId> {
        self.world
            .state
            .tasks()
            .filter(|task| task.status.state == TaskState::Running)
            .filter_map(|task| task.node_id)
            .collect()
    }

    fn availability(&self, availability: Availability, keeps_volumes: bool) -> Command {
        let node = self.world.state.node(node_id(1)).expect("a node");
        let spec = NodeSpec {
            availability,
            ..node.spec.clone()
        };
        OperationCommand::Drain {
            id: node.id,
            version: node.version,
            spec,
            keeps_volumes,
        }
        .into()
    }

    fn set(&mut self, availability: Availability, keeps_volumes: bool) {
        self.world
            .commit(self.availability(availability, keeps_volumes));
    }

    fn drain_progress(&self) -> Vec<(ProgressState, String)> {
        let (_, left) =
            DrainJudge::new(node_id(1)).progress(&self.world.state, &[].into(), Duration::ZERO);
        left.into_iter()
            .map(|one| (one.state, one.reason))
            .collect()
    }

    fn begin_move(&mut self) {
        let kind = OperationKind::Move {
            to: node_id(2),
            is_drain: false,
        };
        let spec = OperationSpec {
            id: OperationId::from_bits(self.ids.task_id().bits()),
            volumes: vec!["data".to_owned()],
            kind,
            bytes_per_second: 0,
        };
        assert!(matches!(
            self.world.commit(OperationCommand::Begin(spec).into()),
            CommandOutcome::Done { .. }
        ));
    }
}

#[test]
fn a_drain_moves_the_volume_as_its_dry_run_says_whatever_the_restart_policy() {
    let mut lab = Lab::new(&["restart=none"], &[]);
    let mut simulation =
        Simulation::new(lab.world.state.clone(), lab.world.liveness(), lab.world.now);
    simulation
        .apply(lab.availability(Availability::Drain, false))
        .expect("accepted");
    simulation.settle();
    let predicted = simulation
        .state()
        .volumes()
        .get("data")
        .and_then(|volume| volume.node);
    lab.set(Availability::Drain, false);
    lab.run(10);
    assert_eq!(
        (lab.running(), predicted),
        (vec![node_id(2)], Some(node_id(2)))
    );
    assert_eq!(lab.drain_progress(), []);
}

#[test]
fn after_a_failure_in_any_step_the_task_runs_on_its_drained_or_paused_node() {
    use OperationStep::{Copy, FinalCopy, Prepare, Stop};
    for step in [Prepare, Copy, Stop, FinalCopy] {
        let mut lab = Lab::new(&[], &[]);
        lab.fails_at = Some(step);
        lab.set(Availability::Pause, false);
        lab.begin_move();
        lab.run(10);
        assert_eq!(lab.running(), [node_id(1)], "{step:?}");
        lab.set(Availability::Drain, false);
        lab.run(20);
        assert_eq!(lab.running(), [node_id(1)], "{step:?}");
        let (state, reason) = lab.drain_progress().remove(0);
        assert!(
            state == ProgressState::Stuck && reason.starts_with("its move failed: broken"),
            "{reason}"
        );
        lab.fails_at = None;
        lab.run(40);
        if matches!(step, Stop | FinalCopy) {
            assert_eq!(lab.running(), [node_id(1)], "two outages are enough");
            lab.set(Availability::Drain, false);
            lab.run(10);
        }
        assert_eq!(lab.running(), [node_id(2)], "{step:?}");
    }
}

#[test]
fn no_other_task_takes_the_room_of_a_stopped_one() {
    let mut lab = Lab::new(&["host-port=80"], &[]);
    lab.fails_at = Some(OperationStep::FinalCopy);
    let mut spec = Box::new(spec::base("other"));
    spec::set(&mut spec, "host-port=80");
    spec.task
        .placement
        .constraints
        .push(muster_types::parse::constraint(&format!("node.id=={}", node_id(1))).expect("valid"));
    let id = lab.world.next_service_id();
    lab.world.commit(Command::CreateService { id, spec });
    lab.begin_move();
    lab.run(10);
    assert!(
        lab.world
            .state
            .tasks_of_service(id)
            .all(|task| task.node_id.is_none())
    );
    assert_eq!(lab.running(), [node_id(1)]);
}

#[test]
fn with_keep_volumes_the_task_waits_for_its_node() {
    let mut lab = Lab::new(&[], &[]);
    lab.set(Availability::Drain, true);
    lab.run(10);
    assert_eq!((lab.running(), lab.drain_progress()), (vec![], vec![]));
    lab.set(Availability::Active, false);
    lab.run(4);
    assert_eq!(lab.running(), [node_id(1)]);
}

#[test]
fn the_source_keeps_its_copy_for_a_day_and_while_the_volume_is_in_doubt() {
    let mut lab = Lab::new(&[], &[]);
    lab.begin_move();
    lab.run(10);
    let expired = |world: &World, hours| {
        driver::expired(ClusterView {
            now: world.now + Duration::from_hours(hours),
            ..view(world)
        })
        .count()
    };
    assert_eq!(
        expired(&lab.world, 25),
        0,
        "the target has not confirmed its data"
    );
    let copy = lab
        .world
        .state
        .volumes()
        .get("data")
        .map(|volume| VolumeCopy::Marked(volume.marker()));
    lab.world.commit(Command::Volumes(VolumeCommand::Report {
        node: node_id(2),
        changes: vec![("data".to_owned(), copy)],
    }));
    assert_eq!([23, 25].map(|hours| expired(&lab.world, hours)), [0, 1]);
    lab.world.set_liveness(node_id(2), NodeState::Down);
    assert_eq!(expired(&lab.world, 25), 0);
}

#[test]
fn the_copy_at_the_source_outlasts_its_readers_and_keeps_what_was_written() {
    for is_reader in [true, false] {
        let mut lab = Lab::new(&[], &[]);
        let marked = |world: &mut World, node| {
            let copy = world
                .state
                .volumes()
                .get("data")
                .map(|volume| VolumeCopy::Marked(volume.marker()));
            let node = node_id(node);
            let changes = vec![("data".to_owned(), copy)];
            world.commit(Command::Volumes(VolumeCommand::Report { node, changes }));
        };
        marked(&mut lab.world, 1);
        lab.begin_move();
        lab.run(10);
        let mut world = lab.world;
        marked(&mut world, 2);
        let is_removed = |world: &World| {
            let later = ClusterView {
                now: world.now + Duration::from_hours(25),
                ..view(world)
            };
            let volume = world.state.volumes().get("data").expect("a volume");
            [
                driver::expired(later).count() == 1,
                removal::is_outdated(&world.state, &[].into(), volume, node_id(1)),
            ]
        };
        assert_eq!(is_removed(&world), [true; 2]);

        let id = world.next_service_id();
        let mut spec = Box::new(spec::base("other"));
        for word in ["volume=data", "avoid=n2", "avoid=n3"] {
            spec::set(&mut spec, word);
        }
        spec.task.container.mounts[0].read_only = is_reader;
        world.commit(Command::CreateService { id, spec });
        world.run_until(world.now + Duration::from_secs(5));
        assert_eq!(is_removed(&world), [false; 2], "reader: {is_reader}");
        world.commit(Command::RemoveService { id });
        world.run_until(world.now + Duration::from_secs(60));
        assert_eq!(is_removed(&world), [is_reader; 2]);
    }
}

#[test]
fn each_due_time_starts_one_backup_and_a_missed_one_is_overdue_until_it_is_made() {
    let mut lab = Lab::new(
        &[],
        &[
            ("store", "nas"),
            ("schedule", "* * * * *"),
            ("method", "stop"),
        ],
    );
    add_store(&mut lab.world);
    let runs = |lab: &Lab| -> Vec<OperationSpec> {
        lab.world
            .state
            .operations()
            .newest_first()
            .map(|row| row.spec.clone())
            .filter(|spec| spec.has_volume("data"))
            .collect()
    };
    let is_overdue = |lab: &Lab| {
        lab.world
            .state
            .operations()
            .record(&BackupSubject::Volume("data".to_owned()))
            .expect("a record")
            .is_overdue
    };
    while runs(&lab).is_empty() {
        lab.run(1);
    }
    for _ in 0..5 {
        lab.world.new_leader();
        lab.run(26);
    }
    assert_eq!(
        (runs(&lab).len(), is_overdue(&lab), lab.running()),
        (3, false, vec![node_id(1)])
    );
    let late = OperationSpec {
        id: OperationId::from_bits(1 << 64),
        ..runs(&lab).remove(0)
    };
    assert!(matches!(
        lab.world.commit(OperationCommand::Begin(late).into()),
        CommandOutcome::Rejected(_)
    ));

    lab.world.set_liveness(node_id(1), NodeState::Down);
    lab.run(180);
    assert_eq!((runs(&lab).len(), is_overdue(&lab)), (3, true));
    lab.world.set_liveness(node_id(1), NodeState::Ready);
    lab.run(20);
    assert_eq!((runs(&lab).len(), is_overdue(&lab)), (4, false));
}

#[test]
fn a_failed_run_is_repeated_with_growing_delays_and_an_outage_only_within_its_hour() {
    for (method, expected) in [
        ("snapshot", &[0, 5, 10, 20, 40, 80, 140][..]),
        ("stop", &[0, 5, 10, 20, 40]),
    ] {
        let mut lab = Lab::new(
            &[],
            &[("store", "nas"), ("schedule", "@daily"), ("method", method)],
        );
        add_store(&mut lab.world);
        lab.fails_at = Some(OperationStep::Prepare);
        lab.run(2);
        let record = |lab: &Lab| {
            let subject = BackupSubject::Volume("data".to_owned());
            lab.world
                .state
                .operations()
                .record(&subject)
                .expect("a record")
                .clone()
        };
        let due = record(&lab).cursor.expect("a schedule").next;
        let attempts = |lab: &mut Lab, minutes: std::ops::Range<u64>| {
            let mut begun = Vec::new();
            for minute in minutes {
                let now = due + Duration::from_mins(minute);
                lab.world.run_until(now);
                lab.run(2);
                begun.extend(
                    record(lab)
                        .attempt
                        .is_some_and(|(at, _)| at >= now)
                        .then_some(minute),
                );
            }
            begun
        };
        assert_eq!(attempts(&mut lab, 0..150), expected, "{method}");
        lab.fails_at = None;
        let repaired = attempts(&mut lab, 150..300);
        assert_eq!(
            repaired,
            (method == "snapshot")
                .then_some(200)
                .into_iter()
                .collect::<Vec<_>>()
        );
        assert_eq!(record(&lab).failure.is_none(), method == "snapshot");
        lab.fails_at = Some(OperationStep::Prepare);
        assert_eq!(
            attempts(&mut lab, 1_440..1_447),
            [1_440, 1_445],
            "the next night"
        );
    }
}

#[test]
fn a_volume_returns_from_a_target_that_rejects_its_task_unless_one_has_run_there() {
    for (has_run, restart) in [(false, &[][..]), (false, &["restart=none"]), (true, &[])] {
        let mut lab = Lab::new(restart, &[]);
        let volume = lab
            .world
            .state
            .volumes()
            .get("data")
            .expect("pinned")
            .clone();
        lab.world.commit(Command::Volumes(VolumeCommand::Report {
            node: node_id(1),
            changes: vec![("data".to_owned(), Some(VolumeCopy::Marked(volume.marker())))],
        }));
        let service = lab
            .world
            .state
            .service_named("db")
            .expect("a service")
            .clone();
        let image = service.spec.task.container.image;
        let misplaced = ImageBehavior {
            missing_on: Some(node_id(2)),
            ..ImageBehavior::default()
        };
        if has_run {
            lab.begin_move();
            lab.run(10);
            lab.world.agents.images.insert(image, misplaced);
            lab.world.agents.reboot(node_id(2), lab.world.now);
        } else {
            lab.world.agents.images.insert(image, misplaced);
            lab.begin_move();
        }
        lab.run(30);
        let state = &lab.world.state;
        let failure = state.operations().finished[0]
            .failure
            .as_ref()
            .map(ToString::to_string);
        let node = state.volumes().get("data").and_then(|volume| volume.node);
        if has_run {
            assert_eq!(
                (node, lab.running(), failure),
                (Some(node_id(2)), vec![], None)
            );
        } else {
            assert_eq!((node, lab.running()), (Some(node_id(1)), vec![node_id(1)]));
            assert!(
                failure
                    .as_ref()
                    .is_some_and(|why| why.contains("the data is back on node n1")),
                "{failure:?}"
            );
        }
    }
}

#[test]
fn the_check_says_how_old_the_backup_is_that_brings_a_site_back() {
    let mut lab = Lab::new(&["port=80"], &[("store", "nas"), ("schedule", "* * * * *")]);
    add_store(&mut lab.world);
    lab.run(70);
    let query = muster_core::cluster::host_loss::LossQuery {
        voters: (1..=3).map(|node| (node_id(node), true)).collect(),
        ..Default::default()
    };
    let losses = muster_core::cluster::host_loss::check(view(&lab.world), &query);
    let later = lab.world.now + Duration::from_hours(9);
    assert_eq!(
        losses[0].sites[0].describe(later),
        "db is offline until you restore; backup 9 hours old"
    );
}

#[test]
fn an_inherited_store_gets_no_scheduled_backup_until_the_decision_and_then_the_missed_one() {
    let mut lab = Lab::new(&[], &[("store", "nas"), ("schedule", "* * * * *")]);
    add_store(&mut lab.world);
    lab.run(70);
    let put = |lab: &mut Lab, is_inherited| {
        let store = BackupStore {
            is_inherited,
            ..lab.world.state.operations().stores["nas"].clone()
        };
        lab.world.commit(
            OperationCommand::PutStore {
                store,
                is_update: true,
            }
            .into(),
        );
    };
    let count = |lab: &Lab| {
        lab.world
            .state
            .operations()
            .newest_first()
            .filter(|row| row.spec.has_volume("data"))
            .count()
    };
    let before = count(&lab);
    put(&mut lab, true);
    lab.run(120);
    assert_eq!(count(&lab), before);
    put(&mut lab, false);
    lab.run(1);
    assert_eq!(count(&lab), before + 1);
}

#[test]
fn a_backup_stores_the_state_again_after_the_first_data_or_other_settings() {
    let mut lab = Lab::new(&[], &[("store", "nas"), ("schedule", "* * * * *")]);
    add_store(&mut lab.world);
    let states = |lab: &Lab| {
        let all = lab.world.state.operations().newest_first();
        all.filter(|row| row.spec.volumes.is_empty()).count()
    };
    let name = "late".to_owned();
    lab.world.commit(Command::Volumes(VolumeCommand::Create {
        id: VolumeId::from_bits(7),
        name: name.clone(),
        labels: [].into(),
        node: Some(node_id(2)),
    }));
    lab.run(130);
    let before = states(&lab);
    lab.run(60);
    assert_eq!(states(&lab), before, "nothing has changed");

    let marker = lab.world.state.volumes().get(&name).map(Volume::marker);
    let first_data = Command::Volumes(VolumeCommand::Report {
        node: node_id(2),
        changes: vec![(name.clone(), marker.map(VolumeCopy::Marked))],
    });
    let settings = OperationCommand::SetBackups(vec![(name, None)]).into();
    for (count, change) in [(1, first_data), (2, settings)] {
        lab.world.commit(change);
        lab.run(130);
        assert_eq!(states(&lab), before + count);
    }
}

#[test]
fn a_verification_that_cannot_begin_becomes_overdue() {
    let mut lab = Lab::new(&[], &[("store", "nas"), ("verify_schedule", "* * * * *")]);
    add_store(&mut lab.world);
    lab.run(180);
    let subject = BackupSubject::Verification("data".to_owned());
    let record = lab.world.state.operations().record(&subject);
    assert!(record.is_some_and(|record| record.is_overdue), "{record:?}");
}
