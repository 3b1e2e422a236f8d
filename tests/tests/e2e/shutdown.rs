//! The shutdown of a host without muster-shutdown.service, which sends SIGTERM to the shims after
//! the daemon has stopped.

use std::fs;

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use serde_json::Value;

#[muster_lab::test(gate(embedded))]
fn a_task_that_the_shutdown_stops_is_neither_complete_nor_failed() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    // The image's command exits with 0 at SIGTERM.
    lab.create("app", "--restart-condition on-failure IMAGE");
    lab.create("job", "--detach --mode replicated-job IMAGE");
    lab.until_shell("job", "test -e /tmp/index.html");

    lab.cluster[0].stop();
    let containers =
        fs::read_dir(lab.cluster[0].data_dir().join("engine/containers")).expect("the containers");
    let containers: Vec<_> = containers
        .map(|entry| entry.expect("a container").path())
        .collect();
    assert_eq!(containers.len(), 2);
    for container in containers {
        let started = container.join("started.json");
        let record: Value =
            serde_json::from_slice(&fs::read(&started).expect("it runs")).expect("JSON");
        let shim =
            i32::try_from(record["shim"].as_u64().expect("a process")).expect("a process id");
        kill(Pid::from_raw(shim), Signal::SIGTERM).expect("the shim runs");
        wait::until("the container to exit", || {
            if started.exists() {
                Err(&container)
            } else {
                Ok(())
            }
        });
    }
    lab.cluster[0].restart();
    for service in ["app", "job"] {
        lab.until_shell(service, "true");
        let states = lab.cluster[0].states(service).join(" ");
        assert!(
            !states.contains("Complete") && !states.contains("Failed"),
            "{service}: {states}"
        );
    }
}
