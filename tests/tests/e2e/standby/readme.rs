//! The README's Compose project with the default timers, through a power cut and the host's return.

use std::{fs, path::Path};

use muster_lab::{machine::Disk, require, wait};
use muster_tests::{binary, ledger, machines::MachineCluster, routes::HttpsClient};

use super::{PROBLEM_KINDS, VOLUME};

const README: &str = include_str!("../../../../README.md");
const HOSTS: usize = 3;
const PSQL: &str = "muster exec shop_db psql -U postgres -h 127.0.0.1 -qAtc";

fn compose_file() -> String {
    let lines = README.lines().skip_while(|line| *line != "    services:");
    let lines: Vec<_> = lines.map_while(|line| line.strip_prefix("    ")).collect();
    lines.join("\n")
}

#[muster_lab::test(full(embedded), failover, paired, minutes = 10)]
fn the_readme_s_project_needs_one_setting_and_no_further_command() {
    require!(ledger::databases_present());
    let cluster = MachineCluster::make(Path::new(binary()), HOSTS, HOSTS, Disk::Image);
    ledger::load_images(&cluster, &["nginx", "postgres"]);
    fs::write(cluster.project().join("compose.yml"), compose_file()).expect("a file");
    cluster.sh("echo DB_PASSWORD=secret >.env; muster up");
    cluster.sh("muster cluster update --standby 2m");
    cluster.until(&format!("{PSQL} 'create table orders as select 42 id'"));
    let primary = cluster.host_of(VOLUME);
    let standby = ledger::wait_copy(&cluster, VOLUME);
    cluster.until_shown("muster volume ls", "s behind");
    cluster.until_shown("muster cluster check", "shop.test is back after about");
    cluster.until("muster cluster check");
    let root = cluster.sh("muster cert root");
    let site = HttpsClient::new(&root, "shop.test", cluster.hosts.address(standby));
    site.wait_for("/");

    cluster.via.set(standby);
    cluster.isolate(primary);
    // This stands for the writes since the last round.
    cluster.on(
        primary,
        "cd /proc/$(pgrep -ox postgres)/cwd; echo order >late; sync late .",
    );
    cluster.power_off(primary);
    cluster.reconnect();
    cluster.until_node(primary, "Down");
    cluster.until_shown("muster status", "is about to continue there");
    assert_eq!(
        cluster.until(&format!("{PSQL} 'select id from orders'")),
        "42"
    );
    wait::until("the site to respond", || site.send("GET", "/"));
    assert_eq!(cluster.host_of(VOLUME), standby);

    cluster.power_on(primary);
    cluster.until_shown(PROBLEM_KINDS, "volume-missed-writes");
    ledger::wait_copy(&cluster, VOLUME);
    cluster.until_shown("muster status", "muster volume export --former");
    cluster.until("muster cluster check");
    cluster.on(primary, "! pgrep -x postgres");
}
