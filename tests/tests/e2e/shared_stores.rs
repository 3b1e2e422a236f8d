//! Staging and a rehearsal of the recovery, beside a production that uses the same store.

use std::{path::Path, process::Command};

use muster_lab::{require, wait};
use muster_tests::{
    backup_store::{data_of, output},
    busybox::{self, BusyboxCluster},
    daemon::Daemon,
};

use crate::{backup_faults::with_volume, backup_stores::add_directory};

fn run(daemon: &Daemon, line: &str) -> Result<String, String> {
    let printed = daemon.run(&line.split(' ').collect::<Vec<_>>());
    let said = printed.stdout + &printed.stderr;
    if printed.status.success() {
        Ok(said)
    } else {
        Err(said)
    }
}

#[track_caller]
fn says(result: Result<String, String>, is_ok: bool, wanted: &str) {
    assert!(
        result.is_ok() == is_ok && format!("{result:?}").contains(wanted),
        "{result:?}"
    );
}

fn files(store: &Path) -> String {
    output(
        Command::new("sh")
            .args(["-c", "find . -type f | sort"])
            .current_dir(store),
    )
}

/// Returns production on the first host with a backup, the second host without a cluster, and the store.
fn beside_production() -> (BusyboxCluster, String) {
    let lab = with_volume(2, 0);
    add_directory(&lab);
    lab.muster("service update --label-add muster.backup.db.store=nas --label-add muster.backup.db.keep=last=1 app");
    lab.cluster[1].ok(&["leave"]);
    lab.muster("volume backup db");
    let store = lab.hosts.dir().join("store").display().to_string();
    (lab, store)
}

#[muster_lab::test(full(embedded))]
fn production_never_gets_the_data_of_staging() {
    require!(busybox::present());
    let (mut lab, store) = beside_production();
    lab.cluster[1].init();
    let (staging, before) = (&lab.cluster[1], files(Path::new(&store)));
    let add = format!("backup-store add nas {store} --password-file {store}/password");
    says(run(staging, &format!("{add} --read-only")), true, "nas");
    let own = lab.muster("volume backups --quiet db");
    says(
        run(staging, "volume restore db"),
        false,
        &format!("`--from {own}` restores it"),
    );
    says(
        run(staging, &format!("volume restore db --from {own}")),
        true,
        "is restored",
    );
    std::fs::write(data_of(staging, "db").join("rows"), "staging").expect("a file");
    says(
        run(staging, "volume backup db"),
        false,
        "store nas is read-only",
    );
    says(run(staging, "status"), true, "all is well");
    assert_eq!(files(Path::new(&store)), before);

    says(run(staging, "backup-store rm nas"), true, "nas");
    says(
        run(staging, &add),
        true,
        &format!("has backups of cluster {}", lab.cluster[0].cluster_id()),
    );
    says(
        run(staging, "volume backup --keep last=1 db"),
        true,
        "is in store",
    );
    assert_eq!(
        lab.muster("volume backups --format {{.Reason}},{{.Origin}} db"),
        format!(
            "demand,this volume\ndemand,cluster {}",
            staging.cluster_id()
        )
    );
    says(
        run(&lab.cluster[0], "volume restore db"),
        true,
        "the later backup",
    );
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded))]
fn a_rehearsal_leaves_the_store_alone_until_it_replaces_the_original() {
    require!(busybox::present());
    let (mut lab, store) = beside_production();
    lab.hosts.cut(1);
    let before = files(Path::new(&store));
    let restore = format!("restore --force --store {store} --password-file {store}/password");
    says(
        run(&lab.cluster[1], &restore),
        true,
        "--replace-original nas",
    );
    lab.cluster[1].note_cluster();
    let spare = &lab.cluster[1];
    let until = |line: &str| wait::until(line, || run(spare, line));
    until(&format!("node rm --force {}", lab.cluster[0].node_id()));
    let age = || until("volume ls --format {{.Backup}}");
    assert_eq!(age(), "unknown\n");
    until("volume restore db");
    assert!(age().contains("ago"));
    assert_eq!(until("exec app cat /v/rows"), "first\n");
    says(
        run(spare, "status --format {{.Kind}}"),
        false,
        "store-inherited",
    );
    says(
        run(spare, "volume backup --keep last=1 db"),
        false,
        "removes nothing from store nas",
    );
    assert_eq!(files(Path::new(&store)), before);

    until("exec app cp /etc/hostname /v/rows");
    says(run(spare, "volume backup db"), true, "is in store");
    let origins = || lab.muster("volume backups --format {{.Origin}} db");
    assert_eq!(origins(), "this volume\na restored cluster");
    lab.muster("volume restore db");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");

    says(
        run(spare, "backup-store update --read-only nas"),
        true,
        "nas",
    );
    until("status");
    says(
        run(spare, "backup-store update --read-only=false nas"),
        true,
        "nas",
    );
    says(
        run(spare, "status --format {{.Kind}}"),
        false,
        "store-inherited",
    );
    let original = lab.muster("volume backups --quiet db")[..8].to_owned();
    says(
        run(spare, "backup-store update --replace-original nas"),
        true,
        "nas",
    );
    says(run(spare, "volume backup db"), true, "is in store");
    assert!(!lab.muster("volume backups --quiet db").contains(&original));
    until("status");
}

#[muster_lab::test(full(embedded))]
fn a_store_that_a_rehearsal_adds_later_is_undecided_too() {
    require!(busybox::present());
    let mut lab = with_volume(2, 0);
    lab.cluster[1].ok(&["leave"]);
    let dir = lab.hosts.dir().display().to_string();
    std::fs::write(format!("{dir}/key"), [7; 32]).expect("a file");
    lab.muster(&format!("backup --key-file {dir}/key {dir}/state"));
    add_directory(&lab);
    lab.muster("volume backup db");
    lab.hosts.cut(1);
    let before = files(&Path::new(&dir).join("store"));
    says(
        run(
            &lab.cluster[1],
            &format!("restore --force --key-file {dir}/key {dir}/state"),
        ),
        true,
        "is restored",
    );
    lab.cluster[1].note_cluster();
    let until = |line: &str| wait::until(line, || run(&lab.cluster[1], line));
    let added = until(&format!(
        "backup-store add nas {dir}/store --password-file {dir}/store/password"
    ));
    assert!(added.contains("--replace-original nas"), "{added}");
    until(&format!("node rm --force {}", lab.cluster[0].node_id()));
    until("volume restore db");
    says(
        run(&lab.cluster[1], "volume backup --keep last=1 db"),
        false,
        "removes nothing from store nas",
    );
    assert_eq!(files(&Path::new(&dir).join("store")), before);
}
