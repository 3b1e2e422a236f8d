//! A cluster of three managers. It is formed as in the README, serves requests on every manager,
//! and accepts writes while one manager dies.

use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_tests::{
    binary,
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

const NAMES: [&str; 4] = ["service", "ls", "--format", "{{.Name}}"];

fn create(daemon: &Daemon, name: &str) {
    daemon.ok(&[
        "service",
        "create",
        "--detach",
        "--quiet",
        "--name",
        name,
        "--replicas",
        "0",
        "sim:1",
    ]);
}

fn names(daemon: &Daemon) -> Vec<String> {
    let mut names: Vec<String> = daemon.ok(&NAMES).lines().map(str::to_owned).collect();
    names.sort();
    names
}

#[muster_lab::test(gate)]
fn three_hosts_form_a_cluster_with_the_printed_command() {
    require!(hosts::present());
    let hosts = Hosts::make(3);
    let mut nodes: Vec<Daemon> = (0..3)
        .map(|host| Daemon::start_at(binary(), Engine::Sim, hosts.place(host)))
        .collect();
    nodes[0].init();
    // Types the printed command on the other two hosts.
    let shown = nodes[0].ok(&["join-token", "manager"]);
    let line = shown
        .lines()
        .find(|line| line.trim().starts_with("muster join "))
        .expect("the command to type");
    let words: Vec<&str> = line.split_whitespace().skip(1).collect();
    assert_eq!(
        words.last().copied(),
        Some(nodes[0].address().to_string().as_str()),
        "{shown}"
    );
    for node in &mut nodes[1..] {
        let said = node.ok(&words);
        assert!(said.contains("manager"), "{said}");
        node.note_cluster();
    }
    let cluster = Cluster::formed(nodes, 3);
    cluster.wait_ready(2);
    for node in cluster.nodes() {
        let addresses = node.ok(&["node", "ls", "--format", "{{.Address}}"]);
        for other in cluster.nodes() {
            assert!(
                addresses.contains(&other.address().to_string()),
                "{addresses}"
            );
        }
    }
    create(&cluster[2], "web");
    assert_eq!(names(&cluster[1]), ["web"]);
}

#[muster_lab::test(gate)]
fn any_manager_serves_any_command_and_sees_earlier_writes() {
    let cluster = Cluster::of(binary(), 3);
    for round in 0..9 {
        create(&cluster[round % 3], &format!("s{round}"));
        for reader in 0..3 {
            let seen = names(&cluster[reader]);
            assert!(
                seen.contains(&format!("s{round}")),
                "manager {reader} shows {seen:?} after round {round}"
            );
        }
    }
    cluster[1].ok(&["service", "rm", "s0"]);
    assert!(!names(&cluster[2]).contains(&"s0".to_owned()));
}

#[muster_lab::test(gate)]
fn tasks_are_spread_over_the_nodes() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    cluster.wait_ready(0);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "4",
        "sim:1",
    ]);
    cluster[1].wait_running("web", 4);
    for node in cluster.nodes() {
        let id = node.node_id();
        let on = cluster[2].ok(&["node", "ps", "--format", "{{.ID}}", &id]);
        assert_eq!(on.lines().count(), 1, "tasks on node {id}: {on}");
    }
}

#[muster_lab::test(gate)]
fn a_worker_serves_commands_or_says_where_to_go() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    let printed = cluster[1].run(&NAMES);
    let leads = printed.stderr.contains(&cluster[0].address().to_string());
    assert!(printed.status.success() || leads, "{printed:#?}");
}

#[muster_lab::test(gate)]
fn a_command_waits_for_the_next_leader() {
    let mut cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    create(&cluster[other], "before");
    cluster[leader].kill();
    create(&cluster[other], "during");
    assert_eq!(names(&cluster[other]), ["before", "during"]);
    cluster[leader].restart();
    cluster.wait_managers(other, 3);
    assert_eq!(names(&cluster[leader]), ["before", "during"]);
}

#[muster_lab::test(gate)]
fn writes_are_accepted_while_managers_restart_one_after_the_other() {
    let mut cluster = Cluster::of(binary(), 3);
    cluster.wait_ready(0);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        "sim:1",
    ]);
    cluster[0].wait_running("web", 3);
    for number in 0..3 {
        cluster[number].stop();
        let other = cluster.after(number);
        create(&cluster[other], &format!("without-{number}"));
        cluster[number].restart();
        cluster.wait_managers(number, 3);
        cluster.wait_ready(number);
    }
    cluster[0].wait_running("web", 3);
    assert_eq!(
        names(&cluster[0]),
        ["web", "without-0", "without-1", "without-2"]
    );
}

#[muster_lab::test(gate)]
fn all_managers_killed_at_once_come_back_with_everything() {
    let mut cluster = Cluster::of(binary(), 3);
    create(&cluster[1], "kept");
    for number in 0..3 {
        cluster[number].kill();
    }
    for number in 0..3 {
        cluster[number].restart();
    }
    cluster.wait_managers(2, 3);
    assert_eq!(names(&cluster[2]), ["kept"]);
}

/// The leader's side of a network cut rejects writes, and the other side accepts them. After the
/// cut, all managers have the same state.
#[muster_lab::test(gate)]
fn a_leader_that_is_cut_off_takes_no_writes_and_catches_up() {
    require!(hosts::present());
    let hosts = Hosts::make(3);
    let cluster = Cluster::on(binary(), &hosts, &Engine::Sim, 3);
    create(&cluster[0], "before");
    let leader = cluster.leader();
    let other = cluster.after(leader);
    hosts.cut(leader);
    let said =
        cluster[leader].rejected(&["service", "create", "--detach", "--name", "lost", "sim:1"]);
    assert!(
        said.contains("leader") || said.contains("majority"),
        "{said}"
    );
    create(&cluster[other], "during");
    assert_ne!(cluster.leader_by(other), leader);
    hosts.heal(leader);
    cluster.wait_managers(other, 3);
    for node in cluster.nodes() {
        let seen = names(node);
        assert!(
            seen.contains(&"before".to_owned()) && seen.contains(&"during".to_owned()),
            "{seen:?}"
        );
    }
    let [a, b, c] = [0, 1, 2].map(|number| names(&cluster[number]));
    assert!(a == b && b == c, "{a:?} {b:?} {c:?}");
    // The write that the isolated leader rejected must not have happened.
    assert!(!a.contains(&"lost".to_owned()), "{a:?}");
}

#[muster_lab::test(full)]
fn managers_have_the_same_state() {
    let cluster = Cluster::of(binary(), 3);
    cluster.wait_ready(0);
    cluster[0].ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--replicas",
        "3",
        "sim:1",
    ]);
    cluster[1].ok(&["service", "update", "--quiet", "--env-add", "A=1", "web"]);
    let format = [
        "info",
        "--state-digest",
        "--format",
        "{{.State.AppliedIndex}} {{.State.Digest}}",
    ];
    wait::until("all managers to have the same applied index", || {
        let shown = [0, 1, 2].map(|number| cluster[number].ok(&format));
        let index = |text: &str| text.split(' ').next().map(str::to_owned);
        if shown.iter().all(|text| index(text) == index(&shown[0])) {
            assert!(
                shown.iter().all(|text| *text == shown[0]),
                "same applied index, different states: {shown:#?}"
            );
            return Ok(());
        }
        Err(shown)
    });
}
