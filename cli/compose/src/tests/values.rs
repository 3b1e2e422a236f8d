//! Values as people write them: YAML's traps, variables, and env files.

use expect_test::expect;

use super::FakeInputs;

fn env(fake: &FakeInputs) -> String {
    let (stack, findings) = fake.stack();
    let service = stack
        .services
        .values()
        .next()
        .map(|service| service.spec.task.container.env.join("\n"));
    format!(
        "{}\n{}",
        service.unwrap_or_default(),
        super::shown(&findings)
    )
}

#[test]
fn values_of_variables_stay_as_they_are_written() {
    let text = "
x-env: &env {SHARED: 1, B: 0}
services:
  web:
    image: nginx:1.29
    environment:
      <<: *env
      A: yes
      B: true
      C: 0440
      D: 1.10
      E: 22:22
      F: 2024-01-01
      G: 1e3
      H: 12345678901234567890123
      I: ''
      J:
      K: ~
      L: on
      M: 5
      N: |
        two
        lines
      O: {{.Task.Slot}}
";
    expect![[r#"
        A=yes
        B=true
        C=0440
        D=1.10
        E=22:22
        F=2024-01-01
        G=1e3
        H=12345678901234567890123
        I=
        J
        K
        L=on
        M=5
        N=two
        lines

        O=
        SHARED=1
        compose.yml:10:10: warning: services.web.environment: the value of C stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:11:10: warning: services.web.environment: the value of D stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:14:10: warning: services.web.environment: the value of G stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:15:10: warning: services.web.environment: the value of H stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:17:7: warning: services.web.environment: J is not set in your environment, so the containers run without it, even if the image sets it; write a value, or "" for an empty one
        compose.yml:18:7: warning: services.web.environment: K is not set in your environment, so the containers run without it, even if the image sets it; write a value, or "" for an empty one
        compose.yml:24:11: error: a bracket or brace begins a list or a mapping, which cannot be a name; put the value in quotes, like '{{.Task.Slot}}'"#]].assert_eq(&env(&FakeInputs::of(text)));
    let text = text.replace("O: {{.Task.Slot}}", "O: '{{.Task.Slot}}-{{ .Values.x }}'");
    expect![[r#"
        A=yes
        B=true
        C=0440
        D=1.10
        E=22:22
        F=2024-01-01
        G=1e3
        H=12345678901234567890123
        I=
        J
        K=callers
        L=on
        M=5
        N=two
        lines

        O={{.Task.Slot}}-{{ .Values.x }}
        SHARED=1
        compose.yml:10:10: warning: services.web.environment: the value of C stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:11:10: warning: services.web.environment: the value of D stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:14:10: warning: services.web.environment: the value of G stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:15:10: warning: services.web.environment: the value of H stays as written; docker reads a number there and writes it in another way, so put it in quotes
        compose.yml:17:7: warning: services.web.environment: J is not set in your environment, so the containers run without it, even if the image sets it; write a value, or "" for an empty one"#]].assert_eq(&env(&FakeInputs::of(&text).variable("K", "callers")));
}

#[test]
fn variables_come_from_the_caller_and_then_from_env_files() {
    let text = "
services:
  web:
    image: nginx:${TAG:-1.0}
    env_file:
      - a.env
      - {path: missing.env, required: false}
    environment:
      OWN: $HOST-$FROM_DOTENV-$GONE
      B: environment
";
    let fake = FakeInputs::of(text)
        .variable("HOST", "caller")
        .file(".env", "HOST=dotenv\nFROM_DOTENV='a b'\n")
        .file(
            "a.env",
            "A=\"quoted\" # comment\nB=file\nC=${HOST}\nUNSET\n",
        );
    expect![[r#"
        A=quoted
        B=environment
        C=caller
        OWN=caller-a b-
        compose.yml:9:12: warning: the variable GONE is not set, so an empty string is used; set it, or write $$ for a dollar sign"#]].assert_eq(&env(&fake));
    let old = FakeInputs { ..fake.clone() }.file("compose.yml", &format!("version: '3'\n{text}"));
    expect![[r#"
        A="quoted" # comment
        B=environment
        C=${HOST}
        OWN=caller-a b-
        compose.yml:10:12: warning: muster replaces the variables of $HOST- like `docker compose`; `docker stack deploy` gives another text
        compose.yml:10:12: warning: muster replaces the variables of $FROM_DOTENV- like `docker compose`; `docker stack deploy` gives another text
        compose.yml:10:12: warning: the variable GONE is not set, so an empty string is used; set it, or write $$ for a dollar sign
        a.env:1:1: warning: the value of A includes quotes, as in `docker stack deploy`; remove them, or remove version: from the file
        a.env:1:1: warning: the value of A includes a comment, as in `docker stack deploy`; remove them, or remove version: from the file"#]].assert_eq(&env(&old));
}

#[test]
fn findings_show_no_values() {
    let text = "
services:
  web:
    image: nginx:1.29
    environment:
      PIN: 0471
      REPLACED: $NUMBER
";
    let said = FakeInputs::of(text).variable("NUMBER", "0815").says();
    expect![
        "compose.yml:6:12: warning: services.web.environment: the value of PIN stays as written; \
         docker reads a number there and writes it in another way, so put it in quotes"
    ]
    .assert_eq(&said);
    for value in [
        "@geheim",
        "*geheim",
        "*geheim/",
        "ge: heim",
        "{{geheim",
        "'ge' heim",
    ] {
        let said = FakeInputs::of(&text.replace("0471", value)).says();
        assert!(said.contains("error") && !said.contains("heim"), "{said}");
    }
}

#[test]
fn modes_are_octal() {
    let text = "
services:
  web:
    image: nginx:1.29
    configs:
      - {source: a, mode: 0440}
      - {source: a, target: b, mode: '0440'}
      - {source: a, target: /etc/c, mode: 0o440}
      - {source: a, target: d, mode: 440}
      - {source: a, target: e, mode: 999, uid: '33'}
    secrets: [a]
configs: {a: {content: 'port: $PORT'}}
secrets: {a: {environment: PASSWORD}}
";
    let fake = FakeInputs::of(text)
        .variable("PORT", "80")
        .variable("PASSWORD", "geheim");
    let (stack, findings) = fake.stack();
    let web = &stack.services["web"];
    let files = web.spec.task.container.files.iter();
    let files: Vec<String> = files
        .map(|file| format!("{} {:04o} {}", file.path(), file.mode, file.uid))
        .collect();
    expect![[r#"
        /run/secrets/a 0444 0
        /a 0440 0
        /b 0440 0
        /etc/c 0440 0
        /d 0670 0
        /e 0747 33
        compose.yml:9:38: warning: services.web.configs.mode: 440 is a decimal number, and means the mode 0670; write 0440 if you mean that mode
        compose.yml:10:38: warning: services.web.configs.mode: 999 is a decimal number, and means the mode 0747; write 0747 to say so"#]].assert_eq(&format!(
        "{}\n{}",
        files.join("\n"),
        super::shown(&findings)
    ));
    assert!(!format!("{stack:?}").contains("geheim"));
    assert!(
        matches!(&stack.files[0].content, crate::stack::ContentSource::Bytes(bytes) if bytes == b"geheim")
    );
}
