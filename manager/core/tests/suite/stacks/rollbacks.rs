//! What a rollback returns to, and what it leaves alone.

use muster_core::command::RolloutControl;

use super::*;

#[test]
fn the_plan_of_a_rollback_is_void_once_a_further_step_has_started() {
    let mut world = StackWorld::new();
    world.deploy(&shop("1", "web-1"));
    let plan = world.plan(&shop("2", "web-2")).expect("a plan");
    world.begin(plan);
    let stale = world.plan_rollback(None);
    world.run_for(Duration::from_secs(1));
    assert_eq!(
        world.begin(stale),
        CommandOutcome::Rejected(Rejection::StackChanged("shop".to_owned()))
    );
}

#[test]
fn a_release_that_changed_only_replicas_is_undone_alone() {
    let mut world = StackWorld::new();
    for line in [
        "web image=v1 replicas=1",
        "web image=v2 replicas=1",
        "web image=v2 replicas=0",
    ] {
        world.deploy(&StackFile::new(&[line]));
    }
    world.roll_back(None);
    assert_eq!(world.running(), ["web.1 v2"]);
}

#[test]
fn the_failure_action_of_the_new_release_counts() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["web action=pause"]));
    assert_eq!(
        world.deploy(&StackFile::new(&["web image=broken"])),
        RevisionStatus::RolledBack
    );
}

#[test]
fn a_failed_rollback_removes_nothing() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["old image=gone"]));
    world.deploy(&StackFile::new(&["new"]).pruning());
    world.exit_code("gone", 1);
    assert_eq!(world.roll_back(None), RevisionStatus::Failed);
    assert_eq!(world.running(), ["new.1 v1"]);
}

#[test]
fn a_running_job_exits_before_the_rollback_begins() {
    let mut world = StackWorld::new();
    world
        .world
        .agents
        .images
        .entry("slow".to_owned())
        .or_default()
        .exit = Some((Duration::from_secs(100), 0));
    world.deploy(&StackFile::new(&["web"]));
    let plan = world.plan(&StackFile::new(&[
        "web image=broken",
        "migrate image=slow job=1",
        "api after=migrate",
    ]));
    world.begin(plan.expect("a plan"));
    world.run_for(Duration::from_secs(90));
    assert_eq!(world.running(), ["migrate.1 slow", "web.1 v1"]);
    assert_eq!(world.finish(), RevisionStatus::RolledBack);
    assert!(!world.started.iter().any(|task| task.starts_with("api")));
}

#[test]
fn a_service_outside_the_stack_keeps_its_own_rollback_and_its_pause() {
    let file = |image: &str, content| {
        StackFile::new(&[&format!("web image={image} secret=key")]).secret("key", content)
    };
    let mut world = StackWorld::new();
    world.deploy(&file("v1", "1"));
    world.create_by_hand("foreign secret=key", false);
    world.deploy(&file("v1", "2"));
    let id = world.service("foreign").id;
    let version = world.service("foreign").version;
    world.world.commit(Command::RollbackService { id, version });
    world.run_for(Duration::from_secs(30));
    world.deploy(&file("v2", "2"));
    assert_eq!(world.started, ["web.1 v2 2"]);

    world.update_by_hand("foreign", "image=doubtful");
    let version = world.service("foreign").version;
    let steer = RolloutControl::Pause;
    world
        .world
        .commit(Command::SteerRollout { id, version, steer });
    assert_eq!(world.deploy(&file("v2", "3")), RevisionStatus::Deployed);
    assert_eq!(world.started, ["web.1 v2 3"]);
}

#[test]
fn a_rollback_that_replaces_tasks_brings_no_larger_budget_back() {
    for (image, budget) in [("v2", 1), ("v1", 2)] {
        let mut world = StackWorld::new();
        world.deploy(&StackFile::new(&["db image=v1 max-unavailable=2"]));
        world.deploy(&StackFile::new(&[&format!(
            "db image={image} max-unavailable=1"
        )]));
        assert_eq!(world.roll_back(None), RevisionStatus::Deployed);
        assert_eq!(world.running(), ["db.1 v1"]);
        assert_eq!(
            world.service("db").spec.update.max_unavailable,
            Some(budget)
        );
    }
}

#[test]
fn a_kept_budget_outlasts_a_repeated_rollback_and_does_not_use_up_the_next() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["db image=v1 max-unavailable=2"]));
    world.deploy(&StackFile::new(&["db image=v2 max-unavailable=1"]));
    let plan = world.plan_rollback(Some(1));
    let shown = plan.change.services().next();
    assert_eq!(shown.unwrap().1.update.max_unavailable, Some(1));
    world.begin(plan);
    world.run_for(std::time::Duration::from_secs(1));
    assert!(world.image_of("db") == "v1" && world.row().is_active());
    assert_eq!(world.roll_back(Some(1)), RevisionStatus::Deployed);
    assert_eq!(world.service("db").spec.update.max_unavailable, Some(1));
    world.roll_back(None);
    assert_eq!(world.running(), ["db.1 v2"]);
}
