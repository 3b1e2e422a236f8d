//! Standby copies: the cluster's setting, the age of a copy in lists, and `volume promote`.

use expect_test::expect;
use muster_proto::v1::{self, volume::State};
use muster_types::service::STACK_LABEL;
use serde_json::{Value, json};

use super::{
    super::{
        FakeEnvironment,
        fake::{CommandResult, DaemonState, run, run_within},
    },
    shown, world,
};

/// Returns a volume of stack `shop` on host1, with this standby.
fn volume(name: &str, state: State, standby: Option<v1::StandbyStatus>) -> v1::Volume {
    v1::Volume {
        name: name.to_owned(),
        id: format!("id-{name}"),
        node_id: "n1".to_owned(),
        node_name: "host1".to_owned(),
        labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
        state: state.into(),
        services: vec!["shop_db".to_owned()],
        standby,
        ..v1::Volume::default()
    }
}

fn current_copy() -> v1::StandbyStatus {
    v1::StandbyStatus {
        id: "s1".to_owned(),
        node_id: "n2".to_owned(),
        node_name: "host2".to_owned(),
        volumes: vec!["db".to_owned()],
        age_ms: Some(11_200),
        max_loss_ms: Some(120_000),
        ..v1::StandbyStatus::default()
    }
}

/// Returns the copy of a host that has been down for 20 s.
fn copy_of_lost_host(fence_remaining_ms: Option<u64>) -> v1::StandbyStatus {
    v1::StandbyStatus {
        age_ms: Some(32_000),
        can_promote: true,
        loss_min_ms: 12_000,
        loss_max_ms: 32_000,
        fence_remaining_ms,
        ..current_copy()
    }
}

fn on_lost_host(standby: v1::StandbyStatus) -> Vec<v1::Volume> {
    vec![
        volume("cache", State::NodeDown, None),
        volume("db", State::NodeDown, Some(standby)),
    ]
}

fn being_promoted() -> Vec<v1::Volume> {
    on_lost_host(v1::StandbyStatus {
        is_promoting: true,
        ..copy_of_lost_host(Some(39_000))
    })
}

fn promoted() -> Vec<v1::Volume> {
    vec![v1::Volume {
        node_id: "n2".to_owned(),
        node_name: "host2".to_owned(),
        ..volume("db", State::InUse, None)
    }]
}

fn with_listings(listings: Vec<Vec<v1::Volume>>) -> DaemonState {
    DaemonState {
        volumes: listings.into(),
        ..world()
    }
}

/// Promotes the copy of a lost host, with these replies at the terminal.
fn promote(fence_remaining_ms: Option<u64>, replies: &[&str], line: &str) -> CommandResult {
    let before = on_lost_host(copy_of_lost_host(fence_remaining_ms));
    let environment = FakeEnvironment::default().replies(replies);
    run_within(&environment, with_listings(vec![before, promoted()]), line)
}

fn request(is_host_off: bool) -> v1::PromoteVolumeRequest {
    v1::PromoteVolumeRequest {
        name: "db".to_owned(),
        standby_id: "s1".to_owned(),
        is_host_off,
    }
}

fn max_loss_ms(ran: &CommandResult) -> Option<u64> {
    ran.world.settings.as_ref()?.standby_max_loss_ms
}

#[test]
fn the_clusters_standby_stays_until_it_is_turned_off() {
    let on = run(world(), "cluster update --standby 2m");
    assert_eq!(on.code, 0, "{}", on.stderr);
    assert!(on.stderr.contains("no second node"), "{}", on.stderr);
    assert_eq!(max_loss_ms(&on), Some(120_000));

    let other = run(on.world, "cluster update --lease 10s");
    assert_eq!(max_loss_ms(&other), Some(120_000));
    let inspected = run(other.world, "cluster inspect --pretty");
    assert!(
        inspected.stdout.contains("loses at most 2m"),
        "{}",
        inspected.stdout
    );

    let off = run(inspected.world, "cluster update --standby off");
    assert_eq!(off.code, 0, "{}", off.stderr);
    assert_eq!(max_loss_ms(&off), Some(0));
}

#[test]
fn a_max_loss_that_cannot_be_met_is_not_sent() {
    for value in ["30s", "0", "25h", "soon"] {
        let ran = run(world(), &format!("cluster update --standby {value}"));
        assert_eq!(ran.code, 2, "{value}: {}", ran.stderr);
        assert_eq!(ran.world.settings, None, "{value}");
    }
}

#[test]
fn the_list_has_the_column_only_with_a_standby() {
    let without = vec![volume("cache", State::InUse, None)];
    let ran = run(with_listings(vec![without.clone()]), "volume ls");
    assert!(
        ran.stdout.contains("cache") && !ran.stdout.contains("STANDBY"),
        "{}",
        ran.stdout
    );

    let empty = v1::StandbyStatus {
        age_ms: None,
        ..current_copy()
    };
    let old = v1::StandbyStatus {
        age_ms: Some(300_000),
        is_behind: true,
        ..current_copy()
    };
    let mut volumes = without;
    volumes.push(volume("db", State::InUse, Some(current_copy())));
    volumes.push(volume("new", State::InUse, Some(empty)));
    volumes.push(volume("old", State::InUse, Some(old)));
    let ran = run(with_listings(vec![volumes]), "volume ls");
    let start = ran.stdout.find("STANDBY").expect("the column");
    let cells: Vec<&str> = ran.stdout.lines().map(|line| &line[start..]).collect();
    assert_eq!(
        cells,
        [
            "STANDBY",
            "-",
            "host2, 12s behind",
            "host2, no copy",
            "host2, 5m behind (too old)"
        ]
    );
}

#[test]
fn scripts_get_the_age_and_the_loss() {
    let volumes = on_lost_host(copy_of_lost_host(Some(40_000)));
    let ran = run(with_listings(vec![volumes]), "volume inspect cache db");
    let objects: Value = serde_json::from_str(&ran.stdout).expect("JSON");
    assert_eq!(objects[0].get("Standby"), None);
    let expected = json!({
        "ID": "s1",
        "Node": "host2",
        "NodeID": "n2",
        "Volumes": ["db"],
        "AgeMs": 32_000,
        "MaxLossMs": 120_000,
        "Behind": false,
        "CanPromote": true,
        "Promoting": false,
        "LossMinMs": 12_000,
        "LossMaxMs": 32_000,
        "FenceRemainingMs": 40_000,
    });
    assert_eq!(objects[1]["Standby"], expected);
}

#[test]
fn a_promotion_shows_its_loss_and_waits_for_the_fence() {
    let before = on_lost_host(copy_of_lost_host(Some(40_000)));
    let ran = run_within(
        &FakeEnvironment::default().replies(&["y"]),
        with_listings(vec![before, being_promoted(), promoted()]),
        "volume promote db",
    );
    expect![[r#"
        the copy of db is promoted on node host2
        stderr: the copy of db on node host2 is 32s old
        stderr: it lacks about 12s of writes if host1 has lost power, and up to 32s if that host is only cut off
        stderr: if host1 returns, it keeps those writes as former data
        stderr: the copy lacks cache; a volume with `standby: false` starts empty
        stderr: waiting 39s until host1 has certainly stopped serving
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    assert_eq!(ran.world.promotions, [request(false)]);
}

#[test]
fn nothing_is_promoted_without_consent() {
    let declined = promote(Some(0), &["n"], "volume promote db");
    assert_eq!(declined.code, 1);
    assert_eq!(declined.world.promotions, []);

    let before = on_lost_host(copy_of_lost_host(Some(0)));
    let without_terminal = run(with_listings(vec![before]), "volume promote db");
    assert!(
        without_terminal.stderr.contains("repeat with --yes"),
        "{}",
        without_terminal.stderr
    );
    assert_eq!(without_terminal.world.promotions, []);

    let accepted = promote(Some(0), &[], "volume promote --yes id-db");
    assert_eq!(accepted.world.promotions, [request(false)]);
}

#[test]
fn without_a_fence_the_user_confirms_that_the_host_is_off() {
    for ran in [
        promote(None, &["n"], "volume promote db"),
        promote(None, &[], "volume promote --yes db"),
    ] {
        assert!(ran.stderr.contains("--host-is-off"), "{}", ran.stderr);
        assert_eq!(ran.code, 1);
        assert_eq!(ran.world.promotions, []);
    }
    for ran in [
        promote(None, &["y", "y"], "volume promote db"),
        promote(None, &["y"], "volume promote --host-is-off db"),
        promote(Some(40_000), &[], "volume promote -y --host-is-off db"),
    ] {
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert_eq!(ran.world.promotions, [request(true)]);
    }
}

#[test]
fn a_promotion_in_progress_is_only_followed() {
    let listings = vec![being_promoted(), promoted()];
    let ran = run(with_listings(listings), "volume promote db");
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(ran.world.promotions, []);
}

#[test]
fn a_promotion_fails_if_the_host_returns_first() {
    let before = on_lost_host(copy_of_lost_host(Some(40_000)));
    let returned = vec![volume("db", State::InUse, Some(current_copy()))];
    let ran = run(
        with_listings(vec![before, returned]),
        "volume promote --yes db",
    );
    assert!(ran.stderr.contains("was cancelled"), "{}", ran.stderr);
    assert_eq!(ran.code, 1);
}

#[test]
fn a_volume_that_the_copy_leaves_out_points_to_one_in_the_copy() {
    let listing = vec![
        volume("db", State::NodeDown, Some(current_copy())),
        volume("cache", State::NodeDown, None),
    ];
    let ran = run(with_listings(vec![listing]), "volume promote --yes cache");
    assert!(
        ran.stderr.contains("`muster volume promote db`"),
        "{}",
        ran.stderr
    );
    assert_eq!(ran.world.promotions, []);
}

#[test]
fn a_volume_that_cannot_be_promoted_gets_the_next_step() {
    let blocked = v1::StandbyStatus {
        promotion_obstacle: "node host2 is down; start that host".to_owned(),
        ..current_copy()
    };
    for (state, standby, next_step) in [
        (State::InUse, None, "muster cluster update --standby 2m"),
        (State::NodeDown, None, "muster volume restore db"),
        (State::NodeDown, Some(blocked), "start that host"),
    ] {
        let listing = vec![volume("db", state, standby)];
        let ran = run(
            with_listings(vec![listing]),
            "volume promote --yes --host-is-off db",
        );
        assert!(ran.stderr.contains(next_step), "{}", ran.stderr);
        assert_eq!(ran.code, 1);
        assert_eq!(ran.world.promotions, []);
    }
}
