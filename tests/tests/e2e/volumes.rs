//! Pinned volumes on real engines: the commands, accidents, a restore of the cluster and an upgrade.

use std::{fs, path::Path, process::Command};

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    released::{self, ReleasedBinary},
};

fn rejected(lab: &BusyboxCluster, line: &str, wanted: &str) {
    let line = line.replace("IMAGE", &lab.image);
    let said = lab.cluster[0].rejected(&line.split_whitespace().collect::<Vec<_>>());
    assert!(said.contains(wanted), "{line}: {said}");
}

fn field(lab: &BusyboxCluster, volume: &str, template: &str) -> String {
    lab.cluster[0]
        .ok(&["volume", "inspect", "--format", template, volume])
        .trim()
        .to_owned()
}

/// Returns the directory of a volume on one host.
pub(crate) fn directory(lab: &BusyboxCluster, volume: &str, host: usize) -> String {
    let shown: serde_json::Value =
        serde_json::from_str(&lab.muster(&format!("volume inspect {volume}"))).expect("JSON");
    let mut copies = shown[0]["Copies"].as_array().into_iter().flatten();
    let copy = copies
        .find(|copy| copy["NodeID"] == lab.cluster[host].node_id().as_str())
        .expect("a copy");
    copy["Mountpoint"].as_str().expect("a path").to_owned()
}

/// Waits until a task of the service reads this from its volume.
fn until_read(lab: &BusyboxCluster, service: &str, wanted: &str) {
    lab.until_shell(
        service,
        &format!("test \"$(cat /v/data)\" = '{wanted}' || {{ ls -l /v; cat /v/data; false; }}"),
    );
}

#[muster_lab::test(gate(embedded), release(docker))]
fn a_volume_moves_through_an_archive_with_everything_that_its_files_have() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    lab.muster(&format!(
        "volume create --node {second} --label team=shop files"
    ));
    rejected(&lab, "volume create files", "exists already");
    rejected(&lab, "volume export files -", "has no data yet");
    lab.create("app", "--mount source=files,target=/v IMAGE");
    let facts = "cd /v && stat -c '%N %u:%g %a %h %Y' . data twin link own own/pipe";
    let before = lab.shell(
        "app",
        &format!(
            "cd /v && echo rows >data && ln data twin && ln -s /etc link && mkdir own && mkfifo \
             own/pipe && chown -R 1000:70 own data && chmod 4750 data && chmod 700 . && {facts}"
        ),
    );
    let attribute = |host| Path::new(&directory(&lab, "files", host)).join("data");
    rustix::fs::setxattr(
        attribute(1),
        "user.note",
        b"kept",
        rustix::fs::XattrFlags::empty(),
    )
    .expect("an attribute");
    let listed = lab.until_shown(
        "volume ls --filter label=team=shop --format \
         {{.Name}},{{.Scope}},{{.Size}},{{.Services}},{{.State}}",
        "9B",
    );
    assert_eq!(listed.trim(), "files,cluster,9B,app,in-use");

    let archive = lab.hosts.dir().join("files.tar").display().to_string();
    lab.muster(&format!("volume export files {archive}"));
    let tar = Command::new("tar")
        .args(["-xOf", &archive, "./data"])
        .output()
        .expect("tar runs");
    assert_eq!(
        (tar.stdout.as_slice(), tar.status.success()),
        (&b"rows\n"[..], true),
        "{tar:?}"
    );
    rejected(
        &lab,
        &format!("volume import --force files {archive}"),
        "muster service scale app=0",
    );
    rejected(&lab, "volume reset files", "muster service scale app=0");
    rejected(&lab, "volume rm files", "is used by service app");
    lab.muster("service scale --detach app=0");
    rejected(
        &lab,
        &format!("volume import files {archive}"),
        "has data already",
    );

    a_cut_archive_changes_nothing(&lab, &archive);

    lab.muster(&format!(
        "volume import --force --node {first} files {archive}"
    ));
    lab.muster("service scale --quiet app=1");
    assert_eq!(
        (lab.host_of_volume(0, "files"), lab.shell("app", facts)),
        (0, before)
    );
    let mut note = [0; 4];
    rustix::fs::getxattr(attribute(0), "user.note", &mut note).expect("the attribute");
    assert_eq!(&note, b"kept");

    let outdated = directory(&lab, "files", 1);
    rejected(
        &lab,
        &format!("volume rm --node {first} files"),
        "has the current data",
    );
    assert_eq!(lab.muster("volume prune --force"), "");
    lab.muster("volume rm --former files");
    assert!(!Path::new(&outdated).exists());
    until_read(&lab, "app", "rows");
    let current = directory(&lab, "files", 0);
    lab.muster("service rm app");
    lab.muster("volume rm files");
    assert_eq!(
        (
            lab.muster("volume ls --quiet").trim(),
            Path::new(&current).exists()
        ),
        ("", false)
    );
}

fn a_cut_archive_changes_nothing(lab: &BusyboxCluster, archive: &str) {
    let damaged = lab.hosts.dir().join("damaged.tar");
    fs::write(&damaged, &fs::read(archive).expect("the archive")[..2048]).expect("a file");
    rejected(
        lab,
        &format!("volume import --force files {}", damaged.display()),
        "ends early",
    );
    rejected(
        lab,
        &format!("volume import fresh {}", damaged.display()),
        "ends early",
    );
    assert_eq!(
        lab.muster("volume ls --format {{.Name}},{{.Generation}}")
            .trim(),
        "files,1"
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_task_waits_for_a_volume_that_is_gone_or_has_several_copies() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    // A cache may go anywhere, and leaves data on both nodes.
    for host in [0, 1] {
        lab.create(
            "cache",
            &format!("HOST{host} --mount source=data,target=/v,volume-scope=node IMAGE"),
        );
        lab.shell("cache", &format!("echo host{host} >/v/data"));
        lab.muster("service rm cache");
    }
    lab.create("app", "--detach --mount source=data,target=/v IMAGE");
    lab.until_shown(
        "service ps --no-trunc app",
        "volume data exists on several nodes",
    );
    rejected(&lab, "volume adopt data", "choose one with --node");
    lab.muster(&format!("volume adopt --node {second} data"));
    until_read(&lab, "app", "host1");

    lab.muster(&format!("volume create --node {first} other"));
    rejected(
        &lab,
        "service update --mount-add source=other,target=/w app",
        "but volume other is on node",
    );
    rejected(
        &lab,
        &format!("service update --constraint-add node.id=={first} app"),
        "change the constraint",
    );
    rejected(&lab, "service scale --detach app=2", "muster.shares_data");
    lab.muster("service update --label-add muster.shares_data=true app");
    let scaled = lab.cluster[0].run(&["service", "scale", "--detach", "app=2"]);
    assert!(
        scaled.stderr.contains("all 2 replicas run on node"),
        "{scaled:?}"
    );
    let limited = "service update --detach --replicas 3 --replicas-max-per-node 2 app";
    let scaled = lab.cluster[0].run(&limited.split(' ').collect::<Vec<_>>());
    assert!(scaled.stderr.contains("only 2 of 3 replicas"), "{scaled:?}");
    lab.muster("service scale --detach app=2");
    rejected(&lab, &format!("node rm {second}"), "would lose volume data");
    assert!(
        lab.cluster[1]
            .rejected(&["leave"])
            .contains("would lose volume data")
    );

    let data = directory(&lab, "data", 1);
    lab.muster("service rm app");
    // What `docker volume prune` does, once the containers are gone.

    wait::until("the tasks to be gone", || {
        let tasks = lab.muster(&format!("node ps --quiet {second}"));
        if tasks.trim().is_empty() {
            Ok(())
        } else {
            Err(tasks)
        }
    });
    fs::remove_dir_all(Path::new(&data).parent().expect("the volume")).expect("removed");
    lab.create("app", "--detach --mount source=data,target=/v IMAGE");
    lab.until_shown(
        "service ps --no-trunc app",
        "volume data was removed or replaced",
    );
    assert_eq!(field(&lab, "data", "{{.State}}"), "missing");
    assert!(
        !lab.muster("volume prune --force").contains("data"),
        "the last copy stays"
    );

    // The other node's old files do not come back as the empty volume.
    lab.muster(&format!("volume reset --node {first} data"));
    lab.until_shell("app", "test -z \"$(ls -A /v)\"");
    let shown: serde_json::Value =
        serde_json::from_str(&field(&lab, "data", "{{json .Copies}}")).expect("JSON");
    let mut former = shown
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|copy| copy["SetAside"][0].as_str());
    assert_eq!(
        fs::read_to_string(Path::new(former.next().expect("data was set aside")).join("data"))
            .expect("kept"),
        "host0\n"
    );

    // A host that leaves and joins again brings its volume back.
    lab.muster(&format!("volume create --node {second} kept"));
    lab.create("kept", "--mount source=kept,target=/v IMAGE");
    lab.shell("kept", "echo rows >/v/data");
    lab.cluster[1].ok(&["leave", "--force"]);
    lab.until_shown("service ps --no-trunc kept", "which has left the cluster");
    let join = lab.muster("join-token --quiet worker");
    lab.cluster[1].ok(&[
        "join",
        "--token",
        join.trim(),
        &lab.cluster[0].address().to_string(),
    ]);
    lab.cluster[1].note_cluster();
    until_read(&lab, "kept", "rows");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_renamed_service_and_a_scaled_one_keep_their_data() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let file = lab.hosts.dir().join("compose.yml");
    // The lock stays if a task is killed, and a second writer fails at it.
    let script = "mkdir /v/lock || { touch /v/twice; exit 1; }; trap 'sleep 1; rmdir /v/lock; \
                  exit' TERM; sleep 1000 & wait";
    for service in ["db", "postgres"] {
        let image = &lab.image;
        let text = format!(
            "services: {{{service}: {{image: '{image}', command: [sh, -c, \"{script}\"], volumes: \
             ['db:/v']}}}}\nvolumes: {{db: }}"
        );
        fs::write(&file, text).expect("a file");
        lab.muster(&format!(
            "stack deploy --quiet --prune -c {} shop",
            file.display()
        ));
        lab.shell(
            &format!("shop_{service}"),
            &format!("test ! -e /v/twice && echo -n {service} >>/v/data"),
        );
    }
    until_read(&lab, "shop_postgres", "dbpostgres");

    lab.create(
        "slots",
        "--replicas 2 --mount source=slot-{{.Task.Slot}},target=/v IMAGE",
    );
    lab.muster("service scale --quiet slots=1");
    lab.until_shown("volume ls --filter state=unused --quiet", "slot-2");
    assert_eq!(lab.muster("volume prune --force"), "");
    assert_eq!(lab.muster("volume rm slot-2"), "slot-2");
}

#[muster_lab::test(full(embedded), release(docker))]
fn after_a_restore_the_newest_generation_on_the_disks_counts() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 3);
    let [second, third] = [1, 2].map(|host| lab.cluster[host].node_id());
    lab.muster(&format!("volume create --node {second} data"));
    lab.create("app", "--mount source=data,target=/v IMAGE");
    lab.shell("app", "echo older >/v/data");
    let [backup, secret] =
        ["state.backup", "secret"].map(|name| lab.hosts.dir().join(name).display().to_string());
    fs::write(&secret, "a passphrase for one test").expect("a file");
    lab.muster(&format!("backup --passphrase-file {secret} {backup}"));

    lab.muster("service scale --detach app=0");
    lab.muster(&format!("volume reset --node {third} data"));
    lab.muster("service scale --quiet app=1");
    lab.shell("app", "echo newer >/v/data");
    let older = directory(&lab, "data", 1);

    // The node with the older data is back first.
    lab.cluster[2].stop();
    lab.muster("leave --force");
    lab.muster(&format!("restore --passphrase-file {secret} {backup}"));
    lab.until_shown(
        "node ls --format {{.ID}}={{.Status}}",
        &format!("{second}=Ready"),
    );
    lab.cluster[2].restart();
    until_read(&lab, "app", "newer");
    assert_eq!(
        (
            lab.host_of_volume(0, "data"),
            field(&lab, "data", "{{.Generation}}").as_str()
        ),
        (2, "2")
    );
    let events = lab.muster(
        "events --since 1h --until 0s --filter type=task --filter event=start --format {{.NodeID}}",
    );
    assert!(!events.contains(&second), "{events}");
    assert_eq!(
        fs::read_to_string(Path::new(&older).join("data")).expect("kept"),
        "older\n"
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn an_upgrade_pins_the_volumes_that_tasks_use() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::BEFORE_SECURITY_OPTIONS));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    let [first, second] = [0, 1].map(|host| lab.cluster[host].node_id());
    let drain = |lab: &BusyboxCluster, node: &str, flags: &str| {
        lab.muster(&format!("node update --availability {flags} {node}"))
    };
    drain(&lab, &second, "drain");
    lab.create("twice", "--mount source=twice,target=/v IMAGE");
    lab.shell("twice", "echo left-behind >/v/data");
    drain(&lab, &second, "active");
    drain(&lab, &first, "drain --wait");
    lab.until_shell("twice", "test ! -e /v/data && echo present >/v/data");
    lab.create("once", "--mount source=once,target=/v IMAGE");
    lab.shell("once", "echo only >/v/data");
    drain(&lab, &first, "active");
    let running = |lab: &BusyboxCluster| {
        lab.muster("service ps --quiet --filter desired-state=running once twice")
    };
    let before = running(&lab);

    lab.cluster.upgrade_at_once(Path::new(binary()));
    // Nobody has run a command about volumes.
    for volume in ["once", "twice"] {
        lab.until_shown("events --since 1h --until 0s --filter type=volume", volume);
    }
    let states = "volume ls --format {{.Name}}={{.Scope}},{{.State}}";
    lab.until_shown(states, "once=cluster,in-use\ntwice=cluster,conflict");
    lab.until_shown("volume ls", "muster volume adopt twice");
    lab.cluster[0].wait_running("once", 1);
    assert_eq!(running(&lab), before, "no task is replaced");

    drain(&lab, &second, "drain --keep-volumes");
    lab.until_shown("service ps --no-trunc twice", "which is drained");
    drain(&lab, &second, "active");
    for (service, data) in [("once", "only"), ("twice", "present")] {
        lab.muster(&format!("service update --quiet --force {service}"));
        until_read(&lab, service, data);
    }
    lab.muster(&format!("volume adopt --node {first} twice"));
    until_read(&lab, "twice", "left-behind");
    lab.until_shown(states, "twice=cluster,in-use");
}
