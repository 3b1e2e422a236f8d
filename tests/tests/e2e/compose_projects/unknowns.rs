//! `muster up` where the leader does not see everything: silent nodes, and images of one worker.

use std::process::Command;

use muster_lab::require;
use muster_tests::{busybox, daemon::Engine, engine};
use serde_json::json;

use super::{QUICK, in_project, laptop};

const DATABASE: &str = "
services:
  db: {<<: *app, environment: [VERSION], volumes: ['named:/named', './data:/data']}
volumes: {named: }
";

/// Returns the flag that a refusal names as its way out.
fn advised_flag(said: &str) -> &str {
    let mut quoted = said.split('`');
    quoted
        .find(|part| part.starts_with("--assume-empty"))
        .expect("the flag")
}

#[muster_lab::test(full(docker), lease = 15)]
fn nothing_starts_empty_while_the_node_of_compose_cannot_report() {
    require!(busybox::present().and_then(|()| require::command(&["docker-compose", "version"])));
    let mut laptop = laptop(&Engine::Docker);
    laptop.write("shop/compose.yml", &format!("{QUICK}{DATABASE}"));
    laptop.cluster[1].stop();
    let script = "export DOCKER_HOST=$DOCKER1; mkdir -p /run/media/shop; cd /run/media/shop; cp ~/shop/* .
        docker-compose up -d; docker-compose exec -T db sh -c 'echo kept | tee /named/a /data/a'; docker-compose down";
    let output = laptop.shell(1, script).output().expect("bash runs");
    assert!(output.status.success(), "{output:?}");
    let up = "cd shop; muster --context ci up";
    laptop.fails(up, "where the daemon does not respond");
    laptop.cluster[1].restart();
    laptop.cluster.wait_ready(0);
    laptop.fails(up, "its path for ./data is unknown");
    assert_eq!(laptop.ok("admin service ls -q"), "");
    in_project(
        &laptop,
        "cd /run/media/shop; admin up; has db 'cat /named/a /data/a' 'kept kept'",
    );
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_dead_node_delays_no_change_and_is_named_by_down() {
    require!(busybox::present());
    let mut laptop = laptop(&engine::real());
    let web = "services: {web: {<<: *app, environment: [VERSION], scale: 3}}";
    laptop.write("shop/compose.yml", &format!("{QUICK}\n{web}"));
    in_project(&laptop, "up");
    laptop.cluster[2].kill();
    laptop.until("admin node ls | grep Down");
    in_project(&laptop, "VERSION=2 up");
    laptop.fails("cd shop; admin down", "is down and its tasks may still run");
    let said = laptop.fails("cd shop; admin up", "nothing was changed");
    in_project(&laptop, &format!("up {}", advised_flag(&said)));
}

#[muster_lab::test(full(embedded), lease = 15)]
fn the_volumes_of_a_stopped_docker_engine_are_found() {
    require!(busybox::present());
    // Only this sandbox has the mount.
    let script =
        "mount -t tmpfs tmpfs /var/lib; cd /var/lib; mkdir -p docker/volumes/shop_named/_data
        echo kept >docker/volumes/shop_named/_data/a";
    assert!(
        Command::new("sh")
            .args(["-ec", script])
            .status()
            .expect("sh runs")
            .success()
    );
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{DATABASE}"));
    let said = laptop.fails("cd shop; admin up", "Docker's volume shop_named");
    let copy = said
        .split('`')
        .find(|part| part.starts_with("tar "))
        .expect("a command");
    in_project(
        &laptop,
        &format!(
            "export MUSTER_HOST=$SOCKET0; {copy}; mkdir data; admin up; has db 'cat /named/a' kept"
        ),
    );
}

const AWAITED: &str = r#"
services:
  db:
    <<: *app
    image: $IMAGE
    environment: [VERSION]
    deploy: {placement: {constraints: ["node.id==$NODE"]}, update_config: {monitor: 1ms}}
  web: {<<: *app, depends_on: {db: {condition: service_healthy}}}
"#;

#[muster_lab::test(full(embedded, docker), lease = 15)]
fn the_volumes_and_the_health_check_of_an_image_are_known_before_it_starts() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    let config = json!({"Volumes": {"/store": {}}, "Healthcheck": {"Test": ["CMD", "true"]}});
    let image = busybox::ImageFiles::default().into_image("db:1", &config);
    std::fs::write(
        laptop.home().join("db.tar"),
        image.archive("db:1").expect("an archive"),
    )
    .expect("a file");
    laptop.write("shop/compose.yml", &format!("{QUICK}{AWAITED}"));
    laptop.write(
        "shop/.env",
        &format!("IMAGE=db:1\nNODE={}", laptop.cluster[2].node_id()),
    );
    laptop.fails(
        "cd shop; IMAGE=app:1 admin up",
        "neither the file nor image app:1 has a health check",
    );
    laptop.fails("cd shop; admin up", "image db:1 cannot be read");
    in_project(
        &laptop,
        "IMAGE=app:1 admin stack deploy --dry-run -c compose.yml shop 2>&1 | grep 'warning: .*service_healthy'
        up --dry-run; muster -H $SOCKET2 image load ../db.tar
        up; admin exec shop_db sh -c 'echo kept >/store/a'; VERSION=2 up; has db 'cat /store/a' kept",
    );
}
