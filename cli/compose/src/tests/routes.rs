//! Routes and canaries below `x-muster`.

use super::FakeInputs;

fn with(own: &str) -> FakeInputs {
    FakeInputs::of(&format!(
        "services: {{web: {{image: a:1, x-muster: {own}}}}}\nsecrets: {{users: {{file: users}}}}"
    ))
    .file("users", "a")
}

#[test]
fn both_forms_are_read_and_a_secret_gets_the_name_of_the_stack() {
    let (stack, _) = with(
        "{routes: ['a.test:80', {host: b.test, port: 81, sticky: yes, basic_auth: users, allow: \
         [10.0.0.1]}], canary: {weight: 5%}}",
    )
    .stack();
    let spec = &stack.services["web"].spec;
    let routes: Vec<_> = spec
        .endpoint
        .routes
        .iter()
        .map(ToString::to_string)
        .collect();
    assert_eq!(
        routes,
        [
            "a.test:80",
            "b.test:81,sticky,basic-auth=shop_users,allow=10.0.0.1/32"
        ]
    );
    assert_eq!(
        (spec.update.canary, spec.update.analysis.unwrap().weight.0),
        (1, 500)
    );
}

#[test]
fn a_protection_without_effect_is_an_error() {
    for key in [
        "allow: []",
        "basic_auth: null",
        "forward_auth: null",
        "error_page: other",
        "basic_auth: other",
        "basicauth: users",
    ] {
        assert!(
            with(&format!("{{routes: [{{host: a.test, port: 80, {key}}}]}}"))
                .stack()
                .1
                .has_errors(),
            "{key}"
        );
    }
}

#[test]
fn a_later_file_replaces_the_route_with_the_same_host_and_path() {
    let later = "services: {web: {x-muster: {routes: [{host: A.test, path: /api/, port: 81}]}}}";
    let inputs = with("{routes: ['a.test:80', 'a.test/api:80']}").file("prod.yml", later);
    let (stack, _) = inputs.stack_of(&["compose.yml", "prod.yml"]);
    let routes = stack.services["web"].spec.endpoint.routes.iter();
    assert_eq!(
        routes.map(ToString::to_string).collect::<Vec<_>>(),
        ["a.test:80", "a.test/api:81"]
    );
}
