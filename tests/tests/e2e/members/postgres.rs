//! The shop on `deploy/examples/postgres`, with a client on each host that notes its acknowledged rows.

use std::io::{self, Write};

use muster_lab::{require, wait};
use muster_tests::{binary, engine, laptop::Laptop, shop};

use super::host_of;

const WRITER: &str = r#"
services:
  worker: {deploy: {replicas: 0}}
  writer:
    image: shop/patroni:1.0.0
    command: sh -c 'exec python3 /notes/writer.py /notes/rows-$$HOSTNAME'
    init: true
    secrets: [db_password]
    networks: [back]
    volumes: [{type: bind, source: "$HOME/notes", target: /notes, x-muster: {scope: shared}}]
    depends_on: [db]
    deploy: {mode: global, labels: {muster.shares_data: "true"}}
"#;

const FUNCTIONS: &str = r#"
primary() { admin service ps --format '{{.Name}} {{.CurrentState}}' shop_db | grep -Po '\.\K\d(?= .*\(primary\))'; }
sql() { admin exec shop_db.$(primary) psql -qAt shop -c "$1"; }
timeline() { cut -d' ' -f3 notes/rows-* | sort | tail -n 1; }
"#;

/// After a partition, a former primary can still believe that it has the lock. A cut rarely hits that moment,
/// so this calls Patroni's code for it.
const STALE_LOCK: &str = r#"
import subprocess
from patroni.dcs import get_dcs

settings = {"scope": "stale", "ttl": 20, "loop_wait": 2, "retry_timeout": 8}
old, new = (get_dcs({**settings, "name": name, "etcd3": {"hosts": "etcd-1:2379"}}) for name in ["old", "new"])
ctl = ["etcdctl", "--endpoints", "etcd-1:2379"]
old.get_cluster()
assert old.attempt_to_acquire_leader()
stale = old.get_cluster()
subprocess.check_output([*ctl, "lease", "revoke", f"{int(stale.leader.session):x}"])
assert new.attempt_to_acquire_leader()
old.update_leader(stale, None)
subprocess.run([*ctl, "get", "--print-value-only", "/service/stale/leader"])
"#;

fn script(lines: &str) -> String {
    format!("{FUNCTIONS}{lines}")
}

fn deployed() -> Laptop {
    let laptop = Laptop::new(binary(), &engine::real(), 3);
    for image in ["patroni", "redis", "nginx", "api-1.0.0"].map(shop::archive) {
        let image = image.display();
        laptop.ok(&format!("for socket in $SOCKET0 $SOCKET1 $SOCKET2; do muster -H $socket image load {image}; done"));
    }
    let tests = env!("CARGO_MANIFEST_DIR");
    laptop.write("writer.yml", WRITER);
    laptop.ok(&format!(
        r#"cp -r {tests}/../deploy/examples/* .; mkdir -p shop/secrets store; mkdir -m 777 notes
        install {tests}/../chaos/src/run/postgres/writer.py notes; admin backup-store add offsite $PWD/store
        cd shop; echo first >secrets/db_password; echo second >secrets/admin_password
        admin stack deploy -c compose.yml -c ../postgres/compose.yml -c patroni.yml -c ../postgres/backup.yml -c ../writer.yml shop"#
    ));
    laptop.until(&script(
        "sql 'set role shop; create table if not exists rows (id text primary key)'",
    ));
    // The first backup copies the images. After a power cut in it, `status` shows its failure until the retry.
    let uploads =
        "admin backup-store backup offsite || [ $(du -sm store/cluster | cut -f1) -ge 16 ]";
    wait::retry(1_000, || laptop.run(uploads)).expect("the export of the images from the engines");
    wait::retry(1_000, || laptop.run("admin backup-store backup offsite")).expect("a backup");
    laptop
}

/// Waits until the cluster could lose another host, and checks that it has every acknowledged row.
fn wait_whole(laptop: &Laptop) {
    // A member that returns may have to copy the WAL, or all data.
    let members = "admin service ls | tee list; [ $(grep -cE 'shop_(db|etcd) .* 3/3' list) = 2 ]";
    wait::retry(1_000, || laptop.run(members)).expect("all members");
    laptop.until("admin status; for host in $HOST0 $HOST1 $HOST2; do curl -fsSm 10 -d '' $host:8080/orders; done");
    laptop.until(&script(
        r#"[ "$(sql "select sync_state from pg_stat_replication where state = 'streaming' order by 1" | xargs)" = 'async sync' ]
        admin exec shop_db.1 as-member patronictl list | grep 'Sync Standby'; [ $(timeline) ]"#,
    ));
    let lost = laptop.until(&script(
        "cut -d' ' -f1 notes/rows-* | sort >noted; sql 'select id from rows' | sort | comm -23 noted -",
    ));
    assert_eq!(lost, "");
}

/// Prints the pause of the writes before the last timeline, and the part of it after the promotion.
fn report(laptop: &Laptop, step: &str) {
    let figures = laptop.ok(&script(
        r#"line=$(timeline); promoted=$(admin exec shop_db.$(primary) stat -c %.3Y /var/lib/postgresql/data/member/pg_wal/$line.history)
        sort -k2n notes/rows-* | awk -v line=x$line -v promoted=$promoted '"x" $3 != line { last = $2; next } !first { first = $2 }
            END { printf "%d rows kept; pause %.1f s, %.1f s of it after the promotion", NR, first - last, first - promoted }'"#,
    ));
    // The test harness does not capture this.
    writeln!(
        io::stderr(),
        "{:?} engine, {step}: {figures}",
        engine::real()
    )
    .expect("stderr");
}

#[muster_lab::test(full(embedded), release(docker), lease = 10, minutes = 15, alone)]
fn the_shop_on_patroni_loses_no_row() {
    require!(shop::present());
    let mut laptop = deployed();
    wait_whole(&laptop);
    laptop.write("stale.py", STALE_LOCK);
    assert_eq!(
        laptop.ok("admin exec -i shop_db.1 python3 <stale.py"),
        "new"
    );
    for step in ["power cut", "partition"] {
        let host = host_of(&laptop, &laptop.ok(&script("echo shop_db-$(primary)")));
        let has_failed_over = script(&format!(
            "[ $(timeline) != {} ]",
            laptop.ok(&script("timeline"))
        ));
        if step == "power cut" {
            laptop.until(
                "admin cluster check >said || true; cat said; grep 'shop_db runs 2 of 3: .* elect a primary' said
                [ $(grep -cE 'shop_(db|etcd) runs 2 of 3' said) = 6 ]",
            );
            let other = (host + 1) % 3;
            let as_predicted = format!(
                "[ $(muster -H $SOCKET{other} service ls | grep -cE 'shop_(db|etcd) .* 2/3') = 2 ]"
            );
            laptop.while_powered_off(host, |laptop| {
                laptop.until(&has_failed_over);
                laptop.until(&as_predicted);
            });
        } else {
            laptop.hosts.cut(host);
            laptop.until(&has_failed_over);
            laptop.hosts.heal(host);
        }
        wait_whole(&laptop);
        report(&laptop, step);
    }
    laptop.ok("admin service restart shop_etcd; admin service restart shop_db");
    wait_whole(&laptop);
    report(&laptop, "update");
    follow_the_runbook(&laptop);
    save_the_last_member(&mut laptop);
}

fn follow_the_runbook(laptop: &Laptop) {
    // The members of a host that is gone for good begin empty.
    laptop.ok(&script(
        r#"node_of() { admin volume inspect -f '{{.NodeID}}' $1; }; node=$(node_of shop_db-$(primary))
        admin node update --availability drain --keep-volumes --wait $node
        for volume in shop_{etcd-state,db}-{1,2,3}; do [ $(node_of $volume) != $node ] || admin volume reset $volume; done
        admin node update --availability active $node"#,
    ));
    wait_whole(laptop);
    laptop.ok(&script(
        r#"admin service rm shop_writer; standby=shop_db-$(($(primary) % 3 + 1)); orders=$(sql 'select count(*) from orders')
        admin volume backup $standby; sql 'truncate orders'
        admin volume restore $standby --as dump; admin volume export dump dump.tar
        tar -xOf dump.tar ./dump | admin exec -i shop_db.$(primary) pg_restore --single-transaction --clean --if-exists -d shop
        [ $(sql 'select count(*) from orders') = $orders ]"#,
    ));
}

fn save_the_last_member(laptop: &mut Laptop) {
    let last = (1..=3).find(|slot| host_of(laptop, &format!("shop_db-{slot}")) == 0);
    let exec = format!("admin exec -i shop_db.{}", last.expect("a member"));
    laptop.power_off(2);
    laptop.power_off(1);
    laptop.until("admin recover --yes");
    laptop.until(&format!(
        "{exec} pg_dump --format custom shop </dev/null >last.dump
        {exec} pg_restore --data-only --table rows --file - <last.dump | sort >saved
        [ -s noted ]; [ $(comm -23 noted saved | wc -l) = 0 ]"
    ));
}
