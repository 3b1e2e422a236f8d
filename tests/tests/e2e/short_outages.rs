//! Network cuts that outlast the lease, but not `--keep-for`.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    time::Duration,
};

use muster_lab::{require, wait};
use muster_network::namespace;
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
};
use nix::sys::socket::{setsockopt, sockopt};
use serde_json::Value;

const MANAGERS: usize = 3;
const HOSTS: usize = 4;

fn tasks(lab: &BusyboxCluster, filter: &str) -> BTreeSet<String> {
    let shown = lab.muster(&format!("service ps --quiet {filter} echo"));
    shown.lines().map(str::to_owned).collect()
}

/// Opens connections from inside each task: to every task, and to the service's address.
fn pools(lab: &BusyboxCluster) -> Vec<TcpStream> {
    let address = |text: &str| -> Ipv4Addr {
        text.split(['/', ' '])
            .next()
            .and_then(|ip| ip.parse().ok())
            .expect(text)
    };
    let mut servers = BTreeSet::from_iter(
        (1..=HOSTS).map(|slot| address(&lab.shell(&format!("echo.{slot}"), "hostname -i"))),
    );
    let clients = namespace::holders(&servers);
    assert_eq!(clients.len(), HOSTS);
    let service: Value = serde_json::from_str(&lab.muster("service inspect echo")).expect("JSON");
    servers.insert(address(
        service[0]["Endpoint"]["VirtualIPs"][0]["Addr"]
            .as_str()
            .expect("an address"),
    ));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a runtime");
    let mut all = Vec::new();
    for client in clients {
        for &server in servers.iter().cycle().take(4 * servers.len()) {
            all.push(
                runtime
                    .block_on(namespace::run_in(client, move || connect(server)))
                    .expect("a connection"),
            );
        }
    }
    all
}

fn connect(server: Ipv4Addr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((server, 7))?;
    stream.set_read_timeout(Some(wait::DEADLINE))?;
    // Some probes fall into each cut.
    setsockopt(&stream, sockopt::KeepAlive, &true)?;
    setsockopt(&stream, sockopt::TcpKeepIdle, &5)?;
    setsockopt(&stream, sockopt::TcpKeepInterval, &5)?;
    Ok(stream)
}

/// Waits until each host has noticed that the outage is over.
fn wait_for_rules(lab: &BusyboxCluster) {
    for host in 0..HOSTS {
        wait::until("an empty set of kept tasks", || {
            let sets = lab
                .hosts
                .command(host, "nft")
                .args(["list", "ruleset"])
                .output();
            let sets = String::from_utf8(sets.expect("nft runs").stdout).expect("text");
            let kept = sets
                .split_once("set kept {")
                .and_then(|(_, rest)| rest.split_once('}'));
            kept.filter(|(set, _)| !set.contains("elements"))
                .map(drop)
                .ok_or(sets)
        });
    }
}

fn use_all(pools: &mut [TcpStream], context: &str) {
    for stream in pools {
        let echo = stream
            .write_all(b"a\n")
            .and_then(|()| stream.read_exact(&mut [0; 2]));
        assert!(echo.is_ok(), "{context}: {stream:?}: {echo:?}");
    }
}

#[muster_lab::test(full(embedded, docker), failover, minutes = 10)]
fn containers_and_idle_connections_outlast_cuts_of_6_and_20_seconds() {
    require!(busybox::present());
    let lab = BusyboxCluster::with_managers(binary(), HOSTS, MANAGERS);
    lab.muster("network create app");
    lab.create(
        "echo",
        &format!("--replicas {HOSTS} --network app --init --health-tcp 7 IMAGE nc -ll -p 7 -e cat"),
    );
    let originals = tasks(&lab, "");
    let mut pools = pools(&lab);
    use_all(&mut pools, "before the cuts");
    for kind in ["worker", "follower", "leader"] {
        for seconds in [6, 20] {
            let leader = lab.cluster.leader();
            let host = match kind {
                "worker" => MANAGERS,
                "follower" => (leader + 1) % MANAGERS,
                _ => leader,
            };
            let (known, context) = (
                tasks(&lab, ""),
                format!("a cut of {seconds} s of the {kind}"),
            );
            lab.hosts.cut_for(host, Duration::from_secs(seconds));
            lab.cluster.wait_managers(0, MANAGERS);
            lab.cluster.wait_ready(0);
            wait::until(&format!("the original tasks alone after {context}"), || {
                let wanted = tasks(&lab, "--filter desired-state=running");
                if wanted == originals {
                    Ok(())
                } else {
                    Err(lab.muster("service ps echo"))
                }
            });
            // An election can take so long that the shorter cut is over before the lease.
            assert!(
                seconds == 6 || tasks(&lab, "") != known,
                "no successor started in {context}"
            );
            wait_for_rules(&lab);
            use_all(&mut pools, &context);
        }
    }
}
