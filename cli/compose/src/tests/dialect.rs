//! What `muster up` reads differently from `stack deploy`.

use std::path::PathBuf;

use expect_test::expect;
use muster_types::{restart::RestartCondition, rollout::UpdateOrder};

use super::{FakeInputs, shown};
use crate::{Dialect, Findings, LoadRequest, Project, Stack};

fn load(inputs: &FakeInputs, files: &[&str], name: Option<&str>) -> (Stack, String) {
    let request = LoadRequest {
        dialect: Dialect::Compose,
        files: files.iter().map(PathBuf::from).collect(),
        name: name.map(str::to_owned),
        ..LoadRequest::default()
    };
    let mut findings = Findings::default();
    let project = Project::load(&request, inputs, &mut findings);
    (
        project.stack(&project.compose_name, &mut findings),
        shown(&findings),
    )
}

fn up(text: &str) -> Stack {
    let (stack, said) = load(
        &FakeInputs::of(text)
            .variable("HOME", "/home/me")
            .variable("PWD", "/home/me/shop"),
        &[],
        None,
    );
    assert_eq!(said, "");
    stack
}

#[test]
fn the_files_and_the_name_are_found_as_compose_finds_them() {
    let file =
        |image: &str| format!("services: {{web: {{image: '{image}:${{COMPOSE_PROJECT_NAME}}'}}}}");
    let base = FakeInputs::default().file("docker-compose.yml", &file("old"));
    let named = base
        .clone()
        .file("compose.yaml", &format!("name: My.Shop\n{}", file("new")));
    let above = FakeInputs::default()
        .file("/home/me/compose.yml", &file("${I}"))
        .file("/home/me/.env", "I=above");
    let listed = base
        .clone()
        .file("a.yml", &file("a"))
        .file("b.yml", &file("b"));
    for (inputs, files, name, expected) in [
        (base.clone(), &[][..], None, "shop old:shop"),
        (
            base.clone().file("compose.override.yaml", &file("over")),
            &[],
            None,
            "shop over:shop",
        ),
        (
            base.clone().file("compose.override.yaml", &file("over")),
            &["docker-compose.yml"],
            None,
            "shop old:shop",
        ),
        (named.clone(), &[], None, "myshop new:myshop"),
        (
            named.clone().file(".env", "COMPOSE_PROJECT_NAME=env"),
            &[],
            None,
            "env new:env",
        ),
        (
            named.file(".env", "COMPOSE_PROJECT_NAME=env"),
            &[],
            Some("flag"),
            "flag new:flag",
        ),
        (above.clone(), &[], None, "me above:me"),
        (above.file(".env", "I=here"), &[], None, "me here:me"),
        (
            listed.file(".env", "COMPOSE_FILE=a.yml:b.yml"),
            &[],
            None,
            "shop b:shop",
        ),
        (
            base.file("/srv/_My App/c.yml", &file("c")),
            &["/srv/_My App/c.yml"],
            None,
            "myapp c:myapp",
        ),
    ] {
        let (stack, said) = load(&inputs, files, name);
        let image = &stack.services["web"].spec.task.container.image;
        assert_eq!(
            (format!("{} {image}", stack.name).as_str(), said.as_str()),
            (expected, "")
        );
    }
    let (_, said) = load(&FakeInputs::default(), &[], None);
    assert!(
        said.starts_with("error: there is no compose.yaml") && !said.contains('\n'),
        "{said}"
    );
}

#[test]
fn the_container_name_and_exposed_ports_are_labels_of_the_service() {
    let stack = up("services:
  web.v2: {image: 'web:1', container_name: my-web, expose: [80, '53/udp', 81-82]}
  job: {image: 'web:1', deploy: {mode: replicated-job}}");
    let web = &stack.services["web.v2"].spec;
    assert_eq!(web.labels["muster.container_name"], "my-web");
    assert_eq!(web.labels["muster.expose"], "80-82/tcp,53/udp");
    assert_eq!(web.labels["muster.service_key"], "web.v2");
    let mut of_container = web.task.container.labels.keys();
    assert!(!of_container.any(|key| key.contains("compose") || key.contains("muster")));
    assert!(stack.services["job"].spec.is_of_project());
}

#[test]
fn traefiks_labels_give_routes_unless_the_project_has_its_own_proxy() {
    let file = "services:\n  web: {image: 'web:1', labels: [traefik.enable=true]}\n";
    assert!(up(file).services["web"].spec.enables_traefik());

    let proxy = "  proxy: {image: 'proxy:1', ports: ['80:80'], volumes: ['/var/run/docker.sock:/docker.sock']}";
    let (stack, _) = load(&FakeInputs::of(&format!("{file}{proxy}")), &[], None);
    assert!(!stack.services["web"].spec.enables_traefik());
}

#[test]
fn defaults_and_names_are_those_of_compose() {
    let stack = up(r#"
version: "3.8"
services:
  db: {image: "db:1", container_name: my_db, restart: always, volumes: ["data:/data", /cache], pull_policy: always}
  base: {build: ., pull_policy: build}
  seed: {image: shop-base}
networks: {default: {driver: bridge}}
volumes: {data: }
"#);
    let task = |key: &str| &stack.services[key].spec.task;
    assert_eq!(task("db").networks[0].aliases, ["db", "my_db"]);
    assert_eq!(task("seed").networks[0].aliases, ["seed", "shop-seed-1"]);
    assert_eq!(
        [task("db").restart.condition, task("seed").restart.condition],
        [RestartCondition::Any, RestartCondition::None]
    );
    assert_eq!(task("seed").container.image, task("base").container.image);
    assert!(
        stack
            .services
            .values()
            .all(|service| service.has_replicas && service.spec.task.has_compose_semantics)
    );
    assert_eq!(stack.always_pulled.iter().collect::<Vec<_>>(), ["db"]);
    let mounts = task("db").container.mounts.iter();
    let mounts = mounts.map(|mount| {
        format!(
            "{:?} {:?}\n",
            mount.data_source(),
            mount.volume_options().map(|one| &one.labels)
        )
    });
    expect![[r#"
        Some("shop_data") Some({"muster.scope": "cluster"})
        Some("shop_db.{{.Task.Slot}}.cache") Some({"muster.source": "shop_db:/cache"})
    "#]]
    .assert_eq(&mounts.collect::<String>());
}

#[test]
fn only_paths_that_are_written_from_the_project_or_the_home_belong_to_it() {
    let stack = up(r#"
services:
  web:
    image: "web:1"
    volumes:
      - ./conf/:/a:ro
      - ../common:/b
      - ~/.config/app:/c
      - ${PWD}/data:/d
      - {type: bind, source: ., target: /e, read_only: true}
      - /home/me/shop/host:/f
      - ${HOME}/media:/g:ro
      - ./app.sock:/h
      - {type: bind, source: ./nfs, target: /i, x-muster: {scope: shared}}
      - /etc/letsencrypt:/j
  tool: {image: "tool:1", profiles: [tools], volumes: ["./conf:/k"]}
"#);
    let mounts = stack.project_mounts.iter();
    let mounts = mounts.map(|one| {
        format!(
            "{} {} {} {} {}\n",
            one.service,
            one.source,
            one.path.display(),
            one.target,
            one.read_only
        )
    });
    expect![[r#"
        web ./conf /home/me/shop/conf /a true
        web ../common /home/me/common /b false
        web ~/.config/app /home/me/.config/app /c false
        web ./data /home/me/shop/data /d false
        web . /home/me/shop /e true
        tool ./conf /home/me/shop/conf /k false
    "#]]
    .assert_eq(&mounts.collect::<String>());
    let needed = stack.services["web"]
        .spec
        .task
        .container
        .mounts
        .iter()
        .filter_map(|mount| mount.needed_path());
    expect!["/home/me/shop /home/me/media /home/me/shop/app.sock /home/me/shop/nfs"]
        .assert_eq(&needed.into_iter().collect::<Vec<_>>().join(" "));
    assert_eq!(
        FakeInputs::of("services: {web: {image: 'web:1', volumes: ['./a:/a']}}")
            .stack()
            .0
            .project_mounts,
        []
    );
}

#[test]
fn a_sidecar_follows_its_owner_with_both_commands() {
    let text = r#"
services:
  vpn: {image: "vpn:1", ports: ["8080:80"]}
  app: {image: "app:1", network_mode: "service:vpn", deploy: {placement: {constraints: [node.role==worker]}}}
"#;
    for stack in [up(text), FakeInputs::of(text).stack().0] {
        let app = &stack.services["app"];
        let vpn = &stack.services["vpn"].spec;
        assert_eq!(
            app.spec.task.container.options.network_of.as_deref(),
            Some("shop_vpn")
        );
        assert_eq!(
            (
                app.spec.task.networks.len(),
                app.depends_on[0].service.as_str()
            ),
            (0, "vpn")
        );
        assert_eq!(
            vpn.task.placement.constraints,
            app.spec.task.placement.constraints
        );
        assert_eq!(
            [vpn.update.order, vpn.rollback.order],
            [UpdateOrder::StopFirst; 2]
        );
    }
    let wrong = FakeInputs::of(
        r#"
services:
  vpn: {image: "vpn:1"}
  a: {image: "app:1", network_mode: "service:vpm"}
  b: {image: "app:1", network_mode: "service:vpn", ports: ["80:80"]}
  c: {image: "app:1", network_mode: "service:vpn", networks: [default]}
  d: {image: "app:1", network_mode: "container:other"}
"#,
    );
    expect![[r#"
        compose.yml:4:3: error: services.a.depends_on: there is no service vpm; did you mean vpn?
        compose.yml:5:52: error: services.b.ports: a service that shares the network of shop_vpn has no published ports or routes of its own; move that setting to shop_vpn
        compose.yml:6:52: error: services.c.networks: a service that shares the network of shop_vpn has no networks of its own; move that setting to shop_vpn
        compose.yml:7:23: error: services.d.network_mode: a service cannot share the network of a container outside of the file, so its traffic would bypass that one; add it as a service, and write service:NAME"#]]
    .assert_eq(&wrong.says());
}

#[test]
fn a_long_key_stays_the_name_of_its_service_in_networks() {
    let keys = ["a", "b"].map(|end| format!("{}{end}", "consumer-".repeat(6) + "of-all-"));
    let stack = up(&format!(
        "services: {{{}: {{image: 'a:1'}}, {}: {{image: 'a:1'}}}}",
        keys[0], keys[1]
    ));
    let [one, other] = keys.each_ref().map(|key| &stack.services[key].spec);
    expect!["shop_consumer-consumer-consumer-cons-52f87e5a"].assert_eq(&one.name);
    assert_ne!(one.name, other.name);
    assert_eq!(one.task.networks[0].aliases, keys[..1]);
}

#[test]
fn a_profile_that_no_service_has_gets_a_warning() {
    let request = LoadRequest {
        dialect: Dialect::Compose,
        profiles: ["debug", "debgu", "*"].map(str::to_owned).into(),
        ..LoadRequest::default()
    };
    let inputs = FakeInputs::of("services: {web: {image: 'app:1', profiles: [debug]}}");
    let mut findings = Findings::default();
    Project::load(&request, &inputs, &mut findings);
    expect![[r#"warning: no service has the profile "debgu"; did you mean "debug"?"#]]
        .assert_eq(&shown(&findings));
}

const LIBRARY: &str = "services: {db: {image: 'db:${COMPOSE_PROJECT_NAME}', volumes: ['db:/db']}}
volumes: {db: }";

#[test]
fn an_included_file_does_not_name_the_project() {
    let web = "services: {web: {image: 'app:1'}}";
    let library = FakeInputs::default()
        .file("lib/compose.yml", &format!("name: lib\n{LIBRARY}"))
        .file("lib/.env", "COMPOSE_PROJECT_NAME=env")
        .file("middle.yml", "name: middle\ninclude: [lib/compose.yml]");
    for (top, expected) in [
        ("include: [lib/compose.yml]", "shop"),
        ("include: [middle.yml]", "shop"),
        ("name: ''\ninclude: [lib/compose.yml]", "shop"),
        ("name: prod\ninclude: [lib/compose.yml]", "prod"),
    ] {
        let inputs = library
            .clone()
            .file("compose.yml", &format!("{top}\n{web}"));
        let (stack, said) = load(&inputs, &[], None);
        assert_eq!(said, "");
        assert_eq!(stack.name, expected, "{top}");
        assert_eq!(stack.volumes["db"].name, format!("{expected}_db"));
        let image = &stack.services["db"].spec.task.container.image;
        assert_eq!(*image, format!("db:{expected}"));
    }
}

#[test]
fn the_settings_of_an_included_file_are_neither_applied_nor_dropped() {
    let library = format!("x-muster: {{context: prod, on_failure: pause}}\n{LIBRARY}");
    let inputs = FakeInputs::of("include: [lib.yml]").file("lib.yml", &library);
    expect![[r#"
        lib.yml:1:12: error: x-muster.context: a setting of an included file does not apply to the project that includes it; set the key in that project's own file, or remove it here
        lib.yml:1:27: error: x-muster.on_failure: a setting of an included file does not apply to the project that includes it; set the key in that project's own file, or remove it here"#]].assert_eq(&load(&inputs, &[], None).1);

    let own = "include: [lib.yml]\nx-muster: {context: staging, on_failure: rollback}";
    let (stack, said) = load(&inputs.file("compose.yml", own), &[], None);
    assert_eq!(said, "");
    assert_eq!(stack.context.as_deref(), Some("staging"));
    assert!(!stack.pauses_on_failure);
}

#[test]
fn an_unknown_key_of_an_included_file_is_reported() {
    let library = format!("volums: {{}}\n{LIBRARY}");
    let inputs = FakeInputs::of("include: [lib.yml]").file("lib.yml", &library);
    let (_, said) = load(&inputs, &[], None);
    assert!(said.starts_with("lib.yml:1:1: error"), "{said}");
}
