//! Takes a picture of each page of the dashboard, while the cluster is healthy and after the loss of a host.
//! The pictures are left in `target/screenshots`. Two of them are those of the manual.

use std::{fs, path::Path};

use muster_lab::{machine::Disk, require};
use muster_tests::{
    backup_store::output,
    binary,
    busybox::ImageFiles,
    laptop::PYTHON,
    machines::{self, MachineCluster},
};
use serde_json::json;

const ACCESS_HOST: &str = "muster.example.test";

const BLOG: &str = "services:
  web: {image: 'app:1.5', volumes: ['content:/data'], x-muster: {routes: ['blog.example.test:80']}}
volumes: {content: }";

const SHOP: &str = "services:
  web:
    image: app:1.5
    depends_on: [db]
    deploy: {replicas: 2, placement: {constraints: [node.hostname!=host3]}}
    x-muster: {routes: ['shop.example.test:80']}
  db: {image: 'app:1.5', volumes: ['database:/data'], deploy: {placement: {constraints: [node.labels.db==yes]}}}
volumes: {database: }
x-muster: {standby: {after: 10s, every: 5s, max_pause: 5s}}";

const WIKI: &str = "services:
  web: {image: 'app:1.5', volumes: ['pages:/data'], x-muster: {routes: ['wiki.example.test:80']}}
volumes: {pages: }
x-muster: {standby: {every: 5s, max_pause: 5s}}";

/// Puts the data of the blog and the shop on the last host, and that of the wiki on the first.
fn deploy(cluster: &MachineCluster) {
    let image = ImageFiles::default().into_image("app:1.5", &json!({}));
    let archive = image.archive("app:1.5").expect("an archive");
    fs::write(cluster.project().join("image.tar"), archive).expect("a file");
    for (name, text) in [("blog.yml", BLOG), ("shop.yml", SHOP), ("wiki.yml", WIKI)] {
        fs::write(cluster.project().join(name), text).expect("a file");
    }
    for script in [
        "muster image push --archive image.tar app:1.5",
        "mkdir store; muster backup-store add offsite $PWD/store >password",
        "muster node update --label-add db=yes host3; muster stack deploy -c shop.yml shop",
        "muster node update --label-add db=yes host1",
        "muster volume create --node host3 blog_content; muster stack deploy -c blog.yml blog",
        "muster volume create --node host1 wiki_pages; muster stack deploy -c wiki.yml wiki",
        "muster service create -d --name metrics --constraint node.hostname==host2 -p 9090:80 app:1.5",
        "muster service create -d --name report --schedule '0 3 1 1 *' app:1.5 true",
        "muster exec blog_web sh -c 'head -c 3000000 /dev/urandom >/data/posts'",
    ] {
        cluster.sh(script);
    }
    for volume in ["blog_content", "shop_database", "wiki_pages"] {
        cluster.until(&format!("muster volume backup {volume}"));
    }
}

fn take_pictures(cluster: &MachineCluster, state: &str) {
    let address = cluster.hosts.address(0);
    cluster.until(&format!(
        "curl -fskm 5 -o /dev/null --connect-to ::{address}: https://{ACCESS_HOST}"
    ));
    let link = cluster.until("muster dashboard");
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    let socket = cluster.machines[0].path("/run/muster/muster.sock");
    let mut python = cluster.hosts.command(0, PYTHON);
    python
        .arg("-uB")
        .arg(tests.join("browser/screenshots.py"))
        .args([state, link.as_str()])
        .arg(tests.join("../target/screenshots"))
        .env("HOST0", address.to_string())
        .env("SOCKET0", format!("unix://{}", socket.display()));
    let printed = output(&mut python);
    assert!(printed.ends_with("passed"), "{printed}");
}

#[muster_lab::test(full(embedded), lease = 15, minutes = 15)]
fn each_page_is_shown_while_all_is_well_and_after_the_loss_of_a_host() {
    require!(
        machines::present()
            .and(require::command(&["chromedriver", "--version"]))
            .and(require::command(&[PYTHON, "-c", "import selenium"]))
    );
    let cluster = MachineCluster::make(Path::new(binary()), 3, 3, Disk::Image);
    cluster.sh(&format!(
        "muster cluster update --name prod --access-host {ACCESS_HOST}"
    ));
    deploy(&cluster);
    cluster.until("muster status");
    muster_tests::ledger::wait_copy(&cluster, "shop_database");
    take_pictures(&cluster, "healthy");

    cluster.power_off(2);
    cluster.until_shown("muster status", "because host3 is down");
    take_pictures(&cluster, "failure");
}
