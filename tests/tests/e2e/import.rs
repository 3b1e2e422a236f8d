//! The import of a real Swarm on three hosts, with commands that are killed at each step.

use std::{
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
const SWARM: &str = r#"export DOCKER_HOST=$DOCKER0
docker swarm init --advertise-addr $HOST0 --dispatcher-heartbeat 20s
for host in $DOCKER1 $DOCKER2; do docker -H $host swarm join --token $(docker swarm join-token -q worker) $HOST0; done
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
    laptop.fails(
        "admin stack deploy -c compose.yml shop",
        "still runs in Docker Swarm",
    );
    laptop.fails(
        "admin service run shop_db true",
        "still runs in Docker Swarm",
    );

    let node = laptop.cluster[2].node_id();
    laptop.ok(&format!("admin node update --availability pause {node}"));
    laptop.fails(&import("switch --timeout 1s shop"), "the switch was undone");
    assert_eq!(rows(), "first");
    laptop.ok(&format!("admin node update --availability active {node}"));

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
