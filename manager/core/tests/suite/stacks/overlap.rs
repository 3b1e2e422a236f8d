//! Steps that start during the monitor window of a dependency, and images that are fetched before their steps.

use std::time::Duration;

use muster_core::{cluster::liveness::ClusterView, stacks::prefetch};
use muster_types::stack::{OnFailure, RevisionStatus};

use super::harness::{StackFile, StackWorld};

/// Begins the deployment, and runs it for half of the window of [`API`].
fn begin(world: &mut StackWorld, file: &StackFile) {
    let plan = world.plan(file).expect("a plan");
    world.started.clear();
    world.begin(plan);
    world.run_for(Duration::from_secs(15));
}

const API: &str = "api image=v2 checks=ready monitor=30s";

#[test]
fn dependants_start_at_readiness_and_the_deployment_waits_for_all_windows() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["api", "web after=api", "edge after=web"]));
    let file = StackFile::new(&[
        API,
        "web image=v2 checks=ready monitor=30s after=api",
        "edge image=v2 after=web",
    ]);
    begin(&mut world, &file);
    assert_eq!(world.running(), ["api.1 v2", "edge.1 v2", "web.1 v2"]);
    assert_eq!(world.latest().status, RevisionStatus::Deploying);
    assert_eq!(world.finish(), RevisionStatus::Deployed);
}

#[test]
fn a_late_failure_rolls_back_the_dependants_too_under_any_leader() {
    for leader_changes_after in 0..5 {
        let mut world = StackWorld::new();
        let images = &mut world.world.agents.images;
        images.entry("late".to_owned()).or_default().exit = Some((Duration::from_secs(20), 1));
        world.deploy(&StackFile::new(&["api", "web after=api"]));
        let running = world.running();
        world.leader_changes_at = Some(world.commands + leader_changes_after);
        let file = StackFile::new(&[
            "api image=late checks=ready monitor=30s",
            "web image=v2 after=api",
        ]);
        assert_eq!(world.deploy(&file), RevisionStatus::RolledBack);
        assert!(world.started.contains(&"web.1 v2".to_owned()));
        assert_eq!(world.running(), running);
    }
}

#[test]
fn what_no_rollback_would_undo_waits_for_the_window() {
    let web = "web image=v2 after=api";
    let mut pausing = StackFile::new(&[API, web]);
    pausing.on_failure = OnFailure::Pause;
    for (api_before, file) in [
        (
            "api",
            StackFile::new(&[API, "job image=job-1 job=1 after=api"]),
        ),
        (
            "api",
            StackFile::new(&[API, "web after=api", "job image=job-1 job=1 after=web"]),
        ),
        (
            "api",
            StackFile::new(&[API, "web image=v2 before-update after=api"]),
        ),
        (
            "api port=80",
            StackFile::new(&[API, "web image=v2 port=80 after=api"]),
        ),
        (
            "api",
            StackFile::new(&[&format!("{API} action=pause"), web]),
        ),
        ("api", pausing),
    ] {
        let mut world = StackWorld::new();
        world.deploy(&StackFile::new(&[api_before, "web after=api"]));
        begin(&mut world, &file);
        assert_eq!(world.started, ["api.1 v2"], "{file:?}");
    }
}

#[test]
fn a_dependency_without_a_check_has_its_window_to_start_only_if_it_has_data() {
    for (data, condition, starts_early) in [
        ("", "started", true),
        ("pinned=data", "started", false),
        ("pinned=data", "after", true),
    ] {
        let file = |image: &str| {
            StackFile::new(&[
                &format!("api lenient=1 image={image} monitor=30s {data}"),
                &format!("web lenient=1 image={image} {condition}=api"),
            ])
        };
        let mut world = StackWorld::new();
        world.deploy(&file("v1"));
        begin(&mut world, &file("v2"));
        let has_started = world.image_of("web") == "v2";
        assert_eq!(has_started, starts_early, "{data} {condition}");
    }
}

#[test]
fn the_likely_nodes_of_waiting_steps_fetch_their_images() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["api", "web after=api"]));
    let file = StackFile::new(&[
        "api image=v2 monitor=30s",
        "web image=web-2 after=api",
        "probe image=probe-1 global avoid=n1 after=api",
        "tool image=tool-1 after=api",
    ]);
    begin(&mut world, &file);
    let view = ClusterView {
        state: &world.world.state,
        liveness: world.world.liveness(),
        now: world.world.now,
    };
    let mut fetches = Vec::new();
    for (node, tasks) in prefetch::upcoming_images(view, world.row()) {
        for task in tasks {
            let image = &task.template.spec.container.image;
            fetches.push(format!("{image} n{}", node.bits()));
        }
    }
    fetches.sort();
    let web = format!("web-2 {}", world.node_of("web"));
    assert_eq!(fetches, ["probe-1 n2", "probe-1 n3", web.as_str()]);
}
