//! A restored cluster revives no access, and does nothing that the outside notices, until somebody decides.

use muster_lab::{require, wait};
use muster_tests::{
    binary, busybox, engine,
    laptop::{Laptop, PYTHON},
    next_steps,
};

use crate::notifications::SERVER;

/// Calls the laptop's server, which appends to the file with this name.
fn call(laptop: &Laptop, name: &str) -> String {
    let address = laptop.hosts.address(laptop.hosts.count() - 1);
    format!("timeout 3 wget -q -O /dev/null --post-data=1 http://{address}:8000/{name}")
}

#[muster_lab::test(full(embedded, docker), minutes = 8)]
fn a_rehearsal_reaches_nothing_outside_until_it_replaces_the_original() {
    require!(busybox::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(2, &format!("{PYTHON} server.py 2>/dev/null"));
    let worker = |name: &str, flags: &str| {
        let script = format!("serve & while :; do {}; sleep 1; done", call(&laptop, name));
        format!(
            "admin service create -q --name {name} --update-monitor 1ms --stop-grace-period 1s {flags} app:1 \
             sh -c '{script}'\n"
        )
    };
    let script = [
        "admin network create app\n".to_owned(),
        worker("inside", "--network app --replicas 2 -p 8080:80"),
        worker("alone", "-p 8081:80"),
        worker("onhost", "--network host"),
        format!(
            "admin service create -q --name mails --schedule '* * * * *' app:1 {}
             echo http://{}:8000/alive | admin secret create alive -
             admin notify add alive --url-secret alive --format heartbeat --delay 2s",
            call(&laptop, "mails"),
            laptop.hosts.address(2)
        ),
    ];
    laptop.ok(&script.concat());
    laptop.until("ls inside alone onhost alive");
    laptop.ok("head -c 32 /dev/urandom >key; admin backup --key-file key state
        muster -H $SOCKET1 leave --force; admin leave --force; rm -f inside alone onhost alive mails
        admin restore --advertise-addr $HOST0 --key-file key state 2>&1 | grep 'reach nothing outside'
        admin node rm --force $(admin node ls -q --filter role=worker)
        $(admin join-token worker | grep -o 'muster join .*' | sed \"s|muster|muster -H $SOCKET1|\") \\
            --advertise-addr $HOST1");

    // Clients reach the services, and the services reach each other.
    laptop.until(
        "for port in 8080 8081; do curl -fsS -m 5 http://$HOST0:$port/ http://$HOST1:$port/; done",
    );
    laptop.until("admin exec inside timeout 3 wget -q -O- http://inside/");
    laptop.until("admin service ps --no-trunc onhost | grep 'it has the network of its node'");
    for service in ["inside", "alone"] {
        let line = format!("admin exec {service} {}", call(&laptop, service));
        laptop.fails(&line, "Connection refused");
        let of_host = format!("admin exec {service} timeout 3 wget -O- http://$HOST0:8080/");
        laptop.fails(&of_host, "Connection refused");
    }
    // A due time passes.
    laptop.ok("date +%M >minute");
    laptop.until("[ $(<minute) != $(date +%M) ] && [ $(date +%S) -ge 5 ]");
    let reached = laptop.ok("ls inside alone onhost alive mails 2>/dev/null || true");
    assert_eq!(reached, "");
    assert_eq!(
        laptop.ok("admin service ps --quiet --filter desired-state=running mails"),
        ""
    );

    // A firewall that reloads removes the rules.
    let has_rules = "nft list tables | grep -o 'muster-.*-confined'";
    let on_manager = |script: &str| {
        let output = laptop.shell(0, script).output().expect("bash runs");
        output.status.success().then_some(()).ok_or(output)
    };
    on_manager(&format!("nft delete table inet $({has_rules})")).expect("the rules exist");
    wait::until("the rules", || on_manager(has_rules));
    laptop.fails("admin status --format '{{.Kind}}'", "cluster-confined");

    laptop.ok("rm -f inside alone");
    next_steps::problem(&laptop.cluster, "cluster-confined").follow("--replace-original");
    laptop.until("ls inside alone onhost alive mails");
    wait::until("the end of the rules", || {
        on_manager(&format!("! {has_rules}"))
    });
}

#[muster_lab::test(full(embedded))]
fn a_node_of_the_original_ends_the_rehearsal() {
    require!(busybox::present().and_then(|()| require::command(&[PYTHON, "-V"])));
    let mut laptop = Laptop::with_nodes(binary(), &engine::real(), 2, 1);
    laptop.load_busybox(&["app:1"]);
    laptop.write("server.py", SERVER);
    let _server = laptop.spawn(2, &format!("{PYTHON} server.py 2>/dev/null"));
    laptop.ok(
        "admin service create -q --name web --mode global --update-monitor 1ms app:1
        head -c 32 /dev/urandom >key; admin backup --key-file key state",
    );
    laptop.cluster[1].stop();
    laptop.ok("admin leave --force; admin restore --advertise-addr $HOST0 --key-file key state");
    let of_manager = format!(
        "admin exec web.$(admin node inspect --format '{{{{.ID}}}}' self) {}",
        call(&laptop, "web")
    );
    laptop.until(&format!(
        "({of_manager} 2>&1 || true) | grep 'Connection refused'"
    ));
    laptop.cluster[1].restart();
    laptop.until(&of_manager);
    laptop.until("admin status");
}

#[muster_lab::test(gate)]
fn a_restore_revives_no_revoked_access() {
    require!(muster_lab::hosts::present());
    let laptop = Laptop::with_nodes(binary(), &muster_tests::daemon::Engine::Sim, 2, 1);
    laptop.add_token("ci", "--role deployer");
    laptop.add_token("gone", "--role admin");
    laptop.ok("muster -H $SOCKET1 leave; admin join-token -q manager >join
        head -c 32 /dev/urandom >key; admin backup --key-file key state
        admin token rm gone; admin join-token --rotate manager; admin leave --force
        admin restore --advertise-addr $HOST0 --key-file key state 2>&1 | grep 'these tokens are suspended'");
    let call_as =
        |name: &str| format!("MUSTER_TOKEN=$(<{name}) muster -H https://$HOST0:7443 node ls");
    for name in ["ci", "gone"] {
        let hint = format!("muster token confirm {name}");
        laptop.until(&format!("({} 2>&1 || true) | grep '{hint}'", call_as(name)));
        laptop.fails("admin status", &hint);
    }
    laptop.fails(
        "muster -H $SOCKET1 join --advertise-addr $HOST1 --token $(<join) $HOST0",
        "token",
    );

    next_steps::problem_with(&laptop.cluster, "token-suspended", "confirm ci")
        .follow("token confirm");
    laptop.ok("admin cluster update --replace-original");
    laptop.ok(&call_as("ci"));
    laptop.fails(&call_as("gone"), "is suspended");
    laptop.fails("admin token confirm typo", "no token");
    laptop.ok("admin token rm gone");
    laptop.until("admin status");
}

#[muster_lab::test(full(embedded))]
fn a_store_learns_of_a_revocation_at_once() {
    require!(busybox::present());
    let laptop = Laptop::with_nodes(binary(), &engine::real(), 1, 1);
    laptop.add_token("gone", "--role admin");
    laptop.ok("mkdir store; admin backup-store add nas $PWD/store --schedule @yearly >password");
    laptop.until("admin backup-store backup nas");
    laptop.ok("ls store/cluster/snapshots >before; admin token rm gone");
    laptop.until("ls store/cluster/snapshots | grep -E '^[0-9a-f]{64}$' | grep -vxFf before");
    laptop.ok("admin leave --force; admin restore --advertise-addr $HOST0 --store $PWD/store --password-file password");
    assert_eq!(laptop.ok("admin token ls --quiet"), "");
}
