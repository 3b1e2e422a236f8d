//! Orderly reboots. Each runs the command of muster-shutdown.service, stops the daemon, and cuts the power.

use std::net::TcpStream;

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    daemon::Engine,
    engine,
    site::{self, HostCluster},
};

use crate::networks::{HEALTH_CHECK, call_during};

const HOSTS: usize = 3;
const PUBLISHED: u16 = 8080;
/// Requests that `web` makes for one request of a client. A stopping task gets only 10 s to finish them.
const BATCH: u32 = 20;

/// Logs each signal that it or its child gets. After the first one, it needs the name and the service `db`.
const CLIENT: &str = "for s in TERM INT; do trap \"echo main got $s; stop=1\" $s; done
    ( trap 'echo child got TERM; exit' TERM; while :; do sleep 1000 & wait; done ) &
    while [ -z \"$stop\" ]; do sleep 1000 & wait $!; done
    sleep 1; timeout 5 wget -qO /dev/null http://db/ && echo clean end";

/// Returns the output of the command.
pub(crate) fn prepare_shutdown(site: &HostCluster, host: usize) -> String {
    let daemon = &site.cluster[host];
    let mut options = vec![
        format!("--data-dir={}", daemon.data_dir().display()),
        format!("--socket={}", daemon.socket().display()),
    ];
    if engine::real() != Engine::Embedded {
        let socket = site.engines[host].socket();
        options.push(format!("--docker-socket={}", socket.display()));
    }
    let mut command = site.hosts.command(host, binary());
    let output = command.arg("prepare-shutdown").args(options).output();
    let output = output.expect("muster runs");
    assert!(output.status.success(), "{output:?}\n{}", daemon.log());
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

#[muster_lab::test(gate)]
fn a_wrong_data_directory_is_no_host_without_tasks() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = std::process::Command::new(binary())
        .args(["prepare-shutdown", "--data-dir=typo", "--socket=none.sock"])
        .current_dir(dir.path())
        .output()
        .expect("muster runs");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(said.contains("is not the data directory"), "{said}");
}

#[muster_lab::test(full(embedded), release(docker), failover)]
fn a_reboot_of_each_host_in_turn_drops_no_request() {
    require!(site::present());
    let mut site = HostCluster::make(binary(), HOSTS, HOSTS);
    site.cluster[0].ok(&["network", "create", "app"]);
    // The only task of `single` serves until its successor runs. The tasks of `global` cannot move.
    let services = [
        ("single", "--replicas=1", 1),
        ("global", "--mode=global", HOSTS),
        ("web", "--replicas=2 --publish=8080:8000", 2),
    ];
    for (name, flags, _) in services {
        let common = [
            "--network=app",
            "--restart-condition=on-failure",
            HEALTH_CHECK,
        ];
        let flags: Vec<&str> = flags.split(' ').chain(common).collect();
        site.create(name, &flags);
    }
    let mut requests = 0;
    for host in 0..HOSTS {
        let other = (host + 1) % HOSTS;
        let web = (site.hosts.address(other), PUBLISHED).into();
        let mut nested = 0;
        requests += call_during(web, "single", BATCH, || {
            nested = call_during(web, "global", BATCH, || {
                prepare_shutdown(&site, host);
                wait::until("the host to close its published ports", || {
                    TcpStream::connect((site.hosts.address(host), PUBLISHED)).map_or(Ok(()), Err)
                });
                site.cluster[host].stop();
                site.power_off(host);
                site.power_on(host);
                site.cluster.wait_ready(other);
                site.cluster.wait_managers(other, HOSTS);
                for (name, _, tasks) in services {
                    site.cluster[other].wait_running(name, tasks);
                }
            });
        });
        requests += nested;
    }
    println!("{HOSTS} reboots: 0 of {requests} requests failed");
    let availability = site.cluster[0].ok(&["node", "ls", "--format", "{{.Availability}}"]);
    assert_eq!(availability, ["Active"; HOSTS].join("\n"));

    // The last manager has no quorum. Orderly stops could outlast a lease, and move tasks to its host.
    site.cluster[0].kill();
    site.cluster[1].kill();
    assert_eq!(prepare_shutdown(&site, 2), "stopped 1 task");
}

#[muster_lab::test(full(embedded, docker))]
fn containers_get_one_stop_signal_while_their_database_runs_and_return_after_the_reboot() {
    require!(busybox::present());
    let mut lab = BusyboxCluster::make(binary(), 1);
    lab.muster("network create app");
    // All three exit with 0 at their stop signal.
    let common = "--network app --restart-condition on-failure";
    let volume = "--mount type=volume,source=data,target=/data";
    lab.create("db", &format!("{common} {volume} --health-tcp 80 IMAGE"));
    let flags = format!("{common} --stop-signal SIGINT --health-cmd true IMAGE sh -c");
    lab.create_with("client", &flags, &[CLIENT]);
    lab.create("job", "--detach --mode replicated-job IMAGE");
    let wait_running = |lab: &BusyboxCluster| {
        lab.until_shell("db", "wget -qO- http://db/");
        lab.until_shell("job", "test -e /tmp/index.html");
        lab.until_shell("client", "pidof sleep");
    };
    wait_running(&lab);

    for (reboots, has_daemon) in [(1, true), (2, false)] {
        if !has_daemon {
            lab.cluster[0].stop();
        }
        assert_eq!(prepare_shutdown(&lab, 0), "stopped 3 tasks");
        if has_daemon {
            lab.cluster[0].stop();
        }
        lab.power_off(0);
        lab.power_on(0);
        wait_running(&lab);
        let log = lab.muster("service logs --raw client");
        let lines: Vec<&str> = log.lines().collect();
        assert_eq!(lines, ["main got INT", "clean end"].repeat(reboots));
        for service in ["db", "client", "job"] {
            let history = lab.muster(&format!(
                "service ps --format {{{{.CurrentState}}}} {service}"
            ));
            let has_exited_by_itself = history.contains("Complete") || history.contains("Failed");
            assert!(!has_exited_by_itself, "{history}");
        }
    }
}
