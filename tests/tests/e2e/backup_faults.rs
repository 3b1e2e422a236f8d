//! Stores and disks that fail. Each failure has its reason, and destroys no copy of the data.

use std::{fs, path::Path, process::Command};

use muster_lab::{require, wait};
use muster_tests::{
    backup_store::{self, S3Server, data_of, output},
    binary,
    busybox::{self, BusyboxCluster},
    next_steps,
    small_disk::{self, SmallDisk},
};

pub(crate) fn fails(lab: &BusyboxCluster, line: &str, reason: &str) {
    let printed = lab.cluster[0].rejected(&line.split(' ').collect::<Vec<_>>());
    assert!(printed.contains(reason), "{line}: {printed}");
}

pub(crate) fn shell(directory: &Path, script: &str) {
    output(
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory),
    );
}

/// Returns a cluster whose service `app` has the volume `db` on the given host.
pub(crate) fn with_volume(hosts: usize, home: usize) -> BusyboxCluster {
    let lab = BusyboxCluster::make(binary(), hosts);
    lab.muster(&format!(
        "volume create --node {} db",
        lab.cluster[home].node_id()
    ));
    lab.create(
        "app",
        "--mount source=db,target=/v --stop-grace-period 1s IMAGE",
    );
    lab.shell(
        "app",
        "echo first >/v/rows && head -c 2000000 /dev/urandom >/v/large",
    );
    lab
}

#[muster_lab::test(full(embedded))]
fn a_store_that_is_full_read_only_or_damaged_fails_the_backup() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let lab = with_volume(1, 0);
    let store = lab.hosts.dir().join("disk/store");
    fs::create_dir_all(&store).expect("a directory");
    let disk = SmallDisk::mount(&store, 16).expect("a disk");
    fails(&lab, "volume backup db", "has no backup store");
    let add = format!(
        "backup-store add nas {} --schedule @yearly",
        store.display()
    );
    fails(
        &lab,
        &format!("{add} --time-zone Mars/Olympus"),
        "there is no such zone",
    );
    lab.muster(&add);
    lab.muster("volume backup db");

    fails(&lab, "volume backups typo", "no pinned volume typo");
    disk.fill();
    fails(&lab, "volume backup db", "is full");
    lab.until_shown("status --format {{.Kind}}", "backup-failed");
    lab.until_shown("volume ls", "ago (latest failed)");
    disk.free_space();
    shell(&store, "mount -o remount,bind,ro .");
    fails(&lab, "volume backup db", "is read-only");
    shell(&store, "mount -o remount,bind,rw .");

    shell(
        &store,
        "cp -a volumes/db/data intact; rm $(find volumes/db/data -type f -size +1000k)",
    );
    fails(&lab, "volume backup db", "packs are missing");
    shell(
        &store,
        "cp -a intact/. volumes/db/data; echo rot | dd conv=notrunc seek=9 of=$(find \
         volumes/db/data -type f -size +1000k)",
    );
    fails(&lab, "volume backup db", "does not read back");
    lab.shell("app", "echo second >/v/rows");
    fails(&lab, "volume restore db", "is damaged");
    assert_eq!(lab.shell("app", "cat /v/rows"), "second");
    next_steps::problem(&lab.cluster, "backup-failed").follow_with("volume backup", || {
        shell(&store, "cp -a intact/. volumes/db/data")
    });
    lab.until_shown("status", "all is well");

    lab.muster("backup-store rm --accept fewer-backups nas");
    fails(&lab, &add, "has backups with another password");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_full_target_changes_nothing_and_a_host_that_returns_keeps_its_copy_unused() {
    require!(
        busybox::present()
            .and_then(|()| small_disk::present())
            .and_then(|()| backup_store::present())
    );
    let mut lab = with_volume(2, 1);
    let server = S3Server::start(&lab.hosts, 0);
    let target = lab.cluster[0].node_id();
    server.add_to(&lab.cluster[0]);
    for (wrong, reason) in [
        (("9000", "9001"), "is unreachable"),
        (("bucket", "other"), "does not exist"),
    ] {
        fails(
            &lab,
            &format!(
                "backup-store add b --credentials s3 {}",
                server.url().replace(wrong.0, wrong.1)
            ),
            reason,
        );
    }
    fails(&lab, "secret rm s3", "credentials of backup store offsite");
    lab.muster("volume backup db");

    // Not even root may read this file.
    let old = data_of(&lab.cluster[0], "db");
    shell(
        &old,
        "touch unreadable; mount --bind /proc/sys/net/ipv4/route/flush unreadable",
    );
    let printed = ["snapshot", "live"]
        .map(|method| lab.cluster[0].run(&["volume", "backup", "--method", method, "db"]));
    shell(&old, "umount -l unreadable");
    assert!(
        printed
            .iter()
            .all(|one| one.stderr.contains("\"/unreadable\": Permission denied")),
        "{printed:?}"
    );
    assert_eq!(lab.muster("volume backups --quiet db").lines().count(), 1);

    let volumes = lab.cluster[0].data_dir().join("engine/volumes");
    fs::create_dir_all(&volumes).expect("a directory");
    shell(
        &lab.cluster[0].data_dir(),
        "mount -t tmpfs -o size=1m full engine/volumes",
    );
    let printed = [["move", "--to"], ["restore", "--node"]]
        .map(|[verb, flag]| lab.cluster[0].run(&["volume", verb, "db", flag, &target]));
    wait::until("the target to clean up", || {
        (!volumes.join("db").exists()).then_some(()).ok_or(())
    });
    shell(&lab.cluster[0].data_dir(), "umount -l engine/volumes");
    assert!(
        printed
            .iter()
            .all(|one| one.stderr.contains("changed no data") && one.stderr.contains("make room")),
        "{printed:?}"
    );

    lab.shell("app", "grep first /v/rows && echo second >/v/rows");
    lab.hosts.cut(1);
    lab.until_shown("volume ls", "node-down");
    lab.muster("volume restore db");
    lab.hosts.heal(1);
    lab.cluster[1].kill();
    lab.cluster[1].restart();
    lab.until_shown("volume inspect --pretty db", "(former data)");
    assert_eq!(lab.shell("app", "cat /v/rows"), "first");
    assert_eq!(
        fs::read_to_string(old.join("rows")).expect("a file"),
        "second\n"
    );
}

#[muster_lab::test(full(docker))]
fn a_dump_whose_end_the_engine_has_dropped_is_no_backup() {
    stall_during_dump("sleep 1");
}

#[muster_lab::test(full(docker))]
fn a_dump_whose_end_was_dropped_before_the_first_read_is_no_backup() {
    stall_during_dump("true");
}

/// Pauses the daemon right after the command `first` of a dump.
fn stall_during_dump(first: &str) {
    require!(busybox::present());
    let lab = with_volume(1, 0);
    crate::backup_stores::add_directory(&lab);
    let data = data_of(&lab.cluster[0], "db");
    // The command exits while all buffers are full. The engine shows no sign of its timeout.
    let dump = format!(
        "{first}; echo begun; : >/v/begun; until [ -e /v/go ]; do sleep 0.1; done
        head -c 9000000 /dev/zero & (sleep 6; touch /v/late) >/dev/null 2>&1 & sleep 1"
    );
    lab.cluster[0].ok(&["volume", "backup", "--detach", "--command", &dump, "db"]);
    // The first read follows within milliseconds, so each check spins for a while.
    wait::until("the command to begin", || {
        let found = (0..1_000_000).any(|_| data.join("begun").exists());
        found.then_some(()).ok_or("no file")
    });
    lab.cluster[0].pause();
    fs::write(data.join("go"), "").expect("a file");
    wait::until("the engine's timeout to pass", || {
        fs::metadata(data.join("late"))
    });
    lab.cluster[0].resume();
    lab.until_shown("status", "may have dropped the end of its output");
    assert_eq!(lab.muster("volume backups --quiet db"), "");
}
