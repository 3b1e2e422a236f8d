//! Services that have a schedule.

use muster_types::restart::RestartCondition;

use super::{FakeInputs, shown};

fn file(keys: &str) -> String {
    format!("services: {{job: {{image: 'app:1', x-muster: {{schedule: '@daily'}}, {keys}}}}}")
}

#[test]
fn a_run_is_repeated_only_on_request() {
    for (keys, repeats, warns) in [
        ("command: [report]", false, false),
        ("restart: unless-stopped", false, true),
        ("restart: always", false, true),
        ("restart: on-failure", true, false),
        (
            "deploy: {restart_policy: {condition: on-failure}}",
            true,
            false,
        ),
    ] {
        let (stack, findings) = FakeInputs::of(&file(keys)).stack();
        let condition = stack.services["job"].spec.task.restart.condition;
        let is_warned = shown(&findings).contains("no effect on a schedule");
        assert_eq!(
            (condition != RestartCondition::None, is_warned),
            (repeats, warns),
            "{keys}"
        );
    }
}

#[test]
fn a_schedule_needs_a_replica() {
    let said = shown(&FakeInputs::of(&file("deploy: {replicas: 0}")).stack().1);
    assert!(
        said.contains("error") && said.contains("0 replicas"),
        "{said}"
    );
}

#[test]
fn a_worker_is_advised_to_wait_for_the_migration() {
    for (keys, is_advised) in [
        ("image: 'app:1'", true),
        ("image: 'app:1', depends_on: [web]", false),
        ("image: 'other:1'", false),
    ] {
        let web = "{image: 'app:1', x-muster: {before_update: {command: [migrate]}}}";
        let text = format!("services: {{web: {web}, worker: {{{keys}}}}}");
        let (stack, mut findings) = FakeInputs::of(&text).stack();
        crate::advice::add(&stack, &mut findings);
        let said = shown(&findings);
        assert_eq!(said.contains("depends_on: [web]"), is_advised, "{said}");
    }
}
