//! Hosts that are up while one of their disks is full, read-only or hangs.

use std::path::Path;

use muster_lab::{
    ext4,
    machine::{Disk, Software},
    require,
};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
    next_steps,
};

const MANAGER: usize = 0;
const WORKER: usize = 1;
const CREATE: &str = "muster service create --update-monitor 0s";
const IMAGE: &str = "ledger-busybox:1";
/// Lists the web servers in a machine's containers.
const SERVERS: &str = "pgrep -f '^httpd -f' || true";

fn boot(count: usize) -> MachineCluster {
    let cluster = MachineCluster::make(Path::new(binary()), count, 1, Disk::Image);
    ledger::push_busybox(&cluster);
    cluster
}

#[muster_lab::test(full(embedded, docker), lease = 10)]
fn a_node_whose_disk_turns_read_only_gets_no_work_and_gives_its_data_away() {
    require!(machines::present());
    let cluster = boot(2);
    cluster.sh(&format!(
        "muster node update --availability pause host1
        {CREATE} --name db --mount source=db,target=/data {IMAGE}
        {CREATE} --name web --health-cmd true --health-interval 1s --on-isolation stop {IMAGE}
        muster exec db sh -c 'echo kept >/data/row; sync'
        muster node update --availability active host1"
    ));
    let servers = cluster.on(WORKER, SERVERS);
    assert_eq!(servers.lines().count(), 2);

    cluster.machines[WORKER]
        .make_disk_read_only()
        .expect("an error of the disk");
    let problem = next_steps::problem(&cluster, "disk-failed");
    assert_eq!(problem.field("Subject"), "host2");
    assert!(problem.field("Reason").contains("read-only"), "{problem:?}");
    cluster.on(WORKER, "muster doctor 2>&1 | grep 'takes no writes'");
    cluster.sh(&format!("{CREATE} --name api --replicas 3 {IMAGE}"));
    assert_eq!(cluster.on(MANAGER, SERVERS).lines().count(), 3);

    cluster.sh("mkdir ../store; muster backup-store add nas $PWD/../store");
    cluster.sh("muster volume backup --method snapshot db");
    cluster.rejected("muster volume backup --method stop db", "--method live");
    cluster.sh("muster volume backup --method live db");
    // Whether Docker Engine runs a command without its disk is up to that engine.
    if cluster.machines[WORKER].software() == Software::Embedded {
        assert_eq!(cluster.sh("muster exec db cat /data/row"), "kept");
        cluster.sh("muster volume backup --method command --command 'cat /data/row' db");
    }
    // The guard stops `web` if it cannot learn that the lease is renewed.
    cluster.on(WORKER, "sleep 12");
    assert_eq!(cluster.on(WORKER, SERVERS), servers);

    problem.follow("drain");
    cluster.until_shown("muster volume inspect --format '{{.Node}}' db", "host1");
    cluster.until_shown("muster exec db cat /data/row", "kept");
    cluster.until_on(WORKER, "! pgrep -f '^httpd -f'");
    cluster.until("muster status");

    // The disk has taken no record of the move. The copy that is left there has no writes that the volume lacks.
    cluster.machines[WORKER]
        .repair_disk()
        .expect("a repaired disk");
    cluster.sh("muster node update --availability active host2");
    let markers =
        "grep -rsl --include muster.json successor /var/lib/muster /var/lib/docker/volumes";
    cluster.until_on(WORKER, &format!("{markers} | grep ."));
    cluster.sh("muster volume inspect db");
    cluster.until("muster status");
}

/// Lets the writes to the worker's disk wait until this is dropped.
struct FrozenDisk<'a>(&'a MachineCluster);

impl<'a> FrozenDisk<'a> {
    fn freeze(cluster: &'a MachineCluster) -> Self {
        cluster.on(WORKER, "fsfreeze --freeze /var/lib");
        Self(cluster)
    }
}

impl Drop for FrozenDisk<'_> {
    fn drop(&mut self) {
        drop(self.0.try_on(WORKER, "fsfreeze --unfreeze /var/lib"));
    }
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_task_leaves_a_node_whose_disk_hangs_and_the_running_one_stays() {
    require!(machines::present());
    let cluster = boot(2);
    cluster.sh(&format!(
        "{CREATE} --name web --replicas 2 --health-cmd true --health-interval 1s --health-timeout 5s {IMAGE}"
    ));
    let server = cluster.on(WORKER, SERVERS);
    assert_eq!(server.lines().count(), 1);

    let frozen = FrozenDisk::freeze(&cluster);
    cluster.sh(&format!("{CREATE} --name api --replicas 2 {IMAGE}"));
    assert_eq!(cluster.on(MANAGER, SERVERS).lines().count(), 3);
    next_steps::problem_with(&cluster, "disk-failed", "does not respond");
    drop(frozen);
    cluster.until("muster status");
    assert_eq!(cluster.on(WORKER, SERVERS), server);
}

#[muster_lab::test(full(embedded), release(docker))]
fn the_disk_of_a_pinned_path_is_watched_for_space_and_for_writes() {
    require!(machines::present());
    let cluster = boot(1);
    cluster.sh(&format!(
        "truncate -s 32M ../data.img; mkfs.ext4 -q -m 0 -e remount-ro ../data.img
        mkdir /var/lib/data; mount -o loop ../data.img /var/lib/data; mkdir /var/lib/data/db
        {CREATE} --name db --mount type=bind,source=/var/lib/data/db,target=/data {IMAGE}
        muster exec db sh -c 'cat /dev/zero >/data/big' || true"
    ));
    let full = next_steps::problem_with(&cluster, "disk-low", "volume /var/lib/data/db");
    full.follow_with("enlarge", || drop(cluster.sh("rm /var/lib/data/db/big")));
    assert_eq!(cluster.sh("ls -A /var/lib/data/db"), "");

    let mount_point = cluster.machines[MANAGER].path("/var/lib/data");
    ext4::make_read_only(&mount_point, &cluster.hosts.dir().join("data.img"))
        .expect("an error of the disk");
    next_steps::problem_with(&cluster, "disk-failed", "volumes on it: /var/lib/data/db");
    // The node still works.
    cluster.sh(&format!("{CREATE} --name web {IMAGE}"));
}
