//! Daemons as child processes, each with its own directory, socket and address so that one machine
//! can run a whole cluster. The demo and the tests use them.
//!
//! No function waits for a daemon that is starting or stopping. Some callers wait in threads and
//! others in async tasks, each for their own condition.

mod address;

use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io,
    net::SocketAddr,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, kill},
    unistd::Pid,
};

pub use address::{DaemonAddress, Loopback, PORT};

/// A daemon that may be started several times. It is killed when this value is dropped.
#[derive(Debug)]
pub struct Daemon {
    pub program: PathBuf,
    pub dir: PathBuf,
    pub place: DaemonAddress,
    /// Further flags of `muster daemon`.
    pub flags: Vec<OsString>,
    /// Shields the daemon and its commands from a Ctrl-C at the terminal, which then reaches only
    /// this process.
    pub own_group: bool,
    child: Option<Child>,
}

impl Daemon {
    /// Describes a daemon that does not run yet.
    #[must_use]
    pub fn new(program: &Path, dir: &Path, place: DaemonAddress) -> Self {
        Self {
            program: program.to_owned(),
            dir: dir.to_owned(),
            place,
            flags: Vec::new(),
            own_group: false,
            child: None,
        }
    }

    /// Returns the address at which other nodes reach the daemon.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.place.address
    }

    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    #[must_use]
    pub fn socket(&self) -> PathBuf {
        self.dir.join("muster.sock")
    }

    /// Returns the value of `MUSTER_HOST` for this daemon.
    #[must_use]
    pub fn host(&self) -> String {
        format!("unix://{}", self.socket().display())
    }

    /// Returns the log of all starts so far.
    #[must_use]
    pub fn log(&self) -> String {
        let log = fs::read(self.dir.join("daemon.log")).unwrap_or_default();
        String::from_utf8_lossy(&log).into_owned()
    }

    /// Returns the process id, or `None` if the daemon does not run.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the daemon, whose previous process must have exited. It is ready some time later.
    pub fn start(&mut self) -> io::Result<()> {
        let cannot = |what: &'static str| {
            move |error: io::Error| io::Error::new(error.kind(), format!("cannot {what}: {error}"))
        };
        fs::create_dir_all(&self.dir).map_err(cannot("make a node's directory"))?;
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("daemon.log"))
            .map_err(cannot("write the daemon's log"))?;
        let program = [self.program.as_os_str(), OsStr::new("daemon")];
        let mut words = self.place.prefix.iter().map(OsStr::new).chain(program);
        // The daemon's default includes IPv6.
        let listen =
            (self.place.listen != ([0; 4], PORT).into()).then(|| self.place.listen.to_string());
        let child = self
            .command(words.next().unwrap_or_default())
            .args(words)
            .args(&self.flags)
            .args(listen.iter().flat_map(|address| ["--listen-addr", address]))
            .arg("--data-dir")
            .arg(self.data_dir())
            .arg("--socket")
            .arg(self.socket())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .map_err(cannot("start the daemon"))?;
        self.child = Some(child);
        Ok(())
    }

    /// Returns the exit status once the daemon has exited.
    pub fn exited(&mut self) -> io::Result<Option<ExitStatus>> {
        let status = match &mut self.child {
            Some(child) => child.try_wait()?,
            None => None,
        };
        if status.is_some() {
            self.child = None;
        }
        Ok(status)
    }

    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        let id = self.pid().ok_or(Errno::ESRCH)?;
        Ok(kill(Pid::from_raw(id.cast_signed()), signal)?)
    }

    /// Kills the daemon with SIGKILL and waits for its process to exit.
    pub fn kill(&mut self) -> io::Result<()> {
        let mut child = self.child.take().ok_or(Errno::ESRCH)?;
        child.kill()?;
        child.wait().map(drop)
    }

    /// Creates the command `muster ARGS` for this daemon. The caller runs it.
    #[must_use]
    pub fn muster(&self, args: &[&str]) -> Command {
        let mut command = self.command(self.program.as_os_str());
        command.args(args).env("MUSTER_HOST", self.host());
        command
    }

    fn command(&self, program: &OsStr) -> Command {
        let mut command = Command::new(program);
        command.stdin(Stdio::null());
        if self.own_group {
            command.process_group(0);
        }
        command
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // The daemon may have exited already.
        drop(self.kill());
    }
}
