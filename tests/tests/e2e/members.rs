//! Readiness, the primary and the disruption budget, with members whose checks the test controls.

mod postgres;

use muster_lab::require;
use muster_tests::{binary, busybox, engine, laptop::Laptop, next_steps};

/// Port 7 echoes, and port 80 has the host name and a response that never ends.
const STACK: &str = r#"
services:
  db:
    image: app:1
    hostname: "db-{{.Task.Slot}}"
    command:
      - sh
      - -c
      - |
        mkdir /tmp/cgi-bin; printf '#!/bin/sh\necho; echo open; exec sleep 999' >/tmp/cgi-bin/stream; chmod +x /tmp/cgi-bin/*
        [ $$HOSTNAME != db-1 ] || ! mkdir /data/founded || touch /data/primary
        nc -ll -p 7 -e cat & exec serve
    environment: [VERSION]
    volumes: ["data:/data"]
    ports: ["8080:80", "8007:7"]
    deploy: {replicas: 3, placement: {max_replicas_per_node: 1}, update_config: {monitor: 1ms}}
    x-muster:
      routes: ["db.test:80,tls=off"]
      ready: {cmd: "test ! -e /data/unready", retries: 1, timeout: 30s}
      primary: {cmd: [test, -e, /data/primary], timeout: 30s}
  client: {image: "app:1", depends_on: [db], deploy: {placement: {constraints: [node.role==manager]}}}
volumes: {data: {name: "db-{{.Task.Slot}}"}}
"#;

const FUNCTIONS: &str = r#"
member() { admin exec shop_db.$1 sh -c "$2"; }
client() { admin exec shop_client sh -c "$1"; }
addresses() { client "nslookup -type=a $1." | grep -c ^Name: || true; }
leads_to() {
    for host in ${2:-$HOST0 $HOST1 $HOST2}; do
        [ "$(curl -fsm 5 $host:8080)" = db-$1 ]; [ "$(curl -fsm 5 -H Host:db.test $host)" = db-$1 ]
    done
    [ "$(client 'for i in 1 2 3 4 5 6; do timeout 5 wget -qO- db; done' | uniq)" = db-$1 ]
}
running() { admin service ps --format '{{.ID}} {{.Name}} {{.CurrentState}}' shop_db | grep ' Running '; }
node_of() { admin volume inspect -f '{{.NodeID}}' db-$1; }
"#;

fn script(lines: &str) -> String {
    format!("{FUNCTIONS}{lines}")
}

fn deployed() -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write("compose.yml", STACK);
    laptop.ok("admin cluster update --backups optional; admin stack deploy -c compose.yml shop");
    laptop.until(&script("leads_to 1"));
    laptop
}

/// Returns the host of a pinned volume.
fn host_of(laptop: &Laptop, volume: &str) -> usize {
    let node = laptop.until(&format!(
        "admin volume inspect -f '{{{{.NodeID}}}}' {volume}"
    ));
    let is_it = |host: &usize| {
        laptop
            .ok(&format!("muster -H $SOCKET{host} info"))
            .contains(&node)
    };
    (0..3).find(is_it).expect("a host")
}

#[muster_lab::test(full(embedded), release(docker), lease = 15)]
fn the_name_the_ports_and_the_routes_follow_the_primary() {
    require!(busybox::present());
    let mut laptop = deployed();
    let ids = script("running | cut -d' ' -f1");
    let before = laptop.ok(&ids);
    laptop.until(&script(
        "running | grep 'db.1 .*(primary)'; [ $(addresses tasks.db) = 3 ]; admin status",
    ));
    laptop.ok(&script("member 3 'touch /data/unready'"));
    laptop.until(&script(
        "[ $(addresses tasks.db)$(addresses all.tasks.db) = 23 ]; client 'wget -qO- db-3'; admin service ls | grep 2/3",
    ));
    laptop.fails(
        "admin status",
        "shop_db.3 gets no traffic: readiness check failed",
    );
    laptop.ok(&script("member 3 'rm /data/unready'"));

    // Each client says when its connection has opened and closed. That to `db-1` has to stay.
    let _clients = laptop.spawn(3, &script(
        r#"for host in $HOST0 $HOST1 $HOST2; do
            (exec 3<>/dev/tcp/$host/8007; echo open >&3; cat <&3 || echo closed) >>clients &
            (curl -sN -H Host:db.test $host/cgi-bin/stream || echo closed) >>clients &
        done
        for name in db db-1; do client "(echo open; sleep 999) | (nc $name 7; echo closed)" >>clients & done; wait"#,
    ));
    laptop.until("[ $(grep -c open clients) = 8 ]");
    laptop.ok(&script("member 2 'touch /data/primary'"));
    laptop.until("(admin status || true) | grep 'shop_db.1 and shop_db.2 claim to be the primary'");
    laptop.ok(&script("leads_to 1; ! grep closed clients"));
    next_steps::problem(&laptop.cluster, "two-primaries").follow_with("demote", || {
        drop(laptop.ok(&script("member 1 'rm /data/primary'")))
    });
    laptop.until(&script(
        "leads_to 2; admin status; [ $(grep -c closed clients) = 7 ]",
    ));

    for node in 0..3 {
        laptop.cluster[node].stop();
        laptop.cluster[node].restart();
    }
    laptop.until(&script("leads_to 2; member 2 'rm /data/primary'"));
    laptop.until("(admin status || true) | grep 'no task passes its primary check'");
    laptop.until(&script("client '! wget -qO- db'"));
    next_steps::problem(&laptop.cluster, "no-primary").follow_with("promote", || {
        drop(laptop.ok(&script("member 2 'touch /data/primary'")))
    });
    laptop.ok(&script("member 2 'rm /data/primary'"));
    laptop.until(&script("client '! wget -qO- db'"));
    assert_eq!(laptop.ok(&ids), before);
    for (flags, said) in [
        ("--max-unavailable 0", "no task could ever be stopped"),
        ("--endpoint-mode dnsrr", "use the endpoint mode vip"),
        (
            "--no-ready-check --ready-interval 5s",
            "no readiness check to time",
        ),
        ("--primary-retries 0", "the primary retries are 0"),
    ] {
        laptop.fails(&format!("admin service update {flags} shop_db"), said);
    }
}

#[muster_lab::test(full(embedded), lease = 15)]
fn with_one_member_lost_no_update_drain_or_backup_stops_a_second() {
    require!(busybox::present());
    let mut laptop = deployed();
    let on_worker =
        |slot| Some((slot, host_of(&laptop, &format!("db-{slot}")))).filter(|(_, host)| *host > 0);
    let (lost, host) = [2, 3].into_iter().find_map(on_worker).expect("a worker");
    let other = 5 - lost;
    let reason = format!("shop_db.{lost} is not ready");
    laptop.ok("mkdir store; admin backup-store add nas $PWD/store --schedule @yearly");
    let ids = script("running | cut -d' ' -f1 | sort");
    let before = laptop.ok(&ids);
    let mut commands = Vec::new();
    laptop.while_powered_off(host, |laptop| {
        laptop.until("admin node ls | grep Down");
        laptop.until(&script(&format!(
            "[ $(addresses db-{lost}) = 0 ]; client 'nslookup -type=a db-{lost}. && ! nslookup -type=a db-9.'"
        )));
        let drain = format!(
            "admin node update --availability drain --keep-volumes --wait $(node_of {other})"
        );
        laptop.fails(&script(&drain), &reason);
        laptop.ok(&script(&format!(
            "admin node update --availability active $(node_of {other})"
        )));
        for (log, command) in [
            (
                "backup",
                format!("admin volume backup --store nas --method stop db-{other}"),
            ),
            (
                "update",
                "VERSION=2 admin stack deploy -c compose.yml shop".to_owned(),
            ),
        ] {
            commands.push(laptop.spawn(3, &format!("{command} &>{log}; echo succeeded >>{log}")));
            laptop.until(&format!("cat {log}; grep '{reason}' {log}"));
        }
        assert_eq!(laptop.ok(&ids), before);
    });
    laptop.until("cat backup update; grep succeeded backup; grep succeeded update");
    laptop.until(&script("leads_to 1; admin status"));
}
