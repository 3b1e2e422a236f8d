//! A part of a project, as `muster up SERVICE…` reads it.

use std::path::Path;

use super::{FakeInputs, shown};
use crate::{
    Dialect, Findings, LoadRequest, Project, Stack, build, project::selection::ServiceSelection,
};

/// Returns the project with these services selected. The word `--no-deps` leaves their dependencies out.
fn load(text: &str, words: &str) -> (Project, Findings) {
    let names = words.split_whitespace().filter(|word| *word != "--no-deps");
    let request = LoadRequest {
        dialect: Dialect::Compose,
        selection: ServiceSelection {
            names: names.map(str::to_owned).collect(),
            omits_dependencies: words.contains("--no-deps"),
        },
        ..LoadRequest::default()
    };
    let mut findings = Findings::default();
    let project = Project::load(&request, &FakeInputs::of(text), &mut findings);
    (project, findings)
}

fn read(text: &str, words: &str) -> (Stack, String) {
    let (project, mut findings) = load(text, words);
    let mut stack = project.stack("shop", &mut findings);
    stack.read_files(&FakeInputs::of(text), &mut findings);
    (stack, shown(&findings))
}

fn selected(text: &str, words: &str) -> String {
    let (stack, said) = read(text, words);
    assert_eq!(said, "", "{words}");
    let keys: Vec<String> = stack.services.into_keys().collect();
    keys.join(" ")
}

const SHOP: &str = "
services:
  db: {image: 'db:1'}
  migrate: {image: 'app:1', depends_on: [db]}
  web: {image: 'app:1', depends_on: {migrate: {condition: service_completed_successfully}}}
  legacy: {image: 'app:1', links: ['db:database']}
  sidecar: {image: 'app:1', network_mode: 'service:legacy'}
  tool: {image: 'app:1', profiles: [tools], depends_on: [helper]}
  helper: {image: 'app:1', profiles: [tools]}
  debugger: {image: 'app:1', profiles: [tools]}
";

#[test]
fn a_name_selects_the_service_with_its_dependencies_and_activates_its_profiles() {
    assert_eq!(selected(SHOP, ""), "db legacy migrate sidecar web");
    assert_eq!(selected(SHOP, "web"), "db migrate web");
    assert_eq!(selected(SHOP, "shop_web --no-deps"), "web");
    assert_eq!(selected(SHOP, "sidecar"), "db legacy sidecar");
    assert_eq!(selected(SHOP, "tool"), "helper tool");
    assert_eq!(
        read(SHOP, "wbe").1,
        r#"error: there is no service "wbe"; did you mean web?"#
    );
}

#[test]
fn a_selected_service_has_the_spec_that_it_has_in_the_whole_project() {
    let (whole, _) = read(SHOP, "");
    for (key, service) in &whole.services {
        let (part, _) = read(SHOP, &format!("{key} --no-deps"));
        assert_eq!(&part.services[key], service);
    }
}

#[test]
fn only_the_errors_of_the_selected_services_count() {
    let text = "
x-bad: &bad {image: 'app:1', stop_grace_period: soon}
services:
  apache: {image: 'app:1', ports: ['80:80'], env_file: missing.env, secrets: [file, variable]}
  broken: *bad
  broken.too: *bad
  nginx: {image: 'app:1', ports: ['80:80']}
secrets: {file: {file: missing.txt}, variable: {environment: UNSET}}
";
    let (stack, said) = read(text, "nginx");
    assert_eq!(said, "");
    assert!(stack.files.is_empty());
    for (name, error) in [
        ("broken.too", "services.broken.too.stop_grace_period"),
        ("apache", "missing.env"),
        ("apache", "missing.txt"),
        ("apache", "UNSET"),
    ] {
        let (_, said) = read(text, name);
        assert!(said.contains(error), "{name}: {said}");
    }
}

#[test]
fn only_the_images_that_the_selected_services_need_are_built() {
    let text = "
services:
  base: {build: base}
  other: {build: other}
  web: {build: {context: web, additional_contexts: {base: 'service:base'}}}
  worker: {image: shop-web}
";
    let (stack, _) = read(text, "worker");
    let mut findings = Findings::default();
    let dir = Path::new("/home/me/shop");
    let builds = build::ordered(&stack, dir, &FakeInputs::of(text), &mut findings);
    let images: Vec<&str> = builds.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(images, ["shop_base", "shop_web"]);
    assert_eq!(shown(&findings), "");
}

#[test]
fn a_scale_overrides_the_replicas_of_the_file() {
    let text = "services: {web: {image: 'app:1', deploy: {replicas: 2}}}";
    let (mut project, mut findings) = load(text, "");
    project.set_scale("web", 5);
    let stack = project.stack("shop", &mut findings);
    assert_eq!(stack.services["web"].spec.mode.replicas(), Some(5));
    assert_eq!(shown(&findings), "");
}
