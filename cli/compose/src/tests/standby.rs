//! `x-muster.standby` of a stack and of its volumes.

use std::time::Duration;

use muster_types::standby::{StandbyChoice, StandbySettings};

use super::FakeInputs;

const TWO_MINUTES: Option<Duration> = Some(Duration::from_mins(2));

fn with_standby(value: &str) -> FakeInputs {
    FakeInputs::of(&format!(
        "x-muster: {{standby: {value}}}\nservices: {{db: {{image: 'db:1'}}, web: {{image: 'app:1'}}}}\n"
    ))
}

/// Returns the settings that both services carry, in a cluster with this `max_loss`.
fn settings(value: &str, cluster_max_loss: Option<Duration>) -> Option<StandbySettings> {
    let (stack, findings) = with_standby(value).stack();
    assert_eq!(findings.list(), [], "{value}");
    let [db, web] =
        ["db", "web"].map(|key| StandbyChoice::from_labels(&stack.services[key].spec.labels));
    assert_eq!(db, web, "{value}");
    db.unwrap().resolve(cluster_max_loss)
}

#[test]
fn each_service_carries_the_settings() {
    assert_eq!(
        settings(
            "{max_loss: 90s, every: 5s, after: 30s, max_pause: 250ms}",
            TWO_MINUTES
        ),
        Some(StandbySettings {
            max_loss: Some(Duration::from_secs(90)),
            every: Duration::from_secs(5),
            after: Duration::from_secs(30),
            max_pause: Duration::from_millis(250),
        })
    );
}

#[test]
fn only_max_loss_consents_to_a_failover() {
    for value in ["true", "yes", "{}"] {
        assert_eq!(
            settings(value, None),
            Some(StandbySettings::default()),
            "{value}"
        );
    }
    assert_eq!(settings("{every: 5s}", None).unwrap().max_loss, None);
    assert_eq!(
        settings("{every: 5s}", TWO_MINUTES).unwrap().max_loss,
        TWO_MINUTES
    );
}

#[test]
fn false_declines_the_standby_of_the_cluster() {
    assert_eq!(settings("false", TWO_MINUTES), None);
}

#[test]
fn a_wrong_setting_is_one_error_with_the_next_step() {
    for (value, advice) in [
        ("2m", "a mapping such as {max_loss: 2m}"),
        ("[2m]", "has to be a mapping"),
        ("{max-loss: 2m}", "did you mean max_loss?"),
        ("{max_loss: soon}", "x-muster.standby.max_loss"),
        ("{max_loss: 30s}", "use at least 1m30s"),
        ("{every: 10ms}", "every cannot be 10ms"),
    ] {
        let message = with_standby(value).says();
        assert!(
            message.contains("error") && message.contains(advice),
            "{message}"
        );
        assert_eq!(message.lines().count(), 1, "{message}");
    }
}

#[test]
fn the_services_that_mount_a_volume_leave_it_out() {
    let (stack, findings) = FakeInputs::of(
        "
services:
  db: {image: 'db:1', volumes: ['db:/data']}
  web:
    image: 'app:1'
    volumes:
      - cache:/cache
      - {type: bind, source: /srv/tmp/, target: /scratch, x-muster: {standby: false}}
volumes:
  db:
  cache: {x-muster: {standby: false}}
",
    )
    .stack();
    assert_eq!(findings.list(), []);
    let db = &stack.services["db"].spec;
    let web = &stack.services["web"].spec;
    assert!(web.declines_standby_of("shop_cache"));
    assert!(web.declines_standby_of("/srv/tmp"));
    assert!(!db.declines_standby_of("shop_db"));
    assert!(!db.declines_standby_of("shop_cache"));
}

#[test]
fn a_volume_cannot_turn_the_standby_on() {
    let says = |top_level: &str, value: &str| {
        let text = format!(
            "x-muster: {top_level}\nservices: {{db: {{image: 'db:1', volumes: ['db:/data']}}}}\n\
             volumes: {{db: {{x-muster: {{standby: {value}}}}}}}\n"
        );
        FakeInputs::of(&text).says()
    };
    assert!(says("{}", "true").contains("does not turn the standby on"));
    assert!(says("{}", "{max_loss: 2m}").contains("takes only true or false"));
    assert_eq!(says("{standby: true}", "true"), "");
}
