//! A manager that is signalled to stop exits soon, even if it cannot reach the others.
//!
//! Proved with a planted bug: a manager that sleeps before it closes.

use std::time::Duration;

use tokio::time::sleep;

use crate::{
    host::{ProcessInstance, ProcessStage},
    invariants::Invariants,
};

const SOON: Duration = Duration::from_secs(3);

/// Checks after `SOON` that the process has exited. Exempt are processes that were still opening,
/// that were paused or killed in the meantime, or whose disk has a fault.
pub async fn in_time(raft_id: u64, life: ProcessInstance, invariants: Invariants) {
    let pauses = life.process.pauses();
    // A process that is already paused does not count as paused once more.
    let waits = matches!(life.stage(), ProcessStage::Opening) || life.process.is_paused();
    sleep(SOON).await;
    let held_up = waits
        || life.process.is_dead()
        || life.process.pauses() != pauses
        || life.process.is_paused();
    match life.stage() {
        ProcessStage::Opening | ProcessStage::Open(_) if !held_up && life.disk.is_good() => {
            let what = format!(
                "manager {raft_id} was signalled to stop {} s ago and still runs",
                SOON.as_secs()
            );
            invariants.check(Err(what));
        }
        ProcessStage::Opening | ProcessStage::Open(_) | ProcessStage::Exited(_) => {}
    }
}
