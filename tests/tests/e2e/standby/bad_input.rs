//! Standbys that cannot work. Each is reported, and the primary runs on.

use std::{path::Path, time::Duration};

use muster_lab::{
    ledger::Loss,
    machine::{Disk, ProcessKind},
    require,
};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
    next_steps,
};

use super::{AUTOMATIC, PROBLEM_KINDS, Project, VOLUME, boot};

/// The copy is too old from an age of 20 s.
const STRICT: &str = "{standby: {max_loss: 40s, after: 20s, every: 1s, max_pause: 5s}}";
const WRITE: &str = "muster exec shop_app dd if=/dev/urandom bs=1M";
const MOMENT: Duration = Duration::from_secs(2);

#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn a_standby_that_is_absent_full_stalled_or_gone_never_harms_the_primary() {
    const PRIMARY: usize = 0;
    const STANDBY: usize = 1;
    require!(machines::present());
    let cluster = MachineCluster::boot(Path::new(binary()), 2, Disk::Image);
    cluster.rejected("muster cluster update --standby 10s", "use at least 1m30s");
    ledger::push_busybox(&cluster);
    ledger::write_project(&cluster, "files.yml", "{standby: {max_loss: 10s}}");
    cluster.rejected("muster up", "cannot be met");
    ledger::write_project(&cluster, "files.yml", STRICT);
    cluster.sh("muster up --quiet");
    let mut project = Project::deployed(cluster);
    let task = project.client.wait_serving(PRIMARY);

    project.cluster.note("== no second node");
    project
        .cluster
        .until_shown(PROBLEM_KINDS, "standby-missing");
    project
        .cluster
        .until_shown("muster status", "has no second node");
    next_steps::problem(&project.cluster, "standby-missing")
        .follow_with("join-token", || project.cluster.join(STANDBY, "worker"));
    project.wait_copy();
    project.until_no_problem("standby");

    project.cluster.note("== a wrong clock");
    for hours in [4, -4, 0] {
        project.cluster.machines[STANDBY]
            .set_clock(hours * 3_600)
            .expect("a clock");
        project.wait_copy();
    }

    project.cluster.note("== a full disk");
    project.cluster.on(
        STANDBY,
        "cd /var/lib; fallocate -l $(($(df --output=avail -k . | tail -1) - 1024))K filler || true
        for attempt in 1 2; do cat /dev/zero >>filler || true; sync -f .; done",
    );
    project
        .cluster
        .until_shown("muster status", "has no room for the copy");
    project.cluster.until_shown(PROBLEM_KINDS, "standby-behind");
    project.keeps_serving(PRIMARY, task, MOMENT);
    next_steps::problem_with(&project.cluster, "standby-behind", "no room").follow_with(
        "free some space",
        || {
            project
                .cluster
                .on(STANDBY, "rm /var/lib/filler; sync -f /var/lib");
        },
    );
    project.wait_copy();
    project.until_no_problem("standby");

    project
        .cluster
        .note("== a receiver that stalls, as on a slow disk");
    let machine = &project.cluster.machines[STANDBY];
    let receivers = machine.find(ProcessKind::Volume);
    assert!(machine.signal("STOP", &receivers).expect("the host runs"));
    project.keeps_serving(PRIMARY, task, Duration::from_secs(10));
    machine.signal("CONT", &receivers).expect("the host runs");
    project.wait_copy();
    project.until_no_problem("standby");

    project.cluster.note("== a disk that is gone");
    let machine = &project.cluster.machines[STANDBY];
    machine.fail_disk().expect("the disk fails");
    project.cluster.until_shown(PROBLEM_KINDS, "standby-behind");
    project.keeps_serving(PRIMARY, task, MOMENT);
    project.cluster.power_off(STANDBY);
    project.cluster.power_on(STANDBY);
    project.wait_copy();
    project.until_no_problem("standby");

    project.cluster.sh("muster stack move shop --to host2");
    assert_eq!(project.continues_on(STANDBY, task), Loss::default());
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn a_copy_behind_a_slow_link_grows_too_old_for_an_automatic_failover() {
    require!(machines::present());
    let mut project = Project::on_workers(3, STRICT);
    let (primary, standby, task) = project.protected();
    project.cluster.on(
        primary,
        "tc qdisc add dev eth0 root tbf rate 10mbit burst 32kb latency 50ms",
    );
    project.cluster.sh(&format!("{WRITE} of=/db/small count=3"));
    project.wait_copy();

    // This takes more than two minutes to send.
    project
        .cluster
        .sh(&format!("{WRITE} of=/db/large count=160"));
    project.cluster.until_shown("muster volume ls", "too old");
    project
        .cluster
        .until_shown("muster status", "not copied fast enough");
    project
        .cluster
        .until_shown("muster cluster check", "which is more than max_loss");
    project.keeps_serving(primary, task, Duration::from_secs(5));

    project.cluster.power_off(primary);
    project
        .cluster
        .until_shown("muster status", "which is more than max_loss");
    let tasks = project
        .client
        .tasks_during(standby, Duration::from_secs(30));
    assert!(tasks.is_empty(), "{tasks:?} has lost more than max_loss");
    project
        .cluster
        .sh("muster cluster update --access-host m.test");
    let plan = project.cluster.until(&format!(
        "{} {} PromoteCopy {VOLUME}",
        ledger::file("press-button").display(),
        project.cluster.hosts.address(0)
    ));
    assert!(plan.contains(" old"), "{plan}");
    project.continues_on(standby, task);
    let size = project
        .cluster
        .sh("muster exec shop_app stat -c %s /db/small");
    assert_eq!(size, (3 << 20).to_string());
}

#[muster_lab::test(full(embedded), lease = 5)]
fn a_source_that_is_unmounted_is_not_copied_as_empty() {
    require!(machines::present());
    let cluster = boot(2);
    ledger::push_busybox(&cluster);
    ledger::write_project(&cluster, "files.yml", AUTOMATIC);
    // The mount hides an empty directory of the same name.
    for host in [0, 1] {
        cluster.on(host, "mkdir -p /var/lib/media/uploads");
    }
    cluster.on(
        1,
        "mount -t tmpfs media /var/lib/media; mkdir /var/lib/media/uploads; touch /var/lib/media/uploads/first",
    );
    cluster.sh("muster node update --availability pause host1
        UPLOADS=/var/lib/media/uploads muster stack deploy --quiet -c compose.yml shop
        muster node update --availability active host1");
    let mut project = Project::deployed(cluster);
    let (primary, standby, task) = project.protected();

    project.cluster.on(primary, "umount --lazy /var/lib/media");
    let error = format!("muster volume inspect --format '{{{{.Standby.Error}}}}' {VOLUME}");
    project.cluster.until_shown(&error, "mount");
    project.keeps_serving(primary, task, MOMENT);
    project.cluster.power_off(primary);
    project.fails_over_to(standby, task);
    project.cluster.sh("test -e /var/lib/media/uploads/first");
}

#[muster_lab::test(full(embedded), lease = 5)]
fn a_volume_that_its_node_has_lost_is_not_removed_with_its_only_copy() {
    require!(machines::present());
    let mut project = Project::on_workers(3, AUTOMATIC);
    let (primary, standby, task) = project.protected();
    project.cluster.sh("muster service scale shop_app=0");
    let shown = project
        .cluster
        .sh(&format!("muster volume inspect {VOLUME}"));
    let shown: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
    let data = shown[0]["Copies"][0]["Mountpoint"]
        .as_str()
        .expect("a path");
    assert!(data.contains(VOLUME), "{data}");
    project
        .cluster
        .on(primary, &format!("rm -r \"$(dirname {data})\""));
    project
        .cluster
        .sh("muster service scale --detach shop_app=1");
    project.cluster.until_shown(PROBLEM_KINDS, "volume-missing");

    project.cluster.sh("muster down");
    let promotion = format!("muster volume promote {VOLUME}");
    project
        .cluster
        .rejected(&format!("muster volume rm {VOLUME}"), &promotion);
    project.cluster.power_off(primary);
    project
        .cluster
        .until(&format!("{promotion} --host-is-off --yes"));
    let lost_host = project.cluster.name(primary);
    project
        .cluster
        .sh(&format!("muster up --quiet --assume-empty {lost_host}"));
    project.continues_on(standby, task);
}
