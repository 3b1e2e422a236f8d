//! Deployments of stacks, with the real planner and fake agents.

mod admission;
mod clients;
mod data;
mod harness;
mod homes;
mod overlap;
mod paths;
mod peers;
mod rollbacks;
mod routes;
mod selection;
mod sites;
mod standbys;
mod stopped;
mod writers;

use std::time::Duration;

use muster_core::{
    admission::change::Operation, command::Command, rejection::Rejection, state::CommandOutcome,
};
use muster_types::{
    preview::TaskEffect,
    stack::{FailureReason, OnFailure, RevisionCause, RevisionStatus},
};
use proptest::prelude::*;

use self::harness::{StackFile, StackWorld};

/// A database, a migration, and two services behind them. The secret has the content `version`.
fn shop(version: &str, web: &str) -> StackFile {
    StackFile::new(&[
        &format!("db image=db-{version} pinned=data secret=key network=net"),
        &format!("migrate image=job-{version} job=1 restart=none after=db"),
        &format!("api image=api-{version} replicas=2 secret=key network=net after=migrate"),
        &format!("web image={web} replicas=2 network=net port=80 after=api"),
    ])
    .secret("key", version)
}

#[test]
fn services_start_after_their_dependencies_and_an_unchanged_deployment_writes_nothing() {
    let mut world = StackWorld::new();
    assert_eq!(world.deploy(&shop("1", "web-1")), RevisionStatus::Deployed);
    assert_eq!(
        world.started,
        [
            "db.1 db-1 1",
            "migrate.1 job-1",
            "api.1 api-1 1",
            "api.2 api-1 1",
            "web.1 web-1",
            "web.2 web-1"
        ]
    );
    let again = world.plan(&shop("1", "web-1")).expect("a plan");
    assert!(again.begin.is_none() && again.tasks.tasks.is_empty());
}

/// Fault G5: the new secret reached the old image, and the old secret the new image.
#[test]
fn image_and_secret_change_in_one_rollout() {
    let mut world = StackWorld::new();
    world.deploy(&shop("1", "web-1"));
    assert_eq!(world.deploy(&shop("2", "web-1")), RevisionStatus::Deployed);
    assert_eq!(
        world.started,
        [
            "db.1 db-2 2",
            "migrate.1 job-2",
            "api.1 api-2 2",
            "api.2 api-2 2"
        ]
    );
}

/// The image `late` exits with `code` after so many seconds, and `slow` takes 20 s to start.
fn with_late_exit(seconds: u64, code: i32) -> StackWorld {
    let mut world = StackWorld::new();
    let images = &mut world.world.agents.images;
    images.entry("late".to_owned()).or_default().exit = Some((Duration::from_secs(seconds), code));
    images.entry("slow".to_owned()).or_default().start = Some(Duration::from_secs(20));
    world
}

#[test]
fn a_new_service_of_a_project_is_watched_for_its_monitor() {
    for (seconds, settings, status) in [
        (4, "", RevisionStatus::Deployed),
        (4, "lenient=1", RevisionStatus::Failed),
        (8, "lenient=1", RevisionStatus::Deployed),
        (8, "lenient=1 monitor=10s", RevisionStatus::Failed),
        (
            90,
            "lenient=1 monitor=120s restart=any",
            RevisionStatus::Deployed,
        ),
    ] {
        let file = StackFile::new(&[&format!("db image=late restart=none {settings}")]);
        assert_eq!(
            with_late_exit(seconds, 3).deploy(&file),
            status,
            "{seconds} {settings}"
        );
    }
}

#[test]
fn a_service_that_fails_during_later_steps_fails_the_deployment_before_it_prunes() {
    for (seconds, code, settings, status) in [
        (8, 3, "restart=none", RevisionStatus::RolledBack),
        (8, 3, "", RevisionStatus::RolledBack),
        (8, 0, "restart=none", RevisionStatus::Deployed),
        // Its second task runs for long enough.
        (22, 3, "", RevisionStatus::Deployed),
    ] {
        for (name, leader_changes_after) in [("db", 0), ("new", 0), ("db", 2), ("new", 4)] {
            let mut world = with_late_exit(seconds, code);
            world.deploy(&StackFile::new(&["db", "old"]));
            let old = world.service("old").id;
            world.leader_changes_at = Some(world.commands + leader_changes_after);
            let file = StackFile::new(&[
                &format!("{name} image=late {settings}"),
                &format!("web image=slow after={name}"),
            ]);
            assert_eq!(
                world.deploy(&file.pruning()),
                status,
                "{name} {seconds} {code} {settings}"
            );
            assert_eq!(
                world.world.state.service(old).is_some(),
                status == RevisionStatus::RolledBack
            );
        }
    }
}

/// Fault P11.
#[test]
fn the_plan_names_exactly_the_tasks_that_are_replaced() {
    let file = |words: &str, content| {
        StackFile::new(&[&format!("db secret=key {words}")]).secret("key", content)
    };
    let mut world = StackWorld::new();
    world.deploy(&file("", "1"));
    let elsewhere = format!("avoid={}", world.node_of("db"));
    let satisfied = format!("{elsewhere} grace=1m avoid=none");
    for (words, expected) in [
        ("", vec![TaskEffect::Replace]),
        (&elsewhere, vec![TaskEffect::Move]),
        (&satisfied, vec![]),
    ] {
        let plan = world.plan(&file(words, "2")).expect("a plan");
        let effects: Vec<_> = plan
            .tasks
            .tasks
            .into_iter()
            .map(|task| task.effect)
            .collect();
        assert_eq!(effects, expected, "{words}");
        world.deploy(&file(words, "2"));
        assert_eq!(world.started.len(), expected.len(), "{words}");
    }
}

#[test]
fn a_failed_service_rolls_back_the_whole_release_under_any_leader() {
    let mut uninterrupted = StackWorld::new();
    uninterrupted.deploy(&shop("1", "web-1"));
    let before = uninterrupted.commands;
    uninterrupted.deploy(&shop("2", "broken"));
    for change_after in before..=uninterrupted.commands {
        let mut world = StackWorld::new();
        world.deploy(&shop("1", "web-1"));
        let running = world.running();
        world.leader_changes_at = Some(change_after);
        assert_eq!(
            world.deploy(&shop("2", "broken").with("extra image=extra")),
            RevisionStatus::RolledBack
        );
        assert_eq!(
            world.running(),
            running,
            "leader changed after command {change_after}"
        );
        assert_eq!(world.newest_content("key"), "1");
        assert_eq!(world.image_of("migrate"), "job-1");
        let runs = world
            .started
            .iter()
            .filter(|task| task.starts_with("migrate"));
        assert_eq!(runs.collect::<Vec<_>>(), ["migrate.1 job-2"]);
        assert_eq!(world.row().deployment.skipped_jobs, ["migrate"]);
        let failure = world.latest().failure.clone().expect("a failure");
        assert_eq!(
            (failure.name.as_str(), failure.reason),
            ("web", FailureReason::RolloutFailed)
        );
        assert!(failure.task.is_some());
    }
}

#[test]
fn a_stack_or_a_service_can_opt_out_of_the_rollback() {
    let mut pausing = shop("2", "broken");
    pausing.on_failure = OnFailure::Pause;
    for file in [pausing, shop("2", "broken action=pause")] {
        let mut world = StackWorld::new();
        world.deploy(&shop("1", "web-1"));
        let running = world.running();
        assert_eq!(world.deploy(&file), RevisionStatus::Failed);
        assert_eq!(world.image_of("api"), "api-2");
        assert_eq!(world.roll_back(None), RevisionStatus::Deployed);
        assert_eq!(world.running(), running);
    }
}

#[test]
fn a_rollback_restores_pruned_objects_and_runs_no_job() {
    let mut world = StackWorld::new();
    world.deploy(&shop("1", "web-1"));
    let running = world.running();
    world.deploy(&StackFile::new(&["other port=80"]).pruning());
    assert_eq!(world.running(), ["other.1 v1"]);
    assert_eq!(world.world.state.networks().count(), 0);
    // The secret comes back with other content before the rollback.
    world.deploy(&StackFile::new(&["other secret=key"]).secret("key", "3"));
    assert_eq!(world.roll_back(Some(1)), RevisionStatus::Deployed);
    assert_eq!(world.running(), running);
    assert!(
        world
            .started
            .iter()
            .all(|task| !task.starts_with("migrate"))
    );
    assert_eq!(world.latest().cause, RevisionCause::Rollback { to: 1 });
    assert!(
        world
            .plan(&shop("1", "web-1"))
            .expect("a plan")
            .tasks
            .tasks
            .is_empty()
    );
    world.roll_back(None);
    assert_eq!(world.running(), ["other.1 v1 3"]);
}

/// Faults G6 and G17.
#[test]
fn a_renamed_service_takes_volume_and_alias_after_the_old_one_has_stopped() {
    let file = |name: &str| StackFile::new(&[&format!("{name} pinned=data network=net:database")]);
    let mut world = StackWorld::new();
    world.deploy(&file("db"));
    let conflicts = world
        .plan(&file("postgres"))
        .expect_err("the alias is taken");
    assert!(
        conflicts[0].to_string().contains("add --prune"),
        "{conflicts:?}"
    );
    let plan = world.plan(&file("postgres").pruning()).expect("a plan");
    assert_eq!(plan.change.objects[0].operation, Operation::Vacate);
    assert_eq!(
        world.deploy(&file("postgres").pruning()),
        RevisionStatus::Deployed
    );
    assert_eq!(
        (world.running(), world.writers_max),
        (vec!["postgres.1 v1".to_owned()], 1)
    );
}

#[test]
fn conflicts_are_found_before_the_first_change() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["a port=80", "b port=81"]));
    world.create_by_hand("foreign port=90", false);
    let messages: Vec<String> = [
        &["x network=net:same", "y network=net:same"][..],
        &["a port=81", "b port=80"],
        &["a port=90"],
        &["foreign"],
        &["a global"],
        &["x secret=missing"],
        &["x after=y", "y after=x"],
    ]
    .iter()
    .flat_map(|lines| world.plan(&StackFile::new(lines)).expect_err("a conflict"))
    .map(|conflict| format!("{conflict}\n"))
    .collect();
    expect_test::expect![[r#"
        service y: the name same belongs to service x in network net already; choose another alias
        port 81/tcp cannot move from b to a in one step, because a has to be changed before b; deploy the stack without the port first
        port 80/tcp cannot move from a to b in one step, because b has to be changed before a; deploy the stack without the port first
        port 90/tcp of service a is published by service foreign already; choose another port
        service foreign exists already and was created without a stack; remove it, or choose another name for the stack
        the mode of service a cannot change; remove the service first with `muster service rm a`
        service x: there is no secret named missing; create it with `muster secret create missing FILE`, or choose one that `muster secret ls` lists
        the services x, y depend on each other; remove one of the dependencies
    "#]].assert_eq(&messages.concat());
}

#[test]
fn routes_take_over_from_a_proxy_and_move_between_services() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["a", "b", "proxy port=80:80"]));
    for services in [
        ["a", "b route=a.test:80", "proxy"],
        ["a route=a.test:80", "b route=b.test:80", "proxy"],
    ] {
        assert_eq!(
            world.deploy(&StackFile::new(&services)),
            RevisionStatus::Deployed
        );
    }
    assert_eq!(world.roll_back(Some(1)), RevisionStatus::Deployed);
    assert_eq!(world.service("proxy").ports[0].published, 80);
}

#[test]
fn a_port_moves_to_a_dependent_service_and_back() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["web port=80", "proxy after=web"]));
    let moved = StackFile::new(&["web", "proxy port=80 after=web"]);
    assert_eq!(world.deploy(&moved), RevisionStatus::Deployed);
    assert_eq!(world.roll_back(None), RevisionStatus::Deployed);
    assert_eq!(world.service("web").ports.len(), 1);
}

/// Fault G18.
#[test]
fn the_same_deployment_runs_a_failed_job_again() {
    let file = StackFile::new(&[
        "migrate image=flaky job=1 restart=none",
        "web after=migrate",
    ]);
    let mut world = StackWorld::new();
    world.exit_code("flaky", 1);
    assert_eq!(world.deploy(&file), RevisionStatus::Failed);
    assert_eq!(
        world.latest().failure.as_ref().map(|one| one.reason),
        Some(FailureReason::JobFailed)
    );
    world.exit_code("flaky", 0);
    assert_eq!(world.deploy(&file), RevisionStatus::Deployed);
    assert_eq!(world.started, ["migrate.1 flaky", "web.1 v1"]);
}

#[test]
fn a_new_service_that_never_becomes_ready_fails_at_its_deadline() {
    let mut world = StackWorld::new();
    world
        .world
        .agents
        .images
        .entry("hangs".to_owned())
        .or_default()
        .start = None;
    assert_eq!(
        world.deploy(&StackFile::new(&["web image=hangs deadline=20s"])),
        RevisionStatus::Failed
    );
    assert_eq!(
        world.latest().failure.as_ref().map(|one| one.reason),
        Some(FailureReason::DeadlineExceeded)
    );
}

#[test]
fn only_a_rollback_interrupts_a_deployment() {
    let mut world = StackWorld::new();
    world.deploy(&shop("1", "web-1"));
    let running = world.running();
    let stale = world.plan(&shop("3", "web-3")).expect("a plan");
    let plan = world.plan(&shop("2", "web-2")).expect("a plan");
    world.begin(plan);
    world.run_for(Duration::from_secs(2));
    let busy = CommandOutcome::Rejected(Rejection::StackDeploying("shop".to_owned()));
    assert_eq!(world.begin(stale.clone()), busy);
    let web = world.service("web").clone();
    let mut spec = Box::new(web.spec);
    spec.task.force_update += 1;
    assert_eq!(
        world.world.commit(Command::UpdateService {
            id: web.id,
            version: web.version,
            spec
        }),
        busy
    );
    assert_eq!(world.roll_back(None), RevisionStatus::Deployed);
    assert_eq!(world.running(), running);
    assert_eq!(world.row().revisions[1].status, RevisionStatus::Cancelled);
    assert_eq!(
        world.begin(stale),
        CommandOutcome::Rejected(Rejection::StackChanged("shop".to_owned()))
    );
}

#[test]
fn a_stack_of_another_client_is_taken_over_and_can_be_returned_to() {
    let mut world = StackWorld::new();
    world.create_by_hand("web image=web-1 replicas=2", true);
    let running = world.running();
    world.deploy(&StackFile::new(&["web image=web-2"]));
    let causes: Vec<_> = world.row().revisions.iter().map(|one| one.cause).collect();
    assert_eq!(causes, [RevisionCause::Takeover, RevisionCause::Deploy]);
    assert_eq!(
        world.running(),
        ["web.1 web-2", "web.2 web-2"],
        "the scale stays"
    );
    world.roll_back(None);
    assert_eq!(world.running(), running);
    let id = world.service("web").id;
    world.world.commit(Command::RemoveService { id });
    assert!(world.world.state.stack("shop").is_none());
}

#[test]
fn a_service_outside_the_stack_follows_new_content_but_a_completed_job_does_not() {
    let file =
        |content| StackFile::new(&["seed image=job-1 job=1 secret=key"]).secret("key", content);
    let mut world = StackWorld::new();
    world.deploy(&file("1"));
    world.create_by_hand("foreign secret=key", false);
    world.deploy(&file("2"));
    assert_eq!(world.started, ["foreign.1 v1 2"]);
    assert!(world.plan(&file("2")).expect("a plan").begin.is_none());
}

#[test]
fn the_history_is_bounded_and_keeps_the_last_revision_that_worked() {
    let file = |image: &str, content: u32| {
        StackFile::new(&[&format!("web image={image} secret=key")])
            .secret("key", &content.to_string())
    };
    let mut world = StackWorld::new();
    world.deploy(&file("v1", 0));
    for content in 1..=12 {
        assert_eq!(
            world.deploy(&file("broken", content)),
            RevisionStatus::RolledBack
        );
    }
    let numbers: Vec<u64> = world.row().revisions.iter().map(|one| one.number).collect();
    assert_eq!(numbers, [1, 5, 6, 7, 8, 9, 10, 11, 12, 13]);
    assert_eq!(
        world
            .row()
            .contents
            .values()
            .map(|one| one.len())
            .sum::<usize>(),
        10
    );
}

#[test]
fn repeating_a_failed_deployment_does_not_make_it_a_success() {
    let mut world = StackWorld::new();
    let unplaceable = StackFile::new(&["web constraint=zone:none"]);
    for _ in 0..3 {
        assert_eq!(world.deploy(&unplaceable), RevisionStatus::Failed);
    }
    world.deploy(&StackFile::new(&["web replicas=2"]));
    let paused = StackFile::new(&["web image=broken replicas=2 action=pause"]);
    for _ in 0..3 {
        assert_eq!(world.deploy(&paused), RevisionStatus::Failed);
    }
}

#[test]
fn a_rollback_after_a_failure_keeps_what_others_have_done() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["web", "worker"]));
    let plan = world.plan(&StackFile::new(&["web image=broken", "worker"]));
    world.begin(plan.expect("a plan"));
    world.update_by_hand("worker", "replicas=2");
    assert_eq!(world.finish(), RevisionStatus::RolledBack);
    assert_eq!(world.running(), ["web.1 v1", "worker.1 v1", "worker.2 v1"]);

    let plan = world.plan(&StackFile::new(&["web image=v2", "worker"]));
    world.begin(plan.expect("a plan"));
    world.run_for(Duration::from_secs(1));
    let id = world.service("web").id;
    world.world.commit(Command::RemoveService { id });
    assert_eq!(world.finish(), RevisionStatus::Failed);
    assert!(world.world.state.service_named("web").is_none());
}

#[test]
fn the_default_rollback_undoes_the_last_change_whoever_made_it() {
    let mut world = StackWorld::new();
    for image in ["v1", "v2", "broken"] {
        world.deploy(&StackFile::new(&[&format!("web image={image}")]));
    }
    world.roll_back(None);
    assert_eq!(world.image_of("web"), "v2");
    world.update_by_hand("web", "image=v3");
    world.roll_back(None);
    assert_eq!(world.image_of("web"), "v2");
    world.roll_back(None);
    assert_eq!(world.image_of("web"), "v3");
}

#[test]
fn a_volume_cannot_move_to_a_dependency_of_its_writer() {
    let mut world = StackWorld::new();
    world.deploy(&StackFile::new(&["app pinned=data"]));
    let conflicts = world
        .plan(&StackFile::new(&["app after=db", "db pinned=data"]))
        .expect_err("two writers");
    assert!(
        conflicts[0]
            .to_string()
            .starts_with("volume data cannot move"),
        "{conflicts:?}"
    );
}

fn any_file() -> impl Strategy<Value = StackFile> {
    let settings = [
        "",
        "image=v2",
        "image=broken",
        "replicas=2",
        "secret=key",
        "port=80",
        "network=net:shared",
        "after=a",
    ];
    let words = || prop::sample::subsequence(settings.to_vec(), 0..3);
    let services =
        prop::collection::btree_map(prop::sample::select(vec!["a", "b", "c"]), words(), 1..4);
    (services, 1..3u32, any::<bool>()).prop_map(|(services, content, prunes)| {
        let lines = services
            .iter()
            .map(|(name, words)| format!("{name} {}", words.join(" ")));
        let lines: Vec<String> = lines.collect();
        let mut file = StackFile::new(&lines.iter().map(String::as_str).collect::<Vec<_>>());
        file.prunes = prunes;
        file.secret("key", &content.to_string())
    })
}

proptest! {
    #![proptest_config(crate::properties::config(32))]

    /// A deployment or a rollback starts and stops the tasks of its plan, or leaves the stack as it was.
    #[test]
    fn a_deployment_happens_as_planned_or_not_at_all(
        deployments in prop::collection::vec((any_file(), 0..12usize, prop::bool::weighted(0.25)), 1..5),
    ) {
        let mut world = StackWorld::new();
        world.deploy(&StackFile::new(&["a"]));
        for (file, change_after, is_rollback) in deployments {
            let plan = if is_rollback { world.plan_return(None, false) } else { world.plan(&file) };
            let Some(plan) = plan.ok().filter(|plan| plan.begin.is_some()) else { continue };
            let active = world.world.state.tasks().filter(|task| task.is_active());
            let mut stopped: Vec<_> = active.map(|task| (task.name(), task.id)).collect();
            let stopping = plan.tasks.tasks.iter().filter(|task| task.effect != TaskEffect::Start);
            let stopping: Vec<_> = stopping.map(|task| task.name.clone()).collect();
            let before = world.running();
            let starting = plan.tasks.tasks.iter().filter(|task| task.effect != TaskEffect::Stop);
            let planned: Vec<String> = starting.map(|task| task.name.clone()).collect();
            world.leader_changes_at = Some(world.commands + change_after);
            match world.carry_out(plan) {
                RevisionStatus::Deployed => {
                    let names = world.started.iter().filter_map(|task| task.split(' ').next());
                    let mut started: Vec<&str> = names.collect();
                    started.sort_unstable();
                    prop_assert_eq!(started, planned);
                    stopped.retain(|(_, id)| world.world.state.task(*id).is_none_or(|task| !task.is_active()));
                    stopped.sort();
                    prop_assert_eq!(stopped.into_iter().map(|(name, _)| name).collect::<Vec<_>>(), stopping);
                    prop_assert!(is_rollback || world.plan(&file).expect("a plan").begin.is_none());
                }
                status => {
                    prop_assert_eq!(status, RevisionStatus::RolledBack);
                    let without_slots = |tasks: Vec<String>| -> Vec<String> {
                        tasks.iter().map(|task| format!("{}{}", &task[..1], &task[3..])).collect()
                    };
                    prop_assert_eq!(without_slots(world.running()), without_slots(before));
                }
            }
        }
    }
}
