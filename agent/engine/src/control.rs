//! Messages between the daemon and a process that runs a command in a container. Each message can
//! carry a file descriptor.

use std::{
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::fd::{AsFd, BorrowedFd, OwnedFd},
};

use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::Error;

/// Maximum size of a message. Errors are the longest ones.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Message of the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ControlRequest {
    /// The first message. It carries the command's standard input, if it has one.
    Begin,
    /// Sends a signal to the command.
    Signal(i32),
}

/// Message to the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShimMessage {
    /// Carries the terminal of a command that has one.
    Started,
    Exited(i32),
    Failed(Error),
}

/// One end of the connection.
#[derive(Debug)]
pub struct Control(OwnedFd);

impl Control {
    /// Returns the daemon's end, and the standard input of the process.
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (own, other) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        Ok((Self(own), other))
    }

    pub(crate) fn new(socket: OwnedFd) -> Self {
        Self(socket)
    }

    pub fn send(
        &self,
        message: &impl Serialize,
        carried: Option<BorrowedFd<'_>>,
    ) -> io::Result<()> {
        let text = serde_json::to_vec(message)?;
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        let carried = carried.map(|one| [one]);
        if let Some(carried) = &carried {
            ancillary.push(SendAncillaryMessage::ScmRights(carried));
        }
        let flags = SendFlags::NOSIGNAL;
        sendmsg(&self.0, &[IoSlice::new(&text)], &mut ancillary, flags)?;
        Ok(())
    }

    /// Returns `None` if the other end is closed.
    pub fn receive<T: DeserializeOwned>(&self) -> io::Result<Option<(T, Option<OwnedFd>)>> {
        let mut text = vec![0; MESSAGE_BYTES_MAX];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = RecvAncillaryBuffer::new(&mut space);
        let mut read = || {
            recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut text)],
                &mut ancillary,
                RecvFlags::CMSG_CLOEXEC,
            )
        };
        let received = match read() {
            // The peer has exited with a message unread. Linux reports that once, before the peer's last messages.
            Err(rustix::io::Errno::CONNRESET) => read(),
            received => received,
        }?;
        if received.bytes == 0 {
            return Ok(None);
        }
        let carried = ancillary.drain().find_map(|message| match message {
            RecvAncillaryMessage::ScmRights(mut carried) => carried.next(),
            _ => None,
        });
        let message = serde_json::from_slice(&text[..received.bytes])?;
        Ok(Some((message, carried)))
    }
}

impl AsFd for Control {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl std::os::fd::AsRawFd for Control {
    fn as_raw_fd(&self) -> std::os::fd::RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Read};

    use super::*;

    #[test]
    fn the_exit_code_arrives_after_a_signal_that_came_too_late() {
        let (daemon, process) = Control::pair().unwrap();
        let process = Control::new(process);
        daemon.send(&ControlRequest::Signal(18), None).unwrap();
        process.send(&ShimMessage::Exited(0), None).unwrap();
        drop(process);
        let (message, _) = daemon.receive::<ShimMessage>().unwrap().unwrap();
        assert_eq!(message, ShimMessage::Exited(0));
    }

    #[test]
    fn messages_carry_files() {
        let (daemon, process) = Control::pair().unwrap();
        let process = Control::new(process);
        let file = File::open("/proc/self/comm").unwrap();
        daemon
            .send(&ControlRequest::Begin, Some(file.as_fd()))
            .unwrap();
        daemon.send(&ControlRequest::Signal(15), None).unwrap();
        let (order, carried) = process.receive::<ControlRequest>().unwrap().unwrap();
        assert_eq!(order, ControlRequest::Begin);
        let mut text = String::new();
        File::from(carried.unwrap())
            .read_to_string(&mut text)
            .unwrap();
        assert!(!text.is_empty());
        let (order, carried) = process.receive::<ControlRequest>().unwrap().unwrap();
        assert_eq!(order, ControlRequest::Signal(15));
        assert!(carried.is_none());
        drop(daemon);
        assert!(process.receive::<ControlRequest>().unwrap().is_none());
    }
}
