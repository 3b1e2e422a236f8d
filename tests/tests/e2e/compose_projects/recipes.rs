//! Runs the commands of `docs/recipes.md` on its example, with stand-ins for the images and for `pass`.

use std::fs;

use muster_lab::require;
use muster_tests::{
    binary,
    busybox::{self, ImageFiles},
    daemon::Engine,
    engine,
    laptop::{Laptop, NODES},
};
use serde_json::json;

const PAGE: &str = include_str!("../../../../docs/recipes.md");

const EXAMPLE: &str = "The example";
const STAGING: &str = "Staging beside production";
const UPGRADE: &str = "A major upgrade of a database";
const DELETED_FILE: &str = "One deleted file";
const SECRETS: &str = "Secrets from sops or a password manager";
const WAY_BACK: &str = "The way back to Compose";

/// The database keeps its rows in a file of its own version, and exits if it finds that of another.
const SERVER: &str = r#"#!/bin/sh
cd /var/lib/postgresql/data
[ -z "$(ls | grep '^rows' | grep -v $PG_MAJOR)" ] || { echo incompatible files; exit 1; }
touch rows.$PG_MAJOR /tmp/ready
exec serve
"#;
const IS_READY: &str = "#!/bin/sh\ntest -e /tmp/ready\n";
const DUMP: &str = "#!/bin/sh\ncat /var/lib/postgresql/data/rows.$PG_MAJOR\n";
const RESTORE: &str = "#!/bin/sh\ncat >>/var/lib/postgresql/data/rows.$PG_MAJOR\n";

/// `has SERVICE SCRIPT TEXT` checks the output of a script in a task.
const PRELUDE: &str = r#"cd shop; export SOPS_AGE_KEY_FILE=$HOME/age.key
has() { local printed=$(muster exec $1 sh -c "$2" | xargs); [ "$printed" = "$3" ] || { echo "$1: $printed"; false; }; }
pass() { cat "$HOME/vault"; }
docker() { "docker-$1" "${@:2}"; }
"#;

/// Returns the indented code blocks of a section, each as its lines.
fn blocks<const COUNT: usize>(title: &str) -> [Vec<&'static str>; COUNT] {
    let mut sections = PAGE.split("\n## ");
    let section = sections
        .find(|section| section.lines().next() == Some(title))
        .expect("the page has the section");
    let blocks: Vec<Vec<&str>> = section
        .split("\n\n")
        .filter(|paragraph| paragraph.starts_with("    "))
        .map(|paragraph| paragraph.lines().map(str::trim).collect())
        .collect();
    blocks.try_into().expect("the test runs each block")
}

fn compose_file() -> &'static str {
    let (_, rest) = PAGE.split_once("```yaml\n").expect("an example");
    let (file, _) = rest.split_once("```").expect("its end");
    file
}

fn run(laptop: &Laptop, script: &str) -> String {
    laptop.ok(&format!("{PRELUDE}{script}"))
}

/// Runs each line alone, because `set -e` ignores a failure before `&&`.
fn run_lines(laptop: &Laptop, lines: &[&str]) {
    for line in lines {
        run(laptop, line);
    }
}

fn load_database(laptop: &Laptop, version: u32) {
    let name = format!("postgres:{version}");
    let config = json!({"Cmd": ["server"], "Env": ["PATH=/bin", format!("PG_MAJOR={version}")]});
    let image = ImageFiles::default()
        .file("bin/server", 0o755, SERVER.as_bytes())
        .file("bin/pg_isready", 0o755, IS_READY.as_bytes())
        .file("bin/pg_dump", 0o755, DUMP.as_bytes())
        .file("bin/pg_restore", 0o755, RESTORE.as_bytes())
        .into_image(&name, &config);
    let archive = image.archive(&name).expect("an archive");
    fs::write(laptop.home().join("database.tar"), archive).expect("a file");
    laptop.ok(
        "for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load database.tar; done",
    );
}

fn present() -> Result<(), String> {
    busybox::present()?;
    require::command(&["openssl", "version"])
}

/// Deploys the example, and writes to each of its volumes.
fn shop(engine: &Engine) -> Laptop {
    let laptop = Laptop::new(binary(), engine, 1);
    laptop.load_busybox(&["myapp:1.0.0"]);
    load_database(&laptop, 16);
    laptop.add_token("prod", "--role admin");
    laptop.ok(
        "muster context use prod; mkdir shop store; admin backup-store add offsite $PWD/store >password",
    );
    laptop.write("shop/compose.yml", compose_file());
    let [deployment] = blocks(EXAMPLE);
    run_lines(&laptop, &deployment);
    run(
        &laptop,
        "muster exec shop_db sh -c 'echo orders | pg_restore'
        muster exec shop_web sh -c 'mkdir /uploads/2027; echo invoice >/uploads/2027/invoice.pdf'
        muster exec shop_web sh -c 'echo plugin >/plugins/a'",
    );
    laptop
}

#[test]
fn each_recipe_has_a_test() {
    let titles: Vec<&str> = PAGE
        .lines()
        .filter_map(|line| line.strip_prefix("## "))
        .collect();
    let tested = [EXAMPLE, STAGING, UPGRADE, DELETED_FILE, SECRETS, WAY_BACK];
    assert_eq!(titles, tested);
}

#[muster_lab::test(full(embedded), release(docker))]
fn staging_gets_the_data_of_production_and_leaves_it_alone() {
    require!(present());
    let laptop = shop(&engine::real());
    let production_tasks = run(&laptop, "muster ps -q");
    let [setup, removal] = blocks(STAGING);
    run_lines(&laptop, &setup);
    laptop.until("curl -fsm 2 http://$HOST0:8081/");
    laptop.until(&format!(
        "{PRELUDE}has staging_db pg_dump orders
        has staging_web 'cat /uploads/2027/invoice.pdf /plugins/a' 'invoice plugin'"
    ));
    run(
        &laptop,
        ". ./staging.env; has staging_db 'cat /run/secrets/db_password' $DB_PASSWORD
        muster exec staging_db sh -c 'echo trial | pg_restore'",
    );

    run_lines(&laptop, &removal);
    let volumes = run(&laptop, "muster volume ls -q");
    assert!(!volumes.contains("staging"), "{volumes}");
    run(&laptop, "has shop_db pg_dump orders");
    assert_eq!(run(&laptop, "muster ps -q"), production_tasks);
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_database_is_upgraded_and_returned_without_serving_empty() {
    require!(present());
    let laptop = shop(&engine::real());
    load_database(&laptop, 17);
    let [upgrade, way_back] = blocks(UPGRADE);
    let (start, preparation) = upgrade.split_last().expect("commands");
    for line in preparation {
        run(&laptop, line);
        let serving = run(&laptop, "muster ps -q --status running web");
        assert_eq!(serving, "", "after `{line}`");
    }
    run(&laptop, start);
    run(
        &laptop,
        "has shop_db 'echo $PG_MAJOR; pg_dump' '17 orders'; has shop_web 'cat /plugins/a' plugin
        muster exec shop_db sh -c 'echo later | pg_restore'",
    );

    run_lines(&laptop, &way_back);
    run(
        &laptop,
        "has shop_db 'echo $PG_MAJOR; pg_dump' '16 orders'; has shop_web 'cat /plugins/a' plugin",
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_deleted_file_comes_back_alone() {
    require!(present());
    let laptop = shop(&engine::real());
    let tasks = run(&laptop, "muster ps -q");
    run(
        &laptop,
        "muster stack backup shop
        muster exec shop_web sh -c 'rm /uploads/2027/invoice.pdf; echo newer >/uploads/2027/other.pdf'",
    );
    let backup = run(&laptop, "muster volume backups -q shop_uploads | tail -1");
    let [commands] = blocks(DELETED_FILE);
    for line in commands {
        run(&laptop, &line.replace("4f2a91c0", &backup));
    }
    run(
        &laptop,
        "has shop_web 'cat /uploads/2027/*' 'invoice newer'",
    );
    assert_eq!(run(&laptop, "muster ps -q"), tasks);
}

#[muster_lab::test(full(embedded))]
fn a_secret_comes_from_sops_or_a_password_manager() {
    require!(present());
    require!(require::command(&["sops", "--help"]));
    require!(require::command(&["age-keygen", "--version"]));
    let laptop = shop(&engine::real());
    let password = run(&laptop, ". ./.env; echo $DB_PASSWORD");
    let secret = "muster exec db cat /run/secrets/db_password";
    run(
        &laptop,
        r#"age-keygen -o ~/age.key; echo "creation_rules: [{age: $(age-keygen -y ~/age.key)}]" >.sops.yaml
        muster down"#,
    );
    let [with_sops, with_pass] = blocks(SECRETS);
    run_lines(&laptop, &with_sops);
    assert_eq!(run(&laptop, secret), password);
    run(&laptop, &format!("! grep -r {password} ."));
    laptop.fails("cd shop; muster up", "DB_PASSWORD is not set");

    // A missing vault stands for a locked one.
    laptop.fails(&format!("{PRELUDE}{}", with_pass[0]), "vault");
    assert_eq!(run(&laptop, secret), password);
    laptop.write("vault", "rotated\n");
    run_lines(&laptop, &with_pass);
    assert_eq!(run(&laptop, secret), "rotated");
}

#[muster_lab::test(full(docker))]
fn compose_continues_on_the_data_of_a_project() {
    require!(present());
    require!(require::command(&["docker-compose", "version"]));
    let laptop = shop(&Engine::Docker);
    let home = laptop.ok("admin volume inspect -f '{{.NodeID}}' shop_db");
    let server = (0..NODES)
        .find(|host| laptop.cluster[*host].node_id() != home)
        .expect("another node");
    let server_id = laptop.cluster[server].node_id();
    let on_server = |script: &str| {
        let script = format!("export DOCKER_HOST=$DOCKER{server}; {PRELUDE}{script}");
        let output = laptop.shell(server, &script).output().expect("bash runs");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let [commands] = blocks(WAY_BACK);
    for line in commands {
        on_server(&line.replace("host1", &server_id));
    }
    let data = on_server(
        "docker compose exec -T db pg_dump
        docker compose exec -T web cat /uploads/2027/invoice.pdf /plugins/a",
    );
    assert_eq!(data, "orders\ninvoice\nplugin\n");
    on_server("docker compose down");
}
