//! Clusters of several daemons, on loopback addresses of this machine or on separate test hosts.

use std::ops::{Index, IndexMut};

use muster_chaos::hosts::Hosts;
pub use muster_processes::Loopback;

use crate::{
    daemon::{Daemon, Engine},
    wait,
};

#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Daemon>,
}

impl Cluster {
    /// Starts a cluster of managers on this machine, without containers.
    #[must_use]
    pub fn of(binary: &str, managers: usize) -> Self {
        Self::local(binary, &Engine::Sim, managers, 0)
    }

    #[must_use]
    pub fn local(binary: &str, engine: &Engine, managers: usize, workers: usize) -> Self {
        let network = Loopback::random();
        let start = |number| Daemon::start_at(binary, engine.clone(), network.place(number));
        Self::form((0..managers + workers).map(start).collect(), managers)
    }

    /// Starts a node on each host. `engine` is the engine of all nodes.
    #[must_use]
    pub fn on(binary: &str, hosts: &Hosts, engine: &Engine, managers: usize) -> Self {
        let start = |number| Daemon::start_at(binary, engine.clone(), hosts.place(number));
        Self::form((0..hosts.count()).map(start).collect(), managers)
    }

    /// Initializes a cluster on the first node and joins the others one after the other. The first
    /// `managers` nodes become managers.
    #[must_use]
    pub fn form(mut nodes: Vec<Daemon>, managers: usize) -> Self {
        let (first, others) = nodes.split_first_mut().expect("a cluster has a node");
        first.init();
        for (number, node) in others.iter_mut().enumerate() {
            node.join(
                first,
                if number + 1 < managers {
                    "manager"
                } else {
                    "worker"
                },
            );
        }
        Self::formed(nodes, managers)
    }

    /// Wraps nodes that already form a cluster.
    #[must_use]
    pub fn formed(nodes: Vec<Daemon>, managers: usize) -> Self {
        let cluster = Self { nodes };
        cluster.wait_managers(0, managers);
        cluster
    }

    /// Waits until node `via` reports that all nodes are ready.
    pub fn wait_ready(&self, via: usize) {
        wait::until("all nodes to be ready", || {
            let shown = self[via].run(&["node", "ls", "--format", "{{.Status}}"]);
            let ready = shown.stdout.lines().filter(|line| *line == "Ready").count();
            if shown.status.success() && ready == self.nodes.len() {
                Ok(())
            } else {
                Err(shown)
            }
        });
    }

    #[must_use]
    pub fn nodes(&self) -> &[Daemon] {
        &self.nodes
    }

    pub fn push(&mut self, node: Daemon) {
        self.nodes.push(node);
    }

    /// Waits until node `via` reports `managers` reachable managers, including a leader.
    pub fn wait_managers(&self, via: usize, managers: usize) {
        wait::until(
            "all managers to be reachable, one of them the leader",
            || {
                let shown = self[via].run(&["node", "ls", "--format", "{{.ManagerStatus}}"]);
                let count =
                    |status: &str| shown.stdout.lines().filter(|line| *line == status).count();
                let reachable =
                    count("Leader") == 1 && count("Leader") + count("Reachable") == managers;
                if shown.status.success() && reachable {
                    Ok(())
                } else {
                    Err(shown)
                }
            },
        );
    }

    /// Waits until node `via` reports a leader, and returns that leader.
    #[must_use]
    pub fn leader_by(&self, via: usize) -> usize {
        wait::until("a leader", || {
            let shown = self[via].run(&["node", "ls", "--format", "{{.ID}} {{.ManagerStatus}}"]);
            let leader = shown
                .stdout
                .lines()
                .find_map(|line| line.strip_suffix(" Leader"));
            let number =
                leader.and_then(|id| self.nodes.iter().position(|node| node.node_id() == id));
            number.ok_or(shown)
        })
    }

    /// Returns the leader according to the first running node.
    #[must_use]
    pub fn leader(&self) -> usize {
        self.leader_by(
            self.nodes
                .iter()
                .position(|node| node.pid().is_some())
                .expect("a node runs"),
        )
    }

    /// Returns the next node in order. After the leader, it is another manager.
    #[must_use]
    pub fn after(&self, number: usize) -> usize {
        (number + 1) % self.nodes.len()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // All nodes are killed before any is cleaned up. A remaining node would wait for the
        // others, or restart the containers that are removed.
        for node in &mut self.nodes {
            if node.pid().is_some() {
                node.kill();
            }
        }
    }
}

impl Index<usize> for Cluster {
    type Output = Daemon;

    fn index(&self, number: usize) -> &Daemon {
        &self.nodes[number]
    }
}

impl IndexMut<usize> for Cluster {
    fn index_mut(&mut self, number: usize) -> &mut Daemon {
        &mut self.nodes[number]
    }
}
