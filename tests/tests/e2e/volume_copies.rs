//! The copies that moves and restores leave behind, when hosts are lost and the cluster's state is
//! older than the disks.

use std::{collections::BTreeSet, fs, path::Path};

use muster_lab::{require, wait};
use muster_tests::{
    backup_store::data_of,
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Engine,
    engine, next_steps,
    released::{self, ReleasedBinary},
};

use crate::{
    backup_faults::{fails, with_volume},
    backup_stores::add_directory,
    volumes::directory,
};

/// Saves the cluster's state, and returns the command that restores it.
fn save_state(lab: &BusyboxCluster) -> String {
    lab.muster("cluster update --backups optional");
    let [file, secret] =
        ["state.backup", "secret"].map(|name| lab.hosts.dir().join(name).display().to_string());
    fs::write(&secret, "a passphrase for one test").expect("a file");
    lab.muster(&format!("backup --passphrase-file {secret} {file}"));
    format!("restore --passphrase-file {secret} {file}")
}

/// Lets a host leave and join again, as a new node with its data.
fn join_anew(lab: &BusyboxCluster, host: usize) {
    lab.cluster[host].ok(&["leave", "--force"]);
    let join = lab.muster("join-token worker");
    let (_, join) = join.split_once("muster ").expect("a command");
    lab.cluster[host].ok(&join.split_whitespace().take(4).collect::<Vec<_>>());
}

#[muster_lab::test(full(embedded), release(docker))]
fn after_a_restore_no_task_starts_on_the_copy_that_a_move_has_left() {
    require!(busybox::present());
    let mut lab = with_volume(2, 0);
    let restore = save_state(&lab);
    lab.muster(&format!("volume move db --to {}", lab.cluster[1].node_id()));
    lab.shell("app", "echo second >/v/rows");
    lab.until_shown("volume inspect --pretty db", "Superseded");
    lab.power_off(1);
    lab.muster("leave --force");
    lab.muster(&restore);
    lab.until_shown("service ps --no-trunc app", "volume db was superseded");
    lab.until_shown("status --format {{.Kind}}", "volume-superseded");
    assert_eq!(lab.muster("volume prune --force"), "");
    assert!(!lab.try_shell("app", "true").status.success());

    let superseded = next_steps::problem(&lab.cluster, "volume-superseded").begin("start or join");
    lab.power_on(1);
    superseded.wait_ended(&lab.cluster);
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "second");
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_copy_that_missed_its_successor_waits_and_two_with_writes_are_a_conflict() {
    require!(busybox::present());
    let mut lab = with_volume(3, 1);
    let [old, new] = [1, 2].map(|host| lab.cluster[host].node_id());
    add_directory(&lab);
    lab.muster("volume backup db");
    let restore = save_state(&lab);
    // This host never learns of the next generation.
    lab.power_off(1);
    lab.until_shown("volume ls", "node-down");
    let states = || {
        let stored = fs::read_dir(lab.hosts.dir().join("store/cluster/snapshots"));
        stored
            .expect("a repository")
            .flatten()
            .map(|one| one.file_name())
            .collect::<BTreeSet<_>>()
    };
    let earlier = states();
    lab.muster(&format!("volume restore db --node {new}"));
    wait::until("the store to get the state with that generation", || {
        (!states().is_subset(&earlier))
            .then_some(())
            .ok_or("no new snapshot")
    });
    lab.shell("app", "echo tuesday >>/v/rows");
    let tuesday = data_of(&lab.cluster[0], "db").join("rows");
    lab.power_off(2);
    lab.muster("leave --force");
    lab.muster(&restore);
    lab.muster("backup-store update --replace-original nas");
    lab.power_on(1);
    lab.until_shown("status --format {{.Kind}}", "volume-unconfirmed");
    assert!(!lab.try_shell("app", "true").status.success());
    fails(&lab, "volume backup db", "reported");
    fails(
        &lab,
        &format!("node rm {new}"),
        "may have newer data of volume db",
    );
    let unconfirmed = wait::until("the report of the host that is back", || {
        let listed = next_steps::problem(&lab.cluster, "volume-unconfirmed");
        let nodes = listed.field("Affected").to_owned();
        (!nodes.contains(',')).then_some(listed).ok_or(nodes)
    });
    unconfirmed.follow("node rm");
    lab.until_shell("app", "echo wednesday >>/v/rows");

    lab.power_on(2);
    join_anew(&lab, 2);
    lab.until_shown("status --format {{.Kind}}", "volume-conflict");
    assert_eq!(lab.muster("volume prune --force"), "");
    assert_eq!(lab.shell("app", "xargs </v/rows"), "first wednesday");
    assert_eq!(
        fs::read_to_string(tuesday).expect("a file"),
        "first\ntuesday\n"
    );
    fails(&lab, "volume adopt db", "--node NODE");
    lab.until_shown("volume inspect --pretty db", "(later generation)");
    next_steps::problem(&lab.cluster, "volume-conflict")
        .fill("NODE", &old)
        .follow("volume adopt");
    assert_eq!(lab.muster("volume prune --force"), "");
    lab.until_shown("volume rm --former db", "former data db@");
    lab.until_shown("status", "all is well");
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_restore_names_the_loss_of_what_a_later_host_wrote_and_keeps_both_copies() {
    require!(busybox::present());
    let mut lab = with_volume(3, 1);
    add_directory(&lab);
    lab.muster("volume backup db");
    let former = lab.cluster[2].node_id();
    lab.power_off(2);
    lab.muster(&format!("node rm --force {former}"));
    let restore = save_state(&lab);
    lab.power_on(2);
    join_anew(&lab, 2);
    let later = lab.cluster[2].node_id();
    lab.until_shown(&format!("node ls --filter id={later}"), "eady");
    lab.power_off(1);
    lab.until_shown("volume ls", "node-down");
    lab.muster(&format!("volume restore db --node {later}"));
    lab.shell("app", "echo tuesday >>/v/rows");
    let tuesday = data_of(&lab.cluster[0], "db").join("rows");
    lab.power_off(2);

    lab.muster("leave --force");
    let restored = lab.cluster[0].run(&restore.split(' ').collect::<Vec<_>>());
    let loss = "has 1 pinned volume, and does not know hosts that joined after it";
    assert!(
        restored.status.success() && restored.stderr.contains(loss),
        "{restored:?}"
    );
    lab.power_on(1);
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");

    lab.power_on(2);
    join_anew(&lab, 2);
    lab.until_shown("status --format {{.Kind}}", "volume-conflict");
    assert_eq!(lab.muster("volume prune --force"), "");
    assert_eq!(
        fs::read_to_string(tuesday).expect("a file"),
        "first\ntuesday\n"
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn after_a_restore_a_lost_node_holds_up_new_volumes_but_none_in_use() {
    require!(busybox::present());
    let mut lab = with_volume(3, 1);
    let restore = save_state(&lab);
    lab.power_off(2);
    lab.muster("leave --force");
    lab.muster(&restore);
    lab.until_shown("volume ls --format {{.State}}", "in-use");
    lab.muster("service update --quiet --force app");
    assert_eq!(lab.shell("app", "cat /v/rows"), "first");

    // The lost node may have the data of a service that was created after the backup.
    lab.create("later", "--detach --mount source=later,target=/v IMAGE");
    lab.until_shown(
        "service ps --no-trunc later",
        "volume later may have newer data",
    );
    lab.until_shown(
        "volume ls --format {{.Name}}={{.State}}",
        "later=unconfirmed",
    );
    lab.muster(&format!(
        "volume reset --node {} later",
        lab.cluster[1].node_id()
    ));
    lab.until_shell("later", "true");
}

#[muster_lab::test(full(embedded))]
fn prune_keeps_the_last_copy_while_the_current_one_does_not_respond() {
    require!(busybox::present());
    let mut lab = with_volume(2, 0);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    lab.muster(&format!("volume move db --to {second}"));
    lab.until_shown("volume inspect --pretty db", "(former data)");
    lab.power_off(1);
    let pruned = lab.cluster[0].run(&["volume", "prune", "--force"]);
    assert_eq!(pruned.stdout, "", "{pruned:?}");
    fails(
        &lab,
        &format!("volume rm --node {first} db"),
        "this may be the last copy",
    );
    lab.muster(&format!("volume adopt --node {first} db"));
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_volume_stays_or_returns_if_its_task_cannot_start_on_the_target() {
    require!(busybox::present());
    let lab = with_volume(2, 0);
    // The hosts share their directories, so the file is missing on both for the time of the move.
    let file = lab.hosts.dir().join("db.cnf");
    fs::write(&file, "").expect("a file");
    lab.muster(&format!(
        "service update --mount-add type=bind,source={},target=/db.cnf,readonly app",
        file.display()
    ));
    fs::remove_file(&file).expect("removed");
    fails(
        &lab,
        &format!("volume move db --to {}", lab.cluster[1].node_id()),
        // With Docker Engine, the daemon does not judge a path below /tmp, so the target rejects the task.
        if engine::real() == Engine::Embedded {
            "db.cnf, which this host lacks"
        } else {
            "the data is back on node"
        },
    );
    assert_eq!(lab.host_of_volume(0, "db"), 0);
    fs::write(&file, "").expect("a file");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded), release(docker))]
fn prune_keeps_what_has_changed_in_an_outdated_copy_before_the_upgrade() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    let rows = ["edited", "untouched", "unknown"].map(|name| {
        lab.muster(&format!("volume create --node {second} {name}"));
        lab.create(name, &format!("--mount source={name},target=/v IMAGE"));
        lab.shell(name, "echo first >/v/rows");
        Path::new(&directory(&lab, name, 1)).join("rows")
    });
    for name in ["edited", "untouched", "unknown"] {
        lab.muster(&format!("volume move {name} --to {first}"));
        lab.until_shell(name, "true");
    }
    let given_up = Path::new(&directory(&lab, "unknown", 0)).join("rows");
    lab.muster(&format!("volume adopt --node {second} unknown"));
    fs::write(&rows[0], "by hand").expect("a file");
    lab.cluster.upgrade_at_once(Path::new(binary()));
    lab.until_shown("volume inspect --pretty unknown", "Superseded");
    // That release has recorded no last pass of its moves.
    let pruned = lab.cluster[0].run(&["volume", "prune", "--force"]);
    assert!(
        pruned
            .stderr
            .contains("may have writes that exist nowhere else"),
        "{pruned:?}"
    );
    let all = [&rows[0], &rows[1], &given_up];
    assert_eq!(all.map(|file| file.exists()), [true; 3]);
    lab.muster("volume rm --former edited untouched unknown");
    assert_eq!(all.map(|file| file.exists()), [false; 3]);
}

#[muster_lab::test(full(embedded))]
fn backups_and_copies_of_version_0_2_are_protected_after_an_upgrade() {
    require!(busybox::present());
    let version_0_3 = require!(ReleasedBinary::of(released::V0_3));
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    lab.muster(&format!(
        "volume create --node {} db",
        lab.cluster[1].node_id()
    ));
    lab.create("app", "--mount source=db,target=/v IMAGE");
    lab.shell(
        "app",
        "echo first >/v/rows && head -c 100000 /dev/urandom >/v/large",
    );
    add_directory(&lab);
    lab.muster("volume backup db");
    lab.create("web", "--before-update true IMAGE");
    let tasks = lab.muster("service ps --quiet web");
    // The agent of 0.3.0 records the cluster in its backup, and the leader of 0.2 gives it no reason.
    lab.cluster[1].restart_with(&version_0_3.path());
    lab.until_shell("app", "true");
    lab.muster("volume backup --keep last=1 db");
    assert_eq!(lab.muster("volume backups --quiet db").lines().count(), 1);
    lab.muster(&format!("volume move db --to {}", lab.cluster[0].node_id()));

    lab.cluster.upgrade_at_once(Path::new(binary()));
    lab.until_shell("app", "true");
    lab.until_shown("volume inspect --pretty db", "Superseded");
    assert_eq!(
        lab.muster("volume backups --format {{.Reason}},{{.Origin}} db"),
        "-,this volume"
    );
    lab.shell("app", "echo second >/v/rows");
    lab.muster("volume restore db");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
    lab.shell("app", "rm /v/large");
    fails(
        &lab,
        "volume backup --keep last=1 db",
        "no older one was removed",
    );
    assert_eq!(lab.muster("service ps --quiet web"), tasks);
}

#[muster_lab::test(full(embedded))]
fn writes_to_a_former_copy_under_another_scope_are_a_conflict() {
    require!(busybox::present());
    let lab = with_volume(2, 0);
    lab.muster("volume move db");
    let source = format!("node.id=={}", lab.cluster[0].node_id());
    let update = "service update --mount-add source=db,target=/v";
    lab.muster(&format!(
        "{update},volume-scope=node --accept empty-volume --constraint-add {source} app"
    ));
    lab.shell("app", "echo wednesday >>/v/rows");
    lab.muster(&format!("{update} --detach --constraint-rm {source} app"));
    lab.until_shown("status --format {{.Kind}}", "volume-conflict");
    assert_eq!(lab.muster("volume prune --force"), "");
    lab.muster(&format!(
        "volume adopt --node {} db",
        lab.cluster[0].node_id()
    ));
    assert_eq!(lab.until_shell("app", "xargs </v/rows"), "first wednesday");
}

#[muster_lab::test(full(embedded))]
fn a_restored_state_learns_that_a_task_on_a_worker_has_stopped_since() {
    require!(busybox::present());
    let lab = with_volume(3, 1);
    let restore = save_state(&lab);
    lab.muster(&format!("volume move db --to {}", lab.cluster[2].node_id()));
    lab.shell("app", "echo second >/v/rows");
    lab.until_shown("volume inspect --pretty db", "Superseded");
    lab.muster("leave --force");
    lab.muster(&restore);
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "second");
}
