//! Where a deployment puts new volumes, and what its plan says about data.

use std::time::Duration;

use muster_core::{
    admission::change::Change,
    command::Command,
    stacks::{PlanNote, StackPlan},
    state::BackupSubject,
    volumes::{backup_settings, effects::DataEffect, operations::backups},
};
use muster_types::{runs::SwarmOrigin, service::Mode, stack::RevisionStatus};

use super::harness::{StackFile, StackWorld, service};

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

const BACKED_UP: &str = "db pinned=data backup=data.store=nas backup=data.schedule=@daily";

/// Returns a cluster in which the stack has deployed this service.
fn with_backups(service: &str) -> StackWorld {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&[service]));
    world
}

#[test]
fn the_backup_settings_of_a_volume_outlive_their_service_until_its_stack_withdraws_them() {
    let mut world = with_backups(BACKED_UP);
    let is_scheduled = |world: &StackWorld| {
        let policy =
            backups::policies(&world.world.state).remove(&BackupSubject::Volume("data".to_owned()));
        policy.map(|(policy, _)| policy.schedule.is_some())
    };
    let remove = |world: &mut StackWorld, name: &str| {
        // The manager proposes these before each request.
        for change in backup_settings::changes(&world.world.state) {
            world.world.commit(change.into());
        }
        let id = world.service(name).id;
        world.world.commit(Command::RemoveService { id });
    };
    world.create_by_hand("importer pinned=data", false);
    remove(&mut world, "db");
    assert_eq!(is_scheduled(&world), Some(true), "another service writes");
    remove(&mut world, "importer");
    assert_eq!(is_scheduled(&world), Some(false), "nothing changes");
    let without = StackFile::new(&["renamed pinned=data"]);
    assert_eq!(
        world.plan(&without).expect("a plan").data_effects,
        [DataEffect::LosesBackups("data".to_owned())]
    );
    world.deploy(&without);
    assert_eq!(is_scheduled(&world), None);
}

#[test]
fn a_plan_warns_of_a_retention_that_removes_backups() {
    for (before, after, warns) in [
        ("daily=30", "last=1", true),
        ("daily=30", "daily=7,weekly=4", true),
        ("all", "daily=7", true),
        ("daily=7", "daily=7,weekly=4", false),
        ("daily=7", "all", false),
    ] {
        let [before, after] =
            [before, after].map(|keep| format!("{BACKED_UP} backup=data.keep={keep}"));
        let effects = with_backups(&before)
            .plan(&StackFile::new(&[&after]))
            .expect("a plan")
            .data_effects;
        assert_eq!(
            matches!(effects[..], [DataEffect::KeepsFewerBackups { .. }]),
            warns,
            "{before} to {after}"
        );
    }
}

#[test]
fn a_plan_names_the_path_that_loses_its_volume() {
    let world = with_backups("db pinned=data");
    let before = &world.service("db").spec;
    for (target, warns) in [("/data/", false), ("/other", true)] {
        let mut after = before.clone();
        after.task.container.mounts[0].target = target.to_owned();
        let effects = Change::of_service(Some(before), &after).data_effects(&world.world.state);
        assert_eq!(
            matches!(effects[..], [DataEffect::LeavesTarget { .. }]),
            warns,
            "{target}"
        );
    }
}

#[test]
fn a_renamed_service_does_not_become_a_second_writer() {
    let mut world = with_backups("db pinned=data image=postgres:17.1");
    let renamed = StackFile::new(&["pg pinned=data image=postgres:17.2"]);
    let conflicts = world.plan(&renamed).expect_err("two servers");
    assert!(
        conflicts[0].to_string().contains("add --prune"),
        "{conflicts:?}"
    );
    assert_eq!(world.deploy(&renamed.pruning()), RevisionStatus::Deployed);
    assert_eq!(world.writers_max, 1);
}

#[test]
fn a_standby_starts_after_the_service_that_gives_the_volume_up() {
    let mut world = StackWorld::new();
    let before = StackFile::new(&["main pinned=data", "backup pinned=data replicas=0"]);
    assert_eq!(world.deploy(&before), RevisionStatus::Deployed);
    let after = StackFile::new(&["main image=v2", "backup pinned=data"]);
    assert_eq!(world.deploy(&after), RevisionStatus::Deployed);
    assert_eq!(world.writers_max, 1);
}

#[test]
fn a_rollback_names_a_seed_that_runs_again_and_spares_one_from_swarm() {
    for is_imported in [false, true] {
        let mut world = StackWorld::new();
        let mut spec = Box::new(service("seed image=job-1 restart=none").spec);
        if is_imported {
            spec.mode = Mode::Replicated { replicas: 0 };
            spec.set_origin(Some(&SwarmOrigin {
                is_complete: true,
                ..SwarmOrigin::default()
            }));
        }
        let id = world.world.next_service_id();
        world.world.commit(Command::CreateService { id, spec });
        world.run_for(Duration::from_secs(30));
        world.deploy(&StackFile::new(&[
            "seed image=job-2 restart=none replicas=1",
        ]));
        world.run_for(Duration::from_secs(30));
        let plan = world.plan_rollback(Some(1));
        assert_eq!(
            plan.notes.contains(&PlanNote::RunsAgain("seed".to_owned())),
            !is_imported
        );
        world.carry_out(plan);
        assert_eq!(world.started.is_empty(), is_imported, "{:?}", world.started);
    }
}
