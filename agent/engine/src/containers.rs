//! The containers of one node, each a directory:
//!
//! | File | Written by | Meaning |
//! |---|---|---|
//! | `definition.json` | daemon | the container exists |
//! | `lock` | shim | held while the shim lives |
//! | `started.json` | shim | the container's process is about to run |
//! | `exit.json` | shim | the process has exited. After a crash of the shim, whoever notices writes it |
//! | `log` | shim | output |
//! | `upper`, `work`, `root` | shim | the container's own layer |
//! | `oci` | `libcontainer` | its state |
//!
//! All files appear whole. A directory is made and removed under another name so that a container
//! either exists or does not.

use std::{
    fs::{self, File, TryLockError},
    io,
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::DirBuilderExt,
    },
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    thread::sleep,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use muster_files::{Durability, at, write_atomically};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{Definition, Error, PortReservation, Result, cgroup};

/// Prefixes of directories that are no containers yet, or no more.
const NEW: &str = "new-";
const GONE: &str = "gone-";

/// Interval and maximum number of checks whether a shim has exited after it was killed.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLLS_MAX: u32 = 5000;

pub(crate) const EXIT: &str = "exit.json";

/// Exit code of a process that was killed with SIGKILL.
const EXIT_KILLED: i32 = 137;

/// The daemon's signals to a shim. A host that shuts down with containers still running sends the first one too.
pub(crate) const STOP: Signal = Signal::TERM;
pub(crate) const KILL: Signal = Signal::USR1;

/// A container whose process runs, or is about to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartedContainer {
    pub boot_id: String,
    pub shim: u32,
    /// The container's first process, as the host numbers it.
    pub process: u32,
    /// With the ports that the kernel has chosen.
    pub ports: Vec<PortReservation>,
    /// The shim's file descriptor for the container's standard input, if that is open. Earlier versions do
    /// not report it.
    pub input: Option<i32>,
}

/// The exit of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Exit {
    pub code: i32,
    /// The kernel killed a process of the container for lack of memory.
    pub oom_killed: bool,
    pub error: Option<String>,
    pub lost: Option<LossReason>,
    /// The shim received the stop signal: from the daemon, or from the host when it shuts down.
    pub was_stopped: bool,
}

/// Reason why nobody knows how a container exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossReason {
    HostRestarted,
    ShimKilled,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Created,
    /// The shim prepares the container.
    Starting,
    Running(StartedContainer),
    Exited(Exit),
}

/// Times in a container's life, in milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ContainerTimes {
    pub created: u64,
    pub started: Option<u64>,
    pub exited: Option<u64>,
}

/// Cheap to clone. All calls block, but only [`Containers::remove`] for long.
#[derive(Clone, Debug)]
pub struct Containers {
    dir: PathBuf,
}

impl Containers {
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&dir)
            .map_err(at(&dir))?;
        Ok(Self {
            dir: fs::canonicalize(dir)?,
        })
    }

    /// Removes what a crash has left. Only the daemon calls this, when it opens the engine.
    pub fn sweep(&self) -> io::Result<()> {
        let lock = fs::File::open(&self.dir)?;
        lock.lock()?;
        for entry in fs::read_dir(&self.dir).map_err(at(&self.dir))? {
            let name = entry?.file_name();
            let name = name.to_string_lossy();
            let is_whole = !name.starts_with(NEW)
                && !name.starts_with(GONE)
                && self
                    .definition(&name)?
                    .is_some_and(|definition| definition.id == name);
            // One bad directory must not keep the others from working.
            let swept = if is_whole {
                self.state(&name).map(drop)
            } else {
                fs::remove_dir_all(self.dir.join(&*name))
                    .map_err(|error| Error::failed("cannot remove a directory", error))
            };
            if let Err(error) = swept {
                tracing::warn!(container = %name, %error, "cannot clean up after a container");
            }
        }
        Ok(())
    }

    /// Returns the container's directory.
    #[must_use]
    pub fn dir(&self, id: &str) -> PathBuf {
        self.dir.join(id)
    }

    /// Creates a container, unless it exists.
    pub fn create(&self, definition: &Definition) -> io::Result<()> {
        let dir = self.dir(&definition.id);
        if dir.exists() {
            return Ok(());
        }
        let new = self.dir.join(format!("{NEW}{}", definition.id));
        let _ = fs::remove_dir_all(&new);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&new)
            .map_err(at(&new))?;
        write_json(&new.join("definition.json"), definition)?;
        fs::rename(&new, &dir).map_err(at(&dir))
    }

    /// Returns the ids of all containers.
    pub fn ids(&self) -> io::Result<Vec<String>> {
        let mut ids = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(at(&self.dir))? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if !name.starts_with(NEW) && !name.starts_with(GONE) {
                ids.push(name);
            }
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns `None` if there is no such container.
    pub fn definition(&self, id: &str) -> io::Result<Option<Definition>> {
        let found: Option<Definition> = read(&self.dir(id).join("definition.json"))?;
        Ok(found.filter(|definition| !definition.id.is_empty()))
    }

    /// Returns when the files of an existing container were written.
    #[must_use]
    pub fn times(&self, id: &str) -> ContainerTimes {
        let file = |name: &str| fs::metadata(self.dir(id).join(name)).ok();
        let millis = |time: io::Result<SystemTime>| {
            let age = time.ok()?.duration_since(UNIX_EPOCH).ok()?;
            u64::try_from(age.as_millis()).ok()
        };
        let written = |name: &str| millis(file(name)?.modified());
        // The shim creates the exit file when it starts, and removes the other one on exit.
        let reserved = || millis(file(EXIT)?.created());
        ContainerTimes {
            created: written("definition.json").unwrap_or_default(),
            started: written("started.json").or_else(reserved),
            exited: written(EXIT),
        }
    }

    /// Returns the state of an existing container. Records the exit of a container whose shim was
    /// killed.
    pub fn state(&self, id: &str) -> Result<State> {
        let dir = self.dir(id);
        let failed = |error| Error::failed(format_args!("cannot read the container {id}"), error);
        if let Some(exit) = exit(&dir).map_err(failed)? {
            return Ok(State::Exited(exit));
        }
        let is_alive = is_locked(&dir).map_err(failed)?;
        let started: Option<StartedContainer> = read(&dir.join("started.json")).map_err(failed)?;
        match (is_alive, started) {
            (true, Some(started)) => Ok(State::Running(started)),
            (true, None) => Ok(State::Starting),
            (false, None) => Ok(State::Created),
            // The shim may have exited between the two checks.
            (false, Some(started)) => match exit(&dir).map_err(failed)? {
                Some(exit) => Ok(State::Exited(exit)),
                None => {
                    let exit = lost(&started);
                    cgroup::remove(id);
                    // A full disk does not change what happened.
                    let _ = write_json(&dir.join(EXIT), &exit);
                    Ok(State::Exited(exit))
                }
            },
        }
    }

    /// Returns the arguments of the process that runs the container.
    #[must_use]
    pub fn shim(&self, id: &str) -> [std::ffi::OsString; 3] {
        [
            crate::PROCESS.into(),
            crate::RUN.into(),
            self.dir(id).into(),
        ]
    }

    /// Returns the arguments of a process that finds out whether this host can run containers.
    #[must_use]
    pub fn check(&self) -> [std::ffi::OsString; 3] {
        let dir = self.dir.clone();
        [crate::PROCESS.into(), crate::CHECK.into(), dir.into()]
    }

    /// Returns the shim's process, whose file descriptor becomes readable when it exits. Returns
    /// `None` if the shim does not live.
    pub fn process(&self, id: &str) -> Result<Option<OwnedFd>> {
        let State::Running(started) = self.state(id)? else {
            return Ok(None);
        };
        let Some(shim) = i32::try_from(started.shim).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        let Ok(process) = pidfd_open(shim, PidfdFlags::empty()) else {
            return Ok(None);
        };
        // Its id could belong to another process by now, but not while the shim holds its lock.
        let is_alive = is_locked(&self.dir(id))
            .map_err(|error| Error::failed("cannot read the container's lock", error))?;
        Ok(is_alive.then_some(process))
    }

    /// Sends the stop signal to the container's first process. Returns false if it does not run.
    pub fn stop(&self, id: &str) -> Result<bool> {
        self.signal(id, STOP)
    }

    /// Kills the container's processes. Returns false if it does not run.
    pub fn kill(&self, id: &str) -> Result<bool> {
        self.signal(id, KILL)
    }

    fn signal(&self, id: &str, signal: Signal) -> Result<bool> {
        let Some(process) = self.process(id)? else {
            return Ok(false);
        };
        Ok(pidfd_send_signal(process.as_fd(), signal).is_ok())
    }

    /// Removes the container, and kills it first if it runs.
    pub fn remove(&self, id: &str) -> Result<()> {
        let dir = self.dir(id);
        if !dir.exists() {
            return Ok(());
        }
        let failed = |error| Error::failed(format_args!("cannot remove the container {id}"), error);
        let is_killed = self.kill(id).unwrap_or(false);
        for attempt in 0..POLLS_MAX {
            if !is_locked(&dir).map_err(failed)? {
                break;
            }
            // A shim that still creates its container does not follow orders yet.
            if !is_killed || attempt > POLLS_MAX / 10 {
                cgroup::kill(id);
            }
            sleep(POLL_INTERVAL);
        }
        if is_locked(&dir).map_err(failed)? || !cgroup::remove(id) {
            return Err(Error::Failed(format!(
                "the process of the container {id} does not exit; it may wait for a disk or a network file system"
            )));
        }
        let gone = self.dir.join(format!("{GONE}{id}"));
        match fs::rename(&dir, &gone) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(failed(error)),
            Ok(()) => fs::remove_dir_all(&gone).map_err(failed),
        }
    }
}

/// Returns the exit of a container whose shim has recorded none.
fn lost(started: &StartedContainer) -> Exit {
    let (lost, error) = if started.boot_id == boot_id() {
        (
            LossReason::ShimKilled,
            "the container's process on this host was killed",
        )
    } else {
        (LossReason::HostRestarted, "the host was restarted")
    };
    Exit {
        code: EXIT_KILLED,
        oom_killed: false,
        error: Some(error.to_owned()),
        lost: Some(lost),
        was_stopped: false,
    }
}

/// Reads how the container exited. `None` if it has not, or if the record was lost with the host's power.
fn exit(dir: &Path) -> io::Result<Option<Exit>> {
    let exit: Option<Option<Exit>> = read(&dir.join(EXIT))?;
    Ok(exit.flatten())
}

/// Identifies the time since the host's last start.
pub(crate) fn boot_id() -> String {
    let id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    id.trim().to_owned()
}

/// Returns whether the container's shim lives. The kernel releases its lock when it exits.
pub(crate) fn is_locked(dir: &Path) -> io::Result<bool> {
    let file = match File::open(dir.join("lock")) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error),
    };
    match file.try_lock_shared() {
        Ok(()) => Ok(false),
        Err(TryLockError::WouldBlock) => Ok(true),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Writes a file that appears whole or not at all, unless the host loses power. It can be empty then, and
/// no container runs any more.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let temporary = format!("new-{}-{number}", std::process::id());
    let text = serde_json::to_vec(value)?;
    write_atomically(path, &temporary, 0o666, Durability::None, |file| {
        io::Write::write_all(file, &text)
    })
}

/// Returns `None` if the file does not exist, and an empty value if it is damaged.
pub(crate) fn read<T: DeserializeOwned + Default>(path: &Path) -> io::Result<Option<T>> {
    match fs::read(path).map_err(at(path)) {
        Ok(text) => Ok(Some(serde_json::from_slice(&text).unwrap_or_default())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
