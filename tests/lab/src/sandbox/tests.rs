//! A sandbox reports each way in which its test can exit, and leaves nothing behind.

use std::{
    env,
    fs::{self, File},
    io::ErrorKind,
    net::UdpSocket,
    path::{Path, PathBuf},
    process::{self, Command, Stdio},
};

use tempfile::TempDir;

use crate::{require, wait};

/// The tests below run this one with `ENDING` and `EVIDENCE`.
#[muster_lab::test(gate)]
fn subject() {
    assert_eq!(env::home_dir(), Some(env::temp_dir()));
    let (Ok(ending), Ok(evidence)) = (env::var("ENDING"), env::var("EVIDENCE")) else {
        return;
    };
    let dir = TempDir::with_prefix("node").unwrap();
    fs::write(dir.path().join("daemon.log"), "a line of the daemon").unwrap();
    // The child holds the lock for as long as it runs.
    let lock = File::open(&evidence).unwrap();
    lock.lock().unwrap();
    let child = Command::new("sleep").arg("600").stdin(lock).spawn();
    std::os::unix::fs::symlink(env::temp_dir(), Path::new(&evidence).join("sandbox")).unwrap();
    match ending.as_str() {
        "panic" => assert_eq!(1 + 1, 3, "the assertion"),
        "exit" => process::exit(0),
        "hang" => drop(child.unwrap().wait()),
        _ => require!(require::command(&["no-such-program"])),
    }
}

struct SubjectRun {
    command: Command,
    evidence: TempDir,
}

impl SubjectRun {
    fn new(ending: &str) -> Self {
        let evidence = TempDir::new().unwrap();
        // The logs go beside the executable.
        let copy = evidence.path().join("debug/deps/tests");
        let mut install = Command::new("install");
        install
            .arg("-D")
            .arg(env::current_exe().unwrap())
            .arg(&copy);
        assert!(install.status().unwrap().success());
        let mut command = Command::new(copy);
        command
            .arg("::subject::")
            .env("ENDING", ending)
            .env("EVIDENCE", evidence.path())
            .env(require::SKIP_LOG, evidence.path().join("skips"));
        Self { command, evidence }
    }

    fn finish(&mut self, passes: bool, expected: &str) {
        let output = self.command.output().unwrap();
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.success(), passes, "{printed}");
        assert!(printed.contains(expected), "{printed}");
    }

    fn sandbox(&self) -> PathBuf {
        wait::until("the test to start", || {
            fs::read_link(self.evidence.path().join("sandbox"))
        })
    }

    fn wait_removed(&self) {
        let sandbox = self.sandbox();
        let lock = File::open(self.evidence.path()).unwrap();
        wait::until("the test's child to exit", || lock.try_lock());
        wait::until("the sandbox to be removed", || {
            fs::metadata(&sandbox).err().ok_or("it exists")
        });
        for root in ["/sys/fs/cgroup", "/sys/fs/cgroup/memory"] {
            let cgroup = format!("{root}/muster-{}", sandbox.file_name().unwrap().display());
            assert!(!Path::new(&cgroup).exists(), "{cgroup}");
        }
    }
}

#[test]
fn a_failure_has_its_assertion_and_keeps_the_logs() {
    let mut run = SubjectRun::new("panic");
    run.finish(false, "the assertion");
    run.wait_removed();
    let logs = format!(
        "grep daemon {}/test-logs/*/node*/daemon.log",
        run.evidence.path().display()
    );
    require::command(&["sh", "-c", &logs]).unwrap();
}

#[test]
fn an_early_exit_is_no_success() {
    let mut run = SubjectRun::new("exit");
    run.finish(false, "the test did not finish");
    run.wait_removed();
}

#[test]
fn a_test_that_hangs_times_out() {
    let mut run = SubjectRun::new("hang");
    run.command.env(super::TIMEOUT_SECONDS, "1");
    run.finish(false, "timed out after 1s");
}

#[test]
fn a_skip_is_counted_and_has_its_reason() {
    let mut run = SubjectRun::new("skip");
    run.finish(true, "1 of the passed tests did not run");
    assert_eq!(
        fs::read_to_string(run.evidence.path().join("skips")).unwrap(),
        "SKIPPED sandbox::tests::subject::sandbox: it needs `no-such-program`\n"
    );
}

#[test]
fn a_killed_harness_leaves_nothing() {
    let mut run = SubjectRun::new("hang");
    let mut harness = run.command.stdout(Stdio::null()).spawn().unwrap();
    assert!(run.sandbox().exists());
    harness.kill().unwrap();
    harness.wait().unwrap();
    run.wait_removed();
}

#[muster_lab::test(gate)]
fn there_is_no_route_out_and_no_engine() {
    require!(require::root());
    // This looks up a route, and sends nothing.
    let routed = UdpSocket::bind("0.0.0.0:0")
        .unwrap()
        .connect("203.0.113.1:9");
    assert_eq!(routed.unwrap_err().kind(), ErrorKind::NetworkUnreachable);
    assert!(!Path::new(crate::docker::SOCKET).exists());
}
