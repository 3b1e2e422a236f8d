//! Defaults that keep data, limit logs, and hide passwords without any setting.

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster, ImageFiles},
    engine,
    laptop::Laptop,
    next_steps,
    released::{self, ReleasedBinary},
};
use serde_json::json;

use crate::{
    backup_faults::{fails, shell},
    backup_stores::add_directory,
    consent::QUICK,
};

fn load_image_with_volume(lab: &BusyboxCluster) -> String {
    lab.load(ImageFiles::default(), &json!({"Volumes": {"/store": {}}}))
}

#[muster_lab::test(full(embedded, docker))]
fn the_volume_of_an_image_survives_an_update_on_every_way_to_deploy() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    let image = load_image_with_volume(&lab);
    lab.create("db", &image);
    let file = lab.hosts.dir().join("compose.yml");
    let deploy = |version: u32| {
        let service = format!("image: '{image}', environment: [V={version}], deploy: {{{QUICK}}}");
        std::fs::write(&file, format!("services: {{db: {{{service}}}}}")).expect("a file");
        lab.muster(&format!("stack deploy -c {} shop", file.display()));
    };
    deploy(1);
    for service in ["db", "shop_db"] {
        lab.shell(service, "echo rows >/store/rows");
    }
    let tasks = lab.muster("stack ps -q shop");
    deploy(1);
    assert_eq!(lab.muster("stack ps -q shop"), tasks);
    deploy(2);
    lab.muster("service update --env-add V=2 db");
    lab.muster("service rollback db");
    for service in ["db", "shop_db"] {
        assert_eq!(lab.until_shell(service, "cat /store/rows"), "rows");
    }

    // The volume has the same data under the name that `volume ls` shows.
    lab.muster("service update --mount-add source=db.1.store,target=/store db");
    assert_eq!(lab.until_shell("db", "cat /store/rows"), "rows");

    lab.create("several", &format!("--replicas 2 {image}"));
    lab.muster("service scale several=3");
    for change in [
        "service update --env-add V=2 several",
        "service update --constraint-add node.role==manager several",
        "service update --replicas-max-per-node 1 several",
        "service update --reserve-memory 64m several",
        "service scale several=2",
        "service scale several=0",
    ] {
        fails(&lab, change, "muster.image_volumes=keep");
    }
    lab.muster("service update --env-add V=2 --label-add muster.image_volumes=scratch several");
    for (choice, count) in [("scratch", 2), ("keep", 4)] {
        lab.create(
            choice,
            &format!("--replicas 2 --label muster.image_volumes={choice} {image}"),
        );
        assert_eq!(
            lab.muster("volume ls --quiet --filter scope=cluster")
                .lines()
                .count(),
            count
        );
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_mount_without_a_name_and_the_volume_of_a_global_service_survive_an_update() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let image = load_image_with_volume(&lab);
    let file = lab.hosts.dir().join("compose.yml");
    let deployment = |version: u32, mounts: &str| {
        let keys = format!("image: '{image}', environment: [V={version}], volumes: [{mounts}]");
        let text = format!(
            "services: {{one: {{{keys}, deploy: {{{QUICK}}}}}, each: {{{keys}, deploy: {{mode: global, {QUICK}}}}}}}"
        );
        std::fs::write(&file, text).expect("a file");
        format!("stack deploy -c {} shop", file.display())
    };
    let services = ["shop_one", "shop_each"];
    lab.muster(&deployment(1, "/uploads"));
    for service in services {
        lab.shell(
            service,
            "echo rows >/store/rows; echo photo >/uploads/photo",
        );
    }
    let tasks = lab.muster("stack ps -q shop");
    lab.muster(&deployment(1, "/uploads"));
    assert_eq!(lab.muster("stack ps -q shop"), tasks);
    lab.muster(&deployment(2, "/uploads, /store"));
    for service in services {
        let kept = lab.until_shell(service, "cat /store/rows /uploads/photo");
        assert_eq!(kept, "rows\nphoto");
    }

    // Without its mount, only the volume of the image remains.
    let without = deployment(3, "");
    fails(&lab, &without, "shop_one.1.uploads leaves its data behind");
    lab.muster(&format!("{without} --accept empty-volume"));
    for service in services {
        let kept = lab.until_shell(service, "[ ! -e /uploads ] && cat /store/rows");
        assert_eq!(kept, "rows");
    }

    lab.create("cache", "--mount target=/cache IMAGE");
    lab.shell("cache", "touch /cache/old");
    lab.muster("service update --label-add muster.image_volumes=scratch cache");
    assert_eq!(lab.until_shell("cache", "ls -a /cache | xargs"), ". ..");
}

#[muster_lab::test(full(embedded, docker))]
fn the_upgrade_pins_the_volume_of_an_image_where_it_is() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let mut lab = BusyboxCluster::make(release.path().to_str().expect("UTF-8"), 2);
    let image = load_image_with_volume(&lab);
    let file = lab.hosts.dir().join("compose.yml");
    let deploy = |lab: &BusyboxCluster, version: u32| {
        let service = format!("image: '{image}', environment: [V={version}], deploy: {{{QUICK}}}");
        std::fs::write(&file, format!("services: {{db: {{{service}}}}}")).expect("a file");
        lab.muster(&format!("stack deploy -c {} shop", file.display()));
    };
    deploy(&lab, 1);
    deploy(&lab, 2);
    lab.create("db", &format!("--restart-delay 100ms {image}"));
    lab.muster("service update --env-add V=1 db");
    lab.create("files", "--mount target=/store IMAGE");
    lab.create("several", &format!("--replicas 2 {image}"));
    let services = ["db", "shop_db", "files"];
    for service in services {
        lab.shell(service, "echo before >/store/rows");
    }
    let running = "service ps --quiet --filter desired-state=running db shop_db files several";
    let tasks = lab.muster(running);
    for host in [1, 0] {
        lab.cluster[host].stop();
        lab.cluster[host].install(binary().as_ref());
        lab.cluster[host].restart();
        lab.cluster.wait_ready(0);
    }
    wait::until("three pinned volumes", || {
        let pinned = lab.muster("volume ls --quiet --filter scope=cluster");
        (pinned.lines().count() == 3).then_some(()).ok_or(pinned)
    });
    deploy(&lab, 2);
    assert_eq!(lab.muster(running), tasks);

    // The running tasks go on writing to the volumes, which are backed up like any other.
    add_directory(&lab);
    for service in services {
        lab.shell(service, "echo after >>/store/rows");
    }
    for volume in lab
        .muster("volume ls --quiet --filter scope=cluster")
        .lines()
    {
        lab.muster(&format!("volume backup {volume}"));
    }
    lab.muster("cluster update --task-history-limit 0");
    let crashed = lab.muster("service ps --quiet db");
    drop(lab.try_shell("db", "kill 1"));
    wait::until("the removal of the crashed task", || {
        let tasks = lab.muster("service ps --quiet db");
        (!tasks.contains(&crashed)).then_some(()).ok_or(tasks)
    });
    lab.muster("stack rollback shop");
    deploy(&lab, 3);
    lab.muster("service rollback db");
    lab.muster("service update --env-add V=2 files");
    let other = lab.cluster[1].node_id();
    lab.muster(&format!("node update --availability drain --wait {other}"));
    for service in services {
        assert_eq!(lab.until_shell(service, "cat /store/rows"), "before\nafter");
    }
    fails(&lab, "service scale db=2", "muster.image_volumes=scratch");
    fails(
        &lab,
        "service update --env-add V=2 several",
        "save the data with `muster cp ",
    );
}

#[muster_lab::test(full(embedded))]
fn data_that_cannot_be_pinned_is_a_problem() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let image = load_image_with_volume(&lab);
    let data_dir = lab.cluster[0].data_dir();
    // The engine cannot move a container's directory to another file system.
    shell(&data_dir, "mount -t tmpfs other engine/volumes");
    lab.create(
        "db",
        &format!("--replicas 2 --mount target=/uploads {image}"),
    );
    lab.muster("service scale --accept empty-volume db=1");
    lab.until_shown("status --format {{.Kind}}", "data-not-kept");
    lab.until_shown("status", "cannot pin its data in /store, /uploads");
    lab.shell("db", "echo rows >/store/rows");
    fails(&lab, "service update --env-add V=1 db", "is deleted");

    next_steps::problem(&lab.cluster, "data-not-kept").follow_with("fix the cause", || {
        shell(&data_dir, "umount -l engine/volumes")
    });
    lab.until_shown("volume ls --quiet --filter scope=cluster", ".store");
    lab.muster("service update --env-add V=1 db");
    assert_eq!(lab.until_shell("db", "cat /store/rows"), "rows");
}

#[muster_lab::test(full(embedded), release(docker))]
fn readers_see_no_password_in_a_command() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.add_token("ops", "--role operator");
    laptop.ok("echo hunter2 | admin config create settings -
        admin service create -q --name kv --update-monitor 1ms -e PASSWORD=hunter2 --label traefik.port=80 \
            --route kv.test:80,request-header=authorization=hunter2 \
            --health-cmd 'true hunter2' --health-interval 100ms app:1 sh -c 'exec serve' hunter2");
    let read = r#"get() { curl -fsS -m 30 --unix-socket $(dirname $SOCKET0)/$1/docker.sock "http://docker/$2"; }
        container=$(get . containers/json | grep -o '"Id": *"[^"]*"' | sed -n 1p | cut -d'"' -f4)
        for path in services services/kv tasks containers/json containers/$container/json configs \
            "events?since=0&until=$(date +%s)"; do get $directory $path; done"#;
    let full = laptop.ok(&format!("directory=.; {read}"));
    assert!(
        full.contains("PASSWORD=hunter2") && full.contains("aHVudGVyMg"),
        "{full}"
    );
    let redacted = laptop.ok(&format!("directory=read-only; {read}"));
    assert!(
        redacted.contains("PASSWORD=(hidden)") && redacted.contains("traefik.port"),
        "{redacted}"
    );
    assert!(
        !redacted.contains("hunter2") && !redacted.contains("aHVudGVyMg"),
        "{redacted}"
    );

    let shown = laptop
        .ok("muster --context ops service inspect kv; muster --context ops service restart kv");
    assert!(
        shown.contains("(hidden)") && !shown.contains("hunter2"),
        "{shown}"
    );
    laptop.ok("admin service inspect kv | grep 'true hunter2'");
}

#[muster_lab::test(full(docker))]
fn a_log_on_docker_engine_has_a_limit() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    let options = laptop.ok("admin service create -q --name plain app:1 >/dev/null
        admin service create -q --name own --log-driver json-file --log-opt max-size=1g app:1 >/dev/null
        docker -H $DOCKER0 inspect -f '{{.HostConfig.LogConfig.Config}}' $(docker -H $DOCKER0 ps -aq)");
    assert_eq!(options, "map[max-size:1g]\nmap[max-file:3 max-size:10m]");
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_project_gets_what_its_file_says_and_a_kill_for_memory_is_reported() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    let file = |keys: &str| {
        format!(
            "name: shop
services:
  job: {{image: 'app:1', command: 'dd if=/dev/zero of=/dev/null bs=96M count=1'}}
  web:
    image: app:1
    restart: always
    command: sh -c 'until [ -e /tmp/go ]; do sleep 0.1; done; dd if=/dev/zero of=/dev/null bs=96M count=1 && exec serve'
    depends_on: {{job: {{condition: service_completed_successfully}}}}
    deploy: {{{QUICK}}}
    {keys}"
        )
    };
    laptop.write("compose.yml", &file("devices: [/dev/fuse]"));
    laptop.fails("admin up", "the cluster does not allow devices");

    laptop.write("compose.yml", &file(""));
    laptop.ok("admin cluster update --default-memory-limit 32m; admin up; admin exec shop_web touch /tmp/go");
    laptop.until("admin exec shop_web wget -qO- http://localhost/; admin status");

    laptop.write("compose.yml", &file("mem_limit: 32m"));
    laptop.ok("admin up; admin exec shop_web touch /tmp/go");
    laptop.until("(admin status || true) | grep 'shop_web.1 was killed for lack of memory'");
    next_steps::problem(&laptop.cluster, "out-of-memory").follow_with("services.web.", || {
        laptop.write("compose.yml", &file("mem_limit: 256m"));
        laptop.ok("admin up");
    });
    laptop.until("admin status");
}
