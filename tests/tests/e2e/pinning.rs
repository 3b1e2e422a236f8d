//! A tag is resolved once, with a real registry. All tasks then run that digest, even if the tag
//! moves.

use std::{collections::BTreeMap, time::Duration};

use muster_cli::{connect, response, view};
use muster_lab::{require, wait};
use muster_proto::v1;
use muster_tests::{
    binary,
    daemon::Daemon,
    engine,
    registry::{self, PushedImage, Registry},
};
use muster_types::{restart::RestartPolicy, time::Timestamp};

const DIGEST: &str = "{{.Spec.TaskTemplate.ContainerSpec.ImageDigest}}";
/// Number of backoff delays that are compared. More would take longer.
const DELAYS: usize = 3;

fn digest(daemon: &Daemon) -> String {
    daemon.ok(&["service", "inspect", "--format", DIGEST, "web"])
}

/// Waits until exactly `count` containers run, all of this image.
fn runs_only(daemon: &Daemon, image: &PushedImage, count: usize) {
    daemon.wait_running("web", count);
    wait::until("only containers of that image", || {
        let running = engine::containers(&daemon.cluster_id())
            .into_iter()
            .filter(|found| found.state == "running");
        let ids: Vec<String> = running.map(|found| found.image_id).collect();
        if ids.len() == count && ids.iter().all(|id| *id == image.id) {
            Ok(())
        } else {
            Err(ids)
        }
    });
}

#[muster_lab::test(full(embedded, docker))]
fn every_replica_runs_the_resolved_digest_even_if_the_tag_moves() {
    require!(registry::present());
    let mut registry = Registry::start();
    let stable = registry.name("app:stable");
    let first = registry.push("1.0.0", "app", "stable");
    let daemon = Daemon::cluster(binary(), engine::real());

    daemon.ok(&[
        "service",
        "create",
        "--quiet",
        "--name",
        "web",
        "--update-monitor",
        "100ms",
        &stable,
    ]);
    assert_eq!(digest(&daemon), first.digest);
    runs_only(&daemon, &first, 1);

    let second = registry.push("2.0.0", "app", "stable");
    assert_ne!(first, second);
    daemon.ok(&["service", "scale", "web=3"]);
    runs_only(&daemon, &first, 3);
    daemon.ok(&["service", "update", "--quiet", "--env-add", "A=1", "web"]);
    assert_eq!(
        digest(&daemon),
        first.digest,
        "an update without --image keeps the pin"
    );
    runs_only(&daemon, &first, 3);

    daemon.ok(&["service", "update", "--quiet", "--image", &stable, "web"]);
    assert_eq!(
        digest(&daemon),
        second.digest,
        "an update with --image resolves the tag again"
    );
    runs_only(&daemon, &second, 3);
    daemon.ok(&["service", "rollback", "--quiet", "web"]);
    assert_eq!(
        digest(&daemon),
        first.digest,
        "a rollback returns to the previous digest, whatever the tag names"
    );
    runs_only(&daemon, &first, 3);
}

#[muster_lab::test(full(embedded), release(docker))]
fn pinned_services_can_be_changed_without_their_registry() {
    require!(registry::present());
    let mut registry = Registry::start();
    let stable = registry.name("app:stable");
    let pushed = registry.push("1.0.0", "app", "stable");
    let daemon = Daemon::cluster(binary(), engine::real());
    daemon.ok(&["service", "create", "--quiet", "--name", "web", &stable]);

    registry.stop();
    daemon.ok(&["service", "scale", "web=2"]);
    let printed = daemon.run(&["service", "update", "--quiet", "--image", &stable, "web"]);
    assert!(
        printed.status.success() && printed.stderr.contains("stays pinned to"),
        "{printed:#?}"
    );
    assert_eq!(digest(&daemon), pushed.digest);
    runs_only(&daemon, &pushed, 2);
}

#[muster_lab::test(full(embedded), release(docker))]
fn an_update_to_an_image_that_its_registry_does_not_have_says_so_and_rolls_back() {
    require!(registry::present());
    let mut registry = Registry::start();
    let stable = registry.name("app:stable");
    let pushed = registry.push("1.0.0", "app", "stable");
    let daemon = Daemon::cluster(binary(), engine::real());
    daemon.ok(&["service", "create", "--quiet", "--name", "web", &stable]);

    let missing = registry.name("app:9.9.9");
    let said = daemon.rejected(&["service", "update", "--image", &missing, "web"]);
    let warning =
        format!("warning: image {missing} is not on this host, and its registry does not have it");
    let cause = format!("image {missing} cannot be pulled: ");
    for words in [
        warning.as_str(),
        "check the name, push the image",
        "rolled back: ",
        &cause,
        "check its name",
    ] {
        assert!(said.contains(words), "{words}: {said}");
    }
    runs_only(&daemon, &pushed, 1);
}

#[muster_lab::test(full(embedded), release(docker))]
fn pulls_from_an_unreachable_registry_are_retried_with_backoff() {
    require!(registry::present());
    let mut registry = Registry::start();
    let pushed = registry.push("1.0.0", "app", "stable");
    let stable = registry.name("app:stable");
    let daemon = Daemon::cluster(binary(), engine::real());
    registry.stop();

    let printed = daemon.run(&["service", "create", "--detach", "--name", "web", &stable]);
    assert!(printed.status.success(), "{printed:#?}");
    for words in [
        "warning:",
        &stable,
        "its registry cannot be reached",
        "connection refused",
    ] {
        let said = printed.stderr.to_lowercase();
        assert!(said.contains(words), "{words}: {printed:#?}");
    }
    let service = printed.stdout.trim();
    let mut attempts = BTreeMap::new();
    wait::until("several attempts", || {
        attempts.extend(finished_attempts(&daemon, service));
        if attempts.len() > DELAYS {
            Ok(())
        } else {
            Err(daemon.ok(&["service", "ps", "--no-trunc", "web"]))
        }
    });
    let begun = attempts.keys().skip(1);
    let delays: Vec<Duration> = begun
        .zip(attempts.values())
        .map(|(next, finished)| next.since(*finished))
        .collect();
    assert!(delays.is_sorted(), "{delays:?}");
    for (failures, delay) in (1..).zip(&delays) {
        assert!(
            *delay >= RestartPolicy::backoff(failures),
            "after failure {failures}: {delays:?}"
        );
    }
    let shown = daemon.ok(&["service", "ps", "--no-trunc", "web"]);
    assert!(
        shown.contains(&stable) && shown.contains("could not be pulled"),
        "{shown}"
    );
    assert!(
        shown.to_lowercase().contains("connection refused"),
        "the engine's error is missing: {shown}"
    );

    registry.restart();
    runs_only(&daemon, &pushed, 1);
}

/// Returns the start and end of all finished attempts in the service's history.
fn finished_attempts(daemon: &Daemon, service: &str) -> BTreeMap<Timestamp, Timestamp> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let request = v1::ListTasksRequest {
        service_id: service.to_owned(),
        node_id: String::new(),
    };
    let tasks = runtime.block_on(async {
        let host = format!("unix://{}", daemon.socket().display())
            .parse()
            .expect("the daemon's address");
        let connection = connect::Daemon::connect(&host)
            .await
            .expect("the daemon responds");
        connection
            .control()
            .list_tasks(request)
            .await
            .expect("tasks are listed")
            .into_inner()
            .tasks
    });
    let tasks: Vec<view::TaskView> = response::all(tasks).expect("tasks that can be read");
    let finished = tasks.iter().filter(|task| task.status.state.is_final());
    finished
        .map(|task| (task.created_at, task.status.at))
        .collect()
}

#[muster_lab::test(full(embedded), release(docker))]
fn an_unavailable_image_is_given_up_after_the_last_attempt_and_not_during_backoff() {
    let daemon = Daemon::cluster(binary(), engine::real());
    let mut create = vec![
        "service",
        "create",
        "--name",
        "web",
        "--restart-max-attempts",
        "1",
        "--restart-delay",
        "5s",
    ];
    create.push("127.0.0.1:9/muster-test/nowhere:1");
    let said = daemon.rejected(&create);
    assert!(said.contains("allows no further attempt"), "{said}");
    let states = daemon.ok(&["service", "ps", "--format", "{{.CurrentState}}", "web"]);
    assert_eq!(states.matches("Rejected").count(), 2, "{said}\n{states}");
}
