//! Names that applications expect in a network: those of tasks, Docker's DNS server at 127.0.0.11, and port 53.

use std::fs;

use muster_lab::{hosts::Hosts, require, wait};
use muster_tests::{
    binary,
    busybox::{self, BusyboxCluster},
    daemon::{Daemon, Engine},
};

#[muster_lab::test(gate(embedded, docker))]
fn tasks_resolve_by_every_name_that_they_have() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create app");
    lab.create(
        "db",
        "--network app --replicas 2 --hostname db-{{.Task.Slot}} --health-cmd true IMAGE",
    );
    lab.create("web", "--network app --health-cmd true IMAGE");
    let get = |name: &str| lab.until_shell("web", &format!("timeout 3 wget -qO- http://{name}/"));
    let task = lab.muster("service ps --no-trunc --quiet --filter name=db.2 db");
    for name in [
        "db-2",
        "db-2.app",
        &format!("db.2.{task}"),
        &format!("db.2.{task}.app"),
    ] {
        assert_eq!(get(name), "db-2", "{name}");
    }
    for name in ["db.app", "tasks.db.app"] {
        assert!(get(name).starts_with("db-"), "{name}");
    }
    let own = lab.shell("web", "hostname");
    assert_eq!(
        lab.until_shell("db.1", &format!("timeout 3 wget -qO- http://{own}/")),
        own
    );
    let address = lab.shell("db.2", "hostname -i");
    let reverse = lab.shell(
        "web",
        &format!("nslookup {address} | sed -n 's/.*name = //p'"),
    );
    assert_eq!(get(&reverse), "db-2", "{reverse}");

    let found = lab.shell("web", "nslookup -type=a db-2 127.0.0.11");
    assert!(found.contains(&address), "{found}");
    // A query for `db` over TCP, whose response has one record.
    let query = r"printf '\0\24\0\1\1\0\0\1\0\0\0\0\0\0\2db\0\0\1\0\1' | timeout 3 nc 127.0.0.11 53 | head -c 10 | tail -c 1 | od -An -tu1";
    lab.until_shell("web", &format!("test $({query}) = 1"));

    // Peers that have to meet before they are ready.
    lab.create(
        "peer",
        "--detach --network app --replicas 2 --health-cmd false --health-start-period 1h IMAGE",
    );
    lab.until_shell(
        "web",
        "test $(nslookup -type=a all.tasks.peer | grep -c '^Name:') = 2",
    );
    assert!(
        !lab.try_shell("web", "nslookup -type=a tasks.peer")
            .stdout
            .contains("Name:")
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn port_53_can_be_published_beside_a_network() {
    require!(busybox::present());
    for (mode, is_first) in [("ingress", true), ("ingress", false), ("host", false)] {
        let lab = BusyboxCluster::make(binary(), 1);
        lab.muster("network create app");
        let publish = || {
            let ports = ["udp", "tcp"].map(|protocol| {
                format!("-p published=53,target=53,protocol={protocol},mode={mode}")
            });
            let serve = "echo own >/tmp/index.html; exec httpd -f -p 53 -h /tmp";
            lab.create_with(
                "dns",
                &format!("{} --init --health-cmd true IMAGE sh -c", ports.join(" ")),
                &[serve],
            );
        };
        if is_first {
            publish();
        }
        lab.create("web", "--network app --health-cmd true IMAGE");
        if !is_first {
            publish();
        }
        lab.until_shell("web", "timeout 3 wget -qO- http://web/");
        lab.until_shell(
            "web",
            &format!(
                "timeout 3 wget -qO- http://{}:53/ | grep own",
                lab.hosts.address(0)
            ),
        );
    }
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_network_does_not_take_the_address_of_the_hosts_dns_server() {
    require!(busybox::present());
    let hosts = Hosts::make(1);
    let file = hosts.dir().join("resolv.conf");
    fs::write(&file, "nameserver 10.64.0.53\n").expect("a file");
    let mut place = hosts.place(0);
    let script = r#"mount --bind "$0" /etc/resolv.conf && exec "$@""#;
    place.prefix.extend(
        [
            "unshare",
            "--mount",
            "sh",
            "-c",
            script,
            &file.to_string_lossy(),
        ]
        .map(Into::into),
    );
    let mut daemon = Daemon::start_at(binary(), Engine::Embedded, place);
    daemon.init();
    // The node is ready before its description is committed. The version is part of the description.
    wait::until("the node to report its subnets", || {
        let printed = daemon.run(&["node", "ls", "--format", "{{.MusterVersion}}"]);
        if !printed.stdout.trim().is_empty() {
            Ok(())
        } else {
            Err(printed)
        }
    });
    let rejection = daemon.rejected(&["network", "create", "--subnet", "10.64.0.0/24", "chosen"]);
    assert!(rejection.contains("10.64.0.53"), "{rejection}");
    daemon.ok(&["network", "create", "app"]);
    assert!(
        !daemon
            .ok(&["network", "inspect", "app"])
            .contains("10.64.0.0/")
    );
}

#[muster_lab::test(full(embedded), release(docker))]
fn a_task_leaves_a_host_that_has_got_a_route_into_its_network() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create --subnet 10.70.0.0/24 app");
    let added = lab
        .hosts
        .command(1, "ip")
        .args(["route", "add", "10.70.0.0/25", "dev", "eth0"])
        .status();
    assert!(added.expect("ip runs").success());
    lab.create("web", "--detach --network app --replicas 2 IMAGE");
    lab.cluster[0].wait_running("web", 2);
}

#[muster_lab::test(full(embedded, docker))]
fn each_network_of_a_task_reaches_other_hosts() {
    require!(busybox::present());
    let lab = BusyboxCluster::make(binary(), 2);
    lab.muster("network create front");
    lab.muster("network create back");
    lab.muster("network create --opt encrypted=false plain");
    lab.create(
        "api",
        "HOST1 --hostname api --network front --network back --network plain IMAGE",
    );
    for network in ["front", "back", "plain"] {
        let name = format!("in-{network}");
        lab.create(
            &name,
            &format!("HOST0 --hostname {name} --network {network} IMAGE"),
        );
        assert_eq!(
            lab.until_shell("api", &format!("timeout 3 wget -qO- {name}")),
            name
        );
        assert_eq!(lab.until_shell(&name, "timeout 3 wget -qO- api"), "api");
    }
}
