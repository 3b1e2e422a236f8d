//! The rules that nodes get while routes and tasks change.

use std::time::Duration;

use muster_core::{
    assign,
    command::{Command, RoutingCommand},
    routing::{self, canary},
    state::CommandOutcome,
};
use muster_types::{
    canary::CanaryAnalysis,
    parse,
    rollout::RolloutState,
    route::{
        report::{RequestCounts, SplitCounts, VersionCounts},
        settings::RoutingSettings,
        table::RouteRule,
    },
    service::{Service, ServiceSpec},
};

use super::harness::{StackFile, StackWorld};

/// Returns each rule with this name, and the name of its service.
fn rules(world: &StackWorld, name: &str) -> Vec<(String, RouteRule)> {
    let services = routing::services(&world.world.state).into_values();
    let all = services.flat_map(|service| {
        service
            .rules
            .into_iter()
            .map(move |rule| (service.name.clone(), rule))
    });
    all.filter(|(_, rule)| rule.name() == name).collect()
}

fn edit(
    world: &mut StackWorld,
    name: &str,
    routes: &[&str],
    change: impl FnOnce(&mut ServiceSpec),
) {
    let Service {
        id,
        version,
        mut spec,
        ..
    } = world.service(name).clone();
    spec.endpoint.routes = routes
        .iter()
        .map(|route| parse::route(route).expect("a route"))
        .collect();
    change(&mut spec);
    let outcome = world.world.commit(Command::UpdateService {
        id,
        version,
        spec: spec.into(),
    });
    assert!(
        matches!(outcome, CommandOutcome::Done { .. }),
        "{outcome:?}"
    );
}

fn roll_back(world: &mut StackWorld, name: &str) -> CommandOutcome {
    let &Service { id, version, .. } = world.service(name);
    world.world.commit(Command::RollbackService { id, version })
}

/// One of two tasks runs a new image, which listens at port 81.
fn with_canary(analysis: Option<CanaryAnalysis>) -> StackWorld {
    let mut world = StackWorld::new();
    world.create_by_hand("web replicas=2 route=a.test:80", false);
    edit(&mut world, "web", &["a.test:81"], |spec| {
        "next".clone_into(&mut spec.task.container.image);
        spec.update.canary = 1;
        spec.update.analysis = analysis;
    });
    world.run_for(Duration::from_mins(6));
    world
}

#[test]
fn a_route_has_a_ready_task_throughout_its_move_to_another_service() {
    for (next, expected) in [
        (
            &["web replicas=2 image=next", "api route=a.test:80"][..],
            &["web", "api"][..],
        ),
        (&["api route=a.test:80"], &["web", "api"]),
        (
            &[
                "web replicas=2 image=next",
                "api route=a.test:80 reserve-cpu=999",
            ],
            &["web"],
        ),
        (
            &[
                "api route=a.test:80",
                "job job=1 image=broken restart=none after=api",
            ],
            &["web", "api", "web"],
        ),
    ] {
        let mut world = StackWorld::new();
        world.deploy(&StackFile::new(&["web replicas=2 route=a.test:80"]));
        let plan = world.plan(&StackFile::new(next).pruning());
        world.begin(plan.expect("a plan"));
        let mut holders = vec!["web".to_owned()];
        for _ in 0..400 {
            world.run_for(Duration::from_millis(1));
            let [(holder, _)] = <[_; 1]>::try_from(rules(&world, "a.test")).expect("one rule");
            let listed = assign::ingress(&world.world.state, &[].into());
            assert!(
                listed
                    .iter()
                    .any(|one| one.service_id == world.service(&holder).id
                        && !one.backends.is_empty()),
                "{next:?}"
            );
            holders.push(holder);
        }
        holders.dedup();
        assert_eq!(holders, expected);
        assert!(!world.row().is_active());
    }
}

#[test]
fn old_tasks_keep_their_port_through_an_edit_and_a_rollback() {
    let mut world = with_canary(None);
    let (_, rule) = rules(&world, "a.test").remove(0);
    assert_eq!(
        (rule.port, rule.task_ports.into_values().collect::<Vec<_>>()),
        (81, vec![80])
    );
    edit(
        &mut world,
        "web",
        &["a.test:82,allow=10.0.0.1", "b.test:82"],
        |_| {},
    );
    roll_back(&mut world, "web");
    let expected =
        ["a.test:80,allow=10.0.0.1", "b.test:80"].map(|route| parse::route(route).unwrap());
    assert_eq!(world.service("web").spec.endpoint.routes, expected);
}

#[test]
fn canaries_without_a_verdict_fail_once_they_have_enough_requests() {
    let mut world = with_canary(Some(CanaryAnalysis::default()));
    world.run_for(Duration::from_mins(10));
    for (errors, expected) in [
        (10, RolloutState::Paused),
        (20, RolloutState::RollbackCompleted),
    ] {
        let service = world.service("web");
        let counts = SplitCounts {
            service: service.id,
            rollout: service.rollout.as_ref().unwrap().started_at,
            stable: VersionCounts::default(),
            canary: VersionCounts {
                finished: RequestCounts {
                    statuses: [0, 0, 0, 0, errors],
                    errors,
                    ..RequestCounts::default()
                },
                ..VersionCounts::default()
            },
        };
        for verdict in canary::verdicts(&world.world.state, &[counts], world.world.now) {
            world.world.commit(verdict.into());
        }
        world.run_for(Duration::from_mins(1));
        assert_eq!(
            world.service("web").rollout.as_ref().unwrap().state,
            expected
        );
    }
}

#[test]
fn a_rollback_needs_the_passwords_of_its_routes() {
    let mut world = StackWorld::new();
    world.create_by_hand("web", false);
    edit(&mut world, "web", &["a.test:80,basic-auth=gone"], |_| {});
    edit(&mut world, "web", &["a.test:80"], |_| {});
    let outcome = roll_back(&mut world, "web");
    assert!(
        matches!(&outcome, CommandOutcome::Rejected(why) if why.to_string().contains("no secret gone")),
        "{outcome:?}"
    );
}

#[test]
fn labels_for_the_route_of_another_service_name_that_service() {
    let mut world = StackWorld::new();
    let settings = RoutingSettings {
        traefik_labels: true,
        ..RoutingSettings::default()
    };
    let version = world.world.state.routing().settings_version;
    world
        .world
        .commit(RoutingCommand::Configure { version, settings }.into());
    let labels = [
        ("enable", "true"),
        ("http.routers.r.rule", "Host(`a.test`)"),
        ("http.services.s.loadbalancer.server.port", "80"),
    ];
    for name in ["a", "b"] {
        world.create_by_hand(name, false);
        edit(&mut world, name, &[], |spec| {
            spec.labels
                .extend(labels.map(|(key, value)| (format!("traefik.{key}"), value.to_owned())))
        });
    }
    let reasons = |world: &StackWorld| {
        rules(world, "a.test")
            .into_iter()
            .map(|(_, rule)| rule.closed)
            .collect::<Vec<_>>()
    };
    let taken_by = |name| Some(format!("service {name} has the same host and path"));
    assert_eq!(reasons(&world), [None, taken_by("a")]);
    world.create_by_hand("c route=a.test:80", false);
    assert_eq!(reasons(&world), [taken_by("c"), taken_by("c"), None]);
}
