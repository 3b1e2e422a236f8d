//! What both clusters have at the start of a command, and the groups of services that must switch together.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileSpec},
    runs::ServiceRole,
};
use serde_json::Value;

use super::{
    convert::SwarmService,
    engine::{SwarmEngine, items, string},
};
use crate::{
    connect::Daemon,
    error::Error,
    object::{node::Node, service::Service},
};

/// Begins the names of the objects that the import itself creates in Swarm.
pub(super) const OWN_PREFIX: &str = "muster-import-";
/// The label of an imported secret or config, with its id in Swarm.
pub(super) const ORIGIN_LABEL: &str = "muster.import.id";

pub(super) struct SwarmSurvey {
    pub(super) engine: SwarmEngine,
    pub(super) daemon: Daemon,
    pub(super) services: Vec<Value>,
    /// By the id of their service.
    pub(super) tasks: BTreeMap<String, Vec<Value>>,
    /// By id.
    pub(super) networks: BTreeMap<String, Value>,
    pub(super) files: Vec<(FileKind, Value)>,
    /// By id, each with Muster's node on the same host.
    pub(super) nodes: BTreeMap<String, (Value, Option<Node>)>,
    /// Muster's, by name.
    pub(super) own_services: BTreeMap<String, Service>,
    pub(super) own_files: BTreeMap<(FileKind, String), FileSpec>,
}

pub(super) fn is_held(service: &Service) -> bool {
    service.spec.role == ServiceRole::Held
}

pub(super) fn name_of(object: &Value) -> &str {
    string(&object["Spec"]["Name"])
}

pub(super) async fn own_services(daemon: &Daemon) -> Result<BTreeMap<String, Service>, Error> {
    let listed = daemon
        .control()
        .list_services(v1::ListServicesRequest::default())
        .await?
        .into_inner()
        .services;
    listed
        .into_iter()
        .filter_map(|one| one.service)
        .map(|service| {
            Service::try_from(service).map(|service| (service.spec.name.clone(), service))
        })
        .collect()
}

/// Matches by address, or else by host name, if that is unique.
fn counterpart(of: &Value, nodes: &[Node]) -> Option<Node> {
    let host = |address: &'_ str| {
        address
            .rsplit_once(':')
            .map(|(host, _)| host.trim_matches(['[', ']']).to_owned())
    };
    let addresses = [
        Some(string(&of["Status"]["Addr"]).to_owned()),
        host(string(&of["ManagerStatus"]["Addr"])),
    ];
    let only = |test: &dyn Fn(&&Node) -> bool| match Vec::from_iter(nodes.iter().filter(test))[..] {
        [node] => Some(node.clone()),
        _ => None,
    };
    only(&|node| addresses.contains(&host(&node.address)))
        .or_else(|| only(&|node| of["Description"]["Hostname"] == node.hostname()))
}

impl SwarmSurvey {
    pub(super) async fn take(engine: SwarmEngine, daemon: Daemon) -> Result<Self, Error> {
        if daemon.cluster().await?.id == engine.cluster_id {
            return Err(Error::Failed(
                "that socket is Muster's own; name that of Docker Engine with --docker-socket"
                    .to_owned(),
            ));
        }
        let (mut services, own_nodes) = (engine.list("/services").await?, daemon.nodes().await?);
        services.retain(|service| !name_of(service).starts_with(OWN_PREFIX));
        services.sort_by(|one, other| name_of(one).cmp(name_of(other)));
        let (mut tasks, mut files, mut own_files) =
            (BTreeMap::<_, Vec<_>>::new(), Vec::new(), BTreeMap::new());
        for task in engine.list("/tasks").await? {
            tasks
                .entry(string(&task["ServiceID"]).to_owned())
                .or_default()
                .push(task);
        }
        for kind in [FileKind::Secret, FileKind::Config] {
            files.extend(
                engine
                    .list(&format!("/{kind}s"))
                    .await?
                    .into_iter()
                    .map(|file| (kind, file)),
            );
            own_files.extend(
                daemon
                    .files(kind)
                    .await?
                    .into_iter()
                    .map(|file| ((kind, file.spec.name.clone()), file.spec)),
            );
        }
        let nodes = engine
            .list("/nodes")
            .await?
            .into_iter()
            .map(|node| {
                let own = counterpart(&node, &own_nodes);
                (string(&node["ID"]).to_owned(), (node, own))
            })
            .collect();
        let networks = engine
            .list("/networks")
            .await?
            .into_iter()
            .map(|network| (string(&network["Id"]).to_owned(), network))
            .collect();
        let mut survey = Self {
            own_services: own_services(&daemon).await?,
            engine,
            daemon,
            services,
            tasks,
            networks,
            files,
            nodes,
            own_files,
        };
        // The list leaves out the network `host` of the Swarm.
        let saved = super::journal::SwitchJournal::all(&survey)?
            .into_iter()
            .flat_map(|journal| journal.services);
        for service in saved.chain(survey.services.clone()) {
            for id in items(&service["Spec"]["TaskTemplate"]["Networks"])
                .iter()
                .map(|network| string(&network["Target"]))
            {
                if !survey.networks.contains_key(id)
                    && let Ok(network) = survey.engine.get(&format!("/networks/{id}")).await
                {
                    survey.networks.insert(id.to_owned(), network);
                }
            }
        }
        Ok(survey)
    }

    pub(super) fn hostname<'a>(&'a self, node: &'a str) -> &'a str {
        self.nodes
            .get(node)
            .map_or(node, |(node, _)| string(&node["Description"]["Hostname"]))
    }

    pub(super) fn own_node(&self, node: &str) -> Option<&Node> {
        self.nodes.get(node)?.1.as_ref()
    }

    pub(super) fn is_ready(&self, node: &str) -> bool {
        self.nodes
            .get(node)
            .is_some_and(|(node, _)| node["Status"]["State"] == "ready")
    }

    /// Returns the services that are connected by a stack, a network or a volume.
    pub(super) fn groups(&self) -> Vec<Vec<SwarmService>> {
        let mut groups: Vec<(BTreeSet<String>, Vec<SwarmService>)> = Vec::new();
        for service in self
            .services
            .iter()
            .map(|service| SwarmService::new(self, service))
        {
            let (mut links, mut members) = (service.links.clone(), Vec::new());
            for (mut more, mut others) in
                groups.extract_if(.., |(known, _)| !known.is_disjoint(&service.links))
            {
                links.append(&mut more);
                members.append(&mut others);
            }
            members.push(service);
            groups.push((links, members));
        }
        groups.into_iter().map(|(_, members)| members).collect()
    }
}
