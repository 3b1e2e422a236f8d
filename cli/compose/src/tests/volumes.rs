//! Scopes of volumes, and findings about data.

use expect_test::expect;

use super::{FakeInputs, shown};
use crate::volumes;

#[test]
fn data_that_no_pinned_volume_keeps_is_a_finding() {
    let (stack, mut findings) = FakeInputs::of(
        "
services:
  safe: {image: 'postgres:17', volumes: ['db:/var/lib/postgresql/data', 'cache:/cache']}
  client: {image: 'postgres:17', command: [pg_dump]}
  none: {image: 'mysql:8'}
  bound: {image: 'mongo:8', volumes: ['/srv/mongo:/data/db']}
  unnamed: {image: 'app:1', volumes: [/uploads], deploy: {mode: replicated-job}}
  several: {image: 'mariadb:11', volumes: ['each:/var/lib/mysql'], deploy: {replicas: 2}}
  both: {image: 'app:1', volumes: ['files:/files'], deploy: {update_config: {order: start-first}}}
volumes:
  db:
  each:
  files:
  cache: {x-muster: {scope: node}}
  wrong: {x-muster: {scope: host}}
  misspelt: {x-muster: {scop: node}}
",
    )
    .stack();
    volumes::warn(&stack, &mut findings);
    expect![[r#"
        compose.yml:7:3: warning: services.unnamed.volumes: the data in /uploads is lost with each task, because its volume has no name; name one if the data matters
        compose.yml:8:3: warning: services.several.deploy.replicas: several of its tasks would write to shop_each; keep one replica, mount it read-only, or give each its own data with {{.Task.Slot}} in the mount's source, or with the scope node and --replicas-max-per-node 1 (deploy.placement.max_replicas_per_node in the Compose file); if the program can share its data, give the service the label muster.shares_data=true, in a Compose file under deploy.labels
        compose.yml:9:3: warning: services.both.deploy.update_config.order: with start-first, its old and its new task would both write to shop_files; remove that order, or mount it read-only; if the program can share its data, give the service the label muster.shares_data=true, in a Compose file under deploy.labels
        compose.yml:15:29: error: volumes.wrong.x-muster.scope: "host" is not a scope; write cluster for one pinned volume, node for one on each node, or shared for storage of all nodes
        compose.yml:16:25: error: volumes.misspelt.x-muster.scop: there is no such key; did you mean scope?"#]].assert_eq(&shown(&findings));
    expect![[r#"{"shop_cache": false, "shop_db": true, "shop_each": false, "shop_files": true}"#]]
        .assert_eq(&format!("{:?}", volumes::pinned(&stack)));
}

#[test]
fn a_backup_becomes_labels_of_the_service_that_pins_the_volume() {
    let (stack, findings) = FakeInputs::of(
        "
services:
  db: {image: 'postgres:17', volumes: ['db:/data', 'cache:/cache']}
  web: {image: 'app:1', volumes: ['db:/data:ro'], scale: 2}
volumes:
  db: {x-muster: {backup: {store: s, schedule: '0 3 * * *', keep: {weekly: 4, daily: 7}, command: [pg_dump, a b]}}}
  cache: {x-muster: {scope: node, backup: {store: s}}}
  unused: {x-muster: {backup: {store: s}}}
  never: {x-muster: {backup: {store: s, schedule: '0 3 31 2 *'}}}
  nowhere: {x-muster: {backup: {store: s, schedule: '@daily', time_zone: Berlin}}}
  empty: {x-muster: {backup: {}}}
",
    )
    .stack();
    let labels = stack.services.iter().flat_map(|(key, service)| {
        let own = service
            .spec
            .labels
            .iter()
            .filter(|(name, _)| name.starts_with("muster."));
        own.map(move |(name, value)| format!("{key}: {name}={value}\n"))
    });
    expect![[r#"
        db: muster.backup.shop_db.command=["pg_dump","a b"]
        db: muster.backup.shop_db.keep=daily=7,weekly=4
        db: muster.backup.shop_db.schedule=0 3 * * *
        db: muster.backup.shop_db.store=s
    "#]]
    .assert_eq(&labels.collect::<String>());
    expect![[r#"
        compose.yml:7:35: error: volumes.cache.x-muster.backup: only a pinned volume is backed up; give it the scope cluster and no driver, or remove its backup
        compose.yml:8:23: warning: volumes.unused.x-muster.backup: this has no effect: no service mounts the volume
        compose.yml:9:22: error: volumes.never.x-muster.backup: invalid schedule "0 3 31 2 *": that day never comes; write minute, hour, day, month and weekday, like "0 3 * * *", or @daily
        compose.yml:10:24: error: volumes.nowhere.x-muster.backup: invalid time zone "Berlin": there is no such zone; write a name like Europe/Berlin or UTC
        compose.yml:11:22: error: volumes.empty.x-muster.backup: it names no store; add one that `muster backup-store ls` lists"#]].assert_eq(&shown(&findings));
}

#[test]
fn a_command_needs_its_service_if_several_write_to_the_volume() {
    let findings = |mode: &str, keys: &str| {
        let file = format!(
            "services: {{app: {{image: a, volumes: ['db:/v:{mode}']}}, db: {{image: b, volumes: ['db:/v']}}}}
volumes: {{db: {{x-muster: {{backup: {{store: s, {keys}}}}}}}}}"
        );
        shown(&FakeInputs::of(&file).stack().1)
    };
    let said = findings("rw", "command: dump");
    assert!(
        said.contains("several services write to the volume (app, db)"),
        "{said}"
    );
    for (mode, keys) in [
        ("rw", "command: dump, service: db"),
        ("ro", "command: dump"),
        ("rw", "method: stop"),
    ] {
        assert_eq!(findings(mode, keys), "");
    }
}

#[test]
fn a_volume_has_one_setting_and_its_group_the_same() {
    let findings = |mounts: &[(&str, &str)]| {
        let mounts = mounts.iter().enumerate().map(|(at, (source, keys))| {
            format!(
                "{{type: bind, source: /{source}, target: /{at}, x-muster: {{backup: {{store: s, \
                 {keys}}}}}}}"
            )
        });
        let mounts = mounts.into_iter().collect::<Vec<_>>().join(", ");
        let file = format!("services: {{db: {{image: a, volumes: [{mounts}]}}}}");
        let (stack, mut findings) = FakeInputs::of(&file).stack();
        volumes::warn(&stack, &mut findings);
        shown(&findings)
    };
    let all = "method: stop";
    let last = "method: stop, keep: {last: 1}";
    assert_eq!(findings(&[("a", all), ("a", all), ("b", all)]), "");
    let names: Vec<_> = (0..17).map(|at| format!("v{at}")).collect();
    let many: Vec<_> = names.iter().map(|name| (name.as_str(), all)).collect();
    for (mounts, expected) in [
        (
            &[("a", all), ("a", last)][..],
            "has other settings for the same volume",
        ),
        (
            &[("a", all), ("b", last)],
            "volume /b does not get the same backups as /a",
        ),
        (&many, "only 16 of its volumes"),
    ] {
        let said = findings(mounts);
        assert!(said.contains(expected), "{said}");
    }
}

#[test]
fn the_keys_of_a_verification_become_labels() {
    let file = "services: {db: {image: a, volumes: ['db:/v']}}
volumes: {db: {x-muster: {backup: {store: s, verify: {schedule: '@weekly', command: [check, all]}}}}}";
    let (stack, findings) = FakeInputs::of(file).stack();
    assert_eq!(shown(&findings), "");
    let labels = &stack.services["db"].spec.labels;
    assert_eq!(labels["muster.backup.shop_db.verify_schedule"], "@weekly");
    assert_eq!(
        labels["muster.backup.shop_db.verify_command"],
        r#"["check","all"]"#
    );
}

#[test]
fn a_restore_command_becomes_a_label() {
    let file = "services: {db: {image: a, volumes: ['db:/v']}}
volumes: {db: {x-muster: {backup: {store: s, command: dump, restore_command: [load, all]}}}}";
    let (stack, findings) = FakeInputs::of(file).stack();
    assert_eq!(shown(&findings), "");
    assert_eq!(
        stack.services["db"].spec.labels["muster.backup.shop_db.restore_command"],
        r#"["load","all"]"#
    );
}

#[test]
fn settings_at_the_wrong_level_are_a_warning() {
    let file = "services: {db: {image: 'app:1', volumes: [{type: bind, source: /a, target: /a, \
                bind: {x-muster: {scope: node}}}]}}";
    let shown = shown(&FakeInputs::of(file).stack().1);
    assert!(
        shown.contains("bind.x-muster: this has no effect"),
        "{shown}"
    );
}
