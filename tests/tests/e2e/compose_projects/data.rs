//! Backups and restores of whole projects, of dumps and of single files.

use muster_lab::require;
use muster_tests::{busybox, engine, laptop::Laptop};

use super::{QUICK, laptop};

/// `holds SERVICE PATH TEXT` checks the content of a file.
const HOLDS: &str = r#"holds() { [ "$(admin exec $1 cat $2)" = "$3" ]; }"#;

fn run(laptop: &Laptop, script: &str) -> String {
    laptop.ok(&format!("exec 2>&1; {HOLDS}\n{script}"))
}

const FILES: &str = "
services:
  db: {<<: *app, stop_grace_period: 1s, volumes: ['db:/db', /unnamed]}
  web: {<<: *app, stop_grace_period: 1s, volumes: ['uploads:/uploads']}
volumes: {db: {}, uploads: {}}
";

#[muster_lab::test(full(embedded), release(docker))]
fn a_project_is_backed_up_at_one_moment_and_restored_into_staging() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("compose.yml", &format!("{QUICK}{FILES}"));
    let said = run(
        &laptop,
        "mkdir store; admin backup-store add nas $PWD/store >password
        admin up -p shop; admin up -p staging; admin stack allow shop --backup-store nas
        admin exec shop_db sh -c 'echo orders | tee /db/rows /unnamed/rows'
        admin exec shop_web sh -c 'echo photo >/uploads/a'
        admin exec staging_db sh -c 'echo trial >/db/rows'
        muster --context ci stack backup shop
        admin exec shop_db sh -c 'echo later >/db/rows'
        muster --context ci stack backups shop",
    );
    assert!(
        said.contains("3 of 3") && said.contains("one moment"),
        "{said}"
    );
    for command in [
        "stack backup staging",
        "stack backups staging",
        "volume backup shop_db staging_db",
    ] {
        laptop.fails(
            &format!("muster --context ci {command}"),
            "applies only to the stack shop",
        );
    }
    let restore = "stack restore staging --from-stack shop";
    laptop.fails(&format!("muster --context ci {restore} --yes"), "token ci");
    laptop.fails(&format!("admin {restore}"), "repeat with --yes");
    laptop.fails(
        &format!("admin {restore} --backup 0badc0de --yes"),
        "has no backup",
    );
    let said = run(
        &laptop,
        &format!(
            "admin {restore} --dry-run; holds staging_db /db/rows trial
            admin {restore} --yes
            holds staging_db /db/rows orders; holds staging_db /unnamed/rows orders
            holds staging_web /uploads/a photo; holds shop_db /db/rows later
            admin volume ls --former | grep staging_db
            admin volume backup staging_db staging_uploads
            [ $(admin volume backups -q shop_db | wc -l) = 1 ]"
        ),
    );
    assert!(said.contains("replace volume staging_db on node"), "{said}");

    // One volume of a moment, and one of another stack.
    run(
        &laptop,
        "admin exec shop_web sh -c 'echo newer >/uploads/a'
        admin volume restore shop_uploads; holds shop_web /uploads/a photo; holds shop_db /db/rows later
        admin volume backup --only shop_db
        admin volume restore staging_db --from $(admin volume backups -q shop_db | tail -1)
        holds staging_db /db/rows later",
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn one_file_comes_back_while_its_task_runs() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("compose.yml", &format!("{QUICK}{FILES}"));
    let said = run(
        &laptop,
        "mkdir store; admin backup-store add nas $PWD/store >password; admin up -p shop
        admin exec shop_web sh -c 'mkdir /uploads/2027; echo old | tee /uploads/2027/a /uploads/b'
        admin exec shop_web ln -s 2027 /uploads/current
        admin volume backup shop_uploads
        admin volume verify --command 'echo found $(cat /uploads/b)' shop_uploads
        admin exec shop_web sh -c 'rm -r /uploads/2027; echo new | tee /uploads/b /same-container'
        admin volume restore shop_uploads --path 2027/a
        holds shop_web /uploads/2027/a old; holds shop_web /uploads/b new
        admin volume restore shop_uploads --path /b
        holds shop_web /uploads/b old; holds shop_web /same-container new
        admin exec shop_web sh -c 'grep new /uploads/b.before-restore-*'
        admin volume restore shop_uploads --path b --as copy
        [ \"$(admin volume export copy | tar -xO)\" = old ]
        admin volume export shop_uploads --from latest --path 2027 found.tar
        mkdir found; tar -xf found.tar -C found; grep old found/2027/a; [ ! -e found/b ]",
    );
    assert!(said.contains("found old"), "{said}");
    assert!(
        said.contains("what was there is now b.before-restore-"),
        "{said}"
    );
    let restore = "admin volume restore shop_uploads --path";
    laptop.fails(&format!("{restore} 2027/typo"), "its /2027 has a;");
    laptop.fails(
        &format!("{restore} current/a"),
        "/current is a symbolic link",
    );
    laptop.fails(
        "admin volume export shop_uploads --from latest --path typo typo.tar",
        "the backup has no",
    );
    laptop.until("[ ! -e typo.tar ] && [ -z \"$(admin volume ls | grep muster-export)\" ]");
    laptop.fails(
        &format!("{restore} ../b"),
        "names nothing inside the volume",
    );
}

/// The database becomes healthy after it has set up its directory. Its dump has another form than its file.
const DUMPS: &str = r#"
services:
  db:
    <<: *app
    stop_grace_period: 1s
    command: [sh, -c, "sleep 1; touch /db/rows /db/ready; exec sleep 9999"]
    healthcheck: {test: [CMD, test, -e, /db/ready], interval: 200ms, start_period: 30s}
    volumes: ["db:/db", "./db.conf:/etc/db.conf"]
  web: {<<: *app, stop_grace_period: 1s, volumes: ["uploads:/uploads"]}
volumes:
  uploads: {}
  db:
    x-muster:
      backup:
        store: nas
        command: gzip </db/rows
        restore_command: test -e /db/ready && grep strict /etc/db.conf && gunzip >>/db/rows
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_dump_is_restored_in_one_step_also_after_its_host_is_lost() {
    require!(busybox::present());
    let mut laptop = laptop(&engine::real());
    laptop.write("compose.yml", &format!("{QUICK}{DUMPS}"));
    laptop.write("db.conf", "strict\n");
    let manager = laptop.cluster[0].node_id();
    run(
        &laptop,
        &format!(
            "mkdir store; admin backup-store add nas $PWD/store >password
            admin stack allow shop --backup-store nas
            admin node update --availability pause {manager}; muster --context ci up -p shop
            admin exec shop_db sh -c 'echo orders >/db/rows'; admin exec shop_web sh -c 'echo photo >/uploads/a'
            admin stack backup shop
            admin exec shop_db sh -c 'echo later | tee /db/rows /same-container'"
        ),
    );
    laptop.fails(
        "admin volume restore shop_db --command 'echo half >/db/rows; echo broken >&2; exit 3'",
        "exited with code 3 (broken)",
    );
    run(
        &laptop,
        "holds shop_db /db/rows later; holds shop_db /same-container later",
    );
    let has_no_scratch = "[ -z \"$(admin volume ls | grep muster-verify)\" ]";
    laptop.until(has_no_scratch);

    let home = laptop.ok("admin volume inspect -f '{{.NodeID}}' shop_db");
    let host = (1..3).find(|host| laptop.cluster[*host].node_id() == home.trim());
    laptop.power_off(host.expect("a worker"));
    laptop.until("admin volume ls | grep node-down");
    run(
        &laptop,
        "admin stack restore shop --yes; holds shop_db /db/rows orders; holds shop_web /uploads/a photo",
    );
    laptop.until(has_no_scratch);
}

/// The health check passes while the database still sets up its directory, as with a temporary server.
const EARLY_HEALTH: &str = r#"
services:
  db:
    <<: *app
    stop_grace_period: 1s
    command: [sh, -c, "[ -e /db/rows ] || { sleep 6; : >/db/rows; }; exec httpd -f -p 5432"]
    healthcheck: {test: [CMD, "true"], interval: 200ms}
    expose: ["5432"]
    volumes: ["db:/db"]
volumes:
  db: {x-muster: {backup: {store: nas, command: cat /db/rows, restore_command: "cat >>/db/rows"}}}
"#;

#[muster_lab::test(full(embedded), release(docker))]
fn a_dump_waits_until_the_real_server_listens() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("compose.yml", &format!("{QUICK}{EARLY_HEALTH}"));
    run(
        &laptop,
        "mkdir store; admin backup-store add nas $PWD/store >password; admin up -p shop",
    );
    laptop.until("admin exec shop_db test -e /db/rows");
    run(
        &laptop,
        "admin exec shop_db sh -c 'echo orders >/db/rows'; admin stack backup shop
        admin exec shop_db sh -c 'echo later >/db/rows'
        admin stop -p shop; admin stack restore shop --yes; admin start -p shop",
    );
    laptop.until("[ \"$(admin exec shop_db cat /db/rows)\" = orders ]");
    let export = "admin volume export shop_db --from latest | tar -xO ./dump";
    assert_eq!(laptop.ok(export).trim(), "orders");
}
