//! A separate process that waits for this process to exit and removes the hosts of the run, even
//! if the tests are interrupted or killed. This module also finds and kills all processes of a
//! host.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Maximum time for killed processes to exit. Only the kernel can hold a process for longer.
const EXIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
const SCRIPT: &str = include_str!("remove.sh");

#[derive(Debug)]
pub(super) struct Guardian {
    dir: PathBuf,
    process: Child,
}

impl Guardian {
    pub(super) fn watch(run: &str, bridge: &str, dir: PathBuf) -> Self {
        let process = Command::new("setsid")
            .args(["sh", "-c", SCRIPT, "remove", run, bridge])
            .arg(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("a process that removes the hosts");
        Self { dir, process }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }
}

impl Drop for Guardian {
    fn drop(&mut self) {
        // The guardian process waits for EOF on its input.
        drop(self.process.stdin.take());
        drop(self.process.wait());
    }
}

/// Kills every process of a host until none is left.
pub(super) fn kill_all(namespace: &str) {
    let begun = Instant::now();
    loop {
        let processes = processes(namespace);
        if processes.is_empty() {
            return;
        }
        assert!(
            begun.elapsed() < EXIT_TIMEOUT,
            "processes of {namespace} cannot be killed: {processes:?}"
        );
        for process in processes {
            // A process that has exited in the meantime cannot be killed and does not need to be.
            let _exited = kill(Pid::from_raw(process), Signal::SIGKILL);
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Returns the processes in the host's namespace and, for containers, those below the cgroup that
/// the host's engine was given. Zombies do not count.
fn processes(namespace: &str) -> BTreeSet<i32> {
    let output = Command::new("ip")
        .args(["netns", "pids", namespace])
        .output()
        .expect("ip runs");
    let mut found = numbers(&String::from_utf8_lossy(&output.stdout));
    let mut dirs = vec![PathBuf::from("/sys/fs/cgroup")];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let path = entry.path();
            let within = dir.to_string_lossy().contains(namespace);
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                dirs.push(path);
            } else if within && entry.file_name() == "cgroup.procs" {
                found.extend(numbers(&fs::read_to_string(path).unwrap_or_default()));
            }
        }
    }
    found.retain(|process| !has_exited(*process));
    found
}

fn numbers(text: &str) -> BTreeSet<i32> {
    text.lines()
        .filter_map(|line| line.trim().parse().ok())
        .collect()
}

fn has_exited(process: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_none_or(|(_, rest)| rest.starts_with('Z'))
}
