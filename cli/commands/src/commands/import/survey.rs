//! Reads what both clusters have, as plain values for the plan. Taking a survey changes nothing in either cluster.
//!
//! The survey leaves out the temporary services that the import itself has created. It also pairs each node of Swarm
//! with Muster's node on the same host. In the import, a *host* is identified by the id of its node in Swarm.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use muster_proto::v1;
use muster_types::{file::FileKind, network::NetworkSpec, node::NodeState, runs::ServiceRole};

use super::{
    Clusters,
    engine::SwarmEngine,
    journal::{IMPORT_PREFIX, SwitchJournal},
    swarm::{SwarmFile, SwarmNetwork, SwarmNode, SwarmService, SwarmTask},
};
use crate::{
    connect::Daemon,
    error::Error,
    view::{FileView, NodeView, ServiceView, TaskView},
};

/// The prefix of the names of the probes, which are Muster's jobs that pull the images before a switch.
pub(super) const PROBE_PREFIX: &str = "muster-import-probe-";

/// The state of both clusters. Fields that begin with `muster_` describe Muster, and the others describe Swarm.
#[derive(Debug, Default)]
pub(super) struct SwarmSurvey {
    /// The time of the survey, since the Unix epoch.
    pub(super) now: Duration,
    /// The services, sorted by name.
    pub(super) services: Vec<SwarmService>,
    pub(super) tasks: Vec<SwarmTask>,
    /// The paths at which each container has volumes, by the container's id. A container has no entry if Muster's node
    /// on its host has not inspected it.
    pub(super) container_volumes: BTreeMap<String, Vec<String>>,
    /// The hosts whose containers were inspected. A container of such a host without an entry no longer exists.
    pub(super) inspected_hosts: Vec<String>,
    /// The networks, by id.
    pub(super) networks: BTreeMap<String, SwarmNetwork>,
    /// The secrets and configs, without the journals.
    pub(super) files: Vec<(FileKind, SwarmFile)>,
    pub(super) journals: Vec<SwitchJournal>,
    /// The nodes by id, each with Muster's node on the same host if there is one.
    pub(super) nodes: BTreeMap<String, (SwarmNode, Option<NodeView>)>,
    pub(super) muster_nodes: Vec<NodeView>,
    /// The services by name, including the held ones.
    pub(super) muster_services: BTreeMap<String, ServiceView>,
    pub(super) muster_tasks: Vec<TaskView>,
    /// The secrets and configs, by kind and name.
    pub(super) muster_files: BTreeMap<(FileKind, String), FileView>,
    /// The networks, by name.
    pub(super) muster_networks: BTreeMap<String, NetworkSpec>,
    pub(super) muster_volumes: Vec<v1::Volume>,
    /// The memory limit of services that set none, or zero if there is no such default.
    pub(super) muster_memory_limit_bytes: u64,
}

/// Returns whether the service is imported, and gets no tasks before its switch.
pub(super) fn is_held(service: &ServiceView) -> bool {
    service.spec.role == ServiceRole::Held
}

pub(super) async fn muster_services(daemon: &Daemon) -> Result<Vec<ServiceView>, Error> {
    let request = v1::ListServicesRequest::default();
    let response = daemon.control().list_services(request).await?.into_inner();
    let services = response
        .services
        .into_iter()
        .filter_map(|summary| summary.service);
    services.map(ServiceView::try_from).collect()
}

/// Returns Muster's node on the same host as a node of Swarm. It is the only one with the same IP address, or else the
/// only one with the same host name.
fn counterpart(swarm_node: &SwarmNode, muster_nodes: &[NodeView]) -> Option<NodeView> {
    let mut swarm_ips = vec![swarm_node.status.addr.as_str()];
    swarm_ips.extend(without_port(&swarm_node.manager_status.addr));
    let has_same_ip =
        |node: &NodeView| without_port(&node.address).is_some_and(|ip| swarm_ips.contains(&ip));
    let has_same_hostname = |node: &NodeView| swarm_node.description.hostname == node.hostname();
    only_match(muster_nodes, has_same_ip).or_else(|| only_match(muster_nodes, has_same_hostname))
}

/// Returns the host of an address like `10.0.0.1:2377` or `[::1]:2377`.
fn without_port(address: &str) -> Option<&str> {
    let (host, _) = address.rsplit_once(':')?;
    Some(host.trim_matches(['[', ']']))
}

/// Returns the node that matches, or `None` if none or several do.
fn only_match(nodes: &[NodeView], is_match: impl Fn(&NodeView) -> bool) -> Option<NodeView> {
    let matches: Vec<&NodeView> = nodes.iter().filter(|node| is_match(node)).collect();
    match matches[..] {
        [node] => Some(node.clone()),
        _ => None,
    }
}

impl SwarmSurvey {
    pub(super) async fn take(Clusters { engine, daemon }: &Clusters) -> Result<Self, Error> {
        let cluster = daemon.cluster().await?;
        if cluster.id == engine.cluster_id {
            return Err(Error::Failed(
                "that socket is Muster's own; name that of Docker Engine with --docker-socket"
                    .to_owned(),
            ));
        }
        let mut survey = Self {
            now: UNIX_EPOCH.elapsed().unwrap_or_default(),
            services: engine.list("/services").await?,
            tasks: engine.list("/tasks").await?,
            muster_tasks: daemon.tasks(v1::ListTasksRequest::default()).await?,
            muster_volumes: daemon.list_volumes(Vec::new(), false).await?,
            muster_memory_limit_bytes: cluster.spec.default_memory_limit_bytes,
            ..Self::default()
        };
        let services = &mut survey.services;
        services.retain(|service| !service.spec.name().starts_with(IMPORT_PREFIX));
        services.sort_by(|left, right| left.spec.name().cmp(right.spec.name()));
        for muster_service in muster_services(daemon).await? {
            if !muster_service.spec.name.starts_with(PROBE_PREFIX) {
                survey
                    .muster_services
                    .insert(muster_service.spec.name.clone(), muster_service);
            }
        }
        let muster_nodes = daemon.nodes().await?;
        let muster_networks = daemon.networks().await?;
        survey.muster_networks = muster_networks
            .into_iter()
            .map(|network| (network.spec.name.clone(), network.spec))
            .collect();
        for node in engine.list::<SwarmNode>("/nodes").await? {
            let muster_node = counterpart(&node, &muster_nodes);
            survey.nodes.insert(node.id.clone(), (node, muster_node));
        }
        survey.muster_nodes = muster_nodes;
        survey.read_files(engine, daemon).await?;
        survey.read_networks(engine).await?;
        survey.read_containers(daemon).await;
        Ok(survey)
    }

    /// Reads the secrets and configs of both clusters. Swarm's configs with the import's prefix are journals.
    async fn read_files(&mut self, engine: &SwarmEngine, daemon: &Daemon) -> Result<(), Error> {
        for kind in [FileKind::Secret, FileKind::Config] {
            for file in engine.list::<SwarmFile>(&format!("/{kind}s")).await? {
                if kind == FileKind::Secret || !file.spec.name.starts_with(IMPORT_PREFIX) {
                    self.files.push((kind, file));
                    continue;
                }
                let journal = SwitchJournal::read(&file).ok_or_else(|| {
                    Error::Failed(format!(
                        "Swarm's config {} is not the record of a switch; remove it",
                        file.spec.name
                    ))
                })?;
                self.journals.push(journal);
            }
            for muster_file in daemon.files(kind).await? {
                let key = (kind, muster_file.spec.name.clone());
                self.muster_files.insert(key, muster_file);
            }
        }
        Ok(())
    }

    async fn read_networks(&mut self, engine: &SwarmEngine) -> Result<(), Error> {
        for network in engine.list::<SwarmNetwork>("/networks").await? {
            self.networks.insert(network.id.clone(), network);
        }
        // Docker's list leaves out Swarm's network `host`, so the networks that it lacks are requested one by one.
        let saved_services = self.journals.iter().flat_map(|journal| &journal.services);
        let live_specs = self.services.iter().map(|service| &service.spec);
        let specs = saved_services.map(|saved| &saved.spec).chain(live_specs);
        let ids: Vec<&str> = specs.flat_map(|spec| spec.network_ids()).collect();
        for id in ids {
            if !self.networks.contains_key(id)
                && let Ok(network) = engine.get::<SwarmNetwork>(&format!("/networks/{id}")).await
            {
                self.networks.insert(id.to_owned(), network);
            }
        }
        Ok(())
    }

    /// Reads the volumes of the containers of Swarm's tasks. Docker Engine shows only the containers of its own host,
    /// so Muster's nodes inspect them.
    async fn read_containers(&mut self, daemon: &Daemon) {
        let mut containers_by_node: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for task in self.tasks.iter().filter(|task| task.has_container()) {
            if let Some(muster_node) = self.muster_node_on_docker(&task.node_id) {
                containers_by_node
                    .entry((task.node_id.clone(), muster_node.id.clone()))
                    .or_default()
                    .push(task.container_id().to_owned());
            }
        }
        for ((host, node_id), container_ids) in containers_by_node {
            let request = v1::ListMountsRequest {
                node_id,
                container_ids,
            };
            // An error is an obstacle only for the services on that host.
            if let Ok(response) = daemon.containers().list_mounts(request).await {
                self.inspected_hosts.push(host);
                for container in response.into_inner().containers {
                    self.container_volumes
                        .insert(container.id, container.volume_targets);
                }
            }
        }
    }

    /// Returns Swarm's service with this name.
    pub(super) fn service(&self, name: &str) -> Option<&SwarmService> {
        self.services
            .iter()
            .find(|service| service.spec.name() == name)
    }

    /// Returns the journal of the switch that includes this stack.
    pub(super) fn journal(&self, stack: &str) -> Option<&SwitchJournal> {
        let mut journals = self.journals.iter();
        journals.find(|journal| {
            journal
                .services
                .iter()
                .any(|saved| saved.spec.stack() == stack)
        })
    }

    /// Returns Muster's service with this name, unless it is held.
    pub(super) fn active_service(&self, name: &str) -> Option<&ServiceView> {
        self.muster_services
            .get(name)
            .filter(|service| !is_held(service))
    }

    /// Returns a service of Muster that is not held, and that mounts this secret or config.
    pub(super) fn active_reader(&self, kind: FileKind, name: &str) -> Option<&ServiceView> {
        self.muster_services.values().find(|service| {
            let mut files = service.spec.task.container.files.iter();
            !is_held(service) && files.any(|file| file.kind == kind && file.name == name)
        })
    }

    /// Returns the name of a host, or its id if it has left the Swarm.
    pub(super) fn hostname<'a>(&'a self, host: &'a str) -> &'a str {
        match self.nodes.get(host) {
            Some((swarm_node, _)) => &swarm_node.description.hostname,
            None => host,
        }
    }

    /// Returns Muster's node on a host.
    pub(super) fn muster_node(&self, host: &str) -> Option<&NodeView> {
        let (_, muster_node) = self.nodes.get(host)?;
        muster_node.as_ref()
    }

    /// Returns the id of Swarm's node on the same host as a node of Muster. Returns `None` unless Swarm can start tasks
    /// on the volumes that Muster has there.
    pub(super) fn swarm_node_of(&self, muster_node_id: &str) -> Option<&str> {
        let mut hosts = self.nodes.keys().map(String::as_str);
        hosts.find(|host| {
            let muster_node = self.muster_node_on_docker(host);
            self.is_ready(host) && muster_node.is_some_and(|node| node.id == muster_node_id)
        })
    }

    /// Returns whether Swarm's node on the host is ready.
    pub(super) fn is_ready(&self, host: &str) -> bool {
        self.nodes
            .get(host)
            .is_some_and(|(swarm_node, _)| swarm_node.status.state == "ready")
    }

    /// Returns Muster's node on a host if it is up and uses Docker Engine. Only then does it see the same containers
    /// and volumes as Swarm.
    pub(super) fn muster_node_on_docker(&self, host: &str) -> Option<&NodeView> {
        let node = self.muster_node(host)?;
        let description = node.description.as_ref()?;
        if node.state == NodeState::Down || description.engine != "docker" {
            return None;
        }
        Some(node)
    }
}
