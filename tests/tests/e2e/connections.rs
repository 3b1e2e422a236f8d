//! Connections to tasks that are replaced, stop or are lost.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
};

/// Sends each line back, on port 7.
const ECHO: &str = "nc -ll -p 7 -e cat";

fn get(address: SocketAddr) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))?;
    stream.set_read_timeout(Some(Duration::from_secs(2)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response).map(|_| response)
}

#[muster_lab::test(full(embedded, docker))]
fn a_port_in_host_mode_leads_to_the_present_container() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    lab.muster("network create --internal back");
    lab.muster("network create front");
    for (name, port, networks) in [
        ("plain", 8000, ""),
        ("behind", 8001, "--network back --network front"),
    ] {
        lab.create(
            name,
            &format!(
                "{networks} --health-cmd true --update-monitor 0s -p \
                 published={port},target=80,mode=host IMAGE"
            ),
        );
        for _ in 0..3 {
            let own = lab.shell(name, "hostname");
            wait::until("the port to lead to the new container", || {
                match get((lab.hosts.address(0), port).into()) {
                    Ok(response) if response.contains(&own) => Ok(()),
                    other => Err(other),
                }
            });
            lab.muster(&format!("service update --quiet --force {name}"));
        }
    }
}

/// A wait for the idle connections would outlast the test's deadline.
#[muster_lab::test(full(embedded), release(docker))]
fn idle_connections_delay_no_stop_and_the_process_gets_its_grace_period() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    lab.muster("network create app");
    let slow = |seconds: u32| {
        format!(
            "trap 'sleep {seconds}; echo clean; exit' TERM; {ECHO} & while :; do sleep 1000 & \
             wait $!; done"
        )
    };
    for (name, port, grace, seconds) in [("patient", 7000, "10m", 0), ("slow", 7001, "12s", 6)] {
        lab.create_with(
            name,
            &format!(
                "--network app -p {port}:7 --stop-grace-period {grace} --health-tcp 7 IMAGE sh -c"
            ),
            &[&slow(seconds)],
        );
        let pool = format!("(echo hello; sleep 1000) | nc {name} 7");
        lab.create_with(
            &format!("{name}-pool"),
            "--network app --init --health-cmd true IMAGE sh -c",
            &[&pool],
        );
        lab.until_shown(&format!("service logs {name}-pool"), "hello");
        let mut idle = TcpStream::connect((lab.hosts.address(0), port)).expect("the port is open");
        idle.write_all(b"a\n")
            .and_then(|()| idle.read_exact(&mut [0; 2]))
            .expect("an echo");
        lab.muster(&format!(
            "service update --detach --force --update-order stop-first {name}"
        ));
        lab.until_shown(&format!("service logs {name}"), "clean");
    }
}

#[muster_lab::test(full(embedded), release(docker), failover, paired)]
fn connections_to_a_task_on_a_lost_host_are_reset() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create app");
    lab.muster("cluster update --keep-for 1h");
    // It sends no response to `slow`, and an endless one to `download`.
    let server = "while read -r line; do case $line in slow) ;; download) while sleep 0.2; do echo ping; done;; \
                  *) echo $line;; esac; done";
    lab.create_with(
        "db",
        "HOST1 --network app --init --health-tcp 7 IMAGE nc -ll -p 7 -e sh -c",
        &[server],
    );
    let clients = [
        ("download", "db", "echo download; sleep 1000"),
        ("waiting", "db", "sleep 0.1; echo slow; sleep 1000"),
        (
            "waiting-direct",
            "tasks.db",
            "sleep 0.1; echo slow; sleep 1000",
        ),
        ("busy", "db", "sleep 0.2"),
        ("direct", "tasks.db", "sleep 0.2"),
        ("later", "db", "until [ -e /tmp/go ]; do sleep 0.2; done"),
        ("idle", "db", "sleep 1000"),
    ];
    for (name, server, then) in clients {
        let script = format!(
            "mkfifo /tmp/in; : >/tmp/out; while echo ping; do until [ -s /tmp/out ]; do sleep 0.1; done; {then}; done \
             >/tmp/in & nc {server} 7 </tmp/in | tee /tmp/out; echo closed; sleep 1000"
        );
        lab.create_with(
            name,
            "HOST0 --network app --init --health-cmd true IMAGE sh -c",
            &[&script],
        );
        assert!(
            !lab.until_shown(&format!("service logs {name}"), "ping")
                .contains("closed")
        );
    }
    lab.power_off(1);
    for (name, ..) in clients {
        let logs = format!("service logs {name}");
        let cause = match name {
            "later" => Some("exec later touch /tmp/go"),
            "idle" => Some("cluster update --keep-for 2s"),
            _ => None,
        };
        if let Some(cause) = cause {
            assert!(!lab.muster(&logs).contains("closed"), "{name}");
            lab.muster(cause);
        }
        lab.until_shown(&logs, "closed");
    }
}

/// Traefik reads the addresses of tasks every 15 s.
#[muster_lab::test(full(embedded), release(docker))]
fn the_address_of_a_replaced_task_leads_to_a_ready_one() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create app");
    lab.create(
        "web",
        "HOST1 --network app --health-tcp 80 --update-monitor 0s IMAGE",
    );
    for host in 0..2 {
        lab.create(
            &format!("proxy{host}"),
            &format!("HOST{host} --network app --health-cmd true IMAGE"),
        );
    }
    let old = lab.shell("web", "hostname -i");
    lab.muster("service update --quiet --force web");
    let new = lab.shell("web", "hostname");
    // The update does not wait until the network processes have taken the old address.
    for proxy in ["proxy0", "proxy1"] {
        assert_eq!(
            lab.until_shell(proxy, &format!("timeout 3 wget -qO- http://{old}/")),
            new
        );
    }
}
