//! Services of a project that restart until their peers are up, and jobs that others wait for.

use std::time::Duration;

use muster_core::stacks::time_for_peers;
use muster_types::stack::{FailureReason, RevisionStatus};

use super::harness::{StackFile, StackWorld};
use crate::world::START;

/// Deploys the file. The image `needy` exits until `peers_up_after` has passed.
fn deploy_with_late_peer(
    world: &mut StackWorld,
    file: &StackFile,
    peers_up_after: Duration,
) -> RevisionStatus {
    world.exit_code("needy", 1);
    let plan = world.plan(file).expect("a plan");
    world.begin(plan);
    world.run_for(peers_up_after);
    world.world.agents.images.remove("needy");
    world.finish()
}

fn exists(world: &StackWorld, name: &str) -> bool {
    world.world.state.service_named(name).is_some()
}

#[test]
fn a_new_service_may_restart_until_its_peer_is_up() {
    for seconds in [20, 85] {
        for leader_changes_at in [None, Some(2), Some(3)] {
            let mut world = StackWorld::new();
            world.leader_changes_at = leader_changes_at;
            let file = StackFile::new(&[
                "db lenient=1",
                "app lenient=1 image=needy started=db",
                "proxy lenient=1 started=app",
            ]);
            let status = deploy_with_late_peer(&mut world, &file, Duration::from_secs(seconds));
            assert_eq!(status, RevisionStatus::Deployed, "{seconds}");
            assert_eq!(world.running().len(), 3);
        }
    }
}

#[test]
fn the_wait_begins_when_the_last_peer_is_ready() {
    let mut world = StackWorld::new();
    let images = &mut world.world.agents.images;
    images.entry("slow".to_owned()).or_default().start = Some(Duration::from_secs(150));
    let file = StackFile::new(&[
        "db lenient=1 image=slow",
        "app lenient=1 after=db",
        "proxy lenient=1 image=needy",
    ]);
    let status = deploy_with_late_peer(&mut world, &file, Duration::from_secs(200));
    assert_eq!(status, RevisionStatus::Deployed);
}

#[test]
fn services_that_never_stay_up_end_the_deployment() {
    let mut world = StackWorld::new();
    let file = StackFile::new(&[
        "db lenient=1",
        "app lenient=1 image=broken",
        "worker lenient=1 image=broken",
    ]);
    assert_eq!(world.deploy(&file), RevisionStatus::Failed);
    let failure = world.latest().failure.as_ref().expect("a failure");
    assert_eq!(failure.reason, FailureReason::TasksFail);
    assert!(world.world.now.since(START) < Duration::from_secs(240));
}

#[test]
fn only_a_new_service_of_a_project_with_peers_gets_that_time() {
    let earlier = StackFile::new(&["db lenient=1", "app lenient=1"]);
    for (before, services) in [
        (None, &["db", "app image=broken"][..]),
        (None, &["app lenient=1 image=broken"]),
        (
            Some(&earlier),
            &["db lenient=1", "app lenient=1 image=broken"],
        ),
    ] {
        let mut world = StackWorld::new();
        if let Some(before) = before {
            world.deploy(before);
        }
        let status = world.deploy(&StackFile::new(services));
        assert_ne!(status, RevisionStatus::Deployed);
        assert!(
            world.world.now.since(START) < Duration::from_secs(60),
            "{services:?}"
        );
    }
}

#[test]
fn a_failure_in_the_first_deployment_holds_back_only_its_dependants() {
    let mut world = StackWorld::new();
    let images = &mut world.world.agents.images;
    images.entry("slow".to_owned()).or_default().start = Some(Duration::from_secs(30));
    let file = StackFile::new(&[
        "tool lenient=1 image=broken restart=none",
        "report lenient=1 started=tool",
        "mail lenient=1 after=report",
        "db lenient=1 image=slow",
        "app lenient=1 after=db",
    ]);
    assert_eq!(world.deploy(&file), RevisionStatus::Failed);
    assert!(exists(&world, "app"));
    assert!(!exists(&world, "report") && !exists(&world, "mail"));
}

#[test]
fn a_single_run_does_not_count_as_the_first_deployment() {
    let mut world = StackWorld::new();
    let for_run = StackFile::new(&["db lenient=1", "app lenient=1 only-created"]);
    assert_eq!(world.deploy(&for_run), RevisionStatus::Deployed);
    let file = StackFile::new(&[
        "db lenient=1",
        "app lenient=1",
        "tool lenient=1 image=broken restart=none",
    ]);
    assert_eq!(world.deploy(&file), RevisionStatus::Failed);
    assert_eq!(world.running().len(), 2);
}

#[test]
fn the_time_for_peers_is_known_while_a_new_service_restarts() {
    let mut world = StackWorld::new();
    let file = StackFile::new(&["db lenient=1", "app lenient=1 image=broken"]);
    let plan = world.plan(&file).expect("a plan");
    world.begin(plan);
    world.run_for(Duration::from_secs(20));
    let time_of = |name: &str| time_for_peers(&world.world.state, world.row(), world.service(name));
    assert_eq!(time_of("app"), Some(Duration::from_secs(90)));
    assert_eq!(time_of("db"), None);
}

#[test]
fn a_repaired_peer_gets_its_time_in_the_next_deployment() {
    let file = |db: &str| {
        StackFile::new(&[
            &format!("db lenient=1 image={db}"),
            "app lenient=1 image=needy started=db",
        ])
    };
    let mut world = StackWorld::new();
    world.exit_code("needy", 1);
    assert_eq!(world.deploy(&file("db-1")), RevisionStatus::Failed);
    let status = deploy_with_late_peer(&mut world, &file("db-2"), Duration::from_secs(30));
    assert_eq!(status, RevisionStatus::Deployed);
}

fn with_migration(settings: &str, app: &str, proxy: &str) -> StackFile {
    StackFile::new(&[
        "prepare image=job-1 job=1 restart=none",
        "migrate image=job-2 job=1 restart=none after=prepare",
        &format!("app {settings} image={app} after=migrate"),
        &format!("proxy {settings} image={proxy} after=app"),
    ])
}

#[test]
fn a_job_runs_again_when_a_service_changes_that_waits_for_it() {
    let mut world = StackWorld::new();
    world.deploy(&with_migration("lenient=1", "app-1", "proxy-1"));
    world.deploy(&with_migration("lenient=1", "app-2", "proxy-1"));
    assert_eq!(
        world.started,
        ["prepare.1 job-1", "migrate.1 job-2", "app.1 app-2"]
    );
    let again = world.plan(&with_migration("lenient=1", "app-2", "proxy-1"));
    assert!(again.expect("a plan").begin.is_none());

    world.deploy(&with_migration("lenient=1", "app-2", "proxy-2"));
    assert_eq!(world.started, ["proxy.1 proxy-2"]);
    assert_eq!(world.roll_back(Some(1)), RevisionStatus::Deployed);
    assert_eq!(world.started, ["app.1 app-1", "proxy.1 proxy-1"]);
}

#[test]
fn a_job_that_fails_when_it_runs_again_keeps_the_old_release() {
    let mut world = StackWorld::new();
    world.deploy(&with_migration("lenient=1", "app-1", "proxy-1"));
    world.exit_code("job-2", 1);
    let next = with_migration("lenient=1", "app-2", "proxy-1");
    assert_eq!(world.deploy(&next), RevisionStatus::RolledBack);
    assert_eq!(world.image_of("app"), "app-1");
    world.exit_code("job-2", 0);
    assert_eq!(world.deploy(&next), RevisionStatus::Deployed);
}

#[test]
fn stack_deploy_runs_no_unchanged_job() {
    let mut world = StackWorld::new();
    world.deploy(&with_migration("", "app-1", "proxy-1"));
    world.deploy(&with_migration("", "app-2", "proxy-1"));
    assert_eq!(world.started, ["app.1 app-2"]);
}
