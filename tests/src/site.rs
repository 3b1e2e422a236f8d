//! Test hosts that form a cluster with real containers. Each has its own daemon and engine.

use muster_lab::{
    docker::DockerEngine,
    hosts::{self, Hosts},
};

use crate::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
    engine::{self, Images},
};

/// Keeps containers running while Docker Engine restarts.
const SETTINGS: &str = r#"{"live-restore": true}"#;

#[derive(Debug)]
pub struct HostCluster {
    // Fields are dropped in this order.
    pub cluster: Cluster,
    /// Docker Engine of each host. Empty for the embedded engine, which is part of the daemons.
    pub engines: Vec<DockerEngine>,
    pub hosts: Hosts,
    /// Version 1.0.0 is on all hosts.
    pub images: Images,
}

/// Checks that this machine can make hosts with engines.
pub fn present() -> Result<(), String> {
    match engine::real() {
        Engine::Embedded => hosts::present(),
        Engine::Docker | Engine::DockerAt(_) | Engine::Sim => muster_lab::docker::present(),
    }
}

impl HostCluster {
    /// The nodes on the first hosts become managers.
    #[must_use]
    pub fn make(binary: &str, count: usize, managers: usize) -> Self {
        let images = Images::make(&["1.0.0"]);
        let hosts = Hosts::make(count);
        let mut engines = Vec::new();
        let mut nodes = Vec::new();
        for host in 0..count {
            let engine = match engine::real() {
                Engine::Embedded => Engine::Embedded,
                Engine::Docker | Engine::DockerAt(_) | Engine::Sim => {
                    let engine = DockerEngine::start_with(&hosts, host, SETTINGS);
                    engine::make_image_in(&engine, &images.name("1.0.0"));
                    let socket = engine.socket();
                    engines.push(engine);
                    Engine::DockerAt(socket)
                }
            };
            nodes.push(Daemon::start_at(binary, engine, hosts.place(host)));
        }
        let cluster = Cluster::form(nodes, managers);
        cluster.wait_ready(0);
        Self {
            cluster,
            engines,
            hosts,
            images,
        }
    }

    /// Creates a service of the demo app.
    pub fn create(&self, name: &str, flags: &[&str]) {
        let image = self.images.name("1.0.0");
        self.create_service(name, &[flags, &[&image]].concat());
    }

    /// Creates a service, and waits until it runs. Its monitor windows are short unless `rest` sets them.
    pub(crate) fn create_service(&self, name: &str, rest: &[&str]) {
        let mut words = vec!["service", "create", "--quiet", "--name", name];
        // Jobs have no rollouts.
        let is_job = rest.iter().any(|word| word.ends_with("-job"));
        for flag in ["--update-monitor", "--rollback-monitor"] {
            if !is_job && !rest.contains(&flag) {
                words.extend([flag, "1s"]);
            }
        }
        self.cluster[0].ok(&[&words, rest].concat());
    }

    /// Returns the host that a volume is pinned to, according to the manager on the host `via`.
    #[must_use]
    pub fn host_of_volume(&self, via: usize, name: &str) -> usize {
        let node = self.cluster[via].ok(&["volume", "inspect", "--format", "{{.NodeID}}", name]);
        let mut nodes = self.cluster.nodes().iter();
        nodes
            .position(|daemon| daemon.node_id() == node.trim())
            .expect("the volume is on a node")
    }

    /// Starts a host again after [`HostCluster::power_off`].
    pub fn power_on(&mut self, host: usize) {
        self.hosts.heal(host);
        if engine::real() != Engine::Embedded {
            self.engines.insert(
                host.min(self.engines.len()),
                DockerEngine::start_with(&self.hosts, host, SETTINGS),
            );
        }
        self.cluster[host].restart();
    }

    /// Simulates a power failure.
    pub fn power_off(&mut self, host: usize) {
        self.hosts.power_off(host);
        // Waits for the remains of its processes.
        if self.cluster[host].pid().is_some() {
            self.cluster[host].kill();
        }
        self.cluster[host].kill_containers();
        if host < self.engines.len() {
            drop(self.engines.remove(host));
        }
    }
}
