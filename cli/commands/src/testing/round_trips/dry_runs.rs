//! `--dry-run` of service and node commands: it prints the preview and sends no change.

use muster_proto::v1::{self, service_request::Request};

use super::{
    super::{
        FakeEnvironment,
        fake::{CommandResult, DaemonState, run, run_within},
        objects::service,
    },
    shown, world,
};

const END: &str = "wait    web.4: no node fits\ndry run: nothing was changed\nexit code 0\n";

/// A leader whose dry runs give `web` four replicas, one of which fits nowhere.
fn previewing() -> DaemonState {
    let task = v1::TaskChange {
        service: "web".to_owned(),
        name: "web.4".to_owned(),
        effect: v1::TaskEffect::Wait.into(),
        waiting: Some("no node fits".to_owned()),
        ..v1::TaskChange::default()
    };
    let after = service("--name web --replicas 4 -p 8000:8000 -l team=shop myapp:1.0.0");
    let mut world = world();
    world.services.push(service("--name db db:1"));
    world.preview = v1::PreviewResponse {
        preview: Some(v1::Preview {
            before_update: Vec::new(),
            tasks: vec![task],
            is_partial: false,
        }),
        warnings: Vec::new(),
        specs: after.spec.into_iter().collect(),
    };
    world
}

fn assert_unchanged(ran: &CommandResult) {
    let world = &ran.world;
    assert!(world.created.is_empty() && world.updated.is_empty());
    assert!(world.nodes_updated.is_empty() && world.credentials_stored.is_empty());
}

fn dry_run(line: &str) -> CommandResult {
    let ran = run(previewing(), line);
    assert_unchanged(&ran);
    ran
}

fn requests(ran: &CommandResult) -> Vec<Request> {
    let [sent] = &ran.world.services_previewed[..] else {
        panic!("one dry run: {}", shown(ran));
    };
    let requests = sent.requests.iter();
    requests.filter_map(|one| one.request.clone()).collect()
}

#[test]
fn a_dry_run_of_a_new_service_shows_its_tasks() {
    let ran = dry_run("service create --dry-run --name new myapp:1.0.0");
    assert_eq!(shown(&ran), END);
    assert!(matches!(requests(&ran)[..], [Request::Create(_)]));
}

#[test]
fn a_dry_run_of_an_update_shows_the_fields_too() {
    let expected = format!("service web\n  replicas: 3 -> 4\n{END}");
    let ran = dry_run("service update --dry-run --replicas 4 web");
    assert_eq!(shown(&ran), expected);
    assert!(matches!(requests(&ran)[..], [Request::Update(_)]));
    let ran = dry_run("service update --dry-run --rollback web");
    assert_eq!(shown(&ran), expected);
    assert!(matches!(requests(&ran)[..], [Request::Rollback(_)]));
}

#[test]
fn services_are_scaled_in_one_dry_run() {
    assert_eq!(
        requests(&dry_run("service scale --dry-run web=4 db=2")).len(),
        2
    );
    assert_eq!(
        requests(&dry_run("service scale --dry-run web=4 db=1")).len(),
        1
    );
}

#[test]
fn a_dry_run_of_a_drain_sends_the_change_as_a_preview() {
    let ran = dry_run("node update --availability drain --dry-run host1");
    assert_eq!(shown(&ran), END);
    let sent = ran.world.nodes_previewed[0].availability();
    assert_eq!(sent, v1::Availability::Drain);
}

#[test]
fn a_dry_run_is_the_same_with_detach_or_quiet() {
    for line in [
        "service create --dry-run --detach --name new myapp:1.0.0",
        "service update --dry-run --quiet --replicas 4 web",
        "service scale --dry-run --detach web=4",
    ] {
        assert!(shown(&dry_run(line)).ends_with(END), "{line}");
    }
}

#[test]
fn contradicting_flags_are_rejected() {
    for line in [
        "service update --dry-run --rollback --replicas 2 web",
        "node update --availability drain --wait --dry-run host1",
    ] {
        assert_eq!(dry_run(line).code, 2, "{line}");
    }
}

#[test]
fn a_dry_run_sends_credentials_and_stores_none() {
    let config = r#"{"auths": {"ghcr.io": {"auth": "YW5uYTpodW50ZXIy"}}}"#;
    let environment = FakeEnvironment::default()
        .variable("HOME", "/home/anna")
        .file("/home/anna/.docker/config.json", config);
    let line = "service create --dry-run --with-registry-auth ghcr.io/team/app:1";
    let ran = run_within(&environment, previewing(), line);
    assert_unchanged(&ran);
    assert_eq!(ran.code, 0, "{}", ran.stderr);
    assert!(matches!(&requests(&ran)[..], [Request::Create(sent)] if sent.login.is_some()));
}
