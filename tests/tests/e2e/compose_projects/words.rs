//! What `muster up` says: the obstacles of a takeover, and the plan.

use muster_lab::require;
use muster_tests::{binary, busybox, daemon::Engine, laptop::Laptop};
use serde_json::{Value, json};

use super::{QUICK, laptop};

const WRITER: &str = "services:
  app:
    image: app:$TAG
    environment: {PASSWORD: $TAG-geheim}
    volumes: ['media:/media']
    deploy: {update_config: {monitor: 1ms}}
  web: {image: 'app:1', external_links: [other], deploy: {replicas: $TAG}}
volumes: {media: }";

#[muster_lab::test(gate)]
fn the_plan_has_the_words_of_the_file_and_repeats_no_advice() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write("compose.yml", WRITER);
    let first = laptop.ok("TAG=1 admin up -p shop 2>&1");
    assert!(first.contains("note: volume shop_media"), "{first}");
    assert!(first.contains("this has no effect"), "{first}");
    let second = laptop.ok("TAG=1 admin up -p shop 2>&1");
    assert!(!second.contains("note:"), "{second}");
    assert!(!second.contains("this has no effect"), "{second}");

    let plan = laptop.ok("TAG=2 admin up -p shop --dry-run");
    for line in [
        "image: app:1 -> app:2",
        "environment.PASSWORD: changed",
        "replicas: 1 -> 2",
        "clients: interrupted; it stops first, because it writes to shop_media",
    ] {
        assert!(plan.contains(line), "{line}: {plan}");
    }
    assert!(!plan.contains("note: volume shop_media"), "{plan}");

    let printed = laptop.ok("TAG=2 admin up -p shop --dry-run --format json");
    assert!(!printed.contains("geheim"), "{printed}");
    let plan: Value = serde_json::from_str(&printed).expect("JSON");
    assert_eq!(plan["Obstacles"], json!([]));
    let changes = plan["Changes"].as_array().expect("a list");
    let web = changes.iter().find(|change| change["Name"] == "shop_web");
    let replicas = json!([{"Key": "replicas", "Change": "changed", "Before": "1", "After": "2"}]);
    assert_eq!(web.expect("a change")["Settings"], replicas);
}

const MANY_OBSTACLES: &str = "services:
  web: {image: 'app:1', networks: [proxy], secrets: [key], ports: ['8080:80']}
networks: {proxy: {external: true}}
secrets: {key: {external: true}}";

#[muster_lab::test(gate)]
fn a_dry_run_lists_the_obstacles_of_all_stages() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write("compose.yml", MANY_OBSTACLES);
    laptop.ok("admin service create -d --name other --publish 8080:80 app:1");
    let printed = laptop.ok("admin up -p shop --dry-run --format json || true");
    let result: Value = serde_json::from_str(&printed).expect("JSON");
    let obstacles = result["Obstacles"].to_string();
    for obstacle in ["external network proxy", "external secret key", "port 8080"] {
        assert!(obstacles.contains(obstacle), "{obstacle}: {printed}");
    }
}

const EDGE: &str = "
services: {proxy: {<<: *app, networks: [proxy]}}
networks: {proxy: {external: true}}";

const BEHIND_PROXY: &str = "
services:
  web:
    <<: *app
    ports: ['8080:80']
    networks: [proxy]
    volumes: ['./users.json:/users.json']
networks: {proxy: {external: true}}";

#[muster_lab::test(full(docker), lease = 15)]
fn a_takeover_keeps_the_proxy_connected_and_the_files_of_the_host_current() {
    require!(busybox::present().and_then(|()| require::command(&["docker-compose", "version"])));
    let laptop = laptop(&Engine::Docker);
    laptop.ok("admin cluster update --backups optional; mkdir edge; echo host >shop/users.json");
    laptop.write("edge/compose.yml", &format!("{QUICK}{EDGE}"));
    laptop.write("shop/compose.yml", &format!("{QUICK}{BEHIND_PROXY}"));
    let on_server = |script: &str| {
        let script = format!("export DOCKER_HOST=$DOCKER0; cd shop; {script}");
        let output = laptop.shell(0, &script).output().expect("bash runs");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    on_server(
        "docker network create proxy; docker-compose up -d; cd ../edge; docker-compose up -d",
    );

    let said = on_server("! admin up 2>&1");
    assert!(said.contains("would be cut off"), "{said}");
    assert!(!said.contains("docker compose -p shop down"), "{said}");
    assert!(!said.contains("port 8080"), "{said}");
    let quoted = said.split('`').skip(1).step_by(2);
    for command in quoted.filter(|command| command.starts_with("muster network")) {
        on_server(&command.replacen("muster", "muster -H $SOCKET0", 1));
    }

    let said = on_server("! admin up 2>&1");
    assert!(said.contains("docker compose -p shop down"), "{said}");
    on_server("docker-compose down; admin up; admin exec shop_web sh -c 'echo task >>/users.json'");
    assert_eq!(laptop.ok("xargs <shop/users.json"), "host task");
    on_server(
        "cd ../edge; timeout 30 sh -c 'until docker-compose exec -T proxy timeout 3 wget -qO- http://web/
        do sleep 0.2; done'
        docker-compose down",
    );
}
