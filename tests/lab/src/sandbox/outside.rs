//! Creates the sandbox of a test, and turns the result from inside into that of the test.

use std::{
    env,
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use tempfile::TempDir;

use super::{ContainerEngine, FAILED, FINISHED, LOG_DIR, SKIPPED, TestSpec, Timers, slots};
use crate::{BOOT_SCRIPT, require};

const OUTPUT: &str = "output.log";
/// Time beyond a test's timeout for its sandbox to start, and to save its logs.
const GRACE: Duration = Duration::from_secs(60);
/// A sandbox competes for CPU time like this many processes, which is about what a small cluster has.
const CPU_WEIGHT: &str = "10";

#[track_caller]
pub(super) fn run(test: &TestSpec) {
    require!(test.engine.map_or(Ok(()), requirements));
    let _slots = slots::acquire(test.alone);
    let logs = log_dir(test).expect("a directory for the test's logs");
    let status = supervise(test, logs.path()).expect("the sandbox starts");
    let read = |name: &str| {
        let bytes = fs::read(logs.path().join(name)).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    };
    let output = read(OUTPUT).unwrap_or_default();
    // The indent distinguishes the inner harness's lines from those of this one.
    output.lines().for_each(|line| println!("  | {line}"));
    if !status.success() || read(FINISHED).is_none() {
        let failure = read(FAILED).unwrap_or_else(|| {
            format!(
                "the test did not finish ({status}): {}",
                output.lines().last().unwrap_or_default()
            )
        });
        panic!("logs are in {}\n{failure}", logs.keep().display());
    }
    if let Some(why) = read(SKIPPED) {
        require::skip(&why);
    }
}

fn requirements(engine: ContainerEngine) -> Result<(), String> {
    require::root()?;
    require::command(&["nft", "--version"])?;
    match engine {
        ContainerEngine::Embedded => Ok(()),
        ContainerEngine::Docker => crate::docker::present(),
    }
}

/// Creates `target/test-logs/TEST-RANDOM`, or a temporary directory if another user has built the tests.
fn log_dir(test: &TestSpec) -> io::Result<TempDir> {
    let prefix = format!("{}-", test.name().replace("::", "."));
    let executable = env::current_exe()?;
    let target = executable
        .ancestors()
        .nth(3)
        .map_or_else(env::temp_dir, PathBuf::from);
    let parent = target.join("test-logs");
    fs::create_dir_all(&parent)
        .and_then(|()| TempDir::with_prefix_in(&prefix, parent))
        .or_else(|_| TempDir::with_prefix(&prefix))
}

fn supervise(test: &TestSpec, logs: &Path) -> io::Result<ExitStatus> {
    // The name is short, because the path of a socket has at most 107 bytes.
    let dir = TempDir::with_prefix("lab")?;
    let output = File::create(logs.join(OUTPUT))?;
    // In a session of its own, the supervisor outlives a Ctrl-C.
    let mut command = Command::new("setsid");
    command.args(["bash", "-c", include_str!("supervise.sh"), "supervise"]);
    if require::root().is_ok() {
        command.args(["unshare", "--net", "bash", "-ec", BOOT_SCRIPT, "boot"]);
        command.args(["bash", "-ec", include_str!("init.sh"), "init"]);
    }
    set_environment(&mut command, test, dir.path());
    let mut supervisor = command
        .arg(env::current_exe()?)
        .args([
            "--exact",
            test.name(),
            "--include-ignored",
            "--nocapture",
            "--quiet",
        ])
        .env(LOG_DIR, logs)
        .stdin(Stdio::piped())
        .stdout(output.try_clone()?)
        .stderr(output)
        .spawn()?;
    let input = supervisor.stdin.take();
    let limit = test.timeout() + GRACE;
    let (_running, finished) = mpsc::channel::<()>();
    thread::spawn(move || {
        let _ = finished.recv_timeout(limit);
        drop(input);
    });
    supervisor.wait()
}

/// Keeps the user's own clusters, engines and proxies from the test.
fn set_environment(command: &mut Command, test: &TestSpec, dir: &Path) {
    const PREFIXES: [&str; 7] = [
        "DOCKER_",
        "XDG_",
        "RUST_LOG",
        "MUSTER_HOST",
        "MUSTER_CON",
        "MUSTER_TOKEN",
        "MUSTER_ELECTION_",
    ];
    for (name, _) in env::vars_os() {
        let upper = name.to_string_lossy().to_uppercase();
        if upper.ends_with("_PROXY") || PREFIXES.iter().any(|prefix| upper.starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    let id = dir.file_name().unwrap_or_default().display();
    command
        .envs(["SANDBOX", "TMPDIR", "HOME"].map(|name| (name, dir)))
        .envs([("NAME", "sandbox"), ("CPU_WEIGHT", CPU_WEIGHT)])
        .env("CGROUP", format!("muster-{id}"));
    // Released binaries ignore the variable. They would reject the flag.
    if test.timers != Timers::Production {
        command.env("MUSTER_ELECTION_TIMEOUT", "2s");
    }
}
