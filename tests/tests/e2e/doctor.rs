//! `muster doctor` on broken hosts, and containers behind a firewall like ufw.

use crate::default_backups::until_problems;
use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    next_steps,
    site::{self, HostCluster},
};

use crate::networks::{WEB, call_service, create_services, failures};

/// The structure of ufw's chains with `default reject incoming`, `default reject routed` and `allow 8080/tcp`.
const UFW: &str = "*filter
:ufw-before-input -
:ufw-user-input -
:ufw-reject-input -
:ufw-after-logging-forward -
:ufw-reject-forward -
-A INPUT -j ufw-before-input
-A INPUT -j ufw-reject-input
-A FORWARD -j ufw-after-logging-forward
-A FORWARD -j ufw-reject-forward
-A ufw-before-input -i lo -j ACCEPT
-A ufw-before-input -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A ufw-before-input -j ufw-user-input
-A ufw-user-input -p tcp --dport 8080 -j ACCEPT
-A ufw-reject-input -j REJECT
-A ufw-reject-forward -j REJECT
COMMIT
";

const DOCTOR: [&str; 3] = ["doctor", "--format", "{{.Check}} {{.Result}}: {{.Details}}"];

fn shell(hosts: &Hosts, host: usize, script: &str) -> String {
    let output = hosts.command(host, "sh").args(["-c", script]).output();
    let output = output.expect("sh runs");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits until the findings on this host contain all these strings. A probe can time out on a busy machine.
fn wait_findings(site: &HostCluster, host: usize, expected: &[&str]) {
    wait::until("the findings of doctor", || {
        let printed = site.cluster[host].run(&DOCTOR);
        if expected.iter().all(|line| printed.stdout.contains(line)) {
            Ok(())
        } else {
            Err(printed)
        }
    });
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_port_in_host_mode_that_the_firewall_denies_is_a_problem() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 1);
    let restore = format!("printf %s '{UFW}' | iptables-restore --noflush");
    shell(&lab.hosts, 0, &restore);
    let port = |number: u16| format!("published={number},target=80,mode=host");
    lab.create("allowed", &format!("--publish {} IMAGE", port(8080)));
    lab.create(
        "local",
        &format!("--publish {},host_ip=127.0.0.1 IMAGE", port(8081)),
    );
    lab.create("db", &format!("--publish {} IMAGE", port(5432)));
    let said = until_problems(&lab, &["port-exposed db"]);
    assert!(
        said.contains("port 5432/tcp is open to everybody") && said.contains("ufw"),
        "{said}"
    );
    next_steps::problem(&lab.cluster, "port-exposed").follow_with("allow it", || {
        shell(
            &lab.hosts,
            0,
            "iptables -A ufw-user-input -p tcp --dport 5432 -j ACCEPT",
        );
    });
    until_problems(&lab, &[]);
}

#[muster_lab::test(full(embedded))]
fn ufw_needs_the_port_for_nodes_and_nothing_else() {
    require!(site::present());
    let site = HostCluster::make(binary(), 2, 1);
    let restore = format!("printf %s '{UFW}' | iptables-restore --noflush");
    shell(&site.hosts, WEB, &restore);
    let port = site.cluster[WEB].address().port();
    let remedy = format!("run `ufw allow {port}/tcp`");
    wait_findings(&site, WEB, &[&remedy, "cannot connect to this host at"]);
    wait_findings(&site, 0, &["nodes problem: cannot connect to"]);

    let allow = format!("iptables -A ufw-user-input -p tcp --dport {port} -j ACCEPT");
    shell(&site.hosts, WEB, &allow);
    let reached = "nodes ok: 1 node reached in both directions";
    wait_findings(&site, WEB, &["firewall ok", reached]);
    create_services(&site);
    wait::until("both tasks to respond to their name", || {
        let found = call_service(&site, "db", 20);
        if failures(&found).is_empty() && found.len() == 2 {
            Ok(())
        } else {
            Err(found)
        }
    });

    site.cluster[WEB].ok(&["leave"]);
    wait::until("Muster's chains to be removed", || {
        let rules = shell(&site.hosts, WEB, "iptables -S");
        if rules.contains("muster-") {
            Err(rules)
        } else {
            Ok(())
        }
    });
}

#[muster_lab::test(gate(embedded))]
fn a_host_without_a_daemon_is_checked_and_left_unchanged() {
    require!(hosts::present());
    let hosts = Hosts::make(1);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let hide_cgroups = "mount -t tmpfs none /sys/fs/cgroup && exec \"$@\"";
    let mut doctor = hosts.command(0, "unshare");
    doctor
        .args(["--mount", "sh", "-c", hide_cgroups, "sh", binary()])
        .args(DOCTOR)
        .args(["--engine", "embedded", "--data-dir"])
        .arg(directory.path().join("data"))
        .env("MUSTER_HOST", directory.path().join("muster.sock"))
        .env("SSL_CERT_FILE", "/dev/null")
        .env("SSL_CERT_DIR", directory.path());
    let output = doctor.output().expect("muster runs");
    let findings = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    for expected in [
        "daemon warning",
        "kernel ok",
        "`cgroup_enable=memory`",
        "engine problem: /sys/fs/cgroup has neither",
        "nft ok",
        "ports ok",
        "certificates problem",
    ] {
        assert!(findings.contains(expected), "{expected}: {findings}");
    }
    assert_eq!(directory.path().read_dir().expect("a directory").count(), 0);
}
