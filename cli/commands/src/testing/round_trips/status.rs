//! The problems of a cluster, for people and for scripts.

use expect_test::expect;
use muster_proto::v1;
use muster_types::{
    endpoint::{ClosedPort, ClosedReason, Protocol},
    problem::{Problem, ProblemCause, SubjectKind},
    time::Timestamp,
};

use super::{
    super::{
        NOW,
        fake::{DaemonState, run},
    },
    shown, world,
};

fn with(problems: &[Problem]) -> DaemonState {
    DaemonState {
        problems: v1::ListProblemsResponse {
            problems: problems.iter().map(Into::into).collect(),
            checked: Some(v1::ObjectCounts {
                nodes: 3,
                drained_nodes: 1,
                stacks: 1,
                services: 2,
                unready_services: 1,
                ..v1::ObjectCounts::default()
            }),
        },
        losses: vec![v1::HostLoss::default()],
        ..world()
    }
}

fn crash_loop() -> Problem {
    let cause = ProblemCause::CrashLoop {
        tasks: (1..=6).map(|slot| format!("shop_web.{slot}")).collect(),
        detail: "exit code 3\n\u{1b}[2J".to_owned(),
    };
    Problem {
        stack: Some("shop".to_owned()),
        since: Some(Timestamp::from_millis(NOW.millis() - 300_000)),
        ..Problem::new(SubjectKind::Service, "shop_web", cause)
    }
}

#[test]
fn all_is_well() {
    expect![[r#"
        all is well: 3 nodes (1 drained), 1 stack, 2 services (1 not ready yet), 0 volumes
        the cluster survives the loss of any node
        exit code 0
    "#]]
    .assert_eq(&shown(&run(with(&[]), "status")));
    assert_eq!(
        shown(&run(with(&[]), "status --format json")),
        "exit code 0\n"
    );
}

#[test]
fn each_problem_has_its_reason_and_next_step() {
    let revision = 7;
    let detail = || "shop_web failed".to_owned();
    let stack = |cause| Problem::new(SubjectKind::Stack, "shop", cause);
    let port = ClosedPort {
        protocol: Protocol::Udp,
        port: 53,
        reason: ClosedReason::InUse,
    };
    let nodes = vec!["host1".to_owned()];
    let problems = [
        Problem::new(
            SubjectKind::Node,
            "host2",
            ProblemCause::CertificateNotRenewed { expires_at: NOW },
        ),
        stack(ProblemCause::DeploymentFailed {
            revision,
            detail: detail(),
        }),
        stack(ProblemCause::DeploymentRolledBack {
            revision,
            detail: detail(),
        }),
        stack(ProblemCause::RollbackFailed {
            revision,
            detail: detail(),
        }),
        Problem::new(
            SubjectKind::Service,
            "dns",
            ProblemCause::PortClosed { port, nodes },
        ),
        crash_loop(),
    ];
    expect![[r#"
        node host2: it has not renewed its certificate, which is valid until 2026-11-22T00:00:00.000Z
          -> run `muster info` on host2, then fix what it shows
        stack shop: the deployment of revision 7 failed: shop_web failed
          -> read `muster stack history shop`, then fix the cause and deploy again; or run `muster stack rollback shop`
        stack shop: revision 7 failed and was rolled back: shop_web failed
          -> read `muster stack history shop`, then fix the cause and deploy again; or accept the rollback with `muster stack rollback shop`
        stack shop: the rollback of revision 7 failed: shop_web failed
          -> read `muster stack history shop`, then fix the cause and deploy again; or repeat `muster stack rollback shop`
        service dns: port 53/udp is closed on host1: another process uses it and gets the requests
          -> find that process with `ss -lnpu 'sport = :53'` on host1, then free the port there; or publish another one with `muster service update --publish-rm TARGET --publish-add PORT:TARGET dns`
        service shop_web (since 5 minutes ago): shop_web.1, shop_web.2, shop_web.3, shop_web.4 and 2 more keep failing: exit code 3  [2J
          -> read `muster service logs shop_web`, then fix the cause
        6 problems
        the cluster survives the loss of any node
        exit code 1
    "#]].assert_eq(&shown(&run(with(&problems), "status")));
    expect![[r#"
        {"Kind":"crash-loop","SubjectKind":"service","Subject":"shop_web","Stack":"shop","Since":"2026-11-21T23:55:00.000Z","Reason":"shop_web.1, shop_web.2, shop_web.3, shop_web.4 and 2 more keep failing: exit code 3  [2J","NextStep":"read `muster service logs shop_web`, then fix the cause","Affected":"shop_web.1,shop_web.2,shop_web.3,shop_web.4,shop_web.5,shop_web.6","ID":"tasks/service/shop_web","CausedBy":"","Offline":"","Impaired":"","Steps":[[{"action":"read","text":"read `muster service logs shop_web`","command":["muster","service","logs","shop_web"],"placeholders":[],"on":"client"},{"action":"outside","text":"fix the cause"}]]}
        exit code 1
    "#]].assert_eq(&shown(&run(with(&[crash_loop()]), "status --format json")));
}

#[test]
fn only_people_get_a_shortened_list() {
    let down = |number| {
        Problem::new(
            SubjectKind::Node,
            format!("host{number}"),
            ProblemCause::NodeDown,
        )
    };
    let problems: Vec<Problem> = (1..=8).map(down).chain([crash_loop()]).collect();
    let text = run(with(&problems), "status").stdout;
    assert!(
        !text.contains("host6") && text.contains("shop_web"),
        "{text}"
    );
    assert!(
        text.contains("and 3 more of kind node-down") && text.contains("\n9 problems\n"),
        "{text}"
    );
    let ran = run(with(&problems), "status --format '{{.Subject}}'");
    assert_eq!((ran.stdout.lines().count(), ran.code), (9, 1));
}

#[test]
fn the_local_daemon_reports_what_no_leader_can() {
    let mut leaderless = world();
    let mut locked = world();
    let member = leaderless.membership.as_mut().unwrap();
    member.leaderless = true;
    member.trouble = Some("the managers have no leader".to_owned());
    locked.membership.as_mut().unwrap().locked = true;
    expect![[r#"
        {"Kind":"no-leader","SubjectKind":"cluster","Subject":"","Stack":"","Since":"","Reason":"the managers have no leader","NextStep":"start the managers that are down; or run `muster doctor` on each manager, then fix what it finds","Affected":"","ID":"no-leader/cluster/","CausedBy":"","Offline":"","Impaired":"","Steps":[[{"action":"outside","text":"start the managers that are down"}],[{"action":"read","text":"run `muster doctor` on each manager","command":["muster","doctor"],"placeholders":[],"on":"each-manager"},{"action":"outside","text":"fix what it finds"}]]}
        exit code 1
    "#]].assert_eq(&shown(&run(leaderless, "status --format json")));
    expect![[r#"
        node host1: its manager is locked, so the state of the cluster is unknown here
          -> run `muster unlock` on host1
        1 problem
        exit code 1
    "#]]
    .assert_eq(&shown(&run(locked, "status")));
}

#[test]
fn a_change_of_leader_is_waited_for() {
    let electing = DaemonState {
        unavailable_left: 1,
        ..with(&[])
    };
    assert_eq!(run(electing, "status").code, 0);
}

#[test]
fn a_problem_of_a_newer_leader_is_shown() {
    let mut newer = with(&[crash_loop()]);
    newer.problems.problems[0].kind = 9_999;
    expect![[r#"
        service shop_web (since 5 minutes ago): it has a problem that this version of muster does not know
          -> run `muster status` on the leader to see what its newer version says
        1 problem
        the cluster survives the loss of any node
        exit code 1
    "#]].assert_eq(&shown(&run(newer, "status")));
}

#[test]
fn other_spellings_lead_to_the_command() {
    for line in [
        "cluster status",
        "node status",
        "service status web",
        "stack status shop",
    ] {
        let stderr = run(world(), line).stderr;
        assert!(stderr.contains("`muster status`"), "{stderr}");
    }
}

#[test]
fn the_health_of_a_stack_is_unknown_without_a_leader() {
    for (leaderless, locked, health) in [
        (false, false, "healthy\n"),
        (true, false, "unknown\n"),
        (false, true, "unknown\n"),
    ] {
        let mut world = with(&[]);
        let flags = "--name shop_web -l com.docker.stack.namespace=shop app:1";
        world.services.push(super::service(flags));
        let member = world.membership.as_mut().unwrap();
        member.leaderless = leaderless;
        member.locked = locked;
        assert_eq!(run(world, "stack ls --format {{.Health}}").stdout, health);
    }
}

#[test]
fn the_check_fails_for_a_stop_and_for_what_it_does_not_know() {
    use v1::loss_effect::Outcome;
    let cases = [
        (Outcome::Fewer.into(), false, "survives", 0),
        (Outcome::Stops.into(), false, "fails", 1),
        (Outcome::Stops.into(), true, "accepted", 0),
        (Outcome::Unknown.into(), false, "unknown", 1),
        (99, false, "unknown", 1),
    ];
    for (outcome, may_stop, result, code) in cases {
        let effects = vec![v1::LossEffect {
            outcome,
            may_stop,
            summary: "a\u{1b}[2J".to_owned(),
            ..Default::default()
        }];
        let losses = vec![v1::HostLoss {
            name: "host1".to_owned(),
            nodes: vec!["host1".to_owned()],
            effects,
            sites: Vec::new(),
        }];
        let said = |line| {
            let losses = losses.clone();
            shown(&run(
                DaemonState {
                    losses,
                    ..with(&[])
                },
                line,
            ))
        };
        let text = said("cluster check");
        let json = said("cluster check --format json");
        let status = said("status");
        assert!(
            text.starts_with(&format!("without host1: {result}\n  a")) && !text.contains('\u{1b}'),
            "{text}"
        );
        assert!(json.contains(&format!(r#""Result":"{result}""#)), "{json}");
        assert!(
            [text, json]
                .iter()
                .all(|one| one.ends_with(&format!("exit code {code}\n")))
        );
        assert_eq!(
            status.contains("`muster cluster check`"),
            code == 1,
            "{status}"
        );
        assert!(status.ends_with("exit code 0\n"), "{status}");
    }
}

#[test]
fn the_last_line_says_what_the_visitors_of_a_site_would_see() {
    let loss = |node: &str, may_stop, summary: &str| v1::HostLoss {
        name: node.to_owned(),
        nodes: vec![node.to_owned()],
        effects: Vec::new(),
        sites: vec![v1::SiteLoss {
            outcome: v1::loss_effect::Outcome::Stops.into(),
            may_stop,
            summary: summary.to_owned(),
            ..Default::default()
        }],
    };
    let accepted = loss("host1", true, "wiki.test is offline, as may_stop allows");
    let shop = loss("host2", false, "shop.test is offline");
    let blog = loss("host3", false, "blog.test is offline");
    for (losses, expected) in [
        (
            vec![accepted.clone()],
            "without host1, wiki.test is offline, as may_stop allows",
        ),
        (
            vec![accepted, shop, blog],
            "without host2, shop.test is offline; the loss of host3 would cause an outage too; see `muster cluster \
             check`",
        ),
    ] {
        let state = DaemonState {
            losses,
            ..with(&[])
        };
        assert_eq!(run(state, "status").stdout.lines().last(), Some(expected));
    }
}

#[test]
fn during_an_upgrade_the_nodes_are_listed_with_their_versions() {
    let mut state = with(&[]);
    let first = crate::testing::objects::node("d1", "host1");
    let mut upgraded = crate::testing::objects::node("d2", "upgraded");
    let description = upgraded.description.as_mut().expect("a description");
    description.muster_version = "0.2.0".to_owned();
    state.nodes = vec![first];
    assert!(run(state.clone(), "node ls").stdout.contains("0.1.0"));

    state.nodes.push(upgraded);
    let listed = run(state.clone(), "node ls").stdout;
    assert!(
        listed.contains("VERSION") && listed.contains("0.2.0"),
        "{listed}"
    );
    let status = run(state, "status").stdout;
    assert!(
        status.contains("an upgrade is in progress: 0.1.0 on host1; 0.2.0 on upgraded\n"),
        "{status}"
    );
}
