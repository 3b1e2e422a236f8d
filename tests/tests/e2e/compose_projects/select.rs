//! `muster up SERVICE…`, its flags, and `muster run`.

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    daemon::Engine,
    engine,
    laptop::Laptop,
};
use serde_json::json;

use super::{QUICK, in_project, laptop};

/// `ids` prints the tasks of a service that are meant to run.
const IDS: &str = "ids() { admin service ps -q -f desired-state=running shop_$1 | sort | xargs; }";

const PARTS: &str = "
services:
  db: {<<: *app, secrets: [key], healthcheck: {test: [CMD, 'true'], interval: 1s}}
  web: {<<: *app, secrets: [key], depends_on: [db], environment: {VERSION: '${VERSION:-1}'}}
  api: {<<: *app, depends_on: {db: {condition: service_healthy}}}
  tool: {<<: *app, profiles: [tools]}
  broken: {build: missing, env_file: missing.env, stop_grace_period: soon, profiles: [tools]}
secrets: {key: {file: key}}";

#[muster_lab::test(gate)]
fn up_deploys_the_named_services_and_leaves_the_others_as_they_are() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.ok("mkdir shop; echo 1 >shop/key");
    laptop.write("shop/compose.yml", &format!("{QUICK}{PARTS}"));
    laptop.ok(&format!(
        r#"cd shop; {IDS}; names() {{ admin service ls --format '{{{{.Name}}}}' | sort | xargs; }}
        admin up web; [ "$(names)" = 'shop_db shop_web' ]
        admin up shop_tool; admin up --remove-orphans
        [ "$(names)" = 'shop_api shop_db shop_tool shop_web' ]
        admin up --no-deps web 2>&1 | grep 'is unchanged'

        db=$(ids db); web=$(ids web); echo 2 >key
        admin up --no-deps --remove-orphans web
        [ "$(names)" = 'shop_api shop_db shop_tool shop_web' ]
        [ "$(ids db)" = "$db" ]; [ "$(ids web)" != "$web" ]
        admin up; [ "$(ids db)" != "$db" ]"#
    ));
    laptop.fails("cd shop; admin up wbe", "did you mean web?");
    laptop.fails("cd shop; admin up broken", "missing.env");
    laptop.fails("cd shop; admin up --scale api=2 web", "--scale names");
    laptop.fails("cd shop; admin up -t 5", "stop_grace_period");
}

#[muster_lab::test(gate)]
fn up_recreates_on_request_and_leaves_a_stopped_dependency_stopped() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.ok("mkdir shop; echo 1 >shop/key");
    laptop.write("shop/compose.yml", &format!("{QUICK}{PARTS}"));
    laptop.ok(&format!(
        r#"cd shop; {IDS}
        admin up --no-start; [ -z "$(ids db)$(ids web)" ]
        admin up web; db=$(ids db); web=$(ids web); [ -n "$db" ]; [ -z "$(ids api)" ]
        admin up --force-recreate web; [ "$(ids db)" = "$db" ]; [ "$(ids web)" != "$web" ]
        web=$(ids web); admin up; [ "$(ids web)" = "$web" ]
        admin up --always-recreate-deps web; [ "$(ids db)" != "$db" ]
        VERSION=2 admin up --no-recreate --scale web=2
        [ $(ids web | wc -w) = 2 ]; ids web | grep $web

        admin stop db; admin up web 2>&1 | grep 'shop_db stays stopped'; [ -z "$(ids db)" ]"#
    ));
    laptop.fails("cd shop; admin up api", "muster start db");
    laptop.ok(&format!(
        r#"cd shop; {IDS}; admin up db; [ -n "$(ids db)" ]"#
    ));
}

const RUNS: &str = "
services:
  db: {<<: *app}
  web:
    <<: *app
    command: [sh, -c, 'touch /data/started; exec serve']
    depends_on: [db]
    environment: {VERSION: '${VERSION:-1}'}
    secrets: [key]
    volumes: ['data:/data']
  tool: {image: 'tool:1', profiles: [tools]}
secrets: {key: {file: key}}
volumes: {data: }";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn run_works_before_the_first_up_and_never_uses_an_outdated_definition() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    let config = json!({"Entrypoint": ["echo", "tool"], "Cmd": ["default"]});
    let image = ImageFiles::default().into_image("tool:1", &config);
    let archive = image.archive("tool:1").expect("an archive");
    std::fs::write(laptop.home().join("tool.tar"), archive).expect("a file");
    laptop.ok(
        "for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load tool.tar; done",
    );
    laptop.write("shop/compose.yml", &format!("{QUICK}{RUNS}"));
    in_project(
        &laptop,
        r#"echo secret >key; run() { muster --context ci run "$@"; }
        said=$(echo input | run --rm web sh -c 'cat - /run/secrets/key >/data/first; wget -qO /dev/null db; ls /data')
        [ "$said" = first ]
        run tool 2>&1 | grep -x 'service shop_tool is deployed, but not started'
        code=0; run -e CODE=7 web sh -c 'exit $CODE' || code=$?; [ $code = 7 ]
        [ "$(run tool)" = 'tool default' ]; [ "$(run tool -d --rm)" = 'tool -d --rm' ]
        [ "$(run --entrypoint 'echo other' tool word)" = 'other word' ]

        up --remove-orphans; has web 'cat /data/first' 'input secret'
        tasks=$(admin service ps -q shop_web)
        [ "$(run web sh -c 'echo $VERSION')" = 1 ]
        echo newer >key
        [ "$(VERSION=2 run web sh -c 'echo $VERSION | cat - /run/secrets/key | xargs | tee /data/a')" = '2 newer' ]
        has web 'cat /data/a /run/secrets/key' '2 newer secret'
        [ "$(cd /; run -p shop web sh -c 'echo $VERSION')" = 1 ]
        [ "$(admin service ps -q shop_web)" = "$tasks" ]
        up; has web 'cat /run/secrets/key' newer

        admin stop web; [ "$(VERSION=2 run web sh -c 'echo $VERSION')" = 2 ]
        [ -z "$(admin service ps -q -f desired-state=running shop_web)" ]"#,
    );
    laptop.fails("cd shop; admin run -p 8080:80 web", "publishes no ports");
    laptop.fails("cd shop; admin run -p 80-90 web", "publishes no ports");
    laptop.fails("cd shop; admin run -v a:/b web", "settings of its service");
}
