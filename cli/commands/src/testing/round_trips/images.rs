//! Images of this host: their commands, and the file of `muster image load`.

use expect_test::{Expect, expect};
use muster_proto::v1;

use super::{
    super::{
        FakeEnvironment, NOW,
        fake::{CommandResult, DaemonState, run_within},
    },
    shown,
};

fn image(id: &str, tags: &[&str], used: bool) -> v1::Image {
    v1::Image {
        id: format!("sha256:{}", id.repeat(32)),
        tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
        digests: Vec::new(),
        size_bytes: 5_300_000,
        created_at: Some(NOW.millis() - 7_200_000),
        used,
    }
}

fn with_images() -> DaemonState {
    let pinned = v1::Image {
        digests: vec![format!("ghcr.io/anna/db@sha256:{}", "cd".repeat(32))],
        created_at: None,
        ..image("0b", &[], false)
    };
    DaemonState {
        images: vec![
            image("0a", &["web:1.0", "10.0.0.9:5000/web:1.0"], true),
            pinned,
        ],
        ..DaemonState::default()
    }
}

fn check_within(environment: &FakeEnvironment, line: &str, expected: Expect) -> CommandResult {
    let ran = run_within(environment, with_images(), line);
    expected.assert_eq(&shown(&ran));
    ran
}

fn check(line: &str, expected: Expect) -> CommandResult {
    check_within(&FakeEnvironment::default(), line, expected)
}

#[test]
fn a_list_has_a_line_for_each_name() {
    check(
        "image ls",
        expect![[r#"
        IMAGE ID       REPOSITORY          TAG       CREATED       SIZE
        0a0a0a0a0a0a   web                 1.0       2 hours ago   5.054MiB
        0a0a0a0a0a0a   10.0.0.9:5000/web   1.0       2 hours ago   5.054MiB
        0b0b0b0b0b0b   ghcr.io/anna/db     <none>    N/A           5.054MiB
        exit code 0
    "#]],
    );
    check(
        "image ls --quiet",
        expect![[r#"
        0a0a0a0a0a0a
        0b0b0b0b0b0b
        exit code 0
    "#]],
    );
    let format = "{{.Repository}} {{.Tag}} {{.Digest}} {{.InUse}}";
    check(
        &format!("image ls --no-trunc --format '{format}'"),
        expect![[r#"
        web 1.0 <none> true
        10.0.0.9:5000/web 1.0 <none> true
        ghcr.io/anna/db <none> sha256:cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd false
        exit code 0
    "#]],
    );
}

#[test]
fn an_archive_is_loaded_from_a_file_or_a_pipe() {
    let archive = vec![7; 1_000_000];
    let environment = FakeEnvironment::default()
        .bytes("web.tar", &archive)
        .bytes("-", b"abc");
    let ran = check_within(
        &environment,
        "image load web.tar",
        expect![[r#"
        web:1.0
        stderr: unpacking web:1.0
        exit code 0
    "#]],
    );
    assert!(ran.world.images_loaded == [archive]);
    let ran = check_within(
        &environment,
        "image load -",
        expect![[r#"
        web:1.0
        stderr: unpacking web:1.0
        exit code 0
    "#]],
    );
    assert_eq!(ran.world.images_loaded, [b"abc"]);
}

#[test]
fn a_missing_file_and_an_empty_one_are_explained() {
    check(
        "image load none.tar",
        expect![[r#"
        stderr: muster: cannot read none.tar: entity not found; write one with `docker save --output FILE NAME:TAG`
        exit code 1
    "#]],
    );
    let empty = FakeEnvironment::default().bytes("empty.tar", b"");
    check_within(
        &empty,
        "image load empty.tar",
        expect![[r#"
        stderr: muster: the archive is empty
        exit code 1
    "#]],
    );
}

#[test]
fn a_pull_uses_docker_credentials_on_request() {
    let config = r#"{"auths": {"ghcr.io": {"auth": "YW5uYTpodW50ZXIy"}}}"#;
    let environment = FakeEnvironment::default()
        .variable("HOME", "/home/anna")
        .file("/home/anna/.docker/config.json", config);
    let ran = check_within(
        &environment,
        "image pull ghcr.io/anna/web:1",
        expect![[r#"
        sha256:abababababababababababababababababababababababababababababababab
        stderr: pulling
        exit code 0
    "#]],
    );
    assert_eq!(ran.world.images_pulled[0].login, None);
    let with_credentials = "image pull --with-registry-auth ghcr.io/anna/web:1";
    let ran = check_within(
        &environment,
        with_credentials,
        expect![[r#"
        sha256:abababababababababababababababababababababababababababababababab
        stderr: pulling
        exit code 0
    "#]],
    );
    let login = ran.world.images_pulled[0].login.clone();
    assert_eq!(login.expect("docker's").username, "anna");
    check_within(
        &environment,
        "image pull --with-registry-auth web:1",
        expect![[r#"
            stderr: muster: docker has no credentials for docker.io (see /home/anna/.docker/config.json); run `docker login docker.io` first, or leave --with-registry-auth out
            exit code 1
        "#]],
    );
    check(
        "image pull https://ghcr.io/web",
        expect![[r#"
        stderr: error: invalid value 'https://ghcr.io/web' for '<IMAGE>': it starts with https://; leave out https://
        stderr: 
        stderr: For more information, try '--help'.
        exit code 2
    "#]],
    );
}

#[test]
fn each_image_is_removed_or_explained() {
    let ran = check(
        "image rm none:1 web:1.0",
        expect![[r#"
        web:1.0
        stderr: muster: this host has no image none:1
        exit code 1
    "#]],
    );
    assert_eq!(ran.world.images_removed, ["web:1.0"]);
}

#[test]
fn a_clean_up_names_what_it_removes() {
    check(
        "image prune",
        expect![[r#"
        stderr: muster: there is no terminal to confirm on; repeat with --force to remove the images
        exit code 2
    "#]],
    );
    let yes = FakeEnvironment::default().replies(&["y"]);
    check_within(
        &yes,
        "image prune",
        expect![[r#"
        sha256:0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b
        stderr: 1 image removed, 5MiB free again
        exit code 0
    "#]],
    );
    let no = FakeEnvironment::default().replies(&[""]);
    check_within(
        &no,
        "image prune --all",
        expect![[r#"
        stderr: muster: not confirmed, nothing was removed
        exit code 1
    "#]],
    );
    check(
        "image prune --force",
        expect![[r#"
        sha256:0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b0b
        stderr: 1 image removed, 5MiB free again
        exit code 0
    "#]],
    );
    let used = DaemonState {
        images: vec![image("0a", &["web:1.0"], true)],
        ..DaemonState::default()
    };
    let ran = run_within(
        &FakeEnvironment::default(),
        used,
        "image prune --all --force",
    );
    expect![[r#"
        stderr: there is no unused image to remove
        exit code 0
    "#]]
    .assert_eq(&shown(&ran));
}

#[test]
fn a_clean_up_of_the_cluster_reports_each_node() {
    use v1::node_cleanup::Outcome;
    let node = |name: &str, outcome: Outcome, errors: &[&str]| v1::NodeCleanup {
        node_name: name.to_owned(),
        outcome: outcome.into(),
        removed: (outcome == Outcome::Done).then(|| v1::CleanedUp {
            containers: 3,
            images: vec!["web:1".to_owned()],
            image_bytes: 5 << 20,
            errors: errors.iter().map(|error| (*error).to_owned()).collect(),
        }),
        ..v1::NodeCleanup::default()
    };
    let world = || DaemonState {
        cleanups: vec![
            node("d", Outcome::TimedOut, &[]),
            node("c", Outcome::Unreachable, &[]),
            node("b", Outcome::Done, &["image db:1 remains: busy"]),
            node("a", Outcome::Done, &[]),
        ],
        ..DaemonState::default()
    };
    let declined = FakeEnvironment::default().replies(&["n"]);
    let ran = run_within(&declined, world(), "image prune --cluster");
    assert_eq!(ran.world.cleanups.len(), 4, "no request was sent");
    let ran = run_within(
        &FakeEnvironment::default(),
        world(),
        "image prune --cluster --force",
    );
    expect![[r#"
        NODE      CONTAINERS   IMAGES    IMAGE SIZE   RESULT
        a         3            1         5MiB         done
        b         3            1         5MiB         image db:1 remains: busy
        c         -            -         -            unreachable; it cleans up by itself once it is back
        d         -            -         -            timed out; check its engine
        stderr: muster: the clean-up is incomplete on 3 nodes; repair what the table shows, then repeat the command
        exit code 1
    "#]]
    .assert_eq(&shown(&ran));
}
