//! Raft messages over gRPC: the [`Transport`] of the daemon. `muster_manager::api::raft` receives them.
//!
//! Each node that is called has one connection for short messages and one for long messages. Both
//! stay open. Each snapshot has a connection of its own. So heartbeats never queue behind anything
//! long.

use std::{
    collections::{BTreeMap, BTreeSet},
    error::Error as _,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{Stream, future::BoxFuture, stream};
use muster_proto::v1::{
    self, node_doctor_client::NodeDoctorClient, raft_client::RaftClient, snapshot_piece::Piece,
    whereabouts_client::WhereaboutsClient,
};
use muster_types::{id::NodeId, lock::MutexExt};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until, timeout},
};
use tonic::{Code, Status, transport::Channel};

use crate::{
    consensus::Peer,
    platform::{
        connect::{self, Connect, LONG_PING_MAX, SHORT_PING_MAX},
        tasks,
        transport::{
            Call, Chunks, MESSAGE_BYTES_MAX, SHORT_BYTES_MAX, Target, Transport, TransportError,
        },
    },
};

/// Maximum overhead that gRPC adds to a message.
pub const OVERHEAD_BYTES: usize = 1 << 10;
/// A connection is replaced when all its calls have had no response for this long. After a network
/// cut, TCP would wait for seconds before it tries again.
const SILENCE_MAX: Duration = Duration::from_millis(600);
/// Maximum time between two pieces of a snapshot.
const PIECE_MAX: Duration = Duration::from_secs(10);
/// Maximum time from the last piece to the response. The receiver checks, reads and writes the whole
/// snapshot in this time.
const INSTALL_MAX: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub struct Grpc {
    connect: Arc<dyn Connect>,
    links: Mutex<BTreeMap<(NodeId, SizeClass), Link>>,
}

/// Length class of the messages on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SizeClass {
    Short,
    Long,
}

impl SizeClass {
    fn of(message: &[u8]) -> Self {
        if message.len() > SHORT_BYTES_MAX {
            Self::Long
        } else {
            Self::Short
        }
    }
}

#[derive(Clone, Debug)]
struct Link {
    address: String,
    channel: Channel,
    /// Time at which the connection was created or last returned something.
    last_seen: Arc<Mutex<Instant>>,
}

impl Link {
    fn touch(&self) {
        *self.last_seen.locked() = Instant::now();
    }

    fn silent_for(&self) -> Duration {
        self.last_seen.locked().elapsed()
    }
}

/// A call in progress. If it is dropped before its response, its connection may be dead.
struct PendingCall<'a> {
    grpc: &'a Grpc,
    target: &'a Target,
    width: SizeClass,
    link: Link,
    responded: AtomicBool,
}

impl Drop for PendingCall<'_> {
    fn drop(&mut self) {
        if self.responded.load(Ordering::Relaxed) {
            self.link.touch();
        } else if self.link.silent_for() > tasks::slowdown().stretch(SILENCE_MAX) {
            self.grpc.replace(&self.target.peer, self.width, &self.link);
        }
    }
}

impl Grpc {
    #[must_use]
    pub fn new(connect: Arc<dyn Connect>) -> Self {
        Self {
            connect,
            links: Mutex::default(),
        }
    }

    fn channel(&self, peer: &Peer, ping_max: Duration) -> Channel {
        let connect = tasks::slowdown().adapt(self.connect.clone());
        connect::channel(&connect, peer, ping_max)
    }

    fn link(&self, peer: &Peer, width: SizeClass) -> Link {
        let mut links = self.links.locked();
        match links.get(&(peer.node_id, width)) {
            Some(link) if link.address == peer.address => link.clone(),
            Some(_) | None => {
                let link = self.new_link(peer, width);
                links.insert((peer.node_id, width), link.clone());
                link
            }
        }
    }

    fn new_link(&self, peer: &Peer, width: SizeClass) -> Link {
        let ping_max = match width {
            SizeClass::Short => SHORT_PING_MAX,
            SizeClass::Long => LONG_PING_MAX,
        };
        let channel = self.channel(peer, ping_max);
        Link {
            address: peer.address.clone(),
            channel,
            last_seen: Arc::new(Mutex::new(Instant::now())),
        }
    }

    /// Replaces a dead connection, unless another call has already replaced it.
    fn replace(&self, peer: &Peer, width: SizeClass, dead: &Link) {
        let mut links = self.links.locked();
        if links
            .get(&(peer.node_id, width))
            .is_some_and(|link| Arc::ptr_eq(&link.last_seen, &dead.last_seen))
        {
            links.insert((peer.node_id, width), self.new_link(peer, width));
        }
    }

    async fn send(
        &self,
        target: &Target,
        call: Call,
        message: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        let width = SizeClass::of(&message);
        let link = self.link(&target.peer, width);
        let mut client = client(link.channel.clone());
        let under_way = PendingCall {
            grpc: self,
            target,
            width,
            link,
            responded: AtomicBool::new(false),
        };
        let request = v1::RaftRequest { body: message };
        let response = match call {
            Call::Append => client.append(request).await,
            Call::Vote => client.vote(request).await,
            Call::Elect => client.elect(request).await,
        };
        let response = response
            .map(|response| response.into_inner().body)
            .map_err(|status| rejected(&status));
        let came_back = match &response {
            Ok(_) | Err(TransportError::Rejected(_) | TransportError::DiskFull) => true,
            Err(
                TransportError::Unreachable(_)
                | TransportError::OtherAuthority(_)
                | TransportError::OutOfDate(_)
                | TransportError::Broken(_),
            ) => false,
        };
        under_way.responded.store(came_back, Ordering::Relaxed);
        response
    }

    async fn send_snapshot(
        &self,
        target: &Target,
        offer: Vec<u8>,
        chunks: Chunks,
    ) -> Result<Vec<u8>, TransportError> {
        let mut client = client(self.channel(&target.peer, LONG_PING_MAX));
        let (moved, mut progress) = watch::channel(Progress::Moving(Instant::now()));
        let sent = client.install_snapshot(pieces(offer, chunks, moved));
        tokio::select! {
            response = sent => response.map(|response| response.into_inner().body).map_err(|status| rejected(&status)),
            why = stalled(&mut progress) => Err(TransportError::Broken(why)),
        }
    }
}

fn client(channel: Channel) -> RaftClient<Channel> {
    RaftClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX + OVERHEAD_BYTES)
        .max_encoding_message_size(MESSAGE_BYTES_MAX + OVERHEAD_BYTES)
}

impl Transport for Grpc {
    fn call<'a>(
        &'a self,
        target: &'a Target,
        call: Call,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(self.send(target, call, message))
    }

    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        offer: Vec<u8>,
        chunks: Chunks,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        Box::pin(self.send_snapshot(target, offer, chunks))
    }

    fn send_manager_addresses<'a>(
        &'a self,
        peer: &'a Peer,
        addresses: v1::TellRequest,
    ) -> BoxFuture<'a, Result<(), TransportError>> {
        let mut client = WhereaboutsClient::new(self.link(peer, SizeClass::Short).channel);
        Box::pin(async move {
            let result = client.tell(addresses).await;
            result
                .map(|_response| ())
                .map_err(|status| rejected(&status))
        })
    }

    fn probe_daemon<'a>(
        &'a self,
        peer: &'a Peer,
        request: v1::ProbeRequest,
    ) -> BoxFuture<'a, Result<v1::ProbeResponse, TransportError>> {
        // An open connection may lead to a host that no longer has the address.
        let mut client = NodeDoctorClient::new(self.channel(peer, SHORT_PING_MAX));
        Box::pin(async move {
            let result = client.probe(request).await;
            result
                .map(tonic::Response::into_inner)
                .map_err(|status| rejected(&status))
        })
    }

    fn keep(&self, nodes: &BTreeSet<NodeId>) {
        let mut links = self.links.locked();
        links.retain(|(node, _), _| nodes.contains(node));
    }
}

/// Converts a status into an error of the transport. A status that was created locally, for lack of
/// a connection, has a source. A status from the other end has none.
fn rejected(status: &Status) -> TransportError {
    let cause = status.source().map(deepest);
    match (status.code(), cause) {
        (_, Some(cause))
            if matches!(
                muster_ca::DialError::behind(status),
                Some(muster_ca::DialError::OtherAuthority { .. })
            ) =>
        {
            TransportError::OtherAuthority(cause)
        }
        (_, Some(cause))
            if muster_ca::DialError::behind(status)
                .is_some_and(muster_ca::DialError::is_about_dates) =>
        {
            TransportError::OutOfDate(cause)
        }
        (Code::Unavailable, Some(cause)) => TransportError::Unreachable(cause),
        (_, Some(cause)) => TransportError::Broken(cause),
        // The host responds but does not run a manager, or no longer runs one.
        (Code::Unavailable | Code::Unimplemented, None) => {
            TransportError::Unreachable(status.message().to_owned())
        }
        (_, None) => TransportError::Rejected(status.message().to_owned()),
    }
}

fn deepest(error: &(dyn std::error::Error + 'static)) -> String {
    let mut deepest = error;
    while let Some(source) = deepest.source() {
        deepest = source;
    }
    deepest.to_string()
}

#[derive(Clone, Debug)]
enum Progress {
    Moving(Instant),
    /// All pieces are in transit.
    Sent(Instant),
    Unreadable(String),
}

/// Streams a snapshot. The next piece is read when the connection has room for it. A read error
/// does not close the stream, because the receiver would take that for the end of a complete
/// snapshot.
fn pieces(
    offer: Vec<u8>,
    chunks: Chunks,
    moved: watch::Sender<Progress>,
) -> impl Stream<Item = v1::SnapshotPiece> + Send {
    let first = stream::iter([v1::SnapshotPiece {
        piece: Some(Piece::Offer(offer)),
    }]);
    let rest = stream::unfold((chunks, moved), |(mut chunks, moved)| async move {
        let next = chunks.next().await;
        let progress = match &next {
            Ok(Some(_)) => Progress::Moving(Instant::now()),
            Ok(None) => Progress::Sent(Instant::now()),
            Err(why) => Progress::Unreadable(why.to_string()),
        };
        moved.send_replace(progress);
        match next {
            Ok(Some(chunk)) => Some((
                v1::SnapshotPiece {
                    piece: Some(Piece::Chunk(chunk)),
                },
                (chunks, moved),
            )),
            Ok(None) => None,
            Err(_) => std::future::pending().await,
        }
    });
    futures_util::StreamExt::chain(first, rest)
}

/// Returns the reason once the snapshot has made no progress for too long or cannot be read.
async fn stalled(progress: &mut watch::Receiver<Progress>) -> String {
    loop {
        let (until, why) = match &*progress.borrow_and_update() {
            Progress::Moving(at) => (
                *at + PIECE_MAX,
                "it took no piece of the snapshot for too long",
            ),
            Progress::Sent(at) => (*at + INSTALL_MAX, "it did not confirm the snapshot in time"),
            Progress::Unreadable(why) => return format!("the snapshot cannot be read: {why}"),
        };
        // The stream drops the sender after the last piece.
        let changed = async {
            if progress.changed().await.is_err() {
                sleep_until(until).await;
            }
        };
        let left = until.saturating_duration_since(Instant::now());
        if timeout(left, changed).await.is_err() {
            return why.to_owned();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[derive(Debug)]
    struct NoConnector;

    impl Connect for NoConnector {
        fn connect(&self, _peer: &Peer) -> BoxFuture<'static, io::Result<connect::Stream>> {
            Box::pin(std::future::pending())
        }
    }

    fn node(number: u128) -> Target {
        let address = format!("10.0.0.{number}:7377");
        Target {
            raft_id: 0,
            peer: Peer {
                node_id: NodeId::from_bits(number),
                address,
            },
        }
    }

    #[tokio::test]
    async fn each_node_has_a_connection_of_its_own_for_as_long_as_it_is_called() {
        let grpc = Grpc::new(Arc::new(NoConnector));
        let link = |number| grpc.link(&node(number).peer, SizeClass::Short);
        let is_same = |one: &Link, other: &Link| Arc::ptr_eq(&one.last_seen, &other.last_seen);
        let first = link(1);
        let second = link(2);
        assert!(
            is_same(&first, &link(1)) && is_same(&second, &link(2)),
            "nodes without a Raft id share nothing"
        );
        grpc.keep(&BTreeSet::from([node(1).peer.node_id]));
        assert_eq!(grpc.links.lock().unwrap().len(), 1);
        assert!(is_same(&first, &link(1)) && !is_same(&second, &link(2)));
        let mut moved = node(1);
        moved.peer.address = "10.0.0.9:7377".to_owned();
        assert!(!is_same(&first, &grpc.link(&moved.peer, SizeClass::Short)));
    }
}
