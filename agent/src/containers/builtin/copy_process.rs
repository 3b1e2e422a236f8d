//! The process that writes the files of `muster cp` into a container.
//!
//! The kernel charges the pages of a tmpfs to the cgroup of their writer, and a thread cannot have a memory cgroup of
//! its own. This process therefore joins the container's before its first write to a tmpfs.

use std::{
    ffi::OsString,
    fs,
    io::{self, BufReader, ErrorKind, Write},
    os::{
        fd::OwnedFd,
        unix::{net::UnixStream, process::CommandExt},
    },
    path::Path,
    process::{Command, ExitCode},
    thread,
};

use muster_archive::copy::{CopyTarget, Owner};
use muster_types::show;
use nix::sys::statfs::{TMPFS_MAGIC, fstatfs};
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::OFlags,
    process::{Pid, PidfdFlags, pidfd_open},
};

use super::{BUFFER_BYTES, open_inside, root_of, unreachable};
use crate::{
    executor::ContainerId,
    usage::{KernelPaths, MemoryCgroup},
};

/// First argument of the process.
pub const PROCESS: &str = "copy-process";
/// Memory that a copy leaves to the task, for the kernel's index of the pages and for this process.
const SPARE_BYTES: u64 = 4 << 20;

/// Blocks until the process has exited. It reads the archive from the socket, and writes the skipped paths to it.
pub(super) fn run(
    container: &ContainerId,
    process: u32,
    path: &str,
    name: &str,
    socket: &UnixStream,
) -> io::Result<()> {
    let stream = || socket.try_clone().map(OwnedFd::from);
    let output = Command::new(muster_process::OWN_BINARY)
        .arg0("muster")
        .args([PROCESS, &container.0, &process.to_string(), path, name])
        .stdin(stream()?)
        .stdout(stream()?)
        .output()?;
    match String::from_utf8_lossy(&output.stderr).trim() {
        _ if output.status.success() => Ok(()),
        "" => Err(io::Error::other(
            "the task has stopped or run out of memory during the copy; check it, and copy again",
        )),
        said => Err(io::Error::other(said)),
    }
}

/// Runs the process with the arguments after [`PROCESS`].
pub fn main(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<_> = args.map(|arg| arg.to_string_lossy().into_owned()).collect();
    let written = if let [container, process, path, name] = &args[..]
        && let Ok(process) = process.parse()
    {
        write(&ContainerId(container.as_str().into()), process, path, name)
    } else {
        Err(io::Error::other(
            "only the daemon starts this process; use `muster cp SOURCE DESTINATION`",
        ))
    };
    let Err(error) = written else {
        return ExitCode::SUCCESS;
    };
    _ = writeln!(io::stderr(), "{error}");
    ExitCode::FAILURE
}

fn write(container: &ContainerId, process: u32, path: &str, name: &str) -> io::Result<()> {
    let owner = owner_of(process).map_err(unreachable)?;
    let root = root_of(container, process)?;
    let cgroup = KernelPaths::default()
        .memory_cgroup(container, process)
        .map_err(unreachable)?;
    let open = |path: &Path| open_inside(&root, path, OFlags::DIRECTORY);
    let target = CopyTarget::find(path, name, Some(owner), open)?;
    let input = BufReader::with_capacity(BUFFER_BYTES, io::stdin());
    let mut has_joined = false;
    let left_out = target.unpack_checked(input, |directory, bytes| {
        if fstatfs(directory)?.filesystem_type() != TMPFS_MAGIC {
            return Ok(());
        }
        let room = cgroup.available(container).saturating_sub(SPARE_BYTES);
        if bytes > room {
            return Err(io::Error::other(format!(
                "files in a tmpfs count as memory, and the task has {} left; copy into a volume, or raise its limit",
                show::bytes(room >> 20 << 20)
            )));
        }
        if !has_joined {
            join(&cgroup, process).map_err(unreachable)?;
            has_joined = true;
        }
        Ok(())
    })?;
    left_out
        .iter()
        .try_for_each(|path| writeln!(io::stdout(), "{path:?}"))
}

/// This process then exits with the container's, because the engine cannot remove a cgroup that has a member.
fn join(cgroup: &MemoryCgroup, process: u32) -> io::Result<()> {
    let id = Pid::from_raw(process.cast_signed()).ok_or(ErrorKind::InvalidInput)?;
    let first = pidfd_open(id, PidfdFlags::empty())?;
    thread::Builder::new().spawn(move || {
        _ = rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&first, PollFlags::IN)], None));
        std::process::exit(1)
    })?;
    // If the task grows meanwhile, the kernel stops the copy first.
    fs::write("/proc/self/oom_score_adj", "1000")?;
    cgroup.join()
}

/// Returns the effective user and group of a process.
fn owner_of(process: u32) -> io::Result<Owner> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let id = |key: &str| {
        let ids = status.lines().find_map(|line| line.strip_prefix(key))?;
        ids.split_whitespace().nth(1)?.parse().ok()
    };
    id("Uid:")
        .zip(id("Gid:"))
        .ok_or(ErrorKind::InvalidData.into())
}
