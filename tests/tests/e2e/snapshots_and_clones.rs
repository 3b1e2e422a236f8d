//! Hosts that return to a snapshot of their disk, and hosts that boot from the snapshot of another.

use std::path::Path;

use muster_lab::{
    machine::{Disk, ProcessKind},
    require,
};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
    next_steps,
};

const MANAGER: usize = 0;
const WORKER: usize = 1;
const NODES: &str = "muster node ls --format '{{.Hostname}} {{.Status}}' | sort";
/// Lists the web servers in a machine's containers.
const SERVERS: &str = "pgrep -f '^httpd -f' || true";

/// Boots machines of which the first is the manager and the second a worker. The worker runs `db`, which has a volume.
fn cluster_with_service(machine_count: usize) -> MachineCluster {
    let cluster = MachineCluster::boot(Path::new(binary()), machine_count, Disk::Image);
    cluster.join(WORKER, "worker");
    cluster.sh("muster cluster update --backups optional");
    ledger::push_busybox(&cluster);
    cluster.sh(
        "muster service create --name db --constraint node.role==worker --update-monitor 0s -p 8000:80 \
         --mount source=db,target=/data ledger-busybox:1",
    );
    cluster.until("muster exec db sh -c 'echo kept >/data/row; sync'");
    cluster
}

fn take_snapshot(cluster: &MachineCluster, host: usize) {
    cluster.machines[host].take_snapshot().expect("a snapshot");
}

fn boot_from_snapshot(cluster: &MachineCluster, host: usize, source: usize) {
    cluster.power_off(host);
    cluster.machines[host]
        .load_snapshot(&cluster.machines[source])
        .expect("a disk");
    cluster.power_on(host);
}

/// Waits until one task of this release runs with the data, and is what `service ls` counts.
#[track_caller]
fn until_serving(cluster: &MachineCluster, release: &str) {
    let shown = "muster exec db sh -c 'echo \"release=$RELEASE,\" $(cat /data/row)'";
    cluster.until_shown(shown, &format!("release={release}, kept"));
    cluster.until_shown("muster service ls --format '{{.Replicas}}'", "1/1");
    let entry = cluster.hosts.address(MANAGER);
    cluster.until(&format!("curl -fsS -m 2 http://{entry}:8000/"));
    cluster.until("muster status");
    assert_eq!(cluster.on(WORKER, SERVERS).lines().count(), 1);
}

#[track_caller]
fn until_known_as_clone(cluster: &MachineCluster, host: usize) {
    cluster.until_on(host, "muster info | grep 'is a clone of node'");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn the_cluster_converges_after_its_only_manager_or_a_worker_returns_to_a_snapshot() {
    require!(machines::present());
    let cluster = cluster_with_service(2);
    take_snapshot(&cluster, MANAGER);
    cluster.sh("muster service update --env-add RELEASE=2 db");
    until_serving(&cluster, "2");
    boot_from_snapshot(&cluster, MANAGER, MANAGER);
    until_serving(&cluster, "");

    take_snapshot(&cluster, WORKER);
    cluster.sh("muster service update --env-add RELEASE=3 db");
    until_serving(&cluster, "3");
    boot_from_snapshot(&cluster, WORKER, WORKER);
    until_serving(&cluster, "3");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_cloned_worker_runs_nothing_until_it_leaves_or_joins_as_a_new_node() {
    const CLONE: usize = 2;
    require!(machines::present());
    let cluster = cluster_with_service(3);
    let server = cluster.on(WORKER, SERVERS);
    assert_eq!(server.lines().count(), 1);
    take_snapshot(&cluster, WORKER);
    boot_from_snapshot(&cluster, CLONE, WORKER);
    let problem = next_steps::problem(&cluster, "node-cloned");
    assert_eq!(problem.field("Subject"), "host2");
    let address = cluster.hosts.address(CLONE).to_string();
    assert!(problem.field("Reason").contains(&address), "{problem:?}");
    until_known_as_clone(&cluster, CLONE);
    cluster.on(CLONE, "muster doctor 2>&1 | grep 'clone'");

    // It does not take over while the original's daemon is away.
    let original = &cluster.machines[WORKER];
    let clone = &cluster.machines[CLONE];
    clone.stop(ProcessKind::Daemon).expect("the daemon stops");
    original
        .stop(ProcessKind::Daemon)
        .expect("the daemon stops");
    clone.start().expect("the daemon starts");
    original.start().expect("the daemon starts");
    until_known_as_clone(&cluster, CLONE);
    assert_eq!(cluster.on(CLONE, SERVERS), "");

    problem.follow("muster leave");
    cluster.until_node(WORKER, "Ready");
    assert_eq!(cluster.sh(NODES), "host1 Ready\nhost2 Ready");

    boot_from_snapshot(&cluster, CLONE, WORKER);
    next_steps::problem(&cluster, "node-cloned")
        .follow_with("join-token", || cluster.join(CLONE, "worker"));
    assert_eq!(cluster.sh(NODES), "host1 Ready\nhost2 Ready\nhost3 Ready");
    assert_eq!(cluster.host_of("db"), WORKER);
    let copy = "find /var/lib/muster/engine/volumes/db -name row -o -name muster.json";
    assert_eq!(
        cluster.on(CLONE, copy),
        "/var/lib/muster/engine/volumes/db/files/row"
    );
    assert_eq!(cluster.on(WORKER, SERVERS), server);
    assert_eq!(cluster.on(CLONE, SERVERS), "");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn the_clone_of_the_only_manager_leads_no_second_cluster() {
    const CLONE: usize = 1;
    require!(machines::present());
    let cluster = MachineCluster::boot(Path::new(binary()), 2, Disk::Image);
    cluster.until_node(MANAGER, "Ready");
    take_snapshot(&cluster, MANAGER);
    boot_from_snapshot(&cluster, CLONE, MANAGER);
    until_known_as_clone(&cluster, CLONE);
    let rejection = cluster
        .try_on(CLONE, "muster node ls")
        .expect_err("the clone has no manager");
    assert!(rejection.contains("clone"), "{rejection}");

    next_steps::problem(&cluster, "node-cloned").follow("muster leave");
    assert_eq!(cluster.sh(NODES), "host1 Ready");
}
