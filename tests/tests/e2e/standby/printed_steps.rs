//! After the loss of a primary, `muster status` and `muster service ps` lead to the promotion of its copy.

use muster_lab::require;
use muster_tests::{machines, next_steps::problem};

use super::Project;

fn promotes_as_printed(x_muster: &str, kind: &str) {
    let mut project = Project::on_workers(2, x_muster);
    project
        .cluster
        .sh("muster node update --availability active host1");
    let (primary, standby, task) = project.protected();
    let cluster = &project.cluster;
    cluster.power_off(primary);
    let shown = cluster.until_shown(
        "muster service ps --no-trunc shop_app",
        "muster volume promote",
    );
    assert!(!shown.contains("restore"), "{shown}");
    problem(cluster, kind).confirmed().follow("volume promote");
    project.continues_on(standby, task);
}

#[muster_lab::test(full(embedded), lease = 5)]
fn the_printed_promotion_ends_a_failover_that_is_blocked() {
    require!(machines::present());
    promotes_as_printed(
        "{standby: {after: 10s, every: 1s, max_pause: 5s}}",
        "failover-blocked",
    );
}

#[muster_lab::test(full(embedded), lease = 5)]
fn the_printed_promotion_ends_the_wait_for_a_failover() {
    require!(machines::present());
    let x_muster = "{standby: {max_loss: 20m, after: 10m, every: 1s, max_pause: 5s}}";
    promotes_as_printed(x_muster, "failover-pending");
}
