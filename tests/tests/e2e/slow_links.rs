//! Muster's own transfers over a slow link with a large buffer.

use std::{fs, path::Path};

use muster_lab::{command::run, machine::Disk, require};
use muster_tests::{
    binary, ledger,
    machines::{self, MachineCluster},
};

const WORKER: usize = 1;
const HAS_BBR: &str =
    "grep -q bbr /proc/sys/net/ipv4/tcp_available_congestion_control || modinfo tcp_bbr";
/// The task first prints 2,000 lines of 1 KB, which begin with the name of its node.
const CREATE: &str = "muster service create --quiet --name db --env 'NODE={{.Node.Hostname}}' \
                      --mount type=volume,source=db,target=/db ledger-busybox:1 \
                      sh -c 'yes $NODE-$(seq -s x 300) | head -n 2000; exec serve'";
const CHECKSUM: &str = "muster exec db md5sum /db/data";

/// The image, the volume and the log each take longer than the lease, and each fits into the link's buffer.
#[muster_lab::test(full(embedded), lease = 5, minutes = 10)]
fn an_image_a_move_and_a_long_log_cost_no_session() {
    require!(machines::present());
    require!(require::command(&["sh", "-c", HAS_BBR]));
    let cluster = MachineCluster::boot(Path::new(binary()), 2, Disk::Directory);
    ledger::push_busybox(&cluster);
    cluster.sh(CREATE);
    cluster.sh("muster exec db dd if=/dev/urandom of=/db/data bs=1M count=3");
    let checksum = cluster.sh(CHECKSUM);
    for host in 0..2 {
        // Reno fills a buffer as CUBIC does, and every kernel lets a namespace choose it.
        cluster.on(host, "echo reno >/proc/sys/net/ipv4/tcp_congestion_control");
        let cable = cluster.hosts.cable(host);
        run(&format!(
            "tc qdisc add dev {cable} root tbf rate 2mbit burst 16kb limit 4mb"
        ));
    }
    cluster.join(WORKER, "worker");
    let worker = cluster.name(WORKER);
    let count_sessions = || {
        let log = cluster.hosts.dir().join(format!("{worker}-muster.log"));
        let log = fs::read_to_string(log).expect("the daemon's log");
        log.matches("session begins").count()
    };
    cluster.until(&format!("grep -q 'session begins' ../{worker}-muster.log"));
    let sessions = count_sessions();

    cluster.sh(&format!("muster volume move --quiet db --to {worker}"));
    assert_eq!(cluster.host_of("db"), WORKER);
    assert_eq!(cluster.until(CHECKSUM), checksum);
    cluster.until(&format!(
        "test $(muster service logs db | grep -c {worker}-1x2x) = 2000"
    ));

    assert_eq!(count_sessions(), sessions);
    let outages = cluster.sh("muster events --since 1h --until 0s --filter event=down");
    assert_eq!(outages, "");
}
