//! Time until a change of a service's tasks reaches every node. The agents simulate their containers,
//! so the time in which a host changes its nftables rules is not included.

use std::{
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant, SystemTime},
};

use anyhow::bail;
use muster_tests::{
    cluster::Cluster,
    daemon::{Daemon, Engine},
};

use crate::{bounded, distribution};

const NETWORK: &str = "app";
/// The service with a task on every node, so every node is in the network.
const EVERYWHERE: &str = "everywhere";
const CHANGED: &str = "service-0";
const IMAGE: &str = "web:1.0.0";
/// The agent's copy of what the managers say about its networks.
const KNOWN: &str = "agent/networks.json";
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Time without news after which a change counts as over. Agents write their copy at most every
/// 200 ms.
const QUIET: Duration = Duration::from_secs(1);
const REACHED_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct BackendsOptions {
    /// Number of nodes
    #[arg(long, default_value_t = 50, value_parser = bounded(1, 200))]
    nodes: u64,
    /// Number of services in the network, with two tasks each
    #[arg(long, default_value_t = 100, value_parser = bounded(1, 1_000))]
    services: u64,
    #[arg(long, default_value_t = 20, value_parser = bounded(1, 1_000))]
    changes: u64,
}

pub(crate) fn run(binary: &str, size: BackendsOptions) -> anyhow::Result<()> {
    let workers = crate::size(size.nodes) - 1;
    let cluster = Cluster::local(binary, &Engine::Sim, 1, workers);
    cluster.wait_ready(0);
    fill(&cluster[0], size.services);

    let mut nodes = Nodes::of(&cluster);
    let mut known = Vec::new();
    for change in 0..size.changes {
        nodes.wait_quiet()?;
        let replicas = format!("{CHANGED}={}", 1 + change % 2);
        let began = Instant::now();
        cluster[0].ok(&["service", "scale", "--detach", &replicas]);
        let took = nodes.wait_news()?.duration_since(began);
        known.push(took.as_secs_f64() * 1e3);
    }
    println!("{} nodes, {} services", size.nodes, size.services);
    println!("from the start of `muster service scale` until the last agent has stored the change");
    println!("  {}", distribution(&known, "ms"));
    Ok(())
}

fn fill(manager: &Daemon, services: u64) {
    manager.ok(&["network", "create", "--opt", "encrypted=false", NETWORK]);
    let create = |name: &str, flags: &[&str]| {
        let create = [
            "service",
            "create",
            "--detach",
            "--quiet",
            "--name",
            name,
            "--network",
            NETWORK,
        ];
        manager.ok(&[&create[..], flags, &[IMAGE]].concat());
    };
    create(EVERYWHERE, &["--mode", "global"]);
    for number in 0..services {
        create(&format!("service-{number}"), &["--replicas", "2"]);
    }
}

/// The agents' copies, each with the time of its last change.
struct Nodes(Vec<(PathBuf, Option<SystemTime>)>);

impl Nodes {
    fn of(cluster: &Cluster) -> Self {
        let copies = cluster.nodes().iter().map(|node| {
            let path = node.data_dir().join(KNOWN);
            let changed = changed_at(&path);
            (path, changed)
        });
        Self(copies.collect())
    }

    /// Returns the number of copies that have changed since the last call.
    fn changes(&mut self) -> usize {
        let mut changes = 0;
        for (path, known) in &mut self.0 {
            let changed = changed_at(path);
            changes += usize::from(changed != *known);
            *known = changed;
        }
        changes
    }

    fn wait_quiet(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut since = Instant::now();
        while since.elapsed() < QUIET {
            if self.changes() > 0 {
                since = Instant::now();
            }
            if began.elapsed() > REACHED_WITHIN {
                bail!("the nodes' networks change all the time");
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits until every copy has changed. Returns the time of the last first change.
    fn wait_news(&mut self) -> anyhow::Result<Instant> {
        let before = self.0.clone();
        let began = Instant::now();
        loop {
            let is_new = |(path, known): &(PathBuf, Option<SystemTime>)| changed_at(path) != *known;
            if before.iter().all(is_new) {
                return Ok(Instant::now());
            }
            if began.elapsed() > REACHED_WITHIN {
                bail!("a change did not reach every node within {REACHED_WITHIN:?}");
            }
            thread::sleep(POLL_INTERVAL);
        }
    }
}

fn changed_at(path: &Path) -> Option<SystemTime> {
    path.metadata().and_then(|file| file.modified()).ok()
}
