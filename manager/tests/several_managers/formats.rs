//! Managers of two versions in one group. Entries that all of them read are written, and entries
//! that one of them cannot read stay out of the log.

use muster_core::{
    command::Command,
    formats::{LOG_FORMAT, PREVIOUS_LOG_FORMAT},
};
use muster_manager::Start;
use muster_raft::replica::ProposeError;

use crate::bench::{Bench, certify, service, soon};

#[muster_lab::test(gate)]
#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_writes_what_its_oldest_manager_reads() {
    let mut bench = Bench::of(3).await;
    let reads = PREVIOUS_LOG_FORMAT;
    // Manager 3 reports the log format of an older version.
    bench.one(1).propose(certify(3, reads)).await;
    for id in 1..=3 {
        bench
            .one(id)
            .until("the row", |state| state.log_format() == reads)
            .await;
    }
    let newer = || Command::AdoptFormat(LOG_FORMAT);
    assert_eq!(
        newer().format(),
        LOG_FORMAT,
        "a command that the older version does not know"
    );
    for id in 1..=3 {
        let rejected = soon(
            "a rejection",
            bench.one(id).handle().replica().propose(newer()),
        )
        .await
        .unwrap_err();
        let ProposeError::OlderManager {
            reads: said,
            needs: LOG_FORMAT,
            ..
        } = rejected
        else {
            panic!("{rejected}")
        };
        assert_eq!(said, reads);
    }
    bench.one(1).propose(service(1)).await;
    bench.agreed().await;

    // This holds under any leader. The log of the older manager has only entries that it can read,
    // so the manager restarts with it.
    bench.one_mut(1).kill().await;
    bench.leader().await.propose(service(2)).await;
    bench.one_mut(1).start(Start::Again).await;
    bench.one_mut(3).kill().await;
    bench.leader().await.propose(service(3)).await;
    bench.one_mut(3).start(Start::Again).await;
    bench
        .one(3)
        .until("all of it", |state| state.services().count() == 3)
        .await;
    bench.agreed().await;

    // After its upgrade the manager reports the new format, and new commands work.
    let leader = bench.leader().await;
    leader.propose(certify(3, LOG_FORMAT)).await;
    leader.propose(newer()).await;
    bench.agreed().await;
}
