//! Files that are larger than any stack.

use super::FakeInputs;

#[test]
fn large_files_are_rejected_before_they_are_read() {
    let text = FakeInputs::default()
        .bytes("compose.yml", &vec![b'#'; 9 << 20])
        .says();
    assert_eq!(
        text,
        "error: the file compose.yml is larger than 8MiB; check that it is the right one"
    );
}

#[test]
fn alias_expansion_is_bounded() {
    let mut text = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let below = vec![format!("*a{}", level - 1); 10].join(", ");
        text.push_str(&format!("x-a{level}: &a{level} [{below}]\n"));
    }
    let said = FakeInputs::of(&text).says();
    assert!(said.contains("more than 250000 values"), "{said}");
    let long = format!(
        "x-a: &a {}\nx-b: [{}]\n",
        "y".repeat(1 << 20),
        vec!["*a"; 100].join(", ")
    );
    assert!(FakeInputs::of(&long).says().contains("64 MiB of text"));
}

#[test]
fn deep_files_are_rejected() {
    for text in [
        "[".repeat(10_000),
        "a: {".repeat(5_000),
        (0..3_000)
            .map(|n| format!("{}a:\n", " ".repeat(n)))
            .collect(),
    ] {
        let said = FakeInputs::of(&text).says();
        assert!(
            said.contains("levels of lists and mappings"),
            "{}",
            &said[..said.len().min(300)]
        );
    }
}

#[test]
fn ten_times_the_largest_stack_is_read() {
    let mut text = "services:\n".to_owned();
    for n in 0..2_000 {
        let on = if n > 0 {
            format!("depends_on: [s{}]", n - 1)
        } else {
            "tty: false".to_owned()
        };
        text.push_str(&format!(
            "  s{n}:\n    image: app:{n}\n    {on}\n    ports: ['{}:80']\n    environment: {{A: \
             $A, B: '2'}}\n    networks: [n{n}]\n",
            20_000 + n
        ));
    }
    text.push_str("networks:\n");
    (0..2_000).for_each(|n| text.push_str(&format!("  n{n}:\n")));
    let (stack, findings) = FakeInputs::of(&text).variable("A", "1").stack();
    assert!(findings.list().is_empty(), "{:?}", &findings.list()[..1]);
    assert_eq!((stack.waves().len(), stack.networks.len()), (2_000, 2_000));
}

#[test]
fn cyclic_includes_and_extensions_terminate() {
    let fake = FakeInputs::of(
        "include: [a.yml]\nservices: {web: {image: 'app:1', extends: web2}, web2: {extends: \
         web}}\n",
    )
    .file("a.yml", "include: [b.yml]\n")
    .file(
        "b.yml",
        "include: [a.yml]\nservices: {b: {image: 'b:1', extends: {file: c.yml, service: c}}}\n",
    )
    .file(
        "c.yml",
        "services: {c: {extends: {file: b.yml, service: b}}}\n",
    );
    expect_test::expect![[r#"
        compose.yml:2:56: error: services.web2: the service has no image; name one, like image: nginx:1.29
        compose.yml:2:66: error: services.web2.extends: the services extend each other: web -> web2 -> web; remove one of the steps
        b.yml:1:11: error: the files include each other: a.yml -> b.yml -> a.yml; remove one of the steps
        c.yml:1:25: error: the files include each other: b.yml -> c.yml -> b.yml; remove one of the steps"#]].assert_eq(&fake.says());
}

#[test]
fn the_expansion_of_variables_and_env_files_is_bounded() {
    let mut growing = "A0=0123456789\n".to_owned();
    for level in 1..13 {
        let previous = format!("${{A{}}}", level - 1);
        growing.push_str(&format!("A{level}={}\n", previous.repeat(10)));
    }
    let many_lines: String = (0..20_000).map(|n| format!("V{n}=1\n")).collect();
    let services = |count: usize, keys: &str| {
        let entries: String = (0..count)
            .map(|n| format!("  s{n}: {{image: 'app:1', {keys}}}\n"))
            .collect();
        FakeInputs::of(&format!("services:\n{entries}"))
    };
    let long_value = "a ".repeat(50_000);
    for inputs in [
        services(1, "env_file: a.env").file("a.env", &growing),
        services(1, "init: true").file(".env", &growing),
        services(1, &format!("command: {}", "$A".repeat(100_000))).variable("A", &long_value),
        services(1, &format!("command: {}", "$A".repeat(11))).variable("A", &long_value),
        services(1_900, "environment: [A]").variable("A", &long_value),
        services(1_900, "env_file: a.env").file("a.env", &many_lines),
        services(1_900, "env_file: [{path: a.env, format: raw}]").file("a.env", &many_lines),
    ] {
        let said = inputs.says();
        assert!(
            said.contains("error: with its variables and env files expanded"),
            "{said}"
        );
        assert_eq!(said.lines().count(), 1, "{said}");
    }
}

#[test]
fn the_largest_stack_can_share_a_large_env_file() {
    let lines: String = (0..200)
        .map(|n| format!("# What setting {n} is for.\nSETTING_{n}=value\n"))
        .collect();
    let services: String = (0..2_000)
        .map(|n| format!("  s{n}: {{image: 'app:1', command: serve --port 80, env_file: a.env}}\n"))
        .collect();
    let inputs = FakeInputs::of(&format!("services:\n{services}")).file("a.env", &lines);
    let (_, findings) = inputs.load(&["compose.yml"]);
    assert_eq!(super::shown(&findings), "");
}
