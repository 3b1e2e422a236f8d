//! Clusters of several daemons, on loopback addresses of this machine or on separate test hosts.

use std::{
    ops::{Index, IndexMut},
    path::Path,
    time::UNIX_EPOCH,
};

pub use muster_child_daemon::Loopback;
use muster_lab::hosts::Hosts;
use muster_proto::v1::{NodeState, Role};

use crate::{
    control::until_nodes,
    daemon::{Daemon, Engine},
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

    /// Waits until node `via` reports that all nodes are ready, and have sent a heartbeat since this call. A lost node
    /// counts as ready for the rest of its lease.
    pub fn wait_ready(&self, via: usize) {
        let began = UNIX_EPOCH
            .elapsed()
            .expect("a clock after 1970")
            .as_millis();
        until_nodes(&self[via], "all nodes to be ready", |nodes| {
            let ready = nodes.iter().filter(|node| {
                node.state() == NodeState::Ready && node.last_seen.map(u128::from) >= Some(began)
            });
            (ready.count() == self.nodes.len()).then_some(())
        });
    }

    #[must_use]
    pub fn nodes(&self) -> &[Daemon] {
        &self.nodes
    }

    pub fn push(&mut self, node: Daemon) {
        self.nodes.push(node);
    }

    /// Stops all daemons, and starts them with another binary. Versions before the previous release cannot run beside
    /// the present one, but it opens their data and takes over their containers.
    pub fn upgrade_at_once(&mut self, binary: &Path) {
        for node in &mut self.nodes {
            node.stop();
        }
        for node in &mut self.nodes {
            node.install(binary);
            node.restart();
        }
        self.wait_ready(0);
    }

    /// Waits until node `via` reports `managers` reachable managers, including a leader.
    pub fn wait_managers(&self, via: usize, managers: usize) {
        until_nodes(&self[via], "a leader that reaches all managers", |nodes| {
            let leaders = nodes.iter().filter(|node| node.leader).count();
            let followers = nodes.iter().filter(|node| {
                let votes = node
                    .manager
                    .is_some_and(|manager| manager.voter && manager.reachable);
                votes && !node.leader && node.role() == Role::Manager
            });
            (leaders == 1 && leaders + followers.count() == managers).then_some(())
        });
    }

    /// Waits until node `via` reports a leader, and returns that leader.
    #[must_use]
    pub fn leader_by(&self, via: usize) -> usize {
        until_nodes(&self[via], "a leader", |nodes| {
            let leader = nodes.iter().find(|node| node.leader)?;
            self.nodes
                .iter()
                .position(|node| node.node_id() == leader.id)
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
