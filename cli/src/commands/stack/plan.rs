//! The plan of a deployment: compares a stack with what the cluster has.
//!
//! A plan leaves nothing to decide when it is carried out. It is made before the first change so
//! that everything that can be rejected is rejected while the cluster is still as it was.

mod difference;
mod files;
mod ports;
mod rejections;
mod show;

pub(super) mod volumes;
use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use muster_compose::{
    Stack,
    stack::{ContentSource, Dependency, NAMESPACE_LABEL, StackNetwork, StackService},
};
use muster_proto::v1;
use muster_types::{
    file::{FileKind, FileSpec},
    network::NetworkSpec,
    practice::Practice,
    service::{Mode, ServiceSpec},
};

use crate::{error::Error, object::{File, Network, Service}};

pub use files::take_pins;

/// The objects that exist before a deployment.
#[derive(Clone, Debug, Default)]
pub struct Cluster {
    pub services: Vec<Service>,
    pub networks: Vec<Network>,
    /// Secrets and configs.
    pub files: Vec<File>,
    /// Practices that the managers require.
    pub required: BTreeSet<Practice>,
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub stack: String,
    /// Secrets and configs of the file.
    pub files: Vec<FileStep>,
    pub networks: Vec<NetworkSpec>,
    /// Services that the file does not have any more, and whose ports or volumes others take. They are removed
    /// before any service is created or changed.
    pub removed_first: Vec<Removal>,
    /// In the order of their dependencies, and of the ports that move between them.
    pub services: Vec<Step>,
    /// Objects that the file does not have any more. They are removed last.
    pub removed: Vec<Removal>,
    /// Objects that stay although the file does not have them, or has them in another form, and the places of volumes.
    pub notes: Vec<String>,
}

/// A secret or config of the file, with its content.
#[derive(Clone, Debug)]
pub struct FileStep {
    pub spec: FileSpec,
    pub content: ContentSource,
    /// `None` if it has to be created. The managers compare the content of an existing one.
    pub existing: Option<File>,
}

/// One service of the file.
#[derive(Clone, Debug)]
pub struct Step {
    /// Key in the file.
    pub key: String,
    pub spec: ServiceSpec,
    pub depends_on: Vec<Dependency>,
    pub change: Change,
}

#[derive(Clone, Debug)]
pub enum Change {
    Create,
    Update {
        before: Box<Service>,
        /// One line for each field.
        fields: Vec<String>,
        /// New tasks take the place of the running ones.
        replaces_tasks: bool,
        resolves_image: bool,
    },
    None(Box<Service>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Removal {
    Service { id: String, name: String },
    Network { name: String },
    File { kind: FileKind, name: String },
}

impl Cluster {
    /// Returns the services of a stack.
    pub fn services_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Service> {
        let services = self.services.iter();
        services.filter(move |service| is_of(&service.spec.labels, stack))
    }

    pub fn networks_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a Network> {
        let networks = self.networks.iter();
        networks.filter(move |network| is_of(&network.spec.labels, stack))
    }

    pub fn files_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = &'a File> {
        let files = self.files.iter();
        files.filter(move |file| is_of(&file.spec.labels, stack))
    }

    /// Returns everything of a stack, in the order in which it can be removed.
    pub fn objects_of<'a>(&'a self, stack: &'a str) -> impl Iterator<Item = Removal> {
        let services = self.services_of(stack).map(|service| Removal::Service {
            id: service.id.clone(),
            name: service.spec.name.clone(),
        });
        let files = self.files_of(stack).map(|file| Removal::File {
            kind: file.spec.kind,
            name: file.spec.name.clone(),
        });
        let networks = self.networks_of(stack).map(|network| Removal::Network {
            name: network.spec.name.clone(),
        });
        services.chain(files).chain(networks)
    }
}

fn is_of(labels: &BTreeMap<String, String>, stack: &str) -> bool {
    labels
        .get(NAMESPACE_LABEL)
        .is_some_and(|name| name == stack)
}

/// Says to whom an object with these labels belongs.
fn owner(labels: &BTreeMap<String, String>) -> String {
    match labels.get(NAMESPACE_LABEL) {
        Some(stack) => format!("belongs to the stack {stack}"),
        None => "was created without a stack".to_owned(),
    }
}

/// Images whose digest is looked up in their registry again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ResolveImage {
    /// all, so tags that have moved replace tasks
    Always,
    /// those whose name in the file has changed
    #[default]
    Changed,
    /// none
    Never,
}

/// Flags that decide about a plan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PlanOptions {
    pub prunes: bool,
    pub resolves: ResolveImage,
}

/// Returns the plan, or everything that speaks against the deployment.
pub fn plan(stack: &Stack, cluster: &Cluster, wishes: PlanOptions) -> Result<Plan, Vec<String>> {
    let mut rejections = rejections::all(stack, cluster);
    let order = ports::order(stack, cluster, wishes.prunes, &mut rejections);
    if !rejections.is_empty() {
        return Err(rejections);
    }
    let mut notes = Vec::new();
    let networks = networks(stack, cluster, &mut notes);
    let existing: BTreeMap<&str, &Service> = cluster
        .services
        .iter()
        .map(|service| (service.spec.name.as_str(), service))
        .collect();
    let mut services = Vec::new();
    for key in order.services {
        let service = &stack.services[key];
        let existing = existing.get(service.spec.name.as_str()).copied();
        let (spec, change) =
            change(service, existing, wishes.resolves).map_err(|error| vec![error.to_string()])?;
        if let Change::None(existing) = &change
            && existing
                .rollout
                .as_ref()
                .is_some_and(|rollout| rollout.state.is_held())
        {
            let name = &spec.name;
            notes.push(format!(
                "the last update of service {name} is paused; `muster service resume {name}` \
                 continues it"
            ));
        }
        services.push(Step {
            key: key.to_owned(),
            spec,
            depends_on: service.depends_on.clone(),
            change,
        });
    }
    let mut removed = surplus(stack, cluster);
    let shared_volume = |name: &str| volumes::taken_over(stack, &existing.get(name)?.spec);
    if !wishes.prunes && !removed.is_empty() {
        for removal in &removed {
            if let Removal::Service { name, .. } = removal
                && let Some(volume) = shared_volume(name)
            {
                notes.push(format!(
                    "service {name} goes on writing to volume {volume} beside the services of the \
                     file; --prune removes it first"
                ));
            }
        }
        let names: Vec<String> = removed
            .drain(..)
            .map(|removal| removal.name().to_owned())
            .collect();
        notes.push(format!(
            "not in the file any more, and kept: {}; --prune removes them",
            names.join(", ")
        ));
    }
    let (removed_first, removed) = removed.into_iter().partition(|removal| {
        matches!(
            removal,
            Removal::Service { name, .. }
                if order.removed_first.contains(name.as_str())
                || shared_volume(name).is_some()
        )
    });
    Ok(Plan {
        stack: stack.name.clone(),
        removed_first,
        files: files::steps(stack, cluster),
        networks,
        services,
        removed,
        notes,
    })
}

impl Removal {
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Removal::Service { name, .. }
            | Removal::Network { name }
            | Removal::File { name, .. } => name,
        }
    }
}

/// Returns the networks to create.
fn networks(stack: &Stack, cluster: &Cluster, notes: &mut Vec<String>) -> Vec<NetworkSpec> {
    let mut created = Vec::new();
    for network in stack.networks.values() {
        let StackNetwork::Own(spec) = network else {
            continue;
        };
        match cluster
            .networks
            .iter()
            .find(|existing| existing.spec.name == spec.name)
        {
            None => created.push((**spec).clone()),
            Some(existing) => {
                let fields = difference::networks(&existing.spec, spec);
                if !fields.is_empty() {
                    notes.push(format!(
                        "network {} keeps its settings, because networks cannot be changed ({}); \
                         remove the stack and deploy it again for new ones",
                        spec.name,
                        fields.join(", ")
                    ));
                }
            }
        }
    }
    created
}

/// Returns the spec as the cluster will have it, and the way to it.
fn change(
    service: &StackService,
    existing: Option<&Service>,
    resolves: ResolveImage,
) -> Result<(ServiceSpec, Change), Error> {
    // Messages may write a value in another form. The existing spec has gone through one, too.
    let mut wanted = sent(&service.spec)?;
    let Some(existing) = existing else {
        return Ok((wanted, Change::Create));
    };
    let before = &existing.spec;
    let is_same_image = before.task.container.image == wanted.task.container.image;
    if is_same_image {
        wanted
            .task
            .container
            .pin
            .clone_from(&before.task.container.pin);
        wanted
            .task
            .placement
            .platforms
            .clone_from(&before.task.placement.platforms);
    }
    if let (Mode::Replicated { .. }, Mode::Replicated { .. }) = (wanted.mode, before.mode)
        && !service.has_replicas
    {
        wanted.mode = before.mode;
    }
    files::take_pins(&mut wanted, before);
    wanted.task.force_update = before.task.force_update;
    let resolves_image = match resolves {
        ResolveImage::Always => true,
        ResolveImage::Changed => !is_same_image,
        ResolveImage::Never => false,
    };
    if wanted == *before && !resolves_image {
        return Ok((wanted, Change::None(Box::new(existing.clone()))));
    }
    let parts = |spec: &ServiceSpec| {
        let task = &spec.task;
        let host_ports: Vec<_> = spec.endpoint.host_ports().cloned().collect();
        let limits = task.resources.limits.clone();
        (
            task.container.clone(),
            limits,
            task.networks.clone(),
            host_ports,
        )
    };
    let change = Change::Update {
        fields: difference::services(before, &wanted),
        replaces_tasks: parts(before) != parts(&wanted),
        resolves_image,
        before: Box::new(existing.clone()),
    };
    Ok((wanted, change))
}

fn sent(spec: &ServiceSpec) -> Result<ServiceSpec, Error> {
    let message: v1::ServiceSpec = spec.into();
    message
        .try_into()
        .map_err(|why| crate::object::unreadable("the spec of a service", why))
}

/// Returns the objects of the stack that the file does not have.
fn surplus(stack: &Stack, cluster: &Cluster) -> Vec<Removal> {
    let services = stack.services.values();
    let named: BTreeSet<&str> = services.clone().map(|one| one.spec.name.as_str()).collect();
    let used: BTreeSet<&str> = services
        .flat_map(|service| service.spec.task.network_names())
        .collect();
    let is_wanted = |removal: &Removal| match removal {
        Removal::Service { name, .. } => named.contains(name.as_str()),
        Removal::Network { name } => used.contains(name.as_str()),
        Removal::File { kind, name } => stack
            .files
            .iter()
            .any(|file| (file.spec.kind, &file.spec.name) == (*kind, name)),
    };
    cluster
        .objects_of(&stack.name)
        .filter(|removal| !is_wanted(removal))
        .collect()
}
