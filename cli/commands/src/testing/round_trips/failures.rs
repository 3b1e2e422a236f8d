//! Evidence of failed tasks in `service ps` and `service inspect`.

use expect_test::{Expect, expect};
use muster_proto::v1;

use super::{
    super::{
        fake::{DaemonState, run},
        objects::{failed, id, rollout},
    },
    shown, world,
};

/// Returns a world with a failed update and a slot that crashed twice. The update failed in two
/// slots, and only one of them still has its failed task.
fn failing() -> DaemonState {
    let mut world = world();
    let web = world.services[0].clone();
    let unready = "unhealthy: HTTP 503\nbusy";
    let left = |health: Option<&str>, last: &str| v1::Evidence {
        log_tail: vec!["listening".to_owned(), last.to_owned()],
        health: health.map(str::to_owned),
        oom_killed: health.is_none(),
    };
    let mut unhealthy = failed(&web, 1, "a1new", unready);
    let status = unhealthy.status.as_mut().unwrap();
    status.exit_code = Some(137);
    status.evidence = Some(left(
        Some("HTTP 503\nbusy"),
        "\u{1b}[31mno database\u{1b}[0m",
    ));
    let failure = |task: &str, slot, error: &str, evidence| v1::RolloutFailure {
        task_id: id(task),
        slot: Some(v1::Slot {
            slot: Some(v1::slot::Slot::Number(slot)),
        }),
        node_id: Some(id("d1")),
        at: crate::testing::NOW.millis() - u64::from(slot) * 60_000,
        error: error.to_owned(),
        exit_code: Some(137),
        evidence: Some(evidence),
    };
    let mut back = rollout("rollback_completed", 10);
    back.failures = vec![
        failure(
            "a1new",
            1,
            unready,
            left(Some("HTTP 503\nbusy"), "no database"),
        ),
        failure(
            "a7gone",
            3,
            "killed: out of memory (limit 64 MiB)",
            left(None, "loading"),
        ),
    ];
    world.services[0].rollout = Some(back);
    let mut earlier = failed(&web, 2, "t2older", "exit code 3");
    earlier.created_at -= 60_000;
    world.tasks.extend([unhealthy, earlier]);
    world
}

#[test]
fn evidence_of_failed_tasks_is_shown() {
    let shows = |line: &str, expected: Expect| expected.assert_eq(&shown(&run(failing(), line)));
    shows(
        "service ps web",
        expect![[r#"
            ID             NAME        IMAGE         NODE      DESIRED STATE   CURRENT STATE              ERROR                              PORTS
            t10000000000   web.1       myapp:1.0.0   host1     Running         Running 5 seconds ago
            a1new0000000    \_ web.1   myapp:1.0.0   host1     Shutdown        Failed 5 seconds ago       "unhealthy: HTTP 503 busy (exi…"
            t20000000000   web.2       myapp:1.0.0   host1     Running         Starting 5 seconds ago
            t2old0000000    \_ web.2   myapp:1.0.0   host1     Shutdown        Failed about an hour ago   "exit code 3"
            t2older00000    \_ web.2   myapp:1.0.0   host1     Shutdown        Failed 5 seconds ago       "exit code 3"
            t30000000000   web.3       myapp:1.0.0             Running         Pending 2 minutes ago      "no node fits: the only one ha…"

            web.1 (task a1new0000000, 5 seconds ago): unhealthy: HTTP 503 busy
              exit code 137
              last output:
                | listening
                |  [31mno database [0m

            web.3 (task t30000000000, 2 minutes ago): no node fits: the only one has too little cpu (4 requested, 2 free)

            web.3 (task a7gone000000, 3 minutes ago): killed: out of memory (limit 64 MiB)
              exit code 137
              ran out of memory; raise --limit-memory, or deploy.resources.limits.memory in the Compose file
              last output:
                | listening
                | loading

            web.2 (task t2old0000000, about an hour ago): exit code 3
              last output:
                | no database
            exit code 0
        "#]],
    );
    shows(
        "service ps --filter name=web.2 web",
        expect![[r#"
            ID             NAME        IMAGE         NODE      DESIRED STATE   CURRENT STATE              ERROR           PORTS
            t20000000000   web.2       myapp:1.0.0   host1     Running         Starting 5 seconds ago
            t2old0000000    \_ web.2   myapp:1.0.0   host1     Shutdown        Failed about an hour ago   "exit code 3"
            t2older00000    \_ web.2   myapp:1.0.0   host1     Shutdown        Failed 5 seconds ago       "exit code 3"

            web.2 (task t2old0000000, about an hour ago): exit code 3
              last output:
                | no database
            exit code 0
        "#]],
    );
    shows(
        "service ps --quiet web",
        expect![[r#"
        t10000000000
        a1new0000000
        t20000000000
        t2old0000000
        t2older00000
        t30000000000
        exit code 0
    "#]],
    );
    shows(
        "service ps --format 'table {{.Name}}\\t{{.ExitCode}}\\t{{.OOMKilled}}' web",
        expect![[r#"
        NAME        EXIT CODE   OOM KILLED
        web.1
         \_ web.1   137         false
        web.2
         \_ web.2   3           false
         \_ web.2   3           false
        web.3
        exit code 0
    "#]],
    );
    shows(
        "service ps --filter name=web.1 --format '{{.ExitCode}} {{.HealthOutput}}|{{json .LogTail}}' web",
        expect![[r#"
         |""
        137 HTTP 503
        busy|"listening\n\u001b[31mno database\u001b[0m"
        exit code 0
    "#]],
    );
    let ran = run(failing(), "service inspect --pretty web");
    let printed = ran
        .stdout
        .lines()
        .skip_while(|line| !line.starts_with("Update status"))
        .take(16);
    expect![[r#"
        Update status:
         State:             rollback_completed
         Started:           20 seconds ago
         Message:           rollback_completed for a reason
         Failed:            slot 1: unhealthy: HTTP 503 busy (exit code 137)
                              last output:
                                | listening
                                | no database
         Failed:            slot 3: killed: out of memory (limit 64 MiB) (exit code 137)
                              ran out of memory; raise --limit-memory, or deploy.resources.limits.memory in the Compose file
                              last output:
                                | listening
                                | loading
        Placement:
         On isolation:      keep
        Update:"#]]
    .assert_eq(&printed.collect::<Vec<_>>().join("\n"));
}

#[test]
fn output_of_a_container_moves_no_cursor() {
    let mut world = failing();
    let wrote = "unhealthy: \u{1b}[2J\nName: db";
    let back = world.services[0].rollout.as_mut().unwrap();
    back.message = wrote.to_owned();
    back.failures[0].error = wrote.to_owned();
    for line in [
        "service inspect --pretty web",
        "service ps web",
        "service ps --format '{{.Error}}' web",
    ] {
        world
            .tasks
            .last_mut()
            .unwrap()
            .status
            .as_mut()
            .unwrap()
            .error = Some(wrote.to_owned());
        let ran = run(world.clone(), line);
        assert!(
            ran.stdout.contains("unhealthy:  [2J Name: db"),
            "{line}: {}",
            ran.stdout
        );
        assert!(!ran.stdout.contains('\u{1b}'), "{line}: {}", ran.stdout);
    }
}

#[test]
fn the_number_of_shown_failures_is_limited() {
    let mut world = world();
    let web = world.services[0].clone();
    let crashed = |slot: u32| {
        failed(
            &web,
            slot,
            &format!("c{slot}x"),
            &format!("unhealthy: HTTP 50{slot}"),
        )
    };
    world.tasks = (1..=10).map(crashed).collect();
    let ran = run(world, "service ps web");
    let printed: Vec<&str> = ran
        .stdout
        .lines()
        .filter(|line| line.contains("(task ") || line.starts_with("and "))
        .collect();
    assert_eq!(printed.len(), 9, "{}", ran.stdout);
    assert_eq!(
        printed[8],
        "and 2 earlier failures; --format json shows those of the listed tasks, `muster service inspect --pretty` \
         those of a rollout"
    );
}
