//! Text that `muster up` reads as Docker Compose does. The full tier compares many more inputs with that program.

use expect_test::expect;

use super::{FakeInputs, shown};
use crate::{
    Dialect, Findings, LoadRequest, Project, project::selection::ServiceSelection, yaml::Node,
};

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
    command: 'run #1 "a\d";'
    scale: 0x10
    mem_limit: .5g
    stop_grace_period: 1w
    user: 1000
"#;
    let (project, said) = load(&FakeInputs::of(text));
    for (path, expected) in [
        ("web.environment", "A=0440|B=0440|C=True"),
        ("web.command", "run|#1|ad"),
        ("web.scale", "16"),
        ("web.mem_limit", "536870912"),
        ("web.stop_grace_period", "604800000ms"),
    ] {
        assert_eq!(value(&project, path), expected);
    }
    for words in [
        "web.environment.A: the value stays as written",
        "web.environment.C: the value stays as written",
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
  web: {extends: base, command: run, user: app, security_opt: ['label:user:a']}
networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}
";
    let second = "
services:
  base: {hostname: second}
  web: {command: null, user: null, security_opt: ['label:role:b']}
networks: {default: {ipam: {config: [{subnet: 10.2.0.0/24}]}}}
";
    let (project, said) = load(&FakeInputs::of(first).file("compose.override.yml", second));
    assert_eq!(said, "");
    for (path, expected) in [
        ("web.hostname", "first"),
        ("web.command", ""),
        ("web.user", "app"),
        ("web.security_opt", "label:user:a|label:role:b"),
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

#[test]
fn a_command_that_compose_would_cut_short_is_rejected_where_it_would_run() {
    let text = "
services:
  job: {image: 'a:1', command: migrate && seed}
  web: {image: 'a:1', command: a | b}
  tool: {image: 'a:1', command: a > b, profiles: [tools]}
";
    let inputs =
        FakeInputs::of(text).file("compose.override.yml", "services: {web: {command: serve}}");
    let (_, said) = load(&inputs);
    assert!(
        said.contains("error: services.job.command: no shell runs"),
        "{said}"
    );
    assert_eq!(said.lines().count(), 1, "{said}");

    let selection = ServiceSelection {
        names: vec!["web".to_owned()],
        omits_dependencies: false,
    };
    let request = LoadRequest {
        selection,
        ..LoadRequest::default()
    };
    assert_eq!(load_with(&inputs, request).1, "");
}

#[test]
fn what_only_compose_rejects_keeps_working_with_a_warning() {
    let text = r#"
services:
  base: {image: 'a:1', command: python -c print(1), environment: {A: "${GONE:-a\nb}"}}
"#;
    let inputs = FakeInputs::of(text)
        .file("compose.override.yml", "services: {web: {extends: base}}")
        .file(".env", "GONE=set\n")
        .variable("COMPOSE_DISABLE_ENV_FILE", "yes");
    let (project, said) = load(&inputs);
    assert_eq!(value(&project, "web.command"), "python|-c|print(1)");
    assert_eq!(value(&project, "web.environment.A"), "a\nb");
    assert_eq!(
        said.matches("but `docker compose` rejects it").count(),
        4,
        "{said}"
    );
    assert!(!said.contains("error"), "{said}");
}

#[test]
fn a_merge_with_another_result_than_in_compose_has_a_warning() {
    for (earlier, later, path, expected, words) in [
        (
            "extra_hosts: [db=192.0.2.1, 'db=::1', c=192.0.2.3]",
            "extra_hosts: [db=192.0.2.2]",
            "web.extra_hosts",
            "c=192.0.2.3|db=192.0.2.2",
            "adds to them",
        ),
        (
            "environment: [A=1, B=2]",
            "environment: {A: !reset null}",
            "web.environment",
            "B=2",
            "can keep one",
        ),
        (
            "environment: {A: a, B: b}",
            "environment: {A: !reset null}",
            "web.environment",
            "B=b",
            "",
        ),
        (
            "tmpfs: /run",
            "tmpfs: ['/run:size=1m']",
            "web.tmpfs",
            "/run:size=1m",
            "counts both",
        ),
        (
            "cap_add: [KILL, CAP_KILL]",
            "init: true",
            "web.cap_add",
            "CAP_KILL",
            "counts both",
        ),
        (
            "labels: {a: !!int '010'}",
            "init: true",
            "web.labels",
            "a=010",
            "the type of its tag",
        ),
    ] {
        let inputs = FakeInputs::of(&format!("services: {{web: {{image: 'a:1', {earlier}}}}}"))
            .file(
                "compose.override.yml",
                &format!("services: {{web: {{{later}}}}}"),
            );
        let (project, said) = load(&inputs);
        assert_eq!(value(&project, path), expected);
        assert!(
            said.contains(words) && said.is_empty() == words.is_empty(),
            "{earlier}: {said}"
        );
    }
}

#[test]
fn extends_warns_of_a_value_that_returns_and_of_mounts_that_do_not_arrive() {
    let text = "
services:
  base: {image: 'a:1', environment: [A=1]}
  web: {extends: base, environment: [A=2]}
  job: {extends: web, environment: [A=1]}
";
    let later = "services: {base: {volumes: ['/srv/data:/data']}, web: {environment: [A=1]}}";
    let (project, said) = load(&FakeInputs::of(text).file("compose.override.yml", later));
    assert_eq!(value(&project, "job.environment"), "A=1");
    assert!(
        said.contains("services.job.environment.A: muster uses this last value"),
        "{said}"
    );
    assert!(
        said.contains("service web does not get these mounts"),
        "{said}"
    );
    assert_eq!(said.lines().count(), 2, "{said}");
}

#[test]
fn lines_of_an_env_file_that_are_easy_to_misread_have_a_warning() {
    let inputs = FakeInputs::of("services: {web: {image: 'a:1', env_file: a.env}}")
        .file("a.env", "A= # note\nB=b\t# note\nC=c # note\nX")
        .variable("X", "x");
    let (project, said) = load(&inputs);
    assert_eq!(
        value(&project, "web.environment"),
        "A=# note|B=b\t# note|C=c|X=x"
    );
    let places: Vec<&str> = said
        .lines()
        .filter_map(|line| line.split(' ').next())
        .collect();
    assert_eq!(places, ["a.env:1:1:", "a.env:2:1:", "a.env:4:1:"]);
}

#[test]
fn the_names_of_version_0_3_are_known() {
    let services = "services: {web: {image: 'a:1'}}";
    let listed = FakeInputs::of(services)
        .file("a.env", "COMPOSE_PROJECT_NAME=other\n")
        .variable("COMPOSE_ENV_FILES", "a.env");
    let with_suffix = FakeInputs::of(&format!("name: ${{COMPOSE_PROJECT_NAME:-a}}-b\n{services}"));
    for (inputs, name, former_name) in [(listed, "other", "shop"), (with_suffix, "a-b", "shop-b-b")]
    {
        let (project, _) = load(&inputs);
        assert_eq!(project.compose_name, name);
        assert_eq!(project.named_includes[0].name, former_name);
    }
}

#[test]
fn the_search_from_another_directory_does_not_find_the_working_directory() {
    let request = LoadRequest {
        project_dir: Some("../other".into()),
        ..LoadRequest::default()
    };
    let inputs = FakeInputs::of("services: {web: {image: 'a:1'}}");
    let (project, said) = load_with(&inputs, request);
    assert!(said.contains("there is no compose.yaml"), "{said}");
    assert!(!project.is_complete);
}
