//! Runs `muster events` against a fake daemon.

use expect_test::expect;
use muster_proto::v1;

use crate::testing::fake::{CommandResult, DaemonState, run};

fn event(command: u64, kind: &str, action: &str, name: &str) -> v1::Event {
    v1::Event {
        position: Some(v1::EventPosition { command, number: 0 }),
        at: 1_795_305_600_000 + command,
        r#type: kind.to_owned(),
        action: action.to_owned(),
        id: format!("{command}{}", "x".repeat(24)),
        name: name.to_owned(),
        ..v1::Event::default()
    }
}

fn attributes(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}

fn events() -> Vec<v1::WatchEventsResponse> {
    let updated = v1::Event {
        attributes: attributes(&[
            ("image.old", "app:1"),
            ("image.new", "app:2"),
            ("by", "root@host1 (olga)"),
        ]),
        labels: attributes(&[("tier", "front")]),
        ..event(1, "service", "update", "web")
    };
    let task = |command, action| v1::Event {
        service_id: updated.id.clone(),
        service_name: "web".to_owned(),
        node_id: "n1".to_owned(),
        node_name: "host1".to_owned(),
        ..event(command, "task", action, "web.1")
    };
    let created = v1::Event {
        attributes: attributes(&[("image", "app:2"), ("replaces", "1234567890123")]),
        reason: v1::EventReason::NewVersion.into(),
        ..task(2, "create")
    };
    let failed = v1::Event {
        attributes: attributes(&[("exitCode", "1")]),
        details: "the task ended\nwith exit code 1".to_owned(),
        ..task(3, "fail")
    };
    let gap = v1::Event {
        id: String::new(),
        ..event(4, "cluster", "gap", "")
    };
    let late = v1::Event {
        from_snapshot: true,
        ..event(5, "network", "remove", "backend")
    };
    let responses = [updated, created, failed, gap, late].map(|event| v1::WatchEventsResponse {
        position: event.position,
        events: vec![event],
    });
    responses.into()
}

fn ran(line: &str) -> CommandResult {
    let world = DaemonState {
        events: events(),
        ..DaemonState::default()
    };
    run(world, line)
}

#[test]
fn each_event_is_a_line_with_its_reason() {
    expect![[r#"
        2026-11-22T00:00:00.001Z service update web (1xxxxxxxxxxx), by=root@host1 (olga), image=app:1->app:2
        2026-11-22T00:00:00.002Z task create web.1 (2xxxxxxxxxxx) on host1, image=app:2: replaces 123456789012, because the service has a new version
        2026-11-22T00:00:00.003Z task fail web.1 (3xxxxxxxxxxx) on host1, exitCode=1: the task ended with exit code 1
        2026-11-22T00:00:00.004Z cluster gap: this manager does not know all events before this one
        2026-11-22T00:00:00.005Z network remove backend (5xxxxxxxxxxx): this manager learned of it later, and the time is not exact
    "#]]
    .assert_eq(&ran("events --since 1h").stdout);
}

#[test]
fn filters_find_an_object_and_what_belongs_to_it() {
    let names = |filter: &str| {
        let line = format!("events --since 1h --format '{{{{.Action}}}}' {filter}");
        let actions = ran(&line).stdout;
        assert!(actions.contains("gap\n"), "{filter} hides the gap");
        actions.replace("gap\n", "").replace('\n', " ")
    };
    assert_eq!(names("--filter service=web"), "update create fail ");
    assert_eq!(
        names("--filter service=1xxx --filter type=service"),
        "update "
    );
    assert_eq!(names("--filter node=host1 --filter event=fail"), "fail ");
    assert_eq!(names("--filter task=web.1"), "create fail ");
    assert_eq!(names("--filter network=backend"), "remove ");
    assert_eq!(names("--filter label=tier=front"), "update ");
    assert_eq!(names("--filter service=we"), "");
    for by in ["root", "root@host1", "olga"] {
        assert_eq!(names(&format!("--filter by={by}")), "update ");
    }
    assert_eq!(names("--filter by=host1"), "");
    for wrong in [
        "--filter type=thing",
        "--filter event=birth",
        "--filter size=1",
        "--format table",
    ] {
        assert_eq!(ran(&format!("events {wrong}")).code, 2, "{wrong}");
    }
}

#[test]
fn json_has_the_fields_that_are_set() {
    let printed = ran("events --since 1h --format json --filter event=create").stdout;
    expect![[r#"
        {"Time":"2026-11-22T00:00:00.002Z","Type":"task","Action":"create","ID":"2xxxxxxxxxxxxxxxxxxxxxxxx","Name":"web.1","Service":"web","ServiceID":"1xxxxxxxxxxxxxxxxxxxxxxxx","Node":"host1","NodeID":"n1","Attributes":{"image":"app:2","replaces":"1234567890123"},"Reason":"the service has a new version"}
        {"Time":"2026-11-22T00:00:00.004Z","Type":"cluster","Action":"gap"}
    "#]]
    .assert_eq(&printed);
}

#[test]
fn a_broken_stream_continues_behind_the_last_event() {
    let world = DaemonState {
        events: events(),
        breaks_left: 1,
        ..DaemonState::default()
    };
    let ran = run(world, "events --since 10m --until 0s");
    assert_eq!(ran.stdout.lines().count(), 5, "{}", ran.stdout);
    assert!(ran.stderr.contains("trying again"), "{}", ran.stderr);
    let positions: Vec<_> = ran
        .world
        .event_requests
        .iter()
        .map(|request| request.after)
        .collect();
    let first = v1::EventPosition {
        command: 1,
        number: 0,
    };
    assert_eq!(positions, [None, Some(first)]);
    assert_eq!(ran.world.event_requests[0].until, Some(1_795_305_600_000));
}
