//! Where a deployment puts new volumes, and what its plan says about data.

use muster_core::{stack::StackPlan, volumes::effects::DataEffect};
use muster_types::stack::RevisionStatus;

use super::harness::{StackFile, StackWorld};

#[test]
fn volumes_that_a_later_service_mounts_together_begin_on_a_node_that_suits_it() {
    for (constraint, node) in [("", None), ("avoid=n1 avoid=n2", Some("n3"))] {
        let mut world = StackWorld::new();
        let backup = format!("backup pinned=db pinned=files after=db after=web {constraint}");
        let file = StackFile::new(&["db pinned=db", "web pinned=files", &backup]);
        assert_eq!(world.deploy(&file), RevisionStatus::Deployed);
        let home = node.map_or_else(|| world.node_of("backup"), str::to_owned);
        assert_eq!(
            [world.node_of("db"), world.node_of("web")],
            [home.clone(), home]
        );
    }
}

#[test]
fn a_plan_names_the_data_that_stays_behind() {
    let mut world = StackWorld::new();
    let effects = |plan: StackPlan| plan.data_effects;
    let first = StackFile::new(&["db pinned=data"]);
    assert_eq!(effects(world.plan(&first).expect("a plan")), []);
    world.deploy(&first);
    let updated = StackFile::new(&["db pinned=data image=v2"]);
    assert_eq!(effects(world.plan(&updated).expect("a plan")), []);
    let without = StackFile::new(&["db"]);
    assert_eq!(
        effects(world.plan(&without).expect("a plan")),
        [DataEffect::LeavesData("data".to_owned())]
    );
    world.deploy(&without);
    assert_eq!(effects(world.plan_rollback(None)), []);
}

#[test]
fn a_volume_that_each_node_has_does_not_keep_replicas_together() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&[
        "db replicas=3 pinned=data-# pinned=logs",
    ]));
    let nodes = world
        .world
        .state
        .volumes()
        .pinned()
        .map(|volume| volume.node);
    assert_eq!(nodes.collect::<std::collections::BTreeSet<_>>().len(), 3);
}
