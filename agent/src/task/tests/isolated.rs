//! Tests which outages of the lease count against a task that must not run in isolation.

use muster_types::isolation::{ISOLATION_SLACK, OnIsolation};

use super::*;

const LEASE: Duration = Duration::from_secs(3);
/// Time from the sending of the last acknowledged heartbeat to the expiry of the lease.
const LEASE_EXPIRY: Duration = LEASE.saturating_add(ISOLATION_SLACK);

/// Begins a task that must not run in isolation. It is never started, because there is no guard.
fn begin(
    beginning: ActorOrigin,
    ordered_after: Option<u64>,
    clock: &Arc<PausedClock>,
    isolation: &Isolation,
) -> TaskHarness {
    let assignment = assignment(&[], |assignment| {
        Arc::make_mut(&mut assignment.template).spec.on_isolation = OnIsolation::Stop;
    });
    let order = TaskOrder {
        assignment,
        ordered_after,
        forget: false,
    };
    TaskHarness::begin(
        sim(),
        order,
        beginning,
        Some(Vec::new()),
        clock.clone(),
        isolation.clone(),
    )
}

fn both_ways() -> [ActorOrigin; 2] {
    [
        ActorOrigin::New,
        ActorOrigin::Resumed {
            status: None,
            image_health: None,
        },
    ]
}

#[tokio::test(start_paused = true)]
async fn a_task_assigned_before_an_outage_does_not_start_after_it() {
    let clock = Arc::new(PausedClock(Instant::now()));
    let isolation = Isolation::new(clock.clone(), None);
    assert_eq!(isolation.held(), None, "no lease was granted yet");
    isolation.renew(isolation.now(), LEASE);
    let ordered_after = isolation.held();
    for beginning in both_ways() {
        let mut bench = begin(beginning, ordered_after, &clock, &isolation);
        bench.until_state(TaskState::Ready).await;
        bench.finished().await;
    }
    // Meanwhile the task waited for the disk, or this agent was paused.
    sleep(LEASE_EXPIRY - Duration::from_millis(1)).await;
    assert_eq!(
        isolation.held(),
        ordered_after,
        "a cut that is shorter than the lease is noticed by nobody"
    );
    sleep(Duration::from_millis(1)).await;
    for is_back in [false, true] {
        if is_back {
            isolation.renew(isolation.now(), LEASE);
        }
        for beginning in both_ways() {
            let mut bench = begin(beginning, ordered_after, &clock, &isolation);
            assert_eq!(
                bench
                    .until(|status| status.state >= TaskState::Preparing)
                    .await
                    .state,
                Shutdown
            );
            bench.finished().await;
        }
    }
}

/// The time of the request is unknown for a task that is read from disk. An ack that renews the
/// lease therefore excuses no outage.
#[tokio::test(start_paused = true)]
async fn a_task_stored_before_an_outage_does_not_start_after_it() {
    let clock = Arc::new(PausedClock(Instant::now()));
    let isolation = Isolation::new(clock.clone(), None);
    isolation.renew(isolation.now(), LEASE);
    for beginning in both_ways() {
        let mut bench = begin(beginning, None, &clock, &isolation);
        assert_eq!(
            bench
                .until(|status| status.state >= TaskState::Preparing)
                .await
                .state,
            Shutdown
        );
        bench.finished().await;
    }
}
