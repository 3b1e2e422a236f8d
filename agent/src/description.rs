//! This node's description of itself. It is collected apart from the heartbeats, because an engine
//! that does not respond must not make the node look dead.

use std::{sync::Arc, time::Duration};

use muster_network::Status;
use muster_types::{
    endpoint::ClosedPort,
    migrate::SettingsLevel,
    network::Networking,
    node::{EngineHealth, NodeDescription},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use crate::{
    executor::{EngineDescription, Executor},
    monitor::MonitorLink,
    volumes::MissingPaths,
};

/// Time between two checks of a healthy engine. It limits how long a node with a dead engine is
/// still given tasks.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two checks of an unavailable engine. It is short so that the engine is soon used
/// again.
const CHECK_INTERVAL_UNAVAILABLE: Duration = Duration::from_secs(1);
/// Maximum number of problems of networks in a description. One cause often concerns all networks.
const NETWORK_PROBLEMS_MAX: usize = 4;

#[derive(Debug)]
pub(crate) struct NodeDescriber {
    executor: Arc<dyn Executor>,
    hostname: String,
    muster_version: String,
    closed_ports: watch::Receiver<Vec<ClosedPort>>,
    /// Reason why assignments cannot be written to the disk.
    store_problem: watch::Receiver<Option<String>>,
    networking: watch::Receiver<Networking>,
    /// State of the network process. `None` if this node's containers are simulated.
    networks: Option<watch::Receiver<Option<Status>>>,
    engine_problems: Vec<String>,
    /// What the engine says of itself.
    engine_health: EngineHealth,
    pub(crate) monitor: Arc<MonitorLink>,
    pub(crate) missing_paths: MissingPaths,
    described: watch::Sender<NodeDescription>,
}

impl NodeDescriber {
    /// Checks the engine once before it returns.
    pub(crate) async fn begin(
        executor: Arc<dyn Executor>,
        hostname: String,
        muster_version: String,
        closed_ports: watch::Receiver<Vec<ClosedPort>>,
        store_problem: watch::Receiver<Option<String>>,
        networking: watch::Receiver<Networking>,
        networks: Option<watch::Receiver<Option<Status>>>,
    ) -> Self {
        let engine = executor.describe().await;
        let engine_problems = engine.problems.clone();
        let engine_health = engine.health.clone();
        let description = NodeDescription {
            devices: crate::devices::describe().await,
            networking: networking.borrow().clone(),
            ..describe(engine, &hostname, &muster_version)
        };
        let described = watch::Sender::new(description);
        Self {
            executor,
            hostname,
            muster_version,
            closed_ports,
            store_problem,
            networking,
            networks,
            engine_problems,
            engine_health,
            monitor: Arc::default(),
            missing_paths: MissingPaths::default(),
            described,
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<NodeDescription> {
        self.described.subscribe()
    }

    /// Keeps the description current until `shutdown` or `host_shutdown`. After the latter it calls the engine
    /// unavailable, so managers assign no new tasks.
    pub(crate) async fn run(
        mut self,
        shutdown: CancellationToken,
        host_shutdown: CancellationToken,
    ) {
        tokio::select! {
            () = self.follow(shutdown) => {}
            () = host_shutdown.cancelled() => {
                let health = EngineHealth::Unavailable("the host is shutting down".to_owned());
                self.publish(|description| description.engine_health = health);
            }
        }
    }

    async fn follow(&mut self, shutdown: CancellationToken) {
        let mut next_check = Instant::now() + self.delay();
        let mut missing_paths = self.missing_paths.watch();
        let mut observation = self.monitor.observation.subscribe();
        loop {
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = sleep_until(next_check) => {
                    tokio::select! {
                        () = shutdown.cancelled() => return,
                        () = self.check() => {}
                    }
                    next_check = Instant::now() + self.delay();
                }
                Ok(()) = self.closed_ports.changed() => {}
                Ok(()) = self.store_problem.changed() => {}
                Ok(()) = self.networking.changed() => {}
                Ok(()) = missing_paths.changed() => {}
                Ok(()) = observation.changed() => {}
            }
            // `node ls` and `node inspect` show closed ports from these sentences, also in version 0.3.
            let ingress: Vec<String> = self
                .closed_ports
                .borrow_and_update()
                .iter()
                .map(ToString::to_string)
                .collect();
            let problems = self
                .engine_problems
                .iter()
                .cloned()
                .chain(ingress)
                .chain(self.network_problems())
                .collect();
            let networking = self.networking.borrow_and_update().clone();
            let health = self.ability();
            self.publish(|description| {
                description.engine_health = health;
                description.problems = problems;
                description.networking = networking;
                description.missing_paths =
                    missing_paths.borrow_and_update().keys().cloned().collect();
            });
        }
    }

    /// Returns whether this node can start tasks. An engine that responds cannot without its disk and the agent's.
    fn ability(&self) -> EngineHealth {
        let observation = self.monitor.observation.borrow();
        let failed_disk = observation.failed_disks.iter().find(|disk| disk.stops_node);
        let obstacle = failed_disk
            .map(ToString::to_string)
            .or_else(|| self.store_problem.borrow().clone());
        obstacle.map_or_else(|| self.engine_health.clone(), EngineHealth::Unavailable)
    }

    /// Changes of these problems are seen at the next check of the engine.
    fn network_problems(&self) -> Vec<String> {
        let status = self.networks.as_ref().map(watch::Receiver::borrow);
        let status = status.as_deref().and_then(Option::as_ref);
        let problems = status.into_iter().flat_map(|status| &status.host_problems);
        problems.take(NETWORK_PROBLEMS_MAX).cloned().collect()
    }

    fn delay(&self) -> Duration {
        match self.engine_health {
            EngineHealth::Ok => CHECK_INTERVAL,
            EngineHealth::Unavailable(_) => CHECK_INTERVAL_UNAVAILABLE,
        }
    }

    async fn check(&mut self) {
        let engine = self.executor.describe().await;
        let before = std::mem::replace(&mut self.engine_health, engine.health.clone());
        match (&before, &engine.health) {
            (EngineHealth::Ok, EngineHealth::Unavailable(why)) => {
                warn!(%why, "engine unavailable; no tasks start on this node")
            }
            (EngineHealth::Unavailable(_), EngineHealth::Ok) => info!("engine available"),
            (EngineHealth::Ok, EngineHealth::Ok)
            | (EngineHealth::Unavailable(_), EngineHealth::Unavailable(_)) => {}
        }
        self.engine_problems.clone_from(&engine.problems);
        let devices = crate::devices::describe().await;
        self.missing_paths.recheck().await;
        let engine_health = self.ability();
        self.publish(|description| {
            let problems = std::mem::take(&mut description.problems);
            let networking = std::mem::take(&mut description.networking);
            *description = NodeDescription {
                engine_health,
                problems,
                networking,
                devices,
                missing_paths: std::mem::take(&mut description.missing_paths),
                ..describe(engine, &self.hostname, &self.muster_version)
            };
        });
    }

    fn publish(&self, change: impl FnOnce(&mut NodeDescription)) {
        self.described.send_if_modified(|description| {
            let before = description.clone();
            change(description);
            *description != before
        });
    }
}

fn describe(engine: EngineDescription, hostname: &str, version: &str) -> NodeDescription {
    NodeDescription {
        hostname: hostname.to_owned(),
        os: engine.os,
        arch: engine.arch,
        resources: engine.resources,
        engine: engine.name.to_owned(),
        engine_version: engine.version,
        engine_labels: engine.labels,
        engine_health: engine.health,
        problems: engine.problems,
        muster_version: version.to_owned(),
        networking: Networking::default(),
        takes_files: true,
        settings: SettingsLevel::NEWEST,
        devices: Default::default(),
        missing_paths: Default::default(),
    }
}
