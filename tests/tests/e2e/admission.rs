//! The admission of changes through the daemon's API, and their records.

use muster_lab::{hosts, require};
use muster_tests::{binary, daemon::Engine, laptop::Laptop};

const COMPOSE: &str = r#"
services:
  web:
    image: app:$VERSION
    secrets: [key]
    volumes: ["$BIND:/srv:ro"]
    deploy: {update_config: {monitor: 1ms}, rollback_config: {monitor: 1ms}}
secrets: {key: {file: key}}
"#;

#[muster_lab::test(gate)]
fn a_rollback_is_denied_what_the_direct_command_is_and_records_say_what_changed() {
    require!(hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write("compose.yml", COMPOSE);
    laptop.add_token("ci", "--role deployer --stack shop");
    laptop.add_token("olga", "--role operator --stack shop");
    laptop.ok(
        "export BIND=/srv; echo leaked >key; admin stack allow shop --bind /srv:ro
        for version in 1 2; do VERSION=$version muster --context ci stack deploy -c compose.yml shop; done
        admin stack allow shop --revoke --bind /srv:ro; muster context use olga",
    );
    for command in [
        "stack rollback shop",
        "stack rollback --dry-run shop",
        "service rollback shop_web",
        "service rollback --dry-run shop_web",
        "--context ci secret update --dry-run shop_key key",
    ] {
        laptop.fails(&format!("muster {command}"), "service shop_web for volumes");
    }
    laptop.ok("admin audit | grep 'olga.*stack rollback.*denied'");
    laptop.fails(
        "muster secret update --dry-run shop_key key",
        "needs the role deployer",
    );
    laptop.ok(
        "echo other | admin secret update --dry-run shop_key - | grep 'replace shop_web.1'
        admin secret update --dry-run shop_key key | grep 'no task changes'",
    );

    laptop.ok(
        "admin stack allow shop --bind /srv:ro; echo new >key; admin secret update shop_key key
        muster stack rollback shop 2>&1 | grep 'secret shop_key keeps its content'
        muster service inspect shop_web | grep app:1
        muster stack history shop | grep 'rollback to 1.* olga '",
    );
    for (content, is_outdated) in [("leaked", true), ("new", false)] {
        let plan = laptop.ok(&format!(
            "echo {content} >key; BIND=/srv VERSION=1 admin stack deploy --dry-run -c compose.yml shop 2>&1"
        ));
        let warning = "warning: secret shop_key keeps the content from";
        assert_eq!(plan.contains(warning), is_outdated, "{plan}");
    }
    laptop.fails(
        "muster stack rollback --restore-secrets shop 2",
        "needs the role deployer",
    );
    laptop.ok(
        "muster service scale shop_web=2; admin cluster update --require pinned-images
        admin audit --format '{{.By}} {{.Action}} {{.Detail}}' >records
        grep 'olga service update replicas 1 -> 2' records
        grep 'ci stack deploy shop_web: image app:1.* -> app:2' records
        grep 'cluster update required' records",
    );
    laptop.ok(
        "admin cluster update --require no-plain-passwords; admin service run -d shop_web -- rake report
        admin audit --format '{{.Detail}}' | grep 'shop_web-run-.*image app:1.* to run rake$'",
    );
    laptop.fails(
        "admin service run -d -e DB_PASSWORD=hunter2 shop_web -- rake",
        "DB_PASSWORD",
    );
    for label in [
        "import.held=1",
        "import.held=true",
        "run.of=x",
        "import.origin={}",
        "import.origin=1",
    ] {
        laptop.write(
            "label.yml",
            &format!("services: {{a: {{image: 'app:1', deploy: {{labels: ['muster.{label}']}}}}}}"),
        );
        laptop.fails(
            "muster stack check -c label.yml",
            "only Muster sets the label",
        );
        laptop.fails(
            &format!("admin service update --label-add muster.{label} shop_web"),
            "only Muster sets the label",
        );
    }
}

#[muster_lab::test(gate)]
fn a_typo_in_the_name_of_a_stack_starts_no_second_database() {
    require!(hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    laptop.write(
        "compose.yml",
        "services: {db: {image: 'app:1', volumes: ['data:/data'], deploy: {
           update_config: {monitor: 1ms}, labels: {muster.shares_data: '${SHARES:-false}'}}}}
volumes: {data: {name: orders}}",
    );
    laptop.ok("admin stack deploy -c compose.yml shop");
    for command in [
        "stack deploy -c compose.yml shpo",
        "stack deploy -c compose.yml --dry-run shpo",
        "service create --name db --mount source=orders,target=/data app:1",
    ] {
        laptop.fails(&format!("admin {command}"), "orders beside service shop_db");
    }
    laptop.ok("[ $(admin service ls -q | wc -l) = 1 ]
        SHARES=true admin stack deploy -c compose.yml green; admin service update --force shop_db");
}

#[muster_lab::test(gate)]
fn a_renamed_database_is_no_second_server_beside_an_unrelated_conflict() {
    require!(hosts::present());
    let laptop = Laptop::new(binary(), &Engine::Sim, 1);
    let database = "image: 'postgres:17', volumes: ['data:/var/lib/postgresql/data'],
        deploy: {update_config: {monitor: 1ms}}";
    laptop.write(
        "before.yml",
        &format!("services: {{db: {{{database}}}}}\nvolumes: {{data: {{}}}}"),
    );
    laptop.write(
        "after.yml",
        &format!(
            "services: {{pg: {{secrets: [key], {database}}}}}
volumes: {{data: {{}}}}
secrets: {{key: {{external: true}}}}"
        ),
    );
    laptop.ok("admin stack deploy -c before.yml shop");
    let said = laptop.ok("! admin stack deploy --prune -c after.yml shop 2>&1");
    assert!(said.contains("secret key does not exist"), "{said}");
    assert!(!said.contains("beside service"), "{said}");
    laptop.ok(
        "echo x | admin secret create key -; admin stack deploy --prune -c after.yml shop
        [ \"$(admin service ls --format '{{.Name}}')\" = shop_pg ]",
    );
}
