//! `muster cluster check` beside what a power cut then does.

use std::collections::BTreeMap;

use muster_lab::{require, wait};
use muster_tests::{
    binary, busybox,
    daemon::Daemon,
    engine,
    laptop::Laptop,
    next_steps,
    shop::{self, HOSTS, Shop},
};
use serde_json::Value;

/// Returns the running replicas of each replicated service.
fn replicas(daemon: &Daemon) -> BTreeMap<String, u64> {
    let listed = daemon.run(&[
        "service",
        "ls",
        "--format",
        "{{.Name}} {{.Mode}} {{.Replicas}}",
    ]);
    let rows = listed.stdout.lines().filter_map(|line| {
        let (name, counts) = line.split_once(" replicated ")?;
        Some((name.to_owned(), counts.split_once('/')?.0.parse().ok()?))
    });
    rows.collect()
}

fn prediction(daemon: &Daemon) -> Vec<Value> {
    let id = daemon.node_id();
    wait::until("a prediction without unknowns", || {
        let said = daemon.run(&["cluster", "check", "--by", "node.id", "--format", "json"]);
        let mut losses = said
            .stdout
            .lines()
            .map(|line| serde_json::from_str::<Value>(line).expect(line));
        let own = losses.find(|loss| loss["Name"] == format!("node.id={id}"));
        let effects = own.and_then(|loss| loss["Effects"].as_array().cloned());
        effects
            .filter(|all| all.iter().all(|one| one["Outcome"] != "unknown"))
            .ok_or(said)
    })
}

#[muster_lab::test(full(embedded), lease = 15, minutes = 15, alone)]
fn a_power_cut_of_each_host_of_the_shop_does_what_was_predicted() {
    require!(shop::present());
    let mut shop = Shop::prepare(binary());
    assert!(shop.deploy("1.0.0").status.success());
    shop.wait_open("1.0.0");
    let whole = replicas(&shop.site.cluster[0]);
    let mut stopped = Vec::new();
    for host in 0..HOSTS {
        let mut expected = whole.clone();
        let other = (host + 1) % HOSTS;
        for effect in prediction(&shop.site.cluster[host]) {
            println!("without host {host}: {}", effect["Summary"]);
            if let Some(count) = effect["Service"]
                .as_str()
                .and_then(|name| expected.get_mut(name))
            {
                *count = effect["ReplicasAfter"].as_u64().expect("a number");
            }
        }
        let wait_for = |shop: &Shop, expected: &BTreeMap<String, u64>, is_down| {
            wait::until(&format!("the replicas {expected:?}"), || {
                let daemon = &shop.site.cluster[other];
                let nodes = daemon.run(&["node", "ls"]).stdout;
                let found = replicas(daemon);
                (nodes.contains("Down") == is_down && found == *expected)
                    .then_some(())
                    .ok_or((nodes, found))
            });
        };
        shop.site.power_off(host);
        wait_for(&shop, &expected, true);
        println!("after the power cut: {expected:?}");
        stopped.extend(
            expected
                .into_iter()
                .filter(|(_, count)| *count == 0)
                .map(|(name, _)| name),
        );
        shop.site.power_on(host);
        wait_for(&shop, &whole, false);
        shop.site.cluster.wait_managers(other, HOSTS);
        shop.wait_open("1.0.0");
    }
    stopped.sort();
    assert_eq!(stopped, ["shop_cache", "shop_db"]);
}

const FILE: &str = "
x-app: &app {image: 'app:1', restart: always, deploy: {update_config: {monitor: 1ms}}}
services:
  web: {<<: *app, depends_on: {migrate: {condition: service_completed_successfully}}}
  www: {<<: *app, depends_on: [web]}
  migrate: {image: 'app:1', command: 'sleep 0', depends_on: [db], deploy: {mode: replicated-job}}
  db: {<<: *app, volumes: ['db:/db'], x-muster: {may_stop: '${MAY_STOP:-false}'}}
volumes: {db: }
x-muster: {spread: true}";

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn the_check_names_each_gap_until_it_is_closed() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &engine::real(), 3);
    laptop.load_busybox(&["app:1", "rare:1"]);
    let with_route = "depends_on: [web], x-muster: {routes: ['shop.test:80']}";
    laptop.write(
        "compose.yml",
        &FILE.replace("depends_on: [web]", with_route),
    );
    laptop.add_token("other", "--role viewer --stack other");
    let said = laptop.ok("admin cluster update --backups optional; admin up -p shop 2>&1");
    assert!(
        said.contains("would then stop service shop_db, and take shop.test offline;"),
        "{said}"
    );
    let says = |words: &str| {
        laptop.until(&format!(
            "! admin cluster check >said; grep -F '{words}' said || ! cat said"
        ))
    };
    says("service shop_db stops: it waits for volume shop_db");
    says("volume shop_db is unavailable: it has no backup");
    says("service shop_web is impaired");
    says("service shop_www is impaired");
    says("shop.test is offline until the host returns; no backup of volume shop_db");
    let said = laptop.fails(
        "admin cluster check",
        "`x-muster.standby.max_loss` in the file of stack shop",
    );
    assert!(!said.contains("may_stop"), "{said}");
    laptop.fails(
        "admin cluster check --by node.labels.typo",
        "no node has node.labels.typo",
    );
    assert!(
        laptop
            .ok("admin status")
            .contains("see `muster cluster check`")
    );
    assert!(
        !laptop
            .ok("muster --context other cluster check")
            .contains("shop")
    );

    laptop.ok(
        "mkdir store; admin backup-store add local $PWD/store; admin volume backup shop_db
        MAY_STOP=true admin up -p shop",
    );
    let said = laptop.until("admin cluster check");
    assert!(
        said.contains("store local is a directory of the same host")
            && said.contains("restart elsewhere: shop_web"),
        "{said}"
    );
    laptop.until(
        "{ admin status || true; } | tail -1 >said
        grep 'shop.test is offline until the host returns, as may_stop allows' said || ! cat said",
    );

    laptop.ok("admin backup-store rm --accept fewer-backups local
        for socket in $SOCKET1 $SOCKET2; do muster -H $socket image rm rare:1; done
        admin service create -d --name rare rare:1");
    // Docker Engine pins it by a digest, which a registry might have.
    says(if laptop.engines.is_empty() {
        "service rare stops: no other node that fits has the image rare:1"
    } else {
        "has the image rare:1"
    });
    laptop.fails("admin cluster check", "`muster image push rare:1`");
}

/// Waits for a step of the check that has `words`, and runs its first command as it is printed.
fn follow_step(laptop: &Laptop, words: &str, values: &[(&str, &str)]) {
    let step = laptop.until(&format!(
        "{{ admin cluster check || true; }} | grep -F -- '-> ' | grep -F -- '{words}'"
    ));
    let quoted = step.split('`').nth(1).expect(&step);
    let mut command = quoted.strip_prefix("muster ").expect(&step).to_owned();
    for (placeholder, value) in values {
        command = command.replace(placeholder, value);
    }
    laptop.ok(&format!("admin {command}"));
}

#[muster_lab::test(full(embedded), lease = 15)]
fn the_printed_steps_close_the_gaps() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &engine::real(), 3);
    laptop.load_busybox(&["app:1"]);
    let file = "
services:
  db: {image: 'app:1', restart: always, volumes: ['db:/db'], x-muster: {routes: ['shop.test:80']}}
volumes: {db: }
";
    laptop.write("compose.yml", file);
    laptop.ok(
        "mkdir store; admin up -p shop; admin exec shop_db touch /db/rows
        admin node update --label-add disk=fast self
        admin service create -q --name bound --constraint node.labels.disk==fast app:1
        admin service create -q --name apart --replicas 3 --replicas-max-per-node 1 app:1",
    );

    follow_step(&laptop, "--constraint-rm", &[]);
    follow_step(&laptop, "--replicas-max-per-node", &[]);
    follow_step(
        &laptop,
        "backup-store add",
        &[("NAME URL", "local $PWD/store")],
    );
    laptop.until("{ admin cluster check || true; } >said; grep 'set `x-muster.standby.max_loss` .* to 2m' said");
    laptop.write(
        "compose.yml",
        &format!("{file}x-muster: {{standby: {{max_loss: 2m}}}}\n"),
    );
    laptop.ok("admin up -p shop");

    let said = laptop.until("admin cluster check");
    assert!(said.contains("shop.test is back after about"), "{said}");
    assert!(!said.contains("->"), "{said}");
    assert!(
        said.ends_with("the cluster survives the loss of any node"),
        "{said}"
    );
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn a_cluster_can_require_to_survive_each_loss() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &engine::real(), 3);
    laptop.load_busybox(&["app:1"]);
    laptop.write("compose.yml", FILE);
    laptop.add_token("other", "--role viewer --stack other");
    laptop.ok("admin up -p shop; admin cluster update --require survives-host-loss --backups optional
        admin cluster update --task-history-limit 4; admin cluster inspect | grep survives-host-loss");
    let stop = "service shop_db stops: it waits for volume shop_db";
    laptop.fails("admin status >&2", stop);
    assert!(
        !laptop
            .ok("muster --context other status >said || true; grep . said")
            .contains("shop")
    );
    next_steps::problem(&laptop.cluster, "host-loss-risk").follow_with("cluster check", || {
        drop(laptop.ok("MAY_STOP=true admin up -p shop"))
    });
    laptop.until("admin status");

    let everything = "admin service inspect --format '{{.Spec.Labels}}' $(admin service ls -q); admin volume ls -q";
    let before = laptop.ok(everything);
    for change in [
        "up -p shop --dry-run",
        "up -p shop",
        "up -p second",
        "service update --dry-run --label-rm muster.may_stop shop_db",
        "service update --label-rm muster.may_stop shop_db",
        "service create --name db --mount source=data,target=/db app:1",
    ] {
        laptop.fails(
            &format!("admin {change}"),
            "the cluster requires survives-host-loss",
        );
    }
    assert_eq!(laptop.ok(everything), before);

    laptop.ok("admin service scale shop_web=2; admin stack rollback shop 1");
    laptop.fails("admin status >&2", stop);
    laptop.ok("admin service update --label-add muster.may_stop=true shop_db; admin service rollback shop_db");
    laptop.fails("admin status >&2", stop);
    laptop.ok("admin cluster update --require none");
    laptop.until("admin status");
}

#[muster_lab::test(full(embedded), lease = 15)]
fn two_changes_cannot_count_on_the_same_spare_node() {
    require!(busybox::present());
    let laptop = Laptop::new(binary(), &engine::real(), 3);
    laptop.load_busybox(&["app:1"]);
    // Each service takes a node's port, so two of them leave one spare node.
    let create = "admin service create -d --publish mode=host,target=80,published=8099";
    laptop.ok(&format!(
        "admin cluster update --require survives-host-loss
        for name in a b c d e; do {create} --name $name app:1 2>said-$name & done; wait
        [ $(admin service ls -q | wc -l) = 2 ]; [ $(grep -l 'requires survives-host-loss' said-* | wc -l) = 3 ]
        admin service rm $(admin service ls -q | head -1)"
    ));
    laptop.write(
        "compose.yml",
        "services:
  job: {image: 'app:1', command: 'sleep 1000', deploy: {mode: replicated-job}}
  web: {image: 'app:1', depends_on: [job], ports: [{mode: host, target: 80, published: 8099}]}",
    );
    laptop.until("admin stack deploy --dry-run -c compose.yml slow");
    let _deployment = laptop.spawn(0, "admin stack deploy -c compose.yml slow");
    laptop.until("admin service inspect slow_job");
    laptop.fails(
        &format!("{create} --name late app:1"),
        "requires survives-host-loss",
    );
    laptop.ok("admin service rm $(admin service ls --format '{{.Name}}' | grep -v slow)");
    laptop.until(&format!("{create} --dry-run app:1"));
    laptop.fails(
        &format!("{create} --replicas 3 app:1"),
        "requires survives-host-loss",
    );
    laptop.fails("admin service inspect slow_web", "slow_web");
}
