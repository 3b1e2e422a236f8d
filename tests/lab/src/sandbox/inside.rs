//! Runs a test's body in its sandbox, and saves the evidence of a failure before the test's cleanup removes it.

use std::{
    env,
    fmt::Display,
    fs::{self, File},
    io::Write,
    panic,
    path::{Path, PathBuf},
    process::{self, Command},
    sync::OnceLock,
    thread,
};

use nix::unistd::{Pid, getppid, getsid};

use super::{ContainerEngine, FAILED, FINISHED, SKIPPED, TestSpec};
use crate::docker::DockerEngine;

/// Levels of directories that are searched for logs. Below them are the files of images and volumes.
const LOG_DEPTH: usize = 5;

static RUNNING: OnceLock<(&TestSpec, PathBuf)> = OnceLock::new();

/// Returns the test of this process, or `None` outside of a sandbox, as in a benchmark.
#[must_use]
pub fn current() -> Option<&'static TestSpec> {
    RUNNING.get().map(|(test, _)| *test)
}

/// Returns false outside of a sandbox.
pub(crate) fn record_skip(why: &dyn Display) -> bool {
    let Some((_, logs)) = RUNNING.get() else {
        return false;
    };
    fs::write(logs.join(SKIPPED), why.to_string()).expect("the logs are writable");
    true
}

pub(super) fn run(test: &'static TestSpec, logs: PathBuf) {
    let (_, logs) = RUNNING.get_or_init(|| (test, logs));
    let print = panic::take_hook();
    panic::set_hook(Box::new(move |panic| {
        record_failure(logs, panic);
        print(panic);
    }));
    thread::spawn(|| {
        thread::sleep(test.timeout());
        record_failure(logs, &format!("timed out after {:?}", test.timeout()));
        process::exit(1);
    });
    let _docker = (test.engine == Some(ContainerEngine::Docker)).then(DockerEngine::of_sandbox);
    (test.body)();
    fs::write(logs.join(FINISHED), "").expect("the logs are writable");
}

/// Ignores errors, which would hide that of the test.
fn record_failure(logs: &Path, message: &dyn Display) {
    let failed = File::options()
        .create(true)
        .append(true)
        .open(logs.join(FAILED));
    let _ = failed.and_then(|mut failed| writeln!(failed, "{message}"));
    if let Ok(file) = File::create_new(logs.join("processes")) {
        // Without a namespace, other sessions have the user's own processes.
        let session = getsid(None).map_or(0, Pid::as_raw);
        let selection = if getppid().as_raw() == 1 {
            "-e".to_owned()
        } else {
            format!("-s{session}")
        };
        let _ = Command::new("ps")
            .args(["-fwwH", &selection])
            .stdout(file)
            .status();
    }
    copy_logs(&env::temp_dir(), logs, LOG_DEPTH);
}

fn copy_logs(from: &Path, to: &Path, depth: usize) {
    for entry in fs::read_dir(from).into_iter().flatten().flatten() {
        let path = entry.path();
        let copy = to.join(entry.file_name());
        let is_log = ["log", "jsonl", "html"]
            .iter()
            .any(|kind| path.extension() == Some(kind.as_ref()));
        match entry.file_type() {
            Ok(kind) if kind.is_dir() && depth > 0 => copy_logs(&path, &copy, depth - 1),
            Ok(kind) if kind.is_file() && is_log => {
                let _ = fs::create_dir_all(to).and_then(|()| fs::copy(path, copy));
            }
            Ok(_) | Err(_) => {}
        }
    }
}
