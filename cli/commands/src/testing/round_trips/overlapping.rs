//! Commands about many objects, which take no more round trips than for one.

use muster_proto::v1::{self, TaskState};
use muster_types::file::FileKind;

use super::{DaemonState, files::file, networks::network, run, service, task, world};

const COUNT: usize = 20;

/// The names are in descending order, so output that is sorted differs from output in the order of the arguments.
fn names() -> Vec<String> {
    (0..COUNT)
        .rev()
        .map(|number| format!("shop_{number:02}x"))
        .collect()
}

/// Returns a cluster with a service of the stack shop, a network and a secret for each name.
fn large_world(overlapping_methods: &[&'static str]) -> DaemonState {
    let mut world = world();
    for name in names() {
        let flags = format!(
            "--name {name} -l com.docker.stack.namespace=shop -l traefik.enable=true app:1"
        );
        world.services.push(service(&flags));
        world.networks.push(network(&name, "10.64.0.0/20"));
        world.files.push(file(FileKind::Secret, &name));
    }
    world.overlapping = overlapping_methods
        .iter()
        .map(|&method| (method, COUNT))
        .collect();
    world
}

fn assert_prints_names_in_order(command: &str, overlapping_methods: &[&'static str]) {
    let line = format!("{command} {}", names().join(" "));
    let ran = run(large_world(overlapping_methods), &line);
    assert_eq!(ran.code, 0, "{command}: {}", ran.stderr);
    assert_eq!(ran.stdout, names().join("\n") + "\n", "{command}");
}

#[test]
fn objects_are_removed_together() {
    assert_prints_names_in_order("service rm", &["GetService", "RemoveService"]);
    assert_prints_names_in_order("network rm", &["RemoveNetwork"]);
    assert_prints_names_in_order("secret rm", &["RemoveFile"]);
}

#[test]
fn objects_are_read_together() {
    assert_prints_names_in_order("service inspect --format '{{.Spec.Name}}'", &["GetService"]);
    let line = format!("service ps {}", names().join(" "));
    let ran = run(large_world(&["GetService", "ListTasks"]), &line);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
}

#[test]
fn the_services_of_a_wave_stop_together() {
    let world = large_world(&["GetService", "UpdateService", "ListTasks"]);
    let ran = run(world, "-p shop stop");
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(ran.world.updated.len(), COUNT);
}

#[test]
fn the_services_of_a_wave_restart_and_are_watched_together() {
    let mut world = large_world(&["GetService", "UpdateService", "WatchService", "ListRoutes"]);
    // The fake daemon sends every watch the same snapshot, and gives every update this version.
    let mut restarted = service("--name restarted -l traefik.enable=true app:1");
    restarted.version = 20;
    world.watched = vec![v1::WatchServiceResponse {
        tasks: vec![task(&restarted, 1, "t1", TaskState::Running)],
        service: Some(restarted),
        ..v1::WatchServiceResponse::default()
    }];
    let ran = run(world, "-p shop restart");
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert_eq!(ran.stdout.matches("restarted service").count(), COUNT);
}
