//! Binds the address of the port for nodes.

use std::{io::ErrorKind, net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::Context;
use muster_agent::ingress::{SocketName, process};
use tokio::{
    net::{TcpListener, TcpSocket},
    time::{Instant, sleep},
};

/// Maximum wait for a port that is in use, and the delay between attempts. A child process that has
/// not reached `execve` keeps a listener open that this daemon has just closed.
const IN_USE_MAX: Duration = Duration::from_secs(3);
const IN_USE_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Maximum number of connections that the kernel queues.
const BACKLOG: u32 = 1_024;

/// `::` includes IPv4, whatever `net.ipv6.bindv6only` says.
pub(crate) fn bind(address: SocketAddr) -> std::io::Result<TcpListener> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        let socket = TcpSocket::new_v6()?;
        socket2::SockRef::from(&socket).set_only_v6(false)?;
        socket
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Binds the listen address. This happens before any request to the cluster.
pub(crate) async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let deadline = Instant::now() + IN_USE_MAX;
    let bound = loop {
        match bind(address) {
            Err(error) if error.kind() == ErrorKind::AddrInUse && Instant::now() < deadline => {
                sleep(IN_USE_RETRY_DELAY).await;
            }
            bound => break bound,
        }
    };
    bound.with_context(|| {
        format!(
            "cannot listen on {address}; stop the process that uses it, or name another address \
             with `muster daemon --listen-addr ADDRESS`"
        )
    })
}

/// Returns the listener of a member's port. The ingress process may have held it since the last daemon.
pub(crate) async fn listen_again(
    address: SocketAddr,
    agent_dir: PathBuf,
) -> anyhow::Result<TcpListener> {
    if let Ok(listener) = bind(address) {
        return Ok(listener);
    }
    let inherit = move || {
        let held = process::inherit(&agent_dir, &SocketName::NodePort(address));
        if held.is_none() {
            // The process may hold the port at the previous listen address.
            process::stop_all(&agent_dir);
        }
        held
    };
    match tokio::task::spawn_blocking(inherit).await? {
        Some(socket) => Ok(TcpListener::from_std(socket.into())?),
        None => listen(address).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_is_awaited_while_a_copy_of_its_closed_listener_is_open() {
        let address = muster_lab::reserve_address();
        let copy = TcpListener::bind(address).await.unwrap();
        let mut waiting = std::pin::pin!(listen(address));
        assert!(futures_util::poll!(&mut waiting).is_pending());
        drop(copy);
        waiting.await.unwrap();
    }
}
