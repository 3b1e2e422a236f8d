//! The daily commands in a project's directory: `ps`, `logs`, `exec`, `restart`, `stop`, `start` and `down`.

use muster_lab::require;
use muster_tests::{busybox, engine};

use super::{QUICK, laptop};

const PROJECT: &str = r#"
services:
  web:
    <<: *app
    command: [sh, -c, "echo started >&2; exec sleep 600"]
    stop_grace_period: 1s
    depends_on: [db]
    env_file: web.env
    scale: 2
  db:
    <<: *app
    image: store:1
    environment: {PASSWORD: "${PASSWORD:?}"}
    volumes: ["data:/data", "old:/old", "./uploads:/uploads"]
  agent:
    <<: *app
    deploy: {mode: global, update_config: {monitor: 1ms}}
volumes:
  data:
  old: {external: true}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_project_is_operated_by_short_names_without_its_secrets() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{PROJECT}"));
    let in_project = |script: &str| {
        laptop.ok(&format!(
            r#"cd shop; m() {{ muster --context ci "$@"; }}
            is() {{ [ "$(echo $1)" = "$2" ] || {{ echo "not $2: $1"; false; }}; }}
            {script}"#
        ))
    };
    in_project(
        r#"admin volume create old; admin stack allow shop --volume old
        touch web.env; PASSWORD=1 m up; rm web.env
        is "$(m ps --services)" 'agent db web'
        is "$(cd /; m -p shop ps --format '{{.Name}}' web)" 'shop_web.1 shop_web.2'
        echo kept | admin exec db tee /data/a /store/a /uploads/a
        is "$(echo unread | admin exec shop_db cat)" ''
        admin cp db:/data/a copy; is "$(cat copy)" kept

        before=$(m ps -q web); m restart web; [ "$(m ps -q web)" != "$before" ]
        is "$(m logs --tail 3 --no-log-prefix web)" 'started started'
        is "$(m logs --all --no-log-prefix web)" 'started started started started'"#,
    );
    let stopped = in_project("admin stop");
    let position = |name: &str| {
        stopped
            .find(&format!("stopped service shop_{name}"))
            .expect(&stopped)
    };
    assert!(position("web") < position("db"), "{stopped}");
    in_project(
        r#"is "$(m ps -q)" ''; is "$(m ps --services --status exited)" 'agent db web'
        is "$(m logs --no-log-prefix web)" 'started started'
        admin start web; is "$(m ps --format '{{.Service}}')" 'db web web'
        is "$(admin exec db cat /data/a /store/a)" 'kept kept'
        admin start; is "$(m ps -q agent | wc -l)" 3

        admin down -t 0 agent | grep -x 'removed service shop_agent'; is "$(m ps --services)" 'db web'
        admin down --volumes
        is "$(admin volume ls --format '{{.Name}}' | sort)" 'old shop_project.uploads'
        admin volume recover shop_data"#,
    );
}

const SLOW_TO_EXIT: &str = r#"
services:
  web:
    <<: *app
    command: [sh, -c, "trap 'sleep 3; echo done >>/data/exits; exit' TERM; while :; do sleep 0.1; done"]
    stop_grace_period: 1s
    volumes: ["data:/data", "shop_old:/old"]
volumes:
  data:
  shop_old: {external: true}
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_timeout_replaces_the_grace_period_once_and_an_external_volume_outlives_down() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{SLOW_TO_EXIT}"));
    laptop.ok(r#"cd shop; admin volume create shop_old; admin up
        admin stop -t 60; admin start; admin restart -t 60; admin stop; admin start
        [ "$(admin exec web cat /data/exits | xargs)" = 'done done' ]
        cd /; admin down -p shop -t 0 --volumes
        [ "$(admin volume ls --format '{{.Name}}')" = shop_old ]"#);
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_crashing_service_shows_its_last_output() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    let command = "test ! -e /data/broken || { echo cannot start; exit 1; }; \
                   until [ -e /data/broken ]; do sleep 1; done";
    let service = format!("{{<<: *app, volumes: ['data:/data'], command: [sh, -c, '{command}']}}");
    let file = format!("{QUICK}\nservices: {{web: {service}}}\nvolumes: {{data: }}");
    laptop.write("shop/compose.yml", &file);
    laptop.ok("cd shop; admin up; admin exec -d web touch /data/broken");
    laptop.until("cd shop; [ $(admin logs --all web | grep -c 'cannot start') -ge 3 ]");
    laptop.until("cd shop; [ $(admin logs web | grep -c 'cannot start') = 1 ]");
    laptop.until("cd shop; admin ps web | grep Restarting");
}
