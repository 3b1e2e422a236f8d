//! Bind mounts, and volumes on paths and devices of their hosts.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use muster_lab::require;
use muster_tests::{
    backup_store::{data_of, output},
    binary,
    busybox::{self, BusyboxCluster},
    cluster::Cluster,
    released::{self, ReleasedBinary},
    small_disk::{self, SmallDisk},
};

use crate::{
    backup_faults::{fails, shell, with_volume},
    backup_stores::add_directory,
};

/// Test hosts share their files. This restarts a daemon with a directory `project` of its own, and
/// returns where the test finds that.
pub(crate) fn separate_in(cluster: &mut Cluster, dir: &Path, host: usize) -> PathBuf {
    let binary = binary();
    let own = dir.join(format!("project{host}"));
    let starter = dir.join(format!("muster{host}"));
    shell(dir, &format!("mkdir -p project project{host}"));
    let script = format!(
        "#!/bin/sh\nexec unshare --mount sh -c 'mount --bind {} {}/project && exec \"$@\"' sh \
         {binary} \"$@\"\n",
        own.display(),
        dir.display()
    );
    cluster[host].stop();
    fs::write(&starter, script).expect("a file");
    fs::set_permissions(&starter, fs::Permissions::from_mode(0o755)).expect("a mode");
    cluster[host].install(&starter);
    cluster[host].restart();
    own
}

fn separate(lab: &mut BusyboxCluster, host: usize) -> PathBuf {
    let dir = lab.hosts.dir().to_owned();
    separate_in(&mut lab.cluster, &dir, host)
}

fn deploy(lab: &BusyboxCluster, version: &str, rest: &str) -> String {
    let project = lab.hosts.dir().join("project");
    let service = format!(
        "image: {}, environment: {{V: '{version}'}}, deploy: {{update_config: {{monitor: 1s}}}}",
        lab.image
    );
    let file = format!("services:\n{}", rest.replace("SERVICE", &service));
    let compose = project.join("compose.yml");
    for dir in ["project", "project0"].map(|name| lab.hosts.dir().join(name)) {
        fs::create_dir_all(&dir)
            .and_then(|()| fs::write(dir.join("compose.yml"), &file))
            .expect("a file");
    }
    let printed =
        lab.cluster[0].run(&["stack", "deploy", "-c", &compose.to_string_lossy(), "shop"]);
    assert!(printed.status.success(), "{printed:?}");
    printed.stdout + &printed.stderr
}

const SHOP: &str = r#"
  db:
    <<: {SERVICE}
    volumes: [{type: bind, source: ./data, target: /data, x-muster: {backup: {store: nas}}}, "./db.cnf:/db.cnf"]
  web: {SERVICE, volumes: ["./data:/data:ro"]}
"#;

#[muster_lab::test(gate(embedded))]
fn the_data_of_a_project_stays_with_its_tasks_through_a_release_a_drain_and_a_restore() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    add_directory(&lab);
    shell(&own[0], "mkdir data && echo same >db.cnf");
    shell(
        &own[1],
        "mkdir data && echo same >db.cnf && echo first >data/orders",
    );
    lab.create("busy", "--replicas 2 HOST1 IMAGE");
    deploy(&lab, "1", SHOP);
    assert_eq!(lab.shell("shop_web", "cat /data/orders"), "first");
    let data = format!("{}/project/data", lab.hosts.dir().display());
    assert!(!deploy(&lab, "2", SHOP).contains(&format!("volume {data} is pinned")));
    assert_eq!(lab.shell("shop_db", "cat /data/orders"), "first");
    lab.muster(&format!("volume backup {data}/"));

    lab.shell("shop_db", "echo second >/data/orders");
    let config = data.replace("/data", "/db.cnf");
    lab.muster(&format!("volume backup {config}"));
    lab.shell("shop_db", "echo live >>/db.cnf");
    lab.cluster[0].ok(&[
        "volume",
        "verify",
        "--command",
        "grep same /db.cnf && ! grep live /db.cnf",
        &config,
    ]);
    lab.shell("shop_db", "echo same >/db.cnf");
    shell(&own[0], "echo foreign >data/notes");
    fails(
        &lab,
        &format!("volume move {data}"),
        "has other files on this host",
    );
    shell(&own[0], "rm data/notes");
    lab.muster("service rm busy");
    lab.muster(&format!(
        "node update --availability drain --wait {}",
        lab.cluster[1].node_id()
    ));
    assert_eq!(
        lab.until_shell("shop_db", "cat /data/orders /db.cnf"),
        "second\nsame"
    );
    assert_eq!(
        fs::read_to_string(own[0].join("data/orders")).expect("moved"),
        "second\n"
    );

    lab.muster(&format!("volume restore {data}"));
    assert_eq!(lab.until_shell("shop_web", "cat /data/orders"), "first");
    lab.muster("stack rm shop");
    lab.muster(&format!(
        "volume rm {}",
        lab.muster("volume ls --quiet").replace('\n', " ")
    ));
    assert_eq!(lab.muster("volume ls --quiet"), "");
    let left = own.map(|dir| fs::read_to_string(dir.join("data/orders")).expect("it stays"));
    assert_eq!(left, ["first\n", "second\n"]);
}

#[muster_lab::test(full(embedded), lease = 10)]
fn the_source_of_a_move_stays_superseded_after_a_removal() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    shell(&own[0], "mkdir data && echo one >data/rows");
    let data = format!("{}/project/data", lab.hosts.dir().display());
    let create = format!(
        "service create --detach --name db --mount type=bind,source={data},target=/data {}",
        lab.image
    );
    lab.muster(&create);
    lab.until_shell("db", "true");
    lab.muster(&format!("volume move {data}"));
    lab.until_shell("db", "echo two >/data/rows");
    lab.muster("service rm db");
    lab.muster(&format!("volume rm {data}"));

    lab.cluster[1].stop();
    lab.until_shown("node ls", "Down");
    lab.muster(&create);
    lab.until_shown("volume ls", "superseded");
    lab.cluster[1].restart();
    assert_eq!(lab.until_shell("db", "cat /data/rows"), "two");
}

#[muster_lab::test(full(embedded))]
fn the_source_of_a_move_is_superseded_under_every_name_of_its_path() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    shell(&own[0], "mkdir data && echo one >data/rows");
    let data = format!("{}/project/data", lab.hosts.dir().display());
    let bind = format!("type=bind,source={data}");
    let named = |name| {
        format!("source={name},volume-opt=type=none,volume-opt=o=bind,volume-opt=device={data}")
    };
    let create = |name: &str, flags: &str, mount: &str| {
        lab.muster(&format!(
            "service create --detach --name {name} {flags}--mount {mount},target=/data {}",
            lab.image
        ))
    };
    create("db", "", &bind);
    lab.until_shell("db", "true");
    lab.muster(&format!("volume move {data}"));
    lab.until_shell("db", "echo two >/data/rows");
    lab.muster("service rm db");

    create("free", "", &named("renamed"));
    assert_eq!(lab.until_shell("free", "cat /data/rows"), "two");
    let source = lab.cluster[0].node_id();
    let flags = format!("--constraint node.id=={source} --label muster.shares_data=true ");
    shell(&own[0], "mkdir release && ln -s ../data release/data");
    let link = bind.replace("project/data", "project/release/data");
    for (name, mount) in [("pg", bind), ("link", link), ("device", named("device"))] {
        create(name, &flags, &mount);
        lab.until_shown(&format!("service ps --no-trunc {name}"), "was superseded");
    }
    lab.muster(&format!("volume adopt --node {source} device"));
    assert_eq!(lab.until_shell("device", "cat /data/rows"), "one");
}

#[muster_lab::test(full(embedded))]
fn a_volume_on_a_path_follows_its_move_through_any_renames() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    shell(&own[0], "mkdir data && echo one >data/rows");
    shell(&own[1], "mkdir data");
    let rename = |key: &str| {
        let options = format!(
            "{{type: none, o: bind, device: {}/project/data}}",
            lab.hosts.dir().display()
        );
        let db = format!("  db: {{SERVICE, volumes: ['{key}:/data']}}");
        deploy(
            &lab,
            "1",
            &format!("{db}\nvolumes: {{{key}: {{driver_opts: {options}}}}}"),
        );
        lab.shell("shop_db", "cat /data/rows")
    };
    assert_eq!(["b", "a", "b"].map(rename), ["one"; 3]);
    fails(&lab, "volume move shop_b", "`muster volume rm shop_a`");
    lab.muster("volume rm shop_a");
    lab.muster("volume move shop_b");
    lab.until_shell("shop_db", "echo two >/data/rows");
    lab.until_shown("volume inspect --pretty shop_b", "Superseded");
    assert_eq!(["a", "c", "d"].map(rename), ["two"; 3]);
    lab.muster(&format!(
        "service create --detach --name old --constraint node.id=={} \
         --mount type=bind,source={}/project/data,target=/data {}",
        lab.cluster[0].node_id(),
        lab.hosts.dir().display(),
        lab.image
    ));
    lab.until_shown("service ps --no-trunc old", "was superseded");
}

#[muster_lab::test(full(embedded))]
fn different_files_wait_for_a_choice_and_a_directory_that_is_gone_is_not_created() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    shell(&own[0], "mkdir data && echo stale >data/orders");
    shell(&own[1], "mkdir data && echo right >data/orders");
    let data = format!("{}/project/data", lab.hosts.dir().display());
    let mount = format!("--mount type=bind,source={data},target=/data,bind-create-src");
    lab.create("db", &format!("--detach {mount} IMAGE"));
    lab.until_shown("volume ls", "conflict");
    lab.muster(&format!(
        "volume adopt {data} --node {}",
        lab.cluster[1].node_id()
    ));
    assert_eq!(lab.until_shell("db", "cat /data/orders"), "right");

    shell(&own[1], "mv data aside");
    lab.muster("service update --detach --force db");
    lab.until_shown("volume ls", "missing");
    assert!(!own[1].join("data").exists());
    shell(&own[1], "mv aside data");
    lab.until_shown("volume ls", "in-use");
    assert_eq!(lab.until_shell("db", "cat /data/orders"), "right");

    lab.until_shown(
        "service update --label-add muster.scope./typo=node db",
        "names the source of no bind mount",
    );
    lab.muster(&format!(
        "service update --accept empty-volume --label-add muster.scope.{data}=node db"
    ));
    lab.muster(&format!(
        "node update --availability drain --wait {}",
        lab.cluster[1].node_id()
    ));
    assert_eq!(lab.until_shell("db", "cat /data/orders"), "stale");
    fails(&lab, "volume restore /etc/cron.d", "backup store");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_volume_on_a_disk_of_its_own_is_pinned_and_restored_only_while_that_is_empty() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let mut lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let disk = lab.hosts.dir().join("mnt/disk");
    fs::create_dir_all(&disk).expect("a directory");
    let _disk = SmallDisk::mount(&disk, 400).expect("a disk");
    if !lab.engines.is_empty() {
        // An engine sees only the mounts of its start.
        lab.power_off(0);
        lab.power_on(0);
    }
    let file = format!(
        "  db: {{SERVICE, volumes: ['db:/data']}}\nvolumes: {{db: {{driver_opts: {{type: none, o: \
         bind, device: {}}}}}}}\n",
        disk.display()
    );
    deploy(&lab, "1", &file);
    lab.shell("shop_db", "echo first >/data/rows && chown 1000 /data");
    assert_eq!(
        lab.muster("volume ls --format {{.Name}},{{.Scope}},{{.Services}},{{.State}}"),
        "shop_db,cluster,shop_db,in-use"
    );
    lab.muster("volume backup shop_db");
    lab.shell("shop_db", "echo second >/data/rows && chown 0 /data");
    let task = lab.muster("service ps --quiet shop_db");
    fails(
        &lab,
        "volume restore shop_db",
        "is a mount point with files",
    );
    assert_eq!(lab.muster("service ps --quiet shop_db"), task);

    for line in [
        "service scale shop_db=0",
        "volume reset shop_db",
        "volume restore shop_db",
    ] {
        lab.muster(line);
    }
    let archive = lab.hosts.dir().join("db.tar");
    lab.muster(&format!("volume export shop_db {}", archive.display()));
    let listed = output(Command::new("tar").arg("-tf").arg(archive));
    assert!(
        listed.contains("rows") && !listed.contains(".muster-"),
        "{listed}"
    );
    lab.muster("volume rm --former shop_db");
    lab.muster("volume rm --former --now shop_db");
    lab.muster("service scale shop_db=1");
    assert_eq!(
        lab.until_shell("shop_db", "cat /data/rows; ls -A /data; stat -c %u /data"),
        "first\nrows\n1000"
    );
    lab.muster("stack rm shop");
    lab.muster("volume rm shop_db");
    assert!(disk.join("rows").exists());
}

#[muster_lab::test(full(embedded))]
fn a_restore_stops_nothing_if_a_disk_is_mounted_on_the_volume() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let lab = with_volume(1, 0);
    add_directory(&lab);
    lab.muster("volume backup db");
    let data = data_of(&lab.cluster[0], "db");
    let _disk = SmallDisk::mount(&data, 64).expect("a disk");
    fs::write(data.join("rows"), "on the disk").expect("a file");
    let task = lab.muster("service ps --quiet app");
    fails(&lab, "volume restore db", "is a mount point with files");
    assert_eq!(lab.muster("service ps --quiet app"), task);
}

pub(crate) struct LoopDevice(pub(crate) String);

impl LoopDevice {
    pub(crate) fn formatted(dir: &Path) -> Self {
        let script = "truncate -s 400M disk && mkfs.ext4 -q disk && losetup --find --show disk";
        let name = output(Command::new("sh").args(["-ec", script]).current_dir(dir));
        Self(name.trim().to_owned())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        drop(Command::new("losetup").args(["-d", &self.0]).status());
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_volume_on_a_device_is_restored_also_after_it_was_formatted_again() {
    require!(busybox::present().and_then(|()| small_disk::present()));
    let lab = BusyboxCluster::make(binary(), 1);
    add_directory(&lab);
    let device = LoopDevice::formatted(lab.hosts.dir());
    lab.create(
        "db",
        &format!(
            "--mount source=db,target=/data,volume-opt=type=ext4,volume-opt=device={} IMAGE",
            device.0
        ),
    );
    lab.shell("db", "echo first >/data/rows");
    lab.muster("volume backup --method stop db");
    lab.shell("db", "rm /data/rows");
    lab.muster("volume restore db");
    assert_eq!(lab.until_shell("db", "cat /data/rows"), "first");

    lab.muster("service scale db=0");
    muster_lab::wait::until("the device to be free", || {
        let made = Command::new("mkfs.ext4")
            .args(["-qF", &device.0])
            .output()
            .expect("mkfs runs");
        made.status.success().then_some(()).ok_or(made)
    });
    lab.muster("service scale --detach db=1");
    lab.until_shown("service ps --no-trunc db", "is gone from this node");
    lab.muster("volume restore db");
    assert_eq!(lab.until_shell("db", "cat /data/rows"), "first");
}

#[muster_lab::test(full(embedded))]
fn an_upgrade_pins_a_bind_mount_and_restarts_nothing() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::BEFORE_PROVENANCE));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    let data = lab.hosts.dir().join("data");
    fs::create_dir(&data).expect("a directory");
    lab.create(
        "db",
        &format!(
            "HOST1 --mount type=bind,source={},target=/data IMAGE",
            data.display()
        ),
    );
    lab.shell("db", "echo first >/data/rows");
    let task = lab.muster("service ps --quiet db");
    let backup = format!("volume backup {}", data.display());
    lab.cluster.upgrade_at_once(Path::new(binary()));
    lab.until_shown("volume ls", "in-use");
    assert_eq!(lab.host_of_volume(0, &data.to_string_lossy()), 1);
    add_directory(&lab);
    lab.until_shown(&backup, "is in store");
    assert_eq!(lab.muster("service ps --quiet db"), task);
}

#[muster_lab::test(full(embedded))]
fn a_failed_restore_does_not_end_those_of_the_other_volumes() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    let own = [0, 1].map(|host| separate(&mut lab, host));
    lab.cluster.wait_ready(0);
    add_directory(&lab);
    shell(&own[0], "mkdir a b && echo one | tee a/rows b/rows");
    let [a, b] = ["a", "b"].map(|name| {
        let path = format!("{}/project/{name}", lab.hosts.dir().display());
        lab.create(
            name,
            &format!("--mount type=bind,source={path},target=/data IMAGE"),
        );
        lab.muster(&format!("volume backup {path}"));
        path
    });
    shell(&own[1], "mkdir a && touch a/.gitkeep");
    let restore = format!("volume restore --node {} {a} {b}", lab.cluster[1].node_id());
    fails(&lab, &restore, "has other files on this host");
    assert_eq!(
        fs::read_to_string(own[1].join("b/rows")).expect("restored"),
        "one\n"
    );
}
