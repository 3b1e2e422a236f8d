//! The budget beside outdated rows, rollbacks and snapshots.

use std::collections::BTreeSet;

use muster_core::{command::Command, volumes::operations::backups};
use muster_types::{
    backup,
    node::{Availability, NodeState},
    rollout::RolloutState,
};

use super::{KINDS, Members};
use crate::{
    operations::{add_store, view},
    world::node_id,
};

impl Members {
    fn roll_back(&mut self) {
        let id = self.service().id;
        let version = self.service().version;
        self.world.commit(Command::RollbackService { id, version });
    }
}

#[test]
fn a_member_counts_only_after_its_node_had_time_to_report() {
    let mut db = Members::new(KINDS[0]);
    db.lose(3);
    db.update("image=v2");
    db.run(5);
    db.world.set_liveness(node_id(3), NodeState::Ready);
    db.run(4);
    assert!(db.stopped.iter().all(|slot| *slot == 3), "{:?}", db.stopped);
    assert!(
        db.reasons().contains("db.3 has yet to report"),
        "{}",
        db.reasons()
    );
    db.run(20);
    assert_eq!(db.rollout(), RolloutState::Completed);
}

#[test]
fn a_member_that_runs_with_an_error_uses_up_the_budget() {
    let mut db = Members::new(KINDS[0]);
    db.world
        .agents
        .set_error(3, db.world.now, Some("the engine does not respond"));
    db.run(1);
    db.set(1, Availability::Drain, true);
    db.run(10);
    assert_eq!(db.stopped, [0; 0]);
    db.world.agents.set_error(3, db.world.now, None);
    db.run(2);
    assert_eq!(db.stopped, [1]);
}

#[test]
fn a_rollback_brings_no_override_back() {
    let mut db = Members::new("pinned=data-# max-unavailable=2");
    db.update("image=v2 max-unavailable=1");
    db.run(20);
    db.lose(3);
    db.stopped.clear();
    db.roll_back();
    db.run(20);
    assert!(db.stopped.is_empty() && db.reasons().contains("db.3 is not ready"));
}

#[test]
fn scheduled_snapshots_of_members_take_turns() {
    let mut db = Members::new(KINDS[0]);
    add_store(&mut db.world);
    let id = db.service().id;
    let version = db.service().version;
    let mut spec = Box::new(db.service().spec.clone());
    for (key, value) in [("store", "nas"), ("schedule", "* * * * *")] {
        spec.labels
            .insert(backup::label("data-{{.Task.Slot}}", key), value.to_owned());
    }
    db.world
        .commit(Command::UpdateService { id, version, spec });
    let mut begun = BTreeSet::new();
    for _ in 0..80 {
        for command in backups::due(view(&db.world), &mut db.ids) {
            db.world.commit(command.into());
        }
        let active = db.world.state.operations().active.iter();
        let volumes: Vec<_> = active.flat_map(|row| row.spec.volumes.clone()).collect();
        assert!(volumes.len() <= 1, "{volumes:?}");
        begun.extend(volumes);
        db.run(1);
    }
    assert_eq!(begun.len(), 3);
}

#[test]
fn a_rollback_undoes_a_change_of_only_the_budget() {
    for (first, second) in [(1, 2), (2, 1)] {
        let mut db = Members::new(&format!("max-unavailable={first}"));
        db.update(&format!("max-unavailable={second}"));
        db.roll_back();
        assert_eq!(db.service().spec.update.max_unavailable, Some(first));
    }
}

#[test]
fn a_rollback_keeps_the_budget_that_its_update_has_brought() {
    let mut db = Members::new("order=stop-first");
    db.update("image=v2 max-unavailable=1");
    db.run(20);
    db.roll_back();
    assert_eq!(db.service().spec.update.max_unavailable, Some(1));
}
