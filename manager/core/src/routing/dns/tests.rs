//! Failures of nodes, second by second, and the records that result.

use expect_test::expect;
use muster_types::{id::NodeId, node::Availability};
use proptest::prelude::*;

use super::*;
use crate::{
    cluster::liveness::{ClusterView, Liveness},
    plan::schedule::{fixture, fixture::NOW},
};

/// Numbers from 6 on are of IPv6.
fn ip(number: u8) -> IpAddr {
    if number < 6 {
        [0, 0, 0, number].into()
    } else {
        [0, 0, 0, 0, 0, 0, 0, u16::from(number)].into()
    }
}

/// Plays phases of `SECONDS:NODES` with a letter for each node, of which the first leads. Returns each change of the
/// records as `SECOND:NODES`, and the last problems.
///
/// `+` serves, `x` is dead, `a` lacks its daemon, `s` is silent, `5` responds with 503, `?` is unknown, `d` is drained.
fn play(phases: &str) -> String {
    let mut row = PublicAddress::default();
    let mut tracker = HealthTracker::default();
    let mut now = NOW;
    let mut trace = Vec::new();
    for (seconds, letters) in phases.split(' ').filter_map(|phase| phase.split_once(':')) {
        let mut nodes = Vec::new();
        let mut liveness = Liveness::default();
        let mut probes = BTreeMap::new();
        for (number, letter) in (1..).zip(letters.chars()) {
            let mut node = fixture::node(u128::from(number));
            node.spec.public_ips = [ip(number)].into();
            match letter {
                'x' | 'a' => liveness.down(node.id, now),
                'd' => node.spec.availability = Availability::Drain,
                '?' => {}
                _ => liveness.ready(node.id, now),
            }
            probes.insert(
                ip(number),
                match letter {
                    '+' | 'a' | 'd' => ProbeResult::Passed,
                    '5' => ProbeResult::Failed,
                    _ => ProbeResult::NoResponse,
                },
            );
            nodes.push(node);
        }
        let (state, _) = fixture::cluster(nodes, []);
        for _ in 0..seconds.parse().unwrap() {
            let view = ClusterView {
                state: &state,
                liveness: &liveness,
                now,
            };
            row.status.health = Some(tracker.assess(
                view,
                NodeId::from_bits(1),
                &row,
                Some(&probes),
                &BTreeSet::new(),
            ));
            if let Some(wanted) = row
                .status
                .wanted()
                .filter(|wanted| *wanted != row.status.records)
            {
                let numbers: String = wanted
                    .iter()
                    .map(|ip| ip.to_string().replace("0.", ""))
                    .collect();
                trace.push(format!("{}:{numbers}", now.since(NOW).as_secs()));
                row.note_records(wanted, now);
            }
            now = now + Duration::from_secs(1);
        }
    }
    trace.extend(
        problems_of("edge", &row, now)
            .iter()
            .map(|problem| problem.cause.kind().to_owned()),
    );
    trace.join(" ")
}

#[test]
fn records_follow_the_nodes() {
    let cases = [
        ("a power cut", "10:+++ 20:++x 60:+++"),
        ("short outages", "10:+++ 7:++x 1:+++ 7:++x"),
        ("a node that flaps", "10:+++ 10:++x 20:+++ 1:++x 20:+++"),
        ("a stopped daemon", "10:+++ 60:++a"),
        ("a new leader", "10:+++ 60:+??"),
        ("a lost leader with a long lease", "10:+++ 60:++?"),
        ("all fail", "10:+++ 2:++x 2:+xx 60:5xx"),
        ("the last one fails", "10:++ 10:+x 10:5x 1:5+"),
        ("one uplink fails", "10:+++ 60:++s"),
        ("the leader's uplink fails", "10:+++ 60:+ss"),
        ("the leader's port closes", "10:+++ 20:s++"),
        ("a drain beside a silent node", "10:++ 20:+s 10:ds"),
        ("a wrong address", "60:+s"),
        ("no hairpin", "20:s++"),
        ("a drain", "10:++ 10:+d 10:++ 10:dd"),
        ("a removed node", "10:+++ 1:++"),
    ];
    expect![[r#"
        a power cut: 0:123 18:12 59:123
        short outages: 0:123
        a node that flaps: 0:123 18:12
        a stopped daemon: 0:123
        a new leader: 0:123
        a lost leader with a long lease: 0:123 18:12 address-unreachable
        all fail: 0:123 address-unreachable address-unserved
        the last one fails: 0:12 18:1 30:2 address-unreachable
        one uplink fails: 0:123 18:12 address-unreachable
        the leader's uplink fails: 0:123 address-unreachable
        the leader's port closes: 0:123 18:23 address-unreachable
        a drain beside a silent node: 0:12 address-unreachable
        a wrong address: 0:1 address-unreachable
        no hairpin: 0:23 address-unreachable
        a drain: 0:12 10:1 20:12 address-unserved
        a removed node: 0:123 10:12
    "#]]
    .assert_eq(
        &cases
            .map(|(case, phases)| format!("{case}: {}\n", play(phases)))
            .concat(),
    );
}

#[test]
fn a_removed_value_counts_as_cached_for_the_served_ttl_after_the_last_server() {
    let mut row = PublicAddress::default();
    let hour = Duration::from_hours(1);
    let served = |numbers: &[u8]| {
        [(
            "ns".to_owned(),
            numbers.iter().map(|one| (ip(*one), hour)).collect(),
        )]
        .into()
    };
    row.status.claimed = [ip(1), ip(2)].into();
    row.note_records([ip(1)].into(), NOW);
    row.note_served(&served(&[1, 2]), NOW);
    row.note_served(&served(&[1, 2]), NOW + hour);
    assert_eq!(
        problems_of("edge", &row, NOW + hour)[0].cause.kind(),
        "address-stale"
    );
    row.note_served(&served(&[1]), NOW + hour);
    assert_eq!(row.status.cached_until, [(ip(2), NOW + hour * 2)].into());
    // A lag with another value does not extend it.
    row.note_served(&served(&[1, 3]), NOW + hour * 2);
    row.note_served(&served(&[1]), NOW + hour * 2);
    assert!(row.status.cached_until.is_empty() && row.status.stale.is_none());
}

#[test]
fn a_cluster_succeeds_only_its_earlier_incarnations() {
    assert_eq!(
        ["a/9", "a/10", "a/11", "b/1", "a"].map(|other| succeeds("a/10", other)),
        [true, true, false, false, false]
    );
}

proptest! {
    #[test]
    fn no_change_empties_a_name_or_touches_a_foreign_value(
        records in prop::collection::btree_set((3..9_u8).prop_map(ip), 0..5),
        claimed in prop::collection::btree_set((3..9_u8).prop_map(ip), 0..5),
        health in prop::collection::btree_map(
            (3..9_u8).prop_map(ip),
            prop::sample::select(vec![IpHealth::Serving, IpHealth::Unconfirmed, IpHealth::Checking, IpHealth::Down]),
            0..5,
        ),
    ) {
        let status = AddressStatus { records, claimed, health: Some(health.clone()), ..AddressStatus::default() };
        let Some(wanted) = status.wanted() else { return Ok(()) };
        prop_assert!(!wanted.is_empty());
        prop_assert!(status.removable().is_disjoint(&wanted));
        prop_assert!(status.records.is_empty() || status.removable() != status.records);
        prop_assert!((&wanted - &status.records).iter().all(|ip| health[ip] == IpHealth::Serving));
        for ip in &status.own() - &wanted {
            prop_assert!(health.get(&ip).map_or(status.claimed.contains(&ip), |one| *one == IpHealth::Down));
            prop_assert!(ip.is_ipv6() || wanted.iter().any(IpAddr::is_ipv4));
        }
    }
}
