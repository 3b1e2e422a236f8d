//! Starts a process, and waits until it serves.

use std::{
    ffi::OsString,
    fmt,
    fs::{self, File},
    io::{self, Write},
    os::unix::{fs::MetadataExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{self, Child, Stdio},
    time::Duration,
};

use tokio::time::{sleep, timeout};

/// The binary of this process, even if its file has been replaced since.
pub const OWN_BINARY: &str = "/proc/self/exe";
/// Size above which a start empties the log.
const LOG_BYTES_MAX: u64 = 1 << 20;
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub struct Command {
    pub program: PathBuf,
    pub args: Vec<OsString>,
    /// Standard input of the process. Secret, and short enough for a pipe.
    pub input: String,
}

impl Command {
    /// Starts the process, with its standard error in the file `log`.
    pub fn launch(&self, log: &Path) -> io::Result<()> {
        self.spawn(log).map(|child| drop(Reaped(Some(child))))
    }

    /// As [`Self::launch`], but returns the first value of `ready`. A process that is not ready within `limit` is
    /// killed, because nobody would know of it.
    pub async fn start<T, F: Future<Output = Option<T>>>(
        &self,
        log: &Path,
        limit: Duration,
        mut ready: impl FnMut() -> F,
    ) -> io::Result<T> {
        let mut child = Reaped(Some(self.spawn(log)?));
        let child = child.0.as_mut().expect("set above");
        let serving = async {
            loop {
                if let Some(value) = ready().await {
                    return Ok(value);
                }
                if let Some(status) = child.try_wait()? {
                    return Err(io::Error::other(format!("it exited ({status})")));
                }
                sleep(START_POLL_INTERVAL).await;
            }
        };
        let late = || io::Error::other(format!("it was not ready within {} s", limit.as_secs()));
        let started = timeout(limit, serving)
            .await
            .unwrap_or_else(|_| Err(late()));
        started.map_err(|error| {
            drop(child.kill());
            io::Error::other(format!("{error}; see {}", log.display()))
        })
    }

    fn spawn(&self, log: &Path) -> io::Result<Child> {
        // The previous process may still write to the log, or have left the cause of its crash there.
        let log = File::options().create(true).append(true).open(log)?;
        if log.metadata()?.len() > LOG_BYTES_MAX {
            log.set_len(0)?;
        }
        let mut child = process::Command::new(&self.program)
            .args(&self.args)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log)
            // Signals to the daemon's process group, such as from a key in a terminal, must not stop the process.
            .process_group(0)
            .spawn()?;
        // A process that exits without reading says why in its log.
        if let Some(mut stdin) = child.stdin.take() {
            let _ = stdin.write_all(self.input.as_bytes());
        }
        Ok(child)
    }
}

/// A process usually outlives this daemon. If it does not, it must not remain as a zombie.
struct Reaped(Option<Child>);

impl Drop for Reaped {
    fn drop(&mut self) {
        if let Some(mut child) = self.0.take() {
            let reaper = std::thread::Builder::new().name("reaper".to_owned());
            drop(reaper.spawn(move || child.wait()));
        }
    }
}

/// Omits the input.
impl fmt::Debug for Command {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Command")
            .field("program", &self.program)
            .field("args", &self.args)
            .finish_non_exhaustive()
    }
}

/// Identifies the executable of this process, also after the file was replaced. The daemon replaces a
/// process of another file.
#[must_use]
pub fn program() -> String {
    fs::metadata(OWN_BINARY).map_or_else(
        |_| String::new(),
        |file| {
            format!(
                "{}:{}:{}:{}",
                file.dev(),
                file.ino(),
                file.size(),
                file.mtime_nsec()
            )
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_message_of_a_crash_outlasts_the_next_start() {
        let log = tempfile::NamedTempFile::new().unwrap();
        let command = Command {
            program: "sh".into(),
            args: vec!["-c".into(), "cat >&2".into()],
            input: "crash\n".into(),
        };
        log.as_file().set_len(LOG_BYTES_MAX + 1).unwrap();
        for _ in 0..2 {
            command.spawn(log.path()).unwrap().wait().unwrap();
        }
        assert_eq!(fs::read_to_string(log).unwrap(), "crash\ncrash\n");
    }

    #[tokio::test]
    async fn a_start_ends_when_the_process_serves_exits_or_is_late() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let start = async |script: &str, limit| {
            let command = Command {
                program: "sh".into(),
                args: vec!["-c".into(), script.into()],
                input: "key".to_owned(),
            };
            let said = || async { fs::read_to_string(&log).ok().filter(|text| text == "key") };
            let started = command.start(&log, limit, said).await;
            started.unwrap_or_else(|error| error.to_string())
        };
        let long = Duration::from_secs(600);
        let see_log = format!("; see {}", log.display());
        assert_eq!(
            start("exit 3", long).await,
            format!("it exited (exit status: 3){see_log}")
        );
        assert_eq!(
            start("exec tail -f /dev/null", Duration::ZERO).await,
            format!("it was not ready within 0 s{see_log}")
        );
        // The process stays until the log is removed with its directory.
        let serves = format!(
            "cat >&2; while [ -e {} ]; do sleep 0.1; done",
            log.display()
        );
        assert_eq!(start(&serves, long).await, "key");
    }
}
