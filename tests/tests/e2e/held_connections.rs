//! New connections between services wait during a planned replacement, and are refused after a loss.

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
};

/// Serves the container's host name, after a time in which nothing listens.
const SERVER: &str = "echo $$ >/tmp/pid; sleep 2; exec serve";
/// Succeeds once the client has been refused repeatedly.
const IS_REFUSED: &str = "[ $(grep -c 'Connection refused' /tmp/errors) -ge 20 ]";

/// Creates a server on any host but the first, and waits until it listens.
fn create_server(lab: &BusyboxCluster, flags: &str) {
    let first = lab.cluster[0].node_id();
    let rest = format!("--network app --init --constraint node.id!={first} {flags} IMAGE sh -c");
    lab.create_with("server", &rest, &[SERVER]);
    lab.until_shell("server", "wget -qO- http://127.0.0.1/");
}

/// Creates a client on the first host. It requests the server by name, over a new connection each time.
fn create_client(lab: &BusyboxCluster) {
    let script = ": >/tmp/errors; while sleep 0.05; do wget -qO- http://server/ >>/tmp/served 2>>/tmp/errors || \
                  echo failed >>/tmp/errors; done";
    lab.create_with(
        "client",
        "HOST0 --network app --init --health-cmd true IMAGE sh -c",
        &[script],
    );
    lab.until_shell("client", &has_reached(1));
}

/// Returns a script that succeeds once this number of tasks has responded to the client.
fn has_reached(tasks: usize) -> String {
    format!("[ $(sort -u /tmp/served | wc -l) -ge {tasks} ]")
}

#[muster_lab::test(full(embedded, docker))]
fn no_request_fails_while_a_service_that_stops_first_is_replaced() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 3);
    lab.muster("network create app");
    create_server(&lab, "--mount source=media,target=/media");
    create_client(&lab);
    let node = lab.cluster[lab.host_of_volume(0, "media")].node_id();
    let changes = [
        // Without a health check, the successor is ready before it listens.
        "service update --quiet --force server".to_owned(),
        "service update --quiet --health-tcp 80 --health-start-period 1m server".to_owned(),
        "service rollback --quiet server".to_owned(),
        format!("node update --availability drain --wait {node}"),
    ];
    for (index, change) in changes.iter().enumerate() {
        lab.muster(change);
        lab.until_shell("client", &has_reached(index + 2));
        let errors = lab.shell("client", "cat /tmp/errors");
        assert_eq!(errors.trim(), "", "during `{change}`");
    }
    let served = lab.shell("client", "wc -l </tmp/served");
    println!("FIGURE: 0 of {} requests failed", served.trim());
}

#[muster_lab::test(full(embedded, docker), failover)]
fn connections_are_refused_after_a_task_is_killed_or_its_host_is_lost() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 3);
    lab.muster("network create app");
    let spare = lab.cluster[2].node_id();
    // The pause keeps each successor waiting. A client could otherwise miss the outage between two of its SYNs.
    let pause = format!("node update --availability pause {spare}");
    lab.muster(&pause);
    create_server(
        &lab,
        "--update-order stop-first --health-tcp 80 --health-start-period 1m",
    );
    create_client(&lab);

    lab.power_off(1);
    wait_for_refusal(&lab);
    lab.muster(&format!("node update --availability active {spare}"));
    lab.until_shell("client", &has_reached(2));

    lab.muster(&pause);
    lab.shell("client", ": >/tmp/errors");
    // The command may end with its container.
    drop(lab.try_shell("server", "kill -9 $(cat /tmp/pid)"));
    wait_for_refusal(&lab);
}

#[muster_lab::test(full(embedded))]
fn a_hold_expires_without_the_daemon_and_the_managers() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create app");
    create_server(&lab, "--update-order stop-first");
    create_client(&lab);

    // Nothing listens at this port, so the successor never becomes ready.
    lab.muster("service update --detach --health-tcp 81 --health-start-period 10m server");
    wait::until("the hold to begin", || held_addresses(&lab).ok_or("none"));
    lab.cluster[0].kill();
    wait::until("the hold to expire", || {
        held_addresses(&lab).map_or(Ok(()), Err)
    });
    lab.cluster[0].restart();
    lab.until_shell("client", IS_REFUSED);
}

/// Returns the addresses for which the client's host holds connections, as nft lists them.
fn held_addresses(lab: &BusyboxCluster) -> Option<String> {
    let listed = lab
        .hosts
        .command(0, "nft")
        .args(["list", "ruleset"])
        .output();
    let rules = String::from_utf8(listed.expect("nft runs").stdout).expect("text");
    let (_, rest) = rules.split_once("set held {").expect("the set exists");
    let (held, _) = rest.split_once('}').expect("the set ends");
    let (_, addresses) = held.split_once("elements")?;
    Some(addresses.to_owned())
}

/// Waits until the client is refused repeatedly, and checks that its host holds no connection meanwhile.
fn wait_for_refusal(lab: &BusyboxCluster) {
    wait::until("the client to be refused", || {
        assert_eq!(held_addresses(lab), None);
        let printed = lab.try_shell("client", IS_REFUSED);
        if printed.status.success() {
            Ok(())
        } else {
            Err(printed)
        }
    });
}
