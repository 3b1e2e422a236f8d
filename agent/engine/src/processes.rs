//! The descendants of a command in a container, as the host sees them.

use std::{
    collections::BTreeSet,
    fs,
    os::fd::{AsFd, OwnedFd},
    thread,
    time::Duration,
};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::process::{Pid, Signal, kill_process, pidfd_send_signal};

/// Time for parents to reap their children, and the maximum number of such waits for one command.
const REAP_DELAY: Duration = Duration::from_millis(10);
const ROUNDS_MAX: usize = 100;
/// Interval at which an abandoned command is checked for children.
const HANGUP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pid: i32,
    parent: i32,
    pub(crate) session: i32,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        // The name in parentheses can contain anything.
        let stat = String::from_utf8_lossy(&stat);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let parent = fields.nth(1)?.parse().ok()?;
        let session = fields.nth(1)?.parse().ok()?;
        Some(Self {
            pid,
            parent,
            session,
        })
    }

    pub(crate) fn signal(self, signal: Signal) {
        // It may have exited.
        let _ = Pid::from_raw(self.pid).map(|pid| kill_process(pid, signal));
    }
}

/// Returns the descendants of a process, zombies included. Parents come before their children.
pub(crate) fn descendants(root: i32) -> Vec<Process> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut others: Vec<Process> = pids.filter_map(Process::read).collect();
    let mut found = Vec::new();
    let mut parents = BTreeSet::from([root]);
    while !parents.is_empty() {
        let known = found.len();
        found.extend(others.extract_if(.., |process| parents.contains(&process.parent)));
        parents = found[known..].iter().map(|child| child.pid).collect();
    }
    found
}

/// Sends a signal to a command that has no reaper, such as one of Docker Engine. Its orphans would go to the
/// container's first process. Returns at once.
///
/// - SIGKILL goes to the leaves first, and their parents get time to reap them.
/// - SIGHUP waits until the command has no children. A script whose child got it would go on as if that step
///   had failed by itself.
/// - Other signals go to all processes at once, as from a terminal.
pub fn signal_command(pidfd: OwnedFd, pid: i32, signal: Signal) {
    // It may have exited.
    let send = move |pidfd: &OwnedFd| _ = pidfd_send_signal(pidfd, signal);
    // The scan takes milliseconds. A command that has just started would fork meanwhile, and leave orphans.
    if signal == Signal::KILL {
        _ = pidfd_send_signal(&pidfd, Signal::STOP);
    }
    let tree = descendants(pid);
    if tree.is_empty() || ![Signal::KILL, Signal::HUP].contains(&signal) {
        send(&pidfd);
        return tree.into_iter().for_each(|process| process.signal(signal));
    }
    if signal == Signal::KILL {
        // It has to reap its children.
        _ = pidfd_send_signal(&pidfd, Signal::CONT);
    }
    thread::spawn(move || {
        let (delay, rounds) = if signal == Signal::KILL {
            (REAP_DELAY, ROUNDS_MAX)
        } else {
            (HANGUP_INTERVAL, usize::MAX)
        };
        for _ in 0..rounds {
            let tree = descendants(pid);
            // Its id may belong to another process once it has exited.
            let has_exited = poll(
                &mut [PollFd::new(pidfd.as_fd(), PollFlags::POLLIN)],
                PollTimeout::ZERO,
            ) != Ok(0);
            if has_exited || tree.is_empty() {
                break;
            }
            if signal == Signal::KILL {
                let is_leaf = |one: &&Process| tree.iter().all(|other| other.parent != one.pid);
                tree.iter()
                    .filter(is_leaf)
                    .for_each(|leaf| leaf.signal(signal));
            }
            thread::sleep(delay);
        }
        send(&pidfd);
    });
}
