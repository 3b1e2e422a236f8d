//! Volumes that one task writes together, and files that are mostly holes.

use std::{fs, os::unix::fs::MetadataExt};

use muster_lab::require;
use muster_tests::{
    backup_store::{self, data_of, output},
    binary,
    busybox::{self, BusyboxCluster},
};

use crate::{
    backup_faults::{fails, shell, with_volume},
    backup_stores::{add_directory, restic},
};

/// Like a database and its log, the two counters never differ by more than one.
const WRITER: &str = "trap 'exit 0' TERM; n=0; [ ! -e /db/n ] || { echo $(($(cat /redo/n) - $(cat \
                      /db/n))) >/tmp/gap; n=$(cat /redo/n); }; while :; do n=$((n + 1)); for v in \
                      redo db; do echo $n >/$v/new; mv /$v/new /$v/n; done; sleep 0.02; done";

#[muster_lab::test(full(embedded), release(docker))]
fn a_database_and_its_log_are_backed_up_at_one_moment_and_restored_together() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let repository = add_directory(&lab);
    for name in ["db", "redo"] {
        lab.muster(&format!(
            "volume create --node {} {name}",
            lab.cluster[1].node_id()
        ));
    }
    lab.create_with(
        "db",
        "--mount source=db,target=/db --mount source=redo,target=/redo IMAGE",
        &["sh", "-c", WRITER],
    );
    let assert_consistent = |lab: &BusyboxCluster| {
        let gap = lab.until_shell("db", "cat /tmp/gap");
        assert!(["0", "1"].contains(&gap.as_str()), "{gap}");
    };
    lab.until_shell("db", "test $(cat /db/n) -gt 100");
    for method in ["stop", "snapshot"] {
        assert!(
            lab.muster(&format!("volume backup --method {method} redo"))
                .contains("volumes redo and db")
        );
        lab.muster(&format!("volume backup --method {method} db"));
        assert!(
            lab.muster("volume restore db")
                .contains("volumes db and redo are restored")
        );
        assert_consistent(&lab);
    }

    // As if the upload of the second volume had failed.
    let newest = |name: &str| {
        lab.muster(&format!("volume backups --quiet {name}"))
            .lines()
            .last()
            .expect("a backup")
            .to_owned()
    };
    shell(
        &repository,
        &format!("rm ../redo/snapshots/{}*", newest("redo")),
    );
    fails(
        &lab,
        &format!("volume restore db --from {}", newest("db")),
        "alone with `muster volume restore --only",
    );
    lab.power_off(1);
    lab.until_shown("volume ls", "node-down");
    lab.until_shown(
        "volume restore db",
        "volume redo lacks its part of the latest backup",
    );
    assert_consistent(&lab);
    assert!(
        lab.muster("volume backup --only db")
            .contains("of volume db is")
    );
    fails(&lab, "volume restore db", "was made alone");
}

#[muster_lab::test(full(embedded))]
fn a_group_keeps_its_good_backups_whole_while_one_volume_has_shrunk() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    lab.create(
        "db",
        "--mount source=db,target=/db --mount source=redo,target=/redo IMAGE",
    );
    let fill = |text: &str| {
        lab.shell(
            "db",
            &format!("seq 999 | tee /db/rows >/redo/rows; echo {text} >/redo/name"),
        )
    };
    let back_up = "volume backup --keep last=2 db";
    fill("good");
    lab.muster(back_up);
    let good = lab.muster("volume backups --quiet db");
    lab.shell("db", "rm /db/rows");
    for _ in 0..2 {
        fails(&lab, back_up, "--accept-size db");
    }
    fill("repaired");
    lab.muster(back_up);
    for line in [
        "service scale db=0",
        "volume reset db",
        &format!("volume restore --from {good} db"),
        "service scale db=1",
    ] {
        lab.muster(line);
    }
    fails(&lab, "volume restore db typo", "no pinned volume typo");
    assert_eq!(lab.shell("db", "cat /redo/name"), "good");
    assert_eq!(
        lab.muster("volume restore db redo")
            .matches("are restored")
            .count(),
        1
    );

    lab.until_shell("db", "rm /db/rows /redo/rows");
    fails(&lab, "volume backup --accept-size db", "--accept-size redo");
    lab.muster("volume backup --accept-size redo");
    lab.muster("volume backup --only db");
    fails(&lab, "volume verify db", "was made alone");
}

#[muster_lab::test(full(embedded))]
fn volumes_with_one_schedule_share_their_runs_and_others_stay_apart() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let mut arguments = Vec::new();
    for name in ["db", "redo"] {
        for setting in ["store=nas", "schedule=* * * * *"] {
            arguments.push(format!("--label=muster.backup.{name}.{setting}"));
        }
    }
    arguments.push(lab.image.clone());
    let mounts = "--mount source=db,target=/db --mount source=redo,target=/redo --mount \
                  source=cache,target=/cache";
    lab.create_with(
        "db",
        mounts,
        &arguments.iter().map(String::as_str).collect::<Vec<_>>(),
    );
    lab.until_shown("volume inspect db", "\"Step\"");
    lab.until_shown("volume ls --filter name=redo", "ago");
    let first = |name: &str| {
        lab.muster(&format!(
            "volume backups --format {{{{.CreatedAt}}}} {name}"
        ))
        .lines()
        .next()
        .map(str::to_owned)
    };
    assert_eq!((first("db"), first("cache")), (first("redo"), None));
    lab.until_shown(
        "volume restore db",
        "volume cache, which a task writes together with db, is not part of this backup",
    );
}

#[muster_lab::test(full(embedded))]
fn the_holes_of_a_terabyte_are_not_read() {
    require!(busybox::present().and_then(|()| backup_store::present()));
    let lab = with_volume(1, 0);
    let repository = add_directory(&lab);
    let write = |file: &str, block: u64| {
        format!("dd if=/v/large of=/v/{file} bs=4097 seek={block} conv=notrunc")
    };
    let read = "for b in 0 100000000; do dd if=/v/sub/map bs=4097 skip=$b count=600; done | \
                md5sum; stat -c %s /v/sub/map; md5sum /v/small";
    lab.shell(
        "app",
        &format!(
            "mkdir /v/sub; truncate -s 1024G /v/sub/map; truncate -s 90000001 /v/small; {}; {}",
            write("sub/map", 0),
            write("small", 9_000)
        ),
    );
    for method in ["snapshot", "live"] {
        lab.shell("app", &write("sub/map", 100_000_000));
        // At this rate, the holes would take days.
        lab.muster(&format!(
            "volume backup --limit-rate 5M --check --method {method} db"
        ));
    }
    let written = lab.shell("app", read);
    lab.muster("volume restore --limit-rate 5M db");
    assert_eq!(lab.until_shell("app", read), written);
    let restored = fs::metadata(data_of(&lab.cluster[0], "db").join("sub/map")).expect("a file");
    assert!(restored.blocks() * 512 < 8 << 20, "{restored:?}");

    output(&mut restic(&repository, "check --read-data"));
    output(&mut restic(
        &repository,
        "restore latest --sparse --include /data/small --target ../../out",
    ));
    shell(
        &repository,
        &format!(
            "cmp ../../out/data/small {}/small",
            data_of(&lab.cluster[0], "db").display()
        ),
    );
}
