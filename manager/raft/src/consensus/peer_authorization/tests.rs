//! Tests whose messages the Raft group accepts, and who can dismiss a manager.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::RwLock,
};

use muster_core::{
    apply::apply,
    cluster::{recovery, recovery::Survivor},
    command::{Command, CommandEntry},
    state::{LogPosition, State},
};
use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    node::{NodeSpec, Role},
    time::Timestamp,
    version::Term,
};
use openraft::Membership;

use super::*;
use crate::{
    changes::Publisher,
    consensus::{Peer, StoredMembership},
};

const CLUSTER: ClusterId = ClusterId::from_bits(1);

fn node(number: u64) -> NodeId {
    NodeId::from_bits(u128::from(number))
}

/// Managers 1 and 2, on the nodes with the same numbers.
fn group() -> Metrics {
    let peers: BTreeMap<u64, Peer> = [1, 2]
        .map(|id| {
            (
                id,
                Peer {
                    node_id: node(id),
                    address: String::new(),
                },
            )
        })
        .into();
    let membership = Membership::new(vec![BTreeSet::from([1, 2])], peers);
    Metrics {
        membership_config: Arc::new(StoredMembership::new(None, membership)),
        ..Metrics::new_initial(1)
    }
}

fn peers(state: State) -> PeerAuthorization {
    let shared = SharedState {
        state: RwLock::new(state),
        applied: watch::Sender::new(0),
        changes: Publisher::default(),
    };
    PeerAuthorization::new(CLUSTER, 1, Arc::new(shared))
}

/// Managers 1 and 2. Node 3 was manager 3 and has been demoted. The next Raft id is 4.
fn demoted() -> State {
    let mut state = State::default();
    let manager = || NodeSpec {
        role: Role::Manager,
        ..NodeSpec::default()
    };
    let found = Command::CreateCluster {
        id: CLUSTER,
        spec: ClusterSpec::default(),
        node_id: node(1),
        node: manager(),
        address: "10.0.0.1:7377".to_owned(),
        trust: muster_fixtures::initial_trust(),
    };
    let join = |state: &State, number: u64| {
        let address = format!("10.0.0.{number}:7377");
        muster_fixtures::admission(state, node(number), manager(), &address)
    };
    let mut index = 0;
    let mut run = |state: &mut State, command| {
        index += 1;
        let entry = CommandEntry::new(Timestamp::EPOCH, None, command);
        apply(
            state,
            LogPosition {
                term: Term(1),
                index,
            },
            &entry,
        );
    };
    run(&mut state, found);
    for number in [2, 3] {
        let command = join(&state, number);
        run(&mut state, command);
    }
    let demotion = Command::ChangeRole {
        id: node(3),
        version: state.node(node(3)).expect("joined").version,
        role: Role::Worker,
    };
    run(&mut state, demotion);
    assert!(state.is_retired(RaftId(3)) && !state.is_retired(RaftId(4)));
    state
}

/// Returns the identity in a certificate of a manager with this node number and Raft id.
fn certified(number: u64, raft_id: u64) -> Option<PeerIdentity> {
    Some(PeerIdentity {
        cluster_id: CLUSTER,
        node_id: node(number),
        role: Role::Manager,
        raft_id: Some(RaftId(raft_id)),
        root: None,
        key: None,
        expires_at: Timestamp::MAX,
    })
}

fn said(from: u64, incarnation: u64) -> Envelope<()> {
    Envelope {
        cluster: CLUSTER,
        incarnation,
        from,
        to: 1,
        body: (),
    }
}

#[test]
fn a_manager_cannot_speak_for_another() {
    let peers = peers(State::default());
    let from = |from, sender| peers.check(&said(from, 0), sender, &group());
    assert_eq!(from(2, certified(2, 2)), Ok(()));
    assert_eq!(
        from(2, certified(3, 3)),
        Err(MessageError::NotItself { said: 2 })
    );
    assert_eq!(
        from(2, certified(3, 2)),
        Err(MessageError::NotItself { said: 2 }),
        "a number that was given twice"
    );
    assert_eq!(
        from(1, certified(2, 2)),
        Err(MessageError::NotItself { said: 1 })
    );
    assert_eq!(
        from(9, certified(9, 9)),
        Ok(()),
        "one that this manager does not know yet"
    );
    assert_eq!(from(2, None), Ok(()), "the way it came vouches for it");
    let worker = certified(2, 2).map(|sender| PeerIdentity {
        role: Role::Worker,
        raft_id: None,
        ..sender
    });
    assert_eq!(from(2, worker), Err(MessageError::NotItself { said: 2 }));
}

#[test]
fn the_certificate_of_a_demoted_manager_is_rejected() {
    let peers = peers(demoted());
    let from = |from, sender| peers.check(&said(from, 1), sender, &group());
    assert_eq!(from(3, certified(3, 3)), Err(MessageError::Retired(3)));
    for unknown_peer in [4, 9, 9_999] {
        assert_eq!(
            from(unknown_peer, certified(3, 3)),
            Err(MessageError::NotItself { said: unknown_peer })
        );
    }
    assert_eq!(
        from(4, certified(4, 4)),
        Ok(()),
        "a manager that this copy does not know yet"
    );
}

#[test]
fn only_a_sender_that_may_be_a_manager_dismisses_a_manager() {
    let peers = peers(demoted());
    let result = |from, sender| peers.check(&said(from, u64::MAX), sender, &group());
    for (from, sender) in [
        (9, certified(3, 3)),
        (2, certified(3, 3)),
        (3, certified(3, 3)),
    ] {
        assert!(result(from, sender).is_err());
        assert_eq!(*peers.dismissed().borrow(), None, "{from}");
    }
    assert_eq!(
        result(4, certified(1, 4)),
        Err(MessageError::Superseded {
            old: 1,
            now: u64::MAX
        })
    );
    assert_eq!(
        *peers.dismissed().borrow(),
        Some(Dismissal::Superseded { now: u64::MAX })
    );
}

/// Two managers that had lost contact were recovered separately, from identical copies and a moment
/// apart. They have the same Raft id.
#[test]
fn the_earlier_of_two_separate_recoveries_gives_way() {
    for requested_by_the_later in [true, false] {
        let peers = peers(demoted());
        let incarnation = if requested_by_the_later { 2 } else { 0 };
        let said = peers.check(&said(1, incarnation), certified(2, 1), &group());
        if requested_by_the_later {
            assert_eq!(said, Err(MessageError::Superseded { old: 1, now: 2 }));
        } else {
            assert_eq!(
                said,
                Err(MessageError::NotItself { said: 1 }),
                "of no incarnation it is another's number"
            );
        }
        assert_eq!(peers.dismissed().borrow().is_some(), requested_by_the_later);
    }
}

#[test]
fn the_lower_node_gives_way_after_two_recoveries_in_the_same_millisecond() {
    for (other, gives_way) in [(0, false), (2, true)] {
        let peers = peers(demoted());
        assert!(
            peers
                .check(&said(1, 1), certified(other, 1), &group())
                .is_err()
        );
        assert_eq!(
            peers.dismissed().borrow().is_some(),
            gives_way,
            "to node {other}"
        );
    }
    let peers = peers(demoted());
    assert!(peers.check(&said(2, 1), certified(3, 2), &group()).is_err());
    assert!(
        peers.dismissed().borrow().is_none(),
        "another's number is no matter of this manager's"
    );
}

/// A cluster in its second incarnation.
fn recovered() -> State {
    let survivor = Survivor {
        id: node(1),
        address: "10.0.0.1:7377".to_owned(),
        certificate: None,
    };
    recovery::recovered(demoted(), &survivor, Timestamp::EPOCH, Term(2))
        .expect("a cluster")
        .0
}

#[test]
fn a_recovered_manager_notifies_former_ones_that_know_it_by_another_id() {
    let shared = SharedState {
        state: RwLock::new(recovered()),
        applied: watch::Sender::new(0),
        changes: Publisher::default(),
    };
    let peers = PeerAuthorization::new(CLUSTER, 5, Arc::new(shared));
    let envelope = |to, incarnation| Envelope {
        cluster: CLUSTER,
        incarnation,
        from: 2,
        to,
        body: (),
    };
    let check =
        |to, incarnation| peers.check(&envelope(to, incarnation), certified(2, 2), &group());
    assert_eq!(
        check(1, 1),
        Err(MessageError::Superseded { old: 1, now: 2 })
    );
    assert_eq!(check(1, 2), Err(MessageError::NotMe { meant: 1, me: 5 }));
    assert!(peers.dismissed().borrow().is_none());
}
