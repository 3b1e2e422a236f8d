//! Secrets and configs, and their places in services.

use expect_test::{Expect, expect};
use muster_proto::v1;
use muster_types::file::{FileKind, FileSpec};

use super::{
    super::{
        FakeEnvironment, NOW,
        fake::{CommandResult, DaemonState, run_within},
        objects::{id, service},
    },
    shown, world,
};

pub(super) fn file(kind: FileKind, name: &str) -> v1::File {
    let spec = FileSpec {
        has_placeholders: false,
        kind,
        name: name.to_owned(),
        labels: [("team".to_owned(), "shop".to_owned())].into(),
    };
    v1::File {
        id: id(&format!("e{name}")),
        version: 5,
        created_at: NOW.millis() - 86_400_000,
        updated_at: NOW.millis() - 3_600_000,
        spec: Some((&spec).into()),
        revision: 2,
        is_rotated: false,
    }
}

/// Returns a cluster with two secrets and a config. The service db uses the secret password.
fn with_files() -> DaemonState {
    let mut world = world();
    let db =
        service("--name db --secret password --config source=site,target=/etc/site postgres:17");
    world.services.push(db);
    world.files = vec![
        file(FileKind::Secret, "password"),
        file(FileKind::Secret, "key"),
        file(FileKind::Config, "site"),
    ];
    world.content = b"listen 80;\nroot /srv;\n".to_vec();
    world
}

fn ran(line: &str) -> CommandResult {
    let environment = FakeEnvironment::default()
        .file("pw.txt", "hunter2\n")
        .file("-", "typed")
        .bytes("empty", b"")
        .bytes("large", &vec![0; 2 << 20]);
    run_within(&environment, with_files(), line)
}

fn check(line: &str, expected: Expect) -> DaemonState {
    let ran = ran(line);
    expected.assert_eq(&shown(&ran));
    ran.world
}

#[test]
fn content_comes_from_a_file_or_from_standard_input() {
    for (line, kind, content) in [
        (
            "secret create -l a=b db pw.txt",
            v1::FileKind::Secret,
            "hunter2\n",
        ),
        (
            "config create --label a=b db -",
            v1::FileKind::Config,
            "typed",
        ),
    ] {
        let ran = ran(line);
        assert_eq!(shown(&ran), "fdb0000000000000000000000\nexit code 0\n");
        let created = &ran.world.files_created[0];
        let spec = created.spec.as_ref().expect("a spec");
        assert_eq!((spec.kind(), spec.labels["a"].as_str()), (kind, "b"));
        let sent = created.content.as_ref().expect("content");
        assert_eq!(sent.bytes, content.as_bytes());
    }
}

#[test]
fn mistakes_are_reported_before_anything_is_sent() {
    let mut said = String::new();
    for line in [
        "secret create db",
        "secret create db missing.txt",
        "secret create db empty",
        "secret create db large",
        "config create db large",
        "secret create 'a b' pw.txt",
        "secret update db",
        "service create --secret 'source=a,mode=rw' app:1",
        "service create --secret a --secret source=b,target=a app:1",
        "secret create --driver vault db pw.txt",
    ] {
        let ran = ran(line);
        assert!(ran.code > 0 && ran.world.files_created.is_empty(), "{line}");
        said += ran.stderr.lines().next().unwrap_or_default();
        said += "\n";
    }
    expect![[r#"
        error: the following required arguments were not provided:
        muster: cannot read missing.txt: entity not found; name another file
        muster: the content of secret db is empty; name a file with content, or - for standard input
        muster: the content of secret db is larger than 500KiB; store large files in a volume or in the image
        muster: the content of config db is larger than 1000KiB; store large files in a volume or in the image
        muster: a secret cannot be called "a b"; use up to 64 letters, digits, -, _ and dots, with a letter or digit at each end
        muster: nothing to change was named; add a file with the new content of secret db, or - for standard input
        error: invalid value 'source=a,mode=rw' for '--secret <SECRET>': mode is not an octal mode such as 0440; write it like db or source=db,target=/etc/db,uid=1000,gid=1000,mode=0400
        muster: two files or mounts have the target "/run/secrets/a"; give each a path of its own, like source=db,target=other
        error: unexpected argument '--driver' found
    "#]].assert_eq(&said);
}

#[test]
fn lists() {
    check(
        "secret ls",
        expect![[r#"
        ID                          NAME       REVISION   CREATED        UPDATED
        ekey000000000000000000000   key        2          24 hours ago   about an hour ago
        epassword0000000000000000   password   2          24 hours ago   about an hour ago
        exit code 0
    "#]],
    );
    check(
        "config ls --quiet",
        expect![[r#"
        esite00000000000000000000
        exit code 0
    "#]],
    );
    check(
        "secret ls --filter name=key --format '{{.Name}} {{.Labels}}'",
        expect![[r#"
            key team=shop
            exit code 0
        "#]],
    );
}

#[test]
fn only_configs_show_their_content() {
    check(
        "secret inspect password",
        expect![[r#"
        [
          {
            "ID": "epassword0000000000000000",
            "Version": {
              "Index": 5
            },
            "CreatedAt": "2026-11-21T00:00:00.000Z",
            "UpdatedAt": "2026-11-21T23:00:00.000Z",
            "Spec": {
              "Name": "password",
              "Labels": {
                "team": "shop"
              }
            },
            "Revision": 2,
            "Services": {
              "db": {
                "Revision": 2
              }
            }
          }
        ]
        exit code 0
    "#]],
    );
    check(
        "secret inspect --pretty password",
        expect![[r#"
        ID:                 epassword0000000000000000
        Name:               password
        Labels:             team=shop
        Created:            24 hours ago
        Updated:            about an hour ago
        Revision:           2
        Services:
         db:                revision 2
        exit code 0
    "#]],
    );
    check(
        "config inspect --pretty site",
        expect![[r#"
        ID:                 esite00000000000000000000
        Name:               site
        Labels:             team=shop
        Created:            24 hours ago
        Updated:            about an hour ago
        Revision:           2
        Services:
         db:                revision 2
        Data:
         listen 80;
         root /srv;
        exit code 0
    "#]],
    );
    check(
        "config inspect --format '{{.Spec.Data}}' site",
        expect![[r#"
            bGlzdGVuIDgwOwpyb290IC9zcnY7Cg==
            exit code 0
        "#]],
    );
}

#[test]
fn each_is_removed() {
    let left = check(
        "secret rm key nothing password",
        expect![[r#"
        key
        password
        stderr: muster: no secret nothing
        exit code 1
    "#]],
    );
    assert_eq!(left.files_removed, ["key", "password"]);
}

#[test]
fn an_update_has_new_content_or_labels() {
    let updated = check(
        "secret update --detach password pw.txt",
        expect![[r#"
        password
        exit code 0
    "#]],
    );
    let request = &updated.files_updated[0];
    assert_eq!((request.version, request.labels.len()), (5, 1));
    assert!(request.content.is_some());
    let labelled = check(
        "secret update --label-rm team --label-add a=b password",
        expect![[r#"
            password
            exit code 0
        "#]],
    );
    let request = &labelled.files_updated[0];
    assert_eq!(request.labels, [("a".to_owned(), "b".to_owned())].into());
    assert_eq!(request.content, None);
}

#[test]
fn only_services_that_change_are_waited_for() {
    let mut world = with_files();
    let pin = |revision| v1::FilePin {
        file_id: id("epassword"),
        revision,
    };
    let db = world.services.last_mut().expect("db");
    let task = db.spec.as_mut().unwrap().task.as_mut().unwrap();
    // The fake daemon responds that revision 3 is the newest.
    task.container.as_mut().unwrap().files[0].pin = Some(pin(3));
    let environment = FakeEnvironment::default().file("pw.txt", "hunter2");
    let ran = run_within(&environment, world, "secret update password pw.txt");
    assert_eq!(shown(&ran), "password\nexit code 0\n");
}

#[test]
fn a_service_shows_its_files() {
    check(
        "service inspect --format '{{json .Spec.TaskTemplate.ContainerSpec.Secrets}}' db",
        expect![[r#"
            [{"SecretID":null,"SecretName":"password","Revision":null,"File":{"Name":"password","UID":"0","GID":"0","Mode":292}}]
            exit code 0
        "#]],
    );
    let shown = ran("service inspect --pretty db").stdout;
    let lines = shown.lines().map(str::trim);
    let lines = lines.filter(|line| line.contains(" at /"));
    expect![[r#"
        Secrets:           password at /run/secrets/password
        Configs:           site at /etc/site"#]]
    .assert_eq(&lines.collect::<Vec<_>>().join("\n"));
}

#[test]
fn files_of_a_service_change_by_name_and_by_target() {
    let ran = ran(
        "service update --detach --secret-rm password --secret-add source=key,target=password --config-rm nothing db",
    );
    expect![[r#"
        db
        stderr: warning: --config-rm nothing: there is no match, so nothing is removed
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
    let update = ran.world.updated[0].clone();
    assert!(update.names_files);
    let container = update.spec.unwrap().task.unwrap().container.unwrap();
    let files = container.files.iter();
    let files: Vec<_> = files.map(|file| (&*file.name, &*file.target)).collect();
    assert_eq!(files, [("site", "/etc/site"), ("key", "password")]);
}

#[test]
fn a_name_alone_moves_a_service_to_the_newest_revision() {
    let mut world = with_files();
    world.services = vec![service(
        "--name db --secret source=password,target=pw,uid=7,mode=0400 postgres:17",
    )];
    let line = "service update --detach --secret-add password db";
    let ran = run_within(&FakeEnvironment::default(), world, line);
    let spec = ran.world.updated[0].clone().spec.expect("a spec");
    let files = spec.task.unwrap().container.unwrap().files;
    let files: Vec<_> = files
        .iter()
        .map(|file| (&*file.target, file.uid, file.mode, file.pin.is_none()))
        .collect();
    assert_eq!(files, [("pw", 7, 0o400, true)]);
}
