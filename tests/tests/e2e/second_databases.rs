//! Two databases on the same files, where no name of an image or a directory gives them away.

use std::process::Stdio;

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster, ImageFiles},
};
use serde_json::json;

use crate::backup_faults::fails;

/// Has the name and the working directory of the real server. It leaves the file `twice` if it meets another one.
const POSTGRES: &[u8] = b"#!/bin/sh\ncd $PGDATA; touch PG_VERSION; mkdir lock || touch twice\n\
    trap 'rmdir lock; exit 0' TERM\nwhile :; do sleep 1000 & wait $!; done\n";
/// Starts the server whatever its arguments are, unless it is held back.
const HIDDEN: &[u8] = b"#!/bin/sh\nwhile [ -e /v/hold ]; do sleep 0.1; done; exec postgres\n";
const WAITS: &str = "runs a database on the files in db";

/// Returns an image with that server, a script that hides it, and this default command.
fn image(lab: &BusyboxCluster, command: &str) -> String {
    let files = ImageFiles::default()
        .file("bin/postgres", 0o755, POSTGRES)
        .file("bin/hidden", 0o755, HIDDEN);
    let config = json!({"Cmd": [command], "Env": ["PATH=/bin", "PGDATA=/v"]});
    lab.load(files, &config)
}

fn detached(lab: &BusyboxCluster, name: &str, rest: &str) {
    lab.muster(&format!(
        "service create --detach --name {name} --mount source=db,target=/v {rest}"
    ));
}

fn until_waiting(lab: &BusyboxCluster, service: &str) {
    lab.until_shown(&format!("service ps --no-trunc {service}"), WAITS);
}

#[muster_lab::test(full(embedded, docker))]
fn a_task_waits_while_its_image_would_start_a_second_database() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    let (own, other) = (image(&lab, "postgres"), image(&lab, "postgres"));
    // Both replicas start at the same moment.
    detached(
        &lab,
        "db",
        &format!("--replicas 2 --restart-delay 1h {own}"),
    );
    until_waiting(&lab, "db");
    lab.muster("service scale --quiet db=1");
    lab.until_shell("db", "test -e /v/lock");

    lab.create("tool", &format!("--mount source=db,target=/v {own} serve"));
    lab.create(
        "apart",
        &format!("--mount source=db,target=/w --mount source=own,target=/v {other}"),
    );
    let script = "touch /v/first; until [ -e /v/second ]; do sleep 0.1; done";
    let mut first = lab.cluster[0].muster(&["service", "run", "db", "--", "sh", "-c", script]);
    let mut first = first.stdin(Stdio::null()).spawn().expect("muster runs");
    lab.until_shell("db", "test -e /v/first");
    lab.muster("service run db -- touch /v/second");
    assert!(first.wait().expect("it exits").success());
    fails(&lab, "service run db -- postgres", WAITS);
    fails(&lab, "service run --with-entrypoint db -- --single", WAITS);
    fails(&lab, "exec tool sh -c postgres", WAITS);
    detached(&lab, "job", &format!("--mode replicated-job {other}"));
    until_waiting(&lab, "job");
    lab.muster("service rm job");

    detached(&lab, "renamed", &other);
    until_waiting(&lab, "renamed");
    lab.cluster[0].stop();
    lab.cluster[0].restart();
    lab.until_shell("tool", "true");
    until_waiting(&lab, "renamed");
    lab.until_shown("status", WAITS);

    // The files stay with their service while it is between two tasks.
    lab.muster("exec --detach db kill 1");
    lab.until_shown("service ps --no-trunc renamed", "db has stopped");
    lab.cluster[0].stop();
    lab.cluster[0].restart();
    lab.until_shell("tool", "test ! -e /v/lock");
    lab.muster("service update --quiet --force db");
    until_waiting(&lab, "renamed");
    lab.shell("tool", "test ! -e /v/twice");
    lab.muster("service rm db");
    lab.until_shell("renamed", "test -e /v/lock -a ! -e /v/twice");
}

#[muster_lab::test(full(embedded, docker))]
fn a_database_behind_a_script_is_known_once_it_runs() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let (own, other) = (image(&lab, "hidden"), image(&lab, "hidden"));
    let flags = "--mount source=db,target=/v --entrypoint hidden";
    lab.create("db", &format!("{flags} {own}"));
    lab.create("tool", &format!("--mount source=db,target=/v {own} serve"));
    lab.until_shell("tool", "test -e /v/lock");

    fails(&lab, "service run db -- hidden", WAITS);
    let run = lab.muster("service run --detach db -- pg_dump");
    until_waiting(&lab, &run);
    lab.muster(&format!("service rm {run}"));
    lab.muster("service update --detach --update-order start-first --env-add A=1 db");
    until_waiting(&lab, "db");
    lab.muster("service update --quiet --update-order stop-first --force db");
    lab.until_shell("db", "test -e /v/lock -a $A = 1");

    // As after a reboot, no server runs yet when the second replica is to start.
    lab.muster("service scale --quiet db=0");
    lab.until_shell("tool", "test ! -e /v/lock && touch /v/hold");
    lab.muster("service scale --detach db=2");
    until_waiting(&lab, "db");
    lab.shell("tool", "rm /v/hold");
    lab.muster("service scale --quiet db=1");
    lab.until_shell("db", "test -e /v/lock");
    detached(&lab, "plain", &format!("{other} postgres"));
    until_waiting(&lab, "plain");
    lab.shell("tool", "test ! -e /v/twice");

    lab.muster("service update --detach --label-add muster.shares_data=true plain");
    lab.until_shown("status", ", plain.1 on node");
}
