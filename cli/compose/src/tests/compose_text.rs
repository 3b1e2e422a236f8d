//! Text that `muster up` reads as Docker Compose does. The full tier compares many more inputs with that program.

use expect_test::expect;

use super::{FakeInputs, shown};
use crate::{Dialect, Findings, LoadRequest, Project, yaml::Node};

fn load_with(inputs: &FakeInputs, request: LoadRequest) -> (Project, String) {
    let request = LoadRequest {
        dialect: Dialect::Compose,
        ..request
    };
    let mut findings = Findings::default();
    let project = Project::load(&request, inputs, &mut findings);
    (project, shown(&findings))
}

fn load(inputs: &FakeInputs) -> (Project, String) {
    load_with(inputs, LoadRequest::default())
}

/// Returns the value at a path below `services`.
fn node<'a>(project: &'a Project, path: &str) -> Option<&'a Node> {
    path.split('.')
        .try_fold(project.root.get("services")?, Node::get)
}

/// Returns the value at a path below `services` in one line.
fn value(project: &Project, path: &str) -> String {
    node(project, path).map(in_one_line).unwrap_or_default()
}

fn in_one_line(node: &Node) -> String {
    let mut parts: Vec<String> = node.as_text().map(str::to_owned).into_iter().collect();
    parts.extend(node.as_list().into_iter().flatten().map(in_one_line));
    for (key, child) in node.as_map().into_iter().flatten() {
        parts.push(format!("{key}={}", in_one_line(child)));
    }
    parts.join("|")
}

#[test]
fn a_value_of_an_env_file_can_begin_with_a_number_sign() {
    let inputs = FakeInputs::of(
        "services: {web: {image: 'a:1', env_file: a.env, environment: ['B=${COLOR:-no}']}}",
    )
    .file(".env", "COLOR=#ff0000\n")
    .file("a.env", "A=#k3y\n");
    let (project, said) = load(&inputs);
    assert_eq!(value(&project, "web.environment"), "A=#k3y|B=#ff0000");
    assert_eq!(said, "");
}

#[test]
fn an_env_file_sees_the_environment_of_its_service_and_earlier_files() {
    let text = "
services:
  web: {image: 'a:1', env_file: [common.env, web.env], environment: {NAME: orders}}
  job: {image: 'a:1', env_file: [common.env, web.env], environment: {NAME: jobs, USER: job}}
";
    let inputs = FakeInputs::of(text)
        .file("common.env", "USER=shop\n")
        .file("web.env", "URL=${USER}@db/${NAME}\n");
    for (project, said) in [
        load(&inputs),
        (inputs.load(&["compose.yml"]).0, inputs.says()),
    ] {
        assert_eq!(value(&project, "web.environment.URL"), "shop@db/orders");
        assert_eq!(value(&project, "job.environment.URL"), "job@db/jobs");
        assert_eq!(said, "");
    }
}

#[test]
fn an_unreadable_env_file_causes_no_findings_about_its_variables() {
    let inputs =
        FakeInputs::of("services: {web: {image: 'a:1', environment: [A, 'B=$B', 'C=${C:?}']}}")
            .bytes(".env", b"A=1\nB=caf\xe9\nC=3\n");
    expect![".env:2:1: error: it is not UTF-8 text; save the file as UTF-8"]
        .assert_eq(&inputs.says());
}

#[test]
fn scalars_and_commands_mean_what_they_mean_to_compose() {
    let text = r#"
services:
  web:
    image: a:1
    environment: {A: 0440, B: '0440', C: True}
    command: 'run #1 "a\d" && other'
    scale: 0x10
    mem_limit: .5g
    stop_grace_period: 1w
    user: 1000
"#;
    let (project, said) = load(&FakeInputs::of(text));
    for (path, expected) in [
        ("web.environment", "A=288|B=0440|C=true"),
        ("web.command", "run|#1|ad"),
        ("web.scale", "16"),
        ("web.mem_limit", "536870912"),
        ("web.stop_grace_period", "604800000ms"),
    ] {
        assert_eq!(value(&project, path), expected);
    }
    for words in [
        "web.environment.A: the value is a number or a boolean",
        "web.command: the command ends before &",
        "web.user: muster accepts this value",
    ] {
        assert!(said.contains(words), "{said}");
    }
}

#[test]
fn files_are_merged_as_compose_merges_them() {
    let first = "
services:
  base: {image: 'a:1', hostname: first}
  web: {extends: base, command: run, user: app, security_opt: ['label:user:a'], extra_hosts: ['db=192.0.2.1']}
networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}
";
    let second = "
services:
  base: {hostname: second}
  web: {command: null, user: null, security_opt: ['label:role:b'], extra_hosts: ['db=192.0.2.2']}
networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}
";
    let (project, said) = load(&FakeInputs::of(first).file("compose.override.yml", second));
    assert_eq!(said, "");
    for (path, expected) in [
        ("web.hostname", "first"),
        ("web.command", ""),
        ("web.user", "app"),
        ("web.security_opt", "label:user:a|label:role:b"),
        ("web.extra_hosts", "db=192.0.2.1|db=192.0.2.2"),
    ] {
        assert_eq!(value(&project, path), expected, "{path}");
    }
    let networks = project.root.get("networks").map(in_one_line);
    assert_eq!(
        networks.as_deref(),
        Some("default=ipam=config=subnet=10.2.0.0/24")
    );
}

#[test]
fn the_first_included_project_wins() {
    let inputs = FakeInputs::of("include: [a.yml, b.yml]")
        .file("a.yml", "services: {web: {image: 'a:1'}}")
        .file("b.yml", "services: {web: {image: 'b:1'}}");
    assert_eq!(value(&load(&inputs).0, "web.image"), "a:1");
    assert_eq!(value(&inputs.load(&["compose.yml"]).0, "web.image"), "b:1");
}

#[test]
fn the_variables_of_compose_choose_env_files_profiles_and_the_name() {
    let text = "
name: ${COMPOSE_PROJECT_NAME:-store}
services:
  web: {image: 'a:1', hostname: '${COMPOSE_PROJECT_NAME}-${B:-none}'}
  tool: {image: 'a:1', profiles: [tools]}
  debug: {image: 'a:1', profiles: [debug]}
";
    let inputs = FakeInputs::of(text)
        .file(".env", "B=dotenv\nCOMPOSE_PROFILES=tools\n")
        .file("a.env", "A=a")
        .file("b.env", "B=${A}b");
    let (project, _) = load(&inputs);
    assert_eq!(value(&project, "web.hostname"), "store-dotenv");
    // Version 0.3 has deployed this project under its directory's name.
    assert_eq!(project.named_includes[0].name, "shop");

    let listed = inputs.clone().variable("COMPOSE_ENV_FILES", "a.env,b.env");
    assert_eq!(value(&load(&listed).0, "web.hostname"), "store-ab");

    let request = LoadRequest {
        name: Some("flag".to_owned()),
        profiles: vec!["debug".to_owned()],
        ..LoadRequest::default()
    };
    let (project, _) = load_with(
        &inputs.variable("COMPOSE_PROJECT_NAME", "variable"),
        request,
    );
    assert_eq!(value(&project, "web.hostname"), "flag-dotenv");
    assert_eq!(project.inactive.keys().collect::<Vec<_>>(), ["tool"]);
    assert!(project.named_includes.is_empty());
}
