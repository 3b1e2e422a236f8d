//! Settings and conflicts that concern a stack as a whole.

use expect_test::expect;

use super::FakeInputs;

fn with_settings(settings: &str) -> FakeInputs {
    FakeInputs::of(&format!(
        "x-muster: {settings}\nservices: {{web: {{image: 'app:1'}}}}\n"
    ))
}

#[test]
fn a_failed_deployment_rolls_back_unless_the_file_says_pause() {
    for (settings, pauses) in [
        ("", false),
        ("{on_failure: rollback}", false),
        ("{on_failure: pause}", true),
    ] {
        let (stack, findings) = with_settings(settings).stack();
        assert_eq!(findings.list(), [], "{settings}");
        assert_eq!(stack.pauses_on_failure, pauses, "{settings}");
    }
}

#[test]
fn wrong_settings_get_a_suggestion() {
    let messages = [
        "{on_failure: puase}",
        "{on_failure: continue}",
        "{on-failure: pause}",
        "pause",
    ]
    .map(|settings| with_settings(settings).says());
    expect![[r#"
        compose.yml:1:24: error: x-muster.on_failure: "puase" is not an action; did you mean pause?
        compose.yml:1:24: error: x-muster.on_failure: "continue" is not an action; write rollback to undo a failed deployment, or pause to leave it as it is
        compose.yml:1:12: error: x-muster.on-failure: there is no such key; did you mean on_failure?
        compose.yml:1:11: error: x-muster: it is a single value, but has to be a mapping; write key: value below it"#]]
    .assert_eq(&messages.join("\n"));
}

#[test]
fn a_name_in_a_network_belongs_to_one_service() {
    // `f` is in another network, and `g` only repeats the key of `a`, which reserves nothing.
    let text = "
services:
  a: {image: 'app:1', networks: {default: {aliases: [database, shop_a]}}}
  b: {image: 'app:1', networks: {default: {aliases: [Database]}}}
  c: {image: 'app:1', networks: {default: {aliases: [shop_a]}}}
  d: {image: 'app:1'}
  e: {image: 'app:1', links: ['d:database']}
  f: {image: 'app:1', networks: {other: {aliases: [database]}}}
  g: {image: 'app:1', networks: {default: {aliases: [a]}}}
networks: {other: }
";
    expect![[r#"
        compose.yml:4:3: error: services.b.networks: the name "Database" belongs to a in network shop_default already; change the alias or link of one of the two services
        compose.yml:5:3: error: services.c.networks: the name "shop_a" belongs to a in network shop_default already; change the alias or link of one of the two services
        compose.yml:6:3: error: services.d.networks: the name "database" belongs to a in network shop_default already; change the alias or link of one of the two services"#]]
    .assert_eq(&FakeInputs::of(text).says());
}

#[test]
fn a_cycle_is_found_behind_1000_services() {
    let mut text = "services:\n".to_owned();
    for n in 0..1_000 {
        let on = if n == 999 { 998 } else { n + 1 };
        text.push_str(&format!(
            "  s{n}: {{image: 'app:1', depends_on: [s{on}]}}\n"
        ));
    }
    let message = FakeInputs::of(&text).says();
    assert!(message.contains(": s998 -> s999 -> s998;"), "{message}");
}
