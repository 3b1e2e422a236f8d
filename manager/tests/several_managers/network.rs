//! The network between the managers of a test. Its links can be cut and slowed.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use futures_util::future::BoxFuture;
use muster_proto::v1;
use muster_raft::{
    consensus::{Peer, grpc::Grpc},
    platform::{
        connect::{Connect, Stream},
        transport::{Call, Chunks, Target, Transport, TransportError},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream},
    net::TcpStream,
    time::{MissedTickBehavior, interval},
};
use tokio_util::sync::CancellationToken;

use crate::bench::soon;

/// Pairs of managers that cannot reach each other. Cutting a pair also breaks its existing
/// connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct TestNetwork(Arc<Mutex<CutLinks>>);

#[derive(Debug, Default)]
struct CutLinks {
    cut: BTreeSet<(u64, u64)>,
    open: BTreeMap<(u64, u64), CancellationToken>,
    /// Bandwidth of a connection for snapshots. None: unlimited.
    bytes_per_s: Option<usize>,
    /// Bandwidth of a connection for calls. None: unlimited.
    calls_bytes_per_s: Option<usize>,
    /// Managers whose calls are rejected, as after the expiry of their certificates, with the number of
    /// rejected calls.
    shut_out: BTreeMap<u64, u64>,
}

impl TestNetwork {
    /// Returns the connector of manager `me` for calls.
    pub(crate) fn connector(&self, me: u64) -> Arc<dyn Connect> {
        self.connector_for(me, ConnectionKind::Calls)
    }

    pub(crate) fn transport(&self, me: u64) -> Arc<dyn Transport> {
        Arc::new(FilteredTransport {
            short: Grpc::new(self.connector(me)),
            snapshots: Grpc::new(self.connector_for(me, ConnectionKind::Snapshots)),
            me,
            wires: self.clone(),
        })
    }

    fn connector_for(&self, me: u64, carries: ConnectionKind) -> Arc<dyn Connect> {
        Arc::new(PlainConnector {
            me,
            wires: self.clone(),
            carries,
        })
    }

    /// Cuts the connections in both directions.
    pub(crate) fn isolate(&self, one: u64, others: impl IntoIterator<Item = u64>) {
        let mut cuts = self.0.lock().unwrap();
        for other in others {
            for pair in [(one, other), (other, one)] {
                cuts.cut.insert(pair);
                if let Some(open) = cuts.open.remove(&pair) {
                    open.cancel();
                }
            }
        }
    }

    pub(crate) fn mend(&self) {
        self.0.lock().unwrap().cut.clear();
    }

    /// Limits the bandwidth of snapshots that are sent from this call on.
    pub(crate) fn slow_snapshots(&self, bytes_per_s: usize) {
        self.0.lock().unwrap().bytes_per_s = Some(bytes_per_s);
    }

    /// Limits the bandwidth of new connections for calls, and breaks the existing ones.
    pub(crate) fn slow_calls(&self, bytes_per_s: usize) {
        let mut cuts = self.0.lock().unwrap();
        cuts.calls_bytes_per_s = Some(bytes_per_s);
        std::mem::take(&mut cuts.open)
            .into_values()
            .for_each(|open| open.cancel());
    }

    fn calls_bytes_per_s(&self) -> Option<usize> {
        self.0.lock().unwrap().calls_bytes_per_s
    }

    pub(crate) fn shut_out(&self, id: u64) {
        self.0.lock().unwrap().shut_out.insert(id, 0);
    }

    /// Returns once this many calls of the manager were rejected.
    pub(crate) async fn rejected(&self, id: u64, times: u64) {
        soon("calls in vain", async {
            while self
                .0
                .lock()
                .unwrap()
                .shut_out
                .get(&id)
                .is_none_or(|rejected| *rejected < times)
            {
                tokio::task::yield_now().await;
            }
        })
        .await;
    }

    pub(crate) fn let_in(&self, id: u64) {
        self.0.lock().unwrap().shut_out.remove(&id);
    }

    fn is_shut_out(&self, id: u64) -> bool {
        self.0
            .lock()
            .unwrap()
            .shut_out
            .get_mut(&id)
            .map(|rejected| *rejected += 1)
            .is_some()
    }

    fn snapshots_bytes_per_s(&self) -> Option<usize> {
        self.0.lock().unwrap().bytes_per_s
    }

    fn connection(&self, pair: (u64, u64)) -> Option<CancellationToken> {
        let mut cuts = self.0.lock().unwrap();
        (!cuts.cut.contains(&pair)).then(|| cuts.open.entry(pair).or_default().clone())
    }
}

/// Forwards one piece every 10 ms, as large as the bandwidth allows.
async fn trickle(mut near: DuplexStream, mut far: TcpStream, bytes_per_s: usize) -> io::Result<()> {
    let (mut from, mut back) = tokio::io::split(&mut near);
    let (mut there, mut to) = far.split();
    let send = async {
        let mut pieces = interval(Duration::from_millis(10));
        pieces.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut piece = vec![0; bytes_per_s / 100];
        loop {
            pieces.tick().await;
            match from.read(&mut piece).await? {
                0 => return to.shutdown().await,
                read => to.write_all(&piece[..read]).await?,
            }
        }
    };
    tokio::try_join!(send, tokio::io::copy(&mut there, &mut back)).map(|_| ())
}

/// The gRPC transport, except that it rejects the calls of a manager that is shut out.
#[derive(Debug)]
struct FilteredTransport {
    short: Grpc,
    snapshots: Grpc,
    me: u64,
    wires: TestNetwork,
}

impl FilteredTransport {
    fn is_rejected(&self) -> Option<TransportError> {
        let rejected = || TransportError::Rejected("the certificate has run out".into());
        self.wires.is_shut_out(self.me).then(rejected)
    }
}

impl Transport for FilteredTransport {
    fn call<'a>(
        &'a self,
        target: &'a Target,
        call: Call,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        match self.is_rejected() {
            Some(why) => Box::pin(async { Err(why) }),
            None => self.short.call(target, call, message),
        }
    }

    fn snapshot<'a>(
        &'a self,
        target: &'a Target,
        offer: Vec<u8>,
        chunks: Chunks,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        match self.is_rejected() {
            Some(why) => Box::pin(async { Err(why) }),
            None => self.snapshots.snapshot(target, offer, chunks),
        }
    }

    fn send_manager_addresses<'a>(
        &'a self,
        peer: &'a Peer,
        addresses: v1::TellRequest,
    ) -> BoxFuture<'a, Result<(), TransportError>> {
        match self.is_rejected() {
            Some(why) => Box::pin(async { Err(why) }),
            None => self.short.send_manager_addresses(peer, addresses),
        }
    }
}

#[derive(Debug)]
struct PlainConnector {
    me: u64,
    wires: TestNetwork,
    carries: ConnectionKind,
}

#[derive(Clone, Copy, Debug)]
enum ConnectionKind {
    Calls,
    Snapshots,
}

impl Connect for PlainConnector {
    fn connect(&self, peer: &Peer) -> BoxFuture<'static, io::Result<Stream>> {
        let other = u64::try_from(peer.node_id.bits()).unwrap();
        let connection = self.wires.connection((self.me, other));
        let address = peer.address.clone();
        let bytes_per_s = match self.carries {
            ConnectionKind::Calls => self.wires.calls_bytes_per_s(),
            ConnectionKind::Snapshots => self.wires.snapshots_bytes_per_s(),
        };
        Box::pin(async move {
            let Some(cut) = connection else {
                return Err(io::Error::new(
                    io::ErrorKind::ConnectionRefused,
                    "the wire is cut",
                ));
            };
            let mut far = TcpStream::connect(address).await?;
            far.set_nodelay(true)?;
            // Bytes go through a pipe that breaks when the connection is cut.
            let (near, mut between) = tokio::io::duplex(1 << 20);
            tokio::spawn(async move {
                let carried = async {
                    match bytes_per_s {
                        Some(bytes_per_s) => trickle(between, far, bytes_per_s).await,
                        None => tokio::io::copy_bidirectional(&mut between, &mut far)
                            .await
                            .map(drop),
                    }
                };
                tokio::select! {
                    () = cut.cancelled() => {}
                    _stopped = carried => {}
                }
            });
            Ok(Box::new(near) as Stream)
        })
    }
}
