//! A job at 02:30 in Berlin, whose leader fails around that time every night. The clocks skip the rest of each day.

use std::{collections::BTreeSet, ops::Range, time::Duration};

use muster_core::command::Command;
use muster_raft::platform::clock::Clock;
use muster_types::{
    assignment::TaskReport,
    id::{ServiceId, TaskId},
    runs::{RunRecord, RunResult, labels::CRON},
    service::{Mode, ServiceSpec},
    task::TaskStatus,
    task_state::TaskState,
    time::Timestamp,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    chance::SeededRng,
    cluster::{Cluster, WORKERS, until},
    faults::Fault,
    host::World,
    invariants::Invariants,
    network::Network,
    trace::{Trace, Verbosity},
};

const JOB: ServiceId = ServiceId::from_bits(1);
const NEW_YEAR: Timestamp = Timestamp::from_millis(1_767_225_600_000);
const TIMEOUT: Duration = Duration::from_secs(60);

/// The due time on a day of 2026, without the library. 29 March has no 02:30, and 25 October has it twice.
fn due(day: u32) -> Timestamp {
    let minutes = match day {
        87 => 60,
        88..=297 => 30,
        _ => 90,
    };
    NEW_YEAR + Duration::from_mins(u64::from(day) * 1_440 + minutes)
}

fn set_clocks(cluster: &Cluster, time: Timestamp, less: Duration) {
    for host in &cluster.hosts {
        host.clock.set(0);
        host.clock
            .set(i64::try_from(time.since(host.clock.now() + less).as_millis()).unwrap_or(0));
    }
}

/// Completes the job's tasks, and returns its last run.
async fn serve(cluster: &Cluster, tasks: &mut BTreeSet<TaskId>) -> Option<RunRecord> {
    let leader = cluster.leader()?;
    for node in WORKERS {
        leader.leases().renew(node, Duration::ZERO);
        let reports: Vec<_> = leader.replica().read(|state| {
            state
                .tasks_of_node(node)
                .filter(|task| !task.status.removed)
                .map(|task| TaskReport {
                    task_id: task.id,
                    fence: task.fence,
                    status: TaskStatus {
                        removed: true,
                        ..TaskStatus::new(TaskState::Complete, state.stamped(), "")
                    },
                })
                .collect()
        });
        tasks.extend(reports.iter().map(|report| report.task_id));
        if !reports.is_empty() {
            drop(
                timeout(
                    Duration::from_millis(500),
                    leader.reports().submit(node, reports),
                )
                .await,
            );
        }
    }
    leader
        .replica()
        .read(|state| state.service(JOB)?.schedule()?.records.last().cloned())
}

pub async fn run(seed: u64, days: Range<u32>) -> Result<String, String> {
    let trace = Trace::new(Verbosity::Nothing);
    let chance = SeededRng::new(seed, "nights");
    let mut tasks = BTreeSet::new();
    let world = World {
        seed,
        network: Network::new(SeededRng::new(seed, "network"), trace.clone()),
        invariants: Invariants::new(trace.clone()),
        trace,
    };
    let mut cluster = Cluster::form(world, 3).await?;
    set_clocks(&cluster, due(days.start), TIMEOUT);
    let labels = [
        (CRON, "30 2 * * *"),
        ("muster.schedule.time_zone", "Europe/Berlin"),
    ]
    .map(|(key, value)| (key.to_owned(), value.to_owned()));
    let spec = ServiceSpec {
        mode: Mode::ReplicatedJob {
            completions: 1,
            max_concurrent: None,
        },
        labels: labels.into(),
        ..ServiceSpec::new("nightly", "app:1")
    }
    .read_labels();
    cluster
        .propose(Command::CreateService {
            id: JOB,
            spec: Box::new(spec),
        })
        .await?;
    for (number, day) in (1..).zip(days.clone()) {
        let lead = Duration::from_millis(500);
        let began = Instant::now();
        set_clocks(&cluster, due(day), lead);
        // The leader reads its clock after a change.
        drop(cluster.propose(Command::NOTHING).await);
        sleep(
            (lead - Duration::from_millis(10) + chance.millis(0..40))
                .saturating_sub(began.elapsed()),
        )
        .await;
        let leader = cluster
            .hosts
            .iter()
            .position(|host| {
                host.handle()
                    .is_some_and(|handle| handle.replica().leading().is_some())
            })
            .unwrap_or(0);
        cluster.inject(match chance.below(3) {
            0 => Fault::Kill(leader),
            1 => Fault::Split(1 << leader),
            _ => Fault::Pause(leader),
        });
        let run = until(&format!("the run of day {day}"), TIMEOUT, async || {
            serve(&cluster, &mut tasks)
                .await
                .filter(|run| run.number >= number && run.finished_at.is_some())
        })
        .await?;
        if (run.number, run.due, run.result, tasks.len() as u64)
            != (number, Some(due(day)), RunResult::Succeeded, number)
        {
            return Err(format!(
                "day {day}: {} tasks so far, and {run:?}",
                tasks.len()
            ));
        }
        cluster.clear_faults();
        until("three managers with one leader", TIMEOUT, async || {
            cluster.start_all();
            serve(&cluster, &mut tasks).await?;
            (cluster.believing().len() == 1
                && cluster
                    .hosts
                    .iter()
                    .all(|host| host.handle().is_some_and(|handle| handle.knows_leader())))
            .then_some(())
        })
        .await?;
    }
    cluster.world.invariants.broken().pop().map_or_else(
        || {
            Ok(format!(
                "{} days, each with a failure of the leader, and one run at its time",
                days.len()
            ))
        },
        Err,
    )
}
