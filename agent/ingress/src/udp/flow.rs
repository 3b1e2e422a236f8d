//! One client's datagrams, at the node that receives them from the client.

use std::{io, sync::Arc, time::Duration};

use muster_types::{endpoint::Protocol, lock::MutexExt};
use tokio::{
    io::split,
    net::UdpSocket,
    sync::mpsc,
    time::{Instant, sleep, timeout_at},
};
use tracing::debug;

use super::{
    frame,
    limits::QueuedDatagram,
    socket::{Peer, Published, receive_from_task},
};
use crate::{
    dial::{self, BackendConnector, DialFailure, RoundFailure, RoundResult},
    hop::{HopHeader, HopMode},
    nodes::Stream,
    rotation::{BackendChoice, BackendPath},
    shared::ProxyState,
    traffic::ClientGuard,
    upstream::Upstream,
};

/// Maximum time that datagrams wait for a ready task. Clients send again after about as long.
const HOLD_MAX: Duration = Duration::from_secs(5);

/// Interval between attempts to reach a task.
const RETRY: Duration = Duration::from_millis(250);

pub(super) struct Flow {
    pub(super) shared: Arc<ProxyState>,
    /// The published port.
    pub(super) port: u16,
    pub(super) peer: Peer,
    pub(super) socket: Arc<Published>,
}

/// The path of a flow to its task.
pub(super) enum Link {
    Here(UdpSocket),
    /// Through the agent of the task's node.
    Through(Stream),
}

/// Time of the last datagram in either direction.
struct Activity(std::sync::Mutex<Instant>);

/// Time without a datagram in either direction after which a flow is forgotten. The protocols that
/// keep one alive, such as QUIC and WireGuard, send at least every 30 s.
const IDLE_MAX: Duration = Duration::from_secs(60);

impl Activity {
    fn note(&self) {
        *self.0.locked() = Instant::now();
    }

    async fn over(&self) {
        loop {
            let left = IDLE_MAX.saturating_sub(self.0.locked().elapsed());
            if left.is_zero() {
                return;
            }
            sleep(left).await;
        }
    }
}

impl BackendConnector for Flow {
    type Link = Link;

    async fn reach(&self, choice: &BackendChoice) -> Result<Link, DialFailure> {
        let client = Some(self.peer.client);
        match &choice.way {
            BackendPath::Here(address) => {
                let socket = self.shared.clients.datagrams(client, *address).await;
                socket.map(Link::Here).map_err(DialFailure::Task)
            }
            BackendPath::Through {
                node,
                address,
                target,
            } => {
                let header = HopHeader {
                    protocol: Protocol::Udp,
                    task_id: choice.task_id,
                    target: *target,
                    client,
                    mode: HopMode::Plain,
                };
                let stream = dial::through(&self.shared, *node, address, header);
                stream.await.map(|link| Link::Through(link.into_stream()))
            }
        }
    }
}

impl Flow {
    /// Returns when the flow is idle or no task can be reached.
    pub(super) async fn run(
        self,
        mut datagrams: mpsc::Receiver<QueuedDatagram>,
        mut visit: ClientGuard,
    ) {
        let activity = Activity(std::sync::Mutex::new(Instant::now()));
        while let Some(Upstream { link, lease }) = self.connect().await {
            tokio::select! {
                () = activity.over() => return,
                () = lease.leaving.cancelled() => {}
                () = lease.unpublished.cancelled() => {}
                finished = self.carry(link, &mut datagrams, &activity) => {
                    if let Err(error) = finished {
                        debug!(port = self.port, %error, "a flow moves to another task");
                    }
                }
            }
        }
        visit.failed();
    }

    /// Returns `None` if no task can be reached for a while, or the port is no longer published.
    async fn connect(&self) -> Option<Upstream<Link>> {
        let deadline = Instant::now() + HOLD_MAX;
        let mut changed = self.shared.changed.subscribe();
        loop {
            changed.mark_unchanged();
            let port = (Protocol::Udp, self.port);
            let retry = match dial::round(&self.shared, port, self).await {
                RoundResult::Connected(upstream) => return Some(upstream),
                RoundResult::NoRoute => return None,
                RoundResult::InVain(RoundFailure::NoBackend) => HOLD_MAX,
                RoundResult::InVain(
                    RoundFailure::Leaving
                    | RoundFailure::NodeAway
                    | RoundFailure::Unreachable
                    | RoundFailure::Starting,
                ) => RETRY,
            };
            let wait = async {
                tokio::select! {
                    _ = changed.changed() => {}
                    () = sleep(retry) => {}
                }
            };
            timeout_at(deadline, wait).await.ok()?;
        }
    }

    /// Carries datagrams in both directions. Returns when the other node has closed the link.
    async fn carry(
        &self,
        link: Link,
        datagrams: &mut mpsc::Receiver<QueuedDatagram>,
        activity: &Activity,
    ) -> io::Result<()> {
        match link {
            Link::Here(socket) => {
                // Errors are reports that an earlier datagram was not accepted.
                let up = async {
                    while let Some(datagram) = datagrams.recv().await {
                        activity.note();
                        let _ = socket.send(&datagram.bytes).await;
                    }
                };
                let down = async {
                    loop {
                        if let Ok(bytes) = receive_from_task(&socket).await {
                            self.reply(&bytes, activity).await;
                        }
                    }
                };
                tokio::select! {
                    () = up => Ok(()),
                    () = down => Ok(()),
                }
            }
            Link::Through(stream) => {
                let (mut reader, mut writer) = split(stream);
                let up = async {
                    while let Some(datagram) = datagrams.recv().await {
                        activity.note();
                        frame::write(&mut writer, &datagram.bytes).await?;
                    }
                    Ok(())
                };
                let down = async {
                    loop {
                        let bytes = frame::read(&mut reader).await?;
                        self.reply(&bytes, activity).await;
                    }
                };
                tokio::select! {
                    finished = up => finished,
                    finished = down => finished,
                }
            }
        }
    }

    async fn reply(&self, bytes: &[u8], activity: &Activity) {
        activity.note();
        if let Err(error) = self.socket.send(bytes, self.peer).await {
            debug!(port = self.port, %error, "a reply was dropped");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_flow_is_over_after_a_minute_without_datagrams() {
        let activity = Activity(std::sync::Mutex::new(Instant::now()));
        let begin = Instant::now();
        let notes = async {
            for _ in 0..3 {
                sleep(Duration::from_secs(50)).await;
                activity.note();
            }
        };
        tokio::join!(notes, activity.over());
        assert_eq!(begin.elapsed().as_secs(), 150 + IDLE_MAX.as_secs());
    }
}
