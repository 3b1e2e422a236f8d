//! Commands that turn hosts into nodes, managers and workers, and that remove them.

use expect_test::expect;
use muster_proto::{
    digest::digest_of, join_token::JoinToken, rejection::RejectionReason, unlock_key::UnlockKey, v1,
};
use muster_types::id::NodeId;
use tonic::Status;

use super::{
    super::{
        FakeEnvironment,
        fake::{DaemonState, run, run_within},
        objects::{id, node},
    },
    check, shown, world,
};

/// `host1` leads, `host2` is a worker.
fn two_nodes() -> DaemonState {
    let mut world = world();
    let mut worker = node("d2", "host2");
    worker.role = v1::Role::Worker.into();
    worker.leader = false;
    world.nodes.push(worker);
    world
}

#[test]
fn the_first_of_a_cluster_says_how_others_join() {
    let ran = check(
        "init --advertise-addr 10.0.0.1",
        expect![[r#"
            cluster c100000000000000000000000 initialized: this node (d100000000000000000000000) is its manager, at 10.0.0.1:7377

            to add a worker to this cluster, run on its host:

                muster join --token MST-1-role_worker 10.0.0.1:7377

            to add a manager, run `muster join-token manager` here and follow its instructions

            start a service with:

                muster service create --name web --replicas 3 -p 8000:8000 IMAGE
            exit code 0
        "#]],
    );
    assert_eq!(ran.world.token_requests[0].role(), v1::Role::Worker);
    let ran = run(
        DaemonState {
            unavailable_left: 1,
            ..world()
        },
        "init --advertise-addr 10.0.0.1",
    );
    assert_eq!(ran.code, 0, "the cluster stands all the same");
    assert!(
        ran.stdout
            .contains("`muster join-token worker` shows how a host joins as a worker"),
        "{}",
        ran.stdout
    );
}

#[test]
fn locked_managers_have_a_key_to_keep() {
    let ran = run(world(), "init --advertise-addr 10.0.0.1 --autolock");
    assert!(ran.stdout.contains("muster unlock"), "{}", ran.stdout);
    check(
        "unlock-key",
        expect![[r#"
        stderr: muster: the managers are not locked, so there is no key; lock them with `muster cluster update --autolock true`
        exit code 1
    "#]],
    );
    check(
        "cluster update --autolock true",
        expect![[r#"
            c100000000000000000000000
            after each start of its daemon, a manager is locked until somebody runs `muster unlock` there and types this key:

                MSTKEY-1-00wfesa7hnndpa75gyfnj79sen6tckcay4346207nduncfp7gh4783

            keep the key in a password manager: if all managers stop, the cluster cannot start without it
            exit code 0
        "#]],
    );
    check(
        "cluster update --autolock false",
        expect![[r#"
        c100000000000000000000000
        exit code 0
    "#]],
    );
    check(
        "unlock-key --quiet --rotate",
        expect![[r#"
        MSTKEY-1-00wfesa7hnndpa75gyfnj79sen6tckcay4346207nduncfp7gh4783
        exit code 0
    "#]],
    );
    let locked = || {
        let mut world = world();
        world.unlock_key = Some(UnlockKey::from_bytes([1; 32]));
        world.membership.as_mut().expect("a member").locked = true;
        world
    };
    let key = UnlockKey::from_bytes([1; 32]).to_string();
    for (typed, code) in [
        (format!("{key}\r\n"), 0),
        (key[1..].to_owned(), 1),
        (String::new(), 1),
    ] {
        let environment = FakeEnvironment::default().file("-", &typed);
        let ran = run_within(&environment, locked(), "unlock");
        assert_eq!(ran.code, code, "{typed}: {}", ran.stderr);
    }
}

#[test]
fn tokens_come_with_the_command_to_type() {
    check(
        "join-token worker",
        expect![[r#"
        to add a worker to this cluster, run on its host:

            muster join --token MST-1-role_worker 10.0.0.1:7377

        exit code 0
    "#]],
    );
    let three = ["10.0.0.1:7377", "10.0.0.2:7377", "10.0.0.3:7377"].map(str::to_owned);
    let ran = run(
        DaemonState {
            managers: three.to_vec(),
            ..world()
        },
        "join-token manager --ttl 1h --uses 2",
    );
    expect![[r#"
        to add a manager to this cluster, run on its host:

            muster join --token MST-1-role_manager 10.0.0.1:7377

        any manager accepts it: 10.0.0.1:7377 or 10.0.0.2:7377 or 10.0.0.3:7377
        the token is valid until 2026-11-22T01:00:00.000Z
        the token lets 2 hosts join
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let request = &ran.world.token_requests[0];
    assert_eq!(
        (request.ttl_ms, request.uses, request.rotate),
        (Some(3_600_000), Some(2), false)
    );
    let ran = check(
        "join-token worker --rotate",
        expect![[r#"
            to add a worker to this cluster, run on its host:

                muster join --token MST-1-role_worker 10.0.0.1:7377

            stderr: all earlier worker tokens are void; nodes that have joined stay in the cluster
            exit code 0
        "#]],
    );
    assert!(ran.world.token_requests[0].rotate);
    check(
        "join-token --quiet --rotate manager",
        expect![[r#"
        MST-1-role_manager
        exit code 0
    "#]],
    );
    for wrong in [
        "join-token",
        "join-token leader",
        "join-token worker --ttl 0",
        "join-token worker --uses 0",
        "join-token worker --rotate --uses 1",
    ] {
        let ran = run(world(), wrong);
        assert_eq!(
            (ran.code, ran.world.token_requests.len()),
            (2, 0),
            "{wrong}"
        );
    }
}

fn token() -> String {
    let secret = "0000000000000000000000001"
        .parse()
        .expect("25 characters of base 36");
    JoinToken {
        ca: digest_of(b"a certificate"),
        secret,
    }
    .to_string()
}

#[test]
fn a_host_joins() {
    let alone = DaemonState {
        managers: Vec::new(),
        ..DaemonState::default()
    };
    let ran = run(
        alone,
        &format!("join --token {} --advertise-addr 10.0.0.2 host1", token()),
    );
    expect![[r#"
        this node (d200000000000000000000000) has joined cluster c100000000000000000000000 as a worker, at 10.0.0.2:7377
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let request = v1::JoinClusterRequest {
        token: token(),
        address: "host1".to_owned(),
        advertise_addr: "10.0.0.2".to_owned(),
        availability: v1::Availability::Active.into(),
    };
    assert_eq!(ran.world.joined, [request]);
    let second = DaemonState {
        managers: vec![String::new(); 2],
        ..DaemonState::default()
    };
    let ran = run(
        second,
        &format!(
            "join --availability drain --token {} [fd00::1]:7377",
            token()
        ),
    );
    expect![[r#"
        this node (d200000000000000000000000) has joined cluster c100000000000000000000000 as a manager, at 10.0.0.2:7377
        stderr: it has no vote until it has caught up; `muster node ls` shows when it is Reachable
        stderr: warning: with 2 managers the cluster stops when either one fails; add a third
        exit code 0
    "#]].assert_eq(&shown(&ran));
    assert_eq!(ran.world.joined[0].availability(), v1::Availability::Drain);
}

#[test]
fn a_wrong_token_or_address_is_not_sent() {
    let mistyped = token().replace("-1-", "-1-0");
    for (line, said) in [
        ("join host1".to_owned(), "--token <TOKEN>"),
        (
            "join --token SWMTKN-1-abc host1".to_owned(),
            "this is no join token",
        ),
        (
            format!("join --token {mistyped} host1"),
            "87 characters long instead of 86",
        ),
        (format!("join --token {}", token()), "<HOST:PORT>"),
        (
            format!("join --token {} host1:0", token()),
            "no daemon listens on port 0",
        ),
        (
            format!("join --token {} http://host1", token()),
            "leave out http://",
        ),
        (
            format!("join --token {} --advertise-addr :7377 host1", token()),
            "it names no host",
        ),
    ] {
        let ran = run(DaemonState::default(), &line);
        assert!(
            ran.code == 2 && ran.world.joined.is_empty() && ran.stderr.contains(said),
            "{line}: {}",
            ran.stderr
        );
    }
}

#[test]
fn nodes_are_promoted_and_demoted() {
    let even = vec!["2 managers withstand no more than one would".to_owned()];
    let ran = run(
        DaemonState {
            warnings: even,
            ..two_nodes()
        },
        "node promote host2 self nobody",
    );
    expect![[r#"
        node host2 is a manager now
        node self is a manager already
        stderr: muster: no node nobody; `muster node ls` lists them
        stderr: warning: 2 managers withstand no more than one would
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    let request = &ran.world.nodes_updated[0];
    assert_eq!(
        (request.node.clone(), request.role(), request.labels.len()),
        (id("d2"), v1::Role::Manager, 1)
    );

    let ran = run(two_nodes(), "node promote --detach host2");
    assert_eq!(shown(&ran), "node host2 becomes a manager\nexit code 0\n");
    let ran = run(two_nodes(), "node demote self");
    assert_eq!(shown(&ran), "node self is a worker now\nexit code 0\n");
    assert_eq!(ran.world.nodes_updated[0].role(), v1::Role::Worker);
}

/// The rejection is about this host, so the command cannot determine the outcome for the other node.
#[test]
fn a_former_manager_does_not_report_the_demotion_of_another_node() {
    let mut world = DaemonState {
        demotes_own: true,
        ..two_nodes()
    };
    world.nodes[1].role = v1::Role::Manager.into();
    world.nodes[1].manager = Some(v1::ManagerStatus {
        raft_id: 2,
        voter: true,
        reachable: true,
        lag: 0,
    });
    let ran = run(world, "node demote host2");
    expect![[r#"
        stderr: muster: this node is a worker and this is for managers
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_promotion_outlives_an_election() {
    let ran = run(
        DaemonState {
            aborts_left: 1,
            ..two_nodes()
        },
        "node promote host2",
    );
    assert_eq!(shown(&ran), "node host2 is a manager now\nexit code 0\n");
}

/// This host's own node may count as a worker before it gets the response. Any other rejection is a
/// real one.
#[test]
fn a_denied_change_succeeds_only_for_a_demotion_of_the_own_node() {
    let denied = || DaemonState {
        denies_updates: true,
        ..two_nodes()
    };
    assert_eq!(
        shown(&run(denied(), "node update --role worker self")),
        "self\nexit code 0\n"
    );
    for line in [
        "node update --role worker host2",
        "node update --role manager self",
    ] {
        let ran = run(denied(), line);
        assert!(
            ran.code == 1 && ran.stderr.contains("only managers may ask for that"),
            "{line}: {}",
            shown(&ran)
        );
    }
}

#[test]
fn a_role_is_changed_with_the_rest() {
    let ran = run(
        two_nodes(),
        "node update --role manager --availability drain host2",
    );
    assert_eq!(shown(&ran), "host2\nexit code 0\n");
    let request = &ran.world.nodes_updated[0];
    assert_eq!(
        (request.role(), request.availability()),
        (v1::Role::Manager, v1::Availability::Drain)
    );
}

#[test]
fn nodes_are_removed() {
    let ran = run(two_nodes(), "node rm host2");
    expect![[r#"
        stderr: muster: node host2 is up; run `muster leave` on it, or repeat with --force
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    let ran = run(
        DaemonState {
            warnings: vec!["2 managers are left".to_owned()],
            ..two_nodes()
        },
        "node rm --force host2 nobody",
    );
    expect![[r#"
        host2
        stderr: warning: 2 managers are left
        stderr: muster: no node nobody; `muster node ls` lists them
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(
        ran.world.nodes_removed,
        [v1::RemoveNodeRequest {
            node: id("d2"),
            force: true
        }]
    );
}

/// The other managers no longer accept the removed node, so the response to the removal is lost.
#[test]
fn a_removal_of_the_own_node_succeeds_once_the_managers_reject_it_as_removed() {
    let own = NodeId::from_bits(7);
    let rejecting = |rejections: &[Status]| {
        let mut world = DaemonState {
            removals_rejected: rejections.iter().cloned().collect(),
            ..two_nodes()
        };
        world.nodes[0].id = own.to_string();
        world.membership.as_mut().unwrap().node_id = own.to_string();
        world
    };
    let rejected = |text: &str, reason: Option<RejectionReason>| {
        let mut rejection = Status::failed_precondition(text);
        reason
            .into_iter()
            .for_each(|reason| reason.mark(&mut rejection));
        rejection
    };
    let gone = rejected(
        "this node was removed from this cluster",
        Some(RejectionReason::NodeRemoved(own)),
    );
    let let_go = rejected(
        "this node was demoted or removed",
        Some(RejectionReason::ManagerRetired),
    );
    let elsewhere = Status::failed_precondition(
        "this node is a worker of its cluster; run the command on its manager",
    );
    for rejections in [
        &[gone.clone()][..],
        &[let_go.clone(), let_go.clone(), gone.clone()],
    ] {
        expect![[r#"
            self
            stderr: warning: this host has left the cluster; run `muster leave --force` to remove its containers before it joins again
            exit code 0
        "#]]
        .assert_eq(&shown(&run(rejecting(rejections), "node rm --force self")));
    }
    let ran = run(rejecting(&[gone]), "node rm --force host2");
    assert!(
        ran.code == 1 && ran.stderr.contains("was removed from this cluster"),
        "{}",
        shown(&ran)
    );
    for rejections in [
        &[rejected("this node is a worker", None)][..],
        &[let_go, elsewhere],
    ] {
        let ran = run(rejecting(rejections), "node rm --force self");
        assert!(
            ran.code == 1 && ran.stderr.contains("is a worker"),
            "{}",
            shown(&ran)
        );
    }
}

#[test]
fn the_root_is_shown_and_replaced() {
    check(
        "ca",
        expect![[r#"
        -----BEGIN CERTIFICATE-----
        AAAA
        -----END CERTIFICATE-----
        stderr: digest 1111111111111111111111111111111111111111111111111111111111111111
        exit code 0
    "#]],
    );
    check(
        "ca --format '{{.Rotating}} {{.Nodes}}'",
        expect![[r#"
        false 3
        exit code 0
    "#]],
    );
    let waiting = DaemonState {
        ca_waiting_for: vec!["host3".to_owned(), "host2".to_owned()],
        ..world()
    };
    let ran = run(
        DaemonState {
            unavailable_left: 1,
            ..waiting.clone()
        },
        "ca rotate",
    );
    expect![[r#"
        2222222222222222222222222222222222222222222222222222222222222222
        stderr: all earlier join tokens are void; `muster join-token worker` and `muster join-token manager` print new ones
        stderr: rotating: 2 of 3 nodes without a certificate from the new root: host3, host2
        stderr: rotating: 1 of 3 nodes without a certificate from the new root: host3
        stderr: every node has a certificate from the new root; the old root is no longer trusted
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(ran.world.ca_requests, [false, true, false, false]);
    let ran = run(waiting, "ca rotate --detach");
    assert!(
        ran.stderr.starts_with("all earlier join tokens are void"),
        "{}",
        ran.stderr
    );
    assert_eq!(ran.world.ca_requests, [false, true]);
}

#[test]
fn a_recovery_prompts_for_confirmation() {
    let ran = run(world(), "recover");
    assert!(
        ran.code == 2 && ran.world.recovered.is_empty() && ran.stderr.contains("--yes"),
        "{}",
        ran.stderr
    );
    for reply in ["", "n", "no"] {
        let ran = run_within(
            &FakeEnvironment::default().replies(&[reply]),
            world(),
            "recover",
        );
        assert!(
            ran.code == 1 && ran.world.recovered.is_empty(),
            "{reply}: {}",
            ran.stderr
        );
    }
    let ran = run_within(
        &FakeEnvironment::default().replies(&["Y"]),
        world(),
        "recover --force --advertise-addr 10.0.0.9",
    );
    expect![[r#"
        cluster c100000000000000000000000 is recovered with 1 service: this node is its only manager (incarnation 2)

        the former managers are workers from now on: host2, host3
        once one is back, `muster node promote` makes it a manager again

        to add a manager to this cluster, run on its host:

            muster join --token MST-1-role_manager 10.0.0.1:7377

        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let request = v1::RecoverRequest {
        force: true,
        advertise_addr: "10.0.0.9".to_owned(),
    };
    assert_eq!(ran.world.recovered, [request]);
    assert_eq!(run(world(), "recover --yes").code, 0);
}

#[test]
fn joining_warns_about_engine_limitations() {
    let engine = DaemonState {
        managers: Vec::new(),
        engine_unavailable: Some("Docker Engine's socket is not there; start Docker Engine"),
        engine_problems: vec!["Docker Engine runs rootless"],
        ..world()
    };
    let warnings = "warning: this node runs no tasks yet: Docker Engine's socket is not there; start Docker Engine\n\
                    warning: Docker Engine runs rootless\n";
    let join = format!("join --token {} host1", token());
    for line in ["init --advertise-addr 10.0.0.1", &join] {
        let ran = run(engine.clone(), line);
        assert_eq!((ran.code, ran.stderr.as_str()), (0, warnings), "{line}");
    }
    let ran = run(engine.clone(), &format!("{join} --availability drain"));
    assert_eq!(
        (ran.code, ran.stderr.as_str()),
        (0, ""),
        "a manager that runs no tasks needs no engine"
    );
    let shown = run(engine, "info").stdout;
    assert_eq!(
        shown
            .lines()
            .filter(|line| line.starts_with(" Engine trouble:"))
            .count(),
        2,
        "{shown}"
    );
}
