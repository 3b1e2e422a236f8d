//! `muster up` and `muster down`, from a laptop and on a node.

mod api;
mod commands;
mod daily;
mod data;
mod first_node;
mod home;
mod includes;
mod keys;
mod peers;
mod prefetch;
mod recipes;
mod select;
mod text;
mod unknowns;
mod words;

use muster_lab::require;
use muster_tests::{binary, busybox, daemon::Engine, engine, laptop::Laptop};
use serde_json::json;

use crate::host_paths::separate_in;

/// Ends a rollout as soon as its tasks run.
const QUICK: &str = "x-app: &app {image: 'app:1', restart: always,
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}}";

fn laptop(engine: &Engine) -> Laptop {
    with_images_and_token(Laptop::new(binary(), engine, 1))
}

fn with_images_and_token(laptop: Laptop) -> Laptop {
    laptop.load_busybox(&["app:1"]);
    let image =
        busybox::ImageFiles::default().into_image("store:1", &json!({"Volumes": {"/store": {}}}));
    std::fs::write(
        laptop.home().join("store.tar"),
        image.archive("store:1").expect("an archive"),
    )
    .expect("a file");
    laptop.ok("mkdir shop; for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load store.tar; done");
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.ok("admin stack allow shop --port 8080");
    laptop
}

/// Runs a script in the project's directory, in which `up` deploys with the token of a deployer.
fn in_project(laptop: &Laptop, script: &str) -> String {
    laptop.ok(&format!(
        r#"cd shop; up() {{ muster --context ci up "$@" 2>&1; }}
        has() {{ [ "$(admin exec shop_$1 sh -c "$2" | xargs)" = "$3" ] || {{ echo "not $3: $1: $2"; admin exec shop_$1 sh -c "$2"; false; }}; }}
        hosts_of() {{ for node in $(admin node ls -q); do admin node ps -q -f desired-state=running -f name=shop_$1 $node | sed -n 1p; done | wc -l; }}
        drain_node_of() {{ admin node update --availability drain --wait $(admin volume inspect -f '{{{{.NodeID}}}}' $1); }}
        {script}"#
    ))
}

const FILES: &str = r#"
services:
  web:
    <<: *app
    ports: ["8080:80"]
    volumes: ["./site.conf:/etc/site.conf:ro", "./scripts:/scripts:ro"]
    deploy: {replicas: 3, update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
  db:
    <<: *app
    image: store:1
    container_name: my_db
    volumes: ["./data:/data", "./conf:/conf", "./app.ini:/app.ini"]
  seed: {image: "app:1", command: "wget -qO- http://my_db/", depends_on: [db]}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn files_travel_from_a_laptop_and_data_outlives_changes_moves_and_down() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{FILES}"));
    let said = in_project(
        &laptop,
        "mkdir scripts conf; echo 1 | tee site.conf app.ini conf/{mine,theirs,old} >/dev/null
        printf '#!/bin/sh\necho ran' >scripts/run; chmod 750 scripts/run; head -c 1500000 /dev/urandom >scripts/large
        up --dry-run >/dev/null; [ -z \"$(admin service ls -q)\" ]; up",
    );
    for line in [
        "read-only files travel with the stack: ./scripts",
        "./data is kept in the new volume shop_project.data",
        "keep /store in a volume",
        ":8080 (port 80/tcp), and at that port of every other node",
    ] {
        assert!(said.contains(line), "{line}: {said}");
    }
    in_project(
        &laptop,
        r#"[ ! -e data ]; [ $(hosts_of web) = 3 ]
        has web '/scripts/run; stat -c %a /scripts/run; cat /etc/site.conf; md5sum </scripts/large' "ran 750 1 $(md5sum <scripts/large | xargs)"
        admin exec shop_db sh -c 'echo task | tee /data/a /store/a /conf/mine /app.ini'
        tasks=$(admin stack ps -q shop); touch site.conf; up | grep 'revision 1 is unchanged'; [ "$(admin stack ps -q shop)" = "$tasks" ]

        sed -i s/1/2/ site.conf conf/*; rm conf/old; echo 2 >conf/new
        up | grep 'warning: service shop_db: volume shop_project.conf keeps "mine"'
        up | grep 'no longer has "old"'; admin volume ls --former | grep shop_project.conf
        has web 'cat /etc/site.conf' 2
        has db 'cat /data/a /store/a /app.ini /conf/*' 'task task task task 2 2'
        admin stack rollback shop; has web 'cat /etc/site.conf' 1

        drain_node_of shop_project.data
        up; has db 'cat /data/a /store/a /app.ini /conf/*' 'task task task task 2 2'
        admin exec shop_db sh -c 'echo moved >/app.ini'
        muster --context ci down; [ -z "$(admin service ls -q; admin secret ls -q)" ]; muster --context ci down
        rm -r conf; up; has db 'cat /data/a /store/a /app.ini /conf/*' 'task task moved task 2 2'

        echo 3 >app.ini; up | grep 'keeps its file'; admin cp app.ini shop_db:/app.ini; admin service restart shop_db
        echo 4 >app.ini; up; has db 'cat /app.ini' 4"#,
    );
    laptop.fails(
        "cd shop; truncate -s 1T scripts/large; muster --context ci up",
        "does not fit into the 16MiB",
    );
    laptop.fails(
        "admin stack deploy -c shop/compose.yml shop",
        "stack shop comes from `muster up`",
    );
}

const RUNS_ONCE: &str = "services:
  once: {image: 'app:1', command: 'test -e /data/ok', volumes: ['data:/data'], ports: ['8080:80']}
  debug: {image: 'app:1', restart: always, volumes: ['data:/data'], profiles: [debug]}
volumes: {data: }";

#[muster_lab::test(full(embedded), lease = 15)]
fn each_up_retries_a_failed_service_and_leaves_other_profiles_alone() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", RUNS_ONCE);
    for _attempt in 0..3 {
        laptop.fails("cd shop; admin up --profile debug", "exit code 1");
    }
    let said = in_project(&laptop, "admin exec shop_debug touch /data/ok; up; up");
    assert!(
        said.contains("service shop_once has a port or a route, but no task runs"),
        "{said}"
    );
    in_project(&laptop, "up --prune; has debug 'ls /data' ok");
}

/// `early` has started long before it fails, and `late` becomes healthy only after that.
const LATE_FAILURE: &str = "services:
  early:
    image: app:1
    command: sh -c 'httpd; until [ -e /data/late ]; do usleep 9999; done; exit 3'
    volumes: ['data:/data']
  late:
    image: app:1
    depends_on: [early]
    volumes: ['data:/data']
    healthcheck: {test: 'touch /data/late; ! nc -w 1 early 80 </dev/null', interval: 1s, start_period: 60s}
  last: {image: 'app:1', depends_on: {late: {condition: service_healthy}}}
volumes: {data: }";

#[muster_lab::test(full(embedded), lease = 15)]
fn a_service_that_fails_after_its_start_fails_the_deployment() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", LATE_FAILURE);
    let said = laptop.fails("cd shop; admin up", "service shop_early does not stay up");
    assert!(said.contains("exit code 3"), "{said}");
}

#[muster_lab::test(gate)]
fn a_service_that_has_exited_is_not_reported_as_running() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write(
        "compose.yml",
        "services: {once: {image: 'app:1', environment: {MUSTER_SIM_EXIT: 0@100}}}",
    );
    let said = laptop.ok("admin up -p shop 2>&1");
    let line = "service shop_once converged: 0 tasks running, 1 complete";
    assert!(said.contains(line), "{said}");
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_token_gets_no_hint_at_another_stack_and_no_success_for_it() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    let file = "services: {db: {<<: *app, volumes: ['db:/db', './data:/data']}}\nvolumes: {db: }";
    laptop.write("shop/compose.yml", &format!("{QUICK}\n{file}"));
    laptop.add_token("both", "--role deployer --stack shop --stack payroll");
    let said = in_project(
        &laptop,
        "both() { muster --context both \"$@\" 2>&1; }
        both up -p payroll; admin exec payroll_db touch /db/a /data/a; both down -p payroll; both up --dry-run",
    );
    assert!(
        said.contains("`-p payroll`") && said.contains("`name: payroll_db`"),
        "{said}"
    );
    let said = in_project(&laptop, "up --dry-run; up");
    assert!(!said.contains("payroll"), "{said}");
    laptop.fails(
        "cd shop; admin up -p payroll; muster --context ci down -p payroll",
        "applies only to",
    );
    laptop.ok("admin service update -d --publish-add 8099:80 payroll_db; admin stack allow shop --port 8099");
    let ports = file.replace("volumes: [", "ports: ['8099:80'], volumes: [");
    laptop.write("shop/compose.yml", &format!("{QUICK}\n{ports}"));
    let update = "service update --publish-add 8099:80 shop_db";
    for command in [
        "up --dry-run",
        "up",
        update,
        &update.replace("update", "update --dry-run"),
    ] {
        laptop.fails(
            &format!("cd shop; muster --context ci {command}"),
            "by service (hidden) already",
        );
    }
    laptop.fails(&format!("admin {update}"), "by service payroll_db already");
    // The denial comes before the check that would name the volume's node.
    laptop.fails(
        "muster --context ci service update --mount-add source=payroll_db,target=/x \
         --constraint-add node.hostname==none shop_db",
        "--volume payroll_db",
    );
}

const EXTERNAL: &str = "
services: {db: {<<: *app, volumes: ['old:/data'], secrets: [smtp]}}
secrets: {smtp: {file: smtp.txt}}
volumes: {old: {external: true}}";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn an_external_volume_must_exist_and_a_secret_may_be_empty() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{EXTERNAL}"));
    laptop.write("shop/smtp.txt", "");
    laptop.fails("cd shop; admin up", "`muster volume create old`");
    in_project(
        &laptop,
        "if [ $DOCKER2 ]; then docker -H $DOCKER2 volume create old; else admin volume create old; fi
        admin stack allow shop --volume old; up; has db 'wc -c </run/secrets/smtp' 0
        up | grep 'revision 1 is unchanged'",
    );
}

const SIDECAR: &str = r#"
services:
  vpn:
    <<: *app
    command: sleep 1000
    init: true
    environment: [VERSION]
    ports: ["8080:80"]
    healthcheck: {test: "wget -qO- http://127.0.0.1/", interval: 1s, start_period: 60s}
  app: {<<: *app, network_mode: "service:vpn", volumes: ["data:/data"]}
  web: {<<: *app, depends_on: {vpn: {condition: service_healthy}}}
volumes: {data: }
"#;

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn a_sidecar_stays_in_the_network_of_its_owner() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{SIDECAR}"));
    let is_shared = "curl -fsm 2 http://$HOST0:8080/; admin exec shop_web wget -qO- http://vpn/
        admin exec shop_app wget -qO- http://web/
        [ $(for one in vpn app; do admin exec shop_$one readlink /proc/self/ns/net; done | uniq -d | wc -l) = 1 ]
        [ $(admin exec shop_app cat /data/a) = kept ]";
    in_project(
        &laptop,
        "VERSION=1 up; admin exec shop_app sh -c 'echo kept >/data/a'",
    );
    laptop.until(is_shared);
    let task = "admin service ps -q --filter desired-state=running shop_app";
    let before = laptop.ok(task);
    let said = in_project(&laptop, "VERSION=2 up");
    assert!(said.contains("affect service shop_app"), "{said}");
    assert_ne!(laptop.ok(task), before);
    laptop.until(is_shared);
    for change in [
        "admin exec shop_vpn killall sleep || true",
        "drain_node_of shop_data",
    ] {
        let before = laptop.ok(task);
        in_project(&laptop, change);
        laptop.until(&format!("[ \"$({task})\" != '{before}' ]; {is_shared}"));
    }
    // The host's network needs a grant, also through a service that has it.
    laptop.ok("admin service create --name metrics --network host app:1 sleep 1000");
    laptop.write(
        "shop/wrong.yml",
        "services: {a: {image: 'app:1', network_mode: 'service:b'},
            b: {image: 'app:1', network_mode: host}}",
    );
    laptop.fails(
        "cd shop; muster --context ci up -f wrong.yml",
        "host-network",
    );
}

/// The sidecar ignores its stop signal, and cannot start beside version 2 of its owner.
const CHOOSY_SIDECAR: &str = r#"
services:
  vpn: {<<: *app, init: true, command: "httpd -f -p 800$VERSION"}
  app:
    <<: *app
    network_mode: service:vpn
    stop_grace_period: 5s
    command: sh -c 'until netstat -ltn | grep :800; do usleep 9999; done; exec httpd -f -p 8002'
"#;

#[muster_lab::test(full(embedded), lease = 15)]
fn a_change_that_breaks_an_unchanged_sidecar_is_rolled_back() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{CHOOSY_SIDECAR}"));
    in_project(&laptop, "VERSION=1 up");
    laptop.fails("cd shop; VERSION=2 admin up", "Address already in use");
    laptop.until("[ $(admin exec shop_app netstat -ltn | grep -c ':800[12]') = 2 ]");
}

const WITH_PATH: &str = "services: {web: {image: 'app:1', volumes: ['$SOURCE:/site.conf:ro'],
    deploy: {replicas: 3, update_config: {monitor: 1ms}}}}";

#[muster_lab::test(full(embedded), lease = 15)]
fn tasks_go_only_to_nodes_that_have_their_path() {
    require!(busybox::present());
    let mut laptop = laptop(&engine::real());
    let own = separate_in(&mut laptop.cluster, laptop.hosts.dir(), 1);
    laptop.cluster.wait_ready(0);
    std::fs::write(own.join("site.conf"), "here").expect("a file");
    laptop.write("shop/compose.yml", WITH_PATH);
    let source = laptop.hosts.dir().join("project/site.conf");
    in_project(
        &laptop,
        &format!(
            "SOURCE={} admin stack deploy -c compose.yml shop
            [ $(hosts_of web) = 1 ]; has web 'cat /site.conf' here; admin status",
            source.display()
        ),
    );
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_path_that_no_node_has_fails_the_change_until_it_exists() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("compose.yml", WITH_PATH);
    laptop.fails(
        "SOURCE=$PWD/nowhere admin stack deploy -c compose.yml shop",
        "/nowhere to mount",
    );
    laptop.write("nowhere", "here");
    laptop.until("SOURCE=$PWD/nowhere admin stack deploy -c compose.yml shop");
    laptop.ok("admin service create --name agent --mode global --update-monitor 1ms app:1");
    laptop.fails(
        "admin service update --mount-add type=bind,src=/run/typo,dst=/x,ro agent",
        "/run/typo",
    );
    laptop.until("admin service ls --filter name=agent | grep 3/3");
}

/// The targets have no ending, so nothing but the host shows that their sources are files.
const WRITABLE_FILES: &str = "
services:
  admin: {<<: *app, volumes: ['./conf:/conf']}
  web: {<<: *app, volumes: ['./conf/rules:/rules', '$HOME/app.conf:/settings']}
";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_writable_file_of_the_host_is_mounted() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{WRITABLE_FILES}"));
    let on_server = |script: &str| {
        let script = format!("cd shop; {script}");
        let output = laptop.shell(0, &script).output().expect("bash runs");
        assert!(output.status.success(), "{script}: {output:?}");
    };
    laptop.ok("mkdir shop/conf; echo host | tee app.conf shop/conf/rules");
    on_server("admin up");
    in_project(
        &laptop,
        "admin exec shop_web sh -c 'echo task | tee -a /rules /settings'
        has admin 'cat /conf/rules' 'host task'",
    );
    let on_host = "cat app.conf shop/conf/rules | xargs";
    assert_eq!(laptop.ok(on_host), "host task host task");

    on_server("admin down; admin stack deploy -c compose.yml shop");
    in_project(
        &laptop,
        "has web 'cat /settings /rules' 'host task host task'",
    );
}

const TAKEN_OVER: &str = r#"
services:
  db:
    <<: *app
    image: store:1
    ports: ["8080:80"]
    volumes: ["named:/named", "./data:/data", "./site.conf:/site.conf:ro", /unnamed]
volumes: {named: }
"#;

#[muster_lab::test(full(docker), lease = 15)]
fn a_running_project_of_compose_is_taken_over_in_place() {
    require!(busybox::present().and_then(|()| require::command(&["docker-compose", "version"])));
    let laptop = laptop(&Engine::Docker);
    laptop.ok("admin cluster update --backups optional");
    laptop.write("shop/compose.yml", &format!("{QUICK}{TAKEN_OVER}"));
    let all = "/named/a /data/a /unnamed/a /store/a";
    // The project has another directory on the server than on the laptop.
    let on_server = |script: &str| {
        let script = format!(
            "export DOCKER_HOST=$DOCKER1; mkdir -p /run/media/shop; cd /run/media/shop; {script}"
        );
        let output = laptop.shell(1, &script).output().expect("bash runs");
        assert!(output.status.success(), "{script}: {output:?}");
    };
    laptop.ok("echo 1 >shop/site.conf");
    on_server(&format!(
        "cp ~/shop/* .; docker-compose up -d; docker-compose exec -T db sh -c 'echo kept | tee {all}'"
    ));
    let said = laptop.fails(
        "cd shop; admin up",
        "stop it there with `docker compose -p shop down`",
    );
    assert!(said.replace('_', "-").contains("shop-db-1"), "{said}");
    on_server("docker-compose down");
    let is_kept =
        format!("has db 'cat {all}' 'kept kept kept kept'; curl -fsm 5 http://$HOST2:8080/");
    in_project(
        &laptop,
        &format!("admin up 2>&1 | grep './data stays in /run/media/shop/data'; {is_kept}"),
    );
    in_project(
        &laptop,
        &format!("echo 2 >site.conf; admin up; has db 'cat /site.conf' 2; {is_kept}; admin status"),
    );
    in_project(
        &laptop,
        &format!("admin down; admin up; {is_kept}; admin up 2>&1 | grep 'revision 1 is unchanged'"),
    );
}
