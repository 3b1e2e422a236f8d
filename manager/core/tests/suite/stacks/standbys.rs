//! Standby copies: their settings and their node, planned absence, promotion, and the return of a host.

mod cluster;
mod leases;
mod verdicts;

use std::time::Duration;

use muster_core::{
    admission::{self, Denial, change::Change},
    cluster::recovery::{self, Survivor},
    command::{Command, Departure, StandbyCommand, VolumeCommand},
    formats::LOG_FORMAT,
    state::CommandOutcome,
    volumes::{
        effects::DataEffect,
        operations::{
            stack_moves, standby_orders,
            standbys::{self, Failover, FailoverObstacle, NoStandby, PromotionError},
        },
        standbys::groups,
    },
};
use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    service::STACK_LABEL,
    standby::{CopyReport, LostPeriod, PromotionCause, Standby, StandbyFailure, StandbyReport},
    version::Term,
    volume::{ExpectedContent, VolumeCopy},
};

use self::cluster::{Cluster, service};
use crate::{operations::view, world::node_id};

const SHOP: &[&str] = &["db pinned=data", "files pinned=uploads", "web"];
const AUTOMATIC: &str = "+.max_loss=30s +.after=15s +.every=1s";
const MANUAL: &str = "+=true";

/// Returns a cluster of three nodes in which the project has a copy, and the row of that copy.
fn shop(settings: &str) -> (Cluster, Standby) {
    let mut cluster = Cluster::new(3);
    cluster.up(SHOP, settings);
    let standby = cluster.standby();
    cluster.assert_home(standby.primary);
    (cluster, standby)
}

fn failover(cluster: &Cluster) -> Failover {
    standbys::failover(view(&cluster.world), &cluster.standby())
}

fn promote(cluster: &mut Cluster, is_host_off: bool) -> Result<(), PromotionError> {
    let command = standbys::promote(view(&cluster.world), "data", is_host_off)?;
    cluster.commit(command);
    Ok(())
}

fn third_node(standby: &Standby) -> NodeId {
    let mut nodes = (1..=3).map(node_id);
    nodes
        .find(|node| *node != standby.primary && *node != standby.node)
        .expect("three nodes")
}

fn copied(standby: &Standby) -> Vec<&str> {
    standby.volumes.keys().map(String::as_str).collect()
}

#[test]
fn a_project_has_a_standby_only_while_a_setting_asks_for_one() {
    let mut cluster = Cluster::new(3);
    cluster.up(SHOP, "");
    assert!(!standbys::is_in_use(&cluster.world.state));

    let max_loss = Duration::from_mins(2);
    cluster.set_max_loss(Some(max_loss));
    cluster.run(2);
    let standby = cluster.standby();
    assert_eq!(copied(&standby), ["data", "uploads"]);
    assert_ne!(standby.node, standby.primary);
    assert_eq!(standby.settings.max_loss, Some(max_loss));
    assert_eq!(standby.fence, Some(Duration::from_secs(60)));

    let entries = cluster.world.entries();
    cluster.run(30);
    assert_eq!(cluster.world.entries(), entries, "rounds need no entry");

    cluster.set_max_loss(Some(2 * max_loss));
    cluster.run(2);
    assert_eq!(cluster.standby().id, standby.id, "the copy stays");
    assert_eq!(cluster.standby().settings.max_loss, Some(2 * max_loss));

    cluster.up(SHOP, "+=false");
    assert!(cluster.world.state.standbys().is_empty());
}

#[test]
fn members_and_declined_volumes_are_left_out() {
    let mut cluster = Cluster::new(3);
    let lines = [
        "db pinned=data",
        "cache pinned=cache +.volume.cache=false",
        "etcd replicas=3 pinned=etcd-#",
        "proxy volume=certificates",
    ];
    cluster.up(&lines, AUTOMATIC);
    assert_eq!(cluster.world.state.standbys().iter().count(), 1);
    let standby = cluster.standby();
    assert_eq!(copied(&standby), ["data"]);

    assert_eq!(cluster.volume("cache").node, Some(standby.primary));
    cluster.cut_power(standby.primary);
    cluster.run(25);
    let cache = cluster.task("cache").expect("a task");
    assert_eq!(cache.node_id, Some(standby.node));
    assert!(!cluster.imports.contains_key("cache"), "it starts empty");
}

#[test]
fn the_node_of_a_standby_meets_the_constraints_and_has_room() {
    let mut cluster = Cluster::new(4);
    cluster.world.describe(node_id(3), |node| {
        node.resources.memory_bytes = 2 << 30;
    });
    cluster.up(&["db pinned=data avoid=n2 reserve-gib=4"], AUTOMATIC);
    let standby = cluster.standby();
    let mut nodes = [standby.primary, standby.node];
    nodes.sort();
    assert_eq!(nodes, [node_id(1), node_id(4)]);
}

#[test]
fn a_group_without_a_standby_says_why() {
    let reason = |cluster: &Cluster| {
        assert!(cluster.world.state.standbys().is_empty());
        let groups = groups(&cluster.world.state);
        standbys::choose(view(&cluster.world), &groups[0]).expect_err("no standby")
    };
    let mut alone = Cluster::new(1);
    alone.up(SHOP, AUTOMATIC);
    assert_eq!(reason(&alone), NoStandby::SingleNode);

    let mut constrained = Cluster::new(2);
    constrained.up(&["db pinned=data avoid=n2"], AUTOMATIC);
    let text = reason(&constrained).to_string();
    assert!(text.contains("node n2"), "{text}");

    let mut upgrading = Cluster::new(2);
    let set_version = |cluster: &mut Cluster, version: &str| {
        cluster
            .world
            .describe(node_id(2), |node| node.muster_version = version.to_owned());
    };
    set_version(&mut upgrading, "0.3.0");
    upgrading.up(&["db pinned=data"], AUTOMATIC);
    assert_eq!(reason(&upgrading), NoStandby::NotUpgraded);
    set_version(&mut upgrading, "0.4.0");
    upgrading.run(2);
    assert!(!upgrading.world.state.standbys().is_empty());
}

#[test]
fn a_standby_waits_for_its_node_through_a_reboot_but_not_through_a_drain() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.cut_power(standby.node);
    cluster.run(60);
    assert_eq!(cluster.standby().id, standby.id);
    cluster.reconnect(standby.node);
    cluster.drain(standby.node, false);
    cluster.run(2);
    assert_eq!(cluster.standby().node, third_node(&standby));
    cluster.assert_home(standby.primary);
}

#[test]
fn paths_that_contain_each_other_get_no_copy() {
    let mut cluster = Cluster::new(2);
    let paths = ["/data", "/data/sub"].map(|path| (path.to_owned(), Some(VolumeCopy::Empty)));
    for node in [node_id(1), node_id(2)] {
        let changes = paths.to_vec();
        cluster.commit(Command::Volumes(VolumeCommand::Report { node, changes }));
    }
    cluster.up(&["outer bind=/data", "inner bind=/data/sub"], AUTOMATIC);
    assert!(cluster.world.state.standbys().is_empty());
    let groups = groups(&cluster.world.state);
    let chosen = standbys::choose(view(&cluster.world), &groups[0]);
    assert!(matches!(chosen, Err(NoStandby::Nested(..))), "{chosen:?}");
}

#[test]
fn each_node_gets_one_attempt_to_prepare_itself() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let third = third_node(&standby);
    cluster.unprepared = [standby.node, third].into();
    cluster.run(35);
    let second = cluster.standby();
    assert_eq!(second.node, third);
    cluster.run(70);
    assert_eq!(cluster.standby().id, second.id);
}

#[test]
fn the_drain_of_the_only_other_node_ends_the_fence() {
    let mut cluster = Cluster::new(2);
    cluster.up(SHOP, AUTOMATIC);
    let standby = cluster.standby();
    cluster.drain(standby.node, false);
    cluster.run(2);
    assert!(cluster.world.state.standbys().is_empty());
    cluster.assert_home(standby.primary);
}

#[test]
fn a_new_volume_begins_a_new_copy() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let lines = [SHOP[0], SHOP[1], SHOP[2], "queue pinned=jobs"];
    cluster.up(&lines, AUTOMATIC);
    let next = cluster.standby();
    assert_ne!(next.id, standby.id);
    assert_eq!(next.node, standby.node);
    assert_eq!(copied(&next), ["data", "jobs", "uploads"]);
}

#[test]
fn a_drain_and_a_move_of_the_stack_continue_on_the_copy() {
    for is_drain in [true, false] {
        let (mut cluster, standby) = shop(MANUAL);
        if is_drain {
            cluster.drain(standby.primary, false);
        } else {
            let stack = cluster.world.state.stack("shop").expect("the stack");
            let begin = stack_moves::begin(view(&cluster.world), stack, standby.node);
            cluster.commit(Command::Stack(begin.expect("a move")));
        }
        cluster.run(20);
        cluster.assert_home(standby.node);
        for name in ["data", "uploads"] {
            assert_eq!(cluster.imports[name], standby.id.upload());
            assert_eq!(cluster.world.state.standbys().lost_period(name), None);
        }
        assert_eq!(cluster.standby().primary, standby.node);
    }
}

#[test]
fn a_host_that_shuts_down_waits_until_its_tasks_run_on_the_copy() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.world.set_shutting_down(standby.primary, true);
    let mut ticks = 0;
    while standbys::delays_shutdown(view(&cluster.world), standby.primary) {
        cluster.tick();
        ticks += 1;
        assert!(ticks < 40, "the host keeps waiting");
    }
    cluster.assert_home(standby.node);
    cluster.tick();
    assert_eq!(cluster.imports["data"], standby.id.upload());
}

#[test]
fn after_a_failed_last_round_the_host_shuts_down_with_its_volumes() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.does_last_round_fail = true;
    cluster.world.set_shutting_down(standby.primary, true);
    cluster.run(20);
    assert!(!standbys::delays_shutdown(
        view(&cluster.world),
        standby.primary
    ));
    assert_eq!(cluster.world.state.operations().finished.len(), 1);
    assert_eq!(cluster.volume("data").node, Some(standby.primary));
    assert_eq!(cluster.standby().id, standby.id);
}

#[test]
fn a_move_that_has_failed_before_a_shutdown_does_not_replace_its_attempt() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.does_last_round_fail = true;
    let stack = cluster.world.state.stack("shop").expect("the stack");
    let begin = stack_moves::begin(view(&cluster.world), stack, standby.node);
    cluster.commit(Command::Stack(begin.expect("a move")));
    cluster.run(10);
    cluster.assert_home(standby.primary);

    cluster.does_last_round_fail = false;
    cluster.world.set_shutting_down(standby.primary, true);
    cluster.run(10);
    cluster.assert_home(standby.node);
}

#[test]
fn a_project_fails_over_after_its_fence_and_gets_a_new_standby() {
    let mut cluster = Cluster::new(2);
    cluster.set_max_loss(Some(Duration::from_mins(2)));
    cluster.up(SHOP, "");
    let standby = cluster.standby();
    let cut_at = cluster.world.now;
    cluster.cut_power(standby.primary);
    cluster.run(60);
    assert!(matches!(failover(&cluster), Failover::After(_)));
    assert_eq!(cluster.task("db"), None);

    cluster.run(10);
    cluster.assert_home(standby.node);
    assert_eq!(cluster.imports["data"], standby.id.upload());
    let state = &cluster.world.state;
    assert!(state.standbys().is_empty());
    assert!(state.operations().left_behind.is_empty(), "nothing expires");
    let lost = state.standbys().lost_period("uploads").expect("a period");
    assert_eq!(lost.node, standby.primary);
    assert!(lost.from <= cut_at && cut_at + Duration::from_secs(55) <= lost.until);
    assert!(lost.until.since(lost.from) <= Duration::from_mins(2));

    cluster.reconnect(standby.primary);
    cluster.run(10);
    cluster.assert_home(standby.node);
    assert_eq!(cluster.standby().node, standby.primary);
}

#[test]
fn each_former_primary_keeps_its_lost_period() {
    let (mut cluster, first) = shop(AUTOMATIC);
    cluster.cut_power(first.primary);
    cluster.run(30);
    let lost = cluster.world.state.standbys().lost_period("data").copied();
    assert_eq!(lost.map(|lost| lost.node), Some(first.primary));

    cluster.cut_power(first.node);
    cluster.run(30);
    cluster.assert_home(third_node(&first));
    let rows = cluster.world.state.standbys();
    assert_eq!(rows.lost_period_on("data", first.primary), lost.as_ref());
    let latest = rows.lost_period("data");
    assert_eq!(latest.map(|lost| lost.node), Some(first.node));
}

#[test]
fn a_cut_that_heals_before_the_promotion_restarts_nothing() {
    for seconds in [10, 25] {
        let (mut cluster, standby) = shop(AUTOMATIC);
        let task = cluster.task("db").expect("a task").id;
        cluster.do_seals_hang = true;
        cluster.cut_cable(standby.primary);
        cluster.run(seconds);
        assert_eq!(cluster.standby().promotion.is_some(), seconds == 25);
        cluster.reconnect(standby.primary);
        cluster.run(10);
        assert_eq!(cluster.standby(), standby);
        assert_eq!(cluster.task("db").map(|task| task.id), Some(task));
    }
}

#[test]
fn a_new_leader_counts_the_fence_from_its_own_beginning() {
    let (mut cluster, standby) = shop("+.max_loss=1m +.after=15s +.every=1s");
    cluster.cut_power(standby.primary);
    cluster.run(14);
    cluster.world.new_leader();
    cluster.run(15);
    assert_eq!(cluster.volume("data").node, Some(standby.primary));
    cluster.run(10);
    cluster.assert_home(standby.node);
}

#[test]
fn a_primary_that_reaches_its_standby_is_promoted_only_on_request_and_after_the_fence() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.world.cut(standby.primary);
    cluster.run(40);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::StillServing)
    );
    let rejected = promote(&mut cluster, true);
    assert!(matches!(rejected, Err(PromotionError::StillHeard { .. })));

    promote(&mut cluster, false).expect("accepted");
    cluster.run(14);
    assert_eq!(cluster.volume("data").node, Some(standby.primary));
    cluster.run(6);
    cluster.assert_home(standby.node);
}

#[test]
fn a_copy_that_is_too_old_waits_for_a_user() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.do_rounds_fail = true;
    cluster.run(20);
    cluster.cut_power(standby.primary);
    cluster.run(40);
    let Failover::Blocked(FailoverObstacle::TooOld(loss)) = failover(&cluster) else {
        panic!("{:?}", failover(&cluster));
    };
    assert!(loss > Duration::from_secs(30), "{loss:?}");
    assert_eq!(cluster.task("db"), None);

    promote(&mut cluster, false).expect("accepted");
    cluster.run(5);
    cluster.assert_home(standby.node);
}

#[test]
fn a_node_that_cannot_start_the_tasks_gets_no_failover() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    for is_ready in [true, false] {
        let copy = CopyReport {
            age: Some(Duration::ZERO),
            is_ready,
            failure: Some(StandbyFailure::Other("/etc/db.conf is missing".to_owned())),
            ..CopyReport::default()
        };
        let report = StandbyReport {
            copies: [(standby.id, copy)].into(),
            ..StandbyReport::default()
        };
        cluster.world.report_standbys(standby.node, report);
        let checked = standbys::check_failover(view(&cluster.world), &standby);
        assert_eq!(checked.is_ok(), is_ready, "{checked:?}");
    }
}

#[test]
fn a_failover_does_not_separate_the_volumes_of_a_task() {
    let mut cluster = Cluster::new(3);
    // The first member writes to `etcd-1`, so no standby copies that volume.
    let lines = [
        "etcd replicas=2 pinned=etcd-#",
        "db pinned=data pinned=etcd-1 after=etcd",
    ];
    cluster.up(&lines, AUTOMATIC);
    let standby = cluster.standby();
    assert_eq!(copied(&standby), ["data"]);
    cluster.cut_power(standby.primary);
    cluster.run(30);
    let Failover::Blocked(FailoverObstacle::Unusable(text)) = failover(&cluster) else {
        panic!("{:?}", failover(&cluster));
    };
    assert!(text.contains("also needs volume etcd-1"), "{text}");
}

#[test]
fn without_a_committed_round_nothing_is_promoted() {
    let mut cluster = Cluster::new(3);
    cluster.do_rounds_fail = true;
    cluster.up(SHOP, AUTOMATIC);
    cluster.cut_power(cluster.standby().primary);
    cluster.run(30);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::NoCopy)
    );
    let rejected = promote(&mut cluster, true);
    assert!(matches!(rejected, Err(PromotionError::NoCopy { .. })));
}

#[test]
fn without_max_loss_a_user_has_to_confirm_that_the_host_is_off() {
    let (mut cluster, standby) = shop(MANUAL);
    let rejected = promote(&mut cluster, true);
    assert!(matches!(rejected, Err(PromotionError::PrimaryIsUp { .. })));

    cluster.cut_power(standby.primary);
    cluster.run(70);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::NoConsent)
    );
    let rejected = promote(&mut cluster, false);
    assert!(matches!(rejected, Err(PromotionError::NoFence(_))));
    let restore = standbys::check_replacement(view(&cluster.world), "data");
    assert!(matches!(restore, Err(PromotionError::DiscardsCopy { .. })));

    promote(&mut cluster, true).expect("accepted");
    cluster.run(5);
    cluster.assert_home(standby.node);
}

#[test]
fn a_primary_that_has_lost_its_data_keeps_its_copy_for_a_promotion() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.do_rounds_fail = true;
    for (name, is_replacement_rejected) in [("data", false), ("uploads", true)] {
        cluster.commit(Command::Volumes(VolumeCommand::Report {
            node: standby.primary,
            changes: vec![(name.to_owned(), None)],
        }));
        let rejected = promote(&mut cluster, true);
        assert!(matches!(
            rejected,
            Err(PromotionError::PrimaryLacksData { .. })
        ));
        let restore = standbys::check_replacement(view(&cluster.world), "data");
        assert_eq!(restore.is_err(), is_replacement_rejected, "{name}");
    }
    cluster.cut_power(standby.primary);
    cluster.run(5);
    promote(&mut cluster, true).expect("accepted");
    cluster.run(5);
    cluster.assert_home(standby.node);
}

#[test]
fn only_the_removal_of_a_lost_volume_is_rejected_for_its_copy() {
    let (mut cluster, standby) = shop(MANUAL);
    assert!(standbys::check_removal(view(&cluster.world), "data").is_ok());
    cluster.commit(Command::Volumes(VolumeCommand::Report {
        node: standby.primary,
        changes: vec![("data".to_owned(), None)],
    }));
    assert!(matches!(
        standbys::check_removal(view(&cluster.world), "data"),
        Err(PromotionError::PrimaryLacksData { .. })
    ));
    assert!(standbys::check_removal(view(&cluster.world), "uploads").is_ok());
}

#[test]
fn the_node_with_the_copy_learns_that_a_lost_volume_was_reset() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.commit(Command::Volumes(VolumeCommand::Report {
        node: standby.primary,
        changes: vec![("data".to_owned(), None)],
    }));
    cluster.commit(Command::Volumes(VolumeCommand::Replace {
        id: cluster.volume("data").id,
        name: "data".to_owned(),
        node: Some(standby.primary),
        content: ExpectedContent::Reset,
    }));
    let orders = standby_orders::of_node(&cluster.world.state, standby.node).expect("orders");
    let present = cluster.volume("data").marker();
    assert_eq!(orders.replaced, [present]);
    assert_eq!(present.id, standby.volumes["data"].id);
    assert_ne!(present.generation, standby.volumes["data"].generation);
}

#[test]
fn events_advise_no_restore_of_a_volume_with_a_copy() {
    let (mut cluster, standby) = shop(MANUAL);
    cluster.cut_power(standby.primary);
    cluster.run(10);
    let details: Vec<&str> = cluster
        .world
        .events
        .iter()
        .map(|event| event.details.as_str())
        .collect();
    assert!(
        details
            .iter()
            .any(|text| text.contains("has a standby on node")),
        "{details:?}"
    );
    assert!(
        !details.iter().any(|text| text.contains("volume restore")),
        "{details:?}"
    );
}

#[test]
fn a_drain_that_keeps_volumes_prevents_a_failover() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.drain(standby.primary, true);
    cluster.run(10);
    cluster.cut_power(standby.primary);
    cluster.run(30);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::KeepsVolumes)
    );
}

#[test]
fn the_copy_of_a_lost_host_outlives_its_setting_its_node_and_its_other_volumes() {
    let mut cluster = Cluster::new(3);
    cluster.set_max_loss(Some(Duration::from_mins(2)));
    cluster.up(SHOP, "");
    let standby = cluster.standby();
    cluster.cut_power(standby.primary);
    cluster.run(5);
    cluster.set_max_loss(None);
    cluster.run(70);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::NoConsent)
    );

    cluster.commit(Command::Volumes(VolumeCommand::Replace {
        id: cluster.volume("uploads").id,
        name: "uploads".to_owned(),
        node: Some(standby.node),
        content: ExpectedContent::Reset,
    }));
    cluster.run(5);
    promote(&mut cluster, false).expect("accepted");
    cluster.run(5);
    cluster.assert_home(standby.node);
    assert_eq!(cluster.imports.keys().collect::<Vec<_>>(), ["data"]);
}

#[test]
fn a_removed_primary_keeps_its_standby_and_a_removed_standby_is_replaced() {
    // The first node is the only manager.
    let mut cluster = Cluster::new(4);
    cluster.up(SHOP, &format!("{AUTOMATIC} avoid=n1"));
    let first = cluster.standby();
    cluster.world.remove_node(first.node, Departure::Left);
    assert!(cluster.world.state.standbys().is_empty());
    cluster.run(5);

    let second = cluster.standby();
    cluster.cut_power(second.primary);
    cluster.run(5);
    cluster
        .world
        .remove_node(second.primary, Departure::TakenOut);
    cluster.run(20);
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::NoFence)
    );
    promote(&mut cluster, true).expect("accepted");
    cluster.run(10);
    cluster.assert_home(second.node);
}

#[test]
fn a_recovered_cluster_keeps_the_copy_but_does_not_rely_on_the_fence() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    cluster.do_seals_hang = true;
    cluster.cut_power(standby.primary);
    cluster.run(25);
    assert_eq!(failover(&cluster), Failover::Underway);

    let node = cluster.world.state.node(standby.node).expect("a node");
    let survivor = Survivor {
        id: node.id,
        address: node.address.clone(),
        certificate: None,
    };
    let saved = cluster.world.state.clone();
    let (recovered, _) =
        recovery::recovered(saved, &survivor, cluster.world.now, Term(2)).expect("a cluster");
    cluster.world.state = recovered;
    assert_eq!(
        failover(&cluster),
        Failover::Blocked(FailoverObstacle::NoFence)
    );
    let rejected = promote(&mut cluster, true);
    assert!(matches!(rejected, Err(PromotionError::Unusable(_))));
    let restore = standbys::check_replacement(view(&cluster.world), "data");
    assert!(matches!(restore, Err(PromotionError::DiscardsCopy { .. })));

    let orders = |cluster: &Cluster| standby_orders::of_node(&cluster.world.state, standby.node);
    assert_eq!(orders(&cluster), None);

    cluster.commit(Command::Volumes(VolumeCommand::Confirm));
    let receives = orders(&cluster).expect("orders").receives;
    assert_eq!(receives[0].fence, None, "the standby grants no lease");
    let rejected = promote(&mut cluster, false);
    assert!(matches!(rejected, Err(PromotionError::NoFence(_))));
    promote(&mut cluster, true).expect("accepted");
    cluster.do_seals_hang = false;
    cluster.run(10);
    cluster.assert_home(standby.node);
}

#[test]
fn the_commands_of_a_cancelled_promotion_are_void() {
    let (mut cluster, standby) = shop(AUTOMATIC);
    let id = standby.id;
    let cause = PromotionCause::Request;
    cluster.commit(StandbyCommand::BeginPromotion { id, cause }.into());
    let version = cluster.standby().promotion.expect("a promotion").version;
    let removal = cluster.world.commit(StandbyCommand::Remove(id).into());
    assert!(matches!(removal, CommandOutcome::Rejected(_)));

    cluster.run(1);
    let lost = LostPeriod {
        node: standby.primary,
        from: cluster.world.now,
        until: cluster.world.now,
    };
    let late = StandbyCommand::Promote { id, version, lost };
    let outcome = cluster.world.commit(late.into());
    assert!(matches!(outcome, CommandOutcome::Rejected(_)));
    cluster.assert_home(standby.primary);
}

#[test]
fn admission_rejects_settings_that_cannot_be_met() {
    let (cluster, _) = shop("+.after=5m");
    let state = &cluster.world.state;
    let denial = |line: &str, is_of_stack: bool| {
        let mut spec = service(line).spec;
        spec.labels
            .retain(|key, _| is_of_stack || key != STACK_LABEL);
        let denials = admission::admit(state, &Change::of_service(None, &spec), None).err()?;
        assert!(matches!(denials[..], [Denial::Standby { .. }]));
        Some(denials[0].to_string())
    };
    assert_eq!(denial("worker +.max_loss=10m", true), None);
    assert_eq!(denial("worker +.volume.cache=false", false), None);
    for (line, is_of_stack, expected) in [
        ("worker +.max_loss=2m", true, "cannot be met"),
        ("worker +.often=1s", true, "no standby setting"),
        ("worker +=true", false, "only a stack"),
    ] {
        let text = denial(line, is_of_stack).expect("a denial");
        assert!(text.contains(expected), "{text}");
    }

    let check = |minutes| {
        let spec = ClusterSpec {
            standby_max_loss: Some(Duration::from_mins(minutes)),
            ..ClusterSpec::default()
        };
        admission::standbys::check_cluster(state, &spec)
    };
    assert_eq!(check(10), Ok(()));
    let text = check(2).expect_err("too short for the stack");
    assert!(text.starts_with("stack shop: "), "{text}");
    let text = check(1).expect_err("too short for the defaults");
    assert!(text.starts_with("a max_loss of"), "{text}");
}

#[test]
fn only_a_forgotten_setting_needs_consent() {
    let (mut cluster, _) = shop(AUTOMATIC);
    assert_eq!(
        cluster.plan(SHOP, "").data_effects,
        [DataEffect::LosesStandby("data".to_owned())]
    );
    assert_eq!(cluster.plan(SHOP, "+=false").data_effects, []);
    assert_eq!(cluster.plan(SHOP, MANUAL).data_effects, []);
}

#[test]
fn everything_about_a_standby_waits_for_the_last_manager() {
    let (mut cluster, standby) = shop(MANUAL);
    let spec = ClusterSpec {
        standby_max_loss: Some(Duration::from_mins(2)),
        ..ClusterSpec::default()
    };
    let commands = [
        StandbyCommand::Remove(standby.id).into(),
        Command::UpdateCluster {
            version: Default::default(),
            spec: Box::new(spec),
        },
        Command::CreateService {
            id: cluster.world.next_service_id(),
            spec: Box::new(service("worker +=true").spec),
        },
    ];
    for command in commands {
        assert_eq!(command.format(), LOG_FORMAT, "{command:?}");
    }
}
