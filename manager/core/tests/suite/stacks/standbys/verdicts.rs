//! What `muster status` and `cluster check` say about standby copies, and that a real loss agrees with it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use muster_core::{
    cluster::{
        host_loss::{self, LossCause, LossEffect, LossQuery, Outcome},
        liveness::ClusterView,
        problems::{self, LeaderFacts},
    },
    command::{Command, VolumeCommand},
    volumes::node_name,
};
use muster_types::{
    id::NodeId,
    problem::Problem,
    route::table::{RouteRule, RouteTable, RoutedService},
    standby::{CopyReport, SenderReport, Standby, StandbyFailure, StandbyReport},
};

use super::{AUTOMATIC, Cluster, MANUAL, SHOP, shop};
use crate::{operations::view, world::node_id};

/// Leaves out that these clusters have no store for backups.
fn problems_with(cluster: &Cluster, missed_writes: &[(NodeId, String)]) -> Vec<Problem> {
    let world = &cluster.world;
    let nodes = world.state.nodes();
    let facts = LeaderFacts {
        now: world.now,
        liveness: world.liveness(),
        voters: &BTreeMap::new(),
        closed_ports: &BTreeMap::new(),
        routes: &Default::default(),
        dead_ports: &Default::default(),
        listeners: &BTreeMap::new(),
        route_traffic: &Default::default(),
        probers: &[],
        foreign_writers: &BTreeMap::new(),
        failed_pins: &BTreeMap::new(),
        missed_writes,
        volume_sizes: &BTreeMap::new(),
        node_names: &nodes
            .map(|node| (node.id, node_name(&world.state, node.id)))
            .collect(),
    };
    let mut problems = problems::list(&world.state, &facts);
    problems.retain(|problem| problem.cause.kind() != "backup-missing");
    problems
}

fn kinds(cluster: &Cluster) -> Vec<&'static str> {
    let problems = problems_with(cluster, &[]);
    problems
        .iter()
        .map(|problem| problem.cause.kind())
        .collect()
}

/// Returns the problem of this kind, whose sentence must have these words.
#[track_caller]
fn assert_problem(cluster: &Cluster, kind: &str, words: &str) -> Problem {
    let problems = problems_with(cluster, &[]);
    let found = problems.iter().find(|problem| problem.cause.kind() == kind);
    let found = found.unwrap_or_else(|| panic!("no {kind} in {problems:#?}"));
    assert!(found.to_string().contains(words), "no {words:?} in {found}");
    found.clone()
}

/// Replaces the reports of both nodes until the next tick.
fn report(cluster: &mut Cluster, standby: &Standby, sender: SenderReport, copy: CopyReport) {
    let of_primary = StandbyReport {
        sends: [(standby.id, sender)].into(),
        ..StandbyReport::default()
    };
    let of_node = StandbyReport {
        copies: [(standby.id, copy)].into(),
        ..StandbyReport::default()
    };
    cluster.world.report_standbys(standby.primary, of_primary);
    cluster.world.report_standbys(standby.node, of_node);
}

fn copy_aged(seconds: u64) -> CopyReport {
    CopyReport {
        age: Some(Duration::from_secs(seconds)),
        ..CopyReport::default()
    }
}

fn voters(nodes: impl IntoIterator<Item = NodeId>) -> BTreeMap<NodeId, bool> {
    nodes.into_iter().map(|node| (node, true)).collect()
}

fn three_managers() -> LossQuery {
    LossQuery {
        voters: voters((1..=3).map(node_id)),
        ..LossQuery::default()
    }
}

fn effects(cluster: &Cluster, query: &LossQuery, lost: NodeId) -> Vec<LossEffect> {
    let losses = host_loss::check(view(&cluster.world), query);
    let loss = losses.into_iter().find(|loss| loss.nodes.contains(&lost));
    loss.expect("a loss").effects
}

fn sentences(cluster: &Cluster, query: &LossQuery, lost: NodeId) -> String {
    let mut lines = Vec::new();
    for effect in effects(cluster, query, lost) {
        let (summary, next_step) = effect.describe(cluster.world.now);
        lines.push(summary);
        lines.extend(next_step);
    }
    lines.join("\n")
}

#[track_caller]
fn assert_has(text: &str, words: &str) {
    assert!(text.contains(words), "no {words:?} in:\n{text}");
}

#[test]
fn a_current_copy_is_no_problem_even_for_a_new_leader() {
    for settings in [AUTOMATIC, MANUAL] {
        let (mut cluster, _) = shop(settings);
        assert_eq!(kinds(&cluster), [""; 0]);
        cluster.world.new_leader();
        assert_eq!(kinds(&cluster), [""; 0]);
    }
}

#[test]
fn a_stack_without_a_node_for_its_copy_runs_and_says_why() {
    for (nodes, line, words) in [
        (
            1,
            "db pinned=data",
            "the cluster has no second node; join a host",
        ),
        (
            2,
            "db pinned=data avoid=n2",
            "no other node can run its tasks",
        ),
    ] {
        let mut cluster = Cluster::new(nodes);
        cluster.up(&[line], AUTOMATIC);
        assert!(cluster.task("db").is_some());
        assert_eq!(kinds(&cluster), ["standby-missing"]);
        assert_problem(&cluster, "standby-missing", words);
    }
}

#[test]
fn a_failed_round_is_a_problem_once_the_copy_is_too_old() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    for (failure, words) in [
        (None, "not copied fast enough"),
        (Some(StandbyFailure::Unreachable), "cannot reach node"),
        (Some(StandbyFailure::PauseTooLong), "max_pause"),
        (Some(StandbyFailure::DiskFull), "no room"),
        (
            Some(StandbyFailure::DiskMissing),
            "the disk for the copy is missing",
        ),
        (
            Some(StandbyFailure::SourceMissing("data".to_owned())),
            "volume data is missing",
        ),
    ] {
        let sender = SenderReport {
            failure,
            ..SenderReport::default()
        };
        report(&mut cluster, &standby, sender.clone(), copy_aged(15));
        assert_eq!(kinds(&cluster), [""; 0]);
        report(&mut cluster, &standby, sender, copy_aged(16));
        assert_problem(
            &cluster,
            "standby-behind",
            "is 16s behind (at most 15s is allowed)",
        );
        assert_problem(&cluster, "standby-behind", words);
    }
}

#[test]
fn rounds_that_are_too_slow_count_also_just_after_a_commit() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let sender = SenderReport {
        age_peak: Duration::from_secs(25),
        ..SenderReport::default()
    };
    report(&mut cluster, &standby, sender, copy_aged(1));
    assert_problem(&cluster, "standby-behind", "is 25s behind");
    let text = sentences(&cluster, &three_managers(), standby.primary);
    assert_has(&text, "which is more than max_loss");
    assert_has(&text, "service db stops: it waits for volume data");
}

#[test]
fn a_copy_on_which_the_tasks_could_not_start_is_a_problem_before_the_loss() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let copy = CopyReport {
        failure: Some(StandbyFailure::Image("no such image".to_owned())),
        ..copy_aged(1)
    };
    report(&mut cluster, &standby, SenderReport::default(), copy);
    assert_problem(
        &cluster,
        "failover-blocked",
        "lacks an image: no such image",
    );
}

#[test]
fn a_primary_that_has_lost_its_data_points_to_the_copy() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.commit(Command::Volumes(VolumeCommand::Report {
        node: standby.primary,
        changes: vec![("uploads".to_owned(), None)],
    }));
    assert_problem(
        &cluster,
        "failover-blocked",
        "then run `muster volume promote uploads`",
    );
}

#[test]
fn a_lost_standby_follows_from_its_node() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.cut_power(standby.node);
    cluster.run(20);
    let of_node = assert_problem(&cluster, "node-down", "it is down");
    let behind = assert_problem(&cluster, "standby-behind", "is down; start that host");
    assert_eq!(behind.caused_by, Some(of_node.id()));
    cluster.assert_home(standby.primary);
}

#[test]
fn a_failover_says_how_long_it_waits_and_afterwards_what_it_has_lost() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.cut_power(standby.primary);
    cluster.run(10);
    assert_problem(&cluster, "failover-pending", "left to return");
    assert!(!kinds(&cluster).contains(&"volume-node-down"));

    cluster.run(20);
    cluster.reconnect(standby.primary);
    cluster.run(10);
    assert_eq!(kinds(&cluster), [""; 0]);
    let lost = *cluster
        .world
        .state
        .standbys()
        .lost_period("data")
        .expect("a period");
    let problems = problems_with(&cluster, &[(standby.primary, "data".to_owned())]);
    let text = problems.first().expect("a problem").to_string();
    assert_has(&text, &format!("between {} and {}", lost.from, lost.until));
    assert_has(&text, "muster volume export --former");
}

#[test]
fn a_blocked_failover_names_the_promotion_that_is_accepted() {
    for (settings, words, is_host_off) in [
        (AUTOMATIC, "more than max_loss", false),
        (MANUAL, "it has no max_loss", true),
    ] {
        let (mut cluster, standby) = shop(settings);
        cluster.do_rounds_fail = true;
        cluster.run(20);
        cluster.cut_power(standby.primary);
        cluster.run(30);
        let flag = if is_host_off { "--host-is-off " } else { "" };
        assert_problem(&cluster, "failover-blocked", words);
        assert_problem(
            &cluster,
            "failover-blocked",
            &format!("`muster volume promote {flag}data`"),
        );
        super::promote(&mut cluster, is_host_off).expect("accepted");
        cluster.run(10);
        cluster.assert_home(standby.node);
    }
}

#[test]
fn without_a_copy_a_lost_volume_keeps_the_advice_to_restore() {
    let mut cluster = Cluster::new(3);
    cluster.do_rounds_fail = true;
    cluster.up(SHOP, AUTOMATIC);
    assert_problem(&cluster, "standby-behind", "no complete standby copy");
    let standby = cluster.standby();
    let text = sentences(&cluster, &three_managers(), standby.primary);
    assert_has(&text, "has no complete copy");
    assert_has(&text, "volume data is unavailable: it has no backup");

    cluster.cut_power(standby.primary);
    cluster.run(30);
    assert_problem(&cluster, "failover-blocked", "has no complete copy");
    assert_problem(&cluster, "volume-node-down", "muster volume reset");
}

#[test]
fn a_real_loss_stays_within_the_forecast() {
    let mut cluster = Cluster::new(3);
    cluster.set_max_loss(Some(Duration::from_mins(2)));
    cluster.up(SHOP, "");
    let standby = cluster.standby();
    let text = sentences(&cluster, &three_managers(), standby.primary);
    assert_has(
        &text,
        "stack shop is back after about 75 s, and loses up to 20 s (75 s if node",
    );
    let effects = effects(&cluster, &three_managers(), standby.primary);
    let mut forecasts = Vec::new();
    for effect in effects {
        assert_eq!(effect.outcome, Outcome::Restarts, "{text}");
        match effect.cause {
            Some(LossCause::Failover(forecast)) => forecasts.push(forecast),
            other => assert_eq!(other, None),
        }
    }
    assert_eq!(forecasts.len(), 1);

    cluster.cut_cable(standby.primary);
    cluster.run(u32::try_from(forecasts[0].outage.as_secs()).expect("a short time"));
    cluster.assert_home(standby.node);
    let lost = cluster
        .world
        .state
        .standbys()
        .lost_period("data")
        .expect("a period");
    assert!(lost.until.since(lost.from) <= forecasts[0].loss_if_cut_off);
}

#[test]
fn the_forecast_names_the_routes_of_the_stack() {
    let (cluster, standby) = shop(AUTOMATIC);
    let web = cluster.world.state.service_named("web").expect("a service");
    let rule = RouteRule {
        host: "shop.test".to_owned(),
        port: 80,
        ..RouteRule::default()
    };
    let routed = RoutedService {
        rules: vec![rule],
        ..RoutedService::default()
    };
    let query = LossQuery {
        routes: Arc::new(RouteTable {
            services: [(web.id, Arc::new(routed))].into(),
            ..RouteTable::default()
        }),
        ..three_managers()
    };
    assert_has(
        &sentences(&cluster, &query, standby.primary),
        "shop.test is back after about 30 s",
    );
}

#[test]
fn a_copy_without_max_loss_waits_for_a_user() {
    let (cluster, standby) = shop(MANUAL);
    let text = sentences(&cluster, &three_managers(), standby.primary);
    assert_has(&text, "service db stops: it waits for volume data");
    assert_has(&text, "`x-muster.standby.max_loss`");
    assert_has(&text, "muster volume promote --host-is-off data");
    assert!(
        !text.contains("no backup"),
        "the copy outlives the disk: {text}"
    );
}

#[test]
fn a_cluster_of_three_hosts_is_told_which_workers_to_promote() {
    let mut cluster = Cluster::new(3);
    cluster.set_max_loss(Some(Duration::from_mins(2)));
    cluster.up(SHOP, "");
    let primary = cluster.standby().primary;
    let query = LossQuery {
        voters: voters([primary]),
        ..LossQuery::default()
    };
    let state = &cluster.world.state;
    let workers: Vec<String> = state
        .nodes()
        .filter(|node| node.id != primary)
        .map(|node| node_name(state, node.id))
        .collect();
    let text = sentences(&cluster, &query, primary);
    assert_has(
        &text,
        &format!("`muster node promote {}`", workers.join(" ")),
    );
    assert_has(&text, "docs/runbook/managers.md");
}

#[test]
fn without_a_quorum_nothing_is_promoted_and_a_primary_without_its_standby_freezes() {
    for (settings, freezes) in [(AUTOMATIC, true), (MANUAL, false)] {
        let (cluster, standby) = shop(settings);
        let query = LossQuery {
            voters: voters([standby.primary, standby.node]),
            ..LossQuery::default()
        };
        let text = sentences(&cluster, &query, standby.primary);
        assert_has(&text, "the managers have no quorum to promote it");
        assert!(!text.contains("is back"), "{text}");
        let text = sentences(&cluster, &query, standby.node);
        assert_eq!(
            text.contains("service db stops: max_loss makes it freeze"),
            freezes,
            "{text}"
        );
    }
}

#[test]
fn the_requirement_admits_a_first_deployment_that_will_get_a_copy() {
    for (words, settings, is_admitted) in [
        ("", AUTOMATIC, true),
        ("", MANUAL, false),
        ("", "", false),
        ("avoid=n2 avoid=n3", AUTOMATIC, false),
    ] {
        let mut cluster = Cluster::new(3);
        let known = cluster.world.state.cluster().expect("a cluster");
        let version = known.version;
        let mut spec = Box::new(known.spec.clone());
        spec.must_survive_host_loss = true;
        cluster.commit(Command::UpdateCluster { version, spec });
        let state = &cluster.world.state.clone();

        let spec = Box::new(super::service(&format!("db pinned=data {words} {settings}")).spec);
        let id = cluster.world.next_service_id();
        cluster.commit(Command::CreateService { id, spec });
        cluster
            .world
            .run_until(cluster.world.now + Duration::from_secs(10));
        assert!(cluster.world.state.standbys().is_empty());

        let before = ClusterView {
            state,
            ..view(&cluster.world)
        };
        let judged = host_loss::admit(before, &cluster.world.state, false, three_managers().voters);
        assert_eq!(
            judged.is_ok(),
            is_admitted,
            "{words} {settings}: {judged:?}"
        );
    }
}
