//! The terminal of a container or a command. `libcontainer` opens it in the container, and sends its master side
//! through a Unix socket that must be listening before the process is created.

use std::{
    fs,
    io::{self, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::OwnedFd,
        unix::net::{UnixListener, UnixStream},
    },
    path::{Path, PathBuf},
};

use nix::unistd::getpid;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    pub rows: u16,
    pub columns: u16,
}

/// The place where `libcontainer` delivers a terminal.
pub(crate) struct Console {
    listener: UnixListener,
    pub(crate) path: PathBuf,
}

impl Console {
    pub(crate) fn listen(dir: &Path) -> io::Result<Self> {
        // The path of a socket is short, and that of the directory may be long.
        std::env::set_current_dir(dir)?;
        let name = format!("console-{}", getpid());
        let _ = fs::remove_file(&name);
        let listener = UnixListener::bind(&name)?;
        let path = dir.join(&name);
        std::env::set_current_dir("/")?;
        Ok(Self { listener, path })
    }

    pub(crate) fn accept(self) -> io::Result<OwnedFd> {
        let (stream, _) = self.listener.accept()?;
        let _ = fs::remove_file(&self.path);
        receive_terminal(&stream)
    }
}

/// Receives the master side of a terminal that `libcontainer` has opened in the container.
fn receive_terminal(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut name = [0; 64];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let name = &mut [IoSliceMut::new(&mut name)];
    recvmsg(stream, name, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    let terminal = ancillary.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut carried) => carried.next(),
        _ => None,
    });
    terminal.ok_or_else(|| io::Error::other("the container has no terminal"))
}
