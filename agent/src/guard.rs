//! The guard, a process beside the daemon. It stops tasks that must not run in isolation if the
//! daemon does not.
//!
//! The daemon starts a guard before it starts such a task ([`crate::isolation`]). One guard is
//! enough for a data directory, so it holds a lock there. The guard relies only on the daemon's stamp.
//! Once the lease is over and the daemon shows no sign of being awake, the guard calls the executor
//! for this node's containers. It stops those that are marked for it, each with the rest of its
//! grace period. The guard knows no managers, tasks or assignments, and exits when there is nothing
//! to guard.
//!
//! Its second duty is the [fence](crate::fence) of standby copies.

use std::{
    collections::BTreeSet,
    fs::{File, TryLockError},
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{
    task::JoinSet,
    time::{Instant, interval, sleep},
};
use tracing::warn;

use crate::{
    clock::{self, Clock},
    executor::{ContainerId, ContainerState, Executor, FoundContainer},
    fence,
    isolation::stamp::{self, LeaseStamp},
};

/// Time between two reads of the stamp.
pub(crate) const TICK: Duration = Duration::from_millis(100);
/// A daemon that was awake this recently stops its tasks itself, after draining them.
const AWAKE_MAX: Duration = Duration::from_millis(700);
/// Time between two checks for anything left to guard, once the daemon is silent.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two searches for containers to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A daemon that is silent for longer has no task that must not run in isolation, or is gone.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// Maximum number of attempts to become the only guard, and the delay between them. A daemon checks
/// the lock ten times a second and holds it only briefly.
const CLAIMS_MAX: u32 = 10;
const CLAIM_RETRY_DELAY: Duration = Duration::from_millis(30);

pub(crate) const LOCK_FILE: &str = "guard.lock";

pub(crate) fn log_path(data_dir: &Path) -> PathBuf {
    data_dir.join("guard.log")
}

fn lock(data_dir: &Path, lock_file: &str) -> io::Result<Option<File>> {
    let path = data_dir.join(lock_file);
    // An existing file also opens on a disk that has become read-only.
    let file = File::open(&path).or_else(|_| File::create(&path))?;
    match file.try_lock() {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

pub(crate) fn is_at_work(data_dir: &Path, lock_file: &str) -> io::Result<bool> {
    lock(data_dir, lock_file).map(|free| free.is_none())
}

/// Takes the lock of a duty. Returns `None` if another guard is at work. A process that only checks
/// for a guard also holds the lock for an instant, so several attempts are needed.
pub(crate) async fn claim(data_dir: &Path, lock_file: &str) -> io::Result<Option<File>> {
    for _poll in 1..CLAIMS_MAX {
        if let Some(claimed) = lock(data_dir, lock_file)? {
            return Ok(Some(claimed));
        }
        sleep(CLAIM_RETRY_DELAY).await;
    }
    lock(data_dir, lock_file)
}

/// The action that a stamp calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GuardAction {
    /// The lease holds, or the daemon handles its expiry.
    Wait,
    /// The daemon has been silent for long, so check whether anything is left to guard.
    Idle,
    /// The lease expired at `since`, and the daemon does not act.
    Stop { since: Duration },
}

fn decide(stamp: &LeaseStamp, boot_id: &str, now: Duration) -> GuardAction {
    let silent = now.saturating_sub(stamp.awake_at);
    if stamp.boot_id != boot_id || stamp.until > now {
        return if silent > SILENT_MAX {
            GuardAction::Idle
        } else {
            GuardAction::Wait
        };
    }
    if silent <= AWAKE_MAX {
        GuardAction::Wait
    } else {
        GuardAction::Stop { since: stamp.until }
    }
}

/// Runs until there is nothing to guard. Returns immediately if another guard is at work.
/// `data_dir` is the agent's directory.
pub async fn run(
    data_dir: &Path,
    executor: Arc<dyn Executor>,
    clock: Arc<dyn Clock>,
) -> io::Result<()> {
    let (fenced, stopped) = tokio::join!(
        fence::guard::run(data_dir, executor.clone(), clock.clone()),
        stop_isolated(data_dir, executor, clock),
    );
    stopped.and(fenced)
}

async fn stop_isolated(
    data_dir: &Path,
    executor: Arc<dyn Executor>,
    clock: Arc<dyn Clock>,
) -> io::Result<()> {
    let Some(_lock) = claim(data_dir, LOCK_FILE).await? else {
        return Ok(());
    };
    let boot_id = clock::boot_id();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut idle_poll = Instant::now();
    let mut stop_poll = None::<Instant>;
    let mut stopping = BTreeSet::new();
    let mut is_logged = false;
    let mut stops = JoinSet::new();
    loop {
        ticks.tick().await;
        while let Some(finished) = stops.try_join_next() {
            let container: ContainerId = finished.map_err(io::Error::other)?;
            stopping.remove(&container);
        }
        if !stamp::path(data_dir).exists() {
            // The node has left its cluster and removed its containers.
            return Ok(());
        }
        let Some(stamp) = LeaseStamp::read(data_dir) else {
            continue;
        };
        match decide(&stamp, &boot_id, clock.since_boot()) {
            GuardAction::Wait => {}
            GuardAction::Idle if idle_poll.elapsed() < IDLE_POLL_INTERVAL => {}
            GuardAction::Idle => {
                idle_poll = Instant::now();
                if executor
                    .list()
                    .await
                    .is_ok_and(|found| !found.iter().any(may_run))
                {
                    return Ok(());
                }
            }
            GuardAction::Stop { .. }
                if stop_poll.is_some_and(|at| at.elapsed() < STOP_POLL_INTERVAL) => {}
            GuardAction::Stop { since } => {
                stop_poll = Some(Instant::now());
                let found = match executor.list().await {
                    Ok(found) => found,
                    // The containers may be running even if the engine does not respond.
                    Err(_same) if is_logged => continue,
                    Err(error) => {
                        warn!(%error, "cannot list the containers to stop; trying again");
                        is_logged = true;
                        continue;
                    }
                };
                if !found.iter().any(may_run)
                    && stopping.is_empty()
                    && idle_poll.elapsed() > IDLE_POLL_INTERVAL
                {
                    return Ok(());
                }
                for found in found.into_iter().filter(is_guarded) {
                    if stopping.insert(found.container.clone()) {
                        warn!(task = %found.task_id, "the node's lease is over and its daemon is silent; stopping");
                        let deadline = since + found.isolation_grace.unwrap_or_default();
                        let left = deadline.saturating_sub(clock.since_boot());
                        stops.spawn(stop(executor.clone(), found.container, left));
                    }
                }
            }
        }
    }
}

/// Includes a container whose start the daemon requested before it went silent and the engine has
/// not carried out yet.
fn may_run(found: &FoundContainer) -> bool {
    found.isolation_grace.is_some() && !matches!(found.state, ContainerState::Exited(_))
}

fn is_guarded(found: &FoundContainer) -> bool {
    found.isolation_grace.is_some() && matches!(found.state, ContainerState::Running { .. })
}

/// Stops a container. If this fails, the next search finds the container again.
async fn stop(executor: Arc<dyn Executor>, container: ContainerId, grace: Duration) -> ContainerId {
    if let Err(error) = executor.stop(&container, grace).await {
        warn!(%container, %error, "cannot stop the container; trying again");
    }
    container
}

#[cfg(test)]
mod tests {
    use muster_types::{
        id::{ClusterId, NodeId},
        isolation::OnIsolation,
    };

    use super::*;
    use crate::{
        executor::{
            Identity,
            sim::{EngineState, Sim},
        },
        task::fixture,
    };

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn decided(until: u64, awake_at: u64, now: u64) -> GuardAction {
        let stamp = LeaseStamp {
            boot_id: "this".to_owned(),
            until: s(until),
            awake_at: s(awake_at),
        };
        decide(&stamp, "this", s(now))
    }

    #[test]
    fn the_guard_acts_if_the_lease_is_over_and_the_daemon_does_not() {
        assert_eq!(decided(10, 9, 9), GuardAction::Wait);
        assert_eq!(
            decided(10, 2, 9),
            GuardAction::Wait,
            "a daemon that is dead or paused may be back in time"
        );
        assert_eq!(
            decided(10, 10, 10),
            GuardAction::Wait,
            "the daemon is awake and sees to it"
        );
        assert_eq!(decided(10, 9, 10), GuardAction::Stop { since: s(10) });
        assert_eq!(decided(10, 8, 99), GuardAction::Stop { since: s(10) });
        assert_eq!(decided(99, 9, 50), GuardAction::Idle);
        let other_boot = LeaseStamp {
            boot_id: "other".to_owned(),
            until: s(1),
            awake_at: s(1),
        };
        assert_eq!(
            decide(&other_boot, "this", s(5)),
            GuardAction::Wait,
            "its containers stopped with that boot"
        );
    }

    /// Boot clock of a host that follows tokio's time.
    #[derive(Debug)]
    struct PausedClock(Instant);

    impl Clock for PausedClock {
        fn now(&self) -> muster_types::time::Timestamp {
            muster_types::time::Timestamp::EPOCH
        }

        fn since_boot(&self) -> Duration {
            self.0.elapsed()
        }
    }

    async fn prepared(sim: &Sim) -> ContainerId {
        let mut assignment = fixture::assignment(1);
        Arc::make_mut(&mut Arc::make_mut(&mut assignment).template)
            .spec
            .on_isolation = OnIsolation::Stop;
        sim.prepare(&assignment, &|_| {}).await.unwrap().container
    }

    fn sim() -> Arc<Sim> {
        Arc::new(Sim::new(Identity {
            cluster_id: ClusterId::from_bits(1),
            node_id: NodeId::from_bits(1),
        }))
    }

    /// Starts a guard for a daemon that has been silent since its lease expired.
    fn begin(dir: &Path, sim: &Arc<Sim>) -> tokio::task::JoinHandle<io::Result<()>> {
        LeaseStamp {
            boot_id: clock::boot_id(),
            until: s(0),
            awake_at: s(0),
        }
        .write(dir)
        .unwrap();
        let path = dir.to_owned();
        let executor = sim.clone();
        tokio::spawn(
            async move { run(&path, executor, Arc::new(PausedClock(Instant::now()))).await },
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_that_takes_long_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        let sim = sim();
        let container = prepared(&sim).await;
        let guard = begin(dir.path(), &sim);
        tokio::time::sleep(IDLE_POLL_INTERVAL * 3).await;
        assert!(
            !guard.is_finished(),
            "what the engine may yet start was left to itself"
        );
        sim.start(&container).await.unwrap();
        guard.await.unwrap().unwrap();
        assert!(!sim.list().await.unwrap().iter().any(may_run));
    }

    #[tokio::test(start_paused = true)]
    async fn failed_engine_query_is_retried() {
        let dir = tempfile::tempdir().unwrap();
        let sim = sim();
        let container = prepared(&sim).await;
        sim.start(&container).await.unwrap();
        sim.set_engine(EngineState::Away);
        let guard = begin(dir.path(), &sim);
        tokio::time::sleep(IDLE_POLL_INTERVAL * 3).await;
        assert!(!guard.is_finished(), "what runs was left to itself");
        sim.set_engine(EngineState::Up);
        guard.await.unwrap().unwrap();
        assert!(!sim.list().await.unwrap().iter().any(is_guarded));
    }
}
