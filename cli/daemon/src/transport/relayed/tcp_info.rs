//! Reads `TCP_INFO`, the kernel's information about the other end of a connection. The libraries in
//! use have no safe call for it.

use std::{io, os::fd::AsRawFd, time::Duration};

use nix::libc;
use tokio::net::TcpStream;

/// Size of the part of `struct tcp_info` that is needed. The kernel only ever appends fields to it.
const BYTES: usize = 148;
const RETRANSMITS_AT: usize = 2;
const PROBES_AT: usize = 3;
const UNACKED_AT: usize = 24;
const LAST_DATA_SENT_AT: usize = 44;
const LAST_DATA_RECV_AT: usize = 52;
const LAST_ACK_RECV_AT: usize = 56;
const NOTSENT_AT: usize = 144;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TcpInfo {
    /// Number of unacknowledged retransmissions, either of data or of zero-window probes.
    pub(super) repeated: u8,
    /// Some bytes are not acknowledged or not sent yet.
    pub(super) is_something_waiting: bool,
    /// Times since the last data in each direction, and since the last acknowledgement.
    pub(super) since_sent: Duration,
    pub(super) since_received: Duration,
    pub(super) since_acknowledged: Duration,
}

impl TcpInfo {
    pub(super) fn of(socket: &TcpStream) -> io::Result<Self> {
        info(socket).map(|info| Self::read(&info))
    }

    fn read(info: &[u8; BYTES]) -> Self {
        let is_zero = |at: usize| info[at..at + 4].iter().all(|byte| *byte == 0);
        let span = |at: usize| {
            Duration::from_millis(
                u32::from_ne_bytes(std::array::from_fn(|byte| info[at + byte])).into(),
            )
        };
        Self {
            since_sent: span(LAST_DATA_SENT_AT),
            since_received: span(LAST_DATA_RECV_AT),
            since_acknowledged: span(LAST_ACK_RECV_AT),
            repeated: info[RETRANSMITS_AT].max(info[PROBES_AT]),
            is_something_waiting: !(is_zero(UNACKED_AT) && is_zero(NOTSENT_AT)),
        }
    }
}

/// Reads the structure from the kernel. Fields that an older kernel does not know stay zero.
#[allow(unsafe_code)]
fn info(socket: &TcpStream) -> io::Result<[u8; BYTES]> {
    let mut info = [0; BYTES];
    let mut length = libc::socklen_t::try_from(BYTES).map_err(io::Error::other)?;
    // SAFETY: the descriptor is open as long as the socket is borrowed, and the kernel writes at
    // most `length` bytes.
    let result = unsafe {
        libc::getsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_INFO,
            info.as_mut_ptr().cast(),
            &raw mut length,
        )
    };
    if result == 0 {
        Ok(info)
    } else {
        Err(io::Error::last_os_error())
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    /// Waits until the kernel reports this state. Bytes in transit take a moment.
    async fn until(socket: &TcpStream, is_something_waiting: bool) {
        let seen = async {
            while let info = TcpInfo::of(socket).expect("the kernel responds")
                && (info.repeated, info.is_something_waiting) != (0, is_something_waiting)
            {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), seen)
            .await
            .expect("seen in time");
    }

    #[tokio::test]
    async fn bytes_wait_while_the_other_end_has_no_room() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
        let mut here = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut there, _) = listener.accept().await.unwrap();
        until(&here, false).await;
        let mut written = 0;
        while let Ok(bytes) = here.try_write(&[0; 1 << 16]) {
            written += bytes;
        }
        until(&here, true).await;
        let mut read = vec![0; written];
        there.read_exact(&mut read).await.unwrap();
        until(&here, false).await;
        here.write_all(b"x").await.unwrap();
        until(&here, false).await;
    }
}
