//! What both clusters have at the start of a command, as values for the plan.

use std::{
    collections::BTreeMap,
    time::{Duration, UNIX_EPOCH},
};

use muster_proto::v1;
use muster_types::{file::FileKind, network::NetworkSpec, node::NodeState, runs::ServiceRole};

use super::{
    Clusters,
    engine::SwarmEngine,
    journal::{OWN_PREFIX, SwitchJournal},
    swarm::{SwarmFile, SwarmNetwork, SwarmNode, SwarmService, SwarmTask},
};
use crate::{
    connect::Daemon,
    error::Error,
    object::{Node, Service, Task, file::File},
};

/// Begins the names of the jobs that pull images before a switch.
pub(super) const PROBE_PREFIX: &str = "muster-import-probe-";

/// Fields that begin with `own` are Muster's, and the others are Swarm's.
#[derive(Debug, Default)]
pub(super) struct SwarmSurvey {
    /// Time since the Unix epoch.
    pub(super) now: Duration,
    /// In order of their names.
    pub(super) services: Vec<SwarmService>,
    pub(super) tasks: Vec<SwarmTask>,
    /// The paths at which each container has volumes, by its id. It is missing if Muster's node on its host has not
    /// inspected it.
    pub(super) container_volumes: BTreeMap<String, Vec<String>>,
    /// The ids of the nodes for which that list is complete.
    pub(super) inspected_hosts: Vec<String>,
    /// By id.
    pub(super) networks: BTreeMap<String, SwarmNetwork>,
    pub(super) files: Vec<(FileKind, SwarmFile)>,
    pub(super) journals: Vec<SwitchJournal>,
    /// By id, each with Muster's node on the same host.
    pub(super) nodes: BTreeMap<String, (SwarmNode, Option<Node>)>,
    pub(super) own_nodes: Vec<Node>,
    /// By name.
    pub(super) own_services: BTreeMap<String, Service>,
    pub(super) own_tasks: Vec<Task>,
    pub(super) own_files: BTreeMap<(FileKind, String), File>,
    pub(super) own_networks: BTreeMap<String, NetworkSpec>,
    pub(super) own_volumes: Vec<v1::Volume>,
    pub(super) own_memory_limit_bytes: u64,
}

pub(super) fn is_held(service: &Service) -> bool {
    service.spec.role == ServiceRole::Held
}

pub(super) async fn own_services(daemon: &Daemon) -> Result<Vec<Service>, Error> {
    let request = v1::ListServicesRequest::default();
    let listed = daemon.control().list_services(request).await?.into_inner();
    let services = listed.services.into_iter().filter_map(|one| one.service);
    services.map(Service::try_from).collect()
}

/// Matches by address, or else by host name, if that is unique.
fn counterpart(of: &SwarmNode, nodes: &[Node]) -> Option<Node> {
    let host = |address: &str| {
        let (host, _) = address.rsplit_once(':')?;
        Some(host.trim_matches(['[', ']']).to_owned())
    };
    let addresses = [Some(of.status.addr.clone()), host(&of.manager_status.addr)];
    let only = |test: &dyn Fn(&&Node) -> bool| match nodes.iter().filter(test).collect::<Vec<_>>()[..]
    {
        [node] => Some(node.clone()),
        _ => None,
    };
    only(&|node| host(&node.address).is_some_and(|own| addresses.contains(&Some(own))))
        .or_else(|| only(&|node| of.description.hostname == node.hostname()))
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
            own_tasks: daemon.tasks(v1::ListTasksRequest::default()).await?,
            own_volumes: daemon.list_volumes(Vec::new(), false).await?,
            own_memory_limit_bytes: cluster.spec.default_memory_limit_bytes,
            ..Self::default()
        };
        let services = &mut survey.services;
        services.retain(|service| !service.spec.name().starts_with(OWN_PREFIX));
        services.sort_by(|one, other| one.spec.name().cmp(other.spec.name()));
        for own in own_services(daemon).await? {
            if !own.spec.name.starts_with(PROBE_PREFIX) {
                survey.own_services.insert(own.spec.name.clone(), own);
            }
        }
        let own_nodes = daemon.nodes().await?;
        let own_networks = daemon.networks().await?;
        survey.own_networks = own_networks
            .into_iter()
            .map(|one| (one.spec.name.clone(), one.spec))
            .collect();
        for node in engine.list::<SwarmNode>("/nodes").await? {
            let own = counterpart(&node, &own_nodes);
            survey.nodes.insert(node.id.clone(), (node, own));
        }
        survey.own_nodes = own_nodes;
        survey.read_files(engine, daemon).await?;
        survey.read_networks(engine).await?;
        survey.read_containers(daemon).await;
        Ok(survey)
    }

    async fn read_files(&mut self, engine: &SwarmEngine, daemon: &Daemon) -> Result<(), Error> {
        for kind in [FileKind::Secret, FileKind::Config] {
            for file in engine.list::<SwarmFile>(&format!("/{kind}s")).await? {
                if kind == FileKind::Secret || !file.spec.name.starts_with(OWN_PREFIX) {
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
            for own in daemon.files(kind).await? {
                let key = (kind, own.spec.name.clone());
                self.own_files.insert(key, own);
            }
        }
        Ok(())
    }

    async fn read_networks(&mut self, engine: &SwarmEngine) -> Result<(), Error> {
        for network in engine.list::<SwarmNetwork>("/networks").await? {
            self.networks.insert(network.id.clone(), network);
        }
        // The list leaves out the network `host` of the Swarm.
        let saved = self.journals.iter().flat_map(|journal| &journal.services);
        let live = self.services.iter().map(|service| &service.spec);
        let specs = saved.map(|saved| &saved.spec).chain(live);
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

    /// Docker Engine shows only the containers of its own host, so Muster's nodes inspect them.
    async fn read_containers(&mut self, daemon: &Daemon) {
        let mut by_node: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for task in self.tasks.iter().filter(|task| task.has_container()) {
            if let Some(own) = self.engine_sharer(&task.node_id) {
                by_node
                    .entry((task.node_id.clone(), own.id.clone()))
                    .or_default()
                    .push(task.container_id().to_owned());
            }
        }
        for ((host, node_id), container_ids) in by_node {
            let request = v1::ListMountsRequest {
                node_id,
                container_ids,
            };
            // An error is an obstacle only for the services on that host.
            if let Ok(found) = daemon.containers().list_mounts(request).await {
                self.inspected_hosts.push(host);
                let found = found.into_inner().containers.into_iter();
                self.container_volumes
                    .extend(found.map(|one| (one.id, one.volume_targets)));
            }
        }
    }

    pub(super) fn service(&self, name: &str) -> Option<&SwarmService> {
        self.services.iter().find(|one| one.spec.name() == name)
    }

    pub(super) fn journal(&self, stack: &str) -> Option<&SwitchJournal> {
        let mut journals = self.journals.iter();
        journals.find(|journal| journal.services.iter().any(|one| one.spec.stack() == stack))
    }

    /// Returns Muster's service, unless it is held.
    pub(super) fn active(&self, name: &str) -> Option<&Service> {
        self.own_services.get(name).filter(|own| !is_held(own))
    }

    /// Returns a service that runs in Muster with this secret or config.
    pub(super) fn active_reader(&self, kind: FileKind, name: &str) -> Option<&Service> {
        self.own_services.values().find(|own| {
            let mut files = own.spec.task.container.files.iter();
            !is_held(own) && files.any(|file| file.kind == kind && file.name == name)
        })
    }

    pub(super) fn hostname<'a>(&'a self, node: &'a str) -> &'a str {
        let known = self.nodes.get(node);
        known.map_or(node, |(node, _)| node.description.hostname.as_str())
    }

    pub(super) fn own_node(&self, node: &str) -> Option<&Node> {
        self.nodes.get(node)?.1.as_ref()
    }

    /// Returns the id in Swarm of Muster's node, if Swarm can start tasks on that node's volumes.
    pub(super) fn node_of(&self, own_id: &str) -> Option<&str> {
        let mut ids = self.nodes.keys().map(String::as_str);
        ids.find(|id| {
            self.is_ready(id) && self.engine_sharer(id).is_some_and(|own| own.id == own_id)
        })
    }

    pub(super) fn is_ready(&self, node: &str) -> bool {
        let known = self.nodes.get(node);
        known.is_some_and(|(node, _)| node.status.state == "ready")
    }

    /// Returns Muster's node on the host if it is up and has the same volumes as Swarm's.
    pub(super) fn engine_sharer(&self, node: &str) -> Option<&Node> {
        self.own_node(node).filter(|own| {
            let description = own.description.as_ref();
            own.state != NodeState::Down && description.is_some_and(|one| one.engine == "docker")
        })
    }
}
