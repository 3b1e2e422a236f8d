//! The predictions of `cluster check`, and that a real loss agrees with them.

use std::collections::BTreeSet;

use muster_core::{
    cluster::{
        host_loss,
        host_loss::{HostLoss, LossError, LossQuery, LossSubject, Outcome},
        liveness::ClusterView,
    },
    command::{Command, VolumeCommand},
};
use muster_types::{
    id::TaskId, node::EngineHealth, observation::TrafficPath, placement::NodeField,
};
use proptest::prelude::*;

use crate::{
    operations::view,
    problems::TestCluster,
    scenario::update_node,
    world::{World, node_id},
};

pub(crate) fn confirm_volumes(cluster: &mut TestCluster) {
    cluster
        .world()
        .commit(Command::Volumes(VolumeCommand::Confirm));
}

fn cluster(script: &str) -> TestCluster {
    let mut cluster = TestCluster::after("run 1s");
    confirm_volumes(&mut cluster);
    cluster.play(script).play("run 10s");
    cluster
}

fn managers(count: u32) -> LossQuery {
    LossQuery {
        voters: (1..=count).map(|node| (node_id(node), true)).collect(),
        ..LossQuery::default()
    }
}

/// Checks the sentences about the loss whose name comes first.
#[track_caller]
fn says(cluster: &mut TestCluster, query: &LossQuery, words: &str) {
    let world = cluster.world();
    let effects = host_loss::check(view(world), query).remove(0).effects;
    let text = format!(
        "{:#?}",
        effects
            .iter()
            .map(|one| one.describe(world.now))
            .collect::<Vec<_>>()
    );
    assert!(text.contains(words), "no {words:?} in {text}");
}

#[test]
fn each_kind_of_service_has_its_outcome_and_its_next_step() {
    let cases = [
        ("", 3, "service a restarts elsewhere"),
        ("isolation=stop", 3, "service a restarts elsewhere"),
        ("replicas=2", 3, "service a continues"),
        ("global", 3, "[]"),
        (
            "global avoid=n2 avoid=n3",
            3,
            "stops: no other node runs it",
        ),
        ("avoid=n2 avoid=n3", 3, "--constraint-rm"),
        (
            "replicas=3 max-per-node=1",
            3,
            "--replicas-max-per-node 2 a",
        ),
        (
            "replicas=3 reserve-gib=5",
            3,
            "runs 2 of 3: no node fits: 2 have too little memory",
        ),
        (
            "pinned=data",
            3,
            "service a stops: it waits for volume data",
        ),
        (
            "pinned=data",
            3,
            "volume data is unavailable: it has no backup",
        ),
        (
            "volume=cache",
            3,
            "it gets the files that the next node has in cache",
        ),
        (
            "reads=/srv/conf",
            3,
            "unknown whether node n2 has /srv/conf",
        ),
        (
            "replicas=3 pinned=data-#",
            3,
            "runs 2 of 3: the lost members wait",
        ),
        ("replicas=2 pinned=data-#", 3, "no majority of its members"),
        (
            "replicas=2 max-per-node=1 avoid=n3 volume=data",
            3,
            "no majority of its members",
        ),
        (
            "global avoid=n3 volume=data checks=ready",
            3,
            "no majority of its members",
        ),
        ("global avoid=n3 volume=data", 3, "[]"),
        ("replicas=2 volume=data checks=ready", 3, "no majority"),
        (
            "replicas=3 volume=data checks=ready",
            3,
            "it gets the files",
        ),
        ("replicas=2 volume=cache", 3, "it gets the files"),
        ("", 1, "service a stops: no manager"),
        ("", 2, "lose their quorum with 1 of 2"),
        (
            "avoid=n1 isolation=stop",
            1,
            "stops: it must not run in isolation",
        ),
    ];
    for (words, voters, expected) in cases {
        says(
            &mut cluster(&format!("service create a {words}")),
            &managers(voters),
            expected,
        );
    }
}

#[test]
fn images_and_memory_are_unknown_until_they_are_seen() {
    let mut cluster = cluster("service create a local; run 2s; service create b replicas=2");
    let mut query = managers(3);
    for node in 1..=3 {
        cluster
            .world()
            .describe(node_id(node), |host| host.engine = "docker".to_owned());
    }
    says(
        &mut cluster,
        &query,
        "unknown whether node n2 has the image",
    );
    let id = cluster
        .world()
        .state
        .service_named("a")
        .expect("a service")
        .id;
    query.images = [((id, node_id(2)), false), ((id, node_id(3)), false)].into();
    says(
        &mut cluster,
        &query,
        "stops: no other node that fits has the image",
    );
    query.images.insert((id, node_id(3)), true);
    says(
        &mut cluster,
        &query,
        "node n3, where the memory of some tasks is unknown",
    );
    cluster.world().measure("a", 4);
    cluster.world().measure("b", 3);
    says(&mut cluster, &query, "service a restarts elsewhere");
    cluster.world().measure("b", 4);
    says(
        &mut cluster,
        &query,
        "overloads another node: node n3 lacks 819",
    );
    says(
        cluster.play("node 2 unknown"),
        &query,
        "has not seen node n2",
    );
}

#[test]
fn a_move_to_an_unreachable_node_is_unknown() {
    let mut cluster = cluster("service create a avoid=n3");
    let query = LossQuery {
        unprobed: [node_id(2)].into(),
        ..managers(3)
    };
    says(
        &mut cluster,
        &query,
        "may fail: it needs node n2, which other nodes have not reached",
    );
    for (source, expected) in [
        (1, "service a restarts elsewhere"),
        (3, "may fail: it needs node n2, which node n3 cannot reach"),
    ] {
        cluster.world().report_host(source, |seen| {
            seen.unreachable = [(node_id(2), TrafficPath::NodePort)].into()
        });
        says(&mut cluster, &managers(3), expected);
    }
}

#[test]
fn a_node_that_cannot_work_is_no_place_for_a_successor() {
    let mut cluster = cluster("service create a avoid=n3");
    says(&mut cluster, &managers(3), "service a restarts elsewhere");
    cluster.world().report_host(2, |seen| {
        seen.stalled_tasks = [TaskId::from_bits(999)].into();
    });
    says(
        &mut cluster,
        &managers(3),
        "may fail: it moves to node n2, where another task makes no progress",
    );
    cluster.world().describe(node_id(2), |host| {
        host.engine_health = EngineHealth::Unavailable("its disk is read-only".to_owned());
    });
    says(&mut cluster, &managers(3), "service a stops: no node fits");
}

#[test]
fn a_member_that_fails_or_is_unreachable_is_no_survivor() {
    let mut cluster = cluster("service create a replicas=3 pinned=data-#");
    let world = cluster.world();
    world
        .agents
        .set_error(3, world.now, Some("health check failed"));
    says(
        cluster.play("run 1s"),
        &managers(3),
        "no majority of its members",
    );
    cluster.world().report_host(3, |seen| {
        seen.unreachable = [(node_id(2), TrafficPath::NodePort)].into()
    });
    says(&mut cluster, &managers(3), "it needs node n2");
}

#[test]
fn a_zone_is_lost_as_a_whole() {
    let mut cluster = cluster("service create a replicas=2");
    for (node, zone) in [(1, "a"), (2, "a"), (3, "b")] {
        update_node(cluster.world(), node_id(node), |spec| {
            _ = spec.labels.insert("zone".to_owned(), zone.to_owned())
        });
    }
    let query = LossQuery {
        by: Some(NodeField::Label("zone".to_owned())),
        ..managers(3)
    };
    says(&mut cluster, &query, "lose their quorum with 1 of 3");
    says(&mut cluster, &query, "service a stops");
}

#[test]
fn a_change_is_warned_of_only_if_it_makes_a_loss_worse() {
    let mut cluster =
        cluster("service create db pinned=data; service create api replicas=2 reserve-gib=5");
    let steps = [
        ("service create web replicas=3 max-per-node=1", None),
        (
            "service scale api 3",
            Some("no room for some replicas of service api;"),
        ),
        (
            "service create cache pinned=other",
            Some("stop service cache;"),
        ),
        ("service scale api 2", None),
        ("service create etcd replicas=3 pinned=state-#", None),
        (
            "service scale etcd 2",
            Some("no majority of the members of service etcd;"),
        ),
    ];
    for (step, expected) in steps {
        let state = &cluster.world().state.clone();
        let world = cluster.play(step).play("run 10s").world();
        let warnings = host_loss::warnings(
            ClusterView {
                state,
                ..view(world)
            },
            &world.state,
            managers(3).voters,
        );
        assert_eq!(
            warnings.len(),
            expected.iter().len(),
            "{step}: {warnings:?}"
        );
        assert!(
            expected.is_none_or(|words| warnings[0].contains(words)),
            "{warnings:?}"
        );
    }
}

fn rejections(cluster: &mut TestCluster, change: &str) -> Vec<LossError> {
    let known = cluster.world().state.cluster().expect("a cluster");
    let version = known.version;
    let mut spec = Box::new(known.spec.clone());
    spec.must_survive_host_loss = true;
    cluster
        .world()
        .commit(Command::UpdateCluster { version, spec });
    let state = &cluster.world().state.clone();
    let world = cluster.play(change).play("run 60s").world();
    let before = ClusterView {
        state,
        ..view(world)
    };
    host_loss::admit(before, &world.state, false, managers(3).voters)
        .err()
        .unwrap_or_default()
}

#[test]
fn the_requirement_lets_no_overload_grow() {
    let mut cluster = cluster("service create a replicas=3");
    cluster.world().measure("a", 5);
    says(&mut cluster, &managers(3), "overloads");
    assert_eq!(rejections(&mut cluster, "service scale a 5").len(), 1);
    assert_eq!(rejections(&mut cluster, "service scale a 4"), []);
}

#[test]
fn the_requirement_counts_on_no_room_that_a_paused_rollout_would_free() {
    let mut cluster = cluster(
        "service create a replicas=2 reserve-gib=5 avoid=n3; service create b replicas=2; run 10s; \
         service update a reserve-gib=1; service pause a",
    );
    let errors = rejections(&mut cluster, "service update b canary=1 reserve-gib=4");
    assert_eq!(errors.len(), 1, "{errors:?}");
}

#[test]
fn the_requirement_rejects_new_gaps_and_admits_repairs() {
    const NOWHERE: &str = "service create a pinned=data; run 10s; service update a reserve-gib=100";
    let cases = [
        ("run 1s", "service create a", None),
        ("run 1s", "service create a replicas=3 reserve-gib=5", None),
        (
            "run 1s",
            "service create a pinned=data",
            Some("a stops: it waits for volume data"),
        ),
        (
            "service create a",
            "service update a avoid=n2 avoid=n3",
            Some("without node n1, service a stops"),
        ),
        (
            "service create a replicas=2 reserve-gib=5",
            "service create b reserve-gib=5",
            Some("b stops"),
        ),
        (
            "service create a replicas=0 avoid=n2 avoid=n3",
            "service scale a 1",
            Some("a stops"),
        ),
        (
            "service create a avoid=n2 avoid=n3",
            "service scale a 2",
            None,
        ),
        (NOWHERE, "service update a reserve-gib=1", None),
        (
            "service create a replicas=3",
            "service update a canary=1 avoid=n2 avoid=n3",
            Some("a stops"),
        ),
        (
            "service create a pinned=data reserve-gib=100",
            "service update a reserve-gib=1",
            Some("a stops"),
        ),
        (
            "service create a reserve-gib=100; service create b",
            "service update a reserve-gib=1; service update b avoid=n2 avoid=n3",
            Some("b stops"),
        ),
        (
            "service create a replicas=2",
            "service scale a 1; run 5s; node 2 unknown",
            None,
        ),
        (
            NOWHERE,
            "service update a reserve-gib=1; service create b pinned=other",
            Some("b stops"),
        ),
        (
            "run 1s",
            "service create a; run 5s; node 2 unknown",
            Some("has not seen node n2"),
        ),
    ];
    for (first, change, expected) in cases {
        let mut cluster = cluster(first);
        let errors = rejections(&mut cluster, change);
        assert_eq!(errors.len(), expected.iter().len(), "{change}: {errors:?}");
        assert!(
            expected.is_none_or(|words| errors[0].to_string().contains(words)),
            "{change}: {errors:?}"
        );
    }
}

#[test]
fn each_subject_that_fails_the_check_has_one_problem() {
    let cases = [
        ("replicas=3 max-per-node=1", 3, None),
        (
            "pinned=data",
            3,
            Some("service a: without n1, service a stops"),
        ),
        (
            "reads=/srv/conf",
            3,
            Some("service a: without n1, service a may fail"),
        ),
        (
            "",
            2,
            Some("cluster: without one of n1 and n2, the managers lose"),
        ),
    ];
    for (words, voters, expected) in cases {
        let mut cluster = cluster(&format!("service create a {words}"));
        let world = cluster.world();
        let problems =
            host_loss::problems(&host_loss::check(view(world), &managers(voters)), world.now);
        assert_eq!(problems.len(), expected.iter().len(), "{problems:?}");
        assert!(
            expected.is_none_or(|words| problems[0].to_string().starts_with(words)),
            "{problems:?}"
        );
    }
}

fn serving(world: &World, service: &str) -> u32 {
    let tasks = world.state.tasks().filter(|task| {
        task.service_name == service
            && task.is_active()
            && task.status.is_ready()
            && task.node_id.is_some_and(|node| !world.is_down(node))
    });
    tasks
        .map(|task| task.slot)
        .collect::<BTreeSet<_>>()
        .len()
        .try_into()
        .expect("few slots")
}

fn agrees(services: &[(u32, Vec<&str>)], lost: u32) {
    let create = |(number, (replicas, words)): (usize, &(u32, Vec<&str>))| {
        format!(
            "service create s{number} replicas={replicas} {}",
            words.join(" ").replace('%', &number.to_string())
        )
    };
    let mut cluster = cluster(
        &services
            .iter()
            .enumerate()
            .map(create)
            .collect::<Vec<_>>()
            .join(";"),
    );
    let world = cluster.world();
    let HostLoss { effects, .. } =
        host_loss::check(view(world), &managers(3)).remove(lost as usize - 1);
    let names = (0..services.len()).map(|number| format!("s{number}"));
    let before: Vec<_> = names.map(|name| (serving(world, &name), name)).collect();
    let world = cluster.play(&format!("node {lost} down; run 60s")).world();
    for (before, name) in before {
        let after = serving(world, &name);
        let subject = LossSubject::Service(name);
        let effect = effects.iter().find(|effect| effect.subject == subject);
        assert_eq!(
            effect.map_or([before; 2], |one| one.replicas),
            [before, after],
            "{subject:?}: {effects:#?}"
        );
        assert_eq!(
            effect.is_some_and(|one| one.outcome == Outcome::Stops),
            before > 0 && after == 0
        );
    }
}

const WORDS: &[&str] = &[
    "reserve-gib=3",
    "reserve-cpu=2",
    "avoid=n1",
    "avoid=n2",
    "max-per-node=1",
    "pinned=one%",
    "pinned=each%-#",
    "host-port=80",
    "isolation=stop",
    "restart=none",
    "order=stop-first",
];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_real_loss_does_what_was_predicted(
        services in prop::collection::vec((1..4_u32, prop::sample::subsequence(WORDS, 0..3)), 1..6),
        lost in 1..=3_u32,
    ) {
        agrees(&services, lost);
    }
}
