//! Follows a command from the host until its last descendant has exited. The command's parent in the
//! container is a [`crate::init::Reaper`].

use std::{
    fs::File,
    io::{self, Read},
    os::{
        fd::{AsFd, OwnedFd},
        unix::fs::{FileTypeExt, OpenOptionsExt},
    },
    time::{Duration, Instant},
};

use nix::{
    libc,
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::wait::waitpid,
    unistd::{Pid, dup2_stderr, dup2_stdout},
};
use rustix::process::{PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::Command;
use crate::{Control, ControlRequest, ShimMessage, processes::descendants, shim};

/// Interval at which the processes of a command are killed until none is left. They may fork meanwhile.
const KILL_INTERVAL: Duration = Duration::from_millis(20);

/// Opens the reading ends of this process's output, which the command inherits. The command then gets no
/// SIGPIPE if the daemon exits.
pub(super) fn hold_output() -> Vec<File> {
    let open = |number| {
        let mut options = File::options();
        let options = options.read(true).custom_flags(libc::O_NONBLOCK);
        let file = options.open(format!("/proc/self/fd/{number}")).ok()?;
        file.metadata().ok()?.file_type().is_fifo().then_some(file)
    };
    [1, 2].into_iter().filter_map(open).collect()
}

pub(super) struct Supervisor<'a> {
    control: &'a Control,
    reaper: Pid,
    pidfd: OwnedFd,
    /// Delivers the exit code. `None` once the command has exited.
    exit: Option<File>,
    output: Vec<File>,
    is_watched: bool,
    /// Time at which the command's processes are killed.
    deadline: Option<Instant>,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(
        control: &'a Control,
        command: &Command,
        reaper: Pid,
        exit: File,
        output: Vec<File>,
    ) -> io::Result<Self> {
        let pid = rustix::process::Pid::from_raw(reaper.as_raw()).ok_or(io::ErrorKind::NotFound)?;
        // The output reaches EOF when the command's processes have closed it.
        let null = File::options().write(true).open("/dev/null")?;
        dup2_stdout(&null)?;
        dup2_stderr(&null)?;
        Ok(Self {
            control,
            reaper,
            pidfd: pidfd_open(pid, PidfdFlags::empty())?,
            exit: Some(exit),
            output,
            is_watched: !command.is_detached,
            deadline: command
                .timeout
                .and_then(|timeout| Instant::now().checked_add(timeout)),
        })
    }

    pub(super) fn run(mut self) -> io::Result<()> {
        loop {
            let (has_exited, has_order, is_over) = self.wait()?;
            if has_exited && let Some(mut exit) = self.exit.take() {
                let mut code = [0; 4];
                if exit.read_exact(&mut code).is_err() {
                    // The reaper was killed, usually with its container.
                    let code = shim::code(waitpid(self.reaper, None)?);
                    let _ = self.control.send(&ShimMessage::Exited(code), None);
                    return Ok(());
                }
                // The daemon may be gone.
                let _ = self
                    .control
                    .send(&ShimMessage::Exited(i32::from_ne_bytes(code)), None);
                // Processes that the command has left in the background may stay, unless it was killed.
                self.deadline = self
                    .deadline
                    .filter(|at| *at <= Instant::now() + KILL_INTERVAL);
            }
            if is_over && self.exit.is_none() {
                return Ok(waitpid(self.reaper, None).map(drop)?);
            }
            if has_order {
                self.obey();
            }
            if !self.is_watched {
                self.discard_output();
            }
            if self.deadline.is_some_and(|at| at <= Instant::now()) {
                for process in descendants(self.reaper.as_raw()) {
                    process.signal(Signal::KILL);
                }
                self.deadline = Some(Instant::now() + KILL_INTERVAL);
            }
        }
    }

    /// Returns whether the command has exited, an order has come, and the reaper has exited.
    fn wait(&self) -> io::Result<(bool, bool, bool)> {
        let watched = [
            self.exit.as_ref().map(File::as_fd),
            self.is_watched.then(|| self.control.as_fd()),
            Some(self.pidfd.as_fd()),
        ];
        let output = self
            .output
            .iter()
            .filter(|_| !self.is_watched)
            .map(File::as_fd);
        let all = watched.into_iter().flatten().chain(output);
        let mut events: Vec<_> = all.map(|fd| PollFd::new(fd, PollFlags::POLLIN)).collect();
        let timeout = self.deadline.map_or(PollTimeout::NONE, |at| {
            let left = at.saturating_duration_since(Instant::now()) + Duration::from_millis(1);
            PollTimeout::try_from(left).unwrap_or(PollTimeout::MAX)
        });
        match poll(&mut events, timeout) {
            Ok(_) | Err(nix::Error::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        let mut ready = events.iter().map(|event| event.any().unwrap_or(true));
        Ok(watched
            .map(|fd| fd.is_some() && ready.next() == Some(true))
            .into())
    }

    fn obey(&mut self) {
        match self.control.receive() {
            Ok(Some((ControlRequest::Signal(libc::SIGKILL), _))) => {
                self.deadline = Some(Instant::now())
            }
            Ok(Some((ControlRequest::Signal(number), _))) => {
                let _ = Signal::from_named_raw(number)
                    .map(|signal| pidfd_send_signal(&self.pidfd, signal));
            }
            Ok(Some((ControlRequest::Begin, _))) => {}
            // The daemon has exited or has lost interest. A command with a timeout runs until then.
            Ok(None) | Err(_) => {
                self.is_watched = false;
                if self.exit.is_some() && self.deadline.is_none() {
                    self.hang_up();
                }
            }
        }
    }

    /// Spares daemons that the command has started, as a terminal does.
    fn hang_up(&self) {
        let session = self.reaper.as_raw();
        let all = descendants(session).into_iter();
        for process in all.filter(|process| process.session == session) {
            process.signal(Signal::HUP);
            process.signal(Signal::CONT);
        }
    }

    fn discard_output(&mut self) {
        let mut block = [0; 16 << 10];
        self.output
            .retain_mut(|stream| match stream.read(&mut block) {
                Ok(length) => length > 0,
                Err(error) => error.kind() == io::ErrorKind::WouldBlock,
            });
    }
}
