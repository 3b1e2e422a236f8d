//! The home of a project on three hosts: its first deployment, moves, a drain, and the loss of the host.

use muster_lab::require;
use muster_tests::{busybox, engine};

use super::{QUICK, in_project, laptop};

/// `web` sees the file of `php` only on the same host.
const SHOP: &str = r#"
services:
  db: {<<: *app, volumes: ["data:/data"]}
  files: {<<: *app, volumes: ["uploads:/uploads"]}
  php: {<<: *app, init: true, volumes: ["run:/run/php"], command: "sh -c 'echo up >/run/php/sock; exec httpd -f'"}
  web: {<<: *app, volumes: ["run:/run/php:ro"]}
volumes:
  data:
  uploads:
  run: {driver_opts: {type: tmpfs, device: tmpfs}}
"#;

/// `hosts STACK` prints the nodes with tasks of the stack, `home STACK` its cell in `stack ls`, and `running_on NODE`
/// the names of the tasks of `shop` that run there. Nodes are named by id, because the test hosts share a hostname.
const FUNCTIONS: &str = r#"
tasks_on() { admin node ps -f desired-state=running -f name=$2_ --format '{{.Name}} {{.CurrentState}}' $1; }
running_on() { tasks_on $1 shop | awk '$2 == "Running" { print $1 }' | xargs; }
hosts() { for node in $(admin node ls -q); do [ -z "$(tasks_on $node $1)" ] || echo $node; done | xargs; }
home() { admin stack ls --format '{{.Name}} {{.Home}}' | sed -n "s/^$1 //p"; }
"#;

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_project_begins_on_one_node_and_moves_as_a_whole() {
    require!(busybox::present());
    let laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{SHOP}"));
    let script = r#"
        admin up 2>&1 | grep "the project's home is node"
        first=$(home shop); [ "$(hosts shop)" = "$first" ]; has web 'cat /run/php/sock' up
        admin exec shop_db sh -c 'echo kept >/data/a'; admin exec shop_files sh -c 'echo kept >/uploads/a'
        admin up -p staging; [ "$(hosts staging)" = "$(home staging)" ]; [ "$(home staging)" != "$first" ]

        second=$(home staging)
        admin stack move shop --to $second
        [ "$(hosts shop)" = "$second" ]; [ "$(home shop)" = "$second" ]
        has db 'cat /data/a' kept; has web 'cat /run/php/sock' up

        drain_node_of shop_data
        [ "$(hosts shop)" = "$(home shop)" ]; [ "$(home shop)" != "$second" ]
        [ "$(hosts staging)" = "$(home staging)" ]; [ "$(home staging)" != "$(home shop)" ]
        has files 'cat /uploads/a' kept; has web 'cat /run/php/sock' up"#;
    in_project(&laptop, &format!("{FUNCTIONS}{script}"));
    laptop.fails(
        "admin stack move shop --to $(admin node ls --format '{{.ID}} {{.Availability}}' \
         | awk '$2 == \"Drain\" { print $1 }')",
        "is drained",
    );
    laptop.fails("muster --context ci stack move shop --to any", "admin");
}

/// The constraint keeps the data, and so the home, off the only manager.
const ON_A_WORKER: &str = r#"
services:
  db:
    <<: *app
    volumes: ["data:/data"]
    deploy: {placement: {constraints: [node.labels.disk == fast]}, update_config: {monitor: 1ms}}
  cache: {<<: *app}
  web: {<<: *app}
volumes: {data: }
"#;

#[muster_lab::test(full(embedded), lease = 5)]
fn services_without_data_outlive_the_home_together_and_rejoin_it() {
    require!(busybox::present());
    let mut laptop = laptop(&engine::real());
    laptop.write("shop/compose.yml", &format!("{QUICK}{ON_A_WORKER}"));
    let node = laptop.cluster[2].node_id();
    laptop.ok(&format!("admin node update --label-add disk=fast {node}"));
    let is_together = format!(r#"{FUNCTIONS}[ "$(hosts shop)" = "$(home shop)" ]"#);
    in_project(&laptop, &format!("admin up; {is_together}"));
    assert_eq!(laptop.ok(&format!("{FUNCTIONS}home shop")), node);

    let is_elsewhere = format!(
        "{FUNCTIONS}for node in $(admin node ls -q | grep -vx {node}); do running_on $node; done \
         | grep -x 'shop_cache.1 shop_web.1'"
    );
    laptop.while_powered_off(2, |laptop| {
        laptop.until(&is_elsewhere);
    });
    laptop.until(&format!(
        r#"{is_elsewhere}; [ "$(running_on {node})" = shop_db.1 ]"#
    ));
    laptop.until(&format!(
        "{{ admin cluster check || true; }} | grep 'muster stack move shop --to {node}'"
    ));

    let said = in_project(&laptop, "admin up 2>&1");
    assert!(said.contains("rejoin the project"), "{said}");
    laptop.ok(&is_together);
    in_project(&laptop, "admin up 2>&1 | grep 'is unchanged'");
}
