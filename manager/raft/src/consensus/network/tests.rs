//! Appends that take long, over a connection whose responses the test controls, and messages whose
//! responses are ignored.

use std::{
    collections::VecDeque,
    future::pending,
    sync::{Mutex, RwLock},
};

use futures_util::{FutureExt, future::BoxFuture};
use muster_core::state::State;
use muster_types::id::{ClusterId, NodeId};
use openraft::{CommittedLeaderId, EntryPayload};
use tokio::{
    sync::watch,
    time::{sleep, timeout_at},
};

use super::*;
use crate::{
    changes::Publisher,
    consensus::{shared::SharedState, wire::MessageError},
    platform::transport::Chunks,
    storage::disk::HostDisk,
};

/// Time limit on the paused clock. A call that takes longer hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Connection to a member that follows.
#[derive(Debug)]
struct StubConnection {
    began: Instant,
    /// In every period of two seconds, heartbeats sent before this time get no response.
    mute: Duration,
    /// Duration of each append with entries, in order. None: no response.
    loads: Mutex<VecDeque<Option<Duration>>>,
    /// Each append with entries: the index before its first entry, and the number of entries. Also
    /// contains appends without entries that name such an index.
    sent: Mutex<Vec<(Option<u64>, usize)>>,
}

impl StubConnection {
    fn new(mute: Duration, loads: impl IntoIterator<Item = Option<Duration>>) -> Arc<Self> {
        let loads = Mutex::new(loads.into_iter().collect());
        let sent = Mutex::default();
        Arc::new(Self {
            began: Instant::now(),
            mute,
            loads,
            sent,
        })
    }

    fn sent(&self) -> Vec<(Option<u64>, usize)> {
        self.sent.lock().unwrap().clone()
    }
}

impl Transport for StubConnection {
    fn call<'a>(
        &'a self,
        _: &'a Target,
        _: Call,
        message: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        let Append {
            prev_log_id,
            entries,
            ..
        } = wire::decode_append(&message).unwrap().body;
        if prev_log_id.is_some() || !entries.is_empty() {
            self.sent
                .lock()
                .unwrap()
                .push((prev_log_id.map(|id| id.index), entries.len()));
        }
        async move {
            if entries.is_empty() {
                let into_two_s = Duration::from_millis(
                    u64::try_from(self.began.elapsed().as_millis() % 2_000).unwrap(),
                );
                if prev_log_id.is_none() && into_two_s < self.mute {
                    pending::<()>().await;
                }
            } else {
                let took = self
                    .loads
                    .lock()
                    .unwrap()
                    .pop_front()
                    .expect("no more is sent than the test says");
                sleep(took.unwrap_or(Duration::MAX)).await;
            }
            Ok(wire::encode(&Reply::Given(Appended::Success)).unwrap())
        }
        .boxed()
    }

    fn snapshot<'a>(
        &'a self,
        _: &'a Target,
        _: Vec<u8>,
        _: Chunks,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        unreachable!("no snapshot is sent")
    }
}

/// Returns the network of a manager without a state. Its directory disappears with the returned
/// `TempDir`.
fn network(transport: Arc<dyn Transport>) -> (Network, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let state = RwLock::new(State::default());
    let applied = watch::Sender::new(0);
    let changes = Publisher::default();
    let network = Network {
        peers: PeerAuthorization::new(
            ClusterId::from_bits(1),
            1,
            Arc::new(SharedState {
                state,
                applied,
                changes,
            }),
        ),
        transport,
        snapshots: Arc::new(
            Snapshots::open(Arc::new(HostDisk), dir.path().to_owned(), None).unwrap(),
        ),
        contact: LastContact::new(crate::platform::Slowdown::default()),
        invited: Invited::default(),
    };
    (network, dir)
}

fn peer() -> Peer {
    Peer {
        node_id: NodeId::from_bits(2),
        address: String::new(),
    }
}

async fn link(line: &Arc<StubConnection>) -> (Link, tempfile::TempDir) {
    let (mut network, dir) = network(line.clone());
    (network.new_client(2, &peer()).await, dir)
}

fn log_id(index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(1, 1), index)
}

/// Returns an append of entries from index 4 on.
fn append(entries: u64) -> Append {
    let entries = (4..4 + entries).map(|index| openraft::Entry {
        log_id: log_id(index),
        payload: EntryPayload::Blank,
    });
    let vote = Vote::new_committed(1, 1);
    Append {
        vote,
        prev_log_id: Some(log_id(3)),
        entries: entries.collect(),
        leader_commit: None,
    }
}

async fn sent(link: &mut Link, request: Append) -> Result<Appended, RpcError> {
    let response = link.append_entries(request, RPCOption::new(HEARTBEAT));
    timeout(TIMEOUT, response)
        .await
        .expect("it hangs on a line that is there")
}

#[tokio::test(start_paused = true)]
async fn entries_that_a_cut_has_swallowed_are_sent_again_and_then_left_alone() {
    let slow = Duration::from_secs(6);
    let line = StubConnection::new(Duration::from_millis(1_500), [None, Some(slow)]);
    let (mut link, _dir) = link(&line).await;
    let broken = sent(&mut link, append(1)).await;
    assert!(matches!(broken, Err(RPCError::Network(_))), "{broken:?}");
    assert!(line.began.elapsed() < Duration::from_secs(2));
    // Heartbeats next to entries that fill the connection are as late as after a cut.
    let again = Instant::now();
    assert_eq!(
        sent(&mut link, append(1)).await.ok(),
        Some(Appended::Success)
    );
    assert_eq!(again.elapsed(), slow);
    assert_eq!(line.sent(), [(Some(3), 1), (Some(3), 1)]);
}

#[tokio::test(start_paused = true)]
async fn an_append_that_openraft_gave_up_on_continues_and_is_confirmed() {
    let line = StubConnection::new(Duration::ZERO, [Some(5 * HEARTBEAT / 2)]);
    let (mut link, _dir) = link(&line).await;
    for attempt in 1..=2 {
        let given_up = Instant::now() + HEARTBEAT;
        let response = link.append_entries(append(1), RPCOption::new(HEARTBEAT));
        assert!(
            timeout_at(given_up, response).await.is_err(),
            "attempt {attempt}"
        );
    }
    let response = sent(&mut link, append(2)).await.ok();
    assert_eq!(response, Some(Appended::PartialSuccess(Some(log_id(4)))));
    assert_eq!(
        line.sent(),
        [(Some(3), 1), (Some(4), 0)],
        "the entry once, and the question whether it is there now"
    );
}

/// Rejects every request.
#[derive(Debug)]
struct RejectingTransport(MessageError);

impl Transport for RejectingTransport {
    fn call<'a>(
        &'a self,
        _: &'a Target,
        _: Call,
        _: Vec<u8>,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        async { Ok(wire::encode(&Reply::<()>::Rejected(self.0)).unwrap()) }.boxed()
    }

    fn snapshot<'a>(
        &'a self,
        _: &'a Target,
        _: Vec<u8>,
        _: Chunks,
    ) -> BoxFuture<'a, Result<Vec<u8>, TransportError>> {
        unreachable!("no snapshot is sent")
    }
}

#[tokio::test]
async fn no_node_that_is_notified_of_the_incarnation_dismisses_this_manager() {
    for rejection in [
        MessageError::Retired(1),
        MessageError::Superseded {
            old: 0,
            now: u64::MAX,
        },
    ] {
        let (network, _dir) = network(Arc::new(RejectingTransport(rejection)));
        network.announce_incarnation(peer()).await;
        assert_eq!(*network.peers.dismissed().borrow(), None, "{rejection}");
    }
}
