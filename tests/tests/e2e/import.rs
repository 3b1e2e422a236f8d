//! The import of a real Swarm on three hosts, with commands that are killed at each step.

use std::{
    fs,
    io::{BufRead, BufReader},
    process::Stdio,
};

use muster_lab::require;
use muster_tests::{
    binary, busybox,
    daemon::Engine,
    laptop::{Laptop, NODES},
};

/// The database holds a lock until two seconds after SIGTERM, and notes a second writer. Virtual
/// addresses would need IPVS.
const COMPOSE: &str = r#"
version: "3.8"
services:
  db:
    image: box:1
    command: [sh, -c, "mkdir /data/lock || echo second writer >>/data/rows; trap 'sleep 2; rmdir /data/lock; exit' TERM; httpd -fh /data & wait"]
    volumes: ["data:/data"]
    secrets: [key]
    configs: [site]
    ports: [{target: 80, published: 8080, mode: host}]
    deploy: {endpoint_mode: dnsrr, placement: {constraints: [node.labels.disk==ssd]}}
  nightly:
    image: box:1
    deploy:
      endpoint_mode: dnsrr
      replicas: 0
      labels: [swarm.cronjob.enable=true, swarm.cronjob.schedule=0 30 2 1 1 *]
volumes: {data: {}}
secrets: {key: {file: key}}
configs: {site: {file: compose.yml}}
"#;
const FORM_SWARM: &str = r#"export DOCKER_HOST=$DOCKER0
docker swarm init --advertise-addr $HOST0 --dispatcher-heartbeat 20s
for host in $DOCKER1 $DOCKER2; do docker -H $host swarm join --token $(docker swarm join-token -q worker) $HOST0; done"#;
const SWARM: &str = r#"export DOCKER_HOST=$DOCKER0
head -c 70000 /dev/urandom >key
docker stack deploy --resolve-image never -c compose.yml shop
docker service create -d --no-resolve-image --name proxy --endpoint-mode dnsrr --network shop_default box:1
docker service create -d --no-resolve-image --name phone --replicas 0 -p target=9,published=9,protocol=sctp,mode=host box:1"#;

fn import(words: &str) -> String {
    format!("exec muster -H $SOCKET0 import {words} --docker-socket $DOCKER0 2>&1")
}

fn kill_at(laptop: &Laptop, words: &str, step: &str) {
    let mut child = laptop
        .shell(NODES, &import(words))
        .stdout(Stdio::piped())
        .spawn()
        .expect("bash runs");
    let mut lines = BufReader::new(child.stdout.take().expect("a pipe"))
        .lines()
        .map_while(Result::ok);
    let has_reached = lines.any(|line| {
        println!("{line}");
        line.contains(step)
    });
    if has_reached {
        drop(child.kill());
    }
    // The previous command may have passed this step before its signal arrived.
    let status = child.wait().expect("it ends");
    assert!(has_reached || status.success(), "{words}: {step}");
}

#[muster_lab::test(full(docker), minutes = 15)]
fn a_swarm_is_switched_and_given_back_with_its_data_and_one_writer() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &Engine::Docker, 1);
    laptop.load_busybox(&["box:1"]);
    laptop.write("compose.yml", COMPOSE);
    laptop.fails(&import("swarm"), "not a Swarm manager");
    laptop.ok(FORM_SWARM);
    laptop.ok(SWARM);
    let label = |host| {
        laptop.until(&format!(
            "docker -H $DOCKER0 node update --label-add disk=ssd $(docker -H $DOCKER{host} info \
             -f '{{{{.Swarm.NodeID}}}}')"
        ))
    };
    label(2);
    laptop.until(
        "docker -H $DOCKER2 exec $(docker -H $DOCKER2 ps -qf name=shop_db) sh -c 'echo first \
         >>/data/rows'",
    );
    label(1);
    let rows = || laptop.until("curl -fsm 5 $HOST2:8080/rows");

    let plan = laptop.fails(&import("swarm --dry-run"), "1 service cannot be imported");
    for line in [
        "group proxy, shop",
        "volume shop_data stays on host",
        "SCTP",
        "default memory limit",
    ] {
        assert!(plan.contains(line), "{plan}");
    }
    assert_eq!(
        laptop.ok("admin service ls -q; admin secret ls -q; docker -H $DOCKER0 service rm phone"),
        "phone"
    );
    laptop.fails(&import("switch shop"), "run `muster import swarm`");
    for step in ["imported network", "imported secret", "imported service"] {
        kill_at(&laptop, "swarm", step);
    }
    laptop.ok(&import("swarm"));
    laptop.ok("for list in service stack; do admin $list ls | grep 'waits for its switch'; done");
    laptop.fails(
        "admin stack deploy -c compose.yml shop",
        "still runs in Docker Swarm",
    );
    laptop.fails(
        "admin service run shop_db true",
        "still runs in Docker Swarm",
    );

    // Muster's task waits for this other writer of its volume, which no check sees beforehand.
    laptop.ok("docker -H $DOCKER2 run -d --name other --network none -v shop_data:/data box:1");
    laptop.fails(&import("switch --timeout 1s shop"), "the switch was undone");
    assert_eq!(rows(), "first");
    laptop.ok("docker -H $DOCKER2 rm -f other");

    for step in ["stopping", "starting"] {
        kill_at(&laptop, "switch shop", step);
    }
    laptop.ok(&import("switch proxy"));
    laptop.until(
        "admin exec shop_db cat /run/secrets/key /site | cmp - <(cat key compose.yml); admin exec \
         proxy wget -qO- db/rows",
    );
    laptop.ok(
        "admin exec shop_db sh -c 'echo second >>/data/rows'; admin job ls | grep -F '30 2 1 1 * \
         (UTC)'",
    );
    assert_eq!(laptop.ok("docker -H $DOCKER0 service ls -q"), "");

    for step in ["stopping", "starting"] {
        kill_at(&laptop, "switch --undo shop", step);
    }
    laptop.ok(&import("switch --undo shop"));
    assert_eq!(rows(), "first\nsecond");
    laptop.fails(
        "admin service rollback shop_db",
        "still runs in Docker Swarm",
    );
    laptop.ok(&import("switch shop"));
    laptop.ok(
        "for host in $DOCKER2 $DOCKER1 $DOCKER0; do docker -H $host swarm leave --force; done; \
         admin stack deploy -c compose.yml shop",
    );
    assert_eq!(rows(), "first\nsecond");
}

/// Defines `create` for Swarm's services, `node N` for Swarm's id of a host, and `on N APP` for the containers there
/// that have the label `app=APP`. `$IDLE` is a script that exits at SIGTERM.
const TOOLS: &str = r#"export DOCKER_HOST=$DOCKER0 IDLE='trap exit TERM; httpd -f & wait'
create() { docker service create -d --no-resolve-image --endpoint-mode dnsrr --container-label app=$1 --name "$@"; }
node() { local host=DOCKER$1; docker -H ${!host} info -f '{{.Swarm.NodeID}}'; }
on() { local host=DOCKER$1; docker -H ${!host} ps -q --no-trunc -f label=app=$2; }
"#;

fn script(commands: &str) -> String {
    format!("{TOOLS}{commands}")
}

fn empty_swarm() -> Laptop {
    let laptop = Laptop::new(binary(), &Engine::Docker, 1);
    laptop.load_busybox(&["box:1", "box:2"]);
    laptop.ok(FORM_SWARM);
    laptop
}

/// Waits until Swarm reports this number of running tasks.
fn until_running(laptop: &Laptop, count: usize) {
    laptop.until(&script(&format!(
        "test $(docker service ps --format '{{{{.CurrentState}}}}' $(docker service ls -q) | \
         grep -c ^Running) = {count}"
    )));
}

#[muster_lab::test(full(docker), minutes = 5)]
fn a_volume_of_the_image_is_an_obstacle_on_any_host() {
    require!(busybox::present());
    let laptop = empty_swarm();
    let config = serde_json::json!({"Volumes": {"/db/data": {}}});
    let image = busybox::ImageFiles::default().into_image("db:1", &config);
    let archive = image.archive("db:1").expect("an archive");
    fs::write(laptop.home().join("db.tar"), archive).expect("a file");
    laptop.ok(&script(
        r#"for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load db.tar; done
docker tag box:1 far:1; for host in $DOCKER1 $DOCKER2; do docker -H $host tag db:1 far:1; done
create near --constraint node.role==manager --mount source=near,target=/db db:1 sh -c "$IDLE"
create far --constraint node.role==worker --mount source=far,target=/db far:1 sh -c "$IDLE"
create right --mount source=right,target=/db/data db:1 sh -c "$IDLE""#,
    ));
    until_running(&laptop, 3);
    laptop.ok(&script(
        "docker exec $(on 0 near) sh -c 'echo order >/db/data/rows'",
    ));

    let plan = laptop.fails(&import("swarm --dry-run"), "2 services cannot be imported");
    assert_eq!(
        plan.matches("without a name at /db/data").count(),
        2,
        "{plan}"
    );
    laptop.ok(&import("swarm --discard-anonymous-volumes"));
    laptop.fails(&import("switch near"), "without a name at /db/data");
    let rows = laptop.ok(&script("docker exec $(on 0 near) cat /db/data/rows"));
    assert_eq!(rows, "order");
    laptop.ok(&import("switch --discard-anonymous-volumes near"));

    laptop.ok(&script("docker service rm far"));
    laptop.ok(&import("swarm"));
    let left = laptop.ok("admin service ls --format '{{.Name}}' | sort");
    assert_eq!(left, "near\nright");
}

#[muster_lab::test(full(docker), minutes = 5)]
fn each_slot_starts_on_the_host_where_swarm_ran_it() {
    require!(busybox::present());
    let laptop = empty_swarm();
    // Both replicas share a host, which the scheduler would not choose once all hosts have the label.
    laptop.ok(&script(
        r#"docker node update --label-add disk=ssd $(node 2)
create files --replicas 2 --constraint node.labels.disk==ssd --mount source=files,target=/data box:1 sh -c "$IDLE"
mkdir path device
create path --constraint node.labels.disk==ssd --mount type=bind,source=$PWD/path,target=/data box:1 sh -c "$IDLE"
create device --constraint node.labels.disk==ssd --replicas 0 box:1 sh -c "$IDLE""#,
    ));
    until_running(&laptop, 3);
    let plan = laptop.ok(&import("swarm"));
    // The held copy of this service lacks its mount.
    laptop.ok(&script(
        r"bind=volume-opt=type=none,volume-opt=o=bind,volume-opt=device=$PWD/device
docker service update -d --no-resolve-image --replicas 1 --mount-add source=device,target=/data,$bind device",
    ));
    until_running(&laptop, 4);
    laptop.ok(&script(
        "for app in files path device; do docker -H $DOCKER2 exec $(on 2 $app | sed -n 1p) sh -c \
         'echo upload >/data/rows'; done",
    ));
    laptop.until(&script(
        "for host in 0 1; do docker node update --label-add disk=ssd $(node $host); done",
    ));

    assert!(plan.contains("nothing pins files on host"), "{plan}");
    for service in ["files", "path", "device"] {
        laptop.ok(&import(&format!("switch {service}")));
    }
    for task in ["files.1", "files.2", "path", "device"] {
        let rows = laptop.ok(&format!("admin exec {task} cat /data/rows"));
        assert_eq!(rows, "upload");
    }
    laptop.ok("admin volume inspect device | grep \"HostPath.*$PWD/device\"");
    // The test's hosts share their directories, so the data alone does not show the host.
    assert_eq!(
        laptop.ok(&script("{ on 2 path; on 2 device; } | wc -l")),
        "2"
    );
}

#[muster_lab::test(full(docker), minutes = 8)]
fn a_switch_checks_before_it_stops_and_needs_only_what_ran() {
    require!(busybox::present());
    let laptop = empty_swarm();
    laptop.ok(&script(
        r#"docker network create -d overlay back
docker -H $DOCKER1 tag box:1 own:1
create web --network back --constraint node.id==$(node 1) own:1 sh -c "$IDLE"
create gpu --network back --mode global --constraint node.labels.gpu==true box:1
create crash --network back --restart-max-attempts 1 --restart-delay 1s box:1 false"#,
    ));
    laptop.until(&script(
        "test $(docker service ps crash --format '{{.CurrentState}}' | grep -c ^Failed) -ge 2",
    ));
    until_running(&laptop, 1);
    let before = laptop.ok(&script("on 1 web"));
    let plan = laptop.ok(&import("swarm"));
    for finding in [
        "Swarm runs none of its tasks",
        "Swarm runs 0 of its 1 tasks",
    ] {
        assert!(plan.contains(finding), "{plan}");
    }

    let switch = import("switch web");
    let node = laptop.cluster[1].node_id();
    laptop.ok(&format!("admin node update --availability pause {node}"));
    laptop.fails(&switch, "nothing was switched: Muster can place 0");
    laptop.ok(&format!("admin node update --availability active {node}"));
    laptop.ok("docker -H $DOCKER1 rmi -f own:1");
    laptop.fails(&switch, "nothing was switched: the image of service web");
    assert_eq!(laptop.ok(&script("on 1 web")), before);

    laptop.ok("docker -H $DOCKER1 tag box:1 own:1");
    laptop.ok(&switch);
    let services = laptop.ok("admin service ls --format '{{.Name}}' | sort");
    assert_eq!(services, "crash\ngpu\nweb");
}

#[muster_lab::test(full(docker), minutes = 5)]
fn an_undo_lists_the_changes_since_the_switch_and_needs_a_flag() {
    require!(busybox::present());
    let laptop = empty_swarm();
    laptop.ok(&script(
        r#"docker network create -d overlay back
printf old | docker secret create key -
create web --network back --secret key box:1 sh -c "$IDLE""#,
    ));
    until_running(&laptop, 1);
    laptop.ok(&import("swarm"));
    laptop.ok(&import("switch web"));
    laptop.ok(&import("switch --undo --dry-run web"));

    laptop.ok("printf new >key; admin secret update key key");
    laptop.ok("admin service update --detach --image box:2 --env-add LEVEL=debug web");
    laptop.ok(
        "admin service create --detach --name late --replicas 0 --endpoint-mode dnsrr --network \
         back box:1",
    );
    let said = laptop.fails(&import("switch --undo web"), "--discard-changes");
    for change in [
        "box:2",
        "environment.LEVEL",
        "secret key has new content",
        "service late",
    ] {
        assert!(said.contains(change), "{said}");
    }
    assert_eq!(laptop.ok(&script("docker service ls -q")), "");
    laptop.ok(&import("switch --undo --discard-changes web"));
    let image = laptop.ok(&script("docker service ls --format '{{.Image}}'"));
    assert_eq!(image, "box:1");

    // Swarm's spec comes with Swarm's secret.
    laptop.fails(&import("switch web"), "run `muster import swarm`");
    laptop.ok(&import("swarm"));
    laptop.ok(&import("switch web"));
    assert_eq!(laptop.ok("admin exec web cat /run/secrets/key"), "old");
}

#[muster_lab::test(full(docker), minutes = 5)]
fn a_finished_switch_is_not_resumed_and_a_refused_undo_changes_nothing() {
    require!(busybox::present());
    let laptop = empty_swarm();
    laptop.ok(&script(
        r#"docker network create -d overlay back
create web --network back --replicas 2 --mount source=files,target=/data box:1 sh -c "$IDLE"
create old --network back box:1 sh -c "$IDLE""#,
    ));
    until_running(&laptop, 3);
    let hosts = || laptop.ok(&script("for host in 0 1 2; do on $host web | wc -l; done"));
    let before = hosts();
    laptop.ok(&import("swarm"));
    kill_at(&laptop, "switch web", "starting");
    assert!(laptop.ok(&import("switch web")).contains("after a pause"));

    laptop.ok("admin service rm old");
    let said = laptop.ok(&import("switch web"));
    assert!(
        said.contains("service old has been removed") && said.contains("already"),
        "{said}"
    );
    laptop.fails(&import("switch --undo web"), "service old: it was removed");
    assert_eq!(laptop.ok("admin service ls --format '{{.Name}}'"), "web");
    laptop.ok(&import("switch --undo --discard-changes web"));
    until_running(&laptop, 3);
    assert_eq!(hosts(), before);
}

#[muster_lab::test(full(docker), minutes = 5)]
fn a_new_secret_counts_for_a_schedule_and_stays_with_the_services_in_muster() {
    require!(busybox::present());
    let laptop = empty_swarm();
    laptop.ok(&script(
        r#"printf leaked | docker secret create key -
create web --secret key box:1 sh -c "$IDLE"
create report --secret key --replicas 0 -l swarm.cronjob.enable=true -l swarm.cronjob.schedule=@yearly box:1"#,
    ));
    until_running(&laptop, 1);
    for step in ["swarm", "switch web", "switch report"] {
        laptop.ok(&import(step));
    }
    laptop.ok("printf new | admin secret update key -");
    laptop.fails(
        &import("switch --undo report"),
        "secret key has new content",
    );
    laptop.ok(&import("switch --undo --discard-changes report"));
    let said = laptop.ok(&import("swarm"));
    assert!(
        said.contains("has for Muster's service web") && !said.contains("imported secret"),
        "{said}"
    );
}

/// Docker sorts the lists of this file. The ids are those of Swarm's nodes.
const UNSORTED: &str = r#"
version: "3.8"
services:
  db:
    image: box:1
    command: [sh, -c, "trap exit TERM; httpd -f & wait"]
    environment: {ZONE: a, LEVEL: info}
    volumes: ["data:/data"]
    networks: {proxy: {aliases: [store]}, back: {}}
    deploy: {endpoint_mode: dnsrr, placement: {constraints: ["node.id==${NODE}"]}}
  web:
    image: box:1
    command: [sh, -c, "trap exit TERM; httpd -f & wait"]
    networks: [proxy, back]
    configs: [site]
    deploy:
      endpoint_mode: dnsrr
      placement: {constraints: ["node.id!=${NODE}"]}
      update_config: {delay: 1s}
      rollback_config: {parallelism: 2}
  seed:
    image: box:1
    command: [sh, -c, "echo seed >>/data/rows"]
    volumes: ["data:/data"]
    networks: [back]
    deploy:
      endpoint_mode: dnsrr
      replicas: 1
      restart_policy: {condition: none}
      placement: {constraints: ["node.id==${NODE}"]}
networks: {proxy: {}, back: {}}
configs: {site: {file: compose.yml}}
volumes: {data: {}}
"#;

#[muster_lab::test(full(docker), minutes = 5)]
fn the_file_that_swarm_ran_changes_nothing() {
    require!(busybox::present());
    let laptop = empty_swarm();
    laptop.write("compose.yml", UNSORTED);
    laptop.ok(&script(
        "NODE=$(node 1) docker stack deploy --resolve-image never -c compose.yml shop",
    ));
    laptop.until(&script("docker service ps shop_seed | grep Complete"));
    until_running(&laptop, 2);
    laptop.ok(&import("swarm"));
    laptop.ok(&import("switch shop"));

    let deploy = |flags: &str| {
        laptop.ok(&script(&format!(
            "export NODE=$(node 1); unset DOCKER_HOST; admin stack deploy {flags} -c compose.yml \
             shop 2>&1"
        )))
    };
    let plan = deploy("--dry-run");
    for name in ["db", "web", "seed"] {
        let line = format!("service shop_{name}, which is unchanged");
        assert!(plan.contains(&line), "{plan}");
    }
    assert!(!plan.contains("change "), "{plan}");
    deploy("");
    laptop.ok(&import("switch --undo shop"));
    laptop.fails("admin volume move shop_data", "uses it in Docker Swarm");
    laptop.fails("admin stack rollback shop", "still runs in Docker Swarm");
    laptop.ok("admin cluster update --backups optional");
    laptop.until("admin status | grep '3 services (3 waiting for `muster import switch`)'");
    let rows = laptop
        .until("docker -H $DOCKER1 exec $(docker -H $DOCKER1 ps -qf name=shop_db) cat /data/rows");
    assert_eq!(rows, "seed");
}
