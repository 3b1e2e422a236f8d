//! Events as readers get them who change from one manager to another.

use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

use muster_manager::Start;
use muster_proto::v1::{self, events_client::EventsClient};
use muster_raft::platform::SnapshotEvery;
use tonic::{Status, Streaming, transport::Channel};

use crate::bench::{Bench, TestManager, service, soon};

/// A reader that continues behind the last event that it received.
#[derive(Default)]
struct Reader {
    after: Option<v1::EventPosition>,
    seen: Vec<v1::Event>,
}

async fn client(one: &TestManager) -> EventsClient<Channel> {
    let endpoint = Channel::from_shared(format!("http://{}", one.address)).unwrap();
    EventsClient::new(soon("connecting", endpoint.connect()).await.unwrap())
}

impl Reader {
    async fn open(&self, one: &TestManager) -> Streaming<v1::WatchEventsResponse> {
        let request = v1::WatchEventsRequest {
            after: self.after,
            since: Some(0),
            until: None,
        };
        let responses = client(one).await.watch(request).await;
        responses.unwrap().into_inner()
    }

    /// Reads until a service was created. The error means that the manager is gone.
    async fn until(
        &mut self,
        stream: &mut Streaming<v1::WatchEventsResponse>,
        service: u64,
    ) -> Result<(), Status> {
        let name = format!("s{service}");
        while !self.seen.iter().any(|event| event.name == name) {
            let response = soon("an event", stream.message()).await?;
            let response = response.ok_or_else(|| Status::unavailable("the stream closed"))?;
            self.seen.extend(response.events);
            self.after = response.position;
        }
        Ok(())
    }

    fn services(&self) -> Vec<&str> {
        let created = self
            .seen
            .iter()
            .filter(|event| event.r#type == "service" && event.action == "create");
        created.map(|event| event.name.as_str()).collect()
    }
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_reader_that_moves_to_another_manager_gets_each_event_once() {
    let mut bench = Bench::of(3).await;
    let mut reader = Reader::default();
    let mut stream = reader.open(bench.one(1)).await;
    for number in 1..=20 {
        bench.one(1).propose(service(number)).await;
    }
    // The reader is somewhere in the middle when its manager, the leader, dies.
    reader.until(&mut stream, 7).await.unwrap();
    bench.one_mut(1).kill().await;
    bench.until_another_leads(1).await;
    for number in 21..=40 {
        bench.leader().await.propose(service(number)).await;
    }
    let mut stream = reader.open(bench.one(2)).await;
    reader.until(&mut stream, 30).await.unwrap();
    let mut stream = reader.open(bench.one(3)).await;
    reader.until(&mut stream, 40).await.unwrap();

    let expected: Vec<String> = (1..=40).map(|number| format!("s{number}")).collect();
    assert_eq!(reader.services(), expected);
    let positions = reader.seen.iter().map(|event| {
        let position = event.position.unwrap();
        (position.command, position.number)
    });
    let positions: Vec<_> = positions.collect();
    let unique: BTreeSet<_> = positions.iter().copied().collect();
    assert!(unique.into_iter().eq(positions), "not in order, or twice");
    assert!(reader.seen.iter().all(|event| event.action != "gap"));
    let leaders = reader.seen.iter().filter(|event| event.action == "lead");
    assert!(leaders.count() >= 1, "the new leader is an event");
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_does_not_lead_knows_the_last_event() {
    let bench = Bench::of(3).await;
    bench.agreed().await;
    let mut number = 0;
    let mut checked = 0;
    while checked < 20 {
        number += 1;
        assert!(number < 200, "the follower always responds late");
        bench.leader().await.propose(service(number)).await;
        let request = v1::WatchEventsRequest {
            since: Some(0),
            until: Some(u64::MAX),
            ..v1::WatchEventsRequest::default()
        };
        let follower = bench.one(3);
        let began = Instant::now();
        let responses = client(follower).await.watch(request).await;
        // A follower that cannot catch up in time serves the history that it has.
        if began.elapsed() >= Duration::from_millis(500) {
            continue;
        }
        checked += 1;
        let mut stream = responses.unwrap().into_inner();
        let first = soon("the history", stream.message()).await.unwrap();
        let events = first.expect("a response").events;
        let last = events
            .iter()
            .rfind(|event| event.r#type == "service")
            .expect("an event");
        assert_eq!(last.name, format!("s{number}"), "{events:?}");
    }
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_outlives_a_restart_and_begins_anew_when_it_is_damaged() {
    let mut bench = Bench::of(1).await;
    for number in 1..=5 {
        bench.one(1).propose(service(number)).await;
    }
    bench.one_mut(1).kill().await;
    bench.one_mut(1).start(Start::Again).await;
    let mut reader = Reader::default();
    let mut stream = reader.open(bench.one(1)).await;
    reader.until(&mut stream, 5).await.unwrap();
    assert_eq!(reader.services(), ["s1", "s2", "s3", "s4", "s5"]);

    bench.one_mut(1).kill().await;
    let history = bench.one(1).dir.path().join("manager/events");
    for entry in fs::read_dir(&history).unwrap() {
        let path = entry.unwrap().path();
        if path.is_file() {
            fs::write(path, "nonsense").unwrap();
        }
    }
    bench.one_mut(1).start(Start::Again).await;
    bench.leader().await.propose(service(6)).await;
    let mut reader = Reader::default();
    let mut stream = reader.open(bench.one(1)).await;
    reader.until(&mut stream, 6).await.unwrap();
    // The log still has all commands here, and brings their events again.
    assert_eq!(reader.services().last(), Some(&"s6"));
}

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_manager_that_needs_a_snapshot_reports_what_it_missed() {
    let every = SnapshotEvery {
        bytes: 64 << 10,
        ..SnapshotEvery::default()
    };
    let mut bench = Bench::that_saves(every, 3).await;
    bench.one(1).propose(service(1)).await;
    bench.agreed().await;
    bench.one_mut(3).kill().await;
    let number = bench.one(1).create_until_purged(2, 16 << 10).await;
    bench.one_mut(3).start(Start::Again).await;
    bench.agreed().await;
    let mut reader = Reader::default();
    let mut stream = reader.open(bench.one(3)).await;
    reader.until(&mut stream, number).await.unwrap();
    let created: BTreeSet<&str> = reader.services().into_iter().collect();
    let expected: Vec<String> = (1..=number).map(|number| format!("s{number}")).collect();
    assert_eq!(created, expected.iter().map(String::as_str).collect());
    let late = reader.seen.iter().filter(|event| event.from_snapshot);
    assert!(late.count() > 0, "no event is marked as from a snapshot");
}
