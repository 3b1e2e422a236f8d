//! `muster status` on a cluster with simulated engines, from one problem to the next and back.

use muster_lab::wait;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, Engine},
};

/// Waits until the problems are of exactly these kinds, and the output for people has these words.
fn wait_kinds(daemon: &Daemon, kinds: &[&str], words: &[&str]) {
    wait::until(&format!("the problems {kinds:?} with {words:?}"), || {
        let listed = daemon.run(&["status", "--format", "{{.Kind}}"]);
        let shown = daemon.run(&["status"]);
        let code = Some(i32::from(!kinds.is_empty()));
        let has_code = listed.status.code() == code && shown.status.code() == code;
        let has_words = words.iter().all(|words| shown.stdout.contains(words));
        if has_code
            && has_words
            && listed.stdout.lines().eq(kinds.iter().copied())
            && !shown.stdout.is_empty()
        {
            Ok(())
        } else {
            Err((listed, shown))
        }
    });
}

fn run(daemon: &Daemon, line: &str) {
    daemon.ok(&line.split(' ').collect::<Vec<_>>());
}

#[muster_lab::test(gate, lease = 10)]
fn problems_are_listed_until_they_are_solved() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    let first = &cluster[0];
    run(
        first,
        "service create --quiet --name web --replicas 2 sim:1",
    );
    wait_kinds(first, &[], &["all is well: 4 nodes, 0 stacks, 1 service"]);
    let rejected = cluster[3].rejected(&["status"]);
    assert!(rejected.contains("manager"), "{rejected}");

    run(
        first,
        "service create --detach --name api --env MUSTER_SIM_EXIT=3@100 sim:1",
    );
    run(
        first,
        "service create --detach --name db --constraint node.labels.disk==ssd sim:1",
    );
    run(
        first,
        "service update --detach --env-add MUSTER_SIM_START_ERROR=broken web",
    );
    wait_kinds(
        first,
        &["crash-loop", "tasks-unplaced", "rolled-back"],
        &["muster service logs api", "node.labels.disk==ssd", "broken"],
    );
    run(first, "service rm api");
    run(first, "node update --label-add disk=ssd self");
    run(first, "service update --detach --force web");
    wait_kinds(first, &[], &[]);

    cluster[1].kill();
    wait_kinds(&cluster[0], &["quorum-at-risk", "node-down"], &[]);
    cluster[2].kill();
    wait_kinds(
        &cluster[0],
        &["no-leader"],
        &["the managers have no leader"],
    );
    cluster[1].restart();
    cluster[2].restart();
    wait_kinds(&cluster[0], &[], &[]);
}

#[muster_lab::test(gate)]
fn a_host_outside_a_cluster_is_referred_to_init() {
    let daemon = Daemon::start_at(binary(), Engine::Sim, Loopback::random().place(0));
    let rejected = daemon.rejected(&["status"]);
    assert!(rejected.contains("`muster init`"), "{rejected}");
}
