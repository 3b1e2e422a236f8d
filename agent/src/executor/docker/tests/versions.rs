//! Tests of the executor with the responses of Docker Engine versions that are not installed.

use serde_json::{Value, json};

use super::{credentials::NoCredentials, fake::FakeEngine, *};
use crate::task::fixture;

/// Digests in containerd's image store: an image on this host, and a different image that the
/// registry has under the same name.
const HERE: &str = "sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const THERE: &str = "sha256:bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

fn descriptor(digest: &str) -> Value {
    json!({
        "Descriptor": {
            "mediaType": "application/vnd.oci.image.index.v1+json", "digest": digest, "size": 1
        },
        "Platforms": []
    })
}

#[tokio::test]
async fn requests_name_the_newest_version_that_both_sides_know() {
    for (engines, sent) in [
        ("1.41", "GET /v1.41/info"),
        ("1.53", "GET /v1.53/info"),
        ("1.99", "GET /v1.53/info"),
    ] {
        let fake = FakeEngine::start(engines, |request| {
            (request == "GET /info").then(|| json!({"ServerVersion": "1"}))
        });
        assert_eq!(fake.docker.describe().await.health, EngineHealth::Ok);
        assert!(fake.was_requested(sent), "{:?}", fake.requests());
    }
}

/// Resolves `app:1`, which this host has. Returns the result, and true if the registry was queried.
async fn resolved(api_version: &'static str, pulled: bool) -> (ImagePin, bool) {
    let fake = FakeEngine::start(api_version, move |request| match request {
        "GET /images/app:1/json" => {
            let identity = match (api_version, pulled) {
                ("1.53", true) => json!({"Pull": [{"Repository": "docker.io/library/app"}]}),
                (_, _) => Value::Null,
            };
            let digest = format!("app@{HERE}");
            Some(
                json!({"Id": HERE, "RepoTags": ["app:1"], "RepoDigests": [digest], "Identity": identity}),
            )
        }
        "GET /distribution/app:1/json" => Some(descriptor(THERE)),
        // The registry knows the images that were pulled from it.
        request if request == format!("GET /distribution/app@{HERE}/json") && pulled => {
            Some(descriptor(HERE))
        }
        _ => None,
    });
    (
        fake.docker
            .resolve("app:1", None)
            .await
            .expect("it is here")
            .pin,
        fake.was_requested("/distribution/"),
    )
}

#[tokio::test]
async fn an_image_made_here_runs_as_it_is_whatever_a_registry_has_under_its_name() {
    assert_eq!(
        resolved("1.53", false).await,
        (ImagePin::LocalId(HERE.to_owned()), false)
    );
    // Engine 29.0 and 29.1 do not say where an image came from.
    assert_eq!(
        resolved("1.52", false).await,
        (ImagePin::LocalId(HERE.to_owned()), true)
    );
}

#[tokio::test]
async fn an_image_from_a_registry_is_pinned_to_what_its_tag_means_there_now() {
    for api_version in ["1.52", "1.53"] {
        assert_eq!(
            resolved(api_version, true).await,
            (ImagePin::Digest(THERE.to_owned()), true),
            "{api_version}"
        );
    }
}

#[tokio::test]
async fn an_image_is_found_after_its_tag_has_moved() {
    let fake = FakeEngine::start("1.53", |request| match request {
        request if request == format!("GET /images/{HERE}/json") => Some(json!({"Id": HERE})),
        "POST /containers/create" => Some(json!({"Id": "c1", "Warnings": []})),
        "GET /containers/c1/json" => Some(json!({})),
        _ => None,
    });
    let mut task = (*fixture::assignment(1)).clone();
    Arc::make_mut(&mut task.template).spec.container.pin = Some(ImagePin::Digest(HERE.to_owned()));
    fake.docker
        .fetch(&task, &NoCredentials, &|_| {})
        .await
        .expect("nothing to pull");
    fake.docker
        .prepare(&task, &|_| {})
        .await
        .expect("made of what is here");
    let requests = fake.requests();
    let (_, body) = requests
        .iter()
        .rfind(|(request, _)| request.ends_with("/containers/create"))
        .expect("created");
    assert_eq!(body["Image"], HERE);
    assert!(!fake.was_requested("/images/create"), "{requests:?}");
}

#[tokio::test]
async fn an_engine_that_discards_limits_is_a_problem_of_the_node() {
    for (limit, repair) in [
        ("MemoryLimit", "cgroup_enable=memory"),
        ("PidsLimit", "CONFIG_CGROUP_PIDS"),
    ] {
        let fake = FakeEngine::start("1.53", move |request| {
            (request == "GET /info").then(|| json!({limit: false}))
        });
        let problems = fake.docker.describe().await.problems;
        assert!(
            problems.len() == 1 && problems[0].contains(repair),
            "{problems:?}"
        );
    }
}

#[tokio::test]
async fn a_profile_needs_its_security_module() {
    for (option, enabled, missing) in [
        (
            "apparmor=strict",
            "name=seccomp,profile=builtin",
            Some("AppArmor"),
        ),
        ("apparmor=strict", "name=apparmor", None),
        ("apparmor=unconfined", "", None),
        ("label=level:s0", "name=apparmor", Some("SELinux")),
        ("label=level:s0", "name=selinux", None),
        ("label=disable", "", None),
    ] {
        let fake = FakeEngine::start("1.53", move |request| match request {
            "GET /info" => Some(json!({"SecurityOptions": [enabled]})),
            request if request.starts_with("GET /images/") => Some(json!({"Id": HERE})),
            "POST /containers/create" => Some(json!({"Id": "c1", "Warnings": []})),
            "GET /containers/c1/json" => Some(json!({"HostConfig": {"SecurityOpt": [option]}})),
            _ => None,
        });
        let mut task = (*fixture::assignment(1)).clone();
        let container = &mut Arc::make_mut(&mut task.template).spec.container;
        container.options.privileges.security_options = [option.to_owned()].into();
        match (fake.docker.prepare(&task, &|_| {}).await, missing) {
            (Ok(_), None) => {}
            (Err(ExecutorError::Rejected(why)), Some(module)) if why.contains(module) => {}
            (other, _) => panic!("{option} with {enabled}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn a_container_whose_restriction_the_engine_has_dropped_is_removed() {
    let fake = FakeEngine::start("1.53", |request| match request {
        request if request.starts_with("GET /images/") => Some(json!({"Id": HERE})),
        "POST /containers/create" => Some(json!({"Id": "c1", "Warnings": []})),
        "GET /containers/c1/json" => Some(json!({"HostConfig": {"ReadonlyRootfs": false}})),
        _ => None,
    });
    let mut task = (*fixture::assignment(1)).clone();
    Arc::make_mut(&mut task.template).spec.container.read_only = true;
    let error = fake.docker.prepare(&task, &|_| {}).await.unwrap_err();
    assert!(
        error.to_string().contains("read-only file system"),
        "{error}"
    );
    // The first container only shows the engine's settings for logs.
    let requests = fake.requests();
    let removals = requests
        .iter()
        .filter(|(request, _)| request.contains("DELETE /v1.53/containers/c1"));
    assert_eq!(removals.count(), 2, "{requests:?}");
}

/// Returns an engine with a container that exited with 0 in the default network `first`. The
/// engine's current default network is `networks_now`.
fn exited(networks_now: &'static str) -> FakeEngine {
    FakeEngine::start("1.53", move |request| match request {
        "POST /containers/c1/wait" => Some(json!({"StatusCode": 0})),
        "GET /containers/c1/json" => Some(json!({
            "State": {"Status": "exited", "Running": false, "ExitCode": 0},
            "NetworkSettings": {"Networks": {"bridge": {"NetworkID": "first"}}},
        })),
        "GET /networks" => Some(
            json!([{"Name": "my-bridge", "Id": "other"}, {"Name": "bridge", "Id": networks_now}]),
        ),
        _ => None,
    })
}

#[tokio::test]
async fn container_of_an_earlier_engine_run_was_stopped_by_it() {
    let container = ContainerId("c1".to_owned());
    for (now, by_engine) in [("first", false), ("second", true)] {
        let fake = exited(now);
        let exit = Exit {
            by_engine,
            ..Exit::new(0)
        };
        assert_eq!(fake.docker.wait(&container).await.expect("exited"), exit);
        assert_eq!(
            fake.docker.inspect(&container).await.expect("there"),
            ContainerState::Exited(exit)
        );
    }
}

#[tokio::test]
async fn container_removed_right_after_exit_counts_as_exited() {
    let exited_with = async |code: i64| {
        let fake = FakeEngine::start("1.53", move |request| {
            (request == "POST /containers/c1/wait").then(|| json!({"StatusCode": code}))
        });
        fake.docker.wait(&ContainerId("c1".to_owned())).await
    };
    assert_eq!(exited_with(0).await.expect("finished"), Exit::new(0));
    assert_eq!(exited_with(3).await.expect("failed"), Exit::new(3));
    assert!(
        matches!(exited_with(137).await, Err(ExecutorError::Gone)),
        "as after `docker rm --force`"
    );
}

#[tokio::test]
async fn a_container_that_is_removed_right_after_its_start_has_run() {
    let fake = FakeEngine::start("1.53", |request| {
        (request == "POST /containers/c1/start").then_some(Value::Null)
    });
    assert_eq!(
        fake.docker
            .start(&ContainerId("c1".to_owned()))
            .await
            .expect("started"),
        None
    );
    assert!(matches!(
        fake.docker.start(&ContainerId("c2".to_owned())).await,
        Err(ExecutorError::Gone)
    ));
}

/// The engine also responds to a start with 404 if the container's volume is missing.
#[tokio::test]
async fn a_start_that_lacks_something_else_does_not_lose_the_container() {
    let fake = FakeEngine::start("1.53", |request| {
        (request == "GET /containers/c1/json").then(|| json!({"State": {"Status": "created"}}))
    });
    let rejected = fake.docker.start(&ContainerId("c1".to_owned())).await;
    assert!(
        matches!(rejected, Err(ExecutorError::Failed(_))),
        "{rejected:?}"
    );
}

/// Engine 28.0.0 records an exit code and a finish time for a container whose host port was taken.
#[tokio::test]
async fn a_container_that_never_ran_is_created_whatever_its_exit_code() {
    let fake = FakeEngine::start("1.48", |request| match request {
        "GET /containers/c1/json" => Some(json!({"State": {
            "Status": "created", "Running": false, "ExitCode": 128, "Error": "port is already allocated",
            "StartedAt": "0001-01-01T00:00:00Z", "FinishedAt": "2025-02-20T14:43:11Z",
        }})),
        "GET /networks" => Some(json!([])),
        _ => None,
    });
    let state = fake
        .docker
        .inspect(&ContainerId("c1".to_owned()))
        .await
        .expect("there");
    assert_eq!(state, ContainerState::Created);
}

#[tokio::test]
async fn engine_reports_unsupported_features() {
    let fake = FakeEngine::start("1.43", |request| {
        let options = [
            "name=seccomp,profile=builtin",
            "name=rootless",
            "name=cgroupns",
        ];
        (request == "GET /info")
            .then(|| json!({"ServerVersion": "24.0.2", "SecurityOptions": options, "NCPU": 2}))
    });
    let problems = fake.docker.describe().await.problems;
    assert!(
        problems.len() == 2 && problems[0].contains("rootless") && problems[1].contains("24.0.2"),
        "{problems:?}"
    );
}
