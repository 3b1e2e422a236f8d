//! When a primary with `max_loss` freezes its tasks, and when it must not.

use std::time::Duration;

use muster_lab::{ledger::Loss, machine::ProcessKind, require};
use muster_tests::machines;

use super::{AFTER, AUTOMATIC, PROBLEM_KINDS, Project, VOLUME};

const MANAGER: usize = 0;
/// Time in which a lease that nobody renews has expired, and the managers could have promoted the copy.
const BEYOND_AFTER: Duration = AFTER.saturating_add(Duration::from_secs(10));

#[muster_lab::test(full(embedded), release(docker), lease = 5, minutes = 10)]
fn a_primary_serves_while_the_leader_or_its_standby_responds() {
    require!(machines::present());
    let mut project = Project::on_workers(3, AUTOMATIC);
    let (primary, standby, task) = project.protected();

    project.cluster.note("== a short cut");
    project.cluster.isolate(primary);
    project.keeps_serving(primary, task, Duration::from_secs(3));
    project.cluster.until_node(primary, "Down");
    project.cluster.reconnect();
    project.cluster.until_node(primary, "Ready");

    project
        .cluster
        .note("== only the standby hears the primary");
    project.cluster.hosts.deafen(MANAGER, primary);
    project.cluster.hosts.deafen(primary, MANAGER);
    project.keeps_serving(primary, task, BEYOND_AFTER);
    project
        .cluster
        .until_shown("muster status", "and so keeps serving");
    assert_eq!(project.cluster.host_of(VOLUME), primary);

    project.cluster.note("== no quorum, and then no standby");
    project.cluster.power_off(MANAGER);
    project.cluster.isolate(standby);
    project.client.wait_silent(primary);
    project.cluster.reconnect();
    project.keeps_serving(primary, task, Duration::from_secs(3));
    project.cluster.power_on(MANAGER);

    assert_eq!(project.protected(), (primary, standby, task));
    assert_eq!(project.check(primary), Loss::default());

    project
        .cluster
        .note("== only the guard can freeze the tasks");
    let machine = &project.cluster.machines[primary];
    machine.stop(ProcessKind::Daemon).expect("the daemon stops");
    project.fails_over_to(standby, task);
    let machine = &project.cluster.machines[primary];
    machine.start().expect("the daemon starts");
    assert_eq!(project.wait_copy(), primary);
    assert_eq!(project.check(primary), Loss::default());
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn a_state_from_before_a_promotion_does_not_thaw_the_old_primary() {
    require!(machines::present());
    let mut project = Project::on_workers(3, AUTOMATIC);
    let (primary, standby, task) = project.protected();
    project
        .cluster
        .sh("head -c 32 /dev/urandom >../key; muster backup --key-file ../key ../state");
    project.cluster.isolate(primary);
    project.fails_over_to(standby, task);

    // The restored manager reaches only the host with the outdated data.
    let cluster = &project.cluster;
    let task = project.client.wait_serving(standby);
    cluster.power_off(standby);
    cluster.sh("muster leave --force; muster restore --key-file ../key ../state");
    cluster.reconnect();
    cluster.until_node(primary, "Ready");
    let tasks = project.client.tasks_during(primary, BEYOND_AFTER);
    assert!(tasks.is_empty(), "{tasks:?} serves outdated data");
    cluster.until_shown("muster service ls", "0/1");

    // Each of the two hosts has writes that the other lacks, and the restored state cannot know which of them count.
    cluster.power_on(standby);
    cluster.until_shown(PROBLEM_KINDS, "volume-conflict");
    let name = cluster.name(standby);
    for volume in [VOLUME, "shop_uploads"] {
        let tasks = project.client.tasks_during(primary, Duration::from_secs(5));
        assert!(tasks.is_empty(), "{tasks:?} serves outdated data");
        cluster.sh(&format!("muster volume adopt {volume} --node {name}"));
    }
    assert_eq!(project.continues_on(standby, task), Loss::default());
    // The restored manager is a new node that takes tasks, so either of the other hosts can get the copy.
    assert_ne!(project.wait_copy(), standby);
}
