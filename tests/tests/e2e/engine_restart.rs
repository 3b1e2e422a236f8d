//! Docker Engine is stopped and started again under a running daemon.

use muster_lab::{docker::DockerEngine, hosts::Hosts, wait};
use muster_tests::{
    binary,
    daemon::{Daemon, Engine},
    engine::make_image_in,
    next_steps,
};

#[muster_lab::test(full(docker))]
fn services_come_back_with_the_engine() {
    let hosts = Hosts::make(1);
    let mut engine = DockerEngine::start(&hosts, 0);
    make_image_in(&engine, "app:1");
    let daemon = Daemon::cluster(binary(), Engine::DockerAt(engine.socket()));
    daemon.ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "2",
        "app:1",
    ]);

    engine.stop();
    // `info` queries the engine itself. The managers are notified a moment later.
    wait::until("the managers to know that the engine does not work", || {
        let node = daemon.ok(&["node", "inspect", "self"]);
        if node.contains("Docker Engine's socket") {
            Ok(())
        } else {
            Err(node)
        }
    });
    // Services can still be changed. Tasks that cannot run show their reason for waiting.
    daemon.ok(&["service", "scale", "--detach", "web=3"]);
    wait::until("the new task to show why it waits", || {
        let shown = daemon.ok(&["service", "ps", "web"]);
        let said =
            shown.contains("no node fits: the only one has no working engine (Docker Engine");
        if said { Ok(()) } else { Err(shown) }
    });

    next_steps::problem(&daemon, "engine-unavailable")
        .follow_with("muster doctor", || engine.restart());
    daemon.wait_running("web", 3);
    daemon.ok(&["leave", "--force"]);
}

/// Returns the id and the state of each task of a service.
fn tasks(daemon: &Daemon, service: &str) -> Vec<(String, String)> {
    let shown = daemon.ok(&[
        "service",
        "ps",
        "--no-trunc",
        "--format",
        "{{.ID}} {{.CurrentState}}",
        service,
    ]);
    let words = |line: &str| {
        line.split_once(' ')
            .map(|(id, state)| (id.to_owned(), state.to_owned()))
    };
    shown.lines().filter_map(words).collect()
}

fn running(daemon: &Daemon, service: &str) -> Option<String> {
    tasks(daemon, service)
        .into_iter()
        .find(|(_, state)| state.starts_with("Running"))
        .map(|(id, _)| id)
}

/// The app exits with 0 on the stop signal, like a job that has finished.
#[muster_lab::test(full(docker))]
fn tasks_that_the_engine_stopped_run_again_and_a_finished_job_does_not() {
    let hosts = Hosts::make(1);
    let mut engine = DockerEngine::start(&hosts, 0);
    make_image_in(&engine, "app:1");
    let mut daemon = Daemon::cluster(binary(), Engine::DockerAt(engine.socket()));
    let create = ["service", "create", "--quiet", "--name"];
    let services: [(&str, &[&str]); 2] = [
        (
            "careful",
            &[
                "--restart-condition",
                "on-failure",
                "--restart-max-attempts",
                "1",
            ],
        ),
        ("once", &["--restart-condition", "none"]),
    ];
    for (name, flags) in services {
        daemon.ok(&[&create[..], &[name], flags, &["app:1"]].concat());
    }
    daemon.ok(&[
        &create[..],
        &[
            "job",
            "--detach",
            "--restart-condition",
            "on-failure",
            "app:1",
            "exit",
            "0",
        ],
    ]
    .concat());
    let is_finished = |daemon: &Daemon| match tasks(daemon, "job").as_slice() {
        [(_, state)] if state.starts_with("Complete") => Ok(()),
        other => Err(other.to_vec()),
    };
    wait::until("the job to finish", || is_finished(&daemon));

    // Covers a restart of the engine, a restart of the host (the daemon stops first), and one
    // restart more than the service has attempts.
    for host_restarts in [false, true, false] {
        let before = services.map(|(name, _)| running(&daemon, name));
        assert!(before.iter().all(Option::is_some), "{before:?}");
        if host_restarts {
            daemon.stop();
        }
        engine.stop();
        engine.restart();
        if host_restarts {
            daemon.restart();
        }
        for ((name, _), before) in services.iter().zip(&before) {
            wait::until("another task to run", || match running(&daemon, name) {
                Some(now) if Some(&now) != before.as_ref() => Ok(()),
                Some(_) | None => Err(tasks(&daemon, name)),
            });
        }
    }
    is_finished(&daemon).expect("a finished job is not run again");
    daemon.ok(&["leave", "--force"]);
}

#[muster_lab::test(gate)]
fn a_host_without_an_engine_says_so_at_once() {
    let daemon = Daemon::start(binary(), Engine::DockerAt("/nowhere/docker.sock".into()));
    let why = "runs no tasks yet: Docker Engine's socket /nowhere/docker.sock is not there; start Docker Engine";
    wait::until("the daemon to log that its engine is missing", || {
        let log = daemon.log();
        if log.contains(&format!("this host {why}")) {
            Ok(())
        } else {
            Err(log)
        }
    });
    let init = daemon.run(&["init"]);
    assert!(
        init.status.success() && init.stderr.contains(&format!("warning: this node {why}")),
        "{init:#?}"
    );
}
