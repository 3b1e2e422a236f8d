//! Membership: accepted and rejected joins with their messages, roles, leaving, removal, and nodes
//! that return at another address.

use std::{fs, net::TcpListener, path::Path};

use muster_ca::{Credentials, ExpectedPeer, IdentityKeeper};
use muster_lab::{
    hosts::{self, Hosts},
    require, wait,
};
use muster_proto::v1::dispatcher_client::DispatcherClient;
use muster_tests::{
    binary,
    cluster::{Cluster, Loopback},
    daemon::{Daemon, DaemonAddress, Engine, PORT},
};
use tonic::Code;

/// Checks that a join is rejected in a few lines without debug output, and leaves nothing behind.
fn is_rejected(host: &Daemon, args: &[&str], words: &[&str]) {
    let said = host.rejected(args);
    assert!(said.lines().count() <= 4, "{said}");
    for sign in ["panicked", "Status {", "Some(", "Err(", "Error {"] {
        assert!(!said.contains(sign), "{said}");
    }
    for word in words {
        assert!(
            said.contains(word),
            "muster {args:?} does not say {word:?}: {said}"
        );
    }
    assert!(
        host.ok(&["info"]).contains("muster init"),
        "the host is in a cluster after a join that failed"
    );
    assert!(
        !host.data_dir().join("member/node.json").exists(),
        "a join that failed left something behind"
    );
}

fn token(of: &Daemon, flags: &[&str]) -> String {
    of.ok(&[&["join-token", "--quiet"], flags, &["worker"]].concat())
}

/// Starts a host that is in no cluster yet.
fn newcomer() -> Daemon {
    Daemon::start_at(binary(), Engine::Sim, Loopback::random().place(0))
}

fn nodes(daemon: &Daemon) -> usize {
    daemon.ok(&["node", "ls", "-q"]).lines().count()
}

#[muster_lab::test(gate)]
fn joins_with_invalid_tokens_are_rejected() {
    let cluster = Cluster::of(binary(), 1);
    let foreign = Cluster::of(binary(), 1);
    let host = newcomer();
    let address = cluster[0].address().to_string();
    let join = |token: &str, words: &[&str]| {
        is_rejected(&host, &["join", "--token", token, &address], words)
    };

    let good = token(&cluster[0], &[]);
    let printed = host.run(&["join", "--token", "MST-1-nonsense", &address]);
    assert!(
        !printed.status.success() && printed.stderr.contains("token"),
        "{printed:#?}"
    );
    // The token names another root than the manager's, so the host sends nothing.
    join(&token(&foreign[0], &[]), &["token"]);
    // The root is right, but a rotation has voided the secret.
    cluster[0].ok(&["join-token", "--quiet", "--rotate", "worker"]);
    join(&good, &["token"]);

    let once = token(&cluster[0], &["--uses", "1"]);
    let other = newcomer();
    other.ok(&["join", "--token", &once, &address]);
    join(&once, &["token"]);

    let brief = token(&cluster[0], &["--ttl", "1s"]);
    let expired = wait::until("the token to expire", || {
        let printed = host.run(&["join", "--token", &brief, &address]);
        if printed.status.success() {
            // The machine was fast enough to join, so the host has to leave again.
            host.ok(&["leave", "--force"]);
        }
        if printed.stderr.contains("expired") {
            Ok(printed.stderr)
        } else {
            Err(printed)
        }
    });
    assert!(expired.contains("muster join-token"), "{expired}");
}

#[muster_lab::test(gate)]
fn joins_through_addresses_without_a_manager_are_rejected() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    let host = newcomer();
    let token = token(&cluster[0], &[]);
    let join = |address: &str, words: &[&str]| {
        is_rejected(&host, &["join", "--token", &token, address], words)
    };
    let nobody = format!("{}:{PORT}", Loopback::random().address(1));
    join(&nobody, &[&nobody]);

    // Another process listens there and does not speak TLS.
    let other = TcpListener::bind((Loopback::random().address(2), 0)).unwrap();
    let address = other.local_addr().unwrap().to_string();
    let server = std::thread::spawn(move || {
        use std::io::Write;
        for stream in other.incoming().take(1).flatten() {
            let mut stream = stream;
            drop(stream.write_all(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n"));
        }
    });
    join(&address, &[&address]);
    server.join().unwrap();

    // A host in no cluster, and a worker.
    let idle = newcomer();
    join(&idle.address().to_string(), &[&idle.address().to_string()]);
    join(&cluster[1].address().to_string(), &["manager"]);
}

#[muster_lab::test(gate)]
fn advertised_addresses_are_checked() {
    let cluster = Cluster::of(binary(), 1);
    let host = newcomer();
    let token = token(&cluster[0], &[]);
    let address = cluster[0].address().to_string();
    let unreachable = format!("{}:{PORT}", Loopback::random().address(3));
    is_rejected(
        &host,
        &[
            "join",
            "--token",
            &token,
            "--advertise-addr",
            &unreachable,
            &address,
        ],
        &[&unreachable],
    );
    // The address of an existing node.
    is_rejected(
        &host,
        &[
            "join",
            "--token",
            &token,
            "--advertise-addr",
            &address,
            &address,
        ],
        &[&address],
    );
    assert_eq!(nodes(&cluster[0]), 1);
}

#[muster_lab::test(gate)]
fn a_cluster_is_not_initialized_with_an_unusable_address() {
    let host = newcomer();
    is_rejected(
        &host,
        &["init", "--advertise-addr", "0.0.0.0"],
        &["0.0.0.0", "--advertise-addr"],
    );
    // No process listens there.
    let nobody = format!("{}:{PORT}", Loopback::random().address(3));
    let said: &[&str] = &[
        &format!("{nobody} does not lead to this host"),
        "--advertise-addr",
    ];
    is_rejected(&host, &["init", "--advertise-addr", &nobody], said);
    host.ok(&["init"]);
}

#[muster_lab::test(gate)]
fn a_daemon_rejects_to_advertise_an_address_that_does_not_lead_to_it() {
    let mut cluster = Cluster::of(binary(), 1);
    let here = cluster[0].place.clone();
    let there = Loopback::random().place(0);
    cluster[0].stop();
    cluster[0].move_to(DaemonAddress {
        address: there.address,
        ..here.clone()
    });
    let said = cluster[0].rejects_to_start();
    assert!(
        said.contains("does not lead to this host") && said.contains("--advertise-addr"),
        "{said}"
    );
    cluster[0].move_to(here);
    cluster[0].restart();
    cluster.wait_ready(0);
}

/// The manager's address changes, and the manager finds the worker, which cannot find the manager.
#[muster_lab::test(gate)]
fn the_only_manager_is_found_again_at_another_address() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    cluster[0].stop();
    cluster[0].move_to(Loopback::random().place(0));
    cluster[0].restart();
    cluster.wait_ready(0);
    let there = format!("its manager, {}", cluster[0].address());
    wait::until("the worker to name the manager's new address", || {
        let users = cluster[1].run(&["service", "ls"]);
        if users.stderr.trim_end().ends_with(&there) {
            Ok(())
        } else {
            Err(users)
        }
    });
}

#[muster_lab::test(gate)]
fn a_worker_learns_the_addresses_of_later_managers() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    let mut next = newcomer();
    next.join(&cluster[0], "manager");
    cluster.push(next);
    cluster.wait_managers(2, 2);
    cluster[0].ok(&["leave"]);
    let address = cluster[2].address().to_string();
    for _ in 0..2 {
        wait::until("the worker to name the new manager", || {
            let users = cluster[1].run(&["service", "ls"]);
            let info = cluster[1].run(&["info"]);
            let sent_there = users
                .stderr
                .trim_end()
                .ends_with(&format!("its manager, {address}"));
            let shown = info
                .stdout
                .lines()
                .any(|line| line.split_whitespace().eq(["Managers:", address.as_str()]));
            if sent_there && shown {
                Ok(())
            } else {
                Err((users, info))
            }
        });
        // The worker still knows the managers after a restart without any contact to them.
        if cluster[2].pid().is_some() {
            cluster[2].stop();
            cluster[1].stop();
            cluster[1].restart();
        }
    }
}

#[muster_lab::test(gate)]
fn joining_twice_is_rejected_and_changes_nothing() {
    let cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    let token = token(&cluster[0], &[]);
    let said = cluster[1].rejected(&["join", "--token", &token, &cluster[0].address().to_string()]);
    assert!(
        said.contains("already") && said.contains("muster leave"),
        "{said}"
    );
    assert_eq!(nodes(&cluster[0]), 2);
}

#[muster_lab::test(gate)]
fn a_join_without_a_quorum_is_rejected_and_leaves_nothing_behind() {
    let mut cluster = Cluster::of(binary(), 3);
    let host = newcomer();
    let token = token(&cluster[0], &[]);
    let address = cluster[0].address().to_string();
    cluster[1].kill();
    cluster[2].kill();
    is_rejected(
        &host,
        &["join", "--token", &token, &address],
        &["no leader", "not respond"],
    );
}

#[muster_lab::test(gate, lease = 10)]
fn roles_change_and_quorum_is_guarded() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 2);
    let ids: Vec<String> = cluster.nodes().iter().map(Daemon::node_id).collect();
    // The only manager cannot be demoted.
    let said = cluster[0].rejected(&["node", "demote", &ids[0]]);
    assert!(
        said.contains("muster node promote") || said.contains("only manager"),
        "{said}"
    );
    cluster[0].ok(&["node", "promote", &ids[1], &ids[2]]);
    cluster.wait_managers(1, 3);
    cluster[2].ok(&[
        "service",
        "create",
        "--detach",
        "--quiet",
        "--name",
        "a",
        "--replicas",
        "0",
        "sim:1",
    ]);

    // One of three managers is down. Losing another one would leave one of two.
    let leader = cluster.leader();
    let away = cluster.after(leader);
    let other = cluster.after(cluster.after(leader));
    cluster[away].kill();
    wait::until("the manager to be seen as unreachable", || {
        let shown = cluster[leader].ok(&["node", "ls", "--format", "{{.ManagerStatus}}"]);
        if shown.contains("Unreachable") {
            Ok(())
        } else {
            Err(shown)
        }
    });
    let said = cluster[leader].rejected(&["node", "demote", &ids[other]]);
    assert!(said.contains("only 1 of 2 managers would be up"), "{said}");
    let said = cluster[other].rejected(&["leave"]);
    assert!(said.contains("only 1 of 2 managers would be up"), "{said}");
    let safe = said.find("start the others again first");
    let forced = said.find("--force");
    assert!(safe.is_some() && safe < forced, "{said}");
    // The manager that is down can be removed.
    cluster[leader].ok(&["node", "demote", &ids[away]]);
    cluster[leader].ok(&["node", "rm", "--force", &ids[away]]);
    assert_eq!(nodes(&cluster[leader]), 2);
}

#[muster_lab::test(gate)]
fn the_leader_is_demoted_and_hands_over_first() {
    let cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    cluster[leader].ok(&["node", "demote", &cluster[leader].node_id()]);
    cluster.wait_managers(other, 2);
    assert_ne!(cluster.leader_by(other), leader);
    cluster.wait_ready(other);
    cluster[other].ok(&["node", "promote", &cluster[leader].node_id()]);
    cluster.wait_managers(leader, 3);
}

/// The manager returns with its old Raft id, but has got a new one meanwhile.
#[muster_lab::test(full, lease = 10)]
fn a_manager_that_was_demoted_and_promoted_while_it_was_off_returns_as_a_manager() {
    let mut cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let off = cluster.after(leader);
    let id = cluster[cluster.after(leader)].node_id();
    cluster[off].kill();
    wait::until("the manager to be seen as unreachable", || {
        let shown = cluster[leader].ok(&["node", "ls", "--format", "{{.ManagerStatus}}"]);
        if shown.contains("Unreachable") {
            Ok(())
        } else {
            Err(shown)
        }
    });
    cluster[leader].ok(&["node", "demote", &id]);
    cluster[leader].ok(&["node", "promote", &id]);
    cluster[off].restart();
    cluster.wait_managers(leader, 3);
    cluster.wait_managers(off, 3);
}

#[muster_lab::test(gate)]
fn a_manager_that_is_demoted_and_at_once_promoted_remains_a_manager() {
    let cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let third = cluster.after(cluster.after(leader));
    for number in [cluster.after(leader), leader] {
        let id = cluster[number].node_id();
        cluster[third].ok(&["node", "update", "--role", "worker", &id]);
        cluster[third].ok(&["node", "update", "--role", "manager", &id]);
        cluster.wait_managers(third, 3);
    }
}

/// A promotion that fails is completed when the obstacle is gone, even by the next daemon process.
#[muster_lab::test(gate)]
fn a_promotion_that_was_cut_short_is_finished() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 2);
    let in_the_way: Vec<_> = [1, 2]
        .iter()
        .map(|number| cluster[*number].data_dir().join("manager"))
        .collect();
    for (number, path) in [1, 2].into_iter().zip(&in_the_way) {
        fs::write(path, "no directory").unwrap();
        cluster[0].ok(&["node", "promote", "--detach", &cluster[number].node_id()]);
        let record = cluster[number].data_dir().join("member/node.json");
        wait::until("the promotion to be recorded", || {
            let record = fs::read_to_string(&record).unwrap();
            if record.contains("\"raft_id\": null") {
                Err(record)
            } else {
                Ok(())
            }
        });
    }
    cluster[1].kill();
    in_the_way
        .iter()
        .for_each(|path| fs::remove_file(path).unwrap());
    cluster[1].restart();
    cluster.wait_managers(0, 3);
}

/// The cluster has already registered the host as a node. The host leaves without a trace.
#[muster_lab::test(gate)]
fn a_host_that_was_admitted_and_cannot_start_its_manager_can_leave() {
    let cluster = Cluster::of(binary(), 1);
    let host = newcomer();
    fs::write(host.data_dir().join("manager"), "no directory").unwrap();
    let token = cluster[0].ok(&["join-token", "--quiet", "manager"]);
    let address = cluster[0].address().to_string();
    let said = host.rejected(&["join", "--token", &token, &address]);
    assert!(
        said.contains("has joined the cluster, but its node could not start")
            && said.contains("muster leave"),
        "{said}"
    );
    assert_eq!(nodes(&cluster[0]), 2);
    let said = host.rejected(&["join", "--token", &token, &address]);
    assert!(said.contains("start its daemon again"), "{said}");
    fs::remove_file(host.data_dir().join("manager")).unwrap();
    host.ok(&["leave"]);
    assert_eq!(nodes(&cluster[0]), 1);
}

#[muster_lab::test(gate)]
fn one_of_two_managers_is_demoted_and_leaves_at_once() {
    let cluster = Cluster::of(binary(), 2);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    cluster[other].ok(&[
        "node",
        "update",
        "--role",
        "worker",
        &cluster[other].node_id(),
    ]);
    cluster[other].ok(&["leave"]);
    assert_eq!(nodes(&cluster[leader]), 1);
}

/// `--force` exists for this case, and the command reports the consequences.
#[muster_lab::test(gate)]
fn a_forced_leave_warns_that_the_others_lose_their_quorum() {
    let mut cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let away = cluster.after(leader);
    let other = cluster.after(cluster.after(leader));
    cluster[away].kill();
    let printed = cluster[other].run(&["leave", "--force"]);
    assert!(
        printed.status.success() && printed.stdout.contains("has left the cluster"),
        "{printed:#?}"
    );
    assert!(
        printed.stderr.contains("only 1 of 2 managers would be up"),
        "{printed:#?}"
    );
    assert!(printed.stderr.contains("muster recover"), "{printed:#?}");
}

#[muster_lab::test(gate)]
fn a_manager_leaves_and_joins_again() {
    let mut cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    let printed = cluster[leader].run(&["leave"]);
    assert!(printed.status.success(), "{printed:#?}");
    assert!(
        printed.stderr.contains("with 2 managers"),
        "no warning about an even number of managers: {printed:#?}"
    );
    cluster.wait_managers(other, 2);
    let token = cluster[other].ok(&["join-token", "--quiet", "manager"]);
    let address = cluster[other].address().to_string();
    cluster[leader].ok(&["join", "--token", &token, &address]);
    cluster[leader].note_cluster();
    cluster.wait_managers(leader, 3);
}

#[muster_lab::test(gate)]
fn a_manager_that_removes_itself_gets_a_response() {
    let cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let other = cluster.after(leader);
    let printed = cluster[other].run(&["node", "rm", "--force", "self"]);
    assert!(
        printed.status.success() && printed.stdout.trim() == "self",
        "{printed:#?}"
    );
    assert!(
        printed.stderr.contains("muster leave --force"),
        "{printed:#?}"
    );
    assert_eq!(nodes(&cluster[leader]), 2);
    wait::until("the daemon to report that its node was removed", || {
        let said = cluster[other].run(&["node", "ls"]);
        if said.stderr.contains("was removed from this cluster") {
            Ok(())
        } else {
            Err((said, cluster[other].log()))
        }
    });
    cluster[other].ok(&["leave", "--force"]);
}

#[muster_lab::test(gate)]
fn a_removed_node_reports_its_removal_and_joins_again() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 1);
    let removed = cluster[1].node_id();
    cluster[0].ok(&["node", "rm", "--force", &removed]);
    let wait_removed = |daemon: &Daemon| {
        wait::until("the removed node to report its removal", || {
            let shown = daemon.run(&["info"]);
            let said = "was removed from this cluster; run `muster leave --force` there";
            if shown.stdout.contains(said) {
                Ok(())
            } else {
                Err((shown, daemon.log()))
            }
        });
    };
    wait_removed(&cluster[1]);
    // The node stays removed after a restart.
    cluster[1].stop();
    cluster[1].restart();
    wait_removed(&cluster[1]);
    assert_eq!(nodes(&cluster[0]), 1);
    cluster[1].ok(&["leave", "--force"]);
    let token = token(&cluster[0], &[]);
    let address = cluster[0].address().to_string();
    cluster[1].ok(&["join", "--token", &token, &address]);
    cluster[1].note_cluster();
    cluster.wait_ready(0);
    assert_ne!(cluster[1].node_id(), removed);
}

#[muster_lab::test(gate)]
fn nodes_that_come_back_with_another_address_are_found() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 3, 1);
    let network = Loopback::random();
    let leader = cluster.leader();
    for number in [cluster.after(leader) % 3, 3] {
        cluster[number].stop();
        cluster[number].move_to(network.place(number));
        cluster[number].restart();
        let id = cluster[number].node_id();
        let address = cluster[number].address().to_string();
        wait::until("the new address to be known", || {
            // The node may lead for a moment before the others know its address.
            let shown = cluster[leader].run(&[
                "node",
                "ls",
                "--format",
                "{{.ID}} {{.Address}} {{.Status}}",
            ]);
            if shown.stdout.contains(&format!("{id} {address} Ready")) {
                Ok(())
            } else {
                Err(shown)
            }
        });
    }
    cluster.wait_managers(leader, 3);
}

#[muster_lab::test(gate)]
fn a_manager_with_an_empty_directory_does_not_vote_as_its_former_self() {
    let mut cluster = Cluster::of(binary(), 3);
    let leader = cluster.leader();
    let wiped = cluster.after(leader);
    let other = cluster.after(cluster.after(leader));
    cluster[wiped].kill();
    fs::remove_dir_all(cluster[wiped].data_dir().join("manager")).unwrap();
    let said = cluster[wiped].rejects_to_start();
    assert!(
        said.contains("muster") && said.contains("missing"),
        "{said}"
    );
    // A manager with an empty data directory is a stranger to the cluster and has no vote.
    empty(&cluster[wiped].data_dir());
    cluster[wiped].restart();
    assert!(cluster[wiped].ok(&["info"]).contains("muster init"));
    cluster[leader].kill();
    let said = cluster[other].rejected(&["service", "create", "--detach", "--name", "a", "sim:1"]);
    assert!(
        said.contains("leader") || said.contains("majority"),
        "{said}"
    );
    cluster[leader].restart();
    cluster[other].ok(&[
        "service",
        "create",
        "--detach",
        "--quiet",
        "--name",
        "a",
        "--replicas",
        "0",
        "sim:1",
    ]);
}

fn empty(dir: &Path) {
    for entry in fs::read_dir(dir).unwrap().flatten() {
        if entry.path().is_dir() {
            fs::remove_dir_all(entry.path()).unwrap();
        } else {
            fs::remove_file(entry.path()).unwrap();
        }
    }
}

/// The second host joins with the address that its daemon detects.
#[muster_lab::test(gate)]
fn a_host_finds_its_own_address() {
    require!(hosts::present());
    let hosts = Hosts::make(2);
    let mut first = Daemon::start_at(binary(), Engine::Sim, hosts.place(0));
    let mut second = Daemon::start_at(binary(), Engine::Sim, hosts.place(1));
    first.init();
    second.join(&first, "worker");
    let shown = first.ok(&[
        "node",
        "inspect",
        "--format",
        "{{.Status.Addr}}",
        &second.node_id(),
    ]);
    assert_eq!(shown, second.address().to_string());
}

/// Returns the credentials with which the node in this directory authenticates.
fn identity(of: &Daemon) -> IdentityKeeper {
    let record = fs::read(of.data_dir().join("member/node.json")).expect("a member");
    let record: serde_json::Value = serde_json::from_slice(&record).expect("JSON");
    let part = |name| record["identity"][name].as_str().expect("PEM").to_owned();
    let credentials = Credentials::from_pem(part("roots"), part("certificate"), part("key"));
    IdentityKeeper::new(credentials.expect("credentials")).expect("a keeper")
}

/// Workers have no copy of the state. The managers notify them of removed nodes.
#[muster_lab::test(gate)]
fn workers_reject_a_removed_node() {
    let mut cluster = Cluster::local(binary(), &Engine::Sim, 1, 2);
    cluster.wait_ready(0);
    let keeper = identity(&cluster[2]);
    let removed = cluster[2].node_id();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let call_worker = |worker: &Daemon| {
        let address = worker.address().to_string();
        let node = worker.node_id().parse().expect("an id");
        runtime.block_on(async {
            let channel = keeper
                .channel(&address, ExpectedPeer::Node(node))
                .expect("an address");
            let mut client = DispatcherClient::new(channel);
            client
                .session(futures_util::stream::pending())
                .await
                .expect_err("a worker has no sessions")
                .code()
        })
    };
    assert_eq!(
        call_worker(&cluster[1]),
        Code::FailedPrecondition,
        "a member is directed to a manager"
    );
    cluster[0].ok(&["node", "rm", "--force", &removed]);
    wait::until(
        "the worker to reject the removed node",
        || match call_worker(&cluster[1]) {
            Code::PermissionDenied => Ok(()),
            other => Err(other),
        },
    );
    cluster[1].stop();
    cluster[0].stop();
    cluster[1].restart();
    assert_eq!(
        call_worker(&cluster[1]),
        Code::PermissionDenied,
        "a restarted worker remembers the removal"
    );
}
