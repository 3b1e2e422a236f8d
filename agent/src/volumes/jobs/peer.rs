//! The connection between the two nodes of a move or a standby.
//!
//! The sender [opens](connect) it and sends the id of the operation. The receiver accepts it only if the leader has
//! announced this operation with this sender. Each daemon then passes the bytes between the connection and its volume
//! process, and does not interpret them.

use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_proto::v1;
use muster_types::{
    id::{NodeId, UploadId},
    lock::MutexExt,
};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::UnixStream,
    sync::oneshot,
    time::timeout,
};

use crate::{
    dial::{Dial, Stream},
    fence::{Grants, LEASE_GREETING},
};

/// Maximum wait for the sender, which gets its job after the receiver, perhaps from another leader.
const SENDER_TIMEOUT: Duration = Duration::from_mins(2);
const GREETING_TIMEOUT: Duration = Duration::from_secs(10);
const BUFFER_BYTES: usize = 256 << 10;

type Receivers = BTreeMap<(UploadId, String), oneshot::Sender<Stream>>;

/// The jobs that wait for a sender, by the id of the operation and the id of the sending node.
#[derive(Clone, Default)]
pub(crate) struct ExpectedPeers(Arc<Mutex<Receivers>>);

impl std::fmt::Debug for ExpectedPeers {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ExpectedPeers").finish_non_exhaustive()
    }
}

impl ExpectedPeers {
    /// Announces that this node will connect for this operation, and returns a future for the connection. The
    /// announcement takes effect at once, and not when the future is first polled.
    pub(in crate::volumes) fn expect(
        &self,
        id: UploadId,
        node: &str,
    ) -> impl Future<Output = Result<Stream, String>> + use<> {
        let (sender, connection) = oneshot::channel();
        let mut waiting = self.0.locked();
        waiting.retain(|_, sender| !sender.is_closed());
        waiting.insert((id, node.to_owned()), sender);
        async {
            let connection = timeout(SENDER_TIMEOUT, connection)
                .await
                .ok()
                .and_then(Result::ok);
            connection.ok_or_else(|| {
                "the other node has not connected; check both with `muster doctor`".to_owned()
            })
        }
    }

    /// Passes an incoming connection to the job that expects it, or to `grants` if it is for leases. Any other
    /// connection is closed.
    pub(crate) async fn accept(self, node: NodeId, mut connection: Stream, grants: Grants) {
        let Ok(Ok(id)) = timeout(GREETING_TIMEOUT, connection.read_u128()).await else {
            return;
        };
        if id == LEASE_GREETING {
            return grants.serve(node, connection).await;
        }
        let key = (UploadId::from_bits(id), node.to_string());
        if let Some(receiver) = self.0.locked().remove(&key) {
            let _ = receiver.send(connection);
        }
    }
}

pub(in crate::volumes) async fn connect(
    dial: &dyn Dial,
    id: UploadId,
    job: &v1::VolumeJob,
) -> Result<Stream, String> {
    let connect = async {
        let peer = job.peer_id.parse().map_err(io::Error::other)?;
        let mut connection = dial.volume(peer, &job.peer_address).await?;
        connection.write_u128(id.bits()).await?;
        connection.flush().await.map(|()| connection)
    };
    connect.await.map_err(|error| {
        format!("the target cannot be reached ({error}); check both nodes with `muster doctor`")
    })
}

/// Passes bytes between the other node and the process. Succeeds once the process has exited, and everything that it
/// wrote is sent.
pub(in crate::volumes) async fn carry(
    connection: &mut Stream,
    mut process: UnixStream,
) -> Result<(), String> {
    let (from_peer, to_peer) = tokio::io::split(connection);
    let (from_process, to_process) = process.split();
    let has_exited = tokio::select! {
        ClosedSide::Reader = copy(from_peer, to_process) => false,
        side = copy(from_process, to_peer) => matches!(side, ClosedSide::Reader),
    };
    if !has_exited {
        return Err(
            "the connection to the other node was lost; check that host, and try again".to_owned(),
        );
    }
    Ok(())
}

enum ClosedSide {
    Reader,
    Writer,
}

/// Copies until one side closes or fails, and returns that side.
async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
) -> ClosedSide {
    use futures_util::FutureExt;
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(mut filled @ 1..) = reader.read(&mut buffer).await {
        // TLS returns one record for each read, so more are read to fill the buffer.
        while let Some(Ok(more @ 1..)) = reader.read(&mut buffer[filled..]).now_or_never() {
            filled += more;
        }
        if writer.write_all(&buffer[..filled]).await.is_err() || writer.flush().await.is_err() {
            return ClosedSide::Writer;
        }
        // A fast copy must not delay the heartbeats, which run on the same thread.
        tokio::task::yield_now().await;
    }
    ClosedSide::Reader
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_announced_node_and_operation_are_accepted() {
        for (node, id, is_accepted) in [(1, 7, true), (2, 7, false), (1, 8, false)] {
            let peers = ExpectedPeers::default();
            let (mut near, far) = tokio::io::duplex(64);
            let connection =
                peers.expect(UploadId::from_bits(7), &NodeId::from_bits(1).to_string());
            near.write_u128(id).await.unwrap();
            peers
                .clone()
                .accept(NodeId::from_bits(node), Box::new(far), Grants::default())
                .await;
            assert_eq!(connection.await.is_ok(), is_accepted);
        }
    }
}
