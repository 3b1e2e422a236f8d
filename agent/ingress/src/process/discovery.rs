//! Finds the ingress processes of a node by their control sockets. All functions block.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::net::UnixStream,
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use nix::{
    sys::{
        signal::{Signal, kill},
        socket::{getsockopt, sockopt::PeerCredentials},
    },
    unistd::Pid,
};
use tokio::net::UnixListener;
use tracing::warn;

use super::protocol::{self, Greeting};
use crate::view::{SocketName, Sockets};

/// The number of a process among those of its node.
pub type Slot = u8;

/// Maximum number of processes: the current one, and four of earlier versions that still have connections.
pub(crate) const SLOTS: Slot = 5;

/// Maximum time for a process to respond, or to exit.
const RESPONSE_MAX: Duration = Duration::from_secs(10);

/// A connection to a process that has sent its greeting.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) slot: Slot,
    pub(crate) greeting: Greeting,
    pub(crate) sockets: Sockets,
    pub(super) stream: UnixStream,
}

impl Connection {
    /// Returns whether the process runs the same executable as this one.
    pub(crate) fn is_current(&self) -> bool {
        self.greeting.program == muster_process::program()
    }
}

pub(super) fn socket_path(directory: &Path, slot: Slot) -> PathBuf {
    directory.join(format!("ingress-{slot}.sock"))
}

/// Calls `open` with a path that fits into a socket address, however long that of the directory is.
fn with_short_path<T>(
    directory: &Path,
    slot: Slot,
    open: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(directory)?;
    let short = format!("/proc/self/fd/{}", directory.as_raw_fd());
    open(&socket_path(Path::new(&short), slot))
}

/// Binds the control socket of a slot, in place of that of a process that has exited.
pub(super) fn listen(directory: &Path, slot: Slot) -> io::Result<UnixListener> {
    with_short_path(directory, slot, |path| {
        drop(fs::remove_file(path));
        UnixListener::bind(path)
    })
}

/// Connects to the process in a slot. A process that does not respond is killed, because it would hold the
/// node's ports for ever.
pub(super) fn connect(directory: &Path, slot: Slot) -> io::Result<Connection> {
    let stream = with_short_path(directory, slot, |path| UnixStream::connect(path))?;
    stream.set_read_timeout(Some(RESPONSE_MAX))?;
    let (greeting, descriptors) = protocol::read::<Greeting>(&stream).inspect_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            warn!("an ingress process does not respond; killing it");
            stop(&stream, Signal::SIGKILL);
        }
    })?;
    Ok(Connection {
        slot,
        sockets: protocol::named(greeting.sockets.clone(), descriptors),
        greeting,
        stream,
    })
}

fn connect_all(directory: &Path) -> impl Iterator<Item = Connection> {
    (0..SLOTS).filter_map(|slot| connect(directory, slot).ok())
}

/// Returns the running processes, oldest first. Stops the oldest one if no slot is left for this version.
pub(crate) fn find_all(directory: &Path) -> Vec<Connection> {
    let mut found: Vec<Connection> = connect_all(directory).collect();
    found.sort_by_key(|connection| connection.greeting.started_at);
    if found.len() == usize::from(SLOTS) && !found.iter().any(Connection::is_current) {
        warn!("closing the connections that were opened {SLOTS} upgrades ago");
        stop(&found.remove(0).stream, Signal::SIGTERM);
    }
    found
}

/// Returns a listening socket that an ingress process holds for the daemon of this agent directory.
#[must_use]
pub fn inherit(directory: &Path, name: &SocketName) -> Option<OwnedFd> {
    let held = connect_all(directory).find_map(|mut connection| connection.sockets.remove(name));
    held.and_then(Arc::into_inner)
}

/// Stops the ingress processes of this agent directory, and waits until they have exited.
pub fn stop_all(directory: &Path) {
    for connection in connect_all(directory) {
        stop(&connection.stream, Signal::SIGTERM);
    }
}

fn stop(mut stream: &UnixStream, signal: Signal) {
    // The id is 0 for a process in another PID namespace.
    if let Ok(peer) = getsockopt(stream, PeerCredentials)
        && peer.pid() > 0
        && kill(Pid::from_raw(peer.pid()), signal).is_ok()
    {
        drop(io::copy(&mut stream, &mut io::sink()));
    }
}
