//! Differences between specs that were read from Compose files.

use expect_test::expect;
use muster_compose::Findings;
use muster_types::{
    file::{FileKind, FileLayout, FileMount},
    home::{FIRST_NODE_LABEL, first_node_label},
    project::EXTERNAL_VOLUMES_LABEL,
    service::ServiceSpec,
};

use super::{differences, services};
use crate::{commands::stack::files::FileFlags, testing::FakeEnvironment};

/// Returns the spec of a service with an image and these further keys.
fn spec(keys: &str) -> ServiceSpec {
    let file = format!(
        "services: {{web: {{image: 'app:1', {keys}}}}}\nnetworks: {{back: }}\nvolumes: {{data: , nfs: {{driver_opts: \
         {{type: nfs, o: 'addr=nas,password=geheim', device: ':/a'}}}}}}\nsecrets: {{key: {{external: true}}}}\n\
         configs: {{site: {{external: true}}}}"
    );
    let environment = FakeEnvironment::default().file("/home/me/shop/compose.yml", &file);
    let flags = FileFlags {
        compose_file: vec!["compose.yml".into()],
        ..FileFlags::default()
    };
    let mut findings = Findings::default();
    let project = flags.load(Some("shop"), &environment, &mut findings);
    let stack = project.stack("shop", &mut findings);
    assert!(!findings.has_errors(), "{keys}: {:?}", findings.list());
    stack.services["web"].spec.clone()
}

/// Each has one key of a service, and a value that differs from its default.
const SETTINGS: &[&str] = &[
    "command: serve",
    "entrypoint: run",
    "environment: {KEY: a}",
    "labels: {a: b}",
    "ports: ['8080:80']",
    "volumes: ['data:/data', 'nfs:/nfs', '/a:/a:ro']",
    "networks: {back: {aliases: [a]}}",
    "extra_hosts: ['a:10.0.0.1']",
    "dns: 10.0.0.1",
    "dns_search: example.com",
    "dns_opt: [rotate]",
    "hostname: a",
    "secrets: [{source: key, uid: '5'}]",
    "configs: [site]",
    "healthcheck: {test: 'true', interval: 7s, start_period: 1s}",
    "healthcheck: {disable: true}",
    "init: true",
    "read_only: true",
    "tty: true",
    "stdin_open: true",
    "user: nobody",
    "working_dir: /a",
    "group_add: [audio]",
    "stop_grace_period: 3s",
    "stop_signal: SIGINT",
    "cap_add: [NET_ADMIN]",
    "cap_drop: [CHOWN]",
    "sysctls: {net.core.somaxconn: 5}",
    "ulimits: {nofile: 5}",
    "oom_score_adj: 5",
    "logging: {driver: local, options: {max-size: 1m}}",
    "privileged: true",
    "devices: [/dev/fuse]",
    "security_opt: ['seccomp=unconfined']",
    "pid: host",
    "ipc: host",
    "x-muster: {may_stop: true}",
    "x-muster: {before_update: {command: migrate}}",
    "x-muster: {ready: {cmd: 'true'}}",
    "deploy: {replicas: 2}",
    "deploy: {endpoint_mode: dnsrr}",
    "deploy: {labels: {a: b}}",
    "deploy: {placement: {constraints: [node.role==worker], max_replicas_per_node: 1}}",
    "deploy: {resources: {limits: {cpus: '1', memory: 1g, pids: 50}, reservations: {memory: 1g}}}",
    "deploy: {restart_policy: {condition: on-failure, delay: 3s, max_attempts: 2, window: 9s}}",
    "deploy: {update_config: {parallelism: 2, delay: 3s, monitor: 9s, order: stop-first}}",
    "deploy: {rollback_config: {parallelism: 2, max_failure_ratio: 0.5}}",
];

#[test]
fn each_setting_is_named_by_words_of_its_file() {
    let plain = spec("");
    for setting in SETTINGS {
        let differences = differences(&plain, &spec(setting));
        let mut is_named = false;
        for difference in &differences {
            let key = &difference.key;
            let first_word = key.split(['.', '[']).next().unwrap_or_default();
            is_named |= setting.contains(&format!("{first_word}:"));
            let without_variable = key.trim_end_matches(".KEY");
            assert!(!without_variable.contains(char::is_uppercase), "{key}");
            assert!(!key.contains("labels.muster."), "{key}");
        }
        assert!(is_named, "{setting}: {differences:?}");
    }
}

#[test]
fn values_are_shown_as_the_file_has_them() {
    let before = spec("ports: ['8080:80'], healthcheck: {test: 'true', interval: 5s}");
    let mut after = spec(
        "ports: [{published: 8080, target: 80, mode: host}], healthcheck: {test: 'true', interval: 7s}, \
         deploy: {replicas: 2}",
    );
    after.task.has_compose_semantics = true;
    after.task.container.files.push(FileMount {
        target: "/conf".to_owned(),
        layout: FileLayout::Tree,
        ..FileMount::new(FileKind::Secret, "shop_files.conf")
    });
    expect![[r#"
        follows the rules of: muster stack deploy -> muster up
        healthcheck.interval: 5s -> 7s
        ports[80]: 8080:80 -> 8080:80 with mode host
        replicas: 1 -> 2
        volumes[/conf] files: added"#]]
    .assert_eq(&services(&before, &after).join("\n"));
}

#[test]
fn values_that_often_hold_passwords_are_not_shown() {
    let after = spec(
        "environment: {PASSWORD: geheim}, command: geheim, entrypoint: geheim, labels: {users: geheim}, \
         healthcheck: {test: geheim}, volumes: ['nfs:/nfs'], logging: {driver: local, options: {token: geheim}}, \
         deploy: {labels: {users: geheim}}",
    );
    let differences = differences(&spec(""), &after);
    assert!(!format!("{differences:?}").contains("geheim"));
    let lines = services(&spec(""), &after);
    assert!(lines.contains(&"environment.PASSWORD: added".to_owned()));
    assert!(lines.contains(&"volumes[/nfs].driver_opts.o: added".to_owned()));
}

#[test]
fn the_records_of_up_are_no_settings() {
    let mut after = spec("");
    for label in [
        FIRST_NODE_LABEL,
        &first_node_label("/srv/shop/data"),
        EXTERNAL_VOLUMES_LABEL,
    ] {
        after.labels.insert(label.to_owned(), "host1".to_owned());
    }
    assert_eq!(differences(&spec(""), &after), []);
}
