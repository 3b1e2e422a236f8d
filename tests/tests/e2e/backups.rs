//! A volume with every kind of file goes through each method of backup, a restore and a move. restic and rsync judge
//! the results.

use std::{
    ffi::OsStr,
    fs::{self, File},
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt},
    },
    path::Path,
    process::Command,
};

use muster_lab::require;
use muster_tests::{
    backup_store::{self, S3Server, data_of, output},
    binary,
    busybox::{self, BusyboxCluster},
};
use rustix::fs::{XattrFlags, lsetxattr};

const TREE: &str = "mkdir -p a/b empty && echo one >a/file && ln a/file a/b/link && ln -s \
                    /nowhere dangling && : >nothing &&
    head -c 1500000 /dev/urandom >random && mkfifo fifo && mknod null c 1 3 && chown -h 1234:567 \
                    a/file dangling . &&
    chmod 4750 a/file && chmod 3770 a/b && chmod 710 . && touch -d '1969-07-20 20:17:40.5' nothing";

fn fill(data: &Path) {
    output(Command::new("sh").args(["-c", TREE]).current_dir(data));
    fs::write(
        data.join(OsStr::from_bytes(b"\"odd\\\n\xff \xc3\xa9")),
        "name",
    )
    .expect("a file");
    let sparse = File::create(data.join("sparse")).expect("a file");
    sparse
        .set_len(12 << 20)
        .and_then(|()| sparse.write_all_at(b"middle", 5_000_000))
        .expect("written");
    for (file, name, length) in [
        ("a/file", "user.note", 1000),
        ("a", "user.note", 0),
        ("dangling", "trusted.note", 1),
    ] {
        lsetxattr(
            data.join(file),
            name,
            &b"\0\xff".repeat(length),
            XattrFlags::empty(),
        )
        .expect("an attribute");
    }
}

/// Compares content, owners, modes, times, links, attributes and holes.
fn assert_same(original: &Path, copy: &Path) {
    let mut rsync = Command::new("rsync");
    rsync.args([
        "-naHAXci",
        "--delete",
        "--numeric-ids",
        "--modify-window=-1",
    ]);
    assert_eq!(
        output(rsync.arg(original.join("")).arg(copy)),
        "",
        "{copy:?}"
    );
    let allocated = copy.join("sparse").metadata().expect("a file").blocks() * 512;
    assert!(allocated < 2 << 20, "{copy:?}: {allocated}");
}

#[muster_lab::test(full(embedded), release(docker))]
fn restic_reads_each_kind_of_backup_and_restores_and_moves_keep_every_file() {
    require!(busybox::present().and_then(|()| backup_store::present()));
    let lab = BusyboxCluster::make(binary(), 2);
    let manager = &lab.cluster[0];
    let server = S3Server::start(&lab.hosts, 0);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    server.add_to(manager);
    lab.muster(&format!("volume create --node {second} db"));
    lab.create(
        "app",
        "--mount source=db,target=/v --mount source=other,target=/w --stop-grace-period 1s IMAGE",
    );
    let original = data_of(manager, "db");
    fill(&original);
    let task = || lab.muster("service ps --quiet --filter desired-state=running app");

    for (round, method) in ["snapshot", "live", "stop"].into_iter().enumerate() {
        // Neither the size nor the time of modification shows this change.
        lab.shell(
            "app",
            &format!("echo {round} >/v/round && touch -d '2020-01-01 00:00' /v/round"),
        );
        let before = task();
        let printed = lab.muster(&format!("volume backup --method {method} --keep last=2 db"));
        assert_eq!(
            (task() != before, printed.contains("frozen")),
            (method == "stop", method == "snapshot"),
            "{printed}"
        );
        server.restic(
            "volumes/db",
            &format!("restore latest --sparse --target {method}"),
        );
        assert_same(&original, &server.dir.join(method).join("data"));
    }
    // The command exits long before its output is stored.
    manager.ok(&[
        "volume",
        "backup",
        "--check",
        "--limit-rate",
        "300K",
        "--command",
        "cat /v/random",
        "db",
    ]);
    let failed = manager.rejected(&[
        "volume",
        "backup",
        "--command",
        "echo half; echo broken >&2; exit 3",
        "db",
    ]);
    assert!(failed.contains("exited with code 3 (broken)"), "{failed}");
    lab.until_shown("status", "volume db (since");
    assert_eq!(
        lab.muster("volume backups --format {{.Method}} db"),
        "live\nstop\ncommand"
    );
    server.restic("volumes/db", "restore latest --target command");
    server.restic("volumes/db", "check --read-data");
    lab.muster("volume restore db --as dumped");
    for copy in [server.dir.join("command"), data_of(manager, "dumped")] {
        output(
            Command::new("cmp")
                .arg(original.join("random"))
                .arg(copy.join("dump")),
        );
    }

    let ids = lab.muster("volume backups --quiet db");
    let id = ids.lines().nth(1).expect("a backup");
    lab.muster(&format!(
        "volume restore db --from {id} --as copy --node {first}"
    ));
    let copy = data_of(manager, "copy");
    assert_same(&original, &copy);
    for node in [&first, &second] {
        assert!(
            lab.muster(&format!("volume move db --to {node}"))
                .starts_with("volumes db and other moved")
        );
        assert_eq!(
            lab.muster("volume inspect --format {{.NodeID}} other"),
            *node
        );
        assert_same(&copy, &data_of(manager, "db"));
    }
    lab.shell("app", "echo later >/v/round");
    let printed = manager.run(&["volume", "restore", "db"]);
    assert!(
        printed.stderr.contains("the latest backup is a dump"),
        "{printed:?}"
    );
    assert_eq!(lab.shell("app", "cat /v/round"), "2");
    assert_same(&copy, &data_of(manager, "db"));
}

#[muster_lab::test(gate(embedded), full(docker))]
fn rows_survive_an_update_a_move_and_a_restore_with_one_writer() {
    // Like a database, it writes its last row while it stops.
    const WRITER: &str = "trap 'sleep 1; echo stop >>/v/rows; exit' TERM; echo start >>/v/rows; \
                          touch /tmp/up; sleep 1000 & wait";
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    let rows = || lab.until_shell("db", "test -e /tmp/up && xargs </v/rows");
    lab.muster(&format!("volume create --node {second} db"));
    lab.create_with(
        "db",
        "--mount source=db,target=/v --health-cmd true IMAGE sh -c",
        &[WRITER],
    );
    assert_eq!(rows(), "start");
    lab.muster("service update --force db");
    assert_eq!(rows(), "start stop start");
    lab.muster(&format!("volume move db --to {first}"));
    assert_eq!(lab.host_of_volume(0, "db"), 0);
    assert_eq!(rows(), "start stop start stop start");

    let store = lab.hosts.dir().join("store");
    fs::create_dir(&store).expect("a directory");
    lab.muster(&format!(
        "backup-store add nas {} --schedule @yearly",
        store.display()
    ));
    lab.shell("db", "echo saved >/v/order");
    lab.muster("volume backup db");
    lab.shell("db", "echo damaged >/v/order");
    lab.muster("volume restore db");
    assert_eq!(
        lab.until_shell("db", "cat /v/order || echo missing"),
        "saved"
    );
}
