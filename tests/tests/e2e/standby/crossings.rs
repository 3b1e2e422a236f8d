//! Standby copies beside other features: tokens, rollbacks, backups, an upgrade, and the recovery of a quorum.

use std::{fs, path::Path};

use muster_lab::{ledger::Loss, machine::Disk, require};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
    released::{self, ReleasedBinary},
};

use super::{AFTER, AUTOMATIC, PROBLEM_KINDS, Project, VOLUME, add_cache, boot};

const MANUAL: &str = "{standby: {after: 10s, every: 1s, max_pause: 5s}}";
/// It responds with the name of its container.
const BLOG: &str = "services:
  web: {image: 'ledger-busybox:1', restart: always, ports: ['8081:80'], volumes: ['db:/db']}
volumes: {db: {}}
";
const COPY_ID: &str = "muster volume inspect --format '{{.Standby.ID}}' shop_db";

#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn without_max_loss_a_copy_follows_each_release_and_waits_for_an_admin() {
    require!(machines::present());
    let cluster = boot(3);
    ledger::push_busybox(&cluster);
    ledger::write_project(&cluster, "files.yml", MANUAL);
    add_cache(&cluster);
    cluster.sh("muster node update --availability pause host1
        muster cluster update --access-port 7443
        muster stack allow shop --port 8080
        muster token create ci --role deployer --stack shop >../token");
    let deployer = format!(
        "MUSTER_TOKEN=$(cat ../token) muster -H https://{}:7443",
        cluster.hosts.address(0)
    );
    cluster.until(&format!("{deployer} node ls"));
    cluster.sh(&format!("{deployer} up --quiet"));
    let mut project = Project::deployed(cluster);
    let (primary, standby, first_task) = project.protected();

    let cluster = &project.cluster;
    cluster.until_shown(&format!("{deployer} volume ls"), "behind");
    let copy = cluster.sh(COPY_ID);
    cluster.sh(&format!("RELEASE=2 {deployer} up --quiet"));
    cluster.sh(&format!("{deployer} stack rollback --quiet shop"));
    cluster.sh(
        "mkdir ../store; muster backup-store add nas $PWD/../store; muster volume backup shop_db",
    );
    assert_eq!(cluster.sh(COPY_ID), copy);
    assert_eq!(project.continues_on(primary, first_task), Loss::default());
    let (_, _, task) = project.protected();

    let cluster = &project.cluster;
    cluster.sh("muster exec shop_app touch /cache/warm");
    let promote = format!("volume promote {VOLUME}");
    cluster.rejected(
        &format!("muster {promote} --yes"),
        "is up, and a promotion would lose",
    );
    cluster.isolate(primary);
    cluster.until_shown("muster status", "no max_loss that allows a failover");
    // Nothing freezes a primary without max_loss.
    project.keeps_serving(primary, task, AFTER);
    cluster.rejected(&format!("muster {promote} --yes"), "may still serve");
    cluster.power_off(primary);
    cluster.reconnect();
    cluster.rejected(&format!("muster {promote} --host-is-off"), "--yes");
    let promote = format!("{promote} --host-is-off --yes");
    cluster.rejected(&format!("{deployer} {promote}"), "admin");
    assert_eq!(cluster.host_of(VOLUME), primary);
    let said = cluster.sh(&format!("muster {promote} 2>&1"));
    assert!(said.contains("s old"), "{said}");
    assert!(said.contains("the copy lacks shop_cache"), "{said}");
    assert!(!project.continues_on(standby, task).rows.is_empty());
    assert_eq!(project.cluster.sh("muster exec shop_app ls /cache"), "");
}

#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn two_upgraded_managers_get_a_copy_and_one_continues_after_the_loss_of_its_quorum() {
    require!(machines::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let cluster = MachineCluster::make(&release.path(), 2, 2, Disk::Image);
    ledger::push_busybox(&cluster);
    ledger::write_project(&cluster, "files.yml", "{}");
    cluster.until("muster up --quiet");
    let mut project = Project::deployed(cluster);
    let cluster = &project.cluster;
    let primary = cluster.host_of(VOLUME);
    let standby = 1 - primary;
    let task = project.client.wait_serving(primary);

    cluster.via.set(standby);
    cluster.upgrade(standby, Path::new(binary()));
    cluster.until_node(standby, "Ready");
    cluster.until_shown("muster cluster update --standby 2m", "upgrade");
    cluster.upgrade(primary, Path::new(binary()));
    ledger::write_project(cluster, "files.yml", AUTOMATIC);
    cluster.until("muster up --quiet");
    assert_eq!(project.protected(), (primary, standby, task));

    // The host that will survive has a stack of its own.
    let cluster = &project.cluster;
    let blog = format!("{BLOG}x-muster: {AUTOMATIC}");
    fs::write(cluster.project().join("blog.yml"), blog).expect("a file");
    let update = format!("muster node update {}", cluster.name(primary));
    cluster.sh(&format!(
        "{update} --availability pause; muster up --quiet -p blog -f blog.yml; {update} --availability active"
    ));
    assert_eq!(ledger::wait_copy(cluster, "blog_db"), primary);
    let visit = format!(
        "curl -fsSm 5 http://{}:8081/",
        cluster.hosts.address(standby)
    );
    let container = cluster.until(&visit);
    cluster.until_shown("muster cluster check", "no quorum to promote it");
    cluster.until_shown("muster cluster check", "max_loss makes it freeze");

    project.lose_with_writes(primary);
    project.cluster.until(&format!("! {visit}"));
    // These are the steps of docs/runbook/two-hosts.md.
    project.cluster.until("muster recover --yes");
    project.cluster.until(&format!(
        "muster volume promote --yes --host-is-off {VOLUME}"
    ));
    project.continues_on(standby, task);
    project.cluster.sh("muster volume adopt blog_db");
    assert_eq!(project.cluster.until(&visit), container);

    project.cluster.power_on(primary);
    project
        .cluster
        .until_shown(PROBLEM_KINDS, "volume-missed-writes");
    assert_eq!(project.wait_copy(), primary);
    assert_eq!(project.check(standby), Loss::default());
}
