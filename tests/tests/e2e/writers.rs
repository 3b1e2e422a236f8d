//! The rule for writers with real programs: what the managers reject, what a node holds back, and what PostgreSQL's own
//! lock stops inside a stack.

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Engine,
    engine,
    laptop::{Laptop, NODES},
    next_steps,
    released::{self, ReleasedBinary},
    shop,
};

const QUICK: &str = "update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}";
const LABEL: &str = "muster.shares_data=true";

fn with_shop_image(name: &str) -> Laptop {
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.ok(&format!(
        "admin image load {}",
        shop::archive(name).display()
    ));
    laptop
}

fn redis_file(service: &str, arguments: &str, deploy: &str) -> String {
    format!(
        "services:
  {service}:
    image: shop/redis:1.0.0
    command: redis-server --dir /data --appendonly yes {arguments}
    volumes: ['data:/data']
    deploy: {{{deploy}}}
volumes: {{data: {{name: kv}}}}"
    )
}

#[muster_lab::test(full(embedded))]
fn a_writer_waits_for_the_task_of_a_service_that_has_given_up_the_data() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let slow =
        "trap 'until [ -e /v/go ]; do sleep 0.1; done; exit' TERM; touch /v/up; sleep 999 & wait";
    let mount = "--mount source=db,target=/v";
    let flags = format!("{mount} --stop-grace-period 5m IMAGE sh -c");
    lab.create_with("old", &flags, &[slow]);
    lab.until_shell("old", "test -e /v/up");
    let go = std::path::Path::new(&crate::volumes::directory(&lab, "db", 0)).join("go");
    lab.muster("service scale --detach old=0");
    lab.create("new", &format!("--detach {mount} IMAGE"));
    lab.until_shown("service ps --no-trunc new", "until task old.1");
    std::fs::write(go, "").expect("a file");
    lab.until_shell("new", "test -e /v/go");
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn redis_gets_no_second_writer_on_any_path() {
    require!(shop::present());
    let laptop = with_shop_image("redis");
    laptop.write("first.yml", &redis_file("kv", "", QUICK));
    laptop.ok("admin stack deploy -c first.yml shop");
    laptop.until("admin exec shop_kv redis-cli set order 1");

    laptop.write("tuned.yml", &redis_file("kv", "--maxmemory 50mb", QUICK));
    laptop.write(
        "renamed.yml",
        &redis_file("cache", "--maxmemory 50mb", QUICK),
    );
    laptop.write("scaled.yml", &redis_file("kv", "", "replicas: 2"));
    laptop.write(
        "ordered.yml",
        &redis_file("kv", "", "update_config: {order: start-first}"),
    );
    for (command, reason) in [
        ("service scale shop_kv=2", LABEL),
        ("service update --update-order start-first shop_kv", LABEL),
        (
            "service create --name kv --mount source=kv,target=/other shop/redis:1.0.0",
            LABEL,
        ),
        (
            "stack deploy -c tuned.yml staging",
            "kv beside service shop_kv",
        ),
        ("up -f tuned.yml -p staging", "shop_kv"),
        (
            "stack deploy -c scaled.yml shop",
            "several of its tasks would write to kv",
        ),
        ("stack deploy -c ordered.yml shop", "with start-first"),
        ("stack deploy -c renamed.yml shop", "add --prune"),
    ] {
        laptop.fails(&format!("admin {command}"), reason);
    }
    assert_eq!(
        laptop.ok("admin service ls --format '{{.Name}} {{.Replicas}}'"),
        "shop_kv 1/1"
    );

    laptop.ok("admin stack deploy --prune -c renamed.yml shop");
    assert_eq!(
        laptop.until("admin exec shop_cache redis-cli get order"),
        "1"
    );

    // The stack has left the volume, and another one has taken it.
    laptop.ok("sed 's/name: kv/name: other/' renamed.yml | admin stack deploy --accept empty-volume -c - shop");
    laptop.ok("admin stack deploy -c tuned.yml staging");
    for command in ["stack rollback shop", "service rollback shop_cache"] {
        laptop.fails(&format!("admin {command}"), "kv beside service staging_kv");
    }
    assert_eq!(
        laptop.until("admin exec staging_kv redis-cli get order"),
        "1"
    );
}

const POSTGRES: &str = "
x-db: &db
  image: shop/postgres:1.0.0
  environment: {POSTGRES_USER: shop, POSTGRES_DB: shop, POSTGRES_PASSWORD: shop}
  volumes: ['db:/var/lib/postgresql/data']
services:
  db:
    <<: *db
    restart: always
    shm_size: 128m
    healthcheck: {test: pg_isready -h 127.0.0.1 -U shop, interval: 1s, start_period: 90s}
    deploy: {update_config: {monitor: 1ms}, restart_policy: {delay: 1ms}}
  tool:
    <<: *db
    command: sleep 1d
    stop_signal: SIGKILL
    deploy: {update_config: {monitor: 1ms}}
  init:
    <<: *db
    profiles: [init]
    command: [sh, -c, 'env PGDATA=/var/lib/postgresql/data gosu postgres postgres']
    deploy: {mode: replicated-job, restart_policy: {condition: none}}
volumes: {db: }";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn postgresql_stops_a_second_server_of_its_own_stack() {
    const IN_USE: &str = "pre-existing shared memory block";
    const SQL: &str = "admin exec shop_db psql -h127.0.0.1 -Ushop -qAtc";
    require!(shop::present());
    let mut laptop = with_shop_image("postgres");
    laptop.write("compose.yml", POSTGRES);
    laptop.ok(&format!(
        "admin up -p shop; {SQL} 'create table orders as select 1'"
    ));
    let size = "df -m --output=size /dev/shm | tail -n 1 | xargs";
    assert_eq!(laptop.ok(&format!("admin exec shop_db {size}")), "128");
    assert_eq!(laptop.ok(&format!("admin exec shop_tool {size}")), "64");

    // The namespace outlives the daemon.
    laptop.cluster[0].stop();
    laptop.cluster[0].restart();
    laptop.until(&format!("{SQL} 'select 1'"));
    laptop.fails("admin exec shop_tool gosu postgres postgres", IN_USE);
    laptop.fails(
        "admin service run shop_db -- gosu postgres postgres",
        IN_USE,
    );
    laptop.ok("! admin up -p shop --profile init");
    laptop.fails(
        "admin service create --name db --mount source=shop_db,target=/d shop/postgres:1.0.0",
        LABEL,
    );

    // The server finds the memory of its killed predecessor, and nothing attached to it.
    let task = laptop.ok("admin service ps -q -f desired-state=running shop_db");
    laptop.ok("admin exec shop_db sh -c 'kill -QUIT 1' || true");
    laptop.until(&format!(
        "[ $(admin service ps -q -f desired-state=running shop_db) != {task} ]"
    ));
    assert_eq!(laptop.until(&format!("{SQL} 'select * from orders'")), "1");
    laptop.fails("admin exec shop_tool gosu postgres postgres", IN_USE);
}

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn only_the_writers_of_one_stack_share_an_ipc_namespace() {
    require!(busybox::present());
    let mut laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    let file = format!(
        "x-app: &app {{image: 'app:1', restart: always, volumes: ['data:/data'], deploy: {{{QUICK}}}}}
services:
  first: *app
  second: {{<<: *app, volumes: ['other:/data']}}
  reader: {{<<: *app, volumes: ['data:/data:ro']}}
  private: {{<<: *app, ipc: private}}
  tuned: {{<<: *app, sysctls: {{kernel.shmmax: 123456789}}}}
volumes: {{data: , other: }}"
    );
    laptop.write("compose.yml", &file);
    laptop.ok("admin up -p shop; admin up -p blog");
    let count = |laptop: &Laptop, services: &str| {
        laptop.until(&format!(
            "for name in {services}; do admin exec $name readlink /proc/self/ns/ipc; done >namespaces
            sort -u namespaces | wc -l"
        ))
    };
    assert_eq!(count(&laptop, "shop_first shop_second"), "1");
    assert_eq!(
        count(&laptop, "shop_{first,reader,private,tuned} blog_first"),
        "5"
    );
    laptop.ok("admin service update -q --force shop_first");
    assert_eq!(count(&laptop, "shop_first shop_second"), "1");

    laptop.while_powered_off(0, |_| {});
    assert_eq!(count(&laptop, "shop_first shop_second"), "1");
    laptop.ok("admin down -p shop; admin down -p blog");
    laptop.until("! pgrep -f '^/idle idle'");
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_node_holds_back_a_task_whose_mount_leads_to_the_data_of_another_stack() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.ok("mkdir -p data/part; ln -s data/part link
        admin service create -q --name db --mount type=bind,source=$PWD/data,target=/data app:1
        admin service create -q --name kv --mount source=kv,target=/data app:1");
    let volume = laptop
        .until("admin volume inspect --pretty kv | awk '$1 == \"Path:\" { print $2 }' | grep /");
    for (name, source, holder) in [
        ("linked", "$PWD/link", "db"),
        ("direct", volume.as_str(), "kv"),
    ] {
        laptop.ok(&format!(
            "admin service create -d --name {name} --mount type=bind,source={source},target=/data app:1"
        ));
        laptop.until(&format!(
            "admin service ps --no-trunc {name} | grep 'which service {holder} writes to'"
        ));
    }
    // The files stay with their service between two of its tasks.
    laptop.ok("admin service update -q --force --update-monitor 1ms db; ! admin exec linked true");

    laptop.ok(&format!(
        "admin service rm db; admin service update -d --label-add {LABEL} direct"
    ));
    laptop.until("admin exec linked true; admin exec direct true");
}

#[muster_lab::test(gate)]
fn of_two_simultaneous_writers_one_is_rejected() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write(
        "compose.yml",
        &format!(
            "services: {{kv: {{image: 'app:1', volumes: ['data:/d'], deploy: {{{QUICK}}}}}}}
volumes: {{data: {{name: kv}}}}"
        ),
    );
    laptop.ok("for number in 1 2 3 4; do
            admin service create -d --name kv$number --mount source=kv,target=/d app:1 &
            admin stack deploy -q -c compose.yml stack$number &
        done; wait");
    assert_eq!(laptop.ok("admin service ls -q | wc -l"), "1");
}

#[muster_lab::test(full(embedded), lease = 15)]
fn writers_of_the_previous_release_keep_running_and_are_named_after_the_upgrade() {
    require!(busybox::present());
    let release = require!(ReleasedBinary::of(released::V0_3));
    let old = release.path();
    let mut laptop = Laptop::new(old.to_str().expect("UTF-8"), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    laptop.ok(
        "create() { admin service create -q --update-monitor 1ms --name \"$@\"; }
        create kv --mount source=kv,target=/data app:1
        create tool --mount source=kv,target=/data app:1 serve 81
        create workers --mount source=uploads,target=/data app:1; admin service scale -q workers=2
        create web --mount source=web,target=/data --update-order start-first app:1",
    );
    let site = crate::sites::UpgradedSite::start(&laptop);
    let tasks = "admin service ps -q -f desired-state=running kv tool workers web | sort";
    let before = laptop.ok(tasks);
    let kinds = "(admin status --format '{{.Kind}}' || true) | sort | xargs";
    laptop.ok(&format!("ln -sf {} muster", binary()));
    for node in 0..NODES {
        laptop.until(&format!("[ -z \"$({kinds})\" ]"));
        laptop.cluster[node].stop();
        laptop.cluster[node].install(binary().as_ref());
        laptop.cluster[node].restart();
        laptop.cluster.wait_ready(0);
    }
    laptop.until("admin cluster update --backups optional");
    let expected = "replicas-share-data second-writer second-writer writer-starts-first";
    laptop.until(&format!("[ \"$({kinds})\" = '{expected}' ]"));
    laptop.fails("admin status", LABEL);
    assert_eq!(laptop.ok(tasks), before);

    laptop.ok("for name in kv workers; do admin service update -q --env-add A=1 $name; done");
    laptop.ok("admin service rollback -q kv");
    laptop.fails("admin service scale workers=3", LABEL);
    laptop.fails("admin service update --env-add A=1 web", LABEL);
    next_steps::problem_with(&laptop.cluster, "second-writer", "true tool").follow(LABEL);
    next_steps::problem(&laptop.cluster, "replicas-share-data").follow(LABEL);
    next_steps::problem(&laptop.cluster, "writer-starts-first").follow("stop-first");
    laptop.until("admin status");
    site.assert_watched(&laptop);
}

#[muster_lab::test(full(embedded), lease = 5)]
fn a_cut_cable_gives_shared_storage_no_second_writer() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    let writer = "trap 'exit' TERM; while :; do hostname >>/data/rows; sleep 0.1; done";
    laptop.write("writer", writer);
    laptop.ok(
        "mkdir shared; admin service create -q --name writer --constraint node.role==worker \
        --stop-grace-period 1s --mount type=bind,source=$PWD/shared,target=/data \
        --label muster.scope.$PWD/shared=shared app:1 sh -c \"$(<writer)\"",
    );
    let is_on = |host: usize| {
        let node = laptop.cluster[host].node_id();
        !laptop.ok(&format!("admin node ps -q {node}")).is_empty()
    };
    laptop.until("test -s shared/rows");
    laptop.hosts.cut(if is_on(1) { 1 } else { 2 });
    laptop.until(
        "[ $(uniq shared/rows | wc -l) -gt 1 -a $(tail -n 20 shared/rows | uniq | wc -l) = 1 ]",
    );
    assert_eq!(laptop.ok("uniq shared/rows | wc -l"), "2");

    let setting = "admin service inspect --pretty writer | grep -i 'on isolation' | xargs";
    laptop.ok("admin service update -d --on-isolation keep writer; admin service update -d --env-add A=1 writer");
    assert_eq!(laptop.ok(setting), "On isolation: keep");
}
