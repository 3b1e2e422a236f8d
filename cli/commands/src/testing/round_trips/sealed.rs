//! Backups that are created, rejected and restored.

use std::{fs, path::Path};

use expect_test::expect;
use muster_proto::v1;
use ring::digest::{SHA256, digest};

use super::{
    super::{
        FakeEnvironment,
        fake::{CommandResult, DaemonState, run, run_within},
    },
    shown, world,
};

/// Returns content that passes for a complete backup until somebody restores it.
fn content() -> Vec<u8> {
    let mut bytes: Vec<u8> = (0..149_968).map(|at: u32| (at * 7 % 251) as u8).collect();
    bytes.extend(digest(&SHA256, &bytes).as_ref());
    bytes
}

fn knowing() -> DaemonState {
    DaemonState {
        backup: content(),
        ..world()
    }
}

/// Returns the output with the directory's name replaced.
fn printed(ran: &CommandResult, dir: &Path) -> String {
    shown(ran).replace(&dir.display().to_string(), "DIR")
}

fn with_passphrase(passphrase: &str, world: DaemonState, line: &str) -> CommandResult {
    run_within(
        &FakeEnvironment::default().variable("MUSTER_PASSPHRASE", passphrase),
        world,
        line,
    )
}

#[test]
fn a_backup_is_made_and_restored() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("c.backup");
    let shown_file = file.display();
    let ran = with_passphrase("correct horse", knowing(), &format!("backup {shown_file}"));
    expect![[r#"
        the backup is in DIR/c.backup (146.6KiB); restore it with `muster restore DIR/c.backup` on a host that is in no cluster
        exit code 0
    "#]].assert_eq(&printed(&ran, dir.path()));

    let ran = with_passphrase("battery staple", knowing(), &format!("backup {shown_file}"));
    expect![[r#"
        stderr: muster: DIR/c.backup exists already and is kept; name another file, or replace it with --force
        exit code 1
    "#]]
    .assert_eq(&printed(&ran, dir.path()));

    let none = DaemonState {
        managers: vec!["10.0.0.9:7377".to_owned()],
        ..DaemonState::default()
    };
    let restore = format!("restore --advertise-addr 10.0.0.9 {shown_file}");
    let typed = FakeEnvironment::default().replies(&["correct horse"]);
    let ran = run_within(&typed, none.clone(), &restore);
    expect![[r#"
        cluster c100000000000000000000000 is restored from the backup, with 2 services and 3 nodes: this node (d900000000000000000000000) is its only manager, at 10.0.0.9:7377

        to add a manager to this cluster, run on its host:

            muster join --token MST-1-role_manager 10.0.0.9:7377

        stderr: the join tokens of the backup are revoked
        exit code 0
    "#]].assert_eq(&printed(&ran, dir.path()));
    let [settings, rest @ ..] = ran.world.restored.as_slice() else {
        panic!("nothing was sent")
    };
    assert_eq!(
        (settings.advertise_addr.as_deref(), settings.bytes.len()),
        (Some("10.0.0.9"), 0)
    );
    let sent: Vec<u8> = rest
        .iter()
        .flat_map(|message| message.bytes.clone())
        .collect();
    assert!(sent == content());

    let ran = run(none.clone(), &restore);
    assert!(
        ran.code == 1 && ran.stderr.contains("there is no terminal to prompt"),
        "{}",
        ran.stderr
    );
    let ran = with_passphrase("battery staple", none, &restore);
    expect![[r#"
        stderr: muster: cannot restore DIR/c.backup: the passphrase is not the one it was encrypted with; try again with the right one
        exit code 1
    "#]].assert_eq(&printed(&ran, dir.path()));
    assert_eq!(ran.world.restored, Vec::<v1::RestoreRequest>::new());
}

#[test]
fn a_passphrase_is_typed_twice_and_long_enough() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!("backup {}", dir.path().join("c.backup").display());
    let typed = |replies: &[&str]| {
        run_within(
            &FakeEnvironment::default().replies(replies),
            knowing(),
            &line,
        )
    };
    for (replies, said) in [
        (
            ["correct horse", "correct house"].as_slice(),
            "the passphrases differ",
        ),
        (["horse"].as_slice(), "too short"),
    ] {
        let ran = typed(replies);
        assert!(ran.code == 1 && ran.stderr.contains(said), "{}", ran.stderr);
        assert_eq!(
            ran.world.backup_requests, 0,
            "no stream waits for who types"
        );
    }
    let ran = run(
        DaemonState {
            unavailable_left: 1,
            ..knowing()
        },
        &line,
    );
    assert!(
        ran.code == 1 && ran.stderr.contains("no leader"),
        "nobody types for nothing: {}",
        ran.stderr
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    assert_eq!(typed(&["correct horse", "correct horse"]).code, 0);
}

#[test]
fn files_with_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("c.backup");
    let environment = FakeEnvironment::default()
        .file("/key", &"k".repeat(32))
        .file("/other", &"o".repeat(32))
        .file("/short", "k")
        .file("/passphrase", "correct horse\n")
        .file("/empty", "\n");
    let at = |line: &str| {
        run_within(
            &environment,
            knowing(),
            &format!("{line} {}", file.display()),
        )
    };
    for (line, code, said) in [
        ("backup --key-file /none", 1, "cannot read /none"),
        (
            "backup --key-file /short",
            1,
            "fewer than 32 bytes; make one with `head -c 32 /dev/urandom > /short`",
        ),
        (
            "backup --passphrase-file /empty",
            1,
            "the first line of /empty is empty",
        ),
        (
            "backup --passphrase-file /passphrase --key-file /key",
            2,
            "cannot be used with",
        ),
        (
            "backup --key-file /key",
            0,
            "muster restore --key-file /key ",
        ),
        ("restore", 1, "encrypted with a key file"),
        (
            "restore --passphrase-file /passphrase",
            1,
            "encrypted with a key file",
        ),
        (
            "restore --key-file /other",
            1,
            "the key file is not the one",
        ),
        (
            "restore --key-file /short",
            1,
            "cannot be the complete key of this backup; name the right file",
        ),
        ("restore --key-file /key", 0, ""),
        (
            "backup --force --passphrase-file /passphrase",
            0,
            "muster restore --passphrase-file /passphrase ",
        ),
        ("restore --key-file /key", 1, "encrypted with a passphrase"),
        ("restore --passphrase-file /passphrase", 0, ""),
    ] {
        let ran = at(line);
        assert!(
            ran.code == code && shown(&ran).contains(said),
            "{line}: {}",
            shown(&ran)
        );
        assert_eq!(
            ran.world.restored.is_empty(),
            !(code == 0 && line.starts_with("restore")),
            "{line}"
        );
    }
}

/// Key derivation from a passphrase takes a while.
#[test]
fn an_impossible_backup_fails_before_the_passphrase_prompt() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("c.backup");
    assert_eq!(
        with_passphrase(
            "correct horse",
            knowing(),
            &format!("backup {}", file.display())
        )
        .code,
        0
    );
    let world = DaemonState {
        no_beginning: Some("this host is in cluster c1 already"),
        ..DaemonState::default()
    };
    let ran = run(world, &format!("restore {}", file.display()));
    assert!(
        ran.code == 1 && ran.stderr.contains("in cluster c1 already"),
        "{}",
        ran.stderr
    );
}

#[test]
fn a_stream_that_breaks_is_begun_again_and_leaves_no_file_where_it_breaks_each_time() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!("backup {}", dir.path().join("c.backup").display());
    let ran = with_passphrase(
        "correct horse",
        DaemonState {
            breaks_left: u32::MAX,
            ..knowing()
        },
        &line,
    );
    assert_eq!(
        ran.world.backup_requests, 5,
        "again and again, and not for ever"
    );
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    expect![[r#"
        stderr: lost the connection to the daemon or the leader; starting the backup again
        stderr: muster: every attempt lost the connection to the daemon or the leader, and no file was written; check with `muster info` that there is a leader, then run the command again
        exit code 1
    "#]].assert_eq(&shown(&ran));

    // The attempts have no common time limit, because each takes as long as it needs.
    let ran = with_passphrase(
        "correct horse",
        DaemonState {
            breaks_left: 4,
            ..knowing()
        },
        &line,
    );
    expect![[r#"
        the backup is in DIR/c.backup (146.6KiB); restore it with `muster restore DIR/c.backup` on a host that is in no cluster
        stderr: lost the connection to the daemon or the leader; starting the backup again
        exit code 0
    "#]].assert_eq(&printed(&ran, dir.path()));
    assert_eq!(
        (
            ran.world.backup_requests,
            fs::read_dir(dir.path()).unwrap().count()
        ),
        (5, 1)
    );
}

#[test]
fn a_silently_truncated_stream_leaves_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!("backup {}", dir.path().join("c.backup").display());
    for bytes in [0, 1, 100_000, 149_999] {
        let cut = DaemonState {
            backup: content()[..bytes].to_vec(),
            ..world()
        };
        let ran = with_passphrase("correct horse", cut, &line);
        assert!(
            ran.code == 1 && ran.stderr.contains("the backup is incomplete"),
            "{bytes}: {}",
            ran.stderr
        );
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

#[test]
fn a_file_that_is_damaged_or_no_backup_reaches_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("c.backup");
    let restore = || {
        with_passphrase(
            "correct horse",
            DaemonState::default(),
            &format!("restore {}", file.display()),
        )
    };
    let rejected = |said: &str| {
        let ran = restore();
        assert!(
            ran.code == 1 && ran.world.restored.is_empty(),
            "{}",
            ran.stderr
        );
        assert!(ran.stderr.contains(said), "{}", ran.stderr);
    };
    rejected("; name the file that `muster backup` wrote");
    fs::create_dir(&file).unwrap();
    rejected("; name a file in that directory");
    fs::remove_dir(&file).unwrap();
    fs::write(&file, "services: []").unwrap();
    rejected("it is not a backup");
    fs::remove_file(&file).unwrap();
    assert_eq!(
        with_passphrase(
            "correct horse",
            knowing(),
            &format!("backup {}", file.display())
        )
        .code,
        0
    );
    let whole = fs::read(&file).unwrap();
    fs::write(&file, &whole[..whole.len() - 1]).unwrap();
    rejected("it is truncated");
    let mut damaged = whole;
    damaged[100_000] ^= 1;
    fs::write(&file, &damaged).unwrap();
    rejected("it is damaged near byte");
}
