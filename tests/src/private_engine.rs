//! A Docker Engine for a single test, which can stop and start it under a daemon without affecting
//! others.
//!
//! The engine has its own network namespace, so its containers cannot be reached from this machine.

use std::{
    fs::{self, File},
    os::unix::net::UnixStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::wait;

#[derive(Debug)]
pub struct PrivateEngine {
    dir: tempfile::TempDir,
    child: Option<Child>,
}

/// Checks that this machine can run a separate engine.
pub fn present() -> Result<(), String> {
    muster_require::root()?;
    muster_require::command(&["unshare", "--net", "dockerd", "--version"])
}

impl PrivateEngine {
    #[must_use]
    pub fn start() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("muster-engine-")
            .tempdir()
            .expect("a temporary directory");
        let mut engine = Self { dir, child: None };
        engine.restart();
        engine
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.path().join("docker.sock")
    }

    pub fn restart(&mut self) {
        assert!(self.child.is_none(), "the engine still runs");
        let path = |name: &str| self.dir.path().join(name);
        let log = File::options()
            .create(true)
            .append(true)
            .open(path("engine.log"))
            .expect("a log file");
        // Keeps the engine from reading the machine's settings.
        fs::write(path("engine.json"), "{}").expect("a settings file");
        // Without its own network namespace, the engine would take over the machine's `docker0`.
        let child = Command::new("unshare")
            .args(["--net", "dockerd", "--config-file"])
            .arg(path("engine.json"))
            .arg("--data-root")
            .arg(path("data"))
            .arg("--exec-root")
            .arg(path("exec"))
            .arg("--pidfile")
            .arg(path("engine.pid"))
            .args(["-H", &format!("unix://{}", self.socket().display())])
            // Addresses reserved for documentation. Connections to them from here reach no other
            // host.
            .args(["--bip", "192.0.2.1/24", "--iptables=false"])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("dockerd starts");
        self.child = Some(child);
        wait::until("the private engine to respond", || {
            let log = || fs::read_to_string(path("engine.log")).unwrap_or_default();
            if let Some(status) = self
                .child
                .as_mut()
                .and_then(|child| child.try_wait().ok().flatten())
            {
                panic!("dockerd exited ({status}): {}", log());
            }
            UnixStream::connect(path("docker.sock")).map(drop)
        });
    }

    /// Stops the engine with SIGTERM, which also stops its containers.
    pub fn stop(&mut self) {
        let mut child = self.child.take().expect("the engine runs");
        kill(
            Pid::from_raw(i32::try_from(child.id()).expect("a process id fits")),
            Signal::SIGTERM,
        )
        .expect("the engine is ours to stop");
        wait::until("the private engine to stop", || {
            child.try_wait().ok().flatten().ok_or("still runs")
        });
    }
}

impl Drop for PrivateEngine {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let pid = Pid::from_raw(i32::try_from(child.id()).unwrap_or_default());
            // The engine may have exited by itself. It is waited for in any case so that its mounts
            // can be removed.
            if kill(pid, Signal::SIGTERM).is_ok() {
                drop(child.wait());
            }
        }
        // An engine that is interrupted may leave mounts behind. Only mounts below this test's
        // directory are removed.
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        let ours = mounts
            .lines()
            .filter_map(|line| line.split(' ').nth(1))
            .filter(|at| at.starts_with(&*self.dir.path().to_string_lossy()));
        for mount in ours.collect::<Vec<_>>().into_iter().rev() {
            drop(Command::new("umount").args(["-l", mount]).status());
        }
    }
}
