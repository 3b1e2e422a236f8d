//! The node on which a project begins after a takeover, or after a first `up` on a node.

use std::fs;

use muster_lab::require;
use muster_tests::{busybox, daemon::Engine, engine, laptop::Laptop};

use super::{QUICK, laptop};
use crate::host_paths::separate_in;

/// `begins_here NAME` deploys the project, and checks the plan, the home and the tasks. Nodes are named by
/// id, because the test hosts share a hostname.
const FUNCTIONS: &str = r#"
here=$(admin node inspect -f '{{.ID}}' self)
begins_here() {
    said=$(admin up -p $1 2>&1) || { echo "$said"; false; }
    echo "$said"; grep "home is node $here," <<<"$said"
    admin stack ls --format '{{.Name}} {{.Home}}' | grep -x "$1 $here"
    [ $(admin node ps -q -f desired-state=running -f name=$1_ $here | wc -l) = 2 ]
    admin up -p $1 2>&1 | grep 'revision 1 is unchanged'
}
"#;

/// Gives each node a checkout with other content at the same path. The first node has the most load.
fn with_checkouts(engine: &Engine) -> Laptop {
    let mut laptop = laptop(engine);
    let mut checkouts = vec![(laptop.hosts.dir().join("project"), "own\n")];
    for host in [1, 2] {
        let checkout = separate_in(&mut laptop.cluster, laptop.hosts.dir(), host);
        checkouts.push((checkout, "other\n"));
    }
    laptop.cluster.wait_ready(0);
    for (checkout, content) in checkouts {
        fs::create_dir(checkout.join("data")).expect("a directory");
        for file in ["users.json", "data/a"] {
            fs::write(checkout.join(file), content).expect("a file");
        }
    }
    laptop.ok("admin cluster update --backups optional
        admin service create --name load --replicas 2 --constraint node.role==manager --update-monitor 1ms app:1");
    laptop
}

/// Runs the script on the first node, in a project whose first service has no data.
fn in_checkout(laptop: &Laptop, volumes: &str, script: &str) {
    let dir = laptop.hosts.dir().join("project");
    let file = format!(
        "{QUICK}
services:
  first: {{<<: *app}}
  web: {{<<: *app, depends_on: [first], volumes: [{volumes}]}}
volumes: {{named: }}"
    );
    fs::write(dir.join("compose.yml"), file).expect("a file");
    let script = format!("{FUNCTIONS}cd {}; {script}", dir.display());
    let output = laptop.shell(0, &script).output().expect("bash runs");
    assert!(output.status.success(), "{script}: {output:?}");
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_first_up_on_a_node_uses_the_files_of_that_node() {
    require!(busybox::present());
    let laptop = with_checkouts(&engine::real());
    in_checkout(
        &laptop,
        "'./users.json:/users.json'",
        "begins_here file; admin exec file_web cat /users.json | grep -x own",
    );
    in_checkout(
        &laptop,
        "'./data:/data'",
        "begins_here dir; admin exec dir_web cat /data/a | grep -x own",
    );
}

#[muster_lab::test(full(docker), lease = 15)]
fn a_takeover_stays_on_the_node_of_compose_with_any_data_or_none() {
    require!(busybox::present().and_then(|()| require::command(&["docker-compose", "version"])));
    let laptop = with_checkouts(&Engine::Docker);
    for (name, volumes) in [
        ("paths", "'./users.json:/users.json', './data:/data'"),
        ("named", "'named:/data'"),
        ("unnamed", "/data"),
        ("bare", ""),
    ] {
        let mut script = format!(
            "export DOCKER_HOST=$DOCKER0; docker-compose -p {name} up -d
            docker-compose -p {name} exec -T web sh -c 'mkdir -p /data; echo kept >/data/b'
            {{ admin up -p {name} 2>&1 || true; }} | grep 'Docker Compose runs this project'
            docker-compose -p {name} down -t 0; begins_here {name}\n"
        );
        if !volumes.is_empty() {
            script = format!("{script}admin exec {name}_web cat /data/b | grep -x kept");
        }
        in_checkout(&laptop, volumes, &script);
    }
}

const NESTED: &str = "
services:
  web: {<<: *app, volumes: ['./web:/web', './absent:/absent:ro'], environment: [UNSET]}
  acme: {<<: *app, depends_on: [web], volumes: ['./web/acme/keys:/keys']}
";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_missing_directory_within_other_data_is_created() {
    require!(busybox::present());
    let laptop = super::laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{NESTED}"));
    let said = laptop.ok("cd shop; mkdir web; echo page >web/index; admin up 2>&1");
    assert!(said.contains("these are missing here"), "{said}");
    laptop.ok("admin exec shop_acme touch /keys/new; test -e shop/web/acme/keys/new");
    let said = laptop.ok("cd shop; admin up 2>&1");
    assert!(
        !said.contains("note:") && !said.contains("warning:"),
        "{said}"
    );
}
