//! Open connections that the daemon passes to the network process, one in each datagram. They live
//! on when the daemon is gone.

use std::{
    io,
    net::TcpStream as Plain,
    os::fd::AsFd,
    path::{Path, PathBuf},
    time::Duration,
};

use muster_process::descriptor;
use tokio::{
    io::Interest,
    net::{TcpStream, UnixDatagram},
    time::timeout,
};

/// Interval between two checks of the socket's path.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The receiving side.
#[derive(Debug)]
pub(crate) struct ConnectionReceiver {
    path: PathBuf,
    socket: UnixDatagram,
}

impl ConnectionReceiver {
    pub(crate) fn bind(path: PathBuf) -> io::Result<Self> {
        remove(&path)?;
        let socket = UnixDatagram::bind(&path)?;
        Ok(Self { path, socket })
    }

    pub(crate) async fn next(&mut self) -> io::Result<TcpStream> {
        let received = loop {
            let socket = &self.socket;
            let received = socket.async_io(Interest::READABLE, || descriptor::receive(socket));
            match timeout(CHECK_INTERVAL, received).await {
                Ok(received) => break received,
                // Another process has taken the place of this one, and has exited.
                Err(_) if is_abandoned(&self.path) => *self = Self::bind(self.path.clone())?,
                Err(_) => {}
            }
        };
        let stream = Plain::from(received?);
        stream.set_nonblocking(true)?;
        TcpStream::from_std(stream)
    }
}

/// Returns whether no process takes connections there, although its directory exists.
fn is_abandoned(path: &Path) -> bool {
    let connected = || std::os::unix::net::UnixDatagram::unbound()?.connect(path);
    path.parent().is_some_and(Path::exists) && connected().is_err()
}

/// Removes the socket of an earlier process.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Passes a connection to the network process of this directory. Fails if it is not running or does
/// not keep up.
pub(crate) fn pass(path: &Path, stream: &TcpStream) -> io::Result<()> {
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect(path)?;
    descriptor::send(&socket, stream.as_fd())
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn a_passed_connection_outlives_its_sender() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("peers.sock");
        let mut passed = ConnectionReceiver::bind(path.clone()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        pass(&path, &accepted).unwrap();
        drop(accepted);
        let mut taken = passed.next().await.unwrap();
        client.write_all(b"hello").await.unwrap();
        let mut greeting = [0; 5];
        taken.read_exact(&mut greeting).await.unwrap();
        assert_eq!(&greeting, b"hello");
        drop(passed);
        // A process that another test is starting has a copy of the socket.
        muster_lab::wait::until("the socket to close", || {
            pass(&path, &taken).err().ok_or("it is open")
        });
    }
}
