//! Staging and a rehearsal of the recovery, beside a production that uses the same store.

use std::{path::Path, process::Command};

use muster_lab::{require, wait};
use muster_tests::{
    backup_store::{data_of, output},
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Daemon,
    next_steps,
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
    let staging = &lab.cluster[1];
    let before = files(Path::new(&store));
    staging.ok(&["cluster", "update", "--backups", "optional"]);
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
    until("cluster update --backups optional");
    wait::until("the only problem", || {
        let said = run(spare, "status --format {{.Kind}}");
        let kinds = said.as_ref().err().and_then(|said| said.lines().next());
        let is_decided = !format!("{said:?}").contains("store-inherited");
        (kinds == Some("cluster-confined") && is_decided)
            .then_some(())
            .ok_or(said)
    });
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
    next_steps::problem(spare, "store-inherited").follow("--replace-original");
    says(run(spare, "volume backup db"), true, "is in store");
    assert!(!lab.muster("volume backups --quiet db").contains(&original));
    until("status");
}

/// Returns two nodes and a store, with a service on the first that notes each of its tasks in a shared file.
fn with_shared_writer() -> (BusyboxCluster, String, impl Fn() -> usize) {
    let lab = BusyboxCluster::make(binary(), 2);
    let dir = lab.hosts.dir().display().to_string();
    let other = lab.cluster[1].node_id();
    std::fs::create_dir(format!("{dir}/share")).expect("a directory");
    let flags = format!(
        "--mount type=bind,source={dir}/share,target=/s --label muster.scope.{dir}/share=shared \
         --constraint node.id!={other} IMAGE"
    );
    lab.create_with(
        "nfs",
        &flags,
        &["sh", "-c", "echo task >>/s/writers; exec serve"],
    );
    lab.create("web", &format!("--constraint node.id!={other} IMAGE"));
    add_directory(&lab);
    lab.muster("backup-store backup nas");
    let restore =
        format!("restore --force --store {dir}/store --password-file {dir}/store/password");
    let writers = move || {
        let noted = std::fs::read_to_string(format!("{dir}/share/writers"));
        noted.unwrap_or_default().lines().count()
    };
    (lab, restore, writers)
}

fn until_second(writers: impl Fn() -> usize) {
    wait::until("the second writer", || {
        (writers() == 2).then_some(()).ok_or_else(&writers)
    });
}

#[muster_lab::test(full(embedded))]
fn a_rehearsal_does_not_write_to_the_shared_storage_of_the_original() {
    require!(busybox::present());
    let (mut lab, restore, writers) = with_shared_writer();
    lab.cluster[1].ok(&["leave"]);
    lab.hosts.cut(1);
    says(run(&lab.cluster[1], &restore), true, "is restored");
    lab.cluster[1].note_cluster();
    let until = |line: &str| wait::until(line, || run(&lab.cluster[1], line));
    until(&format!("node rm --force {}", lab.cluster[0].node_id()));
    until("backup-store update --read-only nas");
    until("exec web true");
    let below = lab.hosts.dir().join("share/below");
    std::fs::create_dir(&below).expect("a directory");
    until(&format!(
        "service create --detach --name below --label muster.shares_data=true \
         --mount type=bind,source={},target=/s {}",
        below.display(),
        lab.image
    ));
    for service in ["nfs", "below"] {
        wait::until("the reason", || {
            let said = until(&format!("service ps --no-trunc {service}"));
            said.contains("shared storage").then_some(()).ok_or(said)
        });
    }
    until("service rm below");
    assert_eq!(writers(), 1);

    until("backup-store update --read-only=false nas");
    until("backup-store update --replace-original nas");
    until_second(writers);
}

#[muster_lab::test(full(embedded))]
fn a_rehearsal_from_a_file_keeps_off_the_paths_of_several_replicas() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let dir = lab.hosts.dir().display().to_string();
    let spare = lab.cluster[1].node_id();
    for name in ["nfs", "logs"] {
        std::fs::create_dir(format!("{dir}/{name}")).expect("a directory");
        let flags = format!(
            "--replicas 2 --mount type=bind,source={dir}/{name},target=/s \
             --label muster.shares_data=true --constraint node.id!={spare} IMAGE"
        );
        let script = "echo task >>/s/writers; exec serve";
        lab.create_with(name, &flags, &["sh", "-c", script]);
    }
    let writers = |name: &str| {
        let noted = std::fs::read_to_string(format!("{dir}/{name}/writers"));
        noted.unwrap_or_default().lines().count()
    };
    let until_written = |name: &str| {
        wait::until("the restored replicas", || {
            (writers(name) == 4).then_some(()).ok_or(writers(name))
        });
    };
    std::fs::write(format!("{dir}/key"), [7; 32]).expect("a key");
    lab.muster(&format!("backup --key-file {dir}/key {dir}/state"));
    lab.cluster[1].ok(&["leave"]);
    lab.hosts.cut(1);
    let restore = format!("restore --force --key-file {dir}/key {dir}/state");
    says(run(&lab.cluster[1], &restore), true, "shared storage");
    lab.cluster[1].note_cluster();
    let until = |line: &str| wait::until(line, || run(&lab.cluster[1], line));
    until(&format!("node rm --force {}", lab.cluster[0].node_id()));
    until(&format!(
        "service update --detach --label-add muster.scope.{dir}/logs=node logs"
    ));
    until_written("logs");
    let said = until("service ps --no-trunc nfs");
    assert!(said.contains("cluster update --replace-original"), "{said}");
    assert_eq!(writers("nfs"), 2);

    until("cluster update --replace-original");
    until_written("nfs");
}

#[muster_lab::test(full(embedded))]
fn a_restored_cluster_writes_to_shared_storage_once_a_node_has_returned() {
    require!(busybox::present());
    let (mut lab, restore, writers) = with_shared_writer();
    lab.muster("leave --force");
    says(run(&lab.cluster[0], &restore), true, "is restored");
    lab.cluster[0].note_cluster();
    until_second(writers);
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

#[muster_lab::test(full(embedded))]
fn the_backup_of_another_cluster_is_not_the_last_one_of_a_restored_volume() {
    require!(busybox::present());
    let (mut lab, store) = beside_production();
    let password = format!("--password-file {store}/password");
    let state = lab.hosts.dir().join("state").display().to_string();
    let own = lab.muster("volume backups --quiet db");
    std::fs::write(format!("{state}.key"), [7; 32]).expect("a file");
    lab.muster(&format!("backup --key-file {state}.key {state}"));
    lab.cluster[1].init();
    for line in [
        format!("backup-store add nas {store} {password}"),
        format!("volume restore db --from {own}"),
        "volume backup db".to_owned(),
    ] {
        says(run(&lab.cluster[1], &line), true, "");
    }
    let listed = lab.muster("volume backups --quiet db");
    let foreign = listed.lines().last().expect("two backups");
    assert_ne!(foreign, own);
    lab.cluster[1].ok(&["leave", "--force"]);
    lab.hosts.cut(1);
    let restore = format!("restore --force --key-file {state}.key {state}");
    says(
        run(&lab.cluster[1], &restore),
        true,
        "every node has reported",
    );
    lab.cluster[1].note_cluster();
    let until = |line: &str| wait::until(line, || run(&lab.cluster[1], line));
    until(&format!("node rm --force {}", lab.cluster[0].node_id()));
    let last = || until("volume inspect --format {{.Backup.SucceededAt}} db");
    let before = last();
    until(&format!("volume restore db --from {foreign}"));
    assert_eq!(last(), before);
}

#[muster_lab::test(full(embedded))]
fn a_store_gets_an_empty_place_only_with_consent() {
    require!(busybox::present());
    let (lab, store) = beside_production();
    std::fs::create_dir(format!("{store}2")).expect("a directory");
    let update = format!("backup-store update --url {store}2 nas");
    says(
        run(&lab.cluster[0], &update),
        false,
        &format!("leaves its backups behind at {store}"),
    );
    assert_eq!(
        lab.muster("volume backups --format {{.Reason}} db"),
        "demand"
    );
    lab.muster(&format!("{update} --accept fewer-backups"));
    assert_eq!(lab.muster("volume backups --quiet db"), "");
}
