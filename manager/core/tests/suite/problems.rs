//! Tests the list of problems: each cause, and that work in progress is none.

use std::{collections::BTreeMap, time::Duration};

use muster_core::{
    cluster::{
        problems,
        problems::{LeaderFacts, ManagerHealth},
    },
    command::{Command, VolumeCommand},
    formats::LOG_FORMAT,
    volumes::node_name,
};
use muster_types::{
    assignment::TaskReport,
    endpoint::{ClosedPort, ClosedReason, Protocol},
    id::NodeId,
    node::{NodeDescription, Role},
    observation::{DiskUser, FullDisk, TrafficPath},
    problem::Problem,
    service::STACK_LABEL,
    task::{Evidence, TaskStatus},
    task_state::TaskState,
    trust::Digest,
    volume::{ForeignWriter, VolumeCopy},
};

use crate::{
    scenario, spec,
    world::{World, node_id},
};

/// A world with the facts that only a real leader has.
pub(crate) struct TestCluster {
    world: Option<World>,
    voters: BTreeMap<NodeId, ManagerHealth>,
    closed_ports: BTreeMap<NodeId, Vec<ClosedPort>>,
    probers: Vec<NodeId>,
    foreign_writers: BTreeMap<NodeId, BTreeMap<String, ForeignWriter>>,
}

impl TestCluster {
    pub(crate) fn after(script: &str) -> Self {
        let mut cluster = Self {
            world: None,
            voters: BTreeMap::new(),
            closed_ports: BTreeMap::new(),
            probers: Vec::new(),
            foreign_writers: BTreeMap::new(),
        };
        cluster.play("cluster nodes=3; image bad exit=1 after=1s");
        // These clusters have no store.
        let world = cluster.world();
        let before = world.state.cluster().expect("a cluster").clone();
        let version = before.version;
        let mut spec = Box::new(before.spec);
        spec.are_backups_optional = true;
        world.commit(Command::UpdateCluster { version, spec });
        cluster.play(script);
        cluster
    }

    /// Runs commands of scenarios that are separated by semicolons.
    pub(crate) fn play(&mut self, script: &str) -> &mut Self {
        for line in script.split(';') {
            let trace = scenario::command(&mut self.world, line);
            assert!(
                !trace.iter().any(|line| line.starts_with("rejected")),
                "{line}: {trace:?}"
            );
        }
        self
    }

    pub(crate) fn world(&mut self) -> &mut World {
        self.world.as_mut().expect("a world")
    }

    pub(crate) fn problems(&self) -> Vec<Problem> {
        let world = self.world.as_ref().expect("a world");
        let nodes = world.state.nodes();
        let facts = LeaderFacts {
            volume_sizes: &BTreeMap::new(),
            routes: &Default::default(),
            listeners: &BTreeMap::new(),
            route_traffic: &Default::default(),
            dead_ports: &Default::default(),
            probers: &self.probers,
            foreign_writers: &self.foreign_writers,
            failed_pins: &BTreeMap::new(),
            missed_writes: &[],
            now: world.now,
            liveness: world.liveness(),
            voters: &self.voters,
            closed_ports: &self.closed_ports,
            node_names: &nodes
                .map(|node| (node.id, node_name(&world.state, node.id)))
                .collect(),
        };
        problems::list(&world.state, &facts)
    }

    /// Checks the kind and the subject of all problems.
    #[track_caller]
    pub(crate) fn has(&mut self, expected: &[&str]) -> &mut Self {
        let problems = self.problems();
        let short =
            |problem: &Problem| format!("{} {}", problem.cause.kind(), problem.subject.name);
        let found: Vec<String> = problems
            .iter()
            .map(|problem| short(problem).trim().to_owned())
            .collect();
        assert_eq!(found, expected, "{problems:#?}");
        self
    }

    #[track_caller]
    pub(crate) fn says(&mut self, words: &str) -> &mut Self {
        let lines: Vec<String> = self.problems().iter().map(ToString::to_string).collect();
        assert!(lines.iter().any(|line| line.contains(words)), "{lines:#?}");
        self
    }

    /// Checks the problems every half second.
    #[track_caller]
    fn keeps(&mut self, expected: &[&str], seconds: u32) -> &mut Self {
        for _ in 0..2 * seconds {
            self.has(expected).play("run 500ms");
        }
        self
    }

    fn describe(&mut self, number: u32, change: impl FnOnce(&mut NodeDescription)) -> &mut Self {
        let node = self
            .world()
            .state
            .node(node_id(number))
            .expect("a node")
            .clone();
        let mut description = Box::new(node.description.expect("a description"));
        change(&mut description);
        self.world().commit(Command::DescribeNode {
            id: node.id,
            description,
            address: node.address,
        });
        self
    }
}

#[test]
fn work_in_progress_is_no_problem() {
    let mut cluster = TestCluster::after(
        "image slow start=20s; image done exit=0 after=1s; image long exit=0 after=5m",
    );
    for script in [
        "service create web replicas=3 image=slow; service create log global",
        "service create job job=2 image=done; service create batch job=1 image=long",
        "service create cron image=done restart-delay=5s; service create once image=done \
         restart=none",
        "service update web image=v2",
        "service rollback web",
        "node 3 drain",
        "service scale web 0; node 2 shutdown",
        "node 2 started; node 3 down",
        "leader",
    ] {
        cluster.play(script).keeps(&[], 40);
    }
}

#[test]
fn services_count_as_unready_until_each_replica_is_ready() {
    let mut cluster =
        TestCluster::after("image slow start=20s; image done exit=0 after=1s; image long start=5m");
    for (script, expected) in [
        ("service create web replicas=2 image=slow; run 1s", 1),
        ("run 30s", 0),
        (
            "service scale web 3; service create db image=slow; run 1s",
            2,
        ),
        ("run 30s; service create batch job=1 image=long; run 1s", 0),
        (
            "service create cron image=done restart-delay=1m; run 20s",
            0,
        ),
    ] {
        let state = &cluster.play(script).has(&[]).world().state;
        assert_eq!(problems::unready(state, &[].into()), expected, "{script}");
    }
}

#[test]
fn a_foreign_writer_is_a_problem_while_a_task_waits_or_runs() {
    let mut cluster = TestCluster::after(
        "image slow start=20s; volume on data n2; service create db pinned=data image=slow; run 2s",
    );
    let writers = [("data".to_owned(), ForeignWriter::new("shop-db-1", None))];
    cluster.foreign_writers.insert(node_id(2), writers.into());
    cluster.keeps(&["volume-foreign-writer data"], 30);
    cluster.says("container shop-db-1, which node n2 does not manage");
    for (writer, text) in [
        (
            ForeignWriter::new("db `x`\u{1b}", Some(7)),
            "process 7 (db__x__), which node n2",
        ),
        (ForeignWriter::new("nfsd", Some(7)), "process 7 (nfsd)"),
        (ForeignWriter::Unknown, "node n2 cannot check whether"),
    ] {
        let decoded = ForeignWriter::new(writer.name(), writer.process_id());
        assert_eq!(decoded, writer);
        let writers = [("data".to_owned(), writer)];
        cluster.foreign_writers.insert(node_id(2), writers.into());
        cluster.says(text);
    }
    cluster.has(&["volume-writers-unknown data"]);
    cluster.play("service scale db 0; run 20s").has(&[]);
}

#[test]
fn a_node_that_is_down_has_one_problem() {
    let mut cluster =
        TestCluster::after("service create web replicas=3; run 5s; node 2 engine-off");
    cluster
        .has(&["engine-unavailable n2"])
        .says("its engine does not respond");
    cluster
        .voters
        .insert(node_id(2), ManagerHealth::Unreachable);
    cluster.play("node 2 down").keeps(&["node-down n2"], 20);
    assert!(cluster.problems()[0].since.is_some());
    cluster
        .play("node 2 up; node 2 engine-on")
        .has(&["manager-unreachable n2"]);
}

#[test]
fn the_quorum_is_at_risk_when_no_further_manager_may_fail() {
    let mut cluster = TestCluster::after("node 4 new; node 5 new");
    cluster.voters = (1..=5)
        .map(|number| (node_id(number), ManagerHealth::Working))
        .collect();
    cluster.has(&[]);
    cluster.voters.insert(node_id(2), ManagerHealth::DiskFull);
    cluster.has(&["manager-disk-full n2"]);
    cluster
        .voters
        .insert(node_id(3), ManagerHealth::Unreachable);
    cluster
        .has(&[
            "quorum-at-risk",
            "manager-disk-full n2",
            "manager-unreachable n3",
        ])
        .says("only 3 of 5");
    cluster.voters = [(node_id(1), ManagerHealth::Working)].into();
    cluster.has(&[]);
}

#[test]
fn missing_networks_count_once_a_service_has_one() {
    let mut cluster = TestCluster::after("network create app");
    cluster
        .describe(2, |node| {
            node.networking.unavailable = Some("no nft".to_owned())
        })
        .has(&[]);
    cluster
        .play("service create web network=app")
        .has(&["networks-unavailable n2"]);
}

#[test]
fn a_closed_port_is_one_problem_of_its_service() {
    let mut cluster =
        TestCluster::after("service create web port=8000; service create other port=8001");
    let port = ClosedPort {
        protocol: Protocol::Tcp,
        port: 8000,
        reason: ClosedReason::InUse,
    };
    for number in [1, 2] {
        cluster
            .closed_ports
            .insert(node_id(number), vec![port.clone()]);
        cluster.describe(number, |node| node.problems.push(port.to_string()));
    }
    cluster
        .has(&["port-closed web"])
        .says("port 8000/tcp is closed on n1 and n2");
    cluster.describe(2, |node| node.problems.push("the disk is full".to_owned()));
    cluster.has(&["node-degraded n2", "port-closed web"]);
}

#[test]
fn a_certificate_is_overdue_after_three_quarters_of_its_life() {
    let mut cluster = TestCluster::after("run 1s");
    let mut certificate = muster_fixtures::certificate(node_id(2), Role::Worker);
    certificate.expires_at = cluster.world().now + Duration::from_secs(100);
    cluster.world().commit(Command::CertifyNode {
        id: node_id(2),
        certificate,
        log_format: LOG_FORMAT,
    });
    cluster
        .play("run 70s")
        .has(&[])
        .play("run 10s")
        .has(&["certificate-not-renewed n2"]);
}

#[test]
fn a_root_rotation_is_blocked_only_by_a_node_that_is_down() {
    let mut cluster = TestCluster::after("run 1s");
    let mut authority = muster_fixtures::initial_trust().authority;
    authority.root.digest = Digest([9; 32]);
    cluster.world().commit(Command::RotateRoot { authority });
    cluster
        .has(&[])
        .play("node 3 down")
        .has(&["root-rotation-blocked", "node-down n3"]);
}

#[test]
fn a_drain_without_another_node_is_stuck() {
    TestCluster::after("node 2 pause; node 3 pause; service create web; run 5s; node 1 drain")
        .keeps(&[], 9)
        .play("run 2s")
        .has(&["drain-stuck n1"])
        .says("web.1 cannot move: no node fits")
        .play("node 2 active")
        .keeps(&[], 10);
}

#[test]
fn tasks_without_a_node_share_the_planners_reason() {
    let mut cluster = TestCluster::after("service create log global constraint=zone:a");
    let mut spec = spec::base("shop_web");
    spec::set(&mut spec, "replicas=9");
    spec::set(&mut spec, "constraint=zone:a");
    spec.labels
        .insert(STACK_LABEL.to_owned(), "shop".to_owned());
    let id = cluster.world().next_service_id();
    let spec = Box::new(spec);
    cluster.world().commit(Command::CreateService { id, spec });
    cluster
        .keeps(&[], 9)
        .play("run 2s")
        .has(&["no-eligible-node log", "tasks-unplaced shop_web"])
        .says("it runs on no node: no node fits: all 3 fail the constraint")
        .says("shop_web.4 and 5 more cannot be placed: no node fits: all 3 fail the constraint");
    let web = &cluster.problems()[1];
    assert_eq!(
        (web.stack.as_deref(), web.cause.affected().len()),
        (Some("shop"), 9)
    );
    cluster.play("node 1 label=zone:a").keeps(&[], 5);
}

#[test]
fn a_crash_loop_lasts_until_a_task_is_stable() {
    TestCluster::after("service create web replicas=2 image=bad")
        .keeps(&[], 3)
        .play("run 10s")
        .keeps(&["crash-loop web"], 60)
        .says("web.1 and web.2 keep failing: exited with code 1")
        .play("image bad; run 3m")
        .has(&[]);
}

#[test]
fn a_crash_loop_is_listed_before_the_planner_reacts_to_a_failure() {
    let mut cluster = TestCluster::after("service create web");
    for failures in 1..=4 {
        let world = cluster.play("run 20s").world();
        let task = world
            .state
            .tasks()
            .find(|task| task.is_active())
            .expect("a task");
        let report = TaskReport {
            task_id: task.id,
            fence: task.fence,
            status: TaskStatus {
                state: TaskState::Failed,
                at: world.now,
                ..task.status.clone()
            },
        };
        let reports = vec![(task.node_id.expect("a node"), report)];
        world.commit(Command::ReportTasks { reports });
        if failures == 4 {
            cluster.has(&["crash-loop web"]);
        }
        cluster.world().settle();
    }
}

#[test]
fn a_periodic_task_is_late_only_after_its_delay() {
    TestCluster::after(
        "image done exit=0 after=1s; service create cron image=done restart-delay=5m",
    )
    .keeps(&[], 400)
    .play("image done never; run 10m")
    .has(&["replicas-missing cron"]);
}

#[test]
fn a_loop_of_failed_health_checks_names_the_check() {
    let mut cluster = TestCluster::after("service create web");
    for _ in 0..3 {
        let world = cluster.play("run 5s").world();
        let task = world
            .state
            .tasks()
            .find(|task| task.is_active())
            .expect("a task");
        let status = TaskStatus {
            state: TaskState::Failed,
            at: world.now,
            error: Some("unhealthy: status 500".to_owned()),
            evidence: Some(Box::new(Evidence {
                health: Some("status 500".to_owned()),
                ..Evidence::default()
            })),
            ..task.status.clone()
        };
        let report = TaskReport {
            task_id: task.id,
            fence: task.fence,
            status,
        };
        let reports = vec![(task.node_id.expect("a node"), report)];
        world.commit(Command::ReportTasks { reports });
        world.settle();
    }
    cluster.has(&["tasks-unhealthy web"]).says("status 500");
}

#[test]
fn slots_without_another_attempt_are_problems() {
    TestCluster::after(
        "service create web image=bad attempts=1; service create job job=1 image=bad \
         restart=none; run 20s",
    )
    .has(&["job-failed job", "tasks-given-up web"])
    .says("web.1 failed and is not restarted: exited with code 1")
    .play("image bad; service update web force; service update job force; run 20s")
    .has(&[]);
}

#[test]
fn a_start_may_take_two_minutes() {
    TestCluster::after("image hangs never; service create web image=hangs; run 110s")
        .has(&[])
        .play("run 20s")
        .has(&["replicas-missing web"]);
}

#[test]
fn a_start_that_its_node_holds_back_is_listed_soon_with_the_reason() {
    for mode in ["replicas=1", "job=1"] {
        let mut cluster = TestCluster::after(&format!(
            "image slow prepare=60m; service create db {mode} image=slow; run 1s"
        ));
        let world = cluster.world();
        let task = world.state.tasks().next().expect("a task").clone();
        let report = TaskReport {
            task_id: task.id,
            fence: task.fence,
            status: TaskStatus {
                error: Some("a second database".to_owned()),
                ..TaskStatus::new(TaskState::Ready, world.now, "ready")
            },
        };
        let reports = vec![(task.node_id.expect("a node"), report)];
        world.commit(Command::ReportTasks { reports });
        let service = world.state.service(task.service_id).expect("a service");
        let summary = muster_core::services::progress::summary(&world.state, service, &[].into());
        assert_eq!(summary.obstacle.map(|task| task.id), Some(task.id));
        cluster
            .keeps(&[], 9)
            .play("run 2s")
            .has(&["replicas-missing db"])
            .says("a second database");
    }
}

#[test]
fn a_rollout_that_waits_for_a_user_is_a_problem() {
    TestCluster::after(
        "service create web replicas=3; run 5s; service update web image=v2; service pause web",
    )
    .has(&["rollout-paused web"])
    .play("service resume web; run 1m; service update web image=v3 canary=1; run 1m")
    .has(&["canary-waiting web"])
    .play("service promote web")
    .keeps(&[], 30);
}

#[test]
fn a_failed_update_is_a_problem_until_the_next_change() {
    TestCluster::after(
        "image gone rejected; service create web replicas=2; run 5s; service update web \
         image=gone; run 1m",
    )
    .has(&["rolled-back web"])
    .says("no such image")
    .play("service update web force")
    .keeps(&[], 30)
    .play("service update web image=gone action=pause; run 1m")
    .has(&["rollout-failed web"])
    .says("no such image")
    .play("service rollback web; run 1m")
    .has(&[]);
}

#[test]
fn a_volume_needs_its_node() {
    TestCluster::after("volume on data n2; service create db pinned=data; run 20s")
        .has(&[])
        .play("node 2 down; run 20s")
        .has(&["node-down n2", "tasks-unplaced db", "volume-node-down data"])
        .play("service rm db; node 2 rm")
        .has(&["volume-node-removed data"]);
}

#[test]
fn the_advice_for_a_volume_names_constraints_that_leave_it_no_node() {
    for (constraint, is_named) in [("avoid=n1 avoid=n3", true), ("avoid=n1", false)] {
        let cluster = TestCluster::after(&format!(
            "volume on data n2; service create db pinned=data {constraint}; \
             run 20s; node 2 down; run 20s"
        ));
        let text = cluster.problems().last().expect("a problem").to_string();
        assert!(text.contains("start that host"), "{text}");
        assert_eq!(text.contains("the constraints of db"), is_named, "{text}");
    }
}

#[test]
fn a_volume_that_its_node_cannot_mark_is_a_problem() {
    for copy in [VolumeCopy::Unreadable, VolumeCopy::Unmarked] {
        let mut cluster =
            TestCluster::after("volume on data n2; service create db pinned=data; run 20s");
        cluster
            .world()
            .commit(Command::Volumes(VolumeCommand::Report {
                node: node_id(2),
                changes: vec![("data".to_owned(), Some(copy))],
            }));
        let has_it = |cluster: &TestCluster| {
            let mut problems = cluster.problems().into_iter();
            problems.any(|one| one.cause.kind() == "volume-inaccessible")
        };
        assert!(!has_it(&cluster));
        assert!(has_it(cluster.play("run 2m")));
    }
}

#[test]
fn an_unused_volume_on_a_drained_node_is_in_maintenance() {
    TestCluster::after("volume on data n2; service create db pinned=data; run 20s")
        .play("service scale db 0; run 20s; node 2 drain; node 2 down; run 20s")
        .has(&[])
        .play("service scale db 1; run 20s")
        .has(&["tasks-unplaced db", "volume-node-down data"]);
}

#[test]
fn a_volume_needs_one_copy_of_its_data() {
    let mut cluster =
        TestCluster::after("volume on data n1; volume on data n2; service create db pinned=data");
    cluster.has(&["volume-conflict data"]).says("n1 and n2");
    cluster.play("volume adopt data n2; run 5s").has(&[]);
    let marker = cluster
        .world()
        .state
        .volumes()
        .get("data")
        .expect("a volume")
        .marker();
    for copy in [Some(VolumeCopy::Marked(marker)), None] {
        cluster
            .world()
            .commit(Command::Volumes(VolumeCommand::Report {
                node: node_id(2),
                changes: vec![("data".to_owned(), copy)],
            }));
    }
    cluster.has(&["volume-missing data"]);
}

/// Fault A5.
#[test]
fn a_node_that_was_down_stays_a_problem_until_a_new_leader_sees_it() {
    let mut cluster = TestCluster::after("node 3 down");
    let nodes = vec![(node_id(3), Some(cluster.world().now))];
    cluster.world().commit(Command::NoteLastSeen { nodes });
    cluster.world().new_leader();
    cluster.has(&["node-down n3"]).world().reconnect(node_id(3));
    cluster.has(&[]);
}

#[test]
fn a_service_needs_one_primary_and_ready_tasks() {
    let mut cluster =
        TestCluster::after("service create db replicas=3 checks=ready,primary; run 5s");
    cluster.has(&["no-primary db"]);
    for (slot, is_unready, claims, expected) in [
        (2, false, true, &[][..]),
        (3, true, false, &["tasks-unready db"]),
        (3, false, false, &[]),
        (1, false, true, &["two-primaries db"]),
    ] {
        let world = cluster.world();
        let primary_since = claims.then_some(world.now);
        world.agents.set_checks(slot, world.now, |checks| {
            checks.is_unready = is_unready;
            checks.primary_since = primary_since;
        });
        cluster.play("run 5s").has(expected);
    }
    cluster.says("db.2 and db.1 claim");
}

#[test]
fn writers_that_break_the_rule_are_problems_once_all_nodes_are_upgraded() {
    let mut cluster = TestCluster::after(
        "service create kv pinned=data; service create tool pinned=data; service create workers volume=up replicas=2; \
         service create web pinned=web order=start-first; service create shared pinned=data shares-data; run 5s",
    );
    cluster
        .has(&[
            "second-writer kv",
            "second-writer tool",
            "writer-starts-first web",
            "replicas-share-data workers",
        ])
        .says("it writes to data beside service tool")
        .says("muster.shares_data=true");
    cluster.world().describe(node_id(2), |description| {
        "0.3.0".clone_into(&mut description.muster_version);
    });
    cluster.has(&[]);
}

#[test]
fn a_node_that_is_in_every_broken_pair_has_the_only_problem() {
    let broken = |pairs: &[(u32, u32)], path: TrafficPath| {
        let mut cluster = TestCluster::after("run 1s");
        for node in 1..=3 {
            let peers = pairs.iter().filter(|(from, _)| *from == node);
            cluster.world().report_host(node, |all| {
                all.unreachable = peers.map(|(_, to)| (node_id(*to), path)).collect();
            });
        }
        cluster
    };
    broken(
        &[(1, 3), (2, 3), (3, 1), (3, 2)],
        TrafficPath::PlainNetworks,
    )
    .has(&["node-unreachable n3"])
    .says("n1 and n2 cannot connect to it in unencrypted networks")
    .says("; let the firewalls between it and n1 and n2 pass UDP");
    broken(&[(3, 1), (3, 2)], TrafficPath::NodePort)
        .has(&["node-unreachable n3"])
        .says("it cannot connect to n1 and n2")
        .says("`muster doctor` on n3");
    // Nothing shows which node of a single pair has the fault.
    broken(&[(1, 2), (2, 1)], TrafficPath::NodePort)
        .has(&["node-unreachable n1", "node-unreachable n2"]);
}

#[test]
fn the_removal_of_a_lost_node_is_forced_if_it_has_data() {
    TestCluster::after("volume on data n2; service create db pinned=data; run 20s; node 2 down; node 3 down; run 20s")
        .says("`muster node rm --force n2` and lose the data that only it has")
        .says("`muster node rm n3`");
}

#[test]
fn observations_count_while_both_nodes_are_up() {
    let mut cluster = TestCluster::after("run 1s");
    cluster.world().report_host(1, |all| {
        all.unreachable.insert(node_id(2), TrafficPath::NodePort);
        all.full_disks.push(FullDisk {
            path: "/var".to_owned(),
            used_percent: 91,
            is_of_inodes: false,
            former_data: vec![("old".to_owned(), 1 << 30)],
            users: vec![(DiskUser::Service("hog".to_owned()), 2 << 30)],
        });
    });
    cluster
        .has(&["disk-low n1", "node-unreachable n2"])
        .says("n1 cannot connect to it at 10.0.0.2:7377")
        .says("91 % of its space; the largest users: service hog (2GiB)")
        .play("node 2 down")
        .has(&["disk-low n1", "node-down n2"])
        .play("node 2 up; node 1 down")
        .has(&["node-down n1"]);
}

#[test]
fn a_service_that_has_run_is_offline_while_its_next_task_starts_slowly() {
    TestCluster::after("image slow start=40s; service create db image=slow order=stop-first")
        .keeps(&[], 45)
        .play("service update db force")
        .keeps(&[], 9)
        .play("run 6s")
        .keeps(&["service-offline db"], 20)
        .play("run 20s")
        .has(&[]);
}

#[test]
fn a_node_is_unknown_until_its_first_probes_have_a_result() {
    let mut cluster = TestCluster::after("run 1s");
    cluster.probers.push(node_id(1));
    cluster.has(&["node-unknown n2", "node-unknown n3"]);
    cluster
        .world()
        .report_host(1, |seen| seen.probed = [node_id(2)].into());
    cluster
        .has(&["node-unknown n3"])
        .play("node 3 down")
        .has(&["node-down n3"]);
}

#[test]
fn a_service_is_offline_during_a_slow_stop_and_start() {
    for times in ["stop=9s start=9s", "stop=30s"] {
        TestCluster::after(&format!(
            "image slow {times}; service create db image=slow order=stop-first"
        ))
        .play("run 20s; service update db force")
        .keeps(&[], 8)
        .play("run 3s")
        .keeps(&["service-offline db"], 5);
    }
}

#[test]
fn a_service_is_offline_while_all_tasks_fail_their_health_check() {
    let mut cluster = TestCluster::after("service create web replicas=2; run 5s");
    for (slot, expected) in [(1, &[][..]), (2, &["service-offline web"])] {
        let world = cluster.world();
        world
            .agents
            .set_error(slot, world.now, Some("health check failed 1 of 3"));
        cluster.play("run 1s").has(expected);
    }
}

#[test]
fn a_server_that_exits_with_code_0_after_its_update_is_a_problem() {
    TestCluster::after("image quits never exit=0 after=1s")
        .play(
            "service create web replicas=1 restart=none order=stop-first action=continue; run 10s",
        )
        .has(&[])
        .play("service update web image=quits; run 1m")
        .says("exited with code 0 before it was ready");
}
