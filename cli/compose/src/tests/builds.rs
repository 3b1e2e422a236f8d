//! What a builder gets, and in which order.

use std::path::Path;

use super::FakeInputs;
use crate::{
    build::{self, Builds},
    stack::ContentSource,
};

fn builds(inputs: &FakeInputs) -> (Builds, String) {
    let (stack, mut findings) = inputs.stack();
    let builds = build::ordered(&stack, Path::new("/home/me/shop"), inputs, &mut findings);
    (builds, super::shown(&findings))
}

#[test]
fn a_base_is_built_first() {
    for (api, dockerfile) in [
        (
            "build: api",
            "ARG V=1\nFROM docker.io/library/base:${V} AS first",
        ),
        ("build: api, depends_on: [zoo]", "FROM $UNKNOWN"),
        (
            "build: {context: api, additional_contexts: {b: 'service:zoo'}}",
            "FROM b",
        ),
    ] {
        let text = format!("services: {{api: {{{api}}}, zoo: {{image: 'base:1', build: .}}}}");
        let (builds, said) = builds(&FakeInputs::of(&text).file("api/Dockerfile", dockerfile));
        let names: Vec<_> = builds.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(
            (names, said.as_str()),
            (vec!["base:1", "shop_api"], ""),
            "{api}"
        );
        let has_context = builds[1].1.flags == ["--build-context=b=docker-image://base:1"];
        assert_eq!(has_context, api.contains("contexts"));
    }
    let circle = FakeInputs::of("services: {a: {build: a}, b: {build: b}}")
        .file("a/Dockerfile", "FROM shop_b")
        .file("b/Dockerfile", "FROM shop_a");
    assert!(builds(&circle).1.contains("a, b are bases of each other"));
}

#[test]
fn a_build_waits_for_another_only_if_it_may_use_its_image() {
    let text = "services: {api: {build: api}, web: {build: web, depends_on: [api]}}";
    for (dockerfile, waits) in [
        ("FROM debian:13", false),
        (
            "FROM a:1 AS One\nFROM b:1\nCOPY --from=one /a /\nCOPY --from=0 /b /",
            false,
        ),
        ("FROM shop_api", true),
        ("FROM $BASE", true),
        ("FROM a:1\nCOPY --from=shop_api /a /", true),
        ("FROM a:1\nRUN --mount=from=shop_api,target=/a true", true),
    ] {
        let inputs = FakeInputs::of(text).file("web/Dockerfile", dockerfile);
        let (builds, _) = builds(&inputs);
        let api = muster_types::pin::full_tag("shop_api");
        assert_eq!(builds[1].1.after.contains(&api), waits, "{dockerfile}");
    }
}

#[test]
fn a_build_gets_the_variables_of_the_project_and_its_secrets_stay_here() {
    let text = "
services:
  web: {build: {context: ., args: [API_URL, UNSET], secrets: [npm, both]}, secrets: [both]}
  docs: {build: {context: ., secrets: [other]}, profiles: [docs]}
secrets:
  npm: {environment: TOKEN}
  both: {file: key}
  other: {file: missing}
";
    let inputs = FakeInputs::of(text).file("key", "k");
    let (stack, findings) = inputs.stack();
    assert_eq!(super::shown(&findings), "");
    let sent: Vec<_> = stack
        .files
        .iter()
        .map(|file| file.spec.name.as_str())
        .collect();
    assert_eq!(sent, ["shop_both"]);
    assert!(builds(&inputs).1.contains("or set its variable"));

    let (builds, _) = builds(&inputs.file(".env", "API_URL=https://api.test\nTOKEN=t"));
    let command = &builds[0].1;
    assert_eq!(
        command.flags,
        ["--build-arg=API_URL=https://api.test", "--build-arg=UNSET"]
    );
    assert_eq!(
        command.secrets[0],
        ("npm".to_owned(), ContentSource::Bytes(b"t".to_vec()))
    );
}
