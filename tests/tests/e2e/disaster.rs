//! Loses all hosts, and runs the commands of the runbook's page for that. Only the store's URL and the join
//! command's values are replaced.

use std::{env, fs, os::unix::fs::symlink, process::Command};

use muster_lab::{hosts::Hosts, require, wait};
use muster_tests::{
    backup_store::{self, S3Server, output},
    binary,
    busybox::{self, BusyboxCluster, ImageFiles},
    cluster::Cluster,
    daemon::{Daemon, Engine},
    shop,
};

use crate::{backup_faults::with_volume, backup_stores::add_directory, database::psql};

const PAGE: &str = include_str!("../../../docs/runbook/all-hosts-lost.md");

const COMPOSE: &str = r#"
services:
  db:
    image: shop/postgres:1.0.0
    environment: {POSTGRES_USER: shop, POSTGRES_DB: shop, POSTGRES_PASSWORD_FILE: /run/secrets/key}
    secrets: [key]
    volumes: ["db:/var/lib/postgresql/data", "files:/files"]
    healthcheck: {test: test -e /var/lib/postgresql/data/ready && pg_isready -h 127.0.0.1 -U shop, interval: 2s, start_period: 5m}
volumes:
  db: {x-muster: {backup: {store: offsite, schedule: "0 3 1 1 *", keep: {daily: 7, weekly: 4}, method: snapshot}}}
  files: {x-muster: {backup: {store: offsite, schedule: "* * * * *", method: live}}}
secrets: {key: {environment: KEY}}
"#;

fn without_images(hosts: &Hosts, host: usize) -> Daemon {
    let mut daemon = Daemon::prepare(binary(), Engine::Embedded, hosts.place(host));
    daemon.separate_images();
    daemon.restart();
    daemon
}

#[muster_lab::test(full(embedded), minutes = 10)]
fn the_store_and_its_password_bring_back_the_cluster_and_its_data() {
    require!(shop::present().and_then(|()| backup_store::present()));
    let hosts = Hosts::make(5);
    let start = |host| Daemon::start_at(binary(), Engine::Embedded, hosts.place(host));
    let mut lost = Cluster::form(vec![start(0), start(1)], 1);
    let server = S3Server::start(&hosts, 4);
    server.add_to(&lost[0]);
    lost[0].ok(&["token", "create", "ci", "--role", "viewer"]);
    lost[0].ok(&[
        "image",
        "push",
        "--archive",
        &shop::archive("postgres").to_string_lossy(),
        "shop/postgres:1.0.0",
    ]);
    fs::write(server.dir.join("compose.yml"), COMPOSE).expect("a file");
    output(
        lost[0]
            .muster(&["stack", "deploy", "--detach", "-c", "compose.yml", "shop"])
            .current_dir(&server.dir)
            .env("KEY", "shop"),
    );
    let until_printed = |line: &str, expected: &str| {
        wait::until(line, || {
            let said = lost[0].run(&line.split(' ').collect::<Vec<_>>());
            (said.status.success() && said.stdout.contains(expected))
                .then_some(())
                .ok_or(said)
        });
    };
    // This state has an unfinished deployment, so the next backup of a volume has to replace it.
    until_printed("exec shop_db pg_isready -h 127.0.0.1", "");
    until_printed("backup-store backup offsite", "");
    lost[0].ok(&["exec", "shop_db", "touch", "/var/lib/postgresql/data/ready"]);
    until_printed("stack history shop", "deployed");
    lost[0].ok(&psql(
        "create table orders as select generate_series(1, 1000) id",
    ));
    lost[0].ok(&["volume", "backup", "shop_db"]);
    // The due time alone can take most of one wait.
    until_printed("volume inspect shop_files", "\"Step\"");
    wait::until("the scheduled backup", || {
        let ages = lost[0].ok(&["volume", "ls", "--format", "{{.Backup}}"]);
        (ages.matches("ago").count() == 2).then_some(()).ok_or(ages)
    });
    for host in 0..2 {
        hosts.power_off(host);
        lost[host].kill();
        lost[host].kill_containers();
    }
    let mut new = [2, 3].map(|host| without_images(&hosts, host));
    drop(lost);

    symlink(binary(), server.dir.join("muster")).expect("a link");
    let path = format!(
        "{}:{}",
        server.dir.display(),
        env::var("PATH").expect("a path")
    );
    let mut printed = String::new();
    for (host, line) in PAGE
        .lines()
        .filter_map(|line| line.trim().strip_prefix("host")?.split_once("# "))
    {
        let join = printed
            .lines()
            .find_map(|line| line.split_once("--token "))
            .unwrap_or_default()
            .1;
        let line = line
            .replace("s3://s3.example.com/bucket/prod", &server.url())
            .replace("MST-1-… 10.0.0.1:7377", join);
        let mut shell = Command::new("bash");
        shell
            .args(["-o", "pipefail", "-c", &line])
            .current_dir(&server.dir)
            .env("PATH", &path);
        shell.env("MUSTER_HOST", new[usize::from(host == "2")].host());
        if line.trim() == "muster status" {
            // Tasks fail until their image is back. The minute after which one counts as stable takes most of a wait.
            new[0].wait_running("shop_db", 1);
            wait::until("all to be well", || {
                let said = shell.output().expect("bash runs");
                said.status.success().then_some(()).ok_or(said)
            });
            continue;
        }
        printed = output(&mut shell);
        println!("host{host}# {line}\n{printed}");
    }
    new.iter_mut().for_each(Daemon::note_cluster);
    let new = Cluster::formed(new.into(), 2);
    assert_eq!(new[0].ok(&psql("select count(*) from orders")), "1000");
    new[0].ok(&[
        "volume",
        "verify",
        "--command",
        "psql -U shop -c 'select 1 / count(*) from orders'",
        "shop_db",
    ]);
    assert_eq!(
        new[0].ok(&["exec", "shop_db", "cat", "/run/secrets/key"]),
        "shop"
    );
}

#[muster_lab::test(full(embedded, docker))]
fn an_image_that_was_only_loaded_comes_back_from_the_store() {
    require!(busybox::present());
    let mut lab = with_volume(1, 0);
    add_directory(&lab);
    lab.muster("volume backup db");
    lab.until_shown("image ls --cluster", "<none>");
    lab.until_shown("backup-store ls", "ago");
    lab.until_shown("status", "all is well");

    lab.muster("leave --force");
    lab.muster(&format!("image rm {}", lab.image));
    drop(fs::remove_dir_all(
        lab.cluster[0].data_dir().join("agent/blobs"),
    ));
    let store = lab.hosts.dir().join("store");
    lab.muster(&format!(
        "restore --store {0} --password-file {0}/password",
        store.display()
    ));
    lab.cluster[0].note_cluster();
    assert_eq!(lab.until_shell("app", "cat /v/rows"), "first");
}

#[muster_lab::test(full(docker))]
fn an_image_that_only_a_worker_has_is_a_problem_until_its_push() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    let image = ImageFiles::default().into_image("own:1", &serde_json::json!({}));
    let file = lab.hosts.dir().join("own.tar").display().to_string();
    fs::write(&file, image.archive("own:1").expect("an archive")).expect("a file");
    lab.cluster[1].ok(&["image", "load", &file]);
    lab.create("app", "HOST1 --stop-grace-period 1s own:1");
    add_directory(&lab);
    lab.until_shown("status", "the backup lacks image own:1");

    lab.muster(&format!("image push --archive {file} own:1"));
    lab.muster("service update --quiet --image own:1 app");
    lab.muster("backup-store backup nas");
    lab.until_shown("status", "all is well");
}
