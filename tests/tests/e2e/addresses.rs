//! Names whose records follow the nodes, against Knot and against a mock of the providers with an API.

use std::{net::Ipv4Addr, time::Instant};

use muster_lab::{require, wait};
use muster_tests::{
    binary, busybox,
    daemon::{Daemon, Engine},
    engine,
    knot::{self, Knot},
    laptop::{Laptop, PYTHON},
    next_steps,
    shop::{self, Shop},
};

const ZONE: &str = "example.test";
const ADD: &str = "admin address add edge.example.test";

/// Three nodes with public addresses and a route. The laptop has the zone.
fn start(engine: &Engine, managers: usize) -> (Laptop, Knot) {
    let laptop = Laptop::new(binary(), engine, managers);
    let knot = Knot::start(&laptop.hosts, 3, ZONE, None);
    knot.add_to(&laptop.cluster[0]);
    laptop.fails(ADD, "no node has a public address");
    if *engine != Engine::Sim {
        laptop.load_busybox(&["app:1"]);
    }
    laptop.ok("for host in $HOST0 $HOST1 $HOST2; do admin node update --public-addr $host $host; done
        admin service create -q --init --name web --mode global --route edge.example.test:80 app:1 serve");
    (laptop, knot)
}

fn ips(laptop: &Laptop, hosts: &[usize]) -> Vec<String> {
    hosts
        .iter()
        .map(|host| laptop.hosts.address(*host).to_string())
        .collect()
}

fn wait_problem(laptop: &Laptop, words: &str) {
    laptop.until(&format!(
        "(admin status --format json || true) | grep '{words}'"
    ));
}

#[muster_lab::test(full(embedded), release(docker), lease = 15, minutes = 15)]
fn a_client_resolves_the_shop_through_a_power_cut() {
    require!(shop::present().and(knot::present()));
    let mut shop = Shop::prepare(binary());
    let deployed = shop.deploy("1.0.0");
    assert!(deployed.status.success(), "{deployed:?}");
    let cluster = &shop.site.cluster;
    let host_of = |service| {
        let tasks = |host: &usize| {
            cluster[*host].ok(&["node", "ps", "--filter=desired-state=running", "self"])
        };
        (0..3)
            .find(|host| tasks(host).contains(&format!("{service}.1")))
            .expect("a node")
    };
    // These have the only copies of their volumes.
    let keepers = ["shop_db", "shop_cache"].map(host_of);
    let victim = (0..3)
        .find(|host| !keepers.contains(host))
        .expect("a third host");
    let knot = Knot::start(&shop.site.hosts, keepers[0], "shop.test", None);
    knot.add_to(&cluster[0]);
    let mut all: Vec<_> = (0..3)
        .map(|host| shop.site.hosts.address(host).to_string())
        .collect();
    all.iter()
        .for_each(|ip| drop(cluster[0].ok(&["node", "update", "--public-addr", ip, ip])));
    cluster[0].ok(&["address", "add", "shop.test"]);
    let visit = |shop: &Shop| {
        let resolved = knot.values("@", "A");
        assert!(resolved.len() >= 2, "{resolved:?}");
        resolved
            .iter()
            .try_for_each(|ip| shop.order_at(ip.parse().unwrap()))
            .map(|()| resolved)
    };
    assert_eq!(
        wait::until("an order at each address", || visit(&shop)),
        all
    );
    shop.site.hosts.power_off(victim);
    shop.site.cluster[victim].kill();
    all.remove(victim);
    assert_eq!(
        wait::until("an order at each address", || visit(&shop)),
        all
    );
}

#[muster_lab::test(full(embedded), release(docker), failover, paired)]
fn records_follow_a_lost_leader_a_drain_and_a_shutdown_but_no_daemon() {
    require!(busybox::present().and(knot::present()));
    let (mut laptop, knot) = start(&engine::real(), 3);
    laptop.ok(&format!("{ADD} --ttl 5"));
    let all = ips(&laptop, &[0, 1, 2]);
    let leader = laptop.cluster.leader();
    assert_eq!(knot.values("edge", "A"), all);
    laptop.while_powered_off(leader, |laptop| {
        let others: Vec<_> = (0..3).filter(|host| *host != leader).collect();
        let began = Instant::now();
        knot.wait_for("edge", "A", &ips(laptop, &others));
        println!("the leader has left the zone after {:?}", began.elapsed());
    });
    knot.wait_for("edge", "A", &all);
    laptop.cluster[1].kill();
    laptop.until("admin address ls | grep 'current.*daemon away'");
    assert_eq!(knot.values("edge", "A"), all);
    laptop.cluster[1].restart();

    knot.update(&format!("add @ NS ns2\nadd ns2 A {}", all[0]));
    let secondary = Knot::start(&laptop.hosts, 0, ZONE, Some(&knot));
    let drain = "admin node update --availability drain --wait $HOST2";
    laptop.until(&format!(
        "({drain} --timeout 2s 2>&1 || true) | grep 'waiting for the DNS server ns2'"
    ));
    secondary.refresh();
    laptop.ok(drain);
    assert_eq!(secondary.values("edge", "A"), all[..2]);
    laptop.ok("curl -skf --connect-to ::$HOST2: https://edge.example.test/");
    laptop.ok("admin node update --availability active $HOST2");
    knot.wait_for("edge", "A", &all);
    let _shutdown = laptop.spawn(
        2,
        "muster prepare-shutdown --data-dir $DATA2 --socket $SOCKET2",
    );
    knot.wait_for("edge", "A", &all[..2]);
    laptop.until("admin address ls | grep 'shutting down'");
}

#[muster_lab::test(full(embedded))]
fn foreign_records_stay_and_wrong_input_changes_nothing() {
    require!(knot::present());
    let (laptop, knot) = start(&Engine::Sim, 1);
    knot.update("add edge A 192.0.2.1\nadd edge TXT mail\nadd www CNAME ns\nadd * CNAME edge");
    laptop.add_token("ci", "--role deployer");
    let zone = format!(
        "admin dns-zone add --provider rfc2136 --server {}",
        knot.address
    );
    laptop.ok("echo hmac-sha256:ops:a2V5 | admin secret create wrong -; echo a2V5 | admin secret create bare -");
    for (command, reason) in [
        (
            &*format!("{zone} {ZONE} --credentials wrong"),
            "check the key in secret wrong",
        ),
        (
            &format!("{zone} {ZONE} --credentials bare"),
            "does not hold one TSIG key",
        ),
        (
            &format!("{zone} {ZONE} --credentials none"),
            "names no secret",
        ),
        (
            &format!("{zone} other.test --credentials tsig"),
            "has no zone other.test",
        ),
        (
            &format!("{zone}:54 {ZONE} --credentials tsig"),
            "cannot be reached",
        ),
        (
            &format!("{zone} {ZONE} --credentials tsig --resolver $HOST0:54"),
            ":54 cannot be reached",
        ),
        (ADD, "is in use (192.0.2.1)"),
        (&format!("{ADD} --ttl 0"), "takes no such TTL"),
        (
            "admin address add www.example.test",
            "is a CNAME for ns.example.test",
        ),
        (
            "admin address add badexample.test",
            "no DNS zone of the cluster contains",
        ),
        (
            "admin node update --public-addr $HOST0 $HOST1",
            "is the public address of node",
        ),
        (
            "admin node update --public-addr 0.0.0.0 $HOST1",
            "leads no client",
        ),
        ("admin secret rm tsig", "credentials of the DNS zone"),
        ("muster --context ci address add new.example.test", "admin"),
        (
            "muster --context ci service create -d --secret tsig app:1",
            "tsig",
        ),
    ] {
        laptop.fails(command, reason);
    }
    assert_eq!(knot.values("edge", "A"), ["192.0.2.1"]);
    laptop.ok(&format!(
        "{ADD} --adopt; admin address add new.example.test --constraint node.role==worker"
    ));
    assert_eq!(knot.values("edge", "A"), ips(&laptop, &[0, 1, 2]));
    assert_eq!(knot.values("new", "A"), ips(&laptop, &[1, 2]));
    laptop.fails("admin dns-zone rm example.test", "muster address rm");

    knot.update("add edge A 192.0.2.2");
    laptop.ok("admin node update --public-addr 192.0.2.3 $HOST2");
    wait_problem(&laptop, "did not make: 192.0.2.2");
    wait_problem(&laptop, "192.0.2.3 is unreachable");
    laptop.ok("admin address rm edge.example.test new.example.test; admin service rm web");
    laptop.fails(
        "admin address add covered.example.test",
        "the cluster has no route",
    );
    laptop.ok("admin dns-zone rm example.test; admin status");
    assert_eq!(
        knot.values("edge", "A"),
        [ips(&laptop, &[0, 1]), vec!["192.0.2.2".to_owned()]].concat()
    );
    assert_eq!(knot.values("edge", "TXT"), ["\"mail\""]);
    assert!(knot.values("_muster.edge", "TXT").is_empty());
}

#[muster_lab::test(full(embedded), lease = 10)]
fn records_outlast_a_lost_provider_and_the_loss_of_all_nodes() {
    require!(knot::present());
    let (mut laptop, knot) = start(&Engine::Sim, 1);
    laptop.ok(&format!("{ADD} --constraint node.role==worker"));
    drop(knot);
    laptop.fails(
        "admin node update --availability drain --wait $HOST2",
        "cannot be reached",
    );
    wait_problem(&laptop, "address-not-updated");
    let knot = Knot::start(&laptop.hosts, 3, ZONE, None);
    knot.wait_for("edge", "A", &ips(&laptop, &[1]));
    laptop.fails(
        "admin node update --availability drain --wait $HOST1",
        "no other node serves it",
    );
    laptop.ok("for host in $HOST1 $HOST2; do admin node update --availability active $host; done");
    knot.wait_for("edge", "A", &ips(&laptop, &[1, 2]));
    laptop.until("admin status");

    knot.update("add edge A 192.0.2.2");
    // The leader reads the records when it has to change them.
    laptop.ok("admin node update --availability drain $HOST2");
    next_steps::problem(&laptop.cluster, "address-conflict").follow("--adopt");
    knot.wait_for("edge", "A", &ips(&laptop, &[1]));
    laptop.ok("admin node update --availability active --public-addr 192.0.2.3 $HOST2");
    next_steps::problem(&laptop.cluster, "address-unreachable").follow("--no-check");
    laptop.ok("admin node update --public-addr $HOST2 $HOST2");
    laptop.ok(&format!("{ADD} --check"));
    knot.wait_for("edge", "A", &ips(&laptop, &[1, 2]));

    laptop.power_off(2);
    laptop.power_off(1);
    let unserved = next_steps::problem(&laptop.cluster, "address-unserved").begin("bring one back");
    assert_eq!(knot.values("edge", "A"), ips(&laptop, &[1, 2]));
    laptop.hosts.heal(1);
    laptop.cluster[1].restart();
    unserved.wait_ended(&laptop.cluster);
}

#[muster_lab::test(full(embedded), lease = 10)]
fn a_restored_cluster_waits_for_the_decision_and_its_original_then_stops() {
    require!(knot::present());
    let (laptop, knot) = start(&Engine::Sim, 1);
    laptop.ok(&format!(
        "{ADD}; head -c 32 /dev/urandom >key; admin backup --key-file key saved"
    ));
    let spare = Daemon::start_at(binary(), Engine::Sim, laptop.hosts.place(3));
    let own = knot.address;
    (0..3).for_each(|host| laptop.hosts.deafen(3, host));
    let copy = format!("muster -H {}", spare.host());
    let serial = knot.values("@", "SOA");
    laptop.ok(&format!("{copy} restore --key-file key --advertise-addr {own} saved 2>&1 | grep 'came with a backup'"));
    laptop.ok(&format!("{copy} node update --public-addr {own} self"));
    let zone = format!(
        "dns-zone add --provider rfc2136 --credentials tsig --server {own} edge.example.test"
    );
    for command in ["address add --adopt edge.example.test", &zone] {
        laptop.fails(&format!("{copy} {command}"), "--replace-original");
    }
    laptop.until(&format!(
        "{copy} node ls | grep -c Down | grep 3; {copy} address ls | grep paused"
    ));
    assert_eq!(knot.values("@", "SOA"), serial);
    next_steps::problem(&spare, "zone-inherited").follow("--replace-original");
    knot.wait_for("edge", "A", &[own]);
    drop(spare);
    laptop.hosts.undeafen(3);
    laptop.fails(ADD, "another cluster keeps them");
    assert_eq!(knot.values("edge", "A"), ips(&laptop, &[3]));
}

#[muster_lab::test(full(embedded))]
fn providers_with_an_api_take_records_and_their_errors_are_explained() {
    require!(knot::present());
    let mut laptop = Laptop::with_nodes(binary(), &Engine::Sim, 1, 1);
    laptop.write("mock.py", include_str!("dns_providers.py"));
    let _mock = laptop.spawn(1, &format!("exec {PYTHON} mock.py"));
    let mut place = laptop.hosts.place(0);
    let providers = ["cloudflare", "desec", "digitalocean"];
    let mock: Ipv4Addr = laptop.hosts.address(1);
    place.prefix.push("env".to_owned());
    place.prefix.extend(
        providers.map(|name| format!("{}_API_ENDPOINT=http://{mock}/{name}", name.to_uppercase())),
    );
    laptop.cluster[0].stop();
    laptop.cluster[0].move_to(place);
    laptop.cluster[0].restart();
    laptop.until("curl -s localhost; admin node update --public-addr 192.0.2.1,2001:db8::1 self");
    for provider in providers {
        let add = format!(
            "admin dns-zone add {provider}.test --provider {provider} --credentials {provider}"
        );
        laptop.fails(
            &format!("echo wrong | admin secret create {provider} -; {add}"),
            "denies access",
        );
        laptop.ok(&format!(
            "printf 'right\\r\\n' | admin secret update {provider} -"
        ));
        laptop.fails(&format!("echo 429 >status; {add}"), "limits the rate");
        laptop.fails(&format!("echo 502 >status; {add}"), "cannot be reached");
        laptop.ok(&format!(
            "rm status; {add}; admin address add {provider}.test"
        ));
        laptop.ok(&format!("grep '^{provider}.test AAAA' records"));
        laptop.fails(
            &format!("admin address add --ttl 5 a.{provider}.test"),
            "takes no such TTL",
        );
    }
    // Somebody turns on Cloudflare's proxy for a record that is about to be replaced.
    laptop.ok("echo 192.0.2.1 >proxied");
    laptop.ok("echo 429 >status; admin node update --public-addr 192.0.2.2 self");
    wait_problem(&laptop, "limits the rate");
    next_steps::problem(&laptop.cluster, "address-not-updated")
        .follow_with("fix the cause", || drop(laptop.ok("rm status")));
    laptop.until("admin status; grep -v TXT records | cut -d' ' -f2- | uniq -c | xargs | grep -x '3 A 192.0.2.2'");
    laptop.ok("grep -x 192.0.2.2 proxied; admin address rm cloudflare.test");
    laptop.fails(
        "admin address add --adopt --no-check cloudflare.test",
        "make this one a proxied CNAME",
    );
}
