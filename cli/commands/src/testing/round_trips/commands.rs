//! Commands in containers, and the resources that tasks use.

use expect_test::{Expect, expect};
use muster_proto::v1::{self, exec_output::Message};

use super::{super::objects::id, DaemonState, run, shown, world};

fn exec(line: &str, output: Vec<Message>, expected: Expect) -> DaemonState {
    let world = DaemonState { output, ..world() };
    let ran = run(world, line);
    expected.assert_eq(&shown(&ran));
    ran.world
}

#[test]
fn output_and_exit_code_are_those_of_the_command() {
    let output = vec![
        Message::Stdout(b"one\ntw".to_vec()),
        Message::Stderr(b"bad\n".to_vec()),
        Message::Stdout(b"o\n".to_vec()),
        Message::Exited(3),
    ];
    let line = "exec -e A=1 --env B=2 -u app -w /srv --privileged web.1 ls -l --all";
    let world = exec(
        line,
        output,
        expect![[r#"
            one
            two
            stderr: bad
            exit code 3
        "#]],
    );
    let begin = &world.commands[0];
    assert_eq!(
        (begin.task_id.as_str(), begin.privileged),
        (id("t1").as_str(), true)
    );
    assert_eq!(begin.command, ["ls", "-l", "--all"]);
    assert_eq!(begin.env, ["A=1", "B=2"]);
    assert_eq!(
        begin.user.as_deref().zip(begin.workdir.as_deref()),
        Some(("app", "/srv"))
    );
    assert!(!begin.input && begin.terminal.is_none() && !begin.detach);
}

#[test]
fn a_service_stands_for_its_first_running_task() {
    let world = exec(
        "exec web true",
        vec![Message::Exited(0)],
        expect![[r#"
            exit code 0
        "#]],
    );
    assert_eq!(world.commands[0].task_id, id("t1"));
    let world = exec(
        "exec --detach web true",
        Vec::new(),
        expect![[r#"
            exit code 0
        "#]],
    );
    assert!(world.commands[0].detach);
}

#[test]
fn commands_that_cannot_run_are_rejected() {
    for (line, expected) in [
        (
            "exec web.3 true",
            expect![[r#"
                stderr: muster: task web.3 does not run; `muster service ps SERVICE` shows why
                exit code 1
            "#]],
        ),
        (
            "exec agent true",
            expect![[r#"
                stderr: muster: no task of agent runs; `muster service ps SERVICE` shows why
                exit code 1
            "#]],
        ),
        (
            "exec db true",
            expect![[r#"
            stderr: muster: no service db; `muster service ls` lists them
            exit code 1
        "#]],
        ),
        (
            "exec web",
            expect![[r#"
            stderr: error: the following required arguments were not provided:
            stderr:   <COMMAND>...
            stderr: 
            stderr: Usage: muster exec <SERVICE|TASK> <COMMAND>...
            stderr: 
            stderr: For more information, try '--help'.
            exit code 2
        "#]],
        ),
        (
            "exec -dt web true",
            expect![[r#"
            stderr: muster: --detach cannot be used together with --tty; leave one of the two out
            exit code 2
        "#]],
        ),
        (
            "exec web sh",
            expect![[r#"
                stderr: muster: disconnected before the command exited; it got SIGHUP
                exit code 1
            "#]],
        ),
    ] {
        exec(line, Vec::new(), expected);
    }
}

fn usage(task: &str, seconds: u64) -> v1::TaskUsage {
    v1::TaskUsage {
        task_id: id(task),
        cpu_nanos: seconds * 250_000_000,
        read_at_nanos: seconds * 1_000_000_000,
        memory_bytes: 32 << 20,
        memory_limit_bytes: 64 << 20,
        processes: 4,
        received_bytes: 1 << 10,
        sent_bytes: 3 << 20,
        read_bytes: 0,
        written_bytes: 4096,
    }
}

#[test]
fn the_use_of_tasks_is_the_difference_between_two_readings() {
    let response = |seconds| v1::StatsResponse {
        tasks: vec![usage("t2", seconds), usage("t1", seconds)],
        problems: vec![v1::NodeProblem {
            node_id: id("d1"),
            text: "it does not respond; check the host and its daemon".to_owned(),
        }],
    };
    let stats = |line: &str, expected: Expect| {
        let world = DaemonState {
            usage: [response(10), response(12)].into(),
            ..world()
        };
        expected.assert_eq(&shown(&run(world, line)));
    };
    stats(
        "stats --no-stream",
        expect![[r#"
        TASK ID        NAME      NODE      CPU %     MEM USAGE / LIMIT   MEM %     NET I/O       BLOCK I/O   PIDS
        t10000000000   web.1     host1     25.00%    32MiB / 64MiB       50.00%    1KiB / 3MiB   0B / 4KiB   4
        t20000000000   web.2     host1     25.00%    32MiB / 64MiB       50.00%    1KiB / 3MiB   0B / 4KiB   4
        stderr: warning: no values from node host1: it does not respond; check the host and its daemon
        exit code 0
    "#]],
    );
    stats(
        "stats --no-stream --format '{{.Name}} {{.CPUPerc}} {{.PIDs}}' web.1",
        expect![[r#"
            web.1 25.00% 4
            stderr: warning: no values from node host1: it does not respond; check the host and its daemon
            exit code 0
        "#]],
    );
    stats(
        "stats --no-stream db",
        expect![[r#"
        stderr: muster: no service db; `muster service ls` lists them
        exit code 1
    "#]],
    );
}
