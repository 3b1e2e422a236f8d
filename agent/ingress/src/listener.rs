//! One published port: its socket, and the loop that accepts clients on it.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    os::fd::OwnedFd,
    sync::Arc,
    time::Duration,
};

use muster_types::endpoint::Protocol;
use tokio::net::{TcpListener, TcpSocket};
use tokio_util::sync::CancellationToken;

use super::{relay, router, shared::ProxyState};

/// Maximum number of clients that the kernel queues while all connection permits are taken.
const BACKLOG: u32 = 1024;

/// Delay after an accept that failed for lack of file descriptors or memory. Both become available
/// when a connection closes.
const ACCEPT_RETRY: Duration = Duration::from_millis(50);

pub(super) fn bind(ip: IpAddr, port: u16) -> io::Result<OwnedFd> {
    let socket = if ip.is_ipv4() {
        TcpSocket::new_v4()?
    } else {
        TcpSocket::new_v6()?
    };
    // Old connections in TIME_WAIT must not prevent a restarted daemon from opening its ports.
    socket.set_reuseaddr(true)?;
    // Accepted sockets inherit the keep-alive, which eventually detects a client whose host has
    // vanished.
    socket.set_keepalive(true)?;
    super::ports::allow_any_address(&socket, ip)?;
    socket.bind(SocketAddr::new(ip, port))?;
    Ok(socket.listen(BACKLOG)?.into_std()?.into())
}

pub(super) async fn serve(
    listener: TcpListener,
    port: u16,
    shared: Arc<ProxyState>,
    closing: CancellationToken,
) {
    let counters = shared.traffic.of((Protocol::Tcp, port));
    loop {
        let permits = shared
            .router
            .scheme_at(port)
            .map_or(&shared.permits, |_| &shared.route_permits);
        let accepted = tokio::select! {
            () = closing.cancelled() => return,
            accepted = accept(&listener, permits) => accepted,
        };
        match accepted {
            Ok((client, permit)) => {
                let shared = shared.clone();
                let tracker = shared.connections.clone();
                let visit = counters.begin();
                if let Some(scheme) = shared.router.scheme_at(port) {
                    tracker.spawn(router::serve(
                        client,
                        scheme,
                        shared,
                        closing.clone(),
                        (visit, permit),
                    ));
                    continue;
                }
                tracker.spawn(async move {
                    tokio::select! {
                        () = shared.abort.cancelled() => {}
                        () = relay::run(client, port, visit, &shared) => {}
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                tracing::warn!(port, %error, "a client could not be accepted");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn accept(
    listener: &TcpListener,
    permits: &Arc<tokio::sync::Semaphore>,
) -> io::Result<(tokio::net::TcpStream, tokio::sync::OwnedSemaphorePermit)> {
    // Clients above the limit wait in the kernel's queue instead of this process's memory.
    let permit = permits
        .clone()
        .acquire_owned()
        .await
        .map_err(io::Error::other)?;
    let (client, _) = listener.accept().await?;
    client.set_nodelay(true)?;
    Ok((client, permit))
}
