//! The hosts of a run and the cluster that they form.

use std::time::Duration;

use muster_core::{command::Command, state::CommandOutcome};
use muster_manager::{Bootstrap, Handle, Start};
use muster_types::{
    cluster::ClusterSpec,
    id::NodeId,
    node::{EngineHealth, NodeDescription, NodeSpec, Role},
    resources::Resources,
    version::Term,
};
use tokio::time::{Instant, sleep, timeout};

use crate::{
    clock::SkewedClock,
    host::{Host, ProcessStage, World, address, node_id},
};
use muster_types::migrate::SettingsLevel;

/// Time between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum time for steps that must succeed because there are no faults.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Nodes that run tasks. They have no manager process.
pub const WORKERS: [NodeId; 3] = [
    NodeId::from_bits(101),
    NodeId::from_bits(102),
    NodeId::from_bits(103),
];

/// Returns a placeholder. The simulation never connects to it.
fn worker_address(id: NodeId) -> String {
    format!("10.0.1.{}:7377", id.bits())
}

#[derive(Debug)]
pub struct Cluster {
    pub hosts: Vec<Host>,
    pub world: World,
}

/// Repeats `poll` until it returns a value, for at most `time_limit`.
pub async fn until<T>(
    what: &str,
    time_limit: Duration,
    mut poll: impl AsyncFnMut() -> Option<T>,
) -> Result<T, String> {
    let found = timeout(time_limit, async {
        loop {
            if let Some(found) = poll().await {
                return found;
            }
            sleep(POLL_INTERVAL).await;
        }
    });
    found
        .await
        .map_err(|_elapsed| format!("waited {} s in vain: {what}", time_limit.as_secs()))
}

impl Cluster {
    /// Forms the cluster. The first host bootstraps it, and the others join one by one.
    pub async fn form(world: World, managers: u64) -> Result<Self, String> {
        let origin = Instant::now();
        let hosts = (1..=managers)
            .map(|raft_id| Host::new(world.clone(), raft_id, SkewedClock::new(origin)));
        let mut cluster = Self {
            hosts: hosts.collect(),
            world,
        };
        cluster.hosts[0].start(Start::Cluster(Bootstrap {
            spec: ClusterSpec::default(),
            trust: muster_fixtures::initial_trust(),
        }));
        for host in &mut cluster.hosts[1..] {
            host.start(Start::Member);
        }
        until("the processes open", TIMEOUT, async || {
            cluster
                .hosts
                .iter()
                .all(|host| host.handle().is_some())
                .then_some(())
        })
        .await?;
        for worker in WORKERS {
            cluster
                .join(worker, &worker_address(worker), Role::Worker)
                .await?;
            cluster.propose(describe(worker)).await?;
        }
        for raft_id in 2..=managers {
            cluster
                .join(node_id(raft_id), &address(raft_id), Role::Manager)
                .await?;
        }
        until("all managers are voters", TIMEOUT, async || {
            let group = cluster.leader()?.members().now();
            (group.voters.len() as u64 == managers && !group.changing).then_some(())
        })
        .await?;
        Ok(cluster)
    }

    /// Raft ids are assigned in the order of joining, which is the order of the hosts.
    async fn join(&self, id: NodeId, address: &str, role: Role) -> Result<(), String> {
        let spec = NodeSpec {
            role,
            ..NodeSpec::default()
        };
        let leader = self.leader().ok_or("nobody leads")?;
        let command = leader
            .replica()
            .read(|state| muster_fixtures::admission(state, id, spec, address));
        self.propose(command).await
    }

    pub(crate) async fn propose(&self, command: Command) -> Result<(), String> {
        let leader = self.leader().ok_or("nobody leads")?;
        match leader.replica().propose(command).await {
            Ok(CommandOutcome::Done { .. }) => Ok(()),
            other => Err(format!("the cluster could not be set up: {other:?}")),
        }
    }

    /// Returns the manager that believes it leads. If there are several, returns the one in the
    /// highest term.
    #[must_use]
    pub fn leader(&self) -> Option<Handle> {
        self.believing()
            .into_iter()
            .max_by_key(|(term, _)| *term)
            .map(|(_, handle)| handle)
    }

    /// Returns all managers that believe they lead, with their terms.
    #[must_use]
    pub fn believing(&self) -> Vec<(Term, Handle)> {
        let leading = self
            .hosts
            .iter()
            .filter_map(Host::handle)
            .filter_map(|handle| {
                let term = handle.replica().leading()?;
                Some((term, handle))
            });
        leading.collect()
    }

    /// Cleans up processes that lost power in the middle of a write or exited by themselves.
    pub fn bury(&mut self) {
        for host in &mut self.hosts {
            let dead = match host.life() {
                None => false,
                Some(life) => matches!(life.stage(), ProcessStage::Exited(_)),
            };
            if dead || host.has_died() {
                host.kill();
            }
        }
    }

    /// Starts every host that is down.
    pub fn start_all(&mut self) {
        self.bury();
        for host in &mut self.hosts {
            if host.life().is_none() {
                host.start(Start::Member);
            }
        }
    }
}

fn describe(id: NodeId) -> Command {
    let description = NodeDescription {
        missing_paths: Default::default(),
        hostname: id.to_string(),
        os: "linux".into(),
        arch: "x86_64".into(),
        resources: Resources {
            nano_cpus: 4_000_000_000,
            memory_bytes: 8 << 30,
        },
        engine: "sim".into(),
        engine_version: "1".into(),
        engine_labels: Default::default(),
        engine_health: EngineHealth::Ok,
        problems: Vec::new(),
        muster_version: "0.1.0".into(),
        takes_files: true,
        devices: Default::default(),
        settings: SettingsLevel::NEWEST,
        networking: Default::default(),
    };
    Command::DescribeNode {
        id,
        description: Box::new(description),
        address: worker_address(id),
    }
}
