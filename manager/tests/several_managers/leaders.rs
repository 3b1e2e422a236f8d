//! Former leaders that do not know that they no longer lead, and managers that must not become
//! leaders.

use std::{sync::atomic::Ordering, time::Duration};

use muster_proto::v1::{
    self,
    agent_message::{Heartbeat, Hello, Message as Said},
    manager_message::Message as Received,
};
use muster_types::assignment::SESSION_PROTOCOL;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::bench::{Bench, CALLER, CLUSTER, TestManager, node, service, service_of, soon};

/// An agent's session that the test controls.
struct Session {
    say: mpsc::Sender<v1::AgentMessage>,
    receive: Streaming<v1::ManagerMessage>,
    acked: u64,
}

impl Session {
    /// Like an agent, tries again if the majority does not confirm the leader in time.
    async fn open(leader: &TestManager) -> Self {
        soon("a session", async {
            loop {
                match Self::try_open(leader).await {
                    Err(status) if status.code() == Code::Unavailable => {}
                    opened => return opened.unwrap(),
                }
            }
        })
        .await
    }

    async fn try_open(leader: &TestManager) -> Result<Self, Status> {
        let (say, said) = mpsc::channel(16);
        let me = node(leader.id).to_string();
        let hello = Hello {
            cluster_id: CLUSTER.to_string(),
            node_id: me.clone(),
            protocol: SESSION_PROTOCOL,
            ..Hello::default()
        };
        say.send(v1::AgentMessage {
            message: Some(Said::Hello(hello)),
        })
        .await
        .unwrap();
        let mut request = Request::new(ReceiverStream::new(said));
        request.metadata_mut().insert(CALLER, me.parse().unwrap());
        let receive = leader.dispatcher().await.session(request).await?;
        Ok(Self {
            say,
            receive: receive.into_inner(),
            acked: 0,
        })
    }

    async fn beat(&self, sequence: u64) {
        let beat = Heartbeat {
            sequence,
            ..Heartbeat::default()
        };
        self.say
            .send(v1::AgentMessage {
                message: Some(Said::Heartbeat(beat)),
            })
            .await
            .unwrap();
    }

    /// Receives messages until a heartbeat is acknowledged. The error means that the session has
    /// closed.
    async fn ack(&mut self) -> Result<u64, Status> {
        loop {
            let message = soon("a message", self.receive.message()).await?;
            let message = message
                .ok_or_else(|| Status::ok("the session closed"))?
                .message;
            if let Some(Received::HeartbeatAck(ack)) = message {
                self.acked = ack.sequence;
                return Ok(ack.sequence);
            }
        }
    }
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_steps_down_and_its_sessions_close() {
    let bench = Bench::of(3).await;
    let leader = bench.one(1);
    let mut session = Session::open(leader).await;
    session.beat(1).await;
    assert_eq!(session.ack().await.unwrap(), 1);
    leader.faults.hang();
    let write = tokio::spawn({
        let replica = leader.handle().replica().clone();
        async move { replica.propose(service(1)).await }
    });
    let mut leadership = leader.handle().replica().leadership();
    soon(
        "stepping back",
        leadership.wait_for(|now| now.leading().is_none()),
    )
    .await
    .unwrap();
    session.ack().await.expect_err("completion");
    bench.until_another_leads(1).await;
    leader.faults.stop_hanging();
    // The new leader may or may not have taken over the entry.
    let _ = soon("a response", write).await.unwrap();
    bench.agreed().await;
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_grants_no_lease_from_then_on() {
    let bench = Bench::of(3).await;
    let mut session = Session::open(bench.one(1)).await;
    session.beat(1).await;
    assert_eq!(session.ack().await.unwrap(), 1);
    bench.wires.isolate(1, [2, 3]);
    // The manager still considers itself the leader, and the session is open.
    for sequence in 2..6 {
        session.beat(sequence).await;
    }
    let closed = session.ack().await;
    assert!(
        closed.is_err(),
        "heartbeat {closed:?} was acknowledged without a majority"
    );
    assert_eq!(session.acked, 1);
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_was_cut_off_alone_comes_back_without_an_election() {
    let bench = Bench::of(3).await;
    let began = bench.one(1).handle().replica().leading();
    assert!(began.is_some());
    bench.wires.isolate(3, [1, 2]);
    // This is enough time for manager 3 to miss its leader and to stand for election several times.
    let mut leadership = bench.one(3).handle().replica().leadership();
    let lost = leadership.wait_for(|now| !now.is_known());
    let _ = tokio::time::timeout(Duration::from_secs(5), lost).await;
    bench.one(1).propose(service(1)).await;
    bench.wires.mend();
    bench
        .one(3)
        .until("what it missed", |state| state.services().count() == 1)
        .await;
    bench.one(1).propose(service(2)).await;
    bench.agreed().await;
    assert_eq!(bench.one(1).handle().replica().leading(), began);
}

/// The manager's certificate has expired: it receives from no other manager, and none accepts its
/// calls.
#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_whose_calls_are_rejected_comes_back_without_an_election() {
    let bench = Bench::of(3).await;
    let began = bench.one(1).handle().replica().leading();
    assert!(began.is_some());
    bench.wires.shut_out(3);
    bench.wires.isolate(3, [1, 2]);
    bench.wires.rejected(3, 10).await;
    bench.wires.mend();
    bench.wires.let_in(3);
    bench.one(1).propose(service(1)).await;
    bench
        .one(3)
        .until("what it missed", |state| state.services().count() == 1)
        .await;
    bench.agreed().await;
    assert_eq!(bench.one(1).handle().replica().leading(), began);
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_followers_have_no_room_leads_on_and_says_why_nothing_changes() {
    let bench = Bench::of(3).await;
    let leader = bench.one(1);
    let replica = leader.handle().replica();
    let began = leader.handle().replica().leading();
    let mut session = Session::open(leader).await;
    for id in [2, 3] {
        bench.one(id).faults.full.store(true, Ordering::Relaxed);
    }
    // The followers notice this after a moment, and accept entries until then.
    let mut number = 0;
    let stuck = loop {
        number += 1;
        let replica = replica.clone();
        let mut proposal = tokio::spawn(async move { replica.propose(service(number)).await });
        if tokio::time::timeout(Duration::from_secs(1), &mut proposal)
            .await
            .is_err()
        {
            break proposal;
        }
    };
    // This takes longer than a leader keeps its leadership without any responses.
    for sequence in 1..=60 {
        session.beat(sequence).await;
        assert_eq!(session.ack().await.unwrap(), sequence);
    }
    assert_eq!(replica.leading(), began);
    let group = leader.handle().members().now();
    assert!(
        group.is_reachable(2, 1) && group.is_reachable(3, 1),
        "those whose disks are full are there all the same"
    );

    let rejected = soon("a rejection", async {
        loop {
            number += 1;
            let proposed =
                tokio::time::timeout(Duration::from_millis(500), replica.propose(service(number)))
                    .await;
            if let Ok(Err(why)) = proposed {
                return why;
            }
        }
    });
    assert!(rejected.await.to_string().contains("nearly full"));

    for one in bench.all.values() {
        one.faults.full.store(false, Ordering::Relaxed);
    }
    // The proposal may have waited too long.
    let _ = soon("a response", stuck).await.unwrap();
    bench.agreed().await;
    // Each manager checks now and then whether there is room again.
    soon("room", async {
        while bench
            .leader()
            .await
            .handle()
            .replica()
            .propose(service(1_000_000))
            .await
            .is_err()
        {
            tokio::task::yield_now().await;
        }
    })
    .await;
    bench.agreed().await;
}

/// Each entry takes longer than openraft waits for a response. The large ones take several times the
/// silence after which a leader is missed.
#[muster_lab::test(gate, failover)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn entries_get_through_slow_connections_and_cost_no_election() {
    const BYTES_PER_S: usize = 200 << 10;
    let bench = Bench::of(3).await;
    bench.wires.slow_calls(BYTES_PER_S);
    bench.one(1).propose(service(1)).await;
    let leader = bench.leader().await;
    let began = leader.handle().replica().leading();
    for (number, bytes) in (2..).zip([300 << 10, 30 << 10, 300 << 10, 0]) {
        leader.propose(service_of(number, bytes)).await;
    }
    assert_eq!(leader.handle().replica().leading(), began);
    bench.agreed().await;
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_cut_off_serves_no_read() {
    let bench = Bench::of(3).await;
    let leader = bench.leader().await;
    let replica = leader.handle().replica();
    bench.wires.isolate(leader.id, 1..=3);
    assert!(soon("a response", replica.barrier()).await.is_err());
}
