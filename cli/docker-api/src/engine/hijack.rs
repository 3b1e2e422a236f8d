//! Takes over a client's connection after the response that switches protocols.

use std::{io, os::fd::AsRawFd, time::Duration};

use bytes::Bytes;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use nix::libc;
use tokio::{
    net::UnixStream,
    time::{sleep, timeout},
};

/// Maximum time for a client to read the header of the response.
const HEADER_READ_MAX: Duration = Duration::from_secs(2);
const POLL: Duration = Duration::from_millis(1);

/// Returns the socket, and the input that has arrived on it already.
///
/// Waits until the client has read the header. docker-py reads it through a buffer and the stream from the
/// socket, and loses output that arrives together with the header.
pub(super) async fn take(connection: OnUpgrade) -> io::Result<(UnixStream, Bytes)> {
    let connection = connection.await.map_err(io::Error::other)?;
    let parts = connection
        .downcast::<TokioIo<UnixStream>>()
        .map_err(|_| io::Error::other("unknown kind of connection"))?;
    let socket = parts.io.into_inner();
    let read = async {
        while has_unread_output(&socket) {
            sleep(POLL).await;
        }
    };
    // A client that reads nothing gets the output all the same.
    let _ = timeout(HEADER_READ_MAX, read).await;
    Ok((socket, parts.read_buf))
}

#[allow(unsafe_code)]
fn has_unread_output(socket: &UnixStream) -> bool {
    let mut bytes: libc::c_int = 0;
    // SAFETY: the socket is open, and this request writes one integer.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    result == 0 && bytes > 0
}
