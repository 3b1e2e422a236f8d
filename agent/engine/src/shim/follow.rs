//! Follows a running container until it exits.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::{AsFd, OwnedFd},
    path::{Path, PathBuf},
};

use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::Signal as Number,
        signalfd::SignalFd,
        wait::{WaitStatus, waitpid},
    },
    unistd::{dup2_stdout, read},
};
use rustix::{
    fs::{FallocateFlags, fallocate},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};

use super::{clean_up, code, create::CreatedContainer};
use crate::{Definition, Exit, cgroup, containers, log::Writer, network};

const BLOCK_BYTES: usize = 16 * 1024;
/// Maximum wait for more output after the container has exited, in milliseconds. A process outside may
/// hold its pipes open.
const REST_MAX: u8 = 100;
/// Interval between two attempts to write to a full disk while the container is silent.
const LOG_RETRY_MILLIS: u16 = 1000;

/// Space for the record of the container's exit. The container itself may fill the disk.
struct ExitRecord {
    file: File,
    path: PathBuf,
}

impl ExitRecord {
    const BYTES: u64 = 4096;

    fn reserve(dir: &Path) -> io::Result<Self> {
        let path = dir.join("exit.reserved");
        let file = File::create(&path)?;
        // Not every file system can do this.
        let _ = fallocate(&file, FallocateFlags::empty(), 0, Self::BYTES);
        Ok(Self { file, path })
    }

    fn write(mut self, exit: &Exit, path: &Path) -> io::Result<()> {
        let text = serde_json::to_vec(exit)?;
        self.file.write_all(&text)?;
        self.file.set_len(u64::try_from(text.len()).unwrap_or(0))?;
        fs::rename(&self.path, path)
    }
}

/// Explains exits that nobody would understand from their exit codes.
fn reason(wait_status: WaitStatus) -> Option<String> {
    match wait_status {
        WaitStatus::Signaled(_, Number::SIGSYS, _) => Some(
            "the process made a 32-bit system call, which the embedded engine does not allow; run \
             it on a node with Docker Engine"
                .to_owned(),
        ),
        _ => None,
    }
}

struct Follower {
    log: Writer,
    /// Open streams, with their number in the log.
    output: Vec<(usize, OwnedFd)>,
    /// Becomes readable when the container's first process exits.
    process: OwnedFd,
    /// Becomes readable when the container whose network this one shares has exited.
    network_owner: Option<OwnedFd>,
    has_exited: bool,
    was_stopped: bool,
    stop_signal: Signal,
}

/// Images of systemd stop at a real-time signal.
#[allow(unsafe_code)]
pub(crate) fn signal(number: i32) -> Signal {
    const REAL_TIME: std::ops::RangeInclusive<i32> = 34..=64;
    match Signal::from_named_raw(number) {
        Some(signal) => signal,
        // SAFETY: the signal is only sent. The libraries of the container's process handle it.
        None if REAL_TIME.contains(&number) => unsafe { Signal::from_raw_unchecked(number) },
        None => Signal::TERM,
    }
}

pub(super) fn follow(
    definition: &Definition,
    dir: &Path,
    created: CreatedContainer,
    signals: &SignalFd,
) -> io::Result<()> {
    dup2_stdout(File::open("/dev/null")?)?;
    let pid = Pid::from_raw(created.process.as_raw()).ok_or(io::ErrorKind::NotFound)?;
    let mut follower = Follower {
        log: Writer::open(dir, definition.log)?,
        output: created.output.into_iter().enumerate().collect(),
        process: pidfd_open(pid, PidfdFlags::empty())?,
        network_owner: created.network_owner,
        has_exited: false,
        was_stopped: false,
        stop_signal: signal(definition.stop_signal),
    };
    let record = ExitRecord::reserve(dir)?;
    give_memory_back();
    while !follower.has_exited || !follower.output.is_empty() {
        if !follower.step(signals)? {
            break;
        }
    }
    follower.log.finish();
    let wait_status = waitpid(created.process, None)?;
    let exit = Exit {
        code: code(wait_status),
        oom_killed: cgroup::oom_kills(&definition.id) > 0,
        error: reason(wait_status),
        lost: None,
        was_stopped: follower.was_stopped,
    };
    let path = dir.join(containers::EXIT);
    if record.write(&exit, &path).is_err() {
        containers::write_json(&path, &exit)?;
    }
    cgroup::remove(&definition.id);
    clean_up(dir);
    Ok(())
}

impl Follower {
    /// Waits for the next event. Returns false once nothing more is to come.
    fn step(&mut self, signals: &SignalFd) -> io::Result<bool> {
        let readable = |descriptor| PollFd::new(descriptor, PollFlags::POLLIN);
        let mut events: Vec<PollFd<'_>> = self
            .output
            .iter()
            .map(|(_, stream)| readable(stream.as_fd()))
            .collect();
        events.push(readable(signals.as_fd()));
        if !self.has_exited {
            events.push(readable(self.process.as_fd()));
            events.extend(
                self.network_owner
                    .iter()
                    .map(|owner| readable(owner.as_fd())),
            );
        }
        let timeout = if self.has_exited {
            PollTimeout::from(REST_MAX)
        } else if self.log.is_stalled() {
            PollTimeout::from(LOG_RETRY_MILLIS)
        } else {
            PollTimeout::NONE
        };
        match poll(&mut events, timeout) {
            Ok(0) => {
                self.log.retry();
                return Ok(!self.has_exited);
            }
            Ok(_) => {}
            Err(nix::Error::EINTR) => return Ok(true),
            Err(error) => return Err(error.into()),
        }
        let ready: Vec<bool> = events
            .iter()
            .map(|event| event.any().unwrap_or(true))
            .collect();
        let (streams, others) = ready.split_at(self.output.len());
        self.has_exited |= others.get(1) == Some(&true);
        if others.get(2) == Some(&true) {
            self.network_owner = None;
            // The daemon stops this container next, and the interfaces go with it.
            let _ = network::disconnect();
        }
        if others.first() == Some(&true) {
            self.obey(signals)?;
        }
        let streams = streams.to_vec();
        self.take_output(&streams);
        Ok(true)
    }

    fn take_output(&mut self, ready: &[bool]) {
        let mut block = [0; BLOCK_BYTES];
        let log = &mut self.log;
        let mut ready = ready.iter();
        self.output.retain(|(number, stream)| {
            if ready.next() != Some(&true) {
                return true;
            }
            match read(stream, &mut block) {
                Ok(0) => false,
                Ok(length) => {
                    log.take(*number, &block[..length]);
                    true
                }
                Err(nix::Error::EINTR | nix::Error::EAGAIN) => true,
                // A terminal reports EOF as an error.
                Err(_) => false,
            }
        });
    }

    /// Passes the orders on to the container.
    fn obey(&mut self, signals: &SignalFd) -> io::Result<()> {
        while let Some(order) = signals.read_signal()? {
            let order = i32::try_from(order.ssi_signo).unwrap_or_default();
            let signal = if order == containers::STOP.as_raw() {
                self.was_stopped = true;
                self.stop_signal
            } else if order == containers::KILL.as_raw() {
                Signal::KILL
            } else {
                continue;
            };
            // The container may have exited in the meantime.
            let _ = pidfd_send_signal(&self.process, signal);
        }
        Ok(())
    }
}

/// Shims are many, and this one hardly needs memory from here on.
#[allow(unsafe_code)]
fn give_memory_back() {
    #[cfg(target_env = "gnu")]
    // SAFETY: gives freed memory back to the kernel and has no other effect.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}
