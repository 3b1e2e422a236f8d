//! Registry credentials: their commands, and docker's own credentials for `--with-registry-auth`.

use expect_test::{Expect, expect};
use muster_proto::v1;

use super::{
    super::{
        FakeEnvironment, NOW,
        fake::{CommandResult, DaemonState, run_within},
    },
    shown, world,
};

const CONFIG: &str = "/home/anna/.docker/config.json";

fn stored(registry: &str, username: &str) -> v1::StoredLogin {
    v1::StoredLogin {
        registry: registry.to_owned(),
        username: username.to_owned(),
        created_at: NOW.millis() - 7_200_000,
    }
}

fn with_credentials() -> DaemonState {
    DaemonState {
        logins: vec![stored("docker.io", "anna"), stored("ghcr.io", "")],
        ..world()
    }
}

fn home() -> FakeEnvironment {
    FakeEnvironment::default().variable("HOME", "/home/anna")
}

/// Returns the credentials that were stored for whole registries.
fn sent(ran: &CommandResult) -> Vec<String> {
    described(&ran.world.credentials_stored)
}

/// Returns the credentials that were sent for single services.
fn sent_with_services(ran: &CommandResult) -> Vec<String> {
    assert!(sent(ran).is_empty(), "the cluster's credentials stay");
    described(&ran.world.service_credentials)
}

/// Returns credentials as `registry user password identity-token`.
fn described(logins: &[v1::Login]) -> Vec<String> {
    let texts = logins.iter().map(|login| {
        let secret = login.secret.clone().expect("a secret");
        let v1::LoginSecret {
            password,
            identity_token,
        } = secret;
        let registry = &login.registry;
        let username = &login.username;
        format!("{registry} {username} {password} {identity_token}")
    });
    texts.collect()
}

fn check(environment: &FakeEnvironment, line: &str, expected: Expect) -> CommandResult {
    let ran = run_within(environment, with_credentials(), line);
    expected.assert_eq(&shown(&ran));
    ran
}

#[test]
fn credentials_are_typed_or_read() {
    let typed = home().replies(&["anna", "hunter2"]);
    let ran = check(
        &typed,
        "registry login",
        expect![[r#"
        the cluster is logged in to docker.io as anna
        exit code 0
    "#]],
    );
    assert_eq!(sent(&ran), ["docker.io anna hunter2 "]);

    let piped = home().file("-", "hunter2\r\n");
    let line = "registry login -u anna --password-stdin https://ghcr.io/team";
    let ran = check(
        &piped,
        line,
        expect![[r#"
        the cluster is logged in to ghcr.io as anna
        exit code 0
    "#]],
    );
    assert_eq!(sent(&ran), ["ghcr.io anna hunter2 "]);

    let line = "registry login -u anna -p hunter2 localhost:5000";
    let ran = check(
        &home(),
        line,
        expect![[r#"
        the cluster is logged in to localhost:5000 as anna
        stderr: warning: --password stays in the shell's history, and other users of this host can see it; use --password-stdin or the prompt
        exit code 0
    "#]],
    );
    assert_eq!(sent(&ran), ["localhost:5000 anna hunter2 "]);
}

#[test]
fn mistakes_are_reported_before_anything_is_sent() {
    let mut said = String::new();
    for line in [
        "registry login",
        "registry login -u anna",
        "registry login --password-stdin",
        "registry login -u anna -p a --password-stdin",
        "registry login -u anna --password-stdin",
        "registry login -u anna -p '' ghcr.io",
        "registry login -u anna -p a host:port",
        "registry ls --filter name=a",
        "login ghcr.io",
    ] {
        let ran = run_within(&home().file("-", "\n"), with_credentials(), line);
        assert!(
            ran.code > 0 && ran.world.credentials_stored.is_empty(),
            "{line}"
        );
        let errors = ran
            .stderr
            .lines()
            .filter(|line| !line.starts_with("warning"));
        said += errors.clone().next().unwrap_or_default();
        said += "\n";
    }
    expect![[r#"
        muster: there is no terminal to prompt for credentials; use --username and --password-stdin
        muster: there is no terminal to prompt for credentials; use --username and --password-stdin
        muster: --password-stdin reads only the password; name the user with --username
        muster: --password-stdin cannot be used together with --password; leave one of the two out
        muster: the password for docker.io is empty; give the one that the registry issued
        muster: the password for ghcr.io is empty; give the one that the registry issued
        error: invalid value 'host:port' for '[SERVER]': it is neither a host name nor an address; write it like registry.example:5000, or leave it out for Docker Hub
        muster: there is no filter 'name'; this command has server, user
        error: unrecognized subcommand 'login'
    "#]].assert_eq(&said);
}

#[test]
fn rejected_credentials_are_an_error() {
    let rejecting = DaemonState {
        rejects_credentials: true,
        ..world()
    };
    let environment = home().replies(&["hunter2"]);
    let ran = run_within(&environment, rejecting, "registry login -u anna ghcr.io");
    expect![[r#"
        stderr: muster: ghcr.io rejects the login (401 Unauthorized); check the user name and the password
        exit code 1
    "#]].assert_eq(&shown(&ran));
}

#[test]
fn credentials_are_listed_and_removed() {
    check(
        &home(),
        "registry ls",
        expect![[r#"
        SERVER      USER      LOGGED IN
        docker.io   anna      2 hours ago
        ghcr.io     <token>   2 hours ago
        exit code 0
    "#]],
    );
    check(
        &home(),
        "registry ls -q --filter user=anna",
        expect![[r#"
            docker.io
            exit code 0
        "#]],
    );
    let line = "registry ls --format json --filter server=gh";
    check(
        &home(),
        line,
        expect![[r#"
            {"Server":"ghcr.io","User":"<token>","CreatedAt":"2 hours ago","CreatedAtTime":"2026-11-21T22:00:00.000Z"}
            exit code 0
        "#]],
    );
    let ran = check(
        &home(),
        "registry logout",
        expect![[r#"
        the cluster is logged out of docker.io
        exit code 0
    "#]],
    );
    assert_eq!(ran.world.credentials_removed, ["docker.io"]);
}

#[test]
fn a_service_sends_docker_credentials_for_its_image() {
    // "anna:hunter2" and "bert:" in Base64.
    let config = r#"{"auths": {
        "https://index.docker.io/v1/access-token": {"auth": "YW5uYTpub3QgdGhpcw=="},
        "https://index.docker.io/v1/": {"auth": "YW5uYTpodW50ZXIy"},
        "https://registry.example:5000/v2/": {"auth": "YmVydDo=", "identitytoken": "eyJ0"},
        "empty.example": {}
    }}"#;
    let environment = home().file(CONFIG, config);
    let sent_for = |image: &str| {
        let line = format!("service create --name a --detach --with-registry-auth {image}");
        let ran = run_within(&environment, with_credentials(), &line);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        sent_with_services(&ran)
    };
    assert_eq!(sent_for("team/app:1"), ["docker.io anna hunter2 "]);
    assert_eq!(
        sent_for("registry.example:5000/app:1"),
        ["registry.example:5000 bert  eyJ0"]
    );
    let nothing: [&str; 0] = [];
    assert_eq!(sent_for("empty.example/app:1"), nothing);

    let line = "service update --detach --with-registry-auth --image ghcr.io/app:2 web";
    check(
        &environment,
        line,
        expect![[r#"
            web
            stderr: warning: docker has no credentials for ghcr.io (see /home/anna/.docker/config.json); nodes pull with the credentials that `muster registry ls` shows, or without any
            exit code 0
        "#]],
    );
    let line = "service update --detach --with-registry-auth web";
    let ran = run_within(&environment, with_credentials(), line);
    assert_eq!(sent_with_services(&ran), ["docker.io anna hunter2 "]);
    let line = "service create --name a --detach --with-registry-auth app:1";
    check(
        &home(),
        line,
        expect![[r#"
            sa00000000000000000000000
            stderr: warning: docker has no credentials for docker.io (/home/anna/.docker/config.json does not exist); nodes pull with the credentials that `muster registry ls` shows, or without any
            stderr: warning: the image has no tag
            exit code 0
        "#]],
    );
}

#[test]
fn credential_helpers_are_queried() {
    let config = r#"{
        "auths": {"ghcr.io": {}},
        "credsStore": "pass",
        "credHelpers": {"registry.example": "cloud", "broken.example": "broken"}
    }"#;
    let environment = FakeEnvironment::default()
        .variable("DOCKER_CONFIG", "/etc/docker-ci")
        .file("/etc/docker-ci/config.json", config)
        .subprocess(
            "docker-credential-pass",
            "https://index.docker.io/v1/",
            (
                true,
                r#"{"ServerURL":"x","Username":"anna","Secret":"hunter2"}"#,
            ),
        )
        .subprocess(
            "docker-credential-pass",
            "ghcr.io",
            (false, "credentials not found in native keychain\n"),
        )
        .subprocess(
            "docker-credential-cloud",
            "registry.example",
            (true, r#"{"Username":"<token>","Secret":"eyJ0"}"#),
        )
        .subprocess(
            "docker-credential-broken",
            "broken.example",
            (false, "no session; log in to the cloud first\n"),
        );
    let sent_for = |image: &str| {
        let line = format!("service create --name a --detach --with-registry-auth {image}");
        let ran = run_within(&environment, with_credentials(), &line);
        (sent_with_services(&ran), ran.stderr)
    };
    assert_eq!(sent_for("app:1").0, ["docker.io anna hunter2 "]);
    assert_eq!(
        sent_for("registry.example/app:1").0,
        ["registry.example   eyJ0"]
    );
    let mut said = sent_for("ghcr.io/app:1").1;
    said += &sent_for("broken.example/app:1").1;
    expect![[r#"
        warning: docker has no credentials for ghcr.io (see /etc/docker-ci/config.json); nodes pull with the credentials that `muster registry ls` shows, or without any
        warning: the image has no tag
        muster: docker's credential helper docker-credential-broken returned no credentials for broken.example: no session; log in to the cloud first; repair it, or log in with `muster registry login broken.example`
    "#]].assert_eq(&said);
}

#[test]
fn each_service_of_a_stack_gets_the_credentials_of_its_registry() {
    let config = r#"{"auths": {
        "https://index.docker.io/v1/": {"auth": "YW5uYTpodW50ZXIy"},
        "ghcr.io": {"auth": "YW5uYTpodW50ZXIy"}
    }}"#;
    let compose = "services: {a: {image: 'a:1'}, b: {image: 'b:1'}, c: {image: 'ghcr.io/c:1'}}\n";
    let environment = home()
        .file(CONFIG, config)
        .file("/home/me/shop/compose.yml", compose);
    let deploy = |flags: &str| {
        let line = format!("stack deploy -c compose.yml --detach {flags} shop");
        let ran = run_within(&environment, with_credentials(), &line);
        assert_eq!(ran.code, 0, "{}", ran.stderr);
        assert!(sent(&ran).is_empty(), "the cluster's credentials stay");
        let specs = ran
            .world
            .deployed
            .into_iter()
            .filter_map(|request| match request.target? {
                v1::deploy_stack_request::Target::Spec(spec) => Some(spec),
                v1::deploy_stack_request::Target::RollbackTo(_)
                | v1::deploy_stack_request::Target::Run(_) => None,
            });
        let logins = specs
            .flat_map(|spec| spec.services)
            .filter_map(|service| service.login);
        logins.map(|login| login.registry).collect::<Vec<_>>()
    };
    assert_eq!(
        deploy("--with-registry-auth"),
        ["docker.io", "docker.io", "ghcr.io"]
    );
    let nothing: [&str; 0] = [];
    assert_eq!(deploy("--with-registry-auth --dry-run"), nothing);
    assert_eq!(deploy(""), nothing);
}
