//! Commands that wait until the service has reached the requested state.

use expect_test::expect;
use muster_proto::v1::{self, TaskState};

use super::{
    super::{
        fake::{DaemonState, run},
        objects::{failed, id, rollout, service, task},
    },
    shown, world,
};

/// Returns a world whose service goes through these states, with one snapshot for each.
fn watch(snapshots: Vec<(v1::Service, Vec<v1::Task>)>) -> DaemonState {
    let watched = snapshots
        .into_iter()
        .map(|(service, tasks)| v1::WatchServiceResponse {
            service: Some(service),
            tasks,
            ..v1::WatchServiceResponse::default()
        });
    DaemonState {
        watched: watched.collect(),
        ..world()
    }
}

#[test]
fn create_waits_until_all_tasks_run() {
    let web = service("--name web --replicas 2 --health-tcp 80 myapp:1");
    let one = task(&web, 1, "t1", TaskState::Running);
    let two = task(&web, 2, "t2", TaskState::Running);
    let preparing = task(&web, 2, "t2", TaskState::Preparing);
    let world = watch(vec![
        (web.clone(), vec![]),
        (web.clone(), vec![one.clone(), preparing]),
        (web, vec![one, two]),
    ]);
    let ran = run(
        world.clone(),
        "service create --name web --replicas 2 --health-tcp 80 myapp:1",
    );
    expect![[r#"
        sweb000000000000000000000
        stderr: warning: the image has no tag
        stderr: web: 0 of 2 running, 2 waiting
        stderr: web: 1 of 2 running, 1 preparing
        stderr: web: 2 of 2 running
        stderr: service web converged: 2 tasks running
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let ran = run(
        world,
        "service create --quiet --name web --replicas 2 --health-tcp 80 myapp:1",
    );
    expect![[r#"
        sweb000000000000000000000
        stderr: warning: the image has no tag
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_slot_that_keeps_failing_fails_the_wait() {
    let web = service("--name web myapp:1");
    let mut again = task(&web, 1, "t4", TaskState::Starting);
    again.failures = 3;
    let old = failed(&web, 1, "t3", "exit code 3");
    let ran = run(
        watch(vec![(web, vec![old, again])]),
        "service create --name web myapp:1",
    );
    expect![[r#"
        sweb000000000000000000000
        stderr: warning: the image has no tag
        stderr: web.1 failed: exit code 3
        stderr: web: 0 of 1 running, 1 starting
        stderr: muster: service web does not stay up: web.1 failed 3 times in a row
        stderr:   web.1 (task t30000000000): exit code 3
        stderr:     last output:
        stderr:       | no database
        stderr: muster tries again with growing delays; check `muster service logs web`, then fix it with `muster service update web` or remove it with `muster service rm web`
        exit code 1
    "#]].assert_eq(&shown(&ran));
}

#[test]
fn an_update_that_is_rolled_back_fails_with_its_evidence() {
    let mut web = service("--name web myapp:1");
    web.version = 30;
    let mut back = rollout("rollback_completed", web.template_version);
    back.failures.push(v1::RolloutFailure {
        task_id: id("a9"),
        slot: Some(v1::Slot {
            slot: Some(v1::slot::Slot::Number(1)),
        }),
        node_id: Some(id("d1")),
        at: back.started_at,
        error: "unhealthy: HTTP 503".to_owned(),
        exit_code: Some(137),
        evidence: Some(v1::Evidence {
            log_tail: vec!["listening".to_owned(), "cannot reach db".to_owned()],
            health: Some("HTTP 503".to_owned()),
            oom_killed: true,
        }),
    });
    web.rollout = Some(back);
    let ran = run(
        watch(vec![(web, vec![])]),
        "service update --image myapp:2 web",
    );
    expect![[r#"
        web
        stderr: web: 0 of 1 running, 1 waiting
        stderr: muster: service web: rollback_completed for a reason
        stderr:   web.1 (task a90000000000): unhealthy: HTTP 503
        stderr:     exit code 137
        stderr:     ran out of memory; raise --limit-memory, or deploy.resources.limits.memory in the Compose file
        stderr:     last output:
        stderr:       | listening
        stderr:       | cannot reach db
        stderr: the service runs its previous spec again; `muster service ps web` shows the tasks that failed
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_stream_that_breaks_is_opened_again() {
    let web = service("--name web --health-tcp 80 myapp:1");
    let preparing = task(&web, 1, "t1", TaskState::Preparing);
    let running = task(&web, 1, "t1", TaskState::Running);
    let world = watch(vec![(web.clone(), vec![preparing]), (web, vec![running])]);
    let ran = run(
        DaemonState {
            breaks_left: 1,
            ..world.clone()
        },
        "service create --name web --health-tcp 80 myapp:1",
    );
    expect![[r#"
        sweb000000000000000000000
        stderr: warning: the image has no tag
        stderr: web: 0 of 1 running, 1 preparing
        stderr: web: 1 of 1 running
        stderr: service web converged: 1 task running
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let ran = run(
        DaemonState {
            unavailable_after_create: 1,
            ..world
        },
        "service create --name web --health-tcp 80 myapp:1",
    );
    assert_eq!(
        ran.code, 0,
        "the change was accepted: a stream that cannot be opened yet is no failure\n{}",
        ran.stderr
    );
}

#[test]
fn a_scale_under_a_held_update_succeeds_and_says_that_it_is_held() {
    let mut web = service("--name web --replicas 2 --health-tcp 80 myapp:1");
    web.version = 20;
    web.template_version = 15;
    web.rollout = Some(v1::Rollout {
        hold: Some("by-hand".to_owned()),
        ..rollout("paused", 15)
    });
    let old = |slot: u32, name: &str, state| v1::Task {
        template_version: 10,
        ..task(&web, slot, name, state)
    };
    let one = old(1, "t1", TaskState::Running);
    let two = old(2, "t2", TaskState::Running);
    let starting = old(2, "t2", TaskState::Starting);
    let mut world = watch(vec![
        (web.clone(), vec![one.clone(), starting]),
        (web.clone(), vec![one, two]),
    ]);
    world.services = vec![v1::Service {
        spec: service("--name web --health-tcp 80 myapp:1").spec,
        ..web
    }];
    let ran = run(world.clone(), "service update --quiet --replicas 2 web");
    assert_eq!(shown(&ran), "web\nexit code 0\n");
    let ran = run(world.clone(), "service update --quiet --label-add a=b web");
    assert_eq!(
        shown(&ran),
        "web\nexit code 0\n",
        "labels are set, held or not"
    );
    let ran = run(world, "service scale web=2");
    assert_eq!(ran.world.updated.len(), 1);
    expect![[r#"
        web scaled to 2
        stderr: web: 1 of 2 running, 1 starting
        stderr: web: 2 of 2 running
        stderr: service web converged: 2 tasks running
        stderr: the update of service web is still held: paused for a reason
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_scale_to_the_number_there_is_takes_no_held_update_up_again() {
    let mut web = service("--name web --replicas 2 --health-tcp 80 myapp:1");
    web.rollout = Some(v1::Rollout {
        hold: Some("by-hand".to_owned()),
        ..rollout("paused", 10)
    });
    let running = [
        task(&web, 1, "t1", TaskState::Running),
        task(&web, 2, "t2", TaskState::Running),
    ]
    .to_vec();
    let world = DaemonState {
        services: vec![web.clone()],
        ..watch(vec![(web, running)])
    };
    let held = "service web converged: 2 tasks running\nthe update of service web is still held: \
                paused for a reason\n";
    for line in ["service scale web=2", "service update --replicas 2 web"] {
        let ran = run(world.clone(), line);
        assert_eq!(
            (ran.code, ran.world.updated.len()),
            (0, 0),
            "{line}: {}",
            ran.stderr
        );
        assert!(ran.stderr.ends_with(held), "{line}: {}", ran.stderr);
    }
    // An update without a number of replicas resumes the rollout.
    let ran = run(world, "service update --detach web");
    assert_eq!(ran.world.updated.len(), 1);
}

/// The watch reports a port that one host could not open.
#[test]
fn a_port_in_use_on_a_node_causes_a_warning() {
    let web = service("--name web --health-tcp 80 -p 8123:80 myapp:1");
    let mut world = watch(vec![(
        web.clone(),
        vec![task(&web, 1, "t1", TaskState::Running)],
    )]);
    world.services = vec![web];
    world.watched[0].closed_ports = vec![v1::ClosedPortOnNode {
        port: Some(v1::ClosedPort {
            protocol: v1::Protocol::Tcp.into(),
            port: 8123,
            error: None,
        }),
        node_id: id("d5"),
        node_name: "host5".to_owned(),
    }];
    let warning = "warning: port 8123 is closed on host5: another process uses it there and gets \
                   the requests; stop that process, or publish another port\n";
    for line in [
        "service create --quiet --name web -p 8123:80 myapp:1",
        "service scale web=1",
    ] {
        let ran = run(world.clone(), line);
        assert!(
            ran.code == 0 && ran.stderr.matches(warning).count() == 1,
            "{line}: {}",
            shown(&ran)
        );
    }
}

#[test]
fn an_update_that_is_paused_says_that_the_old_version_runs() {
    let mut web = service("--name web --replicas 2 myapp:1");
    let old = [
        task(&web, 1, "t1", TaskState::Running),
        task(&web, 2, "t2", TaskState::Running),
    ];
    web.version = 30;
    web.template_version = 20;
    web.updated_at = crate::testing::NOW.millis() - 40_000;
    web.rollout = Some(rollout("paused", 20));
    let tasks = [&old[..], &[failed(&web, 1, "t3", "exit code 4")]].concat();
    let ran = run(
        watch(vec![(web, tasks)]),
        "service update --args 'exit 4' web",
    );
    expect![[r#"
        web
        stderr: web: 0 of 2 updated; all 2 still run the old version; 1 failed
        stderr: muster: service web: paused for a reason
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}

/// These failures belong to the previous attempt.
#[test]
fn failures_before_the_change_are_not_reported_again() {
    let now = crate::testing::NOW.millis();
    let mut web = service("--name web --health-tcp 80 myapp:1");
    web.version = 30;
    web.updated_at = now;
    web.rollout = Some(rollout("updating", 10));
    let before = failed(&web, 1, "t1", "exit code 4");
    let mut next = task(&web, 1, "t2", TaskState::Starting);
    next.created_at = now + 1;
    let mut again = failed(&web, 1, "t2", "exit code 5");
    again.created_at = now + 1;
    let mut last = task(&web, 1, "t3", TaskState::Running);
    last.created_at = now + 2;
    let mut done = web.clone();
    done.rollout = Some(rollout("completed", 10));
    let starting = task(&web, 1, "t3", TaskState::Starting);
    let snapshots = vec![
        (web.clone(), vec![before.clone(), next]),
        (web, vec![before.clone(), again.clone(), starting]),
        (done, vec![before, again, last]),
    ];
    let ran = run(watch(snapshots), "service update web");
    expect![[r#"
        web
        stderr: web: 0 of 1 updated; 1 starting
        stderr: web.1 failed: exit code 5
        stderr: web: 1 of 1 running
        stderr: service web converged: 1 task running
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

/// The error is as long as a registry's response, and the manager's message repeats it.
#[test]
fn only_the_final_report_prints_a_long_error_in_full() {
    let error = format!(
        "image myapp:9 cannot be pulled: {}; check its name",
        "pull access denied ".repeat(12)
    );
    let mut web = service("--name web --replicas 2 myapp:1");
    web.version = 30;
    web.template_version = 20;
    let failures: Vec<v1::Task> = (1..=2)
        .map(|slot| failed(&web, slot, &format!("a{slot}"), &error))
        .collect();
    let failure = |slot: u32| v1::RolloutFailure {
        task_id: id(&format!("a{slot}")),
        slot: Some(v1::Slot {
            slot: Some(v1::slot::Slot::Number(slot)),
        }),
        at: crate::testing::NOW.millis(),
        error: error.clone(),
        ..v1::RolloutFailure::default()
    };
    let with = |state: &str, word: &str| v1::Rollout {
        message: format!("{word}: 2 of 2 tasks failed; first web.1: {error}"),
        failures: vec![failure(1), failure(2)],
        ..rollout(state, 20)
    };
    let updating = v1::Service {
        rollout: Some(rollout("updating", 20)),
        ..web.clone()
    };
    let going = v1::Service {
        rollout: Some(with("rollback_started", "rolling back")),
        ..web.clone()
    };
    let gone = v1::Service {
        rollout: Some(with("rollback_completed", "rolled back")),
        ..web.clone()
    };
    let running = task(&web, 1, "t3", TaskState::Running);
    let snapshots = vec![
        (updating, failures),
        (going, vec![running.clone()]),
        (gone.clone(), vec![running]),
    ];
    let ran = run(watch(snapshots), "service update --image myapp:9 web");
    assert_eq!(ran.stderr.matches(&error).count(), 1, "{}", shown(&ran));
    expect![[r#"
        web
        stderr: web: 0 of 2 updated; 2 failed
        stderr: web: rolling back: 2 of 2 tasks failed
        stderr: web: 1 of 2 rolled back; 1 waiting
        stderr: web: 1 of 2 running, 1 waiting
        stderr: muster: service web: rolled back: 2 of 2 tasks failed
        stderr:   web.1 (task a10000000000), likewise web.2: ERROR
        stderr: the service runs its previous spec again; `muster service ps web` shows the tasks that failed
        exit code 1
    "#]]
    .assert_eq(&shown(&ran).replace(&error, "ERROR"));
    // The status does not repeat the error in its message either.
    let world = DaemonState {
        services: vec![gone],
        ..world()
    };
    let ran = run(world, "service inspect --pretty web");
    assert_eq!(
        ran.stdout.matches(&error).count(),
        2,
        "once for each slot: {}",
        ran.stdout
    );
}
