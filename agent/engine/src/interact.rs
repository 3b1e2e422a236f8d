//! Input and signals for a running container.

use std::os::fd::{AsFd, OwnedFd};

use rustix::process::{
    Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open, pidfd_send_signal,
};

use crate::{Containers, Error, Result, State, shim::follow::signal};

fn not_running() -> Error {
    Error::Rejected("the container does not run".to_owned())
}

impl Containers {
    /// Returns the write end of the container's standard input, or its terminal. It shares its
    /// flags with the shim's own descriptor.
    pub fn input(&self, id: &str) -> Result<OwnedFd> {
        // The state comes first: while the shim lives, nobody else can have its process id.
        let State::Running(started) = self.state(id)? else {
            return Err(not_running());
        };
        let Some(shim) = self.process(id)? else {
            return Err(not_running());
        };
        let number = started.input.ok_or_else(|| {
            Error::Rejected("the container's standard input is closed".to_owned())
        })?;
        pidfd_getfd(shim.as_fd(), number, PidfdGetfdFlags::empty())
            .map_err(|error| Error::failed("cannot open the container's standard input", error))
    }

    /// Sends a signal to the container's first process.
    pub fn send(&self, id: &str, number: i32) -> Result<()> {
        let State::Running(started) = self.state(id)? else {
            return Err(not_running());
        };
        let process = i32::try_from(started.process).ok().and_then(Pid::from_raw);
        let process = process.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        let process = process.ok_or_else(not_running)?;
        // Another process has the id only if the container has exited by now.
        let State::Running(_) = self.state(id)? else {
            return Err(not_running());
        };
        pidfd_send_signal(process, signal(number))
            .map_err(|error| Error::failed("cannot send the signal", error))
    }
}
