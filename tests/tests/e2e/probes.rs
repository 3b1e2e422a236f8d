//! Nodes whose heartbeats arrive, and that others cannot reach.

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop, next_steps};

/// Port 8080 and a route lead to a task on the last node. All nodes are in two networks.
fn laptop(managers: usize) -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), managers);
    laptop.load_busybox(&["app:1"]);
    laptop.ok(&format!(
        "admin network create --internal safe; admin network create -o encrypted=false plain
        admin service create -q --name each --mode global --network safe --network plain --init app:1
        admin service create -q --name web --constraint node.id=={} --network safe --init -p 8080:80 \
            --route web.test:80 app:1",
        laptop.cluster[2].node_id()
    ));
    laptop.until("admin status");
    laptop
}

fn on(laptop: &Laptop, host: usize, script: &str) {
    let output = laptop.shell(host, script).output().expect("bash runs");
    assert!(output.status.success(), "{script}: {output:?}");
}

fn health(host: usize, words: &str) -> String {
    format!(
        "curl -sSm 30 -w '%{{http_code}}' http://$HOST{host}/.well-known/muster/health | xargs | \
         tee /dev/stderr | grep '{words}'"
    )
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_blocked_path_is_a_problem_and_a_node_that_cannot_serve_fails_its_health_path() {
    require!(busybox::present());
    let laptop = laptop(1);
    for (rule, path, way) in [
        (
            "-p tcp --syn --dport 7377",
            "at $HOST2:7377",
            "muster doctor",
        ),
        ("-i eth0 -p udp", "in unencrypted networks", "pass UDP"),
    ] {
        on(
            &laptop,
            2,
            &format!("iptables -t raw -I PREROUTING {rule} -j DROP"),
        );
        laptop.until(&format!(
            "(admin status || true) | tee /dev/stderr | grep \"cannot connect to it {path}\""
        ));
        laptop.ok(&health(1, "ok 200"));
        // The node is in every broken pair, so the others get no blame.
        laptop.until(
            "(admin status --format '{{.Affected}}' || true) >said; grep , said; [ $(wc -l <said) = 1 ]",
        );
        next_steps::problem(&laptop.cluster, "node-unreachable")
            .follow_with(way, || on(&laptop, 2, "iptables -t raw -D PREROUTING 1"));
        laptop.until("admin status");
    }

    // The other nodes leave the networks.
    laptop.ok("admin service rm each");
    on(
        &laptop,
        1,
        "iptables -t raw -I PREROUTING -s $HOST0,$HOST2 -j DROP",
    );
    laptop.until(&health(1, "cannot reach.* 503"));
    laptop.ok(&health(0, "ok 200"));
    laptop.until(
        "(admin status || true) >said; grep 'it is down' said; ! grep 'cannot connect' said",
    );
    // It reaches the task again, and still no manager.
    on(
        &laptop,
        1,
        "iptables -t raw -D PREROUTING -s $HOST2 -j DROP",
    );
    laptop.until(&health(1, "ok 200"));

    let _shutdown = laptop.spawn(
        1,
        "muster prepare-shutdown --data-dir $DATA1 --socket $SOCKET1",
    );
    laptop.until(&format!(
        "{}; curl -fsm 2 http://$HOST1:8080/",
        health(1, "shutting down 503")
    ));
}

#[muster_lab::test(full(embedded), lease = 15)]
fn a_front_end_without_its_back_end_fails_the_health_path() {
    require!(busybox::present());
    let laptop = laptop(1);
    laptop.ok("admin service update -q --route-rm web.test web; admin service update -q --route-add each.test:80 each");
    laptop.until("curl -fsm 2 -H 'Host: each.test' http://$HOST1/");
    on(
        &laptop,
        1,
        "iptables -t raw -I PREROUTING -s $HOST0,$HOST2 -j DROP",
    );
    laptop.until(&health(1, "cannot reach.* 503"));
    laptop.ok(&health(2, "ok 200"));
}

fn set_address(laptop: &Laptop, host: usize, address: &str) {
    // The laptop forwards nothing, so the route leads nowhere.
    let gateway = laptop.hosts.address(3);
    let script = format!(
        "ip -4 address flush dev eth0; ip address add {address}/24 dev eth0; ip route add default via {gateway}"
    );
    on(laptop, host, &script);
}

#[muster_lab::test(full(embedded), lease = 10)]
fn two_workers_swap_their_addresses() {
    require!(busybox::present());
    let laptop = laptop(1);
    set_address(&laptop, 1, "$HOST2");
    set_address(&laptop, 2, "$HOST1");
    for host in [0, 3] {
        on(&laptop, host, "ip neighbour flush dev eth0");
    }
    laptop.until(&format!(
        "admin node inspect {} | grep -F $HOST1:7377; admin status; curl -fsm 2 http://$HOST2:8080/
        for task in $(admin service ps -q -f desired-state=running each); do
            admin exec $task timeout 3 wget -qO- http://web/; done",
        laptop.cluster[2].node_id()
    ));
}

#[muster_lab::test(full(embedded), lease = 30)]
fn a_restart_does_not_hide_a_blocked_path() {
    require!(busybox::present());
    let mut laptop = laptop(1);
    on(
        &laptop,
        2,
        "iptables -t raw -I PREROUTING -s $HOST1 -p tcp --syn --dport 7377 -j DROP",
    );
    laptop.until("(admin status || true) | grep 'cannot connect'");
    laptop.cluster[1].stop();
    laptop.cluster[1].restart();
    laptop.ok("for _ in $(seq 20); do if admin status; then exit 1; fi; done");
}

fn follows_its_address(managers: usize) {
    let mut laptop = laptop(managers);
    let tasks = "admin service ps -q web each | sort";
    let before = laptop.ok(tasks);
    for (last, restarts) in [(201, false), (202, true)] {
        if restarts {
            laptop.cluster[2].stop();
        }
        set_address(&laptop, 2, &format!("${{HOST2%.*}}.{last}"));
        if restarts {
            laptop.cluster[2].restart();
        }
        laptop.until(&format!(
            "admin node inspect {} | grep -F .{last}:7377; curl -fsm 2 http://$HOST1:8080/; admin status
            for task in $(admin service ps -q each); do admin exec $task timeout 3 wget -qO- http://web/; done",
            laptop.cluster[2].node_id()
        ));
    }
    assert_eq!(laptop.ok(tasks), before);
}

#[muster_lab::test(full(embedded), lease = 30)]
fn a_worker_follows_its_detected_address() {
    require!(busybox::present());
    follows_its_address(1);
}

#[muster_lab::test(full(embedded), lease = 30)]
fn a_manager_follows_its_detected_address() {
    require!(busybox::present());
    follows_its_address(3);
}
