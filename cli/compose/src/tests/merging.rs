//! Several files, `extends`, `include`, and the printed model.

use expect_test::expect;
use muster_types::mount::MountSource;

use proptest::prelude::*;

use super::{FakeInputs, shown};
use crate::stack::ContentSource;

#[test]
fn later_files_win() {
    let fake = FakeInputs::of(
        "
name: shop
services:
  web:
    image: app:1
    command: [a, b]
    environment: {A: 1, B: 1}
    ports: ['80:80', '443:443']
    volumes: [data:/data, logs:/logs]
    dns: [10.0.0.1]
    logging: {driver: json-file, options: {max-size: 1m}}
    healthcheck: {test: check, interval: 5s}
    labels: {gone: 1, stays: 1}
  old: {image: app:1}
volumes: {data: , logs: }
",
    )
    .file(
        "prod.yml",
        "
services:
  web:
    image: app:2
    command: c
    environment: [B=2, C=$$HOME]
    ports: ['443:443', '8443:443']
    volumes: [new:/data/]
    dns: 10.0.0.1
    logging: {driver: syslog}
    healthcheck: {test: [CMD, other]}
    labels: {gone: !reset null}
  old: !reset
volumes: {new: {external: true}}
",
    );
    let (project, findings) = fake.load(&["compose.yml", "prod.yml"]);
    assert_eq!(shown(&findings), "");
    expect![[r#"
        name: shop
        services:
          web:
            command:
              - c
            dns:
              - 10.0.0.1
            environment:
              A: "1"
              B: "2"
              C: "$$HOME"
            healthcheck:
              interval: 5s
              test:
                - CMD
                - other
            image: app:2
            labels:
              stays: "1"
            logging:
              driver: syslog
            ports:
              - mode: ingress
                protocol: tcp
                published: 80
                target: 80
              - mode: ingress
                protocol: tcp
                published: 443
                target: 443
              - mode: ingress
                protocol: tcp
                published: 8443
                target: 443
            volumes:
              - source: new
                target: /data/
                type: volume
              - source: logs
                target: /logs
                type: volume
        volumes:
          data:
          logs:
          new:
            external: true
    "#]]
    .assert_eq(&project.yaml());
    let again = FakeInputs::of(&project.yaml());
    assert_eq!(again.load(&["compose.yml"]).0.yaml(), project.yaml());
    let json = FakeInputs::of(&project.json().replace('$', "$$"));
    assert_eq!(json.load(&["compose.yml"]).0.json(), project.json());
}

#[test]
fn services_extend_others() {
    let fake = FakeInputs::of(
        "
services:
  base: {image: 'app:1', environment: {A: base, B: base}, ports: ['80:80']}
  web: {extends: base, environment: {B: web}, ports: !override ['81:80']}
  far: {extends: {file: other/common.yml, service: far}, command: run}
  own: {extends: {file: compose.yml, service: base}, ports: !reset []}
  typo: {extends: bse}
",
    )
    .file(
        "other/common.yml",
        "services:\n  near: {image: 'far:1', volumes: ['./conf:/conf'], env_file: far.env}\n  \
         far: {extends: near}\n",
    )
    .file("other/far.env", "FAR=1\n");
    let (project, findings) = fake.load(&["compose.yml"]);
    expect![[r#"
        services:
          base:
            environment:
              A: base
              B: base
            image: app:1
            ports:
              - mode: ingress
                protocol: tcp
                published: 80
                target: 80
          far:
            command:
              - run
            environment:
              FAR: "1"
            image: far:1
            volumes:
              - source: /home/me/shop/other/conf
                target: /conf
                type: bind
          own:
            environment:
              A: base
              B: base
            image: app:1
          typo: {}
          web:
            environment:
              A: base
              B: web
            image: app:1
            ports:
              - mode: ingress
                protocol: tcp
                published: 81
                target: 80
        compose.yml:7:19: error: services.typo.extends: there is no service bse to extend; did you mean base?"#]]
    .assert_eq(&format!("{}{}", project.yaml(), shown(&findings)));
}

#[test]
fn files_include_others() {
    let fake = FakeInputs::of(
        "include:\n  - db/compose.yml\n  - {path: [b.yml, c.yml], env_file: b.env}\nservices:\n  \
         web: {image: 'app:1', depends_on: [db, b]}\n",
    )
    .file(
        "db/compose.yml",
        "services:\n  db: {image: 'postgres:$VERSION', volumes: ['./init:/init']}\n",
    )
    .file("db/.env", "VERSION=17\n")
    .file("b.yml", "services: {b: {image: 'b:$B'}}\n")
    .file("c.yml", "services: {b: {command: run}}\n")
    .file("b.env", "B=3\n");
    let (project, findings) = fake.load(&["compose.yml"]);
    expect![[r#"
        services:
          b:
            command:
              - run
            image: b:3
          db:
            image: postgres:17
            volumes:
              - source: /home/me/shop/db/init
                target: /init
                type: bind
          web:
            depends_on:
              b:
                condition: service_started
              db:
                condition: service_started
            image: app:1
    "#]]
    .assert_eq(&format!("{}{}", project.yaml(), shown(&findings)));
}

#[test]
fn an_included_project_has_its_own_variables() {
    let part = "services: {a: {image: 'a:1', environment: [KEY]}}\nsecrets: {a: {environment: \
                PASSWORD}}\n";
    let fake = FakeInputs::of("include: [a/compose.yml, b/compose.yml]\n")
        .file("a/compose.yml", part)
        .file("a/.env", "KEY=a\nPASSWORD=of a\n")
        .file("b/compose.yml", &part.replace("a:", "b:"))
        .file("b/.env", "KEY=b\nPASSWORD=of b\n");
    let (stack, findings) = fake.stack();
    assert_eq!(shown(&findings), "");
    for (key, file) in ["a", "b"].into_iter().zip(&stack.files) {
        assert_eq!(
            stack.services[key].spec.task.container.env,
            [format!("KEY={key}")]
        );
        let content = ContentSource::Bytes(format!("of {key}").into_bytes());
        assert!(file.content == content, "{key}");
    }
}

#[test]
fn env_files_of_an_included_project_have_its_variables() {
    let db = "services: {db: {image: 'db:1', env_file: [values.env]}}";
    let fake = FakeInputs::of(
        "include: [db/compose.yml]\nservices: {web: {image: 'app:1', env_file: values.env}}",
    )
    .file(".env", "WHO=outer")
    .file("values.env", "NAME=${WHO}")
    .file("db/compose.yml", db)
    .file("db/.env", "WHO=inner\nOWN=1")
    .file("db/values.env", "NAME=${WHO}${OWN}");
    let (stack, findings) = fake.stack();
    assert_eq!(shown(&findings), "");
    let env = |name: &str| stack.services[name].spec.task.container.env.clone();
    // The including project wins, as for other variables.
    assert_eq!(
        (env("web"), env("db")),
        (
            vec!["NAME=outer".to_owned()],
            vec!["NAME=outer1".to_owned()]
        )
    );
}

#[test]
fn printed_values_of_variables_have_quotes_where_they_need_them() {
    let text = "
services: {a: {image: 'a:1', hostname: $HOST, user: $USER, init: $INIT, deploy: {replicas: $REPLICAS}}}
configs: {a: {content: $CONF}, b: {content: $NULL}, c: {content: 'a'}}
";
    let fake = FakeInputs::of(text)
        .variable("HOST", "a #b")
        .variable("USER", "0123")
        .variable("INIT", "true")
        .variable("REPLICAS", "3")
        .variable("CONF", "a: 1\nb: 2\n")
        .variable("NULL", "null");
    let (project, _) = fake.load(&["compose.yml"]);
    expect![[r#"
        configs:
          a:
            content: |
              a: 1
              b: 2
          b:
            content: "null"
          c:
            content: a
        services:
          a:
            deploy:
              replicas: 3
            hostname: "a #b"
            image: a:1
            init: true
            user: "0123"
    "#]]
    .assert_eq(&project.yaml());
    let again = FakeInputs::of(&project.yaml()).load(&["compose.yml"]).0;
    assert_eq!(again.yaml(), project.yaml());
}

proptest! {
    /// Every text of a variable is the same after the printed file is read.
    #[test]
    fn printed_strings_round_trip(value in "\\PC{0,12}|[ \n\t:#$'\"\\\\|{}*&!a1é-]{0,16}") {
        let fake = FakeInputs::of("services: {a: {image: 'a:1', environment: [\"V=$V\"], labels: \
                                   {a: $V}, command: [$V]}}").variable("V", &value);
        let (stack, _) = fake.stack();
        let printed = fake.load(&["compose.yml"]).0.yaml();
        let (again, findings) = FakeInputs::of(&printed).stack();
        prop_assert_eq!(&again.services["a"].spec, &stack.services["a"].spec, "{}\n{}", printed, shown(&findings));
    }

    /// Changes of a file at random places cause findings, and never a panic.
    #[test]
    fn damaged_files_are_survived(
        cuts in prop::collection::vec((0..2_000_usize, 0..12_usize, "[ \n:{}\\[\\]'\"$*&!<-]{0,3}"), 1..6),
    ) {
        let mut text: Vec<char> = super::services::FULL.chars().collect();
        for (at, length, with) in cuts {
            let at = at.min(text.len());
            let end = (at + length).min(text.len());
            text.splice(at..end, with.chars());
        }
        let text: String = text.into_iter().collect();
        FakeInputs::of(&text).says();
    }
}

#[test]
fn later_entries_replace_those_that_name_the_same_thing() {
    let first = "
services:
  web:
    image: app:1
    tmpfs: ['/run:size=1m', /tmp]
    extra_hosts: ['db:192.0.2.5', 'db:192.0.2.7', 'cache:192.0.2.9']
    group_add: [audio]
    cap_add: [net_admin]
    dns_opt: ['ndots:1']
    security_opt: [no-new-privileges]
    secrets: [a]
    deploy: {placement: {constraints: [node.role==worker], preferences: [{spread: node.labels.zone}]}}
secrets: {a: {external: true}, b: {external: true}}
";
    let later = "
services:
  web:
    tmpfs: ['/run/:size=2m,exec,uid=7']
    extra_hosts: {db: [192.0.2.6, 192.0.2.8]}
    group_add: [audio]
    cap_add: [CAP_NET_ADMIN]
    dns_opt: ['ndots:2']
    security_opt: ['no-new-privileges:false']
    secrets: [{source: b, target: /run/secrets/a}]
    deploy: {placement: {constraints: [node.role == worker], preferences: [{spread: node.labels.zone}]}}
";
    let (stack, findings) = FakeInputs::of(first)
        .file("b.yml", later)
        .stack_of(&["compose.yml", "b.yml"]);
    assert_eq!(shown(&findings), "");
    let task = &stack.services["web"].spec.task;
    let container = &task.container;
    let placement = &task.placement;
    let run = MountSource::Tmpfs {
        size_bytes: 2 << 20,
        mode: None,
        options: vec!["exec".to_owned(), "uid=7".to_owned()],
    };
    assert_eq!(
        (container.mounts.len(), &container.mounts[0].source),
        (2, &run)
    );
    assert_eq!(
        container.hosts,
        ["cache:192.0.2.9", "db:192.0.2.6", "db:192.0.2.8"]
    );
    assert_eq!(
        (&container.dns.options[..], container.no_new_privileges),
        (&["ndots:2".to_owned()][..], Some(false))
    );
    assert_eq!(container.files[0].name, "b");
    let lengths = [
        container.options.groups.len(),
        container.cap_add.len(),
        container.files.len(),
        placement.constraints.len(),
        placement.preferences.len(),
    ];
    assert_eq!(lengths, [1; 5]);
}

#[test]
fn env_files_accept_any_line_terminator() {
    for end in ["\n", "\r\n", "\r"] {
        let variables = format!("# versions{end}TAG=2{end}NAME=app{end}");
        let fake = FakeInputs::of("services: {web: {image: '${NAME}:${TAG}', env_file: .env}}")
            .file(".env", &variables);
        let (stack, findings) = fake.stack();
        let container = &stack.services["web"].spec.task.container;
        assert_eq!(
            (
                container.image.as_str(),
                container.env.len(),
                shown(&findings)
            ),
            ("app:2", 2, String::new()),
            "{end:?}"
        );
    }
}

#[test]
fn every_spelling_of_an_empty_entrypoint_clears_it() {
    for spelling in ["[]", "''", "['']"] {
        let (stack, findings) = FakeInputs::of(&format!(
            "services: {{web: {{image: 'app:1', entrypoint: {spelling}}}}}"
        ))
        .stack();
        assert!(
            stack.services["web"]
                .spec
                .task
                .container
                .clears_entrypoint(),
            "{spelling}"
        );
        assert_eq!(shown(&findings), "");
    }
}

#[test]
fn wrong_values_are_mistakes_and_unsupported_keys_are_not() {
    let mistakes = |service: &str| {
        FakeInputs::of(&format!("services: {{web: {service}}}"))
            .stack()
            .1
            .only_mistakes()
            .has_errors()
    };
    assert!(mistakes("{image: 'app:1', deploy: {mode: GLOBAL}}"));
    assert!(!mistakes("{build: ., gpus: all}"));
}
