//! Tasks that move to a node that has joined. The moves are those that a dry run shows, and a
//! repeated request makes them once.

use std::time::Duration;

use muster_core::command::Command;
use muster_proto::{convert::ConvertError, v1};
use muster_types::{id::NodeId, node::NodeDescription};
use tonic::{Code, Status};

use crate::{
    agent::{Agent, description},
    bench::{Bench, NODE, is_running, replicated, soon},
    requests::with_request_id,
};

const OTHER: NodeId = NodeId::from_bits(9);
/// A lease that outlives the test.
const LONG: Duration = Duration::from_secs(3_600);

async fn propose(bench: &Bench, command: Command) {
    let outcome = soon("the command", bench.handle.replica().propose(command)).await;
    outcome.expect("committed");
}

/// Four tasks of `web` run on the first node, and another node has joined.
pub(crate) async fn crowded() -> (Bench, Agent) {
    let mut bench = Bench::start().await;
    let mut agent = Agent::connect(&bench).await;
    agent.heartbeat(1, Some(description("host1"))).await;
    agent
        .receive_until("a response", |agent| agent.heartbeats_acked == 1)
        .await;
    bench.handle.leases().renew(NODE, LONG);
    bench
        .create(&replicated("web", "app:1", 4))
        .await
        .expect("created");
    agent
        .obey_until("four tasks", |agent| agent.assigned.len() == 4)
        .await;
    bench
        .watch_until("web", "four run", |reported| {
            reported
                .tasks
                .iter()
                .filter(|task| is_running(task))
                .count()
                == 4
        })
        .await;
    let address = "127.0.0.1:7399".to_owned();
    bench.join(OTHER, &address).await;
    let said: Result<NodeDescription, ConvertError> = description("host2").try_into();
    let said = Box::new(said.expect("it is whole"));
    propose(
        &bench,
        Command::DescribeNode {
            id: OTHER,
            description: said,
            address,
        },
    )
    .await;
    bench.handle.leases().renew(OTHER, LONG);
    (bench, agent)
}

async fn rebalance(
    bench: &mut Bench,
    id: u128,
    max_moves: u32,
    dry_run: bool,
) -> Result<v1::RebalanceResponse, Status> {
    let request = with_request_id(id, v1::RebalanceRequest { max_moves, dry_run });
    soon("rebalance", bench.control.rebalance(request))
        .await
        .map(tonic::Response::into_inner)
}

async fn moving(bench: &mut Bench) -> usize {
    bench
        .tasks("web")
        .await
        .iter()
        .filter(|task| task.moves_to.is_some())
        .count()
}

#[tokio::test]
async fn a_rebalance_makes_the_moves_it_showed_and_a_request_is_carried_out_once() {
    let (mut bench, _agent) = crowded().await;
    let shown = rebalance(&mut bench, 1, 10, true).await.expect("a plan");
    assert_eq!(
        (shown.moves.len(), shown.more, shown.held.as_deref()),
        (2, false, None),
        "{shown:?}"
    );
    assert!(
        shown
            .moves
            .iter()
            .all(|one| one.to == OTHER.to_string() && one.service_name == "web")
    );
    assert_eq!(moving(&mut bench).await, 0, "a plan changes nothing");

    let one = rebalance(&mut bench, 2, 1, false).await.expect("moves");
    assert_eq!((&one.moves[..], one.more), (&shown.moves[..1], true));
    let again = rebalance(&mut bench, 2, 1, false)
        .await
        .expect("the first response");
    assert_eq!(again.moves, one.moves);
    assert_eq!(
        moving(&mut bench).await,
        1,
        "once, though it was requested twice"
    );
    let more = rebalance(&mut bench, 3, 10, false)
        .await
        .expect("a response");
    assert!(
        more.moves.is_empty() && more.staying.len() <= 1,
        "tasks of it are moving: {more:?}"
    );
    bench.stop().await;
}

#[tokio::test]
async fn a_budget_out_of_bounds_and_a_node_that_is_away_move_nothing() {
    let (mut bench, _agent) = crowded().await;
    for max_moves in [0, 501, u32::MAX] {
        let rejected = rebalance(&mut bench, 1, max_moves, false)
            .await
            .expect_err("out of bounds");
        assert_eq!(rejected.code(), Code::InvalidArgument);
        assert!(
            rejected.message().contains("request 1 to 500"),
            "{rejected}"
        );
    }
    let id = NodeId::from_bits(10);
    bench.join(id, "127.0.0.1:7398").await;
    let held = rebalance(&mut bench, 2, 10, false)
        .await
        .expect("a response");
    assert!(held.moves.is_empty() && held.held.expect("held").contains(&id.to_string()));
    bench.stop().await;
}
