//! The tasks of a stack, and their logs.

use muster_proto::v1::{self, TaskState};

use super::{DaemonState, failed, id, run, service, task, world};

fn shop() -> DaemonState {
    let of_shop = |name: &str| {
        service(&format!(
            "--name shop_{name} -l com.docker.stack.namespace=shop app:1"
        ))
    };
    let db = of_shop("db");
    let web = of_shop("web");
    let past = |name: &str, age: u64| {
        let mut task = failed(&db, 1, name, "exit code 3");
        task.created_at -= age;
        task.set_desired(v1::DesiredState::Shutdown);
        task
    };
    let mut world = world();
    world.tasks.extend([
        past("oldest", 2000),
        past("last", 0),
        past("older", 1000),
        task(&db, 1, "db", TaskState::Running),
        task(&web, 1, "web", TaskState::Running),
    ]);
    world.services.extend([db, web]);
    world
}

/// Returns the tasks that a command lists, and its stderr.
fn listed(line: &str) -> (Vec<String>, String) {
    let ran = run(shop(), line);
    let rows = ran.stdout.lines().take_while(|row| !row.is_empty());
    let ids = rows.filter_map(|row| Some(row.split_once('0')?.0.to_owned()));
    (ids.collect(), ran.stderr)
}

#[test]
fn present_tasks_come_before_a_short_history() {
    let (tasks, stderr) = listed("stack ps shop");
    assert_eq!(tasks, ["db", "web", "last"]);
    assert_eq!(
        stderr,
        "2 earlier tasks not shown; --all shows every task\n"
    );
}

#[test]
fn past_tasks_of_a_short_history_are_marked() {
    let ran = run(shop(), "stack ps shop");
    let rows = ran.stdout.lines().skip(1).take(3);
    let marked: Vec<bool> = rows.map(|row| row.contains(r"\_ shop_")).collect();
    assert_eq!(marked, [false, false, true], "{}", ran.stdout);
}

#[test]
fn flags_for_scripts_list_all_tasks_by_slot() {
    for flags in [
        "--all",
        "-q",
        "--format table",
        "--format {{.ID}}",
        "-f name=shop",
    ] {
        let (tasks, stderr) = listed(&format!("stack ps {flags} shop"));
        assert_eq!(tasks, ["db", "last", "older", "oldest", "web"], "{flags}");
        assert_eq!(stderr, "", "{flags}");
    }
}

#[test]
fn the_logs_of_a_stack_take_one_request_which_outlives_a_leader() {
    let line = |task: &str, nanos: u32| v1::LogLine {
        task_id: id(task),
        task_name: format!("shop_{task}.1"),
        node_id: id("d1"),
        text: format!("{nanos}\n").into_bytes(),
        timestamp: format!("2026-11-22T00:00:00.{nanos:09}Z"),
        ..v1::LogLine::default()
    };
    let world = DaemonState {
        logs: vec![line("db", 1), line("web", 2)],
        breaks_left: 1,
        ..shop()
    };
    let ran = run(world, "stack logs -f --no-task-ids shop web shop_db");
    assert_eq!(
        ran.stdout,
        "shop_db.1@host1    | 1\nshop_web.1@host1    | 2\n"
    );
    let request = ran.world.logs_request.unwrap();
    assert_eq!((&*request.stack, &*request.service_id), ("shop", ""));
    assert_eq!(request.stack_services, ["shop_web", "shop_db"]);
}

#[test]
fn logs_of_an_unknown_stack_or_service_are_not_requested() {
    for (line, message) in [
        ("stack logs shap", "there is no stack shap"),
        (
            "stack logs shop agent",
            "stack shop has no service \"agent\"",
        ),
        ("stack logs --raw --no-trunc shop", "--raw"),
    ] {
        let ran = run(shop(), line);
        assert!(ran.stderr.contains(message), "{}", ran.stderr);
        assert!(ran.code != 0 && ran.world.logs_request.is_none(), "{line}");
    }
}
