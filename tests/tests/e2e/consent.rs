//! Changes that lose data or protection: their rejection, and the three ways to consent.

use muster_lab::require;
use muster_tests::{binary, busybox, daemon::Engine, engine, laptop::Laptop};

pub(crate) const QUICK: &str = "update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}";

/// Returns a laptop whose context `ci` has the token of a deployer.
fn with_busybox() -> Laptop {
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_renamed_volume_needs_consent() {
    require!(busybox::present());
    let laptop = with_busybox();
    laptop.write(
        "compose.yml",
        &format!(
            "name: shop
services:
  db:
    image: app:1
    restart: always
    volumes: ['data:${{TARGET:-/v}}']
    deploy: {{{QUICK}, labels: {{muster.accept: '${{ALWAYS:-}}'}}}}
volumes: {{data: {{name: 'shop_${{NAME:-first}}'}}}}"
        ),
    );
    let write = "admin exec shop_db sh -c 'echo rows >/v/rows'";
    laptop.ok(&format!("muster --context ci up; {write}"));
    let tasks = laptop.ok("admin stack ps -q shop");
    for change in ["NAME=second", "TARGET=/typo"] {
        for flags in ["", "--dry-run", "--accept open-route"] {
            let command = format!("{change} muster --context ci up {flags}");
            laptop.fails(
                &command,
                "add --accept empty-volume, or give service shop_db",
            );
        }
    }
    laptop.fails(
        "admin service update --mount-add type=tmpfs,target=/v shop_db",
        "--accept empty-volume",
    );
    laptop.fails("ALWAYS=typo muster --context ci up", "has the unknown kind");
    let at_terminal = |name: &str, reply: &str| {
        format!("echo {reply} | NAME={name} script -qec 'muster --context ci up' /dev/null")
    };
    laptop.fails(&at_terminal("second", "n"), "not confirmed");
    assert_eq!(laptop.ok("admin stack ps -q shop"), tasks);

    let is_empty = format!("admin exec shop_db test ! -e /v/rows; {write}");
    let printed = laptop.ok(&at_terminal("second", "y"));
    assert!(
        printed.contains("Accept empty-volume for this change?"),
        "{printed}"
    );
    laptop.ok(&is_empty);
    laptop.ok("NAME=third muster --context ci up --accept empty-volume");
    laptop.ok(&is_empty);
    laptop.ok("NAME=fourth ALWAYS=empty-volume muster --context ci up");
    laptop.ok(&is_empty);

    // The earlier volume has its data, so a rollback loses nothing.
    laptop.ok("admin stack rollback shop; admin exec shop_db test -e /v/rows");
}

#[muster_lab::test(gate)]
fn a_deployment_lists_its_losses_together_on_any_manager() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 3);
    let file = |options: &str, uploads: &str| {
        format!(
            "services:
  web:
    image: app:1
    volumes: [{uploads}]
    deploy: {{replicas: 2, {QUICK}, labels: {{muster.shares_data: 'true'}}}}
    x-muster: {{routes: [{{host: admin.test, port: 80{options}}}]}}
volumes: {{uploads: }}"
        )
    };
    let deploy = "muster -H $SOCKET1 stack deploy -d -c compose.yml shop";
    laptop.write("compose.yml", &file(", allow: [10.0.0.0/8]", ""));
    laptop.ok(deploy);
    laptop.until("admin stack history shop | grep deployed");
    laptop.write("compose.yml", &file("", "'uploads:/uploads'"));
    let printed = laptop.fails(deploy, "admin.test is no longer protected by allow");
    assert!(
        printed.contains("volume shop_uploads would have other data on each node"),
        "{printed}"
    );
    let printed = laptop.fails(
        &format!("{deploy} --accept empty-volume"),
        "--accept open-route",
    );
    assert!(!printed.contains("--accept empty-volume"), "{printed}");

    laptop.ok("admin volume create shop_uploads");
    laptop.ok(&format!(
        "{deploy} --accept open-route 2>&1 | grep 'warning: admin.test is no longer protected'"
    ));
}

#[muster_lab::test(gate)]
fn a_deployment_is_rejected_for_what_its_machine_or_the_cluster_lacks() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.write(
        "compose.yml",
        &format!(
            "services:
  db: {{image: 'app:1', environment: {{URL: 'pg://app:$PASSWORD@db'}}, volumes: ['db:/v'], deploy: {{{QUICK}}}}}
volumes: {{db: {{external: true}}}}"
        ),
    );
    let deploy = "admin stack deploy -c compose.yml shop";
    for command in [deploy, "admin up -p shop --dry-run"] {
        laptop.fails(command, "no node has these external volumes: db");
    }
    laptop.ok(&format!(
        "admin volume create db; {deploy}; PASSWORD=first {deploy}"
    ));
    for command in [deploy.to_owned(), format!("PASSWORD= {deploy}")] {
        laptop.fails(&command, "service shop_db loses the value of URL");
    }
    laptop.ok("sed \"s/'db:.v'/'other:\\/v'/; s/{db: {external: true}}/{other: {}}/\" compose.yml >both.yml");
    let said = laptop.fails(
        "admin stack deploy -c both.yml shop",
        "--accept empty-volume",
    );
    assert!(said.contains("--accept empty-variable"), "{said}");
    laptop.ok("admin service inspect shop_db | grep app:first@db");
    laptop.ok(&format!("{deploy} --accept empty-variable"));
}

#[muster_lab::test(gate)]
fn an_empty_variable_empties_a_deployed_value_only_with_consent() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.write(
        "compose.yml",
        &format!(
            "services:
  web: {{image: 'app:1', restart: always, environment: [TOKEN], secrets: [key], deploy: {{{QUICK}}}}}
secrets: {{key: {{environment: KEY}}}}"
        ),
    );
    let up = "admin up -p shop";
    laptop.ok(&format!("KEY=first TOKEN=first {up}"));

    for blank in ["", "$'\\n'"] {
        let said = laptop.fails(
            &format!("KEY={blank} TOKEN=first {up}"),
            "secret shop_key loses its content",
        );
        assert!(said.contains("--accept empty-variable"), "{said}");
    }
    laptop.fails(
        &format!("KEY=first TOKEN= {up}"),
        "service shop_web loses the value of TOKEN",
    );

    laptop.ok(&format!("KEY= TOKEN= {up} --accept empty-variable"));
    // A value that is empty already loses nothing.
    laptop.ok(&format!("KEY= TOKEN= {up}"));
}

#[muster_lab::test(full(embedded))]
fn a_rotated_secret_outlives_deployments_rollbacks_and_down() {
    require!(busybox::present());
    let laptop = with_busybox();
    laptop.write(
        "compose.yml",
        &format!(
            "name: shop
services:
  web:
    image: app:1
    restart: always
    secrets: [key]
    deploy: {{{QUICK}}}
    x-muster: {{routes: [{{host: shop.test, port: 80}}]}}
secrets: {{key: {{file: ./key}}}}"
        ),
    );
    let up = "muster --context ci up";
    let content = || laptop.until("admin exec shop_web cat /run/secrets/key");
    laptop.ok("admin stack allow shop --route shop.test");
    laptop.fails(up, "cannot read");
    laptop.ok(&format!(
        "echo leaked >key; {up}; echo rotated | admin secret update shop_key -"
    ));
    laptop.ok(&format!("{up} 2>&1 | grep 'keeps the content from'"));
    laptop.fails("admin service rollback shop_web", "--accept old-secret");
    // The earlier content is then only in the history of the stack.
    laptop.ok("for number in 1 2; do admin service update -q --env-add N=$number shop_web; done");
    laptop.ok(&format!(
        "{up} --accept old-secret 2>&1 | grep 'keeps the content from'"
    ));
    laptop.fails(
        &format!("grep -v secrets compose.yml >without.yml; {up} -f without.yml --remove-orphans"),
        "secret shop_key is removed",
    );
    laptop.fails(&format!("echo edited >key; {up}"), "--accept old-secret");
    laptop.ok(&format!(
        "rm key; {up} --remove-orphans 2>&1 | grep 'keeps its deployed content'"
    ));
    assert_eq!(content(), "rotated");

    laptop.fails("muster --context ci down", "--accept remove-site");
    laptop.ok("muster --context ci down --accept remove-site 2>&1 | grep 'secret shop_key stays'");
    assert_eq!(laptop.ok("admin stack ls --format '{{.Name}}'"), "");
    laptop.fails(&format!("echo leaked >key; {up}"), "--accept old-secret");
    laptop.ok(&format!("rm key; {up}"));
    assert_eq!(content(), "rotated");

    laptop.ok(&format!("echo edited >key; {up} --accept old-secret"));
    assert_eq!(content(), "edited");
}
