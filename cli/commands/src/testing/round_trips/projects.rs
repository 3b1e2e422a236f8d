//! The daily commands of a project: how they find it, and what a name stands for.

use muster_proto::v1::{self, TaskState};
use muster_types::service::ServiceSpec;

use super::{CommandResult, DaemonState, failed, run, service, task, world};
use crate::testing::{FakeEnvironment, fake::run_within};

/// It lacks a variable, an env file and a secret's file.
const FILE: &str = "
services:
  app: {image: 'app:1', depends_on: [db], env_file: missing.env, secrets: [key]}
  db: {image: 'app:1', environment: {PASSWORD: '${PASSWORD:?}'}}
  seed: {image: 'app:1'}
secrets:
  key: {file: missing.key}
";

/// The stack shop, beside the services web and agent.
fn shop() -> DaemonState {
    let mut world = world();
    for name in ["app", "db", "seed"] {
        let flags = format!("--name shop_{name} -l com.docker.stack.namespace=shop app:1");
        let service = service(&flags);
        world.tasks.push(match name {
            "seed" => failed(&service, 1, name, "exit code 3"),
            _ => task(&service, 1, name, TaskState::Running),
        });
        world.services.push(service);
    }
    world
}

fn in_project(file: &str, line: &str) -> CommandResult {
    let environment = FakeEnvironment::default().file("/home/me/shop/compose.yaml", file);
    run_within(&environment, shop(), line)
}

#[test]
fn the_project_is_found_although_its_inputs_are_missing() {
    let variable = FakeEnvironment::default().variable("COMPOSE_PROJECT_NAME", "shop");
    for ran in [
        in_project(FILE, "ps --services"),
        in_project(FILE, "compose -f /home/me/shop/compose.yaml ps --services"),
        run(shop(), "ps -p shop --services"),
        run(shop(), "-p shop ps --services"),
        run_within(&variable, shop(), "ps --services"),
    ] {
        assert_eq!(ran.stdout, "app\ndb\n", "{}", ran.stderr);
    }
    assert_eq!(in_project(FILE, "stack ps -q").stdout.lines().count(), 3);
}

#[test]
fn a_project_whose_name_is_uncertain_is_not_guessed() {
    for file in ["services: [", &format!("name: ${{NAME:?}}{FILE}")] {
        let ran = in_project(file, "down");
        assert!(
            ran.stderr.contains("name the stack with -p"),
            "{}",
            ran.stderr
        );
        assert!(ran.code != 0 && ran.world.removed.is_empty());
    }
}

#[test]
fn ps_has_the_states_of_containers() {
    let ran = in_project(FILE, "ps -a --format '{{.Name}} {{.Service}} {{.State}}'");
    assert_eq!(
        ran.stdout,
        "shop_app.1 app running\nshop_db.1 db running\nshop_seed.1 seed exited\n"
    );
    assert_eq!(
        in_project(FILE, "ps --services --status exited").stdout,
        "seed\n"
    );
}

#[test]
fn a_name_is_short_or_full_and_never_both() {
    let ran = in_project(FILE, "stop --dry-run db shop_app web");
    assert_eq!(
        ran.stdout,
        "stop service web\nstop service shop_app\nstop service shop_db\n"
    );
    let with_web = "services: {web: {image: 'app:1'}}";
    for (ran, message) in [
        (
            in_project(with_web, "stop web"),
            "also the full name of another service",
        ),
        (
            in_project(FILE, "-p shop stop web"),
            "project shop has no service",
        ),
        (
            in_project(FILE, "stop db bd"),
            "project shop has no service",
        ),
        (in_project(FILE, "down web"), "is not of project shop"),
        (in_project(FILE, "-p shop node ls"), "takes no -f, -p"),
    ] {
        assert!(ran.stderr.contains(message), "{}", ran.stderr);
        assert!(ran.code != 0 && ran.world.updated.is_empty() && ran.world.removed.is_empty());
    }
}

#[test]
fn logs_are_those_of_the_current_tasks_unless_the_history_is_wanted() {
    for (line, only_current) in [
        ("logs --tail 3 --no-log-prefix --no-color app db", true),
        ("stack logs --tail 3 shop app db", true),
        ("logs --all app db", false),
        ("logs --since 1h app db", false),
    ] {
        let ran = in_project(FILE, line);
        let request: v1::ServiceLogsRequest = ran.world.logs_request.expect(&ran.stderr);
        assert_eq!(request.stack_services, ["shop_app", "shop_db"], "{line}");
        assert_eq!(request.only_current, only_current, "{line}");
    }
}

#[test]
fn scaling_or_restarting_a_stopped_service_starts_it() {
    for line in ["service scale -d idle=1", "service restart -d idle"] {
        let mut world = world();
        world
            .services
            .push(service("--name idle -l muster.stopped=true app:1"));
        let mut ran = run(world, line);
        let sent = ran.world.updated.remove(0).spec.expect("a spec");
        assert!(
            !ServiceSpec::try_from(sent)
                .expect("a valid spec")
                .is_stopped(),
            "{line}"
        );
    }
}

#[test]
fn print_config_shows_the_selected_services_and_fails_on_a_mistake() {
    let ran = in_project(FILE, "up --print-config");
    assert!(ran.code != 0 && ran.stdout.is_empty());
    assert!(
        ran.stderr.contains("PASSWORD is required"),
        "{}",
        ran.stderr
    );

    let file = "
services:
  app: {image: 'app:1', env_file: missing.env}
  db: {image: 'db:${TAG:-2}', environment: {UMASK: 0440}}
";
    let ran = in_project(file, "up --print-config db");
    assert_eq!(
        ran.stdout,
        "services:\n  db:\n    environment:\n      UMASK: \"0440\"\n    image: db:2\n"
    );
    assert!(ran.stderr.contains("stays as written"), "{}", ran.stderr);
    assert!(ran.code == 0 && ran.world.updated.is_empty());
}
