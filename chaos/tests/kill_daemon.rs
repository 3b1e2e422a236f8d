//! Tests a whole run with a stand-in for `muster` that keeps its promises, and with one that does
//! not.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output},
};

fn chaos(dir: &Path, fault: &str, args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_muster-chaos"));
    command
        .args(args)
        .env("TMPDIR", dir)
        .env("FAULT", fault)
        .output()
        .expect("muster-chaos runs")
}

fn kill_daemon(dir: &Path, fault: &str) -> (Output, String) {
    let stand_in = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/stand-in.sh");
    let args = [
        "kill-daemon",
        "--rounds",
        "3",
        "--seed",
        "3",
        "--keep",
        "--muster",
        stand_in,
    ];
    let output = chaos(dir, fault, &args);
    let said = format!(
        "{}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    (output, said)
}

fn kept(said: &str) -> PathBuf {
    let line = said
        .lines()
        .find_map(|line| line.strip_prefix("kept "))
        .expect("the report names the directory");
    PathBuf::from(line.trim())
}

/// The run waits for every daemon that it started, so the process must be gone.
fn assert_daemon_is_gone(kept: &Path) {
    let pid = fs::read_to_string(kept.join("muster.sock.pid")).expect("the stand-in wrote it");
    let alive = fs::read(format!("/proc/{}/cmdline", pid.trim())).unwrap_or_default();
    assert!(
        !alive.starts_with(b"sleep\x00600"),
        "the daemon outlived its run"
    );
}

#[test]
fn a_daemon_that_loses_no_write_passes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (output, said) = kill_daemon(dir.path(), "");
    assert!(output.status.success(), "{said}");
    assert!(
        said.contains("verdict   0 violations") && said.ends_with("passed\n"),
        "{said}"
    );
    assert!(!said.contains("writes    0 acknowledged"), "{said}");
    assert_daemon_is_gone(&kept(&said));
}

#[test]
fn a_panic_fails_the_run_even_if_the_daemon_continues() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (output, said) = kill_daemon(dir.path(), "panic");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains(
            "violation the daemon panicked: thread 'leader' panicked at manager/src/leader.rs"
        ),
        "{said}"
    );
    assert!(
        said.contains("verdict   0 violations"),
        "nothing was lost: {said}"
    );
}

#[test]
fn lost_writes_fail_the_run_and_a_later_check_of_its_history() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (output, said) = kill_daemon(dir.path(), "forget");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("but it must be present with K"), "{said}");
    assert!(
        said.contains(
            "FAILED; once more: muster-chaos kill-daemon --rounds 3 --clients 3 --seed 3"
        ),
        "{said}"
    );
    assert_daemon_is_gone(&kept(&said));

    let history = kept(&said).join("history.jsonl");
    let again = chaos(
        dir.path(),
        "",
        &["check", history.to_str().expect("temporary paths are text")],
    );
    assert_eq!(again.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&again.stdout).contains("but it must be present with K"));
}

/// Returns the directory that the error of a run names.
fn kept_after_error(said: &str) -> PathBuf {
    let (_, rest) = said.split_once("logs kept in ").expect(said);
    rest.split_once(": ").expect(said).0.into()
}

#[test]
fn a_daemon_that_exits_by_itself_stops_the_run() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (output, said) = kill_daemon(dir.path(), "exit");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("exited by itself (exit status: 3); the end of its log:\nthe log is damaged"),
        "{said}"
    );
    let page = fs::read_to_string(kept_after_error(&said).join("index.html")).expect("a page");
    assert!(page.contains("<b>completion</b>"), "{page}");
}

#[test]
fn a_signal_stops_the_run_and_its_daemon() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (output, said) = kill_daemon(dir.path(), "signal");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("interrupted by a signal"), "{said}");
    assert_daemon_is_gone(&kept_after_error(&said));
}
