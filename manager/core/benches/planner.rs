//! Benchmark of the planner, `apply` and the encoding of the log as a cluster grows. There is no
//! Raft, disk or network.
//!
//!     cargo bench -p muster-core --bench planner                            # every size
//!     cargo bench -p muster-core --bench planner -- 10000 1000 100          # nodes, services, replicas
//!     cargo bench -p muster-core --bench planner -- volumes                 # with and without 10,000 volumes
//!     cargo bench -p muster-core --bench planner -- check                   # `cluster check`
//!
//! The loop follows the manager's leader loop: hints say what to check, a plan is committed in
//! entries of limited size, and agents respond to each entry with reports in commands of 500.

use muster_types::mount::{Mount, MountSource};
use std::{collections::BTreeMap, time::Duration};

use muster_core::{
    action::Action,
    apply::apply,
    cluster::{
        host_loss,
        host_loss::{HostLoss, LossQuery, Outcome},
        liveness::{ClusterView, Liveness},
    },
    command::{Command, CommandEntry},
    plan::{
        DirtySet, IdSource, Plan, PlanInput,
        affected::{OutageWatch, slots_of_nodes},
        plan,
    },
    state::{CommandOutcome, LogPosition, State},
};
use muster_types::{
    assignment::TaskReport,
    cluster::ClusterSpec,
    id::{ClusterId, NodeId, ServiceId, TaskId},
    migrate::SettingsLevel,
    network::Networking,
    node::{EngineHealth, NodeDescription, NodeSpec},
    resources::Resources,
    service::{Mode, ServiceSpec},
    task::TaskStatus,
    task_state::{DesiredState, TaskState},
    time::Timestamp,
    version::Term,
};

/// Reports in one command, as in the manager's dispatcher.
const REPORTS_MAX: usize = 500;

/// Maximum number of slots that the leader plans without a copy of the state.
const LOCKED_SLOTS_MAX: usize = 5_000;

/// Ids that are spread like random ones, and equal in every run.
struct TestIds(u64);

impl TestIds {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

impl IdSource for TestIds {
    fn task_id(&mut self) -> TaskId {
        TaskId::from_bits(u128::from(self.next()) << 64 | u128::from(self.next()))
    }
}

fn node_id(number: usize) -> NodeId {
    NodeId::from_bits(u128::from(TestIds(number as u64).next()) << 64 | number as u128)
}

fn service_id(number: usize) -> ServiceId {
    ServiceId::from_bits(number as u128 + 1)
}

struct World {
    state: State,
    liveness: Liveness,
    now: Timestamp,
    at: LogPosition,
    ids: TestIds,
    dirty: DirtySet,
    outage: OutageWatch,
    planning: Duration,
    longest: Duration,
    plans: usize,
}

impl World {
    fn new(nodes: usize) -> Self {
        let term = Term(1);
        let mut world = Self {
            state: State::default(),
            liveness: Liveness::default(),
            now: Timestamp::from_millis(1_000_000_000),
            at: LogPosition { term, index: 0 },
            ids: TestIds(7),
            dirty: DirtySet::default(),
            outage: OutageWatch::default(),
            planning: Duration::ZERO,
            longest: Duration::ZERO,
            plans: 0,
        };
        world.commit(Command::CreateCluster {
            id: ClusterId::from_bits(1),
            spec: ClusterSpec::default(),
            node_id: node_id(0),
            node: NodeSpec::default(),
            address: "10.0.0.0:7377".to_owned(),
            trust: muster_fixtures::initial_trust(),
        });
        for number in 0..nodes {
            world.join(number);
        }
        world.dirty = DirtySet::default();
        world
    }

    fn join(&mut self, number: usize) {
        let address = format!(
            "10.{}.{}.{}:7377",
            number >> 16,
            number >> 8 & 255,
            number & 255
        );
        let id = node_id(number);
        if number > 0 {
            let spec = NodeSpec::default();
            self.commit(muster_fixtures::admission(&self.state, id, spec, &address));
        }
        let description = Box::new(NodeDescription {
            missing_paths: Default::default(),
            hostname: format!("n{number}"),
            os: "linux".to_owned(),
            arch: "x86_64".to_owned(),
            resources: Resources {
                nano_cpus: 64_000_000_000,
                memory_bytes: 256 << 30,
            },
            engine: "sim".to_owned(),
            engine_version: "1".to_owned(),
            engine_labels: BTreeMap::new(),
            engine_health: EngineHealth::Ok,
            problems: Vec::new(),
            muster_version: "0.1.0".to_owned(),
            takes_files: true,
            devices: Default::default(),
            settings: SettingsLevel::NEWEST,
            networking: Networking::default(),
        });
        self.commit(Command::DescribeNode {
            id,
            description,
            address,
        });
        self.liveness.ready(id, self.now);
    }

    fn commit(&mut self, command: Command) {
        self.at.index += 1;
        let entry = CommandEntry::new(self.now, None, command);
        let (outcome, touched) = apply(&mut self.state, self.at, &entry);
        assert!(
            matches!(outcome, CommandOutcome::Done { .. }),
            "{outcome:?}"
        );
        self.dirty.add(touched.dirty);
    }

    fn create_services(&mut self, services: usize, replicas: usize, has_volumes: bool) {
        for number in 0..services {
            let mut spec = ServiceSpec::new(format!("service-{number}"), "registry.local/app:1");
            spec.mode = Mode::Replicated {
                replicas: u32::try_from(replicas).expect("a number of replicas"),
            };
            spec.task
                .container
                .mounts
                .extend(has_volumes.then(|| Mount {
                    source: MountSource::volume(format!("data-{number}")),
                    target: "/data".to_owned(),
                    read_only: false,
                }));
            let id = service_id(number);
            let spec = Box::new(spec);
            self.commit(Command::CreateService { id, spec });
        }
    }

    /// Plans as the leader does: for many slots, from a copy of the state.
    fn plan(&mut self, dirty: &DirtySet) -> (Plan, Duration) {
        let begun = cpu();
        let is_long = dirty.slot_count(&self.state) > LOCKED_SLOTS_MAX;
        let copy = is_long.then(|| self.state.clone());
        let input = PlanInput {
            state: copy.as_ref().unwrap_or(&self.state),
            liveness: &self.liveness,
            now: self.now,
            dirty,
        };
        let plan = plan(input, &mut self.ids);
        drop(copy);
        (plan, cpu() - begun)
    }

    /// Plans and commits until nothing follows.
    fn settle(&mut self) {
        loop {
            let outage = &mut self.outage;
            let held = outage.changed(&self.state, &self.liveness, self.now);
            self.dirty.add(held);
            if self.dirty.is_nothing() {
                return;
            }
            let dirty = std::mem::take(&mut self.dirty);
            let (plan, took) = self.plan(&dirty);
            self.planning += took;
            self.longest = self.longest.max(took);
            self.plans += 1;
            for service in &plan.again {
                self.dirty.add_service(*service);
            }
            plan.into_entries()
                .into_iter()
                .for_each(|entry| self.execute(entry));
        }
    }

    /// Encodes, decodes and applies an entry, then the agents' reports about it.
    fn execute(&mut self, actions: Vec<Action>) {
        let affected: Vec<TaskId> = actions.iter().filter_map(task_of).collect();
        let command = Command::Execute {
            term: self.at.term,
            actions,
        };
        let bytes = rmp_serde::to_vec_named(&command).expect("a command can be encoded");
        self.commit(rmp_serde::from_slice(&bytes).expect("an encoded command can be decoded"));
        let reports: Vec<_> = affected
            .iter()
            .filter_map(|id| self.agent_report(*id))
            .collect();
        for reports in reports.chunks(REPORTS_MAX) {
            self.commit(Command::ReportTasks {
                reports: reports.to_vec(),
            });
        }
    }

    /// Returns the next report of the task's agent.
    fn agent_report(&self, id: TaskId) -> Option<(NodeId, TaskReport)> {
        let task = self.state.task(id)?;
        let node = task
            .node_id
            .filter(|node| self.liveness.down_since(*node).is_none())?;
        let state = match task.desired {
            DesiredState::Ready => TaskState::Ready,
            DesiredState::Running => TaskState::Running,
            DesiredState::Shutdown | DesiredState::Remove => TaskState::Shutdown,
        };
        let mut status = TaskStatus::new(state, self.now, state.to_string().to_lowercase());
        status.running_at = (state == TaskState::Running).then_some(self.now);
        status.container_id = Some(format!("{:064x}", id.bits()));
        Some((
            node,
            TaskReport {
                task_id: id,
                fence: task.fence,
                status,
            },
        ))
    }

    /// Returns a report of a task that still runs, with another message.
    fn news_of_nothing(&self) -> Command {
        let task = self.state.tasks().next().expect("a task");
        let (node, mut report) = self.agent_report(task.id).expect("a task with a node");
        report.status.message = "runs as before".to_owned();
        Command::ReportTasks {
            reports: vec![(node, report)],
        }
    }

    fn running(&self) -> usize {
        self.state
            .tasks()
            .filter(|task| task.status.state == TaskState::Running)
            .count()
    }
}

fn task_of(action: &Action) -> Option<TaskId> {
    match action {
        Action::CreateTask { id, .. }
        | Action::AssignTask { id, .. }
        | Action::SetDesired { id, .. } => Some(*id),
        _ => None,
    }
}

/// Returns the CPU time that this thread has used. Other work on the machine does not count.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("a Linux kernel");
    let nanos = stat.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.expect("the kernel counts CPU time"))
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e3
}

/// Returns the time of one plan. It is repeated, because the kernel updates the CPU time only
/// every few milliseconds.
fn typical(world: &mut World, dirty_of: impl Fn(&World) -> DirtySet) -> Duration {
    let begun = cpu();
    let mut plans = 0;
    while plans < 3 || cpu() - begun < Duration::from_millis(200) {
        let dirty = dirty_of(world);
        world.plan(&dirty);
        plans += 1;
    }
    (cpu() - begun) / plans
}

/// Measures one size, and returns the time for each task until it runs.
fn measure(nodes: usize, services: usize, replicas: usize) -> Duration {
    let tasks = services * replicas;
    let mut world = World::new(nodes);
    let begun = cpu();
    world.create_services(services, replicas, false);
    world.settle();
    let took = cpu() - begun;
    assert_eq!(world.running(), tasks, "every task runs");
    println!("{nodes} nodes, {services} services of {replicas}:");
    println!(
        "  all {tasks} tasks run after {:.2} s, {:.0}/s; planning {:.2} s in {} plans, the longest {:.0} ms",
        took.as_secs_f64(),
        tasks as f64 / took.as_secs_f64(),
        world.planning.as_secs_f64(),
        world.plans,
        millis(world.longest),
    );
    let everything = typical(&mut world, |_| DirtySet::Everything);
    println!(
        "  a pass over everything, without changes: {:.1} ms",
        millis(everything)
    );
    let report = world.news_of_nothing();
    world.commit(report);
    assert!(
        world.dirty.is_nothing(),
        "a report that changes nothing triggers no plan"
    );
    let lost = node_id(nodes / 2);
    world.liveness.down(lost, world.now);
    let planned = typical(&mut world, |world| {
        let state = &world.state;
        let liveness = &world.liveness;
        let mut dirty = OutageWatch::default().changed(state, liveness, world.now);
        dirty.add(slots_of_nodes(state, &[lost].into()));
        dirty
    });
    println!(
        "  the plan after the loss of a node: {:.1} ms",
        millis(planned)
    );
    took / u32::try_from(tasks).expect("a number of tasks")
}

/// Compares the planning of 10,000 services of one replica with and without a volume each, on 100 nodes.
fn compare_volumes() {
    const STEPS: [&str; 5] = [
        "first placement",
        "a pass over everything",
        "update of every service",
        "plan after the loss of a node",
        "a new service of 1,000 replicas",
    ];
    let measure = |has_volumes| {
        let mut world = World::new(100);
        world.create_services(10_000, 1, has_volumes);
        world.now = world.now + Duration::from_millis(10);
        let first = typical(&mut world, |_| DirtySet::Everything);
        world.settle();
        assert_eq!(
            (world.running(), world.state.volumes().pinned().count()),
            (10_000, usize::from(has_volumes) * 10_000)
        );
        let everything = typical(&mut world, |_| DirtySet::Everything);
        let settled = world.state.clone();
        let at = world.at;
        for service in settled.services() {
            let mut spec = Box::new(service.spec.clone());
            spec.task.force_update += 1;
            world.commit(Command::UpdateService {
                id: service.id,
                version: service.version,
                spec,
            });
        }
        let update = typical(&mut world, |_| DirtySet::Everything);
        world.state = settled;
        world.at = at;
        let mut spec = Box::new(ServiceSpec::new("web", "registry.local/app:1"));
        spec.mode = Mode::Replicated { replicas: 1_000 };
        world.commit(Command::CreateService {
            id: service_id(10_000),
            spec,
        });
        let other = typical(&mut world, |_| [service_id(10_000)].into_iter().collect());
        world.liveness.down(node_id(50), world.now);
        let loss = typical(&mut world, |world| {
            slots_of_nodes(&world.state, &[node_id(50)].into())
        });
        [first, everything, update, loss, other]
    };
    let rounds: Vec<_> = (0..9).map(|_| [measure(false), measure(true)]).collect();
    for (step, name) in STEPS.iter().enumerate() {
        let [without, with] = [0, 1].map(|side| {
            let mut times: Vec<Duration> = rounds.iter().map(|round| round[side][step]).collect();
            times.sort();
            millis(times[times.len() / 2])
        });
        println!(
            "{name}: {with:.2} ms with volumes, {without:.2} ms without, ratio {:.2}",
            with / without
        );
    }
}

/// Measures `cluster check` with 100 tasks on each node.
fn check_losses() {
    let measure = |nodes, services| {
        let mut world = World::new(nodes);
        world.create_services(services, 10, false);
        world.settle();
        let query = LossQuery {
            voters: (0..3).map(|number| (node_id(number), true)).collect(),
            ..LossQuery::default()
        };
        let view = ClusterView {
            state: &world.state,
            liveness: &world.liveness,
            now: world.now,
        };
        let begun = cpu();
        let losses = host_loss::check(view, &query);
        let took = cpu() - begun;
        let is_complete = |loss: &HostLoss| {
            loss.effects
                .first()
                .is_some_and(|worst| worst.outcome == Outcome::Continues)
        };
        assert!(losses.iter().all(is_complete), "every loss was simulated");
        println!(
            "{nodes} nodes, {} tasks: {:.0} ms",
            world.running(),
            millis(took)
        );
        took
    };
    let small = measure(10, 100);
    let large = measure(100, 1_000);
    println!(
        "10 times the size takes {:.1} times as long",
        large.div_duration_f64(small)
    );
}

fn main() {
    if std::env::args().any(|arg| arg == "check") {
        return check_losses();
    }
    if std::env::args().any(|arg| arg == "volumes") {
        return compare_volumes();
    }
    // Cargo adds `--bench`.
    let sizes: Vec<usize> = std::env::args()
        .filter_map(|arg| arg.parse().ok())
        .collect();
    if let [nodes, services, replicas] = sizes[..] {
        measure(nodes, services, replicas);
        return;
    }
    for (services, replicas) in [(10, 1_000), (1_000, 10)] {
        let small = measure(1_000, services, replicas);
        let large = measure(1_000, services * 10, replicas);
        let largest = measure(10_000, services * 100, replicas);
        let ratio =
            |later: Duration, earlier: Duration| later.as_secs_f64() / earlier.as_secs_f64();
        println!(
            "time for each task at 10 times the size: {:.2} times as long; once more: {:.2}\n",
            ratio(large, small),
            ratio(largest, large)
        );
    }
}
