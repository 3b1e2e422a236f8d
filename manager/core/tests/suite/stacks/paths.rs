//! Where tasks with bind mounts run.

use std::time::Duration;

use muster_core::{
    command::{Command, VolumeCommand},
    volumes::{effects::DataEffect, operations::moves, other_files},
};
use muster_types::{
    node::NodeState,
    stack::RevisionStatus,
    volume::VolumeCopy::{self, Empty, Found, Shared},
};

use super::harness::{StackFile, StackWorld};
use crate::world::node_id;

/// Returns a cluster of three nodes that have reported this about `/data`.
fn with_copies(copies: [Option<VolumeCopy>; 3]) -> StackWorld {
    let mut world = StackWorld::new();
    for (number, copy) in (1..).zip(copies) {
        let node = node_id(number);
        let changes = vec![("/data".to_owned(), copy)];
        world
            .world
            .commit(Command::Volumes(VolumeCommand::Report { node, changes }));
    }
    world
}

fn deploy(world: &mut StackWorld, services: &[&str]) {
    assert_eq!(
        world.deploy(&StackFile::new(services)),
        RevisionStatus::Deployed,
        "{services:?}"
    );
}

fn pins(world: &StackWorld) -> Vec<String> {
    let state = &world.world.state;
    let pinned = state.volumes().pinned();
    pinned
        .map(|volume| {
            format!(
                "{} {}",
                volume.name,
                muster_core::volumes::node_name(state, volume.node.unwrap())
            )
        })
        .collect()
}

#[test]
fn the_first_task_follows_the_files() {
    let [same, other, large] = [Some(1), Some(2), None].map(|digest| Some(Found(digest)));
    for (copies, constraint, pinned) in [
        ([None, None, same], "", "/data n3"),
        ([Some(Empty), large, Some(Empty)], "", "/data n2"),
        ([None, None, Some(Empty)], "", "/data n3"),
        ([Some(Empty), same, same], "", "/data n2"),
        ([None, same, other], "avoid=n2", "/data n3"),
    ] {
        let mut world = with_copies(copies);
        deploy(&mut world, &[&format!("db bind=/data {constraint}")]);
        assert_eq!(pins(&world).concat(), pinned, "{copies:?}");
    }
    for copies in [[None, same, other], [None, large, large]] {
        let mut world = with_copies(copies);
        world.create_by_hand("db bind=/data", false);
        world.run_for(Duration::from_secs(5));
        let waiting = world
            .world
            .state
            .tasks()
            .find_map(|task| task.waiting.as_ref());
        assert!(
            waiting
                .unwrap()
                .to_string()
                .contains("several nodes (n2, n3)"),
            "{copies:?}"
        );
    }
}

#[test]
fn readers_and_writers_of_a_path_stay_together_through_updates_and_outages() {
    let mut world = with_copies([None; 3]);
    let file = |image| {
        [
            "web reads=/data".to_owned(),
            format!("app bind=/data/ after=web image={image}"),
            "log bind=/data/log after=app".to_owned(),
        ]
    };
    for image in ["v1", "v2"] {
        deploy(&mut world, &file(image).each_ref().map(String::as_str));
        assert_eq!(
            ["web", "app", "log"].map(|name| world.node_of(name)),
            ["n1"; 3]
        );
    }
    let nested = moves::check_storage(&world.world.state, "/data", node_id(2), true);
    assert!(nested.unwrap_err().to_string().contains("cannot move"));
    world.world.set_liveness(node_id(1), NodeState::Down);
    world.run_for(Duration::from_mins(5));
    assert!(
        world
            .world
            .state
            .tasks()
            .all(|task| task.node_id.is_none_or(|node| node == node_id(1)))
    );
}

#[test]
fn services_that_run_apart_have_data_of_their_own_at_one_path() {
    let mut world = with_copies([None; 3]);
    let apart = [
        "one bind=/data avoid=n2 avoid=n3",
        "two bind=/data avoid=n1 avoid=n3",
    ];
    deploy(&mut world, &apart);
    assert_eq!(pins(&world), ["/data n1", "/data@two n2"]);
    deploy(
        &mut world,
        &[
            "one bind=/data image=v2",
            "two bind=/data image=v2",
            "three reads=/data avoid=n1",
        ],
    );
    assert_eq!(
        ["one", "two", "three"].map(|name| world.node_of(name)),
        ["n1", "n2", "n2"]
    );
    let onto_other = moves::check_storage(&world.world.state, "/data", node_id(2), true);
    assert!(
        onto_other
            .unwrap_err()
            .to_string()
            .contains("would share its files")
    );
}

#[test]
fn running_tasks_are_pinned_where_they_are() {
    let mut world = StackWorld::new();
    deploy(
        &mut world,
        &[
            "one bind=/data unpinned=/data",
            "two bind=/data unpinned=/data",
            "web replicas=3 bind=/data",
        ],
    );
    let tasks = |world: &StackWorld| {
        world
            .world
            .state
            .tasks()
            .map(|task| (task.id, task.desired))
            .collect::<Vec<_>>()
    };
    let before = tasks(&world);
    let nodes = ["one", "two"].map(|name| world.node_of(name));
    assert!(pins(&world).is_empty() && nodes[0] != nodes[1]);
    deploy(
        &mut world,
        &[
            "one bind=/data",
            "two bind=/data",
            "web replicas=3 bind=/data",
        ],
    );
    assert_eq!((tasks(&world), pins(&world).len()), (before, 2));
    deploy(
        &mut world,
        &[
            "one bind=/data image=v2",
            "two bind=/data image=v2",
            "web replicas=3 bind=/data image=v2",
        ],
    );
    assert_eq!(["one", "two"].map(|name| world.node_of(name)), nodes);
    let of_web = world
        .world
        .state
        .tasks_of_service(world.service("web").id)
        .filter(|task| task.is_active());
    assert_eq!(
        of_web
            .map(|task| task.node_id)
            .collect::<std::collections::BTreeSet<_>>()
            .len(),
        3
    );
}

#[test]
fn a_plan_names_the_data_of_a_project_that_has_moved() {
    let mut world = with_copies([None; 3]);
    deploy(&mut world, &["db bind=/data"]);
    let plan = world
        .plan(&StackFile::new(&["db bind=/release2/data"]))
        .expect("a plan");
    assert!(
        matches!(&plan.data_effects[..], [DataEffect::PathStartsEmpty { former, .. }] if former == "/data")
    );
    let id = world.service("db").id;
    world.world.commit(Command::RemoveService { id });
    let after_removal = world.plan(&StackFile::new(&["db bind=/release2/data"]));
    assert_eq!(
        after_removal.expect("a plan").data_effects,
        plan.data_effects
    );
}

#[test]
fn a_task_on_shared_storage_is_not_pinned_and_avoids_nodes_that_lack_it() {
    for unmounted in [Empty, Found(Some(1))] {
        let mut world = with_copies([Some(unmounted), Some(Shared), Some(Shared)]);
        deploy(&mut world, &["db bind=/data"]);
        assert_eq!(
            (world.node_of("db").as_str(), pins(&world)),
            ("n2", Vec::new())
        );
    }
}

#[test]
fn other_files_on_a_node_that_was_down_at_the_first_start_are_a_conflict() {
    let [clone, large] = [Some(1), None].map(|digest| Some(Found(digest)));
    for (at_start, reports, is_conflict) in [
        (None, vec![(3, large)], true),
        (clone, vec![(3, large)], true),
        (large, vec![(3, large)], true),
        (clone, vec![(3, clone), (3, large)], false),
        (clone, vec![(3, None), (3, large)], false),
        (None, vec![(2, large)], false),
    ] {
        let mut world = with_copies([at_start, None, None]);
        world.world.set_liveness(node_id(3), NodeState::Down);
        deploy(&mut world, &["db bind=/data"]);
        for (number, copy) in &reports {
            let node = node_id(*number);
            let changes = vec![("/data".to_owned(), *copy)];
            world
                .world
                .commit(Command::Volumes(VolumeCommand::Report { node, changes }));
        }
        let known = world.world.state.volumes();
        assert_eq!(
            known.is_contested(known.get("/data").expect("pinned")),
            is_conflict,
            "{at_start:?} {reports:?}"
        );
    }
}

#[test]
fn replicas_that_have_read_a_path_on_several_nodes_stay_there() {
    let mut world = with_copies([None; 3]);
    deploy(&mut world, &["web replicas=3 reads=/data"]);
    deploy(
        &mut world,
        &["web replicas=3 reads=/data image=v2", "renew bind=/data"],
    );
    let running = world
        .world
        .state
        .tasks_of_service(world.service("web").id)
        .filter(|task| task.is_active());
    assert_eq!(
        running
            .map(|task| task.node_id)
            .collect::<std::collections::BTreeSet<_>>()
            .len(),
        3
    );
}

#[test]
fn a_task_that_has_left_its_path_under_another_scope_waits_for_a_choice() {
    let mut world = with_copies([None; 3]);
    deploy(&mut world, &["db bind=/data"]);
    let unpinned = StackFile::new(&["db bind=/data unpinned=/data avoid=n1"]);
    assert_eq!(
        world.plan(&unpinned).expect("a plan").data_effects,
        [DataEffect::Unpinned("/data".to_owned())]
    );
    world.deploy(&unpinned);
    let plan = world
        .plan(&StackFile::new(&["db bind=/data image=v2"]))
        .expect("a plan");
    world.begin(plan);
    world.run_for(Duration::from_secs(10));
    let waiting = world
        .world
        .state
        .tasks()
        .find_map(|task| task.waiting.as_ref());
    assert!(
        waiting
            .expect("it waits")
            .to_string()
            .contains("several nodes (n1, n2)")
    );
}

#[test]
fn a_path_that_no_task_has_used_follows_files_that_appear_later() {
    let mut world = with_copies([None; 3]);
    let misplaced = crate::agents::ImageBehavior {
        missing_on: Some(node_id(1)),
        ..Default::default()
    };
    world
        .world
        .agents
        .images
        .insert("absent".to_owned(), misplaced);
    world.create_by_hand("db bind=/data image=absent restart=none", true);
    assert_eq!(pins(&world), ["/data n1"]);
    for (number, copy) in [(1, Empty), (3, Found(None))] {
        let node = node_id(number);
        let changes = vec![("/data".to_owned(), Some(copy))];
        world
            .world
            .commit(Command::Volumes(VolumeCommand::Report { node, changes }));
    }
    deploy(&mut world, &["db bind=/data"]);
    assert_eq!(pins(&world), ["/data n3"]);
}

#[test]
fn the_removal_of_a_node_does_not_decide_between_different_files() {
    let mut world = with_copies([1, 1, 2].map(|digest| Some(Found(Some(digest)))));
    world.create_by_hand("db bind=/data", false);
    let at_risk = [1, 2, 3].map(|number| {
        muster_core::volumes::with_data_on(&world.world.state, node_id(number)).concat()
    });
    assert_eq!(at_risk, ["", "", "/data"]);
}

#[test]
fn a_renamed_service_takes_its_path_after_the_old_one_has_stopped() {
    let mut world = with_copies([Some(Found(None)), None, None]);
    deploy(&mut world, &["db bind=/data"]);
    let renamed = StackFile::new(&["pg bind=/data"]);
    assert!(world.plan(&renamed).is_err());
    assert_eq!(world.deploy(&renamed.pruning()), RevisionStatus::Deployed);
    assert_eq!(world.writers_max, 1);
}

#[test]
fn a_service_that_no_pin_leads_to_the_newest_files_is_warned() {
    let said = |world: &StackWorld, line: &str| {
        let state = &world.world.state;
        let service = muster_core::volumes::drafted(state, &super::harness::service(line).spec);
        other_files::of(state, &service)
            .map(|one| one.to_string())
            .collect::<String>()
    };
    let mut world = with_copies([Some(Found(None)), Some(Empty), None]);
    assert_eq!(said(&world, "db bind=/data"), "");
    assert!(said(&world, "db bind=/data avoid=n1").contains("starts empty"));
    assert!(said(&world, "db bind=/data replicas=2").contains("each replica"));
    deploy(&mut world, &["db bind=/srv/data avoid=n2 avoid=n3"]);
    let mut marker = world
        .world
        .state
        .volumes()
        .get("/srv/data")
        .expect("pinned")
        .marker();
    marker.generation = 0;
    let node = node_id(2);
    let changes = vec![("/srv/data".to_owned(), Some(VolumeCopy::Superseded(marker)))];
    world
        .world
        .commit(Command::Volumes(VolumeCommand::Report { node, changes }));
    assert_eq!(said(&world, "web reads=/srv/data"), "");
    for line in ["web reads=/srv/data avoid=n1", "web bind=/srv"] {
        assert!(said(&world, line).starts_with("on node n2"), "{line}");
    }
}

#[test]
fn a_scale_to_one_replica_names_the_data_of_the_others() {
    let mut world = with_copies([Some(Empty); 3]);
    deploy(&mut world, &["db bind=/data replicas=2"]);
    let plan = world
        .plan(&StackFile::new(&["db bind=/data replicas=1"]))
        .expect("a plan");
    assert_eq!(
        plan.data_effects,
        [DataEffect::KeepsOneNode("/data".to_owned())]
    );
}

#[test]
fn services_that_share_a_path_or_have_their_own_files_are_no_renames() {
    let mut world = with_copies([Some(Empty); 3]);
    let worker = "worker bind=/data avoid=n2 avoid=n3";
    deploy(
        &mut world,
        &[worker, "web image=v2 bind=/data after=worker"],
    );
    deploy(
        &mut world,
        &[worker, "web image=v2 bind=/data after=worker replicas=2"],
    );
    deploy(&mut world, &["second bind=/data avoid=n1"]);
}

#[test]
fn a_service_that_scales_up_does_not_hand_its_path_over() {
    let mut world = with_copies([Some(Empty); 3]);
    deploy(&mut world, &["web bind=/data"]);
    deploy(
        &mut world,
        &[
            "worker image=v2 bind=/data",
            "web bind=/data after=worker replicas=2",
        ],
    );
}

/// The world checks that each change of an assignment touches its node.
#[test]
fn the_label_that_shares_data_reaches_the_node_of_a_task() {
    for mount in ["bind=/data", "pinned=data"] {
        let mut world = with_copies([None; 3]);
        deploy(&mut world, &[&format!("db {mount}")]);
        let awaits_writers = |world: &StackWorld| {
            let state = &world.world.state;
            let nodes = state.nodes();
            let mut all = nodes.flat_map(|node| muster_core::assign::assignments(state, node.id));
            all.any(|(_, assignment)| assignment.awaits_writers)
        };
        assert!(awaits_writers(&world), "{mount}");
        world.update_by_hand("db", "shares-data");
        assert!(!awaits_writers(&world), "{mount}");
    }
}
