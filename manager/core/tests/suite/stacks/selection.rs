//! Deployments of a part of a stack, and those that recreate services.

use std::collections::BTreeSet;

use muster_core::{
    command::Command,
    stacks::{Conflict, release::selection::DeploySelection},
};
use muster_types::{preview::TaskEffect, stack::RevisionStatus};

use super::harness::{StackFile, StackWorld};

const DB: &str = "db image=db-1 replicas=1 secret=key network=net";
const WEB: &str = "web image=web-1 replicas=1 secret=key after=db";

fn names(words: &str) -> BTreeSet<String> {
    words.split_whitespace().map(str::to_owned).collect()
}

fn whole(key: &str) -> StackFile {
    StackFile::new(&[DB, WEB]).secret("key", key)
}

/// Returns a request with one service of files that also have the services `kept`.
fn part(service: &str, key: &str, kept: &str) -> StackFile {
    let mut file = StackFile::new(&[service]).secret("key", key);
    file.selection = DeploySelection {
        is_partial: true,
        kept: names(kept),
        ..DeploySelection::default()
    };
    file
}

#[test]
fn the_other_services_keep_their_secrets_and_only_orphans_are_pruned() {
    let mut world = StackWorld::new();
    world.deploy(&whole("1").with("orphan image=orphan-1"));
    let unchanged = world.plan(&part(DB, "1", "web orphan")).expect("a plan");
    assert!(unchanged.begin.is_none() && unchanged.notes.is_empty());

    let status = world.deploy(&part(WEB, "2", "db").pruning());
    assert_eq!(status, RevisionStatus::Deployed);
    assert_eq!(world.started, ["web.1 web-1 2"]);
    assert_eq!(world.running(), ["db.1 db-1 1", "web.1 web-1 2"]);
    assert_eq!(world.latest().release.services["web"].depends_on, ["db"]);

    world.deploy(&whole("2"));
    assert_eq!(world.started, ["db.1 db-1 2"]);
    world.roll_back(None);
    assert_eq!(world.running(), ["db.1 db-1 1", "web.1 web-1 2"]);
}

#[test]
fn a_part_does_not_wait_for_a_broken_dependency_outside_of_it() {
    let mut world = StackWorld::new();
    let status = world.deploy(&StackFile::new(&["db image=broken"]));
    assert_eq!(status, RevisionStatus::Failed);
    assert_eq!(
        world.deploy(&part(WEB, "1", "db")),
        RevisionStatus::Deployed
    );
}

#[test]
fn services_of_the_files_share_a_volume_but_no_port_across_deployments() {
    let mut world = StackWorld::new();
    world.deploy(&part("db pinned=data port=80", "1", "web"));
    let status = world.deploy(&part("web pinned=data", "1", "db"));
    assert_eq!(status, RevisionStatus::Deployed);
    let conflicts = world
        .plan(&part("web pinned=data port=80", "1", "db"))
        .expect_err("a conflict");
    assert!(
        matches!(conflicts.as_slice(), [Conflict::TakenByKept { .. }]),
        "{conflicts:?}"
    );
}

#[test]
fn a_recreated_service_gets_new_tasks_once() {
    let mut world = StackWorld::new();
    world.deploy(&whole("1"));
    let mut file = whole("1");
    file.selection.recreated = names("web");
    assert_eq!(world.deploy(&file), RevisionStatus::Deployed);
    assert_eq!(world.started, ["web.1 web-1 1"]);
    assert!(world.plan(&whole("1")).expect("a plan").begin.is_none());
}

#[test]
fn a_service_that_is_never_recreated_keeps_its_tasks_and_can_be_scaled() {
    let mut world = StackWorld::new();
    world.deploy(&whole("1"));
    let mut file = part("web image=web-2 replicas=2 secret=key", "2", "db");
    file.selection.never_recreated = names("web");
    assert_eq!(world.deploy(&file), RevisionStatus::Deployed);
    assert_eq!(world.started, ["web.2 web-1 1"]);
}

#[test]
fn a_plan_does_not_wait_for_the_task_of_a_removed_writer() {
    let mut world = StackWorld::new();
    let file = StackFile::new(&["db pinned=data"]);
    world.deploy(&file);
    let id = world.service("db").id;
    world.world.commit(Command::RemoveService { id });
    let plan = world.plan(&file).expect("a plan");
    let effects: Vec<_> = plan.tasks.tasks.iter().map(|task| &task.effect).collect();
    assert_eq!(effects, [&TaskEffect::Start]);
}
