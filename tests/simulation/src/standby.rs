//! A database with a standby copy and `max_loss`, whose nodes lose power, links and rounds while its managers fail.
//!
//! The real leader keeps the standby and promotes it. [`workers`] models the nodes, and this file their sessions, the
//! faults, and a user who promotes by hand. [`crate::invariants::promotion`] has the rules. After each series of faults
//! the database must serve again, and have a new copy.

mod workers;

use std::{
    ops::Range,
    sync::{Arc, Mutex},
    time::Duration,
};

use muster_core::{
    assign,
    cluster::liveness::ClusterView,
    command::{Command, VolumeCommand},
    state::State,
    volumes::{
        operations::{standby_orders, standbys},
        standby_leases,
    },
};
use muster_manager::Handle;
use muster_raft::platform::clock::Clock;
use muster_types::{
    assignment::TaskReport,
    id::{NodeId, ServiceId},
    lock::MutexExt,
    mount::{Mount, MountSource, VolumeOptions},
    node::NodeState,
    service::{STACK_LABEL, ServiceSpec},
    show,
    standby::{Standby, label},
    task::TaskStatus,
    task_state::TaskState,
    version::Version,
    volume::VolumeCopy,
};
use tokio::time::{Instant, sleep, timeout};

use self::workers::{WorkerFault, Workers};
use crate::{
    chance::SeededRng,
    clock::SkewedClock,
    cluster::{Cluster, WORKERS},
    faults::Fault,
    host::World,
    invariants::Invariants,
    network::Network,
    trace::{Trace, Verbosity},
};

const VOLUME: &str = "data";
const AFTER: Duration = Duration::from_secs(10);
const MAX_LOSS: Duration = Duration::from_secs(15);
/// Time between two writes of a task, and between two rounds.
const TICK: Duration = Duration::from_millis(100);
/// Number of ticks between two heartbeats.
const TICKS_PER_HEARTBEAT: u64 = 5;
/// Maximum time for a heartbeat and the messages that follow it.
const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time from the end of the faults until the database serves and has a copy.
const HEAL_MAX: Duration = Duration::from_secs(60);
/// Time that suffices for a failover.
const FAILOVER_MAX: Duration = Duration::from_secs(16);
/// With this delay between two faults, a primary still has one lease when the other is long over. A copy without rounds
/// is then too old only if the writes until the freeze count.
const CRITICAL_DELAY_MS: Range<u64> = 8_500..10_000;
/// One seed in this many runs each series without variations, so no other fault hides a mistake.
const PLAIN_SEED_INTERVAL: u64 = 4;

/// Faults of which each run has one series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Series {
    PowerCut,
    /// The primary loses the managers, and later its standby.
    ManagersFirst,
    /// The primary loses its standby, and later the managers.
    NodesFirst,
    /// The rounds fail, and later the primary is cut off.
    OldCopy,
    /// Only the managers lose the primary, and a user promotes at once.
    ImpatientUser,
}

const SERIES: [Series; 5] = [
    Series::PowerCut,
    Series::ManagersFirst,
    Series::NodesFirst,
    Series::OldCopy,
    Series::ImpatientUser,
];

/// A defect that the nodes can be given, to show that the invariants find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StandbyBug {
    /// A primary keeps serving without a lease.
    NeverFreezes,
    /// The node with the copy counts its age from the last lease, and not from the last round.
    CopySeemsCurrent,
}

struct Run {
    cluster: Cluster,
    workers: Arc<Mutex<Workers>>,
    chance: SeededRng,
    is_plain: bool,
    ticks: u64,
    /// The distance by which the clocks of all managers have been set forward.
    skew_ms: i64,
}

/// Returns a sentence about the outcome.
pub async fn run(seed: u64, print: Verbosity, bug: Option<StandbyBug>) -> Result<String, String> {
    let trace = Trace::new(print);
    let invariants = Invariants::new(trace.clone());
    let world = World {
        seed,
        network: Network::new(SeededRng::new(seed, "network"), trace.clone()),
        trace,
        invariants: invariants.clone(),
    };
    let cluster = Cluster::form(world, 3).await?;
    cluster
        .propose(Command::Volumes(VolumeCommand::Confirm))
        .await?;
    cluster.propose(create_database()).await?;
    let mut run = Run {
        cluster,
        workers: Arc::new(Mutex::new(Workers::new(invariants.clone(), bug))),
        chance: SeededRng::new(seed, "standby"),
        is_plain: seed % PLAIN_SEED_INTERVAL == 1,
        ticks: 0,
        skew_ms: 0,
    };
    let mut standby = run.heal().await?;
    for series in SERIES {
        run.live_through(series, &standby).await;
        let healed = run.heal().await;
        if let Some(broken) = invariants.broken().into_iter().next() {
            return Err(broken);
        }
        standby = healed?;
    }
    let promotions = run.workers.locked().history.promotions;
    Ok(format!("promotions after the faults: {promotions}"))
}

fn create_database() -> Command {
    let mut spec = ServiceSpec::new("db", "database:1");
    spec.labels.extend([
        (STACK_LABEL.to_owned(), "shop".to_owned()),
        (label("max_loss"), show::duration(MAX_LOSS)),
        (label("after"), show::duration(AFTER)),
        (label("every"), "1s".to_owned()),
    ]);
    spec.task.container.mounts.push(Mount {
        source: MountSource::Volume {
            name: VOLUME.to_owned(),
            options: VolumeOptions::default(),
        },
        target: "/data".to_owned(),
        read_only: false,
    });
    Command::CreateService {
        id: ServiceId::from_bits(1),
        spec: Box::new(spec),
    }
}

impl Run {
    /// Begins the faults of a series, and lets them last.
    async fn live_through(&mut self, series: Series, standby: &Standby) {
        use WorkerFault::{CutFromManagers, CutFromNodes, PowerOff, RoundsFail};
        let primary = standby.primary;
        let (first, later) = match series {
            Series::PowerCut => ((primary, PowerOff), vec![]),
            Series::ManagersFirst => ((primary, CutFromManagers), vec![CutFromNodes]),
            Series::NodesFirst => ((primary, CutFromNodes), vec![CutFromManagers]),
            Series::OldCopy => (
                (standby.node, RoundsFail),
                vec![CutFromManagers, CutFromNodes],
            ),
            Series::ImpatientUser => ((primary, CutFromManagers), vec![]),
        };
        let is_user_impatient = series == Series::ImpatientUser || self.happens(300);
        let delay = if self.happens(700) {
            self.chance.millis(0..12_000)
        } else {
            self.chance.millis(CRITICAL_DELAY_MS)
        };
        self.inject(first.0, first.1);
        self.pass(delay, is_user_impatient).await;
        for fault in later {
            self.inject(primary, fault);
        }
        self.pass(self.chance.millis(0..12_000), is_user_impatient)
            .await;
        if self.happens(150) {
            let fault = if self.happens(500) {
                PowerOff
            } else {
                CutFromManagers
            };
            self.inject(standby.node, fault);
        }
        if self.happens(700) {
            self.disturb_managers();
        }
        self.pass(self.chance.millis(0..5_000), is_user_impatient)
            .await;
        self.cluster.clear_faults();
        let rest = if self.happens(500) {
            self.chance.millis(0..16_000)
        } else {
            FAILOVER_MAX
        };
        self.pass(rest, is_user_impatient).await;
    }

    /// Decides on a variation of a series, with a probability of `share` in a thousand.
    fn happens(&self, share: u64) -> bool {
        !self.is_plain && self.chance.permille(share)
    }

    fn inject(&self, node: NodeId, fault: WorkerFault) {
        let trace = &self.cluster.world.trace;
        trace.event(format_args!("fault: {fault:?} on node {node}"));
        self.workers.locked().inject(node, fault);
    }

    fn disturb_managers(&mut self) {
        let leader = self.cluster.hosts.iter().position(|host| {
            host.handle()
                .is_some_and(|handle| handle.replica().leading().is_some())
        });
        let leader = leader.unwrap_or(0);
        match self.chance.below(6) {
            0 => self.cluster.inject(Fault::Kill(leader)),
            1 => self.cluster.inject(Fault::Pause(leader)),
            2 => self.cluster.inject(Fault::Split(1 << leader)),
            3 => self.cluster.inject(Fault::KillAll),
            _ => {
                self.skew_ms += 30_000;
                for host in 0..self.cluster.hosts.len() {
                    self.cluster.inject(Fault::Skew(host, self.skew_ms));
                }
            }
        }
    }

    /// Ends all faults, and waits until the database serves and has a current copy.
    async fn heal(&mut self) -> Result<Standby, String> {
        self.cluster.clear_faults();
        self.workers.locked().repair();
        let end = Instant::now() + HEAL_MAX;
        while Instant::now() < end {
            self.pass(Duration::from_secs(2), false).await;
            self.cluster.start_all();
            let standby = self.inspect(|view| {
                let row = view.state.standbys().of_volume(VOLUME)?;
                let is_healthy = row.promotion.is_none()
                    && view.liveness.of(row.primary) == NodeState::Ready
                    && standbys::check_failover(view, row).is_ok();
                is_healthy.then(|| row.clone())
            });
            if let Some(standby) = standby.filter(|row| self.workers.locked().serves(row.primary)) {
                return Ok(standby);
            }
        }
        Err("after the faults the database does not serve, or gets no copy".to_owned())
    }

    /// Calls `read` with what the leader knows, if there is one.
    fn inspect<T>(&self, read: impl FnOnce(ClusterView<'_>) -> Option<T>) -> Option<T> {
        let leader = self.cluster.leader()?;
        let liveness = leader.leases().liveness();
        let now = self.cluster.hosts[0].clock.now();
        leader.replica().read(|state| {
            read(ClusterView {
                state,
                liveness: &liveness,
                now,
            })
        })
    }

    async fn pass(&mut self, duration: Duration, is_user_impatient: bool) {
        let end = Instant::now() + duration;
        while Instant::now() < end {
            sleep(TICK).await;
            self.workers.locked().work();
            self.ticks += 1;
            if !self.ticks.is_multiple_of(TICKS_PER_HEARTBEAT) {
                continue;
            }
            // A session stays with its manager even if another manager leads by this time.
            for (_term, leader) in self.cluster.believing() {
                for node in WORKERS {
                    let session = Session {
                        node,
                        leader: leader.clone(),
                        clock: Arc::clone(&self.cluster.hosts[0].clock),
                        workers: Arc::clone(&self.workers),
                        chance: SeededRng::new(self.chance.draw(), "session"),
                    };
                    tokio::spawn(timeout(SESSION_TIMEOUT, session.exchange()));
                }
            }
            if is_user_impatient {
                self.promote();
            }
        }
    }

    /// Runs `muster volume promote`, without saying that the host is off.
    fn promote(&self) {
        let request = self.inspect(|view| {
            let row = view.state.standbys().of_volume(VOLUME)?;
            let command = standbys::promote(view, VOLUME, false).ok()?;
            row.promotion.is_none().then_some((row.id, command))
        });
        if let Some((id, command)) = request
            && let Some(leader) = self.cluster.leader()
        {
            let trace = &self.cluster.world.trace;
            trace.event(format_args!("a user promotes standby {id}"));
            self.workers.locked().requested.insert(id);
            tokio::spawn(async move { leader.replica().propose(command).await });
        }
    }
}

/// One heartbeat of a node, and the messages that follow it.
struct Session {
    node: NodeId,
    leader: Handle,
    /// The wall clock of the managers. It only moves forward, so it is also the clock of their state.
    clock: Arc<SkewedClock>,
    workers: Arc<Mutex<Workers>>,
    chance: SeededRng,
}

impl Session {
    /// Lets a message travel. Returns `None` if it is lost.
    async fn travel(&self) -> Option<()> {
        self.workers
            .locked()
            .reaches_managers(self.node)
            .then_some(())?;
        sleep(self.chance.millis(1..150)).await;
        self.workers
            .locked()
            .reaches_managers(self.node)
            .then_some(())
    }

    fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.leader.replica().read(read)
    }

    async fn exchange(self) -> Option<()> {
        self.send_heartbeat().await?;
        self.exchange_standbys().await?;
        self.exchange_tasks().await
    }

    async fn send_heartbeat(&self) -> Option<()> {
        let node = self.node;
        let sent = Instant::now();
        let fences = self.workers.locked().fences(node);
        self.travel().await?;
        self.leader.leases().renew(node, Duration::ZERO);
        self.leader.led_at(Instant::now()).await;
        if self.leader.leases().state(node) != NodeState::Ready {
            return None;
        }
        let volumes = [VOLUME.to_owned()];
        let mut verdicts = Vec::new();
        for id in fences {
            let verdict = self.read(|state| standby_leases::verdict(state, node, id, &volumes));
            verdicts.push((id, verdict));
        }
        self.travel().await?;
        for (id, verdict) in verdicts {
            self.workers.locked().take_verdict(node, id, verdict, sent);
        }
        Some(())
    }

    async fn exchange_standbys(&self) -> Option<()> {
        let requested_at = self.clock.now();
        let orders = self.read(|state| standby_orders::of_node(state, self.node))?;
        self.travel().await?;
        let report = self.workers.locked().take_orders(self.node, orders);
        self.travel().await?;
        self.leader
            .leases()
            .note_standby(self.node, report, requested_at);
        Some(())
    }

    async fn exchange_tasks(&self) -> Option<()> {
        let node = self.node;
        let version = self.read(|state| Version(state.applied().index));
        let assignments = self.read(|state| assign::assignments(state, node));
        self.travel().await?;
        let states = self
            .workers
            .locked()
            .take_assignments(node, version, &assignments);
        let copy = self.workers.locked().marker(node).map(VolumeCopy::Marked);
        self.travel().await?;
        let now = self.clock.now();
        let reports: Vec<TaskReport> = self.read(|state| {
            let tasks = state.tasks_of_node(node).filter_map(|task| {
                let next = *states.get(&task.id)?;
                let status = TaskStatus {
                    running_at: (next == TaskState::Running).then_some(now),
                    ..TaskStatus::new(next, now, "")
                };
                (task.status.state < next).then_some(TaskReport {
                    task_id: task.id,
                    fence: task.fence,
                    status,
                })
            });
            tasks.collect()
        });
        if !reports.is_empty() {
            self.leader.reports().submit(node, reports).await.ok()?;
        }
        if copy != self.read(|state| state.volumes().copy(VOLUME, node)) {
            let changes = vec![(VOLUME.to_owned(), copy)];
            let report = Command::Volumes(VolumeCommand::Report { node, changes });
            self.leader.replica().propose(report).await.ok()?;
        }
        Some(())
    }
}
