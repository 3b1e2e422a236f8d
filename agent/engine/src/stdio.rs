//! Owner of a process's output. Processes that open `/dev/stdout` by its name need the right to do so.

use std::{
    fs, io,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::{
    fs::{FileType, Gid, Uid, chown, fchown, fstat},
    pty::ptsname,
};

use crate::users::UserIds;

/// Gives pipes to the user. Other files belong to the host.
pub(crate) fn give_pipe(pipe: BorrowedFd<'_>, ids: &UserIds) -> io::Result<()> {
    let found = fstat(pipe)?;
    if FileType::from_raw_mode(found.st_mode) != FileType::Fifo {
        return Ok(());
    }
    let user = Uid::from_raw(ids.user);
    let group = Gid::from_raw(ids.group);
    Ok(fchown(pipe, Some(user), Some(group))?)
}

/// Gives a container's terminal to the user. `process` is in the container.
pub(crate) fn give_terminal(terminal: &OwnedFd, process: i32, ids: &UserIds) -> io::Result<()> {
    let name = ptsname(terminal.as_fd(), Vec::new())?;
    let path = format!("/proc/{process}/root{}", name.to_string_lossy());
    // The container's root is no place for links of its own.
    if !fs::symlink_metadata(&path)?.file_type().is_symlink() {
        chown(&path, Some(Uid::from_raw(ids.user)), None)?;
    }
    Ok(())
}
