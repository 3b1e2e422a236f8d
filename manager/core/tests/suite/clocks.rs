//! Clocks that are wrong by months: what the leader reports, and what the state keeps after the correction.

use std::time::Duration;

use muster_core::{
    apply::apply,
    cluster::liveness::NodeRejection,
    command::{AccessCommand, Command, CommandEntry},
    state::{LogPosition, State},
};
use muster_types::{
    access::{AccessRole, AccessToken, TokenKind},
    id::TokenId,
    time::Timestamp,
    trust::Digest,
};

use crate::{problems::TestCluster, world::node_id};

const DAY: Duration = Duration::from_hours(24);

/// Returns every time in the state, also those of fields that this test does not know.
fn stored_times(state: &State) -> Vec<Timestamp> {
    let dump = format!("{state:?}");
    let values = dump.split("Timestamp(").skip(1);
    values
        .filter_map(|value| value.split_once(')')?.0.parse().ok())
        .map(Timestamp::from_millis)
        .collect()
}

fn commit(state: &mut State, at: Timestamp, command: Command) {
    let position = LogPosition {
        index: state.applied().index + 1,
        ..state.applied()
    };
    apply(state, position, &CommandEntry::new(at, None, command));
}

/// Lets each node report a clock that is so many days ahead of the leader's.
fn report_clocks(cluster: &mut TestCluster, leads: [i32; 3]) {
    let leader_time = Timestamp::EARLIEST_PLAUSIBLE;
    for (number, lead) in (1..).zip(leads) {
        let span = DAY * lead.unsigned_abs();
        let node_time = if lead < 0 {
            leader_time.minus(span)
        } else {
            leader_time + span
        };
        cluster
            .world()
            .clocks_mut()
            .note_time(node_id(number), node_time, leader_time);
    }
}

fn is_confirmed(cluster: &mut TestCluster) -> bool {
    let world = cluster.world();
    world.liveness().confirms_leaders_clock(&world.state)
}

#[test]
fn no_stored_time_keeps_a_clock_that_was_ahead() {
    let mut cluster = TestCluster::after("service create web replicas=2; run 5s");
    let right = cluster.world().now + Duration::from_secs(60);
    cluster.world().step_clock(DAY * 1_000);
    let wrong = cluster.world().now;
    cluster.play("service create crash image=bad; run 10s; service update web image=v2; run 1s");
    let before = cluster.world().state.clone();
    let wrong_times = |state: &State| {
        let times = stored_times(state).into_iter();
        times
            .filter(|time| (wrong..wrong + DAY).contains(time))
            .count()
    };
    assert!(wrong_times(&before) > 10);

    let mut state = before.clone();
    commit(
        &mut state,
        right,
        Command::SetClockBack {
            to: right,
            has_witness: true,
        },
    );
    assert_eq!(state.stamped(), right);
    assert_eq!(wrong_times(&state), 0, "{state:#?}");
    let created_at = |state: &State| state.service_named("web").expect("a service").created_at;
    assert_eq!(
        created_at(&state),
        created_at(&before),
        "a right time stays"
    );
    let by_age = |state: &State| {
        let mut tasks: Vec<_> = state
            .tasks()
            .map(|task| (task.created_at, task.id))
            .collect();
        tasks.sort();
        tasks.into_iter().map(|(_, id)| id).collect::<Vec<_>>()
    };
    assert_eq!(by_age(&state), by_age(&before));
}

#[test]
fn an_access_token_is_shortened_only_if_a_second_host_confirms_the_clock() {
    let mut cluster = TestCluster::after("run 1s");
    let right = cluster.world().now;
    let wrong = right + DAY * 70;
    let id = TokenId::from_bits(1);
    let token = AccessToken {
        id,
        kind: TokenKind::Token,
        name: "ci".to_owned(),
        role: AccessRole::Deployer,
        stacks: ["shop".to_owned()].into(),
        hash: Digest([1; 32]),
        root: cluster.world().state.authority().expect("a CA").root.digest,
        parent: None,
        created_at: wrong,
        expires_at: Some(wrong + DAY),
        created_by: None,
        used_at: None,
        session_length: None,
    };
    let mut before = cluster.world().state.clone();
    let creation = AccessCommand::CreateToken {
        token: Box::new(token),
        certificate: None,
    };
    commit(&mut before, wrong, creation.into());
    for (has_witness, expected) in [(true, right + DAY), (false, wrong + DAY)] {
        let mut state = before.clone();
        commit(
            &mut state,
            right,
            Command::SetClockBack {
                to: right,
                has_witness,
            },
        );
        let expires_at = state.access().tokens[&id].expires_at.expect("an expiry");
        assert_eq!(expires_at, expected);
    }

    let mut state = before;
    commit(&mut state, wrong + DAY * 2, Command::NoteMemory(Vec::new()));
    commit(
        &mut state,
        right,
        Command::SetClockBack {
            to: right,
            has_witness: true,
        },
    );
    assert!(
        state.access().tokens[&id].is_expired(right),
        "no token is revived"
    );
}

#[test]
fn the_clock_that_differs_from_most_is_the_wrong_one() {
    let mut cluster = TestCluster::after("run 1s");
    report_clocks(&mut cluster, [0, 0, 70]);
    cluster.has(&["clock-differs n3"]).says("70 days ahead of");
    assert!(is_confirmed(&mut cluster));

    report_clocks(&mut cluster, [0, 70, 70]);
    cluster.has(&["clock-differs n1"]).says("70 days behind");
    assert!(!is_confirmed(&mut cluster));

    report_clocks(&mut cluster, [0, 0, 0]);
    cluster.has(&[]);
}

#[test]
fn a_node_that_is_rejected_has_the_reason_in_place_of_being_down() {
    let mut cluster = TestCluster::after("node 3 down");
    cluster.has(&["node-down n3"]);
    let expires_at = Timestamp::EPOCH;
    for (rejection, expected) in [
        (NodeRejection::RejectsLeader, "clock-rejected n3"),
        (NodeRejection::NotYetValid, "clock-rejected n3"),
        (
            NodeRejection::LongExpired { expires_at },
            "certificate-expired n3",
        ),
        (
            NodeRejection::Session("its protocol".to_owned()),
            "session-rejected n3",
        ),
    ] {
        cluster
            .world()
            .clocks_mut()
            .note_rejection(node_id(3), rejection);
        cluster.has(&[expected]);
    }
    cluster.says("its protocol");
}

#[test]
fn nodes_that_a_clock_keeps_down_contradict_the_leader() {
    let mut cluster = TestCluster::after("node 2 down; node 3 down");
    report_clocks(&mut cluster, [0, 0, 0]);
    assert!(is_confirmed(&mut cluster), "hosts that are off have no say");
    cluster
        .world()
        .clocks_mut()
        .note_rejection(node_id(2), NodeRejection::NotYetValid);
    assert!(!is_confirmed(&mut cluster));
}
