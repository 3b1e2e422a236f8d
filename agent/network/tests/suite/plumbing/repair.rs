//! Repeated calls, repairs, restarts and removal.

use muster_lab::{hosts::Hosts, require};
use muster_network::{plumbing, vxlan};
use muster_types::network::ethernet_address;

use super::{
    cluster::{Cluster, MTU, at, bridge_of, gateway, network_id},
    container::{Container, run},
    node::{Node, block_inside},
    present,
};

fn on(hosts: &Hosts, program: &str, arguments: &str) -> String {
    let output = hosts
        .command(0, program)
        .args(arguments.split(' '))
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{program} {arguments}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Everything that the plumbing changes. The kernel adds entries for multicast groups by itself.
fn state(hosts: &Hosts) -> Vec<String> {
    let all = [
        on(hosts, "ip", "-4 addr"),
        on(hosts, "bridge", "-d link"),
        on(hosts, "ip", "neigh show nud permanent"),
        on(hosts, "bridge", "fdb"),
        on(hosts, "nft", "-a list ruleset"),
    ];
    all.concat()
        .lines()
        .filter(|line| !line.starts_with("33:33:") && !line.starts_with("01:00:"))
        .map(str::to_owned)
        .collect()
}

fn cluster(hosts: &Hosts) -> Cluster {
    let mut cluster = Cluster::new([0, 1].map(|host| hosts.address(host).to_string()));
    cluster.network();
    cluster.service(0, &[(0, at(0, 0, 2)), (1, at(0, 1, 2))]);
    cluster
}

#[muster_lab::test(gate)]
fn damage_is_repaired_and_reported() {
    require!(present());
    let hosts = Hosts::make(1 + 1);
    let view = cluster(&hosts).view(0);
    let bridge = bridge_of(0);
    let device = vxlan(network_id(0));
    let node = Node::start(&hosts, 0, 0);
    node.follow(view.clone());
    let good = state(&hosts);
    node.follow(view.clone());
    assert_eq!(state(&hosts), good, "a second call changes nothing");

    let remote = at(0, 1, 2);
    let damages = [
        ("nft", "flush ruleset".to_owned(), "nftables rules"),
        (
            "nft",
            "flush table ip muster-00000001".to_owned(),
            "nftables rules",
        ),
        ("ip", format!("link del {bridge}"), "bridge"),
        ("ip", format!("link del {device}"), "interface"),
        ("ip", format!("link set {bridge} down"), "settings"),
        (
            "ip",
            format!("link set {bridge} address 02:00:00:00:00:01"),
            "Ethernet",
        ),
        (
            "ip",
            format!("addr del {}/32 dev {bridge}", at(0, 254, 1)),
            "address",
        ),
        (
            "ip",
            format!("neigh del {remote} dev {bridge}"),
            "entries of 1",
        ),
    ];
    for (program, damage, word) in damages {
        on(&hosts, program, &damage);
        let applied = node.apply(view.clone());
        assert_eq!(applied.problems, []);
        let [sentence] = &applied.repaired[..] else {
            panic!("{damage}: {applied:?}");
        };
        assert!(sentence.contains(word), "{damage}: {sentence}");
        node.follow(view.clone());
    }
}

#[muster_lab::test(gate)]
fn rules_that_were_flushed_right_after_a_change_are_restored() {
    require!(present());
    let hosts = Hosts::make(2);
    let mut cluster = cluster(&hosts);
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster.view(0));
    cluster.services[0].tasks[1].is_ready = false;
    node.follow(cluster.view(0));
    on(&hosts, "nft", "flush table ip muster-00000001");
    let applied = node.apply(cluster.view(0));
    assert_eq!(applied.repaired.len(), 1, "{applied:?}");
    assert!(on(&hosts, "nft", "list ruleset").contains("vmap @services"));
}

#[muster_lab::test(gate)]
fn rules_that_the_previous_process_wrote_during_a_takeover_are_replaced() {
    require!(present());
    let hosts = Hosts::make(2);
    let view = cluster(&hosts).view(0);
    block_inside(hosts.namespace(0), || async move {
        let mut plumbing = plumbing::Plumbing::open(view.node_id).await.unwrap();
        let mut replace = std::process::Command::new("nft");
        replace.arg("delete table ip muster-00000001; add table ip muster-00000001");
        let mut first = Box::pin(plumbing.apply(&view));
        // The other process acts before each step, and thus between the write and the listing.
        std::future::poll_fn(move |context| {
            replace.output().unwrap();
            first.as_mut().poll(context)
        })
        .await;
        plumbing.apply(&view).await;
    });
    assert!(on(&hosts, "nft", "list ruleset").contains("vmap @services"));
}

#[muster_lab::test(gate)]
fn own_changes_of_the_rules_are_no_damage() {
    require!(present());
    let hosts = Hosts::make(2);
    let mut cluster = cluster(&hosts);
    let node = Node::start(&hosts, 0, 0);
    let changes: [fn(&mut Cluster); 4] = [
        |cluster| cluster.services[0].tasks[1].is_ready = false,
        |cluster| _ = cluster.service(0, &[(1, at(0, 1, 3))]),
        |cluster| cluster.network().internal = true,
        |cluster| cluster.services.clear(),
    ];
    node.follow(cluster.view(0));
    for change in changes {
        change(&mut cluster);
        node.follow(cluster.view(0));
        node.follow(cluster.view(0));
    }
}

#[muster_lab::test(gate)]
fn rules_of_other_tools_are_left_alone() {
    require!(present());
    let hosts = Hosts::make(2);
    on(&hosts, "nft", "add table ip filter");
    let hook = "{ type filter hook forward priority 0; }";
    on(&hosts, "nft", &format!("add chain ip filter own {hook}"));
    on(&hosts, "nft", "add rule ip filter own udp dport 4789 drop");
    let before = on(&hosts, "nft", "-a list ruleset");
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster(&hosts).view(0));
    assert_eq!(on(&hosts, "nft", "-a list table ip filter"), before);
    node.remove_all().expect("no container is attached");
    assert_eq!(on(&hosts, "nft", "-a list ruleset"), before);
}

#[muster_lab::test(gate)]
fn one_broken_network_does_not_stop_the_others() {
    require!(present());
    let hosts = Hosts::make(2);
    let mut cluster = cluster(&hosts);
    cluster.network();
    cluster.network();
    let mut view = cluster.view(0);
    view.networks[0].gateway = at(5, 0, 1);
    // An interface of somebody else has the name of the bridge.
    let host = hosts.namespace(0);
    let taken = bridge_of(1);
    run(&format!(
        "-n {host} link add {taken} type veth peer name other"
    ));
    let node = Node::start(&hosts, 0, 0);
    let applied = node.apply(view);
    let broken: Vec<_> = applied.problems.iter().map(|(id, _)| *id).collect();
    assert_eq!(broken, [0, 1].map(network_id), "{applied:?}");
    assert!(applied.problems[1].1.contains(&taken), "{applied:?}");
    assert!(on(&hosts, "ip", "-4 addr").contains(&gateway(2, 0).to_string()));

    run(&format!("-n {host} link del {taken}"));
    node.follow(cluster.view(0));
}

#[muster_lab::test(gate)]
fn things_that_a_view_lacks_are_removed() {
    require!(present());
    let hosts = Hosts::make(2);
    let small = cluster(&hosts);
    let mut large = small.clone();
    large.service(0, &[(0, at(0, 0, 3)), (1, at(0, 1, 3))]);
    let node = Node::start(&hosts, 0, 0);
    let interfaces = || {
        let is_rule = |line: &String| line.contains("# handle");
        let mut lines = state(&hosts);
        lines.retain(|line| !is_rule(line));
        lines
    };
    node.follow(small.view(0));
    let before = interfaces();
    node.follow(large.view(0));
    assert_ne!(interfaces(), before);
    node.follow(small.view(0));
    assert_eq!(interfaces(), before);

    // After a restart, the node does not remember what it has added.
    node.follow(large.view(0));
    Node::start(&hosts, 0, 0).follow(small.view(0));
    assert_eq!(interfaces(), before);
}

#[muster_lab::test(gate)]
fn a_restarted_node_removes_networks_that_it_has_left() {
    require!(present());
    let hosts = Hosts::make(2);
    let before = state(&hosts);
    let mut cluster = cluster(&hosts);
    cluster.network();
    Node::start(&hosts, 0, 0).follow(cluster.view(0));

    cluster.networks[0].nodes.clear();
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster.view(0));
    let links = on(&hosts, "ip", "link");
    assert!(!links.contains(&bridge_of(0)) && links.contains(&bridge_of(1)));
    assert!(!links.contains(&vxlan(network_id(0))));

    let node = Node::start(&hosts, 0, 0);
    assert_eq!(node.remove_all(), Ok(()));
    assert_eq!(state(&hosts), before, "nothing is left");
}

#[muster_lab::test(gate)]
fn a_bridge_goes_with_its_last_container() {
    require!(present());
    let hosts = Hosts::make(2);
    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster(&hosts).view(0));
    let task = Container::start(&hosts, 0, 0, 0, at(0, 0, 2));
    let message = node.remove_all().expect_err("a container is attached");
    assert!(message.contains(&bridge_of(0)), "{message}");
    task.remove();
    assert_eq!(node.remove_all(), Ok(()));
    assert!(!on(&hosts, "ip", "link").contains(&bridge_of(0)));
}

#[muster_lab::test(gate)]
fn containers_return_to_a_bridge_that_was_removed() {
    require!(present());
    let hosts = Hosts::make(2);
    let view = cluster(&hosts).view(0);
    let node = Node::start(&hosts, 0, 0);
    node.follow(view.clone());
    let task = Container::start(&hosts, 0, 0, 0, at(0, 0, 2));
    node.follow(view.clone());
    let bridge = bridge_of(0);
    on(&hosts, "ip", &format!("link del {bridge}"));
    let repaired = node.apply(view).repaired.join("\n");
    assert!(repaired.contains("with 1 interfaces"), "{repaired}");
    let response = Container::host(&hosts, 0).request(task.address);
    assert_eq!(response.expect("it responds").server, task.address);
    // Docker rejects a bridge whose first address is another one.
    let addresses = on(&hosts, "ip", &format!("-4 -o addr show dev {bridge}"));
    let first = addresses.lines().next().unwrap_or_default();
    assert!(first.contains(&gateway(0, 0).to_string()), "{addresses}");
}

#[muster_lab::test(gate)]
fn a_restarted_node_repairs_bridges_that_were_removed_before_its_first_view() {
    require!(present());
    let hosts = Hosts::make(2);
    let mut cluster = cluster(&hosts);
    cluster.network();
    let view = cluster.view(0);
    let node = Node::start(&hosts, 0, 0);
    node.follow(view.clone());
    let task = Container::start(&hosts, 0, 0, 0, at(0, 0, 2));
    node.follow(view.clone());
    for network in [0, 1] {
        on(&hosts, "ip", &format!("link del {}", bridge_of(network)));
    }
    let repaired = Node::start(&hosts, 0, 0).apply(view).repaired.join("\n");
    for (network, containers) in [(0, 1), (1, 0)] {
        let bridge = bridge_of(network);
        let sentence = format!("{bridge} was missing and has been made again, with {containers}");
        assert!(repaired.contains(&sentence), "{repaired}");
    }
    let response = Container::host(&hosts, 0).request(task.address);
    assert_eq!(response.expect("it responds").server, task.address);
}

#[muster_lab::test(gate)]
fn nothing_is_left_of_a_network_whose_bridge_was_removed() {
    require!(present());
    let hosts = Hosts::make(2);
    let before = state(&hosts);
    Node::start(&hosts, 0, 0).follow(cluster(&hosts).view(0));
    on(&hosts, "ip", &format!("link del {}", bridge_of(0)));
    assert_eq!(Node::start(&hosts, 0, 0).remove_all(), Ok(()));
    assert!(!on(&hosts, "ip", "link").contains(&vxlan(network_id(0))));
    assert_eq!(state(&hosts), before);
}

#[muster_lab::test(gate)]
fn an_interface_that_is_too_small_for_the_packets_is_reported() {
    require!(present());
    let hosts = Hosts::make(2);
    let node = Node::start(&hosts, 0, 0);
    let view = cluster(&hosts).view(0);
    on(&hosts, "ip", &format!("link set eth0 mtu {}", MTU + 50));
    node.follow(view.clone());
    on(&hosts, "ip", &format!("link set eth0 mtu {}", MTU + 10));
    let applied = node.apply(view);
    let [warning] = &applied.warnings[..] else {
        panic!("{applied:?}");
    };
    assert!(
        warning.contains(&format!("--opt mtu={},", MTU - 40)),
        "{warning}"
    );
}

/// The host's own network must not be cut off by a container network.
#[muster_lab::test(gate)]
fn a_network_whose_subnet_the_host_uses_is_rejected() {
    require!(present());
    let hosts = Hosts::make(2);
    let route = format!("route add {}/24 via {}", at(0, 7, 0), hosts.address(1));
    on(&hosts, "ip", &route);
    let node = Node::start(&hosts, 0, 0);
    let applied = node.apply(cluster(&hosts).view(0));
    let [(_, problem)] = &applied.problems[..] else {
        panic!("{applied:?}");
    };
    assert!(
        problem.contains("overlaps with the host's route"),
        "{problem}"
    );
    assert!(!on(&hosts, "ip", "link").contains(&bridge_of(0)));
}

/// After a reboot, Docker may make the bridge before the daemon runs.
#[muster_lab::test(gate)]
fn a_bridge_of_the_engine_is_adopted() {
    require!(present());
    let hosts = Hosts::make(2);
    let host = hosts.namespace(0);
    let bridge = bridge_of(0);
    run(&format!("-n {host} link add {bridge} type bridge"));
    run(&format!(
        "-n {host} addr add {}/16 dev {bridge}",
        gateway(0, 0)
    ));
    let node = Node::start(&hosts, 0, 0);
    let applied = node.apply(cluster(&hosts).view(0));
    assert_eq!(applied.problems, []);
    assert!(
        applied
            .repaired
            .iter()
            .any(|text| text.contains("Ethernet"))
    );
    let mac = ethernet_address(gateway(0, 0)).map(|byte| format!("{byte:02x}"));
    assert!(on(&hosts, "ip", &format!("link show {bridge}")).contains(&mac.join(":")));
}

#[muster_lab::test(gate)]
fn the_host_is_examined() {
    require!(present());
    let hosts = Hosts::make(2);
    let host = hosts.namespace(0);
    assert_eq!(block_inside(host, || plumbing::probe(false)), Ok(()));
    let before = block_inside(host, plumbing::routes_of_host).expect("routes");
    let [a, b, c, _] = hosts.address(0).octets();
    let own = format!("{a}.{b}.{c}.0/24").parse().expect("a subnet");
    assert!(before.contains(&own), "{before:?}");

    let node = Node::start(&hosts, 0, 0);
    node.follow(cluster(&hosts).view(0));
    let via = hosts.address(1);
    run(&format!("-n {host} route add 172.30.0.0/16 via {via}"));
    run(&format!("-n {host} route add 0.0.0.0/1 via {via}"));
    let mut after = before.clone();
    after.push("172.30.0.0/16".parse().expect("a subnet"));
    after.sort_unstable();
    let routes = block_inside(host, plumbing::routes_of_host).expect("routes");
    assert_eq!(routes, after, "without the networks of the node");
}

#[muster_lab::test(gate)]
fn the_bypass_of_an_earlier_version_is_removed_and_its_settings_are_restored() {
    require!(present());
    let hosts = Hosts::make(2);
    let view = cluster(&hosts).view(0);
    let setting = "net.netfilter.nf_conntrack_tcp_be_liberal";
    Node::start(&hosts, 0, 0).follow(view.clone());
    let tables = on(&hosts, "nft", "list tables");
    let own = tables
        .lines()
        .find_map(|line| line.strip_prefix("table ip muster-"))
        .expect("the node's table");
    on(
        &hosts,
        "nft",
        &format!("add table netdev muster-bypass-{own}"),
    );
    on(
        &hosts,
        "nft",
        "add table ip muster-changed-settings ; add chain ip muster-changed-settings nf_conntrack_tcp_be_liberal",
    );
    on(&hosts, "sysctl", &format!("-w {setting}=1"));
    Node::start(&hosts, 0, 0).follow(view);
    assert_eq!(on(&hosts, "sysctl", &format!("-n {setting}")), "0\n");
    let left = on(&hosts, "nft", "list tables");
    assert!(
        !left.contains("bypass") && !left.contains("changed"),
        "{left}"
    );
}
