//! The process beside each container. It creates the container, writes down its output, passes the
//! daemon's requests on as signals, and records how the container exited.
//!
//! It has one thread, because it changes its own namespaces. The container is killed with it, since
//! nobody else could read its exit code.

mod create;
pub(crate) mod follow;
mod mounts;
mod prepare;

use std::{
    fs::{self, File, TryLockError},
    io::{self, Write},
    path::Path,
    process::ExitCode,
    thread::sleep,
    time::Duration,
};

use nix::{
    sys::{
        signal::{SigSet, Signal as Number},
        signalfd::{SfdFlags, SignalFd},
        wait::WaitStatus,
    },
    unistd::setsid,
};
use serde::{Deserialize, Serialize};

use crate::{Definition, Error, Result, cgroup, containers, root};

/// Directory of `libcontainer` in the container's directory.
pub(crate) const OCI: &str = "oci";

/// The shim's only line of output.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimReport {
    Running,
    /// The container's command has not run.
    Failed(Error),
}

impl ShimReport {
    /// Reads the line. An empty one means that the shim was killed.
    #[must_use]
    pub fn parse(line: &str) -> Self {
        serde_json::from_str(line).unwrap_or_else(|_| {
            ShimReport::Failed(Error::Failed(
                "the container's process exited before the container ran".to_owned(),
            ))
        })
    }

    fn send(&self) {
        let text = serde_json::to_string(self).unwrap_or_default();
        // The daemon may be gone. That is no reason to fail.
        let _ = writeln!(io::stdout(), "{text}");
    }
}

/// Usual mask for the rights of new files. The daemon has a stricter one.
pub(crate) const UMASK: nix::sys::stat::Mode = nix::sys::stat::Mode::from_bits_truncate(0o022);

pub(crate) fn run(dir: &Path) -> ExitCode {
    nix::sys::stat::umask(UMASK);
    match try_run(dir) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            ShimReport::Failed(error).send();
            ExitCode::FAILURE
        }
    }
}

/// Reports whether this host can run containers whose files are in `dir`.
pub(crate) fn check(dir: &Path) -> ExitCode {
    let report = match root::check(dir) {
        Ok(()) => ShimReport::Running,
        Err(error) => ShimReport::Failed(error),
    };
    report.send();
    ExitCode::SUCCESS
}

fn try_run(dir: &Path) -> Result<()> {
    let failed = |error: io::Error| Error::failed("cannot start the container", error);
    // Orders wait until the container runs.
    let signals = signals().map_err(failed)?;
    crate::detach(c"muster-shim");
    // Fails if this process leads a session already.
    let _ = setsid();
    let lock = File::create(dir.join("lock")).map_err(failed)?;
    hold(&lock).map_err(failed)?;
    let definition = containers::read(&dir.join("definition.json")).map_err(failed)?;
    let definition: Definition =
        definition.ok_or_else(|| Error::Failed("the container was removed".to_owned()))?;
    if dir.join(containers::EXIT).exists() {
        return Err(Error::Failed("the container has already exited".to_owned()));
    }
    // An earlier shim may have been killed halfway.
    cgroup::remove(&definition.id);
    clean_up(dir);
    let created = create::create(&definition, dir).inspect_err(|_| {
        cgroup::remove(&definition.id);
        clean_up(dir);
    })?;
    ShimReport::Running.send();
    follow::follow(&definition, dir, created, &signals).map_err(failed)
}

/// Others hold the lock for an instant to see whether a shim lives.
fn hold(lock: &File) -> io::Result<()> {
    const ATTEMPTS_MAX: u32 = 100;
    for _ in 1..ATTEMPTS_MAX {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => sleep(Duration::from_millis(1)),
            other => return Ok(other?),
        }
    }
    Ok(lock.try_lock()?)
}

fn signals() -> io::Result<SignalFd> {
    let mut set = SigSet::empty();
    set.add(Number::SIGTERM);
    set.add(Number::SIGUSR1);
    set.thread_block()?;
    let flags = SfdFlags::SFD_CLOEXEC | SfdFlags::SFD_NONBLOCK;
    Ok(SignalFd::with_flags(&set, flags)?)
}

/// Removes what only a running container needs.
fn clean_up(dir: &Path) {
    let _ = fs::remove_dir_all(dir.join(OCI));
    let _ = fs::remove_file(dir.join("config.json"));
    let _ = fs::remove_file(dir.join("started.json"));
}

/// Returns the exit code as shells do.
pub(crate) fn code(status: WaitStatus) -> i32 {
    match status {
        WaitStatus::Exited(_, code) => code,
        WaitStatus::Signaled(_, signal, _) => 128 + signal as i32,
        // `waitpid` returns others only if they are requested.
        _ => 255,
    }
}
