//! Network cuts that outlast the lease, but not `--keep-for`.

use std::{
    collections::BTreeSet,
    io::{self, Read, Write},
    net::{Ipv4Addr, TcpStream},
    time::Duration,
};

use muster_lab::{namespace::NetworkNamespace, require, wait};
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

/// Opens connections from inside each task: to every task, and to the service's address. Each host also connects to its
/// published port.
fn pools(lab: &BusyboxCluster) -> Vec<TcpStream> {
    let address = |text: &str| -> Ipv4Addr {
        text.split(['/', ' '])
            .next()
            .and_then(|ip| ip.parse().ok())
            .expect(text)
    };
    let mut servers: BTreeSet<_> = (1..=HOSTS)
        .map(|slot| address(&lab.shell(&format!("echo.{slot}"), "hostname -i")))
        .collect();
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
                    .block_on(namespace::run_in(client, move || connect(server, 7)))
                    .expect("a connection"),
            );
        }
    }
    for host in 0..HOSTS {
        all.extend((0..2 * HOSTS).map(|_| connect_at(lab, host, 7)));
    }
    all
}

/// Connects from the host itself, so only the hop between the nodes is cut.
fn connect_at(lab: &BusyboxCluster, host: usize, port: u16) -> TcpStream {
    let address = lab.hosts.address(host);
    NetworkNamespace::named(lab.hosts.namespace(host))
        .within(|| connect(address, port))
        .expect("a connection")
}

fn connect(server: Ipv4Addr, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((server, port))?;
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

/// A hop is idle only once its last response is acknowledged, which the kernel delays.
fn wait_for_acknowledgements(lab: &BusyboxCluster) {
    for host in 0..HOSTS {
        wait::until("no retransmission timer", || {
            let listed = lab.hosts.command(host, "ss").arg("-tno").output();
            let sockets = String::from_utf8(listed.expect("ss runs").stdout).expect("text");
            let is_waiting = |line: &str| line.starts_with("ESTAB") && line.contains("timer:(on,");
            (!sockets.lines().any(is_waiting))
                .then_some(())
                .ok_or(sockets)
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

#[muster_lab::test(full(embedded), release(docker), failover, paired, minutes = 10)]
fn containers_and_idle_connections_outlast_cuts_of_6_and_20_seconds() {
    require!(busybox::present());
    let lab = BusyboxCluster::with_managers(binary(), HOSTS, MANAGERS);
    lab.muster("network create app");
    lab.create(
        "echo",
        &format!(
            "--replicas {HOSTS} --network app -p 7:7 --init --health-tcp 7 IMAGE nc -ll -p 7 -e cat"
        ),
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
            let known = tasks(&lab, "");
            let context = format!("a cut of {seconds} s of the {kind}");
            wait_for_acknowledgements(&lab);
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

/// It sends no response to `slow`, an endless one to `download`, and half of one to `GET /half`.
const SERVER: &str = r#"while read -r line; do case $line in
    slow) ;; download) while sleep 0.2; do echo; done;; ping) echo ping;;
    HEAD*) printf 'HTTP/1.1 200 OK\r\n\r\n'; exit;;
    'GET /half'*) printf 'HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nping\n';;
    'GET /socket'*) printf 'HTTP/1.1 101 OK\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nping\n';;
esac; done"#;

fn exchange(stream: &mut TcpStream, request: &str) {
    stream.write_all(request.as_bytes()).expect(request);
    let mut response = Vec::new();
    let mut byte = [0];
    while !response.ends_with(b"ping\n") {
        let read = stream.read_exact(&mut byte);
        assert!(
            read.is_ok(),
            "{request}: {read:?} after {}",
            response.escape_ascii()
        );
        response.extend(byte);
    }
}

#[muster_lab::test(full(embedded), release(docker), failover, paired)]
fn only_idle_connections_through_another_node_outlast_a_cut() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("cluster update --keep-for 5s");
    let flags =
        "HOST1 -p 7:7 --route echo.test:7,tls=off --init --health-tcp 7 IMAGE nc -ll -p 7 -e sh -c";
    lab.create_with("echo", flags, &[SERVER]);
    let open = |(port, request)| {
        wait::until("the port to open", || {
            TcpStream::connect((lab.hosts.address(0), port))
        });
        let mut stream = connect_at(&lab, 0, port);
        exchange(&mut stream, request);
        stream
    };
    let socket = "GET /socket HTTP/1.1\r\nHost: echo.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
    let half = "GET /half HTTP/1.1\r\nHost: echo.test\r\n\r\n";
    let plain = (7, "ping\n");
    let mut expiring = open(plain);
    lab.muster("cluster update --keep-for 1h");
    // The leader sends the setting after a node's next heartbeat, with which the node reports its requests.
    for host in 0..2 {
        exchange(&mut connect_at(&lab, host, 80), socket);
    }
    lab.until_shown("route ls --format {{.Requests}}", "2");
    // It has arrived by the time that the nodes have started and checked a task.
    lab.create(
        "probe",
        "--mode global --init --health-cmd true IMAGE sleep 1000",
    );
    let idle = [plain, (7, socket), (80, socket)].map(open);
    let mut busy = [plain, plain, (7, half), (80, half)].map(open);
    let mut later = open(plain);
    busy[0].write_all(b"slow\n").expect("a request");
    busy[1].write_all(b"download\n").expect("a request");
    busy[1].read_exact(&mut [0; 10]).expect("a download");

    lab.hosts.cut(1);
    let wait_closed = |stream: &mut TcpStream| {
        let error = io::copy(stream, &mut io::sink()).err();
        assert_ne!(
            error.map(|error| error.kind()),
            Some(io::ErrorKind::WouldBlock),
            "{stream:?}"
        );
    };
    busy.iter_mut().for_each(wait_closed);
    later.write_all(b"ping\n").expect("it is still open");
    wait_closed(&mut later);
    wait_closed(&mut expiring);
    lab.hosts.heal(1);
    lab.cluster.wait_ready(0);
    for mut stream in idle {
        exchange(&mut stream, "ping\n");
    }
}
