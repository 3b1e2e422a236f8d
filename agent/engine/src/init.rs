//! A process that stays in the container as the parent of its command. It forwards signals to the command,
//! and reaps its orphans.

use std::{io, mem::MaybeUninit, os::fd::OwnedFd, sync::Arc};

use nix::{
    libc,
    sys::{prctl, signal::SigSet},
    unistd::{ForkResult, Pid, dup2_stdin, fork, getpid, setpgid, tcsetpgrp},
};

#[derive(Clone, Debug)]
pub(crate) enum Reaper {
    /// The first process of a container with `--init`. It exits with the command.
    Init,
    /// The parent of a command. It writes the exit code to this pipe, and stays until the command's last
    /// descendant has exited. Orphans would otherwise go to the container's first process, and PostgreSQL
    /// takes an unknown child that dies of a signal for a crashed backend.
    Command(Arc<OwnedFd>),
}

impl Reaper {
    /// Returns in the child only.
    #[allow(unsafe_code)]
    pub(crate) fn fork(&self) -> io::Result<()> {
        let all = SigSet::all();
        all.thread_block()?;
        prctl::set_child_subreaper(true)?;
        // SAFETY: the process has one thread.
        let child = match unsafe { fork() }? {
            ForkResult::Parent { child } => child,
            ForkResult::Child => {
                if let Reaper::Command(_) = self {
                    setpgid(getpid(), getpid())?;
                    // Fails without a terminal.
                    let _ = tcsetpgrp(io::stdin(), getpid());
                }
                return Ok(all.thread_unblock()?);
            }
        };
        let first_unused = match self {
            Reaper::Init => 3,
            Reaper::Command(exit) => {
                let _ = prctl::set_name(c"muster-reaper");
                // The child may not have run yet when the first signal comes.
                let _ = setpgid(child, child);
                // The command's streams must close with the command.
                dup2_stdin(&**exit)?;
                1
            }
        };
        // This process never calls execve, which would close them.
        // SAFETY: nothing in this process uses these file descriptors from here on.
        unsafe { libc::syscall(libc::SYS_close_range, first_unused, u32::MAX, 0) };
        self.forward(child)
    }

    /// Uses numbers, because real-time signals have no names in `nix`.
    #[allow(unsafe_code)]
    fn forward(&self, child: Pid) -> ! {
        let mut all = MaybeUninit::uninit();
        // SAFETY: fills the set.
        let all = unsafe {
            libc::sigfillset(all.as_mut_ptr());
            all.assume_init()
        };
        // A command gets signals as from a terminal: with its whole process group.
        let mut receiver = Some(match self {
            Reaper::Init => child.as_raw(),
            Reaper::Command(_) => -child.as_raw(),
        });
        loop {
            let mut number = 0;
            // SAFETY: both pointers are valid, and all signals are blocked.
            if unsafe { libc::sigwait(&raw const all, &raw mut number) } != 0 {
                continue;
            }
            if number == libc::SIGCHLD {
                receiver = if self.reap(child) { None } else { receiver };
            } else if let Some(receiver) = receiver {
                // SAFETY: the child has not been reaped, so no other process has its id.
                unsafe { libc::kill(receiver, number) };
            }
        }
    }

    /// Returns whether the command was among the exited children. Exits when nothing is left to do.
    #[allow(unsafe_code)]
    fn reap(&self, child: Pid) -> bool {
        let mut has_exited = false;
        loop {
            let mut status = 0;
            // SAFETY: the pointer is valid.
            match unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) } {
                -1 => std::process::exit(0),
                0 => return has_exited,
                pid if pid != child.as_raw() => continue,
                _ => has_exited = true,
            }
            let code = if libc::WIFSIGNALED(status) {
                128 + libc::WTERMSIG(status)
            } else {
                libc::WEXITSTATUS(status)
            };
            match self {
                Reaper::Init => std::process::exit(code),
                // Nobody may be left to read it.
                Reaper::Command(_) => _ = nix::unistd::write(io::stdin(), &code.to_ne_bytes()),
            }
        }
    }
}
