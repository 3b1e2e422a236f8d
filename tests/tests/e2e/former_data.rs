//! Data that is no longer current: what `prune` leaves alone, and how removed data comes back.

use std::{fs, path::Path, process::Command};

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    next_steps,
    released::{self, ReleasedBinary},
};

use crate::{
    backup_faults::{fails, with_volume},
    backup_stores::add_directory,
    volumes::directory,
};

const LIST: &str = "volume ls --former --format {{.Name}},{{.Origin}},{{.Kept}}";

#[muster_lab::test(full(embedded), release(docker))]
fn a_removed_volume_comes_back_with_one_command() {
    require!(busybox::present());
    let mut lab = with_volume(2, 1);
    lab.muster("service rm app");
    assert_eq!(lab.muster("volume prune --force"), "");
    let all = lab.cluster[0].run(&["volume", "prune", "--force", "--all"]);
    assert_eq!(all.status.code(), Some(2));
    assert!(all.stderr.contains("muster volume rm"), "{all:?}");
    lab.muster("volume rm db");
    assert_eq!(lab.muster("volume ls --quiet"), "");
    assert_eq!(lab.muster(LIST), "db,removed volume,7 more days");

    lab.power_off(1);
    lab.power_on(1);
    lab.until_shown(LIST, "db,removed volume");
    assert_eq!(lab.muster("volume prune --force"), "");
    let reserved = lab.cluster[0].run(&["volume", "create", "muster.former-data"]);
    assert!(
        reserved.stderr.contains("keeps removed data"),
        "{reserved:?}"
    );
    let archive = lab.hosts.dir().join("db.tar");
    lab.muster(&format!("volume export --former db {}", archive.display()));
    lab.muster("volume recover db");
    assert_eq!(lab.muster(LIST), "");
    lab.create("app", "--mount source=db,target=/v IMAGE");
    assert_eq!(lab.shell("app", "cat /v/rows"), "first");

    // The name has got other data in the meantime.
    lab.muster("service rm app");
    lab.muster("volume rm db");
    lab.create("app", "--mount source=db,target=/v IMAGE");
    lab.shell("app", "test ! -e /v/rows && echo second >/v/rows");
    fails(&lab, "volume recover db", "add --force");
    fails(
        &lab,
        "volume recover --force db",
        "muster service scale app=0",
    );
    lab.muster("service scale app=0");
    lab.muster("volume recover --force db");
    lab.muster("service scale app=1");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
    assert_eq!(lab.muster(LIST), "db,replaced,until removed");
    assert_eq!(lab.muster("volume prune --force"), "");

    lab.muster("volume rm --former db");
    assert_eq!(lab.muster(LIST), "db,replaced,7 more days");
    let path = lab.muster("volume ls --former --format {{.Path}}");
    assert_eq!(
        fs::read_to_string(Path::new(&path).join("rows")).expect("kept"),
        "second\n"
    );
    lab.muster("volume rm --former --now db");
    assert!(!Path::new(&path).exists());

    lab.muster("service rm app");
    lab.muster("volume rm --now db");
    assert_eq!(lab.muster(LIST), "");
    fails(
        &lab,
        "volume recover db",
        "no node that is up has former data",
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn the_former_data_of_a_path_is_kept_beside_it() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let path = lab.hosts.dir().join("data");
    fs::create_dir(&path).expect("a directory");
    fs::write(path.join("rows"), "first").expect("a file");
    let name = path.display();
    lab.create(
        "app",
        &format!("--mount type=bind,source={name},target=/v IMAGE"),
    );
    lab.muster("service scale app=0");
    lab.muster(&format!("volume reset {name}"));
    lab.muster(&format!("volume rm --former {name}"));
    assert_eq!(lab.muster(LIST), format!("{name},replaced,7 more days"));
    assert!(!path.join("rows").exists());
    lab.muster(&format!("volume recover --force {name}"));
    lab.muster("service scale app=1");
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(embedded), release(docker), lease = 10)]
fn a_returned_host_with_writes_that_a_restore_lacks_is_a_problem() {
    require!(busybox::present());
    let mut lab = with_volume(2, 1);
    add_directory(&lab);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    lab.muster("volume backup db");
    lab.shell("app", "echo order >>/v/rows; sync");
    lab.power_off(1);
    lab.until_shown("node ls", "Down");
    lab.muster(&format!("volume restore --node {first} db"));
    assert_eq!(lab.until_shell("app", "xargs </v/rows"), "first");

    lab.power_on(1);
    lab.until_shown("status --format {{.Kind}}", "volume-missed-writes");
    assert_eq!(lab.muster(LIST), "db,returned host,until removed");
    assert_eq!(lab.muster("volume prune --force"), "");

    // A move to that host sets its copy aside.
    lab.muster(&format!("volume move db --to {second}"));
    lab.until_shown("volume prune --force", "former data db@");
    assert_eq!(lab.muster(LIST), "db,returned host,until removed");
    let status = lab.cluster[0].run(&["status"]);
    assert_eq!(status.status.code(), Some(1));
    assert!(
        status.stdout.contains("muster volume export --former"),
        "{status:?}"
    );

    let archive = lab.hosts.dir().join("orders.tar");
    next_steps::problem(&lab.cluster, "volume-missed-writes")
        .fill("FILE", &archive.to_string_lossy())
        .follow("volume export");
    let rows = Command::new("tar")
        .args(["--wildcards", "-xOf"])
        .arg(archive)
        .arg("*rows")
        .output()
        .expect("tar runs");
    assert_eq!(String::from_utf8_lossy(&rows.stdout), "first\norder\n");
    lab.until_shown("status", "all is well");
    assert_eq!(lab.muster(LIST), "db,replaced,until removed");
}

#[muster_lab::test(full(embedded))]
fn the_removal_of_one_item_takes_no_other_one() {
    require!(busybox::present());
    let lab = with_volume(2, 0);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    lab.muster("service scale app=0");
    lab.muster(&format!("volume reset --node {first} db"));
    lab.muster("service scale app=1");
    lab.until_shell("app", "echo second >/v/rows");
    lab.muster(&format!("volume move db --to {second}"));
    let source = format!("db@{first}");
    fails(
        &lab,
        &format!("volume rm --former --now {source}"),
        "would take db@",
    );
    assert!(lab.muster(LIST).contains("db,replaced,until removed"));
}

#[muster_lab::test(full(embedded))]
fn nothing_is_deleted_at_once_by_a_node_of_the_previous_release() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let old = release.path();
    let mut lab = BusyboxCluster::make(old.to_str().expect("UTF-8"), 2);
    lab.muster(&format!(
        "volume create --node {} db",
        lab.cluster[1].node_id()
    ));
    lab.create("app", "--mount source=db,target=/v IMAGE");
    lab.shell("app", "echo first >/v/rows");
    let rows = Path::new(&directory(&lab, "db", 1)).join("rows");
    lab.muster("service rm app");
    let socket = lab.cluster[0].host();
    let run = |client: &Path, line: &str| {
        let output = Command::new(client)
            .env("MUSTER_HOST", &socket)
            .args(line.split(' '))
            .output();
        let output = output.expect("muster runs");
        assert!(!output.status.success(), "{line}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(run(binary().as_ref(), "volume rm db").contains("keeps no removed data"));

    lab.cluster[0].stop();
    lab.cluster[0].install(binary().as_ref());
    lab.cluster[0].restart();
    lab.cluster.wait_ready(0);
    fails(&lab, "volume rm db", "keeps no removed data");
    assert!(run(&old, "volume prune --force").contains("removes no current data"));
    assert!(rows.exists());

    lab.cluster[1].stop();
    lab.cluster[1].install(binary().as_ref());
    lab.cluster[1].restart();
    lab.cluster.wait_ready(0);
    lab.until_shown("volume rm db", "db");
    lab.muster("volume recover db");
    assert_eq!(fs::read_to_string(rows).expect("recovered"), "first\n");
}
