//! What projects leave to Compose without writing it down: restarts until a peer is up, and migrations at each release.

use muster_lab::require;
use muster_tests::{busybox, engine};

use super::{QUICK, in_project, laptop};

/// `app` exits until the database listens, and `edge` until `late` exists.
const RESTARTING: &str = r#"
services:
  db: {<<: *app, command: sh -c "sleep 12; exec serve"}
  app: {image: "app:1", restart: always, depends_on: [db], command: sh -c "wget -qO- db && exec serve"}
  proxy: {<<: *app, depends_on: [app]}
  store:
    <<: *app
    command: sh -c "sleep 12; exec serve"
    healthcheck: {test: "wget -qO- localhost", interval: 1s, start_period: 60s}
  late: {<<: *app, depends_on: {store: {condition: service_healthy}}}
  edge: {image: "app:1", restart: always, command: sh -c "wget -qO- late && exec serve"}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn new_services_restart_until_their_peers_are_up() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{RESTARTING}"));
    in_project(
        &laptop,
        "up; has proxy 'wget -qO/dev/null app && wget -qO/dev/null edge && echo both' both",
    );
}

const MIGRATED: &str = r#"
services:
  migrate: {image: "app:1", command: sh -c "echo run >>/db/runs; test ! -e /db/broken", volumes: ["db:/db"]}
  app:
    <<: *app
    environment: {VERSION: "${VERSION}"}
    volumes: ["db:/db"]
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {db: }
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_migration_runs_before_each_release_of_the_service_that_waits_for_it() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{MIGRATED}"));
    in_project(
        &laptop,
        "VERSION=1 up; VERSION=1 up; has app 'cat /db/runs' run
        VERSION=2 up; has app 'cat /db/runs; echo $VERSION' 'run run 2'
        admin stack rollback shop; has app 'cat /db/runs; echo $VERSION' 'run run 1'
        admin exec shop_app touch /db/broken",
    );
    laptop.fails("cd shop; VERSION=3 admin up", "job shop_migrate has failed");
    in_project(
        &laptop,
        "has app 'rm /db/broken; echo $VERSION' 1
        VERSION=3 up; has app 'cat /db/runs; echo $VERSION' 'run run run run 3'",
    );
}
