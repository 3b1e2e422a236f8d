//! Hosts whose clocks are wrong by months. After the correction, the cluster heals without a command.

use std::path::Path;

use muster_lab::{
    machine::{Disk, ProcessKind},
    require,
};
use muster_tests::{
    binary,
    machines::{self, MachineCluster},
    next_steps,
};

const MANAGER: usize = 0;
const WORKER: usize = 1;
const PROBLEM_KINDS: &str = "muster status --format '{{.Kind}}' || true";

fn set_clock(cluster: &MachineCluster, host: usize, offset_days: i64) {
    cluster.note(&format!(
        "== the clock of {} is off by {offset_days} days",
        cluster.name(host)
    ));
    cluster.machines[host]
        .set_clock(offset_days * 86_400)
        .expect("a clock");
}

fn restart_with_clock(cluster: &MachineCluster, host: usize, offset_days: i64) {
    let machine = &cluster.machines[host];
    machine.stop(ProcessKind::Daemon).expect("the daemon stops");
    set_clock(cluster, host, offset_days);
    machine.start().expect("the daemon starts");
}

/// Waits until the secret was created before the present time of the manager.
fn until_created_in_past(cluster: &MachineCluster, secret: &str) {
    cluster.until(&format!(
        "created=$(muster secret inspect --format '{{{{.CreatedAt}}}}' {secret})
        test \"$(date -d \"$created\" +%s)\" -le \"$(date +%s)\""
    ));
}

/// A session outlives its certificate, so only a new one shows that the node is healed.
fn check_new_session(cluster: &MachineCluster, host: usize) {
    let machine = &cluster.machines[host];
    machine.stop(ProcessKind::Daemon).expect("the daemon stops");
    cluster.until_node(host, "Down");
    machine.start().expect("the daemon starts");
    cluster.until_node(host, "Ready");
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 6)]
fn a_leader_that_was_a_year_ahead_leaves_no_wrong_time() {
    require!(machines::present());
    let cluster = MachineCluster::make(Path::new(binary()), 2, 1, Disk::Image);
    restart_with_clock(&cluster, MANAGER, 365);
    cluster.until("echo value | muster secret create early -");

    let problem = next_steps::problem(&cluster, "clock-rejected");
    assert!(!problem.field("NextStep").contains("leave"));
    problem.follow_with("the leader", || set_clock(&cluster, MANAGER, 0));
    for host in [MANAGER, WORKER] {
        cluster.until_node(host, "Ready");
    }
    until_created_in_past(&cluster, "early");
    cluster.sh("echo value | muster secret create late -");
    until_created_in_past(&cluster, "late");
    check_new_session(&cluster, WORKER);
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 6)]
fn a_follower_with_a_wrong_clock_is_named_and_returns() {
    const FOLLOWER: usize = 2;
    require!(machines::present());
    let cluster = MachineCluster::make(Path::new(binary()), 3, 3, Disk::Image);
    // Certificates allow for a day, so the node stays up.
    cluster.machines[FOLLOWER]
        .set_clock(-4 * 3_600)
        .expect("a clock");
    next_steps::problem_with(&cluster, "clock-differs", "4 hours behind")
        .follow_with("its host", || set_clock(&cluster, FOLLOWER, 0));

    let machine = &cluster.machines[FOLLOWER];
    machine.stop(ProcessKind::Daemon).expect("the daemon stops");
    set_clock(&cluster, FOLLOWER, 365);
    cluster.on(FOLLOWER, "rm /run/hold-muster");
    let doctor = "muster doctor --format '{{.Check}} {{.Result}}'";
    cluster.until_on(FOLLOWER, &format!("{doctor} | grep 'clock problem'"));
    let findings = cluster.on(FOLLOWER, &format!("{doctor} || true"));
    assert!(!findings.contains("clock ok"), "{findings}");
    let info = cluster.on(FOLLOWER, "muster info 2>&1 || true");
    assert!(
        !info.contains("recover") && !info.contains("leave --force"),
        "{info}"
    );
    cluster.until_shown(PROBLEM_KINDS, "clock-rejected");

    set_clock(&cluster, FOLLOWER, 0);
    cluster.until_node(FOLLOWER, "Ready");
    cluster.until_on(FOLLOWER, "muster node ls");
}

/// The leader issues certificates with the wrong dates to the worker too.
#[muster_lab::test(full(embedded), lease = 5, minutes = 8)]
fn hosts_that_share_a_wrong_time_server_heal() {
    require!(machines::present());
    let cluster = MachineCluster::make(Path::new(binary()), 2, 1, Disk::Image);
    let renewals = || {
        let log = cluster.hosts.dir().join("host2-muster.log");
        let log = std::fs::read_to_string(log).expect("the worker's log");
        log.matches("certificate was renewed").count()
    };
    for wrong_days in [70, -365] {
        for offset_days in [wrong_days, 0] {
            let before = renewals();
            for host in [MANAGER, WORKER] {
                set_clock(&cluster, host, offset_days);
            }
            muster_lab::wait::retry(400, || {
                (renewals() > before).then_some(()).ok_or("no renewal")
            })
            .expect("the worker renews its certificate");
        }
    }
    check_new_session(&cluster, WORKER);
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 6)]
fn a_worker_whose_certificate_has_expired_for_good_joins_again() {
    require!(machines::present());
    let cluster = MachineCluster::make(Path::new(binary()), 2, 1, Disk::Image);
    cluster.machines[WORKER]
        .stop(ProcessKind::Daemon)
        .expect("the daemon stops");
    restart_with_clock(&cluster, MANAGER, 200);
    set_clock(&cluster, WORKER, 200);
    cluster.machines[WORKER].start().expect("the daemon starts");

    next_steps::problem(&cluster, "certificate-expired")
        .follow_with("leave", || cluster.join(WORKER, "worker"));
}
