//! Networks with real containers on several hosts: names, virtual addresses, the client's address,
//! and traffic through every kind of change.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr, TcpStream},
    panic::{self, AssertUnwindSafe},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
};

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    daemon::Daemon,
    site::{self, HostCluster},
};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

const PUBLISHED: u16 = 8080;
/// Host of the published service. It is not the leader, which the test kills.
pub(crate) const WEB: usize = 1;
/// Minimum number of requests around a change of tasks or of the leader, and around other events.
const MANY: u32 = 10_000;
pub(crate) const SOME: u32 = 1_000;
/// Number of clients, and of the requests that each makes before it checks whether it is done.
const CLIENTS: usize = 2;
const BATCH: u32 = 250;

/// Creates a database on all hosts, and a published service that calls it. The published service is on
/// the host through which the test calls it.
pub(crate) fn create_services(site: &HostCluster) {
    let leader = &site.cluster[0];
    leader.ok(&["network", "create", "app"]);
    leader.ok(&["network", "create", "--opt", "encrypted=false", "plain"]);
    site.create(
        "db",
        &["--mode", "global", "--network", "app", "--network", "plain"],
    );
    let host = format!("node.id=={}", site.cluster[WEB].node_id());
    let flags = ["--network", "app", "-p", "8080:8000", "--constraint", &host];
    site.create("web", &flags);
}

pub(crate) fn published(site: &HostCluster) -> SocketAddr {
    (site.hosts.address(WEB), PUBLISHED).into()
}

/// Makes the published service call another one. Returns the responses with their counts.
pub(crate) fn call_service(site: &HostCluster, name: &str, count: u32) -> BTreeMap<String, u32> {
    let path = format!("/ask?name={name}&count={count}");
    responses(&get(published(site), &path))
}

pub(crate) fn responses(text: &str) -> BTreeMap<String, u32> {
    let lines = text.lines().filter_map(|line| line.split_once(' '));
    lines
        .map(|(count, response)| (response.to_owned(), count.parse().expect("a count")))
        .collect()
}

pub(crate) fn get(to: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(to).expect("the port is open");
    let request = format!("GET {path} HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n");
    stream
        .write_all(request.as_bytes())
        .expect("the request is sent");
    let mut response = String::new();
    stream
        .read_to_string(&mut response)
        .expect("a response in UTF-8");
    let (head, body) = response.split_once("\r\n\r\n").expect("an HTTP response");
    assert!(head.contains(" 200 "), "{path}: {response}");
    body.to_owned()
}

/// Returns the number of requests that got no response, with the reasons.
pub(crate) fn failures(responses: &BTreeMap<String, u32>) -> Vec<(&String, &u32)> {
    let failed = responses
        .iter()
        .filter(|(response, _)| response.starts_with("failed"));
    failed.collect()
}

/// For tasks that start during [`call_during`]. Without a check they get connections before they listen.
pub(crate) const HEALTH_CHECK: &str = "--health-http=8000/healthz";

/// Makes the published service call another one until the change is done, and at least `least` times.
/// No request may fail. Returns the number of requests.
pub(crate) fn call_during(web: SocketAddr, name: &str, least: u32, change: impl FnOnce()) -> u32 {
    let is_done = AtomicBool::new(false);
    let request_count = AtomicU32::new(0);
    let batch = least.min(BATCH);
    let path = format!("/ask?name={name}&count={batch}");
    let client = || {
        while !is_done.load(Ordering::Relaxed) || request_count.load(Ordering::Relaxed) < least {
            let found = responses(&get(web, &path));
            assert_eq!(failures(&found), [], "{found:?}");
            request_count.fetch_add(batch, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        for _ in 0..CLIENTS {
            scope.spawn(client);
        }
        // The clients have to stop after a panic, too.
        let changed = panic::catch_unwind(AssertUnwindSafe(change));
        is_done.store(true, Ordering::Relaxed);
        changed.unwrap_or_else(|cause| panic::resume_unwind(cause));
    });
    request_count.into_inner()
}

#[muster_lab::test(full(embedded), release(docker), minutes = 10)]
fn services_talk_by_name_through_every_change() {
    require!(site::present());
    let mut site = HostCluster::make(binary(), 3, 3);
    create_services(&site);
    changes_of_tasks(&site);
    failures_of_the_host(&mut site);
    scale_down_in_a_plain_network(&site);
    without_managers(&site);
    leaving_removes_everything(&site);
}

fn changes_of_tasks(site: &HostCluster) {
    let cluster = &site.cluster;
    let found = call_service(site, "db", 300);
    assert_eq!(failures(&found), [], "{found:?}");
    assert_eq!(found.len(), 3, "all hosts respond: {found:?}");

    // The database sees the address of the other service's container.
    let shown = cluster[0].ok(&["network", "inspect", "app"]);
    let seen = get(published(site), "/ask?name=db&path=/who&count=20");
    for address in responses(&seen).keys() {
        assert!(shown.contains(&format!("\"{address}\"")), "{seen}{shown}");
        assert!(address.parse::<Ipv4Addr>().is_ok(), "{seen}");
    }

    call_during(published(site), "db", MANY, || {
        cluster[0].ok(&["service", "update", "--force", HEALTH_CHECK, "db"]);
    });
    call_during(published(site), "db", MANY, || {
        let node = cluster[2].node_id();
        cluster[0].ok(&["node", "update", "--availability", "drain", &node]);
        wait::until("the drained node to lose its task", || {
            let shown = cluster[0].ok(&["node", "ps", &node]);
            if shown.contains("Running ") {
                Err(shown)
            } else {
                Ok(())
            }
        });
    });
}

/// Returns the id of the process that keeps the networks of the daemon's node.
fn network_process(daemon: &Daemon) -> Result<Pid, Vec<Pid>> {
    let found = daemon.processes("network-process");
    match found[..] {
        [one] => Ok(one),
        _ => Err(found),
    }
}

/// Kills and replaces processes, and damages the kernel's part, while requests go on.
fn failures_of_the_host(site: &mut HostCluster) {
    let web = published(site);
    let nodes = &site.cluster;
    call_during(web, "db", SOME, || {
        // The last host has been drained, so it needs no networks.
        for node in &nodes.nodes()[..2] {
            let process = network_process(node).expect("one process");
            kill(process, Signal::SIGKILL).expect("it is ours to kill");
            wait::until(
                "the process to be started again",
                || match network_process(node) {
                    Ok(next) if next != process => Ok(()),
                    other => Err(other),
                },
            );
        }
    });

    // The kernel releases the containers' interfaces together with the bridge.
    call_during(web, "db", SOME, || {
        let listed = site.hosts.command(0, "ip").args(["-br", "link"]).output();
        let listed = String::from_utf8(listed.expect("ip runs").stdout).expect("text");
        let bridges = listed.lines().filter_map(|line| line.split(' ').next());
        for bridge in bridges.filter(|name| name.starts_with("mu-")) {
            let mut remove = site.hosts.command(0, "ip");
            let removed = remove.args(["link", "del", bridge]).status();
            assert!(removed.expect("ip runs").success(), "{bridge}");
            wait::until("the daemon to report the repair", || {
                let log = nodes[0].log();
                let repaired = format!("the bridge {bridge} was missing");
                if log.contains(&repaired) {
                    Ok(())
                } else {
                    Err(log)
                }
            });
        }
    });

    // An upgrade is another binary over the same data directory.
    let leader = site.cluster.leader();
    let next = site.hosts.dir().join("muster-next");
    muster_tests::daemon::copy_binary(binary(), &next);
    let node = &mut site.cluster[leader];
    let process = network_process(node).expect("one process");
    call_during(web, "db", MANY, || {
        node.kill();
        node.install(&next);
        node.restart();
        wait::until(
            "the next network process to take over",
            || match network_process(node) {
                Ok(next) if next != process => Ok(()),
                other => Err(other),
            },
        );
    });
}

/// The service belongs to a stack, which gives it further names.
fn scale_down_in_a_plain_network(site: &HostCluster) {
    let manager = &site.cluster[0];
    let label = "com.docker.stack.namespace=shop";
    let flags = ["--replicas", "4", "--network", "plain", "--label", label];
    site.create("shop_stock", &flags);
    manager.ok(&["service", "update", "--network-add", "plain", "web"]);
    for name in ["shop_stock", "stock", "stock.shop", "tasks.stock"] {
        let found = call_service(site, name, 1);
        assert_eq!(failures(&found), [], "{name}");
    }
    call_during(published(site), "stock", MANY, || {
        manager.ok(&["service", "scale", "shop_stock=1"]);
        manager.wait_running("shop_stock", 1);
    });
}

fn without_managers(site: &HostCluster) {
    // The published port needs the daemon of its host, whose manager has no majority alone.
    for node in [0, 2] {
        site.cluster[node].pause();
    }
    let found = call_service(site, "db", SOME);
    for node in [0, 2] {
        site.cluster[node].resume();
    }
    assert_eq!(failures(&found), [], "{found:?}");
    site.cluster.wait_ready(0);
}

/// A network process that has died must not leave its part behind.
fn leaving_removes_everything(site: &HostCluster) {
    let node = &site.cluster[WEB];
    let process = network_process(node).expect("one process");
    kill(process, Signal::SIGSTOP).expect("it is ours to stop");
    let left = node.run(&["leave", "--force"]);
    kill(process, Signal::SIGKILL).expect("it is ours to kill");
    assert!(left.status.success(), "{left:?}");
    let own = ["mu-", "mx-", "muster-"];
    for (binary, arguments) in [("ip", ["-br", "link"]), ("nft", ["list", "tables"])] {
        let listed = site.hosts.command(WEB, binary).args(arguments).output();
        let listed = String::from_utf8(listed.expect("it runs").stdout).expect("text");
        assert!(!own.iter().any(|own| listed.contains(own)), "{listed}");
    }
}
