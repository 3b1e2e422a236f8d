//! Traffic between services while hosts are cut off from each other, and while an engine restarts.

use std::process::Command;

use muster_lab::{require, wait};
use muster_tests::{
    binary,
    site::{self, HostCluster},
};

use crate::networks::{SOME, WEB, call_during, call_service, create_services, failures, published};

/// Host that is cut off. It has no manager and not the published service.
const CUT: usize = 2;

/// Waits until this many tasks of the database respond to the other service, and nobody fails to.
fn wait_responses(site: &HostCluster, tasks: usize) {
    wait::until("the tasks to respond", || {
        let found = call_service(site, "db", 60);
        if failures(&found).is_empty() && found.len() == tasks {
            Ok(())
        } else {
            Err(found)
        }
    });
}

#[muster_lab::test(full(docker), release(embedded), failover)]
fn services_find_each_other_again_after_a_partition() {
    require!(site::present());
    let mut site = HostCluster::make(binary(), 3, 1);
    create_services(&site);
    wait_responses(&site, 3);
    site.hosts.cut(CUT);
    wait_responses(&site, 2);
    site.hosts.heal(CUT);
    wait_responses(&site, 3);
    let found = call_service(&site, "db", SOME);
    assert_eq!(failures(&found), [], "{found:?}");

    // Containers keep running while their engine restarts, and so does their traffic. The embedded
    // engine restarts with the daemon.
    for host in (0..site.engines.len()).take(2) {
        let web = published(&site);
        call_during(web, "db", SOME, || {
            site.engines[host].restart();
        });
    }
    wait_responses(&site, 3);
    flush_rules(&mut site);
    shrink_interface(&site);
}

/// Makes the interface of a host too small for the packets of the network that is not encrypted.
fn shrink_interface(site: &HostCluster) {
    for (mtu, is_expected) in [("1480", true), ("1500", false)] {
        let mut set = site.hosts.command(CUT, "ip");
        let set = set.args(["link", "set", "eth0", "mtu", mtu]).status();
        assert!(set.expect("ip runs").success());
        wait_problem(site, CUT, "again with --opt mtu=1430", is_expected);
    }
}

/// Waits until the node of this host has, or no longer has, a problem with this text.
fn wait_problem(site: &HostCluster, host: usize, text: &str, is_expected: bool) {
    let node = site.cluster[host].node_id();
    wait::until("the node to describe its problems", || {
        let shown = site.cluster[0].ok(&["node", "inspect", "--pretty", &node]);
        if shown.contains(text) == is_expected {
            Ok(())
        } else {
            Err(shown)
        }
    });
}

/// Removes all nftables rules of a host. Muster makes its own again, and says that those of Docker Engine
/// are gone.
fn flush_rules(site: &mut HostCluster) {
    let mut flush = site.hosts.command(WEB, "nft");
    let flushed = flush.args(["flush", "ruleset"]).status();
    assert!(flushed.expect("nft runs").success());
    if site.engines.is_empty() {
        // The periodic check of the engine's table could not restore it this often.
        let mut restored = 0;
        wait::until("the engine's rules to return after each flush", || {
            let mut flush = site.hosts.command(WEB, "sh");
            let flushed = flush.args([
                "-c",
                "nft list tables | grep -q muster-host- && nft flush ruleset",
            ]);
            restored += usize::from(flushed.status().expect("sh runs").success());
            (restored == 10).then_some(()).ok_or(restored)
        });
        return wait_responses(site, 3);
    }
    wait_problem(site, WEB, "nftables rules are gone", true);
    wait_responses(site, 3);
    site.engines[WEB].restart();
    wait_problem(site, WEB, "nftables rules are gone", false);
}

fn output(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn docker(site: &HostCluster, line: &str) -> String {
    let host = format!("unix://{}", site.engines[0].socket().display());
    let mut docker = site.hosts.command(0, "docker");
    output(docker.args(["-H", &host]).args(line.split(' ')))
}

fn has_no_bridge(site: &HostCluster) -> Result<(), String> {
    let links = output(site.hosts.command(0, "ip").args(["-br", "link"]));
    (!links.contains("mu-")).then_some(()).ok_or(links)
}

/// Removes a network from the cluster while a container that never starts keeps it in the engine.
fn remove_network_that_the_engine_keeps(site: &HostCluster) {
    site.cluster[0].ok(&["network", "create", "app"]);
    site.create("web", &["--network", "app"]);
    let network = docker(
        site,
        "network ls --filter label=muster.network --format {{.Name}}",
    );
    let image = site.images.name("1.0.0");
    docker(
        site,
        &format!("create --name holder --network {network} {image}"),
    );
    site.cluster[0].ok(&["service", "rm", "web"]);
    wait::until("the network to be unused", || {
        let removed = site.cluster[0].run(&["network", "rm", "app"]);
        removed.status.success().then_some(()).ok_or(removed)
    });
    wait::until("the bridge to go", || has_no_bridge(site));
}

/// A leftover bridge keeps the route to its subnet, which the next network may get.
#[muster_lab::test(full(docker))]
fn a_bridge_that_the_engine_made_again_goes_with_its_network() {
    require!(site::present());
    let mut site = HostCluster::make(binary(), 1, 1);
    remove_network_that_the_engine_keeps(&site);
    site.cluster[0].stop();
    site.engines[0].restart();
    assert!(has_no_bridge(&site).is_err(), "the engine makes the bridge");
    docker(&site, "rm holder");
    site.cluster[0].restart();
    wait::until("the restarted daemon to remove the bridge", || {
        has_no_bridge(&site)
    });

    remove_network_that_the_engine_keeps(&site);
    site.engines[0].restart();
    docker(&site, "rm holder");
    site.cluster[0].ok(&["leave", "--force"]);
    assert_eq!(has_no_bridge(&site), Ok(()));
}
